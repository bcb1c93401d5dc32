//! Programs that lock shared files, and append to them while they hold an exclusive lock.

use std::cell::RefCell;
use std::collections::BTreeMap;

use bftfs_file_client::FileCall;
use bftfs_fs::{Errno, Ino, Lock, LockClass, LockKind, Operation, ROOT, SetAttributes};

use crate::coverage::Case;

use super::process::{Failed, File, Process, Returns};
use super::troubles::{Point, SECOND, SESSION_NANOS};

/// The last byte of any file.
const END: u64 = i64::MAX.unsigned_abs();

/// A request for a lock, and what its program knows of it.
#[derive(Clone, Copy, Debug)]
struct Claim {
    mount: usize,
    file: File,
    lock: Lock,
    class: LockClass,
    /// Whether it was granted before its mount had heard of the loss of its session.
    is_of_first_session: bool,
    /// A number that tells the order of grants.
    granted: Option<u64>,
    /// Whether that took no time.
    is_local: bool,
    /// Whether its program counts on the lock.
    is_held: bool,
    /// When its program learned that it has no lock.
    ended_at: u64,
}

impl Claim {
    /// An exclusive one of the whole file.
    fn new(me: &Process<'_>, file: File, class: LockClass) -> Self {
        let owner = if class == LockClass::Flock { file.open.0 } else { me.owner };
        Self {
            mount: me.mount,
            file,
            lock: Lock { start: 0, end: END, kind: LockKind::Write, owner, pid: 1 },
            class,
            is_of_first_session: true,
            granted: None,
            is_local: false,
            is_held: false,
            ended_at: u64::MAX,
        }
    }

    fn conflicts(&self, other: &Self) -> bool {
        let (mine, its) = (self.lock, other.lock);
        (self.file.ino, self.class) == (other.file.ino, other.class)
            && mine.owner != its.owner
            && (mine.start <= its.end && its.start <= mine.end)
            && [mine.kind, its.kind].contains(&LockKind::Write)
    }

    fn may_be_lost(&self, me: &Process<'_>) -> bool {
        let now = me.now();
        self.is_of_first_session && me.kernel().troubles.may_have_lost_session(0..now, self.mount)
    }

    fn call(&self, kind: LockKind, wait: bool) -> FileCall {
        let lock = Lock { kind, ..self.lock };
        FileCall::Lock { open: self.file.open, lock, class: self.class, wait }
    }
}

/// The files that are locked, and all claims by process. A record names the process that wrote it.
pub(super) struct Locks {
    /// With the class that most of their locks have.
    files: Vec<(Ino, LockClass)>,
    claims: RefCell<BTreeMap<u64, Claim>>,
    /// Until then, or until an outage, only the mount that made them uses them.
    private_until: u64,
}

impl Locks {
    /// Makes the files. Those in `home` may be delegated, and their locks be in custody.
    pub(super) async fn new(me: &Process<'_>, home: Ino, are_used: bool) -> Returns<Self> {
        let (mut files, is_private) = (Vec::new(), are_used && me.one_in(2));
        for _ in 0..me.draw(1..3) {
            let parent = if is_private { home } else { me.pick(&[ROOT, home]) };
            let file = me.create(parent, me.new_name()).await?;
            me.sync(file).await?;
            if is_private {
                let claim = Claim::new(me, file, LockClass::Fcntl);
                for kind in [LockKind::Read, LockKind::Unlock] {
                    me.call(claim.call(kind, false)).await?;
                }
            }
            files.push((file.ino, me.pick(&[LockClass::Fcntl, LockClass::Flock])));
        }
        let private_until = if is_private { me.now() + me.draw(0..2 * SECOND) } else { 0 };
        Ok(Self { files, claims: RefCell::default(), private_until })
    }

    fn update(&self, me: &Process<'_>, change: impl FnOnce(&mut Claim)) {
        self.claims.borrow_mut().entry(me.id).and_modify(change);
    }

