//! What a faulty client does to delay the others.

use bftfs_fs::{Operation, Touch};
use bftfs_proto::auth::Signature;
use bftfs_proto::config::{BULK_BYTES, CLIENT_SESSIONS_MAX};
use bftfs_proto::message::{Complaint, Lease, Message, Read, Request};
use bftfs_proto::types::{Mono, ReplicaId};
use fastrand::Rng;

use super::accomplice::{Accomplice, all};
use super::{Outlook, SECOND};

/// The sessions that hold callbacks, that have them recalled, and whose requests may be lost.
const HOLDER: usize = 1;
const CHANGER: usize = 2;
const STRAY: usize = 3;
/// Requests that are dripped to the backups, four in a second: longer than a proposal is valid.
const DRIPPED_REQUESTS: usize = 42;
/// Reads of a mebibyte that fill the room for withheld replies.
const FILLING_READS: usize = 64;

/// Requests that are sent ahead of their turn at once.
const AHEAD_REQUESTS: u64 = 3;
/// Requests that are announced and not sent yet. One is announced each second.
const ANNOUNCED_REQUESTS: usize = 2;

/// One way to attack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tactic {
    /// Has callbacks of its own recalled, and acknowledges each recall when the next is there.
    OverlapRecalls,
    /// The same, and asks meanwhile for large answers that it does not take.
    FillWithheld,
    /// Gives the primary many large requests, and the backups one after the other.
    Drip,
    /// Sends small requests to the primary alone.
    PrimaryAlone,
    /// Sends large requests to a few replicas, also through its own.
    LargeToFew,
    /// Opens all sessions that it can, and sends bursts in each.
    ManySessions,
    /// Says that it lacks the replies to a request.
    Complain,
    /// Sends the backups requests ahead of their turn, so that they are late under each primary.
    OutOfTurn,
    /// Announces large requests to the primary alone and early, so that only it needs offers for
    /// them. Its own replica never offers them.
    AnnounceEarly,
}

impl Tactic {
    const ALL: [Self; 9] = [
        Self::OverlapRecalls,
        Self::FillWithheld,
        Self::Drip,
        Self::PrimaryAlone,
        Self::LargeToFew,
        Self::ManySessions,
        Self::Complain,
        Self::OutOfTurn,
        Self::AnnounceEarly,
    ];

    /// One to three tactics.
    pub(crate) fn draw(rng: &mut Rng) -> Vec<Self> {
        let count = rng.usize(1..=3);
        let mut drawn = rng.choose_multiple(Self::ALL, count);
        if drawn.contains(&Self::FillWithheld) {
            drawn.retain(|tactic| *tactic != Self::OverlapRecalls);
        }
        drawn
    }

    /// Whether it aims at the view timeout, which takes a minute to rise.
    pub(crate) fn raises_timeout(self) -> bool {
        matches!(self, Self::Complain | Self::OutOfTurn | Self::AnnounceEarly)
    }
}

fn backups(outlook: &Outlook) -> Vec<ReplicaId> {
    all().into_iter().filter(|id| *id != outlook.primary).collect()
}

impl Accomplice {
    pub(super) fn play(&mut self, tactic: Tactic, outlook: &Outlook) {
        match tactic {
            Tactic::OverlapRecalls => self.overlap_recalls(outlook, false),
            Tactic::FillWithheld => self.overlap_recalls(outlook, true),
            Tactic::Drip if self.every(SECOND / 4) => self.drip(outlook),
            Tactic::PrimaryAlone if self.every(SECOND / 4) => {
                for _ in 0..4 {
                    let junk = self.junk(0);
                    self.send(vec![outlook.primary], junk);
                }
            }
            Tactic::LargeToFew if self.every(SECOND) && outlook.has_room => {
                self.send_large_to_few(outlook);
            }
            Tactic::ManySessions if self.every(2 * SECOND) => {
                self.open();
                for at in (STRAY..CLIENT_SESSIONS_MAX).flat_map(|at| [at; 2]) {
                    self.order(at, Operation::Null);
                }
            }
            Tactic::Complain if self.every(SECOND / 2) => self.complain(outlook),
            Tactic::OutOfTurn if self.every(SECOND) => self.send_out_of_turn(outlook),
            Tactic::AnnounceEarly if self.every(SECOND) => self.announce_early(outlook),
            Tactic::Drip
            | Tactic::PrimaryAlone
            | Tactic::LargeToFew
            | Tactic::ManySessions
            | Tactic::Complain
            | Tactic::OutOfTurn
            | Tactic::AnnounceEarly => {}
        }
    }

