//! Replicas with tiny caches that keep their contents on Garage, which has to be in `PATH`.

use std::fs::{self, File, Permissions};
use std::io::Write as _;
use std::ops::Range;
use std::os::unix::fs::{FileExt as _, PermissionsExt as _};
use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::Duration;

use anyhow::{Result, ensure};
use bftfs_dev::{
    BucketFault, ColdStatus, Garage, MountGuard, MountMode, Proxy, command, wait_until,
};
use bftfs_proto::config::CHECKPOINT_INTERVAL_SEQS;
use rustix::io::Errno;

use crate::admin::admin;
use crate::lab::{Lab, with_cluster};
use crate::timing::bound;

const PATIENCE: Duration = Duration::from_secs(60);
const FILE_BYTES: usize = 6 << 20;
/// So much of a file is in full packs of 1 MiB, wherever it begins.
const COLD_BYTES: u64 = 4 << 20;

#[test]
fn cold_contents_are_read_overwritten_kept_in_a_snapshot_and_backed_up() {
    with_cold_file(4, 0..4, |site| {
        let (lab, mut changed) = (site.lab, contents(0));
        let before = site.proxy.read_bytes();
        site.compare("0", &changed, MountMode::default())?;
        ensure!(site.proxy.read_bytes() >= before + COLD_BYTES, "the bucket was not read");

        admin(lab, &["snapshot", "take", "before"])?;
        site.restart()?;
        let file = File::options().write(true).open(site.mount.point().join("0"))?;
        changed[1_500_000..1_550_000].fill(7);
        file.write_all_at(&[7; 50_000], 1_500_000)?;
        file.sync_all()?;
        site.compare("0", &changed, MountMode::default())?;
        site.compare(".snapshots/before/0", &contents(0), MountMode::default())?;

        let [backups, out] = ["backups", "out"].map(|name| lab.cluster.beside(name));
        run(&mut lab.cluster.backup_command(0, &backups)?)?;
        site.proxy.set(Some(BucketFault::Down));
        let mut extract = command("bftfs-node", None)?;
        extract.args(["backup", "extract"]).arg(&backups).args(["0", "--to"]).arg(&out);
        run(extract.arg("--signed-by").arg(lab.cluster.cluster_file()))?;
        same(&out.join("0"), &changed)
    });
}

#[test]
fn lost_objects_and_wrong_bytes_are_repaired() {
    with_cold_file(4, 1..2, |site| {
        ensure!(site.scrub(1)? == Some(0), "nothing is damaged yet");
        let written = site.proxy.written_bytes();
        site.garage.lose_objects()?;
        ensure!(site.scrub(1)? == Some(1), "the loss was not found");
        site.work_until("the repaired blocks are uploaded", || {
            Ok(site.proxy.written_bytes() >= written + COLD_BYTES / 2)
        })?;
        site.work_until("the loss is repaired", || Ok(site.scrub(1)? == Some(0)))?;
        site.wait_until_cold(COLD_BYTES / 2)?;

        site.proxy.set(Some(BucketFault::WrongBytes));
        site.restart()?;
        ensure!(site.scrub(1)? == Some(1), "the wrong bytes were not found");
        // Every quorum needs its answer now.
        site.lab.cluster.kill(3)?;
        site.compare("0", &contents(0), MountMode::Strict)?;
        site.proxy.set(None);
        site.work_until("the wrong bytes are repaired", || Ok(site.scrub(1)? == Some(0)))
    });
}

#[test]
fn a_file_that_all_buckets_have_lost_fails_alone_and_can_be_removed() {
    with_cold_file(4, 0..4, |site| {
        site.garage.lose_objects()?;
        site.restart()?;
        for mode in [MountMode::default(), MountMode::Strict] {
            let reader = mount(site.lab, "reader", mode)?;
            let read = fs::read(reader.point().join("0")).map(drop);
            ensure!(read.is_err_and(|it| Errno::from_io_error(&it) == Some(Errno::IO)));
            let has_cause = || reader.process().log_tail().contains("all replicas have lost");
            ensure!(wait_until(bound(PATIENCE), has_cause), "the log lacks the cause");
            fs::write(reader.point().join("other"), "works")?;
            reader.unmount()?;
        }
        fs::remove_file(site.mount.point().join("0"))?;
        site.work_until("no damage is left", || Ok(site.scrub(0)? == Some(0)))
    });
}

