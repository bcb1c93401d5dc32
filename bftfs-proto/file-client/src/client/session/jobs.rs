//! The way of a call: it waits for earlier work, sends its operation, and goes on with the answer.
//!
//! A job has one operation under way at a time, under the ticket of its call.

use alloc::boxed::Box;
use alloc::vec::{IntoIter, Vec};

use bftfs_fs::{Attributes, Call, FileType, Ino, Operation, Response};
use bftfs_proto::client::{Failure, How};
use bytes::Bytes;

use crate::client::calls::{FileCall, OpenId, ReadPolicy};
use crate::faults::FileFault;

use super::appends::Appended;
use super::fences::is_change;
use super::groups::Check;
use super::order::{Key, Name, Waiter};
use super::{Answer, DONE, INVALID, IO_ERROR, Step, Work, attributes, own_call};

/// A call in progress.
#[derive(Debug)]
pub(super) struct Job {
    pub(super) ticket: u64,
    /// It waits only for work with lower numbers.
    pub(super) number: u64,
    pub(super) policy: ReadPolicy,
    pub(super) kind: Kind,
    /// Its present operation.
    pub(super) call: Call,
    /// What it still has to wait for.
    pub(super) waits: Vec<Key>,
    /// What others wait for until it ends, each with its number.
    pub(super) marks: Vec<(Key, u64)>,
    /// It is past the point at which it could overtake a change that timed out.
    pub(super) is_fenced: bool,
    pub(super) appended: Appended,
    pub(super) state: State,
    /// Whether an answer was not at hand.
    pub(super) has_waited: bool,
    pub(super) is_cancelled: bool,
    /// Whether it has sent a read again, because the replicas had forgotten the answer.
    has_read_again: bool,
}

/// What a job does with the answer to its operation.
#[derive(Debug)]
pub(super) enum Kind {
    Plain,
    /// It sets attributes of the file that this handle may have created.
    Initialize(OpenId),
    /// A lookup for which the rights of a directory are enough.
    Resolve,
    /// It has asked for them instead.
    Rights,
    /// It has no operation.
    Wait,
    /// With whether a thread had just looked the name up.
    Remove(Name, bool),
    Open {
        open: OpenId,
        writes: bool,
    },
    /// It has learned which file it has opened, and has no operation left.
    Created {
        open: OpenId,
        writes: bool,
        found: Attributes,
    },
    /// It has found a file without a name, and asks the replicas to keep it.
    OpenOrphan {
        open: OpenId,
        writes: bool,
        found: Attributes,
    },
    OpenDirectory(OpenId, Ino),
    /// It returns this part of what it fetches.
    Read {
        open: OpenId,
        skip: usize,
        length: usize,
    },
    List,
    Change(Change),
    /// With the response of its change, if it is not an fsync.
    Sync(Writer, Option<Response>),
}

/// What was known of a handle when a change or a sync began. It may be closed meanwhile.
#[derive(Clone, Copy, Debug)]
pub(super) struct Writer {
    pub(super) open: OpenId,
    pub(super) ino: Ino,
    /// How many losses of changes of the file, and of its locks, the program knows.
    pub(super) reported: u64,
    pub(super) lost_locks: u64,
    /// How often the client had lost changes of any file.
    pub(super) all_losses: u64,
    /// The count of the losses on which this file may depend.
    pub(super) losses_around: u64,
}

#[derive(Debug)]
pub(super) struct Change {
    pub(super) writer: Writer,
    pub(super) rest: IntoIter<Operation>,
    /// The bytes that its parts have written so far, and the attributes after that.
    pub(super) written: Option<(u32, Attributes)>,
    pub(super) synced: bool,
    /// It continues the write before it, and fails with that.
    pub(super) continues: bool,
}

#[derive(Debug)]
pub(super) enum State {
    Waiting,
    /// Its fence was sent after so many timeouts.
    Fencing(u64),
    Checking(Box<Check>),
    /// It looks up a name, which may be that of a file with appends.
    Finding,
    /// It waits for the appends to this file.
    AfterAppends(Ino),
    Sent,
}

