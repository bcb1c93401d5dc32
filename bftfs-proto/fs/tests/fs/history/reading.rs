//! Who may read a snapshot, and whom that disturbs.

use std::collections::BTreeSet;

use bftfs_fs::{Errno, Ino, Operation, ROOT, RenameMode, Response, wanted_delegations};
use bftfs_fs_reference::looks;
use bftfs_proto::types::SessionId;

use super::rig::*;
use crate::harness::*;

fn listed(host: &Host, uid: u32, ino: Ino) -> Vec<u64> {
    let list = host.answer(&user(uid, uid, &[]), Operation::Snapshots { ino, name: None });
    let Ok(Response::Snapshots(list)) = list else { panic!("{list:?}") };
    list.into_iter().map(|(number, _)| number).collect()
}

#[test]
fn taking_and_reading_nudge_no_holder_and_note_no_live_object() {
    let mut host = host();
    let home = host.ino(mkdir(ROOT, "home", 0o777));
    let top = host.ino(mkdir(home, "top", 0o777));
    let file = host.ino(create(top, "f", 0o644));
    host.order_as(ADMIN, &confine(top));
    host.must(redelegate(home));
    assert!(host.log(write(file, 0, "old")));

    host.session = SessionId(2);
    let snapshot = host.take();
    assert!(host.nudges.is_empty());
    let reads = [ROOT, home, top, file].into_iter().flat_map(|ino| looks(ino, 9, &["user.a"]));
    let reads = reads.chain([lookup(top, "f")]).map(|read| read.at(snapshot).unwrap());
    let mut notes = Vec::new();
    for read in reads.chain([Operation::Snapshots { ino: top, name: None }]) {
        for client in [ADMIN, GUEST] {
            let ordered = host.by(client, read.clone());
            assert!(ordered != Err(Errno::EBUSY) && host.nudges.is_empty());
            host.client = client;
            host.tree.objects();
            assert_eq!(host.answer(&root(), read.clone()), ordered);
            notes.push(BTreeSet::from_iter(host.tree.objects().read));
        }
    }
    assert_eq!(wanted_delegations(&host.tree).count(), 0);

    let recalled = |host: &Host| {
        let changed = BTreeSet::from_iter(host.tree.objects().changed);
        notes.iter().filter(|read| !read.is_disjoint(&changed)).count()
    };
    (host.client, host.session) = (ADMIN, SessionId(1));
    for change in [write(file, 0, "new"), unlink(top, "f"), chmod(top, 0), chmod(home, 0)] {
        assert!(host.log(change));
    }
    [give_back(&[home]), redelegate(home), chmod(ROOT, 0)].into_iter().for_each(|it| host.must(it));
    assert_eq!(recalled(&host), 0);
    assert_eq!(host.at(snapshot, read(file, 0, 9)), data(b"old"));
    host.take();
    assert_eq!(recalled(&host), 2, "only the lists");
    host.must(remove(&[snapshot]));
    assert_eq!(recalled(&host), notes.len());
}

#[test]
fn a_directory_has_the_snapshots_in_which_the_client_and_user_could_get_to_it() {
    let mut host = host();
    let [top, private] =
        [("top", 0o777), ("private", 0o700)].map(|(name, mode)| host.ino(mkdir(ROOT, name, mode)));
    let unindexed = host.take();
    host.order_as(ADMIN, &confine(top));
    let moved = host.ino(mkdir(private, "d", 0o777));
    let outside = host.take();
    host.must(rename((private, "d"), (top, "d"), RenameMode::Replace));
    let inside = host.take();
    assert_eq!(listed(&host, 0, moved), [outside, inside]);
    assert_eq!(listed(&host, 1, moved), [inside]);
    host.client = GUEST;
    assert_eq!(listed(&host, 0, ROOT), [outside, inside]);
    assert_eq!(listed(&host, 0, moved), [inside]);
    assert!(listed(&host, 0, private).is_empty());
    for (snapshot, ino) in [(unindexed, ROOT), (outside, moved), (inside, private)] {
        assert_eq!(host.at(snapshot, Operation::Getattr { ino }), Err(Errno::ESTALE));
    }
}

#[test]
fn nothing_but_a_read_of_files_is_executed_in_a_snapshot() {
    let mut host = host();
    let ino = host.ino(create(ROOT, "f", 0o666));
    let snapshot = host.take();
    host.client = ADMIN;
    let others = [
        unlink(ROOT, "f"),
        Operation::Open { ino, mask: 4, truncate: true },
        Operation::Access { ino, mask: 2 },
        Operation::Accessed { ino, ctime: None },
        remove(&[snapshot]),
        lookup(ROOT, "f").at(snapshot).unwrap(),
    ];
    let others = others.iter().map(|other| postcard::to_vec(other).unwrap());
    for read in others.chain([vec![], vec![255; 9]]) {
        assert_eq!(host.root(Operation::At { snapshot, read: read.into() }), Err(Errno::EROFS));
    }
}
