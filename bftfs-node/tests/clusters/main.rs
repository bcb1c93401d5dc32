//! Clusters that the programs of each release really ran.
//!
//! Each `RELEASE.tar.xz` holds a cluster of four replicas that the programs of a release really
//! ran. It is never edited. They cover levels 1 to 6.
//!
//! The private keys in these files are test keys. They are public, and protect nothing.
//!
//! - `data/0`, `data/1`: data directories after a clean stop
//! - `data/2`, `data/3`: data directories after SIGKILL
//! - `stopped.archive`, `killed.archive`: what that release exported from replicas 0 and 2
//! - `listing.txt`: what its mount showed: name, inode, mode, links, owner, group, device, size,
//!   blocks, three times, and checksums of attributes and contents
//! - `ca/`: the cluster file, and the certificates and test keys of the replicas and an
//!   administrator
//! - `backup/`: from 0.2.0 on: a signed backup, which has `/stored`
//! - `joint/`: from 0.2.0 on: one founder's files and test keys of another, joint cluster; what
//!   `bftfs-certs show` printed; and a backup after two founders admitted a user
//! - `snapshots.txt`: from 0.3.0 on: the listings of two snapshots and of the first of a schedule.
//!   `/audit` is retained
//! - `cold/`: from 0.3.0 on: the cold packs of replicas 1 and 2
//! - `answers/`: from 0.4.0 on: what `admin authors`, `reservations` and `log` printed before the
//!   backup (`stored`) and at the end (`recent`)
//! - `receipt/`, `signers`, `copy/`: from 0.4.0 on: a signed receipt of `/audit` in a snapshot, the
//!   public key, and the files. Today's programs must accept it, and derive the same
//! - `salvaged.archive`: from 0.4.0 on: the salvage of a damaged copy of the backup. One block of
//!   `/stored/changed` is marked as lost, and from 0.5.0 on an extended attribute of `/stored/a/0`
//! - `ca/client-carol/`: from 0.5.0 on: the certificate, key and `client.entry` of a client that
//!   the cluster file does not list
//! - `encrypted/`: from 0.5.0 on: another cluster, of one replica that encrypts
//! - `erased/`: from 0.6.0 on: another cluster of one replica, with `ca/`, `data/0` and `backup/`.
//!   It has an erased file, a sealed one, and a new one that a killed mount holds. Those named
//!   `stored-…` are so in the backup, and those named `recent-…` only in the journal
//!
//! `/stored` is in a checkpoint, and nearly all of `/recent` only in the journals. Each has hard
//! and symbolic links, a sparse file, special files, a long name, extended attributes and ACLs. One
//! rule of a client is in the checkpoint, and two later ones are not. A mount that was killed holds
//! 30 locks on one file, and an open file without a name.
//!
//! From 0.4.0 on, `/audit` is append-only and has two reservations, two holds, and a file with a
//! grace. The backup of the joint cluster has two waiting requests of one founder, and one that was
//! replaced.
//!
//! From 0.5.0 on, backups have second copies of their metadata. `/audit/case` is closed in the last
//! checkpoint, and `/audit/late` in the journals. The backup has neither.
//!
//! Encrypted bytes do not compress, so the cluster in `encrypted/` has only two files:
//!
//! - `ca/`, `data/0`: the cluster file, the test key, and the data directory in format 6
//! - `cold/`, `cold.toml`: an encrypted cold pack with the only copy of `/files/block`, and its
//!   settings
//! - `disk/backup/`, `backup.toml`: an encrypted backup, which has `/files/small`, and its settings
//!   with the key
//! - `files/`: the contents of both files
//!
//! From 0.4.0 on, `RELEASE-bucket.tar.xz` holds the backups that another cluster made in a bucket
//! of Garage. `../garage/released.rs` puts them into a new bucket.
//!
//! - `objects/`: all objects by their keys: two backups that share blocks, and the lock of a killed
//!   `extract`
//! - `first/`, `second/`: the contents of `/files` in each backup
//! - `listed.json`: what that release's `backup list` printed
//! - `former.toml`: the cluster file of the backups
//! - `objects/encrypted/`, `key.toml`, `early/`: from 0.5.0 on: an earlier, encrypted backup under
//!   another prefix, its key, and its contents of `/files`

