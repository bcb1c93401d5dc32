//! Tests `backup` beside running replicas, and `restore`.

use std::fs;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bftfs_dev::found_again;
use bftfs_dev::write_private;
use bftfs_fs::{RegisteredClient, Response, Rule};
use bftfs_proto::types::ClientId;

use super::commands::{node, said};
use super::*;

/// The output of a command, or its exit code and its error.
fn run(command: &mut Command) -> Result<String, (i32, String)> {
    let output = command.stdin(Stdio::null()).stderr(Stdio::piped()).output().unwrap();
    let [out, error] = [output.stdout, output.stderr].map(|text| String::from_utf8(text).unwrap());
    if output.status.success() {
        Ok(out)
    } else {
        Err((output.status.code().unwrap(), error + &out))
    }
}

impl Cluster {
    fn backups(&self) -> PathBuf {
        self.dir.path().join("kept")
    }

    pub(super) fn back_up(&self, id: usize, patience: &str) -> Result<Value, String> {
        let mut command = Command::new(env!("CARGO_BIN_EXE_bftfs-node"));
        command.args(["backup", "--json", "--patience", patience, "--to"]).arg(self.backups());
        command
            .arg("--cluster")
            .arg(cluster_path(self.dir.path()))
            .arg("--data")
            .arg(self.data(id));
        Ok(serde_json::from_str(&run(&mut command).map_err(|(_, said)| said)?).unwrap())
    }

    /// Runs a subcommand of `backup`.
    pub(super) fn keep(&self, verb: &str, more: &[&str]) -> Result<String, (i32, String)> {
        let mut command = Command::new(env!("CARGO_BIN_EXE_bftfs-node"));
        run(command.args(["backup", verb]).arg(self.backups()).args(more))
    }

    fn restore(&self, id: usize, from: &Path, trusted: &Path) -> Result<String, String> {
        let mut command = self.command_with("restore", id, &self.data(id));
        run(command.arg("--from").arg(from).arg("--signed-by").arg(trusted))
            .map_err(|(_, said)| said)
    }

    /// Ends the replicas and removes their data.
    pub(super) fn lose_all(&mut self) {
        for id in 0..self.replicas.len() {
            self.kill(id);
            fs::remove_dir_all(self.data(id)).unwrap();
        }
    }

    /// Starts all replicas from the newest backup. Returns what each has printed.
    pub(super) fn restore_all(&mut self, trusted: &Path) -> String {
        let restore = |id| self.restore(id, &self.backups(), trusted).unwrap();
        let said: Vec<String> = (0..self.replicas.len()).map(restore).collect();
        assert!(said.iter().all(|other| *other == said[0]), "{said:?}");
        self.start_all();
        said[0].clone()
    }

    /// Gives the cluster a new id and new keys, and returns its former file.
    pub(super) fn renew(&self) -> PathBuf {
        found_again(self.dir.path(), &[]).unwrap()
    }

    /// Lets all users back in, after a restore or an import.
    pub(super) fn readmit(&self) {
        let all: Value = serde_json::from_str(&admin::done(self, &["readmit", "--json"])).unwrap();
        let ids = Vec::from_iter(all.as_array().unwrap().iter().map(|it| it["id"].to_string()));
        admin::done(self, &[vec!["readmit"], ids.iter().map(String::as_str).collect()].concat());
    }
}

