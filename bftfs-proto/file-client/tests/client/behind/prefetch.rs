//! A holder copies small files ahead for as long as that pays.

use bftfs_fs::{Ino, Operation, ROOT, Touch};
use fastrand::Rng;

use super::turns::round_trips;
use super::{SECOND, World};
use crate::harness::{create, lookup, mkdir, readdir, write};

const FILES: usize = 3000;
const FILE_BYTES: usize = 1000;

/// A directory, a name in it, and its file.
type File = (Ino, String, Ino);

/// The first mount holds a tree with so many files in each directory, and has no contents.
fn holder(width: usize) -> (World, Vec<File>) {
    let mut world = World::with_memory(2, 64 << 20);
    world.host.checked = false;
    let (top, mut files) = (world.make(1, mkdir(ROOT, "top", 0o755)), Vec::new());
    for number in 0..FILES / width {
        let directory = world.make(1, mkdir(top, &number.to_string(), 0o755));
        for name in (0..width).map(|name| name.to_string()) {
            let ino = world.make(1, create(directory, &name, 0o644));
            world.root(1, write(ino, 0, vec![7; FILE_BYTES])).unwrap();
            files.push((directory, name, ino));
        }
    }
    let log = world.make(0, create(top, "log", 0o644));
    world.now += 6 * SECOND;
    round_trips(&mut world, (0..8).map(|_| write(log, 0, "x")));
    assert_eq!(world.delegations(0), 1);
    (world, files)
}

/// Reads files. Returns the round trips, and how many files were copied, each by one request.
fn cat<'a>(world: &mut World, files: impl IntoIterator<Item = &'a File>) -> (u32, usize) {
    let calls = |&(directory, ref name, ino): &File| {
        let read = Operation::Read { ino, offset: 0, length: 4096, touch: Touch::Never };
        [lookup(directory, name), read]
    };
    world.received = 0;
    (round_trips(world, files.into_iter().flat_map(calls)), world.received / FILE_BYTES)
}

#[test]
fn random_reads_copy_little_else_and_a_scan_after_them_takes_few_round_trips() {
    // With one file in each directory, only success shows the scan.
    for width in [1, 5] {
        let ((mut world, files), mut rng) = (holder(width), Rng::with_seed(1));
        let (_, copied) = cat(&mut world, (0..100).map(|_| &files[rng.usize(..FILES)]));
        assert!((100..=250).contains(&copied), "{copied} files for 100");
        let (trips, _) = cat(&mut world, &files[..650]);
        assert!(trips <= 20, "{trips}");
    }
}

#[test]
fn a_directory_is_read_in_few_round_trips_in_any_order() {
    let (mut world, mut files) = holder(FILES);
    Rng::with_seed(1).shuffle(&mut files);
    let (trips, _) = cat(&mut world, &files);
    assert!(trips <= 50, "{trips}");
}

#[test]
fn a_few_of_the_files_that_were_listed_are_read_in_few_round_trips() {
    let (mut world, files) = holder(20);
    let some = || files.iter().step_by(20);
    round_trips(&mut world, some().map(|file| readdir(file.0, 0, 1 << 16)));
    let (trips, _) = cat(&mut world, some());
    assert!(trips <= 40, "{trips}");
}
