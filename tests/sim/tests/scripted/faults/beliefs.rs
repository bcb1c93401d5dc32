//! When a client may believe answers that are not decided yet.

use bftfs_fs::{Errno, Operation, ROOT};
use bftfs_proto::message::{Basis, Message, Phase, Reply};
use bftfs_proto::replica::Fault;
use bftfs_proto::types::View;
use bftfs_sim::scripted::End::{Machine, Mount};
use bftfs_sim::scripted::*;

use super::put_back;
use super::undo::begin_without_it;
use crate::liar::Liar;

/// Its answer does not depend on the time of its batch.
pub(super) fn rmdir(name: &'static str) -> Operation {
    Operation::Rmdir { parent: ROOT, name: name.into(), keep: false }
}

/// Two mounts remove one directory. The faulty primary shows the request of the second to each of
/// these groups of replicas, in a batch of its own, and confirms their answer. The next view serves
/// the first mount first. Returns whether only one of them has removed the directory.
fn is_removed_once(net: &mut Net, groups: &[&[usize]]) -> bool {
    let (first, second) = (net.mount(1), net.mount(2));
    net.call(first, mkdir(ROOT, "a")).unwrap();
    let mut liar = Liar::take_over(net, 0);
    net.lose(|packet| match packet.message {
        Message::Prepare(_) => true,
        _ => packet.is_between_machines() && packet.from == Machine(2),
    });
    let tickets = [first, second].map(|mount| net.submit(mount, rmdir("a")));
    for group in groups {
        liar.propose(net, group, &[&net.last_request(second)], true);
        net.run(MILLI / 2);
    }
    assert_eq!(net.last_reply(2, second).basis.phase, Phase::Accepted(View(0)));
    liar.echo(net, 1, second);
    net.run(MILLI);
    begin_without_it(net, &liar);
    let [first, second] = tickets.map(|ticket| net.wait(ticket).expect("an answer").map(drop));
    assert_eq!(first, Ok(()));
    second == Err(Errno::ENOENT)
}

#[test]
fn a_quorum_that_has_only_accepted_a_batch_is_not_believed() {
    put_back(Fault::BelieveAccepted, |net| is_removed_once(net, &[&[1, 2]]));
}

#[test]
fn equal_answers_after_different_batches_do_not_count_together() {
    put_back(Fault::MixHistories, |net| is_removed_once(net, &[&[1], &[2], &[3]]));
}

/// Two replicas have prepared a request. A third gives the same answer with an `other` basis.
/// Returns whether the mount still waits.
fn waits_after(net: &mut Net, other: fn(Basis) -> Basis) -> bool {
    let mount = net.mount(1);
    net.lose(|packet| {
        let is_commit = matches!(packet.message, Message::Commit(_));
        is_commit || matches!((packet.from, packet.to), (Machine(0 | 3), Mount(_)))
    });
    let ticket = net.submit(mount, mkdir(ROOT, "a"));
    net.run(MILLI);
    let reply = net.last_reply(1, mount);
    assert_eq!(reply.basis.phase, Phase::Prepared(View(0)));
    net.say(Machine(0), Mount(mount), Message::Reply(Reply { basis: other(reply.basis), ..reply }));
    net.run(MILLI);
    !net.outcomes.contains_key(&ticket)
}

#[test]
fn a_decided_answer_does_not_count_for_undecided_batches() {
    put_back(Fault::MixDecided, |net| waits_after(net, |_| Basis::DECIDED));
}

#[test]
fn answers_from_different_views_do_not_count_together() {
    put_back(Fault::MixViews, |net| {
        waits_after(net, |basis| Basis { phase: Phase::Prepared(View(1)), ..basis })
    });
}
