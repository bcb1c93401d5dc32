//! A holder drops confirmed blocks. With the 16 MiB of the rig, it keeps 1 MiB of what it writes.

use std::ops::Range;

use bftfs_fs::{Allocation, Errno, Ino, Operation, ROOT, Response, Sought, Touch};
use bftfs_state::Tree;
use bytes::Bytes;
use fastrand::Rng;

use crate::rig::calls::{EIO, File, attributes, plain, stat, truncate};
use crate::rig::{Rig, SECOND, kind};

const BLOCK: usize = 32 << 10;
const MIB: usize = 1 << 20;
const STEP: usize = 256 << 10;

/// A delegated file, and what it should contain.
struct Holder {
    rig: Rig,
    top: Ino,
    file: File,
    model: Vec<u8>,
    stamp: u8,
}

impl Holder {
    fn at(size: usize) -> Self {
        let mut rig = Rig::with(true, true);
        let mkdir = Operation::Mkdir { parent: ROOT, name: "top".into(), mode: 0o755 };
        let top = attributes(rig.call(0, plain(mkdir))).ino;
        let file = rig.create(0, top, "file");
        let mut holder = Self { rig, top, file, model: Vec::new(), stamp: 0 };
        holder.fill(0..size);
        holder
    }

    fn write(&mut self, at: usize, length: usize) -> u64 {
        self.model.resize(self.model.len().max(at + length), 0);
        for part in self.model[at..at + length].chunks_mut(BLOCK) {
            self.stamp = self.stamp % 251 + 1;
            part.copy_from_slice(&vec![self.stamp; part.len()]);
        }
        let (ino, data) = (self.file.ino, Bytes::copy_from_slice(&self.model[at..at + length]));
        let write = Operation::Write { ino, offset: at as u64, append: false, data };
        self.rig.start(0, self.file.change([write]))
    }

    fn fill(&mut self, range: Range<usize>) {
        for at in range.step_by(STEP) {
            let ticket = self.write(at, STEP);
            self.rig.outcome(ticket).unwrap();
        }
        self.rig.call(0, self.file.sync()).unwrap();
    }

    fn start_read(&mut self, at: usize, length: usize) -> u64 {
        self.rig.start(0, self.file.read(at as u64, length.try_into().unwrap(), Touch::Never))
    }

    #[track_caller]
    fn judge(&self, ticket: u64, at: usize, length: usize) {
        let [from, to] = [at, at + length].map(|at| at.min(self.model.len()));
        let expected = Ok(Response::Data(self.model[from..to].to_vec().into()));
        assert!(self.rig.outcome(ticket) == expected, "{length} bytes at {at}");
    }

    #[track_caller]
    fn read_all(&mut self) {
        for at in (0..self.model.len()).step_by(STEP) {
            let ticket = self.start_read(at, STEP);
            self.judge(ticket, at, STEP);
        }
    }

    /// Reads a block at each of these offsets. Returns how many reads waited for the replicas.
    fn misses(&mut self, offsets: impl Iterator<Item = usize>) -> usize {
        let misses = |at: &usize| {
            let before = self.fetched();
            let ticket = self.start_read(*at, BLOCK);
            self.judge(ticket, *at, BLOCK);
            self.fetched() != before
        };
        offsets.filter(misses).count()
    }

    /// The bytes that were asked for as records, and as full blocks.
    fn fetched(&self) -> [usize; 2] {
        let mut blocks = [0, 0];
        for request in &self.rig.requests {
            if let Operation::Blocks { first, end, .. } = request.operation {
                blocks[0] += end - first;
            } else if let Operation::FullBlocks { first, end, .. } = request.operation {
                blocks[1] += end - first;
            }
        }
        blocks.map(|count| usize::try_from(count).unwrap() * BLOCK)
    }

    /// Whether the first delegation has lasted.
    fn holds(&self) -> bool {
        self.rig.files(0).owns(self.file.ino) && self.rig.sent(kind!(RedelegateRanges)) == 0
    }

