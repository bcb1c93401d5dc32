//! The UDP sockets and the parameters of QUIC.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bftfs_config::cluster_file::ClusterFile;
use bftfs_config::hosts::Hosts;
use bftfs_config::identity::Identity;
use bftfs_proto::types::{Principal, ReplicaId};
use quinn::{EndpointConfig, MtuDiscoveryConfig, TransportConfig, VarInt};
use rustix::net::sockopt;
use tokio::time::timeout;
use tracing::warn;

use super::closed::{explain, unsent};
use super::ports::{Port, Ports};
use super::socket::{Notes, Socket};
use super::{Code, LinksError};
use crate::failure::LinkError;
use crate::tls::{Trust, replica_name};

/// Interval of keep-alive packets on an idle connection.
const KEEP_ALIVE: Duration = Duration::from_secs(2);
/// A connection on which nothing arrives for this long is closed.
const IDLE_MS: u32 = 10_000;
/// How long a shutdown waits until the peers have acknowledged it.
const CLOSE_WAIT: Duration = Duration::from_millis(500);
/// The assumed round trip until it is measured: a lost first packet is retransmitted soon.
const INITIAL_RTT: Duration = Duration::from_millis(20);
/// Streams that a peer may open: one per class.
const STREAMS: u32 = 2;
/// Flow control window of one stream.
const STREAM_WINDOW_BYTES: u32 = 8 << 20;
/// Flow control window of a connection. The connections of one client share it.
pub(super) const RECEIVE_WINDOW_BYTES: u32 = STREAMS * STREAM_WINDOW_BYTES;
/// Unacknowledged bytes that we send to a peer. The connections of one client share them.
pub(super) const SEND_WINDOW_BYTES: u32 = 16 << 20;
/// Size of a datagram on loopback. With GSO, larger ones are lost silently.
const LOOPBACK_DATAGRAM_BYTES: u16 = 6000;
/// Size of a connection id.
const CONNECTION_ID_BYTES: usize = 8;
/// Size of the kernel's socket buffers: one burst of bulk from every replica.
const SOCKET_BYTES: usize = 4 << 20;

/// The sockets of a member.
#[derive(Debug)]
pub(super) struct Endpoints {
    /// A replica listens here.
    pub(super) own: quinn::Endpoint,
    /// The socket of `own`, and its address.
    pub(super) socket: Arc<Socket>,
    address: SocketAddr,
    fresh: Arc<Fresh>,
    notes: Arc<Notes>,
    config: EndpointConfig,
}

/// The endpoints that have one connection each, by their addresses.
#[derive(Debug, Default)]
struct Fresh(Mutex<BTreeMap<SocketAddr, quinn::Endpoint>>);

impl Fresh {
    fn all(&self) -> MutexGuard<'_, BTreeMap<SocketAddr, quinn::Endpoint>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Endpoints {
    /// Opens the socket of `me`. A replica binds `listen` or its address, a client any port.
    pub(super) fn open(
        file: &ClusterFile,
        identity: &Identity,
        (me, listen): (Principal, Option<SocketAddr>),
        trust: &Trust,
    ) -> Result<Self, LinksError> {
        let (socket, server) = match me {
            Principal::Replica(id) => {
                let crypto = Arc::new(trust.acceptor(identity, id)?);
                let mut config = quinn::ServerConfig::with_crypto(crypto);
                config.transport_config(Arc::new(transport(file)));
                let own = || bind_own(file.replicas[id.0 as usize].address);
                (listen.map_or_else(own, bind)?, Some(config))
            }
            Principal::Client(_) => {
                let has_ipv4 = file.replicas.iter().any(|replica| replica.address.is_ipv4());
                (bind(any_address(has_ipv4, 0))?, None)
            }
        };
        if let Some(bytes) = enlarge_buffers(&socket) {
            warn!(
                "the kernel allows a UDP buffer of only {bytes} bytes, so large transfers lose \
                 packets and are slow: run `sysctl net.core.rmem_max={SOCKET_BYTES} \
                 net.core.wmem_max={SOCKET_BYTES}`, and start again"
            );
        }
        let mut config = EndpointConfig::new(Arc::new(ResetKey(identity.reset_key())));
        config.cid_generator(|| Box::new(ConnectionIds));
        if is_loopback(file) {
            // Never fails: the size is within what QUIC allows.
            let _ = config.max_udp_payload_size(LOOPBACK_DATAGRAM_BYTES);
        }
        let address = socket.local_addr().unwrap_or_else(|_| any_address(true, 0));
        let replica = if let Principal::Replica(id) = me { Some(id) } else { None };
        let notes = Arc::new(Notes::new(Ports::new(replica)));
        let (own, socket) = endpoint(&config, server, socket, &notes)
            .map_err(|error| LinksError::Bind { address, error })?;
        Ok(Self { own, socket, address, fresh: Arc::default(), notes, config })
    }

