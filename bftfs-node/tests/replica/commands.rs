//! Where commands find their files, and what they tell operators and monitoring.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;

use bftfs_certs::joint::{Founding, found, make_member};

use super::*;

/// A command in the directory of the cluster.
pub(super) fn node(cluster: &Cluster, line: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_bftfs-node"));
    command.args(line.split(' ')).current_dir(cluster.dir.path()).env_remove("BFTFS_DIR");
    command
}

/// The exit status, and all output.
pub(super) fn said(command: &mut Command) -> (i32, String) {
    let output = command.output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.code().unwrap(), text)
}

#[test]
fn a_file_wins_over_the_directory_and_that_over_the_variable() {
    let cluster = Cluster::start(1);
    for (variable, line, status, words) in [
        ("client-admin", "admin list", 0, "admin"),
        ("none", "admin --dir . replica list --timeout 1min", 0, "127.0.0.1"),
        ("none", "admin replica list --dir client-admin", 0, "127.0.0.1"),
        (".", "admin list --dir client-alice", 1, "not an administrator's"),
        ("none", "admin --key a.key list --dir .", 1, "a.key"),
        ("none", "admin list --cluster cluster.toml", 1, "none/client."),
        (".", "admin replica set 9 --address 127.0.0.1", 1, "replica"),
        ("none", "backup --dir . --data replica-0/data --to kept", 0, "kept"),
        ("replica-0", "backup verify kept", 0, ""),
        ("replica-0", "backup verify kept --dir none", 2, "none/cluster.toml"),
        (".", "refresh --run false", 1, "a cluster of 4 or more"),
    ] {
        let (code, text) = said(node(&cluster, line).env("BFTFS_DIR", variable));
        assert!(code == status && text.contains(words), "{line}: {code}, {text}");
    }
}

/// All replicas are told another name for replica 1.
fn joint_cluster() -> Cluster {
    let mut cluster = Cluster { dir: tempfile::tempdir().unwrap(), replicas: Vec::new() };
    let port = free_ports(4).unwrap();
    let dir = |id| cluster.dir.path().join(format!("replica-{id}"));
    let member = |(id, name): (u16, &str)| {
        let place = format!("127.0.0.1:{}", port + id).parse().unwrap();
        make_member(&dir(id), name, &place, None, 365).unwrap()
    };
    let members: Vec<_> = (0..).zip(["east", "north", "south", "west"]).map(member).collect();
    for id in 0..4 {
        found(&dir(id), &Founding::named("a|b"), &members, 365).unwrap();
        let files = format!("--dir replica-{id} --data replica-{id}/data");
        assert_eq!(said(&mut node(&cluster, &format!("format {files}"))).0, 0);
        let mut run = node(&cluster, &format!("run {files} --organisation 1=centre"));
        run.stderr(File::create(cluster.log(id.into())).unwrap());
        cluster.replicas.push(Some(run.spawn().unwrap()));
    }
    cluster
}

#[test]
fn a_check_has_the_exit_status_of_a_plugin_and_names_the_organisation() {
    let cluster = joint_cluster();
    let status = "status --socket replica-0/data/status.sock";
    let comes_to = |cluster: &Cluster, more: &str, code, words: &str| {
        let start = Instant::now();
        loop {
            let seen = said(&mut node(cluster, &format!("{status} --check{more}")));
            if seen.0 == code && seen.1.lines().next().unwrap().contains(words) {
                break;
            }
            assert!(start.elapsed() < PATIENCE, "{seen:?}");
            std::thread::sleep(Duration::from_millis(200));
        }
    };
    comes_to(&cluster, "", 0, "BFTFS OK - a/b, replica 0: Healthy. 1 replica may fail");
    comes_to(&cluster, " --socket none", 2, "BFTFS CRITICAL - no process answers on none");
    comes_to(&cluster, " --watch", 3, "BFTFS UNKNOWN - ");
    for (id, code) in [(0, 3), (1, 0)] {
        let seen = said(&mut node(&cluster, &format!("admin revoke west --dir replica-{id}")));
        assert_eq!(seen.0, code, "{seen:?}");
    }
    let names = serde_json::json!(["east", "centre", "south", null]);
    cluster.wait_until(0, |status| status["organisations"] == names);
    let stop = |id: usize| {
        kill_process(Pid::from_child(cluster.replicas[id].as_ref().unwrap()), Signal::TERM)
            .unwrap();
    };
    stop(2);
    comes_to(&cluster, "", 1, "is tolerated; replica 2 (south) is not connected");
    stop(3);
    comes_to(&cluster, "", 2, "BFTFS CRITICAL - a/b, replica 0: No quorum");
    let (code, text) = said(&mut node(&cluster, status));
    assert!(code == 0 && text.lines().any(|row| row.trim_end().ends_with(" east")), "{text}");
}

