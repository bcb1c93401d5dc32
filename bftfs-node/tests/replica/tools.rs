//! Tests the tools for stopped replicas.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;

use super::*;

/// Contents and modification times of all files below a directory.
fn files(dir: &Path) -> BTreeMap<PathBuf, (Vec<u8>, std::time::SystemTime)> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.extend(self::files(&path));
        } else if path.is_file() {
            let changed = path.metadata().unwrap().modified().unwrap();
            files.insert(path.clone(), (fs::read(&path).unwrap(), changed));
        }
    }
    files
}

pub(super) fn write_file(client: &ClientHandle, name: &str, contents: &[u8]) {
    let name = Bytes::copy_from_slice(name.as_bytes());
    let (mode, mask, exclusive, truncate) = (0o644, 0, true, false);
    let create = Operation::Create { parent: ROOT, name, mode, mask, exclusive, truncate };
    let Ok(bftfs_fs::Response::Attributes(file)) = call(client, create, How::Ordered) else {
        panic!("the file is created")
    };
    let data = Bytes::copy_from_slice(contents);
    let write = Operation::Write { ino: file.ino, offset: 0, data, append: false };
    call(client, write, How::Ordered).unwrap();
}

/// Starts a replica, waits for a stored checkpoint, and stops it.
pub(super) fn stopped() -> Cluster {
    let mut cluster = Cluster::start(1);
    let client = cluster.client("alice");
    for number in 0..8_u8 {
        write_file(&client, &format!("f{number}"), &[number; 20_000]);
    }
    let stable = |cluster: &Cluster| cluster.status(0).unwrap()["last_stable"].as_u64();
    for number in 0.. {
        mkdir(&client, &format!("d{number}")).unwrap();
        if stable(&cluster) > Some(0) {
            break;
        }
    }
    cluster.stop(0);
    cluster
}

impl Cluster {
    pub(super) fn stop(&mut self, id: usize) {
        let mut child = self.replicas[id].take().unwrap();
        kill_process(Pid::from_child(&child), Signal::TERM).unwrap();
        assert!(child.wait().unwrap().success());
    }

    /// Runs `verb` on a data directory. Returns the exit code and the output.
    pub(super) fn look(&self, verb: &str, id: usize) -> (i32, Value) {
        let mut command = Command::new(env!("CARGO_BIN_EXE_bftfs-node"));
        command.arg(verb).arg("--cluster").arg(cluster_path(self.dir.path()));
        command.arg("--id").arg(id.to_string()).arg("--data").arg(self.data(id)).arg("--json");
        let output = command.stdin(Stdio::null()).output().unwrap();
        let said = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| {
            Value::String(String::from_utf8_lossy(&output.stderr).into_owned())
        });
        (output.status.code().unwrap(), said)
    }
}

#[test]
fn a_tool_ends_silently_when_its_pipe_closes() {
    let cluster = Cluster::start(1);
    let data = cluster.data(0);
    let socket = data.join("status.sock");
    let mut command = Command::new(env!("CARGO_BIN_EXE_bftfs-node"));
    command.args(["status", "--socket"]).arg(socket);
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    drop(child.stdout.take());
    let output = child.wait_with_output().unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stderr), "");
}

#[test]
fn inspect_and_verify_change_nothing() {
    let mut cluster = stopped();
    let before = files(&cluster.data(0));
    for path in before.keys() {
        let mode = path.metadata().unwrap().permissions().mode() & 0o777;
        assert_eq!(mode, 0o600, "{}", path.display());
    }
    let (code, found) = cluster.look("inspect", 0);
    assert_eq!(code, 0, "{found}");
    let seq = found["checkpoint"]["seq"].as_u64().unwrap();
    assert!(seq > 0 && found["stable"].as_u64().unwrap() >= seq, "{found}");
    assert_eq!((found["format"].as_u64(), found["replica"].as_u64()), (Some(5), Some(0)));
    assert!(found["journal_records"].as_u64().unwrap() > 1, "{found}");
    assert!(found["store"]["live_bytes"].as_u64().unwrap() > 8 * 20_000, "{found}");
    assert!(found["checkpoint"]["used_inodes"].as_u64().unwrap() > 100, "{found}");
    assert!(found["checkpoint"]["used_bytes"].as_u64().unwrap() > 8 * 20_000, "{found}");
    let (code, said) = cluster.look("verify", 0);
    assert_eq!((code, &said["damages"]), (0, &serde_json::json!([])), "{said}");
    assert_eq!(files(&cluster.data(0)), before, "nothing was changed");

    cluster.start_all();
    let (code, said) = cluster.look("verify", 0);
    assert_eq!(code, 2, "a running replica cannot be checked");
    assert!(said.as_str().unwrap().contains("in use by another process"), "{said}");
}

