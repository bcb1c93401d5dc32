//! Random calls of several clients on few names, so that they meet.

use bftfs_fs::{
    Allocation, FileType, Ino, LockClass, LockKind, Operation, ROOT, RenameMode, Response, SetTime,
    Sought, Touch, XattrMode,
};
use bytes::Bytes;
use fastrand::Rng;

use super::administration::{CONFINED, MAPPED, READER};
use super::history::{at, remove, snapshot};
use super::reservations::reserve;
use super::retention::{retain, retained};
use super::script::{
    Actor, Script, bytes, list, lock, lookup, mkdir, mkdir_delegated, read, redelegate, rename,
    set, setxattr, unlink, write,
};
use super::terms::{hold, release, with_options};

const SEED: u64 = 19;
const STEPS: usize = 1200;
/// The files and the directories that were seen last are used.
const RECENT: usize = 6;

struct Dice {
    rng: Rng,
    directories: Vec<Ino>,
    files: Vec<Ino>,
}

pub(super) fn play(s: &mut Script) {
    run(s, STEPS, |_, _, _| ());
}

/// The same with a retained directory, while snapshots come, are read and go.
pub(super) fn with_history(s: &mut Script) {
    let (admin, confined, mut numbers) = (s.open(1), s.open(CONFINED), Vec::new());
    let top = retained(s, admin, "retained");
    run(s, STEPS / 2, |s, dice, step| {
        if step % 25 == 0 {
            dice.directories.push(top);
            numbers.push(snapshot(s, admin, &step.to_string()));
        }
        if numbers.len() > 4 {
            s.succeed(admin, [remove(&[numbers.remove(dice.rng.usize(..5))])]);
        }
        if step % 10 == 0 {
            let who = dice.pick(&[admin, admin.user(1000), confined]);
            let reads = [list(dice.directory(), false), read(dice.file(), 0, 200)];
            for read in at(dice.pick(&numbers), reads) {
                s.read(who, &who.encode(read));
            }
        }
    });
}

/// The same in a retained directory whose options change, and which is on hold at times.
pub(super) fn with_terms(s: &mut Script) {
    let admin = s.open(1);
    let top = retained(s, admin, "terms");
    s.succeed(admin, [set(top, |set| set.mode = Some(0o777))]);
    run(s, STEPS / 2, |s, dice, step| {
        dice.directories.extend([top; 3]);
        match step % 100 {
            0 => {
                with_options(s, admin, "terms", step % 200 > 0, 1);
                s.succeed(admin, [reserve("terms", Some(2), [40_000, 5, 9000])]);
                // Few names would be left otherwise.
                s.succeed(admin, [retain("terms", if step % 300 == 0 { 60 } else { 0 }, None)]);
                snapshot(s, admin, &step.to_string());
            }
            70 => s.succeed(admin, [hold("terms")]),
            80 => s.succeed(admin, [release("terms")]),
            _ => {}
        }
    });
}

fn run(s: &mut Script, steps: usize, mut before_step: impl FnMut(&mut Script, &mut Dice, usize)) {
    let actors = [2, 2, 3, 3, CONFINED, CONFINED, READER, MAPPED].map(|client| s.open(client));
    let tops = [mkdir(ROOT, "random"), lookup(ROOT, "confined")].map(|it| s.file(actors[0], it));
    let mut dice = Dice { rng: Rng::with_seed(SEED), directories: Vec::new(), files: vec![ROOT] };
    // There is one delegation at a time. The operations in the logs of each session are numbered.
    let (mut held, mut logged) = (None::<(usize, Ino)>, [0; 8]);
    for step in 0..steps {
        dice.directories.retain(|ino| !tops.contains(ino));
        dice.directories.extend(tops);
        before_step(s, &mut dice, step);
        if let Some((holder, top)) = held.filter(|_| dice.rng.u8(..8) == 0) {
            let calls = dice.calls_within(actors[holder], top);
            held = held.filter(|_| dice.rng.bool());
            let returned = if held.is_none() { vec![top] } else { Vec::new() };
            s.all(actors[holder], [s.log(logged[holder], &calls, &returned)]);
            logged[holder] += calls.len() as u64;
            continue;
        }
        let index = dice.rng.usize(..actors.len());
        let who = actors[index].user(dice.pick(&[0, 0, 1000, 1001]));
        let operation = match dice.rng.u8(..16) {
            0 if held.is_none() => mkdir_delegated(dice.pick(&tops), &step.to_string()),
            1 if held.is_none() => Operation::Delegate { ino: dice.directory() },
            2 if held.is_none() => redelegate(dice.directory()),
            3 => dice.of_level_2(),
            _ => dice.operation(),
        };
        let fast = operation.effect().allows_fast_read() && dice.rng.u8(..4) > 0;
        let call = who.encode(operation);
        let outcome = if fast { s.read(who, &call) } else { None };
        match outcome.unwrap_or_else(|| s.order(who, &call)) {
            Ok(Response::Attributes(found)) if found.kind == FileType::Directory => {
                dice.directories.push(found.ino);
            }
            Ok(Response::Attributes(found) | Response::Unnamed(found)) => {
                dice.files.push(found.ino);
            }
            Ok(Response::Delegated { attributes, .. } | Response::Granted { attributes, .. }) => {
                dice.directories.push(attributes.ino);
                held = Some((index, attributes.ino));
            }
            Ok(Response::Regranted { top, .. }) => held = Some((index, top)),
            _ => {}
        }
    }
}

