//! The settings in the cluster files of an old cluster may have come to differ.

use std::time::Duration;

use bftfs_certs::{ClusterPlan, Subject, init_at_level, leaf_paths};
use bftfs_config::Identity;
use bftfs_net::{Event, Links};
use bftfs_proto::types::ReplicaId;
use tokio::time::sleep;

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
        let refusal = async {
            while !links.failures().values().any(|it| it.to_string().contains("`capacity_bytes`")) {
                sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::select! {
            () = refusal => assert!(is_refused, "level {level}"),
            event = events.recv() => assert!(!is_refused && matches!(event, Event::Connected(_))),
            () = sleep(Duration::from_secs(60)) => panic!("{:?}", links.failures()),
        }
    }
}
