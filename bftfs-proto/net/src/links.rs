//! Links: persistent connections to every replica and client.
//!
//! Between two replicas the one with the higher id dials; clients dial every replica. On a
//! connection, each end opens one long-lived stream per class: one for votes and other small
//! messages, one for bulk. Links neither retransmit messages nor keep any for a disconnected peer:
//! the core asks again.

mod accept;
mod arrivals;
mod closed;
mod connection;
mod dial;
mod endpoint;
mod events;
#[cfg(feature = "byzantine")]
mod forged;
mod mounts;
mod ports;
mod precedence;
mod route;
mod silence;
mod socket;
mod strangers;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bftfs_config::cluster_file::ClusterFile;
use bftfs_config::identity::{Certificate, Identity, IdentityError};
use bftfs_proto::Digest;
use bftfs_proto::config::REPLICAS_MAX;
use bftfs_proto::engine::To;
use bftfs_proto::frame::Verified;
use bftfs_proto::members::Members as Replicas;
use bftfs_proto::message::{Message, Tag};
use bftfs_proto::types::{ClientId, Principal, ReplicaId};
use tokio::task::AbortHandle;
use tracing::warn;

use crate::counters::{CounterReport, Counters, kind};
use crate::failure::{LinkError, LinkFailure};
use crate::frame::{Encoded, prime_allocator};
use crate::members::{Members, Standing};
use crate::presented;
use crate::tls::{TlsError, Trust};
use crate::version::Protocols;
use connection::{Connection, Queued};
use endpoint::Endpoints;
pub use events::{EventSender, Events, event_queue};
#[cfg(feature = "byzantine")]
pub use forged::Forged;
use mounts::Topic;
use route::Route;

/// Connections of one client: more than it may have sessions. A mount may have a second connection
/// while the first one is dying, and one mount too many has to hear that from the agreement.
const CLIENT_CONNECTIONS_MAX: usize = 2 * bftfs_proto::config::CLIENT_SESSIONS_MAX;

/// QUIC application error codes. Peers evaluate only `Revoked`.
#[derive(Clone, Copy, Debug)]
#[repr(u8)]
enum Code {
    Shutdown = 0,
    Replaced = 1,
    Violation = 2,
    TooMany = 3,
    Revoked = 4,
    Unread = 5,
    Mismatch = 6,
}

impl From<Code> for quinn::VarInt {
    fn from(code: Code) -> Self {
        Self::from_u32(u32::from(code as u8))
    }
}

/// An event on the links.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "nearly all are messages, which a box would slow")]
pub enum Event {
    /// A message arrived. Its MAC, encoding and shape are valid.
    Message(Principal, Verified<Message>),
    /// This member sent a frame with a wrong MAC or without a message. Its connection is closed.
    BadFrame(Principal),
    /// A connection to this member was established. A client may have several.
    Connected(Principal),
    /// The last connection to this member was closed.
    Disconnected(Principal),
    /// This replica has acknowledged nothing for 120 ms, or six round trips.
    Silent(ReplicaId),
    /// This member refuses connections and reports that our access was revoked, or that this
    /// replica has another key now.
    Refused(Principal),
}

/// Why the links cannot be set up.
#[derive(Debug, thiserror::Error)]
pub enum LinksError {
    /// The certificate belongs to another member.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The CA or the certificates cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The address is in use.
    #[error(
        "UDP port {} on {} is in use by another process: stop it or change the address",
        address.port(),
        address.ip()
    )]
    InUse {
        /// The address.
        address: SocketAddr,
    },
    /// The address cannot be bound.
    #[error("cannot listen on {address}: {error}")]
    Bind {
        /// The address.
        address: SocketAddr,
        /// Why not.
        error: io::Error,
    },
}

/// The established connections.
#[derive(Debug, Default)]
struct Peers {
    replicas: BTreeMap<ReplicaId, Arc<Connection>>,
    clients: BTreeMap<ClientId, Vec<Arc<Connection>>>,
    /// Replicas whose keys are not known yet.
    strangers: BTreeMap<ReplicaId, Arc<Connection>>,
    /// Why the last attempt to dial each replica failed.
    failures: BTreeMap<ReplicaId, LinkFailure>,
    /// The replicas that have answered a call with the key that was pinned then.
    reached: BTreeSet<ReplicaId>,
    /// The addresses to which replicas are being moved.
    expected: BTreeMap<ReplicaId, SocketAddr>,
}

