//! The formula for metadata in `docs/operations.md`.

use bftfs_fs::agreed_capacity;

use super::rig::*;
use crate::harness::*;

#[test]
fn the_manual_allows_enough_metadata_for_an_archive_and_not_twice_as_much() {
    let mut host = unchecked();
    let top = host.retain("a");
    let (before, mut runs) = (agreed_capacity(&host.tree), 0);
    // Three days, each with a two-hundredth of the manual's logs and cases.
    for day in 0..3 {
        let dir = host.ino(mkdir(top, &format!("2027-01-0{day}"), 0o755));
        for file in 0..5 {
            let ino = host.ino(create(dir, &format!("photograph-{file:04}.jpeg"), 0o644));
            (0..32).for_each(|at| host.must(write(ino, at * 2 * BLOCK, vec![1; 64 << 10])));
            runs += 1;
        }
        let log = host.ino(create(dir, "host.example.org.log", 0o644));
        for minute in 0..144 {
            host.time += 61 * SECOND_NANOS;
            host.must(write(log, minute * 6000, vec![2; 6000]));
            runs += 1;
        }
        host.take();
    }
    let after = agreed_capacity(&host.tree);
    let (bytes, inodes) = (after.used_bytes, after.used_inodes - before.used_inodes);
    let allowed = bytes / 256 + 512 * inodes + 85 * runs;
    let used = after.used_memory_bytes - before.used_memory_bytes;
    println!("{used} of {allowed} for {bytes} bytes, {inodes} inodes and {runs} runs");
    assert!(used <= allowed && allowed < 2 * used, "{used} of {allowed}");
}
