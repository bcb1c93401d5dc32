//! Opens and lists directories. A client that caches also asks for the attributes of the entries:
//! programs that list a directory often look at its files next.

use alloc::boxed::Box;

use bftfs_fs::{Credentials, Errno, Ino, Operation, Response, Touch, access};

use crate::client::calls::OpenId;
use crate::client::session::jobs::{Job, Kind};
use crate::client::session::{Answer, DONE, INVALID, Step, call_of};
use crate::client::sources;

use super::LISTING_BYTES;

const OWNER_READS: u16 = 0o400;

const fn check_right(ino: Ino) -> Operation {
    Operation::Open { ino, mask: access::READ, truncate: false }
}

impl Step<'_> {
    pub(in super::super) fn open_directory(
        &mut self,
        mut job: Box<Job>,
        who: Credentials,
        open: OpenId,
        ino: Ino,
    ) {
        (job.kind, job.call.credentials) = (Kind::OpenDirectory(open, ino), who);
        // A listing leaves the first part in the cache, where readdir finds it for as long as it is
        // true. It needs the same right, except that the owner always has it.
        job.call.operation = if job.policy.caches && !self.behind.owns(ino) {
            self.listing(&job, (ino, 0), Touch::Never)
        } else {
            check_right(ino)
        };
        self.advance(job);
    }

    pub(in super::super) fn opened_directory(
        &mut self,
        mut job: Box<Job>,
        open: OpenId,
        ino: Ino,
        answer: Answer,
    ) {
        match &answer {
            Ok(Ok(Response::Entries { entries, .. })) => {
                let this = entries.first().and_then(|this| this.attributes);
                if this.is_none_or(|this| this.mode & OWNER_READS == 0) {
                    job.kind = Kind::OpenDirectory(open, ino);
                    job.call.operation = check_right(ino);
                    return self.advance(job);
                }
                self.follow_scan(&job, ino, |plan| {
                    plan.listed(ino, entries);
                    plan.opened_directory(ino, job.has_waited);
                });
            }
            // A removed one may be a working directory.
            Ok(Ok(_) | Err(Errno::ESTALE)) => {}
            Ok(Err(_)) | Err(_) => return self.end_job(&job, answer),
        }
        self.add_handle(&job, open, ino);
        self.end_job(&job, DONE);
    }

    pub(in super::super) fn start_list(
        &mut self,
        mut job: Box<Job>,
        open: OpenId,
        cookie: u64,
        touch: Touch,
    ) {
        let Some(handle) = self.session.files.handles.get(&open) else {
            return self.end_job(&job, INVALID);
        };
        let (ino, (at_once, later)) = (handle.ino, job.policy.split(touch));
        (job.kind, job.call.credentials) = (Kind::List, handle.who.clone());
        if later {
            self.note_read(ino, &job.call.credentials);
        }
        job.call.operation = self.listing(&job, (ino, cookie), at_once);
        self.advance(job);
    }

    pub(in super::super) fn listed(&mut self, job: &Job, mut answer: Answer) {
        if let Operation::Readdir { ino, .. } = job.call.operation
            && let Some(hidden) = self.session.snapshots.hidden_in(ino)
            && let Ok(Ok(Response::Entries { entries, .. })) = &mut answer
        {
            entries.retain(|entry| entry.name != hidden);
        }
        if let Ok(Ok(Response::Entries { entries, .. })) = &mut answer {
            let written = entries.iter_mut().filter(|entry| job.appended.concern(entry.ino));
            written.for_each(|entry| entry.attributes = None);
        }
        if let Operation::Readdir { ino, cookie: 1.., .. } = job.call.operation
            && let Ok(Ok(Response::Entries { entries, .. })) = &answer
        {
            self.follow_scan(job, ino, |plan| plan.listed(ino, entries));
        }
        self.end_job(job, answer);
    }

    fn listing(&self, job: &Job, (ino, cookie): (Ino, u64), touch: Touch) -> Operation {
        let list = |plus| Operation::Readdir { ino, cookie, bytes_max: LISTING_BYTES, plus, touch };
        let names = call_of(&job.call.credentials, list(false));
        list(job.policy.caches && !sources::knows(self.behind, &names, self.cache))
    }
}
