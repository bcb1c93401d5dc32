//! Replicas in both address families, behind NAT, and those that move.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use bftfs_certs::Subject;
use bftfs_config::ClusterFile;
use bftfs_config::hosts::Hosts;
use bftfs_net::Links;
use bftfs_proto::engine::To;
use bftfs_proto::members::{Change, Former, Members};
use bftfs_proto::types::{Principal, ReplicaId, Seq};

use crate::support::{Dir, Node, next_message};
use crate::{ALICE, R0, R1, vote};

#[tokio::test]
async fn replicas_with_ipv4_and_ipv6_reach_each_other() {
    let (dir, r2) = (Dir::new(3), Principal::Replica(ReplicaId(2)));
    let mut file = dir.file();
    file.replicas[1].address.set_ip(Ipv6Addr::LOCALHOST.into());
    let [mut zero, mut one, mut two] = [0, 1, 2].map(|id| Node::replica_of(&dir, &file, id));
    let mut alice = Node::client_of(&dir, &file, "alice");
    zero.connected(&[R1, r2, ALICE]).await;
    one.connected(&[R0, r2, ALICE]).await;
    two.connected(&[R0, R1, ALICE]).await;
    alice.connected(&[R0, R1, r2]).await;
}

/// Only the replica's file has the address that no interface has: nobody dials it here.
#[tokio::test]
async fn a_replica_behind_nat_listens_on_all_interfaces_or_where_it_is_told() {
    for told in [false, true] {
        let dir = Dir::new(1);
        let mut file = dir.file();
        let inside = file.replicas[0].address;
        file.replicas[0].address.set_ip([192, 0, 2, 1].into());
        let identity = dir.identity(&Subject::Replica(ReplicaId(0)));
        let listen = told.then_some(inside);
        let (links, events) = Links::serve_on(&file, &identity, ReplicaId(0), listen).unwrap();
        let all = SocketAddr::from((Ipv4Addr::UNSPECIFIED, inside.port()));
        assert_eq!(links.local_address().unwrap(), listen.unwrap_or(all));
        let _alice = Node::client(&dir, "alice");
        Node { links, events }.connected(&[ALICE]).await;
    }
}

/// The file has 127.0.0.2 for replica 0, and a name that leads to where it is now.
#[tokio::test]
async fn a_replica_whose_address_has_changed_is_found_by_its_name() {
    let dir = Dir::new(2);
    let mut zero = Node::replica(&dir, 0);
    let mut file = dir.file();
    file.replicas[0].address.set_ip([127, 0, 0, 2].into());
    let hosts = Hosts::from([(ReplicaId(0), "localhost".parse().unwrap())]);
    std::fs::write(&file.path, file.to_toml_with(&hosts)).unwrap();
    let _others = (Node::replica(&dir, 1), Node::client(&dir, "alice"));
    zero.connected(&[R1, ALICE]).await;

    // The name outlasts a change of the members.
    let (key, address) = (Some(file.replicas[1].key), ([127, 0, 0, 3], 4800).into());
    let (mut members, former) = (Members::default(), Former { key, until: Seq(9) });
    members.change(&Change { replica: ReplicaId(1), key, address, former });
    ClusterFile::update_of(bftfs_proto::Digest::ZERO, &file.path, &members);
    assert_eq!(dir.file().members.generation, 0, "they are those of another cluster");
    ClusterFile::update_of(file.id, &file.path, &members);
    assert_eq!((dir.file().members.generation, dir.file().hosts()), (1, hosts));
}

/// Replica 0 dials nobody, and may need the last CHECKPOINT of the others to learn of its move.
#[tokio::test]
async fn a_moved_replica_is_reached_at_its_former_address_until_it_stops() {
    let dir = Dir::new(2);
    let [mut zero, mut one] = [0, 1].map(|id| Node::replica(&dir, id));
    zero.connected(&[R1]).await;
    one.connected(&[R0]).await;
    let mut moved = dir.file();
    moved.replicas[0].address.set_port(bftfs_dev::free_ports(1).unwrap());
    let (key, address) = (Some(moved.replicas[0].key), moved.replicas[0].address);
    let (mut members, former) = (Members::default(), Former { key, until: Seq(9) });
    members.change(&Change { replica: ReplicaId(0), key, address, former });
    one.links.follow(&members);
    one.links.send(To::Replicas, &vote(1));
    assert_eq!(next_message(&mut zero).await, (R1, vote(1)));
    zero.links.close().await;
    Node::replica_of(&dir, &moved, 0).connected(&[R1]).await;
}

#[test]
fn a_cluster_file_is_rewritten_through_its_own_link_but_not_through_one_at_its_draft() {
    let dir = Dir::new(2);
    let file = dir.file();
    let draft = format!("cluster.toml.{}", std::process::id());
    let [link, other, draft] = ["link", "other", &draft].map(|it| file.path.with_file_name(it));
    std::os::unix::fs::symlink("cluster.toml", &link).unwrap();
    std::os::unix::fs::symlink(&other, draft).unwrap();
    let (key, address) = (Some(file.replicas[1].key), ([127, 0, 0, 3], 4800).into());
    let (mut members, former) = (Members::default(), Former { key, until: Seq(9) });
    members.change(&Change { replica: ReplicaId(1), key, address, former });
    ClusterFile::update(&link, &members);
    assert_eq!(dir.file().members.generation, 1);
    assert!(link.is_symlink() && !other.exists());
}