#[test]
fn a_data_directory_tells_whose_it_is() {
    let cluster = Cluster::format(2, None, LEVEL);
    let look = |verb: &str, id| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_bftfs-node"));
        command.args([verb, "--json", "--cluster"]).arg(cluster_path(cluster.dir.path()));
        command.arg("--data").arg(cluster.data(id)).output().unwrap()
    };
    for id in 0..2 {
        let found: Value = serde_json::from_slice(&look("inspect", id).stdout).unwrap();
        assert_eq!(found["replica"], id);
        assert!(look("verify", id).status.success());
    }
    fs::write(cluster.data(1).join("identity"), "damaged").unwrap();
    assert_eq!([1, 2].map(|id| look("verify", id).status.code()), [Some(1), Some(2)]);
    assert!(bftfs_node::cli::command().try_get_matches_from(["bftfs-node", "verify"]).is_ok());
}

#[test]
fn verify_lists_the_damage() {
    let cluster = stopped();
    let data = cluster.data(0);
    let pack = data.join("store/0000000001.pack");
    let segment = data.join("journal/0000000000.segment");
    let cases = [
        (pack, 30_000, "block"),
        (segment, 200, "group"),
        (data.join("store/superblock.0"), 70, "superblock"),
        (data.join("identity"), 70, "hash"),
    ];
    for (path, at, what) in cases {
        let whole = fs::read(&path).unwrap();
        let mut bytes = whole.clone();
        bytes[at] ^= 1;
        fs::write(&path, &bytes).unwrap();
        let (code, said) = cluster.look("verify", 0);
        assert_eq!(code, 1, "{}: {said}", path.display());
        let damage = said["damages"].as_array().unwrap().first().unwrap().clone();
        assert_eq!(damage["file"].as_str(), path.to_str(), "{said}");
        assert!(damage["what"].as_str().unwrap().contains(what), "{said}");
        assert!(!damage["remedy"].as_str().unwrap().is_empty());
        fs::write(&path, &whole).unwrap();
    }
    assert_eq!(cluster.look("verify", 0).0, 0, "it is whole again");
}

#[test]
fn a_running_replica_scrubs_on_request() {
    let mut cluster = stopped();
    let data = cluster.data(0);
    cluster.start_all();
    let scrub = || {
        let mut command = Command::new(env!("CARGO_BIN_EXE_bftfs-node"));
        command.arg("scrub").arg("--socket").arg(data.join("status.sock"));
        let output = command.stdin(Stdio::null()).output().unwrap();
        (output.status.code().unwrap(), String::from_utf8(output.stdout).unwrap())
    };
    let (code, said) = scrub();
    assert!(code == 0 && said.contains(" 0 blocks are damaged"), "{said}");
    let store = cluster.status(0).unwrap()["store"].clone();
    assert_eq!(store["scrub"]["finished"], 1, "{store}");
    assert!(store["scrub"]["done_bytes"].as_u64() > Some(8 * 20_000), "{store}");

    let pack = data.join("store/0000000001.pack");
    let bytes = fs::read(&pack).unwrap();
    let damage = std::os::unix::fs::FileExt::write_all_at;
    let file = fs::OpenOptions::new().write(true).open(&pack).unwrap();
    damage(&file, &[bytes[30_000] ^ 1], 30_000).unwrap();
    let (code, said) = scrub();
    assert!(code == 1 && said.contains(" 1 blocks are damaged"), "{said}");
    assert_eq!(cluster.status(0).unwrap()["store"]["damaged"], 1);
}

