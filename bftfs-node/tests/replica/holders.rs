//! Clients that hold delegations which others want.

use std::sync::mpsc::{self, Receiver};

use bftfs_fs::{Ino, Response, nudged_delegation};
use bftfs_proto::client::ClientEvent;

use super::*;

/// Makes a directory that is delegated. The receiver gets a message for each nudge about it.
fn hold(holder: &ClientHandle, name: &'static str) -> (Ino, Receiver<()>) {
    let make = Operation::MkdirDelegated { parent: ROOT, name: name.into(), mode: 0o755 };
    let Ok(Response::Delegated { attributes, .. }) = call(holder, make, How::Ordered) else {
        panic!("the directory is not delegated")
    };
    let (nudged, nudges) = mpsc::channel();
    let top = Some(attributes.ino);
    let is_it = move |it: &_| matches!(it, ClientEvent::Nudge(it) if nudged_delegation(it) == top);
    let events = holder.connection().events();
    std::thread::spawn(move || events.iter().filter(is_it).try_for_each(|_| nudged.send(())));
    (attributes.ino, nudges)
}

#[test]
fn a_holder_is_nudged_again_after_the_asker_gave_up() {
    let cluster = Cluster::start(4);
    let (holder, asker) = (cluster.client("alice"), cluster.client("alice"));
    let (ino, nudges) = hold(&holder, "held");
    assert_eq!(call(&asker, Operation::Getattr { ino }, How::Ordered), Err(Errno::EBUSY));
    // The nudges of four replicas make two events.
    for _ in 0..3 {
        nudges.recv_timeout(PATIENCE).expect("the replicas nudge again");
    }
    assert_eq!(call(&holder, Operation::Holds { ino }, How::Ordered), Ok(Response::Done));
}

#[test]
fn an_administrator_waits_until_a_subtree_is_returned() {
    let cluster = Cluster::start(4);
    let holder = cluster.client("alice");
    let (top, nudges) = hold(&holder, "held");
    let holder = &holder;
    std::thread::scope(|scope| {
        scope.spawn(move || {
            nudges.recv_timeout(PATIENCE).expect("the command asks for the directory");
            let (entries, returned, data) = (Vec::new(), vec![top], Bytes::new());
            call(holder, Operation::Log { first: 0, entries, returned, data }, How::Ordered)
        });
        let said = admin::done(&cluster, &["set", "alice", "--subtree", "/held"]);
        assert!(said.contains(&format!("within directory {top}")), "{said}");
    });
}
