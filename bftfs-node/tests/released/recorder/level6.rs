//! Scenes that meet rules of level 6 at level 5, and again after the rise.

use bftfs_fs::Errno::{EINVAL, EOPNOTSUPP, ESTALE};
use bftfs_fs::{Ino, Lane, Operation, ROOT, Response, Time};
use bftfs_proto::message::Answer;
use bytes::Bytes;

use super::script::{Actor, SECOND, Script, create, mkdir, mkdir_delegated, write};

fn rise(s: &mut Script) {
    for replica in s.open_replicas() {
        s.succeed(replica, [Operation::ReportLevel { level: 6 }]);
    }
}

fn lane_log(s: &Script, lane: Lane, first: u64, call: Bytes) -> Operation {
    let Operation::Log { first, entries, returned, data } = s.log(first, &[call], &[]) else {
        unreachable!("it is a log");
    };
    Operation::LaneLog { lane, first, entries, returned, data }
}

/// Each lane counts its own entries, and executes none twice.
pub(super) fn lanes(s: &mut Script) {
    let holder = s.open(2);
    let top = s.file(holder, mkdir_delegated(ROOT, "held"));
    let [one, two, three] = ["one", "two", "three"].map(|name| holder.encode(mkdir(top, name)));
    s.refuse(holder, EOPNOTSUPP, [lane_log(s, Lane::Express, 0, one.clone())]);
    s.replay(holder, 0, &[one]);
    rise(s);
    for (lane, first, call) in [(Lane::Express, 0, two), (Lane::Main, 1, three)] {
        let log = lane_log(s, lane, first, call);
        for found in [s.call(holder, log.clone()), s.call(holder, log)] {
            let is_once = matches!(
                found,
                Ok(Response::LaneReplayed { executed, refused: 0, .. }) if executed == first + 1
            );
            s.expect(is_once, &found);
        }
    }
}

fn ctime(s: &mut Script, who: Actor, ino: Ino) -> Time {
    match s.call(who, Operation::Getattr { ino }) {
        Ok(Response::Attributes(attributes)) => attributes.ctime,
        other => panic!("no attributes: {other:?}"),
    }
}

pub(super) fn conditions(s: &mut Script) {
    let who = s.open(2);
    let ino = s.file(who, create(ROOT, "file", 0o666));
    let since = ctime(s, who, ino);
    let unless_changed =
        |operation| [Operation::IfUnchanged { since, data: who.encode(operation) }];
    s.refuse(who, EOPNOTSUPP, unless_changed(write(ino, 0, 9)));
    rise(s);
    s.refuse(who, EINVAL, unless_changed(mkdir(ROOT, "other")));
    s.succeed(who, unless_changed(write(ino, 0, 9)));
    s.refuse(who, ESTALE, unless_changed(write(ino, 9, 9)));
}

/// Only a session that expires after the rise has a record.
pub(super) fn expired_sessions(s: &mut Script) {
    for (name, has_record) in [("before", false), ("after", true)] {
        if has_record {
            rise(s);
        }
        let who = s.open(2);
        s.succeed(who, [mkdir(ROOT, name)]);
        s.idle(95, SECOND);
        let answer = s.fast_read(who, &Bytes::new());
        s.expect(matches!(answer, Some(Answer::Result(_))) == has_record, &answer);
    }
}
