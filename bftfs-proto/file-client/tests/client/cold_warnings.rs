//! A warning of cold blocks changes what a holder sends, and nothing that programs see.

use bftfs_fs::history::HistoryChange;
use bftfs_fs::{Allocation, Attributes, Ino, Operation, Outcome, ROOT, Response, Touch};
use bftfs_proto::client::ClientEvent;
use fastrand::Rng;

use crate::rig::calls::{File, attributes, plain, truncate};
use crate::rig::{Rig, SECOND};

const BLOCK: u64 = 32 << 10;

struct Holder {
    rig: Rig,
    files: [File; 2],
}

impl Holder {
    /// Its first file has so many blocks.
    fn of(blocks: u64) -> Self {
        let mut rig = Rig::with(true, true);
        let mkdir = Operation::Mkdir { parent: ROOT, name: "top".into(), mode: 0o755 };
        let top = attributes(rig.call(0, plain(mkdir))).ino;
        let files = ["file", "other"].map(|name| rig.create(0, top, name));
        for first in (0..blocks).step_by(16) {
            let length = (blocks - first).min(16) * BLOCK;
            rig.call(0, plain(fill(files[0].ino, first * BLOCK, length))).unwrap();
        }
        rig.call(0, files[0].sync()).unwrap();
        Self { rig, files }
    }

    fn warn(&mut self, about: &'static str) {
        self.rig.event(0, ClientEvent::Nudge(about.into()));
    }

    fn owns(&self) -> bool {
        self.rig.files(0).owns(self.files[0].ino)
    }

    #[track_caller]
    fn call(&mut self, at: usize, operation: Operation) -> Outcome {
        let ticket = self.rig.start(at, plain(operation));
        if self.rig.result(ticket).is_none() {
            self.rig.pass(SECOND);
        }
        self.rig.outcome(ticket)
    }

    /// The attributes and contents of both files, as this client sees them.
    fn seen_by(&mut self, at: usize) -> [(Attributes, Vec<u8>); 2] {
        self.files.map(|File { ino, .. }| {
            let found = attributes(self.call(at, Operation::Getattr { ino }));
            let parts = (0..found.size).step_by(1 << 20).map(|offset| {
                let read = Operation::Read { ino, offset, length: 1 << 20, touch: Touch::Never };
                let Ok(Response::Data(data)) = self.call(at, read) else { panic!() };
                data.to_bytes()
            });
            (found, parts.collect::<Vec<_>>().concat())
        })
    }
}

fn fill(ino: Ino, offset: u64, length: u64) -> Operation {
    let mut data = vec![0; length.try_into().unwrap()];
    Rng::with_seed(offset ^ length << 32).fill(&mut data);
    Operation::Write { ino, offset, append: false, data: data.into() }
}

/// The first `kinds` of 10 are possible. Those from 7 on may end the delegation.
fn any_change(rng: &mut Rng, [file, other]: [File; 2], blocks: u64, kinds: u8) -> Operation {
    let mut place = |most| rng.u64(..most) * BLOCK + [0, 1, 700, BLOCK - 1][rng.usize(..4)];
    let (offset, length, target_offset) = (place(blocks + 2), place(3), place(blocks));
    let (ino, touch) = (file.ino, Touch::Never);
    match rng.u8(..kinds) {
        0..3 => fill(ino, offset, length),
        3 => Operation::Write {
            ino,
            offset,
            append: true,
            data: vec![9; length.try_into().unwrap()].into(),
        },
        4..7 => {
            let mut size = || [0, 1, 700, 1 << 15, 40_000][rng.usize(..5)];
            let runs: Vec<(u32, u32)> = (0..4).map(|_| (size(), size())).collect();
            let data = runs.iter().flat_map(|run| vec![rng.u8(..); run.1 as usize]).collect();
            Operation::WriteBack { ino, offset, runs, data }
        }
        7 => truncate(ino, offset),
        8 => Operation::Allocate { ino, offset, length, how: Allocation::Punch },
        _ => {
            let target = [ino, other.ino][rng.usize(..2)];
            Operation::Copy { ino, offset, target, target_offset, length, touch }
        }
    }
}

/// Files of 48 blocks are large enough to have some dropped.
#[test]
fn a_warned_holder_leaves_what_another_does_and_what_it_has_acknowledged() {
    for seed in 0..12 {
        let blocks = [6, 48][seed % 2];
        let [warned, unwarned] = [true, false].map(|is_warned| {
            let (mut rng, mut holder) = (Rng::with_seed(seed as u64), Holder::of(blocks));
            let mut results = Vec::new();
            for step in 0..30 {
                holder.rig.pass([0, 0, 1, 5][rng.usize(..4)] * SECOND);
                if is_warned {
                    holder.warn("cold0");
                }
                if step == 5 {
                    holder.rig.call(0, holder.files[0].sync()).unwrap();
                    let take = HistoryChange::Take { name: "first".into(), keep_secs: 3600 };
                    holder.rig.administer(Operation::ChangeHistory(take)).unwrap();
                }
                let kinds = if step < 22 { 7 } else { 10 };
                let change = any_change(&mut rng, holder.files, blocks, kinds);
                results.push(holder.call(0, change).map(|response| match response {
                    Response::Written { count, attributes } => (count, attributes.size),
                    _ => (0, 0),
                }));
                assert!(step >= 22 || holder.owns(), "seed {seed}, step {step}");
            }
            let own = holder.seen_by(0);
            assert!(holder.seen_by(1) == own, "seed {seed}, warned: {is_warned}");
            let room = holder.rig.outside(Operation::Statfs);
            (results, room, own.map(|(_, contents)| contents))
        });
        assert_eq!((&warned.0, &warned.1), (&unwarned.0, &unwarned.1), "seed {seed}");
        assert!(warned.2 == unwarned.2, "seed {seed}");
    }
}
