//! Appends that return at once, and the lookups and closes that wait for them.
//!
//! The layer below keeps the appends, and holds back the operations that name their files
//! (`behind/appends.rs`).

use alloc::boxed::Box;

use crate::attributes::Ino;
use crate::client::calls::OpenId;
use crate::client::faults::FileFault;
use crate::operation::Response;

use super::jobs::{Job, Kind, State};
use super::{Answer, IO_ERROR, OWN_TICKETS, Pending, Step};

impl Step<'_> {
    /// The response to the operation of a job, if that is an append which need not wait.
    pub(super) fn append(&mut self, job: &Job) -> Option<Response> {
        let Kind::Change(change) = &job.kind else { return None };
        if !self.behind.appends.is_on || change.synced || job.is_cancelled {
            return None;
        }
        let (files, now) = (&self.session.files, (self.session.now, self.session.time()));
        let handle = files.handles.get(&change.writer.open).filter(|handle| handle.writes)?;
        let seen = files.open.get(&handle.ino)?.seen?;
        self.behind.append(now, &job.call, seen, &|key| self.cache.encoded(key))
    }

    /// A lookup has found a file whose size may lack earlier appends. It is repeated after them.
    pub(super) fn look_up_again(&mut self, mut job: Box<Job>, found: Ino) {
        job.appended.retain(|ino| *ino != found);
        job.state = State::AfterAppends;
        self.behind.wait_for_appends(self.session.now, job.ticket, found);
        self.session.jobs.insert(job.ticket, job);
    }

    /// The file whose appends the close of a descriptor has to wait for.
    pub(super) fn appended_through(&self, open: OpenId) -> Option<Ino> {
        let handle = self.session.files.handles.get(&open)?;
        let waits = handle.writes && !self.session.breaks(FileFault::EarlyClose);
        (waits && self.behind.appends.has(handle.ino)).then_some(handle.ino)
    }

    /// Has `pending` answered when the present appends to a file are executed or lost.
    pub(super) fn after_appends(&mut self, ino: Ino, pending: Pending) {
        let ticket = OWN_TICKETS + self.session.number();
        self.session.pending.insert(ticket, pending);
        self.behind.wait_for_appends(self.session.now, ticket, ino);
    }

    /// The close of a descriptor has waited for them.
    pub(super) fn flushed(&mut self, ticket: u64, open: OpenId, answer: Answer) {
        let result = if self.close_fails(open) { IO_ERROR } else { answer };
        self.session.complete(ticket, result);
    }
}
