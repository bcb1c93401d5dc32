//! A holder that is warned of cold blocks keeps the old ones out of its log.

use bftfs_fs::{Allocation, Ino, Operation, ROOT, Response, Touch};
use bftfs_proto::client::ClientEvent;
use fastrand::Rng;

use crate::rig::calls::{File, attributes, plain, truncate, write};
use crate::rig::{Kind, Rig, SECOND, kind};

const BLOCK: u64 = 32 << 10;
/// The warnings of replicas whose packs go cold at once, and after ten minutes.
const SOON: &str = "cold0";
const LATE: &str = "cold1";

struct Holder {
    rig: Rig,
    top: Ino,
    file: File,
}

impl Holder {
    /// It has written so many bytes before any warning.
    fn of(size: u64) -> Self {
        let mut rig = Rig::writing_behind();
        let mkdir = Operation::Mkdir { parent: ROOT, name: "top".into(), mode: 0o755 };
        let top = attributes(rig.call(0, plain(mkdir))).ino;
        let file = rig.create(0, top, "file");
        let mut holder = Self { rig, top, file };
        for at in (0..size).step_by(1 << 19) {
            holder.logs(holder.fill(at, (size - at).min(1 << 19)));
        }
        holder
    }

    fn warn(&mut self, about: &'static str) {
        self.rig.event(0, ClientEvent::Nudge(about.into()));
    }

    fn fill(&self, offset: u64, length: u64) -> Operation {
        let data = (offset..offset + length).map(|at| (at % 251) as u8).collect();
        Operation::Write { ino: self.file.ino, offset, append: false, data }
    }

    /// Makes a change and syncs it. Returns the number of blocks that its log was worth, or `None`
    /// if it has ended the delegation.
    fn logs(&mut self, change: Operation) -> Option<u64> {
        let before = self.rig.requests.len();
        self.rig.call(0, plain(change)).unwrap();
        self.rig.call(0, self.file.sync()).unwrap();
        let is_log: Kind = kind!(Log);
        let logs = self.rig.requests[before..].iter().filter(|it| is_log(&it.operation));
        let bytes: usize = logs.map(|log| log.encoded.len()).sum();
        self.rig.files(0).owns(self.file.ino).then_some(bytes as u64 / BLOCK)
    }

    fn edits(&mut self, offset: u64) -> Option<u64> {
        self.logs(write(self.file.ino, offset, "ab"))
    }

    fn read(&mut self, at: usize) -> Response {
        let (ino, touch) = (self.file.ino, Touch::Never);
        let read = Operation::Read { ino, offset: 0, length: 1 << 20, touch };
        let ticket = self.rig.start(at, plain(read));
        self.rig.pass(SECOND);
        self.rig.outcome(ticket).unwrap()
    }
}

#[test]
fn only_full_blocks_are_logged_whole_and_only_while_the_replicas_warn() {
    let mut holder = Holder::of(4 * BLOCK + 100);
    assert_eq!(holder.edits(5), Some(0));
    holder.warn(SOON);
    assert_eq!([5, 2 * BLOCK - 1, 4 * BLOCK].map(|at| holder.edits(at)), [1, 2, 0].map(Some));
    for (seconds, index, sent) in [(58, 3, 1), (4, 2, 0)] {
        for _ in 0..seconds {
            holder.rig.pass(SECOND);
            holder.edits(4 * BLOCK);
        }
        assert_eq!(holder.edits(index * BLOCK), Some(sent));
    }
}

#[test]
fn a_warning_outlasts_pauses_and_times_without_a_delegation() {
    let mut holder = Holder::of(BLOCK);
    holder.warn(SOON);
    holder.rig.pass(100 * SECOND);
    assert_eq!(holder.edits(5), Some(1));
    for number in 0..40 {
        holder.read(1);
        assert!(!holder.rig.files(0).owns(holder.file.ino));
        holder.rig.pass(2 * SECOND);
        let name = number.to_string().into();
        let mkdir = Operation::Mkdir { parent: ROOT, name, mode: 0o755 };
        let top = attributes(holder.rig.call(0, plain(mkdir))).ino;
        holder.file = holder.rig.create(0, top, "file");
        holder.logs(holder.fill(0, 1)).expect("a new directory is delegated");
    }
    holder.logs(holder.fill(0, BLOCK));
    holder.rig.pass(4 * SECOND);
    assert_eq!(holder.edits(5), Some(1));
}

