//! Requests and replies: what clients and replicas send each other.

use alloc::vec::Vec;

use bftfs_state::Digest;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::auth::{Reject, Signature, Signer, digest_of};
use crate::config::{
    OPERATION_BYTES_MAX, REQUEST_HEADER_BYTES_MAX, SESSION_SLOTS, SIGNED_DEPTH_MAX,
};
use crate::contents::Contents;
use crate::types::{ClientId, Object, ReplicaId, SessionId, SlotIndex, View, Wall};

/// Matches a reply to its request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Tag {
    /// An ordered request, by its session, slot and number.
    Ordered(SessionId, SlotIndex, u64),
    /// The opening of a session, by the client's random nonce.
    Open(u64),
    /// A fast read, by its session and a number that the mount chose. Mounts may share a
    /// certificate, and may then receive each other's replies.
    Read(SessionId, u64),
}

impl Tag {
    /// The session, unless the request opens one.
    #[must_use]
    pub fn session(&self) -> Option<SessionId> {
        match self {
            Self::Ordered(session, ..) | Self::Read(session, _) => Some(*session),
            Self::Open(_) => None,
        }
    }
}

/// The content of a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Body {
    /// Open a session. The number is higher than in any earlier request of this client to open one,
    /// so that none is executed twice. The random nonce identifies the session if the request is
    /// repeated.
    Open(u64, u64),
    /// An operation of the service, in a slot of a session.
    Operation(SessionId, SlotIndex, u64, Bytes),
    /// Close a session.
    Close(SessionId, SlotIndex, u64),
}

/// REQUEST: signed, so that the client can be proven to have sent it (OSDI'99 section 4.1).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// The sender.
    pub client: ClientId,
    /// The content.
    pub body: Body,
    /// The client's signature over [`Request::signed`]; [`Signature::NONE`] in a cluster of one.
    pub signature: Signature,
    /// Requests that are sent at once are signed together, as the leaves of a Merkle tree. These
    /// are the siblings on the way from this one to the root.
    pub siblings: Vec<Digest>,
    /// The replica that sends the full answer if it is large. A hint: neither signed nor part of
    /// the digest.
    pub replier: ReplicaId,
}

impl Request {
    /// The replier of a repetition that needs only votes, because its answer may be on its way.
    pub(crate) const NO_REPLIER: ReplicaId = ReplicaId(u32::MAX);

    /// Creates a request without a signature.
    #[must_use]
    pub fn new(client: ClientId, body: Body, replier: ReplicaId) -> Self {
        Self { client, body, signature: Signature::NONE, siblings: Vec::new(), replier }
    }

    /// Signs this request alone.
    #[must_use]
    pub fn sign(mut self, cluster: &Digest, signer: &Signer) -> Self {
        sign_together(cluster, signer, &mut [&mut self]);
        self
    }

    /// The digest that the client signed: the root of the tree.
    #[must_use]
    pub fn signed(&self, cluster: &Digest) -> Digest {
        self.signed_above(cluster, self.digest(cluster))
    }

    /// The same if its own digest is known, which takes a while to compute for a large request.
    pub(crate) fn signed_above(&self, cluster: &Digest, own: Digest) -> Digest {
        self.siblings.iter().fold(own, |node, sibling| parent(cluster, node, *sibling))
    }

    /// The digest that identifies this request in a batch. Covers everything but the signature, its
    /// siblings and the replier.
    #[must_use]
    pub fn digest(&self, cluster: &Digest) -> Digest {
        let client = self.client.0.to_le_bytes();
        let (kind, session, slot, number, operation) = match &self.body {
            Body::Open(number, nonce) => (0_u8, SessionId(*number), SlotIndex(0), *nonce, &[][..]),
            Body::Operation(session, slot, number, op) => (1, *session, *slot, *number, &op[..]),
            Body::Close(session, slot, number) => (2, *session, *slot, *number, &[][..]),
        };
        let fields: [&[u8]; 6] = [
            &client,
            &[kind],
            &session.0.to_le_bytes(),
            &slot.0.to_le_bytes(),
            &number.to_le_bytes(),
            operation,
        ];
        digest_of("request", cluster, &fields)
    }

    /// The maximum size of this request when encoded.
    #[must_use]
    pub fn bytes(&self) -> usize {
        match &self.body {
            Body::Operation(.., operation) => REQUEST_HEADER_BYTES_MAX + operation.len(),
            Body::Open(..) | Body::Close(..) => REQUEST_HEADER_BYTES_MAX,
        }
    }

