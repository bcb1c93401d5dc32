//! Links in a joint cluster, which has no CA.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use bftfs_certs::cluster_path;
use bftfs_certs::joint::{Founding, found, make_member, replace_replica, request};
use bftfs_config::cluster_file::{ClientMember, client_entry};
use bftfs_config::{ClusterFile, Identity};
use bftfs_net::Links;
use bftfs_proto::message::Message;
use bftfs_proto::types::{ClientId, Principal, ReplicaId};

use crate::support::{Node, next_message, until};

/// Founds a cluster, with a directory for each replica that is named after its id.
fn founded() -> tempfile::TempDir {
    let (all, port) = (tempfile::tempdir().unwrap(), bftfs_dev::free_ports(4).unwrap());
    let dir = |id: u16| all.path().join(id.to_string());
    let member = |id| {
        let address = SocketAddr::from(([127, 0, 0, 1], port + id));
        make_member(&dir(id), &format!("of-{id}"), &address.into(), None, 1).unwrap()
    };
    let members: Vec<PathBuf> = (0..4).map(member).collect();
    for id in 0..4 {
        found(&dir(id), &Founding::named("joint"), &members, 1).unwrap();
    }
    all
}

fn file(dir: &Path) -> ClusterFile {
    ClusterFile::load(&cluster_path(dir)).unwrap()
}

fn identity(dir: &Path, kind: &str) -> Identity {
    let path = |extension| dir.join(kind).with_extension(extension);
    Identity::load(&path("crt"), &path("key")).unwrap()
}

fn replica(dir: &Path, id: u32) -> Node {
    let (links, events) =
        Links::serve(&file(dir), &identity(dir, "replica"), ReplicaId(id)).unwrap();
    Node { links, events }
}

fn client(dir: &Path) -> Node {
    let (links, _, events) = Links::client(&file(dir), &identity(dir, "client")).unwrap();
    Node { links, events }
}

async fn is_refused(node: &Node, words: &str) {
    until(|| {
        node.links.failures().get(&ReplicaId(0)).is_some_and(|why| why.to_string().contains(words))
    })
    .await;
}

#[tokio::test]
async fn a_joint_cluster_lets_in_its_founders_and_nobody_whom_a_file_adds() {
    let all = founded();
    let [zero, one, user] = ["0", "1", "user"].map(|name| all.path().join(name));
    let mut first = replica(&zero, 0);
    let _founder = (replica(&one, 1), client(&one));
    first.connected(&[Principal::Replica(ReplicaId(1)), Principal::Client(ClientId(2))]).await;
    assert!(first.links.certificate_days().is_empty(), "their dates do not count");

    let (_, key) = request(&user, "user", 1).unwrap();
    let entry = client_entry(ClientId(5), &ClientMember { name: "user".into(), key, admin: false });
    let text = file(&zero).to_toml() + &entry;
    for dir in [&zero, &user] {
        fs::write(cluster_path(dir), &text).unwrap();
    }
    let user = client(&user);
    is_refused(&user, "does not know our key").await;
    assert!(user.links.has_reached(ReplicaId(0)) && !user.links.has_reached(ReplicaId(2)));
}

#[tokio::test]
async fn without_a_ca_an_unknown_replica_is_heard_only_at_its_address() {
    let all = founded();
    let [zero, two, three] = ["0", "2", "3"].map(|name| all.path().join(name));
    let _first = replica(&zero, 0);
    replace_replica(&two, ReplicaId(2), None, 1).unwrap();
    assert_eq!(next_message(&mut replica(&two, 2)).await.1, Message::AskMembers(0));

    let elsewhere = SocketAddr::from(([127, 0, 0, 2], file(&three).replicas[3].address.port()));
    replace_replica(&three, ReplicaId(3), Some(elsewhere), 1).unwrap();
    is_refused(&replica(&three, 3), "neither the key nor the address").await;
}
