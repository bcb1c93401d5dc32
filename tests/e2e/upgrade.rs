//! All replicas are upgraded, one at a time, while users work: newer beside older programs.
//!
//! The programs of both releases are the test node of this build, which pretends that fallocate(2)
//! is new. `long.rs` has the tests with the programs of a real release.

use std::fs::{self, File};
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use bftfs_certs::{ClusterPlan, init_at_level};
use bftfs_dev::{MountMode, command, free_ports, wait_until};
use bftfs_proto::level::LEVEL;
use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;
use tempfile::TempDir;

use crate::admin::admin;
use crate::lab::{Lab, short_timeout, with_more_options, with_options};
use crate::refusals::arguments;
use crate::timing::bound;
use crate::workload::Load;

/// Time in which a replica takes part again, and reports its version to the others.
const PATIENCE: Duration = Duration::from_secs(30);

/// A folder with the `bftfs-node` of a release.
fn release(level: u32) -> Result<TempDir> {
    with_more_options("bftfs-node-byzantine", &format!("--level {level}"))
}

#[test]
fn newer_replicas_work_beside_older_ones() {
    let (older, newer) = (release(LEVEL).expect("programs"), release(LEVEL + 1).expect("programs"));
    with_options(
        |options| options.programs = Some(older.path().into()),
        |lab| {
            let mount = lab.mount("mnt", MountMode::Strict)?;
            let file = File::create(mount.point().join("file"))?;
            let allocate = || fallocate(&file, FallocateFlags::empty(), 0, 4096);
            let load = Load::start(mount.point());
            for id in 0..4 {
                ensure!(allocate() == Err(Errno::OPNOTSUPP), "replica {id} does not know this");
                upgrade(lab, id..id + 1, &newer)?;
            }
            ensure!(wait_until(bound(PATIENCE), || allocate().is_ok()), "all replicas know it now");
            let ledger = load.stop();
            ensure!(ledger.failures.is_empty(), "{:?}", ledger.failures);
            lab.wait_until_level(1, bound(PATIENCE))?;
            ledger.verify(mount.point())?;

            // There is no way back for one of them, and it says so. The others go on.
            lab.cluster.install(3, Some(older.path()))?;
            // It may have started before it learns what the others do.
            let _ = lab.cluster.restart(3);
            let has_ended = || lab.cluster.status_of(3).pid.is_none();
            ensure!(wait_until(bound(PATIENCE), has_ended), "it cannot follow the others");
            let log = fs::read_to_string(lab.cluster.replica_dir(3).join("log"))?;
            ensure!(log.contains("a later version of this program"), "{log}");
            fs::write(mount.point().join("after"), "text")?;
            Ok(())
        },
    );
}

/// Runs `test` on a cluster at level 4, whose programs have that level too.
fn at_level_4(test: impl FnOnce(&Lab) -> Result<()>) {
    let found = |dir: &Path| {
        let (port, clients) = (free_ports(4)?, vec!["dev".into()]);
        let file =
            init_at_level(&ClusterPlan { port, clients, ..ClusterPlan::development(dir) }, 4)?;
        for id in 0..4 {
            let own = dir.join(format!("replica-{id}"));
            let format = arguments("format", &file.path, id, &own, &own.join("data"));
            ensure!(command("bftfs-node", None)?.args(format).status()?.success(), "replica {id}");
        }
        Ok(())
    };
    let old = release(4).expect("programs");
    with_options(
        |options| {
            found(&options.dir).expect("a cluster");
            options.programs = Some(old.path().into());
        },
        test,
    );
}

/// Gives these replicas the program in `folder`.
fn upgrade(lab: &Lab, ids: Range<u32>, folder: &TempDir) -> Result<()> {
    for id in ids {
        lab.cluster.install(id, Some(folder.path()))?;
        lab.cluster.restart(id)?;
        ensure!(wait_until(bound(PATIENCE), || is_ready(lab, id)), "replica {id} is not ready");
    }
    Ok(())
}

#[test]
fn a_mount_and_its_check_refuse_level_4_and_work_after_the_rise() {
    const REASON: &str = "the cluster is below level 5";
    let newer = release(5).expect("programs");
    at_level_4(|lab| {
        let ([cluster, certificate, key], point) =
            (lab.cluster.client_files("dev"), lab.directory("point")?);
        let run = |more: &[&str]| -> Result<_> {
            let mut mount = command("bftfs-mount", None)?;
            mount.arg("--cluster").arg(&cluster).arg("--cert").arg(&certificate);
            let output = mount.arg("--key").arg(&key).args(more).arg(&point).output()?;
            Ok((output.status.code(), String::from_utf8([output.stdout, output.stderr].concat())?))
        };
        for more in [&["--daemon", "--connect-timeout", &short_timeout()][..], &["--check"]] {
            let (status, said) = run(more)?;
            ensure!(status == Some(32) && said.contains(REASON), "{more:?}: {status:?}: {said}");
        }
        upgrade(lab, 0..4, &newer)?;
        let mount = lab.mount("mnt", MountMode::Strict)?;
        fs::write(mount.point().join("file"), "text")?;
        let (status, said) = run(&["--check"])?;
        ensure!(status == Some(0) && !said.contains(REASON), "{status:?}: {said}");
        Ok(())
    });
}

#[test]
fn replicas_of_the_last_release_are_raised_to_its_level() {
    let newer = release(5).expect("programs");
    at_level_4(|lab| {
        let field = |name| lab.cluster.counters(0).ok()?.other.get(name).cloned();
        upgrade(lab, 0..3, &newer)?;
        let are_reported = || field("below_level") == Some([3].into());
        ensure!(wait_until(bound(PATIENCE), are_reported), "{:?}", field("below_level"));
        admin(lab, &["raise-level"])?;
        ensure!(wait_until(bound(PATIENCE), || field("agreed_level") == Some(5.into())));
        Ok(())
    });
}

fn is_ready(lab: &Lab, id: u32) -> bool {
    let counters = lab.cluster.status_of(id).counters;
    counters.is_some_and(|counters| {
        counters.other.get("unready").is_some_and(serde_json::Value::is_null)
    })
}
