//! Dials replicas: one task per replica, which never gives up.
//!
//! A restarted peer is noticed by its stateless resets, or else by its silence. No test covers the
//! resets alone.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use bftfs_config::identity::{Certificate, RENEWAL_DAYS, Validity};
use bftfs_config::reread::Reread;
use bftfs_proto::types::{Principal, ReplicaId};
use quinn::ConnectionError;
use tokio::time::{sleep, timeout};

use super::closed::{explain, is_revoked};
use super::connection::{self, Connection};
use super::route::Route;
use super::{Code, Event, Shared, silence, strangers};
use crate::clock::nanos;
use crate::failure::{LinkError, LinkFailure};

/// The pause after the first failure; it doubles up to [`PAUSE_MAX`].
const PAUSE: Duration = Duration::from_millis(50);
/// The longest pause.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// After a connection that lasted this long, the pause is short again.
const LASTING: Duration = Duration::from_secs(2);
/// Timeout of an attempt.
const ATTEMPT: Duration = Duration::from_secs(2);
/// A peer that acknowledges nothing for two such pauses may have restarted. Each has at least two
/// round trips.
const SILENCE: Duration = Duration::from_millis(125);
/// Timeout of an attempt to replace such a connection. At least 16 round trips.
const REPLACEMENT_ATTEMPT: Duration = Duration::from_millis(500);
/// A replica that was reached by its name is dialled at its agreed address this often. Whoever
/// controls the name may have put a slow relay in between.
const DETOUR: Duration = Duration::from_secs(30);
/// How often the own certificate is read while one expires soon, and otherwise.
const RENEWAL_CHECKS: [Duration; 2] = [Duration::from_secs(2), Duration::from_secs(3600)];
/// How often a replica knocks, since a datagram may be lost.
const KNOCKS: usize = 3;
/// Why there is no link to a replica that came while this node slept.
const UNKNOWN: &str = "its key is not in the cluster file, and nobody has shown yet how it came";

/// Maintains a connection to `target` as long as the links exist.
pub(super) async fn keep_connected(
    shared: Arc<Shared>,
    target: ReplicaId,
    (config, showing): (quinn::ClientConfig, quinn::ClientConfig),
    mut route: Route,
) {
    let dialler = Dialler { shared: shared.clone(), target, config, showing };
    let (mut pause, mut count) = (PAUSE, shared.members.count().subscribe());
    while !shared.events.is_closed() {
        // It may be added later, or again.
        let _ = count.wait_for(|count| (target.0 as usize) < *count).await;
        let Some(address) = shared.members.address(target) else { continue };
        let expected = shared.peers().expected.get(&target).copied();
        let (address, started) = (route.next(address, expected), Instant::now());
        let mut refusing_key = None;
        // What another machine at its name says is no reason why the replica fails.
        let mut is_about_it = !route.is_detour();
        let failure = |error| LinkFailure { address: Some(address), error, name_trouble: None };
        let reason = match dialler.dial(address, ATTEMPT).await {
            Ok(connection) if connection.is_known() => {
                shared.peers().reached.insert(target);
                is_about_it = true;
                let key = connection.replica_key;
                let end = dialler.run(connection, &mut route).await;
                // Only its key speaks for a replica: anybody on the way can end a handshake.
                refusing_key = key.filter(|_| is_revoked(&end));
                failure(explain(&end))
            }
            Ok(connection) => {
                let unknown = failure(LinkError::Other(UNKNOWN.into()));
                if is_about_it {
                    shared.note_failure(target, &unknown);
                }
                strangers::meet(&shared, &connection, target).await;
                if connection.is_admitted(&shared.members) {
                    continue;
                }
                route.fail();
                unknown
            }
            Err(reason) => {
                route.fail();
                LinkFailure { name_trouble: route.name_trouble(), ..failure(reason) }
            }
        };
        if is_about_it {
            shared.note_failure(target, &reason);
        }
        // Keep trying: access may be granted again, and a replica that has just started does not
        // know all clients yet.
        if refusing_key.is_some() {
            let peer = Principal::Replica(target);
            shared.events.send_with_key(peer, refusing_key, 0, Event::Refused(peer)).await;
        }
        if started.elapsed() >= LASTING + ATTEMPT {
            pause = PAUSE;
        }
        sleep(jittered(pause)).await;
        pause = (pause * 2).min(PAUSE_MAX);
    }
}

/// Tells the replicas that dial this one that it has started, so that their own ports stop resting.
/// Later knocks would keep a stale entry alive in the NAT of a replica that is dialling.
pub(super) async fn knock(shared: Arc<Shared>, me: ReplicaId) {
    for _ in 0..KNOCKS {
        let count = *shared.members.count().borrow();
        for id in (0..).take(count).map(ReplicaId).filter(|id| *id > me) {
            let is_missing = !shared.peers().replicas.contains_key(&id);
            if let Some(address) = shared.members.address(id).filter(|_| is_missing) {
                shared.endpoints.socket.knock(address).await;
            }
        }
        sleep(PAUSE_MAX).await;
    }
}

/// The replica to dial and the configuration for it.
struct Dialler {
    shared: Arc<Shared>,
    target: ReplicaId,
    config: quinn::ClientConfig,
    /// For a handshake that only shows the certificates.
    showing: quinn::ClientConfig,
}

