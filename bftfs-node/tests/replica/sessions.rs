//! Sessions of clients that share a certificate. What the replicas keep for a session is released
//! when it closes, and not before.

use std::time::{Duration, Instant};

use bftfs_client::ClientHandle;
use bftfs_fs::{Errno, Ino, Operation, ROOT, Response, access};
use bftfs_proto::client::How;
use bftfs_proto::config::CLIENT_SESSIONS_MAX;
use bytes::Bytes;

use super::{Cluster, PATIENCE, call};

/// Creates a file and removes its only name, so that only the client's session keeps it.
fn keep_a_file(client: &ClientHandle, name: &'static str) -> Ino {
    let (parent, name) = (ROOT, Bytes::from_static(name.as_bytes()));
    let create = Operation::Create {
        parent,
        name: name.clone(),
        mode: 0o644,
        exclusive: true,
        mask: access::WRITE,
        truncate: false,
    };
    let Ok(Response::Attributes(file)) = call(client, create, How::Ordered) else {
        panic!("create")
    };
    let removed = call(client, Operation::Unlink { parent, name, keep: true }, How::Ordered);
    assert_eq!(removed, Ok(Response::Removed { kept: Some(file.ino) }));
    file.ino
}

fn lives(client: &ClientHandle, ino: Ino) -> bool {
    match call(client, Operation::Getattr { ino }, How::Ordered) {
        Ok(_) => true,
        Err(Errno::ESTALE) => false,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_closed_session_releases_only_its_own_files() {
    for replicas in [1, 4] {
        let cluster = Cluster::start(replicas);
        let stays = cluster.client("alice");
        let kept = keep_a_file(&stays, "kept");
        // More sessions than may exist at once.
        for _ in 0..=CLIENT_SESSIONS_MAX {
            let leaves = cluster.client("alice");
            let file = keep_a_file(&leaves, "gone");
            assert!(lives(&stays, file));
            assert!(leaves.close());
            assert!(!lives(&stays, file), "at once");
        }
        let dropped = cluster.client("alice");
        let file = keep_a_file(&dropped, "gone");
        drop(dropped);
        let start = Instant::now();
        while lives(&stays, file) {
            assert!(start.elapsed() < PATIENCE, "the session of a lost client ends");
            std::thread::sleep(Duration::from_millis(20));
        }
        assert!(lives(&stays, kept), "its session was never closed");
    }
}