fn read_file(client: &ClientHandle, name: &str) -> Bytes {
    let Ok(bftfs_fs::Response::Attributes(file)) = lookup(client, name) else {
        panic!("{name} is there")
    };
    let read = Operation::Read {
        ino: file.ino,
        offset: 0,
        length: 1 << 15,
        touch: bftfs_fs::Touch::Never,
    };
    match call(client, read, How::Read) {
        Ok(bftfs_fs::Response::Data(contents)) => contents.to_bytes(),
        other => panic!("{name}: {other:?}"),
    }
}

#[test]
fn a_new_cluster_starts_with_an_exported_file_system() {
    let old = stopped();
    let archive = old.dir.path().join("archive");
    let export = || {
        let mut command = Command::new(env!("CARGO_BIN_EXE_bftfs-node"));
        command.arg("export").arg("--cluster").arg(cluster_path(old.dir.path()));
        command.args(["--id", "0"]).arg("--data").arg(old.data(0)).arg("--out").arg(&archive);
        command.stdin(Stdio::null()).stderr(Stdio::null()).status().unwrap().success()
    };
    let before = files(&old.data(0));
    assert!(export());
    assert_eq!(files(&old.data(0)), before, "nothing was changed");
    assert!(!export(), "what is there is not overwritten");

    for replicas in [1, 4] {
        let mut cluster = Cluster::start_from(replicas, Some(&archive));
        let client = cluster.client("alice");
        for number in 0..8_u8 {
            assert_eq!(read_file(&client, &format!("f{number}")), vec![number; 20_000]);
        }
        assert_eq!(mkdir(&client, "d0"), Err(Errno::EEXIST));
        mkdir(&client, "new").unwrap();
        // All replicas start again from the same archive and pass the next checkpoint.
        (0..cluster.replicas.len()).for_each(|id| cluster.kill(id));
        cluster.start_all();
        assert!(lookup(&client, "new").is_ok() && lookup(&client, "d0").is_ok());
        for number in 0.. {
            mkdir(&client, &format!("n{number}")).unwrap();
            if cluster.status(0).unwrap()["last_stable"].as_u64() > Some(0) {
                break;
            }
        }
        (0..cluster.replicas.len()).for_each(|id| cluster.stop(id));
        assert_eq!(cluster.look("verify", 0).0, 0);
    }
}

#[test]
fn an_archive_includes_the_batches_after_the_last_checkpoint() {
    for replicas in [1, 4] {
        let mut old = Cluster::start(replicas);
        let client = old.client("alice");
        // Without a checkpoint, and with several.
        for count in [3, 300] {
            for number in 0..count {
                write_file(&client, &format!("{count}-{number}"), &[7; 9000]);
            }
            // The client has not waited for replica 0, nor for the last write to be committed.
            let executed = |status: &Value| status["last_executed"].as_u64();
            let last =
                (0..replicas as usize).map(|id| executed(&old.wait_until(id, |_| true))).max();
            call(&client, Operation::Null, How::Ordered).unwrap();
            old.wait_until(0, |status| Some(executed(status)) > last);
            // One replica is stopped and the others are killed.
            (1..replicas as usize).for_each(|id| old.kill(id));
            old.stop(0);
            let archive = old.dir.path().join(format!("archive-{count}"));
            let mut export = Command::new(env!("CARGO_BIN_EXE_bftfs-node"));
            export.arg("export").arg("--cluster").arg(cluster_path(old.dir.path()));
            export.args(["--id", "0"]).arg("--data").arg(old.data(0)).arg("--out").arg(&archive);
            let before = files(&old.data(0));
            assert!(export.stdin(Stdio::null()).status().unwrap().success());
            assert_eq!(files(&old.data(0)), before, "nothing was changed");
            let new = Cluster::start_from(1, Some(&archive));
            let heir = new.client("alice");
            for number in 0..count {
                assert_eq!(read_file(&heir, &format!("{count}-{number}")), vec![7; 9000]);
            }
            old.start_all();
        }
    }
}

