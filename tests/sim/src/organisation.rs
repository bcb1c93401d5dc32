//! A faulty organisation: one Byzantine replica, and clients that know what it knows.
//!
//! The replica plays a role of `bftfs-adversary`. What it does for its clients is here, and what
//! they do is in `tactics`.

mod accomplice;
mod offers;
mod tactics;

use bftfs_adversary::{Outgoing, Payload};
use bftfs_fs::{Ino, Operation};
use bftfs_proto::Digest;
use bftfs_proto::auth::Signer;
use bftfs_proto::config::{BATCH_REQUESTS_MAX, RESULT_INLINE_BYTES_MAX, VIEW_TIMEOUT_NANOS_MAX};
use bftfs_proto::message::{Answer, Data, Message, OfferedRequest, PrePrepare, Request};
use bftfs_proto::types::{ClientId, Principal, ReplicaId, View};
use fastrand::Rng;

use crate::clock::MILLI;

pub(crate) use accomplice::is_signed_after_revocation;
use accomplice::{Accomplice, all};
use offers::OfferLies;
pub(crate) use tactics::Tactic;

/// The pause between two ticks, in nanoseconds.
pub(crate) const TICK_NANOS: u64 = 50 * MILLI;
/// The ticks of a second.
const SECOND: u64 = 1000 * MILLI / TICK_NANOS;
/// What is just in time comes so long before the timeout, in nanoseconds.
const MARGIN_NANOS: u64 = 200 * MILLI;
/// After the revocation, the replica forwards large requests for so many ticks.
const FLOOD_TICKS: u64 = 8 * SECOND;

/// The files that the faulty clients use. Correct clients only ask for the lock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Targets {
    /// The first client locks this one.
    pub(crate) locked: Ino,
    pub(crate) small: Ino,
    /// It has a mebibyte.
    pub(crate) large: Ino,
}

/// How far the attack has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Act {
    /// The clients open sessions and take their lock.
    Preparing,
    /// They only try to raise the view timeout.
    Raising,
    Attacking,
    /// The administrator has been told that all of them are revoked.
    Revoked,
}

/// What the organisation knows at a tick.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Outlook {
    pub(crate) now: u64,
    pub(crate) act: Act,
    pub(crate) targets: Targets,
    pub(crate) view: View,
    pub(crate) primary: ReplicaId,
    /// Whether its uplink has room for another large request.
    pub(crate) has_room: bool,
}

/// A message, its sender and its receivers.
pub(crate) type Post = (Principal, Vec<ReplicaId>, Message);

/// See the module.
#[derive(Debug)]
pub(crate) struct Organisation {
    pub(crate) replica: ReplicaId,
    /// Whether that begins its views just in time, and then proposes nothing.
    pub(crate) stalls: bool,
    clients: Vec<Accomplice>,
    rng: Rng,
    lies: OfferLies,
    /// The offers and announcements that it has heard since the last tick.
    heard: Vec<OfferedRequest>,
    /// The primary at the last tick.
    primary: ReplicaId,
    revoked_ticks: u64,
    /// A request of a revoked client for the next proposal, and the proposal that has it.
    smuggled: Option<(Request, Option<PrePrepare>)>,
    cluster: Digest,
}

impl Organisation {
    /// Each client comes with its key and its tactics.
    pub(crate) fn new(
        mut rng: Rng,
        cluster: Digest,
        replica: ReplicaId,
        clients: impl Iterator<Item = (ClientId, Signer, Vec<Tactic>)>,
    ) -> Self {
        let new = |client| Accomplice::new(rng.fork(), cluster, replica, client);
        let mut clients: Vec<Accomplice> = clients.map(new).collect();
        clients.iter_mut().take(1).for_each(|first| first.locks = true);
        let (lies, heard, primary) = (OfferLies::draw(&mut rng), Vec::new(), ReplicaId(0));
        Self {
            replica,
            stalls: false,
            clients,
            rng,
            lies,
            heard,
            primary,
            revoked_ticks: 0,
            smuggled: None,
            cluster,
        }
    }

    pub(crate) fn clients(&self) -> impl Iterator<Item = ClientId> {
        self.clients.iter().map(|client| client.id)
    }

    /// Describes its tactics.
    pub(crate) fn moves(&self) -> String {
        let all: Vec<_> = self.clients.iter().map(|it| (it.id, &it.tactics)).collect();
        format!("faulty clients: {all:?}, {:?}, stalls: {}", self.lies, self.stalls)
    }

