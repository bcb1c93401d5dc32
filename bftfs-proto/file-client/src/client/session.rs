//! What a client keeps for its programs: open files, locks, errors to report, and the session.
//!
//! | duty | file |
//! |---|---|
//! | the way of a call: what it waits for, and where its answer goes | `jobs.rs`, `order.rs` |
//! | changes that timed out | `fences.rs` |
//! | handles, and unlinks of open files | `open.rs` |
//! | the release of orphans | `releases.rs` |
//! | renewal, and files that other clients unlink | `renewal.rs` |
//! | writes, fsync and write-back errors | `writes.rs` |
//! | appends that return at once | `appends.rs` |
//! | locks | `locks.rs` |
//! | paths through directories that change | `paths.rs` |
//! | lookups before creates | `absent.rs` |
//! | atime updates | `atime.rs` |
//! | reads, listings and prefetch | `prefetch.rs` |
//! | callers whose groups are unknown | `groups.rs` |
//! | the directory of snapshots | `snapshots.rs` |
//! | sending all changes before a snapshot | `gathering.rs` |
//!
//! Each duty adds methods to [`Step`]. None is entered again while it runs: an answer that is at
//! hand goes through a queue, unless nothing follows from it.

mod absent;
mod appends;
mod atime;
mod fences;
mod gathering;
mod groups;
mod jobs;
mod locks;
mod open;
mod order;
mod paths;
mod prefetch;
mod releases;
mod renewal;
mod snapshots;
mod writes;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::string::ToString as _;

use bftfs_fs::internals::nudged_round;
use bftfs_fs::{
    Attributes, Call, Credentials, Errno, Ino, Operation, Outcome, Response, Time, decode_outcome,
};
use bftfs_proto::client::{ClientEvent, Failure, How};
use bftfs_proto::types::{Mono, Now, Wall};
use bytes::Bytes;

use crate::behind::WriteBehind;
use crate::behind::output::FileOutput;
use crate::cache::AnswerStore;
use crate::faults::FileFault;

use super::calls::{Notice, OpenId};

pub use self::snapshots::{is_of_snapshots, lists_snapshots};

use self::jobs::Job;
use self::order::{Key, Order, Waiter};

const MILLI_NANOS: u64 = 1_000_000;
const SECOND_NANOS: u64 = 1000 * MILLI_NANOS;
/// The pause before a failed operation is repeated that must succeed.
const RETRY_NANOS: u64 = SECOND_NANOS;
/// The tickets of the session's own operations begin here.
const OWN_TICKETS: u64 = 1 << 63;

/// The result of an operation or a call.
type Answer = Result<Outcome, Failure>;

const DONE: Answer = Ok(Ok(Response::Done));
const INVALID: Answer = Ok(Err(Errno::EINVAL));
const IO_ERROR: Answer = Ok(Err(Errno::EIO));

fn attributes(answer: &Answer) -> Option<Attributes> {
    if let Ok(Ok(Response::Attributes(found))) = answer { Some(*found) } else { None }
}

/// What one of the session's own operations is for.
#[derive(Debug)]
enum Pending {
    Release,
    Subscribe,
    Hold,
    Lock(locks::Asked),
    Atime(atime::Phase, atime::Update),
    Prefetch(prefetch::Asked),
    /// The log is sent for this round.
    Gather(u64),
    /// The close of a descriptor waits for appends, under the ticket of its call.
    Flush(OpenId),
    /// So does the last close of a file, with whether that was just looked up.
    Close(Ino, bool),
    /// The close of a descriptor waits for the log.
    Logged(OpenId),
    /// Its answer does not matter.
    Nothing,
}

/// What is done later. Each is planned at most once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Timer {
    Renew,
    Release(Ino),
    RetryReleases,
    UpdateAtimes,
    Lock(locks::Due),
}

/// What is done before the present input ends.
#[derive(Debug)]
enum Work {
    Wake(Waiter),
    /// The operation with this ticket has ended.
    Answered(u64, Answer),
    Late(Bytes),
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Session {
    /// Whether a call was ever started. Until then, orphans and locks are the driver's concern.
    is_used: bool,
    pub(super) now: Mono,
    wall: Wall,
    /// Orders everything that begins.
    last_number: u64,
    /// Calls other than those about locks, by ticket.
    jobs: BTreeMap<u64, Box<Job>>,
    /// By ticket.
    pending: BTreeMap<u64, Pending>,
    timers: BTreeMap<Timer, Mono>,
    due: BTreeSet<(Mono, Timer)>,
    work: VecDeque<Work>,
    order: Order,
    timeouts: fences::Timeouts,
    files: open::Files,
    releases: releases::Releases,
    renewal: renewal::Renewal,
    locks: locks::Locks,
    atimes: atime::Atimes,
    prefetch: prefetch::Prefetch,
    misses: absent::Misses,
    pub(super) snapshots: snapshots::Snapshots,
    pub(super) fault: Option<FileFault>,
    pub(super) outputs: VecDeque<FileOutput>,
    pub(super) notices: VecDeque<Notice>,
}

impl Session {
    pub(super) fn set_clock(&mut self, now: Now) {
        (self.now, self.wall) = (now.mono, now.wall);
    }

