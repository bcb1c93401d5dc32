//! A file system with two administrators, and short functions for its history.

use std::ops::Range;

use bftfs_fs::history::{FOR_EVER, HistoryChange, HistoryQuestion, RETENTION_XATTR, history};
use bftfs_fs::{
    Call, Credentials, Errno, FileSystem, Ino, LEVEL, OPERATION_STEPS_MAX, Operation, Outcome,
    ROOT, Response, Time, Touch, decode_outcome,
};
use bftfs_proto::Tree;
use bftfs_proto::types::{ClientId, ReplicaId};

use crate::harness::{
    ADMIN, Host, attributes, create, getxattr, logged, lookup, name, root, truncate,
};
pub(super) use crate::harness::{GUEST, confine, give_back};

/// The second administrator.
pub(super) const DEPUTY: ClientId = ClientId(10);
pub(super) const DONE: Outcome = Ok(Response::Done);
pub(super) const REPORT: Operation = Operation::ReportHistory { is_disk_short: false };

pub(super) const CAPACITY: u64 = 1 << 30;
pub(super) const BLOCK: u64 = 32 << 10;
pub(super) const SECOND_NANOS: u64 = 1_000_000_000;
pub(super) const HOUR: u64 = 3600;
pub(super) const DAY: u64 = 24 * HOUR;

/// The beginnings of the keys of what is still to be removed.
pub(super) const GARBAGE: &[u8] = &[8];
pub(super) const REMOVED_FORKS: &[u8] = &[8, 0];
pub(super) const REMOVED_SNAPSHOTS: &[u8] = &[8, 3];

/// So many seeds, which depend on `BFTFS_SEED`. Each is printed when it is taken.
pub(super) fn seeds(count: u64) -> impl Iterator<Item = fastrand::Rng> {
    let first: u64 = std::env::var("BFTFS_SEED").map_or(1, |it| it.parse().expect("a number"));
    (0..count).map(move |at| {
        println!("seed {}", first.wrapping_add(at));
        fastrand::Rng::with_seed(first.wrapping_add(at))
    })
}

pub(super) fn host_at(level: u32) -> Host {
    let (administrators, plain) = (vec![ADMIN, DEPUTY], FileSystem::new(CAPACITY, 1 << 20));
    Host::with(FileSystem { root_mode: 0o777, founders: 4, administrators, ..plain })
        .at_level(level)
}

pub(super) fn host() -> Host {
    host_at(LEVEL)
}

/// One whose state is not checked after each operation.
pub(super) fn unchecked() -> Host {
    Host { checked: false, ..host() }
}

pub(super) fn replica(id: u32) -> ClientId {
    ReplicaId(id).as_client()
}

impl Host {
    /// Executes an operation of a client. Afterwards the tree has only its notes.
    pub(super) fn by(&mut self, client: ClientId, operation: Operation) -> Outcome {
        self.tree.objects();
        let client = std::mem::replace(&mut self.client, client);
        let outcome = self.order(operation);
        self.client = client;
        outcome
    }

    /// Answers a read without ordering, and within the limit of steps.
    pub(super) fn answer(&self, who: &Credentials, operation: Operation) -> Outcome {
        let (call, began) = (Call { credentials: who.clone(), operation }, self.tree.steps());
        let answer = self.query(&call.encode()).expect("it need not be ordered");
        let steps = self.tree.steps() - began;
        assert!(steps <= OPERATION_STEPS_MAX, "{steps} steps for {call:?}");
        decode_outcome(&answer).expect("outcomes are well-formed")
    }

    pub(super) fn at(&self, snapshot: u64, read: Operation) -> Outcome {
        self.answer(&root(), read.at(snapshot).expect("it only reads"))
    }

    /// Takes a snapshot for a day, and returns its number.
    pub(super) fn take(&mut self) -> u64 {
        self.order_as(ADMIN, &take(&self.time.to_string(), DAY));
        *self.snapshots().last().expect("it was taken")
    }

