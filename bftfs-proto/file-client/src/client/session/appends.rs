//! Appends that return at once, and the calls that wait for them.
//!
//! The layer below keeps the appends, and holds back the operations that have the numbers of their
//! files (`behind/appends.rs`). A call that has only a name finds its file first, and waits here.
//! So does an unlink, since an append begins the period of a retained file.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use bftfs_fs::{Ino, Operation, ROOT, RenameMode, Response};
use bftfs_proto::client::Failure;

use crate::client::calls::{FileCall, OpenId};
use crate::faults::FileFault;

use super::fences::is_change;
use super::jobs::{Job, Kind, State};
use super::order::Name;
use super::{Answer, DONE, IO_ERROR, Pending, Step, attributes, call_of};

/// The appends that a job must not overtake.
#[derive(Debug, Default)]
pub(super) struct Appended {
    /// The files that had some when it began, each with the number of its known losses.
    files: BTreeMap<Ino, u64>,
    /// How often the client had lost changes of any file then.
    losses: Option<u64>,
    /// What it still has to look up, and to wait for.
    names: Vec<Name>,
    awaited: Vec<Ino>,
    has_sought_room: bool,
}

impl Appended {
    pub(super) fn is_awaited(&self) -> bool {
        !self.names.is_empty() || !self.awaited.is_empty()
    }

    /// Whether the attributes that the job gets of a file may lack appends.
    pub(super) fn concern(&self, ino: Ino) -> bool {
        self.files.contains_key(&ino)
    }

    /// The job concerns this file. Returns whether it has to wait for it.
    pub(super) fn note_found(&mut self, ino: Ino) -> bool {
        let waits = self.files.contains_key(&ino);
        self.awaited.extend(waits.then_some(ino));
        waits
    }
}