mod format5;
mod history;
mod level4;
mod level5;
mod level6;
mod listing;

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use bftfs_certs::{Subject, cluster_path, joint, leaf_paths};
use bftfs_client::ClientHandle;
use bftfs_config::ClusterFile;
use bftfs_config::cluster_file::{ClientMember, ReplicaMember};
use bftfs_config::hosts::Place;
use bftfs_dev::{found_again, free_ports, wait_until};
use bftfs_fs::{Call, Credentials, FileSystem, LEVEL, Operation, Response, decode_outcome};
use bftfs_node_server::startup::{Node, Paths};
use bftfs_ops::{OperatorCommand, ask};
use bftfs_proto::client::How;
use bftfs_proto::service::{Context, Service as _};
use bftfs_proto::types::{ClientId, ReplicaId, Seq, SessionId};
use serde_json::Value;
use tempfile::TempDir;

use crate::listing::{Seen, crc32, readmitted_rules};

const NODE: &str = env!("CARGO_BIN_EXE_bftfs-node");
const PATIENCE: Duration = Duration::from_secs(60);
/// The releases with backups and joint clusters.
const FROM_0_2_0: [&str; 5] = ["0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0"];
/// The releases with snapshots and disk format 5.
const FROM_0_3_0: [&str; 4] = ["0.3.0", "0.4.0", "0.5.0", "0.6.0"];
/// The replicas that were stopped and killed, with the archives that the release made of them.
const EXPORTED: [(u32, &str); 2] = [(0, "stopped.archive"), (2, "killed.archive")];

/// The rules at the last checkpoint, and at the end.
const EARLIER_RULES: [&str; 3] = [" admin", "carol read-only confined", "dave"];
const RULES: [&str; 4] =
    [" admin", "carol read-only confined", "dave revoked", "erin 1000-1999 as 1000:1000"];

/// The unpacked files of a cluster.
struct Recorded(TempDir);

impl Recorded {
    fn unpack(release: &str) -> Self {
        Self::unpack_with(release, &[])
    }

