//! Scenes in which replicas report levels, and the level rises.

use bftfs_fs::{
    LEVEL, LockClass, LockKind, Operation, ROOT, RegisteredClient, Rule, level_approval,
};
use bftfs_proto::config::PIPELINE_BATCHES;
use bftfs_proto::types::ClientId;

use super::administration::{revoke, set_client};
use super::script::{
    SECOND, Script, create, lock, lock_all, mkdir, mkdir_delegated, redelegate, unlink,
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

/// Replica 1 never reports. Two administrators have to ask.
pub(super) fn raise(s: &mut Script) {
    let (one, two, replicas) = (s.open(1), s.open(7), s.open_replicas());
    let raise = || [Operation::RaiseLevel { level: 2 }];
    let approval = |level| {
        let rule = Some(Rule { admin: true, ..Rule::default() });
        level_approval(ClientId(7), RegisteredClient { rule, ..RegisteredClient::default() }, level)
    };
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
