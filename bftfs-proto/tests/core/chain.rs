//! The chain of members: how those who slept over changes find the present members, and that they
//! believe nobody else.

use bftfs_proto::Digest;
use bftfs_proto::auth::Signer;
use bftfs_proto::client::{Client, ClientInput, ClientOutput, How};
use bftfs_proto::config::{Cluster, EPOCH_VIEWS, MESSAGE_STEPS_MAX};
use bftfs_proto::engine::To;
use bftfs_proto::members::{Change, Members};
use bftfs_proto::message::{
    Answer, Basis, Checkpoint, Message, Phase, Reply, StateRoot, Status, Succession, Tag,
};
use bftfs_proto::types::{ClientId, Mono, ReplicaId, SessionId, SlotIndex, View, Wall};
use bytes::Bytes;

use super::members::{changed, following, members, next_signer, replacements, take_effect};
use super::support::*;
use super::view_change::status;

/// A step from the members of `known`, signed for the state with which it takes effect.
fn step(known: &Cluster, change: Change, by: &[(u32, Signer)]) -> Succession {
    let Members { generation, history: before, .. } = known.members;
    let seq = known.in_effect(change.former.until);
    let root = StateRoot { members: change.history(&before), ..root(seq.0, Wall(EPOCH)) };
    let sign = |(id, signer): &(u32, Signer)| {
        Checkpoint::sign(&self::id(), signer, ReplicaId(*id), seq, root.digest(&self::id()))
    };
    let certificate = by.iter().map(sign).collect();
    Succession { generation: generation + 1, before, change, root, certificate }
}

/// Replicas that have never changed, with their keys.
fn founders(n: usize) -> Vec<(u32, Signer)> {
    (0..u32::try_from(n).unwrap()).map(|id| (id, replica_signer(id))).collect()
}

/// The chain of these changes. The first replicas, which stay, have signed each.
pub(crate) fn chain(known: &Cluster, changes: &[Change]) -> Vec<Succession> {
    let mut known = known.clone();
    let mut next = |change: &Change| {
        let step = step(&known, *change, &founders(known.quorum()));
        let mut members = known.members.clone();
        members.change(change);
        known.follow(members);
        step
    };
    changes.iter().map(&mut next).collect()
}

fn replaced(until: &[u64]) -> Vec<Succession> {
    chain(&cluster(4), &replacements(until))
}

/// Wrong steps from the first members to the second, each with what is wrong.
fn forged() -> Vec<(Succession, &'static str)> {
    let [good] = &replaced(&[2])[..] else { panic!("it is one") };
    let (known, change) = (cluster(4), good.change);
    let signed = |by: &[(u32, Signer)]| step(&known, change, by);
    let with = |wrong: fn(&mut Succession)| {
        let mut step = good.clone();
        wrong(&mut step);
        step
    };
    let twice = [founders(2), founders(1)].concat();
    let stranger = [founders(2), vec![(2, next_signer(1))]].concat();
    let unknown = [founders(2), vec![(4, replica_signer(4))]].concat();
    vec![
        (signed(&founders(2)), "two signatures are no quorum"),
        (signed(&twice), "one replica signs once"),
        (signed(&stranger), "the key of another"),
        (signed(&unknown), "there is no such replica"),
        (with(|step| step.change.key = Some(next_signer(5).public())), "they signed another key"),
        (with(|step| step.change.address.set_port(1)), "or another address"),
        (with(|step| step.root.seq.0 += K), "or another state"),
        (with(|step| step.before = Digest([7; 32])), "after other changes"),
        (with(|step| step.generation = 2), "it is the first change"),
        (step(&known, replacements(&[2, 99])[1], &founders(3)), "replica 3 had another key"),
    ]
}

#[test]
fn a_replica_that_missed_changes_asks_and_believes_proofs_only() {
    let mut late = Node::new(1);
    let Message::Status(said) = status(0, true, true) else { panic!("it is one") };
    let ahead = Status { view: View(2 * EPOCH_VIEWS), ..said };
    let outputs = late.receive(replica(2), &Message::Status(ahead));
    let asks = |to| to_one(replica(to), Message::AskMembers(0), 0);
    assert!(outputs.contains(&asks(2)), "{outputs:?}");
    for (wrong, why) in forged() {
        for by in [0, 2, 3] {
            late.now = at(late.now.mono.0 + 1_000_000_000);
            late.receive(replica(by), &Message::Members(vec![wrong.clone()]));
        }
        assert_eq!(late.replica.members().generation, 0, "{why}");
    }
    late.now = at(late.now.mono.0 + 1_000_000_000);
    // Nobody needs to be known who has the proof.
    late.receive(replica(9), &Message::Members(replaced(&[2, 99])));
    assert_eq!(late.replica.members(), &members(&[2, 99]));
    late.refuses(replica(2), &Message::Members(replaced(&[2])), "Stale");
}