    /// Whether one of its clients leaves this message unread, so that it is never sent.
    pub(crate) fn refuses(&self, to: Principal, message: &Message) -> bool {
        let Message::Reply(reply) = message else { return false };
        reply.answer.as_ref().map_or(0, Answer::bytes) > RESULT_INLINE_BYTES_MAX
            && self.clients().any(|id| to == Principal::Client(id))
    }

    pub(crate) fn receive(&mut self, from: ReplicaId, to: Principal, message: &Message) {
        let hearers = self.clients.iter_mut().filter(|it| Principal::Client(it.id) == to);
        hearers.for_each(|client| client.receive(from, message));
    }

    /// Its replica gets a message.
    pub(crate) fn overhear(&mut self, message: &Message) {
        if let Message::Offers(offers) = message {
            self.heard.extend(offers);
        }
    }

    /// Returns what it sends now. Call it every [`TICK_NANOS`].
    pub(crate) fn tick(&mut self, outlook: &Outlook) -> Vec<Post> {
        if outlook.act == Act::Revoked {
            self.go_on_through_replica(outlook);
        } else {
            self.clients.iter_mut().for_each(|client| client.tick(outlook));
        }
        self.primary = outlook.primary;
        let mut posts: Vec<Post> =
            self.clients.iter_mut().flat_map(|it| it.posts.drain(..)).collect();
        let mut heard = std::mem::take(&mut self.heard);
        heard.retain(|offer| self.may_offer(offer));
        if self.lies.echoes && outlook.act > Act::Preparing {
            let mut to = all();
            to.retain(|id| self.lies.reaches(Principal::Replica(*id), outlook.primary));
            let echo = |offers: &[_]| {
                (Principal::Replica(self.replica), to.clone(), Message::Offers(offers.to_vec()))
            };
            posts.extend(heard.chunks(BATCH_REQUESTS_MAX).map(echo));
        }
        posts
    }

    /// The replica forwards new requests of its revoked clients, or proposes them itself.
    fn go_on_through_replica(&mut self, outlook: &Outlook) {
        self.revoked_ticks += 1;
        let (ticks, ino) = (self.revoked_ticks, outlook.targets.large);
        for client in &mut self.clients {
            client.is_revoked = true;
            let floods = client.tactics.contains(&Tactic::LargeToFew) && ticks < FLOOD_TICKS;
            let operation = match ticks % (2 * SECOND) {
                1 => Operation::Null,
                _ if floods && outlook.has_room && ticks.is_multiple_of(SECOND / 2) => {
                    client.write(ino, 1 << 20)
                }
                _ => continue,
            };
            let Some(request) = client.next(0, operation) else { continue };
            if outlook.primary == self.replica {
                self.smuggled = self.rng.bool().then_some((request, None));
            } else {
                client.forward(vec![outlook.primary], request);
            }
        }
    }

    /// Returns what its replica sends in place of what its role would. A NEW-VIEW comes with the
    /// view timeout, in nanoseconds.
    pub(crate) fn tamper(&mut self, mut outgoing: Outgoing, timeout: u64) -> Vec<Outgoing> {
        if self.stalls && matches!(outgoing.payload, Payload::Message(Message::PrePrepare(_))) {
            return Vec::new();
        } else if self.stalls {
            let allowed = (2 * timeout).min(VIEW_TIMEOUT_NANOS_MAX);
            outgoing.delay_nanos += allowed.saturating_sub(MARGIN_NANOS);
        }
        let with = |message| Outgoing { payload: Payload::Message(message), ..outgoing };
        if let Payload::Message(Message::PrePrepare(proposal)) = &outgoing.payload
            && let Some((request, sent)) = &mut self.smuggled
            && sent.get_or_insert_with(|| proposal.clone()) == proposal
        {
            let mut proposal = proposal.clone();
            proposal.batch.requests.push(request.digest(&self.cluster));
            let body = Message::Data(Data::Request(request.clone()));
            return [Message::PrePrepare(proposal), body].map(with).into();
        }
        if let Payload::Message(Message::Offers(offers)) = &mut outgoing.payload {
            offers.retain(|offer| self.may_offer(offer));
            if !self.lies.reaches(outgoing.to, self.primary) {
                return Vec::new();
            }
        }
        vec![outgoing]
    }

    fn may_offer(&self, offer: &OfferedRequest) -> bool {
        let hides = |it: &Accomplice| it.tactics.contains(&Tactic::AnnounceEarly);
        !self.clients.iter().any(|it| it.id == offer.client && hides(it))
    }
}
