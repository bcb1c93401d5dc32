//! What operators are told of a client that delays others.

use std::fs;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use bftfs_dev::{MountMode, wait_until};
use rustix::process::Signal;

use crate::admin::{Guest, admin};
use crate::history_admin::{Http, status};
use crate::lab::with_cluster;

/// Longer than a correct client takes to acknowledge an invalidation, and shorter than its lease.
const FROZEN: Duration = Duration::from_millis(1300);
const PATIENCE: Duration = Duration::from_secs(240);

#[test]
fn a_mount_that_freezes_again_and_again_is_named_until_it_is_revoked() {
    with_cluster(4, |lab| {
        let http = Http::serve(lab)?;
        let told = || -> Result<String> { Ok(status(lab)? + &http.metrics()?) };
        let writer = lab.mount("writer", MountMode::Strict)?;
        let reader = Guest::admit(lab, &["--subtree", "/", "--read-only"])?
            .mount(lab, MountMode::Relatime)?;
        let [written, read] = [&writer, &reader].map(|mount| mount.point().join("file"));
        fs::write(&written, "text")?;

        let began = Instant::now();
        while !told()?.contains("(carol): recalls ") {
            ensure!(began.elapsed() < PATIENCE, "nobody is named: {}", told()?);
            fs::read(&read)?;
            reader.process().signal(Signal::STOP)?;
            thread::scope(|scope| -> Result<()> {
                let change = scope.spawn(|| fs::write(&written, "text"));
                thread::sleep(FROZEN);
                reader.process().signal(Signal::CONT)?;
                Ok(change.join().expect("it does not panic")?)
            })?;
            thread::sleep(FROZEN);
        }
        let all = told()?;
        let (_, rest) = all.split_once("bftfs_delay_seconds{client=\"").context(all.clone())?;
        let (id, _) = rest.split_once('"').context("a label ends")?;
        ensure!(all.contains(&format!("`bftfs-node admin revoke {id}` stops it")), "{all}");

        admin(lab, &["revoke", id])?;
        let is_gone = || told().is_ok_and(|it| !it.contains("delays") && !it.contains("delay_sec"));
        ensure!(wait_until(Duration::from_secs(10), is_gone), "{}", told()?);
        Ok(())
    });
}
