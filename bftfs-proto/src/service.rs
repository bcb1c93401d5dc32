//! The replicated service: a deterministic function over a tree. It knows nothing of the agreement.

use alloc::vec::Vec;

use bftfs_state::Tree;
use bytes::Bytes;

use crate::auth::PublicKey;
use crate::caching::Caching;
use crate::contents::Contents;
use crate::level::LEVEL_MIN;
use crate::members::Members;
use crate::types::{ClientId, Seq, SessionId, Wall};

/// The context in which an operation is executed. The same on all replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Context {
    /// The client that signed the request.
    pub client: ClientId,
    /// The session in which it was sent.
    pub session: SessionId,
    /// The agreed time, strictly increasing from operation to operation. In a query: at or after
    /// the time of the last operation and before that of the next.
    pub time: Wall,
    /// The sequence number of its batch. In a query: that of the last batch.
    pub seq: Seq,
}

/// What the core and an operation tell each other about the keys of members.
#[derive(Debug, Default)]
pub struct Keys<'a> {
    /// The keys with which the cluster was made, by replica. The same on all replicas.
    pub founders: &'a [PublicKey],
    /// The operation appends each client that it gives another key, or that enters or leaves
    /// [`Service::revoked`], with its key if the state has it. The core then closes the client's
    /// sessions.
    pub changed: Vec<(ClientId, Option<PublicKey>)>,
}

impl<'a> Keys<'a> {
    /// For an operation in a cluster that was made with these keys.
    #[must_use]
    pub const fn new(founders: &'a [PublicKey]) -> Self {
        Self { founders, changed: Vec::new() }
    }
}

/// Tells a session that what it waits for may have happened, so that it asks at once.
///
/// A nudge is not part of the agreed state and may be lost. A session that waits must also ask
/// periodically.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Nudge {
    /// The session that is told.
    pub session: SessionId,
    /// The content, defined by the service and its clients; at most
    /// [`crate::config::NUDGE_BYTES_MAX`] bytes.
    pub about: Bytes,
}

/// The result of a read, and the time since when it has been valid.
///
/// Two replicas with equal readings have seen the same state, even if one of them has executed more
/// than the other: nothing that the result depends on changed in between, not even back and forth.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reading {
    /// The result that an ordered operation would have returned, at most
    /// [`crate::config::RESULT_BYTES_MAX`] bytes.
    pub result: Contents,
    /// The agreed time of the last operation that changed anything the service read for this
    /// result. [`Context::time`] is always correct, too, but then only replicas that have executed
    /// the same operations agree.
    pub version: Wall,
}

/// A replicated service. All of its state is in the tree that it is given.
///
/// For clients that cache, [`Tree::note_read`] and [`Tree::note_changed`] must name the objects
/// that a query reads and an operation changes. Without notes, nothing is cached.
///
/// Every method must be a function of its arguments: no clock, randomness, floating point, hash-map
/// order or local limit. A malformed operation gets a result that says so, the same on every
/// replica.
pub trait Service: Caching {
    /// Writes the initial state of a new cluster into an empty tree.
    fn genesis(&self, state: &mut Tree);

    /// Executes an ordered operation and returns its result, at most
    /// [`crate::config::RESULT_BYTES_MAX`] bytes. Appends the nudges to send to `nudges`.
    fn execute(
        &self,
        state: &mut Tree,
        context: &Context,
        operation: &Bytes,
        nudges: &mut Vec<Nudge>,
    ) -> Contents;

    /// Like [`Self::execute`], for a service whose operations change keys. The core calls this.
    fn execute_with_keys(
        &self,
        state: &mut Tree,
        context: &Context,
        operation: &Bytes,
        nudges: &mut Vec<Nudge>,
        _keys: &mut Keys<'_>,
    ) -> Contents {
        self.execute(state, context, operation, nudges)
    }

    /// Executes an operation without changing anything; returns `None` if the operation would
    /// change the state. The replica decides that from the operation and the state, not from what
    /// the client claims (OSDI'99, 5.1).
    fn query(&self, state: &Tree, context: &Context, operation: &Bytes) -> Option<Reading>;

    /// Like [`Self::query`], for a replica that sends only the digest of a long result. So blocks
    /// may stay [unread](crate::contents::WholePiece::Unread). Length, digest, version and the
    /// notes in the tree must be the same.
    fn query_digest(&self, state: &Tree, context: &Context, operation: &Bytes) -> Option<Reading> {
        self.query(state, context, operation)
    }

    /// Reads the values that an operation would read, from a copy of the state. If any is missing,
    /// the request waits for it before it is ordered, so that execution does not have to.
    fn dry_run(&self, _copy: &mut Tree, _context: &Context, _operation: &Bytes) {}

    /// The result of an operation that needs a part of the state which is damaged and which no
    /// other replica has. Such an operation changes nothing. The default has no bytes: a service
    /// that also has such results must return an error of its own.
    fn unreadable(&self) -> Bytes {
        Bytes::new()
    }

    /// Called when a session ends: releases everything that the session held. Appends the nudges to
    /// send to `nudges`.
    fn session_closed(
        &self,
        state: &mut Tree,
        session: SessionId,
        time: Wall,
        nudges: &mut Vec<Nudge>,
    );

    /// Called before that if the session has expired and leaves a [record](crate::expired). The
    /// service may then keep a record of its own, until [`Self::session_forgotten`].
    fn session_expires(
        &self,
        _state: &mut Tree,
        _owner: (ClientId, SessionId),
        _time: Wall,
        _nudges: &mut Vec<Nudge>,
    ) {
    }

    /// The record of an expired session is removed: for newer ones, or with its client's key.
    fn session_forgotten(&self, _state: &mut Tree, _session: SessionId) {}

    /// Whether an operation with this result may have changed something that outlasts its session.
    /// The result is then [kept](crate::expired) when the session expires. Any other operation is
    /// executed again if its reply was lost. So a result with contents should give false.
    fn is_lasting(&self, _result: &Bytes) -> bool {
        true
    }

    /// Selects the keys whose values a replica [keeps in memory](Tree::keep_in_memory). They must
    /// include all that [`Self::members`], [`Self::revoked`] and [`Self::level`] read: only an
    /// operation can wait for a damaged value to be repaired.
    fn resident(&self) -> fn(&[u8]) -> bool {
        |_| false
    }

    /// The members of the cluster, if they changed after this generation. A service without
    /// administrators has no such changes.
    fn members(&self, _state: &Tree, _known: u64) -> Option<Members> {
        None
    }

    /// The clients whose signatures are not valid, whatever their keys. An operation that changes
    /// this tells of it in [`Keys::changed`].
    fn revoked(&self, _state: &Tree) -> Vec<ClientId> {
        Vec::new()
    }

    /// The agreed [level](crate::level) of a state. It never becomes lower. Reading it must leave
    /// no notes in the tree: the core asks between operations.
    fn level(&self, _state: &Tree) -> u32 {
        LEVEL_MIN
    }

    /// Called for the initial state of a cluster that begins above [`LEVEL_MIN`], also if that
    /// state comes from an archive.
    fn begin_at_level(&self, _state: &mut Tree, _level: u32) {}

    /// Called after that if the cluster [is a joint one](crate::level::is_joint).
    fn begin_jointly(&self, _state: &mut Tree) {}
}
