//! `refresh` on replicas that keep their contents in directories, which fail for a time.

use std::fs::{self, File, Permissions};
use std::io::Write as _;
use std::os::unix::fs::{FileExt as _, PermissionsExt as _};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use bftfs_dev::{MountMode, command, free_ports, wait_until};
use bftfs_proto::config::CHECKPOINT_INTERVAL_SEQS;
use serde_json::Value;

use super::keys;
use crate::admin::admin;
use crate::lab::{Lab, with_cluster};
use crate::timing::bound;

const PATIENCE: Duration = Duration::from_secs(60);

#[test]
fn while_a_replica_is_in_doubt_a_wiped_host_is_finished_but_no_round_succeeds() {
    with_cluster(4, |lab| {
        let first = keys(lab)?;
        stops(lab, "trap 'exit 1' EXIT", &[])?;
        File::create(lab.cluster.dir().join("replica-1/data/store/scrub.doubt"))?;
        lab.cluster.set_options(1, &["--scrub-rate=0"])?;
        lab.cluster.restart(1)?;

        let said = lab.cluster.refresh("", &["--most", "1", "--json"])?;
        ensure!(serde_json::from_str::<Value>(&said)?["abandoned"] == "unknown", "{said}");
        ensure!(keys(lab)?[0] != first[0], "replica 0 has a new key");

        let said = stops(lab, "", &["--older-than", "100years"])?;
        ensure!(said.contains("replica 1 has had damage"), "none is due: {said}");
        Ok(())
    });
}

#[test]
fn a_round_wipes_no_silent_replica_whose_next_key_was_made_by_hand() {
    with_cluster(4, |lab| {
        let (first, office) = (keys(lab)?, lab.cluster.dir().join("office"));
        lab.cluster.refresh("", &["--most", "0"])?;
        let mut certs = command("bftfs-certs", None)?;
        ensure!(certs.args(["replica", "0", "--dir"]).arg(office).status()?.success());
        lab.cluster.kill(0)?;
        let said = stops(lab, "", &["--most", "1"])?;
        ensure!(said.contains("does not tell whether it has encrypted"), "{said}");
        ensure!(keys(lab)? == first, "no host was wiped");
        Ok(())
    });
}

/// Runs a round that must stop, and returns what it said.
fn stops(lab: &Lab, before: &str, options: &[&str]) -> Result<String> {
    match lab.cluster.refresh(before, options) {
        Ok(said) => bail!("the round did not stop: {said}"),
        Err(why) => Ok(format!("{why:#}")),
    }
}

/// Takes the directory of a replica away, as if its disk were not mounted, until a probe fails.
fn fail_bucket(lab: &Lab, id: u32) -> Result<()> {
    let objects = objects(lab, id)?;
    fs::rename(&objects, objects.with_extension("away"))?;
    let problem = || lab.cluster.counters(id).ok()?.cold().ok()?.problem;
    let fails = || problem().is_some_and(|it| it.contains("is missing"));
    ensure!(wait_until(bound(PATIENCE), fails), "no probe has failed");
    Ok(())
}

/// The directory with the objects of a replica.
fn objects(lab: &Lab, id: u32) -> Result<PathBuf> {
    let store = &lab.cluster.counters(id)?.other["store"];
    let name = store["cold"]["name"].as_str().context("it has a cold name")?;
    Ok(lab.cluster.beside(&format!("cold-{id}")).join(name))
}

/// Writes a file of which the replicas have a part only in their buckets. Returns its contents.
fn write_cold_file(lab: &Lab, encrypts: bool) -> Result<Vec<u8>> {
    for id in 0..4 {
        let dir = lab.directory(&format!("cold-{id}"))?;
        let settings = dir.with_extension("toml");
        fs::write(&settings, format!("directory = '{}'\nencrypt = {encrypts}", dir.display()))?;
        let cold = format!("--cold={}", settings.display());
        lab.cluster.set_options(id, &[&cold, "--pack-size=1"])?;
        lab.cluster.restart(id)?;
    }
    let (mount, mut contents) = (lab.mount("writer", MountMode::Strict)?, vec![0; 3 << 20]);
    fastrand::Rng::with_seed(1).fill(&mut contents);
    File::create(mount.point().join("file"))?.write_all(&contents)?;
    let checkpoint = || {
        let order = |_| fs::set_permissions(mount.point(), Permissions::from_mode(0o755));
        (0..CHECKPOINT_INTERVAL_SEQS).try_for_each(order)
    };
    let is_cold = |id| {
        let cold = lab.cluster.counters(id).and_then(|it| it.cold());
        cold.is_ok_and(|cold| cold.packs > 0 && cold.waiting_bytes == 0)
    };
    let all_are_cold = || checkpoint().is_ok() && (0..4).all(is_cold);
    ensure!(wait_until(bound(PATIENCE), all_are_cold), "the packs do not go cold");
    // A local pack goes when neither superblock names it, and the caches go with a restart.
    (0..2).try_for_each(|_| checkpoint())?;
    mount.unmount()?;
    (0..4).try_for_each(|id| lab.cluster.restart(id))?;
    Ok(contents)
}