#[test]
fn a_replica_shows_how_the_members_changed_also_after_a_restart() {
    let mut node = changed(&members(&[2]));
    take_effect(&mut node);
    let (mut again, _) = Node::with_journal(1, 4, node.records.clone());
    for node in [&mut node, &mut again] {
        for from in [client(2), replica(2)] {
            let told = node.receive(from, &Message::AskMembers(0));
            let [Out::Send(To::One(to), Message::Members(steps), _)] = &told[..] else {
                panic!("{told:?}")
            };
            assert_eq!((*to, steps.len()), (from, 1));
            assert_eq!(steps[0].check(&cluster(4), &cluster(4).replicas), Ok(()));
            node.refuses(from, &Message::AskMembers(1), "Stale");
        }
    }
}

#[test]
fn a_new_machine_fetches_the_chain_from_before_it_came() {
    let until: Vec<u64> = (0..70).map(|nth| 2 + 100 * nth).collect();
    let steps = replaced(&until);
    let mut new = Node::begin(1, following(4, members(&until)), Vec::new(), at(0)).0;
    let asked = |outputs: &[Out]| {
        outputs.iter().find_map(|out| match out {
            Out::Send(To::One(to), Message::AskMembers(after), _) => Some((*to, *after)),
            _ => None,
        })
    };
    let mut ask = || std::iter::repeat_with(|| new.tick()).find_map(|outputs| asked(&outputs));
    let [(first, after), (second, _)] = [ask(), ask()].map(|asked| asked.expect("it asks"));
    assert_eq!(after, 70 - MESSAGE_STEPS_MAX as u64);
    assert_ne!(first, second, "the first may not answer");
    let (earlier, later) = steps.split_at(steps.len() - MESSAGE_STEPS_MAX);
    let mut forged = later.to_vec();
    forged[9].certificate[0] = forged[9].certificate[1].clone();
    new.receive(replica(0), &Message::Members(forged));
    let outputs = new.receive(replica(2), &Message::Members(later.to_vec()));
    assert_eq!(asked(&outputs), Some((replica(2), 0)), "it goes on at once");
    new.receive(replica(2), &Message::Members(earlier.to_vec()));
    let told = new.receive(client(1), &Message::AskMembers(0));
    let [Out::Send(_, Message::Members(one), _), Out::Send(_, Message::Members(two), _)] =
        &told[..]
    else {
        panic!("{told:?}")
    };
    assert_eq!((&one[..], &two[..]), steps.split_at(MESSAGE_STEPS_MAX));
    assert!((0..9).all(|_| asked(&new.tick()).is_none()), "nothing is missing");
}

/// Client 1 with a session, and how it learns of members.
struct Mount(Client);

impl Mount {
    fn new() -> Self {
        let mut mount = Self(Client::new(cluster(4), ClientId(1), client_signer(1), 9, at(0)));
        let opened = reply(Tag::Open(9), Answer::Opened(SessionId(1)));
        (0..3).for_each(|by| drop(mount.receive(by, &opened)));
        mount
    }

    fn input(&mut self, input: ClientInput) -> Vec<ClientOutput> {
        self.0.handle(at(0), input);
        std::iter::from_fn(|| self.0.poll_output()).collect()
    }

    fn receive(&mut self, by: u32, message: &Message) -> Vec<ClientOutput> {
        let message = verified(replica(by), client(1), message);
        self.input(ClientInput::Message(ReplicaId(by), message))
    }

    /// The generation that it follows after hearing this.
    fn hears(&mut self, by: u32, steps: &[Succession]) -> Option<u64> {
        let outputs = self.receive(by, &Message::Members(steps.to_vec()));
        outputs.into_iter().find_map(|output| match output {
            ClientOutput::Members(members) => Some(members.generation),
            _ => None,
        })
    }
}

#[test]
fn a_client_follows_proven_members_only() {
    let mut mount = Mount::new();
    for (wrong, why) in forged() {
        let heard = (0..4).find_map(|by| mount.hears(by, std::slice::from_ref(&wrong)));
        assert_eq!(heard, None, "{why}");
    }
    let steps = replaced(&[2, 99, 200]);
    assert_eq!(mount.hears(0, &steps[1..]), None, "it does not know who signed that");
    assert_eq!(mount.hears(9, &steps[..2]), Some(2), "it slept over the first change");
    assert_eq!(mount.hears(0, &steps[..1]), None, "never back");
    let outputs = mount.input(ClientInput::Connected(ReplicaId(1)));
    let asks = |output: &ClientOutput| {
        matches!(output, ClientOutput::Send { message: Message::AskMembers(2), .. })
    };
    assert!(outputs.iter().any(asks));
    assert_eq!(mount.hears(0, &steps), Some(3), "it leaves out what it knows");
}

