//! A cluster's directory on free ports, members of it, and a raw QUIC peer.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use bftfs_certs::{Authority, ClusterPlan, Period, Subject, cluster_path, init, leaf_paths};
use bftfs_config::cluster_file::{ClientMember, client_entry};
use bftfs_config::{ClusterFile, Identity};
use bftfs_net::{Event, Events, Links};
use bftfs_proto::message::{Answer, Basis, Message, Promise, Reply, Tag};
use bftfs_proto::types::{ClientId, Principal, ReplicaId};
use bytes::Bytes;
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};

use crate::timing::bound;

/// Timeout of every wait.
const PATIENCE: Duration = Duration::from_secs(10);

/// A period in the past.
pub(crate) const PERIOD: Period =
    Period { from: SystemTime::UNIX_EPOCH, to: SystemTime::UNIX_EPOCH };

/// A cluster's directory.
pub(crate) struct Dir(tempfile::TempDir);

impl Dir {
    pub(crate) fn new(replicas: u32) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let clients = vec!["alice".into(), "bob".into()];
        let port = bftfs_dev::free_ports(replicas).unwrap();
        init(&ClusterPlan { replicas, clients, port, ..ClusterPlan::development(dir.path()) })
            .unwrap();
        Self(dir)
    }

    pub(crate) fn path(&self) -> &Path {
        self.0.path()
    }

    pub(crate) fn file(&self) -> ClusterFile {
        ClusterFile::load(&cluster_path(self.path())).unwrap()
    }

    pub(crate) fn identity(&self, subject: &Subject) -> Identity {
        let (certificate, key) = files(self.path(), subject);
        Identity::load(&certificate, &key).unwrap()
    }

    /// A certificate of the cluster's CA whose key is not in the cluster file.
    pub(crate) fn leaf(&self, ca: &Authority, name: &str, period: Period) -> (PathBuf, PathBuf) {
        let subject = Subject::Client(name.into());
        ca.make_leaf(self.path(), "dev", &subject, period).unwrap();
        files(self.path(), &subject)
    }

    /// A certificate whose key is in the cluster file.
    pub(crate) fn pin_leaf(
        &self,
        ca: &Authority,
        name: &str,
        period: Period,
    ) -> (PathBuf, PathBuf) {
        let subject = Subject::Client(name.into());
        let key = ca.make_leaf(self.path(), "dev", &subject, period).unwrap();
        let path = cluster_path(self.path());
        let entry =
            client_entry(ClientId(77), &ClientMember { name: name.into(), key, admin: false });
        std::fs::write(&path, std::fs::read_to_string(&path).unwrap() + &entry).unwrap();
        files(self.path(), &subject)
    }
}

/// Returns the paths of the certificate and key of `subject`.
pub(crate) fn files(dir: &Path, subject: &Subject) -> (PathBuf, PathBuf) {
    leaf_paths(dir, subject)
}

/// A member with its links.
pub(crate) struct Node {
    pub(crate) links: Links,
    pub(crate) events: Events,
}

impl Node {
    pub(crate) fn replica(dir: &Dir, id: u32) -> Self {
        Self::replica_of(dir, &dir.file(), id)
    }

    pub(crate) fn replica_of(dir: &Dir, file: &ClusterFile, id: u32) -> Self {
        let identity = dir.identity(&Subject::Replica(ReplicaId(id)));
        let (links, events) = Links::serve(file, &identity, ReplicaId(id)).unwrap();
        Self { links, events }
    }

    pub(crate) fn client(dir: &Dir, name: &str) -> Self {
        Self::client_of(dir, &dir.file(), name)
    }

    pub(crate) fn client_of(dir: &Dir, file: &ClusterFile, name: &str) -> Self {
        let identity = dir.identity(&Subject::Client(name.into()));
        let (links, _, events) = Links::client(file, &identity).unwrap();
        Self { links, events }
    }

