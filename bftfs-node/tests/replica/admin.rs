//! Tests `bftfs-node admin` with a running cluster.

use std::process::Output;

use bftfs_certs::joint::request;
use bftfs_certs::{make_client, replace_key, replace_replica};
use bftfs_proto::client::Failure;

use super::*;

/// The options of `add` that limit nothing.
pub(super) const ALL: [&str; 3] = ["--subtree=/", "--uids=any", "--gids=any"];

/// Requires two administrators without guarding the cluster, as release 0.5.0 did.
pub(super) fn require_two_unguarded(cluster: &Cluster) {
    done(cluster, &["set", "alice", "--admin"]);
    call(&cluster.client("admin"), Operation::SetApprovals { needed: 2 }, How::Ordered).unwrap();
}

/// Runs `bftfs-node admin` as a client.
pub(super) fn admin(cluster: &Cluster, who: &str, arguments: &[&str]) -> Output {
    admin_with(cluster, &cluster_path(cluster.dir.path()), who, arguments)
}

/// The same with another cluster file.
pub(super) fn admin_with(cluster: &Cluster, file: &Path, who: &str, arguments: &[&str]) -> Output {
    let (certificate, key) = leaf_paths(cluster.dir.path(), &Subject::Client(who.into()));
    let mut command = Command::new(env!("CARGO_BIN_EXE_bftfs-node"));
    command.arg("admin").arg("--cluster").arg(file);
    command.arg("--cert").arg(certificate).arg("--key").arg(key);
    command.args(arguments).stdin(Stdio::null()).output().unwrap()
}

pub(super) fn done(cluster: &Cluster, arguments: &[&str]) -> String {
    let output = admin(cluster, "admin", arguments);
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{arguments:?}: {said}");
    String::from_utf8(output.stdout).unwrap()
}