    /// The offsets and lengths of the parts that a rescue would save.
    fn rescued(&self) -> Vec<(usize, usize)> {
        let rescue = self.rig.files(0).unconfirmed().remove(0);
        assert_eq!(rescue.files().count(), 0, "dropped blocks would pass for zeros");
        let parts = rescue.parts().flat_map(|(_, parts)| parts).map(|(at, bytes)| {
            let at = usize::try_from(at).unwrap();
            assert!(self.model[at..].starts_with(&bytes), "at {at}");
            (at, bytes.len())
        });
        parts.collect()
    }
}

#[test]
fn a_file_larger_than_the_memory_is_written_and_read_in_one_delegation() {
    let mut holder = Holder::at(20 * MIB);
    holder.write(20 * MIB, 1);
    assert_eq!((holder.rescued(), holder.fetched()), (vec![(19 * MIB, MIB + 1)], [0, 0]));
    holder.read_all();
    assert!(holder.holds() && holder.rescued().iter().map(|it| it.1).sum::<usize>() < 16 * MIB);
    assert_eq!(holder.fetched(), [0, 20 * MIB]);
    assert!(holder.rig.sent(kind!(FullBlocks)) <= 40);
}

#[test]
fn what_was_read_is_fetched_once() {
    let mut holder = Holder::at(3 * MIB);
    holder.read_all();
    holder.fill(0..4 * MIB);
    holder.read_all();
    assert_eq!((holder.fetched(), holder.holds()), ([0, 2 * MIB], true));
}

#[test]
fn scattered_reads_do_not_end_reading_ahead() {
    let mut holder = Holder::at(20 * MIB);
    (6 * MIB..19 * MIB).step_by(BLOCK).rev().for_each(|at| _ = holder.start_read(at, 1));
    assert_eq!(holder.fetched(), [0, 13 * MIB]);
    let misses = holder.misses((0..6 * MIB).step_by(BLOCK));
    assert!(misses <= 6, "{misses}");
}

#[test]
fn two_readers_of_one_file_both_read_ahead() {
    let mut holder = Holder::at(9 * MIB);
    let misses = holder.misses((0..4 * MIB).step_by(BLOCK).flat_map(|at| [at, at + 4 * MIB]));
    assert!(misses <= 12, "{misses}");
}

#[test]
fn holes_do_not_end_reading_ahead() {
    let mut holder = Holder::at(0);
    (0..8 * MIB).step_by(2 * BLOCK).for_each(|at| _ = holder.write(at, BLOCK));
    holder.fill(8 * MIB..9 * MIB);
    let misses = holder.misses((0..8 * MIB).step_by(BLOCK));
    assert!(misses <= 6, "{misses}");
}

#[test]
fn a_copy_of_dropped_blocks_keeps_the_delegation() {
    let mut holder = Holder::at(10 * MIB);
    let (ino, touch) = (holder.file.ino, Touch::Never);
    holder.file = holder.rig.create(0, holder.top, "copy");
    for offset in (0..10 << 20).step_by(MIB) {
        let (target, target_offset, length) = (holder.file.ino, offset, 1 << 20);
        let copy = Operation::Copy { ino, offset, target, target_offset, length, touch };
        holder.rig.call(0, holder.file.change([copy])).unwrap();
    }
    holder.rig.call(0, holder.file.sync()).unwrap();
    holder.read_all();
    assert!(holder.holds());
}

#[test]
fn shortening_several_files_keeps_the_delegation() {
    let mut holder = Holder::at(6 * MIB);
    let first = holder.file.ino;
    holder.file = holder.rig.create(0, holder.top, "second");
    holder.fill(0..6 * MIB);
    for ino in [first, holder.file.ino] {
        holder.rig.call(0, plain(truncate(ino, 1))).unwrap();
    }
    assert!(holder.holds());
}

