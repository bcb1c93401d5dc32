//! Access given, changed and taken while the cluster runs and its user has it mounted.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, chown};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use bftfs_config::ClusterFile;
use bftfs_dev::{Durability, MountGuard, MountMode, MountRequest, find};
use bftfs_proto::members::{Change, Former, Members};
use bftfs_proto::types::{ReplicaId, Seq};
use rustix::io::Errno;
use rustix::process::Signal;

use crate::lab::{Lab, with_cluster, with_options};
use crate::timing::bound;

const PATIENCE: Duration = Duration::from_secs(30);

/// Operations that the others have forgotten the first of: more than a window and a checkpoint.
const PAST_ITS_LOG: u64 = 256 + 128 + 32;

#[test]
fn access_is_given_changed_and_taken_while_it_is_used() {
    with_cluster(4, |lab| {
        let dev = lab.mount("dev", MountMode::Strict)?;
        fs::create_dir(dev.point().join("hers"))?;
        fs::write(dev.point().join("hers/text"), "text")?;
        fs::write(dev.point().join("outside"), "secret")?;
        let carol = Guest::admit(lab, &["--subtree", "/hers", "--read-only"])?;
        for mode in [MountMode::Strict, MountMode::RoLookup] {
            let mount = carol.mount(lab, mode)?;
            is_read_only(mount.point())?;
            mount.unmount()?;
        }
        let mount = carol.mount(lab, MountMode::Strict)?;
        admin(lab, &["set", "carol", "--read-write"])?;
        fs::write(mount.point().join("new"), "new").context("she may write now")?;
        ensure!(fs::read(dev.point().join("hers/new"))? == b"new", "it is where it belongs");
        fs::hard_link(dev.point().join("outside"), dev.point().join("hers/shared"))?;
        ensure!(fs::read(mount.point().join("shared"))? == b"secret", "what is shared is seen");

        admin(lab, &["revoke", "carol"])?;
        is_refused(&mount)?;
        let said = carol.mount(lab, MountMode::Relatime).err().context("she may mount")?;
        ensure!(said.to_string().contains("Permission denied (os error 13)"), "{said}");
        ensure!(fs::read(dev.point().join("hers/text"))? == b"text", "others go on");
        let all = "--read-write --subtree /hers --uids any --gids any --squash none";
        admin(lab, &[&["set", "carol"][..], &all.split(' ').collect::<Vec<_>>()].concat())?;
        recovers(mount.point())
    });
}

#[test]
fn a_revoked_mount_is_refused_its_cache_and_saves_its_changes_durably_on_fuse() {
    with_cluster(1, |lab| {
        // Nothing that it acknowledges is sent without an fsync.
        let later = ["-o", "write_behind,commit=3600,subtype=other"];
        let disk = lab.mount_with("disk", MountMode::RoLookup, &later)?;
        let saved = disk.point().join("saved");
        let options = ["-o", "write_behind,commit=3600", "--rescue-dir", &saved.to_string_lossy()];
        let mount = Guest::admit(lab, &["--subtree", "/"])?.mount_with(
            lab,
            MountMode::Relatime,
            &options,
        )?;
        fs::write(mount.point().join("text"), "text")?;
        fs::read(mount.point().join("text"))?;
        fs::create_dir(mount.point().join("hers"))?;
        fs::write(mount.point().join("hers/plan"), "plan")?;
        admin(lab, &["revoke", "carol"])?;
        for file in ["text", "hers/plan"] {
            let error = fs::read(mount.point().join(file)).err().and_then(|it| it.raw_os_error());
            ensure!(error == Some(Errno::ACCESS.raw_os_error()), "{file}: {error:?}");
        }
        mount.process().signal(Signal::TERM)?;
        ensure!(mount.process().ended_within(4 * PATIENCE), "the mount does not end");
        let unsent = disk.counters()?.other["behind"]["unsent"].as_u64();
        ensure!(unsent == Some(0), "{unsent:?} changes of the copy are not durable");
        let copy = fs::read_dir(saved)?.next().context("nothing is saved")??.path();
        ensure!(fs::read(copy.join("files/plan"))? == b"plan");
        Ok(())
    });
}

#[test]
fn a_cluster_file_that_root_writes_anew_keeps_its_owner() -> Result<()> {
    let dir = tempfile::tempdir()?;
    bftfs_certs::init(&bftfs_certs::ClusterPlan::development(dir.path()))?;
    let path = bftfs_certs::cluster_path(dir.path());
    chown(&path, Some(900), Some(901))?;
    let (key, address) = (Some(ClusterFile::load(&path)?.replicas[0].key), "[::1]:9".parse()?);
    let (mut members, former) = (Members::default(), Former { key, until: Seq(128) });
    members.change(&Change { replica: ReplicaId(0), key, address, former });
    ClusterFile::update(&path, &members);
    ensure!(fs::read_to_string(&path)?.contains("[::1]:9"), "it is not written");
    let file = fs::metadata(&path)?;
    ensure!((file.uid(), file.gid()) == (900, 901), "{file:?}");
    Ok(())
}

