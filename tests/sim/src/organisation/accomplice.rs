//! A client of a faulty organisation: its sessions, and the requests that it signs.

use std::collections::{BTreeMap, VecDeque};

use bftfs_fs::{Call, Credentials, Ino, Lock, LockClass, LockKind, Operation};
use bftfs_proto::Digest;
use bftfs_proto::auth::Signer;
use bftfs_proto::config::{CLIENT_SESSIONS_MAX, SESSION_SLOTS};
use bftfs_proto::message::{Answer, Body, Data, Message, OfferedRequest, Request, Tag};
use bftfs_proto::types::{ClientId, Principal, ReplicaId, SessionId, SlotIndex, View};
use bytes::Bytes;
use fastrand::Rng;

use crate::sites::SITES;

use super::{Act, Outlook, Post, SECOND, Tactic};

/// The sessions that a client opens at least. The first has the lock.
const SESSIONS: usize = 4;
/// Most requests use the slots below this one, one after the other. Junk uses this one.
const JUNK_SLOT: u16 = SESSION_SLOTS - 2;
/// The slot of [`Tactic::OutOfTurn`].
const TURN_SLOT: SlotIndex = SlotIndex(JUNK_SLOT + 1);
/// The user of all calls that are signed after the revocation.
const LATE_UID: u32 = 4242;

/// Whether a faulty client signed this call after it was revoked.
pub(crate) fn is_signed_after_revocation(operation: &Bytes) -> bool {
    Call::decode(operation).is_ok_and(|call| call.credentials.uid == LATE_UID)
}

pub(super) fn all() -> Vec<ReplicaId> {
    (0..SITES).map(ReplicaId).collect()
}

#[derive(Debug)]
pub(super) struct Accomplice {
    pub(super) id: ClientId,
    pub(super) tactics: Vec<Tactic>,
    pub(super) locks: bool,
    pub(super) is_revoked: bool,
    pub(super) posts: Vec<Post>,
    pub(super) rng: Rng,
    pub(super) ticks: u64,
    pub(super) replica: ReplicaId,
    /// The number of the last recall of each replica, and the same when this round began.
    pub(super) recalls: [BTreeMap<ReplicaId, u64>; 2],
    /// The ticks of a round of recalls, and the replicas that make them.
    pub(super) round: (u64, Vec<ReplicaId>),
    /// The request of which it complains, and the view in which it was sent.
    pub(super) grievance: Option<(View, Tag)>,
    /// Requests that only the primary of this view has.
    pub(super) hidden: (Option<View>, VecDeque<Request>),
    /// A large request that it repeats.
    pub(super) repeated: Option<Request>,
    /// Large requests that it has only announced.
    pub(super) announced: VecDeque<Request>,
    /// The highest number in the slot of [`Tactic::OutOfTurn`] that has a result.
    pub(super) answered_turn: u64,
    signer: Signer,
    cluster: Digest,
    /// With the number of requests in turn of each.
    sessions: Vec<(SessionId, u64)>,
    last_number: u64,
}

impl Accomplice {
    pub(super) fn new(
        mut rng: Rng,
        cluster: Digest,
        replica: ReplicaId,
        (id, signer, tactics): (ClientId, Signer, Vec<Tactic>),
    ) -> Self {
        let mut recallers: Vec<ReplicaId> = all().into_iter().filter(|it| *it != replica).collect();
        rng.shuffle(&mut recallers);
        recallers.truncate(2);
        Self {
            id,
            tactics,
            locks: false,
            is_revoked: false,
            posts: Vec::new(),
            ticks: 0,
            replica,
            recalls: Default::default(),
            round: (rng.u64(SECOND..2 * SECOND - 1), recallers),
            grievance: None,
            hidden: (None, VecDeque::new()),
            repeated: None,
            announced: VecDeque::new(),
            answered_turn: 0,
            signer,
            cluster,
            sessions: Vec::new(),
            last_number: 1000,
            rng,
        }
    }

    pub(super) fn receive(&mut self, from: ReplicaId, message: &Message) {
        if let Message::Recall(_, number, _) = message {
            self.recalls[0].insert(from, *number);
        } else if let Message::Reply(reply) = message
            && let Some(Answer::Opened(session)) = reply.answer
            && self.sessions.iter().all(|(known, _)| *known != session)
        {
            self.sessions.push((session, 0));
        } else if let Message::Reply(reply) = message
            && let (Tag::Ordered(_, TURN_SLOT, number), Some(Answer::Result(_))) =
                (reply.tag, &reply.answer)
        {
            self.answered_turn = self.answered_turn.max(number);
        }
    }

