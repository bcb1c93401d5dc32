//! A mount fetches ahead of programs that go through many files.

use std::fs;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use bftfs_dev::{MountGuard, MountMode, wait_until};

use crate::lab::with_cluster;

const FILES: u8 = 20;
/// The files that a scan reads itself.
const READ: u8 = 5;
/// More than the cached names and attributes of one path take.
const FILE_BYTES: u16 = 16_000;

fn count(mount: &MountGuard, part: &str, name: &str) -> anyhow::Result<u64> {
    mount.counters()?.other[part][name].as_u64().context("a number in its status")
}

fn contents(number: u8) -> Vec<u8> {
    vec![number; FILE_BYTES.into()]
}

/// Reads some files of `read`. Returns how many get into the cache.
fn scan(reader: &MountGuard) -> anyhow::Result<u64> {
    let read = |number: u8| fs::read(reader.point().join(format!("read/{number}")));
    let cached_files = || count(reader, "cache", "bytes").map(|it| it / u64::from(FILE_BYTES));
    ensure!(read(0)? == contents(0) && cached_files()? <= 1, "one file starts nothing");
    ensure!(fs::read_dir(reader.point())?.count() == 2);
    ensure!(fs::read_dir(reader.point().join("read"))?.count() == usize::from(FILES));
    for number in 1..READ {
        ensure!(read(number)? == contents(number));
    }
    let mut most = 0;
    wait_until(Duration::from_secs(3), || {
        most = most.max(cached_files().unwrap_or(0));
        most >= FILES.into()
    });
    Ok(most)
}

#[test]
fn a_scan_shows_nothing_stale_and_recalls_no_delegation() {
    // A busy machine may give up the prefetches of a scan. That one proves nothing.
    assert!((0..5).any(|_| scan_beside_a_writer() > READ.into()), "no scan fetched ahead");
}

mod long {
    /// On a busy machine, prefetches are given up and leases run out.
    #[test]
    fn a_scan_fetches_all_files_ahead() {
        assert!(super::scan_beside_a_writer() >= super::FILES.into());
    }
}

/// Returns how many files got into the cache.
fn scan_beside_a_writer() -> u64 {
    let mut cached = 0;
    with_cluster(4, |lab| {
        let writer = lab.mount("writer", MountMode::Relatime)?;
        for directory in ["read", "held"] {
            fs::create_dir(writer.point().join(directory))?;
            for number in 0..FILES {
                fs::write(writer.point().join(format!("{directory}/{number}")), contents(number))?;
            }
        }
        let reader = lab.mount("reader", MountMode::Relatime)?;
        cached = scan(&reader)?;
        let read = |number: u8| fs::read(reader.point().join(format!("read/{number}")));
        ensure!(count(&writer, "behind", "delegations")? == 1, "nobody has asked for the other");

        fs::write(writer.point().join(format!("read/{}", FILES - 1)), "new")?;
        ensure!(read(FILES - 1)? == b"new" && read(FILES - 2)? == contents(FILES - 2));
        Ok(())
    });
    cached
}