/// Each would need a request of its own, and so would the next append to an idle log.
#[test]
fn short_blocks_stay() {
    let mut holder = Holder::at(0);
    (2 * MIB..10 * MIB).step_by(2 * BLOCK).for_each(|at| _ = holder.write(at, 100));
    holder.fill(0..MIB);
    holder.write(holder.model.len(), 1);
    holder.read_all();
    assert_eq!(holder.fetched(), [0, 0]);
}

#[test]
fn what_is_written_after_a_truncation_does_not_count_as_read() {
    let mut holder = Holder::at(4 * MIB);
    holder.read_all();
    holder.rig.call(0, plain(truncate(holder.file.ino, STEP as u64))).unwrap();
    holder.fill(STEP..4 * MIB);
    holder.write(4 * MIB, 1);
    assert_eq!(holder.rescued(), [(0, STEP), (3 * MIB, MIB + 1)]);
}

/// A holder never seals its tree, so the list would grow with all that it writes and reads.
#[test]
fn marks_that_are_gone_leave_nothing_in_the_tree() {
    let mut tree = Tree::new();
    for _ in 0..3 {
        tree.insert(b"block", vec![1; BLOCK]);
        tree.mark_lost(b"block");
    }
    tree.remove(b"block");
    assert_eq!(tree.seal().freed, []);
}

#[test]
fn dropped_blocks_are_sought_replaced_and_removed_without_their_bytes() {
    let mut holder = Holder::at(10 * MIB);
    let ino = holder.file.ino;
    holder.fill(0..2 * MIB);
    let hole = holder.rig.call(0, plain(Operation::Seek { ino, offset: 0, sought: Sought::Hole }));
    assert_eq!(hole, Ok(Response::Found(10 << 20)));
    assert_eq!(attributes(holder.rig.call(0, plain(truncate(ino, 0)))).blocks, 0);
    holder.model.clear();
    holder.fill(MIB..3 * MIB);
    assert_eq!((holder.fetched(), holder.holds()), ([0, 0], true));
    holder.read_all();
    assert_eq!(holder.fetched(), [0, MIB]);
}

#[test]
fn unconfirmed_blocks_stay_and_are_rescued() {
    let mut holder = Holder::at(4 * MIB);
    holder.rig.hold(kind!(Log));
    (0..12).for_each(|step| _ = holder.write(step * STEP, STEP));
    holder.rig.deliver(holder.rig.all_held()[0]);
    assert_eq!(holder.rescued(), [(2 * STEP, 10 * STEP)]);
    holder.read_all();
}

#[test]
fn a_lost_copy_into_a_file_with_dropped_blocks_is_rescued() {
    let mut holder = Holder::at(2 * MIB);
    let source = holder.rig.create(0, holder.top, "source");
    holder.rig.call(0, source.write("new")).unwrap();
    holder.rig.call(0, source.sync()).unwrap();
    let (ino, target, touch) = (source.ino, holder.file.ino, Touch::Never);
    let copy = Operation::Copy { ino, offset: 0, target, target_offset: 2 << 20, length: 3, touch };
    holder.rig.call(0, holder.file.change([copy])).unwrap();
    holder.model.extend(b"new");
    assert_eq!(holder.rescued(), [(MIB, MIB + 3)]);
}

#[test]
fn a_file_stays_whole_until_the_replicas_have_its_name() {
    let mut holder = Holder::at(0);
    let (named, parent) = (holder.file, holder.top);
    let ticket = holder.rig.start_open(0, Operation::Tmpfile { parent, mode: 0o644 });
    holder.file = holder.rig.opened(0, ticket);
    holder.fill(0..2 * MIB);
    let ino = std::mem::replace(&mut holder.file, named).ino;
    holder.rig.hold(kind!(Log));
    (0..2).for_each(|step| _ = holder.write(step * STEP, STEP));
    holder.rig.call(0, plain(Operation::Link { ino, parent, name: "new".into() })).unwrap();
    holder.rig.deliver(holder.rig.all_held()[0]);
    let rescue = holder.rig.files(0).unconfirmed().remove(0);
    assert_eq!(rescue.contents(ino).count(), 2 * MIB / BLOCK);
}

