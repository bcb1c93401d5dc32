//! Guarded clusters, in which approvals also cover clients and capacity.

use bftfs_fs::registry::{client, clients};
use bftfs_fs::{
    ADMIN_LOG_ENTRIES_MAX, AdminLogEntry, Errno, FileSystem, IdRange, LEVEL, Operation, ROOT,
    RegisteredClient, Response, Rule, approvals, decode_outcome, level_approval,
};
use bftfs_proto::service::{Context, Keys, Service as _};
use bftfs_proto::types::{ClientId, Wall};

use super::approvals::{ask, key, replace, requested, requests, revoke, set};
use super::harness::*;

/// A cluster of one owner, whose administrators have the numbers from 1.
pub(crate) fn owned(replicas: u32) -> Host {
    let (founders, administrators) = (replicas as usize, (1..=replicas).map(ClientId).collect());
    let plain = FileSystem::new(1 << 40, 1 << 20);
    Host::with(FileSystem { founders, administrators, ..plain })
}

pub(crate) fn joint(replicas: u32) -> Host {
    let mut host = owned(replicas);
    host.service.begin_jointly(&mut host.tree);
    host
}

/// Two administrators make a change.
pub(crate) fn agree(host: &mut Host, change: &Operation) {
    assert_eq!(ask(host, 1, change), requested(1, 2), "{change:?}");
    let made = ask(host, 2, change);
    assert!(matches!(made, Ok(Response::Done | Response::Capacity(_))), "{change:?}: {made:?}");
}

/// The record of client 7, which may act as few users, after an edit.
fn carol(edit: impl FnOnce(&mut RegisteredClient, &mut Rule)) -> Operation {
    let uids = vec![IdRange { first: 1000, last: 1009 }];
    let mut rule = Rule { uids, squash: Some((9, 9)), ..Rule::default() };
    let mut record = RegisteredClient { name: "carol".into(), key: Some(key(7)), rule: None };
    edit(&mut record, &mut rule);
    record.rule = Some(rule);
    Operation::SetClient { client: ClientId(7), record }
}

pub(crate) fn capacity(
    bytes: Option<u64>,
    inodes: Option<u64>,
    memory_bytes: Option<u64>,
) -> Operation {
    Operation::SetCapacity { bytes, inodes, memory_bytes }
}

#[test]
fn a_joint_cluster_begins_with_more_approvals_than_faults_and_nobody_who_writes() {
    for (replicas, needed) in [(4, 2), (6, 2), (7, 3), (19, 7)] {
        let mut host = joint(replicas);
        assert_eq!(approvals::needed(&host.tree), needed);
        let mkdir = Operation::Mkdir { parent: ROOT, name: "d".into(), mode: 0o755 };
        assert_eq!(ask(&mut host, replicas, &mkdir), Err(Errno::EROFS));
    }
}

#[test]
fn one_administrator_gives_nobody_anything() {
    let mut host = joint(4);
    agree(&mut host, &carol(|_, _| {}));
    let all = |host: &mut Host| {
        let Ok(Response::Capacity(it)) = ask(host, 1, &capacity(None, None, None)) else {
            panic!()
        };
        (clients(&host.tree).collect::<Vec<_>>(), it.bytes, it.inodes, it.memory_bytes)
    };
    let before = all(&mut host);
    for change in [
        set(8, false, 8),
        revoke(8),
        carol(|record, _| record.key = Some(key(8))),
        carol(|record, _| record.key = None),
        carol(|record, _| record.name = "dave".into()),
        carol(|record, rule| (record.key, rule.read_only) = (Some(key(8)), true)),
        carol(|_, rule| rule.uids.clear()),
        carol(|_, rule| rule.squash = None),
        carol(|_, rule| (rule.squash, rule.read_only) = (Some((0, 0)), true)),
        carol(|_, rule| rule.subtree = Some(ROOT)),
        carol(|_, rule| rule.admin = true),
        capacity(Some(1), None, None),
        capacity(None, Some(1), None),
        capacity(None, None, Some(1)),
        capacity(Some(u64::MAX), None, None),
        set(4, true, 8),
        revoke(1),
        replace(0, 10),
        Operation::SetApprovals { needed: 1 },
    ] {
        for _ in 0..2 {
            assert_eq!(ask(&mut host, 4, &change), requested(1, 2), "{change:?}");
        }
        assert_eq!(all(&mut host), before, "{change:?}");
    }
    agree(&mut host, &capacity(Some(1 << 20), None, None));
    assert_eq!(all(&mut host).1, 1 << 20);
}

