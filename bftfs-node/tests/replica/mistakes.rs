//! Wrong numbers, certificates and settings of replicas.

use std::fs;

use bftfs_certs::{make_client, replace_replica};

use super::admin::{ALL, admin, admin_with, done, refused};
use super::*;

impl Cluster {
    /// Makes the files of a replica's next machine, beside those of the present one. Returns their
    /// directory and the certificate.
    fn next_machine(&self, id: usize, address: Option<&str>) -> (PathBuf, String) {
        let office = self.dir.path().join("office");
        fs::create_dir(&office).unwrap();
        for name in ["cluster.toml", "ca.crt", "ca.key"] {
            fs::copy(self.dir.path().join(name), office.join(name)).unwrap();
        }
        let address = address.map(|address| address.parse().unwrap());
        replace_replica(&office, ReplicaId(id.try_into().unwrap()), address, 1).unwrap();
        let own = office.join(format!("replica-{id}"));
        let certificate = own.join("replica.crt").display().to_string();
        (own, certificate)
    }

    /// Starts the next machine of a replica. Returns its certificate.
    fn start_next(&mut self, id: usize, address: Option<&str>) -> String {
        let (own, certificate) = self.next_machine(id, address);
        let node = |verb| {
            let mut node = Command::new(env!("CARGO_BIN_EXE_bftfs-node"));
            node.args([verb, "--cluster", "cluster.toml", "--data", "data"]).current_dir(&own);
            node.args(["--cert", "replica.crt", "--key", "replica.key"]).stderr(Stdio::null());
            node
        };
        assert!(node("format").status().unwrap().success());
        self.replicas.push(Some(node("run").spawn().unwrap()));
        assert!(bftfs_dev::wait_until(PATIENCE, || own.join("data/status.sock").exists()));
        certificate
    }

    pub(super) fn wait_for_advice(&self, id: usize, parts: &[&str]) -> Value {
        self.wait_until(id, |status| {
            let mut advice = status["verdict"]["advice"].as_array().unwrap().iter();
            advice.any(|text| parts.iter().all(|part| text.as_str().unwrap().contains(part)))
        })
    }
}

#[test]
fn the_certificate_of_another_member_is_refused() {
    let cluster = Cluster::start(1);
    make_client(cluster.dir.path(), "carol", 1).unwrap();
    let user = cluster.dir.path().join("client-carol/client.crt").display().to_string();
    let address = format!("127.0.0.1:{}", free_ports(1).unwrap());
    let (_, next) = cluster.next_machine(0, None);
    let cases: [(&[&str], &str); 3] = [
        (&["replica", "set", "0", "--certificate", &user], "not of replica 0"),
        (&["replica", "add", "--certificate", &next, "--address", &address], "not of replica 1"),
        (&["add", "dave", "--certificate", &next], "not of the client"),
    ];
    for (arguments, reason) in cases {
        let said = refused(&cluster, "admin", arguments);
        assert!(said.contains(reason), "{arguments:?}: {said}");
    }
}

#[test]
fn beside_a_lost_replica_only_that_one_is_replaced() {
    let mut cluster = Cluster::start(4);
    done(&cluster, &["set", "alice", "--admin"]);
    done(&cluster, &["approvals", "2"]);
    cluster.kill(1);
    let certificate = cluster.start_next(1, None);
    let wrong = ["replica", "set", "3", "--certificate", &certificate];
    let said = refused(&cluster, "alice", &wrong);
    assert!(said.contains("of \"replica-1.bftfs\", not of replica 3"), "{said}");
    let ask = |change: &[&str], more: &[&str]| {
        let asked = admin(&cluster, "alice", &[change, more, &["--json"]].concat());
        assert_eq!(asked.status.code(), Some(3), "{asked:?}");
        let asked: Value = serde_json::from_slice(&asked.stdout).unwrap();
        asked["change"].as_str().unwrap().to_owned()
    };
    let forced = ask(&wrong, &["--unchecked"]);
    let address = format!("127.0.0.1:{}", free_ports(1).unwrap());
    let changes: [&[&str]; 2] =
        [&["approve", &forced], &["replica", "set", "3", "--address", &address]];
    // Each waits for replica 1.
    std::thread::scope(|scope| {
        let cluster = &cluster;
        for change in changes {
            scope.spawn(move || {
                let said = refused(cluster, "admin", change);
                assert!(said.contains("would leave no quorum (3 of 4)"), "{change:?}: {said}");
                assert!(said.contains("replica 1 does not"), "{change:?}: {said}");
            });
        }
    });
    let right = ask(&["replica", "set", "1", "--certificate", &certificate], &[]);
    let said = done(&cluster, &["--timeout", "60", "approve", &right]);
    assert!(said.contains("It votes"), "{said}");
}

