//! A Byzantine replica sends a lagging one the blocks of an old state, one every 99 ms. The lagging
//! replica still fetches the newest state from the others, and soon.

#[path = "../../../../bftfs-proto/tests/core/support.rs"]
#[expect(dead_code, reason = "the core's own tests use all of it")]
mod support;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bftfs_proto::Digest;
use bftfs_proto::engine::{Input, Output, To};
use bftfs_proto::message::{
    Batch, Body, Data, Fetch, Message, PrePrepare, Request, StateRoot, Vote,
};
use bftfs_proto::replica::{Replica, Setup};
use bftfs_proto::types::{Now, Principal, ReplicaId, Seq, SessionId, SlotIndex, View, Wall};
use bftfs_sim::register::{Command, Registers};
use bftfs_state::{Children, Source as _, block_children};
use bftfs_state_memory::Memory;
use bytes::Bytes;
use support::{
    EPOCH, at, claim, client, cluster, id, open, replica, replica_signer, signed, verified,
};

/// Registers, each with a value that changes before every checkpoint.
const VALUES: u64 = 600;
/// Checkpoints of the others.
const ROUNDS: u64 = 6;
const MILLI: u64 = 1_000_000;
/// The Byzantine replica.
const LIAR: ReplicaId = ReplicaId(3);

struct Node {
    replica: Replica<Registers>,
    me: Principal,
    now: Now,
    blocks: Arc<Memory>,
    /// Its checkpoints.
    roots: BTreeMap<Seq, StateRoot>,
}

impl Node {
    fn new() -> Self {
        let blocks = Memory::new();
        let (cluster, me) = (cluster(4), ReplicaId(1));
        let setup = Setup { cluster, me, signer: replica_signer(1), source: blocks.clone() };
        let replica =
            Replica::recover(setup, Registers, at(0), None, vec![]).expect("an empty disk");
        Self { replica, me: support::replica(1), now: at(0), blocks, roots: BTreeMap::new() }
    }

    fn input(&mut self, input: Input) -> Vec<(To, Message)> {
        self.replica.handle(self.now, input);
        let mut sent = Vec::new();
        while let Some(output) = self.replica.poll_output() {
            match output {
                Output::Send { to, message, .. } => sent.push((to, message)),
                Output::Checkpoint(snapshots) => {
                    self.roots.insert(snapshots.root.seq, snapshots.root);
                    snapshots.added.iter().for_each(|block| self.blocks.keep(block));
                }
                _ => {}
            }
        }
        sent
    }

    fn hear(&mut self, from: Principal, message: &Message) -> Vec<(To, Message)> {
        self.input(Input::Message(from, verified(from, self.me, message)))
    }

    /// Makes it execute `requests`, and confirms its checkpoints.
    fn order(&mut self, seq: u64, requests: &[Request]) {
        let digests = requests.iter().map(|request| request.digest(&id())).collect();
        let batch = Batch { requests: digests, time: Wall(EPOCH) };
        let vote = Vote { view: View(0), seq: Seq(seq), digest: batch.digest(&id()) };
        for request in requests {
            self.hear(client(1), &Message::Request(request.clone()));
        }
        let propose =
            Message::PrePrepare(PrePrepare { view: View(0), seq: Seq(seq), batch, fast: false });
        self.hear(replica(0), &propose);
        for other in [0, 2] {
            self.hear(replica(other), &Message::Prepare(vec![vote]));
        }
        self.hear(replica(0), &Message::Commit(vec![vote]));
        for (_, message) in self.hear(replica(2), &Message::Commit(vec![vote])) {
            let Message::Checkpoint(own) = message else { continue };
            for other in [0, 2] {
                let claim = claim(other, own.seq.0, own.state);
                self.hear(replica(other), &Message::Checkpoint(claim));
            }
        }
        assert_eq!(self.replica.executed(), Seq(seq));
    }

    /// Returns what it requests in the next millisecond.
    fn asks(&mut self) -> Vec<(ReplicaId, Fetch)> {
        self.now = at(self.now.mono.0 + MILLI);
        let mut asked = Vec::new();
        while self.replica.poll_timeout().is_some_and(|due| due <= self.now.mono) {
            for (to, message) in self.input(Input::Timeout) {
                if let (To::One(Principal::Replica(of)), Message::Fetch(wanted)) = (to, message) {
                    asked.extend(wanted.into_iter().map(|what| (of, what)));
                }
            }
        }
        asked
    }