#[test]
fn a_cluster_is_restored_only_under_a_new_id() {
    let mut cluster = Cluster::start(4);
    let client = cluster.client("alice");
    mkdir(&client, "kept").unwrap();
    (0..4).for_each(|id| cluster.stop(id));
    let archive = cluster.dir.path().join("archive");
    let mut export = Command::new(env!("CARGO_BIN_EXE_bftfs-node"));
    export.arg("export").arg("--cluster").arg(cluster_path(cluster.dir.path()));
    export.args(["--id", "0"]).arg("--data").arg(cluster.data(0)).arg("--out").arg(&archive);
    assert!(export.stdin(Stdio::null()).status().unwrap().success());
    cluster.start_all();
    mkdir(&client, "regretted").unwrap();
    drop(client);
    (0..4).for_each(|id| cluster.stop(id));

    let moved = |id: usize| cluster.data(id).with_file_name("old");
    (0..4).for_each(|id| fs::rename(cluster.data(id), moved(id)).unwrap());
    let import = |id: usize, data: &Path| {
        let mut format = cluster.command_with("format", id, data);
        let output = format.arg("--import").arg(&archive).stderr(Stdio::piped()).output().unwrap();
        let said = String::from_utf8(output.stderr).unwrap();
        output.status.success().then_some(()).ok_or(said)
    };
    let mut empty = cluster.command_with("format", 0, &cluster.data(0));
    let said = String::from_utf8(empty.stderr(Stdio::piped()).output().unwrap().stderr).unwrap();
    assert!(said.contains("has already started under this cluster's id"), "{said}");
    let said = import(0, &cluster.dir.path().join("another-disk")).unwrap_err();
    assert!(said.contains("was exported under this cluster's id"), "{said}");
    cluster.renew();
    (0..4).for_each(|id| import(id, &cluster.data(id)).unwrap());
    // A replica that still has the old data does not belong to this cluster.
    let mut old = cluster.command_with("run", 3, &moved(3));
    let output = old.stderr(Stdio::piped()).output().unwrap();
    let said = String::from_utf8(output.stderr).unwrap();
    assert!(!output.status.success() && said.contains("belongs to replica 3 of cluster"), "{said}");
    cluster.start_all();
    cluster.readmit();
    let client = cluster.client("alice");
    assert!(lookup(&client, "kept").is_ok());
    assert_eq!(lookup(&client, "regretted"), Err(Errno::ENOENT));
}

#[test]
fn no_replica_starts_from_a_damaged_archive() {
    let old = stopped();
    let archive = old.dir.path().join("archive");
    let mut export = Command::new(env!("CARGO_BIN_EXE_bftfs-node"));
    export.arg("export").arg("--cluster").arg(cluster_path(old.dir.path()));
    export.args(["--id", "0"]).arg("--data").arg(old.data(0)).arg("--out").arg(&archive);
    assert!(export.stdin(Stdio::null()).status().unwrap().success());
    old.renew();
    let whole = fs::read(&archive).unwrap();
    let mut altered = whole.clone();
    altered[50_000] ^= 1;
    let cut = whole[..whole.len() - 100].to_vec();
    let data = old.dir.path().join("other");
    for (bytes, what) in [(altered, "altered"), (cut, "truncated"), (vec![1; 99], "not an archive")]
    {
        fs::write(&archive, bytes).unwrap();
        let mut format = old.command_with("format", 0, &data);
        let output = format.arg("--import").arg(&archive).stderr(Stdio::piped()).output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(!output.status.success() && said.contains(what), "{said}");
    }
    // The remains of a failed attempt must not prevent the next one.
    fs::write(&archive, whole).unwrap();
    let mut format = old.command_with("format", 0, &data);
    let output = format.arg("--import").arg(&archive).stderr(Stdio::piped()).output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && said.contains("is not signed"), "{said}");
}