    pub(super) fn poll_timeout(&self) -> Option<Mono> {
        if self.work.is_empty() { self.due.first().map(|(due, _)| *due) } else { Some(self.now) }
    }

    /// Takes the outputs of the layer below, and keeps the answers that are for the session.
    pub(super) fn collect(&mut self, behind: &mut WriteBehind) {
        if let Some(failure) = behind.appends.failure.take() {
            self.timeouts.note(&Err(failure), false);
        }
        behind.appends.written.drain(..).for_each(|found| self.files.note_writer(&found));
        while let Some(output) = behind.outputs.pop_front() {
            match output {
                FileOutput::Complete { ticket, result }
                    if self.jobs.contains_key(&ticket) || self.pending.contains_key(&ticket) =>
                {
                    self.work.push_back(Work::Answered(ticket, result));
                }
                FileOutput::Late(result) if self.is_used => {
                    self.work.push_back(Work::Late(result.clone()));
                    self.outputs.push_back(FileOutput::Late(result));
                }
                other => self.outputs.push_back(other),
            }
        }
    }

    pub(super) fn open_files(&self) -> usize {
        self.files.open.len()
    }

    pub(super) fn has_lost_locks(&self, open: OpenId) -> bool {
        let handle = self.files.handles.get(&open);
        handle.is_some_and(|handle| self.locks.losses(handle.ino) > handle.lost_locks)
    }

    pub(super) fn has_late_changes(&self) -> bool {
        self.timeouts.are_open() || self.order.is_running(&Key::Cancelled)
    }

    pub(super) fn is_stopped(&self, uid: u32) -> bool {
        self.locks.forfeits.stop(uid)
    }

    /// The files on which programs rely on locks, some more than once.
    pub(super) fn locked_files(&self) -> impl Iterator<Item = Ino> {
        self.locks.granted_files()
    }

    /// Whether a program may rely on a lock of another file. A driver that starts no calls keeps
    /// its own.
    pub(super) fn may_have_locks_outside(&self, files: &BTreeSet<Ino>) -> bool {
        !self.is_used || self.locked_files().any(|ino| !files.contains(&ino))
    }

    pub(super) fn disable_async_append(&mut self, open: OpenId) {
        self.files.handles.entry(open).and_modify(|handle| handle.awaits_appends = true);
    }

    /// Whether a test has injected this fault.
    fn breaks(&self, fault: FileFault) -> bool {
        cfg!(feature = "faults") && self.fault == Some(fault)
    }

    fn time(&self) -> Time {
        self.wall.into()
    }

    fn number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// Something begins that later calls may wait for. Returns its number.
    fn begin(&mut self, key: Key) -> u64 {
        let number = self.number();
        self.order.begin(key, number);
        number
    }

    fn end(&mut self, key: Key, number: u64) {
        self.order.end(key, number, |waiter| self.work.push_back(Work::Wake(waiter)));
    }

    fn set_timer(&mut self, timer: Timer, pause_nanos: u64) {
        self.stop_timer(timer);
        self.timers.insert(timer, self.now.after(pause_nanos));
        self.due.insert((self.now.after(pause_nanos), timer));
    }

    /// Returns whether it was planned.
    fn stop_timer(&mut self, timer: Timer) -> bool {
        self.timers.remove(&timer).is_some_and(|due| self.due.remove(&(due, timer)))
    }

    fn complete(&mut self, ticket: u64, result: Answer) {
        self.outputs.push_back(FileOutput::Complete { ticket, result });
    }

    /// The result of a call whose operation has not given the response that it needs.
    fn error(&mut self, answer: Answer) -> Answer {
        if let Ok(Ok(_)) = answer {
            self.outputs.push_back(FileOutput::Undecodable);
            return IO_ERROR;
        }
        answer
    }

    fn note_retry(&mut self, task: &'static str, answer: &Answer) {
        let cause = match answer {
            Err(failure) => failure.to_string(),
            Ok(Err(errno)) => errno.to_string(),
            Ok(Ok(_)) => "the answer has the wrong type".into(),
        };
        self.notices.push_back(Notice::Retrying { task, cause });
    }
}

/// The session and the layers below it, for one input.
pub(super) struct Step<'a> {
    session: &'a mut Session,
    behind: &'a mut WriteBehind,
    cache: &'a dyn AnswerStore,
}