mod long {
    use super::*;

    #[test]
    fn a_round_wipes_no_secret_that_is_not_saved_and_the_saved_one_reads_the_objects() {
        with_cluster(4, |lab| {
            let (contents, first) = (write_cold_file(lab, true)?, keys(lab)?);
            let (abandoned, dir) = (objects(lab, 0)?, lab.cluster.dir());
            let said = stops(lab, "", &[])?;
            ensure!(said.contains("has no copy of their secret"), "{said}");
            let saved = dir.join("office/identities");
            fs::create_dir(&saved)?;
            fs::copy(dir.join("replica-2/data/identity"), saved.join("south"))?;
            ensure!(stops(lab, "", &[])?.contains("has no copy") && keys(lab)? == first);

            // A change by hand looks like an interrupted round, whatever an earlier one has left.
            fs::write(dir.join("office/refresh.checked-0"), [0; 32])?;
            let mut certs = command("bftfs-certs", None)?;
            ensure!(
                certs.args(["replica", "0", "--dir"]).arg(dir.join("office")).status()?.success()
            );
            lab.cluster.kill(0)?;
            ensure!(stops(lab, "", &[])?.contains("does not tell whether it has encrypted"));
            lab.cluster.restart(0)?;

            fs::copy(dir.join("replica-0/data/identity"), saved.join("east"))?;
            let said = lab.cluster.refresh("", &["--most", "1"])?;
            ensure!(said.contains("identities/east") && keys(lab)?[0] != first[0], "{said}");
            let object = fs::read_dir(&abandoned)?.next().context("no object")??.path();
            let (bucket, out) = (lab.cluster.beside("cold-0"), lab.cluster.beside("pack"));
            let mut copy = command("bftfs-node", None)?;
            copy.arg("copy-pack").arg(object.strip_prefix(&bucket)?).arg("--cold").arg(&bucket);
            ensure!(
                copy.arg("--identity")
                    .arg(saved.join("east"))
                    .arg("--out")
                    .arg(&out)
                    .status()?
                    .success()
            );
            let pack = fs::read(out)?;
            ensure!(contents.chunks(32 << 10).any(|block| pack[48..].starts_with(block)));

            lab.cluster.refresh("", &["--most", "1", "--ignore", "1"])?;
            ensure!(keys(lab)?[1] != first[1], "the operator may give a secret up");

            // A round's check does not cover the host to which the replica is then moved by hand.
            stops(lab, "exit 1", &[])?;
            let new = dir.join("office/replica-2/replica.crt").display().to_string();
            let moved = format!("127.0.0.1:{}", free_ports(1)?);
            let set = ["--timeout", "10", "replica", "set", "2", "--certificate", &new];
            admin(lab, &[&set[..], &["--address", &moved, "--unchecked"]].concat())?;
            let said = stops(lab, "exit 1", &[])?;
            ensure!(said.contains("does not tell whether it has encrypted"), "{said}");
            Ok(())
        });
    }

    #[test]
    fn a_round_wipes_no_last_copy_of_which_no_replica_knows() {
        with_cluster(4, |lab| {
            let (contents, first) = (write_cold_file(lab, false)?, keys(lab)?);
            // The probe reads only the first byte of an object, so it does not notice this.
            for id in 1..4 {
                for object in fs::read_dir(objects(lab, id)?)? {
                    let object = File::options().write(true).open(object?.path())?;
                    object.write_all_at(&[0; 64], object.metadata()?.len() / 2)?;
                }
            }
            let said = stops(lab, "", &["--most", "1"])?;
            ensure!(said.contains("after 0 of 4") && keys(lab)? == first, "{said}");

            // Replica 0 repairs the others, and the scrubs of a later round end their doubt.
            let is_refreshed = || lab.cluster.refresh("", &["--most", "1"]).is_ok();
            ensure!(wait_until(bound(PATIENCE), is_refreshed), "every round stops");
            let mount = lab.mount("reader", MountMode::Strict)?;
            ensure!(fs::read(mount.point().join("file"))? == contents, "the file is whole");
            Ok(())
        });
    }

