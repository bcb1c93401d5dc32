//! Scenes with snapshots and schedules.

use bftfs_fs::Errno::{EACCES, EEXIST, EINVAL, ENOENT, EPERM, ERANGE, EROFS, ESTALE};
use bftfs_fs::history::{
    EVERY_SECS_MAX, EVERY_SECS_MIN, FOR_EVER, History, HistoryChange, MANUAL_MAX, MARGIN_SECS,
    PLACES_MAX, REMOVED_MAX, RETAINED_MAX, SCHEDULE_NAME_BYTES_MAX, SNAPSHOT_NAME_BYTES_MAX,
    UNAPPROVED_SECS_MAX,
};
use bftfs_fs::{IdRange, Ino, Operation, ROOT, RenameMode, Response, Sought, Touch, XattrMode};
use bftfs_proto::codec;

use super::administration::{CONFINED, MAPPED, READER, set_client};
use super::retention::retain;
use super::script::{
    Actor, BLOCK, SECOND, Script, bytes, create, link, list, lookup, mkdir, read, rename, resize,
    rmdir, scatter, set, setxattr, unlink, write,
};

const DAY_SECS: u64 = 24 * 3600;

pub(super) fn take(name: &str, keep_secs: u64) -> Operation {
    Operation::ChangeHistory(HistoryChange::Take { name: name.into(), keep_secs })
}

pub(super) fn remove(numbers: &[u64]) -> Operation {
    Operation::ChangeHistory(HistoryChange::Remove { numbers: numbers.to_vec() })
}

pub(super) fn schedule(name: &str, every_secs: u64, keep_secs: u64) -> Operation {
    Operation::ChangeHistory(HistoryChange::Schedule { name: name.into(), every_secs, keep_secs })
}

fn unschedule(name: &str) -> Operation {
    Operation::ChangeHistory(HistoryChange::Unschedule { name: name.into() })
}

pub(super) fn report(is_disk_short: bool) -> Operation {
    Operation::ReportHistory { is_disk_short }
}

fn enter(ino: Ino, name: &str) -> Operation {
    Operation::Snapshots { ino, name: Some(bytes(name)) }
}

/// The same reads in a snapshot.
pub(super) fn at<const N: usize>(number: u64, reads: [Operation; N]) -> [Operation; N] {
    reads.map(|read| read.at(number).unwrap())
}

/// Takes a snapshot, and returns its number.
pub(super) fn snapshot(s: &mut Script, admin: Actor, name: &str) -> u64 {
    s.succeed(admin, [take(name, DAY_SECS)]);
    match s.read(admin, &admin.encode(enter(ROOT, name))) {
        Some(Ok(Response::Snapshots(found))) => found[0].0,
        other => panic!("no snapshot {name}: {other:?}"),
    }
}

fn history(s: &mut Script, admin: Actor) -> History {
    match s.call(admin, Operation::ListHistory) {
        Ok(Response::History(history)) => history,
        other => panic!("no history: {other:?}"),
    }
}

/// Lets time pass so that all of it counts for periods.
pub(super) fn age(s: &mut Script, replica: Actor, secs: u64) {
    for passed in (0..secs).step_by(600) {
        s.idle(1, (secs - passed).min(600) * SECOND);
        s.succeed(replica, [report(false)]);
    }
}