/// State that all tasks of the links share.
#[derive(Debug)]
struct Shared {
    me: Principal,
    cluster: Digest,
    protocols: Protocols,
    members: Arc<Members>,
    counters: Arc<Counters>,
    endpoints: Endpoints,
    events: EventSender,
    /// Counts messages of clients, to determine which connection of a client was used last.
    turns: AtomicU64,
    /// Held while messages are queued, which never blocks, and never across an `await`.
    peers: Mutex<Peers>,
    refusals: accept::Throttle,
    /// Whether each connection begins with a question for the members.
    asks_first: bool,
    compresses: AtomicBool,
    /// The file of the own certificate and what it had at the start, if that expires.
    certificate: Option<(PathBuf, Certificate)>,
}

/// A handle to the links. Clones share them.
#[derive(Clone, Debug)]
pub struct Links {
    shared: Arc<Shared>,
    tasks: Arc<Vec<AbortHandle>>,
    /// If set, messages are sent here instead of to the peers.
    #[cfg(feature = "byzantine")]
    diversion: Option<tokio::sync::mpsc::UnboundedSender<(To, Message)>>,
}

impl Links {
    /// Listens as replica `me` and dials the replicas with lower ids. Must be called on a tokio
    /// runtime.
    ///
    /// # Errors
    /// If the identity is not that of the replica, TLS cannot be set up or the address is in use.
    pub fn serve(
        file: &ClusterFile,
        identity: &Identity,
        me: ReplicaId,
    ) -> Result<(Self, Events), LinksError> {
        Self::serve_on(file, identity, me, None)
    }

    /// Like [`Self::serve`], but listens on `listen`, if there is one, instead of the address that
    /// others dial.
    ///
    /// # Errors
    /// As [`Self::serve`].
    pub fn serve_on(
        file: &ClusterFile,
        identity: &Identity,
        me: ReplicaId,
        listen: Option<SocketAddr>,
    ) -> Result<(Self, Events), LinksError> {
        identity.require_replica(file, me)?;
        Self::start(file, identity, (Principal::Replica(me), listen), false)
    }

    /// Dials every replica as the client that `identity` belongs to. Must be called on a tokio
    /// runtime.
    ///
    /// # Errors
    /// If the identity is not that of a client, or TLS cannot be set up.
    pub fn client(
        file: &ClusterFile,
        identity: &Identity,
    ) -> Result<(Self, ClientId, Events), LinksError> {
        Self::start_client(file, identity, false)
    }

    /// With `asks_first`, each connection begins with a question for the members. It is used before
    /// [`Event::Connected`] is handled, and no answer may come before their proof.
    ///
    /// # Errors
    /// As [`Self::client`].
    pub fn start_client(
        file: &ClusterFile,
        identity: &Identity,
        asks_first: bool,
    ) -> Result<(Self, ClientId, Events), LinksError> {
        let me = identity.require_client(file)?;
        let (links, events) =
            Self::start(file, identity, (Principal::Client(me), None), asks_first)?;
        Ok((links, me, events))
    }

    fn start(
        file: &ClusterFile,
        identity: &Identity,
        (me, listen): (Principal, Option<SocketAddr>),
        asks_first: bool,
    ) -> Result<(Self, Events), LinksError> {
        if !file.is_joint() {
            identity.require_valid()?;
        }
        let members = Arc::new(Members::new(file));
        let counters = Arc::new(Counters::default());
        let protocols = Protocols::new(file, me);
        let trust = Trust::new(file, members.clone(), counters.clone(), protocols.names())?;
        let mut hosts = file.hosts();
        let listen = listen.or_else(|| endpoint::for_name(file, &hosts, me));
        let endpoints = Endpoints::open(file, identity, (me, listen), &trust)?;
        let (events, receiver) = event_queue();
        let below = |id: &ReplicaId| match me {
            Principal::Replica(me) => *id < me,
            Principal::Client(_) => true,
        };
        // Some may be added later.
        let ids = (0..u32::try_from(REPLICAS_MAX).unwrap_or(u32::MAX)).map(ReplicaId);
        let targets: Vec<ReplicaId> = ids.filter(below).collect();
        let (cluster, peers, refusals) = (file.id, Mutex::default(), accept::Throttle::default());
        let own = Certificate::parse(&identity.chain[0]).filter(|_| !file.is_joint());
        let shared = Arc::new(Shared {
            me,
            cluster,
            protocols,
            members,
            counters,
            endpoints,
            events,
            turns: AtomicU64::new(0),
            asks_first,
            compresses: AtomicBool::new(false),
            certificate: own.map(|own| (identity.path().into(), own)),
            peers,
            refusals,
        });
        let watch = |path: PathBuf, remedy| tokio::spawn(presented::watch(path, remedy));
        let mut tasks = Vec::new();
        if !file.is_joint() {
            tasks.push(watch(identity.path().into(), presented::RENEW).abort_handle());
            tasks.push(watch(file.ca_path(), presented::REPLACE_CA).abort_handle());
        }
        for target in targets {
            let config = |only_shows| endpoint::dialer(file, identity, target, &trust, only_shows);
            let configs = (config(false)?, config(true)?);
            let route = Route::new(hosts.remove(&target).zip(shared.members.address(target)));
            let dialing = dial::keep_connected(shared.clone(), target, configs, route);
            tasks.push(tokio::spawn(dialing).abort_handle());
        }
        if let Principal::Replica(me) = me {
            tasks.push(tokio::spawn(dial::knock(shared.clone(), me)).abort_handle());
            tasks.push(tokio::spawn(accept::run(shared.clone())).abort_handle());
        }
        prime_allocator();
        let links = Self {
            shared,
            tasks: Arc::new(tasks),
            #[cfg(feature = "byzantine")]
            diversion: None,
        };
        Ok((links, receiver))
    }