    fn unpack_with(release: &str, options: &[&str]) -> Self {
        let place = tempfile::tempdir().unwrap();
        let packed = format!("{}/tests/clusters/{release}.tar.xz", env!("CARGO_MANIFEST_DIR"));
        succeed(
            Command::new("tar").arg("-xJf").arg(packed).args(options).current_dir(place.path()),
        );
        Self(place)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// The lines of the listing that begin so.
    fn listing(&self, prefix: &str) -> Vec<String> {
        let listing = fs::read_to_string(self.path("listing.txt")).unwrap();
        listing.lines().filter(|line| line.starts_with(prefix)).map(str::to_owned).collect()
    }

    fn paths(&self, id: u32, data: &str) -> Paths {
        let ca = self.path("ca");
        let (certificate, key) = leaf_paths(&ca, &Subject::Replica(ReplicaId(id)));
        Paths { cluster: cluster_path(&ca), certificate, key, data: self.path(data) }
    }

    fn node(&self, verb: &str, id: u32, data: &str) -> Command {
        let mut command = node(verb, id, &self.paths(id, data));
        command.current_dir(self.0.path());
        command
    }

    fn move_to_free_ports(&self) -> ClusterFile {
        let (path, first) = (cluster_path(&self.path("ca")), free_ports(4).unwrap());
        let mut file = ClusterFile::load(&path).unwrap();
        (first..).zip(&mut file.replicas).for_each(|(port, it)| it.address.set_port(port));
        fs::write(path, file.to_toml()).unwrap();
        file
    }

    /// The status of a replica after a command, if it runs.
    fn ask(&self, id: u32, command: OperatorCommand) -> Option<Value> {
        let status = ask(&self.path(&format!("data/{id}/status.sock")), command);
        Some(serde_json::from_str(&status.ok()?).unwrap())
    }

    fn export(&self, id: u32, archive: &str) -> Command {
        let mut command = self.node("export", id, &format!("data/{id}"));
        command.args(["--out", archive]);
        command
    }

    fn import(&self, archive: &str, data: &str) -> Command {
        let mut command = self.node("format", 0, data);
        command.args(["--import", archive]);
        command
    }

    /// Returns the former cluster file.
    fn found_again(&self) -> PathBuf {
        found_again(&self.path("ca"), &[]).unwrap()
    }

    /// What a replica of a new cluster has that starts from this archive.
    fn restore(&self, archive: &str) -> Seen {
        let data = format!("{archive}.data");
        succeed(&mut self.import(archive, &data));
        let seen = self.open(&data);
        assert!(!seen.is_locked, "locks end with their sessions");
        assert_eq!(seen.unnamed, seen.reserved(), "so do files without names");
        seen
    }

    fn open(&self, data: &str) -> Seen {
        // Not in this process: a child of another test could inherit the lock for a moment.
        succeed(&mut self.node("verify", 0, data));
        let read = reader(&self.paths(0, data));
        let mut seen = self.see(&read);
        assert!(seen.rules.iter().all(|it| it == " admin" || it.ends_with(" revoked")));
        seen.rules = readmitted_rules(&read);
        // Only the cluster file had listed her.
        assert_eq!(seen.rules.remove(0), "alice");
        seen
    }

    /// Checks the backups in a directory, and restores replica 0 of the new cluster.
    fn restore_backup(&self, from: &str, paths: &Paths, former: &Path) {
        let from = self.path(from);
        let (mut verify, mut restore) = (Command::new(NODE), node("restore", 0, paths));
        for command in [verify.args(["backup", "verify"]), restore.arg("--from")] {
            succeed(command.arg(&from).arg("--signed-by").arg(former).current_dir(self.path("")));
        }
    }

    /// Compares with what was there at the last checkpoint.
    fn assert_stored(&self, seen: Seen) {
        self.assert_history(&seen, false);
        let Seen { mut listing, rules, .. } = seen;
        assert!(!listing.iter().any(|line| line.starts_with("./recent/a")), "only in the journal");
        listing.retain(|line| line.starts_with("./stored"));
        assert_eq!(listing, self.listing("./stored"));
        assert_eq!(rules, EARLIER_RULES);
    }

    fn assert_whole(&self, seen: &Seen) {
        assert_eq!(seen.listing, self.listing("."));
        assert_eq!(seen.rules, RULES);
        self.assert_history(seen, true);
    }
}

fn node(verb: &str, id: u32, Paths { cluster, certificate, key, data }: &Paths) -> Command {
    let mut command = Command::new(NODE);
    command.arg(verb);
    // The data directory of every release tells whose it is.
    if verb != "export" {
        command.args(["--id", &id.to_string()]);
    }
    command.arg("--cluster").arg(cluster).arg("--data").arg(data);
    if !["export", "verify", "lost"].contains(&verb) {
        command.arg("--cert").arg(certificate).arg("--key").arg(key);
    }
    command
}

/// Opens replica 0, and answers the reads of an administrator from its state.
fn reader(paths: &Paths) -> impl Fn(Operation) -> Response + use<> {
    let node =
        Node::open(paths, ReplicaId(0), &bftfs_node_server::storage::Storage::default()).unwrap();
    move |operation| {
        let Node { replica, file, .. } = &node;
        let (client, time) = (file.administrators()[0], replica.time());
        let context = Context { client, session: SessionId(0), time, seq: Seq(0) };
        let reading = FileSystem::new(0, 0).query(replica.tree(), &context, &call(operation));
        decode_outcome(&reading.unwrap().result.to_bytes()).unwrap().unwrap()
    }
}

fn call(operation: Operation) -> bytes::Bytes {
    Call { credentials: Credentials::default(), operation }.encode()
}

/// All files below a directory, with their contents or targets.
fn files(path: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    if let Ok(target) = fs::read_link(path) {
        return [(path.to_owned(), target.into_os_string().into_encoded_bytes())].into();
    }
    if !path.is_dir() {
        return [(path.to_owned(), fs::read(path).unwrap())].into();
    }
    fs::read_dir(path).unwrap().flat_map(|entry| files(&entry.unwrap().path())).collect()
}

fn succeed(command: &mut Command) {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    assert!(output.status.success(), "{command:?}: {output:?}");
}

fn refusal(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{command:?}");
    String::from_utf8(output.stderr).unwrap()
}

/// A process that ends with the test.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn the_directories_of_every_release_are_exported_whole_and_stay_unchanged() {
    for release in ["0905bbe", "da18de4", "0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0"] {
        let cluster = Recorded::unpack(release);
        for (id, _) in EXPORTED {
            let data = cluster.path(&format!("data/{id}"));
            let before = files(&data);
            succeed(&mut cluster.export(id, &format!("{id}.archive")));
            assert!(files(&data) == before, "the export changed a directory of {release}");
        }
        let [stopped, killed] = EXPORTED.map(|(id, _)| cluster.path(&format!("{id}.archive")));
        let are_equal = fs::read(stopped).unwrap() == fs::read(killed).unwrap();
        assert!(are_equal, "operators find the right archive of {release} by comparing them");
        cluster.found_again();
        for (id, _) in EXPORTED {
            cluster.assert_whole(&cluster.restore(&format!("{id}.archive")));
        }
    }
}