    pub(super) fn tick(&mut self, outlook: &Outlook) {
        self.ticks += 1;
        let many = self.tactics.contains(&Tactic::ManySessions);
        let wanted = if many { CLIENT_SESSIONS_MAX } else { SESSIONS };
        if self.sessions.len() < wanted && self.every(SECOND / 4) {
            self.open();
        }
        if !self.sessions.is_empty() && std::mem::take(&mut self.locks) {
            let (ino, class, end) = (outlook.targets.locked, LockClass::Flock, i64::MAX as u64);
            let lock = Lock { start: 0, end, kind: LockKind::Write, owner: 1, pid: 1 };
            self.order(0, Operation::SetLockOf { ino, lock, wait: false, class });
        } else if self.every(20 * SECOND) {
            (0..self.sessions.len()).for_each(|at| _ = self.order(at, Operation::Null));
        }
        for tactic in self.tactics.clone() {
            let from = if tactic.raises_timeout() { Act::Raising } else { Act::Attacking };
            if outlook.act >= from {
                self.play(tactic, outlook);
            }
        }
    }

    pub(super) fn every(&self, ticks: u64) -> bool {
        self.ticks.is_multiple_of(ticks)
    }

    pub(super) fn number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    pub(super) fn session(&self, at: usize) -> SessionId {
        self.sessions.get(at).map_or(SessionId(0), |(session, _)| *session)
    }

    pub(super) fn open(&mut self) {
        let number = self.number();
        let request = self.sign(Body::Open(number, number));
        self.send(all(), request);
    }

    pub(super) fn encode(&self, operation: Operation) -> Bytes {
        let uid = if self.is_revoked { LATE_UID } else { 0 };
        Call { credentials: Credentials { uid, ..Credentials::default() }, operation }.encode()
    }

    pub(super) fn write(&self, ino: Ino, bytes: usize) -> Operation {
        let data = vec![self.id.0.to_le_bytes()[0]; bytes].into();
        Operation::Write { ino, offset: 0, append: false, data }
    }

    fn sign(&self, body: Body) -> Request {
        Request::new(self.id, body, self.replica).sign(&self.cluster, &self.signer)
    }

    /// The next request of a session. It is in turn unless an earlier one was never executed.
    pub(super) fn next(&mut self, at: usize, operation: Operation) -> Option<Request> {
        let (session, count) = self.sessions.get_mut(at)?;
        let (slots, session) = (u64::from(JUNK_SLOT), *session);
        let (slot, number) = (u16::try_from(*count % slots).ok()?, *count / slots + 1);
        *count += 1;
        Some(self.sign(Body::Operation(session, SlotIndex(slot), number, self.encode(operation))))
    }

    /// The request with this number in the slot of [`Tactic::OutOfTurn`].
    pub(super) fn in_turn_slot(&self, number: u64) -> Request {
        self.sign(Body::Operation(self.session(0), TURN_SLOT, number, self.encode(Operation::Null)))
    }

    /// A request out of turn, which no backup expects to be ordered.
    pub(super) fn junk(&mut self, bytes: usize) -> Request {
        let (number, operation) = (self.number(), vec![0; bytes].into());
        self.sign(Body::Operation(self.session(1), SlotIndex(JUNK_SLOT), number, operation))
    }

    /// Sends the next request of a session to all replicas.
    pub(super) fn order(&mut self, at: usize, operation: Operation) -> Option<Tag> {
        let request = self.next(at, operation)?;
        let tag = request.tag();
        self.send(all(), request);
        Some(tag)
    }

    pub(super) fn say(&mut self, to: Vec<ReplicaId>, message: Message) {
        self.posts.push((Principal::Client(self.id), to, message));
    }

    pub(super) fn send(&mut self, to: Vec<ReplicaId>, request: Request) {
        self.say(to, Message::Request(request));
    }

    /// Tells replicas that it begins to send them a large request.
    pub(super) fn announce(&mut self, to: Vec<ReplicaId>, request: &Request) {
        let (client, digest) = (self.id, request.digest(&self.cluster));
        self.say(to, Message::Offers(vec![OfferedRequest { client, digest, bytes: 1 << 20 }]));
    }

    /// Has its replica send a request.
    pub(super) fn forward(&mut self, to: Vec<ReplicaId>, request: Request) {
        let message = Message::Data(Data::Request(request));
        self.posts.push((Principal::Replica(self.replica), to, message));
    }
}
