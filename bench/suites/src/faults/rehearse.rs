//! The bad days of `docs/recovery.md`, rehearsed: something breaks while users work, the operator
//! does what the document says, and the longest time for which users waited is reported.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use bftfs_dev::harness::output::{self, right, table};
use bftfs_dev::harness::progress::Progress;
use bftfs_dev::{Lie, MountMode, MountRequest, find, say};
use clap::{Args, ValueEnum};
use rustix::io::Errno;
use rustix::process::Signal;
use serde::Serialize;
use serde_json::Value;

use super::disk::fill_one;
use super::load::{Load, longest_pause};
use super::testbed::{Testbed, run_command, wait_for};

/// Time in which users work undisturbed, before and after.
const CALM: Duration = Duration::from_secs(1);
/// How long two replicas are down.
const OUTAGE: Duration = Duration::from_secs(3);
/// The replica that breaks, where it does not matter which one.
const BROKEN: u32 = 3;

/// Options of `bftfs-bench rehearse`.
#[derive(Debug, Args)]
pub struct RehearseOptions {
    /// Rehearse only these days
    #[arg(value_name = "DAY", value_enum)]
    days: Vec<Day>,
    #[command(flatten)]
    paths: output::RunPaths,
    /// Directory with `bftfs-node` and `bftfs-mount` of an earlier release, from which `upgrade`
    /// begins
    #[arg(long, value_name = "DIR")]
    old: Option<PathBuf>,
}

/// What happens, and what the operator does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
enum Day {
    /// The primary crashes and is started again
    Crash,
    /// A disk dies: the replica gets an empty one and recovers
    DiskDied,
    /// A disk is full: the replica stops, and is started when there is room
    DiskFull,
    /// A replica lies until the others name it; it is set up again
    Liar,
    /// Two replicas are down for three seconds, more than the cluster tolerates
    TwoDown,
    /// All replicas lose power and are started again
    Power,
    /// The key of a client was stolen: its access is revoked
    StolenKey,
    /// The server of a replica is replaced by another one
    NewServer,
    /// The key of a replica was stolen: it gets another one
    ReplicaKey,
    /// One replica after the other gets a clean host and another key
    Refresh,
    /// All replicas are restarted one after the other, as for an upgrade
    Upgrade,
    /// The CA is replaced, and its certificates, and every connection is made anew
    NewCa,
    /// A backup is made, and read again
    Backup,
}

/// What users noticed.
#[derive(Debug, Serialize)]
struct Notice {
    day: Day,
    /// The longest time without a completed call, in milliseconds.
    waited_ms: f64,
    /// From the event until the operator was done and all replicas were up to date, in seconds.
    mended_s: f64,
}

/// Rehearses the days and prints what users noticed.
///
/// # Errors
/// If a call of a user failed, or the cluster is not whole in the end.
pub fn run(options: &RehearseOptions) -> Result<()> {
    options.paths.check()?;
    let dir = options.paths.temporary()?;
    let days = if options.days.is_empty() { Day::value_variants() } else { &options.days };
    let progress = Progress::new(days.len());
    let mut notices = Vec::new();
    for day in days {
        let name = day.name();
        progress.begin(&name);
        let old = options.old.clone().filter(|_| *day == Day::Upgrade);
        let notice = rehearse(dir.path(), *day, old).with_context(|| name.clone())?;
        progress.end(&format!("{name}: users waited for {:.0} ms", notice.waited_ms));
        notices.push(notice);
    }
    let mut rows = table(["day", "users waited, ms", "mended after, s"]);
    for Notice { day, waited_ms, mended_s } in &notices {
        rows.add_row([day.name(), format!("{waited_ms:.0}"), format!("{mended_s:.1}")]);
    }
    say(right(rows, 1));
    options.paths.write(&notices)
}

fn rehearse(dir: &Path, day: Day, old: Option<PathBuf>) -> Result<Notice> {
    let lie = Lie { role: "replay".into(), on_signal: true };
    let liars = (day == Day::Liar).then_some((BROKEN, lie));
    let liars = liars.into_iter().collect::<BTreeMap<_, _>>();
    let testbed = Testbed::of(dir, liars, old)?;
    let load = Load::start(testbed.mount.point())?;
    thread::sleep(CALM);
    let start = Instant::now();
    day.happen(&testbed)?;
    testbed.settle()?;
    let mended = start.elapsed();
    thread::sleep(CALM);
    let done = load.stop()?;
    let waited = longest_pause(&done, start, Instant::now());
    Ok(Notice { day, waited_ms: waited.as_secs_f64() * 1e3, mended_s: mended.as_secs_f64() })
}