#[test]
fn an_idle_cluster_is_restored_with_all_that_it_acknowledged() {
    let mut cluster = Cluster::start(4);
    let bob = add_client(cluster.dir.path(), "bob", 1).unwrap();
    let (alice, admin) = (cluster.client("alice"), cluster.client("admin"));
    let rule = Some(Rule { admin: true, ..Rule::default() });
    let record = RegisteredClient { rule, ..RegisteredClient::default() };
    for change in [
        Operation::SetClient { client: ClientId(1), record },
        Operation::RevokeClient { client: bob },
        Operation::SetApprovals { needed: 2 },
    ] {
        assert_eq!(call(&admin, change, How::Ordered), Ok(Response::Done));
    }
    mkdir(&alice, "first").unwrap();
    cluster.back_up(0, "1min").unwrap();
    // This replica lags when the backup begins, and is not the primary.
    cluster.kill(2);
    tools::write_file(&alice, "last", &[7; 50_000]);
    cluster.start_one(2);
    let made = cluster.back_up(2, "1min").unwrap();
    mkdir(&alice, "regretted").unwrap();
    drop((alice, admin));

    cluster.lose_all();
    let present = cluster_path(cluster.dir.path());
    let refusal = |from: &Path, trusted: &Path| cluster.restore(0, from, trusted).unwrap_err();
    assert!(refusal(&cluster.backups(), &present).contains("under this cluster's id"));
    let former = found_again(cluster.dir.path(), &["alice"]).unwrap();
    let kept = former.file_name().unwrap().to_str().unwrap();
    assert!(refusal(&cluster.backups(), &present).contains(kept));
    let archive = cluster.dir.path().join("archive");
    fs::write(&archive, b"bftfs-AR\x02\0\0\0").unwrap();
    assert!(refusal(&archive, &former).contains("only `bftfs-node format --import` takes it"));
    let said = refusal(&present, &former);
    assert!(said.contains("as the settings of backups") && !said.contains("archive"), "{said}");
    let said = cluster.restore_all(&former);
    let facts = ["cluster", "time", "digest"].map(|field| made[field].as_str().unwrap());
    let clients = ["approvals  2, of alice, admin", "closed     0 users"];
    assert!(facts.iter().chain(&clients).all(|fact| said.contains(fact)), "{said}");
    cluster.wait_until(0, |status| status["verdict"]["faults_tolerated"] == 1);

    let has_begun = |log: &String| log.contains("the restored cluster begins to run");
    assert!(bftfs_dev::wait_until(PATIENCE, || has_begun(&admin::done(&cluster, &["log"]))));
    let log = admin::done(&cluster, &["log"]);
    assert!(log.contains(facts[2]) && log.ends_with("by the operators of the replicas\n"), "{log}");

    let alice = cluster.client("alice");
    assert!(lookup(&alice, "first").is_ok());
    assert!(
        matches!(lookup(&alice, "last"), Ok(Response::Attributes(file)) if file.size == 50_000)
    );
    assert_eq!(lookup(&alice, "regretted"), Err(Errno::ENOENT));
    let alone = call(&alice, Operation::SetApprovals { needed: 1 }, How::Ordered);
    assert_eq!(alone, Ok(Response::Requested { asked: 1, needed: 2 }));
    assert!(cluster.back_up(1, "1min").unwrap_err().contains("use a new directory"));
}

#[test]
fn status_names_the_replicas_that_began_with_another_state() {
    let mut cluster = Cluster::start(4);
    let summary = |status: &Value| status["verdict"]["summary"].as_str().unwrap().to_owned();
    cluster.wait_until(0, |status| summary(status).starts_with("Healthy"));
    cluster.back_up(0, "1min").unwrap();
    let older = cluster.dir.path().join("older");
    run(Command::new("cp").arg("-a").arg(cluster.backups()).arg(&older)).unwrap();
    mkdir(&cluster.client("alice"), "newer").unwrap();
    cluster.back_up(0, "1min").unwrap();
    cluster.lose_all();
    let former = cluster.renew();
    for (id, from) in [cluster.backups(), cluster.backups(), older].iter().enumerate() {
        cluster.restore(id, from, &former).unwrap();
    }
    fs::remove_file(&former).unwrap();
    run(&mut cluster.command_with("format", 3, &cluster.data(3))).unwrap();
    cluster.start_all();
    for (id, others) in [(0, &[2, 3][..]), (2, &[0, 1, 3]), (3, &[0, 1, 2])] {
        let status = cluster.wait_until(id, |status| {
            let advice = status["verdict"]["advice"].to_string();
            let is_named = |id| advice.contains(&format!("{id} does not take part: it began with"));
            (0..4).filter(|id| is_named(*id)).eq(others.iter().copied())
        });
        assert!(summary(&status).starts_with("At risk"), "{status}");
    }
}

