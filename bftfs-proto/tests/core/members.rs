//! Replicas that come, go, or get another key or address while the cluster runs.

use bftfs_proto::Digest;
use bftfs_proto::auth::Signer;
use bftfs_proto::config::{Cluster, EPOCH_VIEWS};
use bftfs_proto::engine::{Record, To};
use bftfs_proto::evidence::Evidence;
use bftfs_proto::members::{Change, FORMER_KEYS_MAX, Former, Members};
use bftfs_proto::message::{
    Body, Checkpoint, Data, Decided, Message, NewView, Request, ViewChange, Vote,
};
use bftfs_proto::types::{ReplicaId, Seq, View};

use super::chain::chain;
use super::support::*;
use super::view_change::{change, new_view, status};

/// The checkpoint with which a change in batch 2 takes effect.
const END: u64 = 3 * K;

/// The key of the machine that replaces replica 3 for the nth time.
pub(crate) fn next_signer(nth: u32) -> Signer {
    replica_signer(3 + 10 * nth)
}

/// After batch `until`, a replica with the key of one signer has that of another.
pub(crate) fn becomes(
    id: u32,
    former: Option<&Signer>,
    new: Option<&Signer>,
    until: u64,
) -> Change {
    let (key, former) = (new.map(Signer::public), former.map(Signer::public));
    let former = Former { key: former, until: Seq(until) };
    Change { replica: ReplicaId(id), key, address: ([192, 0, 2, 3], 4800).into(), former }
}

/// Replica 3 is replaced after each of these batches.
pub(crate) fn replacements(until: &[u64]) -> Vec<Change> {
    let replaced = |(nth, until): (u32, &u64)| {
        becomes(3, Some(&next_signer(nth)), Some(&next_signer(nth + 1)), *until)
    };
    (0..).zip(until).map(replaced).collect()
}

fn after(changes: &[Change]) -> Members {
    let mut members = Members::default();
    changes.iter().for_each(|change| members.change(change));
    members
}

/// Replica 3 was replaced after each of these batches.
pub(crate) fn members(changes: &[u64]) -> Members {
    after(&replacements(changes))
}

/// Replica 4 comes with batch 2.
fn addition() -> Change {
    becomes(4, None, Some(&replica_signer(4)), 2)
}

fn added() -> Members {
    after(&[addition()])
}

pub(crate) fn following(n: u32, members: Members) -> Cluster {
    let mut cluster = cluster(n);
    assert!(cluster.follow(members).is_some());
    cluster
}

/// Backup 1 with a session, after batch 2 changed the members, up to the checkpoint that this waits
/// for. The others have not signed that yet.
pub(crate) fn changed(members: &Members) -> Node {
    let mut node = Node::new(1);
    node.order(1, &[&open(1, 9)]);
    node.order(2, &[&change_members(1, members)]);
    (3..END).for_each(|seq| drop(node.order_on(seq, &[&append(seq - 1, b"x")])));
    node.order(END, &[&append(END - 1, b"x")]);
    node
}

/// Makes the checkpoint stable. Returns the outputs.
pub(crate) fn take_effect(node: &mut Node) -> Vec<Out> {
    assert_eq!(node.replica.members().generation, 0, "the checkpoint is not stable");
    let state = node.replica.digest_from_scratch();
    let claims = [0, 2].map(|by| (replica(by), Message::Checkpoint(claim(by, END, state))));
    claims.iter().flat_map(|(from, claim)| node.receive(*from, claim)).collect()
}

fn view_changes(outputs: &[Out]) -> Vec<&ViewChange> {
    let change = |out| match out {
        &Out::Send(To::Replicas, Message::ViewChange(ref change), _) => Some(change),
        _ => None,
    };
    outputs.iter().filter_map(change).collect()
}

fn votes(outputs: &[Out]) -> bool {
    outputs.iter().any(|out| matches!(out, Out::Append(Record::Accepted { .. })))
}

