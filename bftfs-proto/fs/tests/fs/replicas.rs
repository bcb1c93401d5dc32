//! Adding, removing and replacing replicas: which requests are refused, and what the state
//! remembers.

use std::net::SocketAddr;

use bftfs_fs::{
    DiskSpace, Errno, FileSystem, Operation, Outcome, ROOT, RegisteredClient, Response, Rule,
    voting_report, wanted_delegations,
};
use bftfs_proto::auth::PublicKey;
use bftfs_proto::config::{CHECKPOINT_INTERVAL_SEQS, REPLICAS_MAX, WINDOW_SEQS};
use bftfs_proto::members::{FORMER_KEYS_MAX, Former, Members};
use bftfs_proto::service::Service as _;
use bftfs_proto::types::{ClientId, ReplicaId, Seq, SessionId};

use super::approvals::key;
use super::harness::*;

/// Batches after which every change is in effect.
const EFFECT: u64 = WINDOW_SEQS + CHECKPOINT_INTERVAL_SEQS;

fn host(founders: usize) -> Host {
    let plain = FileSystem::new(1 << 40, 1 << 20);
    let mut host = Host::with(FileSystem { founders, administrators: vec![ADMIN], ..plain });
    host.client = ADMIN;
    host
}

fn address(port: u16) -> SocketAddr {
    ([192, 0, 2, 1], port).into()
}

/// Gives a replica a key, with the port of the same number.
fn set(host: &mut Host, replica: u32, former: u8, new: u8) -> Outcome {
    change(host, replica, Some(former), Some(new))
}

/// The same, or adds or removes it.
fn change(host: &mut Host, replica: u32, former: Option<u8>, new: Option<u8>) -> Outcome {
    host.seq.0 += 1;
    let (key, former) = (new.map(key), former.map(key));
    let address = address(new.unwrap_or(99).into());
    host.order(Operation::SetReplica { replica: ReplicaId(replica), key, address, former })
}

/// As many batches are ordered as the last change needs.
fn take_effect(host: &mut Host) {
    host.seq.0 += EFFECT;
}

fn votes(host: &mut Host, replica: u32) {
    let replica = ReplicaId(replica);
    let known = list(host).0.generation;
    assert_eq!(voting_report(&host.tree, replica, known - 1), None, "it is not in effect here");
    let report = voting_report(&host.tree, replica, known).expect("it is awaited");
    host.order_as(replica.as_client(), &report);
    assert_eq!(voting_report(&host.tree, replica, known), None);
}

fn list(host: &mut Host) -> (Members, Option<ReplicaId>) {
    match host.order(Operation::ListReplicas) {
        Ok(Response::Replicas { members, awaited }) => (members, awaited),
        other => panic!("{other:?}"),
    }
}

#[test]
fn one_replica_is_replaced_at_a_time() {
    let mut host = host(4);
    assert_eq!(host.service.members(&host.tree, 0), None);
    assert_eq!(set(&mut host, 1, 1, 11), Ok(Response::Done));
    assert_eq!(set(&mut host, 1, 1, 11), Ok(Response::Done), "a repetition changes nothing");
    assert_eq!(set(&mut host, 2, 2, 12), Err(Errno::EAGAIN), "the first does not vote yet");
    assert_eq!(set(&mut host, 1, 11, 21), Err(Errno::EAGAIN), "nor is it in effect");
    take_effect(&mut host);
    assert_eq!(set(&mut host, 2, 2, 12), Err(Errno::EAGAIN), "it still does not vote");
    assert_eq!(set(&mut host, 1, 11, 21), Ok(Response::Done), "but it may be replaced again");
    let (members, awaited) = list(&mut host);
    assert_eq!((members.generation, awaited), (2, Some(ReplicaId(1))));
    let last = host.seq.0;
    let former = [(1, 1), (11, last)];
    let former = former.map(|(of, until)| Former { key: Some(key(of)), until: Seq(until) });
    assert_eq!(members.replicas[&ReplicaId(1)].former, former);
    assert_eq!(host.service.members(&host.tree, 1), Some(members));
    assert_eq!(host.service.members(&host.tree, 2), None);
    assert_eq!(voting_report(&host.tree, ReplicaId(2), 2), None);
    host.order_as(ReplicaId(1).as_client(), &Operation::ReportVoting);
    assert_eq!(list(&mut host).1, Some(ReplicaId(1)), "that may be the former machine");
    take_effect(&mut host);
    host.order_as(ReplicaId(2).as_client(), &Operation::ReportVoting);
    assert_eq!(list(&mut host).1, Some(ReplicaId(1)), "only its own report counts");
    votes(&mut host, 1);
    assert_eq!(set(&mut host, 2, 2, 12), Ok(Response::Done));
}

