//! Several requests of each administrator, and how they end.

use std::collections::BTreeMap;

use bftfs_fs::approvals::{ASKERS_MAX, Ending, WAITING_MAX, request_nanos};
use bftfs_fs::history::{HistoryChange, HistoryQuestion};
use bftfs_fs::registry::PATHS_MAX;
use bftfs_fs::{
    AdminRequest, Errno, FileSystem, Ino, Operation, ROOT, RegisteredClient, Response, Rule, Time,
};
use bftfs_proto::types::{ClientId, Wall};
use proptest::collection::vec;
use proptest::prelude::*;

use super::approvals::{ask, key, replace, requested, requests, revoke, set};
use super::guard::{agree, capacity, joint, owned};
use super::harness::*;

/// The changes that wait, and why others have ended.
fn all(host: &mut Host) -> (Vec<Operation>, Vec<Ending>) {
    let answer = ask(host, 1, &Operation::AskHistory(HistoryQuestion::Requests));
    let Ok(Response::AllRequests { requests, ended, .. }) = answer else { panic!("{answer:?}") };
    (requests.into_iter().map(|it| it.change).collect(), ended.iter().map(|it| it.ending).collect())
}

fn named(id: u32, name: &str, seed: u8) -> Operation {
    let (key, rule) = (Some(key(seed)), Some(Rule::default()));
    Operation::SetClient {
        client: ClientId(id),
        record: RegisteredClient { name: name.into(), key, rule },
    }
}

fn retain(at: &str, period_secs: u64) -> Operation {
    Operation::ChangeHistory(HistoryChange::Retain { name: name(at), period_secs, owner: None })
}

fn hold(path: &str) -> Operation {
    Operation::ChangeHistory(HistoryChange::Hold { path: name(path) })
}

fn withdraw(change: Operation) -> Operation {
    let request = AdminRequest { administrator: ClientId(1), change, until: Time::default() };
    Operation::WithdrawRequest { change: request.digest() }
}

#[test]
fn an_administrator_at_its_limit_crowds_out_nobody_and_still_approves() {
    let host = &mut joint(4);
    ask(host, 1, &retain("first", 1)).unwrap();
    for round in 0..2 {
        for number in 0..WAITING_MAX {
            assert_eq!(ask(host, 4, &retain(&number.to_string(), round)), requested(1, 2));
        }
    }
    assert_eq!(ask(host, 4, &retain("more", 1)), Err(Errno::E2BIG));
    agree(host, &retain("second", 1));
    assert_eq!(ask(host, 4, &retain("first", 1)), Ok(Response::Done));
    agree(host, &revoke(4));
    assert_eq!(all(host), (vec![], vec![Ending::Administrators; WAITING_MAX]));
}

#[test]
fn long_requests_and_many_administrators_meet_their_limits() {
    let most = u32::try_from(ASKERS_MAX).unwrap();
    let host = &mut owned(most + 1);
    ask(host, 1, &retain("a", 1)).unwrap();
    ask(host, 1, &Operation::SetApprovals { needed: 2 }).unwrap();
    let (mut at, mut path, long) =
        (host.make(lookup(ROOT, "a")).ino, "a".to_owned(), "x".repeat(255));
    for depth in 1..=14 {
        (at, path) = (host.make(mkdir(at, &long, 0o755)).ino, format!("{path}/{long}"));
        assert_eq!(ask(host, 1, &hold(&path)).err(), (depth == 14).then_some(Errno::E2BIG));
    }
    for id in 2..=most + 1 {
        assert_eq!(
            ask(host, id, &retain("b", id.into())).err(),
            (id > most).then_some(Errno::E2BIG)
        );
    }
}

#[test]
fn a_change_ends_the_requests_that_would_undo_it() {
    let bytes = |bytes| capacity(Some(bytes), None, None);
    for (waits, made, is_rival) in [
        (named(7, "a", 7), named(7, "b", 8), true),
        (named(7, "a", 7), named(8, "a", 8), true),
        (named(7, "a", 7), named(8, "b", 7), true),
        (named(7, "a", 7), named(8, "b", 8), false),
        (bytes(1 << 30), capacity(Some(1 << 31), Some(9), None), true),
        (bytes(1 << 30), capacity(None, Some(9), None), false),
        (replace(0, 10), replace(0, 11), true),
        (replace(0, 10), replace(1, 11), false),
    ] {
        let host = &mut joint(4);
        ask(host, 3, &waits).unwrap();
        agree(host, &made);
        let left = if is_rival { (vec![], vec![Ending::Outdated]) } else { (vec![waits], vec![]) };
        assert_eq!(all(host), left, "{made:?}");
    }
    let host = &mut joint(4);
    ask(host, 1, &named(7, "a", 7)).unwrap();
    assert_eq!(ask(host, 1, &named(7, "b", 8)), Err(Errno::EAGAIN));
    agree(host, &named(7, "a", 7));
    ask(host, 1, &named(7, "a", 9)).unwrap();
    assert_eq!(ask(host, 3, &revoke(7)), Ok(Response::Done));
    assert_eq!(all(host), (vec![], vec![Ending::Outdated]));
}

