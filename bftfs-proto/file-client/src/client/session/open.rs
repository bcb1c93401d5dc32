//! The files that are open through this client, and what that means for unlink.
//!
//! The replicas do not know who has a file open. A client that unlinks the last name of a file asks
//! them to keep it as an orphan if it may be open here, and releases it at the last close.
//!
//! An open counts from the moment it is requested. If nothing was open, an unlink does not ask the
//! replicas to keep the file. Opens that come while it is under way wait for its answer, because
//! they may be for the same file. So do lookups of the name: what they found would be gone before
//! it could be used. A create has no inode number yet, so it takes turns with unlinks of its name.
//!
//! The client never counts on a file being kept already, because the change that had it kept may be
//! lost. It only notes that the file *may* be kept. Keeping it twice is harmless, and so is a
//! release of a file that is not kept, unless it comes after the file was kept anew. So no release
//! is sent for an open file, and an open waits for a release of its file that is under way.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use bftfs_fs::internals::{Acl, AclKind};
use bftfs_fs::{Attributes, Call, Credentials, Errno, Ino, Operation, Response, access};

use crate::client::calls::OpenId;

use super::jobs::{Job, Kind};
use super::order::{Key, Name};
use super::prefetch::Reading;
use super::writes::Growth;
use super::{Answer, INVALID, OWN_TICKETS, Pending, Step};

/// The open files of one client.
#[derive(Debug, Default)]
pub(super) struct Files {
    pub(super) handles: BTreeMap<OpenId, Handle>,
    pub(super) open: BTreeMap<Ino, OpenFile>,
    /// The jobs that remove each name, by number, and whether it was looked up meanwhile.
    removals: BTreeMap<(Name, u64), bool>,
}

/// A file that is open, or about to be.
#[derive(Debug, Default)]
pub(super) struct OpenFile {
    opens: usize,
    /// The replicas may keep it for this client, so it must be released at the last close. That
    /// stays true if it gets a name: the name may be lost.
    pub(super) may_be_kept: bool,
    /// It was written or opened for that without a write bit. If it lies in an append-only
    /// directory, the release at its last close finishes it.
    is_unfinished: bool,
    /// Its create has shown that it lies in no such directory.
    needs_no_finish: bool,
    /// That close waits for appends, and its release counts as under way meanwhile.
    is_finishing: bool,
    /// How many of its losses an fsync has reported to any writer. Mappings share their pages, and
    /// the kernel writes them back through any of their handles.
    pub(super) reported: u64,
    /// Its attributes at the last open, or after the last write or setattr of this client.
    pub(super) seen: Option<Attributes>,
    /// The changes through its handles.
    pub(super) changes: u64,
    /// How many losses all files had when it last grew at the replicas. After a further one, its
    /// appends wait: they would probably be lost too.
    pub(super) grew_after: u64,
}

/// An open file or directory.
#[derive(Debug)]
pub(super) struct Handle {
    pub(super) ino: Ino,
    pub(super) who: Credentials,
    /// Whether it counts in [`Files::open`]. A directory need not be kept.
    is_file: bool,
    pub(super) writes: bool,
    /// It has created its file for writing, and no descriptor of it was closed since.
    pub(super) is_new: bool,
    pub(super) reading: Reading,
    pub(super) growth: Growth,
    /// The losses of the file from before it was opened, or that an fsync through it has reported.
    pub(super) reported: u64,
    /// The losses that a failed append through it has reported. They stop no further append.
    pub(super) resumes_after: u64,
    /// Its appends always wait for the replicas.
    pub(super) awaits_appends: bool,
    /// How often the file had lost its locks when it was opened.
    pub(super) lost_locks: u64,
    /// A synchronous change or a mapping met an error, and no fsync has reported that.
    pub(super) has_error: bool,
}

impl Files {
    /// A writer has learned these attributes of its file.
    pub(super) fn note_writer(&mut self, found: &Attributes) {
        if found.mode & 0o222 == 0 {
            self.open.entry(found.ino).and_modify(|file| file.is_unfinished = true);
        }
    }

    /// An extended attribute was set. An ACL is a chmod, which freezes no empty file.
    pub(super) fn note_xattr(&mut self, ino: Ino, name: &[u8], value: &[u8]) {
        if let Some(file) = self.open.get_mut(&ino)
            && file.seen.is_some_and(|seen| seen.size == 0)
            && name == AclKind::Access.name()
        {
            file.is_unfinished |= Acl::decode(value).is_ok_and(|acl| acl.mode() & 0o222 == 0);
        }
    }

    pub(super) fn see(&mut self, found: Attributes) {
        self.open.entry(found.ino).and_modify(|file| file.seen = Some(found));
    }

    /// The replicas may keep `ino` as an orphan. True if it is not open here: release it.
    pub(super) fn orphaned(&mut self, ino: Ino) -> bool {
        self.open.get_mut(&ino).map(|open| open.may_be_kept = true).is_none()
    }
}

