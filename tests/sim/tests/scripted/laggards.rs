//! A replica learns a decision of a later view than its own. Then the messages of earlier views
//! reach it. Replica 1 is faulty, and replica 3 lags.

use bftfs_fs::{Errno, Operation, ROOT};
use bftfs_proto::auth::Signature;
use bftfs_proto::engine::Input;
use bftfs_proto::message::{Batch, Data, Decided, Message, NewView, PrePrepare, ViewChange, Vote};
use bftfs_proto::replica::choose;
use bftfs_proto::types::{ReplicaId, Seq, View};
use bftfs_sim::scripted::End::{Machine, Mount};
use bftfs_sim::scripted::*;

use super::liar::Liar;

const LAGGARD: End = Machine(3);

fn change_of(net: &Net, at: usize, view: u64) -> ViewChange {
    let change = net.last(|packet| match &packet.message {
        Message::ViewChange(change) if packet.from == Machine(at) && change.view == View(view) => {
            Some(change.clone())
        }
        _ => None,
    });
    change.expect("it has left for that view")
}

/// The VIEW-CHANGE of the faulty replica. Of the last number in `honest` it reports only `last`.
fn lie(net: &Net, honest: &ViewChange, view: u64, last: Option<Vote>) -> ViewChange {
    let mut votes = honest.accepted.clone();
    votes.pop();
    votes.extend(last);
    let (replica, view, prepared, accepted) = (ReplicaId(1), View(view), votes.clone(), votes);
    ViewChange { replica, view, prepared, accepted, ..honest.clone() }
        .sign(&net.cluster.id, &key(1))
}

/// A valid beginning of view 1.
fn new_view(net: &Net, changes: Vec<ViewChange>) -> Message {
    let choice = choose(&net.cluster, &changes).expect("a choice");
    let (view, stable, chosen) = (View(1), choice.stable, choice.chosen);
    let new_view = NewView { view, changes, stable, chosen, signature: Signature::NONE };
    Message::NewView(new_view.sign(&net.cluster.id, &key(1)))
}

/// View 1 would begin with a batch that only replica 0 has accepted. Its primary shows that to
/// nobody, and view 2 decides another one. Then it perhaps `shows` it to the laggard.
fn late_new_view(shows: bool) {
    let net = &mut Net::new(4);
    let mount = net.mount(1);
    net.run(SECOND);
    let seq = net.hosts[0].replica.reached().next();
    net.rule(|packet| match &packet.message {
        Message::PrePrepare(proposal) if proposal.view == View(0) => Routing::Lose,
        Message::NewView(_) if packet.from == Machine(1) => Routing::Lose,
        Message::ViewChange(change) if change.view == View(1) => Routing::Pass,
        Message::Decided(_) | Message::Data(_) | Message::Request(_) => Routing::Pass,
        _ if packet.to == LAGGARD => Routing::Hold,
        _ => Routing::Pass,
    });
    let made = net.submit(mount, mkdir(ROOT, "a"));
    net.run(MILLI);
    [0, 2].into_iter().for_each(|at| net.step(at, Input::Rotate));
    let has_learnt = |net: &Net| net.hosts[3].replica.executed() >= seq;
    assert!(net.until(10 * SECOND, has_learnt), "{}", net.summary());
    assert_eq!(net.hosts[3].replica.view(), View(1));
    net.wait(made).expect("an answer").unwrap();
    net.hosts[1].runs = false;
    let (zero, two) = (change_of(net, 0, 1), change_of(net, 2, 1));
    let one = lie(net, &zero, 1, zero.accepted.last().copied());
    if shows {
        net.say(Machine(1), LAGGARD, new_view(net, vec![zero, one, two]));
    }
    net.run(MILLI);
    net.rule(|_| Routing::Pass);
    net.run(SECOND);
    assert!(!net.hosts[3].replica.is_diverged(), "a correct replica has stopped");
    net.call(mount, mkdir(ROOT, "b")).unwrap();
}

