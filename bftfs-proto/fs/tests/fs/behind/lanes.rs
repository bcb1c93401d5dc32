//! The two lanes of a session's logs.

use bftfs_fs::{Errno, Ino, Lane, Operation, ROOT, Response};

use crate::harness::*;

fn in_lane(lane: Lane, log: Operation) -> Operation {
    let Operation::Log { first, entries, returned, data } = log else { panic!("{log:?}") };
    Operation::LaneLog { lane, first, entries, returned, data }
}

/// Returns how many operations of the lane are executed.
fn send(host: &mut Host, lane: Lane, (first, time): (u64, u64), change: Operation) -> u64 {
    let replayed = host.order(in_lane(lane, logged(first, time, &[change])));
    let Ok(Response::LaneReplayed { executed, refused: 0, time, .. }) = replayed else {
        panic!("{replayed:?}")
    };
    assert_eq!(time, host.now());
    executed
}

/// A delegation with one file, which the first operation of the main lane has made.
fn holder() -> (Host, Ino, Ino) {
    let mut host = Host::new();
    let top = host.delegate("top");
    assert_eq!(host.replay(&[create(top, "f", 0o644)]), Ok(0));
    (host, top, Ino(top.0 + 1))
}

#[test]
fn each_lane_executes_its_operations_once_and_in_order() {
    let (mut host, top, file) = holder();
    assert_eq!(send(&mut host, Lane::Main, (2, 0), write(file, 0, "late")), 1, "one is missing");
    for _ in 0..2 {
        assert_eq!(send(&mut host, Lane::Express, (0, 0), create(top, "g", 0o644)), 1);
        assert_eq!(send(&mut host, Lane::Main, (1, 0), write(file, 0, "first")), 2);
    }
    host.order(give_back(&[top])).unwrap();
    assert_eq!(host.read(file, 0, 9), "first");
    assert_eq!(host.names(top), ["f", "g"]);
    // The check of the state finds a lane without a holder.
    host.close(host.session);
}

#[test]
fn no_lane_gives_a_file_a_ctime_that_it_has_had() {
    for (one, other) in [(Lane::Main, Lane::Express), (Lane::Express, Lane::Main)] {
        for is_by_name in [false, true] {
            let (mut host, top, file) = holder();
            let (first, time) = (|lane| u64::from(lane == Lane::Main), host.time + 500);
            host.time += 1000;
            send(&mut host, one, (first(one), time), write(file, 0, "seen"));
            let renames = rename((top, "f"), (top, "g"), bftfs_fs::RenameMode::Replace);
            let change = if is_by_name { renames } else { write(file, 0, "hidden") };
            send(&mut host, other, (first(other), time), change);
            host.order(give_back(&[top])).unwrap();
            assert_eq!(host.getattr(file).ctime.to_wall().0, time + 1, "{one:?} {is_by_name}");
        }
    }
}

#[test]
fn lanes_need_level_6() {
    let mut host = Host::new().at_level(5);
    host.delegate("top");
    assert_eq!(host.order(in_lane(Lane::Main, give_back(&[ROOT]))), Err(Errno::EOPNOTSUPP));
}
