//! The file client: open files, locks and the session, above delegation, cache and replicas.
//!
//! A [`FileClient`] is stepped like the core's client, which is below it: inputs go in, outputs
//! come out. That client carries requests to the replicas and keeps the cache, because its leases
//! come with their replies. Mounts, programs and the simulator all drive this one.
//!
//! [`FileClient::start`] takes the calls of programs. [`FileClient::submit`] takes single
//! operations, which pass by the rules of open files and locks.

mod calls;
mod reclaim;
mod session;
mod sources;

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use bftfs_fs::{Attributes, Call, Credentials, Ino, LockQuestion, Outcome, nudged_delegation};
use bftfs_proto::client::{ClientEvent, Failure, How};
use bftfs_proto::types::{Mono, Now, SessionId};
use bytes::Bytes;

use crate::behind::output::FileOutput;
use crate::behind::{BehindSettings, BehindStatus, Rescue, WriteBehind};
use crate::cache::AnswerStore;
#[cfg(feature = "faults")]
use crate::faults::FileFault;

pub use self::calls::{FileCall, Notice, OpenId, ReadPolicy, UNKNOWN_GROUPS};
pub use self::session::{is_of_snapshots, lists_snapshots};

use self::reclaim::{Reclaim, Target};
use self::session::{Session, Step};

/// See the module.
#[derive(Debug)]
pub struct FileClient {
    session: Session,
    pub(crate) behind: WriteBehind,
    reclaim: Reclaim,
}

impl FileClient {
    /// A client without delegations.
    #[must_use]
    pub fn new(settings: BehindSettings) -> Self {
        let behind = WriteBehind::new(settings);
        Self { session: Session::default(), behind, reclaim: Reclaim::new(settings.patience_nanos) }
    }

    /// Has it violate a rule, for tests of checkers.
    #[cfg(feature = "faults")]
    #[must_use]
    pub fn breaking(mut self, fault: Option<FileFault>) -> Self {
        self.session.fault = fault;
        self.behind.fault = fault;
        self.behind.appends.are_overtaken = fault == Some(FileFault::OvertakeAppends);
        self
    }

    /// From now on, the calls of [`Self::start`] find the snapshots of each live directory under
    /// this `name` in it. That hides a real entry, which can then be neither made nor removed.
    /// Their files have [numbers](is_of_snapshots) that only these calls understand. A change of
    /// one gives EROFS, every lock is granted, and a read of a removed snapshot gives ESTALE.
    pub fn show_snapshots(&mut self, name: Bytes) {
        self.session.snapshots.directory = Some(name);
    }

    /// Has the calls of [`Self::start`] find the files of one snapshot in place of the live ones,
    /// under the same inode numbers. Use it before any file is open.
    pub fn show_only_snapshot(&mut self, snapshot: u64) {
        self.session.snapshots.show_only(snapshot);
    }

    /// As [`is_of_snapshots`], but true of all files after [`Self::show_only_snapshot`].
    #[must_use]
    pub fn is_in_snapshot(&self, ino: Ino) -> bool {
        self.session.snapshots.has(ino)
    }

    /// The snapshot that a file is in, and the replicas' number for the file.
    #[must_use]
    pub fn snapshot_of(&self, ino: Ino) -> Option<(u64, Ino)> {
        self.session.snapshots.origin(ino)
    }

    /// From now on, a [`FileCall::Change`] that writes at the end of an undelegated file ends at
    /// once, with the attributes that it is expected to leave. This client's other calls on the
    /// file wait for it, as do a sync of the root and the release of locks that it held then. A
    /// refusal is a write-back error. It fails the next write with `append` through each handle,
    /// or two if the first may be a piece of a larger one. After a loss, the appends to each open
    /// file wait for the replicas until one succeeds.
    pub fn enable_async_append(&mut self) {
        self.behind.appends.is_on = true;
    }

