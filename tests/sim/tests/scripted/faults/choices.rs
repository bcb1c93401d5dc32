//! A new view keeps what may have been decided, and nothing else was decided.

use bftfs_fs::ROOT;
use bftfs_proto::auth::Signature;
use bftfs_proto::engine::Input;
use bftfs_proto::message::{Batch, Message, NewView, PrePrepare, Vote};
use bftfs_proto::replica::Fault;
use bftfs_proto::types::{Seq, View};
use bftfs_sim::scripted::End::Machine;
use bftfs_sim::scripted::*;

use super::put_back;
use crate::liar::{Liar, view_change};

/// Only replica 2 prepares a request, and is cut off. View 1 begins without it, and its primary
/// proposes another batch for that number. Perhaps that `is_lost`.
fn prepare_alone(net: &mut Net, is_lost: bool) -> (Liar, u64) {
    let mount = net.mount(1);
    let mut liar = Liar::take_over(net, 0);
    net.lose(|packet| packet.from == Machine(2) || packet.to == Machine(3));
    let ticket = net.submit(mount, mkdir(ROOT, "a"));
    let vote = liar.propose(net, &[1, 2], &[&net.last_request(mount)], false);
    liar.say(net, &[2], &Message::Prepare(vec![vote]));
    net.run(MILLI);
    assert_eq!([1, 2].map(|at| net.hosts[at].replica.reached() == liar.seq), [false, true]);
    net.lose(move |packet| {
        packet.concerns(2) || is_lost && matches!(packet.message, Message::PrePrepare(_))
    });
    liar.leave(net, &[1, 3], 1, &[]);
    net.run(50 * MILLI);
    assert!(net.hosts[3].replica.view() == View(1) && net.hosts[3].replica.is_active());
    (liar, ticket)
}

/// The liar votes for all that replica 1 has accepted in view 1. Returns whether replica 2, which
/// is cut off, has not decided something else for the liar's number than they do.
fn all_decide_alike(net: &mut Net, liar: &Liar) -> bool {
    let votes = net.sent.iter().filter_map(|packet| match &packet.message {
        Message::Prepare(votes) if (packet.from, packet.to) == (Machine(1), Machine(0)) => {
            Some(votes)
        }
        _ => None,
    });
    let votes: Vec<Vote> = votes.flatten().filter(|vote| vote.view == View(1)).copied().collect();
    liar.vote(net, &[1, 3], &votes);
    net.run(50 * MILLI);
    let [one, two] = [1, 2].map(|at| net.hosts[at].replica.decided(liar.seq));
    assert!(one.is_some(), "{}", net.summary());
    two.is_none() || two == one
}

#[test]
fn a_prepared_batch_is_not_decided_yet() {
    put_back(Fault::NoCommits, |net| {
        let (liar, _) = prepare_alone(net, false);
        all_decide_alike(net, &liar)
    });
}

/// Replica 1 has forgotten the batch for its own proposal, and the liar falls silent. No view can
/// begin while replica 2 reports what nobody supports.
#[test]
fn a_replica_learns_that_what_it_prepared_was_never_decided() {
    put_back(Fault::KeepRefuted, |net| {
        let (_, ticket) = prepare_alone(net, true);
        [1, 3].into_iter().for_each(|at| net.step(at, Input::Rotate));
        net.run(MILLI);
        assert_eq!(net.hosts[1].replica.view(), View(2));
        net.heal();
        net.wait(ticket).is_some()
    });
}

/// Replica 3 prepares a null batch, and only replica 2 decides it.
#[test]
fn a_null_batch_at_the_end_of_a_choice_may_have_been_decided() {
    put_back(Fault::CutNulls, |net| {
        // A null batch has the time 0, so only then can a primary propose it.
        net.epoch = 0;
        let mount = net.mount(1);
        let liar = Liar::take_over(net, 0);
        net.lose(|packet| packet.to == Machine(1));
        let (view, seq, batch) = (View(0), liar.seq, Batch::null());
        let vote = Vote { view, seq, digest: batch.digest(&net.cluster.id) };
        liar.say(net, &[2, 3], &Message::PrePrepare(PrePrepare { view, seq, batch, fast: false }));
        liar.say(net, &[3], &Message::Prepare(vec![vote]));
        liar.vote(net, &[2], &[vote]);
        assert!(net.until(SECOND, |net| net.hosts[2].replica.decided(seq).is_some()));
        net.lose(|packet| packet.concerns(2));
        let first =
            Vote { seq: Seq(1), digest: net.hosts[1].replica.decided(Seq(1)).unwrap(), view };
        liar.leave(net, &[1, 3], 1, &[first, vote]);
        net.submit(mount, mkdir(ROOT, "a"));
        net.run(2 * MILLI);
        all_decide_alike(net, &liar)
    });
}

/// The liar claims that it has prepared a null batch where a change was decided.
#[test]
fn one_claim_of_a_prepared_batch_proves_nothing() {
    put_back(Fault::TrustTestimony, |net| {
        let mount = net.mount(1);
        net.call(mount, mkdir(ROOT, "a")).unwrap();
        let liar = Liar::take_over(net, 0);
        let (seq, digest) = (Seq(liar.seq.0 - 1), Batch::null().digest(&net.cluster.id));
        liar.leave(net, &[1, 2, 3], 1, &[Vote { view: View(0), seq, digest }]);
        net.run(2 * MILLI);
        assert_eq!(net.hosts[1].replica.view(), View(1));
        net.hosts.iter().all(|host| !host.replica.is_diverged())
    });
}

/// A mount believes a change that is not decided yet. The next primary is faulty, and makes up
/// VIEW-CHANGEs without it.
#[test]
fn the_view_changes_in_a_new_view_are_verified() {
    put_back(Fault::UnsignedTestimony, |net| {
        let mount = net.mount(1);
        let liar = Liar::take_over(net, 1);
        net.lose(|packet| matches!(packet.message, Message::Commit(_)));
        net.call(mount, mkdir(ROOT, "a")).unwrap();
        let (id, signature) = (net.cluster.id, Signature::NONE);
        let changes = [0, 1, 3].map(|by| view_change(by, 1, &[]).sign(&id, &key(1))).into();
        let forged = NewView { view: View(1), changes, stable: Seq(0), chosen: vec![], signature };
        liar.say(net, &[2], &Message::NewView(forged.sign(&id, &key(1))));
        net.run(MILLI);
        let status = net.hosts[2].replica.status();
        assert!(status.view == 1 || status.rejects.contains_key("Signature"));
        status.undone == 0
    });
}