    /// The tag of its reply.
    #[must_use]
    pub fn tag(&self) -> Tag {
        match &self.body {
            Body::Open(_, nonce) => Tag::Open(*nonce),
            Body::Operation(session, slot, number, _) | Body::Close(session, slot, number) => {
                Tag::Ordered(*session, *slot, *number)
            }
        }
    }

    /// Whether it has an empty operation, which only uses its session and its number.
    pub(crate) fn is_empty(&self) -> bool {
        matches!(&self.body, Body::Operation(.., operation) if operation.is_empty())
    }

    pub(super) fn check(&self) -> Result<(), Reject> {
        if self.siblings.len() > SIGNED_DEPTH_MAX {
            return Err(Reject::Shape);
        }
        match &self.body {
            Body::Open(..) => Ok(()),
            Body::Operation(_, slot, _, operation) => {
                let fits = operation.len() <= OPERATION_BYTES_MAX && slot.0 < SESSION_SLOTS;
                if fits { Ok(()) } else { Err(Reject::Shape) }
            }
            Body::Close(_, slot, _) if slot.0 < SESSION_SLOTS => Ok(()),
            Body::Close(..) => Err(Reject::Shape),
        }
    }
}

/// Signs these requests with one signature, since signing and verifying cost more than anything
/// else about a small request. Each can be verified without the others.
pub fn sign_together(cluster: &Digest, signer: &Signer, requests: &mut [&mut Request]) {
    sign_and_hash(cluster, signer, requests);
}

/// [`sign_together`], which also returns the digests of the requests.
pub(crate) fn sign_and_hash(
    cluster: &Digest,
    signer: &Signer,
    requests: &mut [&mut Request],
) -> Vec<Digest> {
    requests.iter_mut().for_each(|request| request.siblings.clear());
    let digests: Vec<Digest> = requests.iter().map(|request| request.digest(cluster)).collect();
    if let Some(root) = plant(cluster, requests, &digests) {
        let signature = signer.sign(&root);
        requests.iter_mut().for_each(|request| request.signature = signature);
    }
    digests
}

/// Makes the tree over these requests, adds to each its siblings, and returns the root.
fn plant(cluster: &Digest, requests: &mut [&mut Request], digests: &[Digest]) -> Option<Digest> {
    if requests.len() < 2 {
        return digests.first().copied();
    }
    let (left, right) = requests.split_at_mut(requests.len() / 2);
    let (of_left, of_right) = digests.split_at(left.len());
    let (a, b) = (plant(cluster, left, of_left)?, plant(cluster, right, of_right)?);
    left.iter_mut().for_each(|request| request.siblings.push(b));
    right.iter_mut().for_each(|request| request.siblings.push(a));
    Some(parent(cluster, a, b))
}

/// The node above these two, whichever is on the left.
fn parent(cluster: &Digest, a: Digest, b: Digest) -> Digest {
    digest_of("requests", cluster, &[&a.min(b).0, &a.max(b).0])
}

/// A read that is answered from the committed state without being ordered (OSDI'99 section 5.1).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Read {
    /// The client's session.
    pub session: SessionId,
    /// The number that the mount chose for this read.
    pub number: u64,
    /// The operation. A replica refuses it unless the service considers it read-only.
    pub operation: Bytes,
    /// The replica that sends the full answer if it is large.
    pub replier: ReplicaId,
}

/// REPLY: the answer or its digest (OSDI'99 section 5.1).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reply {
    /// The request that it answers.
    pub tag: Tag,
    /// What the answer depends on.
    pub basis: Basis,
    /// The digest of the full answer, [`Answer::digest`].
    pub digest: Digest,
    /// The full answer, if it is small or this replica is the designated replier.
    pub answer: Option<Answer>,
    /// The size of the full answer in bytes, by which the client judges how soon it must arrive.
    /// `u32::MAX` if the replica has forgotten the answer.
    pub size: u32,
    /// What this replica promises about the objects that the client caches.
    pub promise: Promise,
}

/// COMPLAINT: a client has a replica's reply to an ordered request, and still lacks a quorum. Only
/// release 0.4.0 sends and heeds it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Complaint {
    /// The request.
    pub tag: Tag,
    /// The time since that reply arrived, in nanoseconds.
    pub waited_nanos: u64,
    /// The replicas that have not confirmed that reply.
    pub missing: Vec<ReplicaId>,
}