    fn overlap_recalls(&mut self, outlook: &Outlook, fills: bool) {
        let (small, large) = (outlook.targets.small, outlook.targets.large);
        match self.ticks % self.round.0 {
            0 => {
                self.recalls[1] = self.recalls[0].clone();
                self.renew(outlook);
                self.read(&Operation::Getattr { ino: small });
            }
            1 => _ = self.order(CHANGER, self.write(small, 1)),
            4 => {
                for (id, number) in self.recalls[1].clone() {
                    self.say(vec![id], Message::Dropped(self.session(HOLDER), number));
                }
                self.renew(outlook);
                let rest = (0..20).rev().map(|bits| 1 << bits);
                for length in [1 << 20; FILLING_READS].into_iter().chain(rest).filter(|_| fills) {
                    let touch = Touch::Never;
                    self.read(&Operation::Read { ino: large, offset: 0, length, touch });
                }
            }
            _ => {}
        }
    }

    fn renew(&mut self, outlook: &Outlook) {
        let lease = Lease { number: 1, asked: Mono(outlook.now) };
        self.say(self.round.1.clone(), Message::Renew(self.session(HOLDER), lease));
    }

    /// Asks each of the replicas that recall for the full answer.
    fn read(&mut self, operation: &Operation) {
        let (session, operation) = (self.session(HOLDER), self.encode(operation.clone()));
        for replier in self.round.1.clone() {
            let read =
                Read { session, number: self.number(), operation: operation.clone(), replier };
            self.say(vec![replier], Message::Read(read));
        }
    }

    /// It also repeats a large request, so that the backups expect more.
    fn drip(&mut self, outlook: &Outlook) {
        if self.hidden.0 != Some(outlook.view) || self.hidden.1.is_empty() {
            // A wrong signature makes the backups forget the earlier ones.
            if self.hidden.0.replace(outlook.view).is_some() && self.rng.bool() {
                let forged = Request { signature: Signature::NONE, ..self.junk(0) };
                self.send(backups(outlook), forged);
            }
            self.hidden.1 = (0..DRIPPED_REQUESTS).map(|_| self.junk(BULK_BYTES)).collect();
            for request in self.hidden.1.clone() {
                self.send(vec![outlook.primary], request);
            }
        } else if let Some(request) = self.hidden.1.pop_front() {
            self.send(backups(outlook), request);
        }
        if outlook.has_room {
            let repeated = self.repeated.take().unwrap_or_else(|| self.junk(8 * BULK_BYTES));
            self.send(all(), repeated.clone());
            self.repeated = Some(repeated);
        }
    }

    fn send_large_to_few(&mut self, outlook: &Outlook) {
        let bytes = 1 << self.rng.u8(15..=20);
        let Some(request) = self.next(STRAY, self.write(outlook.targets.large, bytes)) else {
            return;
        };
        if self.rng.bool() {
            self.announce(all(), &request);
        }
        let count = self.rng.usize(1..=3);
        let few = self.rng.choose_multiple(all(), count);
        if self.rng.u8(..4) == 0 { self.forward(few, request) } else { self.send(few, request) }
    }

    /// Each request is forwarded only when the one before it is executed.
    fn send_out_of_turn(&mut self, outlook: &Outlook) {
        for number in self.answered_turn + 1..=self.answered_turn + AHEAD_REQUESTS {
            self.send(backups(outlook), self.in_turn_slot(number));
        }
    }

    fn announce_early(&mut self, outlook: &Outlook) {
        if let Some(request) = self.next(STRAY, self.write(outlook.targets.large, BULK_BYTES)) {
            self.announce(vec![outlook.primary], &request);
            self.announced.push_back(request);
        }
        if self.announced.len() > ANNOUNCED_REQUESTS
            && let Some(request) = self.announced.pop_front()
        {
            self.send(all(), request);
        }
    }

    /// Has one request ordered in each view, and complains of it from then on.
    fn complain(&mut self, outlook: &Outlook) {
        match self.grievance {
            Some((view, tag)) if view == outlook.view => {
                let complaint = Complaint { tag, waited_nanos: u64::MAX, missing: all() };
                self.say(all(), Message::Complaint(complaint));
            }
            Some(_) | None => {
                self.grievance = self.order(CHANGER, Operation::Null).map(|it| (outlook.view, it));
            }
        }
    }
}