    /// Makes a handshake from the port whose turn it is.
    pub(super) async fn connect(
        &self,
        config: quinn::ClientConfig,
        (to, id): (SocketAddr, ReplicaId),
        patience: Duration,
    ) -> Result<quinn::Connection, LinkError> {
        let (port, name) = (self.notes.ports().begin(to, Instant::now()), &replica_name(id));
        let connecting = if port == Port::Own && to.is_ipv4() == self.address.is_ipv4() {
            self.own.connect_with(config, to, name).map_err(io::Error::other)
        } else {
            self.connect_afresh(config, to, name)
        };
        let Ok(answer) = timeout(patience, connecting.map_err(|error| unsent(&error))?).await
        else {
            let refusal = self.notes.ports().miss((to, id), port, Instant::now());
            return Err(refusal.map_or(LinkError::Unanswered, |errno| unsent(&errno.into())));
        };
        self.notes.ports().answer(to, port, Instant::now());
        answer.map_err(|error| explain(&error))
    }

    /// Dials from a new socket, which is closed with its connection.
    fn connect_afresh(
        &self,
        config: quinn::ClientConfig,
        to: SocketAddr,
        name: &str,
    ) -> io::Result<quinn::Connecting> {
        // Peers and firewalls know a replica by its IP address.
        let mut from = Some(self.address)
            .filter(|own| own.is_ipv4() == to.is_ipv4())
            .unwrap_or_else(|| any_address(to.is_ipv4(), 0));
        from.set_port(0);
        let socket = UdpSocket::bind(from)?;
        enlarge_buffers(&socket);
        let (endpoint, _) = endpoint(&self.config, None, socket, &self.notes)?;
        let (from, fresh) = (endpoint.local_addr()?, self.fresh.clone());
        let connecting = endpoint.connect_with(config, to, name).map_err(io::Error::other)?;
        fresh.all().insert(from, endpoint.clone());
        tokio::spawn(async move {
            endpoint.wait_idle().await;
            fresh.all().remove(&from);
        });
        Ok(connecting)
    }

    /// Closes all connections and notifies the peers.
    pub(super) async fn close(&self) {
        let all: Vec<_> = self.fresh.all().values().chain([&self.own]).cloned().collect();
        all.iter().for_each(|each| each.close(Code::Shutdown.into(), b"shutting down"));
        for each in all {
            // A peer that does not answer will notice by its idle timeout.
            let _ = timeout(CLOSE_WAIT, each.wait_idle()).await;
        }
    }
}

/// Where a replica with a host name listens: on all interfaces, since its address may change.
pub(super) fn for_name(file: &ClusterFile, hosts: &Hosts, me: Principal) -> Option<SocketAddr> {
    let Principal::Replica(id) = me else { return None };
    let address = file.replicas[id.0 as usize].address;
    let may_change = hosts.contains_key(&id) && !address.ip().is_loopback();
    may_change.then(|| any_address(address.is_ipv4(), address.port()))
}

fn bind(address: SocketAddr) -> Result<UdpSocket, LinksError> {
    UdpSocket::bind(address).map_err(|error| match error.kind() {
        io::ErrorKind::AddrInUse => LinksError::InUse { address },
        _ => LinksError::Bind { address, error },
    })
}

/// Binds the address that others dial. Behind NAT no interface has it; then the port is bound on
/// all of them.
fn bind_own(address: SocketAddr) -> Result<UdpSocket, LinksError> {
    match bind(address) {
        Err(LinksError::Bind { error, .. }) if error.kind() == io::ErrorKind::AddrNotAvailable => {
            let any = any_address(address.is_ipv4(), address.port());
            warn!(
                "no interface has the address {}, so this replica listens on {any}. That is right \
                 behind NAT, where `--listen {any}` ends this warning",
                address.ip()
            );
            bind(any)
        }
        bound => bound,
    }
}