#[test]
fn a_restart_and_a_state_transfer_keep_the_rules() {
    // Nothing here waits for disks: it is about states, of which there must be many.
    with_options(
        |options| options.durability = Durability::Replicated,
        |lab| {
            let dev = lab.mount("dev", MountMode::Strict)?;
            fs::create_dir(dev.point().join("hers"))?;
            fs::write(dev.point().join("hers/text"), "text")?;
            // Replica 3 knows nothing of her until it fetches a state that is past its log.
            lab.cluster.kill(3)?;
            let carol = Guest::admit(lab, &["--subtree", "/hers", "--read-only"])?;
            let mut number = 0;
            while lab.executed()[0].context("replica 0 answers")? < PAST_ITS_LOG {
                number += 1;
                fs::create_dir(dev.point().join(format!("d{number}")))?;
            }
            lab.cluster.restart(3)?;
            let level = lab.executed()[0].context("replica 0 answers")?;
            lab.wait_until_level(level, bound(PATIENCE))?;
            for id in 0..3 {
                lab.cluster.restart(id)?;
                lab.wait_until_level(level, bound(PATIENCE))?;
            }
            // Without another one, whatever she gets replica 3 agrees to.
            lab.cluster.kill(1)?;
            let mount = carol.mount(lab, MountMode::RoLookup)?;
            is_read_only(mount.point())
        },
    );
}

/// A client that no cluster file but its own names.
pub(crate) struct Guest {
    cluster_file: PathBuf,
}

impl Guest {
    pub(crate) fn admit(lab: &Lab, rule: &[&str]) -> Result<Self> {
        let dir = lab.cluster.dir();
        run(Command::new(find("bftfs-certs")?)
            .args(["client", "--unlisted", "carol", "--dir"])
            .arg(dir))?;
        let certificate = dir.join("client-carol/client.crt");
        let cluster_file = dir.join("carol.toml");
        let [certificate, out] =
            [&certificate, &cluster_file].map(|path| path.display().to_string());
        let add = ["add", "carol", "--certificate", &certificate, "--out", &out];
        admin(lab, &[&add[..], &["--uids", "any", "--gids", "any"], rule].concat())?;
        Ok(Self { cluster_file })
    }

    pub(crate) fn mount(&self, lab: &Lab, mode: MountMode) -> Result<MountGuard> {
        self.mount_with(lab, mode, &["-o", "allow_other"])
    }

    fn mount_with(&self, lab: &Lab, mode: MountMode, extra: &[&str]) -> Result<MountGuard> {
        let point = lab.directory(&format!("carol-{}-{}", mode.name(), rank()))?;
        let extra = extra.iter().map(ToString::to_string).collect();
        lab.cluster.mount(&MountRequest {
            client: Some("carol".into()),
            cluster_file: Some(self.cluster_file.clone()),
            extra,
            ..MountRequest::new(&point, mode)
        })
    }
}

/// A number that was not drawn before.
fn rank() -> u32 {
    use std::sync::atomic::{AtomicU32, Ordering};
    static NEXT: AtomicU32 = AtomicU32::new(0);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

pub(crate) fn admin(lab: &Lab, arguments: &[&str]) -> Result<()> {
    run(lab.cluster.admin_as("admin")?.args(arguments))
}

fn run(command: &mut Command) -> Result<()> {
    let output = command.output()?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{command:?}: {said}");
    Ok(())
}

/// Her directory is the root, and nothing can be changed.
fn is_read_only(point: &Path) -> Result<()> {
    ensure!(fs::read(point.join("text"))? == b"text", "she sees what is hers");
    ensure!(!point.join("outside").exists(), "and nothing else");
    let names = fs::read_dir(point)?.map(|entry| Ok(entry?.file_name()));
    ensure!(names.collect::<Result<Vec<_>>>()? == ["text"], "her directory is the root");
    let Err(error) = fs::write(point.join("text"), "changed") else { bail!("she may write") };
    ensure!(error.raw_os_error() == Some(Errno::ROFS.raw_os_error()), "{error}");
    let Err(error) = fs::create_dir(point.join("d")) else { bail!("she may make directories") };
    ensure!(error.raw_os_error() == Some(Errno::ROFS.raw_os_error()), "{error}");
    Ok(())
}

/// Every call fails. Only the first may have to learn that from the replicas.
fn is_refused(mount: &MountGuard) -> Result<()> {
    let (point, mut after_the_first) = (mount.point(), None);
    for what in ["stat", "read", "write"] {
        let error = match what {
            "stat" => fs::metadata(point.join("text")).map(drop),
            "read" => fs::read(point.join("text")).map(drop),
            _ => fs::write(point.join("more"), "more"),
        };
        let errno = error.err().and_then(|error| error.raw_os_error());
        ensure!(errno == Some(Errno::ACCESS.raw_os_error()), "{what} ends with {errno:?}");
        let retries = mount.counters()?.other["operations"]["retries"].as_u64();
        let retries = retries.context("a mount counts its retries")?;
        ensure!(*after_the_first.get_or_insert(retries) == retries, "{what} was sent again");
    }
    Ok(())
}

fn recovers(point: &Path) -> Result<()> {
    let start = Instant::now();
    while let Err(error) = fs::write(point.join("again"), "again") {
        ensure!(start.elapsed() < bound(PATIENCE), "it does not come back: {error}");
        std::thread::sleep(Duration::from_millis(100));
    }
    Ok(())
}