    /// Waits until exactly these members have connected, in any order.
    pub(crate) async fn connected(&mut self, peers: &[Principal]) {
        let mut expected = peers.to_vec();
        while !expected.is_empty() {
            let Event::Connected(peer) = next(self).await else { panic!("not connected") };
            let index = expected.iter().position(|other| *other == peer);
            expected.remove(index.unwrap_or_else(|| panic!("{peer} was not expected")));
        }
    }
}

pub(crate) async fn next(node: &mut Node) -> Event {
    tokio::time::timeout(bound(PATIENCE), node.events.recv()).await.expect("an event in time")
}

/// Returns the next message and skips other events.
pub(crate) async fn next_message(node: &mut Node) -> (Principal, Message) {
    loop {
        if let Event::Message(from, message) = next(node).await {
            return (from, message.into_inner());
        }
    }
}

/// Waits until `holds` returns true.
pub(crate) async fn until(holds: impl Fn() -> bool) {
    let wait = async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(bound(PATIENCE), wait).await.expect("it holds in time");
}

pub(crate) fn reply(tag: Tag) -> Message {
    reply_of(tag, Bytes::from_static(b"a result"))
}

pub(crate) fn reply_of(tag: Tag, result: Bytes) -> Message {
    let answer = Answer::Result(result.into());
    Message::Reply(Reply {
        basis: Basis::DECIDED,
        tag,
        digest: answer.digest(&bftfs_proto::Digest::ZERO),
        answer: Some(answer),
        size: 0,
        promise: Promise::default(),
    })
}

fn roots(dir: &Dir) -> RootCertStore {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(dir.path().join("ca.crt")).unwrap()).unwrap();
    roots
}

fn provider() -> Arc<rustls::crypto::CryptoProvider> {
    Arc::new(bftfs_net::tls::provider())
}

/// Dials replica `id` with any certificate, and waits until it opens a stream or closes the
/// connection.
pub(crate) async fn dial(
    dir: &Dir,
    files: &(PathBuf, PathBuf),
    id: u32,
) -> Result<(quinn::Endpoint, quinn::Connection), String> {
    dial_offering(dir, files, id, &[&format!("bftfs/8 {}", dir.file().id)]).await
}

