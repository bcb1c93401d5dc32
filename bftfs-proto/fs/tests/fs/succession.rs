//! A cluster that begins with the state of another one.

use bftfs_fs::approvals::{self, Ending};
use bftfs_fs::history::{HistoryChange, HistoryQuestion};
use bftfs_fs::succession::{RESUMED, Refoundation, archive_origin};
use bftfs_fs::{
    AdminLogEntry, Errno, LEVEL, Operation, Readmission, RegisteredClient, Response, Rule, check,
    registry,
};
use bftfs_proto::Digest;
use bftfs_proto::types::{ClientId, Wall};

use super::approvals::{ask, requested, revoke, set};
use super::guard::{agree, joint, owned};
use super::harness::*;

const fn readmit(clients: Vec<ClientId>) -> Operation {
    Operation::ChangeHistory(HistoryChange::Readmit { clients })
}

const READMIT: Operation = readmit(Vec::new());

fn from_backup(host: &Host, administrators: &[u32]) -> Refoundation {
    Refoundation {
        origin: Digest::of(b"backup"),
        time: Wall(host.time),
        level: LEVEL,
        replicas: 4,
        is_joint: true,
        administrators: administrators.iter().copied().map(ClientId).collect(),
        listed: [].into(),
        former_names: [(ClientId(4), "west".into())].into(),
    }
}

fn from_archive(host: &Host, administrators: &[u32]) -> Refoundation {
    let origin = archive_origin(Wall(host.time), Digest::ZERO);
    Refoundation { origin, ..from_backup(host, administrators) }
}

fn begin(host: &mut Host, succession: &Refoundation) {
    succession.apply(&mut host.tree).unwrap();
    host.service.begin_from_backup(&mut host.tree, succession.time, succession.origin);
    assert_eq!(check(&host.tree), []);
}

fn log(host: &mut Host) -> Vec<AdminLogEntry> {
    let answer = ask(host, 1, &Operation::AdminLog { after: 0 });
    let Ok(Response::AdminLog { guarded: true, entries }) = answer else { panic!("{answer:?}") };
    entries
}

fn legacy(host: &mut Host) -> (Option<u64>, Vec<(u32, Readmission)>) {
    let answer = ask(host, 1, &Operation::AskHistory(HistoryQuestion::Succession { after: None }));
    let Ok(Response::Succession { last_imported, closed }) = answer else { panic!("{answer:?}") };
    (last_imported, closed.iter().map(|(id, it)| (id.0, it.readmission)).collect())
}

fn record(host: &Host, id: u32) -> RegisteredClient {
    registry::client(&host.tree, ClientId(id)).unwrap()
}

#[test]
fn one_approved_change_readmits_200_users_but_none_who_was_revoked() {
    let host = &mut joint(4);
    (10..210).for_each(|id| agree(host, &set(id.into(), false, id)));
    ask(host, 1, &revoke(10)).unwrap();
    let (before, logged) = (Vec::from_iter((12..210).map(|id| record(host, id))), log(host).len());
    begin(host, &from_backup(host, &[1, 2, 3]));
    assert!((4..5).chain(10..210).all(|id| record(host, id).rule.is_none()));
    assert_eq!(record(host, 4).name, "west");
    assert_eq!(ask(host, 12, &Operation::Statfs), Err(Errno::EACCES));

    assert_eq!(ask(host, 1, &READMIT), requested(1, 2));
    assert_eq!(ask(host, 3, &revoke(11)), Ok(Response::Done));
    assert_eq!(record(host, 12).rule, None);
    assert_eq!(ask(host, 2, &READMIT), Ok(Response::Done));
    assert_eq!(Vec::from_iter((12..210).map(|id| record(host, id))), before);
    assert_eq!([4, 10, 11].map(|id| record(host, id).rule), [None, None, None]);
    assert_eq!(legacy(host), (None, vec![(11, Readmission::Revoked)]));
    // They follow four administrators, the restore and the revocation.
    let readmitted = Vec::from_iter(log(host).into_iter().skip(logged + 6).map(|it| it.change));
    assert_eq!(readmitted, [12..140, 140..210].map(|ids| readmit(ids.map(ClientId).collect())));
    assert_eq!(ask(host, 1, &readmit(vec![ClientId(11)])), Err(Errno::EINVAL));

    ask(host, 1, &revoke(12)).unwrap();
    assert_eq!(ask(host, 1, &READMIT), Err(Errno::ENOENT));
}