#[test]
fn a_new_view_that_is_over_stops_no_replica() {
    late_new_view(true);
}

#[test]
fn control_a_new_view_is_never_shown() {
    late_new_view(false);
}

/// For number 128, the laggard prepares `mkdir a` in view 0, and accepts an empty batch in view 1.
/// View 2 decides `mkdir a`, and the laggard signs the checkpoint. Then it perhaps `prepares` the
/// empty batch, and restarts.
fn late_prepares(prepares: bool) {
    let (net, seq) = (&mut Net::new(4), Seq(128));
    let mount = net.mount(1);
    net.run(SECOND);
    while net.hosts[0].replica.reached() < Seq(127) {
        net.call(mount, Operation::Null).unwrap();
        net.run(MILLI);
    }
    let liar = Liar::take_over(net, 1);
    // Replica 2 hears nothing more of view 0, and replica 0 only the proposal that it makes.
    net.rule(|packet| match &packet.message {
        Message::PrePrepare(_) if packet.to == Machine(2) => Routing::Lose,
        Message::Prepare(_) | Message::Commit(_) if packet.to != LAGGARD => Routing::Lose,
        _ => Routing::Pass,
    });
    let made = net.submit(mount, mkdir(ROOT, "a"));
    net.run(30 * MILLI);
    let first = net.last(|packet| match &packet.message {
        Message::Prepare(votes) if packet.from == Machine(0) => votes.last().copied(),
        _ => None,
    });
    let first = first.filter(|vote| vote.seq == seq).expect("it has voted");
    liar.say(net, &[3], &Message::Prepare(vec![first]));
    net.run(MILLI);
    [0, 2].into_iter().for_each(|at| net.step(at, Input::Rotate));
    net.run(MILLI);

    // View 1 begins on replicas 2 and 3. The vote of replica 2 is on its way for long.
    net.rule(|packet| match &packet.message {
        Message::Decided(_) => Routing::Pass,
        Message::NewView(begun) if begun.view == View(1) => Routing::Lose,
        Message::Checkpoint(_) => Routing::Hold,
        _ if packet.to == LAGGARD => Routing::Hold,
        _ => Routing::Pass,
    });
    let (zero, two) = (change_of(net, 0, 1), change_of(net, 2, 1));
    let begun = new_view(net, vec![zero.clone(), lie(net, &zero, 1, None), two]);
    liar.say(net, &[2, 3], &begun);
    let batch = Batch { requests: Vec::new(), time: net.now().wall };
    let second = Vote { view: View(1), seq, digest: batch.digest(&net.cluster.id) };
    let proposal = PrePrepare { view: View(1), seq, batch, fast: false };
    liar.say(net, &[2, 3], &Message::PrePrepare(proposal));
    net.run(30 * MILLI);

    // View 2 chooses the first batch.
    liar.say(net, &[0, 2], &Message::ViewChange(lie(net, &zero, 2, Some(first))));
    assert!(net.until(SECOND, |net| net.hosts[0].replica.is_active()), "{}", net.summary());
    let third = Vote { view: View(2), ..first };
    liar.say(net, &[0, 2], &Message::Prepare(vec![third]));
    liar.say(net, &[0, 2], &Message::Commit(vec![third]));
    assert!(net.until(SECOND, |net| net.hosts[3].replica.executed() == seq), "{}", net.summary());
    assert_eq!(net.hosts[3].replica.decided(seq), Some(first.digest));
    net.wait(made).expect("an answer").unwrap();

    if prepares {
        let sent = Message::Prepare(vec![second]);
        assert!(net.sent.iter().any(|of| of.from == Machine(2) && of.message == sent));
        [1, 2].into_iter().for_each(|from| net.say(Machine(from), LAGGARD, sent.clone()));
        net.run(MILLI);
    }
    net.restart(3, key(3));
    let decided = [0, 2, 3].map(|at| net.hosts[at].replica.decided(seq));
    net.rule(|_| Routing::Pass);
    net.run(5 * SECOND);
    let stopped = net.hosts[3].replica.is_diverged();
    assert_eq!((decided, stopped, &net.accused[..]), ([Some(first.digest); 3], false, &[][..]));
    assert_eq!(net.call(mount, mkdir(ROOT, "a")).map(drop), Err(Errno::EEXIST));
}

