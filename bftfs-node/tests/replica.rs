//! Tests replicas as processes, with a client but without a mount.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use bftfs_certs::{ClusterPlan, Subject, cluster_path, init_at_level, leaf_paths};
use bftfs_client::ClientHandle;
use bftfs_dev::free_ports;
use bftfs_fs::{Call, Credentials, Errno, LEVEL, Operation, Outcome, ROOT, decode_outcome};
use bftfs_ops::{OperatorCommand, ask};
use bftfs_proto::client::How;
use bftfs_proto::types::ReplicaId;
use bytes::Bytes;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

#[path = "replica/access.rs"]
mod access;
#[path = "replica/admin.rs"]
mod admin;
#[path = "replica/aged.rs"]
mod aged;
#[path = "replica/backups.rs"]
mod backups;
#[path = "replica/commands.rs"]
mod commands;
#[path = "replica/encryption.rs"]
mod encryption;
#[path = "replica/extract.rs"]
mod extract;
#[path = "replica/holders.rs"]
mod holders;
#[path = "replica/losses.rs"]
mod losses;
#[path = "replica/mistakes.rs"]
mod mistakes;
#[path = "replica/newcomers.rs"]
mod newcomers;
#[path = "replica/parting.rs"]
mod parting;
#[path = "replica/purge.rs"]
mod purge;
#[path = "replica/requests.rs"]
mod requests;
#[path = "replica/salvage.rs"]
mod salvage;
#[path = "replica/scrubs.rs"]
mod scrubs;
#[path = "replica/sessions.rs"]
mod sessions;
#[path = "replica/spellings.rs"]
mod spellings;
#[path = "replica/starts.rs"]
mod starts;
#[path = "replica/store.rs"]
mod store;
#[path = "../../bftfs-mount/tests/mount/timing.rs"]
mod timing;
#[path = "replica/tools.rs"]
mod tools;
#[path = "replica/waits.rs"]
mod waits;

/// Nothing takes longer than this, even on a busy machine.
const PATIENCE: Duration = Duration::from_secs(60);

/// Lists a further client in the cluster file, for the next start of the replicas.
fn add_client(dir: &Path, name: &str, days: u32) -> anyhow::Result<bftfs_proto::types::ClientId> {
    bftfs_certs::make_client(dir, name, days)?;
    let key = bftfs_certs::key_of_client(&leaf_paths(dir, &Subject::Client(name.into())).0, name)?;
    let mut file = bftfs_config::ClusterFile::load(&cluster_path(dir))?;
    let id = bftfs_proto::types::ClientId(u32::try_from(file.clients.len())? + 1);
    let member = bftfs_config::cluster_file::ClientMember { name: name.into(), key, admin: false };
    file.clients.insert(id, member);
    std::fs::write(&file.path, file.to_toml())?;
    Ok(id)
}

/// A cluster of processes. They are killed when it is dropped.
struct Cluster {
    dir: tempfile::TempDir,
    replicas: Vec<Option<Child>>,
}

impl Cluster {
    fn start(replicas: u32) -> Self {
        Self::start_from(replicas, None)
    }

    /// A cluster that stays at level 1, because the last of its four replicas has never run.
    fn start_three_at_level_1() -> Self {
        let mut cluster = Self::format(4, None, 1);
        for id in 0..3 {
            cluster.replicas[id] = Some(cluster.command(id).spawn().unwrap());
        }
        let status = cluster.wait_until(0, |status| status["below_level"] == Value::from([3]));
        assert_eq!(status["agreed_level"], 1);
        cluster
    }

    /// A new cluster, optionally with the file system of an archive.
    fn start_from(replicas: u32, archive: Option<&Path>) -> Self {
        let mut cluster = Self::format(replicas, archive, LEVEL);
        cluster.start_all();
        if archive.is_some() {
            cluster.readmit();
        }
        cluster
    }

