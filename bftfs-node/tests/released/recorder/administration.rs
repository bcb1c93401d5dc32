//! Scenes of administrators and replicas: rules, approvals and members.

use bftfs_fs::history::HistoryQuestion;
use bftfs_fs::{
    AdminRequest, DiskSpace, IdRange, Ino, LockKind, Operation, ROOT, RegisteredClient, Rule, Time,
};
use bftfs_proto::types::{ClientId, ReplicaId};
use bytes::Bytes;

use super::script::{
    Actor, SECOND, Script, create, list, lock, lookup, mkdir, mkdir_delegated, read, unlink, write,
};
use crate::player::signer;

pub(super) const CONFINED: u32 = 4;
pub(super) const READER: u32 = 5;
pub(super) const MAPPED: u32 = 6;

pub(super) fn set_client(
    client: u32,
    key: Option<u8>,
    change: impl FnOnce(&mut Rule),
) -> Operation {
    let mut rule = Rule::default();
    change(&mut rule);
    let (name, key) = (format!("client-{client}"), key.map(|key| signer(key).public()));
    let record = RegisteredClient { name, key, rule: Some(rule) };
    Operation::SetClient { client: ClientId(client), record }
}

pub(super) fn revoke(client: u32) -> Operation {
    Operation::RevokeClient { client: ClientId(client) }
}

pub(super) fn rules(s: &mut Script) {
    let [admin, free, confined, reader, mapped, revoked] =
        [1, 2, CONFINED, READER, MAPPED, 8].map(|client| s.open(client));
    let top = s.file(free, mkdir_delegated(ROOT, "confined"));
    let confine = |top| set_client(CONFINED, Some(104), |rule| rule.subtree = Some(top));
    s.all(admin, [confine(top)]);
    s.all(free, [s.log(0, &[], &[top])]);
    let [inside, outside] = [(top, "inside"), (ROOT, "outside")]
        .map(|(at, name)| s.file(free, create(at, name, 0o666)));
    let range = |first, last| vec![IdRange { first, last }];
    let changes = [
        confine(inside),
        confine(top),
        set_client(READER, None, |rule| rule.read_only = true),
        set_client(MAPPED, Some(106), |rule| {
            (rule.uids, rule.gids) = (range(999, 1000), range(1500, 2000));
            rule.squash = Some((65_534, 65_533));
        }),
        set_client(7, Some(106), |_| ()),
        set_client(7, None, |rule| rule.uids = range(2, 1)),
        set_client(7, None, |rule| (rule.admin, rule.subtree) = (true, Some(top))),
        set_client(u32::MAX, None, |_| ()),
        revoke(8),
        revoke(1),
        Operation::ListClients { after: None },
        Operation::ListClients { after: Some(ClientId(5)) },
    ];
    s.all(admin, changes);
    s.all(free, [revoke(3), Operation::ListClients { after: None }]);
    s.attempt(revoked, Operation::Statfs);
    s.all(confined, [Operation::Getattr { ino: ROOT }, list(ROOT, true), write(inside, 0, 9)]);
    s.all(confined, [read(outside, 0, 1), lookup(ROOT, "outside"), mkdir(ROOT, "below")]);
    s.all(confined, [Operation::Subscribe { seen: 0 }]);
    let gone = s.file(free, create(top, "gone", 0o666));
    s.all(free, [unlink(top, "gone", false), unlink(ROOT, "outside", false)]);
    s.all(
        confined,
        [Operation::Subscribe { seen: 0 }, Operation::Hold { inos: vec![gone, outside] }],
    );
    let take = |kind| Operation::SetLock { ino: inside, lock: lock(kind, 5, 0, 9), wait: false };
    s.all(reader, [read(inside, 0, 4), write(inside, 0, 1), take(LockKind::Write)]);
    s.all(reader, [take(LockKind::Read), Operation::Access { ino: inside, mask: 2 }]);
    for uid in [0, 1000, 1001] {
        s.all(mapped.user(uid), [mkdir_delegated(ROOT, &format!("of-{uid}"))]);
    }
}

/// Later releases know some of these operations, and have to refuse them alike.
pub(super) fn unknown(s: &mut Script) {
    let (admin, user, reader, revoked) = (s.open(1), s.open(2), s.open(READER), s.open(8));
    let replica = s.open(ReplicaId(0).as_client().0);
    let known = u8::try_from(super::enums()["Operation"].len()).unwrap();
    let whole = user.encode(Operation::Getattr { ino: Ino(300) });
    let mut calls = vec![Bytes::new(), whole.slice(..whole.len() - 1)];
    calls.extend([[&whole[..], &[0]].concat().into(), vec![0xff; 20].into()]);
    for index in [known, known + 1, known + 2, 127] {
        for arguments in [&[][..], &[2], &[1, 1], &[2, 0, 0]] {
            calls.push([&[0, 0, 0, index], arguments].concat().into());
        }
    }
    for who in [admin, user, reader, revoked, replica] {
        let requests = calls.iter().map(|call| s.request(who, call)).collect();
        s.batch(requests);
    }
    for call in &calls {
        s.read(admin, call);
    }
    let top = s.file(user, mkdir_delegated(ROOT, "unknown"));
    s.all(user, [s.log(0, &calls, &[top])]);
}

