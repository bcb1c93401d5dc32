//! The command line.

#[path = "command/joint.rs"]
mod joint;
#[path = "command/like.rs"]
mod like;
#[path = "command/saved.rs"]
mod saved;

use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bftfs_certs::{Authority, Period, Subject, leaf_paths};
use bftfs_config::identity::Certificate;
use bftfs_proto::types::ReplicaId;

fn certs(dir: &Path, arguments: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_bftfs-certs"));
    command.args(arguments).arg("--dir").arg(dir).stdin(Stdio::null()).output().unwrap()
}

fn done(dir: &Path, arguments: &[&str]) -> String {
    let output = certs(dir, arguments);
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{arguments:?}: {said}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn a_later_client_gets_no_entry_in_the_cluster_file() {
    let dir = tempfile::tempdir().unwrap();
    let before = done(dir.path(), &["init"]);
    assert!(done(dir.path(), &["client", "carol"]).contains("admin ... add carol"));
    done(dir.path(), &["client", "dave", "--unlisted"]);
    assert!(before.ends_with(&done(dir.path(), &["show"])));
}

#[test]
fn certificates_last_unless_told_otherwise_and_no_client_outlasts_its_dates() {
    let top = tempfile::tempdir().unwrap();
    let dir = top.path();
    done(dir, &["init", "--days", "365"]);
    let authority = Authority::load(dir, "dev").unwrap();
    let (alice, replica) = (Subject::Client("alice".into()), Subject::Replica(ReplicaId(0)));
    for subject in [&alice, &replica] {
        let past = Period { from: UNIX_EPOCH, to: SystemTime::now() - Duration::from_mins(1) };
        authority.renew(dir, "dev", subject, past).unwrap();
    }
    for line in ["new-ca", "client carol", "client guest --days 7"] {
        done(dir, &Vec::from_iter(line.split(' ')));
    }
    let years = |subject: &Subject| {
        let validity = Certificate::load(&leaf_paths(dir, subject).0).unwrap().validity;
        (validity.days_left(SystemTime::now()) + 1) / 365
    };
    let clients = || ["admin", "carol", "guest"].map(|name| years(&Subject::Client(name.into())));
    assert_eq!(clients(), [1, 100, 0]);
    let said = String::from_utf8(certs(dir, &["renew"]).stderr).unwrap();
    assert!(said.starts_with("client-alice keeps its dates"), "{said}");
    assert_eq!(([&alice, &replica].map(years), clients()), ([0, 100], [100, 100, 0]));
    done(dir, &["new-ca", "--finish"]);
    done(dir, &["renew", "--days", "730"]);
    assert_eq!((years(&alice), clients()), (0, [2; 3]));
    done(dir, &["renew", "client-alice"]);
    assert_eq!(years(&alice), 100);
}

#[test]
fn the_directory_and_the_usual_port_need_not_be_given() {
    let dir = tempfile::tempdir().unwrap();
    for line in ["init --days 2years", "replica 1 --address 127.0.0.2"] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_bftfs-certs"));
        let output = command.args(line.split(' ')).env("BFTFS_DIR", dir.path()).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
    let file = std::fs::read_to_string(dir.path().join("replica-1/cluster.toml")).unwrap();
    assert!(file.contains("127.0.0.2:4800"), "{file}");
}

#[test]
fn the_bound_on_metadata_follows_the_capacity() {
    for (options, gibibytes) in [
        ("init", 12),
        ("init --capacity 100T --inodes 128M", 464),
        ("init --capacity 200M", 1),
        ("init --inodes 9223372036854775807", 128),
        ("init --capacity 100T --memory 2G", 2),
    ] {
        let dir = tempfile::tempdir().unwrap();
        done(dir.path(), &Vec::from_iter(options.split(' ')));
        let file = bftfs_config::ClusterFile::load(&dir.path().join("cluster.toml")).unwrap();
        assert_eq!(file.memory_bytes, Some(gibibytes << 30), "{options}");
    }
}

#[test]
fn new_key_and_the_command_that_it_prints_give_a_client_all_its_files() {
    let dir = tempfile::tempdir().unwrap();
    done(dir.path(), &["init"]);
    done(dir.path(), &["client", "carol", "--unlisted"]);
    for name in ["admin", "carol"] {
        let said = done(dir.path(), &["new-key", name]);
        let own = dir.path().join(format!("client-{name}"));
        assert!(own.join("ca.crt").exists(), "{name}");
        assert_ne!(said.contains("--out"), own.join("cluster.toml").exists(), "{said}");
    }
}

#[test]
fn hosts_and_counts_are_read_as_people_write_them() {
    let dir = tempfile::tempdir().unwrap();
    let named = certs(dir.path(), &["init", "--host", "192.0.2.300"]);
    assert!(String::from_utf8_lossy(&named.stderr).contains("is no IP address like 192.0.2.10"));
    let hosts = "192.0.2.1,[::1], 192.0.2.3";
    done(dir.path(), &["init", "--inodes", "1M", "--host", hosts, "2001:db8::4"]);
    let file = bftfs_config::ClusterFile::load(&dir.path().join("cluster.toml")).unwrap();
    let hosts: Vec<String> = file.replicas.iter().map(|it| it.address.ip().to_string()).collect();
    assert_eq!(hosts, ["192.0.2.1", "::1", "192.0.2.3", "2001:db8::4"]);
    assert_eq!(file.capacity_inodes, 1 << 20);
}

#[test]
fn host_names_stay_in_every_copy_of_the_cluster_file_until_their_replica_moves() {
    let dir = tempfile::tempdir().unwrap();
    let names = |member: &str| {
        let path = dir.path().join(member).join("cluster.toml");
        bftfs_config::ClusterFile::load(&path).unwrap().hosts().len()
    };
    let shown = done(dir.path(), &["init", "--host", "localhost"]);
    assert!(shown.contains("replica 3 at 127.0.0.1:4803 (localhost), key"), "{shown}");
    done(dir.path(), &["new-key", "alice"]);
    let moved = certs(dir.path(), &["replica", "1", "--address", "localhost:4900"]);
    let said = String::from_utf8_lossy(&moved.stderr);
    assert!(moved.status.success() && said.contains("localhost is 127.0.0.1 now"), "{said}");
    assert_eq!(["", "client-alice", "replica-0", "replica-1"].map(names), [4, 4, 4, 3]);
}

#[test]
fn a_name_cannot_forge_lines_of_show() {
    let dir = tempfile::tempdir().unwrap();
    done(dir.path(), &["init"]);
    let path = dir.path().join("cluster.toml");
    let text = std::fs::read_to_string(&path).unwrap();
    let forged = text.replacen(r#"name = "dev""#, r#"name = "dev\nfingerprint\u001b[2J""#, 1);
    std::fs::write(path, forged).unwrap();
    let shown = done(dir.path(), &["show"]);
    assert!(shown.starts_with(r#"cluster "dev\nfingerprint\u{1b}[2J" "#), "{shown}");
}

#[test]
fn show_does_not_miss_the_certificates_of_other_machines() {
    let dir = tempfile::tempdir().unwrap();
    done(dir.path(), &["init"]);
    let shown = done(&dir.path().join("client-alice"), &["show"]);
    assert!(shown.contains("replica 3 at") && !shown.contains("cannot read"), "{shown}");
}

#[test]
fn a_refused_init_leaves_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let twice = "192.0.2.1,192.0.2.1,192.0.2.2,192.0.2.3";
    for wrong in [["--host", "0.0.0.0"], ["--host", twice], ["--port", "0"], ["--name", " "]] {
        assert!(!certs(dir.path(), &["init", wrong[0], wrong[1]]).status.success(), "{wrong:?}");
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0, "{wrong:?}");
    }
    done(dir.path(), &["init"]);
}
