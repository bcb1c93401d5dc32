//! Replicas whose keys are not known yet, because they came while this node slept.
//!
//! Such a peer has a valid certificate with the name of a replica. Until the chain of members
//! proves its key (`docs/protocol.md`, members), it is only asked for that chain. There is one such
//! connection for each replica, and it answers one question at a time.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bftfs_proto::config::REPLICAS_MAX;
use bftfs_proto::level::is_joint;
use bftfs_proto::message::Message;
use bftfs_proto::types::ReplicaId;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::connection::{Class, Connection};
use super::{Code, Shared};

/// How long a stranger has to show something new.
const PATIENCE: Duration = Duration::from_secs(5);

/// Meets a peer that has dialled this replica. In a joint cluster anybody can make a certificate
/// with the name of a replica, so the peer also has to be at the IP address of that replica.
pub(super) async fn accept(
    shared: &Arc<Shared>,
    connection: &Arc<Connection>,
    replica: ReplicaId,
    from: SocketAddr,
) {
    let ip = |address: SocketAddr| address.ip().to_canonical();
    if !is_joint(&shared.cluster) || shared.members.address(replica).map(ip) == Some(ip(from)) {
        meet(shared, connection, replica).await;
    } else {
        shared.counters.reject(None, "unknown key and address");
        connection
            .close(Code::Replaced, "neither the key nor the address of this replica is known");
    }
}

/// Asks the peer who followed the known members, until its key is among theirs.
pub(super) async fn meet(shared: &Arc<Shared>, connection: &Arc<Connection>, replica: ReplicaId) {
    let former = shared.peers().strangers.insert(replica, connection.clone());
    former.iter().for_each(|old| old.close(Code::Replaced, "replaced by a newer connection"));
    connection.share_windows(REPLICAS_MAX);
    let (mut follows, mut tasks) = (shared.members.count().subscribe(), JoinSet::new());
    let sending = connection.clone().send(Class::Control);
    tasks.spawn(async move { drop(sending.await) });
    let ask = || {
        let question = Message::AskMembers(shared.members.generation());
        connection.ask(&question.encode().into());
    };
    ask();
    let mut patience = Box::pin(sleep(PATIENCE));
    loop {
        tokio::select! {
            _ = connection.closed() => break,
            Ok(stream) = connection.accept() => {
                tasks.spawn(connection.clone().receive(shared.clone(), stream));
            }
            Ok(()) = follows.changed() => {
                if connection.is_admitted(&shared.members) {
                    connection.close(Code::Replaced, "this replica is known now: dial again");
                } else {
                    ask();
                    patience = Box::pin(sleep(PATIENCE));
                }
            }
            () = &mut patience => connection.close(Code::Replaced, "this replica is not known"),
            Some(_) = tasks.join_next() => {}
        }
    }
    let mut peers = shared.peers();
    if peers.strangers.get(&replica).is_some_and(|last| Arc::ptr_eq(last, connection)) {
        peers.strangers.remove(&replica);
    }
}