#[test]
fn a_late_answer_does_not_bring_back_what_was_overwritten() {
    let mut holder = Holder::at(3 * MIB);
    holder.rig.hold(kind!(FullBlocks));
    holder.start_read(0, 1);
    let [needed, guessed] = holder.rig.held();
    holder.rig.deliver(needed);
    holder.rig.execute(guessed);
    holder.fill(0..3 * MIB);
    holder.rig.resume();
    holder.read_all();
}

#[test]
fn a_block_that_the_replicas_cannot_read_ends_the_delegation_without_a_loss() {
    let mut holder = Holder::at(2 * MIB);
    holder.write(2 * MIB, 1);
    holder.rig.hold(kind!(FullBlocks | Read));
    let read = holder.start_read(STEP, 1);
    (0..2).for_each(|_| holder.rig.answer_held(&EIO));
    assert_eq!((holder.rig.outcome(read), holder.holds()), (EIO, false));
    holder.rig.resume();
    holder.read_all();
}

#[test]
fn full_blocks_are_only_for_their_holder_and_only_so_many() {
    let Holder { mut rig, top, file, .. } = Holder::at(STEP);
    let beside = rig.make("beside");
    let mut ask = |at, of, first, end| {
        rig.call(at, plain(Operation::FullBlocks { top, of, first, end })).err()
    };
    assert_eq!(ask(0, file.ino, 0, 32), None);
    for (first, end) in [(0, 33), (1, 1), (2, 1), (u64::MAX - 1, u64::MAX)] {
        assert_eq!(ask(0, file.ino, first, end), Some(Errno::EINVAL));
    }
    assert_eq!([ask(0, beside, 0, 1), ask(1, file.ino, 0, 1)], [Some(Errno::ESTALE); 2]);
}

/// Requests are executed and answered late, and in any order.
#[test]
fn random_calls_see_what_was_written() {
    for seed in 0..12 {
        let (mut rng, mut holder) = (Rng::with_seed(seed), Holder::at(3 * MIB));
        let ino = holder.file.ino;
        holder.rig.hold(kind!(Log | Blocks | FullBlocks));
        for _ in 0..60 {
            let at = rng.usize(..128) * BLOCK + [0, 0, 777][rng.usize(..3)];
            let (length, choice) = ([5, BLOCK, STEP, STEP][rng.usize(..4)], rng.u8(..40));
            let ticket = match choice {
                0..10 => holder.start_read(at, length),
                10 => {
                    let size = at * rng.usize(..2);
                    holder.model.resize(size, 0);
                    holder.rig.start(0, plain(truncate(ino, size as u64)))
                }
                11 => {
                    holder.model.iter_mut().skip(at).take(length).for_each(|byte| *byte = 0);
                    let (offset, length, how) = (at as u64, length as u64, Allocation::Punch);
                    holder.rig.start(0, plain(Operation::Allocate { ino, offset, length, how }))
                }
                _ => holder.write(at, length),
            };
            while (holder.rig.result(ticket).is_none() || rng.u8(..3) == 0)
                && let Some(id) = rng.choice(holder.rig.all_held())
            {
                holder.rig.deliver(id);
            }
            holder.rig.outcome(ticket).unwrap();
            if choice < 10 {
                holder.judge(ticket, at, length);
            }
        }
        holder.rig.resume();
        holder.read_all();
        holder.rig.start(1, stat(ino));
        holder.rig.pass(SECOND);
        assert!(!holder.holds() && holder.fetched()[1] > 0, "seed {seed}");
        holder.read_all();
    }
}
