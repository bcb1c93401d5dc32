//! A holder gives the results of level 6, although it executes with older rules.

use bftfs_fs::{Allocation, Errno, Ino, Operation, ROOT, Response, Touch};

use crate::harness::{attributes, create, lookup, mkdir, truncate, user, write};
use crate::rig::Rig;

const RESERVE: Allocation = Allocation::Reserve { keep_size: false };

fn delegated_file() -> (Rig, Ino) {
    let mut rig = Rig::holders(2);
    let top = rig.ino(0, mkdir(ROOT, "top", 0o755));
    let ino = rig.ino(0, create(top, "file", 0o600));
    rig.root(0, write(ino, 0, "data")).unwrap();
    (rig, ino)
}

fn read(ino: Ino) -> Operation {
    Operation::Read { ino, offset: 0, length: 1 << 20, touch: Touch::Never }
}

#[test]
fn a_small_allocation_stores_its_zeros_and_keeps_the_delegation() {
    let (mut rig, ino) = delegated_file();
    let plain = rig.ino(1, create(ROOT, "plain", 0o600));
    rig.root(1, write(plain, 0, "data")).unwrap();
    for (offset, length, how, expected) in [
        (1, 40_000, RESERVE, Ok(Response::Done)),
        (100_000, 9, RESERVE, Ok(Response::Done)),
        (3, 35_000, Allocation::Zero { keep_size: true }, Ok(Response::Done)),
        (70_000, 9, Allocation::Reserve { keep_size: true }, Ok(Response::Done)),
        (100_000, 10, Allocation::Reserve { keep_size: true }, Err(Errno::EOPNOTSUPP)),
        (u64::MAX, 1, RESERVE, Err(Errno::EFBIG)),
        (200_000, 0, RESERVE, Err(Errno::EINVAL)),
    ] {
        for (mount, ino) in [(0, ino), (1, plain)] {
            assert_eq!(rig.root(mount, Operation::Allocate { ino, offset, length, how }), expected);
        }
    }
    let mut look = |mount, ino| {
        let found = attributes(rig.root(mount, Operation::Getattr { ino }));
        (found.size, found.blocks, rig.root(mount, read(ino)), rig.delegations(0))
    };
    let (size, blocks, data, _) = look(1, plain);
    assert_eq!(look(0, ino), (size, blocks, data.clone(), 1));
    assert_eq!(look(1, ino), (size, blocks, data, 0));
}

#[test]
fn a_large_allocation_is_left_to_the_replicas() {
    let (mut rig, ino) = delegated_file();
    let large = Operation::Allocate { ino, offset: 0, length: 2 << 20, how: RESERVE };
    assert_eq!(rig.root(0, large), Ok(Response::Reached(1 << 20)));
}

#[test]
fn so_is_a_truncation_that_takes_several_operations() {
    let (mut rig, ino) = delegated_file();
    rig.host.checked = false;
    for block in 0..600 {
        rig.root(0, write(ino, block << 15, "x")).unwrap();
    }
    assert_eq!(rig.delegations(0), 1);
    assert_eq!(attributes(rig.root(0, truncate(ino, 300 << 15))).size, 344 << 15);
}

#[test]
fn the_replicas_decide_whether_an_open_file_keeps_its_rights() {
    for reads in [false, true] {
        let (mut rig, ino) = delegated_file();
        let operation = if reads { read(ino) } else { write(ino, 0, "x") };
        rig.run_as(0, &user(7, 7, &[]), operation).expect("it was opened before a chmod");
    }
}

#[test]
fn a_copy_of_a_hole_frees_no_room() {
    let (mut rig, target) = delegated_file();
    let top = rig.ino(0, lookup(ROOT, "top"));
    let ino = rig.ino(0, create(top, "hole", 0o600));
    rig.root(0, truncate(ino, 9)).unwrap();
    for (target_offset, delegations) in [(4, 1), (0, 0)] {
        let (offset, length, touch) = (0, 9, Touch::Never);
        let copy = Operation::Copy { ino, offset, target, target_offset, length, touch };
        assert_eq!(attributes(rig.root(0, copy)).blocks, 1);
        assert_eq!(rig.delegations(0), delegations);
    }
}
