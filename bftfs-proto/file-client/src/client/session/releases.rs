//! Tells the replicas which orphans they need not keep for this client any longer.
//!
//! An orphan is a file without a name that exists because it is open. Nothing else would free it
//! while the session lasts, so a release that fails is sent again until it succeeds.
//!
//! A release also finishes a file without write bits in an append-only directory. An orphan that is
//! opened again is not released, but such a file must be: the open waits for that.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

use bftfs_fs::{Ino, Operation, RELEASES_MAX};
use bftfs_proto::client::How;

use crate::faults::FileFault;

use super::order::{Key, Waiter};
use super::{Answer, DONE, Pending, RETRY_NANOS, SECOND_NANOS, Step, Timer, own_call};

/// How long a thread may take from a lookup to using the file.
const SOUGHT_NANOS: u64 = SECOND_NANOS;

/// Files to release, each with its number among [`Key::Releases`].
#[derive(Debug, Default)]
pub(super) struct Releases {
    put_off: BTreeMap<Ino, u64>,
    /// They go with the next operation, so many files are released with few.
    waiting: VecDeque<(Ino, u64)>,
    sent: Vec<(Ino, u64)>,
    /// The files that a release has yet to finish, and whether they may be orphans too.
    pub(super) unfinished: BTreeMap<Ino, bool>,
    /// The files whose releases have ended during creates, each with a number from that moment.
    recent: VecDeque<(Ino, u64)>,
    /// The last release failed. It is reported once.
    has_failed: bool,
}

impl Releases {
    pub(super) fn is_recent(&self, ino: Ino) -> bool {
        self.recent.iter().any(|(released, _)| *released == ino)
    }
}

impl Step<'_> {
    /// The replicas may keep these orphans. Those that are not open here are released.
    pub(super) fn kept(&mut self, inos: &[Ino]) {
        inos.iter().for_each(|ino| self.release_unless_open(*ino, false));
    }

    /// A create that has no answer yet may have opened the file.
    pub(super) fn release_unless_open(&mut self, ino: Ino, is_sought: bool) {
        let (number, waiter) = (self.session.number(), Waiter::Orphan(ino, is_sought));
        if self.session.files.orphaned(ino)
            && !self.session.order.wait(&Key::SentCreations, number, waiter)
        {
            self.release(ino, is_sought);
        }
    }

    /// Releases an orphan; a little later if a thread has looked it up and is about to use it.
    pub(super) fn release(&mut self, ino: Ino, is_sought: bool) {
        if !is_sought {
            let number = self.session.begin(Key::Releases);
            self.session.releases.waiting.push_back((ino, number));
            self.send_releases();
        } else if !self.session.releases.put_off.contains_key(&ino) {
            let number = self.session.begin(Key::Releases);
            self.session.releases.put_off.insert(ino, number);
            self.session.set_timer(Timer::Release(ino), SOUGHT_NANOS);
        }
    }

    /// If a file is closed and not finished yet, has its release count as under way, so that it is
    /// sent before what waits for [`Key::Release`]. A reader may still keep an orphan.
    pub(super) fn finish_first(&mut self, ino: Ino, writes: bool) {
        let may_be_kept = self.session.releases.unfinished.get(&ino);
        if may_be_kept.is_some_and(|may_be_kept| writes || !may_be_kept)
            && !self.session.files.open.contains_key(&ino)
        {
            self.session.order.begin(Key::Release(ino), 0);
        }
    }

    pub(super) fn release_put_off(&mut self, ino: Ino) {
        let releases = &mut self.session.releases;
        releases.waiting.extend(releases.put_off.remove_entry(&ino));
        self.send_releases();
    }

    pub(in crate::client) fn hasten_releases(&mut self, is_sought: &dyn Fn(Ino) -> bool) {
        let put_off = self.session.releases.put_off.keys().copied();
        let due: Vec<_> = put_off.filter(|ino| !is_sought(*ino)).collect();
        due.into_iter().for_each(|ino| self.hasten(Timer::Release(ino)));
    }

    pub(super) fn send_releases(&mut self) {
        let session = &mut *self.session;
        if !session.releases.sent.is_empty() || session.timers.contains_key(&Timer::RetryReleases) {
            return;
        }
        while session.releases.sent.len() < RELEASES_MAX
            && let Some((ino, number)) = session.releases.waiting.pop_front()
        {
            if session.order.is_running(&Key::Release(ino))
                || session.files.orphaned(ino)
                || session.breaks(FileFault::ReleaseOpen)
            {
                if !session.breaks(FileFault::OvertakeRelease) {
                    session.order.begin(Key::Release(ino), 0);
                }
                session.releases.sent.push((ino, number));
            } else {
                // It is open again, and its last close asks for another release.
                session.end(Key::Releases, number);
            }
        }
        let inos: Vec<_> = session.releases.sent.iter().map(|(ino, _)| *ino).collect();
        if !inos.is_empty() {
            self.ask(Pending::Release, own_call(Operation::Release { inos }), How::Ordered);
        }
    }

    pub(super) fn released(&mut self, answer: &Answer) {
        let session = &mut *self.session;
        session.timeouts.note(answer, true);
        let sent = core::mem::take(&mut session.releases.sent);
        for &(ino, number) in &sent {
            session.end(Key::Release(ino), 0);
            session.end(Key::Releases, number);
        }
        let (number, oldest) = (session.number(), session.order.oldest(&Key::Creations));
        let recent = &mut session.releases.recent;
        recent.extend(sent.iter().map(|(ino, _)| (*ino, number)));
        recent.drain(..recent.partition_point(|(_, number)| *number < oldest));
        let had_failed = core::mem::replace(&mut session.releases.has_failed, *answer != DONE);
        if *answer == DONE {
            for (ino, _) in &sent {
                session.releases.unfinished.remove(ino);
            }
            return self.send_releases();
        }
        if !had_failed {
            session.note_retry("release unlinked files", answer);
        }
        // Nobody shall wait for those that are not tried while this one fails.
        for (ino, number) in session.releases.waiting.clone() {
            session.end(Key::Release(ino), 0);
            session.end(Key::Releases, number);
        }
        session.releases.waiting.extend(sent);
        session.set_timer(Timer::RetryReleases, RETRY_NANOS);
    }
}
