//! Scenes that meet rules of level 4 at level 3, and again after the rise.

use bftfs_fs::Errno::{EFBIG, EOPNOTSUPP, EPERM, ERANGE};
use bftfs_fs::history::{HistoryQuestion, SCHEDULED_MAX};
use bftfs_fs::{Ino, Logged, Operation, ROOT, Response};
use bftfs_proto::Digest;
use bftfs_proto::types::Wall;

use super::administration::revoke;
use super::authors::{append, expect_runs};
use super::history::{schedule, snapshot, take};
use super::ranges::{lose, with_ranges};
use super::requests::expect_requests;
use super::reservations::reserve;
use super::retention::{chmod, retain, retained};
use super::script::{Actor, Script, create, link, mkdir, redelegate, unlink, write};
use super::terms::{attribute, erase, hold, open, options, release, tmpfile, written};
use crate::player::ROUND;

/// In few steps, because each digests the whole state.
pub(super) fn report_4(s: &mut Script) {
    let report = Operation::ReportLevel { level: 4 };
    let requests = s.open_replicas().map(|it| s.request(it, &it.encode(report.clone())));
    s.batch(requests.into());
}

/// A file from `O_TMPFILE` that loses its write bits, and then gets a name.
fn published(s: &mut Script, who: Actor, top: Ino, name: &str) -> Ino {
    let ino = s.file(who, tmpfile(top));
    s.succeed(who, [append(ino), chmod(ino, 0o444), chmod(ino, 0o644), chmod(ino, 0o400)]);
    s.succeed(who, [link(ino, top, name)]);
    ino
}

pub(super) fn rise(s: &mut Script) {
    let (one, two, user) = (s.open(1), s.open(2), s.open(3));
    let top = retained(s, one, "a");
    let frozen = written(s, user, (top, "frozen"), 0o666);
    let early = published(s, user, top, "early");
    s.succeed(user, [append(early), chmod(frozen, 0o444)]);
    let logged = |number: u32| {
        let bytes = Some(u64::from(number) << 30);
        let capacity = Operation::SetCapacity { bytes, inodes: None, memory_bytes: None };
        [take(&number.to_string(), 60), revoke(number), capacity, Operation::AdminLog { after: 0 }]
    };
    s.succeed(one, logged(8));
    s.succeed(one, [Operation::SetApprovals { needed: 2 }]);
    s.succeed(one, ["dropped", "waits"].map(|name| retain(name, 1, None)));
    let many = schedule("many", 3600, SCHEDULED_MAX * 3600);
    s.refuse(one, ERANGE, [many.clone()]);
    let new = [
        attribute(frozen),
        options("a", true, 1),
        reserve("a", None, [9; 3]),
        hold("a/early"),
        release("a/early"),
        erase("a/early", early),
        Operation::Gather,
        Operation::Gathered { round: 0 },
        Operation::AskHistory(HistoryQuestion::Retention),
    ];
    s.refuse(one, EOPNOTSUPP, new.clone());
    s.refuse(one, EOPNOTSUPP, [Operation::WithdrawRequest { change: Digest::ZERO }]);
    s.refuse(user, EOPNOTSUPP, [Operation::FullBlocks { top, of: early, first: 0, end: 1 }]);
    s.restore();
    let cacher = s.open(4);
    s.lease(cacher);
    s.succeed(cacher, [open(frozen, 2)]);

    let recalls = s.says("recall all", report_4);
    s.expect(recalls, &"no recall");
    let late = published(s, user, top, "late");
    s.refuse(user, EPERM, [open(frozen, 2), append(late)]);
    expect_runs(s, one, early, 0);
    s.succeed(user, [append(early)]);
    expect_runs(s, one, early, 1);
    expect_requests(s, one, 1, None);
    s.succeed(one, [many.clone()]);
    expect_requests(s, one, 2, None);
    s.succeed(two, [retain("waits", 1, None), many]);
    for operation in new {
        s.succeed(one, [operation.clone()]);
        s.succeed(two, [operation]);
    }
    s.succeed(one, logged(9));
}

/// A holder claims the time 0 for all its changes.
pub(super) fn times(s: &mut Script) {
    let (admin, holder) = (s.open(1), s.open(2));
    let top = s.file(holder, mkdir(ROOT, "home"));
    let ino = s.file(holder, create(top, "file", 0o666));
    s.succeed(holder, [redelegate(top)]);
    let times = [0, 1, 2, 3].map(|first: u64| {
        if first == 2 {
            report_4(s);
        }
        let data = holder.encode(write(ino, first, 1));
        let entries = vec![Logged { time: Wall(0), bytes: data.len().try_into().unwrap() }];
        s.succeed(holder, [Operation::Log { first, entries, returned: Vec::new(), data }]);
        let number = snapshot(s, admin, &first.to_string());
        match s.call(admin, Operation::Getattr { ino }.at(number).unwrap()) {
            Ok(Response::Attributes(found)) => found.ctime,
            other => panic!("no file: {other:?}"),
        }
    });
    s.expect(times[0] == times[1] && times[1] < times[2] && times[2] < times[3], &times);
}

/// Beyond the files that are counted, spans of two numbers each hold only one file.
pub(super) fn large_grant(s: &mut Script) {
    const COUNTED: usize = 32 << 10;
    const SCATTERED: usize = 1025;
    let user = s.open(2);
    let top = s.file(user, mkdir(ROOT, "large"));
    lose(s, user, top, with_ranges, 1);
    s.repeat(COUNTED - 1, &[(user, create(top, ROUND, 0o600))]);
    let round = [
        create(top, &format!("{ROUND}+"), 0o600),
        create(top, "gap", 0o600),
        unlink(top, "gap", false),
    ];
    s.repeat(SCATTERED, &round.map(|it| (user, it)));
    let grant = |more| Operation::RedelegateRanges { ino: top, files_max: (COUNTED + more) as u64 };
    s.together(user, [grant(SCATTERED), s.log(0, &[], &[top])].into_iter());
    report_4(s);
    s.refuse(user, EFBIG, [grant(2 * SCATTERED - 2)]);
    s.succeed(user, [grant(2 * SCATTERED - 1)]);
}
