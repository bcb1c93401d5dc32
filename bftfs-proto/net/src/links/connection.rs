//! One authenticated connection: its streams, queues and MAC keys.

use std::collections::VecDeque;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bftfs_config::identity::{Certificate, public_key};
use bftfs_proto::auth::{MacKey, PublicKey, Reject};
use bftfs_proto::config::BULK_BYTES;
use bftfs_proto::frame::{Verified, open_shared};
use bftfs_proto::message::Message;
use bftfs_proto::types::Principal;
use bytes::Bytes;
use quinn::{ConnectionError, FrameStats, RecvStream};
use rustls::pki_types::CertificateDer;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tracing::{debug, info, warn};

use super::arrivals::Arrivals;
use super::closed::{WRONG_ID, explain, is_revoked};
use super::endpoint::{RECEIVE_WINDOW_BYTES, SEND_WINDOW_BYTES};
use super::mounts::{LastTopics, Topic};
use super::precedence::Precedence;
use super::{Code, Event, Shared, silence};
use crate::counters::kind;
use crate::frame::{Decoder, Encoded, Parcel, pack};
use crate::members::Members;
use crate::version;

/// Label for deriving MAC keys from the TLS secrets (RFC 8446 section 7.5).
const EXPORTER_LABEL: &[u8] = b"bftfs/1 link";
/// Bytes that may be queued for a replica in the control class.
const CONTROL_QUEUE_BYTES: usize = 8 << 20;
/// Bytes that may be queued for a replica in the bulk class: more than one session of a client may
/// have outstanding.
const REPLICA_BULK_BYTES: usize = 96 << 20;
/// A client that is over its limit and reads nothing for this long is disconnected.
const UNREAD: Duration = Duration::from_secs(2);
/// Bytes after which a write is made, even if more is queued.
const WRITE_BYTES: usize = 256 << 10;
/// Chunks of a stream that are read at once.
const READ_CHUNKS: usize = 32;

/// The classes of messages, each with its own stream. The value is the first byte of the stream.
#[derive(Clone, Copy, Debug)]
#[repr(u8)]
pub(super) enum Class {
    Control = 0,
    Bulk = 1,
}

/// The outgoing messages of one stream.
#[derive(Debug, Default)]
struct Queue {
    parcels: VecDeque<Parcel>,
    bytes: usize,
    /// When the write in progress began.
    writing: Option<Instant>,
    /// How many of the first parcels must not be dropped while later ones are sent.
    kept: usize,
}

impl Queue {
    fn pop(&mut self) -> Option<Parcel> {
        let parcel = self.parcels.pop_front()?;
        self.bytes -= parcel.len();
        self.kept = self.kept.saturating_sub(1);
        Some(parcel)
    }
}

/// One stream's queue, and a notification for its writer.
#[derive(Debug)]
struct Lane {
    queue: Mutex<Queue>,
    bytes_max: usize,
    wake: Notify,
}

impl Lane {
    fn new(bytes_max: usize) -> Self {
        Self { queue: Mutex::default(), bytes_max, wake: Notify::new() }
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues a parcel. Returns how many of the oldest parcels were dropped for it.
    fn push(&self, parcel: Parcel) -> u64 {
        let mut queue = self.queue();
        queue.bytes += parcel.len();
        queue.parcels.push_back(parcel);
        let mut dropped = 0;
        while queue.bytes > self.bytes_max && queue.pop().is_some() {
            dropped += 1;
        }
        self.wake.notify_one();
        dropped
    }

    /// Queues a parcel without which no later one may arrive.
    fn push_kept(&self, parcel: Parcel) -> u64 {
        let dropped = self.push(parcel);
        let mut queue = self.queue();
        queue.kept = queue.parcels.len();
        dropped
    }

    /// Whether the oldest parcel can be dropped while the connection goes on.
    fn may_shed(&self) -> bool {
        let queue = self.queue();
        queue.kept == 0 && queue.writing.is_none_or(|since| since.elapsed() <= UNREAD)
    }

    /// Waits for parcels and takes as many as fit in one write.
    async fn take(&self) -> Vec<Parcel> {
        // The previous write is complete.
        self.queue().writing = None;
        loop {
            let taken = self.take_now();
            if !taken.is_empty() {
                return taken;
            }
            self.wake.notified().await;
        }
    }

    fn take_now(&self) -> Vec<Parcel> {
        let mut queue = self.queue();
        let (mut taken, mut size) = (Vec::new(), 0);
        while size < WRITE_BYTES
            && let Some(parcel) = queue.pop()
        {
            size += parcel.len();
            taken.push(parcel);
        }
        queue.writing = (size > 0).then(Instant::now);
        taken
    }
}

/// The effect of queueing a message.
#[derive(Clone, Copy, Debug)]
pub(super) struct Queued {
    /// Size of the message as it is sent.
    pub(super) bytes: usize,
    /// Older messages that were dropped for it.
    pub(super) dropped: u64,
}

/// Statistics of a connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct Traffic {
    /// Frames sent that the peer must acknowledge, repetitions and probes included. Its last
    /// message is answered without any.
    sent: u64,
    /// Datagrams received.
    received: u64,
    pub(super) round_trip: Duration,
}