#[test]
fn a_block_is_logged_whole_again_only_after_a_pause_in_which_it_may_go_cold() {
    for (warning, short, long) in [(SOON, 1, 4), (LATE, 200, 480)] {
        let mut holder = Holder::of(BLOCK);
        let sizes = [0, short, short, short, short, short, long].map(|seconds| {
            holder.rig.pass(seconds * SECOND);
            holder.warn(LATE);
            holder.warn(warning);
            holder.edits(5)
        });
        assert_eq!(sizes, [1, 0, 0, 0, 0, 0, 1].map(Some), "{warning}");
    }
}

#[test]
fn other_changes_end_the_delegation_only_if_they_read_an_old_block() {
    let punch =
        |ino, offset, length| Operation::Allocate { ino, offset, length, how: Allocation::Punch };
    let copy = |ino, offset, target| {
        let (target_offset, length, touch) = (0, 10, Touch::Never);
        Operation::Copy { ino, offset, target, target_offset, length, touch }
    };
    for case in 0..11 {
        let mut holder = Holder::of(40 * BLOCK + 100);
        let (ino, other) = (holder.file.ino, holder.rig.create(0, holder.top, "other").ino);
        holder.logs(write(other, 0, "short"));
        // The mount keeps what it has read.
        holder.read(0);
        holder.warn(LATE);
        holder.logs(holder.fill(BLOCK, BLOCK));
        let (change, stays) = [
            (truncate(ino, 0), true),
            (truncate(ino, 3 * BLOCK), true),
            (truncate(ino, 3 * BLOCK + 1), false),
            (punch(ino, 0, BLOCK + 1), true),
            (punch(ino, 1, BLOCK), false),
            (punch(ino, 0, 1), false),
            (copy(ino, BLOCK, other), true),
            (copy(ino, 40 * BLOCK, other), true),
            (copy(ino, 0, other), false),
            (copy(other, 0, ino), false),
            (holder.fill(1, 1 << 20), false),
        ][case]
            .clone();
        assert_eq!(holder.logs(change).is_some(), stays, "{case}");
    }
}

#[test]
fn so_does_a_truncation_that_moves_old_blocks() {
    let mut holder = Holder::of(BLOCK);
    holder.logs(holder.fill(300 * BLOCK, 1));
    holder.warn(SOON);
    assert_eq!(holder.logs(truncate(holder.file.ino, BLOCK)), None);
}

#[test]
fn a_rescue_lists_the_write_that_the_program_made() {
    let mut holder = Holder::of(BLOCK);
    holder.warn(LATE);
    holder.rig.hold(kind!(Log));
    let edit = write(holder.file.ino, 5, "ab");
    holder.rig.call(0, plain(edit.clone())).unwrap();
    holder.rig.lose_session(0);
    let changes = holder.rig.rescues[0].changes().map(|(_, call)| call.operation);
    assert_eq!(changes.collect::<Vec<_>>(), [edit]);
}

#[test]
fn a_block_is_not_young_because_of_a_write_that_was_lost() {
    let mut holder = Holder::of(BLOCK);
    let other = holder.rig.create(0, holder.top, "other");
    holder.rig.call(0, other.sync()).unwrap();
    holder.warn(LATE);
    holder.rig.hold(kind!(Log));
    holder.rig.call(0, plain(write(holder.file.ino, 5, "ab"))).unwrap();
    holder.rig.reclaim(holder.top);
    holder.rig.pass(SECOND);
    holder.rig.resume();
    assert_eq!(holder.rig.files(0).status().lost, 1);
    holder.rig.call(0, holder.file.sync()).unwrap_err();
    // The mount gets the directory again.
    holder.rig.pass(10 * SECOND);
    for _ in 0..20 {
        holder.rig.call(0, plain(write(other.ino, 0, "x"))).unwrap();
    }
    assert_eq!(holder.edits(5), Some(1));
}

#[test]
fn whole_blocks_give_the_replicas_what_the_holder_has() {
    for seed in 0..20 {
        let (mut rng, mut holder) = (Rng::with_seed(seed), Holder::of(6 * BLOCK + 100));
        for _ in 0..10 {
            holder.rig.pass(rng.u64(..4) * SECOND);
            holder.warn(SOON);
            let (ino, offset) = (holder.file.ino, rng.u64(..8 * BLOCK));
            let mut size = || [0, 1, 700, 1 << 15, 40_000][rng.usize(..5)];
            let runs: Vec<(u32, u32)> = (0..4).map(|_| (size(), size())).collect();
            let data = runs.iter().flat_map(|run| vec![rng.u8(..); run.1 as usize]).collect();
            let change = match rng.u8(..2) {
                0 => Operation::Write { ino, offset, append: false, data },
                _ => Operation::WriteBack { ino, offset, runs, data },
            };
            holder.logs(change).expect("the delegation stays");
        }
        let own = holder.read(0);
        assert!(holder.read(1) == own, "seed {seed}");
    }
}
