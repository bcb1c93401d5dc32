//! Replicas whose cluster files have other settings.

use bftfs_certs::{ClusterPlan, Subject, init_at_level, leaf_paths};
use bftfs_config::{ClusterFile, Durability, Identity};
use bftfs_net::{Event, LinkFailure, Links};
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

/// The settings in the cluster files of an older cluster may have come to differ.
#[tokio::test]
async fn replicas_compare_their_settings_if_their_cluster_began_at_level_2() {
    for (level, is_refused) in [(1, false), (2, true)] {
        let (dir, port) = (tempfile::tempdir().unwrap(), bftfs_dev::free_ports(4).unwrap());
        let plan = ClusterPlan { replicas: 4, port, ..ClusterPlan::development(dir.path()) };
        let mut file = init_at_level(&plan, level).unwrap();
        let [_first, (links, mut events)] = [0, 1].map(ReplicaId).map(|id| {
            let (certificate, key) = leaf_paths(dir.path(), &Subject::Replica(id));
            file.capacity_bytes += 1;
            Links::serve(&file, &Identity::load(&certificate, &key).unwrap(), id).unwrap()
        });
        let names_it = |why: &LinkFailure| why.to_string().contains("`capacity_bytes`");
        let refusal = until(|| links.failures().values().any(names_it));
        tokio::select! {
            () = refusal => assert!(is_refused, "level {level}"),
            event = events.recv() => assert!(!is_refused && matches!(event, Event::Connected(_))),
        }
    }
}
