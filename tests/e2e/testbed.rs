//! What needs hosts of their own: host names, and links that are cut.

mod kernel;

use std::fs;
use std::num::NonZeroU64;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bftfs_dev::testbed::{Link, Testbed};
use bftfs_dev::{Counters, wait_until};

use crate::lab::alone;
use crate::timing::bound;

/// Time in which a view change is done, and what was missed is caught up with.
const PATIENCE: Duration = Duration::from_secs(60);

/// Bytes of a log's end that are shown.
const TAIL_BYTES: usize = 2048;

/// Runs `test` on a cluster that was deployed as the document says.
pub(crate) fn with_testbed(link: Link, test: impl FnOnce(&Testbed) -> Result<()>) {
    with_bare_testbed(link, |testbed, _| testbed.deploy().and_then(|()| test(testbed)));
}

/// Runs `test` on hosts without a cluster. It also gets their directory.
pub(crate) fn with_bare_testbed(link: Link, test: impl FnOnce(&Testbed, &Path) -> Result<()>) {
    let (_alone, dir) = alone();
    let testbed = Testbed::start(dir.path(), link).expect("hosts can be made here");
    if let Err(error) = test(&testbed, dir.path()) {
        show_logs(dir.path()).expect("logs can be read");
        panic!("{error:#}");
    }
}

fn show_logs(dir: &Path) -> Result<()> {
    for host in fs::read_dir(dir.join("hosts"))? {
        for name in ["bftfs.log", "bftfs-mount.log"] {
            let log = host.as_ref().map_or_else(|_| dir.to_owned(), fs::DirEntry::path);
            let log = log.join("own/var/log").join(name);
            let text = fs::read(&log).unwrap_or_default();
            let tail = String::from_utf8_lossy(&text[text.len().saturating_sub(TAIL_BYTES)..]);
            eprintln!("--- the end of {}:\n{tail}", log.display());
        }
    }
    Ok(())
}

fn counters(testbed: &Testbed, replica: u32) -> Result<Counters> {
    let status = testbed.shell(&format!("replica-{replica}"), "bftfs-node status --json")?;
    serde_json::from_str(&status).context("the status is JSON")
}

/// Waits until this replica has executed what the others had when this was called.
fn catches_up(testbed: &Testbed, replica: u32) -> Result<()> {
    let others = (0..4).filter(|id| *id != replica).map(|id| counters(testbed, id));
    let others = others.collect::<Result<Vec<_>>>()?;
    let target = others.iter().map(|c| c.last_executed).max().context("there are others")?;
    let done = || counters(testbed, replica).is_ok_and(|c| c.active && c.last_executed >= target);
    ensure!(wait_until(bound(PATIENCE), done), "replica {replica} does not reach {target}");
    Ok(())
}

#[test]
fn a_replica_with_a_host_name_is_followed_to_another_address() {
    with_testbed(Link::default(), |testbed| {
        let stop = format!("kill {0}; tail --pid {0} -f /dev/null", counters(testbed, 1)?.pid);
        testbed.shell("replica-1", &stop)?;
        testbed.shell("replica-1", "tar -cf /mnt/exchange/disk /etc/bftfs /var/lib/bftfs*")?;
        let start = "nohup bftfs-node run >>/var/log/bftfs.log 2>&1 &";
        testbed.shell("spare-0", &format!("tar -xf /mnt/exchange/disk -C /\n{start}"))?;
        let rename = "sed -i 's/^192.0.2.11 /192.0.2.30 /' /etc/hosts";
        for host in ["replica-2", "replica-3", "alice", "bob"] {
            testbed.shell(host, rename)?;
        }
        // Now no quorum is without it.
        testbed.change_link("replica-0", |link| link.cut = true)?;
        testbed.shell("alice", "echo found >/mnt/bftfs/f")?;
        let read = testbed.shell("bob", "cat /mnt/bftfs/f")?;
        ensure!(read == "found\n", "bob reads {read:?}");
        Ok(())
    });
}

#[test]
fn work_goes_on_while_the_link_of_the_primary_is_cut() {
    with_testbed(Link { delay: Duration::from_millis(5), ..Link::default() }, |testbed| {
        let primary = counters(testbed, 0)?.primary;
        let cut = format!("replica-{primary}");
        testbed.change_link(&cut, |link| link.cut = true)?;
        testbed.shell("alice", "echo without it >/mnt/bftfs/f; mkdir /mnt/bftfs/d")?;
        let backup = (primary + 1) % 4;
        ensure!(counters(testbed, backup)?.primary != primary, "another replica is the primary");
        testbed.change_link(&cut, |link| link.cut = false)?;
        catches_up(testbed, primary)?;
        let read = testbed.shell("bob", "ls /mnt/bftfs; cat /mnt/bftfs/f")?;
        ensure!(read == "d\nf\ngreeting\nwithout it\n", "bob reads {read:?}");
        Ok(())
    });
}

#[test]
fn a_mount_that_is_cut_off_shows_nothing_old() {
    with_testbed(Link::default(), |testbed| {
        let read = |how: &str| testbed.shell("alice", &format!("{how} cat /mnt/bftfs/greeting"));
        ensure!(read("")? == "hello\n", "it is in the cache of alice");
        testbed.change_link("alice", |link| link.cut = true)?;
        // Waits until the leases of alice are over.
        testbed.shell("bob", "echo changed >/mnt/bftfs/greeting")?;
        ensure!(read("timeout 1").is_err(), "alice is served from her cache");
        let logged = "grep -c 'nothing is served from the cache' /var/log/bftfs-mount.log";
        let once = || testbed.shell("alice", logged).is_ok_and(|lines| lines == "1\n");
        ensure!(wait_until(bound(PATIENCE), once), "the log of alice does not say so once");
        testbed.change_link("alice", |link| link.cut = false)?;
        ensure!(read("")? == "changed\n", "alice reads what bob wrote");
        Ok(())
    });
}

#[test]
fn large_reads_go_on_when_the_link_drops_to_a_megabit() {
    with_testbed(Link { delay: Duration::from_millis(10), ..Link::default() }, |testbed| {
        let (copy, file) = ("/mnt/exchange/large", "/mnt/bftfs/large");
        testbed.shell("bob", &format!("head -c 12M /dev/urandom >{copy}; cp {copy} {file}"))?;
        // Backwards, so that nothing is read ahead.
        let compare = |mib: u32| {
            let read = format!("dd if={file} bs=1M count=1 skip={mib}");
            testbed.shell("alice", &format!("{read} | cmp -n 1M - {copy} 0 {mib}M")).map(drop)
        };
        (3..12).rev().try_for_each(compare)?;
        testbed.change_link("alice", |link| link.rate = NonZeroU64::new(1_000_000))?;
        [2, 1].into_iter().try_for_each(compare)
    });
}