pub(super) fn reads(s: &mut Script) {
    let (admin, root) = (s.open(1), s.open(2));
    s.succeed(root, [Operation::Snapshots { ino: ROOT, name: None }]);
    let top = s.file(root, mkdir(ROOT, "work"));
    let ino = s.file(root, create(top, "file", 0o666));
    let symlink = Operation::Symlink { parent: top, name: bytes("link"), target: bytes("file") };
    let symlink = s.file(root, symlink);
    let names = ["user.a", "security.capability"];
    s.succeed(root, [write(ino, 0, 700), write(ino, 70_000, 9)]);
    s.succeed(root, names.map(|name| setxattr(ino, name, b"old", XattrMode::Set)));
    s.succeed(root, [set(ino, |set| set.mode = Some(0o6777))]);
    let number = snapshot(s, admin, "reads");
    let reads = [
        lookup(top, "file"),
        list(top, true),
        read(ino, 0, 20),
        Operation::Getattr { ino },
        Operation::Access { ino, mask: 5 },
        Operation::Open { ino, mask: 4, truncate: false },
        Operation::Readlink { ino: symlink, touch: Touch::Never },
        Operation::Listxattr { ino },
        Operation::Getxattr { ino, name: bytes(names[0]) },
        Operation::Seek { ino, offset: 40_000, sought: Sought::Data },
        Operation::Seek { ino, offset: 0, sought: Sought::Hole },
    ];
    s.succeed(root, at(number, reads.clone()));
    s.all(root, at(number, [Operation::Getxattr { ino, name: bytes(names[1]) }]));
    s.succeed(root, [read(ino, 0, 1), write(ino, 5, 200_000), resize(ino, 50_000)]);
    s.succeed(root, ["user.a", "user.b"].map(|name| setxattr(ino, name, b"new", XattrMode::Set)));
    s.succeed(root, ["file", "link"].map(|name| unlink(top, name, false)));
    let new = s.file(root, mkdir(top, "new"));
    s.succeed(root, at(number, reads));
    s.refuse(root, ENOENT, at(number, [lookup(top, "new")]));
    s.refuse(root, ENOENT, [enter(new, "reads"), enter(ino, "reads"), enter(top, "none")]);
    s.refuse(root, ESTALE, at(number, [Operation::Getattr { ino: new }]));

    let raw = |read: Vec<u8>| Operation::At { snapshot: number, read: read.into() };
    let no_reads = [
        mkdir(top, "no"),
        Operation::Access { ino, mask: 2 },
        Operation::Open { ino, mask: 4, truncate: true },
        Operation::Statfs,
        read(ino, 0, 1).at(number).unwrap(),
    ];
    s.refuse(root, EROFS, no_reads.map(|it| raw(codec::encode(&it))));
    let touching = codec::encode(&read(ino, 0, 1));
    s.refuse(root, EROFS, [Vec::new(), [&touching[..], &[0]].concat()].map(raw));
    s.succeed(root, [raw(touching)]);
    s.succeed(admin, [remove(&[number])]);
    s.refuse(root, ESTALE, at(number, [list(top, false)]));
}

/// Three snapshots are removed, beginning with each in turn.
pub(super) fn removals(s: &mut Script) {
    let (admin, root) = (s.open(1), s.open(2));
    for order in [[1, 2, 0], [2, 1, 0], [0, 1, 2]] {
        let top = s.file(root, mkdir(ROOT, &format!("removal-{}", order[0])));
        let [often, once, open, long] =
            ["often", "once", "open", "long"].map(|name| s.file(root, create(top, name, 0o666)));
        s.succeed(root, [often, once, open].map(|ino| write(ino, 0, 600)));
        // More blocks than one operation removes or hands down.
        s.succeed(root, [resize(long, 1 << 30), scatter(long, 300, BLOCK)]);
        let first = snapshot(s, admin, "first");
        let brief = s.file(root, create(top, "brief", 0o666));
        s.succeed(root, [write(often, 1, 1), write(brief, 0, 9), unlink(top, "open", true)]);
        s.succeed(root, [mkdir(top, "unseen"), rmdir(top, "unseen")]);
        let second = snapshot(s, admin, "second");
        s.succeed(root, [often, once, open, brief].map(|ino| write(ino, 2, 1)));
        s.succeed(root, ["brief", "long"].map(|name| unlink(top, name, false)));
        let numbers = [first, second, snapshot(s, admin, "third")];
        let replace = rename((top, "often"), (top, "once"), RenameMode::Replace);
        s.succeed(root, [resize(often, 0), replace, Operation::Release { inos: vec![open] }]);
        for index in order {
            s.succeed(admin, [remove(&[numbers[index]]), Operation::ListHistory]);
            for number in numbers {
                for read in at(number, [often, once, open, brief, long].map(|it| read(it, 0, 4))) {
                    s.read(root, &root.encode(read));
                }
            }
        }
        // Changes take the garbage with them.
        s.succeed(root, vec![write(often, 0, 1); 4]);
        assert_eq!(history(s, admin), History::default());
    }
}

