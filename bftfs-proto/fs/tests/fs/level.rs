//! Operations that only newer replicas know are refused by all until all know them, or
//! until administrators raise the level.

use bftfs_fs::approvals::request_nanos;
use bftfs_fs::{
    Allocation, Errno, FileSystem, Ino, Logged, Operation, Outcome, ROOT, Response, agreed_level,
    decode_outcome, level_approval, level_report, registry,
};
use bftfs_proto::auth::Signer;
use bftfs_proto::config::WINDOW_SEQS;
use bftfs_proto::service::Service as _;
use bftfs_proto::types::{ClientId, ReplicaId, Wall};
use bytes::Bytes;

use super::harness::*;

/// Takes fallocate(2) for a novelty of level 2.
fn next_level(operation: &Operation) -> u32 {
    if matches!(operation, Operation::Allocate { .. }) { 2 } else { operation.level() }
}

fn host() -> Host {
    let plain = FileSystem::new(1 << 40, 1 << 20);
    Host::with(FileSystem { root_mode: 0o777, founders: 4, level_of: next_level, ..plain })
        .at_level(1)
}

fn allocate(ino: Ino) -> Operation {
    let how = Allocation::Reserve { keep_size: false };
    Operation::Allocate { ino, offset: 0, length: 9, how }
}

fn report(host: &mut Host, replica: u32, level: u32) {
    host.order_as(ReplicaId(replica).as_client(), &Operation::ReportLevel { level });
}

#[test]
fn an_operation_is_refused_until_all_replicas_know_it() {
    let mut host = host();
    let ino = host.make(create(ROOT, "f", 0o644)).ino;
    let allocate = allocate(ino);
    for replica in 0..4 {
        assert_eq!(errno(host.order(allocate.clone())), Errno::EOPNOTSUPP);
        assert_eq!(agreed_level(&host.tree), 1);
        let owed = level_report(&host.tree, ReplicaId(replica), 2);
        assert_eq!(owed, Some(Operation::ReportLevel { level: 2 }));
        report(&mut host, replica, 2);
        assert_eq!(level_report(&host.tree, ReplicaId(replica), 2), None);
        // One of them may be faulty, and claim anything.
        report(&mut host, 0, u32::MAX);
    }
    assert_eq!(agreed_level(&host.tree), 2);
    assert!(host.order(allocate.clone()).is_ok());
    // What was stored since may be more than an older program can read.
    report(&mut host, 1, 1);
    assert_eq!(agreed_level(&host.tree), 2);
}

#[test]
fn a_program_that_cannot_decode_an_operation_gives_the_same_answer() {
    let (mut newer, mut older) = (host(), host());
    let make = |host: &mut Host| host.make(create(ROOT, "f", 0o644)).ino;
    let ino = make(&mut newer);
    assert_eq!(make(&mut older), ino);
    let call = encode(allocate(ino));
    // The number of the operation follows the credentials: no user, no group, no further groups.
    let mut unknown = call.to_vec();
    unknown[3] = 0x7f;
    let outcome = |bytes: Bytes| -> Outcome { decode_outcome(&bytes).expect("an outcome") };
    assert_eq!(outcome(newer.execute(&call)), outcome(older.execute(&unknown.into())));
    assert_eq!(newer.tree.seal().root, older.tree.seal().root);
}

#[test]
fn a_log_of_new_operations_is_executed_as_far_as_by_a_program_that_cannot_decode_them() {
    let known = encode(Operation::RaiseLevel { level: 2 });
    let mut unknown = known.to_vec();
    unknown[3] = 0x7f;
    let replay = |entry: &[u8]| {
        let mut host = Host::new().at_level(1);
        host.delegate("d");
        // More than the steps that one log may take.
        let count = 10_000;
        let bytes = entry.len().try_into().expect("short");
        let (entries, data) = (vec![Logged { time: Wall(0), bytes }; count], entry.repeat(count));
        let log = Operation::Log { first: 0, entries, returned: Vec::new(), data: data.into() };
        (host.order(log), host.tree.seal().root)
    };
    assert_eq!(replay(&known), replay(&unknown));
}

/// A cluster with the administrators 1 to 3, whose first replicas have reported level 2.
fn upgraded(founders: usize, reports: u32, needed: u32) -> Host {
    let administrators = (1..=3).map(ClientId).collect();
    let mut host =
        Host::with(FileSystem { founders, administrators, ..host().service }).at_level(1);
    host.order_as(ClientId(1), &Operation::SetApprovals { needed });
    (0..reports).for_each(|replica| report(&mut host, replica, 2));
    host
}

/// The replicas below level 2, if this client raises the cluster to it. If not, asserts that a
/// program that does not know the operation gives the same answer and has the same state.
fn raise(host: &mut Host, client: ClientId) -> Option<Vec<u32>> {
    host.client = client;
    let call = encode(Operation::RaiseLevel { level: 2 });
    let (tree, service) = (host.tree.clone(), host.service.clone());
    let mut older = Host { tree, client, time: host.time, seq: host.seq, ..Host::with(service) };
    let answer = host.execute(&call);
    if let Ok(Ok(Response::Level { agreed, below })) = decode_outcome(&answer) {
        assert_eq!((agreed, agreed_level(&host.tree), host.service.level(&host.tree)), (2, 2, 2));
        return Some(below.iter().map(|id| id.0).collect());
    }
    let mut unknown = call.to_vec();
    unknown[3] = 0x7f;
    assert_eq!(answer, older.execute(&unknown.into()));
    assert_eq!(host.tree.seal().root, older.tree.seal().root);
    None
}