    /// The same at a level, before any replica has run.
    fn format(replicas: u32, archive: Option<&Path>, level: u32) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let port = free_ports(replicas).unwrap();
        let plan = ClusterPlan { replicas, port, ..ClusterPlan::development(dir.path()) };
        init_at_level(&plan, level).unwrap();
        let cluster = Self { dir, replicas: (0..replicas).map(|_| None).collect() };
        for id in 0..cluster.replicas.len() {
            let mut format = cluster.command_with("format", id, &cluster.data(id));
            if let Some(archive) = archive {
                format.arg("--import").arg(archive);
            }
            assert!(format.status().unwrap().success());
        }
        cluster
    }

    fn start_all(&mut self) {
        for id in 0..self.replicas.len() {
            self.replicas[id] = Some(self.command(id).spawn().unwrap());
        }
        for id in 0..self.replicas.len() {
            self.wait_until(id, |_| true);
        }
    }

    fn command(&self, id: usize) -> Command {
        self.command_with("run", id, &self.data(id))
    }

    fn command_with(&self, verb: &str, id: usize, data: &Path) -> Command {
        let subject = Subject::Replica(ReplicaId(u32::try_from(id).unwrap()));
        let (certificate, key) = leaf_paths(self.dir.path(), &subject);
        let mut command = Command::new(env!("CARGO_BIN_EXE_bftfs-node"));
        command.arg(verb).arg("--cluster").arg(cluster_path(self.dir.path()));
        command.arg("--id").arg(id.to_string()).arg("--cert").arg(certificate);
        command.arg("--key").arg(key).arg("--data").arg(data);
        let log = File::options().create(true).append(true).open(self.log(id)).unwrap();
        command.stdin(Stdio::null()).stderr(log);
        command
    }

    fn log(&self, id: usize) -> PathBuf {
        self.dir.path().join(format!("replica-{id}.log"))
    }

    fn data(&self, id: usize) -> PathBuf {
        self.dir.path().join(format!("replica-{id}")).join("data")
    }

    fn status(&self, id: usize) -> Option<Value> {
        let line = ask(&self.data(id).join("status.sock"), OperatorCommand::Status).ok()?;
        serde_json::from_str(&line).ok()
    }

    /// Waits until the status of a replica meets a condition.
    fn wait_until(&self, id: usize, holds: impl Fn(&Value) -> bool) -> Value {
        let start = Instant::now();
        loop {
            if let Some(status) = self.status(id).filter(&holds) {
                return status;
            }
            if start.elapsed() > PATIENCE {
                let log = std::fs::read_to_string(self.log(id)).unwrap();
                panic!("replica {id} says {:?}; its log:\n{log}", self.status(id));
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    fn kill(&mut self, id: usize) {
        let mut child = self.replicas[id].take().unwrap();
        child.kill().unwrap();
        child.wait().unwrap();
    }

    fn client(&self, name: &str) -> ClientHandle {
        let (certificate, key) = leaf_paths(self.dir.path(), &Subject::Client(name.into()));
        let client = ClientHandle::spawn(&cluster_path(self.dir.path()), &certificate, &key);
        let client = client.unwrap();
        let readiness = client.ready(PATIENCE);
        assert!(readiness.is_ready(), "{readiness}");
        client
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for child in self.replicas.iter_mut().flatten() {
            // The test may have failed and the process ended.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

fn call(client: &ClientHandle, operation: Operation, how: How) -> Outcome {
    let call = Call { credentials: Credentials::default(), operation };
    let result = client.call(call.encode(), how, PATIENCE).unwrap();
    decode_outcome(&result).unwrap()
}

fn mkdir(client: &ClientHandle, name: &str) -> Outcome {
    let name = Bytes::copy_from_slice(name.as_bytes());
    call(client, Operation::Mkdir { parent: ROOT, name, mode: 0o755 }, How::Ordered)
}

fn lookup(client: &ClientHandle, name: &str) -> Outcome {
    let name = Bytes::copy_from_slice(name.as_bytes());
    call(client, Operation::Lookup { parent: ROOT, name }, How::Read)
}

#[test]
fn acknowledged_writes_survive_a_crash_of_all_replicas() {
    for replicas in [1, 4] {
        let mut cluster = Cluster::start(replicas);
        let client = cluster.client("alice");
        for number in 0..300 {
            mkdir(&client, &format!("d{number}")).unwrap();
        }
        (0..cluster.replicas.len()).for_each(|id| cluster.kill(id));
        cluster.start_all();
        for number in 0..300 {
            assert!(lookup(&client, &format!("d{number}")).is_ok(), "d{number}, n={replicas}");
        }
        assert_eq!(lookup(&client, "none"), Err(Errno::ENOENT));
        assert_eq!(mkdir(&client, "d7"), Err(Errno::EEXIST));
    }
}

#[test]
fn a_killed_backup_catches_up_and_answers_again() {
    let mut cluster = Cluster::start(4);
    let client = cluster.client("alice");
    mkdir(&client, "before").unwrap();
    cluster.kill(2);
    mkdir(&client, "meanwhile").unwrap();
    cluster.replicas[2] = Some(cluster.command(2).spawn().unwrap());
    let executed = |status: &Value| status["last_executed"].as_u64();
    let level = executed(&cluster.wait_until(0, |_| true)).unwrap();
    cluster.wait_until(2, |status| executed(status) >= Some(level));
    let replies = |status: &Value| status["counters"]["sent"]["reply"]["messages"].as_u64();
    // The client reconnects with a delay. Until then the other replicas answer.
    let answers = (0..600).any(|i| {
        mkdir(&client, &format!("after{i}")).unwrap();
        std::thread::sleep(Duration::from_millis(50));
        cluster.status(2).is_some_and(|status| replies(&status) >= Some(1))
    });
    assert!(answers, "replica 2 does not answer clients");
}

#[test]
fn a_replica_reports_its_status_and_stops_on_sigterm() {
    let mut cluster = Cluster::start(1);
    let client = cluster.client("alice");
    mkdir(&client, "d").unwrap();
    let status = cluster.status(0).unwrap();
    let number = |name: &str| status[name].as_u64().unwrap_or_else(|| panic!("{name}: {status}"));
    let mut child = cluster.replicas[0].take().unwrap();
    assert_eq!(number("pid"), u64::from(child.id()));
    assert_eq!((number("id"), number("view"), number("primary")), (0, 0, 0));
    assert!(number("last_executed") >= 2, "a session and a directory");
    assert!(number("fsyncs") >= 2);
    assert!(number("certificate_days") > 36_000, "it lasts");
    assert!(status["certificates"]["client 1"].as_u64() > Some(36_000), "{status}");
    assert!(status["certificates"]["CA"].as_u64() > Some(365), "{status}");
    for name in ["messages_sent", "messages_received", "bytes_sent", "bytes_received", "cpu_us"] {
        assert!(number(name) > 0, "{name}");
    }
    let pid = Pid::from_child(&child);
    kill_process(pid, Signal::TERM).unwrap();
    assert!(child.wait().unwrap().success());
    assert!(!cluster.data(0).join("status.sock").exists());

    // It has ended its promises to clients that cache, so it answers at once.
    let silent_ms = |cluster: &Cluster| cluster.status(0).unwrap()["promises"]["silent_ms"].clone();
    cluster.start_all();
    assert_eq!(silent_ms(&cluster), 0);
    cluster.kill(0);
    cluster.start_all();
    assert_ne!(silent_ms(&cluster), 0);
}

#[test]
fn a_second_process_is_refused_and_the_first_goes_on() {
    let cluster = Cluster::start(1);
    let client = cluster.client("alice");
    let output = cluster.command(0).stderr(Stdio::piped()).output().unwrap();
    assert!(!output.status.success());
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(said.contains("in use by another process"), "{said}");
    let data = cluster.dir.path().join("elsewhere");
    assert!(cluster.command_with("format", 0, &data).status().unwrap().success());
    let mut elsewhere = cluster.command_with("run", 0, &data);
    let output = elsewhere.stderr(Stdio::piped()).output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(!output.status.success() && said.contains("UDP port"), "{said}");
    mkdir(&client, "still").unwrap();
}

#[test]
fn nearly_full_disks_refuse_contents_but_the_cluster_goes_on() {
    let mut cluster = Cluster::start(4);
    let client = cluster.client("alice");
    mkdir(&client, "before").unwrap();
    let is_scarce = |status: &Value| status["disk"]["space"] == "scarce";
    let fill = |cluster: &mut Cluster, id: usize, reserve: &str| {
        cluster.kill(id);
        let mut command = cluster.command(id);
        cluster.replicas[id] = Some(command.args(["--reserve", reserve]).spawn().unwrap());
    };
    // No disk has that much space. A single replica may be faulty or have a smaller disk.
    fill(&mut cluster, 3, "1000000T");
    cluster.wait_until(3, is_scarce);
    for number in 0..20 {
        mkdir(&client, &format!("d{number}")).unwrap();
        std::thread::sleep(Duration::from_millis(50));
    }
    fill(&mut cluster, 1, "1000000T");
    let start = Instant::now();
    let refused = (0..).map(|number| mkdir(&client, &format!("e{number}")));
    let refused =
        refused.inspect(|_| assert!(start.elapsed() < PATIENCE, "no replica reports a shortage"));
    assert_eq!(refused.filter_map(Result::err).next(), Some(Errno::ENOSPC));
    let name = Bytes::from_static(b"before");
    let rmdir = Operation::Rmdir { parent: ROOT, name, keep: false };
    call(&client, rmdir, How::Ordered).unwrap();
    // There is enough space again.
    fill(&mut cluster, 1, "0");
    let start = Instant::now();
    while let Err(errno) = mkdir(&client, "after") {
        assert_eq!(errno, Errno::ENOSPC);
        assert!(start.elapsed() < PATIENCE, "writes are still refused");
        std::thread::sleep(Duration::from_millis(100));
    }
}

#[test]
fn a_replica_that_lost_its_disk_returns_only_after_recover() {
    let mut cluster = Cluster::start(4);
    let client = cluster.client("alice");
    mkdir(&client, "before").unwrap();
    cluster.kill(3);
    std::fs::remove_dir_all(cluster.data(3)).unwrap();
    let output = cluster.command(3).stderr(Stdio::piped()).output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(!output.status.success() && said.contains("bftfs-node recover"), "{said}");
    let again = |cluster: &Cluster| {
        let mut recover = cluster.command_with("recover", 3, &cluster.data(3));
        recover.status().unwrap().success()
    };
    assert!(again(&cluster));
    assert!(!again(&cluster), "existing data is not overwritten");
    cluster.replicas[3] = Some(cluster.command(3).spawn().unwrap());
    // The replica learns its bounds while the others execute operations that do nothing; then they
    // change the view.
    let bound = |status: &Value| status["listening"][1].as_u64();
    let view = bound(&cluster.wait_until(3, |status| bound(status).is_some())).unwrap();
    for wanted in 1..=view {
        for replica in &cluster.replicas[..3] {
            let pid = Pid::from_child(replica.as_ref().unwrap());
            kill_process(pid, Signal::USR2).unwrap();
        }
        cluster.wait_until(0, |status| {
            status["view"].as_u64() >= Some(wanted) && status["active"] == true
        });
    }
    cluster.wait_until(3, |status| status["listening"].is_null());
    cluster.kill(0);
    mkdir(&client, "after").unwrap();
    assert!(lookup(&client, "before").is_ok() && lookup(&client, "after").is_ok());
}

#[test]
fn a_replica_outside_the_cluster_is_refused() {
    let cluster = Cluster::start(1);
    let (certificate, key) = leaf_paths(cluster.dir.path(), &Subject::Client("alice".into()));
    let data = cluster.dir.path().join("d");
    let said = |id: &str, certificate: &Path, key: &Path| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_bftfs-node"));
        command.arg("run").arg("--cluster").arg(cluster_path(cluster.dir.path()));
        command.args(["--id", id]).arg("--cert").arg(certificate).arg("--key").arg(key);
        let output = command.arg("--data").arg(&data).output().unwrap();
        assert!(!output.status.success());
        String::from_utf8_lossy(&output.stderr).into_owned()
    };
    let unknown = said("7", &certificate, &key);
    assert!(unknown.contains("has no replica 7: its 1 have the ids 0 to 0"), "{unknown}");
    let client = said("0", &certificate, &key);
    assert!(client.contains("is that of client 1, not of replica 0"), "{client}");
    assert!(!data.exists(), "a refused command creates nothing");
}

#[test]
fn a_replica_that_has_diverged_stops_when_it_is_told_to() {
    let mut cluster = Cluster::format(4, None, 1);
    cluster.start_all();
    cluster.kill(3);
    // With another capacity it has another initial state. From level 2 on it would be refused.
    let path = cluster_path(cluster.dir.path());
    let text = std::fs::read_to_string(&path).unwrap();
    std::fs::write(&path, text.replace("capacity_inodes = ", "capacity_inodes = 1")).unwrap();
    cluster.replicas[3] = Some(cluster.command(3).spawn().unwrap());
    cluster.wait_until(3, |_| true);
    let (client, start) = (cluster.client("alice"), Instant::now());
    while cluster.wait_until(3, |_| true)["diverged"] == false {
        call(&client, Operation::Null, How::Ordered).unwrap();
        assert!(start.elapsed() < PATIENCE, "it does not diverge");
    }
    let replica = cluster.replicas[3].as_mut().unwrap();
    kill_process(Pid::from_child(replica), Signal::TERM).unwrap();
    assert!(bftfs_dev::wait_until(PATIENCE, || replica.try_wait().unwrap().is_some()));
    let log = std::fs::read_to_string(cluster.log(3)).unwrap();
    assert!(log.contains("differs from that of a quorum"), "{log}");
}
