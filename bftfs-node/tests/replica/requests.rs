//! What `bftfs-node admin` says of several requests, and of likely slips.

use bftfs_certs::make_client;

use super::admin::admin;
use super::*;

/// Runs the words of `line`, and returns its output and its warnings.
#[track_caller]
pub(super) fn run(cluster: &Cluster, who: &str, line: &str, status: i32) -> (String, String) {
    let output = admin(cluster, who, &line.split(' ').collect::<Vec<_>>());
    assert_eq!(output.status.code(), Some(status), "{line}: {output:?}");
    (String::from_utf8(output.stdout).unwrap(), String::from_utf8(output.stderr).unwrap())
}

#[track_caller]
pub(super) fn has(text: &str, parts: &[&str]) {
    parts.iter().for_each(|part| assert!(text.contains(part), "no {part:?} in: {text}"));
}

/// The last command that a text suggests.
pub(super) fn suggested(text: &str) -> &str {
    text.rsplit_once("bftfs-node admin ").unwrap().1.split(['`', '\n']).next().unwrap()
}

fn with_approvals(cluster: Cluster) -> Cluster {
    for line in ["set alice --admin", "approvals 2"] {
        run(&cluster, "admin", line, 0);
    }
    cluster
}

fn add(cluster: &Cluster, name: &str, subtree: &str) -> String {
    make_client(cluster.dir.path(), name, 1).unwrap();
    let (certificate, _) = leaf_paths(cluster.dir.path(), &Subject::Client(name.into()));
    let file = certificate.display();
    format!("add {name} --certificate {file} --subtree {subtree} --uids any --gids any")
}

#[test]
fn what_was_reviewed_is_approved_together_and_nothing_later() {
    let cluster = Cluster::start(1);
    run(&cluster, "admin", "snapshot schedule daily --every 1d --keep 2d", 0);
    let cluster = &with_approvals(cluster);
    let ask = |line: &str| run(cluster, "alice", line, 3);
    mkdir(&cluster.client("alice"), "hers").unwrap();
    ask(&add(cluster, "carol", "/hers"));
    ask("capacity --bytes 5T");
    let (stale, _) = run(cluster, "admin", "approvals", 0);
    let shortened = &suggested(&stale)["approve ".len()..][..12];
    for (who, command) in [("admin", "approve"), ("alice", "withdraw")] {
        has(&run(cluster, who, &format!("{command} {shortened}"), 1).1, &["copy all 64 digits"]);
    }
    has(&ask("capacity --bytes 500T").1, &["replaced it", "5.00 TiB"]);
    has(&run(cluster, "admin", suggested(&stale), 1).1, &["nobody asks for"]);
    ask("snapshot schedule Daily --every 1d --keep 2d");
    let (review, _) = run(cluster, "admin", "approvals", 0);
    has(
        &review,
        &["\"/hers\"", "500.00 TiB (until now", "warning: \"Daily\" is", "all 3 requests"],
    );
    let (late, _) = ask("retain late --for 1d");
    let (said, warned) = run(cluster, "admin", suggested(&review), 0);
    has(&(said + &warned), &["3 of 3 changes are made", "unschedule Daily"]);
    has(&run(cluster, "admin", "list --json", 0).0, &[r#""subtree_path":"/hers""#]);
    assert_eq!(suggested(&run(cluster, "admin", "approvals", 0).0), suggested(&late));

    let (_, warned) = ask("retain Late --for 1d");
    ask("set carol --uids 7");
    has(&run(cluster, "alice", suggested(&warned), 0).0, &["withdrawn", "/Late"]);
    has(&run(cluster, "admin", "revoke carol", 0).1, &["of alice no longer waits", "users 7-7"]);
    has(&run(cluster, "alice", "approvals", 0).0, &["NOT MADE: client 3 \"carol\""]);
    let (_, reminded) = run(cluster, "alice", "list", 0);
    run(cluster, "alice", suggested(&reminded), 0);
    assert_eq!(run(cluster, "alice", "list", 0).1, "");
    has(&run(cluster, "alice", "withdraw --all", 0).0, &["/late"]);
    run(cluster, "alice", "withdraw", 1);
}

#[test]
fn a_new_administrator_is_approved_last_and_a_refusal_stops_no_other() {
    let cluster = &with_approvals(Cluster::start(1));
    for line in
        [&(add(cluster, "dave", "/") + " --admin"), "retain a --for 1d", "retain b --for 1d"]
    {
        run(cluster, "alice", line, 3);
    }
    mkdir(&cluster.client("alice"), "a").unwrap();
    let (said, warned) =
        run(cluster, "admin", suggested(&run(cluster, "admin", "approvals", 0).0), 1);
    has(&(said + &warned), &["2 of 3 changes are made", "\"/a\" exists"]);
}

#[test]
fn a_likely_slip_is_named_with_a_command_that_undoes_it() {
    let cluster = &Cluster::start(1);
    let slip = |line: &str| {
        let (_, warned) = run(cluster, "admin", line, 0);
        warned.lines().find(|it| it.contains("To undo")).unwrap_or_default().to_owned()
    };
    for line in [
        "retain audit --for 7y",
        "retain audit2 --for 7y",
        "snapshot schedule daily --every 1d --keep 1d",
        "capacity --bytes 1G",
        &(add(cluster, "dave", "/") + " --read-only"),
    ] {
        assert_eq!(slip(line), "", "{line}");
    }
    for (line, words) in [
        ("capacity --memory 100B", "no room"),
        ("capacity --inodes 1", "no room"),
        ("retain Audit --for forever", "does not change \"/audit\""),
        ("retain audit --for 7d", "not 7y"),
        ("snapshot schedule dialy --every 1d --keep 2d", "beside \"daily\""),
        ("snapshot schedule daily --every 2d --keep 1h", "--every 1d --keep 1d"),
    ] {
        let warned = slip(line);
        has(&warned, &[words]);
        assert_eq!(slip(suggested(&warned)), "", "{warned}");
    }
    has(&run(cluster, "admin", "reserve audit --bytes 100", 2).1, &["like 100M, or 100B"]);
    assert_eq!(slip("reserve audit --bytes 8M"), "");
    has(&slip("capacity --bytes 4M"), &["8.00 MiB reserved", "no room"]);
    has(&run(cluster, "admin", "capacity --bytes 1G", 0).1, &["8.00 MiB", "are reserved"]);
    run(cluster, "admin", "set alice --admin", 0);
    has(&slip("approvals 2"), &["one lost key"]);
}
