//! Fetches listings and small files into the cache before a program that scans asks for them.
//!
//! These are the reads that the program would send, with its user's rights and without a change of
//! atime. None is ordered, so none recalls a delegation. `plan.rs` chooses them.

mod lane;
mod plan;

use std::sync::Arc;
use std::time::{Duration, Instant};

use bftfs_fs::{Attributes, Credentials, DirectoryEntry, Ino, Operation, Touch, access};
use bytes::Bytes;
use parking_lot::Mutex;

use self::lane::{FILE_BYTES_MAX, Guess};
use self::plan::Plan;
use super::Volume;
use super::directories::LISTING_BYTES;
use crate::session::wire::Part;
use crate::session::{Backend, Error};

/// A scan ends after this time in which no program has waited or used a guess.
const PAUSE: Duration = Duration::from_secs(5);
/// The most users who scan at a time.
const USERS_MAX: usize = 8;

/// What a program has done.
#[derive(Clone, Copy)]
pub(super) enum Step<'a> {
    /// It has waited for a name in this directory, and found this file.
    Found(Ino, Ino),
    Listed(Ino, &'a [DirectoryEntry]),
    /// With whether it has waited.
    OpenedDirectory(Ino, bool),
    OpenedFile(Ino, bool),
}

#[derive(Debug)]
struct Scan {
    who: Credentials,
    /// With the time at which it last advanced.
    plan: Mutex<(Plan, Instant)>,
}

impl Scan {
    /// Without an answer, the link is too slow for guesses, or others change these files.
    fn judge<T>(&self, answer: &Result<T, Error>) {
        if matches!(answer, Err(Error::AGAIN | Error::TIMEDOUT)) {
            self.plan.lock().0.forfeit();
        }
    }
}

/// The scans of one mount.
#[derive(Debug, Default)]
pub(super) struct Scans {
    all: Mutex<Vec<Arc<Scan>>>,
}

impl Scans {
    fn of(&self, who: &Credentials) -> Option<Arc<Scan>> {
        let mut all = self.all.lock();
        if let Some(scan) = all.iter().find(|scan| scan.who == *who) {
            return Some(Arc::clone(scan));
        }
        all.retain(|scan| {
            let (plan, last) = &*scan.plan.lock();
            last.elapsed() < PAUSE || !plan.is_idle()
        });
        let plan = Mutex::new((Plan::default(), Instant::now()));
        let scan = (all.len() < USERS_MAX).then(|| Arc::new(Scan { who: who.clone(), plan }))?;
        all.push(Arc::clone(&scan));
        Some(scan)
    }
}

impl<C: Backend> Volume<C> {
    /// Notes a step of a program of this user, and fetches what follows from it.
    pub(super) fn follow_scan(&self, who: &Credentials, step: Step<'_>) {
        let (Step::Found(ino, _)
        | Step::Listed(ino, _)
        | Step::OpenedDirectory(ino, _)
        | Step::OpenedFile(ino, _)) = step;
        if !self.inner.policy.caches || self.client().owns(ino) {
            return;
        }
        let Some(scan) = self.inner.scans.of(who) else { return };
        let mut guard = scan.plan.lock();
        let (plan, last) = &mut *guard;
        if last.elapsed() >= PAUSE {
            plan.reset();
            *last = Instant::now();
        }
        match step {
            Step::Found(directory, ino) => plan.found(directory, ino),
            Step::Listed(directory, entries) => plan.listed(directory, entries),
            Step::OpenedDirectory(ino, has_waited) => plan.opened_directory(ino, has_waited),
            Step::OpenedFile(ino, has_waited) => plan.opened_file(ino, has_waited),
        }
        if plan.has_advanced() {
            *last = Instant::now();
        }
        drop(guard);
        self.guess(&scan);
    }

    fn guess(&self, scan: &Arc<Scan>) {
        loop {
            let Some(guess) = scan.plan.lock().0.next() else { return };
            match guess {
                Guess::Listing(_, cookie, _) => self.fetch_listing(Arc::clone(scan), guess, cookie),
                Guess::File(..) => self.fetch_file(Arc::clone(scan), guess),
            }
        }
    }

    fn fetch_listing(&self, scan: Arc<Scan>, guess: Guess, cookie: u64) {
        // Unlike `list`, with attributes also if the names are cached: they change apart.
        let (ino, bytes_max, touch) = (guess.ino(), LISTING_BYTES, Touch::Never);
        let list = Operation::Readdir { ino, cookie, bytes_max, plus: true, touch };
        let volume = self.clone();
        self.client().guess(scan.who.clone(), list, move |part: Result<Part, Error>| {
            scan.judge(&part);
            let (entries, end) = part.map_or((Vec::new(), true), |part| (part.entries, part.end));
            scan.plan.lock().0.end(guess, &entries, !end);
            volume.guess(&scan);
        });
    }

    fn fetch_file(&self, scan: Arc<Scan>, guess: Guess) {
        let (ino, client) = (guess.ino(), self.client());
        let range = (ino, 0, FILE_BYTES_MAX);
        if !self.inner.session.ahead.start(range) {
            return scan.plan.lock().0.end(guess, &[], false);
        }
        let open = Operation::Open { ino, mask: access::READ, truncate: false };
        client.guess(scan.who.clone(), open, |_: Result<Attributes, Error>| {});
        let read = Operation::Read { ino, offset: 0, length: FILE_BYTES_MAX, touch: Touch::Never };
        let volume = self.clone();
        client.guess(scan.who.clone(), read, move |data: Result<Bytes, Error>| {
            scan.judge(&data);
            volume.inner.session.ahead.end(range);
            scan.plan.lock().0.end(guess, &[], false);
            volume.guess(&scan);
        });
    }
}