#[test]
fn a_change_begins_an_epoch_with_a_view_of_its_own() {
    let mut node = changed(&members(&[2]));
    let outputs = take_effect(&mut node);
    assert_eq!(node.replica.members(), &members(&[2]));
    let told = outputs.iter().find(|out| matches!(out, Out::Send(_, Message::Members(_), _)));
    let Some(Out::Send(To::One(to), Message::Members(steps), after)) = told else {
        panic!("{outputs:?}")
    };
    assert_eq!((*to, steps.len(), steps[0].change), (client(1), 1, replacements(&[2])[0]));
    assert!(after.0 > 0, "after the record of the change");
    let [own] = view_changes(&outputs)[..] else { panic!("{outputs:?}") };
    assert_eq!((own.view, own.stable), (View(EPOCH_VIEWS), Seq(END)));
    node.refuses(replica(0), &Message::ViewChange(change(0, 1, &[], &[])), "Stale");
    let same = |by| {
        let same = ViewChange { replica: ReplicaId(by), ..own.clone() };
        same.sign(&id(), &replica_signer(by))
    };
    let begins = |stable, changes| {
        let begins = new_view(EPOCH_VIEWS, changes, vec![]);
        Message::NewView(NewView { stable, ..begins }.sign(&id(), &replica_signer(0)))
    };
    let empty = [0, 1, 2].map(|by| change(by, EPOCH_VIEWS, &[], &[])).into();
    node.receive(replica(0), &begins(Seq(0), empty));
    assert!(!node.replica.is_active(), "it must begin where the epoch does");
    node.now = at(1_000_000_000);
    node.receive(replica(0), &begins(Seq(END), [0, 1, 2].map(same).into()));
    assert!(node.replica.is_active() && node.replica.is_voting());
    node.refuses(replica(1), &Message::NewView(new_view(5, vec![], vec![])), "Role");
    node.refuses(replica(2), &Message::NewView(new_view(6, vec![], vec![])), "Stale");
}

#[test]
fn nothing_is_ordered_past_the_end_of_an_epoch() {
    for members in [Members::default(), members(&[2])] {
        let (mut node, goes_on) = (changed(&members), members.generation == 0);
        let next = batch(&[&append(END, b"x")]);
        node.ask(&append(END, b"x"));
        assert_eq!(votes(&node.receive(replica(0), &pre_prepare(END + 1, &next))), goes_on);
        let decided = vec![(Seq(END + 1), next.digest(&id()))];
        for by in [0, 2] {
            node.receive(replica(by), &Message::Decided(Decided { batches: decided.clone() }));
        }
        assert_eq!(node.replica.decided(Seq(END + 1)).is_some(), goes_on);
    }
}

#[test]
fn a_change_takes_effect_soon_although_nobody_has_requests() {
    let proposals = |outputs: &[Out]| {
        outputs.iter().filter(|out| matches!(out, Out::Send(_, Message::PrePrepare(_), _))).count()
    };
    let decide = |node: &mut Node, outputs: &[Out]| -> Vec<Out> {
        let batches = outputs.iter().filter_map(|out| match out {
            Out::Send(_, Message::PrePrepare(p), _) => Some((p.seq.0, p.batch.clone())),
            _ => None,
        });
        let votes = batches.flat_map(|(seq, batch)| {
            [1, 2].map(|by| [(by, prepare(seq, &batch)), (by, commit(seq, &batch))])
        });
        let votes: Vec<_> = votes.flatten().collect();
        votes.iter().flat_map(|(by, vote)| node.receive(replica(*by), vote)).collect()
    };
    let mut node = Node::new(0);
    let outputs = node.ask(&open(1, 9));
    decide(&mut node, &outputs);
    let outputs = node.ask(&append(1, b"x"));
    assert_eq!(proposals(&decide(&mut node, &outputs)), 0);
    let outputs = node.ask(&change_members(2, &members(&[3])));
    let outputs = decide(&mut node, &outputs);
    assert_eq!(proposals(&outputs), 4, "the pipeline is full of empty batches");
    node.ask(&append(3, b"y"));
    let outputs = decide(&mut node, &outputs);
    let next = outputs.iter().find_map(|out| match out {
        Out::Send(_, Message::PrePrepare(p), _) => Some(p.batch.requests.len()),
        _ => None,
    });
    assert_eq!(next, Some(1), "who waits comes first");
}