#[test]
fn the_archives_of_0905bbe_bring_its_last_checkpoint() {
    let cluster = Recorded::unpack("0905bbe");
    cluster.found_again();
    for (_, archive) in EXPORTED {
        cluster.assert_stored(cluster.restore(archive));
    }
}

#[test]
fn the_archives_of_later_releases_bring_everything() {
    for cluster in ["da18de4", "0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0"].map(Recorded::unpack) {
        cluster.found_again();
        for (_, archive) in EXPORTED {
            cluster.assert_whole(&cluster.restore(archive));
        }
    }
}

#[test]
fn backups_are_verified_and_restored() {
    for cluster in FROM_0_2_0.map(Recorded::unpack) {
        cluster.restore_backup("backup", &cluster.paths(0, "new"), &cluster.found_again());
        let seen = cluster.open("new");
        let has_none = !seen.is_locked && seen.unnamed == seen.reserved();
        assert!(has_none, "the sessions have ended");
        if let Some(terms) = &seen.terms {
            cluster.assert_restored_terms(terms);
        }
        cluster.assert_stored(seen);
    }
}

#[test]
fn files_are_extracted_from_backups() {
    FROM_0_2_0.map(Recorded::unpack).iter().for_each(extract_files);
}

fn extract_files(cluster: &Recorded) {
    let extract = "backup extract backup /stored/a --to stored --signed-by ca/cluster.toml";
    succeed(Command::new(NODE).args(extract.split(' ')).current_dir(cluster.path("")));
    let listing = cluster.listing("./stored/a");
    assert_eq!((listing.len(), files(&cluster.path("stored")).len()), (7, 5));
    for line in listing {
        let words: Vec<&str> = line.split(' ').collect();
        let path = cluster.path(words[0]);
        let found = path.metadata().unwrap();
        let mode = u32::from_str_radix(words[2], 8).unwrap();
        assert_eq!(found.mode() & 0o7777, mode & 0o1777, "{line}");
        let mtime = found.mtime() * 1_000_000_000 + found.mtime_nsec();
        assert_eq!(mtime.to_string(), words[10], "{line}");
        if found.is_file() {
            assert!(line.ends_with(&format!(" {}", crc32(&fs::read(path).unwrap()))), "{line}");
        }
    }
}

#[test]
fn joint_clusters_keep_their_fingerprints_and_are_restored_with_their_administration() {
    FROM_0_2_0.map(Recorded::unpack).iter().for_each(restore_joint);
}

fn restore_joint(cluster: &Recorded) {
    let old = ClusterFile::load(&cluster.path("joint/cluster.toml")).unwrap();
    let fingerprint = joint::fingerprint(&old);
    let shown = fs::read_to_string(cluster.path("joint/shown.txt")).unwrap();
    assert!(shown.contains(&fingerprint), "the fingerprint is {fingerprint}, and was:\n{shown}");

    let member = |(founder, replica): (&ClientMember, &ReplicaMember)| {
        let (name, place) = (&founder.name, Place { address: replica.address, host: None });
        joint::make_member(&cluster.path(name), name, &place, None, 1).unwrap()
    };
    let members: Vec<_> = old.clients.values().zip(&old.replicas).map(member).collect();
    joint::found_like(&cluster.path("east"), &old, &members, &[], 1).unwrap();
    let [file, certificate, key, data] = ["cluster.toml", "replica.crt", "replica.key", "new"]
        .map(|name| cluster.path("east").join(name));
    let paths = Paths { cluster: file, certificate, key, data };
    cluster.restore_backup("joint/backup", &paths, &old.path);
    let (read, founder) = (reader(&paths), " admin read-only");
    assert_eq!(Seen::through(&read).rules, [founder, founder, founder, founder, "carol revoked"]);
    assert_eq!(readmitted_rules(&read)[4], "carol read-only");
    assert_eq!(read(Operation::ListRequests), Response::Requests { needed: 2, requests: vec![] });
    let log = read(Operation::AdminLog { after: 0 });
    let Response::AdminLog { guarded: true, entries } = log else { panic!("{log:?}") };
    let entries = level4::before_restore(&entries);
    if cluster.has_level_4() {
        level4::assert_ended_requests(&read);
    }
    let asked: Vec<_> = entries.iter().map(|it| (it.asked_by, &it.approved_by[..])).collect();
    assert_eq!(asked, [(ClientId(1), &[ClientId(2)][..])]);
}

