//! A fast read names the undecided batches on which it depends.

use bftfs_fs::{Errno, Operation, ROOT, Response};
use bftfs_proto::message::{Message, Phase, Tag};
use bftfs_proto::types::{ClientId, View};
use bftfs_sim::scripted::End::{Machine, Mount};
use bftfs_sim::scripted::*;

use super::liar::Liar;

/// Two replicas accept a log on the fast path, and answer a read. The next view first revokes the
/// holder, so the log is never executed. With `late`, its entry gets the time of its batch.
fn read_of_a_log(late: bool) {
    let net = &mut Net::new(4);
    let (admin, holder, reader) = (net.mount(1), net.mount(2), net.mount(3));
    let (top, mut log) = net.work_alone(holder);
    if let (Operation::Log { entries, .. }, true) = (&mut log, late) {
        entries[0].time.0 += 60 * SECOND;
    }
    assert_eq!(net.call(reader, lookup(top, "new")), Err(Errno::EBUSY));
    let mut liar = Liar::take_over(net, 0);
    net.rule(|packet| match (packet.from, packet.to) {
        (Machine(2), Machine(_)) | (Machine(3), Mount(_)) => Routing::Hold,
        _ => Routing::Pass,
    });
    net.submit(admin, Operation::RevokeClient { client: ClientId(2) });
    net.submit(holder, log);
    liar.propose(net, &[1, 2], &[&net.last_request(holder)], true);
    let first = net.submit(reader, lookup(top, "new"));
    net.run(MILLI);
    liar.echo(net, 1, reader);
    liar.leave(net, &[1, 2, 3], 1, &[]);
    net.run(2 * MILLI);
    net.rule(|_| Routing::Pass);
    let first = net.wait(first).expect("an answer").map(drop);
    net.run(2 * PATIENCE);
    let second = net.call(reader, lookup(top, "new")).map(drop);
    assert_eq!(second, Err(Errno::ENOENT), "the script has the log refused");
    assert!(first.is_err(), "a lookup found what was never made{}", net.summary());
}

#[test]
pub(crate) fn a_read_depends_on_the_batch_that_returned_the_delegation() {
    read_of_a_log(false);
}

#[test]
fn control_a_logged_change_has_the_time_of_its_batch() {
    read_of_a_log(true);
}

/// Only replica 1 accepts this change of a mount, on the fast path.
fn accept_alone(net: &mut Net, mount: usize, change: Operation) {
    let mut liar = Liar::take_over(net, 0);
    net.submit(mount, change);
    liar.propose(net, &[1], &[&net.last_request(mount)], true);
    net.run(MILLI);
}

/// The phase that replica 1 names with its answer to a read.
fn phase_of(net: &mut Net, mount: usize, read: Operation) -> Phase {
    net.sent.clear();
    net.submit(mount, read);
    net.run(MILLI);
    let phase = net.last(|packet| match (packet.from, &packet.message) {
        (Machine(1), Message::Reply(reply)) if matches!(reply.tag, Tag::Read(..)) => {
            Some(reply.basis.phase)
        }
        _ => None,
    });
    phase.expect("it answers")
}

/// If that batch is undone, the holder may have changes that the reader has missed.
#[test]
fn a_read_depends_on_the_end_of_a_delegation_that_changed_no_file() {
    let net = &mut Net::new(4);
    let (holder, reader) = (net.mount(2), net.mount(3));
    let (top, _) = net.work_alone(holder);
    let (entries, returned) = (Vec::new(), vec![top]);
    accept_alone(net, holder, Operation::Log { first: 0, entries, returned, data: "".into() });
    assert_eq!(phase_of(net, reader, lookup(top, "new")), Phase::Accepted(View(0)));
}

#[test]
fn a_read_does_not_depend_on_changes_of_other_files() {
    let net = &mut Net::new(4);
    let (writer, reader) = (net.mount(2), net.mount(3));
    let Ok(Response::Attributes(other)) = net.call(writer, mkdir(ROOT, "other")) else {
        panic!("it is made")
    };
    accept_alone(net, writer, mkdir(other.ino, "new"));
    assert_eq!(phase_of(net, reader, Operation::Getattr { ino: ROOT }), Phase::Decided);
    assert_eq!(phase_of(net, reader, lookup(other.ino, "new")), Phase::Accepted(View(0)));
}