    /// From now on, new files are delegated to this client whatever its settings are, from level 6.
    /// It does not ask whether such a delegation stands, so it needs no cache. After a revocation,
    /// reads may therefore lack what other clients have written.
    pub fn enable_async_write(&mut self) {
        self.behind.async_write = true;
    }

    /// Whether [`Self::enable_async_write`] is in force.
    #[must_use]
    pub fn has_async_write(&self) -> bool {
        self.behind.async_write
    }

    /// For a client that does not delegate, before it opens this handle: if that creates its file,
    /// the file is delegated, from level 6. Only the writes through such handles return before the
    /// replicas have them. [`Self::close`] has to follow, even if the open fails.
    pub fn queue_writes(&mut self, open: OpenId) {
        self.behind.queues.insert(open.0);
    }

    /// Exempts a handle from [`Self::enable_async_append`].
    pub fn disable_async_append(&mut self, open: OpenId) {
        self.session.disable_async_append(open);
    }

    /// Whether [`Self::enable_async_append`] is in force.
    #[must_use]
    pub fn has_async_append(&self) -> bool {
        self.behind.appends.is_on
    }

    fn step<'a>(
        &'a mut self,
        now: Mono,
        cache: &'a dyn AnswerStore,
        input: impl FnOnce(&mut Step<'a>),
    ) {
        let mut step = Step::new(&mut self.session, &mut self.behind, now, cache);
        input(&mut step);
        step.finish();
    }

    /// Begins a call. One [`FileOutput::Complete`] with this ticket follows. A driver that uses
    /// this gives no ticket twice, and none from 2^63 on.
    pub fn start(
        &mut self,
        now: Now,
        ticket: u64,
        (call, policy): (FileCall, ReadPolicy),
        cache: &dyn AnswerStore,
    ) {
        self.behind.set_clock(now);
        self.session.set_clock(now);
        self.step(now.mono, cache, |step| step.start(ticket, call, policy));
    }

    /// Ends a call early, because its process was killed or its wait for a lock is interrupted.
    /// What was sent may still be executed. Unlocks and renewals go on.
    pub fn cancel(&mut self, now: Mono, ticket: u64, cache: &dyn AnswerStore) {
        self.step(now, cache, |step| step.cancel(ticket));
    }

    /// Closes a handle. Its locks, and a file without a name, are released in the background: the
    /// file a second later if it `is_sought`, because a thread has just looked it up.
    pub fn close(&mut self, now: Mono, open: OpenId, is_sought: bool, cache: &dyn AnswerStore) {
        self.step(now, cache, |step| step.close(open, is_sought));
        self.behind.queues.remove(&open.0);
    }

    /// Releases such files at once, unless they are still sought. A statfs waits for them.
    pub fn hasten_releases(
        &mut self,
        now: Mono,
        is_sought: impl Fn(Ino) -> bool,
        cache: &dyn AnswerStore,
    ) {
        self.step(now, cache, |step| step.hasten_releases(&is_sought));
    }

    /// The answer to a [`Notice::Drain`].
    pub fn drained(&mut self, now: Mono, question: LockQuestion, cache: &dyn AnswerStore) {
        self.step(now, cache, |step| step.drained(question));
    }

    /// Ends what [`FileCall::Renew`] began.
    pub fn stop_renewal(&mut self) {
        self.session.stop_renewal();
    }

    /// Whether locks of a handle's file were lost with the session since it was opened.
    #[must_use]
    pub fn has_lost_locks(&self, open: OpenId) -> bool {
        self.session.has_lost_locks(open)
    }

    /// Whether this user's changes fail, because a handle of theirs has lost an exclusive lock.
    #[must_use]
    pub fn is_stopped(&self, uid: u32) -> bool {
        self.session.is_stopped(uid)
    }

    /// Whether a change that has timed out or was cancelled may still be executed. The next change
    /// waits for that, but no read does.
    #[must_use]
    pub fn has_late_changes(&self) -> bool {
        self.session.has_late_changes()
    }

