//! Reads and listings, and contents that are fetched before a program asks for them.
//!
//! These are kept only in the cache. So all that is remembered here is which requests are under
//! way: a read of the same contents waits for them and then finds them cached, or asks again.
//!
//! As much may be under way as the link has brought in the last half second. That fills a long
//! link, and on a slow one other calls queue behind little. Below about 3 Mbit/s even the fewest
//! large pieces would take most of the time that a call has, so small ones are fetched.

mod lane;
mod listings;
mod plan;
mod reading;
mod scan;

use alloc::boxed::Box;
use alloc::collections::BTreeMap;

use bftfs_fs::internals::FileRange;
use bftfs_fs::{Credentials, Ino, Operation, READ_BYTES_MAX, Response, Touch};
use bftfs_proto::client::How;
use bftfs_proto::config::BULK_BYTES;
use bftfs_proto::types::Mono;

use crate::client::calls::{OpenId, PIECES_MAX};
use crate::faults::FileFault;
use crate::rate::RateMeter;

use super::jobs::{Job, Kind};
use super::order::Key;
use super::{Answer, INVALID, IO_ERROR, MILLI_NANOS, Pending, SECOND_NANOS, Step, call_of};

pub(super) use self::reading::Reading;

/// The pieces of a file that are read ahead on any link.
const PIECES_MIN: usize = 2;
/// The time in which the link should bring what is under way.
const HORIZON_NANOS: u64 = 500 * MILLI_NANOS;
/// The same for the fewest pieces of the largest size.
const LARGE_HORIZON_NANOS: u64 = 8 * SECOND_NANOS;
/// The size of a part of a directory, as FUSE counts it: about 1,500 entries without attributes or
/// 400 with them.
const LISTING_BYTES: u32 = 64 << 10;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Prefetch {
    /// The number of pieces under way.
    pieces: usize,
    /// Counts pieces of the largest size.
    rate: RateMeter,
    /// Whether the last piece was late.
    is_slow: bool,
    /// Whether bulk has arrived beside a read, or a probe is under way.
    is_probed: bool,
    /// By a number of their own.
    scans: BTreeMap<u64, scan::Scan>,
}

/// A prefetch that is under way.
#[derive(Clone, Copy, Debug)]
pub(super) enum Asked {
    /// With the time at which it was sent.
    Piece(FileRange, Mono),
    Scan(u64, lane::Candidate),
    Probe,
}

impl Prefetch {
    /// Whether the link can be expected to bring another piece in time.
    fn has_room(&self, now: Mono) -> bool {
        let carried = self.rate.bytes(now, HORIZON_NANOS) / u64::from(READ_BYTES_MAX);
        (self.pieces as u64) < PIECES_MIN as u64 + carried.min(PIECES_MAX as u64)
    }
}