#[test]
fn rot_in_the_files_of_garage_is_repaired() {
    with_cold_file(4, 1..2, |site| {
        let (cluster, mut find) = (&site.lab.cluster, Command::new("find"));
        find.arg(cluster.beside("garage").join("data")).args(["-size", "+900k", "-print", "-quit"]);
        let path = String::from_utf8(find.output()?.stdout)?;
        let mut bytes = fs::read(path.trim_end())?;
        bytes[1000] ^= 1;
        fs::write(path.trim_end(), bytes)?;
        ensure!(site.scrub(1)? == Some(1), "the rot was not found");
        site.work_until("the rot is repaired", || Ok(site.scrub(1)? == Some(0)))?;
        run(&mut cluster.backup_command(1, &cluster.beside("backups"))?)
    });
}

#[test]
fn a_bucket_that_is_down_full_or_refuses_the_key_is_reported_and_stops_nobody() {
    with_cold_file(4, 0..1, |site| {
        let down = |is_on: bool| {
            site.proxy.set(is_on.then_some(BucketFault::Down));
            Ok(())
        };
        let faults: [&dyn Fn(bool) -> Result<()>; 3] =
            [&down, &|is_on| site.garage.set_full(is_on), &|is_on| site.garage.accept_key(!is_on)];
        for (number, fault) in (1..).zip(faults) {
            fault(true)?;
            site.write(number)?;
            site.work_until("the status names the problem", || {
                site.cold(0).map(|cold| cold.problem.is_some() && cold.waiting_bytes > 0)
            })?;
            site.compare("0", &contents(0), MountMode::default())?;
            fault(false)?;
            site.work_until("the problem is over", || {
                site.cold(0).map(|cold| cold.problem.is_none() && cold.waiting_bytes == 0)
            })?;
        }
        site.wait_until_cold(4 * COLD_BYTES)
    });
}

#[test]
fn a_single_replica_waits_for_its_bucket() {
    with_cold_file(1, 0..1, |site| {
        for mode in [MountMode::default(), MountMode::Strict] {
            site.restart()?;
            site.proxy.set(Some(BucketFault::Error(503)));
            thread::scope(|scope| {
                let read = scope.spawn(|| site.compare("0", &contents(0), mode));
                let is_reported = || site.cold(0).is_ok_and(|cold| cold.problem.is_some());
                let waits = wait_until(bound(PATIENCE), is_reported) && !read.is_finished();
                site.proxy.set(None);
                read.join().expect("it does not panic")?;
                ensure!(waits, "the read did not wait, or the status named no problem");
                Ok(())
            })?;
        }
        Ok(())
    });
}

#[test]
fn a_recovered_replica_fetches_from_cold_peers() {
    with_cold_file(4, 0..3, |site| {
        let (cluster, before) = (&site.lab.cluster, site.proxy.read_bytes());
        cluster.kill(3)?;
        fs::remove_dir_all(cluster.data_dir(3))?;
        cluster.recover(3, |_| {})?;
        ensure!(site.proxy.read_bytes() >= before + COLD_BYTES, "the bucket was not read");
        ensure!(site.scrub(3)? == Some(0), "the new store is damaged");
        cluster.kill((cluster.latest()?.primary + 1) % 3)?;
        site.compare("0", &contents(0), MountMode::Strict)
    });
}

mod long {
    mod guides;

    #[test]
    fn every_figure_of_scale_is_measured() {
        let words = "scale --runs=1 --sample=10 --files=10000 --changed-among=1000 --contents=8 \
                     --cold-contents=32";
        let report = crate::bench::run(&Vec::from_iter(words.split(' '))).expect("it works");
        let figures = report["figures"].as_array().expect("figures");
        assert_eq!(figures.len(), 42, "{report}");
        assert!(figures.iter().all(|figure| figure["value"].as_f64() > Some(0.0)), "{report}");
    }
}