    /// The number of files that are open, without directories.
    #[must_use]
    pub fn open_files(&self) -> usize {
        self.session.open_files()
    }

    /// The next notice. Drain to `None` after each input.
    pub(crate) fn poll_notice(&mut self) -> Option<Notice> {
        self.session.notices.pop_front()
    }

    /// Returns the outcome of an operation if a delegation or the cache has it. Otherwise a
    /// [`FileOutput::Complete`] with this ticket follows.
    pub fn submit(
        &mut self,
        now: Now,
        ticket: u64,
        (call, how): (Call, How),
        cache: &dyn AnswerStore,
    ) -> Option<Outcome> {
        self.behind.set_clock(now);
        sources::submit(&mut self.behind, now.mono, ticket, (call, how), cache)
    }

    /// The attributes of a directory as [`FileCall::Resolve`] gives them, if the cache has them
    /// from an [`Open`](bftfs_fs::Operation::Open) of it.
    pub fn cached_rights(
        &self,
        who: &Credentials,
        directory: Ino,
        cache: &dyn AnswerStore,
    ) -> Option<Attributes> {
        cache.rights(who, directory).filter(|_| !self.owns(directory))
    }

    /// Whether a read of names or attributes needs no replicas.
    pub fn knows(&self, call: &Call, cache: &dyn AnswerStore) -> bool {
        sources::knows(&self.behind, call, cache)
    }

    /// The result of a [`FileOutput::Send`].
    pub(crate) fn answered(
        &mut self,
        now: Mono,
        request: u64,
        result: Result<Bytes, Failure>,
        cache: &dyn AnswerStore,
    ) {
        if self.reclaim.answered(now, request, &result) {
            self.behind.answered(now, request, result, cache);
            self.step(now, cache, Step::note_repeated);
        } else {
            self.settle_locks(now, true, cache);
        }
    }

    /// The replicas have closed the session. Without a record of it, nothing can be reclaimed.
    fn lose_session(
        &mut self,
        now: Mono,
        (session, is_settled): (SessionId, bool),
        cache: &dyn AnswerStore,
    ) {
        let custodies = self.behind.custodies.taken().map(Target::Custody);
        let files = self.session.locked_files().map(|ino| self.target_of(ino));
        self.reclaim.begin(now, session, custodies.chain(files).filter(|_| is_settled).collect());
        self.settle_locks(now, is_settled, cache);
    }

    fn target_of(&self, ino: Ino) -> Target {
        self.behind.custodies.taken_with(ino).map_or(Target::File(ino), Target::Custody)
    }

    /// Tells the layers of the end of the session, once it is known which locks are lost.
    fn settle_locks(&mut self, now: Mono, is_settled: bool, cache: &dyn AnswerStore) {
        let Some(outcome) = self.reclaim.outcome() else { return };
        let is_back = |target| outcome.get(&target) == Some(&true);
        let kept: BTreeSet<Ino> =
            self.session.locked_files().filter(|ino| is_back(self.target_of(*ino))).collect();
        let has_lost = self.session.may_have_locks_outside(&kept)
            || self.behind.protects_unsent(|custody| !is_back(Target::Custody(custody)));
        self.behind.session_lost(now, (is_settled, has_lost), cache);
        self.step(now, cache, |step| step.lose_session(&kept));
        while let Some(output) = self.session.outputs.pop_front() {
            self.reclaim.queue(now, output);
        }
        self.reclaim.release();
    }

    /// An event of the client below.
    pub fn handle(&mut self, now: Mono, event: &ClientEvent, cache: &dyn AnswerStore) {
        match event {
            ClientEvent::Nudge(about) => {
                self.behind.ages.nudged(about);
                if let Some(top) = nudged_delegation(about) {
                    self.behind.wanted(now, top);
                }
            }
            &ClientEvent::SessionLost { session, is_settled } => {
                self.lose_session(now, (session, is_settled), cache);
            }
            ClientEvent::Late(_) => {}
        }
        self.step(now, cache, |step| step.handle(event));
    }