#[test]
fn the_cluster_of_da18de4_goes_on_in_place() {
    goes_on_in_place("da18de4");
}

#[test]
fn the_cluster_of_0_2_0_goes_on_in_place() {
    goes_on_in_place("0.2.0");
}

#[test]
fn the_cluster_of_0_3_0_goes_on_in_place() {
    goes_on_in_place("0.3.0");
}

#[test]
fn the_cluster_of_0_4_0_goes_on_in_place() {
    goes_on_in_place("0.4.0");
}

#[test]
fn the_cluster_of_0_5_0_goes_on_in_place() {
    goes_on_in_place("0.5.0");
}

#[test]
fn the_cluster_of_0_6_0_goes_on_in_place() {
    goes_on_in_place("0.6.0");
}

fn goes_on_in_place(release: &str) {
    let cluster = Recorded::unpack(release);
    let (ca, file) = (cluster.path("ca"), cluster.move_to_free_ports());
    let run = |id| Running(cluster.node("run", id, &format!("data/{id}")).spawn().unwrap());
    let format = |id| fs::read(cluster.path(&format!("data/{id}/identity"))).unwrap()[8];
    let status = |id| cluster.ask(id, OperatorCommand::Status);
    let mut replicas: Vec<_> = (0..3).map(run).collect();
    if file.level() < LEVEL {
        let awaits_the_last =
            |id| status(id).is_some_and(|it| it["below_level"] == Value::from([3]));
        assert!(wait_until(PATIENCE, || (0..3).all(awaits_the_last)));
        assert_eq!(status(0).unwrap()["agreed_level"], file.level());
    }
    replicas.push(run(3));
    assert!(wait_until(PATIENCE, || (0..4).all(|id| format(id) == 5)), "the format rises");
    let has_risen = |id| status(id).is_some_and(|it| it["agreed_level"] == LEVEL);
    assert!(wait_until(PATIENCE, || (0..4).all(has_risen)), "the level rises");

    let (certificate, key) = leaf_paths(&ca, &Subject::Client("admin".into()));
    let client = ClientHandle::spawn(&cluster_path(&ca), &certificate, &key).unwrap();
    let readiness = client.ready(PATIENCE);
    assert!(readiness.is_ready(), "{readiness}");
    let seen = cluster.see(&|operation| {
        let result = client.call(call(operation), How::Read, PATIENCE).unwrap();
        decode_outcome(&result).unwrap().unwrap()
    });
    cluster.assert_whole(&seen);
    let reserved = seen.terms.as_ref().map_or(0, |terms| terms.reserved_inodes);
    assert!(seen.is_locked && seen.unnamed == 1 + reserved, "the sessions go on");
    if cluster.has_history() {
        history::assert_enforced(&client, &seen);
    }
    if let Some(terms) = &seen.terms {
        cluster.assert_running_terms(terms);
    }
    if cluster.has_level_5() {
        cluster.assert_entry_admits();
    }

    // Whoever upgrades stops the next replica when the last one is ready.
    let is_ready = |id| {
        let status = status(id)?;
        (status["promises"]["silent_ms"] == 0).then(|| status["unready"].is_null())
    };
    assert!(wait_until(PATIENCE, || (0..4).all(|id| is_ready(id) == Some(true))));
    drop(replicas);
    let _alone = run(0);
    assert!(wait_until(PATIENCE, || is_ready(0).is_some()));
    assert_eq!(is_ready(0), Some(false), "it reaches no other replica");
}