#[test]
fn a_restart_does_not_take_a_batch_that_prepared_late_for_the_decided_one() {
    late_prepares(true);
}

#[test]
fn control_nothing_prepares_late() {
    late_prepares(false);
}

/// The laggard prepares `mkdir a` in view 0, learns that view 2 has decided it, and answers. It
/// perhaps `restarts`, and is shown view 1, which has an empty batch there. Replica 0 lacks the
/// votes for the batch before.
fn read_in_former_view(restarts: bool) {
    let net = &mut Net::new(4);
    let (mount, reader) = (net.mount(1), net.mount(2));
    net.run(SECOND);
    net.rule(|packet| match packet.message {
        Message::Prepare(_) | Message::Decided(_) if packet.to == Machine(0) => Routing::Lose,
        _ => Routing::Pass,
    });
    net.call(mount, Operation::Null).unwrap();
    let liar = Liar::take_over(net, 1);
    let seq = liar.seq;
    net.rule(|packet| match &packet.message {
        Message::PrePrepare(_) if packet.to == Machine(2) => Routing::Lose,
        Message::Prepare(_) | Message::Decided(_) if packet.to != LAGGARD => Routing::Lose,
        _ => Routing::Pass,
    });
    let made = net.submit(mount, mkdir(ROOT, "a"));
    net.run(30 * MILLI);
    let first = net.last(|packet| match &packet.message {
        Message::Prepare(votes) if packet.from == Machine(0) => {
            votes.iter().find(|vote| vote.seq == seq).copied()
        }
        _ => None,
    });
    let first = first.expect("it has voted");
    liar.say(net, &[3], &Message::Prepare(vec![first]));
    net.run(MILLI);
    [0, 2].into_iter().for_each(|at| net.step(at, Input::Rotate));
    net.run(30 * MILLI);
    net.rule(|packet| match (packet.from, packet.to, &packet.message) {
        (_, Machine(0), Message::Decided(_)) => Routing::Hold,
        (Machine(2), _, Message::Decided(_)) => Routing::Pass,
        (Machine(_), LAGGARD, _) => Routing::Hold,
        _ => Routing::Pass,
    });
    let (zero, two) = (change_of(net, 0, 1), change_of(net, 2, 1));
    liar.say(net, &[0, 2], &Message::ViewChange(lie(net, &zero, 2, Some(first))));
    assert!(net.until(SECOND, |net| net.hosts[0].replica.is_active()), "{}", net.summary());
    let third = Vote { view: View(2), ..first };
    liar.say(net, &[0, 2], &Message::Prepare(vec![third]));
    liar.say(net, &[0, 2], &Message::Commit(vec![third]));
    liar.say(net, &[3], &Message::Decided(Decided { batches: vec![(seq, first.digest)] }));
    net.run(SECOND);
    liar.echo(net, 3, mount);
    net.wait(made).expect("an answer").unwrap();

    if restarts {
        net.restart(3, key(3));
    }
    let decided = |seq| (Seq(seq), net.hosts[2].replica.decided(Seq(seq)).unwrap());
    let batches = (1..seq.0).map(decided).collect();
    liar.say(net, &[3], &Message::Decided(Decided { batches }));
    net.run(3 * SECOND);
    let begun = new_view(net, vec![zero.clone(), lie(net, &zero, 1, None), two]);
    let batch = Batch { requests: Vec::new(), time: net.now().wall };
    liar.say(net, &[3], &begun);
    liar.say(net, &[3], &Message::PrePrepare(PrePrepare { view: View(1), seq, batch, fast: true }));
    net.run(MILLI);
    let found = net.submit(reader, lookup(ROOT, "a"));
    net.run(MILLI);
    liar.echo(net, 3, reader);
    net.run(MILLI);
    net.rule(|_| Routing::Pass);
    assert_eq!(net.wait(found).expect("an answer").map(drop), Ok(()), "mkdir had returned");
}

