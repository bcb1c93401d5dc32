//! Views change only when they have to, and then the next one begins everywhere.

use bftfs_fs::ROOT;
use bftfs_proto::config::CHECKPOINT_INTERVAL_SEQS;
use bftfs_proto::engine::Input;
use bftfs_proto::message::Message;
use bftfs_proto::replica::Fault;
use bftfs_proto::types::{Seq, View};
use bftfs_sim::scripted::End::Machine;
use bftfs_sim::scripted::*;

use super::put_back;
use crate::liar::Liar;

/// Replica 0 stops, and the others leave its view.
fn replace_primary(net: &mut Net) {
    net.hosts[0].runs = false;
    [1, 2].into_iter().for_each(|at| net.step(at, Input::Rotate));
    net.run(MILLI);
    assert!(net.hosts[1..].iter().all(|host| host.replica.view() == View(1)));
}

/// Whether an operation completes in view 1, where it needs all three replicas.
fn view_one_serves(net: &mut Net, mount: usize) -> bool {
    net.heal();
    let ticket = net.submit(mount, mkdir(ROOT, "b"));
    net.wait(ticket).is_some() && net.hosts[1].replica.view() == View(1)
}

#[test]
fn one_replica_cannot_take_the_others_to_its_view() {
    put_back(Fault::FollowOne, |net| {
        Liar::take_over(net, 3).leave(net, &[0, 1, 2], 5, &[]);
        net.run(MILLI / 5);
        assert!(net.hosts[0].replica.sizes().view_changes > 0, "it is valid");
        net.hosts[0].replica.view() == View(0)
    });
}

#[test]
fn a_replica_that_missed_the_new_view_is_sent_it() {
    put_back(Fault::HideNewView, |net| {
        let mount = net.mount(1);
        net.lose(|packet| packet.to == Machine(3) && matches!(packet.message, Message::NewView(_)));
        replace_primary(net);
        assert_eq!([2, 3].map(|at| net.hosts[at].replica.is_active()), [true, false]);
        view_one_serves(net, mount)
    });
}

#[test]
fn a_replica_fetches_a_chosen_batch_that_it_has_never_seen() {
    put_back(Fault::LoseBatch, |net| {
        let mount = net.mount(1);
        let mut liar = Liar::take_over(net, 0);
        net.lose(|packet| packet.to == Machine(3) && matches!(packet.message, Message::Prepare(_)));
        let vote = liar.propose(net, &[1, 2], &[], false);
        liar.say(net, &[1, 2], &Message::Prepare(vec![vote]));
        net.run(MILLI);
        assert_eq!([2, 3].map(|at| net.hosts[at].replica.is_undecided()), [true, false]);
        replace_primary(net);
        view_one_serves(net, mount)
    });
}

/// Replica 3 has not seen the last checkpoint become stable when it leaves the view. The fault
/// costs only this view: replicas catch up while they wait.
#[test]
fn a_view_begins_from_view_changes_with_different_checkpoints() {
    put_back(Fault::SameCheckpoint, |net| {
        let mount = net.mount(1);
        net.lose(|packet| {
            packet.to == Machine(3)
                && matches!(packet.message, Message::Checkpoint(_) | Message::Data(_))
        });
        net.order_to(mount, CHECKPOINT_INTERVAL_SEQS);
        let stable = [2, 3].map(|at| net.hosts[at].replica.stable());
        assert_eq!(stable, [Seq(CHECKPOINT_INTERVAL_SEQS), Seq(0)]);
        replace_primary(net);
        view_one_serves(net, mount)
    });
}
