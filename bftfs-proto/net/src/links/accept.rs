//! Accepts connections. Unauthenticated peers get no further than a handshake, and only a limited
//! number of handshakes run at a time.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bftfs_config::identity::replica_named;
use bftfs_proto::types::Principal;
use quinn::Incoming;
use rustls::pki_types::CertificateDer;
use tokio::sync::oneshot;
use tracing::{debug, warn};

use super::closed::explain;
use super::connection::{self, Connection};
use super::{Code, Shared, strangers};
use crate::failure::LinkError;
use crate::members::Unknown;
use crate::version::{SHOWING, chosen_name};

/// Concurrent handshakes.
const HANDSHAKES_MAX: usize = 64;
/// Concurrent handshakes above which a peer must first prove that it owns its address.
const HANDSHAKES_TRUSTING: usize = 8;
/// Timeout of a handshake, equal to that of the dialler.
const HANDSHAKE: Duration = Duration::from_secs(2);
/// Refused handshakes are logged at most this often; all are counted.
const LOG_INTERVAL: Duration = Duration::from_secs(1);

/// Accepts connections until the endpoint is closed.
pub(super) async fn run(shared: Arc<Shared>) {
    let handshakes = Arc::new(Handshakes::default());
    while let Some(incoming) = shared.endpoints.own.accept().await {
        let address = incoming.remote_address();
        if handshakes.is_crowded() && !incoming.remote_address_validated() {
            // Cannot fail: an address that is not validated has not been sent a Retry yet.
            let _ = incoming.retry();
            continue;
        }
        let slot = handshakes.begin(address.ip());
        tokio::spawn(serve(shared.clone(), incoming, slot));
        debug!("a handshake with {address} begins");
    }
}

/// Completes a handshake and runs the connection until it is closed.
async fn serve(shared: Arc<Shared>, incoming: Incoming, mut slot: Slot) {
    let address = incoming.remote_address();
    let connected = tokio::select! {
        connected = handshake(incoming) => connected,
        _ = &mut slot.evicted => {
            shared.counters.reject(None, "too many handshakes");
            Err(LinkError::Other("too many handshakes with this address".into()))
        }
    };
    drop(slot);
    if let Some(quic) = connected.as_ref().ok().filter(|it| chosen_name(it) == SHOWING.as_bytes()) {
        shared.members.see(connection::certificate(quic));
        return quic.close(Code::Shutdown.into(), b"the certificate was seen");
    }
    let quic = match connected.and_then(|quic| shared.check_version(quic)) {
        Ok(quic) => quic,
        Err(reason) if shared.refusals.is_due(LOG_INTERVAL) => {
            return warn!("refused a connection from {address}: {reason}");
        }
        Err(reason) => return debug!("refused a connection from {address}: {reason}"),
    };
    let identity =
        quic.peer_identity().and_then(|any| any.downcast::<Vec<CertificateDer<'_>>>().ok());
    let leaf = identity.as_ref().and_then(|chain| chain.first());
    // The verifier has just found this key; it is gone if the client's key was changed since.
    let Some(leaf) = leaf else { return };
    match (shared.members.find(leaf), replica_named(leaf)) {
        (Ok(peer), _) => {
            let connection = Connection::new(&shared, quic, peer);
            connection::run(&shared, &connection, false).await;
        }
        (Err(Unknown::Stranger), Some(id)) => {
            let connection = Connection::new(&shared, quic, Principal::Replica(id));
            strangers::accept(&shared, &connection, id, address).await;
        }
        (Err(_), _) => {}
    }
}

async fn handshake(incoming: Incoming) -> Result<quinn::Connection, LinkError> {
    let connecting = incoming.accept().map_err(|error| explain(&error))?;
    let timed = tokio::time::timeout(HANDSHAKE, connecting).await;
    timed
        .map_err(|_| LinkError::Other("the handshake took too long".into()))?
        .map_err(|error| explain(&error))
}

/// The handshakes in progress.
///
/// When all slots are in use, a new handshake takes the oldest slot of the address that has most of
/// them. A regular handshake takes milliseconds, so handshakes that are never completed cannot keep
/// it out.
#[derive(Debug, Default)]
struct Handshakes(Mutex<Active>);

#[derive(Debug, Default)]
struct Active {
    next: u64,
    /// Oldest first. Dropping the sender ends the handshake.
    slots: BTreeMap<u64, (IpAddr, oneshot::Sender<()>)>,
}

impl Handshakes {
    fn active(&self) -> MutexGuard<'_, Active> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_crowded(&self) -> bool {
        self.active().slots.len() >= HANDSHAKES_TRUSTING
    }

    fn begin(self: &Arc<Self>, address: IpAddr) -> Slot {
        let mut active = self.active();
        if active.slots.len() >= HANDSHAKES_MAX {
            let addresses = active.slots.iter().map(|(id, (address, _))| (*id, *address));
            let oldest = oldest_of_most(addresses);
            oldest.map(|id| active.slots.remove(&id));
        }
        let (sender, evicted) = oneshot::channel();
        let id = active.next;
        active.next += 1;
        active.slots.insert(id, (network(address), sender));
        Slot { id, evicted, handshakes: self.clone() }
    }
}

/// The slot of one handshake, until it is dropped.
#[derive(Debug)]
struct Slot {
    id: u64,
    /// Closed when another handshake takes the slot.
    evicted: oneshot::Receiver<()>,
    handshakes: Arc<Handshakes>,
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.handshakes.active().slots.remove(&self.id);
    }
}

/// Groups IPv6 addresses by their first 64 bits: an attacker usually controls a whole /64.
fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address @ IpAddr::V4(_) => address,
    }
}

/// Returns the oldest handshake of the address that has most of them.
fn oldest_of_most(slots: impl Iterator<Item = (u64, IpAddr)>) -> Option<u64> {
    let mut by_address: BTreeMap<IpAddr, Vec<u64>> = BTreeMap::new();
    slots.for_each(|(id, address)| by_address.entry(address).or_default().push(id));
    by_address.values().max_by_key(|ids| ids.len())?.first().copied()
}

/// Limits how often something is logged, so that unauthenticated peers cannot fill the log.
#[derive(Debug, Default)]
pub(super) struct Throttle(Mutex<Option<Instant>>);

impl Throttle {
    pub(super) fn is_due(&self, interval: Duration) -> bool {
        let mut last = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let due = last.is_none_or(|last| last.elapsed() >= interval);
        if due {
            *last = Some(Instant::now());
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_with_most_handshakes_loses_its_oldest() {
        let handshakes = Arc::new(Handshakes::default());
        let [flooder, other] = ["2001:db8::1", "192.0.2.7"].map(|text| text.parse().unwrap());
        let mut others = vec![handshakes.begin(other)];
        let mut flood: Vec<Slot> = (1..HANDSHAKES_MAX).map(|_| handshakes.begin(flooder)).collect();
        let lost =
            |slot: &mut Slot| slot.evicted.try_recv() == Err(oneshot::error::TryRecvError::Closed);
        assert!(!flood.iter_mut().chain(&mut others).any(lost));
        others.push(handshakes.begin(other));
        // Another address in the flooder's /64.
        flood.push(handshakes.begin("2001:db8::2".parse().unwrap()));
        assert!(!others.iter_mut().any(lost));
        let gone: Vec<usize> = (0..flood.len()).filter(|index| lost(&mut flood[*index])).collect();
        assert_eq!(gone, [0, 1]);
        drop((others, flood));
        assert!(handshakes.active().slots.is_empty());
    }
}