impl Dialler {
    async fn handshake(
        &self,
        config: &quinn::ClientConfig,
        address: SocketAddr,
        patience: Duration,
    ) -> Result<quinn::Connection, LinkError> {
        self.shared.endpoints.connect(config.clone(), (address, self.target), patience).await
    }

    async fn dial(
        &self,
        address: SocketAddr,
        patience: Duration,
    ) -> Result<Arc<Connection>, LinkError> {
        let quic = self.handshake(&self.config, address, patience).await?;
        let quic = self.shared.check_version(quic)?;
        Ok(Connection::new(&self.shared, quic, Principal::Replica(self.target)))
    }

    /// Runs a connection, and its replacements, until one is closed. Returns the reason.
    async fn run(&self, mut connection: Arc<Connection>, route: &mut Route) -> ConnectionError {
        loop {
            let replacement = {
                let mut life = std::pin::pin!(connection::run(&self.shared, &connection, true));
                let replacement = tokio::select! {
                    reason = &mut life => return reason,
                    replacement = self.replacement(&connection, route) => replacement,
                    never = self.show_renewals(&connection) => never,
                };
                connection.close(Code::Replaced, "replaced by a newer connection");
                // The old connection must report `Disconnected` before the new one reports
                // `Connected`.
                life.await;
                replacement
            };
            connection = replacement;
        }
    }

    /// Certificates travel only in handshakes, and a replica warns of the last that it saw. So one
    /// more is made whenever the days left change: daily, and after a renewal. It makes no link and
    /// leaves `link` alone.
    async fn show_renewals(&self, link: &Connection) -> Arc<Connection> {
        let Some((path, first)) = &self.shared.certificate else {
            return std::future::pending().await;
        };
        let is_replica = matches!(self.shared.me, Principal::Replica(_));
        let dates = |peer: Option<Certificate>| Some(peer.filter(|_| is_replica)?.validity);
        let days =
            |both: [Option<Validity>; 2]| both.map(|it| Some(it?.days_left(SystemTime::now())));
        let (mut own, mut peer) = (Some(first.validity), dates(link.certificate()));
        let mut before = days([own, peer]);
        loop {
            // Two days early, so that one that was renewed in time causes no warning.
            let is_due = before.iter().flatten().any(|days| *days < RENEWAL_DAYS + 2);
            sleep(RENEWAL_CHECKS[usize::from(!is_due)]).await;
            own = validity(path.clone()).await.or(own);
            if days([own, peer]) != before
                && let Ok(quic) = self.handshake(&self.showing, link.address(), ATTEMPT).await
            {
                self.shared.members.see(connection::certificate(&quic));
                peer = dates(connection::certificate(&quic));
                // The replica closes it when it has seen the certificate.
                let _seen = timeout(ATTEMPT, quic.closed()).await;
            }
            before = days([own, peer]);
        }
    }

    /// A connection at the agreed address, if the replica answers there.
    async fn direct(&self, route: &mut Route) -> Option<Arc<Connection>> {
        let agreed = self.shared.members.address(self.target)?;
        let new = self.dial(agreed, ATTEMPT).await.ok()?;
        if !new.is_known() {
            new.close(Code::Replaced, "this replica is not known");
            return None;
        }
        route.succeed_directly();
        Some(new)
    }

    /// Waits until the peer no longer answers on `old` and returns a new connection to it. A
    /// restarted peer answers packets of the old connection with a stateless reset, but QUIC probes
    /// a silent peer less and less often: after a second, only once per second.
    async fn replacement(&self, old: &Connection, route: &mut Route) -> Arc<Connection> {
        let mut before = old.traffic();
        let mut detour = route.is_detour().then(Instant::now);
        loop {
            if !silence::lasts(old, &before, SILENCE, 2).await {
                before = old.traffic();
                if detour.is_some_and(|since| since.elapsed() >= DETOUR) {
                    detour = Some(Instant::now());
                    if let Some(direct) = self.direct(route).await {
                        return direct;
                    }
                }
                continue;
            }
            let Some(address) = self.shared.members.address(self.target) else { continue };
            let patience = REPLACEMENT_ATTEMPT.max(16 * before.round_trip);
            let new = self.dial(route.next(address, None), patience).await;
            if !new.as_ref().is_ok_and(|new| new.is_known()) {
                route.fail();
            }
            let Ok(new) = new else { continue };
            if new.is_known() && old.traffic().is_unanswered_since(&before) {
                return new;
            }
            new.close(Code::Replaced, "the older connection answers after all");
        }
    }
}

/// Reads the dates in a file while the network's thread goes on.
async fn validity(path: PathBuf) -> Option<Validity> {
    static READS: Reread<Option<Validity>> = Reread::new();
    let read = |path: &Path| Some(Certificate::load(path).ok()?.validity);
    tokio::task::spawn_blocking(move || READS.get(&path, read)?).await.ok()?
}

/// Returns half to all of `pause`, so that not all peers dial at the same time.
fn jittered(pause: Duration) -> Duration {
    let half = nanos(pause) / 2;
    let random = getrandom::u64().unwrap_or_default();
    Duration::from_nanos(half + random % (half + 1))
}
