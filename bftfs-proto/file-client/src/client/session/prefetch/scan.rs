//! Fetches listings and small files into the cache before a program that scans asks for them.
//!
//! These are the reads that the program would send, with its user's rights and without a change of
//! atime. None is ordered, so none recalls a delegation. `plan.rs` chooses them.

use bftfs_fs::{Credentials, Errno, Ino, Operation, Response, Touch, access};
use bftfs_proto::client::{Failure, How};
use bftfs_proto::types::Mono;

use crate::client::session::jobs::Job;
use crate::client::session::{Answer, Pending, SECOND_NANOS, Step, call_of, own_call};
use crate::faults::FileFault;

use super::lane::{Candidate, FILE_BYTES_MAX};
use super::plan::Plan;
use super::{Asked, LISTING_BYTES};

/// A scan ends after this time in which no program has waited or used a prefetch.
const PAUSE_NANOS: u64 = 5 * SECOND_NANOS;
/// The most users who scan at a time.
const USERS_MAX: usize = 8;

#[derive(Debug)]
pub(super) struct Scan {
    who: Credentials,
    plan: Plan,
    /// When it ends, unless it advances.
    end: Mono,
}

impl Step<'_> {
    /// A program has found a file in a directory.
    pub(in super::super) fn note_lookup(&mut self, job: &Job, directory: Ino, ino: Ino) {
        let mut scans = self.session.prefetch.scans.values_mut();
        if let Some(scan) = scans.find(|scan| scan.who == job.call.credentials) {
            scan.plan.searched(directory);
        }
        if job.has_waited {
            self.follow_scan(job, directory, |plan| plan.found(directory, ino));
        }
    }

    /// A program has found a directory in another, but not its present attributes.
    pub(in super::super) fn note_passed(&mut self, job: &Job, directory: Ino, ino: Ino) {
        self.follow_scan(job, directory, |plan| plan.passed(directory, ino));
    }

    /// A program has got the attributes of a directory.
    pub(in super::super) fn note_stat(&mut self, job: &Job, ino: Ino) {
        if job.has_waited {
            self.follow_scan(job, ino, |plan| plan.examined(ino));
        }
    }

    /// A program has opened a file to read it.
    pub(in super::super) fn note_open(&mut self, job: &Job, ino: Ino) {
        self.follow_scan(job, ino, |plan| plan.opened_file(ino, job.has_waited));
    }

    /// Notes what a program has done with `ino`, and fetches what follows from it.
    pub(super) fn follow_scan(&mut self, job: &Job, ino: Ino, note: impl FnOnce(&mut Plan)) {
        if !job.policy.caches || self.behind.owns(ino) {
            return;
        }
        let (scans, now) = (&mut self.session.prefetch.scans, self.session.now);
        let (who, end) = (&job.call.credentials, now.after(PAUSE_NANOS));
        if scans.values().all(|scan| scan.who != *who) {
            scans.retain(|_, scan| now < scan.end || !scan.plan.is_idle());
            if scans.len() < USERS_MAX {
                scans.insert(job.number, Scan { who: who.clone(), plan: Plan::default(), end });
            }
        }
        let Some((&number, scan)) = scans.iter_mut().find(|(_, it)| it.who == *who) else { return };
        if scan.end <= now {
            scan.plan.reset();
            scan.end = end;
        }
        note(&mut scan.plan);
        if scan.plan.has_advanced() {
            scan.end = end;
        }
        self.prefetch(number);
    }

    fn prefetch(&mut self, number: u64) {
        while let Some(scan) = self.session.prefetch.scans.get_mut(&number)
            && let Some(candidate) = scan.plan.next()
        {
            let (who, touch) = (scan.who.clone(), Touch::Never);
            let read = match candidate {
                // With attributes also if the names are cached: they change apart.
                Candidate::Listing(ino, cookie, _) => {
                    Operation::Readdir { ino, cookie, bytes_max: LISTING_BYTES, plus: true, touch }
                }
                Candidate::File(ino, _) if self.begin_piece((ino, 0, FILE_BYTES_MAX)) => {
                    let open = Operation::Open { ino, mask: access::READ, truncate: false };
                    self.ask(Pending::Nothing, call_of(&who, open), How::Guess);
                    Operation::Read { ino, offset: 0, length: FILE_BYTES_MAX, touch }
                }
                Candidate::File(..) => {
                    let scan = self.session.prefetch.scans.entry(number);
                    scan.and_modify(|scan| scan.plan.end(candidate, &[], false));
                    continue;
                }
            };
            let pending = Pending::Prefetch(Asked::Scan(number, candidate));
            self.ask(pending, call_of(&who, read), How::Guess);
        }
    }

    pub(super) fn scan_answered(&mut self, number: u64, candidate: Candidate, answer: &Answer) {
        if let Candidate::File(ino, _) = candidate {
            self.end_piece((ino, 0, FILE_BYTES_MAX));
        }
        if self.session.breaks(FileFault::PrefetchDelegated)
            && let Ok(Ok(Response::Entries { entries, .. })) = answer
        {
            for ino in entries.iter().filter(|it| it.attributes.is_none()).map(|it| it.ino) {
                self.ask(Pending::Nothing, own_call(Operation::Getattr { ino }), How::Read);
            }
        }
        let Some(Scan { plan, .. }) = self.session.prefetch.scans.get_mut(&number) else { return };
        // The link is too slow for prefetch, or others change these files.
        if let Err(Failure::NotRead | Failure::Deadline | Failure::ContentsUnavailable)
        | Ok(Err(Errno::EAGAIN)) = answer
        {
            plan.forfeit();
        }
        match answer {
            Ok(Ok(Response::Entries { entries, end })) => plan.end(candidate, entries, !end),
            _ => plan.end(candidate, &[], false),
        }
        self.prefetch(number);
    }
}