#[test]
fn a_replica_whose_restored_state_is_damaged_does_not_start_with_an_empty_one() {
    let mut cluster = Cluster::start(4);
    mkdir(&cluster.client("alice"), "a name to find").unwrap();
    cluster.back_up(0, "1min").unwrap();
    cluster.lose_all();
    let former = cluster.renew();
    cluster.restore(3, &cluster.backups(), &former).unwrap();
    let pack = cluster.data(3).join("store/0000000001.pack");
    let mut bytes = fs::read(&pack).unwrap();
    // Closing the state has written this block again.
    let at = bytes.windows(14).rposition(|name| name == b"a name to find").unwrap();
    bytes[at] ^= 1;
    fs::write(pack, bytes).unwrap();
    let mut command = Command::new("timeout");
    let replica = cluster.command(3);
    command.arg("60").arg(replica.get_program()).args(replica.get_args());
    let (_, said) = run(&mut command).unwrap_err();
    assert!(said.contains("bftfs-node recover"), "{said}");
}

#[test]
fn backups_under_load_are_listed_verified_and_pruned() {
    let mut cluster = Cluster::start(1);
    let (alice, made, is_done) =
        (cluster.client("alice"), AtomicU64::new(0), AtomicBool::new(false));
    let (acknowledged, backups) = std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::SeqCst) {
                tools::write_file(&alice, &made.load(Ordering::SeqCst).to_string(), &[1; 600]);
                made.fetch_add(1, Ordering::SeqCst);
            }
        });
        let mut backups = vec![cluster.back_up(0, "1min"), cluster.back_up(0, "1min")];
        let acknowledged = made.load(Ordering::SeqCst);
        backups.push(cluster.back_up(0, "1min"));
        is_done.store(true, Ordering::SeqCst);
        (acknowledged, backups)
    });
    let names: Vec<Value> = backups.into_iter().map(|made| made.unwrap()["name"].clone()).collect();
    let json = |verb, more: &[&str]| -> Value {
        serde_json::from_str(&cluster.keep(verb, &[more, &["--json"]].concat()).unwrap()).unwrap()
    };
    assert_eq!(json("list", &[])["backups"][2]["name"], names[2]);
    assert_eq!(json("prune", &["--keep", "1"])["removed"], Value::from(&names[..2]));
    let file = cluster_path(cluster.dir.path());
    let trusted = ["--signed-by", file.to_str().unwrap()];
    assert_eq!(json("verify", &trusted)["backups"][0]["signers"], Value::from([0]));
    assert_eq!(cluster.keep("verify", &["--signed-by", "/nonexistent"]).unwrap_err().0, 2);

    cluster.lose_all();
    let former = cluster.renew();
    assert_eq!(cluster.keep("verify", &trusted).unwrap_err().0, 2, "it has another id now");
    cluster.restore_all(&former);
    cluster.readmit();
    let alice = cluster.client("alice");
    assert!((0..acknowledged).all(|number| lookup(&alice, &number.to_string()).is_ok()));
}

#[test]
fn prune_refuses_a_period_that_could_mean_minutes_or_months() {
    let cluster = Cluster::start(1);
    for _ in 0..2 {
        cluster.back_up(0, "1min").unwrap();
    }
    let listed = cluster.keep("list", &[]);
    for period in ["0m", "1y6m", "1M"] {
        let (code, said) = cluster.keep("prune", &["--keep-within", period]).unwrap_err();
        assert!(code == 2 && said.contains("write min or months"), "{said}");
    }
    cluster.keep("prune", &["--keep-within", "1month"]).unwrap();
    assert_eq!(cluster.keep("list", &[]), listed);
}

