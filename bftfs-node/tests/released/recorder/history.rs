//! A scene with snapshots, a schedule and a retained directory.

use bftfs_fs::history::HistoryChange;
use bftfs_fs::{Operation, ROOT, Response};

use super::script::{SECOND, Script, create, list, lookup, mkdir, read, unlink, write};

pub(super) fn play(s: &mut Script) {
    let (admin, user, replicas) = (s.open(1), s.open(2), s.open_replicas());
    let change = Operation::ChangeHistory;
    let take = |name: &str| change(HistoryChange::Take { name: name.into(), keep_secs: 60 });
    let report = |is_disk_short| [Operation::ReportHistory { is_disk_short }];
    let dir = s.file(user, mkdir(ROOT, "work"));
    let ino = s.file(user, create(dir, "file", 0o666));
    s.all(user, [write(ino, 0, 700), take("refused")]);
    s.all(admin, ["first", "first", "no name", "second"].map(take));
    s.all(user, [write(ino, 5, 9), unlink(dir, "file", false), create(dir, "new", 0o600)]);
    let listed = s.call(user, Operation::Snapshots { ino: dir, name: None });
    let Ok(Response::Snapshots(taken)) = listed else { panic!("no snapshots: {listed:?}") };
    s.all(admin, [change(HistoryChange::Remove { numbers: vec![taken[1].0] })]);
    for (number, _) in taken {
        let reads = [list(dir, true), lookup(dir, "new"), read(ino, 0, 20)];
        s.all(user, reads.map(|read| read.at(number).unwrap()));
    }

    let changes = [
        HistoryChange::Schedule { name: "often".into(), every_secs: 1800, keep_secs: 3600 },
        HistoryChange::Retain { name: "audit".into(), period_secs: 60, owner: Some((7, 8)) },
    ];
    s.all(admin, changes.map(change));
    let top = s.file(user, lookup(ROOT, "audit"));
    let log = s.file(user, create(top, "log", 0o600));
    s.all(user, [write(log, 0, 9), write(log, 9, 9), write(log, 3, 1)]);
    s.all(user, [log, dir].map(|ino| Operation::RetainedTop { ino }));
    s.all(replicas[0], report(true));
    // The periods end meanwhile.
    for _ in 0..4 {
        s.idle(1, 600 * SECOND);
        s.all(replicas[1], report(false));
        s.all(user, [unlink(top, "log", false)]);
        s.all(admin, [Operation::ListHistory]);
    }
    s.all(admin, [change(HistoryChange::Unschedule { name: "often".into() })]);
}
