//! Scenes with several requests of one administrator, and with the log.

use bftfs_fs::Errno::{E2BIG, EAGAIN};
use bftfs_fs::approvals::{Ending, WAITING_MAX};
use bftfs_fs::history::{FOR_EVER, HistoryQuestion, MANUAL_MAX, MARGIN_SECS};
use bftfs_fs::{Operation, RegisteredClient, Response};
use bftfs_proto::Digest;
use bftfs_proto::types::ClientId;

use super::administration::{revoke, set_client};
use super::history::{age, remove, schedule, snapshot, take};
use super::reservations::reserve;
use super::retention::{retain, retained};
use super::script::{Actor, SECOND, Script, mkdir};
use super::terms::{erase, hold, options};
use crate::player::ROUND;

/// So many requests have to wait, and the last to end has this reason.
#[track_caller]
pub(super) fn expect_requests(s: &mut Script, who: Actor, waiting: usize, last: Option<Ending>) {
    let found = s.read(who, &who.encode(Operation::AskHistory(HistoryQuestion::Requests)));
    let Some(Ok(Response::AllRequests { requests, ended, .. })) = found else {
        panic!("{found:?}")
    };
    let found = (requests.len(), ended.last().map(|it| it.ending));
    s.expect(found == (waiting, last), &found);
}

pub(super) fn rivals(s: &mut Script) {
    let [one, two, three] = [1, 2, 3].map(|client| s.open(client));
    let top = retained(s, one, "a");
    let ino = s.file(one, mkdir(top, "case"));
    let numbers = ["first", "second"].map(|name| snapshot(s, one, name));
    s.succeed(one, [Operation::Guard, Operation::SetApprovals { needed: 2 }]);
    let capacity = |bytes, inodes| Operation::SetCapacity { bytes, inodes, memory_bytes: None };
    let pairs = [
        [take("long", FOR_EVER), take("long", 1 << 30)],
        [remove(&numbers), remove(&numbers[1..])],
        [schedule("hourly", 3600, 1), schedule("hourly", 3600, 2)],
        [retain("a", 1, None), options("a", true, 1)],
        [hold("a/case"), erase("a/case", ino)],
        [1, 2].map(|it| reserve("a", None, [it; 3])),
        [1, 2].map(|it| reserve("a", Some(5), [it; 3])),
        [30, 31].map(|it| capacity(Some(1 << it), None)),
        [30, 31].map(|it| capacity(None, Some(1 << it))),
        [20, 21].map(|client| set_client(client, Some(120), |_| ())),
    ];
    s.succeed(one, pairs.concat());
    expect_requests(s, one, pairs.len(), Some(Ending::Replaced));
    let record = RegisteredClient { name: "other".into(), ..RegisteredClient::default() };
    s.refuse(one, EAGAIN, [Operation::SetClient { client: ClientId(21), record }]);
    s.succeed(one, [Operation::ListRequests]);
    for who in [two, three] {
        s.succeed(who, pairs.clone().map(|[first, _]| first));
    }
    expect_requests(s, one, 0, Some(Ending::Outdated));
    // A change that needs no approvals also outdates its rivals.
    s.succeed(one, [set_client(20, Some(121), |_| ())]);
    s.succeed(two, [revoke(20), Operation::AdminLog { after: 0 }]);
    expect_requests(s, one, 0, Some(Ending::Outdated));
}

pub(super) fn endings(s: &mut Script) {
    let (one, two) = (s.open(1), s.open(2));
    let (needed, ask) = (|needed| Operation::SetApprovals { needed }, |name| retain(name, 1, None));
    s.succeed(one, [needed(2), ask("expires")]);
    s.idle(1, 7 * 86_400 * SECOND);
    s.succeed(one, [ask("ends"), needed(3)]);
    expect_requests(s, one, 2, Some(Ending::Expired));
    s.succeed(two, [needed(3), ask("restored")]);
    expect_requests(s, one, 1, Some(Ending::Administrators));
    s.adopt(Digest::of(b"backup"), &[]);
    let one = s.open(1);
    expect_requests(s, one, 0, Some(Ending::Restored));
    s.succeed(one, [Operation::AdminLog { after: 0 }]);
    s.repeat(WAITING_MAX, &[(one, ask(ROUND))]);
    s.refuse(one, E2BIG, [ask("more")]);
    // More have ended than are kept.
    s.repeat(WAITING_MAX, &[(one, retain(ROUND, 2, None))]);
}

/// The log keeps 400 of those that one administrator took alone.
pub(super) fn snapshots(s: &mut Script) {
    let (admin, [replica, ..]) = (s.open(1), s.open_replicas());
    s.succeed(admin, [revoke(9)]);
    for _ in 0..=400 / MANUAL_MAX {
        s.repeat(MANUAL_MAX, &[(admin, take(ROUND, 1))]);
        age(s, replica, MARGIN_SECS + 2);
    }
    let log = s.read(admin, &admin.encode(Operation::AdminLog { after: 0 }));
    let Some(Ok(Response::AdminLog { entries, .. })) = log else { panic!("{log:?}") };
    s.expect(entries.len() == 401, &entries.len());
}
