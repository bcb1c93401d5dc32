//! What follows from the ranges of numbers that directories have.

use std::collections::BTreeSet;
use std::ops::Range;

use bftfs_fs::{
    Errno, IdRange, Ino, LEVEL, OPERATION_STEPS_MAX, Operation, Outcome, ROOT, RenameMode, Rule,
    decode_outcome,
};
use bftfs_proto::service::Service as _;
use fastrand::Rng;

use super::harness::{
    ADMIN, GUEST, Host, attributes, confine, create, encode, give_back, mkdir, rename, set_rule,
    setxattr, unlink,
};

/// What the guest is told of a file, and the objects on which that depends.
fn look(host: &mut Host, ino: Ino) -> (Outcome, BTreeSet<u64>) {
    let call = encode(Operation::Getattr { ino });
    let client = std::mem::replace(&mut host.client, GUEST);
    host.tree.objects();
    let answer = host.query(&call).expect("a read");
    host.client = client;
    (decode_outcome(&answer).unwrap(), host.tree.objects().read.into_iter().collect())
}

#[test]
fn depth_costs_a_confined_client_nothing() {
    let mut host = Host::administered();
    host.checked = false;
    let top = host.make(mkdir(ROOT, "top", 0o755)).ino;
    host.order_as(ADMIN, &confine(top));
    let mut at = top;
    let [near, far] = [10, 1000].map(|depth| {
        (0..depth).for_each(|_| at = host.make(mkdir(at, "d", 0o755)).ino);
        let before = host.tree.steps();
        let (outcome, objects) = look(&mut host, at);
        assert!(outcome.is_ok());
        (host.tree.steps() - before, objects.len())
    });
    assert_eq!(near, far);
}

#[test]
fn a_confined_client_sees_its_subtree_and_hears_of_each_move_that_changes_it() {
    for seed in 0..200 {
        let (mut host, mut rng) = (Host::administered(), Rng::with_seed(seed));
        // Each with the index of its parent. Its own index is its name.
        let mut all = vec![(ROOT, 0)];
        for at in 1..12 {
            let parent = if rng.bool() { at - 1 } else { rng.usize(..at) };
            all.push((host.make(mkdir(all[parent].0, &at.to_string(), 0o755)).ino, parent));
        }
        let top = rng.usize(1..6);
        host.order_as(ADMIN, &confine(all[top].0));
        for _ in 0..6 {
            let before: Vec<_> = all[1..].iter().map(|(ino, _)| look(&mut host, *ino)).collect();
            let (moved, to) = (rng.usize(1..all.len()), rng.usize(..all.len()));
            let (name, from) = (moved.to_string(), all[all[moved].1].0);
            if host.order(rename((from, &name), (all[to].0, &name), RenameMode::Replace)).is_ok() {
                all[moved].1 = to;
            }
            let changed: BTreeSet<u64> = host.tree.objects().changed.into_iter().collect();
            for (at, (was, objects)) in (1..).zip(before) {
                let mut above = std::iter::successors(Some(at), |it: &usize| Some(all[*it].1));
                let is_within = above.find(|it| [0, top].contains(it)) == Some(top);
                let (now, _) = look(&mut host, all[at].0);
                assert_eq!(now.as_ref().err(), (!is_within).then_some(&Errno::ESTALE), "{seed}");
                assert_eq!(objects.is_empty(), was.is_err(), "only refusals are never cached");
                let is_recalled = objects.is_empty() || !changed.is_disjoint(&objects);
                assert!(now == was || is_recalled, "seed {seed}: stale");
            }
        }
    }
}

#[test]
fn a_restore_does_not_give_out_the_numbers_of_files_that_it_lost() {
    let mut host = Host::administered();
    let dir = host.make(mkdir(ROOT, "d", 0o755)).ino;
    let backup = host.tree.clone();
    let make = |host: &mut Host| {
        let mut made = BTreeSet::new();
        for name in (0..20).map(|n| n.to_string()) {
            let top = host.make(mkdir(ROOT, &name, 0o755)).ino;
            made.extend([top, host.make(create(top, "f", 0o644)).ino]);
            made.insert(host.make(create(dir, &name, 0o644)).ino);
        }
        made
    };
    let lost = make(&mut host);
    host.tree = backup;
    host.begin_anew();
    host.service.begin_at_level(&mut host.tree, LEVEL);
    assert!(make(&mut host).is_disjoint(&lost));
    host.order(Operation::Redelegate { ino: dir, files_max: 100 }).expect("still delegated");
}

