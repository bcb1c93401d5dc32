//! Renewal, and open files that other clients unlink.

use bftfs_file_client::FileCall;
use bftfs_fs::ROOT;
use bftfs_proto::client::Failure;

use crate::rig::calls::{DONE, TIMED_OUT, create, unlink};
use crate::rig::{Rig, SECOND, kind};

const INTERVAL: u64 = 6 * SECOND;
const RENEW: FileCall = FileCall::Renew { interval_nanos: INTERVAL };

#[test]
fn a_session_is_renewed_regularly_and_after_its_loss_until_that_is_stopped() {
    let mut rig = Rig::new();
    assert_eq!(rig.call(0, RENEW), DONE);
    rig.pass(2 * INTERVAL + SECOND);
    rig.lose_session(0);
    rig.files_mut(0).stop_renewal();
    rig.pass(2 * INTERVAL);
    let times: Vec<_> = rig.requests.iter().map(|request| request.sent_at / SECOND).collect();
    assert_eq!(times, [0, 6, 12, 13]);
}

#[test]
fn files_that_others_unlinked_are_looked_for_after_creations_in_progress() {
    let mut rig = Rig::new();
    assert_eq!(rig.call(0, RENEW), DONE);
    let unused = rig.make("unused");
    rig.hold(kind!(Create));
    let [creating, _] = ["a", "b"].map(|name| rig.start_open(0, create(ROOT, name)));
    let [first, second] = rig.held();
    rig.execute(first);
    rig.call(1, unlink("a")).unwrap();
    rig.call(1, unlink("unused")).unwrap();
    rig.pass(INTERVAL);
    rig.start_open(0, create(ROOT, "later"));
    rig.fail(second, Failure::Deadline);
    rig.pass(INTERVAL);
    rig.deliver(first);
    rig.pass(INTERVAL);
    let file = rig.opened(0, creating);
    assert_eq!([file.ino, unused].map(|ino| rig.exists(ino)), [true, false]);
    rig.close(file);
    assert!(!rig.exists(file.ino));
}

#[test]
fn a_first_renewal_that_timed_out_acknowledges_no_unlinked_file_when_repeated() {
    let mut rig = Rig::new();
    rig.hold(kind!(Subscribe));
    let renewing = rig.start(0, RENEW);
    let [first] = rig.held();
    rig.execute(first);
    rig.drop_held();
    assert_eq!(rig.result(renewing), TIMED_OUT);
    rig.resume();
    let (file, unused) = (rig.create(0, ROOT, "a"), rig.make("unused"));
    rig.call(1, unlink("a")).unwrap();
    rig.call(1, unlink("unused")).unwrap();
    rig.pass(2 * INTERVAL);
    assert_eq!([file.ino, unused].map(|ino| rig.exists(ino)), [true, false]);
}

#[test]
fn an_unlinked_file_is_not_acknowledged_before_it_is_kept() {
    let mut rig = Rig::new();
    assert_eq!(rig.call(0, RENEW), DONE);
    let file = rig.create(0, ROOT, "a");
    rig.call(1, unlink("a")).unwrap();
    rig.hold(kind!(Hold));
    rig.pass(INTERVAL);
    rig.drop_held();
    rig.resume();
    rig.pass(2 * INTERVAL);
    assert!(rig.exists(file.ino));
}