#[test]
fn an_operator_sees_the_cluster_and_changes_its_primary() {
    let mut cluster = Cluster::start(4);
    cluster.kill(3);
    let socket = |id| cluster.data(id).join("status.sock");
    let tool = |verb: &str, id| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_bftfs-node"));
        let output = command.arg(verb).arg("--socket").arg(socket(id)).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    // Replica 3 may still count as connected, and the others may not have sent a STATUS yet.
    cluster.wait_until(0, |status| {
        status["connected"] == serde_json::json!(["replica 1", "replica 2"])
            && status["verdict"]["summary"] == "Needs attention. No further fault is tolerated"
    });
    let words = |text: &str, id: &str| -> Vec<String> {
        let row = text.lines().find(|line| line.trim_start().starts_with(id));
        row.unwrap_or_else(|| panic!("{text}")).split_whitespace().map(str::to_owned).collect()
    };
    let seen = tool("status", 0);
    assert!(seen.starts_with("dev as replica 0 sees it: view 0, primary 0\n"), "{seen}");
    assert!(seen.contains("No further fault is tolerated\n- replica 3 is not connected"), "{seen}");
    assert_eq!(words(&seen, "0")[..3], ["0", "primary", "itself"]);
    assert_eq!(words(&seen, "3")[..3], ["3", "backup", "DOWN"]);
    tool("rotate", 0);
    tool("rotate", 1);
    let status = cluster.wait_until(2, |status| status["view"] == 1 && status["active"] == true);
    assert_eq!(status["primary"], 1);
    let status = cluster.status(0).unwrap();
    assert_eq!(status["suspicions"], serde_json::json!({ "Rejected": 1 }));
}

#[test]
fn a_replica_serves_metrics_health_and_a_page() {
    let mut cluster = Cluster::start(1);
    cluster.kill(0);
    // Free for UDP, so hardly anybody uses it.
    let address = format!("127.0.0.1:{}", free_ports(1).unwrap());
    cluster.replicas[0] = Some(cluster.command(0).args(["--http", &address]).spawn().unwrap());
    cluster.wait_until(0, |_| true);
    let get = |path: &str| {
        let mut stream = std::net::TcpStream::connect(&address).unwrap();
        write!(stream, "GET {path} HTTP/1.1\r\nHost: a\r\n\r\n").unwrap();
        std::io::read_to_string(stream).unwrap()
    };
    assert!(get("/readyz").ends_with("\r\n\r\nok\n"));
    assert!(get("/").contains("<title>bftfs</title>"));
    let metrics = get("/metrics");
    for line in [
        "bftfs_ready 1.0",
        "bftfs_is_primary 1.0",
        "bftfs_capacity_used{resource=\"inodes\"} 1.0",
        "bftfs_sequence{stage=\"stable\"} 0.0",
    ] {
        assert!(metrics.lines().any(|found| found == line), "{line}: {metrics}");
    }
}

/// Exports the file system of a stopped replica. Returns the archive, or why there is none.
pub(super) fn exported(cluster: &Cluster, id: usize) -> Result<PathBuf, String> {
    let archive = cluster.dir.path().join(format!("archive-of-{id}"));
    let mut export = Command::new(env!("CARGO_BIN_EXE_bftfs-node"));
    export.arg("export").arg("--cluster").arg(cluster_path(cluster.dir.path()));
    export.args(["--id", &id.to_string()]).arg("--data").arg(cluster.data(id));
    let output = export.arg("--out").arg(&archive).stdin(Stdio::null()).output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    if output.status.success() { Ok(archive) } else { Err(said) }
}

#[test]
fn an_archive_of_level_1_begins_a_cluster_at_the_newest_level() {
    let mut old = Cluster::start_three_at_level_1();
    old.stop(0);
    let archive = exported(&old, 0).unwrap();
    let status = Cluster::start_from(4, Some(&archive)).wait_until(3, |_| true);
    assert_eq!(status["agreed_level"], LEVEL);
    assert_eq!(status["below_level"], Value::Array(Vec::new()));
}

#[test]
fn a_replica_that_recovers_exports_nothing_before_it_has_a_state() {
    let cluster = Cluster::format(4, None, LEVEL);
    fs::remove_dir_all(cluster.data(3)).unwrap();
    assert!(cluster.command_with("recover", 3, &cluster.data(3)).status().unwrap().success());
    let said = exported(&cluster, 3).unwrap_err();
    assert!(said.contains("export from another replica"), "{said}");
    exported(&cluster, 2).unwrap();
}
