//! The consistency check finds damaged records of the history. An archive can have any.

use std::collections::BTreeSet;

use bftfs_fs::history::history;
use bftfs_fs::{Errno, Ino, Operation, ROOT, check};
use bftfs_fs_reference::looks;
use bftfs_proto::Tree;

use super::rig::*;
use crate::harness::*;

const ACL: &str = "system.posix_acl_access";

/// A state with a past record of every kind, the keys of its history, and its former files.
fn full() -> (Host, Vec<Vec<u8>>, [Ino; 3]) {
    let mut host = host();
    let top = host.retain("audit");
    host.order_as(ADMIN, &confine(top));
    let [file, link] = [create(ROOT, "f", 0o644), symlink(ROOT, "l", "t")].map(|it| host.ino(it));
    host.must(write(file, 0, "x"));
    let acl = acl_bytes(&[(1, 7, 0), (2, 7, 5), (4, 5, 0), (16, 7, 0), (32, 5, 0)]);
    host.must(setxattr(file, ACL, acl));
    host.order_as(ADMIN, &take("s", DAY));
    for change in [unlink(ROOT, "f"), unlink(ROOT, "l"), create(top, "log", 0o644)] {
        host.must(change);
    }
    host.order_as(replica(0), &Operation::ReportHistory { is_disk_short: true });
    host.order_as(ADMIN, &schedule("h", HOUR, DAY));
    let keys: Vec<Vec<u8>> = host.tree.range(&[28], &[33]).map(|(key, _)| key.into()).collect();
    assert_eq!(BTreeSet::from_iter(keys.iter().map(|key| key[0])), (28..33).collect());
    (host, keys, [ROOT, file, link])
}

#[test]
fn a_missing_key_and_a_record_of_another_length_are_found() {
    let (host, keys, _) = full();
    for key in keys {
        let [mut without, mut longer] = [host.tree.clone(), host.tree.clone()];
        without.remove(&key);
        // Nothing refers to a schedule, or to the reports about disks.
        let is_optional = matches!(key[..], [28, 1, ..] | [32]);
        assert_eq!(check(&without).is_empty(), is_optional, "without {key:02x?}");
        longer.update(&key, |record| record.push(0));
        assert_ne!(check(&longer), [], "a longer {key:02x?}");
    }
}

#[test]
fn a_shortened_or_changed_key_is_found() {
    let (host, keys, _) = full();
    for key in keys {
        let record = host.tree.try_get(&key).unwrap().unwrap().to_vec();
        for at in 1..key.len() {
            let mut changed = key.clone();
            changed[at] ^= 0x80;
            for other in [&key[..at], &changed] {
                let mut tree = host.tree.clone();
                tree.insert(other, record.clone());
                assert_ne!(check(&tree), [], "{other:02x?}");
            }
        }
    }
}

/// Reads and removes the snapshots of a state, which must stay sound.
fn use_up(tree: Tree, time: u64, files: [Ino; 3]) {
    let mut host = Host { tree, time, ..unchecked() };
    let snapshot = host.snapshots()[0];
    for read in files.into_iter().flat_map(|ino| looks(ino, 9, &[ACL])) {
        let outcome = host.answer(&user(5, 5, &[]), read.at(snapshot).unwrap());
        assert_ne!(outcome, Err(Errno::EROFS));
    }
    host.wait(1);
    host.must(create(ROOT, "f", 0o644));
    host.order_as(ADMIN, &remove(&host.snapshots()));
    assert_eq!((check(&host.tree), history(&host.tree).bytes), (vec![], 0));
}

#[test]
fn a_changed_byte_is_found_or_does_no_harm() {
    let (host, keys, files) = full();
    for key in keys {
        for at in 0..host.tree.entry(&key).unwrap().len() {
            for bits in [1, 0x20, 0xff] {
                let mut tree = host.tree.clone();
                tree.update(&key, |record| record[at] ^= bits);
                if check(&tree).is_empty() {
                    use_up(tree, host.time, files);
                }
            }
        }
    }
}
