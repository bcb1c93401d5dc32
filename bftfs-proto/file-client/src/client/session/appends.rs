//! Appends that return at once, and the calls that wait for them.
//!
//! The layer below keeps the appends, and holds back the operations that have the numbers of their
//! files (`behind/appends.rs`). A call that has only a name finds its file first, and waits here.
//! So does an unlink, since an append begins the period of a retained file.
//!
//! Writes to new files are kept there too, and are sent later. Reads do not wait for them: the
//! bytes are laid over the replicas' answer, which has what other clients wrote. A stat waits:
//! only the replicas know the times that the file will keep.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use bftfs_fs::{Attributes, Call, Ino, Operation, ROOT, RenameMode, Response, Touch};
use bftfs_proto::client::{Failure, How};
use bftfs_proto::types::Mono;

use crate::client::calls::{FileCall, OpenId};
use crate::faults::FileFault;

use super::fences::is_change;
use super::jobs::{Job, Kind, State};
use super::order::{Key, Name};
use super::{Answer, DONE, IO_ERROR, Pending, Step, attributes, call_of};

/// The most directories of which it is remembered whether they are retained.
const DIRECTORIES_MAX: usize = 4096;
/// A write may clear these bits of a mode.
const SET_ID: u16 = 0o6000;

/// The directory in which an operation makes and opens a file.
fn directory_of(operation: &Operation) -> Option<Ino> {
    let (Operation::Create { parent, .. } | Operation::Tmpfile { parent, .. }) = *operation else {
        return None;
    };
    Some(parent)
}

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
    /// The number of the batch that its read has overtaken.
    overtaken: Option<u64>,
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
    /// A hold can end the grace of a retained file, so its overwrites have to wait. No directory
    /// ever becomes retained, and no file moves into one. The question travels beside the create.
    /// In the root, [`Self::note_made`] asks of the file itself: an administrator can confine this
    /// client to any directory at any moment.
    pub(super) fn ask_for_retention(&mut self, call: &Call) {
        if let Some(ino) = directory_of(&call.operation)
            && self.behind.appends.batching.is_some()
            && !self.behind.owns(ino)
            && ino != ROOT
            && !self.session.files.retained.contains_key(&ino)
        {
            let question = call_of(&call.credentials, Operation::RetainedTop { ino });
            self.ask(Pending::Retention(ino), question, How::Read);
        }
    }

    pub(super) fn learn_retention(&mut self, ino: Ino, answer: &Answer) {
        self.session.end(Key::Retention(ino), 0);
        let known = &mut self.session.files.retained;
        if let Ok(Ok(Response::RetainedTop(top))) = answer {
            if known.len() >= DIRECTORIES_MAX {
                known.pop_first();
            }
            known.insert(ino, top.is_some());
        }
    }

    /// A create has opened a file. An empty one that has never changed is as good as new.
    pub(super) fn note_made(&mut self, call: &Call, found: &Attributes) {
        if let Some(stale_nanos) = self.behind.appends.batching
            && (found.size, found.ctime) == (0, found.btime)
            && !self.behind.owns(found.ino)
            // Such a file is retained only from its link on, so its answer would prove nothing.
            && !matches!(call.operation, Operation::Tmpfile { parent: ROOT, .. })
            && let Some(file) = self.session.files.open.get_mut(&found.ino)
            && file.made_in.is_none()
        {
            let (ino, directory) = (found.ino, directory_of(&call.operation));
            file.made_in = directory.map(|it| if it == ROOT { ino } else { it });
            file.blank_until = self.session.now.after(stale_nanos);
            if directory == Some(ROOT) {
                self.session.order.begin(Key::Retention(ino), 0);
                let question = call_of(&call.credentials, Operation::RetainedTop { ino });
                self.ask(Pending::Retention(ino), question, How::Read);
            }
        }
    }

    /// Has a read pass the batch of its file. Otherwise returns the job.
    pub(super) fn overtake_batch(&mut self, mut job: Box<Job>) -> Option<Box<Job>> {
        let Operation::Read { ino, offset, length, .. } = job.call.operation else {
            return Some(job);
        };
        let (appends, now) = (&mut self.behind.appends, self.session.now);
        if let Some(data) = appends.read(now, (ino, offset, length)) {
            self.conclude(job, Ok(Ok(data)));
            return None;
        }
        let Some(batch) = appends.sole_batch(ino) else { return Some(job) };
        (job.appended.overtaken, appends.overtaker) = (Some(batch), Some(job.ticket));
        // The writes will be executed later, and make the atime due again.
        let read = Operation::Read { ino, offset, length, touch: Touch::Never };
        let call = call_of(&job.call.credentials, read);
        self.send(job, State::Sent, call, How::Read);
        None
    }

    /// Adds the batch that a job has overtaken to its answer. False if that was sent meanwhile: the
    /// answer may or may not have it.
    pub(super) fn cover(&self, job: &mut Job, answer: &mut Answer) -> bool {
        let (
            Some(batch),
            &Operation::Read { ino, offset, length, .. },
            Ok(Ok(Response::Data(data))),
        ) = (job.appended.overtaken.take(), &job.call.operation, answer)
        else {
            return true;
        };
        *data = self.behind.appends.cover((ino, offset, length), data.to_bytes().into()).into();
        self.behind.appends.sole_batch(ino) == Some(batch)
    }

    /// The response to the operation of a job, if that is an append which need not wait.
    pub(super) fn append(&mut self, job: &Job) -> Option<Response> {
        let Kind::Change(change) = &job.kind else { return None };
        if !self.behind.appends.are_early() || change.synced || job.is_cancelled {
            return None;
        }
        let (files, now) = (&self.session.files, (self.session.now, self.session.time()));
        let handle = files.handles.get(&change.writer.open).filter(|handle| handle.writes)?;
        let file = files.open.get(&handle.ino)?;
        if handle.awaits_appends || file.grew_after < self.behind.losses(ROOT) {
            return None;
        }
        let seen = file.seen?;
        let is_batched = matches!(job.call.operation, Operation::Write { append: false, .. })
            && file.made_in.is_some_and(|it| files.retained.get(&it) == Some(&false))
            && seen.mode & SET_ID == 0;
        let blank_until =
            if (file.changes, seen.size) == (1, 0) { file.blank_until } else { Mono(0) };
        let state = (seen, is_batched.then_some(blank_until));
        self.behind.append(now, &job.call, state, self.cache)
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
        if matches!(call, FileCall::List { .. }) && self.behind.appends.batching.is_some() {
            let files = self.behind.unsettled_files(|_| false);
            return Appended { files, ..Appended::default() };
        }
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
        let has_appends = self.behind.appends.has(handle.ino) || self.was_taken_in(handle.ino);
        let waits = handle.writes && has_appends || self.behind.has_unsent(handle.ino);
        (waits && !self.session.breaks(FileFault::EarlyClose)).then_some(handle.ino)
    }

    /// Whether a new file has been delegated since. Its batches may then be only in the log.
    fn was_taken_in(&self, ino: Ino) -> bool {
        self.behind.owns(ino)
            && self.session.files.open.get(&ino).is_some_and(|file| file.made_in.is_some())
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
            if self.was_taken_in(ino) {
                return self.behind.flush(self.session.now, ticket, ino);
            }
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
