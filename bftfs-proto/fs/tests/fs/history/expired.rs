//! The search for expired files names nothing too early.

use bftfs_fs::history::{HistoryQuestion, MARGIN_SECS};
use bftfs_fs::{Errno, IdRange, Ino, Operation, RegisteredClient, Response, Rule, encode_outcome};
use bftfs_proto::config::RESULT_BYTES_MAX;

use super::rig::*;
use crate::harness::*;

fn question(directory: Ino, after: u64, older_than_secs: u64) -> Operation {
    Operation::AskHistory(HistoryQuestion::Expired { directory, after, older_than_secs })
}

/// The expired names, and the number of questions.
fn search(host: &mut Host, top: Ino, older_than_secs: u64) -> (Vec<String>, usize) {
    let client = std::mem::replace(&mut host.client, ADMIN);
    let (mut open, mut names, mut asked) = (vec![(top, 0)], Vec::new(), 0);
    while let Some(&(directory, after)) = open.last() {
        let answer = host.answer(&root(), question(directory, after, older_than_secs));
        assert!(encode_outcome(&answer).len() <= RESULT_BYTES_MAX);
        let Ok(Response::Expired(part)) = answer else { panic!("{answer:?}") };
        asked += 1;
        for next in part {
            let (above, _) = open.pop().unwrap();
            if let Some(it) = next {
                open.extend([(above, it.cookie), (it.ino, 0)]);
                names.extend(it.is_expired.then(|| String::from_utf8(it.name.into()).unwrap()));
            }
        }
    }
    host.client = client;
    (names, asked)
}

#[test]
fn a_name_is_found_when_both_periods_have_passed_since_it_grew() {
    let mut host = unchecked();
    let top = host.retain_with(false, 0);
    let [_, log] = ["old", "log"].map(|name| host.ino(create(top, name, 0o644)));
    host.must(create(top, "placeholder", 0));
    host.wait(HOUR);
    host.must(write(log, 0, "a"));
    host.wait(DAY - HOUR + MARGIN_SECS - 1);
    assert_eq!(search(&mut host, top, 0).0, [""; 0]);
    host.wait(1);
    assert_eq!(search(&mut host, top, DAY).0, ["old"]);
    assert_eq!(search(&mut host, top, DAY + 1).0, [""; 0]);
    host.must(unlink(top, "old"));
    host.wait(HOUR);
    assert_eq!(search(&mut host, top, 0).0, ["log"]);
}

#[test]
fn neither_a_period_of_0_nor_a_jump_of_all_clocks_makes_a_file_older() {
    let mut host = unchecked();
    let top = host.retain_with(false, 0);
    host.must(create(top, "f", 0o644));
    host.order_as(ADMIN, &retain("a", 0));
    host.time += 3653 * DAY * SECOND_NANOS;
    (0..10).for_each(|_| host.order_as(replica(3), &REPORT));
    assert_eq!(search(&mut host, top, 1).0, [""; 0]);
    assert_eq!(search(&mut host, top, 0).0, ["f"]);
}

#[test]
fn nothing_is_found_below_a_hold_or_in_the_grace_of_any_client() {
    let mut host = unchecked();
    let top = host.retain_with(false, HOUR);
    let case = host.ino(mkdir(top, "case", 0o777));
    let held = host.ino(create(case, "held", 0o644));
    host.must(link(held, top, "twin"));
    host.order_as(GUEST, &create(top, "free", 0o644));
    [hold("a/case"), retain("a", 0)].iter().for_each(|it| host.order_as(ADMIN, it));
    host.wait(HOUR - 1);
    assert_eq!(search(&mut host, top, 0).0, [""; 0]);
    host.wait(2);
    assert_eq!(search(&mut host, top, 0).0, ["free"]);
    assert_eq!(search(&mut host, case, 0).0, [""; 0]);
    host.order_as(ADMIN, &release("a/case"));
    assert_eq!(search(&mut host, top, 0).0, ["case", "held", "twin", "free"]);
}

#[test]
fn questions_are_few_and_bounded_and_young_directories_are_not_entered() {
    let mut host = unchecked();
    let top = host.retain_with(false, 0);
    for case in 0..1000 {
        let case = host.ino(mkdir(top, &case.to_string(), 0o777));
        (0..4).for_each(|at| host.must(create(case, &at.to_string(), 0o644)));
    }
    assert_eq!(search(&mut host, top, 0), (vec![], 1));
    host.wait(DAY + MARGIN_SECS);
    let (names, asked) = search(&mut host, top, 0);
    assert_eq!(names.len(), 5000);
    assert!(asked <= 7, "{asked} questions");
    // The longest answer.
    let deep = host.ino(mkdir(top, "deep", 0o777));
    (0..4000).fold(deep, |parent, _| host.ino(mkdir(parent, &"d".repeat(255), 0o777)));
    host.order_as(ADMIN, &retain("a", 0));
    assert_eq!(search(&mut host, deep, 0).0.len(), 4000);
}

#[test]
fn only_an_administrator_that_may_be_root_searches() {
    let mut host = host();
    let top = host.retain("a");
    assert_eq!(host.by(GUEST, question(top, 0, 0)), Err(Errno::EPERM));
    assert_eq!(host.by(ADMIN, question(Ino(1), 0, 0)), Err(Errno::ESTALE));
    assert_eq!(host.by(ADMIN, question(top, u64::MAX, 0)), Ok(Response::Expired(vec![None])));
    let uids = vec![IdRange { first: 1, last: 9 }];
    let rule = Some(Rule { admin: true, uids, ..Rule::default() });
    let record = RegisteredClient { rule, ..RegisteredClient::default() };
    host.order_as(ADMIN, &Operation::SetClient { client: DEPUTY, record });
    assert_eq!(host.by(DEPUTY, question(top, 0, 0)), Err(Errno::EACCES));
}