impl<'a> Step<'a> {
    pub(super) fn new(
        session: &'a mut Session,
        behind: &'a mut WriteBehind,
        now: Mono,
        cache: &'a dyn AnswerStore,
    ) -> Self {
        let wall = Wall(session.wall.0.saturating_add(now.0.saturating_sub(session.now.0)));
        session.set_clock(Now { mono: now, wall });
        Self { session, behind, cache }
    }

    /// Does all that follows from the input.
    pub(super) fn finish(mut self) {
        loop {
            self.session.collect(self.behind);
            match self.session.work.pop_front() {
                Some(Work::Wake(Waiter::Job(ticket))) => self.resume(ticket),
                Some(Work::Wake(Waiter::Unlock(number))) => self.resume_unlock(number),
                Some(Work::Wake(Waiter::Mark(ticket, owner))) => self.send_mark(ticket, owner),
                Some(Work::Wake(Waiter::Orphan(ino, is_sought))) => self.release(ino, is_sought),
                Some(Work::Answered(ticket, answer)) => self.answered(ticket, answer),
                Some(Work::Late(result)) => self.late(&result),
                None => return,
            }
        }
    }

    fn answered(&mut self, ticket: u64, answer: Answer) {
        let Some(answer) = self.translate(ticket, answer) else { return };
        match self.session.pending.remove(&ticket) {
            None => self.job_answered(ticket, answer),
            Some(Pending::Release) => self.released(&answer),
            Some(Pending::Subscribe) => self.subscribed(answer),
            Some(Pending::Hold) => self.held(&answer),
            Some(Pending::Lock(asked)) => self.lock_answered(asked, answer),
            Some(Pending::Atime(phase, update)) => self.atime_answered(phase, update, &answer),
            Some(Pending::Prefetch(asked)) => self.prefetched(asked, &answer),
            Some(Pending::Gather(round)) => self.gathered(round, &answer),
            Some(Pending::Flush(open)) => self.flushed(ticket, open, answer),
            Some(Pending::Logged(open)) => self.closed(ticket, open, answer),
            Some(Pending::Close(ino, is_sought)) => self.resume_close(ino, is_sought),
            Some(Pending::Nothing) => {}
        }
    }

    pub(super) fn on_timeout(&mut self, now: Mono) {
        while let Some(&(due, timer)) = self.session.due.first()
            && due <= now
        {
            self.hasten(timer);
        }
    }

    /// Does at once what was planned, if it was.
    fn hasten(&mut self, timer: Timer) {
        if !self.session.stop_timer(timer) {
            return;
        }
        match timer {
            Timer::Renew => self.renew(),
            Timer::Release(ino) => self.release_put_off(ino),
            Timer::RetryReleases => self.send_releases(),
            Timer::UpdateAtimes => self.update_atimes(),
            Timer::Lock(due) => self.lock_due(due),
        }
    }

    /// The session has ended, with all locks but those of these files. The calls that this has
    /// ended continue only afterwards, so no change follows them under a lost lock.
    pub(super) fn lose_session(&mut self, kept: &BTreeSet<Ino>) {
        if self.session.is_used {
            self.lose_locks(kept);
            self.restart_renewal();
        }
    }

    /// An event of the client below.
    pub(super) fn handle(&mut self, event: &ClientEvent) {
        match event {
            _ if !self.session.is_used => {}
            ClientEvent::Nudge(about) => match nudged_round(about) {
                Some(round) => self.gather(round),
                None => self.notified(about),
            },
            ClientEvent::SessionLost { .. } => {}
            ClientEvent::Late(_) if self.session.breaks(FileFault::IgnoreLate) => {}
            ClientEvent::Late(result) => self.late(result),
        }
    }

    /// The replicas may keep orphans for this client: an operation that timed out was executed
    /// after all, or a release was lost.
    fn late(&mut self, result: &Bytes) {
        match decode_outcome(result) {
            Ok(Ok(Response::Removed { kept: Some(ino) })) => self.kept(&[ino]),
            Ok(Ok(Response::Unnamed(made))) => self.kept(&[made.ino]),
            Ok(Ok(Response::Held { inos })) => self.kept(&inos),
            _ => {}
        }
    }

    /// Sends an operation of the session itself, and returns its ticket.
    fn ask(&mut self, pending: Pending, call: Call, how: How) -> u64 {
        let ticket = OWN_TICKETS + self.session.number();
        self.session.pending.insert(ticket, pending);
        if let Some(outcome) = self.submit(ticket, call, how) {
            self.session.work.push_back(Work::Answered(ticket, Ok(outcome)));
        }
        ticket
    }
}

fn call_of(who: &Credentials, operation: Operation) -> Call {
    Call { credentials: who.clone(), operation }
}

/// A call that is not on behalf of a user.
fn own_call(operation: Operation) -> Call {
    Call { credentials: Credentials::default(), operation }
}