#[test]
fn a_place_that_has_had_backups_and_is_empty_is_refused() {
    let cluster = Cluster::start(1);
    let (top, key) = (cluster.dir.path(), said(&mut node(&cluster, "backup new-key")).1);
    let key = key.lines().find(|line| line.starts_with("encryption_key")).unwrap();
    write_private(&top.join("b.toml"), &format!("directory = 'disk/b'\n{key}")).unwrap();
    let back_up = |more: &str| {
        said(&mut node(&cluster, &format!("backup --dir . --data replica-0/data --to {more}")))
    };
    for (to, away) in [("disk", "first"), ("disk/a", "second"), ("b.toml", "third")] {
        assert_eq!(back_up(to).0, 0);
        fs::rename(top.join("disk"), top.join(away)).unwrap();
        fs::create_dir(top.join("disk")).unwrap();
        let (code, text) = back_up(to);
        assert!(code == 1 && text.contains("is empty now: mount its disk"), "{text}");
        assert_eq!(fs::read_dir(top.join("disk")).unwrap().count(), 0);
        // Two disks that take turns need the option once.
        assert_eq!(back_up(&format!("{to} --new-series")).0, 0);
        fs::remove_dir_all(top.join("disk")).unwrap();
        fs::rename(top.join(away), top.join("disk")).unwrap();
        assert_eq!(back_up(to).0, 0);
    }
}

#[test]
fn the_next_backup_repairs_a_rotten_one() {
    let cluster = Cluster::start(1);
    tools::write_file(&cluster.client("alice"), "file", &[7; 30_000]);
    cluster.back_up(0, "1min").unwrap();
    let packs = store::files_ending(&cluster.backups(), "pack");
    let pack = packs.iter().max_by_key(|pack| pack.metadata().unwrap().len()).unwrap();
    let mut bytes = fs::read(pack).unwrap();
    bytes[1000] ^= 1;
    fs::write(pack, bytes).unwrap();
    let made = cluster.back_up(0, "1min").unwrap();
    assert_eq!(made["repaired_blocks"], 1);
    let (name, file) = (made["name"].as_str().unwrap(), cluster_path(cluster.dir.path()));
    cluster.keep("verify", &[name, "--signed-by", file.to_str().unwrap()]).unwrap();
}

#[test]
fn the_address_of_another_machine_is_not_taken_for_a_directory() {
    let (cluster, here) = (Cluster::start(1), tempfile::tempdir().unwrap());
    let back_up = |to: &str| {
        let mut backup = Command::new(env!("CARGO_BIN_EXE_bftfs-node"));
        backup.current_dir(&here).args(["backup", "--to", to, "--data"]).arg(cluster.data(0));
        let output =
            backup.arg("--cluster").arg(cluster_path(cluster.dir.path())).output().unwrap();
        (output.status.success(), String::from_utf8(output.stderr).unwrap())
    };
    for (to, advice) in [("s3://b/c", "`endpoint`"), ("a@b:/c", "mount"), ("a.toml", "settings")] {
        let (is_made, said) = back_up(to);
        assert!(!is_made && said.contains(advice), "{said}");
    }
    assert_eq!(fs::read_dir(&here).unwrap().count(), 0);
    for (to, is_local) in [("./s3://b/c", true), ("s3://b/c", false), ("12:00/a@b:c", true)] {
        let (is_made, said) = back_up(to);
        assert_eq!(is_made, is_local, "{to}: {said}");
    }
}