    fn stable(&self, seq: Seq) -> Message {
        let root = self.roots[&seq];
        let certificate = [0, 2, 3].map(|by| claim(by, seq.0, root.digest(&id())));
        Message::Data(Data::Stable(certificate.into(), root))
    }

    fn block(&self, digest: Digest) -> Message {
        let bytes = self.blocks.get(&digest).expect("it was in a checkpoint");
        Message::Data(Data::Block(digest, bytes))
    }

    /// Returns the blocks of a checkpoint, each page before its children.
    fn blocks(&self, seq: Seq) -> Vec<Digest> {
        let root = self.roots[&seq];
        let (mut pages, mut blocks) = (vec![root.sessions, root.service], Vec::new());
        while let Some(page) = pages.pop() {
            blocks.push(page);
            let bytes = self.blocks.get(&page).expect("it was in a checkpoint");
            match block_children(&page, &bytes).expect("as made") {
                Children::Pages(children) => pages.extend(children),
                Children::Values(values) => blocks.extend(values),
            }
        }
        blocks
    }
}

fn put(register: u64, number: u64, round: u64) -> Request {
    let mut value = vec![u8::try_from(round).expect("few rounds"); 600];
    value[..8].copy_from_slice(&register.to_le_bytes());
    let command = Command::Put(Bytes::copy_from_slice(&register.to_be_bytes()), value.into());
    let slot = SlotIndex(u16::try_from(register % 64).expect("a slot"));
    signed(1, Body::Operation(SessionId(1), slot, number, command.encode()))
}

/// A replica whose entire state changes between any two checkpoints.
fn ahead() -> Node {
    let mut node = Node::new();
    node.order(1, &[open(1, 9)]);
    let (mut seq, mut numbers) = (1, BTreeMap::<u64, u64>::new());
    for round in 0..ROUNDS {
        let batches = if round == 0 { support::K - 1 } else { support::K };
        for part in 0..batches {
            let registers = part * VALUES / batches..(part + 1) * VALUES / batches;
            let requests = registers.map(|register| {
                let number = numbers.entry(register % 64).or_default();
                *number += 1;
                put(register, *number, round)
            });
            seq += 1;
            node.order(seq, &requests.collect::<Vec<_>>());
        }
    }
    node
}

#[test]
fn a_slow_transfer_of_an_old_state_does_not_delay_the_newest() {
    let ahead = ahead();
    let (old, newest) = (ahead.stable(Seq(support::K)), ahead.replica.stable());
    let new = ahead.stable(newest);
    // Correct replicas keep two checkpoints.
    let kept: BTreeSet<Digest> = [newest, Seq(newest.0 - support::K)]
        .into_iter()
        .flat_map(|seq| ahead.blocks(seq))
        .collect();
    let mut node = Node::new();
    // It learns that it lags, and the Byzantine replica is the first to offer a state.
    let Message::Data(Data::Stable(claims, _)) = &new else { unreachable!("as made") };
    for claim in claims {
        node.hear(Principal::Replica(claim.replica), &Message::Checkpoint(claim.clone()));
    }
    while !node.replica.is_transferring() {
        node.asks();
        node.hear(Principal::Replica(LIAR), &old);
    }
    let begun = node.now.mono.0 / MILLI;
    let mut dripping = ahead.blocks(Seq(support::K)).into_iter();
    while node.replica.executed() < newest {
        let millis = node.now.mono.0 / MILLI - begun;
        assert!(millis < 2000, "it still fetches the old state");
        for (of, what) in node.asks() {
            if let Fetch::Block(digest) = what
                && of != LIAR
                && kept.contains(&digest)
            {
                node.hear(Principal::Replica(of), &ahead.block(digest));
            }
        }
        if millis % 100 == 50 {
            node.hear(replica(0), &new);
        }
        // Just before the timeout, so that there is always some progress.
        if millis.is_multiple_of(99)
            && let Some(digest) = dripping.next()
        {
            node.hear(Principal::Replica(LIAR), &ahead.block(digest));
        }
    }
}
