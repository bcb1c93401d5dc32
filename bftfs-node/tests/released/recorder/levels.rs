//! Scenes in which replicas report levels, and the level rises.

use bftfs_fs::Errno::{EAGAIN, EOPNOTSUPP, EPERM, ERANGE};
use bftfs_fs::{
    Ino, LEVEL, LockClass, LockKind, Operation, ROOT, RUNS_MAX, RegisteredClient, RenameMode, Rule,
    level_approval,
};
use bftfs_proto::config::{CHECKPOINT_INTERVAL_SEQS, PIPELINE_BATCHES};
use bftfs_proto::types::ClientId;

use super::administration::{revoke, set_client};
use super::custody::hand_back;
use super::history::{at, report, snapshot, take};
use super::ranges::{LOSSES, lose, with_ranges};
use super::script::{
    Actor, SECOND, Script, create, list, lock, lock_all, mkdir, mkdir_delegated, redelegate,
    rename, resize, scatter, unlink,
};

/// Neither all replicas nor n - f of them, so the cluster stays at its level.
pub(super) fn reports(s: &mut Script) {
    let (admin, replicas, next) = (s.open(1), s.open_replicas(), LEVEL + 1);
    for (replica, level) in [(0, next), (2, next), (2, LEVEL), (1, LEVEL), (3, next), (3, next)] {
        s.all(replicas[replica], [Operation::ReportLevel { level }]);
    }
    s.all(admin, [Operation::ReportLevel { level: next }, Operation::ReportVoting]);
    s.all(admin, [LEVEL, next].map(|level| Operation::RaiseLevel { level }));
    s.all(replicas[0], [Operation::Null, Operation::Statfs, revoke(2)]);
}

/// What was made at level 1 is used after all replicas have reported level 2.
pub(super) fn rise(s: &mut Script) {
    let (admin, holder, other, replicas) = (s.open(1), s.open(2), s.open(3), s.open_replicas());
    s.all(admin, [set_client(9, Some(109), |_| ())]);
    let [held, home] = ["held", "home"].map(|name| s.file(holder, mkdir_delegated(ROOT, name)));
    let plain = s.file(other, mkdir(ROOT, "plain"));
    let [ino, gone] = ["file", "gone"].map(|name| s.file(other, create(plain, name, 0o666)));
    let subscribe = Operation::Subscribe { seen: 0 };
    let wait =
        |owner| Operation::SetLock { ino, lock: lock(LockKind::Write, owner, 0, 9), wait: true };
    s.all(holder, [s.log(0, &[], &[home]), subscribe.clone(), wait(11)]);
    s.all(other, [unlink(plain, "gone", false), wait(22)]);
    // Only level 1 lets a client use up its numbers.
    let opening = |client, number: u64| vec![format!("open {client} {number} {}", number % 1000)];
    s.batch(opening(9, u64::MAX));
    let new = [Operation::Budget, lock_all(ino, LockClass::Flock, LockKind::Read, 23)];
    for replica in replicas {
        s.all(other, new.clone());
        s.all(replica, [Operation::ReportLevel { level: 2 }]);
    }
    s.all(other, new);
    s.all(other, [redelegate(plain), redelegate(home), mkdir(plain, "below")]);
    let calls = [holder.encode(create(held, "later", 0o600))];
    s.all(holder, [s.log(0, &calls, &[]), Operation::ReleaseLocks { ino, owner: 11 }]);
    s.idle(20, SECOND);
    s.all(holder, [Operation::Getattr { ino: gone }, subscribe]);
    // The client of a delegation of level 1 is not known, so any new rule recalls it.
    s.all(admin, [set_client(8, None, |rule| rule.read_only = true)]);
    s.all(admin, [set_client(9, Some(119), |_| ())]);
    s.idle(PIPELINE_BATCHES, 1000);
    for number in [u64::MAX, 1 << 63, (1 << 63) + (1 << 16) + 1, (1 << 63) + (1 << 16)] {
        s.batch(opening(9, number));
    }
}

/// That of administrator 7.
fn approval(level: u32) -> Operation {
    let rule = Some(Rule { admin: true, ..Rule::default() });
    level_approval(ClientId(7), RegisteredClient { rule, ..RegisteredClient::default() }, level)
}

/// Replica 1 never reports. Two administrators have to ask.
pub(super) fn raise(s: &mut Script) {
    let (one, two, replicas) = (s.open(1), s.open(7), s.open_replicas());
    let raise = || [Operation::RaiseLevel { level: 2 }];
    s.all(one, [set_client(7, None, |rule| rule.admin = true)]);
    s.all(one, [Operation::SetApprovals { needed: 2 }]);
    for replica in [0, 2, 3] {
        s.all(replicas[replica], [Operation::ReportLevel { level: 2 }]);
        s.all(one, raise());
    }
    s.all(two, [approval(2)]);
    s.all(two, raise());
    s.all(one, raise());
    // From now on, nobody approves the name itself.
    s.all(two, [Operation::ListRequests, approval(3)]);
    s.all(one, [approval(3)]);
}

