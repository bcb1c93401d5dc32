//! A replica that gets its data directory while its cluster has run already.
//!
//! Its key may have voted on a machine that is lost, together with the list in `used_ids.rs`. Only
//! the other replicas can tell. They do not know whose votes they have had, so a founder who is
//! merely late recovers too.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use bftfs_net::{Event, Links};
use bftfs_node_server::startup::Member;
use bftfs_proto::engine::{Record, Recovery};
use bftfs_proto::message::Message;
use bftfs_proto::types::{Principal, ReplicaId, Seq};
use bftfs_store::journal::Entry;
use bftfs_store::records::entry;
use tracing::warn;

/// How long the others have to connect and send a STATUS.
const PATIENCE: Duration = Duration::from_secs(5);
/// How long a machine has to say that nothing listens on a port.
const REFUSAL_PATIENCE: Duration = Duration::from_millis(50);

/// The journal of a replica that listens before it votes.
pub(super) fn recovering() -> Vec<Entry> {
    vec![entry(&Record::Recovery(Recovery::Begun))]
}

/// The journal with which a replica begins that is said to be new.
pub(super) fn first_records(member: &Member) -> io::Result<Vec<Entry>> {
    // Also if the file says that the key waits for its place: it may be an old copy.
    match has_run(member)? {
        None if member.file.replicas.len() > 1 => {
            eprintln!(
                "Too few other replicas answer this key, as is right for a new one. If it has ever \
                 voted, move the new data away, and run `bftfs-node recover`"
            );
            return Ok(Vec::new());
        }
        None | Some(false) => return Ok(Vec::new()),
        Some(true) => {}
    }
    eprintln!(
        "The other replicas have executed requests already, and this key may have voted for them. \
         So this replica will first listen, as after `bftfs-node recover`"
    );
    Ok(recovering())
}

/// Whether f+1 others say that they have executed something, or else that they have not. One of
/// them is correct.
fn has_run(Member { file, identity, owner, .. }: &Member) -> io::Result<Option<bool>> {
    let (me, weak, hosts) = (ReplicaId(owner.replica), file.cluster().weak(), file.hosts());
    let may_run = |id: &ReplicaId| {
        hosts.contains_key(id) || !is_refused(file.replicas[id.0 as usize].address)
    };
    let others = file.cluster().ids().filter(|id| *id != me).filter(may_run).count();
    if others < weak {
        return Ok(None);
    }
    eprintln!("Asking the other replicas whether the cluster has run");
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        // Behind NAT, the replica's address is not one of this machine.
        let address = file.replicas[me.0 as usize].address;
        let any = Some(SocketAddr::new(unspecified(address), address.port()));
        let served = Links::serve(file, identity, me);
        let served = served.or_else(|_| Links::serve_on(file, identity, me, any));
        let Ok((links, mut events)) = served.inspect_err(|why| warn!("cannot ask them: {why}"))
        else {
            return Ok(None);
        };
        let mut said = BTreeMap::new();
        let count = |said: &BTreeMap<_, _>, what| said.values().filter(|it| **it == what).count();
        let enough = async {
            while count(&said, true) < weak && count(&said, false) + weak <= others {
                if let Event::Message(Principal::Replica(id), message) = events.recv().await
                    && let Message::Status(status) = &*message
                {
                    said.insert(id, status.executed > Seq(0));
                }
            }
        };
        // Who is silent then has said nothing.
        let _ = tokio::time::timeout(PATIENCE, enough).await;
        links.close().await;
        Ok([true, false].into_iter().find(|what| count(&said, *what) >= weak))
    })
}

fn unspecified(like: SocketAddr) -> IpAddr {
    if like.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() }
}

/// Whether no replica can be asked there now. That spares a new cluster the wait.
fn is_refused(address: SocketAddr) -> bool {
    let attempt = || {
        let socket = UdpSocket::bind((unspecified(address), 0))?;
        socket.connect(address)?;
        socket.set_read_timeout(Some(REFUSAL_PATIENCE))?;
        socket.send(&[0])?;
        socket.recv(&mut [0])
    };
    attempt().is_err_and(|why| !matches!(why.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut))
}