    #[test]
    fn a_round_wipes_no_host_while_another_replica_lacks_blocks() {
        with_cluster(4, |lab| {
            let (contents, first) = (write_cold_file(lab, false)?, keys(lab)?);
            let buckets = (1..4).map(|id| objects(lab, id)).collect::<Result<Vec<_>>>()?;

            // The objects vanish after the check, so only the refreshed replica can tell.
            let all = lab.cluster.beside("cold-").display().to_string();
            let hide = format!("for it in {all}?/*/*; do mv $it $it.away; done");
            let said = stops(lab, &hide, &["--most", "1"])?;
            ensure!(said.contains("after 1 of 4 replicas: replica 0 lacks at least"), "{said}");
            let then = keys(lab)?;
            ensure!(then[0] != first[0] && then[1..] == first[1..], "only replica 0 has a new key");

            // The word of one replica does not outweigh that of the others.
            let said = stops(lab, "", &["--ignore", "0"])?;
            ensure!(
                said.contains("replica 2 lacks") && !said.contains("replica 0 lacks"),
                "{said}"
            );
            ensure!(keys(lab)? == then, "no further host was wiped");

            for entry in buckets.iter().flat_map(fs::read_dir).flatten() {
                let path = entry?.path();
                fs::rename(&path, path.with_extension(""))?;
            }
            for id in [1, 2, 3, 0] {
                let mut scrub = command("bftfs-node", None)?;
                scrub.args(["scrub", "--socket"]).arg(lab.cluster.socket(id));
                let is_whole = || scrub.output().is_ok_and(|it| it.status.success());
                ensure!(wait_until(bound(PATIENCE), is_whole), "replica {id} stays damaged");
            }
            lab.cluster.refresh("", &[])?;
            let mount = lab.mount("reader", MountMode::Strict)?;
            ensure!(fs::read(mount.point().join("file"))? == contents, "the file is whole");
            Ok(())
        });
    }

    #[test]
    fn a_failing_bucket_stops_a_round_unless_its_replica_is_ignored_or_next() {
        with_cluster(4, |lab| {
            write_cold_file(lab, false)?;
            let (first, abandoned) = (keys(lab)?, objects(lab, 0)?);
            let count = lab.cluster.counters(0)?.cold()?.packs;
            fail_bucket(lab, 1)?;
            let said = stops(lab, "", &[])?;
            ensure!(said.contains("replica 1 cannot read") && said.contains("--ignore"), "{said}");
            let said = stops(lab, "", &["--ignore", "4"])?;
            ensure!(said.contains("there is no replica 4"), "{said}");
            ensure!(keys(lab)? == first, "no host was wiped");

            let said = lab.cluster.refresh("", &["--ignore", "1", "--most", "1", "--json"])?;
            let report = &serde_json::from_str::<Value>(&said)?["abandoned"];
            ensure!(
                report["name"].as_str().is_some_and(|name| abandoned.ends_with(name)),
                "{said}"
            );
            ensure!(report["objects"] == count, "{count} objects: {said}");
            ensure!(fs::read_dir(&abandoned)?.count() as u64 >= count, "none was deleted");

            let said = lab.cluster.refresh("", &["--most", "1"])?;
            ensure!(said.contains("replica 1 leaves") && keys(lab)?[1] != first[1], "{said}");

            // A change by hand destroys nothing, so it only warns.
            fail_bucket(lab, 2)?;
            fs::copy(lab.cluster.dir().join("office/cluster.toml"), lab.cluster.cluster_file())?;
            let mut set = lab.cluster.admin_as("admin")?;
            set.args(["--timeout", "10", "replica", "set", "3", "--address", "127.0.0.1:9"]);
            let said = String::from_utf8(set.output()?.stderr)?;
            ensure!(
                said.contains("replica 2 cannot read from its bucket. Keep the disk"),
                "{said}"
            );
            Ok(())
        });
    }
}
