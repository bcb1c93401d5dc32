//! The commands for backups, with a bucket in place of a directory.

use std::fs::File;
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;

use bftfs_client::ClientHandle;
use bftfs_dev::{DevCluster, UpOptions};
use bftfs_fs::{Call, Credentials, Ino, Operation, ROOT, decode_outcome};
use bftfs_node_server::bucket::BackupSettings;
use bftfs_proto::client::How;
use rustix::fs::{CWD, Mode, mkfifoat};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use super::*;

const BACKUP: &str = "backup --cluster c/cluster.toml --data c/replica-0/data --to";
const PLAIN: &str = "encrypt = false";
const BLOCK: usize = 32 << 10;

impl Site {
    /// Starts one replica, and writes the file `b.toml` for the bucket, with this line.
    fn cluster(&self, line: &str) -> DevCluster {
        let settings = self.garage.settings(&self.proxy).unwrap() + "prefix = 'one/two'\n";
        write_private(&self.dir.path().join("b.toml"), &(settings + line)).unwrap();
        let options = UpOptions { replicas: 1, ..UpOptions::new(&self.dir.path().join("c")) };
        let cluster = DevCluster::up(&options).unwrap();
        fs::copy(cluster.cluster_file(), self.dir.path().join("old.toml")).unwrap();
        cluster
    }

    pub(crate) fn node(&self, line: &str) -> Command {
        let mut node = Command::new(env!("CARGO_BIN_EXE_bftfs-node"));
        node.current_dir(&self.dir).args(line.split(' '));
        node
    }

    pub(crate) fn json(&self, line: &str) -> Value {
        let output = self.node(line).arg("--json").output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
        serde_json::from_slice(&output.stdout).unwrap()
    }

    pub(crate) fn locks(&self) -> Vec<String> {
        serde_json::from_value(self.json("backup unlock b.toml")["locks"].take()).unwrap()
    }
}

const MARK: &[u8] = b"confidential";

#[test]
fn backups_are_taken_verified_pruned_extracted_and_restored() {
    assert!(use_backups(false) > 0);
}

#[test]
fn encrypted_backups_work_alike_and_have_no_name_or_contents() {
    assert_eq!(use_backups(true), 0);
}

fn count_marks(settings: &Path, below: &str) -> usize {
    let objects = BackupSettings::load(settings).unwrap().open().unwrap();
    let mut marks = 0;
    for folder in ["backups", "packs"].map(|name| format!("{below}{name}")) {
        let listing = objects.list_page(&folder, None).unwrap();
        assert!(listing.next.is_none() && listing.objects.len() >= 4, "{listing:?}");
        for (name, (len, ..)) in listing.objects {
            let bytes = objects.get(&format!("{folder}/{name}"), 0..len).unwrap();
            marks += usize::from(bytes.windows(MARK.len()).any(|it| it == MARK));
        }
    }
    marks
}

/// `line` has the right key.
fn refuses_other_keys(site: &Site, settings: &Path, line: &str) {
    let text = fs::read_to_string(settings).unwrap();
    let other = String::from_utf8(site.node("backup new-key").output().unwrap().stdout).unwrap();
    let sent = site.proxy.written_bytes();
    for wrong in ["", &other, "\nencrypt = false", "\nencrypt = true", "\nencryption_key = ''"] {
        write_private(&site.dir.path().join("wrong.toml"), &text.replace(line, wrong)).unwrap();
        let verify = "backup verify --signed-by old.toml";
        for (command, code) in [(BACKUP, 1), ("backup prune --keep 1", 1), (verify, 2)] {
            let output = site.node(&format!("{command} wrong.toml")).output().unwrap();
            let said = String::from_utf8(output.stderr).unwrap();
            assert!(output.status.code() == Some(code) && said.contains("key"), "{said}");
        }
    }
    assert_eq!(site.proxy.written_bytes(), sent);
}

