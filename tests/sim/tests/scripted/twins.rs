//! Twins (Bano et al., arXiv 2004.10617): two copies of one replica with the same key, each
//! connected to a part of the others. Each copy is correct; together they equivocate, vote twice
//! and forget, without an explicit attack.
//!
//! All partitions of the first rounds are enumerated.

use std::collections::{BTreeMap, VecDeque};

use bftfs_proto::engine::Input;
use bftfs_proto::message::{Body, Message, Request};
use bftfs_proto::types::{ClientId, Principal, ReplicaId, Seq};
use bftfs_sim::scripted::End::Machine;
use bftfs_sim::scripted::*;

/// Rounds in which the twins are separated.
const ROUNDS: u32 = 3;
/// Rounds after that, in which all machines are connected.
const HEALED_ROUNDS: u64 = 60;
/// Duration of a round: after a few of them, a view times out.
const ROUND_NANOS: u64 = 120 * MILLI;
/// The time that a message takes: a round has six generations of them.
const DELAY_NANOS: u64 = ROUND_NANOS / 6;

/// The partition of one round: one bit per machine, set for the side of the second twin.
#[derive(Clone, Copy)]
struct Sides(u8);

impl Sides {
    fn connected(self, a: usize, b: usize) -> bool {
        (self.0 >> a) & 1 == (self.0 >> b) & 1
    }
}

/// A client sends a request for a session to a machine.
fn ask(net: &mut Net, client: u32, at: usize) {
    let request = Request::new(ClientId(client), Body::Open(1, client.into()), ReplicaId(0));
    let request = Message::Request(request.sign(&net.cluster.id, &key(100 + client)));
    let from = Principal::Client(ClientId(client));
    net.step(at, Input::Message(from, framed(from, &request).unwrap()));
}

fn partition(net: &mut Net, sides: Sides) {
    net.rule(move |packet| match (packet.from, packet.to) {
        (Machine(from), Machine(to)) if sides.connected(from, to) => Routing::Delay(DELAY_NANOS),
        _ => Routing::Lose,
    });
}

/// The first replicas have twins, which are the machines from 4 on. In the first round, each side
/// receives the request of a different client; in the end, all machines receive both.
fn run(twins: u32, rounds: &[Sides]) {
    let net = &mut Net::new(4);
    (0..twins).for_each(|id| _ = net.start(id, key(id), Vec::new()));
    net.hosts.iter_mut().for_each(|host| host.replica.policy = None);
    net.notes = Some(VecDeque::new());
    let (all, correct) = (0..net.hosts.len(), twins as usize..4);

    partition(net, rounds[0]);
    all.clone().for_each(|at| ask(net, if rounds[0].connected(0, at) { 1 } else { 2 }, at));
    for sides in rounds {
        partition(net, *sides);
        net.run(ROUND_NANOS);
    }
    partition(net, Sides(0));
    for at in all {
        ask(net, 1, at);
        ask(net, 2, at);
    }
    net.run(HEALED_ROUNDS * ROUND_NANOS);

    let mut decided = BTreeMap::new();
    for note in net.notes.iter().flatten() {
        if let Note::Decided(at, seq, digest) = note
            && correct.contains(at)
        {
            let first = *decided.entry(seq).or_insert(digest);
            assert_eq!(first, digest, "I1: machine {at} decided otherwise for {seq:?}");
        }
    }
    let end = |Server { replica, .. }: &Server| {
        (replica.executed(), replica.digest_from_scratch(), replica.status().waiting)
    };
    let ends: Vec<_> = net.hosts[correct].iter().map(end).collect();
    assert!(ends[0].0 > Seq(0) && ends[0].2 == 0, "I13: something waits: {:?}", ends[0]);
    assert!(ends.iter().all(|end| *end == ends[0]), "I13: they differ: {ends:?}");
}

#[test]
fn all_partitions_of_a_twin_preserve_agreement_and_progress() {
    // Machines 1, 2 and 3 are on either side in each round; the twins are never on the same side.
    for scenario in 0..8_u32.pow(ROUNDS) {
        let sides = |round: u32| {
            let bits = (scenario >> (3 * round)) & 7;
            Sides(u8::try_from(bits << 1).expect("three bits") | 1 << 4)
        };
        let rounds: Vec<Sides> = (0..ROUNDS).map(sides).collect();
        run(1, &rounds);
    }
}

/// A negative control: each side has a quorum, and time to send its COMMITs.
#[test]
#[should_panic(expected = "I1")]
fn two_pairs_of_twins_are_more_than_four_replicas_tolerate() {
    run(2, &[Sides(0b11_1000); 2]);
}