#[test]
fn a_namesake_does_not_end_the_revocation_of_an_administrator() {
    let host = &mut owned(4);
    let rule = Some(Rule { admin: true, ..Rule::default() });
    let record = RegisteredClient { name: "west".into(), key: None, rule };
    ask(host, 1, &Operation::SetClient { client: ClientId(4), record }).unwrap();
    ask(host, 1, &Operation::SetApprovals { needed: 2 }).unwrap();
    ask(host, 1, &revoke(4)).unwrap();
    assert_eq!(ask(host, 4, &named(7, "west", 7)), Ok(Response::Done));
    assert_eq!(ask(host, 2, &revoke(4)), Ok(Response::Done));
}

#[test]
fn a_request_that_ends_leaves_its_reason() {
    let host = &mut joint(4);
    ask(host, 3, &retain("a", 1)).unwrap();
    host.time += request_nanos(bftfs_fs::LEVEL);
    ask(host, 3, &retain("b", 1)).unwrap();
    agree(host, &set(3, true, 33));
    ask(host, 3, &retain("c", 1)).unwrap();
    agree(host, &Operation::SetApprovals { needed: 3 });
    ask(host, 3, &retain("d", 1)).unwrap();
    host.service.begin_restored(&mut host.tree, Wall(host.time));
    let endings =
        [Ending::Expired, Ending::Administrators, Ending::Administrators, Ending::Restored];
    assert_eq!(all(host), (vec![], endings.into()));
    assert_eq!(ask(host, 2, &withdraw(retain("a", 1))), Err(Errno::ENOENT));
    assert_eq!(ask(host, 3, &withdraw(retain("a", 1))), Ok(Response::Done));
    assert_eq!(ask(host, 3, &retain("b", 1)), requested(1, 3));
    assert_eq!(all(host).1, endings[2..]);
    host.begin_anew();
    assert_eq!(all(host), (vec![], vec![]));
}

#[test]
fn a_request_outlasts_the_rise_and_released_programs_find_their_last() {
    let (administrators, plain) = (vec![ClientId(1), ClientId(2)], FileSystem::new(1 << 40, 99));
    let host = &mut Host::with(FileSystem { administrators, ..plain }).at_level(3);
    ask(host, 1, &retain("held", 1)).unwrap();
    ask(host, 1, &Operation::SetApprovals { needed: 2 }).unwrap();
    ask(host, 1, &retain("dropped", 1)).unwrap();
    ask(host, 1, &retain("a", 1)).unwrap();
    host.report_level(4);
    for change in [retain("b", 1), hold("held")] {
        assert_eq!(ask(host, 1, &change), requested(1, 2));
    }
    assert!(requests(host).into_iter().map(|it| it.change).eq([retain("b", 1), retain("a", 1)]));
    assert_eq!(ask(host, 1, &Operation::Withdraw), Ok(Response::Done));
    assert_eq!(ask(host, 2, &retain("a", 1)), Ok(Response::Done));
    assert_eq!(all(host), (vec![hold("held")], vec![]));
}

#[test]
fn administrators_are_told_the_paths_of_directories() {
    let host = &mut owned(1);
    let home = host.make(mkdir(ROOT, "home", 0o700)).ino;
    let hers = host.make(mkdir(home, "hers", 0o700)).ino;
    let file = host.make(create(hers, "file", 0o600)).ino;
    let paths = |directories| Operation::AskHistory(HistoryQuestion::Paths { directories });
    let found = vec![None, Some(name("home/hers")), None, Some(name(""))];
    assert_eq!(host.root(paths(vec![Ino(u64::MAX), hers, file, ROOT])), Ok(Response::Paths(found)));
    assert_eq!(host.root(paths(vec![hers; PATHS_MAX + 1])), Err(Errno::EINVAL));
    assert_eq!(ask(host, 9, &paths(vec![hers])), Err(Errno::EPERM));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 50, ..ProptestConfig::default() })]

    /// The model has one wish of each administrator for the period of each directory.
    #[test]
    fn each_thing_is_voted_on_by_itself(steps in vec((1..=4_u32, 0..2_u8, 0..3_u64), 1..60)) {
        let host = &mut joint(7);
        let (mut wishes, mut periods) = (BTreeMap::new(), BTreeMap::new());
        for (who, directory, period) in steps {
            let change = |period| retain(&directory.to_string(), period);
            if period == 0 {
                if let Some(wish) = wishes.remove(&(directory, who)) {
                    prop_assert_eq!(ask(host, who, &withdraw(change(wish))), Ok(Response::Done));
                }
            } else if periods.get(&directory) != Some(&period) {
                wishes.insert((directory, who), period);
                let same = wishes.iter().filter(|((of, _), it)| (*of, **it) == (directory, period));
                let asked = u32::try_from(same.count()).unwrap();
                let outcome = if asked < 3 { requested(asked, 3) } else { Ok(Response::Done) };
                prop_assert_eq!(ask(host, who, &change(period)), outcome);
                if asked == 3 {
                    periods.insert(directory, period);
                    wishes.retain(|(of, _), _| *of != directory);
                }
            }
            prop_assert_eq!(all(host).0.len(), wishes.len());
        }
    }
}