    /// The time of [`Self::poll_timeout`] has come.
    pub(crate) fn on_timeout(&mut self, now: Mono, cache: &dyn AnswerStore) {
        for request in self.reclaim.on_timeout(now) {
            self.behind.answered(now, request, Err(Failure::Deadline), cache);
        }
        self.behind.on_timeout(now, cache);
        self.step(now, cache, |step| step.on_timeout(now));
    }

    /// Ends a submitted operation as if its deadline had passed.
    pub fn withdraw(&mut self, ticket: u64) {
        self.behind.cancel(ticket);
    }

    /// Completes `ticket` once everything that was acknowledged so far is at the replicas. The
    /// result is EIO if any change is lost meanwhile, or if changes of `ino` were lost and nobody
    /// was told. For the root, changes of all files count. Appends to other undelegated files are
    /// covered only for the root, and for inode 0.
    pub fn flush(&mut self, now: Mono, ticket: u64, ino: Ino) {
        self.behind.flush(now, ticket, ino);
    }

    /// Sends all changes, returns all delegations, and asks for no more.
    pub fn leave(&mut self, now: Mono) {
        self.behind.leave(now);
    }

    /// A copy of what [`Self::abandon`] would lose now, for each delegated directory and for each
    /// file with appends.
    #[must_use]
    pub fn unconfirmed(&self) -> Vec<Rescue> {
        self.behind.unconfirmed()
    }

    /// Gives up everything that the replicas have not confirmed.
    pub fn abandon(&mut self, now: Mono, cache: &dyn AnswerStore) {
        self.behind.abandon(now, cache);
        self.step(now, cache, |_| {});
    }

    /// The next output, in order. Drain to `None` after each input.
    pub(crate) fn poll_output(&mut self) -> Option<FileOutput> {
        self.session.collect(&mut self.behind);
        self.reclaim.poll_output().or_else(|| {
            let now = self.session.now;
            let mut outputs = core::iter::from_fn(|| self.session.outputs.pop_front());
            outputs.find_map(|output| self.reclaim.pass(now, output))
        })
    }

    /// The result of this call, if it is the next output. That spares a driver its bookkeeping for
    /// the calls that end at once.
    pub fn take_result(&mut self, call: u64) -> Option<Result<Outcome, Failure>> {
        self.session.collect(&mut self.behind);
        let is_it =
            |it: &mut _| matches!(*it, FileOutput::Complete { ticket, .. } if ticket == call);
        match self.session.outputs.pop_front_if(is_it)? {
            FileOutput::Complete { result, .. } => Some(result),
            _ => None,
        }
    }

    /// When its next timer is due.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Mono> {
        let all = [self.behind.poll_timeout(), self.session.poll_timeout()];
        all.into_iter().chain([self.reclaim.poll_timeout()]).flatten().min()
    }

    /// Whether a file is delegated to this client.
    #[must_use]
    pub fn owns(&self, ino: Ino) -> bool {
        self.behind.owns(ino)
    }

    /// Whether it is also known not to be retained.
    #[must_use]
    pub fn owns_unretained(&self, ino: Ino) -> bool {
        self.behind.owns_unretained(ino)
    }

    /// Whether a call that uses both files would end a delegation of this client.
    #[must_use]
    pub fn are_apart(&self, one: Ino, other: Ino) -> bool {
        self.behind.home_of(one) != self.behind.home_of(other)
    }

    /// How often changes of a file were lost. For the root, changes of all files count. From a loss
    /// until this is asked or the loss is told, writes to the file fail: whoever sent them may have
    /// built on what is lost.
    pub fn losses(&mut self, ino: Ino) -> u64 {
        self.behind.losses(ino)
    }

    /// The status for operators.
    #[must_use]
    pub fn status(&self) -> BehindStatus {
        self.behind.status()
    }
}
