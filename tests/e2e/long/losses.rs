//! `docs/repair.md` on Garage, with a server for each replica: after each disaster, exactly the
//! named files are missing.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{FileExt as _, PermissionsExt as _};
use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bftfs_certs::former_cluster_path;
use bftfs_client::Files;
use bftfs_config::ClusterFile;
use bftfs_dev::{BucketFault, Garage, MountMode, MountRequest, Proxy, command, wait_until};
use bftfs_fs::{Call, Credentials, Logged, Operation};
use bftfs_proto::config::CHECKPOINT_INTERVAL_SEQS;
use bftfs_proto::types::Wall;
use rustix::io::Errno;
use serde_json::Value;

use super::{PATIENCE, released};
use crate::admin::admin;
use crate::history_survives::node;
use crate::lab::{Lab, with_cluster};
use crate::timing::bound;

const FILES: [&str; 4] = ["/cases/a", "/audit/log", "/cases/b", "/cases/c"];
/// The MiB around the middle of a file has nothing of another one.
const FILE_BYTES: usize = 5 << 19;
const MIDDLE: usize = FILE_BYTES / 2;
/// The setting with which a file's bytes can be found in a bucket.
const PLAIN: &str = "encrypt = false\n";

#[test]
fn rot_and_an_emptied_bucket_cost_nothing() {
    with_site(|site| {
        site.rot(0, FILES[0])?;
        site.servers[1].0.lose_objects()?;
        site.stop()?;
        ensure!(named(&mut node(site.lab, "lost", 1)?, 1)?.len() == FILES.len());
        // An outage is no loss.
        let proxy = &site.servers[2].1;
        proxy.set(Some(BucketFault::Error(503)));
        thread::scope(|scope| {
            scope.spawn(|| {
                wait_until(bound(PATIENCE), || proxy.disturbed() >= 8);
                proxy.set(None);
            });
            named(&mut node(site.lab, "lost", 2)?, 0)
        })?;
        site.start()?;
        for id in [0, 1] {
            site.work_until("the bucket is repaired", || {
                let mut scrub = command("bftfs-node", None)?;
                scrub.args(["scrub", "--socket"]).arg(site.lab.cluster.socket(id));
                Ok(scrub.output()?.status.success())
            })?;
        }
        site.lacks_only(&[], None)?;
        site.stop()?;
        (0..2).try_for_each(|id| named(&mut node(site.lab, "lost", id)?, 0).map(drop))
    });
}

#[test]
fn a_cluster_that_waits_for_a_file_which_all_buckets_have_lost_comes_back() {
    with_site(|site| {
        let (lab, lost) = (site.lab, FILES[2]);
        // Its last call is never answered.
        let [cluster, certificate, key] = lab.cluster.client_files("admin");
        let files =
            Files::connect_with_timeout(cluster, certificate, key, Duration::from_secs(30))?;
        files.write("/last", "acknowledged")?;
        let ino = files.metadata(lost)?.ino;
        let grant = || files.ask(Operation::RedelegateRanges { ino, files_max: 100 }).is_ok();
        ensure!(wait_until(PATIENCE, grant), "the directory is not delegated");
        (0..4).try_for_each(|id| site.rot(id, lost))?;
        site.start()?;
        // A correct holder would log the whole block.
        let write =
            Operation::Write { ino, offset: MIDDLE as u64, append: false, data: "x".into() };
        let data = Call { credentials: Credentials::default(), operation: write }.encode();
        let entries = vec![Logged { time: Wall(0), bytes: data.len().try_into()? }];
        let log = Operation::Log { first: 0, entries, returned: Vec::new(), data };
        ensure!(files.ask(log).is_err());
        let mut status = command("bftfs-node", None)?;
        let [said, _] = run(status.args(["status", "--socket"]).arg(lab.cluster.socket(0)), 0)?;
        ensure!(said.contains(&format!(" s for contents of {lost:?}")), "{said}");
        drop(files);

        site.stop()?;
        let archive = lab.cluster.beside("archive");
        let names = named(node(lab, "export", 0)?.args(["--salvage", "--out"]).arg(&archive), 3)?;
        ensure!(names == [lost], "{names:?}");
        site.lose_replicas()?;
        site.import(&archive)?;
        site.lacks_only(&[lost], Some(&released()?))?;
        site.lacks_only(&[lost], None)?;

        let mount = lab.mount("mnt", MountMode::default())?;
        ensure!(fs::read(mount.point().join("last"))? == b"acknowledged");
        fs::write(mount.point().join(&lost[1..]), contents(lost))?;
        mount.unmount()?;
        let mount = lab.mount("mnt", MountMode::Strict)?;
        ensure!(fs::read(mount.point().join(&lost[1..]))? == contents(lost));
        mount.unmount()
    });
}