impl Traffic {
    /// Whether anything was sent since then and nothing was received.
    pub(super) fn is_unanswered_since(&self, before: &Self) -> bool {
        self.sent > before.sent && self.received == before.received
    }
}

/// A connection to an authenticated peer.
pub(super) struct Connection {
    pub(super) peer: Principal,
    quic: quinn::Connection,
    key_in: MacKey,
    pub(super) key_out: MacKey,
    /// Whether its key is that of the peer. Otherwise it only answers questions.
    is_known: bool,
    /// That key, if the peer is a known replica.
    pub(super) replica_key: Option<PublicKey>,
    /// A question that it has not answered.
    is_asked: AtomicBool,
    /// The last topics that the peer mentioned.
    last_topics: Mutex<LastTopics>,
    arrivals: Mutex<Arrivals>,
    control: Lane,
    bulk: Lane,
    precedence: Precedence,
    /// Told when a message is queued.
    speaks: Notify,
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "connection to {} at {}", self.peer, self.quic.remote_address())
    }
}

impl Connection {
    /// Derives the keys of a connection whose peer is authenticated as `peer`.
    pub(super) fn new(shared: &Shared, quic: quinn::Connection, peer: Principal) -> Arc<Self> {
        let mut secret = [0; 32];
        quic.export_keying_material(&mut secret, EXPORTER_LABEL, &shared.cluster.0)
            .expect("TLS exports 32 bytes");
        let (me, cluster) = (shared.me, &shared.cluster);
        let is_known = match peer {
            Principal::Replica(_) => is_from(&quic, &shared.members, peer),
            Principal::Client(_) => true,
        };
        let is_replica = is_known && matches!(peer, Principal::Replica(_));
        let replica_key = leaf(&quic).filter(|_| is_replica).and_then(|leaf| public_key(&leaf));
        let (control, bulk) = match peer {
            Principal::Replica(_) => (CONTROL_QUEUE_BYTES, REPLICA_BULK_BYTES),
            // The limit for a client covers all of its connections: see `mounts::shed`.
            Principal::Client(_) => (usize::MAX, usize::MAX),
        };
        Arc::new(Self {
            peer,
            key_in: MacKey::derive(&secret, cluster, peer, me),
            key_out: MacKey::derive(&secret, cluster, me, peer),
            is_known,
            replica_key,
            is_asked: AtomicBool::new(false),
            quic,
            last_topics: Mutex::default(),
            arrivals: Mutex::default(),
            control: Lane::new(control),
            bulk: Lane::new(bulk),
            precedence: Precedence::default(),
            speaks: Notify::new(),
        })
    }

    /// Whether its certificate still lets the peer in.
    pub(super) fn is_admitted(&self, members: &Members) -> bool {
        is_from(&self.quic, members, self.peer)
    }

    /// What the peer has shown in the handshake.
    pub(super) fn certificate(&self) -> Option<Certificate> {
        certificate(&self.quic)
    }

    pub(super) fn address(&self) -> std::net::SocketAddr {
        self.quic.remote_address()
    }

    /// Whether the key of the peer was known when it connected.
    pub(super) fn is_known(&self) -> bool {
        self.is_known
    }

    /// Asks a peer that is not known. It may answer once.
    pub(super) fn ask(&self, question: &Encoded) {
        self.is_asked.store(true, Ordering::Relaxed);
        self.enqueue(question, false);
    }

    /// Whether the peer can decode this message.
    pub(super) fn carries(&self, message: &Message) -> bool {
        version::carries(&self.quic, message)
    }