pub(super) fn refused(cluster: &Cluster, who: &str, arguments: &[&str]) -> String {
    let output = admin(cluster, who, arguments);
    assert_eq!(output.status.code(), Some(1), "{arguments:?}");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

fn listed(cluster: &Cluster, name: &str) -> Value {
    let list: Value = serde_json::from_str(&done(cluster, &["list", "--json"])).unwrap();
    let found = list.as_array().unwrap().iter().find(|client| client["name"] == name);
    found.unwrap_or_else(|| panic!("{name}: {list}")).clone()
}

/// Returns the reply to a client whose access may have been revoked.
fn told(client: &ClientHandle) -> Outcome {
    let operation = Operation::Lookup { parent: ROOT, name: Bytes::from_static(b"hers") };
    let call = Call { credentials: Credentials::default(), operation }.encode();
    match client.call(call, How::Read, timing::bound(PATIENCE)) {
        Ok(answer) => decode_outcome(&answer).unwrap(),
        Err(failure) => {
            assert_eq!(failure, Failure::Refused);
            Err(Errno::EACCES)
        }
    }
}

#[test]
fn a_client_is_admitted_confined_and_revoked_and_a_restart_keeps_it() {
    let mut cluster = Cluster::start(4);
    let alice = cluster.client("alice");
    mkdir(&alice, "hers").unwrap();
    mkdir(&alice, "outside").unwrap();
    make_client(cluster.dir.path(), "carol", 1).unwrap();
    let (certificate, key) = leaf_paths(cluster.dir.path(), &Subject::Client("carol".into()));
    let file = cluster.dir.path().join("carol.toml");
    let (certificate_text, out) = (certificate.to_str().unwrap(), file.to_str().unwrap());
    let add = ["add", "--certificate", certificate_text, "carol", "--subtree", "/hers"];
    let said = done(&cluster, &[&add[..], &ALL[1..], &["--read-only", "--out", out]].concat());
    let rule = "read-only, within directory 2 \"/hers\", as any user, as any group";
    assert!(said.starts_with(&format!("client 3 \"carol\": {rule}\n")), "{said}");
    let twice = refused(&cluster, "admin", &add);
    assert!(twice.contains("already belongs to client 3"), "{twice}");

    let mut carol = ClientHandle::spawn(&file, &certificate, &key).unwrap();
    assert!(carol.ready(PATIENCE).is_ready());
    assert_eq!(lookup(&carol, "outside"), Err(Errno::ENOENT));
    assert_eq!(mkdir(&carol, "d"), Err(Errno::EROFS));
    let said = done(&cluster, &["set", "carol", "--uids", "0,7-9"]);
    let only_that = "read-only, within directory 2 \"/hers\", as users 0-0 7-9, as any group\n";
    assert!(said.ends_with(only_that), "{said}");
    let said = done(&cluster, &["set", "carol", "--read-write"]);
    assert!(said.contains("read-write, within directory 2 \"/hers\", as users 0-0 7-9"), "{said}");
    mkdir(&carol, "d").unwrap();
    assert!(lookup(&alice, "d").is_err() && lookup(&carol, "d").is_ok());

    // Her key is replaced and her rule stays.
    assert!(!replace_key(cluster.dir.path(), "carol", 1).unwrap());
    let file = cluster.dir.path().join("carol-again.toml");
    let set = ["set", "carol", "--certificate", certificate_text, "--out", file.to_str().unwrap()];
    done(&cluster, &set);
    let old =
        std::mem::replace(&mut carol, ClientHandle::spawn(&file, &certificate, &key).unwrap());
    assert!(carol.ready(PATIENCE).is_ready());
    assert_eq!(lookup(&carol, "outside"), Err(Errno::ENOENT));
    assert_eq!(told(&old), Err(Errno::EACCES));

    (0..4).for_each(|id| cluster.kill(id));
    cluster.start_all();
    assert!(carol.ready(PATIENCE).is_ready());
    assert_eq!(lookup(&carol, "outside"), Err(Errno::ENOENT));
    assert_eq!(listed(&cluster, "carol")["rule"]["uids"][1]["last"], 9);
    done(&cluster, &["revoke", "3"]);
    let start = Instant::now();
    assert_eq!(told(&carol), Err(Errno::EACCES));
    assert!(start.elapsed() < timing::bound(PATIENCE / 4), "at once, and not at a deadline");
    assert_eq!(listed(&cluster, "carol")["revoked"], true);
    // The cluster file lists alice, but the registry has precedence.
    done(&cluster, &["revoke", "alice"]);
    (0..4).for_each(|id| cluster.kill(id));
    cluster.start_all();
    let (certificate, key) = leaf_paths(cluster.dir.path(), &Subject::Client("alice".into()));
    let cluster_file = cluster_path(cluster.dir.path());
    let again = ClientHandle::spawn(&cluster_file, &certificate, &key).unwrap();
    // She may connect until the restarted replicas have executed her revocation again.
    assert_eq!(told(&again), Err(Errno::EACCES));
    let said = refused(&cluster, "admin", &["set", "alice", "--read-only"]);
    assert!(said.contains("was revoked and its rule deleted: give a complete rule"), "{said}");
    let whole = "--read-write --subtree / --uids any --gids any --squash none";
    done(&cluster, &[&["set", "alice"][..], &whole.split(' ').collect::<Vec<_>>()].concat());
    assert!(again.ready(PATIENCE).is_ready());
    assert!(lookup(&again, "hers").is_ok());
}

#[test]
fn refused_changes_of_an_administrator_are_explained() {
    let cluster = Cluster::start(1);
    let said = refused(&cluster, "alice", &["list"]);
    assert!(said.contains("is not an administrator's"), "{said}");
    let certificate = cluster.dir.path().join("client-alice/client.crt");
    let replica = cluster.dir.path().join("replica-0/replica.crt");
    let (certificate, replica) = (certificate.to_str().unwrap(), replica.to_str().unwrap());
    let (other, _) = request(&cluster.dir.path().join("other"), "admin", 1).unwrap();
    let other = other.to_str().unwrap();
    mkdir(&cluster.client("alice"), "d").unwrap();
    let shown = done(&cluster, &["capacity", "--bytes", "200M", "--memory", "1M"]);
    assert!(shown.contains(" of 209715200\n") && shown.contains(" of 1048576 bytes"), "{shown}");
    let said = refused(&cluster, "alice", &["capacity"]);
    assert!(said.contains("is not an administrator's"), "{said}");
    let cases: [(&[&str], &str); 10] = [
        (&["revoke", "nobody"], "there is no client \"nobody\""),
        (&["set", "7"], "there is no client \"7\""),
        (&["revoke", "admin"], "is the last administrator"),
        (&["set", "admin", "--no-admin"], "is the last administrator"),
        (&["set", "admin", "--subtree", "/d"], "cannot be confined to a subtree"),
        (&["set", "alice", "--subtree", "/none"], "cannot find the subtree /none"),
        (&["add", "--certificate", "/none", "x"], "cannot read /none"),
        (&["add", "--certificate", replica, "x"], "of \"replica-0\", not of the client"),
        (&["add", "--certificate", certificate, "X y"], "must be lower-case letters"),
        (&["add", "--certificate", other, "admin"], "already has the name \"admin\""),
    ];
    for (arguments, expected) in cases {
        let said = refused(&cluster, "admin", arguments);
        assert!(said.contains(expected), "{arguments:?}: {said}");
    }
    for wrong in [["--uids", "9-7"], ["--gids", "x"], ["--squash", "1"]] {
        let output = admin(&cluster, "admin", &[&["set", "alice"][..], &wrong].concat());
        assert_eq!(output.status.code(), Some(2), "{wrong:?}");
    }
    let mut ended = cluster;
    ended.kill(0);
    let said = refused(&ended, "admin", &["--timeout", "1", "list"]);
    assert!(said.contains("no quorum within 1s"), "{said}");
}

#[test]
fn two_administrators_have_to_ask_for_a_change_of_a_replica() {
    let mut cluster = Cluster::start(4);
    done(&cluster, &["set", "alice", "--admin"]);
    let said = refused(&cluster, "admin", &["approvals", "3"]);
    assert!(said.contains("there must be as many"), "{said}");
    done(&cluster, &["approvals", "2"]);
    let said = refused(&cluster, "admin", &["revoke", "alice"]);
    assert!(said.contains("or one of as many as have to ask"), "{said}");

    let address = format!("127.0.0.1:{}", free_ports(1).unwrap());
    let ask = |more: &[&str]| {
        let change = ["replica", "set", "2", "--address", &address];
        let output = admin(&cluster, "alice", &[&change[..], more].concat());
        assert_eq!(output.status.code(), Some(3), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    let waits: Value = serde_json::from_str(&ask(&["--json"])).unwrap();
    assert_eq!((&waits["asked"], &waits["needed"]), (&1.into(), &2.into()));
    let change = waits["change"].as_str().unwrap();
    let listed = done(&cluster, &["approvals"]);
    for part in [change, &address, "asked for by alice until 20"] {
        assert!(listed.contains(part), "{part}: {listed}");
    }
    let listed: Value = serde_json::from_str(&done(&cluster, &["approvals", "--json"])).unwrap();
    assert_eq!((&listed["needed"], &listed["changes"][0]["change"]), (&2.into(), &change.into()));
    assert!(!done(&cluster, &["replica", "list"]).contains(&address));
    assert!(admin(&cluster, "alice", &["withdraw"]).status.success());
    let said = refused(&cluster, "admin", &["approve", change]);
    assert!(said.contains("nobody asks for"), "{said}");

    let said = ask(&[]);
    assert!(said.starts_with("recorded: 1 of 2 administrators."), "{said}");
    assert!(said.ends_with(&format!("bftfs-node admin approve {change}\n")), "{said}");
    let said = done(&cluster, &["--timeout", "10", "approve", change]);
    assert!(said.contains(&format!("replica 2 is at {address}")), "{said}");
    cluster.kill(2);
    cluster.replicas[2] = Some(cluster.command(2).spawn().unwrap());
    let start = Instant::now();
    while done(&cluster, &["replica", "list"]).contains("does not vote yet") {
        assert!(start.elapsed() < PATIENCE, "replica 2 does not vote at its new address");
    }
}

#[test]
fn a_round_of_refreshes_that_needs_two_administrators_touches_no_host() {
    let cluster = Cluster::start(4);
    done(&cluster, &["set", "alice", "--admin"]);
    assert!(done(&cluster, &["approvals", "2"]).contains("periods or reservations"));
    let dir = cluster.dir.path();
    let certificate = || std::fs::read(dir.join("replica-0/replica.crt")).unwrap();
    let before = certificate();
    let mut refresh = Command::new(env!("CARGO_BIN_EXE_bftfs-node"));
    refresh.arg("refresh").arg("--dir").arg(dir).args(["--older-than", "0s"]);
    let output = refresh.args(["--run", "/bin/true"]).output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{said}");
    assert!(said.contains("2 administrators have to ask for each change"), "{said}");
    assert!(certificate() == before, "no replica got another key");
}

#[test]
fn a_certificate_is_not_older_for_being_dated_back() {
    let cluster = Cluster::start(4);
    let mut refresh = Command::new(env!("CARGO_BIN_EXE_bftfs-node"));
    refresh.arg("refresh").arg("--dir").arg(cluster.dir.path()).args(["--older-than", "59min"]);
    let output = refresh.args(["--run", "/bin/false"]).output().unwrap();
    assert!(output.stdout.starts_with(b"no certificate is older"), "{output:?}");
}

#[test]
fn yesterdays_certificates_are_due_although_the_timer_is_early() {
    let command = bftfs_node::cli::command();
    let words = ["bftfs-node", "refresh", "--dir", "keys", "--run", "program"];
    let matches = command.try_get_matches_from(words).unwrap();
    let age = matches.subcommand_matches("refresh").unwrap().get_one::<Duration>("older_than");
    assert!(*age.unwrap() <= Duration::from_hours(23), "the timer varies by an hour");
}

#[test]
fn a_revoked_client_gets_its_last_rule_from_the_log() {
    let cluster = Cluster::start(1);
    mkdir(&cluster.client("alice"), "hers").unwrap();
    let restore = ["set", "alice", "--as-before"];
    let first = listed(&cluster, "alice")["rule"].clone();
    assert!(refused(&cluster, "admin", &restore).contains("is not revoked"));
    done(&cluster, &["revoke", "alice"]);
    // Only the cluster file has her key, and has given her a rule.
    done(&cluster, &restore);
    assert_eq!(listed(&cluster, "alice")["rule"], first);
    mkdir(&cluster.client("alice"), "again").unwrap();
    done(&cluster, &["guard"]);
    let whole = "set alice --read-write --subtree /hers --uids 7 --gids any --squash none";
    done(&cluster, &whole.split(' ').collect::<Vec<_>>());
    done(&cluster, &["set", "alice", "--gids", "8"]);
    let before = listed(&cluster, "alice");
    done(&cluster, &["revoke", "alice"]);
    done(&cluster, &restore);
    assert_eq!(listed(&cluster, "alice"), before);
}

#[test]
fn without_a_log_no_rule_of_a_revoked_client_is_guessed() {
    let cluster = Cluster::start_three_at_level_1();
    done(&cluster, &["revoke", "alice"]);
    let said = refused(&cluster, "admin", &["set", "alice", "--as-before"]);
    assert!(said.contains("has no rule of \"alice\""), "{said}");
}

#[test]
fn a_new_cluster_is_at_the_newest_level_before_any_operation() {
    let status = Cluster::start(4).wait_until(0, |_| true);
    assert_eq!((&status["agreed_level"], &status["last_executed"]), (&LEVEL.into(), &0.into()));
}

#[test]
fn two_administrators_raise_the_level_without_a_replica_that_never_reports() {
    let mut cluster = Cluster::start_three_at_level_1();
    assert!(refused(&cluster, "admin", &["guard"]).contains("level is too low"));
    let said = refused(&cluster, "alice", &["raise-level"]);
    assert!(said.contains("is not an administrator's"), "{said}");
    require_two_unguarded(&cluster);
    assert!(refused(&cluster, "admin", &["approvals", "2"]).contains("level is too low"));

    let asked = admin(&cluster, "alice", &["raise-level", "--json"]);
    assert_eq!(asked.status.code(), Some(3), "{asked:?}");
    assert!(String::from_utf8_lossy(&asked.stderr).contains("counts as faulty"), "{asked:?}");
    assert_eq!(admin(&cluster, "alice", &["raise-level"]).status.code(), Some(3), "only once");
    let asked: Value = serde_json::from_slice(&asked.stdout).unwrap();
    let change = asked["change"].as_str().unwrap();
    let waiting = done(&cluster, &["approvals"]);
    for part in [change, "raise the level to 5", "counts as faulty", "asked for by alice"] {
        assert!(waiting.contains(part), "{part}: {waiting}");
    }
    assert_eq!(cluster.wait_until(0, |_| true)["agreed_level"], 1);

    let said = done(&cluster, &["approve", change]);
    assert!(said.contains("the cluster is at level 5\nreplica 3 has not reported"), "{said}");
    assert_eq!(admin(&cluster, "alice", &["raise-level"]).status.code(), Some(3), "the next level");
    assert_eq!(
        done(&cluster, &["raise-level", "--json"]),
        format!("{{\"below\":[3],\"level\":{LEVEL}}}\n")
    );
    assert_eq!(listed(&cluster, "alice")["rule"]["admin"], true);
    cluster.replicas[3] = Some(cluster.command(3).spawn().unwrap());
    cluster.wait_until(3, |status| status["agreed_level"] == LEVEL);
    cluster.wait_until(0, |status| status["below_level"] == Value::Array(Vec::new()));
}

#[test]
fn the_cluster_file_of_a_new_machine_changes_no_replica() {
    let cluster = Cluster::start(4);
    let (dir, before) = (cluster.dir.path(), done(&cluster, &["replica", "list"]));
    replace_replica(dir, ReplicaId(3), None, 1).unwrap();
    let (file, address) = (dir.join("replica-3/cluster.toml"), free_ports(1).unwrap());
    let change = ["replica", "set", "3", "--address", &format!("127.0.0.1:{address}")];
    let output = admin_with(&cluster, &file, "admin", &change);
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(said.contains("is for the next machine of replica 3"), "{output:?}");
    assert_eq!(done(&cluster, &["replica", "list"]), before);
}

#[test]
fn a_cluster_of_one_owner_is_guarded_on_request_and_logs_who_agreed() {
    let mut cluster = Cluster::format(1, None, LEVEL);
    add_client(cluster.dir.path(), "carol", 1).unwrap();
    cluster.start_all();
    require_two_unguarded(&cluster);
    done(&cluster, &["capacity", "--bytes", "1G"]);
    let log = || serde_json::from_str::<Value>(&done(&cluster, &["log", "--json"])).unwrap();
    assert_eq!(log()["guarded"], false);
    assert_eq!(log()["entries"][2]["what"], "have a capacity of 1073741824 bytes");
    let agree = |change: &[&str]| {
        let asked = admin(&cluster, "alice", &[change, &["--json"]].concat());
        assert_eq!(asked.status.code(), Some(3), "{asked:?}");
        let asked: Value = serde_json::from_slice(&asked.stdout).unwrap();
        done(&cluster, &["approve", asked["change"].as_str().unwrap()])
    };
    assert!(agree(&["guard"]).contains("the cluster is guarded"));
    assert!(agree(&["capacity", "--bytes", "1M"]).contains(" of 1048576\n"));
    // The cluster file listed her, and one administrator still stops her.
    mkdir(&cluster.client("carol"), "hers").unwrap();
    done(&cluster, &["revoke", "carol"]);

    let all = log()["entries"].as_array().unwrap().clone();
    let entries = Value::from(&all[all.len() - 3..]);
    let what = |at: usize| entries[at]["what"].as_str().unwrap();
    assert!(what(0).starts_with("guard the cluster"), "{entries}");
    assert_eq!(
        [what(1), what(2)],
        ["have a capacity of 1048576 bytes", "client 3 \"carol\": revoked"]
    );
    let who = (&entries[1]["asked_by"]["name"], &entries[1]["approved_by"][0]["name"]);
    assert_eq!(who, (&"alice".into(), &"admin".into()));
    let text = done(&cluster, &["log"]);
    assert!(
        text.contains(&format!("asked for by alice, approved by admin\n{} 20", all.len())),
        "{text}"
    );
    assert!(text.ends_with("revoked\n    by admin alone\n"), "{text}");
}

#[test]
fn a_restart_does_not_bring_back_a_revocation_that_was_undone() {
    let mut cluster = Cluster::start(4);
    // Without the fast path, the journals have votes and no decisions.
    cluster.kill(3);
    done(&cluster, &["revoke", "alice"]);
    let other = cluster.client("admin");
    for number in 0..bftfs_proto::config::CHECKPOINT_INTERVAL_SEQS {
        let _ = mkdir(&other, &format!("d{number}"));
    }
    // The checkpoint with the revocation reaches the disks.
    for id in 0..3 {
        cluster.wait_until(id, |status| status["store"]["live_bytes"].as_u64() > Some(0));
    }
    let whole = "--read-write --subtree / --uids any --gids any --squash none";
    done(&cluster, &[&["set", "alice"][..], &whole.split(' ').collect::<Vec<_>>()].concat());
    let alice = cluster.client("alice");
    mkdir(&alice, "hers").unwrap();

    (0..3).for_each(|id| cluster.kill(id));
    // A quorum of them is up, but never together.
    for id in 0..3 {
        cluster.start_one(id);
        cluster.wait_until(id, |status| status["counters"]["rejects"].to_string().len() > 2);
        cluster.kill(id);
    }
    let operation = Operation::Lookup { parent: ROOT, name: Bytes::from_static(b"hers") };
    let call = Call { credentials: Credentials::default(), operation }.encode();
    let called = alice.call(call, How::Ordered, Duration::from_secs(1));
    assert_eq!(called, Err(Failure::Deadline), "there is no quorum, and she has access");
    (0..3).for_each(|id| cluster.start_one(id));
    assert!(told(&alice).is_ok());
}

#[test]
fn an_administrator_confirms_its_own_new_key_with_that_key() {
    let cluster = Cluster::start(1);
    let dir = cluster.dir.path();
    let (certificate, _) = leaf_paths(dir, &Subject::Client("admin".into()));
    let old = dir.join("client-admin.old");
    // The reply may leave before the old key is cut off.
    for _ in 0..5 {
        assert!(replace_key(dir, "admin", 1).unwrap());
        let set = ["set", "admin", "--certificate", certificate.to_str().unwrap()];
        let output = admin_with(&cluster, &old.join("cluster.toml"), "admin.old", &set);
        assert!(output.status.success(), "{output:?}");
        assert!(output.stdout.starts_with(b"client 2 \"admin\": "), "{output:?}");
        std::fs::remove_dir_all(&old).unwrap();
    }
    done(&cluster, &["list"]);
}

#[test]
fn an_administrator_who_approves_its_own_new_key_hears_that_it_may_be_in_effect() {
    let cluster = Cluster::start(1);
    let dir = cluster.dir.path();
    done(&cluster, &["set", "alice", "--admin"]);
    done(&cluster, &["approvals", "2"]);
    assert!(replace_key(dir, "alice", 1).unwrap());
    let (certificate, _) = leaf_paths(dir, &Subject::Client("alice".into()));
    let set = ["set", "alice", "--certificate", certificate.to_str().unwrap(), "--json"];
    let asked = admin(&cluster, "admin", &set);
    assert_eq!(asked.status.code(), Some(3), "{asked:?}");
    let asked: Value = serde_json::from_slice(&asked.stdout).unwrap();
    let approve = ["approve", asked["change"].as_str().unwrap()];
    let old = dir.join("client-alice.old/cluster.toml");
    let output = admin_with(&cluster, &old, "alice.old", &approve);
    assert!(admin(&cluster, "alice", &["list"]).status.success(), "the change was made");
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() || said.contains("may have been made"), "{said}");
}