impl Day {
    fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    fn happen(self, testbed: &Testbed) -> Result<()> {
        let cluster = &testbed.cluster;
        match self {
            Self::Crash => {
                let primary = testbed.cluster.latest()?.primary;
                cluster.kill(primary)?;
                thread::sleep(CALM);
                cluster.restart(primary)
            }
            Self::DiskDied => {
                cluster.kill(BROKEN)?;
                set_up_again(testbed)
            }
            Self::DiskFull => fill_one(testbed).map(drop),
            Self::Liar => {
                cluster.replica(BROKEN)?.signal(Signal::USR1)?;
                wait_for("nobody names the liar", || is_named(testbed).then_some(()))?;
                cluster.replica(BROKEN)?.stop()?;
                set_up_again(testbed)
            }
            Self::TwoDown => {
                let two = [BROKEN, (testbed.cluster.latest()?.primary + 1) % BROKEN];
                two.iter().try_for_each(|id| cluster.kill(*id))?;
                thread::sleep(OUTAGE);
                two.iter().try_for_each(|id| cluster.restart(*id))
            }
            Self::Power => {
                (0..cluster.replicas()).try_for_each(|id| cluster.kill(id))?;
                (0..cluster.replicas()).try_for_each(|id| cluster.restart(id))
            }
            Self::StolenKey => revoke_a_client(testbed),
            Self::NewServer => cluster.replace(BROKEN),
            Self::ReplicaKey => cluster.rotate_key(BROKEN),
            Self::Refresh => cluster.refresh("", &[]).map(drop),
            Self::Upgrade => restart_all(testbed),
            Self::NewCa => {
                for step in [&["new-ca"][..], &["renew"], &["new-ca", "--finish"]] {
                    let mut certs = Command::new(find("bftfs-certs")?);
                    run_command(certs.args(step).arg("--dir").arg(cluster.dir()))?;
                }
                restart_all(testbed)
            }
            Self::Backup => back_up(testbed),
        }
    }
}

/// Restarts all replicas with the programs of this build, one after the other.
fn restart_all(testbed: &Testbed) -> Result<()> {
    let cluster = &testbed.cluster;
    (0..cluster.replicas()).try_for_each(|id| {
        cluster.install(id, None)?;
        cluster.restart(id)?;
        wait_for("it does not become ready", || is_ready(testbed, id).then_some(()))
    })
}

/// Recovers a stopped replica with an empty data directory.
fn set_up_again(testbed: &Testbed) -> Result<()> {
    let data = testbed.cluster.replica_dir(BROKEN).join("data");
    fs::remove_dir_all(&data).with_context(|| format!("cannot remove {}", data.display()))?;
    testbed.cluster.recover(BROKEN, |_| {})
}

fn is_ready(testbed: &Testbed, id: u32) -> bool {
    let counters = testbed.cluster.status_of(id).counters;
    counters.is_some_and(|counters| counters.other.get("unready").is_some_and(Value::is_null))
}

/// Whether another replica reports that the broken one is faulty.
fn is_named(testbed: &Testbed) -> bool {
    let name = format!("replica {BROKEN}");
    let others = testbed.cluster.status().into_iter().filter(|replica| replica.id != BROKEN);
    let caught = |report: Value| report.get(&name).is_some();
    others.filter_map(|replica| replica.counters?.other.get("caught").cloned()).any(caught)
}

/// Mounts as a client whose access is then revoked, and waits until its calls are refused.
fn revoke_a_client(testbed: &Testbed) -> Result<()> {
    let (cluster, client) = (&testbed.cluster, "guest");
    let point = cluster.dir().join("stolen");
    fs::create_dir(&point)?;
    let own = MountRequest::new(&point, MountMode::Relatime);
    let mount = cluster.mount(&MountRequest { client: Some(client.into()), ..own })?;
    fs::read_dir(&point).context("the key is valid")?;
    run_command(cluster.admin_as("admin")?.args(["revoke", client]))?;
    wait_for("the key is still accepted", || {
        let refused = fs::metadata(&point).err()?.raw_os_error();
        (refused == Some(Errno::ACCESS.raw_os_error())).then_some(())
    })?;
    mount.unmount()
}

/// Makes a backup beside a replica, and the data directory of a new cluster from it.
fn back_up(testbed: &Testbed) -> Result<()> {
    let cluster = &testbed.cluster;
    let (own, backups) = (cluster.replica_dir(BROKEN), cluster.dir().join("backups"));
    let node = |verb: &str, cluster_file: &Path, data: &Path| -> Result<Command> {
        let mut node = Command::new(find("bftfs-node")?);
        node.arg(verb).arg("--cluster").arg(cluster_file).arg("--data").arg(data);
        Ok(node)
    };
    let mut backup = node("backup", &cluster.cluster_file(), &own.join("data"))?;
    run_command(backup.arg("--to").arg(&backups))?;
    let new = cluster.dir().join("new");
    fs::create_dir(&new)?;
    for name in ["cluster.toml", "ca.crt", "ca.key"] {
        fs::copy(cluster.dir().join(name), new.join(name)).with_context(|| name.to_owned())?;
    }
    run_command(Command::new(find("bftfs-certs")?).args(["new-id", "--dir"]).arg(&new))?;
    let mut restore = node("restore", &new.join("cluster.toml"), &new.join("data"))?;
    restore.arg("--cert").arg(own.join("replica.crt")).arg("--key").arg(own.join("replica.key"));
    run_command(restore.arg("--from").arg(&backups).arg("--signed-by").arg(cluster.cluster_file()))
}
