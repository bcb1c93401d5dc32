//! New files that are delegated by themselves, from their create to their close (decision 0076).
//!
//! Their changes take the same log as those in a delegated directory. The replicas' side is
//! `sessions/new_files.rs`.

use alloc::vec::Vec;

use bftfs_fs::history::{HOLE_BYTES_MAX, RETENTION_XATTR};
use bftfs_fs::internals::Inode;
use bftfs_fs::{DirectoryEntry, Errno, FileGrant, Ino, Operation, Outcome, Response, access};
use bftfs_proto::client::{Failure, How};
use bftfs_proto::types::Mono;
use bytes::Bytes;

use super::held::Held;
use super::{Submission, WriteBehind};

/// A retained file that is not changed for so long is returned, in nanoseconds. It may be a log.
const RETAINED_IDLE_NANOS: u64 = 1_000_000_000;
/// The same for any other file. If this mount died, its readers would have to wait.
const IDLE_NANOS: u64 = 10_000_000_000;
/// Files leave the other half of a session's delegations to directories.
const FILES_MAX: usize = 32;

/// What a delegation of one file has besides.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(super) struct NewFile {
    pub(super) is_retained: bool,
    pub(super) is_append_only: bool,
    is_written: bool,
    /// Attributes were set after that. If it is retained, that may have frozen it.
    may_be_frozen: bool,
    /// When a change of it last began or ended.
    pub(super) active: Mono,
}

impl NewFile {
    pub(super) const fn new(grant: &FileGrant, now: Mono) -> Self {
        let &FileGrant { is_retained, is_append_only, .. } = grant;
        Self { is_retained, is_append_only, is_written: false, may_be_frozen: false, active: now }
    }

    fn idle_at(&self) -> Mono {
        self.active.after(if self.is_retained { RETAINED_IDLE_NANOS } else { IDLE_NANOS })
    }

    /// Whether an operation has the same result here as at the replicas, whatever the terms of
    /// retention are, and whenever it arrives.
    pub(super) fn is_predictable(&self, inode: &Inode, operation: &Operation) -> bool {
        if let Operation::Release { .. } | Operation::Hold { .. } = operation {
            false
        } else if !self.is_retained {
            true
        } else if let Operation::Write { offset, append, .. } = *operation {
            let ends = inode.size..=inode.size.max(inode.held + HOLE_BYTES_MAX);
            !self.may_be_frozen && (append || ends.contains(&offset))
        } else if let Operation::Getxattr { name, .. } | Operation::Setxattr { name, .. } =
            operation
        {
            name != RETENTION_XATTR
        } else if let Operation::Open { mask, truncate, .. } = *operation {
            mask & access::WRITE == 0 && !truncate
        } else {
            operation.resendable_file().is_some()
                || operation.effect().allows_fast_read()
                || operation.reads_contents()
        }
    }

    /// A change of its contents or attributes has succeeded.
    pub(super) fn note_change(&mut self, operation: &Operation, now: Mono) {
        self.is_written |= operation.data().is_some();
        self.may_be_frozen |= self.is_written && operation.data().is_none();
        self.active = now;
    }

    /// Whether an operation is an append that has to wait for the replicas, as all after it will.
    pub(super) const fn is_ended_by(&self, operation: &Operation) -> bool {
        self.is_retained && matches!(operation, Operation::Write { append: true, .. })
    }
}

impl WriteBehind {
    /// Whether this mount asks for delegations of any kind.
    pub(super) fn asks_for_delegations(&self) -> bool {
        self.settings.delegates || self.async_write || !self.queues.is_empty()
    }

    /// Whether a submission is a create that asks for the delegation of its file.
    pub(super) fn asks_for_file(&self, submission: &Submission) -> bool {
        let Operation::Create { mask, .. } = submission.call.operation else { return false };
        // What `write_behind` loses is not sent again, so it is not extended to other directories.
        let is_wanted = self.async_write || self.settings.delegates && !self.settings.write_behind;
        (is_wanted || submission.initializes)
            && mask & access::WRITE != 0
            && submission.how == How::Ordered
            && self.log.has_lanes != Some(false)
            && self.is_clear()
            && self.new_files().count() < FILES_MAX
    }