    pub(super) fn snapshots(&self) -> Vec<u64> {
        history(&self.tree).snapshots.iter().map(|snapshot| snapshot.number).collect()
    }

    pub(super) fn kept_bytes(&self) -> u64 {
        history(&self.tree).bytes
    }

    /// Makes a directory that is retained for ever.
    pub(super) fn retain(&mut self, name: &str) -> Ino {
        self.order_as(ADMIN, &retain(name, FOR_EVER));
        self.ino(lookup(ROOT, name))
    }

    /// Makes the directory `a`, which is retained for a day with these options.
    pub(super) fn retain_with(&mut self, is_append_only: bool, grace_secs: u64) -> Ino {
        self.order_as(ADMIN, &retain_with(DAY, is_append_only, grace_secs));
        self.ino(lookup(ROOT, "a"))
    }

    #[track_caller]
    pub(super) fn refuses(&mut self, operations: impl IntoIterator<Item = Operation>) {
        for operation in operations {
            assert_eq!(self.order(operation.clone()), Err(Errno::EPERM), "{operation:?}");
        }
    }

    /// What a file says of its retention.
    pub(super) fn says(&mut self, ino: Ino) -> String {
        let answer = self.root(getxattr(ino, RETENTION_XATTR));
        let Ok(Response::Data(text)) = answer else { panic!("{answer:?}") };
        String::from_utf8(text.to_bytes().into()).unwrap()
    }

    pub(super) fn ino(&mut self, operation: Operation) -> Ino {
        attributes(self.order(operation)).ino
    }

    pub(super) fn tmpfile(&mut self, parent: Ino, mode: u32) -> Ino {
        let made = self.order(Operation::Tmpfile { parent, mode });
        let Ok(Response::Unnamed(file)) = made else { panic!("{made:?}") };
        file.ino
    }

    /// The state without the log of the administrators.
    pub(super) fn tree_without_log(&self) -> Tree {
        let mut tree = self.tree.clone();
        self.tree.prefix(&[25]).for_each(|(key, _)| assert!(tree.remove(key)));
        tree
    }

    #[track_caller]
    pub(super) fn must(&mut self, operation: Operation) {
        self.order(operation).expect("it is possible");
    }

    /// Makes a file with one byte in each of so many blocks.
    pub(super) fn large_file(&mut self, parent: Ino, name: &str, blocks: u64) -> Ino {
        let ino = self.ino(create(parent, name, 0o644));
        self.must(truncate(ino, blocks * BLOCK));
        self.must(scatter(ino, 0..blocks, 1));
        ino
    }

    pub(super) fn has_keys(&self, prefix: &[u8]) -> bool {
        self.tree.prefix(prefix).next().is_some()
    }

    pub(super) fn sweep(&mut self) {
        for _ in 0..1000 {
            if !self.has_keys(GARBAGE) {
                return;
            }
            self.must(Operation::Null);
        }
        panic!("garbage stays");
    }

    /// Has a path erased. Returns the number of reports that the rest takes.
    pub(super) fn erase(&mut self, path: &str) -> usize {
        self.order_as(ADMIN, &erase_all(path, self.now()));
        self.finish_erasures()
    }

    pub(super) fn erasure_progress(&mut self) -> Option<u64> {
        let question = Operation::AskHistory(HistoryQuestion::Erasure { files: Vec::new() });
        let answer = self.by(ADMIN, question);
        let Ok(Response::Erasure { progress, .. }) = answer else { panic!("{answer:?}") };
        progress
    }

    pub(super) fn finish_erasures(&mut self) -> usize {
        let mut goes_on =
            || self.erasure_progress().is_some() && self.by(replica(0), REPORT).is_ok();
        (0..10_000).position(|_| !goes_on()).expect("erasures end")
    }

    /// Lets time pass, with a report every five minutes and at the end.
    pub(super) fn wait(&mut self, secs: u64) {
        for passed in (0..secs).step_by(300) {
            self.time += (secs - passed).min(300) * SECOND_NANOS;
            self.order_as(replica(0), &REPORT);
        }
    }