struct Site<'a> {
    lab: &'a Lab,
    /// Each of its calls is ordered.
    mount: MountGuard,
    /// The replicas that use the bucket.
    ids: Range<u32>,
    proxy: Proxy,
    garage: Garage,
}

/// Runs `test` when the replicas `ids` have moved the file `0` to the bucket, and have restarted.
/// Those with even ids encrypt.
fn with_cold_file(replicas: u32, ids: Range<u32>, test: impl FnOnce(&Site<'_>) -> Result<()>) {
    with_cluster(replicas, |lab| {
        let garage = Garage::start(&lab.cluster.beside("garage"))?;
        let proxy = garage.proxy()?;
        for id in ids.clone() {
            let settings = lab.cluster.beside(&format!("cold-{id}.toml"));
            let plain = if id % 2 == 0 { "" } else { "encrypt = false" };
            let text = format!("{}scrub_rate = 0\n{plain}", garage.settings(&proxy)?);
            bftfs_dev::write_private(&settings, &text)?;
            let cold = format!("--cold={}", settings.display());
            lab.cluster.set_options(id, &[&cold, "--cache=1", "--pack-size=1"])?;
            lab.cluster.restart(id)?;
        }
        let site = Site { lab, mount: mount(lab, "mnt", MountMode::Strict)?, ids, proxy, garage };
        site.write(0)?;
        site.wait_until_cold(COLD_BYTES)?;
        site.restart()?;
        test(&site)
    });
}

impl Site<'_> {
    fn write(&self, number: u64) -> Result<()> {
        let mut file = File::create_new(self.mount.point().join(number.to_string()))?;
        file.write_all(&contents(number))?;
        Ok(file.sync_all()?)
    }

    /// Reads through a new mount, which has nothing cached.
    fn compare(&self, name: &str, expected: &[u8], mode: MountMode) -> Result<()> {
        let mount = mount(self.lab, "reader", mode)?;
        same(&mount.point().join(name), expected)?;
        mount.unmount()
    }

    fn restart(&self) -> Result<()> {
        self.ids.clone().try_for_each(|id| self.lab.cluster.restart(id))
    }

    fn cold(&self, id: u32) -> Result<ColdStatus> {
        self.lab.cluster.counters(id)?.cold()
    }

    /// Returns the exit status.
    fn scrub(&self, id: u32) -> Result<Option<i32>> {
        let mut scrub = command("bftfs-node", None)?;
        Ok(scrub.args(["scrub", "--socket"]).arg(self.lab.cluster.socket(id)).status()?.code())
    }

    fn wait_until_cold(&self, bytes: u64) -> Result<()> {
        for id in self.ids.clone() {
            self.work_until("the packs are cold", || {
                self.cold(id).map(|cold| cold.bytes >= bytes && cold.waiting_bytes == 0)
            })?;
        }
        // A local pack goes when neither superblock names it.
        (0..2 * CHECKPOINT_INTERVAL_SEQS).try_for_each(|_| self.order())
    }

    /// Orders operations meanwhile, since only the packs of a checkpoint are uploaded.
    fn work_until(&self, what: &str, holds: impl Fn() -> Result<bool>) -> Result<()> {
        let mut outcome = Ok(false);
        wait_until(bound(PATIENCE), || {
            outcome = (0..16).try_for_each(|_| self.order()).and_then(|()| holds());
            !matches!(outcome, Ok(false))
        });
        ensure!(outcome?, "not in time: {what}: {:?}", self.cold(self.ids.start));
        Ok(())
    }

    fn order(&self) -> Result<()> {
        Ok(fs::set_permissions(self.mount.point(), Permissions::from_mode(0o755))?)
    }
}

fn mount(lab: &Lab, name: &str, mode: MountMode) -> Result<MountGuard> {
    lab.mount_with(name, mode, &["--timeout", "120s"])
}

fn contents(number: u64) -> Vec<u8> {
    let mut bytes = vec![0; FILE_BYTES];
    fastrand::Rng::with_seed(number).fill(&mut bytes);
    bytes
}

fn same(path: &Path, expected: &[u8]) -> Result<()> {
    ensure!(fs::read(path)? == expected, "{} differs", path.display());
    Ok(())
}

fn run(command: &mut Command) -> Result<()> {
    let output = command.output()?;
    ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}