impl Job {
    /// Makes its operation the next step, if the answer says that it is not complete: the replicas
    /// do a bounded amount of work for each.
    pub(super) fn goes_on(&mut self, answer: &Answer) -> bool {
        let operation = &mut self.call.operation;
        if let (Operation::Setattr { set, .. }, Some(found)) = (&*operation, attributes(answer)) {
            return set.size.is_some_and(|size| found.size > size);
        }
        let Ok(Ok(Response::Reached(reached))) = *answer else { return false };
        if let Operation::Allocate { offset, length, .. } = operation {
            *length = offset.saturating_add(*length).saturating_sub(reached);
        }
        let (Operation::Allocate { offset, .. } | Operation::Seek { offset, .. }) = operation
        else {
            return false;
        };
        core::mem::replace(offset, reached) < reached
    }

    /// Replicas keep a large answer only in memory. If it is lost, a read is sent again, but only
    /// once, because each attempt has a timeout of its own.
    fn reads_again(&mut self, answer: &Answer) -> bool {
        *answer == Err(Failure::ResultLost)
            && matches!(self.kind, Kind::Plain | Kind::Read { .. } | Kind::List)
            && !is_change(&self.call.operation)
            && !core::mem::replace(&mut self.has_read_again, true)
    }
}

impl Step<'_> {
    pub(in crate::client) fn start(&mut self, ticket: u64, call: FileCall, policy: ReadPolicy) {
        self.session.is_used = true;
        let mut job = Box::new(Job {
            ticket,
            number: self.session.number(),
            policy,
            kind: Kind::Plain,
            call: own_call(Operation::Null),
            waits: Vec::new(),
            marks: Vec::new(),
            is_fenced: false,
            appended: self.appended_before(&call),
            state: State::Waiting,
            has_waited: false,
            is_cancelled: false,
            has_read_again: false,
        });
        if let FileCall::Open { open, .. } | FileCall::OpenDirectory { open, .. } = call {
            let is_open = self.session.files.handles.contains_key(&open);
            if is_open || self.session.order.is_running(&Key::Opening(open)) {
                return self.end_job(&job, INVALID);
            }
            self.mark(&mut job, Key::Opening(open));
        }
        match call {
            FileCall::Plain(call) => self.start_plain(job, call),
            FileCall::Resolve(call) => {
                job.kind = Kind::Resolve;
                self.start_plain(job, call);
            }
            FileCall::Initialize { open, call } => {
                job.kind = Kind::Initialize(open);
                self.start_plain(job, call);
            }
            FileCall::Stat { who, ino } => {
                job.call = Call { credentials: who, operation: Operation::Getattr { ino } };
                self.after_atime(&mut job, ino);
                self.advance(job);
            }
            FileCall::Remove { call, is_sought } => self.start_remove(job, call, is_sought),
            FileCall::Open { open, call, writes } => self.start_open(job, call, open, writes),
            FileCall::OpenDirectory { open, who, ino } => self.open_directory(job, who, open, ino),
            FileCall::Read { open, offset, length, touch } => {
                self.start_read(job, open, (offset, length), touch);
            }
            FileCall::List { open, cookie, touch } => self.start_list(job, open, cookie, touch),
            FileCall::Change { open, parts, synced } => self.start_change(job, open, parts, synced),
            FileCall::Sync(open) => self.start_sync(job, open),
            FileCall::Lock { open, lock, class, wait } => {
                self.start_lock(ticket, open, (lock, class), wait);
            }
            FileCall::Flush { open, owner } => self.start_flush(ticket, open, owner),
            FileCall::Renew { interval_nanos } => self.start_renewal(ticket, interval_nanos),
            FileCall::UpdateAtimes => self.after_all_atimes(job),
        }
    }

    fn start_plain(&mut self, mut job: Box<Job>, mut call: Call) {
        let operation = &mut call.operation;
        if let Operation::Unlink { .. } | Operation::Rename { .. } = operation {
            return self.start_remove(job, call, false);
        } else if let Operation::Lookup { parent, name } = operation {
            self.look_up(&mut job, (*parent, name.clone()));
        } else if let Operation::GetLockOf { ino, .. } = *operation {
            job.waits.extend(self.unlocks_of(ino));
        } else if let Operation::Statfs = operation {
            // Removed files that nobody has open must not count.
            job.waits.push(Key::Releases);
        } else if let Operation::Readlink { ino, touch } = operation {
            let (ino, (at_once, later)) = (*ino, job.policy.split(*touch));
            *touch = at_once;
            if later {
                self.note_read(ino, &call.credentials);
            }
        } else if is_change(operation) {
            if let Operation::Setattr { ino, set, .. } = operation
                && set.size.is_some()
            {
                self.finish_first(*ino, true);
                job.waits.push(Key::Release(*ino));
            }
            operation.inos().for_each(|ino| self.after_atime(&mut job, *ino));
        }
        job.call = call;
        self.advance(job);
    }

    /// Later calls that wait for `key` wait until this job has ended.
    pub(super) fn mark(&mut self, job: &mut Job, key: Key) {
        self.session.order.begin(key.clone(), job.number);
        job.marks.push((key, job.number));
    }

    pub(super) fn resume(&mut self, ticket: u64) {
        if let Some(job) = self.session.jobs.remove(&ticket) {
            self.advance(job);
        }
    }

    /// Takes a job as far towards sending its operation as it gets.
    pub(super) fn advance(&mut self, mut job: Box<Job>) {
        while let Some(key) = job.waits.pop() {
            if self.session.order.wait(&key, job.number, Waiter::Job(job.ticket)) {
                self.session.jobs.insert(job.ticket, job);
                return self.hasten_atime(&key);
            }
        }
        if job.appended.is_awaited() {
            return self.await_appends(job);
        }
        let may_overtake = self.session.has_late_changes();
        if may_overtake && !job.is_fenced && !self.session.breaks(FileFault::NoFence) {
            let (changes, waiter) = (is_change(&job.call.operation), Waiter::Job(job.ticket));
            if changes && self.session.order.wait(&Key::Cancelled, job.number, waiter) {
                self.session.jobs.insert(job.ticket, job);
                return;
            }
            let opens = matches!(job.kind, Kind::Open { .. } | Kind::Created { .. });
            if let Some(timeouts) = self.session.timeouts.unfenced(changes, opens) {
                let fence = own_call(Operation::Null);
                return self.send(job, State::Fencing(timeouts), fence, How::Fenced);
            }
        }
        match Check::of(&job.call) {
            Some(check) => self.check(job, Box::new(check)),
            None => self.perform(job),
        }
    }

    fn check(&mut self, job: Box<Job>, check: Box<Check>) {
        match check.question(&job.call.credentials) {
            Some(question) => self.send(job, State::Checking(check), question, How::Read),
            None => self.perform(job),
        }
    }

    /// Sends the operation of a job.
    pub(super) fn perform(&mut self, mut job: Box<Job>) {
        if self.is_behind_loss(&mut job) {
            return self.advance(job);
        }
        if self.session.is_stopped(job.call.credentials.uid)
            && is_change(&job.call.operation)
            && !matches!(job.kind, Kind::OpenOrphan { .. })
        {
            return self.conclude(job, IO_ERROR);
        }
        match &job.kind {
            &Kind::Created { open, writes, found } => {
                return self.created(job, (open, writes), found);
            }
            Kind::Resolve => return self.resolve(job),
            Kind::Wait => return self.end_job(&job, DONE),
            Kind::Sync(..) if self.session.breaks(FileFault::EarlySync) => {
                return self.end_job(&job, DONE);
            }
            Kind::Sync(writer, _) if !job.is_cancelled => {
                self.behind.flush(self.session.now, job.ticket, writer.ino);
                job.state = State::Sent;
                self.session.jobs.insert(job.ticket, job);
                return;
            }
            Kind::Change(change) if !self.may_change(change.writer, &job.call.operation) => {
                return self.conclude(job, IO_ERROR);
            }
            Kind::Change(change) if change.continues => {
                if let Some(error) = self.failure_since(change.writer.open, job.number) {
                    return self.conclude(job, error);
                }
            }
            Kind::Initialize(open) => {
                let new = self.session.files.handles.get(open).filter(|handle| handle.is_new);
                let is_own =
                    new.is_some_and(|it| job.call.operation.resendable_file() == Some(it.ino));
                self.behind.initializer = is_own.then_some(job.ticket);
            }
            Kind::Remove(name, _) => self.choose_keep(name.clone(), &mut job),
            Kind::Open { .. } if !matches!(job.call.operation, Operation::Open { .. }) => {
                job.marks.push((Key::SentCreations, self.session.begin(Key::SentCreations)));
            }
            _ => {}
        }
        if let Kind::Open { open, .. } | Kind::Change(Change { writer: Writer { open, .. }, .. }) =
            &job.kind
            && self.behind.queues.contains(&open.0)
            && let Operation::Create { .. } | Operation::Write { .. } = job.call.operation
        {
            self.behind.initializer = Some(job.ticket);
        }
        if let Some(written) = self.append(&job) {
            return self.conclude(job, Ok(Ok(written)));
        }
        if self.seeks_room(&mut job) {
            return self.await_appends(job);
        }
        let (call, how) = (job.call.clone(), job.policy.how(&job.call.operation));
        // The request has a copy of its own.
        if let Operation::Write { data, .. } | Operation::WriteBack { data, .. } =
            &mut job.call.operation
        {
            *data = Bytes::new();
        }
        self.send(job, State::Sent, call, how);
    }

    pub(super) fn send(&mut self, mut job: Box<Job>, state: State, call: Call, how: How) {
        if job.is_cancelled {
            return self.conclude(job, Err(Failure::Deadline));
        }
        let outcome = if let (State::Checking(_), &Operation::Getattr { ino }) =
            (&state, &call.operation)
            && !self.behind.owns(ino)
            && !self.session.snapshots.has(ino)
            && let Some(rights) = self.cache.rights(&call.credentials, ino)
        {
            Some(Ok(Response::Attributes(rights)))
        } else {
            self.submit(job.ticket, call, how)
        };
        // The most frequent calls skip the queue. No further operation follows these.
        if let (State::Sent, Operation::Lookup { .. } | Operation::Getattr { .. }) =
            (&state, &job.call.operation)
            && !matches!(job.kind, Kind::Rights)
            && let Some(outcome) = outcome
        {
            return self.conclude(job, Ok(outcome));
        }
        (job.state, job.has_waited) = (state, outcome.is_none());
        self.session.work.extend(outcome.map(|outcome| Work::Answered(job.ticket, Ok(outcome))));
        self.session.jobs.insert(job.ticket, job);
    }

    pub(super) fn job_answered(&mut self, ticket: u64, answer: Answer) {
        let Some(mut job) = self.session.jobs.remove(&ticket) else { return };
        match core::mem::replace(&mut job.state, State::Waiting) {
            State::Fencing(timeouts) if answer == DONE => {
                self.session.timeouts.fenced(timeouts);
                job.is_fenced = !is_change(&job.call.operation);
                self.advance(job);
            }
            State::Checking(mut check) => match check.judge(&job.call.credentials, answer) {
                None => self.check(job, check),
                Some(error) => self.conclude(job, error),
            },
            State::Sent if job.reads_again(&answer) => self.perform(job),
            State::Sent => {
                // Nothing that follows from the answer can be overtaken.
                job.is_fenced = true;
                if is_change(&job.call.operation) {
                    self.session.timeouts.note(&answer, matches!(job.kind, Kind::Remove(..)));
                }
                self.conclude(job, answer);
            }
            State::Finding if answer.is_ok() => self.found_appended(job, &answer),
            State::AfterAppends(ino) if answer == DONE => self.appends_ended(job, ino),
            State::Fencing(_) | State::Finding | State::AfterAppends(_) | State::Waiting => {
                self.conclude(job, answer);
            }
        }
    }

    /// The operation of a job has an answer, or could not be sent.
    pub(super) fn conclude(&mut self, mut job: Box<Job>, mut answer: Answer) {
        if job.goes_on(&answer) {
            return self.advance(job);
        }
        if let Ok(Ok(Response::Reached(_))) = answer {
            answer = self.session.error(answer);
        }
        if let Operation::Setattr { set, .. } = &job.call.operation
            && let Some(found) = attributes(&answer)
        {
            self.session.files.see(found);
            // A chmod freezes no empty file, so its last close has to.
            if set.mode.is_some() && found.size == 0 {
                self.session.files.note_writer(&found);
            }
        } else if let Operation::Setxattr { ino, name, value, .. } = &job.call.operation
            && answer == DONE
        {
            self.session.files.note_xattr(*ino, name, value);
        }
        self.count_miss(&job, &answer);
        match core::mem::replace(&mut job.kind, Kind::Plain) {
            Kind::Plain | Kind::Initialize(_) | Kind::Resolve | Kind::Wait => {
                if let (Operation::Lookup { parent, name }, Some(found)) =
                    (&job.call.operation, attributes(&answer))
                {
                    // Its size may lack earlier appends, so the lookup is repeated after them.
                    if job.appended.note_found(found.ino) {
                        return self.await_appends(job);
                    }
                    self.note_name((*parent, name), found.ino);
                    self.note_lookup(&job, *parent, found.ino);
                } else if let Operation::Getattr { ino } = job.call.operation
                    && attributes(&answer).is_some_and(|it| it.kind == FileType::Directory)
                {
                    self.note_stat(&job, ino);
                }
                self.end_job(&job, answer);
            }
            Kind::Rights => self.resolved(job, answer),
            Kind::Remove(name, is_sought) => self.removed(&job, name, is_sought, answer),
            Kind::Open { open, writes } => self.opened(job, (open, writes), answer),
            Kind::Created { found, .. } => {
                self.close_file(found.ino, false);
                self.end_job(&job, answer);
            }
            Kind::OpenOrphan { open, writes, found } => {
                self.opened_orphan(&job, (open, writes), found, answer);
            }
            Kind::OpenDirectory(open, ino) => self.opened_directory(job, open, ino, answer),
            Kind::Read { open, .. } if self.session.has_lost_locks(open) => {
                self.end_job(&job, IO_ERROR);
            }
            Kind::Read { skip, length, .. } => self.fetched(&job, (skip, length), answer),
            Kind::List => self.listed(&job, answer),
            Kind::Change(change) => self.changed(job, change, answer),
            Kind::Sync(writer, response) => self.synced(&job, writer, response, answer),
        }
    }

    pub(super) fn end_job(&mut self, job: &Job, result: Answer) {
        self.session.complete(job.ticket, result);
        job.marks.iter().for_each(|(key, number)| self.session.end(key.clone(), *number));
    }

    /// Nothing more is sent for this call, and what is under way is withdrawn.
    pub(in crate::client) fn cancel(&mut self, ticket: u64) {
        let Some(mut job) = self.session.jobs.remove(&ticket) else {
            self.cancel_lock(ticket);
            self.cancel_close(ticket);
            return self.behind.cancel(ticket);
        };
        job.is_cancelled = true;
        if let State::Waiting = job.state {
            return self.conclude(job, Err(Failure::Deadline));
        }
        if !job.call.operation.effect().allows_fast_read() {
            self.mark(&mut job, Key::Cancelled);
        }
        self.session.jobs.insert(ticket, job);
        self.behind.cancel(ticket);
    }
}