/// Returns how many objects had the mark, which is in the name and the contents of a file.
fn use_backups(is_encrypted: bool) -> usize {
    let site = Site::new();
    let (cluster, settings) = (site.cluster(""), site.dir.path().join("b.toml"));
    let (bare, refused) =
        (fs::read_to_string(&settings).unwrap(), site.node(BACKUP).arg("b.toml").output());
    let said = String::from_utf8(refused.unwrap().stderr).unwrap();
    assert!(said.contains("`bftfs-node backup new-key >>b.toml`"), "{said}");
    assert_eq!(site.proxy.written_bytes(), 0);
    let mut line = format!("\n{PLAIN}");
    if is_encrypted {
        line = String::from_utf8(site.node("backup new-key").output().unwrap().stdout).unwrap();
    }
    fs::write(&settings, format!("{bare}# comment{line}")).unwrap();
    let [file, certificate, key] = cluster.client_files("dev");
    let client = ClientHandle::spawn(&file, &certificate, &key).unwrap();
    let call = |operation| {
        let call = Call { credentials: Credentials::default(), operation }.encode();
        let result = client.call(call, How::Ordered, Duration::from_mins(5));
        decode_outcome(&result.unwrap()).unwrap().unwrap();
    };
    let (name, mode, mask, exclusive, truncate) = (MARK.into(), 0o644, 0, true, false);
    call(Operation::Create { parent: ROOT, name, mode, mask, exclusive, truncate });
    let (mut contents, mut random) = (vec![0; 20 * BLOCK], fastrand::Rng::with_seed(1));
    let mut key = None;
    for step in [1, 2] {
        for (block, offset) in contents.chunks_mut(BLOCK).zip((0..).step_by(BLOCK)).step_by(step) {
            random.fill(block);
            block[..MARK.len()].copy_from_slice(MARK);
            let data = Bytes::copy_from_slice(block);
            call(Operation::Write { ino: Ino(2), offset, data, append: false });
        }
        let before = site.proxy.written_bytes();
        key = site.json(&format!("{BACKUP} b.toml"))["key"].as_str().map(|id| format!("{id}/"));
        let local = site.json(&format!("{BACKUP} local"))["written_bytes"].as_u64().unwrap();
        let sent = site.proxy.written_bytes() - before;
        // Three padded files, and two lists.
        let padding = if is_encrypted { 3 * (16 << 10) + 4 * 64 * 36 } else { 0 };
        assert!(10 * sent <= 12 * local + 10 * padding, "{sent} for {local}");
    }
    let below = key.unwrap_or_default();
    let marks = count_marks(&settings, &below);
    if is_encrypted {
        refuses_other_keys(&site, &settings, &line);
    } else {
        // Only `backup` needs the line.
        fs::write(&settings, bare).unwrap();
    }
    // These fill the first part of a listing.
    let bucket = site.open(|text| text + "prefix = 'one/two'");
    (0..80).for_each(|n| bucket.put(&format!("{below}packs/-{n}"), Bytes::new()).unwrap());
    let listed = site.json("backup list b.toml")["backups"].take();
    let pruned = site.json("backup prune b.toml --keep 1");
    assert_eq!(pruned["removed"][0], listed[0]["name"]);
    assert!(pruned["freed_bytes"].as_u64() >= Some(10 * BLOCK as u64), "{pruned}");

    let verify = "backup verify b.toml --signed-by old.toml";
    let faults = [(Some(BucketFault::Error(403)), 2), (None, 0)];
    for (fault, code) in faults {
        site.proxy.set(fault);
        assert_eq!(site.node(verify).output().unwrap().status.code(), Some(code));
    }
    site.json("backup extract b.toml confidential --to out --signed-by old.toml");
    assert!(fs::read(site.dir.path().join("out/confidential")).unwrap() == contents);
    cluster.down().unwrap();
    bftfs_dev::found_again(cluster.dir(), &[]).unwrap();
    let restored = site.json(
        "restore --from b.toml --signed-by old.toml --cluster c/cluster.toml --data new \
         --cert c/replica-0/replica.crt --key c/replica-0/replica.key",
    );
    assert_eq!(restored["digest"], listed[1]["digest"]);
    site.garage.set_full(true).unwrap();
    site.json(&format!("backup prune b.toml {}", listed[1]["name"].as_str().unwrap()));
    assert_eq!(site.locks(), [""; 0]);
    marks
}

#[test]
fn only_a_killed_command_leaves_its_lock() {
    let site = Site::new();
    let (_cluster, pipe) = (site.cluster(PLAIN), site.dir.path().join("pipe"));
    site.json(&format!("{BACKUP} b.toml"));
    mkfifoat(CWD, &pipe, Mode::RWXU).unwrap();
    let end = |hangups: &str, signals: &[Signal]| {
        // It opens the cluster file when it has its lock.
        let node = site.node("backup extract b.toml / --to o --signed-by pipe");
        let mut job = Command::new("env");
        job.arg(format!("--{hangups}-signal=HUP")).arg(node.get_program()).args(node.get_args());
        let mut job = job.current_dir(&site.dir).spawn().unwrap();
        let _open = File::options().write(true).open(&pipe).unwrap();
        let unlock = site.node(&format!("backup unlock b.toml {}", site.locks()[0])).output();
        assert!(String::from_utf8_lossy(&unlock.unwrap().stderr).contains("still runs"));
        signals.iter().for_each(|signal| kill_process(Pid::from_child(&job), *signal).unwrap());
        assert_eq!(job.wait().unwrap().signal(), signals.last().map(|it| it.as_raw()));
        site.locks()
    };
    assert_eq!(end("ignore", &[Signal::HUP, Signal::TERM]), [""; 0]);
    assert_eq!(end("default", &[Signal::HUP, Signal::HUP]), [""; 0]);
    let locks_after = |signal| end("default", &[signal]);
    site.json(&format!("backup unlock b.toml {}", locks_after(Signal::KILL)[0]));
    assert_eq!(site.locks(), [""; 0]);
    assert_eq!(locks_after(Signal::KILL).len(), 1);
    site.json("backup prune b.toml");
    assert_eq!(site.locks(), [""; 0]);
}

#[test]
fn a_bucket_that_has_lost_its_backups_is_refused() {
    let site = Site::new();
    let (_cluster, line) = (site.cluster(PLAIN), format!("{BACKUP} b.toml"));
    site.json(&line);
    site.garage.lose_objects().unwrap();
    let said = String::from_utf8(site.node(&line).output().unwrap().stderr).unwrap();
    assert!(said.contains("is empty now"), "{said}");
    site.json(&format!("{line} --new-series"));
}