fn approve(host: &mut Host, administrator: u32, level: u32) {
    host.client = ClientId(administrator);
    let record = registry::client(&host.tree, host.client).expect("an administrator");
    let approval = level_approval(host.client, record, level);
    assert_eq!(approval.level(), 1, "every program executes it");
    assert!(matches!(host.order(approval), Ok(Response::Requested { asked: 1, .. })));
}

#[test]
fn an_administrator_raises_the_level_once_all_but_f_replicas_have_reported() {
    for (n, f) in [(4, 1), (5, 1), (6, 1), (7, 2)] {
        let mut host = upgraded(n as usize, 0, 1);
        // Its blocks are removed by later operations, but not by one that is refused.
        let ino = host.make(create(ROOT, "f", 0o644)).ino;
        for block in 0..600 {
            host.checked = false;
            host.order(write(ino, block << 20, vec![1])).expect("written");
        }
        host.order(unlink(ROOT, "f")).expect("removed");
        for replica in 0..n - f {
            assert_eq!(raise(&mut host, ClientId(1)), None, "{replica} of {n} have reported");
            report(&mut host, replica, 2);
        }
        for other in [ClientId(7), ReplicaId(0).as_client()] {
            assert_eq!(raise(&mut host, other), None, "{other} is no administrator");
        }
        assert_eq!(raise(&mut host, ClientId(1)), Some((n - f..n).collect()));
        let ino = host.make(create(ROOT, "g", 0o644)).ino;
        assert!(host.order(allocate(ino)).is_ok());
        assert_eq!(errno(host.order(Operation::RaiseLevel { level: 3 })), Errno::EAGAIN);
        assert_eq!(raise(&mut host, ClientId(2)), Some((n - f..n).collect()), "again");
    }
}

#[test]
fn raising_the_level_takes_the_number_of_approvals() {
    let mut host = upgraded(4, 3, 3);
    approve(&mut host, 1, 2);
    host.time += request_nanos(1);
    approve(&mut host, 2, 2);
    assert_eq!(raise(&mut host, ClientId(3)), None, "the first approval has expired");
    approve(&mut host, 1, 3);
    assert_eq!(raise(&mut host, ClientId(3)), None, "one is for another level");
    approve(&mut host, 1, 2);
    assert_eq!(raise(&mut host, ClientId(1)), None, "nobody counts twice");
    host.order_as(ClientId(2), &Operation::Withdraw);
    assert_eq!(raise(&mut host, ClientId(3)), None, "one was withdrawn");
    approve(&mut host, 2, 2);
    assert_eq!(raise(&mut host, ClientId(3)), Some(vec![3]));
    let none = Response::Requests { needed: 3, requests: Vec::new() };
    assert_eq!(host.order(Operation::ListRequests), Ok(none));
    let names = registry::clients(&host.tree).map(|(_, client)| client.name);
    assert_eq!(names.collect::<String>(), "", "nobody was renamed");
}

#[test]
fn an_administrator_who_was_given_the_name_of_an_approval_can_still_approve() {
    let mut host = upgraded(4, 3, 2);
    approve(&mut host, 1, 2);
    let record = registry::client(&host.tree, ClientId(1)).expect("an administrator");
    host.order_as(ClientId(2), &level_approval(ClientId(1), record, 2));
    assert_eq!(raise(&mut host, ClientId(2)), None, "the request was made a change");
    approve(&mut host, 1, 2);
    assert_eq!(raise(&mut host, ClientId(2)), Some(vec![3]));
}

#[test]
fn a_replica_that_comes_or_goes_counts_as_one_that_has_not_reported() {
    let key = |seed| Some(Signer::from_seed(&[seed; 32]).public());
    let change = |replica, key, former| {
        let address = ([192, 0, 2, 1], 1).into();
        Operation::SetReplica { replica: ReplicaId(replica), key, address, former }
    };
    let mut host = upgraded(4, 3, 1);
    host.order_as(ClientId(1), &change(0, key(1), key(2)));
    assert_eq!(raise(&mut host, ClientId(1)), None, "the report is that of the old machine");
    host.order_as(ReplicaId(0).as_client(), &Operation::ReportVoting);
    assert_eq!(raise(&mut host, ClientId(1)), Some(vec![3]));

    let mut host = upgraded(5, 3, 1);
    host.order_as(ClientId(1), &change(4, None, key(2)));
    assert_eq!(raise(&mut host, ClientId(1)), None, "two of five would be left behind");
    host.seq.0 += WINDOW_SEQS;
    assert_eq!(raise(&mut host, ClientId(1)), None, "in the last batch of the epoch");
    host.seq.0 += 1;
    assert_eq!(raise(&mut host, ClientId(1)), Some(vec![3]));
}

#[test]
fn a_new_cluster_needs_no_report_and_keeps_the_higher_level_of_an_archive() {
    for (reached, expected) in [(1, 2), (3, 3)] {
        let mut host = host();
        (0..4).for_each(|replica| report(&mut host, replica, reached));
        host.service.begin_at_level(&mut host.tree, 2);
        assert_eq!(agreed_level(&host.tree), expected);
        assert_eq!(level_report(&host.tree, ReplicaId(3), expected), None);
    }
}