pub(super) fn approvals(s: &mut Script) {
    let (one, two) = (s.open(1), s.open(7));
    let needed = |needed| Operation::SetApprovals { needed };
    let admin = |client| set_client(client, None, |rule| rule.admin = true);
    s.all(one, [needed(2), needed(0), admin(7), needed(2), needed(2), Operation::Withdraw]);
    s.all(one, [admin(9), admin(9), Operation::ListRequests, Operation::Withdraw, admin(9)]);
    s.all(two, [needed(1), Operation::ListRequests, admin(9), revoke(9)]);
    // The request counts for a week.
    s.idle(1, (7 * 86_400 + 1) * SECOND);
    s.all(one, [Operation::ListRequests, revoke(9)]);
    s.all(two, [revoke(9), revoke(1), Operation::ListRequests]);
}

/// Replica 3 gets another key, a fifth one comes, and goes. Two administrators have to ask.
pub(super) fn members(s: &mut Script) {
    let (one, two) = (s.open(1), s.open(7));
    let change = |id, former: Option<u8>, key: Option<u8>, address: &str| Operation::SetReplica {
        replica: ReplicaId(id),
        key: key.map(|key| signer(key).public()),
        address: address.parse().unwrap(),
        former: former.map(|key| signer(key).public()),
    };
    let refused = [
        change(5, None, Some(5), "127.0.0.1:7005"),
        change(3, Some(3), Some(13), "127.0.0.1:0"),
        change(3, Some(3), None, "127.0.0.1:7003"),
        change(3, Some(3), Some(104), "127.0.0.1:7003"),
        change(3, Some(9), Some(13), "127.0.0.1:7003"),
        change(3, Some(3), Some(2), "127.0.0.1:7003"),
        Operation::ListReplicas,
    ];
    s.all(one, refused);
    let changes = [
        (3, change(3, Some(3), Some(13), "127.0.0.1:7013")),
        (4, change(4, None, Some(4), "[::1]:7004")),
        (0, change(4, Some(4), None, "[::1]:7004")),
    ];
    let low = Operation::ReportDisk { space: DiskSpace::Low };
    for (voter, operation) in changes {
        // The reports of a machine that leaves are forgotten, and its session ends with its key.
        let former = s.open(ReplicaId(voter).as_client().0);
        s.all(former, [low.clone()]);
        s.all(one, [operation.clone()]);
        s.all(two, [operation.clone(), operation]);
        s.all(former, [low.clone(), Operation::ReportVoting]);
        s.all(two, [Operation::ListReplicas]);
        let others =
            [change(2, Some(2), Some(3), "127.0.0.1:7002"), change(3, Some(3), Some(9), "[::1]:9")];
        s.all(one, others.clone());
        // The epoch ends.
        s.idle(400, 1000);
        s.all(one, others);
        s.close(former);
        let replica = s.open(ReplicaId(voter).as_client().0);
        s.all(replica, [Operation::ReportVoting]);
        s.all(one, [Operation::ListReplicas]);
    }
}

/// Two administrators have to ask, as the scene of approvals left it.
pub(super) fn guard(s: &mut Script) {
    let (one, two, user) = (s.open(1), s.open(7), s.open(2));
    let log = |after| Operation::AdminLog { after };
    s.all(user, [Operation::Guard, log(0)]);
    s.all(one, [Operation::Guard, log(0)]);
    s.all(two, [Operation::ListRequests, Operation::Guard, Operation::Guard]);
    let admit = set_client(20, Some(120), |_| ());
    let capacity =
        Operation::SetCapacity { bytes: Some(1 << 38), inodes: None, memory_bytes: None };
    for change in [admit.clone(), capacity] {
        s.all(one, [change.clone()]);
        s.all(two, [change]);
    }
    // One alone can only take access away.
    s.all(one, [set_client(20, Some(120), |rule| rule.read_only = true), revoke(20), revoke(21)]);
    s.all(two, [admit, log(0), log(4)]);
}

/// Its founders are the clients 1 to 4.
pub(super) fn joint(s: &mut Script) {
    let [one, two, three] = [1, 2, 3].map(|client| s.open(client));
    let admit = set_client(5, Some(105), |_| ());
    s.all(one, [Operation::ListClients { after: None }, mkdir(ROOT, "no"), admit.clone()]);
    s.all(two, [Operation::ListRequests, admit]);
    let user = s.open(5);
    s.all(user, [mkdir(ROOT, "yes")]);
    // A new administrator ends all requests.
    s.all(three, [revoke(4)]);
    let appoint = set_client(6, Some(106), |rule| rule.admin = true);
    s.all(one, [appoint.clone()]);
    s.all(two, [appoint, Operation::ListRequests, Operation::AdminLog { after: 0 }]);
    several_requests(s, [one, two, three]);
}

/// Requests are withdrawn, replaced and outdated, and expire.
fn several_requests(s: &mut Script, [one, two, three]: [Actor; 3]) {
    let admit = |client, key| set_client(client, Some(key), |_| ());
    let all = || Operation::AskHistory(HistoryQuestion::Requests);
    let first =
        AdminRequest { administrator: ClientId(1), change: admit(10, 110), until: Time::default() };
    let withdraw = || Operation::WithdrawRequest { change: first.digest() };
    s.succeed(one, [admit(10, 110), admit(11, 111), admit(12, 112), admit(13, 113)]);
    s.all(one, [Operation::Withdraw, withdraw(), withdraw(), admit(11, 121)]);
    s.succeed(two, [admit(12, 122), Operation::ListRequests]);
    s.succeed(three, [admit(12, 122), all()]);
    s.idle(1, (7 * 86_400 + 1) * SECOND);
    // The last is one too many.
    s.all(one, (100..165).map(revoke));
    s.succeed(
        two,
        [
            all(),
            Operation::AskHistory(HistoryQuestion::Paths {
                directories: vec![ROOT, Ino(2), Ino(99)],
            }),
        ],
    );
}