    fn end(&self, me: &Process<'_>) {
        self.update(me, |claim| claim.ended_at = claim.ended_at.min(me.now()));
    }

    fn rivals(&self, claim: &Claim) -> Vec<Claim> {
        self.claims.borrow().values().filter(|other| other.conflicts(claim)).copied().collect()
    }

    pub(super) async fn work(&self, me: &Process<'_>) -> Returns {
        if me.mount != 0 {
            me.until(self.private_until, |kernel| kernel.troubles.outage.is_some()).await;
        }
        let (ino, usual) = me.pick(&self.files);
        let class = me.pick(&[usual, usual, usual, LockClass::Fcntl, LockClass::Flock]);
        let mut claim = Claim::new(me, me.open(ino, true).await?, class);
        if class == LockClass::Fcntl {
            (claim.lock.start, claim.lock.end) = me.pick(&[(0, END), (0, END), (0, 9), (10, 19)]);
        }
        if me.one_in(4) {
            claim.lock.kind = LockKind::Read;
        }
        let signal_at = if me.one_in(4) { me.now() + me.moment() } else { u64::MAX };
        if self.take(me, claim, (!me.one_in(3)).then_some(signal_at)).await.is_ok() {
            let _written = self.hold(me).await;
            self.update(me, |claim| claim.is_held = false);
            if me.one_in(3) && me.call(claim.call(LockKind::Unlock, false)).await.is_ok() {
                self.end(me);
                me.sleep(me.moment()).await;
            }
        } else if me.one_in(2) {
            me.sleep(me.draw(0..SECOND)).await;
        }
        me.exit().await;
        self.end(me);
        Ok(())
    }

    /// Asks for a lock, and perhaps waits until a signal comes.
    ///
    /// I37: no two programs hold conflicting locks. I40: nobody is refused because of a lock that
    /// was released or closed, or whose wait was cancelled.
    async fn take(&self, me: &Process<'_>, claim: Claim, wait: Option<u64>) -> Returns {
        let (began, was_held) = (me.now(), self.rivals(&claim).iter().any(|it| it.is_held));
        self.claims.borrow_mut().insert(me.id, claim);
        let outage = me.kernel().troubles.outage.clone().filter(|it| it.time.contains(&began));
        let away = outage.map(|outage| outage.mount).filter(|mount| *mount != me.mount);
        let is_unknown = |it: &Claim| it.is_held && it.is_local && Some(it.mount) == away;
        me.note(Case::AwayWithLocalLock, self.rivals(&claim).iter().any(is_unknown));
        let call = claim.call(claim.lock.kind, wait.is_some());
        let result = me.call_until(call, wait.unwrap_or(u64::MAX)).await.map(drop);
        let rivals = self.rivals(&claim);
        if result.is_ok() {
            let is_of_first_session = !me.kernel().mounts[me.mount].has_lost_session;
            let (granted, is_local) = (Some(me.number()), me.now() == began);
            me.note(Case::LockedLocally, is_local);
            let claim = Claim { is_of_first_session, granted, is_local, is_held: true, ..claim };
            self.claims.borrow_mut().insert(me.id, claim);
            for rival in rivals.iter().filter(|rival| rival.is_held) {
                me.require(rival.may_be_lost(me) || claim.may_be_lost(me), || {
                    format!("I37: {claim:?} is granted while {rival:?} is held")
                });
            }
            let is_unnotified = me.kernel().troubles.loses_notifications;
            let case = if is_unnotified { Case::WaitPolled } else { Case::WaitGranted };
            me.note(case, was_held && wait.is_some());
        } else if let Err(Failed::With(errno)) = result {
            me.require(matches!(errno, Errno::EAGAIN | Errno::EIO), || {
                format!("I40: {claim:?} gives {errno:?}")
            });
            // In trouble, releases are late, and a call that fails may have its lock.
            if errno == Errno::EAGAIN && me.is_calm_since(began) {
                let has_cause = wait.is_some() || rivals.iter().any(|it| it.ended_at >= began);
                me.require(has_cause, || format!("I40: {claim:?} is refused without a holder"));
                me.note(if wait.is_some() { Case::WaitCancelled } else { Case::LockRefused }, true);
                // A wait ends a second after its signal (I39), even if the replicas are between
                // views and still have its request. The clock of the mount may be fast.
                let is_late = |signal| me.now().saturating_sub(signal) >= SECOND - SECOND / 20;
                if !(wait.is_some_and(is_late) && me.kernel().replicas.lacked_primary) {
                    self.end(me);
                }
            }
        }
        result
    }