/// A snapshot has the permissions and the paths of its time, and a client has today's rule.
pub(super) fn access(s: &mut Script) {
    let [admin, root, confined, reader, mapped] =
        [1, 2, CONFINED, READER, MAPPED].map(|client| s.open(client));
    let [top, closed] = ["subtree", "closed"].map(|name| s.file(root, mkdir(ROOT, name)));
    let [leaves, comes] = [top, closed].map(|parent| s.file(root, mkdir(parent, "moved")));
    let [inside, outside] = [leaves, comes].map(|it| s.file(root, create(it, "file", 0o600)));
    s.succeed(root, [set(closed, |set| set.mode = Some(0o700))]);
    let early = snapshot(s, admin, "early");
    let rules = [
        set_client(CONFINED, None, |rule| rule.subtree = Some(top)),
        set_client(READER, None, |rule| rule.read_only = true),
        set_client(MAPPED, None, |rule| {
            rule.uids = vec![IdRange { first: 1000, last: 1000 }];
            rule.squash = Some((1000, 1000));
        }),
    ];
    s.succeed(admin, rules);
    let late = snapshot(s, admin, "late");
    s.succeed(root, [rename((top, "moved"), (closed, "moved"), RenameMode::Exchange)]);
    s.succeed(root, [link(outside, top, "linked")]);
    s.succeed(root, [closed, outside].map(|ino| set(ino, |set| set.mode = Some(0o777))));
    s.succeed(confined, at(late, [list(ROOT, true), read(inside, 0, 1)]));
    s.refuse(confined, ESTALE, at(late, [list(comes, true), read(outside, 0, 1)]));
    s.refuse(confined, ESTALE, at(early, [list(ROOT, true)]));
    s.refuse(confined, ENOENT, [enter(ROOT, "early"), enter(comes, "late")]);
    s.succeed(reader, at(early, [read(outside, 0, 1)]));
    for who in [root.user(1000), mapped] {
        let open = Operation::Open { ino: outside, mask: 4, truncate: false };
        s.refuse(who, EACCES, [enter(comes, "late"), open.at(late).unwrap()]);
    }
    s.refuse(mapped, EACCES, at(late, [read(outside, 0, 1)]));
    for who in [confined, reader, mapped] {
        let all = [ROOT, closed, comes, leaves];
        s.succeed(who, all.map(|ino| Operation::Snapshots { ino, name: None }));
    }
    s.refuse(root, EPERM, [take("no", 1), remove(&[late]), Operation::ListHistory, report(false)]);
    s.refuse(admin, EPERM, [report(false)]);
    s.refuse(admin, EINVAL, [remove(&[]), remove(&[late, early]), remove(&[late, late])]);
    s.refuse(admin, ENOENT, [remove(&[early, late + 1])]);
    s.succeed(admin, [remove(&[early, late])]);
}

pub(super) fn periods(s: &mut Script) {
    let (admin, [replica, ..]) = (s.open(1), s.open_replicas());
    s.refuse(replica, EPERM, [take("no", 1)]);
    s.next_second();
    s.succeed(admin, [take("minute", 60), take("always", FOR_EVER), take("hour", 3600)]);
    for (secs, left) in [(MARGIN_SECS + 59, 3), (1, 2)] {
        age(s, replica, secs);
        assert_eq!(history(s, admin).snapshots.len(), left);
    }
    // A change is due at once, but a minute has only one snapshot.
    for keep_secs in [1800, 1800, 60] {
        s.succeed(admin, [schedule("often", 1800, keep_secs)]);
        s.succeed(replica, [report(false)]);
    }
    // An outage counts as one step, and what it has missed is not made up for.
    s.idle(1, 410 * DAY_SECS * SECOND);
    s.succeed(replica, [report(false)]);
    assert_eq!(history(s, admin).snapshots.len(), 4);
    age(s, replica, 3600);
    s.succeed(admin, [unschedule("often"), Operation::ListHistory]);
    s.refuse(admin, ENOENT, [unschedule("often")]);
    age(s, replica, 2400);
    assert_eq!(history(s, admin).snapshots.len(), 1);
}

