//! A closing ends graces, and uses up nothing that an emergency needs.

use bftfs_fs::approvals::{Ending, WAITING_MAX, request_nanos};
use bftfs_fs::history::{HOLDS_MAX, HistoryQuestion, MARGIN_SECS, holds_taken};
use bftfs_fs::{Errno, LEVEL, Operation, Outcome, Response};

use super::rig::*;
use crate::harness::*;

const WAITS: Outcome = Ok(Response::Requested { asked: 1, needed: 2 });

/// The changes that wait, and those that have ended.
fn requests(host: &mut Host, ask: HistoryQuestion) -> (Vec<Operation>, Vec<(Operation, Ending)>) {
    let answer = host.by(ADMIN, Operation::AskHistory(ask));
    let Ok(Response::AllRequests { requests, ended, .. }) = answer else { panic!("{answer:?}") };
    let ended = ended.into_iter().map(|it| (it.request.change, it.ending));
    (requests.into_iter().map(|it| it.change).collect(), ended.collect())
}

#[test]
fn it_ends_present_graces_and_files_still_expire() {
    let mut host = host();
    let top = host.retain_with(false, HOUR);
    let case = host.ino(mkdir(top, "case", 0o777));
    let [inner, outer] = [case, top].map(|parent| host.ino(create(parent, "f", 0o644)));
    assert_eq!(host.by(GUEST, close("a/case")), Err(Errno::EPERM));
    host.order_as(ADMIN, &close("a/case"));
    host.refuses([unlink(case, "f")]);
    let late = host.ino(create(case, "late", 0o644));
    let graces =
        |host: &mut Host| [case, inner, outer, late].map(|it| host.says(it).contains("grace"));
    assert_eq!(graces(&mut host), [false, false, true, true]);
    host.order_as(ADMIN, &close("a/case"));
    host.order_as(ADMIN, &close("a/f"));
    assert_eq!(graces(&mut host), [false; 4]);
    host.wait(DAY + MARGIN_SECS);
    host.must(unlink(case, "f"));
}

#[test]
fn it_needs_level_5_and_the_index() {
    for (level, answer) in [(4, Errno::EOPNOTSUPP), (5, Errno::EBUSY)] {
        let mut host = Host { checked: false, ..host_at(level) };
        let top = host.retain("a");
        (0..2100).for_each(|at| host.must(create(top, &at.to_string(), 0o644)));
        assert_eq!(host.by(ADMIN, close("a")), Err(answer));
    }
}

#[test]
fn it_touches_neither_the_holds_nor_the_log() {
    let mut host = unchecked();
    let top = host.retain_with(false, HOUR);
    let last = host.ino(create(top, "last", 0o644));
    for at in 0..HOLDS_MAX {
        host.must(create(top, &at.to_string(), 0o644));
        host.order_as(ADMIN, &hold(&format!("a/{at}")));
    }
    let log = host.by(ADMIN, Operation::AdminLog { after: 0 });
    [close("a/0"), close("a/last")].iter().for_each(|it| host.order_as(ADMIN, it));
    assert_eq!(host.by(ADMIN, Operation::AdminLog { after: 0 }), log);
    assert_eq!(holds_taken(&host.tree), HOLDS_MAX);
    assert!(!host.says(last).contains("grace"));
}

#[test]
fn it_needs_the_approvals_and_is_no_rival_of_a_hold() {
    let mut host = host();
    let top = host.retain_with(false, HOUR);
    let file = host.ino(create(top, "f", 0o644));
    host.order_as(ADMIN, &Operation::SetApprovals { needed: 2 });
    assert_eq!([hold("a/f"), close("a/f")].map(|it| host.by(ADMIN, it)), [WAITS, WAITS]);
    assert!(host.says(file).contains("grace"));
    // Release 0.4.0 cannot decode a closing.
    assert_eq!(requests(&mut host, HistoryQuestion::Requests).0, [hold("a/f")]);
    assert_eq!(requests(&mut host, HistoryQuestion::RequestsUpTo(LEVEL)).0.len(), 2);
    assert_eq!(host.by(DEPUTY, close("a/f")), DONE);
    assert!(!host.says(file).contains("grace"));
    assert_eq!(host.by(DEPUTY, hold("a/f")), DONE);
}

#[test]
fn closings_crowd_out_no_other_request_waiting_or_ended() {
    let mut host = unchecked();
    let top = host.retain("a");
    (0..=WAITING_MAX).for_each(|at| host.must(create(top, &at.to_string(), 0o644)));
    host.order_as(ADMIN, &Operation::SetApprovals { needed: 2 });
    let fill = |host: &mut Host| {
        (0..WAITING_MAX)
            .for_each(|at| assert_eq!(host.by(ADMIN, close(&format!("a/{at}"))), WAITS));
        assert_eq!(host.by(ADMIN, close(&format!("a/{WAITING_MAX}"))), Err(Errno::E2BIG));
    };
    fill(&mut host);
    assert_eq!(host.by(ADMIN, hold("a")), WAITS);
    let (waiting, ended) = requests(&mut host, HistoryQuestion::RequestsUpTo(LEVEL));
    assert_eq!((waiting.len(), ended), (WAITING_MAX, vec![(close("a/0"), Ending::Displaced)]));
    host.time += request_nanos(LEVEL);
    fill(&mut host);
    host.time += request_nanos(LEVEL);
    assert_eq!(host.by(DEPUTY, close("a")), WAITS);
    let ended = requests(&mut host, HistoryQuestion::RequestsUpTo(LEVEL)).1;
    assert_eq!(ended.len(), WAITING_MAX);
    let known = requests(&mut host, HistoryQuestion::Requests);
    assert_eq!(known, (vec![], vec![(hold("a"), Ending::Expired)]));
}
