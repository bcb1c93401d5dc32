//! Changes through handles, calls that wait until the replicas have them, and write-back errors.
//!
//! As with Linux's `errseq_t`, each file has a count of losses, and each handle the count that it
//! has reported. An unreported error is returned by the next fsync, even on a file opened later.
//! Until an fsync through a handle has reported a loss, no contents change through that handle:
//! that could leave zeros in place of the lost bytes. `O_APPEND` leaves none, and loggers never
//! sync. So where appends return at once, they resume after one has failed.

use alloc::boxed::Box;
use alloc::vec::Vec;

use bftfs_fs::{Ino, Operation, ROOT, Response};

use crate::client::calls::OpenId;
use crate::faults::FileFault;

use super::jobs::{Change, Job, Kind, Writer};
use super::order::Key;
use super::{Answer, DONE, INVALID, IO_ERROR, Step};

fn is_change_of(file: Ino, operation: &Operation) -> bool {
    matches!(
        *operation,
        Operation::Write { ino, .. }
            | Operation::WriteBack { ino, .. }
            | Operation::Allocate { ino, .. }
            | Operation::Setattr { ino, .. }
            | Operation::Copy { target: ino, .. } if ino == file
    )
}

/// Keeps the pieces of a write in order if it extends its file.
///
/// The kernel cuts an asynchronous write into pieces of 256 pages or buffers, and sends all at
/// once. If one overtook another, an append would be scrambled, and a retained file would keep a
/// hole that nothing can fill.
#[derive(Debug, Default)]
pub(super) struct Growth {
    /// The size of the file at the open, or after the last write through the handle.
    pub(super) size: u64,
    /// The end of the last write, if that may have been such a piece.
    piece_end: Option<u64>,
    /// The last error of a write, with a number above those of all jobs that had begun.
    failure: Option<(u64, Answer)>,
}

/// A smaller write is taken to be whole, or the last piece.
const PIECE_BYTES_MIN: u64 = 256;

impl Growth {
    /// Notes a change. Returns whether it has to wait for the earlier ones.
    fn continues(&mut self, parts: &[Operation]) -> bool {
        let Some(&Operation::Write { offset, append, .. }) = parts.first() else { return false };
        let bytes = parts.iter().filter_map(Operation::data).map(|data| data.len() as u64).sum();
        let end = offset.saturating_add(bytes);
        let is_piece = bytes >= PIECE_BYTES_MIN && (append || end > self.size);
        let before = core::mem::replace(&mut self.piece_end, is_piece.then_some(end));
        before.is_some_and(|before| append || before == offset)
    }
}