#[test]
fn all_replicas_name_one_that_is_near_its_limit_of_open_files() {
    use rustix::process::{Resource, Rlimit, prlimit};
    let cluster = Cluster::start(4);
    let used = |status: &Value| status["file_descriptors"][0].as_u64().unwrap();
    let is_healthy = |status: &Value| status["verdict"]["health"] == "good";
    let used = used(&cluster.wait_until(3, is_healthy));
    let pid = Some(Pid::from_child(cluster.replicas[3].as_ref().unwrap()));
    let open = fs::read_dir(format!("/proc/{}/fd", cluster.replicas[3].as_ref().unwrap().id()));
    let open = open.unwrap().count() as u64;
    assert!(open <= used, "{open} files are open, and it counts {used}");
    let ample = rustix::process::getrlimit(Resource::Nofile);
    prlimit(pid, Resource::Nofile, Rlimit { current: Some(used + 8), ..ample }).unwrap();
    let advice = "replica 3 stops at its limit of open files";
    cluster.wait_until(0, |status| status["verdict"]["advice"].to_string().contains(advice));
    prlimit(pid, Resource::Nofile, ample).unwrap();
    cluster.wait_until(0, is_healthy);
}

#[test]
fn a_log_filter_for_0_4_0_selects_the_server() {
    let mut cluster = Cluster::format(1, None, LEVEL);
    let mut run = cluster.command(0);
    cluster.replicas[0] = Some(run.env("RUST_LOG", "bftfs_node_server=info").spawn().unwrap());
    cluster.wait_until(0, |_| fs::read_to_string(cluster.log(0)).unwrap().contains("listens on"));
}

/// Each earlier check stays in the queue of a replica that hangs.
#[tokio::test]
async fn a_check_and_a_successor_end_although_the_queue_of_the_socket_is_full() {
    let cluster = Cluster::format(1, None, LEVEL);
    let path = cluster.dir.path().join("full");
    let _listener = std::os::unix::net::UnixListener::bind(&path).unwrap();
    while tokio::net::UnixStream::connect(&path).await.is_ok() {}
    let (code, text) = said(&mut node(&cluster, "status --check --socket full"));
    assert!(code == 2 && text.contains("no process answers"), "{text}");
    let run = "run --dir replica-0 --data replica-0/data --status-socket full";
    let (code, text) = said(&mut node(&cluster, run));
    assert!(code == 1 && text.contains("another process"), "{text}");
}

#[test]
fn one_or_two_replicas_are_sent_to_their_backups_instead_of_recovering() {
    for (replicas, status) in [(1, 1), (2, 1), (3, 0), (4, 0)] {
        let cluster = Cluster::format(replicas, None, LEVEL);
        let (code, text) = said(&mut node(&cluster, "recover --dir replica-0 --data new"));
        assert_eq!(code, status, "{text}");
        assert_eq!(text.contains("`bftfs-node restore`"), replicas < 3, "{text}");
        assert_eq!(cluster.dir.path().join("new").exists(), replicas > 2);
    }
}

#[test]
fn nothing_is_called_proven_after_a_file_that_is_no_proof() {
    let cluster = Cluster::format(1, None, LEVEL);
    let (code, text) = said(&mut node(&cluster, "evidence --dir . ca.crt"));
    assert!(code == 1 && text.starts_with("NO PROOF") && !text.contains("PROVEN"), "{text}");
}

#[test]
fn a_secret_key_that_everybody_may_read_is_refused_for_new_objects() {
    let cluster = Cluster::format(1, None, LEVEL);
    let path = cluster.dir.path().join("b.toml");
    let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("endpoint = 'http://{}'", server.local_addr().unwrap());
    let keys = "\nbucket = 'a'\naccess_key = 'b'\nsecret_key = 'c'\nencrypt = false";
    fs::write(&path, endpoint + keys).unwrap();
    fs::set_permissions(&path, Permissions::from_mode(0o644)).unwrap();
    for line in ["run --dir replica-0 --id 0 --cold b.toml", "backup --dir . --to b.toml"] {
        let (code, text) = said(&mut node(&cluster, &format!("{line} --data replica-0/data")));
        assert!(code == 1 && text.contains("run `chmod o-rw b.toml`"), "{text}");
    }
}

#[test]
fn a_terminal_gets_the_capacity_with_units() {
    let cluster = Cluster::start(1);
    let line = format!("{} admin --dir . capacity --bytes 2G", env!("CARGO_BIN_EXE_bftfs-node"));
    let mut script = Command::new("script");
    let (code, text) = said(script.args(["-qec", &line, "/dev/null"]).current_dir(&cluster.dir));
    assert!(code == 0 && text.contains(" of 2.00 GiB)"), "{text}");
}
