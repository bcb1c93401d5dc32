//! What a crash takes from a journal, and what must not depend on that.

use std::collections::BTreeSet;

use bftfs_fs::{Errno, ROOT};
use bftfs_proto::config::FAST_AFTER_BATCHES;
use bftfs_proto::message::Message;
use bftfs_proto::replica::Fault;
use bftfs_proto::types::{Seq, View};
use bftfs_sim::disk::{Defect, ModelDisk};
use bftfs_sim::faults::Sabotage;
use bftfs_sim::scripted::End::Machine;
use bftfs_sim::scripted::*;
use fastrand::Rng;

use super::put_back;
use crate::liar::Liar;

/// The batches that a machine has proposed or accepted for a number of view 0.
fn batches_of(net: &Net, machine: usize, seq: Seq) -> usize {
    let sent = net.sent.iter().filter(|packet| packet.from == Machine(machine));
    let said = sent.flat_map(|packet| match &packet.message {
        Message::PrePrepare(it) => vec![(it.view, it.seq, it.batch.digest(&net.cluster.id))],
        Message::Prepare(votes) => votes.iter().map(|it| (it.view, it.seq, it.digest)).collect(),
        _ => Vec::new(),
    });
    said.filter(|(view, of, _)| (*view, *of) == (View(0), seq)).collect::<BTreeSet<_>>().len()
}

/// The primary proposes a request as number 2, which only replica 1 hears. It crashes before its
/// journal has the batch. Returns the ticket.
fn forget_proposal(net: &mut Net, mount: usize) -> u64 {
    net.hosts[0].syncs = false;
    net.lose(|packet| packet.is_between_machines() && packet.to != Machine(1));
    let ticket = net.submit(mount, mkdir(ROOT, "a"));
    net.run(MILLI);
    assert_eq!([0, 1, 2].map(|at| batches_of(net, at, Seq(2))), [1, 1, 0]);
    net.restart(0, key(0));
    ticket
}

#[test]
fn a_primary_proposes_nothing_more_in_its_view_after_a_crash() {
    put_back(Fault::ResumeProposals, |net| {
        let mount = net.mount(1);
        let ticket = forget_proposal(net, mount);
        net.heal();
        net.wait(ticket).expect("an answer").unwrap();
        batches_of(net, 0, Seq(2)) == 1
    });
}

/// The faulty replica 3 votes for the batch, and falls silent. If replica 1 prepares it, no other
/// supports that, and no view can begin.
#[test]
fn a_proposal_is_no_vote_because_its_primary_may_forget_it() {
    put_back(Fault::CountProposal, |net| {
        let mount = net.mount(1);
        let liar = Liar::take_over(net, 3);
        let ticket = forget_proposal(net, mount);
        let vote = net.last(|packet| {
            matches!(packet.message, Message::Prepare(_)).then(|| packet.message.clone())
        });
        liar.say(net, &[1], &vote.expect("replica 1 has voted"));
        net.run(MILLI / 5);
        net.heal();
        net.wait(ticket).is_some()
    });
}

/// All replicas execute a change on the fast path, and the power fails.
#[test]
fn an_answer_waits_for_the_journal() {
    put_back(Fault::AnswerUnsynced, |net| {
        let (mount, reader) = (net.mount(1), net.mount(2));
        let before = 2 * u64::from(FAST_AFTER_BATCHES);
        net.order_to(mount, before);
        net.hosts.iter_mut().for_each(|host| host.syncs = false);
        let change = net.submit(mount, mkdir(ROOT, "a"));
        net.run(MILLI);
        assert!(net.hosts.iter().all(|host| host.replica.reached() == Seq(before + 1)));
        (0..4_u8).for_each(|id| net.restart(id.into(), key(id.into())));
        net.wait(change).expect("an answer").unwrap();
        net.call(reader, lookup(ROOT, "a")) != Err(Errno::ENOENT)
    });
}

/// Replica 1 accepts a batch, and restarts from a disk of the simulator that has suffered `harm`.
/// The faulty primary proposes another one. Only with the sabotage may it vote for both.
fn votes_twice_only_with(sabotage: Sabotage, harm: fn(&mut ModelDisk)) {
    for sabotage in [None, Some(sabotage)] {
        let net = &mut Net::new(4);
        let mount = net.mount(1);
        net.order_to(mount, 2);
        let mut liar = Liar::take_over(net, 0);
        liar.propose(net, &[1], &[], false);
        net.run(MILLI);
        assert_eq!(batches_of(net, 1, liar.seq), 1);
        let (id, mut disk) = (net.cluster.id, ModelDisk::default());
        disk.sabotage = sabotage;
        net.hosts[1].records.chunks(1).for_each(|group| disk.append(&id, group));
        harm(&mut disk);
        let records = disk.load(&id, true).expect("there are others").records;
        assert_ne!(records, net.hosts[1].records, "records are lost");
        net.hosts[1].records = records;
        net.restart(1, key(1));
        net.submit(mount, mkdir(ROOT, "a"));
        liar.propose(net, &[1], &[&net.last_request(mount)], false);
        net.run(MILLI);
        assert_eq!(batches_of(net, 1, liar.seq) == 2, sabotage.is_some(), "{sabotage:?}");
    }
}

#[test]
fn several_damaged_groups_at_the_end_are_no_torn_write() {
    votes_twice_only_with(Sabotage::DropTail, |disk| {
        disk.damage(&mut Rng::with_seed(0), Defect::Tail);
    });
}

#[test]
fn a_journal_that_was_not_synced_is_not_trusted_after_a_power_cut() {
    votes_twice_only_with(Sabotage::TrustReboot, ModelDisk::lose_unsynced);
}