#[test]
fn a_machine_that_has_just_come_does_not_lead() {
    assert_eq!(following(4, members(&[2])).first_view(), View(EPOCH_VIEWS));
    let first = becomes(0, Some(&replica_signer(0)), Some(&replica_signer(14)), 2);
    assert_eq!(following(4, after(&[first])).first_view(), View(EPOCH_VIEWS + 1));
}

#[test]
fn a_checkpoint_counts_among_the_members_of_its_time() {
    let replaced = following(4, members(&[2]));
    let signed = |cluster: &Cluster, signer: &Signer, by, seq| {
        let claim = Checkpoint::sign(&id(), signer, ReplicaId(by), Seq(seq), Digest::ZERO);
        cluster.verify_checkpoint(&claim).is_ok()
    };
    let by_third = |nth, seq| signed(&replaced, &next_signer(nth), 3, seq);
    assert!(by_third(0, END) && !by_third(0, END + K), "the former key until the end");
    assert!(!by_third(1, END) && by_third(1, END + K), "the present one after that");
    let grown = following(4, added());
    assert_eq!([END, END + K].map(|seq| grown.quorum_at(Seq(seq))), [3, 4]);
    let by_fourth = |seq| signed(&grown, &replica_signer(4), 4, seq);
    assert!(!by_fourth(END) && by_fourth(END + K), "it was not there");
    assert_eq!(grown.before().map(|before| before.n()), Some(4));
}

#[test]
fn a_replaced_replica_only_shows_the_proof() {
    let other = becomes(1, Some(&replica_signer(1)), Some(&replica_signer(14)), 2);
    let other = after(&[other]);
    let mut node = changed(&other);
    let outputs = take_effect(&mut node);
    assert!(outputs.iter().any(|out| matches!(out, Out::Append(Record::Members(..)))));
    assert!(!outputs.iter().any(|out| matches!(out, Out::Send(..))), "{outputs:?}");
    assert!(node.replica.is_replaced());
    assert_eq!(node.replica.poll_timeout(), None);
    let told = node.receive(replica(0), &status(0, true, true));
    let [Out::Send(to, Message::Data(Data::Stable(proof, root)), _), members] = &told[..] else {
        panic!("{told:?}")
    };
    assert_eq!((to, proof.len(), root.seq), (&To::One(replica(0)), 3, Seq(END)));
    let steps = Message::Members(node.replica.successions());
    assert!(matches!(members, Out::Send(whom, sent, _) if (whom, sent) == (to, &steps)));
    assert_eq!(node.receive(replica(0), &pre_prepare(END + 1, &batch(&[]))), []);

    let again = |signer| {
        let cluster = following(4, other.clone());
        Node::with_key(replica_signer(signer), 1, cluster, Vec::new(), at(0)).0
    };
    assert!(again(1).replica.is_replaced());
    assert!(!again(14).replica.is_replaced(), "with its new key it continues");
}

#[test]
fn a_new_replica_votes_once_it_belongs_to_the_cluster() {
    let mut node = Node::begin(4, cluster(4), Vec::new(), at(0)).0;
    let empty = batch(&[]);
    assert!(!votes(&node.receive(replica(0), &pre_prepare(1, &empty))));
    let removal = becomes(4, Some(&replica_signer(4)), None, 100);
    let [comes, goes] = &chain(&cluster(4), &[addition(), removal])[..] else { panic!("two") };
    let outputs = node.receive(replica(0), &Message::Members(vec![comes.clone()]));
    let [own] = view_changes(&outputs)[..] else { panic!("{outputs:?}") };
    assert_eq!(own.view, View(EPOCH_VIEWS));
    assert!(!node.replica.is_voting(), "it lacks the state");
    assert_eq!(following(4, after(&[addition(), removal])).n(), 4);
    node.receive(replica(0), &Message::Members(vec![goes.clone()]));
    assert!(node.replica.is_replaced());
}