#[test]
fn what_came_from_an_archive_stays_marked_through_later_backups() {
    let host = &mut joint(4);
    agree(host, &set(10, false, 10));
    let take = |name: &str| HistoryChange::Take { name: name.into(), keep_secs: 60 };
    ask(host, 1, &Operation::ChangeHistory(take("old"))).unwrap();
    begin(host, &from_archive(host, &[1, 2, 3, 4]));
    assert_eq!(log(host).len(), 5);
    assert_eq!(ask(host, 1, &READMIT), Err(Errno::ENOENT));
    let imported = legacy(host);
    assert!(imported.0.is_some() && imported.1 == [(10, Readmission::ByName)], "{imported:?}");

    ask(host, 1, &Operation::ChangeHistory(take("new"))).unwrap();
    agree(host, &set(11, false, 11));
    begin(host, &from_backup(host, &[1, 2, 3, 4]));
    let closed = vec![(10, Readmission::ByName), (11, Readmission::WithAll)];
    assert_eq!(legacy(host), (imported.0, closed));
}

#[test]
fn approvals_fall_only_to_the_number_of_founders() {
    for from in [from_backup, from_archive] {
        for (before, replicas, founders, after) in [(3, 4, 4, 3), (4, 4, 3, 3), (1, 7, 5, 3)] {
            let host = &mut owned(4);
            ask(host, 1, &Operation::SetApprovals { needed: before }).unwrap();
            let founders = Vec::from_iter(1..=founders);
            begin(host, &Refoundation { replicas, ..from(host, &founders) });
            assert_eq!(approvals::needed(&host.tree), after);
        }
        let host = &mut joint(4);
        let of_one_owner = Refoundation { is_joint: false, ..from(host, &[1]) };
        assert_eq!(of_one_owner.apply(&mut host.tree), Err(2));
    }
}

#[test]
fn a_client_that_only_the_cluster_file_lists_is_closed_until_it_is_named() {
    let host = &mut owned(1);
    let listed = [(ClientId(7), "alice".into())].into();
    begin(host, &Refoundation { listed, is_joint: false, ..from_backup(host, &[1]) });
    assert_eq!(ask(host, 7, &Operation::Statfs), Err(Errno::EACCES));
    assert_eq!(ask(host, 1, &READMIT), Err(Errno::ENOENT));
    let closed = registry::closed(&host.tree, ClientId(7)).unwrap();
    assert_eq!((closed.rule, closed.readmission), (Rule::default(), Readmission::ByName));
}

#[test]
fn requests_end_and_the_log_tells_once_when_the_cluster_began_to_run() {
    let host = &mut joint(4);
    ask(host, 1, &revoke(3)).unwrap();
    ask(host, 4, &set(10, false, 10)).unwrap();
    begin(host, &from_backup(host, &[1, 2]));
    let answer = ask(host, 1, &Operation::AskHistory(HistoryQuestion::Requests));
    let Ok(Response::AllRequests { requests, ended, .. }) = answer else { panic!("{answer:?}") };
    assert!(requests.is_empty() && ended.iter().map(|it| it.ending).eq([Ending::Restored; 2]));

    let backed_up = log(host).pop().unwrap();
    host.time += 3_600_000_000_000;
    host.report_level(LEVEL);
    let resumed = log(host).pop().unwrap();
    let change = Operation::ChangeHistory(HistoryChange::Restored { backup: RESUMED });
    assert_eq!((resumed.number, resumed.change), (backed_up.number + 1, change));
    assert_eq!(resumed.time.sec, backed_up.time.sec + 3600);
}