#[test]
fn a_machine_that_answers_with_its_new_key_counts_for_the_quorum() {
    let mut cluster = Cluster::start(4);
    done(&cluster, &["set", "alice", "--admin"]);
    done(&cluster, &["approvals", "2"]);
    cluster.kill(1);
    let address = format!("127.0.0.1:{}", free_ports(1).unwrap());
    let certificate = cluster.start_next(3, Some(&address));
    let change = ["replica", "set", "3", "--certificate", &certificate, "--address", &address];
    let asked = admin(&cluster, "alice", &change);
    assert_eq!(asked.status.code(), Some(3), "{asked:?}");
}

#[test]
fn one_of_two_replicas_is_not_moved_to_where_it_does_not_answer() {
    let cluster = Cluster::start(2);
    let address = format!("127.0.0.1:{}", free_ports(1).unwrap());
    let said = refused(&cluster, "admin", &["replica", "set", "1", "--address", &address]);
    assert!(said.contains("would leave no quorum (2 of 2)"), "{said}");
    done(&cluster, &["list"]);
}

#[test]
fn a_dead_replica_does_not_hold_up_its_removal() {
    let mut cluster = Cluster::start(5);
    cluster.kill(4);
    assert!(done(&cluster, &["replica", "remove", "4"]).contains("was removed"));
}

#[test]
fn a_key_under_a_wrong_number_makes_nobody_faulty() {
    let mut cluster = Cluster::format(4, None, LEVEL);
    // Replica 0 has the keys of replicas 2 and 3 the wrong way round.
    let (path, own) = (cluster_path(cluster.dir.path()), cluster.dir.path().join("own.toml"));
    let mut file = bftfs_config::ClusterFile::load(&path).unwrap();
    file.replicas.swap(2, 3);
    fs::write(&own, file.to_toml()).unwrap();
    cluster.start_with(0, &own);
    cluster.start_with(2, &path);
    let why = "\"its key belongs to replica 3, but the certificate names another member\"";
    let refused = cluster.wait_for_advice(2, &["replica 0 is not connected", why]);
    for status in [refused, cluster.wait_until(0, |_| true)] {
        assert_eq!(status["caught"], serde_json::json!({}), "{status}");
    }
}

#[test]
fn status_says_at_both_ends_in_what_cluster_files_differ() {
    let mut cluster = Cluster::format(2, None, LEVEL);
    let (path, own) = (cluster_path(cluster.dir.path()), cluster.dir.path().join("own.toml"));
    let text = fs::read_to_string(&path).unwrap();
    fs::write(&own, text.replace("capacity_bytes = ", "capacity_bytes = 1")).unwrap();
    cluster.start_with(0, &path);
    cluster.start_with(1, &own);
    for id in 0..2 {
        cluster.wait_for_advice(id, &["is not connected", "differ in `capacity_bytes`"]);
    }
}