impl Step<'_> {
    /// Has a job act for a handle.
    fn writer(&mut self, job: &mut Job, open: OpenId) -> Option<Writer> {
        let handle = self.session.files.handles.get(&open)?;
        job.call.credentials = handle.who.clone();
        let (ino, reported, lost_locks) = (handle.ino, handle.reported, handle.lost_locks);
        let (all_losses, losses_around) =
            (self.behind.losses(ROOT), self.behind.losses_around(ino));
        Some(Writer { open, ino, reported, lost_locks, all_losses, losses_around })
    }

    pub(super) fn start_change(
        &mut self,
        mut job: Box<Job>,
        open: OpenId,
        parts: Vec<Operation>,
        synced: bool,
    ) {
        let writer = self.writer(&mut job, open);
        let writer = writer.filter(|it| parts.iter().all(|part| is_change_of(it.ino, part)));
        let mut continues = false;
        if let Some(handle) = self.session.files.handles.get_mut(&open)
            && handle.growth.continues(&parts)
        {
            continues = true;
            job.waits.push(Key::Writes(handle.ino));
        }
        let mut rest = parts.into_iter();
        let (Some(mut writer), Some(first)) = (writer, rest.next()) else {
            return self.end_job(&job, INVALID);
        };
        if self.session.has_lost_locks(open) {
            return self.end_job(&job, IO_ERROR);
        }
        if let Operation::WriteBack { .. } = first
            && let Some(file) = self.session.files.open.get(&writer.ino)
        {
            writer.reported = writer.reported.max(file.reported);
        } else if let Operation::Write { append: true, .. } = first
            && let Some(handle) = self.session.files.handles.get(&open)
        {
            writer.reported = writer.reported.max(handle.resumes_after);
        }
        self.session.files.open.entry(writer.ino).and_modify(|file| file.changes += 1);
        self.mark(&mut job, Key::Writes(writer.ino));
        self.after_atime(&mut job, writer.ino);
        job.kind = Kind::Change(Change { writer, rest, written: None, synced, continues });
        job.call.operation = first;
        self.advance(job);
    }

    /// Whether nothing was lost that a change relies on. Asked right before each of its operations.
    pub(super) fn may_change(&mut self, writer: Writer, operation: &Operation) -> bool {
        let keeps_contents =
            matches!(operation, Operation::Setattr { set, .. } if set.size.is_none());
        self.session.locks.losses(writer.ino) <= writer.lost_locks
            && (keeps_contents || self.behind.losses(writer.ino) <= writer.reported)
    }

    /// The error of a change through a handle that has failed after the job with this number began.
    pub(super) fn failure_since(&self, open: OpenId, number: u64) -> Option<Answer> {
        let (failed, error) = self.session.files.handles.get(&open)?.growth.failure.as_ref()?;
        (*failed > number).then(|| error.clone())
    }

    pub(super) fn changed(&mut self, mut job: Box<Job>, mut change: Change, answer: Answer) {
        let writer = change.writer;
        if !matches!(answer, Ok(Ok(_))) && !job.is_cancelled {
            let failure = Some((self.session.number(), answer.clone()));
            self.session
                .files
                .handles
                .entry(writer.open)
                .and_modify(|it| it.growth.failure = failure);
        }
        let response = match (answer, change.written) {
            (Ok(Ok(mut response)), written) => {
                if let Response::Written { count, attributes } = &mut response {
                    if let Operation::Write { offset, append, .. } = job.call.operation
                        && job.has_waited
                        && *count > 0
                        && (append || offset.saturating_add((*count).into()) == attributes.size)
                        && let Some(file) = self.session.files.open.get_mut(&writer.ino)
                    {
                        file.grew_after = writer.all_losses;
                    }
                    *count = count.saturating_add(written.map_or(0, |(before, _)| before));
                    change.written = Some((*count, *attributes));
                    self.session.files.note_writer(attributes);
                    self.session.files.see(*attributes);
                    if let Some(handle) = self.session.files.handles.get_mut(&writer.open) {
                        handle.growth.size = attributes.size;
                    }
                }
                if let Some(next) = change.rest.next() {
                    (job.kind, job.call.operation) = (Kind::Change(change), next);
                    return self.advance(job);
                }
                response
            }
            (error, _) if matches!(job.call.operation, Operation::WriteBack { .. }) => {
                let result = self.pages_failed(writer, error);
                return self.end_job(&job, result);
            }
            (_, Some((count @ 1.., attributes))) => Response::Written { count, attributes },
            (error, _) => {
                if error == IO_ERROR && !job.is_cancelled {
                    self.resume_appends(&job, &change);
                }
                return self.end_job(&job, error);
            }
        };
        if !change.synced {
            return self.end_job(&job, Ok(Ok(response)));
        }
        (job.kind, job.call.operation) = (Kind::Sync(writer, Some(response)), Operation::Null);
        self.advance(job);
    }

    /// A change gives EIO. If it is an append, its program now knows of the losses so far.
    fn resume_appends(&mut self, job: &Job, &Change { writer, synced, continues, .. }: &Change) {
        if self.behind.appends.is_on
            && let Operation::Write { append: true, .. } = job.call.operation
            && let Some(handle) = self.session.files.handles.get_mut(&writer.open)
        {
            // If it was a later piece of a write, the program sees only a short count. That ends
            // the write, so the next change is no such piece.
            if continues {
                handle.growth.piece_end = None;
                return;
            }
            handle.resumes_after = self.behind.losses(writer.ino);
            // Or the next one would be stored, and fail all the same.
            if synced {
                self.behind.tell_lost(writer.ino);
            }
        }
    }

    /// After an error the kernel ends msync itself, and the client would never learn that the
    /// program knows of a loss. So the next sync of each writer fails instead.
    fn pages_failed(&mut self, writer: Writer, error: Answer) -> Answer {
        if self.behind.losses(writer.ino) <= writer.reported {
            return error;
        }
        let handles = self.session.files.handles.values_mut();
        handles.filter(|it| it.ino == writer.ino && it.writes).for_each(|it| it.has_error = true);
        DONE
    }

    pub(super) fn start_sync(&mut self, mut job: Box<Job>, open: OpenId) {
        let Some(writer) = self.writer(&mut job, open) else { return self.end_job(&job, INVALID) };
        job.waits.push(Key::Writes(writer.ino));
        job.kind = Kind::Sync(writer, None);
        self.advance(job);
    }

    /// The log was sent for an fsync, or for a synchronous change with this `response`.
    pub(super) fn synced(
        &mut self,
        job: &Job,
        writer: Writer,
        response: Option<Response>,
        mut result: Answer,
    ) {
        if self.session.breaks(FileFault::ReportToOne) && result == DONE {
            return self.end_job(job, Ok(Ok(response.unwrap_or(Response::Done))));
        }
        let forgets = self.session.breaks(FileFault::ReportAgain);
        let (files, losses) = (&mut self.session.files, self.behind.losses(writer.ino));
        let handle = files.handles.get_mut(&writer.open);
        let reported = handle.as_ref().map_or(writer.reported, |handle| handle.reported);
        let reported = if response.is_some() { reported.max(writer.reported) } else { reported };
        let has_lost =
            reported < losses || self.behind.losses_around(writer.ino) != writer.losses_around;
        let has_error = response.is_none() && handle.as_ref().is_some_and(|it| it.has_error);
        if has_lost || has_error {
            result = IO_ERROR;
        }
        // Nobody hears the result of a call that was cancelled.
        if has_lost && !job.is_cancelled {
            self.behind.tell_lost(writer.ino);
        }
        match handle {
            _ if job.is_cancelled || forgets => {}
            // An fsync may have waited in the kernel for this call, and so across the loss.
            Some(handle) if response.is_some() => handle.has_error |= result != DONE,
            Some(handle) => {
                (handle.reported, handle.has_error) = (losses, false);
                if let Some(file) = files.open.get_mut(&writer.ino).filter(|_| handle.writes) {
                    file.reported = losses;
                }
            }
            None => {}
        }
        let response = response.filter(|_| result == DONE);
        self.end_job(job, response.map_or(result, |response| Ok(Ok(response))));
    }

    /// Whether closing a descriptor must report a loss. That leaves it to be reported again: a
    /// child process may close the descriptor, and the writer not hear of it.
    pub(super) fn close_fails(&mut self, open: OpenId) -> bool {
        let Some(handle) = self.session.files.handles.get(&open) else { return false };
        let fails =
            handle.writes && (handle.has_error || handle.reported < self.behind.losses(handle.ino));
        if fails {
            self.behind.tell_lost(handle.ino);
        }
        fails
    }
}
