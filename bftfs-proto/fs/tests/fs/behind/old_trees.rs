//! Directories that have used up their inode numbers.

use std::collections::BTreeSet;

use bftfs_fs::history::HistoryChange;
use bftfs_fs::{Errno, Ino, LEVEL, Operation, ROOT, RenameMode, Response, Rule};
use bftfs_proto::service::Service as _;
use bftfs_proto::types::{ClientId, Object, SessionId};

use super::answers::set_rule;
use super::{SECOND, World};
use crate::harness::{
    ADMIN, Host, create, errno, give_back, lookup, mkdir, rename, rmdir, unlink, write,
};

const NUMBERS: u64 = 1 << 20;
/// The numbers that a holder may have used unseen.
const UNSENT: u64 = 1 << 16;

/// Two mounts, and a tree with a directory and a file in that.
fn planted(level: u32) -> (World, [Ino; 3]) {
    let mut host = Host::administered().at_level(level);
    let top = host.make(mkdir(ROOT, "top", 0o755)).ino;
    let dir = host.make(mkdir(top, "dir", 0o755)).ino;
    let file = host.make(create(dir, "database", 0o644)).ino;
    (World { host, ..World::new(2) }, [top, dir, file])
}

fn first_range(ino: Ino) -> Operation {
    Operation::Redelegate { ino, files_max: 99 }
}

fn all_ranges(ino: Ino) -> Operation {
    Operation::RedelegateRanges { ino, files_max: 99 }
}

/// Uses up numbers as holders do that lose their changes.
fn waste(host: &mut Host, top: Ino, grant: fn(Ino) -> Operation, numbers: u64) {
    host.session = SessionId(9);
    for _ in 0..numbers / UNSENT {
        host.order(grant(top)).unwrap();
        host.order(give_back(&[Ino(top.0 + 1)])).unwrap();
    }
}

/// The first mount commits with a journal until that is delegated. Returns the journals.
fn commit(world: &mut World, [_, dir, file]: [Ino; 3]) -> Vec<Ino> {
    world.now += 6 * SECOND;
    world.pass_time();
    let once = |_| {
        let journal = world.make(0, create(dir, "journal", 0o644));
        for change in [write(journal, 0, "old"), write(file, 0, "new"), unlink(dir, "journal")] {
            world.root(0, change).unwrap();
        }
        journal
    };
    let journals = (0..10).map(once).collect();
    assert_eq!((world.delegations(0), world.unsent(0) >= 32), (1, true));
    let kept = world.make(0, create(dir, "kept", 0o644));
    // The number of a later range is enough for a recall.
    assert_eq!(world.make(1, Operation::Getattr { ino: kept }), kept);
    world.root(1, unlink(dir, "kept")).unwrap();
    assert_eq!((world.delegations(0), world.mounts[0].lost), (0, 0));
    world.host.time += 6 * SECOND;
    journals
}

#[test]
fn a_tree_is_delegated_however_many_numbers_it_has_used() {
    let (mut world, tree @ [top, ..]) = planted(LEVEL);
    let mut numbers = Vec::new();
    for used in [NUMBERS, 4 * NUMBERS, 16 * NUMBERS] {
        waste(&mut world.host, top, all_ranges, used);
        numbers.extend(commit(&mut world, tree));
        numbers.push(world.host.make(mkdir(ROOT, &used.to_string(), 0o755)).ino);
    }
    assert!(numbers.is_sorted_by(|a, b| a < b), "{numbers:?}");
    assert_eq!(errno(world.host.order(first_range(top))), Errno::ERANGE);
    assert_eq!(errno(world.host.order(Operation::Delegate { ino: top })), Errno::EOPNOTSUPP);
    let granted = world.host.order(all_ranges(top));
    assert!(matches!(granted, Ok(Response::RegrantedRanges { ranges, .. }) if ranges.len() == 4));
}

#[test]
fn a_tree_that_was_used_up_at_level_2_is_delegated_again() {
    for is_intact in [true, false] {
        let (mut world, tree @ [top, dir, _]) = planted(2);
        let host = &mut world.host;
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
        host.report_level(LEVEL);
        let empties_caches = ["first", "second"].map(|name| {
            host.make(create(dir, name, 0o644));
            host.tree.objects().changed.contains(&Object::ALL.0)
        });
        assert_eq!(empties_caches, [true, false]);
        assert!(commit(&mut world, tree).iter().all(|journal| *journal > outside));
        assert_eq!(world.make(0, lookup(dir, "outside")), outside);
    }
}

#[test]
fn no_retained_file_gets_a_home() {
    // At level 1 a directory has no range, so the next numbers are anybody's.
    let (World { mut host, .. }, [top, dir, _]) = planted(1);
    host.report_level(LEVEL);
    let retain = HistoryChange::Retain { name: "audit".into(), period_secs: 60, owner: None };
    host.order_as(ADMIN, &Operation::ChangeHistory(retain));
    let audit = host.make(lookup(ROOT, "audit")).ino;
    host.make(mkdir(ROOT, "gone", 0o755));
    host.order(rmdir(ROOT, "gone")).unwrap();
    let made = [dir, audit].map(|parent| host.make(create(parent, "new", 0o644)).ino);
    for ino in made.into_iter().chain([top, audit]) {
        for grant in [all_ranges(ino), first_range(ino), Operation::Delegate { ino }] {
            assert_eq!(errno(host.order(grant)), Errno::EOPNOTSUPP);
        }
    }
}

#[test]
fn what_was_moved_out_of_a_removed_tree_empties_no_caches() {
    let (World { mut host, .. }, [top, dir, _]) = planted(LEVEL);
    waste(&mut host, top, all_ranges, NUMBERS);
    host.order(rename((top, "dir"), (ROOT, "dir"), RenameMode::Replace)).unwrap();
    host.order(rmdir(ROOT, "top")).unwrap();
    host.make(create(dir, "new", 0o644));
    assert!(!host.tree.objects().changed.contains(&Object::ALL.0));
}

#[test]
fn a_confined_client_gets_no_tree_of_whose_later_range_a_file_has_left() {
    let (World { mut host, .. }, [top, dir, _]) = planted(LEVEL);
    waste(&mut host, top, all_ranges, NUMBERS);
    let pen = host.make(mkdir(ROOT, "pen", 0o755)).ino;
    host.order(rename((ROOT, "top"), (pen, "top"), RenameMode::Replace)).unwrap();
    host.make(create(dir, "secret", 0o600));
    set_rule(&mut host, ClientId(1), Rule { subtree: Some(pen), ..Rule::default() });
    let granted = [(dir, ROOT), (ROOT, dir)].map(|(from, to)| {
        host.order_as(ADMIN, &rename((from, "secret"), (to, "secret"), RenameMode::Replace));
        host.order(all_ranges(top)).is_ok()
    });
    assert_eq!(granted, [false, true]);
}

#[test]
fn restores_use_up_no_tree_and_give_no_number_twice() {
    let (mut world, tree @ [_, dir, _]) = planted(LEVEL);
    let (host, mut numbers) = (&mut world.host, BTreeSet::new());
    for round in 0..20 {
        let backup = host.tree.clone();
        assert!(numbers.insert(host.make(create(dir, "lost", 0o644)).ino));
        host.tree = backup;
        host.begin_anew();
        host.service.begin_at_level(&mut host.tree, LEVEL);
        assert!(numbers.insert(host.make(create(dir, &round.to_string(), 0o644)).ino));
    }
    assert!(commit(&mut world, tree).into_iter().all(|journal| numbers.insert(journal)));
}