#[test]
fn a_damaged_backup_in_a_bucket_is_salvaged() {
    with_site(|site| {
        let (cluster, lost) = (&site.lab.cluster, FILES[1]);
        let _garage = Garage::start(&cluster.beside("garage-4"))?;
        let (bucket, archive) = (cluster.beside("garage-4/cold.toml"), cluster.beside("archive"));
        fs::write(&bucket, fs::read_to_string(&bucket)? + PLAIN)?;
        run(&mut cluster.backup_command(0, &bucket)?, 0)?;
        site.rot(4, lost)?;
        let former = ClusterFile::load(&cluster.cluster_file())?.id;
        let trust =
            format!("--signed-by={}", former_cluster_path(cluster.dir(), &former).display());
        site.stop()?;
        site.lose_replicas()?;
        let [_, said] =
            run(node(site.lab, "restore", 0)?.args([&trust, "--from"]).arg(&bucket), 1)?;
        ensure!(said.contains("backup salvage"), "{said}");
        let mut salvage = command("bftfs-node", None)?;
        salvage.args(["backup", "salvage", &trust]).arg(bucket).arg("--out").arg(&archive);
        let names = named(&mut salvage, 3)?;
        ensure!(names == [lost], "{names:?}");
        site.import(&archive)?;
        site.lacks_only(&[lost], None)
    });
}

struct Site<'a> {
    lab: &'a Lab,
    servers: Vec<(Garage, Proxy)>,
}