    /// Works under a lock.
    async fn hold(&self, me: &Process<'_>) -> Returns {
        let claim = self.claims.borrow()[&me.id];
        for _ in 0..me.draw(1..3) {
            if me.one_in(4) {
                // A child closes the descriptor that it has inherited.
                me.call(FileCall::Flush { open: claim.file.open, owner: me.number() }).await?;
            }
            let outage = me.tempt(Point::Locked);
            let pause =
                outage.map(|lasts| me.pick(&[0, lasts - SECOND, lasts, lasts + 5 * SECOND]));
            me.sleep(pause.unwrap_or(0) + me.moment()).await;
            if claim.lock.kind == LockKind::Write {
                if pause.is_some_and(|pause| pause > 0) && me.id.is_multiple_of(2) {
                    self.work_elsewhere(me, &claim).await;
                }
                let written = me.write(claim.file, None, me.id, false).await;
                let has_failed = written == Err(Failed::With(Errno::EIO));
                me.note(Case::LockLost, has_failed && claim.may_be_lost(me));
                let is_old =
                    claim.is_of_first_session && me.kernel().mounts[me.mount].has_lost_session;
                me.note(Case::LockReclaimed, written.is_ok() && is_old);
                written?;
            }
        }
        Ok(())
    }

    /// I66: once a rival has got its exclusive lock, a program changes no other file either.
    async fn work_elsewhere(&self, me: &Process<'_>, claim: &Claim) {
        let rival = self.rivals(claim).into_iter().find(|it| it.granted > claim.granted);
        let set = SetAttributes { uid: Some(0), ..SetAttributes::default() };
        let changed = me.plain(Operation::Setattr { ino: ROOT, set, open: false }).await;
        me.require(rival.is_none() || changed.is_err(), || {
            format!("I66: the program with {claim:?} works on after {rival:?}")
        });
        me.note(Case::UserStopped, rival.is_some() && changed == Err(Failed::With(Errno::EIO)));
    }

    /// I38: no write takes effect after a conflicting lock was granted and used. I40: no lock is
    /// left in the end.
    pub(super) async fn audit(&self, me: &Process<'_>) -> Returns {
        for (ino, _) in &self.files {
            let records = me.contents(*ino).await?;
            let writers: Vec<Claim> = records.iter().map(|id| self.claims.borrow()[id]).collect();
            for (at, late) in writers.iter().enumerate() {
                let is_next = |it: &&Claim| it.conflicts(late) && it.granted > late.granted;
                let next = writers[..at].iter().find(is_next);
                me.require(next.is_none(), || format!("I38: {late:?} has written after {next:?}"));
            }
            let file = me.open(*ino, true).await?;
            for class in [LockClass::Fcntl, LockClass::Flock] {
                self.take(me, Claim::new(me, file, class), None).await?;
            }
        }
        Ok(())
    }
}

/// I34: a program that sleeps for longer than a session lasts still has its lock.
pub(super) async fn sleep_with_lock(me: &Process<'_>) -> Returns {
    let file = me.create(ROOT, me.new_name()).await?;
    me.call(Claim::new(me, file, LockClass::Flock).call(LockKind::Write, false)).await?;
    me.sleep(SESSION_NANOS + SESSION_NANOS / 8).await;
    let written = me.write(file, None, me.id, true).await;
    me.require(!matches!(written, Err(Failed::With(_))), || {
        format!("I34: a write after a long sleep gives {written:?}")
    });
    me.note(Case::IdleSession, written.is_ok());
    written
}