impl Dice {
    fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.rng.usize(..all.len())]
    }

    fn name(&mut self) -> &'static str {
        self.pick(&["a", "b", "c", "d", "e"])
    }

    fn directory(&mut self) -> Ino {
        let all = &self.directories;
        all[self.rng.usize(all.len().saturating_sub(RECENT)..all.len())]
    }

    fn file(&mut self) -> Ino {
        if self.rng.u8(..10) == 0 {
            return self.directory();
        }
        let all = &self.files;
        all[self.rng.usize(all.len().saturating_sub(RECENT)..all.len())]
    }

    /// Calls for a log, on the first files of a delegation.
    fn calls_within(&mut self, who: Actor, top: Ino) -> Vec<Bytes> {
        let files = (1..4).map(|number| Ino(top.0 + number)).collect();
        let mut dice = Self { rng: self.rng.fork(), directories: vec![top], files };
        (0..self.rng.u8(1..8)).map(|_| who.encode(dice.operation())).collect()
    }

    fn operation(&mut self) -> Operation {
        match self.rng.u8(..10) {
            0..4 => self.on_names(),
            4..7 => self.on_contents(),
            _ => self.on_attributes(),
        }
    }

    fn of_level_2(&mut self) -> Operation {
        let (ino, class) = (self.file(), self.pick(&[LockClass::Fcntl, LockClass::Flock]));
        let kind = self.pick(&[LockKind::Read, LockKind::Write, LockKind::Unlock]);
        let lock = lock(kind, self.rng.u64(1..3), 0, i64::MAX.unsigned_abs());
        match self.rng.u8(..8) {
            0..3 => Operation::SetLockOf { ino, lock, wait: self.rng.bool(), class },
            3 => Operation::GetLockOf { ino, lock, class },
            4 => Operation::CancelLockOf { ino, lock, class },
            5 => Operation::DoubtLocks { ino, owner: lock.owner },
            6 => Operation::Accessed { ino, ctime: None },
            _ => Operation::Tmpfile { parent: self.directory(), mode: 0o666 },
        }
    }

    fn on_names(&mut self) -> Operation {
        use RenameMode::{Exchange, NoReplace, Replace, Whiteout};
        let (parent, text, keep) = (self.directory(), self.name(), self.rng.bool());
        let (name, mode) = (bytes(text), self.pick(&[0o777, 0o666, 0o6775, 0o1777, 0o700]));
        match self.rng.u8(..14) {
            0..4 => {
                let (exclusive, truncate) = (self.rng.u8(..4) == 0, self.rng.bool());
                Operation::Create { parent, name, mode, exclusive, mask: 6, truncate }
            }
            4 => Operation::Mkdir { parent, name, mode },
            5 => Operation::Symlink { parent, name, target: bytes("target") },
            6 => Operation::Link { ino: self.file(), parent, name },
            7 | 8 => unlink(parent, text, keep),
            9 => Operation::Rmdir { parent, name, keep },
            10 | 11 => {
                let mode = self.pick(&[Replace, Replace, NoReplace, Exchange, Whiteout]);
                rename((parent, text), (self.directory(), self.name()), mode)
            }
            12 => lookup(parent, text),
            _ => list(parent, self.rng.u8(..4) == 0),
        }
    }

    fn on_contents(&mut self) -> Operation {
        let (ino, flag) = (self.file(), self.rng.bool());
        let offset = self.pick(&[0, 0, 32_700, 70_000]) + self.rng.u64(..100);
        let length = self.rng.u16(..300);
        match self.rng.u8(..9) {
            0..3 => write(ino, offset, length.into()),
            3 | 4 => read(ino, offset, length.into()),
            5 => Operation::Seek { ino, offset, sought: self.pick(&[Sought::Data, Sought::Hole]) },
            6 => {
                let zero = Allocation::Zero { keep_size: flag };
                let how =
                    self.pick(&[Allocation::Punch, zero, Allocation::Reserve { keep_size: flag }]);
                Operation::Allocate { ino, offset, length: length.into(), how }
            }
            7 => {
                let (target, length, touch) = (self.file(), length.into(), Touch::Relative);
                Operation::Copy { ino, offset, target, target_offset: 40, length, touch }
            }
            _ => set(ino, |set| set.size = Some(offset)),
        }
    }

    fn on_attributes(&mut self) -> Operation {
        let (ino, name) = (self.file(), self.pick(&["user.a", "user.b", "trusted.c"]));
        let kind = self.pick(&[LockKind::Read, LockKind::Write, LockKind::Unlock]);
        let lock = lock(kind, self.rng.u64(1..3), self.rng.u64(..10), self.rng.u64(9..20));
        match self.rng.u8(..16) {
            0 => Operation::Getattr { ino },
            1 => Operation::Open { ino, mask: self.rng.u8(..8), truncate: self.rng.bool() },
            2 => set(ino, |set| set.mode = Some(self.pick(&[0o777, 0o2775, 0o4755]))),
            3 => set(ino, |set| (set.uid, set.gid) = (Some(1000), self.pick(&[None, Some(50)]))),
            4 => set(ino, |set| set.atime = Some(SetTime::Now)),
            5 | 6 => setxattr(ino, name, b"value", self.pick(&[XattrMode::Set, XattrMode::Create])),
            7 => Operation::Getxattr { ino, name: bytes(name) },
            8 => Operation::Removexattr { ino, name: bytes(name) },
            9..12 => Operation::SetLock { ino, lock, wait: self.rng.bool() },
            12 => Operation::GetLock { ino, lock },
            13 => Operation::ReleaseLocks { ino, owner: lock.owner },
            14 => Operation::Subscribe { seen: self.rng.u64(..30) },
            _ if self.rng.bool() => Operation::Hold { inos: vec![ino] },
            _ => Operation::Release { inos: vec![ino] },
        }
    }
}
