//! `bftfs-node admin` gives no access that nobody has named, and approvals bind enough people.

use bftfs_certs::joint::{Founding, found, make_member, request};
use bftfs_certs::make_client;
use bftfs_fs::history::HistoryChange;
use bftfs_proto::auth::Signer;

use super::admin::{ALL, require_two_unguarded};
use super::requests::{has, run, suggested};
use super::*;

const FOUNDERS: [&str; 6] = ["admin", "b", "c", "d", "e", "f"];

impl Cluster {
    fn start_joint(replicas: u16) -> Self {
        let (dir, port) = (tempfile::tempdir().unwrap(), free_ports(replicas.into()).unwrap());
        let own = |id| dir.path().join(format!("replica-{id}"));
        let member = |(id, name): (u16, &str)| {
            let (administrator, _) =
                request(&dir.path().join(format!("client-{name}")), name, 1).unwrap();
            let place = format!("127.0.0.1:{}", port + id).parse().unwrap();
            make_member(&own(id), name, &place, Some(&administrator), 1).unwrap()
        };
        let members: Vec<_> = (0..replicas).zip(FOUNDERS).map(member).collect();
        for machine in (0..replicas).map(own).chain([dir.path().into()]) {
            found(&machine, &Founding::named("test"), &members, 1).unwrap();
        }
        let mut cluster = Self { dir, replicas: (0..replicas).map(|_| None).collect() };
        for id in 0..replicas.into() {
            let mut format = cluster.command_with("format", id, &cluster.data(id));
            assert!(format.status().unwrap().success());
        }
        cluster.start_all();
        cluster
    }

    /// Asks for a change without the checks of `admin`. Returns the command that approves it.
    fn ask_unchecked(&self, who: &str, change: Operation) -> String {
        call(&self.client(who), change, How::Ordered).unwrap();
        let (listed, _) = run(self, "admin", "approvals", 0);
        suggested(listed.split("\nto agree to all").next().unwrap()).to_owned()
    }

    /// Makes a client's key, and returns the option that names its certificate.
    fn certificate(&self, name: &str) -> String {
        make_client(self.dir.path(), name, 1).unwrap();
        let (certificate, _) = leaf_paths(self.dir.path(), &Subject::Client(name.into()));
        format!("--certificate {}", certificate.display())
    }
}

#[test]
fn a_client_is_admitted_only_with_a_rule_and_its_own_certificate() {
    let cluster = &Cluster::start(1);
    let (carol, all) = (cluster.certificate("carol"), ALL.join(" "));
    let before = run(cluster, "admin", "list", 0);
    for (line, status, words) in [
        (format!("add carol {carol}"), 1, "... --subtree / --uids any --gids any"),
        (format!("add carol {carol} --admin"), 1, "... --subtree DIR --uids IDS --gids IDS"),
        (format!("add carol {carol} --subtree / --uids 1000"), 1, "... --gids IDS"),
        (format!("add erin {carol} {all}"), 1, "not of the client \"erin\""),
        (format!("set alice {carol}"), 1, "not of the client \"alice\""),
        (format!("add carol {carol} --subtree / --uids 7 --gids 1,000"), 2, "write 1000"),
        ("set alice --uids 100,000-165,535".into(), 2, "write 100000-165535"),
        ("capacity --bytes 200".into(), 2, "give a unit"),
        ("retain audit --for 1d --owner 0100:0".into(), 2, "without leading zeros"),
    ] {
        has(&run(cluster, "admin", &line, status).1, &[words]);
    }
    assert_eq!(run(cluster, "admin", "list", 0), before);
    run(cluster, "admin", &format!("add carol {carol} {all}"), 0);
}

#[test]
fn where_two_have_to_approve_one_admits_nobody() {
    let cluster = &Cluster::start(1);
    run(cluster, "admin", "approvals 2", 1);
    has(&run(cluster, "admin", "approvals --json", 0).0, &[r#""guarded":false"#]);
    run(cluster, "admin", "set alice --admin", 0);
    run(cluster, "admin", "approvals 2", 0);
    let add = format!("add carol {} {}", cluster.certificate("carol"), ALL.join(" "));
    run(cluster, "admin", &add, 3);
}

#[test]
fn approvals_without_the_guard_are_reported_until_the_command_is_repeated() {
    let cluster = &Cluster::start(1);
    require_two_unguarded(cluster);
    cluster.wait_for_advice(0, &["despite 2 approvals", "admin guard"]);
    has(&run(cluster, "alice", "approvals 2", 3).1, &["the guard comes first"]);
    run(cluster, "admin", "approvals 2", 0);
    cluster.wait_until(0, |status| !status["verdict"].to_string().contains("admin guard"));
}

#[test]
fn a_joint_cluster_keeps_more_approvals_than_it_tolerates_faults() {
    let cluster = &Cluster::start_joint(6);
    let refused = |line: &str, words| has(&run(cluster, "admin", line, 1).1, &[words]);
    let (certificate, _) = request(&cluster.dir.path().join("new"), "new", 1).unwrap();
    let address = format!("127.0.0.1:{}", free_ports(1).unwrap());
    let file = certificate.display();
    let add = format!("replica add --certificate {file} --address {address} --unchecked");
    refused(&add, "admin approvals 3");
    let (key, address) = (Some(Signer::from_seed(&[7; 32]).public()), address.parse().unwrap());
    let grow = Operation::SetReplica { replica: ReplicaId(6), key, address, former: None };
    refused(&(cluster.ask_unchecked("b", grow) + " --unchecked"), "admin approvals 3");
    refused("replica remove 5 --unchecked", "6 administrators would be left for 5 replicas");

    let lower = Operation::SetApprovals { needed: 1 };
    refused("approvals 1", "6 replicas needs 2 approvals");
    refused(&cluster.ask_unchecked("b", lower.clone()), "6 replicas needs 2 approvals");
    call(&cluster.client("c"), lower, How::Ordered).unwrap();
    cluster.wait_for_advice(0, &["6 replicas need 2 approvals, not 1"]);
    run(cluster, "admin", "approvals 3", 0);
    cluster.wait_until(0, |status| !status["verdict"].to_string().contains("approvals, not"));
    run(cluster, "admin", &add, 3);
}

#[test]
fn a_new_retained_directory_is_append_only_and_an_old_one_stays_as_it_is() {
    let cluster = &Cluster::start(1);
    for line in [
        "retain a --for 1d",
        "retain b --for 1d --grace 1h",
        "retain c --for 1d --append-only=false",
        "retain c --for 2d",
        "set alice --admin",
        "approvals 2",
    ] {
        run(cluster, "admin", line, 0);
    }
    let (listed, _) = run(cluster, "admin", "retained", 0);
    has(&listed, &["a\" for 1d, append-only\n", "b\" for 1d, append-only, grace", "c\" for 2d\n"]);

    let plain = |name: &'static str| {
        let retain = HistoryChange::Retain { name: name.into(), period_secs: 1, owner: None };
        cluster.ask_unchecked("alice", Operation::ChangeHistory(retain))
    };
    run(cluster, "admin", &plain("c"), 0);
    has(&run(cluster, "admin", &plain("d"), 1).1, &["would not be append-only"]);
}
