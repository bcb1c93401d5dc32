//! No fast read returns an older state than somebody has seen.

use bftfs_fs::{Errno, ROOT};
use bftfs_proto::config::{CHECKPOINT_INTERVAL_SEQS, FAST_AFTER_BATCHES, LEASE_NANOS};
use bftfs_proto::message::{Message, Phase, PrePrepare};
use bftfs_proto::replica::Fault;
use bftfs_proto::types::View;
use bftfs_sim::scripted::End::{Machine, Mount};
use bftfs_sim::scripted::*;

use super::beliefs::rmdir;
use super::put_back;
use crate::liar::Liar;

/// A change completes on the fast path, and the backups restart before they have prepared it. They
/// hear a read after the COMMITs for all earlier batches, and before any PREPARE.
fn a_read_finds_the_change(net: &mut Net) -> bool {
    let mount = net.mount(1);
    net.order_to(mount, 2 * u64::from(FAST_AFTER_BATCHES));
    net.lose(|packet| matches!(packet.message, Message::Prepare(_)));
    net.call(mount, mkdir(ROOT, "a")).unwrap();
    assert_eq!(net.last_reply(1, mount).basis.phase, Phase::Accepted(View(0)));
    (1..4_u8).for_each(|id| net.restart(id.into(), key(id.into())));
    net.run(LEASE_NANOS + MILLI);
    assert_eq!(net.hosts[1].replica.reached().next(), net.hosts[0].replica.reached());
    let read = net.submit(mount, lookup(ROOT, "a"));
    net.run(MILLI);
    net.heal();
    net.wait(read).expect("an answer").is_ok()
}

#[test]
fn after_a_restart_reads_wait() {
    put_back(Fault::NoBarrier, a_read_finds_the_change);
}

#[test]
fn after_a_restart_reads_wait_also_for_what_was_only_accepted() {
    put_back(Fault::LowBarrier, a_read_finds_the_change);
}

/// Only votes pass between replicas, and none to or from this one.
fn leave_out(net: &mut Net, replica: usize) {
    net.lose(move |packet| {
        let is_vote = matches!(packet.message, Message::Prepare(_) | Message::Commit(_));
        packet.is_between_machines() && (!is_vote || packet.concerns(replica))
            || packet.from == Machine(replica) && matches!(packet.to, Mount(_))
    });
}

/// A directory is made, and removed again. Replica 3 is before both, 1 in between, and 2 after
/// both. A read that 3 and 2 agree on misses the directory. Then 3 moves on to where 1 is, and the
/// checkpoint keeps it there: the next read finds the directory again.
#[test]
fn equal_answers_from_different_states_do_not_count_together() {
    put_back(Fault::NoVersions, |net| {
        let (writer, reader) = (net.mount(1), net.mount(2));
        net.order_to(writer, CHECKPOINT_INTERVAL_SEQS - 1);
        let mut liar = Liar::take_over(net, 0);
        leave_out(net, 3);
        let made = net.submit(writer, mkdir(ROOT, "a"));
        let vote = liar.propose(net, &[1, 2], &[&net.last_request(writer)], false);
        let batch = liar.last_batch.clone();
        liar.vote(net, &[1, 2], &[vote]);
        net.run(MILLI);
        liar.echo(net, 1, writer);
        net.run(MILLI);
        assert!(net.outcomes[&made].is_ok());

        leave_out(net, 1);
        net.submit(writer, rmdir("a"));
        liar.seq = liar.seq.next();
        liar.order(net, &[2, 3], &[&net.last_request(writer)]);
        net.run(50 * MILLI);
        let executed = [3, 1, 2].map(|at| net.hosts[at].replica.executed().0);
        assert_eq!(executed, [vote.seq.0 - 1, vote.seq.0, vote.seq.0 + 1]);
        let first = net.submit(reader, lookup(ROOT, "a"));
        net.run(MILLI);
        liar.echo(net, 3, reader);
        net.run(MILLI);
        let first = net.outcomes.get(&first).cloned();

        leave_out(net, 2);
        let proposal = PrePrepare { view: vote.view, seq: vote.seq, batch, fast: false };
        liar.say(net, &[3], &Message::PrePrepare(proposal));
        (0..2).for_each(|by| net.say(Machine(by), Machine(3), Message::Prepare(vec![vote])));
        net.run(MILLI);
        let second = net.submit(reader, lookup(ROOT, "a"));
        net.run(MILLI / 2);
        liar.echo(net, 1, reader);
        net.run(MILLI);
        assert!(net.outcomes[&second].is_ok());
        first != Some(Err(Errno::ENOENT))
    });
}
