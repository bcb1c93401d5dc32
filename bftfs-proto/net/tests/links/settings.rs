//! Replicas whose cluster files have other settings.

use bftfs_config::{ClusterFile, Durability};
use bftfs_proto::types::{ClientId, Principal, ReplicaId};

use crate::support::{Dir, Node, until};

type Edit = fn(&mut ClusterFile);

#[tokio::test]
async fn replicas_with_other_settings_refuse_each_other_and_name_the_field() {
    let edits: [(&str, Edit); 6] = [
        ("`durability`", |file| file.durability = Durability::Replicated),
        ("`capacity_bytes`", |file| file.capacity_bytes += 1),
        ("`capacity_inodes`", |file| file.capacity_inodes += 1),
        ("`memory_bytes`", |file| file.memory_bytes = None),
        ("`admin = true`", |file| file.clients.values_mut().for_each(|it| it.admin = true)),
        ("`[[replica]]`", |file| file.replicas.truncate(3)),
    ];
    for (field, edit) in edits {
        let dir = Dir::new(4);
        let mut other = dir.file();
        edit(&mut other);
        let (mut first, second) = (Node::replica(&dir, 0), Node::replica_of(&dir, &other, 1));
        let why = || {
            second
                .links
                .failures()
                .remove(&ReplicaId(0))
                .map(|it| it.to_string())
                .unwrap_or_default()
        };
        until(|| why().contains("the cluster files of the two replicas differ in")).await;
        assert!(why().contains(field), "{}", why());
        // Nothing of the second one reaches the agreement. The settings of a client do not matter.
        let _others = (Node::replica(&dir, 2), Node::client_of(&dir, &other, "alice"));
        first.connected(&[Principal::Replica(ReplicaId(2)), Principal::Client(ClientId(1))]).await;
    }
}