    /// The answer to such a create.
    pub(super) fn on_created(
        &mut self,
        submission: Submission,
        (parent, name): (Ino, Bytes),
        sent_at: Mono,
        result: Result<Outcome, Failure>,
    ) {
        let grant = match result {
            Ok(Ok(Response::DelegatedFile(grant))) => grant,
            Ok(Err(Errno::EOPNOTSUPP)) if self.log.has_lanes != Some(true) => {
                self.log.has_lanes = Some(false);
                return self.pass_change(submission, Some(parent));
            }
            Ok(_) => {
                self.wish(parent);
                return self.on_result(submission, result);
            }
            Err(_) => {
                self.expect_strays();
                return self.on_result(submission, result);
            }
        };
        let attributes = grant.attributes;
        // The answer is so late that the file was revoked, and its directory delegated.
        if !self.owns(attributes.ino) {
            self.learn_time(attributes.ctime, sent_at);
            self.hold(attributes.ino, Held::of_file(&grant, (parent, name), self.now), sent_at);
        }
        self.complete(submission.ticket, Ok(Ok(Response::Attributes(attributes))));
    }

    /// The files that are delegated by themselves, and are not being returned.
    fn new_files(&self) -> impl Iterator<Item = (Ino, &NewFile)> {
        let kept = self.held.iter().filter(|(_, held)| !held.is_returning);
        kept.filter_map(|(ino, held)| Some((*ino, held.file.as_ref()?)))
    }

    pub(super) fn new_file(&self, ino: Ino) -> Option<&NewFile> {
        self.held.get(&ino)?.file.as_ref()
    }

    /// Whether a file is delegated to this mount, and no release would finish it.
    pub(crate) fn needs_no_finish(&self, ino: Ino) -> bool {
        self.owns(ino) && self.new_file(ino).is_none_or(|file| !file.is_append_only)
    }

    /// See [`FileClient::owns_unretained`](crate::FileClient::owns_unretained).
    pub(crate) fn owns_unretained(&self, ino: Ino) -> bool {
        self.owns(ino) && self.new_file(ino).is_none_or(|file| !file.is_retained)
    }

    /// A writer closes a descriptor of a file, or anybody the last one. A shell closes one before
    /// its command writes, so a file without changes is kept until then.
    pub(crate) fn close_new_file(&mut self, now: Mono, ino: Ino, is_last: bool) {
        let is_done = |held: &Held| held.file.is_some() && (is_last || held.changes > 0);
        if self.held.get(&ino).is_some_and(is_done) {
            self.now = now;
            self.give_back(ino);
            self.send_log();
        }
    }

    pub(super) fn idle_files_due(&self) -> Option<Mono> {
        self.new_files().map(|(_, file)| file.idle_at()).min()
    }

    /// Returns the files that are idle. One whose program waits for this mount is not.
    pub(super) fn return_idle_files(&mut self) {
        if self.idle_files_due().is_none_or(|due| self.now < due) {
            return;
        }
        let due = self.new_files().filter(|(_, file)| file.idle_at() <= self.now);
        for ino in due.map(|(ino, _)| ino).collect::<Vec<_>>() {
            let is_awaited = self.log.entries().any(|it| it.last == ino && it.awaited_by.is_some())
                || self.blocked.iter().any(|it| it.call.operation.resendable_file() == Some(ino));
            match self.held.get_mut(&ino).and_then(|held| held.file.as_mut()) {
                Some(file) if is_awaited => file.active = self.now,
                _ => self.give_back(ino),
            }
        }
    }

    /// The replicas list such files with attributes only if they have revoked them. Those may lack
    /// what this mount has acknowledged.
    pub(super) fn hide_new_files(&self, entries: &mut [DirectoryEntry]) {
        if self.held.values().any(|held| held.file.is_some()) || !self.resends.is_empty() {
            let is_own = |ino| self.new_file(ino).is_some() || self.resends.has(ino);
            entries.iter_mut().filter(|it| is_own(it.ino)).for_each(|it| it.attributes = None);
        }
    }
}
