//! Renews the session, and keeps files alive that are open here while other clients unlink them.
//!
//! The replicas keep a file that another client unlinks until every subscriber has been told. So
//! each renewal asks which files were unlinked. The client has those kept that are open here, and
//! acknowledges the answer with the next renewal.

use alloc::vec::Vec;

use bftfs_fs::{Ino, Operation, ROOT, Response};
use bftfs_proto::client::How;

use crate::faults::FileFault;

use super::order::Key;
use super::{Answer, DONE, MILLI_NANOS, Pending, RETRY_NANOS, Session, Step, Timer, own_call};

/// The pause before the renewal that acknowledges unlinked files: a process that has just looked
/// one of them up may be about to open it.
const LINGER_NANOS: u64 = 100 * MILLI_NANOS;
/// The interval is divided by this after unlinked files were reported, and after a failure.
const HURRY: u64 = 6;

/// The renewal of one session.
#[derive(Debug, Default)]
pub(super) struct Renewal {
    /// `None` if the session is not renewed.
    interval_nanos: Option<u64>,
    /// The calls that wait for the next answer.
    callers: Vec<u64>,
    /// The number to acknowledge, see [`Operation::Subscribe`]. Never all that there is: the
    /// request may be executed late, after files were opened and unlinked.
    seen: u64,
    /// The number at which an answer came while files were being created, and its `seen`.
    put_off: Option<(u64, u64)>,
    is_under_way: bool,
    /// The session was lost since the last renewal began.
    is_lost: bool,
    /// The last answer, until the open files in it are kept.
    unlinked: Unlinked,
    /// The answer before reported unlinked files.
    was_busy: bool,
}

#[derive(Debug, Default)]
struct Unlinked {
    /// What may be acknowledged then.
    seen: Option<u64>,
    /// A file has been in creation since an earlier answer.
    is_stuck: bool,
    keeps_all: bool,
    inos: Vec<Ino>,
    /// There are more than one answer holds.
    more: bool,
}

impl Session {
    pub(in crate::client) fn stop_renewal(&mut self) {
        self.renewal.interval_nanos = None;
        self.stop_timer(Timer::Renew);
    }
}

impl Step<'_> {
    pub(super) fn start_renewal(&mut self, ticket: u64, interval_nanos: u64) {
        self.session.renewal.interval_nanos = Some(interval_nanos);
        self.session.renewal.callers.push(ticket);
        self.session.stop_timer(Timer::Renew);
        self.renew();
    }

    /// Renews at once: the replicas tell a new session nothing before it asks.
    pub(super) fn restart_renewal(&mut self) {
        self.session.renewal.is_lost = true;
        self.hasten(Timer::Renew);
    }

    pub(super) fn renew(&mut self) {
        let renewal = &mut self.session.renewal;
        if !core::mem::replace(&mut renewal.is_under_way, true) {
            renewal.is_lost = false;
            let call = own_call(Operation::Subscribe { seen: renewal.seen });
            self.ask(Pending::Subscribe, call, How::Ordered);
        }
    }

    pub(super) fn subscribed(&mut self, answer: Answer) {
        let session = &mut *self.session;
        let callers = core::mem::take(&mut session.renewal.callers);
        let Ok(Ok(Response::Unlinked { seen, inos, more })) = answer else {
            session.note_retry("renew the session", &answer);
            let error = session.error(answer);
            callers.into_iter().for_each(|ticket| session.complete(ticket, error.clone()));
            return self.renew_later(false);
        };
        callers.into_iter().for_each(|ticket| session.complete(ticket, DONE));
        // A file that is being created is open, but has no number here yet. It may be among these,
        // so they are acknowledged only when they were reported again after that call.
        let (number, oldest) = (session.number(), session.order.oldest(&Key::Creations));
        let put_off = &mut session.renewal.put_off;
        let acknowledged = if inos.is_empty() || oldest > number {
            *put_off = None;
            Some(seen)
        } else {
            let earlier = put_off.take_if(|(since, _)| *since < oldest);
            put_off.get_or_insert((number, seen));
            earlier.map(|(_, seen)| seen.max(session.renewal.seen))
        };
        let is_stuck = put_off.is_some_and(|(since, _)| since < number);
        // Further files are reported only after these. So all of them are kept until it ends.
        let keeps_all = is_stuck && more;
        let seen = if keeps_all { Some(seen) } else { acknowledged };
        session.renewal.unlinked = Unlinked { seen, keeps_all, inos, more, is_stuck };
        self.hold_unlinked();
    }

    /// Has those of the unlinked files kept that are open here.
    fn hold_unlinked(&mut self) {
        self.trust_kept();
        let Session { renewal, files, .. } = &mut *self.session;
        let Unlinked { inos, keeps_all, .. } = &renewal.unlinked;
        // They count as kept at once: the answer that says so may never come.
        let open = inos.iter().copied().filter(|ino| !files.orphaned(*ino) || *keeps_all);
        let inos: Vec<_> = open.collect();
        if inos.is_empty() {
            return self.renew_later(true);
        }
        self.ask(Pending::Hold, own_call(Operation::Hold { inos }), How::Ordered);
    }

    /// With an injected fault, passes over the unlinked files that may be kept already.
    fn trust_kept(&mut self) {
        if self.session.breaks(FileFault::TrustKept)
            || self.session.breaks(FileFault::TrustLostUnlink) && self.behind.losses(ROOT) > 0
        {
            let Session { renewal, files, .. } = &mut *self.session;
            renewal
                .unlinked
                .inos
                .retain(|ino| files.open.get(ino).is_none_or(|it| !it.may_be_kept));
        }
    }

    pub(super) fn held(&mut self, answer: &Answer) {
        if let Ok(Ok(Response::Held { inos })) = answer {
            self.kept(inos);
            self.renew_later(true);
        } else {
            // Not acknowledged, so the replicas report these files again.
            self.session.note_retry("keep unlinked files that are open", answer);
            self.renew_later(false);
        }
    }

    fn renew_later(&mut self, has_succeeded: bool) {
        let renewal = &mut self.session.renewal;
        let Unlinked { seen, inos, more, is_stuck, .. } = core::mem::take(&mut renewal.unlinked);
        let is_busy = has_succeeded && !inos.is_empty();
        let was_busy = core::mem::replace(&mut renewal.was_busy, is_busy);
        renewal.is_under_way = false;
        if let Some(seen) = seen.filter(|_| has_succeeded) {
            renewal.seen = seen;
        }
        if !renewal.callers.is_empty() || renewal.is_lost && renewal.interval_nanos.is_some() {
            return self.renew();
        }
        let Some(interval) = renewal.interval_nanos else { return };
        let pause = match has_succeeded {
            _ if self.session.breaks(FileFault::RenewOnce) => return,
            true if more => 0,
            true if is_stuck => RETRY_NANOS.min(interval),
            true if is_busy => LINGER_NANOS.min(interval),
            true if !was_busy => interval,
            _ => interval / HURRY,
        };
        self.session.set_timer(Timer::Renew, pause);
    }
}