#[test]
fn the_last_replica_comes_and_goes() {
    let mut host = host(4);
    assert_eq!(change(&mut host, 3, Some(3), None), Err(Errno::ERANGE), "four are the fewest");
    assert_eq!(change(&mut host, 5, None, Some(15)), Err(Errno::EINVAL), "ids have no gaps");
    assert_eq!(change(&mut host, 4, None, Some(14)), Ok(Response::Done));
    take_effect(&mut host);
    assert_eq!(change(&mut host, 5, None, Some(15)), Err(Errno::EAGAIN), "it does not vote yet");
    votes(&mut host, 4);
    assert_eq!(change(&mut host, 5, None, Some(14)), Err(Errno::EEXIST), "one key, one replica");
    assert_eq!(change(&mut host, 3, Some(3), None), Err(Errno::EINVAL), "only the last one goes");
    assert_eq!(change(&mut host, 4, Some(24), None), Err(Errno::ESTALE), "it has another key");
    assert_eq!(change(&mut host, 4, Some(14), None), Ok(Response::Done));
    let (members, awaited) = list(&mut host);
    assert_eq!((members.count(4), awaited), (4, None), "nobody is awaited");
    assert_eq!(change(&mut host, 4, None, Some(16)), Err(Errno::EAGAIN), "not in effect");
    take_effect(&mut host);
    assert_eq!(change(&mut host, 4, None, Some(14)), Err(Errno::EEXIST), "that key was used");
    assert_eq!(change(&mut host, 4, None, Some(16)), Ok(Response::Done));
    let (members, _) = list(&mut host);
    assert_eq!((members.count(4), members.founders(5)), (5, 4));
    let most = u32::try_from(REPLICAS_MAX).unwrap();
    let full = &mut self::host(REPLICAS_MAX);
    assert_eq!(change(full, most, None, Some(90)), Err(Errno::ERANGE));
}

#[test]
fn a_wrong_change_of_a_replica_is_refused() {
    let mut host = host(4);
    set(&mut host, 1, 1, 11).unwrap();
    take_effect(&mut host);
    votes(&mut host, 1);
    assert_eq!(set(&mut host, 4, 4, 14), Err(Errno::EINVAL), "there is no replica 4");
    assert_eq!(set(&mut host, 1, 1, 21), Err(Errno::ESTALE), "it has another key");
    assert_eq!(set(&mut host, 2, 2, 11), Err(Errno::EEXIST), "that is the key of replica 1");
    assert_eq!(set(&mut host, 2, 2, 1), Err(Errno::EEXIST), "and that was");
    assert_eq!(set(&mut host, 1, 11, 1), Err(Errno::EEXIST), "a former key does not come back");
    let rule = Some(Rule::default());
    let record = RegisteredClient { name: "guest".into(), key: Some(key(30)), rule };
    host.order(Operation::SetClient { client: ClientId(3), record }).unwrap();
    assert_eq!(set(&mut host, 2, 2, 30), Err(Errno::EEXIST), "the key of a client");
    for (key, address, why) in [
        (key(12), address(0), "no port"),
        (key(12), ([0, 0, 0, 0], 1).into(), "no address"),
        (PublicKey([0; 32]), address(12), "a weak key"),
    ] {
        let (replica, key, former) = (ReplicaId(2), Some(key), Some(self::key(2)));
        let outcome = host.order(Operation::SetReplica { replica, key, address, former });
        assert_eq!(outcome, Err(Errno::EINVAL), "{why}");
    }
    let (replica, key, former) = (ReplicaId(2), Some(key(12)), Some(key(2)));
    let taken = Operation::SetReplica { replica, key, address: address(11), former };
    assert_eq!(host.order(taken), Err(Errno::EEXIST), "the address of replica 1");
    host.client = ClientId(1);
    assert_eq!(set(&mut host, 2, 2, 12), Err(Errno::EPERM));
    assert_eq!(host.order(Operation::ListReplicas), Err(Errno::EPERM));
    assert_eq!(host.order(Operation::ReportVoting), Err(Errno::EPERM));
    assert_eq!(set(&mut self::host(1), 0, 0, 10), Err(Errno::EOPNOTSUPP), "nobody would be left");
}