fn endpoint(
    config: &EndpointConfig,
    server: Option<quinn::ServerConfig>,
    socket: UdpSocket,
    notes: &Arc<Notes>,
) -> io::Result<(quinn::Endpoint, Arc<Socket>)> {
    let (socket, runtime) = (Socket::new(socket, notes.clone())?, Arc::new(quinn::TokioRuntime));
    let made =
        quinn::Endpoint::new_with_abstract_socket(config.clone(), server, socket.clone(), runtime);
    Ok((made?, socket))
}

/// Returns the configuration for dialling `target`.
pub(super) fn dialer(
    file: &ClusterFile,
    identity: &Identity,
    target: ReplicaId,
    trust: &Trust,
    only_shows: bool,
) -> Result<quinn::ClientConfig, LinksError> {
    let mut config =
        quinn::ClientConfig::new(Arc::new(trust.dialer(identity, target, only_shows)?));
    config.transport_config(Arc::new(transport(file)));
    Ok(config)
}

fn transport(file: &ClusterFile) -> TransportConfig {
    let mut transport = TransportConfig::default();
    transport
        .max_concurrent_uni_streams(STREAMS.into())
        .max_concurrent_bidi_streams(0_u32.into())
        .datagram_receive_buffer_size(None)
        .stream_receive_window(STREAM_WINDOW_BYTES.into())
        .receive_window(RECEIVE_WINDOW_BYTES.into())
        .send_window(SEND_WINDOW_BYTES.into())
        .keep_alive_interval(Some(KEEP_ALIVE))
        .max_idle_timeout(Some(VarInt::from_u32(IDLE_MS).into()))
        .initial_rtt(INITIAL_RTT);
    if is_loopback(file) {
        let mut discovery = MtuDiscoveryConfig::default();
        discovery.upper_bound(LOOPBACK_DATAGRAM_BYTES);
        transport.mtu_discovery_config(Some(discovery));
    }
    transport
}

fn is_loopback(file: &ClusterFile) -> bool {
    file.replicas.iter().all(|replica| replica.address.ip().is_loopback())
}

fn any_address(is_ipv4: bool, port: u16) -> SocketAddr {
    if is_ipv4 {
        (Ipv4Addr::UNSPECIFIED, port).into()
    } else {
        (Ipv6Addr::UNSPECIFIED, port).into()
    }
}

/// Exceeding the system's limit needs privileges. With smaller buffers, a burst may lose packets,
/// which QUIC retransmits. Returns the size of the receive buffer if it is too small.
fn enlarge_buffers(socket: &UdpSocket) -> Option<usize> {
    if sockopt::set_socket_recv_buffer_size_force(socket, SOCKET_BYTES).is_err() {
        let _ = sockopt::set_socket_recv_buffer_size(socket, SOCKET_BYTES);
    }
    let _ = sockopt::set_socket_send_buffer_size(socket, SOCKET_BYTES);
    // Linux reports twice the size that was set (socket(7)).
    let bytes = sockopt::socket_recv_buffer_size(socket).ok()? / 2;
    (bytes < SOCKET_BYTES).then_some(bytes)
}

/// Random connection ids. Quinn's default ids are bound to the process: after a restart, packets
/// for the previous process would be taken for noise and not be answered.
struct ConnectionIds;

impl quinn::ConnectionIdGenerator for ConnectionIds {
    fn generate_cid(&mut self) -> quinn::ConnectionId {
        let mut bytes = [0; CONNECTION_ID_BYTES];
        getrandom::fill(&mut bytes).expect("the system gives random numbers");
        quinn::ConnectionId::new(&bytes)
    }

    fn cid_len(&self) -> usize {
        CONNECTION_ID_BYTES
    }

    fn cid_lifetime(&self) -> Option<Duration> {
        None
    }
}

/// The key of stateless resets (RFC 9000 section 10.3). With it, a restarted replica notifies peers
/// that still use a connection to the previous process and would otherwise wait for the idle
/// timeout.
struct ResetKey([u8; 32]);

impl quinn::crypto::HmacKey for ResetKey {
    fn sign(&self, data: &[u8], signature_out: &mut [u8]) {
        signature_out.copy_from_slice(blake3::keyed_hash(&self.0, data).as_bytes());
    }

    fn signature_len(&self) -> usize {
        blake3::OUT_LEN
    }

    fn verify(&self, data: &[u8], signature: &[u8]) -> Result<(), quinn::crypto::CryptoError> {
        let signature =
            blake3::Hash::from_slice(signature).map_err(|_| quinn::crypto::CryptoError)?;
        let equal = blake3::keyed_hash(&self.0, data) == signature;
        if equal { Ok(()) } else { Err(quinn::crypto::CryptoError) }
    }
}