#[test]
fn one_administrator_takes_access_away_and_cannot_give_it_back() {
    let mut host = joint(4);
    let (writes, reads) = (carol(|_, _| {}), carol(|_, rule| rule.read_only = true));
    agree(&mut host, &writes);
    assert_eq!(ask(&mut host, 4, &reads), Ok(Response::Done));
    assert_eq!(ask(&mut host, 4, &writes), requested(1, 2));
    assert_eq!(ask(&mut host, 4, &revoke(7)), Ok(Response::Done));
    assert_eq!(ask(&mut host, 4, &reads), requested(1, 2));
    assert_eq!(ask(&mut host, 7, &Operation::Statfs), Err(Errno::EACCES));
}

#[test]
fn one_administrator_cannot_hold_up_the_others() {
    let mut host = joint(4);
    for change in [set(7, false, 7), replace(3, 10), revoke(4)] {
        assert_eq!(ask(&mut host, 1, &change), requested(1, 2));
        for obstacle in [revoke(7), set(7, false, 8), set(4, true, 9), revoke(1), revoke(2)] {
            ask(&mut host, 4, &obstacle).unwrap();
        }
        assert_eq!(ask(&mut host, 2, &change), Ok(Response::Done), "{change:?}");
    }
    assert_eq!(requests(&mut host), []);
}

#[test]
fn a_new_administrator_cannot_approve_a_second_key_of_its_own() {
    // The newcomer gets a record of its own, or that of its predecessor.
    for id in [5, 4] {
        let mut host = joint(4);
        if id == 5 {
            agree(&mut host, &revoke(4));
        }
        // It hands one key to administrator 3, and another one to 1 and 2.
        let (first, second) = (set(id, true, 5), set(6, true, 6));
        assert_eq!(ask(&mut host, 3, &second), requested(1, 2));
        agree(&mut host, &first);
        assert_eq!(ask(&mut host, id, &second), requested(1, 2));
    }
}

#[test]
fn no_replica_gets_the_key_of_another_founder() {
    let founders = [0, 1, 2, 3].map(key);
    let ask = |host: &mut Host, with: u8| {
        let (session, time, seq) = (host.session, Wall(host.time), host.seq);
        let context = Context { client: ClientId(4), session, time, seq };
        let call = encode(replace(0, with));
        let (nudges, keys) = (&mut Vec::new(), &mut Keys::new(&founders));
        let result = host.service.execute_with_keys(&mut host.tree, &context, &call, nudges, keys);
        decode_outcome(&result.to_bytes()).unwrap()
    };
    assert_eq!(ask(&mut joint(4), 1), Err(Errno::EEXIST));
    assert_eq!(ask(&mut joint(4), 10), requested(1, 2));
    let (administrators, plain) = (vec![ClientId(4)], FileSystem::new(9, 9));
    let mut old = Host::with(FileSystem { founders: 4, administrators, ..plain }).at_level(1);
    assert_eq!(ask(&mut old, 1), Ok(Response::Done), "level 1 does not notice");
}

#[test]
fn the_approval_of_a_level_approves_no_name() {
    for order in [[1, 4], [4, 1]] {
        let mut host = joint(4);
        let record = client(&host.tree, ClientId(1)).unwrap();
        let approval = level_approval(ClientId(1), record, LEVEL + 1);
        for administrator in order {
            assert_eq!(ask(&mut host, administrator, &approval), requested(1, 2), "{order:?}");
        }
        assert_eq!(log(&mut host, 0), []);
        // Such a name protects nobody.
        assert_eq!(ask(&mut host, 2, &approval), Ok(Response::Done));
        assert_eq!(ask(&mut host, 2, &revoke(1)), requested(1, 2));
        assert_eq!(ask(&mut host, 3, &revoke(1)), Ok(Response::Done));
    }
}

#[test]
fn a_joint_cluster_takes_its_clients_from_a_backup_but_not_from_an_archive() {
    let mut host = joint(4);
    agree(&mut host, &carol(|_, _| {}));
    agree(&mut host, &revoke(4));
    let has_access =
        |host: &Host, id| client(&host.tree, ClientId(id)).is_some_and(|it| it.rule.is_some());
    host.service.begin_restored(&mut host.tree, Wall(host.time));
    host.service.begin_jointly(&mut host.tree);
    assert!(has_access(&host, 7) && !has_access(&host, 4));
    assert_eq!(ask(&mut host, 1, &set(8, false, 8)), requested(1, 2));

    host.begin_anew();
    assert_eq!(ask(&mut host, 1, &set(8, true, 8)), Ok(Response::Done), "as its keeper could");
    host.service.begin_jointly(&mut host.tree);
    assert!(clients(&host.tree).eq(clients(&joint(4).tree)));
    assert_eq!(ask(&mut host, 1, &set(8, false, 8)), requested(1, 2));
}