    /// Queues a message for all connected receivers. Never blocks and never fails: messages that
    /// cannot be queued are counted and dropped.
    pub fn send(&self, to: To, message: &Message) {
        #[cfg(feature = "byzantine")]
        if self.divert(to, message) {
            return;
        }
        let encoded = Encoded::from(message);
        let topic = Topic::of(message);
        // A client must have this before any later answer, and one stream can overtake the other.
        if matches!((to, message), (To::One(Principal::Client(_)), Message::Members(_))) {
            return self
                .enqueue(to, topic, kind(message), |link| Some(link.enqueue_twice(&encoded)));
        }
        let follows = matches!(message, Message::Offer(..));
        let compresses = encoded.is_bulk() && self.shared.compresses.load(Ordering::Relaxed);
        let encoded = compresses.then(|| encoded.compressed()).flatten().unwrap_or(encoded);
        self.enqueue(to, topic, kind(message), |connection| {
            connection.carries(message).then(|| connection.enqueue(&encoded, follows))
        });
    }

    /// Has requests of more than 16 KiB sent compressed if that makes them smaller. It has no
    /// effect on the links of a replica.
    pub fn enable_compression(&self) {
        let is_client = matches!(self.shared.me, Principal::Client(_));
        self.shared.compresses.store(is_client, Ordering::Relaxed);
    }

    /// Calls `enqueue` for every connection that should carry the message, and counts what it
    /// queued.
    fn enqueue(
        &self,
        to: To,
        topic: Option<Topic>,
        kind: &'static str,
        enqueue: impl Fn(&Connection) -> Option<Queued>,
    ) {
        let peers = self.shared.peers();
        let send = |connection: &Arc<Connection>| {
            let Some(Queued { bytes, dropped }) = enqueue(connection) else { return };
            self.shared.counters.sent(kind, bytes);
            if dropped > 0 {
                self.shared.counters.unsent(connection.peer, dropped);
            }
        };
        let send_to_replica = |id: ReplicaId| match peers.replicas.get(&id) {
            Some(connection) => send(connection),
            None => self.shared.counters.unsent(Principal::Replica(id), 1),
        };
        match to {
            To::One(Principal::Replica(id)) => send_to_replica(id),
            To::One(Principal::Client(id)) => {
                let connections = peers.clients.get(&id).map_or(&[][..], Vec::as_slice);
                let sent = mounts::recipients(connections, topic).map(send).count();
                let unsent = u64::from(sent == 0) + mounts::shed(connections);
                if unsent > 0 {
                    self.shared.counters.unsent(Principal::Client(id), unsent);
                }
            }
            To::Replicas => {
                let me = self.shared.me;
                let n = u32::try_from(self.replicas()).unwrap_or(u32::MAX);
                let others = (0..n).map(ReplicaId);
                others.filter(|id| Principal::Replica(*id) != me).for_each(send_to_replica);
            }
        }
    }

    /// Applies the access rules of the agreed state: replaces the accepted keys, and immediately
    /// disconnects clients whose access was revoked or whose key changed.
    pub fn set_standings(&self, standings: BTreeMap<ClientId, Standing>) {
        let members = &self.shared.members;
        let code = if members.is_behind() { Code::Replaced } else { Code::Revoked };
        for id in members.set_standings(standings) {
            let connections = self.shared.peers().clients.get(&id).cloned().unwrap_or_default();
            // A mount that is told of a revocation gives up its unsent changes.
            for connection in connections.iter().filter(|it| !it.is_admitted(members)) {
                connection.close(code, "the access of this client was revoked or changed");
            }
        }
    }