    /// Sends an operation as the next one of this session's log. Returns whether it was executed.
    pub(super) fn log(&mut self, operation: Operation) -> bool {
        let Ok(Response::Replayed { executed: first, .. }) = self.order(give_back(&[])) else {
            return false;
        };
        let outcome = self.order(logged(first, self.time, &[operation]));
        matches!(outcome, Ok(Response::Replayed { executed, refused: 0, .. }) if executed > first)
    }
}

pub(super) fn take(name: &str, keep_secs: u64) -> Operation {
    Operation::ChangeHistory(HistoryChange::Take { name: name.into(), keep_secs })
}

pub(super) fn remove(numbers: &[u64]) -> Operation {
    Operation::ChangeHistory(HistoryChange::Remove { numbers: numbers.into() })
}

pub(super) fn schedule(name: &str, every_secs: u64, keep_secs: u64) -> Operation {
    Operation::ChangeHistory(HistoryChange::Schedule { name: name.into(), every_secs, keep_secs })
}

pub(super) fn unschedule(name: &str) -> Operation {
    Operation::ChangeHistory(HistoryChange::Unschedule { name: name.into() })
}

pub(super) fn retain(at: &str, period_secs: u64) -> Operation {
    Operation::ChangeHistory(HistoryChange::Retain { name: name(at), period_secs, owner: None })
}

pub(super) fn retain_with(period_secs: u64, is_append_only: bool, grace_secs: u64) -> Operation {
    let (name, is_append_only, grace_secs) = (name("a"), Some(is_append_only), Some(grace_secs));
    Operation::ChangeHistory(HistoryChange::RetainWith {
        name,
        period_secs,
        owner: None,
        is_append_only,
        grace_secs,
    })
}

pub(super) fn hold(path: &str) -> Operation {
    Operation::ChangeHistory(HistoryChange::Hold { path: name(path) })
}

pub(super) fn release(path: &str) -> Operation {
    Operation::ChangeHistory(HistoryChange::Release { path: name(path) })
}

pub(super) fn close(path: &str) -> Operation {
    Operation::ChangeHistory(HistoryChange::Close { path: name(path) })
}

pub(super) fn erase(path: &str, ino: Ino) -> Operation {
    Operation::ChangeHistory(HistoryChange::Erase { path: name(path), ino })
}

pub(super) fn erase_all(path: &str, asked: Time) -> Operation {
    Operation::ChangeHistory(HistoryChange::EraseAll { path: name(path), asked, is_forced: false })
}

pub(super) fn erase_by_force(path: &str, asked: Time) -> Operation {
    Operation::ChangeHistory(HistoryChange::EraseAll { path: name(path), asked, is_forced: true })
}

pub(super) fn open(ino: Ino, mask: u8) -> Operation {
    Operation::Open { ino, mask, truncate: false }
}

pub(super) fn capacity(bytes: u64, memory_bytes: u64) -> Operation {
    let (bytes, memory_bytes) = (Some(bytes), Some(memory_bytes));
    Operation::SetCapacity { bytes, inodes: Some(1 << 20), memory_bytes }
}

pub(super) fn redelegate(ino: Ino) -> Operation {
    Operation::Redelegate { ino, files_max: u64::MAX }
}

pub(super) fn read(ino: Ino, offset: u64, length: u32) -> Operation {
    Operation::Read { ino, offset, length, touch: Touch::Never }
}

pub(super) fn data(bytes: &[u8]) -> Outcome {
    Ok(Response::Data(bytes.to_vec().into()))
}

/// Writes the first byte of each of these blocks.
pub(super) fn scatter(ino: Ino, blocks: Range<u64>, byte: u8) -> Operation {
    let first = blocks.start;
    let runs: Vec<_> = blocks.map(|index| (if index == first { 0 } else { 32_767 }, 1)).collect();
    let data = vec![byte; runs.len()].into();
    Operation::WriteBack { ino, offset: first * BLOCK, runs, data }
}