/// The same with these names in ALPN.
pub(crate) async fn dial_offering(
    dir: &Dir,
    (certificate, key): &(PathBuf, PathBuf),
    id: u32,
    names: &[&str],
) -> Result<(quinn::Endpoint, quinn::Connection), String> {
    let chain = vec![CertificateDer::from_pem_file(certificate).unwrap()];
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .with_root_certificates(roots(dir))
        .with_client_auth_cert(chain, PrivateKeyDer::from_pem_file(key).unwrap())
        .unwrap();
    config.alpn_protocols = names.iter().map(|name| name.as_bytes().to_vec()).collect();
    let crypto = QuicClientConfig::try_from(config).unwrap();
    let endpoint = quinn::Endpoint::client(SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
    let address = dir.file().replicas[id as usize].address;
    let config = quinn::ClientConfig::new(Arc::new(crypto));
    let connecting = endpoint.connect_with(config, address, &format!("replica-{id}.bftfs"));
    let connection = connecting.unwrap().await.map_err(|error| error.to_string())?;
    connection.accept_uni().await.map_err(|error| error.to_string())?;
    Ok((endpoint, connection))
}

/// Completes handshakes at the address of replica 0, with only this name in ALPN.
pub(crate) fn accept_only(dir: &Dir, name: &str) -> tokio::task::JoinSet<()> {
    let (certificate, key) = files(dir.path(), &Subject::Replica(ReplicaId(0)));
    let chain = vec![CertificateDer::from_pem_file(certificate).unwrap()];
    let mut config = rustls::ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(chain, PrivateKeyDer::from_pem_file(key).unwrap())
        .unwrap();
    config.alpn_protocols = vec![name.into()];
    let crypto = Arc::new(QuicServerConfig::try_from(config).unwrap());
    let config = quinn::ServerConfig::with_crypto(crypto);
    let endpoint = quinn::Endpoint::server(config, dir.file().replicas[0].address).unwrap();
    let mut task = tokio::task::JoinSet::new();
    task.spawn(async move {
        while let Some(incoming) = endpoint.accept().await {
            if let Ok(connection) = incoming.await
                && let Ok(mut control) = connection.open_uni().await
                && control.write_all(&[0]).await.is_ok()
            {
                connection.closed().await;
            }
        }
    });
    task
}

/// Starts `count` handshakes with replica `id` from one address and completes none: the replica's
/// answers are lost, except for those that validate the address.
pub(crate) async fn loiter(dir: &Dir, id: u32, count: u32) -> tokio::task::JoinSet<()> {
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .with_root_certificates(roots(dir))
        .with_no_client_auth();
    config.alpn_protocols = vec![b"bftfs/8".to_vec()];
    let config = quinn::ClientConfig::new(Arc::new(QuicClientConfig::try_from(config).unwrap()));
    let address = dir.file().replicas[id as usize].address;
    let mut strangers = tokio::task::JoinSet::new();
    for _ in 0..count {
        let socket = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let there = socket.local_addr().unwrap();
        strangers.spawn(lose_handshakes(socket, address));
        let endpoint = quinn::Endpoint::client(SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
        let config = config.clone();
        strangers.spawn(async move {
            let _ = endpoint.connect_with(config, there, "replica").unwrap().await;
        });
    }
    strangers
}

/// Forwards packets to `target`, and back only Retry packets.
async fn lose_handshakes(socket: tokio::net::UdpSocket, target: SocketAddr) {
    let (mut packet, mut stranger) = (vec![0; 1 << 16], None);
    while let Ok((length, from)) = socket.recv_from(&mut packet).await {
        // A long header of type Retry (RFC 9000 section 17.2.5).
        let asks = packet[0] & 0xf0 == 0xf0;
        let to = if from == target { stranger.filter(|_| asks) } else { Some(target) };
        if from != target {
            stranger = Some(from);
        }
        if let Some(to) = to {
            let _ = socket.send_to(&packet[..length], to).await;
        }
    }
}

/// A UDP proxy that can drop existing connections.
pub(crate) struct Proxy {
    /// Where it listens.
    pub(crate) address: SocketAddr,
    losing: Arc<AtomicBool>,
    task: tokio::task::JoinHandle<()>,
}

impl Proxy {
    /// Forwards the packets of one peer to `target` and back.
    pub(crate) async fn start(target: SocketAddr) -> Self {
        let here = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let there = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
        there.connect(target).await.unwrap();
        let address = here.local_addr().unwrap();
        let losing = Arc::new(AtomicBool::new(false));
        let lost = losing.clone();
        let task = tokio::spawn(async move {
            let (mut out, mut back) = (vec![0; 1 << 16], vec![0; 1 << 16]);
            let (mut known, mut peer) = (BTreeSet::new(), None);
            loop {
                tokio::select! {
                    Ok((length, from)) = here.recv_from(&mut out) => {
                        peer = Some(from);
                        if passes(&out[..length], &mut known, &lost) {
                            let _ = there.send(&out[..length]).await;
                        }
                    }
                    Ok(length) = there.recv(&mut back) => {
                        if passes(&back[..length], &mut known, &lost) {
                            let _ = here.send_to(&back[..length], peer.unwrap()).await;
                        }
                    }
                }
            }
        });
        Self { address, losing, task }
    }

    /// Drops all packets of the existing connections from now on.
    pub(crate) fn lose_what_is_connected(&self) {
        self.losing.store(true, Ordering::Relaxed);
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Packets of an established connection have a short header with its id (RFC 9000 section 17.3).
fn passes(packet: &[u8], known: &mut BTreeSet<Vec<u8>>, losing: &AtomicBool) -> bool {
    let stands = packet.first().is_some_and(|first| first & 0x80 == 0);
    let Some(id) = packet.get(1..9).filter(|_| stands) else { return true };
    if losing.load(Ordering::Relaxed) {
        return !known.contains(id);
    }
    known.insert(id.to_vec());
    true
}