/// Only root can make such files.
#[test]
fn a_replica_takes_a_secret_of_root_for_its_group_and_a_subdirectory_of_a_volume() {
    if !rustix::process::geteuid().is_root() {
        return;
    }
    let cluster = Cluster::format(1, None, LEVEL);
    // The program may be where nobody else can reach it.
    let script = "chmod 755 .; rm -rf secret volume; mkdir -p secret/..data volume/lost+found
        cp replica-0/*.* secret/..data; cd secret; ln -s ..data/* .; cd ..
        chown -R 0:901 secret volume; chmod -R g+rX secret; chmod 2770 volume
        chown $1 secret/replica.key; chmod $2 secret/replica.key
        exec setpriv $3 /dev/fd/3 format --dir secret --data $4 3<$0";
    let (member, lax) =
        ("--reuid 900 --regid 900 --groups 901", Some("others have access to the private key"));
    for (owner, mode, groups, data, refusal) in [
        ("0:901", "440", member, "volume/data", None),
        ("0:901", "440", "--reuid 900 --regid 901 --clear-groups", "volume/data", None),
        ("0:901", "440", member, "volume", Some("name a subdirectory with --data")),
        ("0:901", "460", member, "volume/data", lax),
        ("0:901", "444", member, "volume/data", lax),
        ("902:901", "440", member, "volume/data", lax),
        ("900:901", "440", member, "volume/data", lax),
        ("0:902", "440", "--reuid 0 --regid 900 --groups 901", "volume/data", lax),
    ] {
        let mut bash = Command::new("bash");
        bash.args(["-ec", script, env!("CARGO_BIN_EXE_bftfs-node"), owner, mode, groups, data]);
        let output = bash.current_dir(cluster.dir.path()).output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.success(), refusal.is_none(), "{owner} {mode} {groups}: {said}");
        assert!(said.contains(refusal.unwrap_or_default()), "{owner} {mode} {groups}: {said}");
    }
}

/// Only root can make such files.
#[test]
fn root_does_not_run_the_replica_of_another_user() {
    if !rustix::process::geteuid().is_root() {
        return;
    }
    let mut cluster = Cluster::format(1, None, LEVEL);
    std::os::unix::fs::chown(cluster.data(0).join("identity"), Some(900), None).unwrap();
    let child = cluster.command(0).spawn().unwrap();
    let child = cluster.replicas[0].insert(child);
    assert!(bftfs_dev::wait_until(PATIENCE, || child.try_wait().unwrap().is_some()), "it runs");
    assert_eq!(child.wait().unwrap().code(), Some(1));
    assert!(fs::read_to_string(cluster.log(0)).unwrap().contains("belongs to user 900"));
}

/// Admits carol as an administrator with the id 3. Returns her cluster file.
fn admit_carol(cluster: &Cluster) -> PathBuf {
    make_client(cluster.dir.path(), "carol", 1).unwrap();
    let [certificate, file] =
        ["client-carol/client.crt", "carol.toml"].map(|name| cluster.dir.path().join(name));
    let (certificate, out) = (certificate.to_str().unwrap(), file.to_str().unwrap());
    let add = ["add", "carol", "--admin", "--certificate", certificate, "--out", out];
    done(cluster, &[&add[..], &ALL].concat());
    file
}

#[test]
fn a_client_that_has_used_its_own_cluster_file_can_use_that_of_another_machine() {
    let cluster = Cluster::start(1);
    let (own, lacks) = (admit_carol(&cluster), "is in no [[replica]] or [[client]] of");
    assert!(refused(&cluster, "carol", &["list"]).contains(lacks));
    assert!(admin_with(&cluster, &own, "carol", &["list"]).status.success());
    let output = admin(&cluster, "carol", &["list"]);
    assert!(output.status.success(), "{output:?}");
    mkdir(&cluster.client("carol"), "hers").unwrap();

    let path = cluster.dir.path().join("client-carol/client.entry");
    let entry = fs::read_to_string(&path).unwrap();
    let (start, _) = entry.split_once("key = ").unwrap();
    let of_replica = format!("id = {}", ReplicaId(0).as_client().0);
    for useless in [
        start.to_owned(),
        format!("{start}key = \"{}\"", "1".repeat(64)),
        entry.replace("id = 3", &of_replica),
        entry.replace("carol", "\\u001b"),
    ] {
        fs::write(&path, &useless).unwrap();
        assert!(refused(&cluster, "carol", &["list"]).contains(lacks), "{useless}");
    }
    assert!(admin_with(&cluster, &own, "carol", &["list"]).status.success());
    assert_eq!(fs::read_to_string(&path).unwrap(), entry);
}

#[test]
fn a_client_with_a_wrong_id_is_told_the_right_one_and_is_not_called_faulty() {
    let cluster = Cluster::start(1);
    let file = admit_carol(&cluster);
    fs::write(&file, fs::read_to_string(&file).unwrap().replace("3\nname", "9\nname")).unwrap();
    let start = Instant::now();
    loop {
        // A busy machine may not connect in that time.
        let output = admin_with(&cluster, &file, "carol", &["--timeout", "1", "list"]);
        let said = String::from_utf8_lossy(&output.stderr);
        if said.contains("this key is that of client 3: correct its id") {
            break;
        }
        assert!(start.elapsed() < timing::bound(PATIENCE), "{said}");
    }
    let status = cluster.wait_until(0, |it| it["counters"]["rejects"]["client 3: Mac"].is_u64());
    assert_eq!(status["caught"], serde_json::json!({}));
}

#[test]
fn a_backup_of_a_wrong_data_directory_names_its_cause_once() {
    let cluster = Cluster::start(1);
    let mut backup = Command::new(env!("CARGO_BIN_EXE_bftfs-node"));
    backup.args(["backup", "--dir", "replica-0", "--to", "backups", "--data", "missing"]);
    backup.arg("--socket").arg(cluster.data(0).join("status.sock"));
    let output = backup.current_dir(cluster.dir.path()).output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert_eq!(said.matches("No such file or directory").count(), 1, "{said}");
}