#[test]
fn former_keys_are_forgotten_only_when_nobody_needs_them() {
    let mut host = host(4);
    let most = u8::try_from(FORMER_KEYS_MAX).unwrap();
    for change in 0..most {
        set(&mut host, 1, change, change + 1).unwrap();
        take_effect(&mut host);
        votes(&mut host, 1);
    }
    assert_eq!(set(&mut host, 1, most, most + 1), Ok(Response::Done));
    let (members, _) = list(&mut host);
    assert_eq!(members.generation, u64::from(most) + 1);
    let former = [0, 1].map(|at| members.replicas[&ReplicaId(1)].former[at].key);
    assert_eq!(former, [Some(key(0)), Some(key(2))], "the first one tells who founded the cluster");
    assert!(members.check().is_ok());
}

/// A report of a replica in a session of its own, whether or not it counts.
fn report(host: &mut Host, replica: u32, operation: &Operation) {
    let asker = (host.client, host.session);
    (host.client, host.session) =
        (ReplicaId(replica).as_client(), SessionId(100 + u64::from(replica)));
    drop(host.order(operation.clone()));
    (host.client, host.session) = asker;
}

/// The last of four replicas is replaced, or the last of five is removed. The machine that leaves
/// reports before that is ordered, or in the last batch before it takes effect.
fn after_a_former_report(
    prepare: impl Fn(&mut Host) -> Operation,
    check: impl Fn(Host, Operation),
) {
    for (last, new) in [(3, Some(13)), (4, None)] {
        for is_late in [false, true] {
            let mut host = host(last as usize + 1);
            let operation = prepare(&mut host);
            report(&mut host, last, &operation);
            assert_eq!(change(&mut host, last, Some(9), new), Ok(Response::Done));
            host.seq.0 = (host.seq.0 + WINDOW_SEQS).next_multiple_of(CHECKPOINT_INTERVAL_SEQS);
            if is_late {
                report(&mut host, last, &operation);
            }
            host.seq.0 += 1;
            check(host, operation);
        }
    }
}

#[test]
fn a_former_replica_does_not_help_to_reclaim_a_delegation() {
    let want = |host: &mut Host| {
        let (ino, since) = (host.delegate("d"), host.now());
        host.session = SessionId(2);
        assert_eq!(host.order(rmdir(ROOT, "d")), Err(Errno::EBUSY));
        Operation::ReclaimGrant { ino, since }
    };
    after_a_former_report(want, |mut host, reclaim| {
        for replica in [0, 1, 3] {
            assert_eq!(wanted_delegations(&host.tree).count(), 1, "before {replica} reports");
            report(&mut host, replica, &reclaim);
        }
        assert_eq!(wanted_delegations(&host.tree).count(), 0);
    });
}

#[test]
fn the_disk_of_a_former_replica_does_not_count() {
    let scarce = |_: &mut Host| Operation::ReportDisk { space: DiskSpace::Scarce };
    after_a_former_report(scarce, |mut host, scarce| {
        report(&mut host, 0, &scarce);
        host.order(create(ROOT, "f", 0o644)).expect("one report may be a lie");
        report(&mut host, 3, &scarce);
        assert_eq!(host.order(create(ROOT, "g", 0o644)), Err(Errno::ENOSPC));
    });
}

#[test]
fn the_full_disk_of_a_replica_that_was_removed_at_level_1_does_not_last() {
    let mut host = host(5).at_level(1);
    let scarce = Operation::ReportDisk { space: DiskSpace::Scarce };
    let own = std::mem::replace(&mut host.session, SessionId(74));
    host.order_as(ReplicaId(4).as_client(), &scarce);
    host.session = own;
    assert_eq!(change(&mut host, 4, Some(9), None), Ok(Response::Done));
    take_effect(&mut host);
    for replica in 0..4 {
        report(&mut host, replica, &Operation::ReportLevel { level: 3 });
    }
    assert_eq!(host.service.level(&host.tree), 3);
    host.close(SessionId(74));
    report(&mut host, 0, &scarce);
    host.order(create(ROOT, "f", 0o644)).expect("one report may be a lie");
}