impl Step<'_> {
    pub(super) fn start_open(&mut self, mut job: Box<Job>, call: Call, open: OpenId, writes: bool) {
        if let Operation::Open { ino, truncate, .. } = call.operation {
            self.finish_first(ino, writes);
            self.session.files.open.entry(ino).or_default().opens += 1;
            job.waits.extend([Key::Discards, Key::Release(ino)]);
            if truncate {
                self.after_atime(&mut job, ino);
            }
        } else if let Operation::Create { parent, name, .. } = &call.operation {
            self.mark(&mut job, Key::Creations);
            self.mark(&mut job, Key::Create((*parent, name.clone())));
            self.after_atime(&mut job, *parent);
            job.waits.extend([Key::Discards, Key::Remove((*parent, name.clone()))]);
        } else if let Operation::Tmpfile { .. } = call.operation {
            self.mark(&mut job, Key::Creations);
        } else {
            return self.end_job(&job, INVALID);
        }
        (job.kind, job.call) = (Kind::Open { open, writes }, call);
        self.advance(job);
    }

    pub(super) fn opened(&mut self, mut job: Box<Job>, new: (OpenId, bool), answer: Answer) {
        let Ok(Ok(Response::Attributes(found) | Response::Unnamed(found))) = answer else {
            if let Operation::Open { ino, .. } = job.call.operation {
                self.close_file(ino, true);
            }
            let error = self.session.error(answer);
            return self.end_job(&job, error);
        };
        let Operation::Open { ino, mask, truncate } = job.call.operation else {
            self.finish_first(found.ino, new.1);
            let file = self.session.files.open.entry(found.ino).or_default();
            file.opens += 1;
            file.may_be_kept |= matches!(job.call.operation, Operation::Tmpfile { .. });
            file.needs_no_finish |= self.behind.needs_no_finish(found.ino);
            // It may be an old file, whose release is under way.
            job.waits.push(Key::Release(found.ino));
            job.kind = Kind::Created { open: new.0, writes: new.1, found };
            (job.call.operation, job.is_fenced) = (Operation::Null, false);
            return self.advance(job);
        };
        if mask == access::READ && !truncate {
            self.note_open(&job, ino);
        }
        let found = Attributes { ino, ..found };
        if found.nlink > 0 {
            return self.end_open(&job, new, found);
        }
        // Perhaps another client unlinked it before this one counted it as open. Then the replicas
        // may be about to free it.
        job.kind = Kind::OpenOrphan { open: new.0, writes: new.1, found };
        job.call.operation = Operation::Hold { inos: Vec::from([ino]) };
        self.advance(job);
    }

    /// Ends a create. If its file was released meanwhile, it may be gone, and is opened again.
    pub(super) fn created(&mut self, mut job: Box<Job>, new: (OpenId, bool), found: Attributes) {
        if !self.session.releases.is_recent(found.ino) {
            return self.end_open(&job, new, found);
        }
        job.kind = Kind::Open { open: new.0, writes: new.1 };
        job.call.operation = Operation::Open { ino: found.ino, mask: 0, truncate: false };
        self.advance(job);
    }

    pub(super) fn opened_orphan(
        &mut self,
        job: &Job,
        new: (OpenId, bool),
        found: Attributes,
        answer: Answer,
    ) {
        let error = match answer {
            Ok(Ok(Response::Held { inos })) if inos.is_empty() => Ok(Err(Errno::ESTALE)),
            // After an error it may be kept all the same.
            answer => {
                self.session.files.orphaned(found.ino);
                if let Ok(Ok(Response::Held { .. })) = answer {
                    return self.end_open(job, new, found);
                }
                self.session.error(answer)
            }
        };
        self.close_file(found.ino, true);
        self.end_job(job, error);
    }

    pub(super) fn end_open(
        &mut self,
        job: &Job,
        (open, writes): (OpenId, bool),
        found: Attributes,
    ) {
        let handle = self.add_handle(job, open, found.ino);
        (handle.is_file, handle.writes, handle.reading) = (true, writes, Reading::new(found.size));
        handle.growth.size = found.size;
        handle.is_new =
            writes && matches!(job.kind, Kind::Created { .. }) && found.ctime == found.btime;
        if writes {
            self.session.files.note_writer(&found);
        }
        self.session.files.see(found);
        self.end_job(job, Ok(Ok(Response::Attributes(found))));
    }

    pub(super) fn add_handle(&mut self, job: &Job, open: OpenId, ino: Ino) -> &mut Handle {
        let handle = Handle {
            ino,
            who: job.call.credentials.clone(),
            is_file: false,
            writes: false,
            is_new: false,
            reading: Reading::new(0),
            growth: Growth::default(),
            reported: self.behind.losses(ino),
            resumes_after: 0,
            awaits_appends: false,
            lost_locks: self.session.locks.losses(ino),
            has_error: false,
        };
        self.session.files.handles.entry(open).insert_entry(handle).into_mut()
    }

    pub(in crate::client) fn close(&mut self, open: OpenId, is_sought: bool) {
        let Some(handle) = self.session.files.handles.remove(&open) else { return };
        self.close_locks(handle.ino, open);
        if handle.is_file {
            self.close_file(handle.ino, is_sought);
        }
    }

    /// Counts a close, or an open that failed.
    pub(super) fn close_file(&mut self, ino: Ino, is_sought: bool) {
        let files = &mut self.session.files.open;
        let Some(file) = files.get_mut(&ino) else { return };
        // The close of its descriptor has timed out, or was left out.
        if file.opens == 1 && self.behind.appends.has(ino) {
            file.is_finishing = file.is_unfinished && !file.may_be_kept;
            if file.is_finishing {
                self.session.order.begin(Key::Release(ino), 0);
            }
            let ticket = OWN_TICKETS + self.session.number();
            return self.after_appends(ticket, ino, Pending::Close(ino, is_sought));
        }
        file.opens -= 1;
        if file.opens == 0
            && let Some(file) = files.remove(&ino)
        {
            let finishes =
                file.is_unfinished && !file.needs_no_finish && !self.behind.needs_no_finish(ino);
            self.behind.close_new_file(self.session.now, ino, true);
            if finishes {
                self.session.releases.unfinished.insert(ino, file.may_be_kept);
            }
            if finishes || file.may_be_kept {
                self.release(ino, is_sought && file.may_be_kept);
            }
        }
    }

    /// A last close has waited for appends, perhaps in vain. The opens that have come since must
    /// find the file finished, unless that could free it.
    pub(super) fn resume_close(&mut self, ino: Ino, is_sought: bool) {
        if let Some(file) = self.session.files.open.get_mut(&ino)
            && core::mem::take(&mut file.is_finishing)
        {
            if file.may_be_kept || self.behind.appends.has(ino) {
                self.session.end(Key::Release(ino), 0);
            } else {
                self.release(ino, false);
            }
        }
        self.close_file(ino, is_sought);
    }

    /// A lookup begins. It may find the file before a removal in progress takes its name.
    pub(super) fn look_up(&mut self, job: &mut Job, name: Name) {
        let removals = &mut self.session.files.removals;
        if !removals.is_empty() {
            let of_name = removals.range_mut((name.clone(), 0)..=(name.clone(), u64::MAX));
            of_name.for_each(|(_, is_sought)| *is_sought = true);
            job.waits.push(Key::Discard(name));
        }
    }

    pub(super) fn start_remove(&mut self, mut job: Box<Job>, call: Call, is_sought: bool) {
        let (Operation::Unlink { parent, name, .. }
        | Operation::Rename { new_parent: parent, new_name: name, .. }) = &call.operation
        else {
            return self.end_job(&job, INVALID);
        };
        let taken = (*parent, name.clone());
        let mut names = Vec::from([taken.clone()]);
        if let Operation::Rename { parent, name, .. } = &call.operation {
            names.push((*parent, name.clone()));
        }
        for name in names {
            self.after_atime_of_name(&mut job, &name);
            self.after_atime(&mut job, name.0);
            job.waits.push(Key::Create(name.clone()));
            self.mark(&mut job, Key::Remove(name));
        }
        self.session.files.removals.insert((taken.clone(), job.number), false);
        (job.kind, job.call) = (Kind::Remove(taken, is_sought), call);
        self.advance(job);
    }

    /// A removal is about to be sent. The file is kept if it may be open, or is about to be used.
    pub(super) fn choose_keep(&mut self, name: Name, job: &mut Job) {
        let files = &self.session.files;
        let is_looked_up = files.removals.get(&(name.clone(), job.number)) == Some(&true);
        if let Operation::Unlink { keep, .. } | Operation::Rename { keep, .. } =
            &mut job.call.operation
        {
            *keep |= is_looked_up
                || !files.open.is_empty()
                || self.session.order.is_running(&Key::Creations);
            if !*keep {
                self.mark(job, Key::Discards);
                self.mark(job, Key::Discard(name));
            }
        }
    }

    /// An operation that has met another client's delegation may be repeated for minutes. An unlink
    /// keeps its file from now on, so that no open has to wait for it. A create has opened nothing
    /// so far, so no orphan has to.
    pub(in crate::client) fn note_repeated(&mut self) {
        let Some((ticket, operation)) = self.behind.last_retry() else { return };
        let Some(mut job) = self.session.jobs.remove(&ticket) else { return };
        if let (
            Operation::Unlink { keep, .. } | Operation::Rename { keep, .. },
            Kind::Remove(name, _),
        ) = (&mut *operation, &job.kind)
        {
            *keep = true;
            self.session.end(Key::Discards, job.number);
            self.session.end(Key::Discard(name.clone()), job.number);
        } else if let Operation::Create { .. } | Operation::Tmpfile { .. } = operation
            && let Some((_, number)) = job.marks.iter_mut().find(|it| it.0 == Key::SentCreations)
        {
            self.session.end(Key::SentCreations, *number);
            *number = self.session.begin(Key::SentCreations);
        }
        self.session.jobs.insert(ticket, job);
    }

    pub(super) fn removed(&mut self, job: &Job, name: Name, is_sought: bool, answer: Answer) {
        let is_looked_up = self.session.files.removals.remove(&(name, job.number)) == Some(true);
        if let Ok(Ok(Response::Removed { kept: Some(ino) })) = answer {
            self.release_unless_open(ino, is_sought || is_looked_up);
        }
        self.end_job(job, answer);
    }
}