#[test]
fn a_backup_leaves_its_time_for_prometheus() {
    use std::os::unix::fs::PermissionsExt as _;
    let cluster = Cluster::start(1);
    let path = cluster.dir.path().join("backup.prom");
    let mut backup = Command::new(env!("CARGO_BIN_EXE_bftfs-node"));
    backup.args(["backup", "--json", "--to"]).arg(cluster.backups()).arg("--metrics").arg(&path);
    backup.arg("--cluster").arg(cluster_path(cluster.dir.path())).arg("--data");
    let fails = || {
        let line = "backup --dir . --data replica-0/data --to s3://b --metrics backup.prom";
        assert_eq!(said(&mut node(&cluster, line)).0, 1);
    };
    fails();
    assert!(fs::read_to_string(&path).unwrap().ends_with("\nbftfs_backup_timestamp_seconds 0\n"));
    let made: Value = serde_json::from_str(&run(backup.arg(cluster.data(0))).unwrap()).unwrap();
    fails();
    let time = humantime::parse_rfc3339(made["time"].as_str().unwrap()).unwrap();
    let seconds = time.duration_since(std::time::UNIX_EPOCH).unwrap().as_secs();
    let text = fs::read_to_string(&path).unwrap();
    assert!(text.ends_with(&format!("\nbftfs_backup_timestamp_seconds {seconds}\n")), "{text}");
    assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o644);
}

#[test]
fn blocks_come_through_a_private_socket_however_long_its_path_is() {
    use std::os::unix::fs::PermissionsExt as _;
    let mut cluster = Cluster::format(1, None, LEVEL);
    let (data, status) =
        (cluster.dir.path().join("d".repeat(200)), cluster.data(0).join("status.sock"));
    fs::rename(cluster.data(0), &data).unwrap();
    fs::create_dir(cluster.data(0)).unwrap();
    let mut replica = cluster.command_with("run", 0, &data);
    cluster.replicas[0] = Some(replica.arg("--status-socket").arg(&status).spawn().unwrap());
    cluster.wait_until(0, |_| true);
    let socket = data.join("blocks.sock");
    assert_eq!(socket.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    let mut backup = Command::new(env!("CARGO_BIN_EXE_bftfs-node"));
    backup.args(["backup", "--to"]).arg(cluster.backups()).arg("--socket").arg(status);
    backup.arg("--cluster").arg(cluster_path(cluster.dir.path())).arg("--data").arg(data);
    let output = backup.output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

/// No client has a request for which the other replicas would give up the primary.
#[test]
fn an_idle_cluster_is_backed_up_without_its_primary() {
    let mut cluster = Cluster::start(4);
    cluster.back_up(0, "1min").unwrap();
    let primary = cluster.wait_until(0, |_| true)["primary"].as_u64().unwrap();
    let primary = usize::try_from(primary).unwrap();
    cluster.kill(primary);
    cluster.back_up((primary + 2) % 4, "1min").unwrap();
}

#[test]
fn no_backup_is_made_without_a_replica_a_state_or_a_quorum() {
    let mut cluster = Cluster::format(4, None, LEVEL);
    let said = cluster.back_up(0, "1min").unwrap_err();
    assert!(said.contains("needs a running replica") && said.contains("export"), "{said}");
    // Its cluster may have been restored, so its empty state may never have been the agreed one.
    fs::remove_dir_all(cluster.data(3)).unwrap();
    assert!(cluster.command_with("recover", 3, &cluster.data(3)).status().unwrap().success());
    [0, 3].into_iter().for_each(|id| cluster.start_one(id));
    let said = cluster.back_up(3, "1min").unwrap_err();
    assert!(said.contains("cannot be backed up, because it recovers without its state"), "{said}");
    let said = cluster.back_up(0, "100ms").unwrap_err();
    assert!(said.contains("no quorum has signed a new checkpoint within 100ms"), "{said}");
    assert_eq!(cluster.keep("list", &[]), Ok(String::new()));
}

impl Cluster {
    pub(super) fn start_one(&mut self, id: usize) {
        self.replicas[id] = Some(self.command(id).spawn().unwrap());
        self.wait_until(id, |_| true);
    }
}