    fn may_say(&self, message: &Message) -> bool {
        let answers = matches!(message, Message::Members(_));
        self.is_known || answers && self.is_asked.swap(false, Ordering::Relaxed)
    }

    /// Queues an encoded message. With `follows`, it must not overtake large messages.
    pub(super) fn enqueue(&self, encoded: &Encoded, follows: bool) -> Queued {
        self.enqueue_parcel(Parcel::new(&self.key_out, encoded), follows)
    }

    /// Queues an encoded message on both streams, so that no later one arrives before it.
    pub(super) fn enqueue_twice(&self, encoded: &Encoded) -> Queued {
        let parcel = Parcel::new(&self.key_out, encoded);
        let dropped = self.lanes().map(|lane| lane.push_kept(parcel.clone())).iter().sum();
        self.speaks.notify_one();
        Queued { bytes: parcel.sent_bytes(), dropped }
    }

    /// Queues a parcel.
    pub(super) fn enqueue_parcel(&self, parcel: Parcel, follows: bool) -> Queued {
        let bulk = follows || parcel.message_bytes() > BULK_BYTES;
        let lane = if bulk { &self.bulk } else { &self.control };
        self.speaks.notify_one();
        Queued { bytes: parcel.sent_bytes(), dropped: lane.push(parcel) }
    }

    /// Waits until a message was queued since the last call.
    pub(super) async fn spoken(&self) {
        self.speaks.notified().await;
    }

    /// The last topics that the peer mentioned.
    pub(super) fn last_topics(&self) -> MutexGuard<'_, LastTopics> {
        self.last_topics.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// When a part of a large message last arrived.
    pub(super) fn bulk_at(&self) -> Option<Instant> {
        let mut arrivals = self.arrivals();
        let received = self.quic.stats().udp_rx;
        arrivals.look(Instant::now(), received.datagrams, received.bytes)
    }

    fn arrivals(&self) -> MutexGuard<'_, Arrivals> {
        self.arrivals.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lanes(&self) -> [&Lane; 2] {
        [&self.bulk, &self.control]
    }

    /// Returns the bytes that are queued.
    pub(super) fn waiting(&self) -> usize {
        self.lanes().map(|lane| lane.queue().bytes).iter().sum()
    }

    /// Frees space in the queue: drops the oldest message. If the peer does not read, or a proof of
    /// the members waits, closes the connection and drops all. Returns how many were dropped.
    pub(super) fn shed(&self) -> u64 {
        if self.lanes().into_iter().all(Lane::may_shed) {
            return u64::from(self.lanes().into_iter().any(|lane| lane.queue().pop().is_some()));
        }
        self.close(Code::Unread, "the answers on this connection are not read");
        let clear = |lane: &Lane| std::mem::take(&mut *lane.queue()).parcels.len() as u64;
        self.lanes().map(clear).iter().sum()
    }

    /// Sets the flow control windows to this connection's share, one of `connections`.
    pub(super) fn share_windows(&self, connections: usize) {
        let share = |bytes: u32| bytes / u32::try_from(connections.max(1)).unwrap_or(u32::MAX);
        self.quic.set_send_window(share(SEND_WINDOW_BYTES).into());
        self.quic.set_receive_window(share(RECEIVE_WINDOW_BYTES).into());
    }

    /// Returns the statistics of the connection.
    pub(super) fn traffic(&self) -> Traffic {
        let stats = self.quic.stats();
        let FrameStats { stream, ping, immediate_ack, .. } = stats.frame_tx;
        Traffic {
            sent: stream + ping + immediate_ack,
            received: stats.udp_rx.datagrams,
            round_trip: stats.path.rtt,
        }
    }

    pub(super) fn close(&self, code: Code, reason: &str) {
        self.quic.close(code.into(), reason.as_bytes());
    }

    /// Waits until the connection is closed.
    pub(super) async fn closed(&self) -> ConnectionError {
        self.quic.closed().await
    }

    /// Waits for the next stream of the peer.
    pub(super) async fn accept(&self) -> Result<RecvStream, ConnectionError> {
        self.quic.accept_uni().await
    }

