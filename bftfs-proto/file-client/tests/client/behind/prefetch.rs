//! A holder copies small files ahead for as long as that pays.

use bftfs_fs::{Ino, Operation, ROOT, Touch};
use fastrand::Rng;

use super::turns::round_trips;
use crate::harness::{create, lookup, mkdir, readdir, write};
use crate::rig::{Rig, SECOND};

const FILES: usize = 3000;
const FILE_BYTES: usize = 1000;

/// A directory, a name in it, and its file.
type File = (Ino, String, Ino);

/// The first mount holds a tree with so many files in each directory, and has no contents.
fn holder(width: usize) -> (Rig, Vec<File>) {
    let mut rig = Rig::with_memory(2, 64 << 20);
    rig.host.checked = false;
    let (top, mut files) = (rig.ino(1, mkdir(ROOT, "top", 0o755)), Vec::new());
    for number in 0..FILES / width {
        let directory = rig.ino(1, mkdir(top, &number.to_string(), 0o755));
        for name in (0..width).map(|name| name.to_string()) {
            let ino = rig.ino(1, create(directory, &name, 0o644));
            rig.root(1, write(ino, 0, vec![7; FILE_BYTES])).unwrap();
            files.push((directory, name, ino));
        }
    }
    let log = rig.ino(0, create(top, "log", 0o644));
    rig.now += 6 * SECOND;
    round_trips(&mut rig, (0..8).map(|_| write(log, 0, "x")));
    assert_eq!(rig.delegations(0), 1);
    (rig, files)
}

/// Reads files. Returns the round trips, and how many files were copied, each by one request.
fn cat<'a>(rig: &mut Rig, files: impl IntoIterator<Item = &'a File>) -> (u32, usize) {
    let calls = |&(directory, ref name, ino): &File| {
        let read = Operation::Read { ino, offset: 0, length: 4096, touch: Touch::Never };
        [lookup(directory, name), read]
    };
    rig.received = 0;
    (round_trips(rig, files.into_iter().flat_map(calls)), rig.received / FILE_BYTES)
}

#[test]
fn random_reads_copy_little_else_and_a_scan_after_them_takes_few_round_trips() {
    // With one file in each directory, only success shows the scan.
    for width in [1, 5] {
        let ((mut rig, files), mut rng) = (holder(width), Rng::with_seed(1));
        let (_, copied) = cat(&mut rig, (0..100).map(|_| &files[rng.usize(..FILES)]));
        assert!((100..=250).contains(&copied), "{copied} files for 100");
        let (trips, _) = cat(&mut rig, &files[..650]);
        assert!(trips <= 20, "{trips}");
    }
}

#[test]
fn a_directory_is_read_in_few_round_trips_in_any_order() {
    let (mut rig, mut files) = holder(FILES);
    Rng::with_seed(1).shuffle(&mut files);
    let (trips, _) = cat(&mut rig, &files);
    assert!(trips <= 50, "{trips}");
}

#[test]
fn a_few_of_the_files_that_were_listed_are_read_in_few_round_trips() {
    let (mut rig, files) = holder(20);
    let some = || files.iter().step_by(20);
    round_trips(&mut rig, some().map(|file| readdir(file.0, 0, 1 << 16)));
    let (trips, _) = cat(&mut rig, some());
    assert!(trips <= 40, "{trips}");
}