/// Runs `test` when the files are in a snapshot, and in the buckets.
fn with_site(test: impl FnOnce(&Site<'_>) -> Result<()>) {
    with_cluster(4, |lab| {
        let (cluster, mut site) = (&lab.cluster, Site { lab, servers: Vec::new() });
        for id in 0..4 {
            let garage = Garage::start(&cluster.beside(&format!("garage-{id}")))?;
            let (proxy, settings) = (garage.proxy()?, cluster.beside(&format!("cold-{id}.toml")));
            let text = garage.settings(&proxy)? + PLAIN + "scrub_rate = 0";
            bftfs_dev::write_private(&settings, &text)?;
            let cold = format!("--cold={}", settings.display());
            cluster.set_options(id, &[&cold, "--cache=1", "--pack-size=1"])?;
            site.servers.push((garage, proxy));
        }
        site.start()?;
        admin(lab, &["retain", "audit", "--for", "7y"])?;
        let mount = lab.mount("mnt", MountMode::Strict)?;
        fs::create_dir(mount.point().join("cases"))?;
        FILES.iter().try_for_each(|it| fs::write(mount.point().join(&it[1..]), contents(it)))?;
        mount.unmount()?;
        admin(lab, &["snapshot", "take", "before"])?;
        site.work_until("the packs are cold", || {
            let cold = cluster.all_counters().filter_map(|counters| counters.cold().ok());
            Ok(cold.filter(|it| it.bytes >= 8 << 20 && it.waiting_bytes == 0).count() == 4)
        })?;
        test(&site)
    });
}

impl Site<'_> {
    fn start(&self) -> Result<()> {
        (0..4).try_for_each(|id| self.lab.cluster.restart(id))
    }

    fn stop(&self) -> Result<()> {
        (0..4).try_for_each(|id| self.lab.cluster.replica(id)?.stop())
    }

    fn lose_replicas(&self) -> Result<()> {
        (0..4).try_for_each(|id| fs::remove_dir_all(self.lab.cluster.data_dir(id)))?;
        bftfs_dev::found_again(self.lab.cluster.dir(), &[]).map(drop)
    }

    fn import(&self, archive: &Path) -> Result<()> {
        for id in 0..4 {
            let [_, said] = run(node(self.lab, "format", id)?.arg("--import").arg(archive), 0)?;
            ensure!(said.contains("INCOMPLETE"), "{said}");
        }
        self.start()?;
        admin(self.lab, &["readmit", "dev"]).map(drop)
    }

    /// Packs move with checkpoints, and both superblocks have the result two checkpoints later.
    fn work_until(&self, what: &str, holds: impl Fn() -> Result<bool>) -> Result<()> {
        let mount = self.lab.mount("mnt", MountMode::Strict)?;
        let order = |_| fs::set_permissions(mount.point(), Permissions::from_mode(0o755));
        let works = || (0..16).try_for_each(order).is_ok() && holds().unwrap_or(false);
        ensure!(wait_until(bound(PATIENCE), works) || holds()?, "not in time: {what}");
        (0..2 * CHECKPOINT_INTERVAL_SEQS).try_for_each(order)?;
        mount.unmount()
    }

    /// Flips a bit where a server keeps the middle of a file.
    fn rot(&self, server: u32, file: &str) -> Result<()> {
        let data = self.lab.cluster.beside(&format!("garage-{server}/data"));
        let [found, _] = run(Command::new("find").arg(data).args(["-type", "f"]), 0)?;
        let (wanted, mut is_found) = (&contents(file)[MIDDLE..][..16], false);
        for path in found.lines() {
            let mut bytes = fs::read(path)?;
            if let Some(at) = bytes.windows(wanted.len()).position(|it| it == wanted) {
                (bytes[at], is_found) = (bytes[at] ^ 1, true);
                fs::write(path, bytes)?;
            }
        }
        ensure!(is_found, "server {server} does not have {file}");
        Ok(())
    }

    /// Checks all files through a default mount, by default of this release.
    fn lacks_only(&self, lost: &[&str], programs: Option<&Path>) -> Result<()> {
        let request = self.lab.cluster.mount_request("mnt", MountMode::default())?;
        let request = MountRequest { programs: programs.map(Path::to_owned), ..request };
        let mount = self.lab.cluster.mount(&request)?;
        let errno = |error: std::io::Error| Errno::from_io_error(&error);
        for (top, name) in
            [".", ".snapshots/before"].iter().flat_map(|top| FILES.map(|it| (top, it)))
        {
            // So many changes get the mount a delegation.
            (0..8).try_for_each(|_| fs::write(mount.point().join("cases/busy"), name))?;
            let (path, whole) = (mount.point().join(top).join(&name[1..]), contents(name));
            let expected = if lost.contains(&name) { Err(Some(Errno::IO)) } else { Ok(&whole) };
            ensure!(fs::read(&path).map_err(errno) == expected.cloned(), "{top}{name} differs");
            for at in [0, FILE_BYTES - 100] {
                let mut part = [0; 100];
                File::open(&path)?.read_exact_at(&mut part, at as u64).context("an intact part")?;
                ensure!(part == whole[at..][..100], "{top}{name} differs at {at}");
            }
            if expected.is_err() {
                for how in ["--sparse=auto", "--sparse=always"] {
                    run(Command::new("cp").arg(how).arg(&path).arg(mount.point().join("copy")), 1)?;
                }
            }
        }
        let removed = fs::remove_file(mount.point().join("audit/log")).map_err(errno);
        ensure!(removed == Err(Some(Errno::PERM)), "the log is not retained: {removed:?}");
        mount.unmount()
    }
}

fn contents(file: &str) -> Vec<u8> {
    let mut bytes = vec![0; FILE_BYTES];
    fastrand::Rng::with_seed(file.bytes().map(u64::from).sum()).fill(&mut bytes);
    bytes
}

/// The paths that a command lists as lost.
fn named(command: &mut Command, status: i32) -> Result<Vec<Value>> {
    let [out, _] = run(command.arg("--json"), status)?;
    let report: Value = serde_json::from_str(&out)?;
    Ok(report["lost"].as_array().context(out)?.iter().map(|it| it["path"].clone()).collect())
}

/// Returns standard output and standard error.
fn run(command: &mut Command, status: i32) -> Result<[String; 2]> {
    let output = command.output()?;
    ensure!(output.status.code() == Some(status), "{command:?}: {output:?}");
    Ok([output.stdout, output.stderr].map(|it| String::from_utf8_lossy(&it).into_owned()))
}