impl Step<'_> {
    pub(super) fn start_read(
        &mut self,
        mut job: Box<Job>,
        open: OpenId,
        (offset, length): (u64, u32),
        touch: Touch,
    ) {
        if self.session.has_lost_locks(open) {
            return self.end_job(&job, IO_ERROR);
        }
        let Some(handle) = self.session.files.handles.get_mut(&open) else {
            return self.end_job(&job, INVALID);
        };
        let (ino, who, length) = (handle.ino, handle.who.clone(), length.min(READ_BYTES_MAX));
        let (reading, policy) = (&mut handle.reading, job.policy);
        let (at_once, later) = policy.split(touch);
        reading.follow_link(self.session.prefetch.is_slow);
        reading.follow_changes(self.session.files.open.get(&ino).map_or(0, |file| file.changes));
        let is_remote = !self.behind.owns(ino);
        let caches = policy.caches && is_remote && !self.behind.appends.has(ino);
        let find = || self.session.snapshots.contents(self.cache, &who, (ino, offset, length));
        let cached = caches.then(find).flatten();
        let misses = caches && cached.is_none();
        let (from, size) = if misses { reading.wanted(offset, length) } else { (offset, length) };
        let ahead = caches.then(|| reading.ahead(offset, length, policy.pieces_ahead));
        let probe = reading.probe(from, size).filter(|_| is_remote && cached.is_none());
        if let Some(data) = cached {
            self.end_job(&job, Ok(Ok(Response::Data(data.into()))));
        } else {
            let skip = usize::try_from(offset - from).expect("less than a piece");
            let read = Operation::Read { ino, offset: from, length: size, touch: at_once };
            if misses {
                job.waits.extend(self.session.order.pieces_of((ino, from, size)));
            }
            job.kind = Kind::Read { open, skip, length: length as usize };
            job.call = call_of(&who, read);
            self.advance(job);
        }
        self.read_ahead(&who, ino, &ahead.unwrap_or_default());
        if let Some((offset, length)) = probe {
            self.probe_link(&who, (ino, offset, length));
        }
        if later && length > 0 {
            self.note_read(ino, &who);
        }
    }

    pub(super) fn fetched(
        &mut self,
        job: &Job,
        (skip, length): (usize, usize),
        mut answer: Answer,
    ) {
        if let Ok(Ok(Response::Data(data))) = &mut answer {
            let skip = if self.session.breaks(FileFault::PieceStart) { 0 } else { skip };
            let from = skip.min(data.len());
            *data = data.to_bytes().slice(from..data.len().min(from + length)).into();
        }
        self.end_job(job, answer);
    }

    /// Fetches what a program that reads a file from front to back will ask for next.
    fn read_ahead(&mut self, who: &Credentials, ino: Ino, pieces: &[(u64, u32)]) {
        let touch = if self.session.breaks(FileFault::PrefetchAtime) {
            Touch::Relative
        } else {
            Touch::Never
        };
        for (place, &(offset, length)) in pieces.iter().enumerate() {
            let offset = if self.session.breaks(FileFault::FarAhead) { 2 * offset } else { offset };
            let (range, now) = ((ino, offset, length), self.session.now);
            if place >= PIECES_MIN && !self.session.prefetch.has_room(now) {
                return;
            }
            let cached = self.session.snapshots.contents(self.cache, who, range);
            if cached.is_none() && self.begin_piece(range) {
                let read = call_of(who, Operation::Read { ino, offset, length, touch });
                self.ask(Pending::Prefetch(Asked::Piece(range, now)), read, How::Read);
            }
        }
    }

    /// Has another replica send a part of a large read, unless two have sent contents before. Only
    /// that tells a replica that trickles from a slow link (decision 0037).
    fn probe_link(&mut self, who: &Credentials, (ino, offset, length): FileRange) {
        let prefetch = &mut self.session.prefetch;
        if prefetch.pieces == 0 && !core::mem::replace(&mut prefetch.is_probed, true) {
            let read = Operation::Read { ino, offset, length, touch: Touch::Never };
            self.ask(Pending::Prefetch(Asked::Probe), call_of(who, read), How::Guess);
        }
    }

    /// Contents are about to be fetched. False if they already are.
    fn begin_piece(&mut self, range: FileRange) -> bool {
        let is_new = !self.session.order.is_running(&Key::Piece(range));
        self.session.order.begin(Key::Piece(range), 0);
        self.session.prefetch.pieces += usize::from(is_new);
        is_new
    }

    /// They have arrived, or will not.
    fn end_piece(&mut self, range: FileRange) {
        self.session.prefetch.pieces -= 1;
        self.session.end(Key::Piece(range), 0);
    }

    pub(super) fn prefetched(&mut self, asked: Asked, answer: &Answer) {
        let length = if let Ok(Ok(Response::Data(data))) = answer { data.len() } else { 0 };
        let (prefetch, now) = (&mut self.session.prefetch, self.session.now);
        let (range, sent_at) = match asked {
            Asked::Piece(range, sent_at) => (range, sent_at),
            Asked::Scan(scan, candidate) => return self.scan_answered(scan, candidate, answer),
            Asked::Probe => {
                prefetch.is_probed = length > BULK_BYTES;
                return;
            }
        };
        prefetch.is_probed |= length > BULK_BYTES;
        let is_large = length == READ_BYTES_MAX as usize;
        let horizon = if is_large { LARGE_HORIZON_NANOS } else { HORIZON_NANOS };
        prefetch.is_slow = now > sent_at.after(horizon);
        if is_large {
            prefetch.rate.add(now, HORIZON_NANOS, READ_BYTES_MAX.into());
        }
        self.end_piece(range);
    }
}