fn report_3(s: &mut Script, replicas: &[Actor]) {
    for replica in replicas {
        s.succeed(*replica, [Operation::ReportLevel { level: 3 }]);
    }
}

pub(super) fn rise_to_3(s: &mut Script) {
    around_3(s, |s, _, replicas| report_3(s, &replicas));
}

pub(super) fn raise_to_3(s: &mut Script) {
    around_3(s, |s, one, replicas| {
        let (two, raise) = (s.open(7), || [Operation::RaiseLevel { level: 3 }]);
        s.succeed(one, [set_client(7, None, |rule| rule.admin = true)]);
        s.succeed(one, [Operation::SetApprovals { needed: 2 }]);
        s.succeed(two, [approval(3)]);
        report_3(s, &replicas[..2]);
        s.refuse(one, EAGAIN, raise());
        report_3(s, &replicas[2..3]);
        s.refuse(two, EAGAIN, raise());
        s.succeed(one, raise());
        s.succeed(two, [Operation::ListRequests, Operation::AdminLog { after: 0 }]);
    });
}

/// Meets each rule of level 3 at level 2, and again after `rise`.
fn around_3(s: &mut Script, rise: fn(&mut Script, Actor, [Actor; 4])) {
    let (admin, holder, other, replicas) = (s.open(1), s.open(2), s.open(3), s.open_replicas());
    // Two homes are used up, of which one is not intact.
    let homes = ["intact", "broken"].map(|name| s.file(other, mkdir(ROOT, name)));
    let below = homes.map(|top| s.file(other, mkdir(top, "below")));
    let moved = s.file(other, mkdir(homes[1], "moved"));
    s.succeed(other, [rename((homes[1], "moved"), (ROOT, "moved"), RenameMode::Replace)]);
    for top in homes {
        lose(s, other, top, redelegate, LOSSES);
        s.succeed(other, [create(top, "homeless", 0o600)]);
    }
    s.refuse(other, EOPNOTSUPP, homes.map(redelegate));
    let shared = s.file(other, create(ROOT, "shared", 0o600));
    let top = s.file(holder, mkdir_delegated(ROOT, "held"));
    let ino = Ino(top.0 + 1);
    let calls = [create(top, "file", 0o600), resize(ino, 1 << 20)].map(|it| holder.encode(it));
    s.replay(holder, 0, &calls);
    let mapped = vec![holder.encode(scatter(ino, RUNS_MAX, 2)); 3];
    assert_eq!(s.replay(holder, 2, &mapped), 3, "each run is a step");
    // Only the rise gives these refusals new versions.
    let uncached = [Operation::ListHistory, Operation::AdminLog { after: 0 }];
    s.all(other, uncached.clone());
    let new = [
        (other, Operation::Snapshots { ino: ROOT, name: None }),
        (other, Operation::RetainedTop { ino: shared }),
        (admin, Operation::ListHistory),
        (admin, take("first", 60)),
        (replicas[0], report(false)),
        (holder, Operation::TakeCustody { ino }),
        (holder, hand_back(ino, &[])),
        (other, with_ranges(s.file(other, mkdir(ROOT, "roomy")))),
    ];
    for (who, operation) in new.clone() {
        s.refuse(who, EOPNOTSUPP, [operation]);
    }
    s.refuse(other, EOPNOTSUPP, at(1, [list(ROOT, false)]));
    s.idle(CHECKPOINT_INTERVAL_SEQS, 1000);
    s.restore();

    rise(s, admin, replicas);
    for (who, operation) in new {
        s.succeed(who, [operation]);
    }
    s.refuse(other, EPERM, uncached);
    assert_eq!(s.replay(holder, 3, &mapped), 6, "each block is a step");
    s.succeed(other, [moved, below[0], below[1]].map(|it| create(it, "late", 0o600)));
    s.refuse(other, ERANGE, homes.map(redelegate));
    s.succeed(other, homes.map(with_ranges));
    let number = snapshot(s, admin, "second");
    s.succeed(other, at(number, [list(top, true)]));
    s.idle(CHECKPOINT_INTERVAL_SEQS, 1000);
}

/// Level 2 is left out. Only the directory that was a home becomes one again.
pub(super) fn leap_to_3(s: &mut Script) {
    let (user, replicas) = (s.open(2), s.open_replicas());
    let plain = ["one", "two"].map(|name| s.file(user, mkdir(ROOT, name)));
    let mut holder = s.open(3);
    let top = s.file(holder, mkdir_delegated(ROOT, "home"));
    for _ in 0..LOSSES {
        s.close(holder);
        holder = s.open(3);
        s.all(holder, [Operation::Delegate { ino: top }]);
    }
    report_3(s, &replicas);
    s.refuse(user, EOPNOTSUPP, [with_ranges(top)]);
    s.succeed(user, [plain[0], plain[1], top].map(|it| create(it, "late", 0o600)));
    s.refuse(user, EOPNOTSUPP, plain.map(with_ranges));
    s.succeed(user, [with_ranges(top)]);
}
