//! Paths through directories whose entries keep changing.
//!
//! After the first change, the rights of such a directory are fetched instead of repeating its
//! lookup (`caching/paths.rs`). Further changes then cost no request and no recall.

use alloc::boxed::Box;

use bftfs_fs::internals::Way;
use bftfs_fs::{Operation, Response};
use bftfs_proto::client::How;

use super::jobs::{Job, Kind, State};
use super::{Answer, Step, attributes, call_of};

impl Step<'_> {
    /// Performs the lookup of a job that needs only the rights of a directory.
    pub(super) fn resolve(&mut self, mut job: Box<Job>) {
        job.kind = Kind::Plain;
        let Operation::Lookup { parent, ref name } = job.call.operation else {
            return self.perform(job);
        };
        let may_be_cached = job.policy.caches
            && !job.policy.is_strict
            && !self.behind.owns(parent)
            && !self.session.snapshots.has(parent)
            && self.session.snapshots.hidden_in(parent) != Some(name);
        let found = match may_be_cached.then(|| self.cache.way(&job.call)).flatten() {
            Some(Way::Exact(found)) if !self.behind.owns(found.ino) => found,
            Some(Way::Rights(found)) if !self.behind.owns(found.ino) => {
                self.note_passed(&job, parent, found.ino);
                found
            }
            Some(Way::Changed(ino)) => {
                let open = Operation::Open { ino, mask: 0, truncate: false };
                let open = call_of(&job.call.credentials, open);
                job.kind = Kind::Rights;
                return self.send(job, State::Sent, open, How::Read);
            }
            Some(Way::Exact(_) | Way::Rights(_)) | None => return self.perform(job),
        };
        self.conclude(job, Ok(Ok(Response::Attributes(found))));
    }

    /// The directory had the name when it was asked for. If it is gone, another may have it now.
    pub(super) fn resolved(&mut self, job: Box<Job>, answer: Answer) {
        if answer.is_err() || attributes(&answer).is_some_and(|found| found.nlink > 0) {
            self.conclude(job, answer);
        } else {
            self.perform(job);
        }
    }
}