    /// Sends the queued messages of one class until the connection is closed.
    pub(super) async fn send(self: Arc<Self>, class: Class) -> Result<(), quinn::WriteError> {
        let lane = match class {
            Class::Control => &self.control,
            Class::Bulk => &self.bulk,
        };
        let mut stream = self.quic.open_uni().await?;
        // Control has priority over bulk.
        let _ = stream.set_priority(-i32::from(class as u8));
        stream.write_all(&[class as u8]).await?;
        loop {
            let parcels = lane.take().await;
            let mut chunks = pack(&self.key_out, &parcels);
            if matches!(class, Class::Control) {
                self.precedence.first(stream.write_all_chunks(&mut chunks)).await?;
                continue;
            }
            let mut rest = &mut chunks[..];
            while !rest.is_empty() {
                if let Some(written) = self.precedence.second(stream.write_chunks(rest)).await {
                    rest = &mut rest[written?.chunks..];
                }
            }
        }
    }

    /// Reads one stream until it or the connection ends. A malformed frame costs the peer this
    /// connection, and nothing else.
    pub(super) async fn receive(self: Arc<Self>, shared: Arc<Shared>, mut stream: RecvStream) {
        let mut class = [0];
        let known = stream.read_exact(&mut class).await.is_ok();
        let result = if known && class[0] > Class::Bulk as u8 {
            Err(Reject::Malformed)
        } else {
            self.receive_frames(&shared, &mut stream, class[0] == Class::Bulk as u8).await
        };
        if let Err(reject) = result {
            // A stranger only claims its name.
            let sender = self.is_known.then_some(self.peer);
            shared.counters.bad_frame(sender, reject);
            if let Some(sender) = sender {
                warn!("{sender} sent a bad frame ({reject:?}): its connection is closed");
                let event = Event::BadFrame(sender);
                shared.events.send_with_key(sender, self.replica_key, 0, event).await;
            }
            // MAC keys depend on the ids, and a client takes its own from a file.
            let is_client = matches!(self.peer, Principal::Client(_));
            let advice = (is_client && reject == Reject::Mac)
                .then(|| format!(": this key is that of {}: {WRONG_ID}", self.peer));
            let advice = advice.unwrap_or_default();
            self.close(Code::Violation, &format!("bad frame: {reject:?}{advice}"));
        }
    }

    async fn receive_frames(
        &self,
        shared: &Shared,
        stream: &mut RecvStream,
        is_bulk: bool,
    ) -> Result<(), Reject> {
        let is_client = matches!(self.peer, Principal::Client(_));
        let mut decoder = Decoder::new(is_client);
        let mut chunks: [Bytes; READ_CHUNKS] = Default::default();
        while let Ok(Some(count)) = stream.read_chunks(&mut chunks).await {
            if is_bulk {
                self.arrivals().note(Instant::now());
            } else {
                self.arrivals().note_small(chunks[..count].iter().map(Bytes::len).sum());
            }
            for chunk in chunks[..count].iter_mut().map(std::mem::take) {
                let mut received = &chunk[..];
                while let Some(frame) = decoder.next(&mut received)? {
                    for message in open_shared(&self.key_in, self.peer, &frame)? {
                        let (message, bytes) = message?;
                        if self.may_say(&message) && !self.deliver(shared, message, bytes).await {
                            return Ok(());
                        }
                    }
                }
            }
        }
        Ok(())
    }

    /// Passes a message of this size on. Returns false if its receiver is gone.
    async fn deliver(&self, shared: &Shared, message: Verified<Message>, bytes: usize) -> bool {
        shared.counters.received(kind(&message), bytes);
        if let (Principal::Replica(from), Message::Members(steps)) = (self.peer, &*message) {
            shared.members.note_chain(from, steps);
        }
        if let Some(topic) = Topic::of(&message) {
            self.last_topics().note(topic, shared.turns.fetch_add(1, Ordering::Relaxed));
        }
        let event = Event::Message(self.peer, message);
        shared.events.send_with_key(self.peer, self.replica_key, bytes, event).await
    }
}

/// Whether the certificate of the other end lets this member in.
fn is_from(quic: &quinn::Connection, members: &Members, member: Principal) -> bool {
    leaf(quic).is_some_and(|leaf| members.is_of(&leaf, member))
}

/// Returns the certificate of the other end.
pub(super) fn leaf(quic: &quinn::Connection) -> Option<CertificateDer<'static>> {
    quic.peer_identity()?.downcast::<Vec<CertificateDer<'static>>>().ok()?.into_iter().next()
}

/// The same, parsed.
pub(super) fn certificate(quic: &quinn::Connection) -> Option<Certificate> {
    Certificate::parse(&leaf(quic)?)
}