fn log(host: &mut Host, after: u64) -> Vec<AdminLogEntry> {
    host.client = ClientId(1);
    match host.root(Operation::AdminLog { after }) {
        Ok(Response::AdminLog { entries, .. }) => entries,
        other => panic!("{other:?}"),
    }
}

#[test]
fn administrators_guard_a_cluster_from_level_2_on() {
    let administrators = vec![ClientId(1)];
    let mut old = Host::with(FileSystem { administrators, ..FileSystem::new(9, 9) }).at_level(1);
    for operation in [Operation::Guard, Operation::AdminLog { after: 0 }] {
        assert_eq!(ask(&mut old, 1, &operation), Err(Errno::EOPNOTSUPP));
        assert_eq!(ask(&mut owned(4), 7, &operation), Err(Errno::EPERM));
    }
    let mut host = owned(4);
    ask(&mut host, 1, &Operation::SetApprovals { needed: 2 }).unwrap();
    assert_eq!(ask(&mut host, 3, &Operation::Guard), requested(1, 2));
    assert_eq!(ask(&mut host, 4, &set(7, false, 7)), Ok(Response::Done));
    assert_eq!(log(&mut host, 0).len(), 2, "the changes, but not the request");
    assert_eq!(ask(&mut host, 2, &Operation::Guard), Ok(Response::Done));
    assert_eq!(ask(&mut host, 4, &Operation::Guard), Ok(Response::Done), "it is so already");
    assert_eq!(ask(&mut host, 4, &set(7, false, 8)), requested(1, 2));
    assert_eq!(log(&mut host, 2).len(), 1);
}

#[test]
fn the_log_says_who_asked_for_and_who_approved_each_change() {
    let mut host = joint(7);
    let record = RegisteredClient { key: Some(key(8)), ..RegisteredClient::default() };
    let changes = [
        (set(8, false, 8), &[5, 1, 3][..]),
        (Operation::SetClient { client: ClientId(8), record }, &[6]),
        (replace(0, 10), &[1, 2, 3]),
        (capacity(Some(1 << 30), None, None), &[3, 2, 1]),
        (Operation::SetApprovals { needed: 4 }, &[2, 4, 6]),
    ];
    for (number, (change, by)) in (1..).zip(&changes) {
        ask(&mut host, 7, &set(9, false, 9)).unwrap();
        by.iter().for_each(|id| drop(ask(&mut host, *id, change).unwrap()));
        let time = host.now();
        let [entry] = &log(&mut host, number - 1)[..] else { panic!("{change:?}") };
        assert_eq!((entry.number, entry.time, &entry.change), (number, time, change));
        let all = [entry.asked_by].into_iter().chain(entry.approved_by.clone());
        assert_eq!(all.map(|id| id.0).collect::<Vec<_>>(), *by);
    }
    host.service.begin_restored(&mut host.tree, Wall(host.time));
    assert_eq!(log(&mut host, 0).len(), changes.len());
    host.begin_anew();
    assert_eq!(log(&mut host, 0), []);
}

#[test]
fn the_log_keeps_the_latest_changes_and_one_answer_has_them_all() {
    let mut host = joint(4);
    host.checked = false;
    let wide = vec![IdRange { first: u32::MAX, last: u32::MAX }; bftfs_fs::RANGES_MAX];
    for number in 0..ADMIN_LOG_ENTRIES_MAX + 5 {
        let longest = carol(|record, rule| {
            (record.name, rule.uids, rule.gids) =
                (format!("{number:050}"), wide.clone(), wide.clone());
        });
        agree(&mut host, &longest);
    }
    host.checked = true;
    let entries = log(&mut host, 0);
    assert!(entries.iter().map(|entry| entry.number).eq(6..=ADMIN_LOG_ENTRIES_MAX + 5));
    let answer = bftfs_fs::encode_outcome(&Ok(Response::AdminLog { guarded: true, entries }));
    assert!(answer.len() < bftfs_proto::config::RESULT_BYTES_MAX * 2 / 3, "room for approvers");
}
