//! Scenes with closings, and with the search for expired files.

use bftfs_fs::Errno::{E2BIG, EINVAL, ENOENT, EPERM, ESTALE};
use bftfs_fs::approvals::{Ending, WAITING_MAX};
use bftfs_fs::history::{GRACE_SECS_MAX, HistoryChange, HistoryQuestion, MARGIN_SECS, Searched};
use bftfs_fs::{Ino, Operation, ROOT, Response};

use super::history::age;
use super::requests::expect_requests;
use super::retention::{retain, retained};
use super::script::{Actor, Script, bytes, create, link, mkdir, write};
use super::terms::{attribute, hold, with_options, written};
use crate::player::ROUND;

pub(super) fn close(path: &str) -> Operation {
    Operation::ChangeHistory(HistoryChange::Close { path: bytes(path) })
}

pub(super) fn expired(directory: Ino, after: u64, older_than_secs: u64) -> Operation {
    Operation::AskHistory(HistoryQuestion::Expired { directory, after, older_than_secs })
}

pub(super) fn graces(s: &mut Script) {
    let (admin, maker) = (s.open(1), s.open(2));
    let top = with_options(s, admin, "cases", false, 600);
    let case = s.file(maker, mkdir(top, "17"));
    let below = written(s, maker, (case, "below"), 0o666);
    let [single, linked, beside] =
        ["single", "linked", "beside"].map(|name| written(s, maker, (top, name), 0o666));
    s.succeed(maker, [link(linked, case, "link")]);
    s.refuse(maker, EPERM, [close("cases")]);
    s.refuse(admin, EINVAL, [close(""), close("none")]);
    s.refuse(admin, ENOENT, [close("cases/18")]);
    let rewrites = [below, single, linked].map(|ino| write(ino, 0, 1));
    s.succeed(maker, rewrites.clone());
    let log = s.call(admin, Operation::AdminLog { after: 0 });
    s.succeed(admin, [close("cases/single"), close("cases/17"), attribute(below)]);
    s.refuse(maker, EPERM, rewrites);
    let later = written(s, maker, (case, "later"), 0o666);
    s.succeed(maker, [write(later, 0, 1), write(beside, 0, 1), write(below, 9, 1)]);
    s.succeed(admin, [close("cases")]);
    s.refuse(maker, EPERM, [write(later, 0, 1), write(beside, 0, 1)]);
    let same = s.call(admin, Operation::AdminLog { after: 0 });
    s.expect(same == log, &same);
}

/// So many requests have to wait, closings included, and these have ended.
#[track_caller]
fn expect_all_requests(s: &mut Script, who: Actor, waiting: usize, endings: &[Ending]) {
    let found = s.read(who, &who.encode(Operation::AskHistory(HistoryQuestion::RequestsUpTo(5))));
    let Some(Ok(Response::AllRequests { requests, ended, .. })) = found else {
        panic!("{found:?}")
    };
    let found = (requests.len(), ended.iter().map(|it| it.ending).collect::<Vec<_>>());
    s.expect(found == (waiting, endings.to_vec()), &found);
}

pub(super) fn requests(s: &mut Script) {
    let (one, two) = (s.open(1), s.open(2));
    let top = retained(s, one, "a");
    s.repeat(WAITING_MAX, &[(one, create(top, ROUND, 0o600))]);
    s.succeed(one, [Operation::SetApprovals { needed: 2 }, hold("a"), close("a")]);
    // The question of level 4 leaves closings out.
    expect_requests(s, one, 1, None);
    expect_all_requests(s, one, 2, &[]);
    s.succeed(two, [close("a"), hold("a")]);
    expect_all_requests(s, one, 0, &[]);

    s.repeat(WAITING_MAX, &[(one, close(&format!("a/{ROUND}")))]);
    s.refuse(one, E2BIG, [close("a")]);
    s.succeed(one, [retain("b", 1, None)]);
    expect_all_requests(s, one, WAITING_MAX, &[Ending::Displaced]);
    // Among those that have ended, a closing gives way too.
    s.succeed(one, [retain("b", 2, None)]);
    s.repeat(WAITING_MAX - 1, &[1, 2].map(|secs| (one, retain(ROUND, secs, None))));
    expect_all_requests(s, one, WAITING_MAX, &[Ending::Replaced; WAITING_MAX]);
}

fn search(s: &mut Script, admin: Actor, question: &Operation) -> Vec<Option<Searched>> {
    match s.order(admin, &admin.encode(question.clone())) {
        Ok(Response::Expired(found)) => found,
        other => panic!("no search: {other:?}"),
    }
}

#[track_caller]
fn expect_expired(s: &mut Script, admin: Actor, question: &Operation, names: &[&str]) {
    let found = search(s, admin, question);
    let expired = found.iter().flatten().filter(|it| it.is_expired).map(|it| &it.name[..]);
    s.expect(expired.eq(names.iter().map(|it| it.as_bytes())), &found);
}

pub(super) fn expiry(s: &mut Script) {
    let (admin, maker, [replica, ..]) = (s.open(1), s.open(2), s.open_replicas());
    let top = retained(s, admin, "a");
    for name in ["old", "held"] {
        let below = s.file(maker, mkdir(top, name));
        written(s, maker, (below, "below"), 0o666);
    }
    let grown = written(s, maker, (top, "grown"), 0o666);
    with_options(s, admin, "a", false, GRACE_SECS_MAX);
    written(s, maker, (top, "draft"), 0o666);
    let all = expired(top, 0, 0);
    s.succeed(admin, [hold("a/held"), all.clone()]);
    s.refuse(maker, EPERM, [all.clone()]);
    s.refuse(admin, ESTALE, [expired(ROOT, 0, 0)]);
    expect_expired(s, admin, &all, &[]);
    age(s, replica, MARGIN_SECS + 61);
    s.succeed(maker, [write(grown, 9, 1)]);
    expect_expired(s, admin, &all, &["old", "below"]);
    expect_expired(s, admin, &expired(top, 0, 600), &[]);
    s.succeed(admin, [close("a/draft")]);
    let first = search(s, admin, &all).remove(0).unwrap();
    expect_expired(s, admin, &expired(top, first.cookie, 0), &["draft"]);

    // One answer has no room for these.
    let many = retained(s, admin, "many");
    s.repeat(1800, &[(maker, create(many, ROUND, 0o600))]);
    let count = search(s, admin, &expired(many, 0, 0)).iter().flatten().count();
    s.expect((1..1800).contains(&count), &count);
}