#[test]
fn an_epoch_outlasts_a_restart() {
    let mut node = changed(&members(&[2]));
    take_effect(&mut node);
    let (node, _) = Node::with_journal(1, 4, node.records);
    assert_eq!(node.replica.members(), &members(&[2]));
    assert_eq!(node.replica.view(), View(EPOCH_VIEWS));
}

#[test]
fn evidence_holds_after_the_accused_was_replaced() {
    let claim = |state| Checkpoint::sign(&id(), &next_signer(0), ReplicaId(3), Seq(K), state);
    let states = Evidence::State(claim(id()), vec![claim(Digest::ZERO)]);
    let votes = |digest| [Vote { view: View(0), seq: Seq(1), digest }];
    let changes = [id(), Digest::ZERO].map(|digest| change(3, 1, &[], &votes(digest)));
    let changes = Evidence::ViewChanges(changes.into());
    let mut cluster = cluster(4);
    assert!(states.holds(&cluster) && changes.holds(&cluster));
    assert!(cluster.follow(members(&[100 * L, 200 * L])).is_some());
    assert!(!changes.holds(&cluster), "the new machine did not sign it");
    assert!(states.held(&cluster) && changes.held(&cluster));
    assert_eq!(cluster.epochs().count(), 3);
    let first = cluster.epochs().last().expect("there is one");
    assert_eq!(first.replicas, self::cluster(4).replicas);
    assert_eq!(first.members, Members::default());
}

#[test]
fn members_with_too_many_former_keys_are_malformed() {
    let mut members = members(&[1; FORMER_KEYS_MAX + 5]);
    assert!(members.check().is_ok(), "the last ones are kept");
    let replaced = members.replicas.get_mut(&ReplicaId(3)).expect("it was replaced");
    replaced.former.push(replaced.former[0]);
    assert!(members.check().is_err());
}

/// Has the node accept a batch with a request of replica 3.
fn plant(node: &mut Node, seq: u64) {
    let planted = Request::new(ReplicaId(3).as_client(), Body::Open(1, 7), ReplicaId(0));
    let planted = planted.sign(&id(), &replica_signer(3));
    node.receive(replica(3), &Message::Data(Data::Request(planted.clone())));
    assert!(votes(&node.propose(seq, &batch(&[&planted]))));
}

#[test]
fn no_request_of_a_former_key_is_left_for_the_next_primary() {
    let mut node = Node::new(1);
    node.order(1, &[&open(1, 9)]);
    node.order(2, &[&change_members(1, &members(&[2]))]);
    plant(&mut node, 3);
    let winner = batch(&[&append(2, b"x")]);
    node.ask(&append(2, b"x"));
    [0, 2].into_iter().for_each(|by| drop(node.receive(replica(by), &decided(3, &winner))));
    node.receive(replica(0), &Message::Data(Data::Batch(winner)));
    (4..END).for_each(|seq| drop(node.order_on(seq, &[&append(seq - 1, b"x")])));
    node.order(END, &[&append(END - 1, b"x")]);
    take_effect(&mut node);
    assert_eq!((node.replica.members().generation, node.replica.sizes().bodies), (1, 0));
}

#[test]
fn a_restart_does_not_bring_the_request_of_a_former_key_back() {
    let mut node = Node::new(1);
    plant(&mut node, 1);
    node.receive(replica(0), &Message::Members(chain(&cluster(4), &replacements(&[2]))));
    let (node, _) = node.restart();
    assert_eq!((node.replica.members().generation, node.replica.status().waiting), (1, 0));
}
