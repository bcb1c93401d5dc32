//! Reports of this replica to the others: ordered requests that it sends as a client, in a session
//! of its own.

use bftfs_proto::Digest;
use bftfs_proto::auth::{MacKey, Signer};
use bftfs_proto::frame::{Verified, verify};
use bftfs_proto::message::{Answer, Body, Message, Reply, Request, Tag};
use bftfs_proto::types::{Principal, ReplicaId, SessionId, SlotIndex, Wall};

use crate::call::{Call, Credentials};
use crate::operation::Operation;

/// Two reporters of a replica get the same session if they open one at the same time. With the
/// same slot, their requests would then have the same numbers.
const POLICY_SLOT: SlotIndex = SlotIndex(1);
/// No report uses this slot, so its next number is known after a restart.
const CLOSING_SLOT: SlotIndex = SlotIndex(2);

/// Sends one report at a time.
#[derive(Debug)]
pub struct Reporter {
    me: ReplicaId,
    cluster: Digest,
    signer: Signer,
    session: Option<SessionId>,
    slot: SlotIndex,
    /// The highest number with which the replica has tried to open a session, if it is ahead of the
    /// clock.
    last_opening: u64,
    /// Number of requests in this slot that were executed.
    answered: u64,
    /// The request that awaits its reply.
    pending: Option<Request>,
}

impl Reporter {
    /// A reporter without a session.
    #[must_use]
    pub fn new(me: ReplicaId, cluster: Digest, signer: Signer) -> Self {
        Self {
            me,
            cluster,
            signer,
            session: None,
            slot: SlotIndex(0),
            last_opening: 0,
            answered: 0,
            pending: None,
        }
    }

    /// The reporter of the policy, which can run beside another.
    pub(super) fn of_policy(me: ReplicaId, cluster: Digest, signer: Signer) -> Self {
        Self { slot: POLICY_SLOT, ..Self::new(me, cluster, signer) }
    }

    /// Whether the last request was answered.
    #[must_use]
    pub fn is_free(&self) -> bool {
        self.pending.is_none()
    }

    /// Has an operation executed. Without a session, only opens one: by then the report may be out
    /// of date, so the caller decides again.
    pub fn report(&mut self, now: Wall, operation: Operation) {
        let body = match self.session {
            None => Body::Open(now.0.max(self.last_opening.saturating_add(1)), now.0),
            Some(session) => {
                let call = Call { credentials: Credentials::default(), operation };
                Body::Operation(session, self.slot, self.answered + 1, call.encode())
            }
        };
        self.pending = Some(self.sign(body));
    }

    /// Closes a session of an earlier run.
    pub(super) fn close_former(&mut self, session: SessionId) {
        self.pending = Some(self.sign(Body::Close(session, CLOSING_SLOT, 1)));
    }

    /// The request to submit, repeatedly until it is answered.
    #[must_use]
    pub fn pending(&self) -> Option<Verified<Message>> {
        Some(self.send(&Message::Request(self.pending.clone()?)))
    }

    fn sign(&self, body: Body) -> Request {
        Request::new(self.me.as_client(), body, self.me).sign(&self.cluster, &self.signer)
    }

    /// Seals and verifies a message as if it had arrived over a link, as the core expects.
    fn send(&self, message: &Message) -> Verified<Message> {
        let (from, to) = (Principal::Client(self.me.as_client()), Principal::Replica(self.me));
        let key = MacKey::derive(&[0; 32], &self.cluster, from, to);
        verify(&key, from, &key.seal(&message.encode())).expect("the message is valid")
    }

    /// Handles a reply of this replica itself: it has executed the request.
    pub fn on_reply(&mut self, message: &Message) {
        let (Message::Reply(Reply { tag, answer: Some(answer), .. }), Some(request)) =
            (message, &self.pending)
        else {
            return;
        };
        if *tag != request.tag() {
            return;
        }
        if self.pending.take().is_some_and(|request| matches!(request.body, Body::Close(..))) {
            return;
        }
        match (tag, answer) {
            (Tag::Open(_), Answer::Opened(session)) => {
                (self.session, self.answered) = (Some(*session), 0);
            }
            (Tag::Ordered(..), Answer::Result(_)) => self.answered += 1,
            (_, Answer::Outdated(last)) => self.last_opening = *last,
            // The session was closed, and its reports are void.
            _ => self.session = None,
        }
    }
}
