//! The requests that calls of the library take.

use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result};
use bftfs_client::{Cause, ClientReport, Credentials, Errno, FileError, Files, Operation};
use bftfs_dev::wait_until;
use bftfs_fs::SetAttributes;
use rustix::process::Signal;

use super::{cause, connect};
use crate::lab::with_cluster;
use crate::timing::{HUNG, bound};

pub(super) const MIB: usize = 1 << 20;

pub(super) fn random(bytes: usize) -> Vec<u8> {
    let mut data = vec![0; bytes];
    fastrand::Rng::with_seed(1).fill(&mut data);
    data
}

fn reads_under_way(files: &Files) -> u64 {
    let ClientReport { operations, cache, .. } = files.report();
    cache.map_or(0, |it| it.misses).saturating_sub(operations.reads + operations.fallbacks)
}

/// The ordered operations that some calls take.
pub(super) fn ordered(files: &Files, calls: impl FnOnce() -> Result<(), FileError>) -> Result<u64> {
    let before = files.report().operations.ordered;
    calls()?;
    Ok(files.report().operations.ordered - before)
}

#[test]
fn an_append_to_a_file_that_exists_takes_one_ordered_operation() {
    with_cluster(4, |lab| {
        let (files, other) = (connect(lab)?, connect(lab)?);
        files.append("f", "a")?;
        // A read that meets a change is ordered too, now and then.
        let count = ordered(&files, || (0..20).try_for_each(|_| files.append("f", "b")))?;
        assert!((20..30).contains(&count), "{count}");

        other.rename("f", "old")?;
        files.append("f", "c")?;
        assert_eq!((files.read("f")?, files.read("old")?.len()), (b"c".into(), 21));

        // The replicas let an owner write whatever the mode is: only the open checks that.
        let set = SetAttributes { mode: Some(0o444), uid: Some(7), ..SetAttributes::default() };
        other.ask(Operation::Setattr { ino: other.metadata("f")?.ino, set, open: false })?;
        let owner = files.as_user(Credentials { uid: 7, gid: 7, groups: Vec::new() });
        assert_eq!(cause(owner.append("f", "d")), Some(Errno::EACCES.into()));
        Ok(())
    });
}

#[test]
fn an_append_after_a_change_that_has_timed_out_does_not_rely_on_a_lookup() {
    with_cluster(1, |lab| {
        let ([cluster, certificate, key], replica) =
            (lab.cluster.client_files("admin"), lab.cluster.replica(0)?);
        let timeout = bound(Duration::from_secs(3)).min(Duration::from_secs(8));
        let files = Files::connect_with_timeout(cluster, certificate, key, timeout)?;
        ["f", "g"].iter().try_for_each(|name| files.write(name, ""))?;
        let before = files.report().operations.ordered;
        replica.signal(Signal::STOP)?;
        let removed = files.remove_file("g");
        replica.signal(Signal::CONT)?;
        assert!(matches!(cause(removed), Some(Cause::NoAnswer(_))));
        assert!(wait_until(HUNG, || files.report().operations.ordered > before));
        let count = ordered(&files, || files.append("f", "a"))?;
        assert!(count >= 3, "a fence, a create and the write are not {count}");
        Ok(())
    });
}

#[test]
fn a_large_read_finds_its_pieces_fetched_ahead_and_fetches_none_beyond_its_end() {
    with_cluster(4, |lab| {
        let (writer, data) = (connect(lab)?, random(24 * MIB + 5));
        writer.write("f", &data)?;
        // Returns how many bytes a new session keeps of a range, and the most reads at one time.
        let read = |offset: usize, length: usize| -> Result<(u64, u64)> {
            let files = connect(lab)?;
            let (found, most) = thread::scope(|scope| {
                let reader = scope.spawn(|| files.read_at("f", offset as u64, length as u64));
                let mut most = 0;
                while !reader.is_finished() {
                    most = most.max(reads_under_way(&files));
                    thread::sleep(Duration::from_micros(200));
                }
                (reader.join().expect("it does not panic"), most)
            });
            assert!(found? == data[offset..data.len().min(offset + length)], "from {offset} on");
            Ok((files.report().cache.context("it caches")?.bytes, most))
        };
        let (_, most) = read(0, 25 * MIB)?;
        assert!(most > 1, "{most}");
        let (bytes, _) = read(0, 4 * MIB)?;
        assert!(bytes < 5 * MIB as u64, "{bytes}");
        read(MIB + 7, 9 * MIB + 1)?;
        read(21 * MIB - 1, 9 * MIB)?;

        let files = connect(lab)?;
        let grown = thread::scope(|scope| {
            let reader = scope.spawn(|| files.read("f"));
            while !reader.is_finished() {
                writer.append("f", "+")?;
            }
            reader.join().expect("it does not panic")
        })?;
        assert!(grown.starts_with(&data) && grown[data.len()..].iter().all(|byte| *byte == b'+'));
        Ok(())
    });
}