/// The batches that an answer depends on. A replica answers before it knows them to be decided. The
/// client believes the answer when it knows that they will be (`docs/protocol.md`, tentative
/// execution).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Basis {
    /// The phase that all of them have reached on this replica.
    pub phase: Phase,
    /// Identifies all batches up to the last of them. Zero if that was decided some time ago.
    pub history: Digest,
}

/// How far a replica is with a batch. That is durable before it says so.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// It has accepted the batch in this view.
    Accepted(View),
    /// It has prepared the batch in this view.
    Prepared(View),
    /// It knows that the batch is decided.
    Decided,
}

impl Phase {
    /// The view in which the replica voted, unless it knows the decision.
    #[must_use]
    pub fn view(self) -> Option<View> {
        match self {
            Self::Accepted(view) | Self::Prepared(view) => Some(view),
            Self::Decided => None,
        }
    }
}

impl Basis {
    /// What was decided some time ago.
    pub const DECIDED: Self = Self { phase: Phase::Decided, history: Digest::ZERO };
}

/// A replica's promise to a caching client (`docs/protocol.md`, caches). Each replica speaks for
/// itself, so it is not part of the digest.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Promise {
    /// The number of the lease. 0 if there is none; with an ordered answer, all earlier promises of
    /// this replica then end.
    pub lease: u64,
    /// The number of the last recall when this answer was computed. With the answer to a fast read,
    /// the replica promises to recall what the answer depends on before others learn of a change.
    pub number: u64,
    /// Promised objects that this operation changed. Their earlier promises end.
    pub changed: Vec<Object>,
    /// With the answer to an ordered operation: the objects that other answers depend on which
    /// follow from it. The replica promises to recall them, too.
    pub known: Vec<Object>,
}

/// The outcome of a request, before the service's own errors.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// The service's result.
    Result(Contents),
    /// The session that was opened.
    Opened(SessionId),
    /// The session was closed.
    Closed,
    /// This client has no such session (any more).
    NoSession,
    /// A later request of this slot was executed; this result is no longer kept.
    Forgotten,
    /// The number is not the next one of the slot.
    OutOfOrder,
    /// The operation is not read-only, or the replica may not answer reads yet: it must be ordered.
    NotRead,
    /// The client has already used this or a higher number to open a session. The next request must
    /// use a number above the one returned.
    Outdated(u64),
    /// The client has the maximum number of sessions. None of them is closed to make room.
    TooManySessions,
    /// The service's result of a fast read, the time of the last change that it depends on, and the
    /// objects that it depends on ([`Reading`](crate::service::Reading)).
    Read(Contents, Wall, Vec<Object>),
}

impl Answer {
    /// The digest by which replies are compared. That of a long result is made from digests of its
    /// pieces, which replicas know if they are blocks of the state.
    #[must_use]
    pub fn digest(&self, cluster: &Digest) -> Digest {
        let of = |kind: u8, bytes: &[u8]| digest_of("answer", cluster, &[&[kind], bytes]);
        match self {
            Self::Result(result) => {
                let (rest, pieces) = result.hashed();
                digest_of("answer", cluster, &[&[0], rest, &pieces])
            }
            Self::Opened(SessionId(id)) => of(1, &id.to_le_bytes()),
            Self::Closed => of(2, &[]),
            Self::NoSession => of(3, &[]),
            Self::Forgotten => of(4, &[]),
            Self::OutOfOrder => of(5, &[]),
            Self::NotRead => of(6, &[]),
            Self::Outdated(last) => of(7, &last.to_le_bytes()),
            Self::TooManySessions => of(8, &[]),
            Self::Read(result, version, objects) => {
                let (rest, pieces) = result.hashed();
                let version = version.0.to_le_bytes();
                let objects: Vec<u8> = objects.iter().flat_map(|o| o.0.to_le_bytes()).collect();
                digest_of("answer", cluster, &[&[9], rest, &pieces, &version, &objects])
            }
        }
    }

    /// The approximate size of this answer in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        if let Self::Result(result) | Self::Read(result, ..) = self { result.len() } else { 16 }
    }

    /// The same, as [`Reply::size`].
    #[must_use]
    pub fn size(&self) -> u32 {
        u32::try_from(self.bytes()).unwrap_or(u32::MAX)
    }
}
