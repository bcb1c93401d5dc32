//! Directories that have used up their inode numbers.

use std::collections::BTreeSet;

use bftfs_fs::{Errno, Ino, LEVEL, Operation, ROOT, RenameMode, Response};
use bftfs_proto::service::Service as _;
use bftfs_proto::types::Object;

use super::setup::{self, NUMBERS, all_ranges, first_range, rise, waste};
use crate::harness::{create, errno, lookup, mkdir, rename, unlink, write};
use crate::rig::{Rig, SECOND};

/// Two mounts, and a tree with a directory and a file in that.
fn planted(level: u32) -> (Rig, [Ino; 3]) {
    let (mut rig, (host, tree)) = (Rig::holders(2), setup::planted(level));
    rig.host = host;
    (rig, tree)
}

/// The first mount commits with a journal until that is delegated. Returns the journals.
fn commit(rig: &mut Rig, [_, dir, file]: [Ino; 3]) -> Vec<Ino> {
    rig.now += 6 * SECOND;
    rig.pass_time();
    let once = |_| {
        let journal = rig.ino(0, create(dir, "journal", 0o644));
        for change in [write(journal, 0, "old"), write(file, 0, "new"), unlink(dir, "journal")] {
            rig.root(0, change).unwrap();
        }
        journal
    };
    let journals = (0..10).map(once).collect();
    assert_eq!((rig.delegations(0), rig.unsent(0) >= 32), (1, true));
    let kept = rig.ino(0, create(dir, "kept", 0o644));
    // The number of a later range is enough for a recall.
    assert_eq!(rig.ino(1, Operation::Getattr { ino: kept }), kept);
    rig.root(1, unlink(dir, "kept")).unwrap();
    assert_eq!((rig.delegations(0), rig.mounts[0].lost), (0, 0));
    rig.host.time += 6 * SECOND;
    journals
}

#[test]
fn a_tree_is_delegated_however_many_numbers_it_has_used() {
    let (mut rig, tree @ [top, ..]) = planted(LEVEL);
    let mut numbers = Vec::new();
    for used in [NUMBERS, 4 * NUMBERS, 16 * NUMBERS] {
        waste(&mut rig.host, top, all_ranges, used);
        numbers.extend(commit(&mut rig, tree));
        numbers.push(rig.host.make(mkdir(ROOT, &used.to_string(), 0o755)).ino);
    }
    assert!(numbers.is_sorted_by(|a, b| a < b), "{numbers:?}");
    assert_eq!(errno(rig.host.order(first_range(top))), Errno::ERANGE);
    assert_eq!(errno(rig.host.order(Operation::Delegate { ino: top })), Errno::EOPNOTSUPP);
    let granted = rig.host.order(all_ranges(top));
    assert!(matches!(granted, Ok(Response::RegrantedRanges { ranges, .. }) if ranges.len() == 4));
}

#[test]
fn a_tree_that_was_used_up_at_level_2_is_delegated_again() {
    for is_intact in [true, false] {
        let (mut rig, tree @ [top, dir, _]) = planted(2);
        let host = &mut rig.host;
        if !is_intact {
            host.make(mkdir(top, "moved", 0o755));
            host.order(rename((top, "moved"), (ROOT, "moved"), RenameMode::Replace)).unwrap();
        }
        waste(host, top, first_range, NUMBERS);
        let outside = host.make(create(dir, "outside", 0o644)).ino;
        // No home notes this move.
        host.order(rename((top, "dir"), (ROOT, "dir"), RenameMode::Replace)).unwrap();
        if !is_intact {
            host.order(rename((ROOT, "dir"), (top, "dir"), RenameMode::Replace)).unwrap();
        }
        assert_eq!(errno(host.order(first_range(top))), Errno::EOPNOTSUPP);
        rise(host);
        let empties_caches = ["first", "second"].map(|name| {
            host.make(create(dir, name, 0o644));
            host.tree.objects().changed.contains(&Object::ALL.0)
        });
        assert_eq!(empties_caches, [true, false]);
        assert!(commit(&mut rig, tree).iter().all(|journal| *journal > outside));
        assert_eq!(rig.ino(0, lookup(dir, "outside")), outside);
    }
}

#[test]
fn restores_use_up_no_tree_and_give_no_number_twice() {
    let (mut rig, tree @ [_, dir, _]) = planted(LEVEL);
    let (host, mut numbers) = (&mut rig.host, BTreeSet::new());
    for round in 0..20 {
        let backup = host.tree.clone();
        assert!(numbers.insert(host.make(create(dir, "lost", 0o644)).ino));
        host.tree = backup;
        host.begin_anew();
        host.service.begin_at_level(&mut host.tree, LEVEL);
        assert!(numbers.insert(host.make(create(dir, &round.to_string(), 0o644)).ino));
    }
    assert!(commit(&mut rig, tree).into_iter().all(|journal| numbers.insert(journal)));
}
