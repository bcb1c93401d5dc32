//! Bounds on the work for snapshots. The rig checks the steps of every operation.

use std::ops::Range;

use bftfs_fs::{Ino, Operation, ROOT, Response, Sought, Touch, open_checked};
use bftfs_state::Source as _;
use bftfs_state_memory::Memory;

use super::rig::*;
use crate::harness::*;

fn add_names(host: &mut Host, file: Ino, names: Range<u32>) {
    names.for_each(|at| host.must(link(file, ROOT, &at.to_string())));
}

/// Lists the root of a snapshot. Returns the number of names, and of answers without any.
fn list(host: &Host, snapshot: u64) -> (usize, usize) {
    let (mut cookie, mut names, mut pauses) = (2, 0, 0);
    loop {
        let (ino, bytes_max, touch) = (ROOT, u32::MAX, Touch::Never);
        let readdir = Operation::Readdir { ino, cookie, bytes_max, plus: false, touch };
        let next = match host.at(snapshot, readdir) {
            Ok(Response::Entries { entries, end: true }) => return (names + entries.len(), pauses),
            Ok(Response::Entries { entries, end: false }) => {
                names += entries.len();
                entries.last().expect("an empty listing means the end").cookie
            }
            Ok(Response::Reached(next)) => {
                pauses += 1;
                next
            }
            other => panic!("{other:?}"),
        };
        assert!(next > cookie);
        cookie = next;
    }
}

#[test]
fn the_work_of_taking_a_snapshot_does_not_depend_on_the_files() {
    let [few, many] = [1, 1000].map(|files| {
        let mut host = unchecked();
        (0..files).for_each(|at| host.must(create(ROOT, &at.to_string(), 0o644)));
        let (began, _) = (host.tree.steps(), host.tree.touched());
        host.order_as(ADMIN, &take("s", DAY));
        let touched = host.tree.touched();
        (host.tree.steps() - began, touched.read.len(), touched.written.len())
    });
    assert_eq!(few, many);
}

#[test]
fn keeping_and_handing_down_a_large_file_read_and_store_no_contents() {
    let (mut host, memory) = (host(), Memory::new());
    let file = host.large_file(ROOT, "f", 600);
    let (runs, data) = (vec![(32_000, 768); 600], vec![7; 768 * 600].into());
    host.must(Operation::WriteBack { ino: file, offset: 0, runs, data });
    let (old, new) = (host.take(), host.take());
    let sealed = host.tree.seal();
    // The source lacks the contents, so the tree notes any attempt to read them.
    let block = sealed.added.iter().find(|block| block.bytes.len() as u64 == BLOCK).unwrap();
    sealed.added.iter().for_each(|block| memory.keep(block));
    memory.damage(block.digest);
    host.tree = open_checked(sealed.root, memory.clone()).expect("it is sound");

    let mut execute = |operation: Operation| {
        host.order_as(ADMIN, &operation);
        host.sweep();
        assert_eq!(host.tree.missed(), None);
        let sealed = host.tree.seal();
        assert!(!sealed.added.contains(block));
        sealed.freed.iter().filter(|freed| **freed == block.digest).count()
    };
    assert_eq!([unlink(ROOT, "f"), remove(&[new]), remove(&[old])].map(&mut execute), [0, 0, 600]);
}

#[test]
fn a_listing_pauses_among_the_names_of_other_snapshots() {
    let mut host = unchecked();
    let file = host.ino(create(ROOT, "f", 0o644));
    let before = host.take();
    add_names(&mut host, file, 0..4200);
    let with = host.take();
    (0..4199).for_each(|at| host.must(unlink(ROOT, &at.to_string())));
    let after = host.take();
    assert_eq!([before, with, after].map(|it| list(&host, it)), [(1, 0), (4201, 0), (2, 1)]);
}

#[test]
fn a_search_for_data_pauses_among_the_blocks_of_other_snapshots() {
    let mut host = unchecked();
    let (ino, last) = (host.ino(create(ROOT, "f", 0o644)), 9000 * BLOCK);
    host.must(write(ino, last, "x"));
    let snapshot = host.take();
    host.must(scatter(ino, 0..9000, 1));
    let seek = |offset| host.at(snapshot, Operation::Seek { ino, offset, sought: Sought::Data });
    let Ok(Response::Reached(offset)) = seek(0) else { panic!("{:?}", seek(0)) };
    assert_eq!(seek(offset), Ok(Response::Found(last)));
}

#[test]
fn the_longest_listing_of_a_snapshot_stays_within_the_steps() {
    let mut host = unchecked();
    let file = host.ino(create(ROOT, "f", 0o644));
    host.take();
    add_names(&mut host, file, 0..33_000);
    let snapshot = host.take();
    assert_eq!(list(&host, snapshot), (33_001, 0));
}

#[test]
fn a_search_for_a_hole_pauses_among_the_versions_of_blocks() {
    let mut host = unchecked();
    let ino = host.ino(create(ROOT, "f", 0o644));
    let end = 288 * BLOCK;
    (0..9).for_each(|at| host.must(write(ino, at << 20, vec![1; 1 << 20])));
    let snapshot = host.take();
    for _ in 0..63 {
        // Halves are removed at once, so the file keeps its fork.
        [end / 2, 0, end].into_iter().for_each(|size| host.must(truncate(ino, size)));
        host.must(scatter(ino, 0..288, 2));
        host.take();
    }
    let seek = |offset| host.at(snapshot, Operation::Seek { ino, offset, sought: Sought::Hole });
    let Ok(Response::Reached(offset)) = seek(0) else { panic!("{:?}", seek(0)) };
    assert_eq!(seek(offset), Ok(Response::Found(end)));
}