    /// Says whether the standings may be older than what this replica had executed before it was
    /// restarted. Meanwhile they keep clients out, but none is told that it is revoked.
    pub fn set_behind(&self, is_behind: bool) {
        self.shared.members.set_behind(is_behind);
    }

    /// Returns the number of replicas.
    #[must_use]
    pub fn replicas(&self) -> usize {
        *self.shared.members.count().borrow()
    }

    /// Follows replicas that came, went, or have other keys or addresses now. Closes the
    /// connections to former keys at once, and drops their messages that wait.
    pub fn follow(&self, members: &Replicas) {
        let changed = self.shared.members.follow(members);
        let mut peers = self.shared.peers();
        for id in changed {
            let key = members.replicas.get(&id).and_then(|changed| changed.key);
            self.shared.events.set_key(Principal::Replica(id), key);
            self.shared.counters.forgive(Principal::Replica(id));
            peers.failures.remove(&id);
            // One that was only moved may not know yet. It closes the connection when it stops.
            let old = peers.replicas.get(&id).filter(|old| !old.is_admitted(&self.shared.members));
            if let Some(old) = old {
                old.close(Code::Revoked, "this replica was removed or has another key now");
            }
        }
    }

    /// Dials these addresses too, for replicas that do not answer at their agreed ones.
    pub fn expect(&self, addresses: BTreeMap<ReplicaId, SocketAddr>) {
        self.shared.peers().expected = addresses;
    }

    /// Closes the connection on which this client sent a request with a wrong signature.
    pub fn expel(&self, client: ClientId, tag: Tag) {
        self.shared.counters.reject(Some(Principal::Client(client)), "wrong signature");
        let peers = self.shared.peers();
        let connections = peers.clients.get(&client).map_or(&[][..], Vec::as_slice);
        for connection in mounts::recipients(connections, Some(tag.into())) {
            connection.close(Code::Violation, "a request had a wrong signature");
        }
    }

    /// Returns the bytes that are queued for a replica, or on all connections of a client.
    #[must_use]
    pub fn waiting(&self, to: Principal) -> usize {
        let peers = self.shared.peers();
        match to {
            Principal::Replica(id) => peers.replicas.get(&id).map_or(0, |to| to.waiting()),
            Principal::Client(id) => {
                peers.clients.get(&id).into_iter().flatten().map(|to| to.waiting()).sum()
            }
        }
    }

    /// Returns the members that are connected.
    #[must_use]
    pub fn connected(&self) -> BTreeSet<Principal> {
        let peers = self.shared.peers();
        let replicas = peers.replicas.keys().map(|id| Principal::Replica(*id));
        replicas.chain(peers.clients.keys().map(|id| Principal::Client(*id))).collect()
    }

    /// Returns the round trip to each replica that is connected, in nanoseconds.
    #[must_use]
    pub fn round_trips(&self) -> Vec<(ReplicaId, u64)> {
        let nanos = |to: &Connection| u64::try_from(to.traffic().round_trip.as_nanos());
        let peers = self.shared.peers();
        peers.replicas.iter().map(|(id, to)| (*id, nanos(to).unwrap_or(u64::MAX))).collect()
    }

    /// Whether the connection to this replica carries this kind of message, or there is none.
    #[must_use]
    pub fn carries(&self, id: ReplicaId, message: &Message) -> bool {
        self.shared.peers().replicas.get(&id).is_none_or(|to| to.carries(message))
    }

    /// Returns how long ago a part of a large message last arrived from each replica.
    pub fn bulk_ages(&self) -> Vec<(ReplicaId, Duration)> {
        let peers = self.shared.peers();
        peers.replicas.iter().filter_map(|(id, to)| Some((*id, to.bulk_at()?.elapsed()))).collect()
    }

    /// Whether a replica that was dialled has ever shown its pinned key. It may have refused this
    /// end after that: a new machine knows few clients before it has the state.
    #[must_use]
    pub fn has_reached(&self, replica: ReplicaId) -> bool {
        self.shared.peers().reached.contains(&replica)
    }

    /// Returns the whole days left of the certificate that each member has shown last, also if it
    /// has gone since. Revoked and replaced keys are left out, and all in a joint cluster.
    #[must_use]
    pub fn certificate_days(&self) -> BTreeMap<Principal, i64> {
        self.shared.members.days_left()
    }