fn fill(host: &mut Host, directory: Ino, names: Range<u64>) -> Vec<Ino> {
    names.map(|at| attributes(host.order(create(directory, &at.to_string(), 0o644))).ino).collect()
}

/// Leaves out 65,536 numbers each time, as a holder does that loses its changes.
fn skip_numbers(host: &mut Host, top: Ino, times: u32) {
    for _ in 0..times {
        host.order(Operation::RedelegateRanges { ino: top, files_max: u64::MAX }).unwrap();
        host.order(give_back(&[Ino(top.0 + 1)])).unwrap();
    }
}

/// Asks for a grant and undoes it. Returns its error, and whether it read no more keys than an
/// operation may, with or without steps.
fn try_grant(host: &mut Host, ino: Ino, files_max: u64) -> (Option<Errno>, bool) {
    let before = host.tree.clone();
    host.tree.touched();
    let errno = host.order(Operation::RedelegateRanges { ino, files_max }).err();
    let keys = host.tree.touched().read.len() as u64;
    host.tree = before;
    (errno, keys <= OPERATION_STEPS_MAX)
}

#[test]
fn from_level_4_the_grant_of_a_large_tree_reads_few_of_its_files() {
    const FILES: u64 = 70_000;
    let mut host = Host { checked: false, ..Host::administered().at_level(3) };
    let top = host.make(mkdir(ROOT, "top", 0o755)).ino;
    // With the top they are `FILES`, in two ranges.
    fill(&mut host, top, 1..50_000);
    skip_numbers(&mut host, top, 20);
    fill(&mut host, top, 50_000..FILES);
    assert_eq!(try_grant(&mut host, top, FILES - 1), (Some(Errno::EFBIG), false));
    assert_eq!(try_grant(&mut host, top, FILES), (None, false));

    host.report_level(4);
    for most in [0, 32_768, 32_769, 50_000, FILES - 1] {
        assert_eq!(try_grant(&mut host, top, most), (Some(Errno::EFBIG), true), "{most}");
    }
    for most in [FILES + 100, 1 << 20, u64::MAX] {
        assert_eq!(try_grant(&mut host, top, most), (None, true), "{most}");
    }

    // Removed files count only if they lie among those that are not counted one by one.
    for at in (50_000..FILES).step_by(2) {
        host.order(unlink(top, &at.to_string())).unwrap();
    }
    assert_eq!(try_grant(&mut host, top, FILES - 5000), (Some(Errno::EFBIG), true));
    for at in (1..20_000).step_by(2) {
        host.order(unlink(top, &at.to_string())).unwrap();
    }
    assert_eq!(try_grant(&mut host, top, FILES - 5000), (None, true));
}

#[test]
fn the_grant_of_the_largest_tree_of_a_restricted_client_is_bounded() {
    let mut host = Host { checked: false, ..Host::administered() };
    let subtree = host.make(mkdir(ROOT, "subtree", 0o777)).ino;
    let (uids, squash) = (vec![IdRange { first: 7, last: 7 }], Some((7, 7)));
    let rule = Rule { subtree: Some(subtree), uids, squash, ..Rule::default() };
    host.order_as(ADMIN, &set_rule(GUEST, rule));
    fill(&mut host, subtree, 1..4096);
    host.client = GUEST;
    let top = host.make(mkdir(ROOT, "top", 0o755)).ino;
    for ino in fill(&mut host, top, 1..16_384) {
        host.order(setxattr(ino, "user.a", "b")).unwrap();
    }
    assert_eq!(try_grant(&mut host, top, u64::MAX), (None, true));
    fill(&mut host, top, 0..1);
    assert_eq!(try_grant(&mut host, top, u64::MAX), (Some(Errno::EFBIG), true));
}