#[test]
fn a_nudge_of_a_former_machine_does_not_count() {
    let (old, new) = (replica_signer(3), replica_signer(23));
    let change = super::members::becomes(3, Some(&old), Some(&new), 2);
    let (mut mount, nudge) = (Mount::new(), Message::Nudge(SessionId(1), "about".into()));
    let is_accepted = |mount: &mut Mount, by| {
        mount.receive(by, &nudge).iter().any(|output| matches!(output, ClientOutput::Event(_)))
    };
    assert!(!is_accepted(&mut mount, 3));
    assert_eq!(mount.hears(0, &[step(&cluster(4), change, &founders(4)[..3])]), Some(1));
    assert!(!is_accepted(&mut mount, 0) && is_accepted(&mut mount, 1));
}

/// All machines of the first epoch were replaced, and somebody has their keys.
#[test]
fn former_keys_prove_nothing_to_those_who_know_later_ones() {
    let mut known = cluster(4);
    let replace = |id: u32| {
        let (old, new) = (replica_signer(id), replica_signer(20 + id));
        super::members::becomes(id, Some(&old), Some(&new), 2 + 100 * u64::from(id))
    };
    let mut mount = Mount::new();
    let mut keys: Vec<(u32, Signer)> = founders(4);
    for id in 0..4 {
        let step = step(&known, replace(id), &keys[..3]);
        assert_eq!(mount.hears(id, std::slice::from_ref(&step)), Some(u64::from(id) + 1));
        keys[id as usize].1 = replica_signer(20 + id);
        let mut members = known.members.clone();
        members.change(&step.change);
        known.follow(members);
    }
    // As if it had been in the first epoch, when these keys counted.
    let (old, new) = (replica_signer(23), replica_signer(30));
    for until in [1, 2, 999] {
        let forged = super::members::becomes(3, Some(&old), Some(&new), until);
        let forged = step(&known, forged, &founders(3));
        assert_eq!(mount.hears(0, &[forged]), None, "{until}");
    }
}

fn done(outputs: &[ClientOutput]) -> bool {
    outputs.iter().any(|output| matches!(output, ClientOutput::Complete { .. }))
}

#[test]
fn a_client_starts_again_in_a_new_epoch() {
    let (mut mount, operation) = (Mount::new(), Bytes::from_static(b"x"));
    let (how, deadline) = (How::Ordered, Mono(u64::MAX));
    mount.input(ClientInput::Submit { ticket: 1, operation, how, deadline });
    let tag = Tag::Ordered(SessionId(1), SlotIndex(0), 1);
    // The quorum of the next epoch may be larger.
    let phase = Phase::Prepared(View(EPOCH_VIEWS));
    let basis = Basis { phase, history: Digest::ZERO };
    let Message::Reply(answer) = reply(tag, result(b"x")) else { panic!("it is one") };
    let later = Message::Reply(Reply { basis, ..answer });
    assert!(!(0..4).any(|by| done(&mount.receive(by, &later))), "it does not know that epoch");
    let decided = reply(tag, result(b"x"));
    assert!(![0, 3].iter().any(|by| done(&mount.receive(*by, &decided))));
    assert_eq!(mount.hears(0, &chain(&cluster(4), &replacements(&[2]))), Some(1));
    let outputs = mount.input(ClientInput::Timeout);
    let asks = |output: &ClientOutput| {
        matches!(output, ClientOutput::Send { to: To::Replicas, message: Message::Request(_) })
    };
    assert!(outputs.iter().any(asks), "at once: {outputs:?}");
    assert_eq!([1, 2, 0].map(|by| done(&mount.receive(by, &later))), [false, false, true]);
}

/// Five replicas have voted on a read whose full answer is missing, and the last one is removed.
#[test]
fn the_vote_of_a_removed_replica_is_forgotten() {
    let mut mount = Mount(Client::new(cluster(5), ClientId(1), client_signer(1), 9, at(0)));
    let opened = reply(Tag::Open(9), Answer::Opened(SessionId(1)));
    (0..4).for_each(|by| drop(mount.receive(by, &opened)));
    let (operation, deadline) = (Bytes::from_static(b"x"), Mono(u64::MAX));
    mount.input(ClientInput::Submit { ticket: 1, operation, how: How::Read, deadline });
    let vote = |text: &'static [u8]| {
        let tag = Tag::Read(SessionId(1), 1);
        let Message::Reply(whole) = reply(tag, result(text)) else { panic!("it is one") };
        Message::Reply(Reply { answer: None, ..whole })
    };
    (0..5).for_each(|by| drop(mount.receive(by, &vote(b"old"))));
    let removal = super::members::becomes(4, Some(&replica_signer(4)), None, 2);
    assert_eq!(mount.hears(0, &chain(&cluster(5), &[removal])), Some(1));

    let outputs = [0, 1].map(|by| mount.receive(by, &vote(b"new")));
    let orders = |output: &ClientOutput| {
        matches!(output, ClientOutput::Send { message: Message::Request(_), .. })
    };
    assert!(outputs.iter().flatten().any(orders), "no quorum is left: {outputs:?}");
}