    /// Returns the counters of messages and refusals.
    #[must_use]
    pub fn counters(&self) -> CounterReport {
        self.shared.counters.report()
    }

    /// Returns why the last attempt to dial each replica failed, or in what the cluster file of one
    /// that dialled differs, for replicas that are not connected.
    #[must_use]
    pub fn failures(&self) -> BTreeMap<ReplicaId, LinkFailure> {
        let mut failures = self.shared.peers().failures.clone();
        let lost = self.shared.members.out_of_reach().into_iter();
        failures.extend(lost.map(|(id, why)| (id, LinkError::Other(why).into())));
        failures
    }

    /// Returns the address at which a replica is dialled, if it is a member.
    #[must_use]
    pub fn address_of(&self, replica: ReplicaId) -> Option<SocketAddr> {
        self.shared.members.address(replica)
    }

    /// Returns the local address.
    ///
    /// # Errors
    /// If the system cannot determine it.
    pub fn local_address(&self) -> io::Result<SocketAddr> {
        self.shared.endpoints.own.local_addr()
    }

    /// Closes all connections and notifies the peers.
    pub async fn close(&self) {
        self.tasks.iter().for_each(AbortHandle::abort);
        self.shared.endpoints.close().await;
    }
}

impl Shared {
    /// Closes a new connection unless its ends share a wire version, the cluster and its settings.
    fn check_version(&self, quic: quinn::Connection) -> Result<quinn::Connection, LinkError> {
        let Some(reason) = self.protocols.mismatch(&quic) else { return Ok(quic) };
        // The end that dials notes its failures by itself.
        if let Some(leaf) = connection::leaf(&quic).filter(|_| quic.side().is_server())
            && let Ok(Principal::Replica(id)) = self.members.find(&leaf)
        {
            self.peers().failures.insert(id, reason.clone().into());
        }
        quic.close(Code::Mismatch.into(), reason.to_string().as_bytes());
        Err(reason)
    }

    fn peers(&self) -> MutexGuard<'_, Peers> {
        self.peers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Uses a connection for messages to its peer from now on. A replica's older connection is
    /// closed: the replica has restarted or lost it. Fails if a client has too many connections or
    /// its access was revoked, or if another machine has the replica's place.
    fn register(&self, connection: &Arc<Connection>) -> Result<(), Code> {
        self.members.see(connection.certificate());
        let mut peers = self.peers();
        match connection.peer {
            // It may have been replaced since the handshake.
            Principal::Replica(_) if !connection.is_admitted(&self.members) => Err(Code::Revoked),
            Principal::Replica(id) => {
                peers.failures.remove(&id);
                if self.asks_first {
                    let question = Message::AskMembers(self.members.generation());
                    connection.enqueue(&question.encode().into(), false);
                }
                if let Some(old) = peers.replicas.insert(id, connection.clone()) {
                    old.close(Code::Replaced, "replaced by a newer connection");
                }
                Ok(())
            }
            // The access may have been revoked since the handshake.
            Principal::Client(id) if self.members.is_revoked(id) => Err(Code::Revoked),
            Principal::Client(id) => {
                let connections = peers.clients.entry(id).or_default();
                if connections.len() >= CLIENT_CONNECTIONS_MAX {
                    return Err(Code::TooMany);
                }
                connections.push(connection.clone());
                connections.iter().for_each(|each| each.share_windows(connections.len()));
                Ok(())
            }
        }
    }

    /// Removes a connection. Returns true if it was the last one of its peer.
    fn unregister(&self, connection: &Arc<Connection>) -> bool {
        let mut peers = self.peers();
        match connection.peer {
            Principal::Replica(id) => {
                let current = peers.replicas.get(&id).is_some_and(|c| Arc::ptr_eq(c, connection));
                if current {
                    peers.replicas.remove(&id);
                }
                current
            }
            Principal::Client(id) => {
                let Some(connections) = peers.clients.get_mut(&id) else { return false };
                let before = connections.len();
                connections.retain(|other| !Arc::ptr_eq(other, connection));
                connections.iter().for_each(|each| each.share_windows(connections.len()));
                let (gone, last) = (connections.len() < before, connections.is_empty());
                if last {
                    peers.clients.remove(&id);
                }
                gone && last
            }
        }
    }

    fn note_failure(&self, target: ReplicaId, reason: &LinkFailure) {
        let old = self.peers().failures.insert(target, reason.clone());
        // The dialler keeps trying; log each reason only once.
        if old.is_none_or(|old| old != *reason) {
            warn!("no connection to replica {target}: {reason}");
        }
    }
}