pub(super) fn approvals(s: &mut Script) {
    let (one, two) = (s.open(1), s.open(2));
    s.succeed(one, [Operation::SetApprovals { needed: 2 }, take("alone", UNAPPROVED_SECS_MAX)]);
    let changes = [
        remove(&[history(s, one).snapshots[0].number]),
        take("together", UNAPPROVED_SECS_MAX + 1),
        schedule("daily", DAY_SECS, DAY_SECS),
        unschedule("daily"),
        retain("audit", 60, None),
        retain("audit", 0, None),
    ];
    for change in changes {
        let before = history(s, one);
        s.succeed(one, [change.clone(), Operation::ListRequests]);
        assert_eq!(history(s, one), before);
        s.succeed(two, [change.clone()]);
        // What is done or wrong leaves no request.
        s.all(one, [change]);
    }
    s.succeed(two, [Operation::AdminLog { after: 0 }]);
}

pub(super) fn limits(s: &mut Script) {
    let (admin, [replica, ..]) = (s.open(1), s.open_replicas());
    let long = |bytes| "n".repeat(bytes);
    let wrong = ["", ".a", "a b", "é", "a-2027-01-31T1200Z", &long(SNAPSHOT_NAME_BYTES_MAX + 1)];
    s.refuse(admin, EINVAL, wrong.map(|name| take(name, 1)));
    s.succeed(admin, ["Z-_.:+", &long(SNAPSHOT_NAME_BYTES_MAX)].map(|name| take(name, 1)));
    s.refuse(admin, EEXIST, [take("Z-_.:+", 2)]);
    s.together(admin, (2..MANUAL_MAX).map(|number| take(&number.to_string(), 1)));
    s.refuse(admin, ERANGE, [take("more", 1), remove(&[1; REMOVED_MAX + 1])]);
    let wrong = [
        take("brief", 0),
        remove(&[1; REMOVED_MAX]),
        schedule("a b", 3600, 1),
        schedule(&long(SCHEDULE_NAME_BYTES_MAX + 1), 3600, 1),
        schedule("a", EVERY_SECS_MIN - 1, 1),
        schedule("a", EVERY_SECS_MAX + 1, 1),
        schedule("a", 3600, 0),
    ];
    s.refuse(admin, EINVAL, wrong);
    let name = &long(SCHEDULE_NAME_BYTES_MAX);
    let most = (PLACES_MAX - 1) * EVERY_SECS_MIN - MARGIN_SECS;
    s.refuse(admin, ERANGE, [most + 1, FOR_EVER].map(|keep| schedule(name, EVERY_SECS_MIN, keep)));
    s.succeed(admin, [schedule(name, EVERY_SECS_MAX, 1), schedule(name, EVERY_SECS_MIN, most)]);
    s.refuse(admin, ERANGE, [schedule("more", DAY_SECS, 1)]);
    s.succeed(admin, [unschedule(name)]);
    // Outages leave so many snapshots that the fifth round is cut short.
    let daily = |number: u64| schedule(&number.to_string(), DAY_SECS, DAY_SECS / 2);
    s.together(admin, (1..PLACES_MAX / 2).map(daily));
    for _ in 0..5 {
        s.idle(1, DAY_SECS * SECOND);
        s.succeed(replica, [report(false)]);
    }
    s.together(admin, (0..RETAINED_MAX).map(|number| retain(&number.to_string(), 1, None)));
    s.refuse(admin, ERANGE, [retain("more", 1, None)]);
    s.succeed(admin, [retain("0", 2, None)]);
}

/// A search in a snapshot stops after many blocks that only exist later.
pub(super) fn long_scan(s: &mut Script) {
    let admin = s.open(1);
    let ino = s.file(admin, create(ROOT, "sparse", 0o600));
    s.succeed(admin, [write(ino, 1 << 30, 1)]);
    let number = snapshot(s, admin, "empty");
    s.succeed(admin, [scatter(ino, 8300, BLOCK)]);
    let seek = Operation::Seek { ino, offset: 0, sought: Sought::Data };
    let found = s.call(admin, seek.at(number).unwrap());
    s.expect(matches!(found, Ok(Response::Reached(_))), &found);
}