#[test]
fn a_restart_keeps_a_decision_that_was_learnt_from_a_later_view() {
    read_in_former_view(true);
}

#[test]
fn control_a_decision_is_kept_without_a_restart() {
    read_in_former_view(false);
}

/// The faulty replica alone has the certificate of checkpoint 128, so nobody has stored that state.
/// It perhaps `shows` it to the laggard, and falls silent.
fn unstored_state(shows: bool) {
    let net = &mut Net::new(4);
    let mount = net.mount(1);
    net.rule(|packet| match packet.message {
        _ if packet.to == LAGGARD => Routing::Lose,
        Message::Checkpoint(_) | Message::Data(_) if packet.from == Machine(1) => Routing::Lose,
        _ => Routing::Pass,
    });
    while net.hosts[0].replica.reached() < Seq(128) {
        net.call(mount, Operation::Null).unwrap();
    }
    let liar = Liar::take_over(net, 1);
    let (root, certificate) = net.hosts[1].replica.stable_certificate().expect("it alone");
    let stable = Message::Data(Data::Stable(certificate.to_vec(), root));
    while shows && !net.hosts[3].replica.is_transferring() {
        liar.say(net, &[3], &stable);
        net.run(100 * MILLI);
    }
    net.rule(|_| Routing::Pass);
    net.run(SECOND);
    net.call(mount, mkdir(ROOT, "a")).unwrap();
}

#[test]
fn a_transfer_of_a_state_that_nobody_has_stored_ends() {
    unstored_state(true);
}

#[test]
fn control_the_laggard_follows_by_the_log() {
    unstored_state(false);
}

/// The faulty primary 0 leaves the laggard out, and answers no client. While the laggard fetches
/// the decided batch, the primary perhaps tells it alone that it `leaves` the view.
fn left_while_fetching(leaves: bool) {
    let net = &mut Net::new(4);
    let mount = net.mount(1);
    net.run(SECOND);
    let mut liar = Liar::take_over(net, 0);
    net.rule(|packet| match packet.message {
        Message::Data(_) if packet.to == LAGGARD => Routing::Hold,
        _ => Routing::Pass,
    });
    let (made, seq) = (net.submit(mount, mkdir(ROOT, "a")), liar.seq);
    liar.order(net, &[1, 2], &[&net.last_request(mount)]);
    assert!(net.until(SECOND, |net| net.hosts[3].replica.decided(seq).is_some()));
    let change = ViewChange {
        replica: ReplicaId(0),
        view: View(1),
        stable: Seq(0),
        certificate: Vec::new(),
        prepared: Vec::new(),
        accepted: Vec::new(),
        chosen: Vec::new(),
        signature: Signature::NONE,
    };
    if leaves {
        liar.say(net, &[3], &Message::ViewChange(change.sign(&net.cluster.id, &key(0))));
    }
    net.run(MILLI);
    net.rule(|_| Routing::Pass);
    let answered = net.wait(made).is_some();
    let repeats = |of: &&Packet| of.from == Mount(mount) && of.to == LAGGARD;
    let repeats = net.sent.iter().filter(repeats).count();
    assert!(answered, "no answer in 60 s, after {repeats} messages{}", net.summary());
}

#[test]
fn a_replica_that_leaves_its_view_still_fetches_what_is_decided() {
    left_while_fetching(true);
}

#[test]
fn control_a_replica_stays_while_it_fetches() {
    left_while_fetching(false);
}
