//! New files whose parts are queued. How many are under way is tested with the file client.

use std::io::Write as _;
use std::time::Duration;

use anyhow::{Result, ensure};
use bftfs_client::{Cause, Errno, File, Files, OpenOptions};
use rustix::process::Signal;

use super::costs::{MIB, ordered, random};
use super::{cause, connect};
use crate::admin::admin;
use crate::lab::with_cluster;
use crate::timing::bound;

/// On a busy machine a file may be returned for being idle, or be granted before the budget.
const ATTEMPTS: u32 = 20;

fn create_large(files: &Files, path: &str) -> Result<File> {
    Ok(files.open(path, OpenOptions::new().read(true).write(true).create(true).large(true))?)
}

/// Has `write` make new files, until the file client has taken so many parts of one. Returns its
/// path.
fn queue(
    files: &Files,
    (stem, parts): (&str, u64),
    mut write: impl FnMut(&str) -> Result<()>,
) -> Result<String> {
    for attempt in 0..ATTEMPTS {
        let (path, before) = (format!("{stem}{attempt}"), files.report().behind.local);
        write(&path)?;
        let after = files.report().behind;
        ensure!(after.unsent == 0, "{path} has returned before a quorum had it");
        if after.local - before >= parts {
            return Ok(path);
        }
    }
    anyhow::bail!("the parts of {stem} are never queued")
}

#[test]
fn a_large_new_file_is_queued_and_a_quorum_has_it_when_its_write_returns() {
    with_cluster(4, |lab| {
        admin(lab, &["retain", "audit", "--for", "1h"])?;
        let (files, other, data) = (connect(lab)?, connect(lab)?, random(3 * MIB + 5));
        let mut kept = Vec::new();
        let paths = [
            queue(&files, ("written", 4), |path| Ok(files.write(path, &data)?))?,
            queue(&files, ("appended", 4), |path| Ok(files.append(path, &data)?))?,
            queue(&files, ("audit/written", 2), |path| Ok(files.write(path, &data)?))?,
            queue(&files, ("open", 4), |path| {
                let file = kept.push_mut(create_large(&files, path)?);
                file.write_at(&data[..MIB], 0)?;
                Ok(file.write_at(&data[MIB..], MIB as u64)?)
            })?,
            queue(&files, ("streamed", 100), |path| {
                let file = kept.push_mut(create_large(&files, path)?);
                data.chunks(8 << 10).try_for_each(|part| file.write_all(part))?;
                Ok(file.flush()?)
            })?,
        ];
        for path in paths {
            assert!(other.read(&path)? == data, "{path}");
        }
        Ok(())
    });
}

#[test]
fn a_stream_takes_few_operations_and_is_safe_after_its_close() {
    with_cluster(1, |lab| {
        let (files, other, data) = (connect(lab)?, connect(lab)?, random(2 * MIB));
        let mut fewest = u64::MAX;
        for path in ["a", "b", "c"] {
            fewest = fewest.min(ordered(&files, || {
                let mut file = create_large(&files, path).expect("it is new");
                data.chunks(8 << 10).for_each(|part| file.write_all(part).expect("there is room"));
                file.close()
            })?);
            assert_eq!(files.report().behind.unsent, 0);
            assert!(other.read(path)? == data);
        }
        assert!(fewest < 64, "256 writes took {fewest} operations");
        Ok(())
    });
}

#[test]
fn a_small_new_file_is_not_delegated() {
    with_cluster(1, |lab| {
        let (files, data) = (connect(lab)?, random(20_000));
        // A read that meets a change is ordered too, now and then.
        let write = |name: u32| files.write(name.to_string(), &data);
        let count = ordered(&files, || (0..20).try_for_each(write))?;
        assert!((40..60).contains(&count), "{count}");
        assert_eq!(files.report().behind.local, 0);
        Ok(())
    });
}

#[test]
fn a_full_quota_fails_the_write_and_leaves_no_hole() {
    with_cluster(1, |lab| {
        // The delegation needs 64 MiB, and ends when these are no longer free.
        admin(lab, &["capacity", "--bytes", &(68 * MIB).to_string()])?;
        let (files, data) = (connect(lab)?, random(70 * MIB));
        assert_eq!(cause(files.write("f", &data)), Some(Errno::ENOSPC.into()));
        assert_eq!(files.report().behind.unsent, 0);
        assert!(data.starts_with(&connect(lab)?.read("f")?));
        Ok(())
    });
}

/// `time_out` leaves a part in the queue while the replica is stopped, and returns why its last
/// call has failed.
fn no_later_change_overtakes(time_out: fn(&mut File) -> Result<Option<Cause>>) {
    with_cluster(1, |lab| {
        let ([cluster, certificate, key], replica) =
            (lab.cluster.client_files("admin"), lab.cluster.replica(0)?);
        let timeout = bound(Duration::from_secs(3)).min(Duration::from_secs(8));
        let files = Files::connect_with_timeout(cluster, certificate, key, timeout)?;
        let mut file = create_large(&files, "f")?;
        file.write_at("a", 0)?;
        replica.signal(Signal::STOP)?;
        let (first, second) = (time_out(&mut file), cause(files.create_dir("early")));
        replica.signal(Signal::CONT)?;
        assert!(matches!([first?, second], [Some(Cause::NoAnswer(_)), Some(Cause::NoAnswer(_))]));

        let made = (0..ATTEMPTS).any(|attempt| files.create_dir(format!("late{attempt}")).is_ok());
        assert!(made && files.report().behind.unsent == 0);
        assert_eq!(cause(connect(lab)?.metadata("early")), Some(Errno::ENOENT.into()));
        Ok(())
    });
}

#[test]
fn a_queued_write_times_out_and_no_later_change_overtakes_it() {
    no_later_change_overtakes(|file| Ok(cause(file.write_at("b", 1))));
}

#[test]
fn no_change_overtakes_streamed_parts_after_a_timeout_of_another_call() {
    no_later_change_overtakes(|file| {
        file.write_all(b"ab")?;
        Ok(cause(file.set_len(1)))
    });
}