impl Step<'_> {
    /// The response to the operation of a job, if that is an append which need not wait.
    pub(super) fn append(&mut self, job: &Job) -> Option<Response> {
        let Kind::Change(change) = &job.kind else { return None };
        if !self.behind.appends.is_on || change.synced || job.is_cancelled {
            return None;
        }
        let (files, now) = (&self.session.files, (self.session.now, self.session.time()));
        let handle = files.handles.get(&change.writer.open).filter(|handle| handle.writes)?;
        let file = files.open.get(&handle.ino)?;
        if handle.awaits_appends || file.grew_after < self.behind.losses(ROOT) {
            return None;
        }
        self.behind.append(now, &job.call, file.seen?, self.cache)
    }

    /// Whether a write that has not returned at once tries again when the queue of its file is
    /// empty. By itself it would take a whole round trip. It tries once, so that none starves.
    pub(super) fn seeks_room(&self, job: &mut Job) -> bool {
        let (Kind::Change(_), &Operation::Write { ino, .. }) = (&job.kind, &job.call.operation)
        else {
            return false;
        };
        let seeks = self.behind.appends.has(ino)
            && !core::mem::replace(&mut job.appended.has_sought_room, true);
        job.appended.awaited.extend(seeks.then_some(ino));
        seeks
    }

    /// What a new call may have to wait for, if it finds a file by a name or gives it one.
    pub(super) fn appended_before(&self, call: &FileCall) -> Appended {
        let (FileCall::Plain(call)
        | FileCall::Resolve(call)
        | FileCall::Initialize { call, .. }
        | FileCall::Remove { call, .. }
        | FileCall::Open { call, .. }) = call
        else {
            return Appended::default();
        };
        self.unsettled_before(&call.operation)
    }

    /// Whether writes were lost while a change has waited. It then has to look at its files again.
    pub(super) fn is_behind_loss(&self, job: &mut Job) -> bool {
        let losses = self.behind.losses_around(ROOT);
        let is_behind = job.appended.losses.is_some_and(|before| before != losses)
            && matches!(job.kind, Kind::Plain | Kind::Initialize(_) | Kind::Remove(..))
            && is_change(&job.call.operation);
        if is_behind {
            job.appended = self.unsettled_before(&job.call.operation);
        }
        is_behind
    }

    fn unsettled_before(&self, operation: &Operation) -> Appended {
        let files = self.behind.unsettled_files(|ino| self.session.files.open.contains_key(&ino));
        let losses = Some(self.behind.losses_around(ROOT));
        let mut appended = Appended { files, losses, ..Appended::default() };
        if appended.files.is_empty() {
            return appended;
        }
        if let Operation::Rename { parent, name, new_parent, new_name, mode, .. } = operation {
            appended.names.push((*parent, name.clone()));
            if *mode == RenameMode::Exchange {
                appended.names.push((*new_parent, new_name.clone()));
            }
        } else if let Operation::Create { parent, name, exclusive: false, .. }
        | Operation::Unlink { parent, name, .. } = operation
        {
            appended.names.push((*parent, name.clone()));
        } else if let Operation::Link { ino, .. }
        | Operation::Setattr { ino, .. }
        | Operation::Setxattr { ino, .. }
        | Operation::Removexattr { ino, .. } = *operation
        {
            appended.note_found(ino);
        }
        appended
    }

    /// Takes the next step of a job for which [`Appended::is_awaited`] holds.
    pub(super) fn await_appends(&mut self, mut job: Box<Job>) {
        if let Some((parent, name)) = job.appended.names.pop() {
            let lookup = call_of(&job.call.credentials, Operation::Lookup { parent, name });
            let how = job.policy.how(&lookup.operation);
            self.send(job, State::Finding, lookup, how);
        } else if let Some(ino) = job.appended.awaited.pop().filter(|_| !job.is_cancelled) {
            job.state = State::AfterAppends(ino);
            self.behind.wait_for_appends(self.session.now, job.ticket, ino);
            self.session.jobs.insert(job.ticket, job);
        } else {
            self.conclude(job, Err(Failure::Deadline));
        }
    }

    /// A name was looked up. After an error, the operation goes on to meet that itself.
    pub(super) fn found_appended(&mut self, mut job: Box<Job>, answer: &Answer) {
        if let Some(found) = attributes(answer) {
            job.appended.note_found(found.ino);
        }
        self.advance(job);
    }

    /// A change fails behind a loss that its program cannot know of. It could publish an incomplete
    /// file, or rely on the locks of a lost session.
    pub(super) fn appends_ended(&mut self, mut job: Box<Job>, ino: Ino) {
        if let Some(known) = job.appended.files.remove(&ino)
            && !matches!(job.call.operation, Operation::Lookup { .. } | Operation::Unlink { .. })
            && self.behind.losses(ino) > known
        {
            self.behind.tell_incomplete(ino);
            return self.conclude(job, IO_ERROR);
        }
        self.advance(job);
    }

    /// The file whose writes the close of a descriptor has to wait for.
    pub(super) fn appended_through(&self, open: OpenId) -> Option<Ino> {
        let handle = self.session.files.handles.get(&open)?;
        let has_appends = self.behind.appends.has(handle.ino);
        let waits = handle.writes && has_appends || self.behind.has_unsent(handle.ino);
        (waits && !self.session.breaks(FileFault::EarlyClose)).then_some(handle.ino)
    }

    /// Has `pending` answered when the present appends to a file are executed or lost.
    pub(super) fn after_appends(&mut self, ticket: u64, ino: Ino, pending: Pending) {
        self.session.pending.insert(ticket, pending);
        self.behind.wait_for_appends(self.session.now, ticket, ino);
    }

    /// The close of a descriptor has waited for them.
    pub(super) fn flushed(&mut self, ticket: u64, open: OpenId, answer: Answer) {
        if let Some(ino) = self.session.files.handles.get(&open).map(|handle| handle.ino)
            && answer == DONE
        {
            self.session.pending.insert(ticket, Pending::Logged(open));
            return self.behind.wait_for_file(self.session.now, ticket, ino);
        }
        self.closed(ticket, open, answer);
    }

    /// The close of a descriptor has nothing left to wait for.
    pub(super) fn closed(&mut self, ticket: u64, open: OpenId, answer: Answer) {
        let result = if self.close_fails(open) { IO_ERROR } else { answer };
        self.session.complete(ticket, result);
    }
}