#[test]
fn a_directory_of_0905bbe_is_not_run_nor_exported_while_in_use_or_damaged() {
    let cluster = Recorded::unpack("0905bbe");
    let said = refusal(&mut cluster.node("run", 0, "data/0"));
    assert!(said.contains("it is of release 0905bbe. Write it to an archive with this"), "{said}");

    let lock = fs::File::open(cluster.path("data/0/lock")).unwrap();
    lock.lock().unwrap();
    let said = refusal(&mut cluster.export(0, "archive"));
    assert!(said.contains("is in use by another process"), "{said}");

    // A group far from the last, a block that a batch of the journal reads, and a page.
    for (id, file, near, expected) in [
        (1, "journal/0000000000.segment", "nowhere/", "is lost"),
        (2, "store/0000000001.pack", "stays", "cannot be executed again: a block is damaged"),
        (3, "store/0000000001.pack", "a long name", "damaged: export from another replica"),
    ] {
        let path = cluster.path(&format!("data/{id}/{file}"));
        let mut bytes = fs::read(&path).unwrap();
        let at = bytes.windows(near.len()).position(|bytes| bytes == near.as_bytes()).unwrap();
        bytes[at] ^= 1;
        fs::write(path, bytes).unwrap();
        let said = refusal(&mut cluster.export(id, "archive"));
        assert!(said.contains(expected), "{said}");
    }
    assert!(!cluster.path("archive").exists());
}

/// The system calls that change names or end a run of writes.
const STEPS: [&str; 5] = ["fsync", "fdatasync", "/^rename", "/^mkdir", "/^(unlink|rmdir)"];

/// Kills a command before each of its steps in turn, until it succeeds. `after` is told the number
/// of the attempt, as `command` is. Returns how often it was killed.
fn kill_at_every_step(command: impl Fn(u32) -> Command, mut after: impl FnMut(u32)) -> u32 {
    let (mut attempt, mut kills) = (0, 0);
    for step in STEPS {
        for when in 1.. {
            attempt += 1;
            let (inner, mut traced) = (command(attempt), Command::new("strace"));
            traced.arg(format!("--trace={step}")).stdout(Stdio::null()).stderr(Stdio::null());
            traced.arg(format!("--inject={step}:signal=KILL:when={when}"));
            traced.arg(inner.get_program()).args(inner.get_args());
            traced.current_dir(inner.get_current_dir().unwrap());
            let status = traced.status().expect("this test needs strace");
            if status.success() {
                break;
            }
            assert_eq!(status.signal(), Some(9), "{traced:?}: {status}");
            after(attempt);
            kills += 1;
        }
    }
    kills
}

#[test]
fn a_migration_that_is_killed_at_any_step_is_run_again() {
    let cluster = Recorded::unpack("0905bbe");
    succeed(&mut cluster.export(2, "archive"));
    let (whole, source) = (fs::read(cluster.path("archive")).unwrap(), cluster.path("data/2"));
    let before = files(&source);
    let export = |attempt| cluster.export(2, &format!("{attempt}.archive"));
    let kills = kill_at_every_step(export, |attempt| {
        let archive = cluster.path(&format!("{attempt}.archive"));
        if !archive.exists() {
            succeed(&mut export(attempt));
        }
        assert!(fs::read(archive).unwrap() == whole, "attempt {attempt}");
    });
    assert!(kills >= 3 && files(&source) == before, "{kills} kills");

    cluster.found_again();
    let import = |attempt| cluster.import("archive", &format!("new/{attempt}"));
    let mut report = None;
    let kills = kill_at_every_step(import, |attempt| {
        let data = format!("new/{attempt}");
        let again = import(attempt).output().unwrap();
        assert!(again.status.success() && again.stdout.starts_with(b"state "), "{again:?}");
        assert_eq!(*report.get_or_insert_with(|| again.stdout.clone()), again.stdout);
        let noted = fs::read_to_string(cluster.path(&format!("{data}.ids"))).unwrap();
        assert_eq!(noted.lines().count(), 1, "attempt {attempt}");
        cluster.assert_whole(&cluster.open(&data));
        fs::remove_dir_all(cluster.path(&data)).unwrap();
    });
    assert!(kills >= 20, "{kills} kills");
}

#[test]
fn the_version_names_the_formats_that_are_written() {
    let cluster = Recorded::unpack("0905bbe");
    succeed(&mut cluster.export(0, "archive"));
    let archive = fs::read(cluster.path("archive")).unwrap()[8];
    let said = Command::new(NODE).arg("--version").output().unwrap().stdout;
    let formats = format!(" (disk {}, archive {archive}, wire ", bftfs_store::FORMAT);
    let said = String::from_utf8(said).unwrap();
    assert!(said.starts_with("bftfs-node 0.") && said.contains(&formats), "{said}");
}