/// Runs a connection until it is closed, and returns the reason.
///
/// The accepting end registers it at once. The dialler waits for the first byte: in TLS 1.3, its
/// certificate may still be refused after its own handshake is complete.
pub(super) async fn run(
    shared: &Arc<Shared>,
    connection: &Arc<Connection>,
    dialled: bool,
) -> ConnectionError {
    let mut registered = !dialled && register(shared, connection).await;
    let mut tasks = JoinSet::new();
    if registered || dialled {
        for class in [Class::Control, Class::Bulk] {
            let sending = connection.clone().send(class);
            tasks.spawn(async move {
                // `closed` below returns the reason.
                let _ = sending.await;
            });
        }
        tasks.spawn(silence::watch(shared.clone(), connection.clone()));
    }
    let reason = loop {
        tokio::select! {
            reason = connection.closed() => break reason,
            stream = connection.accept() => match stream {
                Ok(stream) => {
                    registered = registered || register(shared, connection).await;
                    tasks.spawn(connection.clone().receive(shared.clone(), stream));
                }
                Err(reason) => break reason,
            },
            Some(_) = tasks.join_next() => {}
        }
    };
    if registered && shared.unregister(connection) {
        info!("{} is disconnected: {}", connection.peer, explain(&reason));
        let event = Event::Disconnected(connection.peer);
        shared.events.send(connection.peer, 0, event).await;
    }
    // The dialler reports that by itself, and also what ends a handshake.
    if !dialled && is_revoked(&reason) {
        let (peer, key) = (connection.peer, connection.replica_key);
        shared.events.send_with_key(peer, key, 0, Event::Refused(peer)).await;
    }
    reason
}

async fn register(shared: &Shared, connection: &Arc<Connection>) -> bool {
    if let Err(code) = shared.register(connection) {
        let (counted, reason) = match (code, connection.peer) {
            (Code::Revoked, Principal::Client(_)) => {
                ("revoked", "the access of this client was revoked")
            }
            (Code::Revoked, Principal::Replica(_)) => {
                ("replaced", "this replica has another key now")
            }
            _ => ("too many connections", "too many connections of this client"),
        };
        shared.counters.reject(Some(connection.peer), counted);
        debug!("{} is refused: {reason}", connection.peer);
        connection.close(code, reason);
        return false;
    }
    info!("{} is connected from {}", connection.peer, connection.quic.remote_address());
    shared.events.send(connection.peer, 0, Event::Connected(connection.peer)).await;
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::OVERHEAD_BYTES;

    fn parcel(bytes: usize) -> Parcel {
        let encoded = Bytes::from(vec![0; bytes - OVERHEAD_BYTES]);
        Parcel { header: None, encoded, rest: Vec::new(), saved: 0 }
    }

    fn message(byte: u8) -> Parcel {
        Parcel { header: None, encoded: Bytes::from(vec![byte; 4]), rest: Vec::new(), saved: 0 }
    }

    #[test]
    fn a_full_queue_loses_its_oldest_and_stays_within_its_bytes() {
        let lane = Lane::new(2 * message(0).len());
        assert_eq!([lane.push(message(1)), lane.push(message(2))], [0, 0]);
        assert_eq!(lane.push(message(3)), 1);
        assert_eq!(lane.take_now(), [message(2), message(3)]);
        assert!(lane.take_now().is_empty());
        assert_eq!(
            lane.push(parcel(2 * message(0).len() + 1)),
            1,
            "what fits in no queue is dropped itself"
        );
        assert_eq!(lane.push(message(4)), 0);
        assert_eq!(lane.take_now(), [message(4)]);
    }

    #[test]
    fn a_write_has_a_limit_and_the_rest_waits() {
        let lane = Lane::new(usize::MAX);
        let half = parcel(WRITE_BYTES / 2);
        (0..5).for_each(|_| assert_eq!(lane.push(half.clone()), 0));
        assert_eq!([2, 2, 1, 0].map(|_| lane.take_now().len()), [2, 2, 1, 0]);
    }

    #[test]
    fn nothing_is_shed_until_a_proof_has_left() {
        let lane = Lane::new(usize::MAX);
        lane.push(message(1));
        assert!(lane.may_shed());
        lane.push_kept(message(2));
        lane.push(message(3));
        for may_shed in [false, true] {
            lane.queue().pop();
            assert_eq!(lane.may_shed(), may_shed);
        }
    }
}
