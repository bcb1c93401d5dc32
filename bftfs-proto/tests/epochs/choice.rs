//! The members of each epoch, and how the program begins a view among them.

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;

use bftfs_proto::Digest;
use bftfs_proto::auth::PublicKey;
use bftfs_proto::config::Cluster;
use bftfs_proto::members::{self, Former, Members};
use bftfs_proto::message::ViewChange;
use bftfs_proto::replica::choose;
use bftfs_proto::types::{ReplicaId, Seq};

use super::replica::NewView;
use super::rules::{Broken, Change, Rules};
use super::said::{BATCHES, Batch, Digests, Said, lies};

/// The batch that changes the members. With a window of 2, their epoch ends with [`SEQS`]`[0]`.
const CHANGE: Seq = Seq(1);
/// The checkpoint that is stable everywhere at first.
const STABLE: Seq = Seq(2);
/// The program's sequence numbers for numbers 1 and 2.
const SEQS: [Seq; 2] = [Seq(3), Seq(4)];

/// The VIEW-CHANGEs from which a view begins, except for the votes in them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Round {
    pub(super) epoch: usize,
    pub(super) view: u8,
    /// One of them has the certificate.
    pub(super) from_checkpoint: bool,
    /// The faulty replica adds its own.
    pub(super) liar: bool,
}

/// The batches that can be chosen for a number. `None`: it is free.
type Findings = Vec<Option<Batch>>;

pub(super) struct Choice {
    /// By epoch.
    pub(super) clusters: [Cluster; 2],
    digests: Digests,
    known: HashMap<(Round, usize, Vec<Said>), Findings>,
}

impl Choice {
    pub(super) fn new(rules: &Rules) -> Self {
        let founders = if rules.change == Change::Remove { 5 } else { 4 };
        let keys = (0..founders).map(|id| PublicKey([id; 32])).collect();
        let mut old = Cluster::new(Digest::ZERO, keys, BTreeMap::new());
        (old.checkpoint_interval, old.window) = (1, 2);
        let id = if matches!(rules.change, Change::Add | Change::Remove) { 4 } else { 3 };
        let mut members = Members::default();
        members.change(&members::Change {
            replica: ReplicaId(id),
            key: (rules.change != Change::Remove).then_some(PublicKey([9; 32])),
            address: SocketAddr::from(([127, 0, 0, 1], 1)),
            former: Former { key: old.replicas.get(id as usize).copied(), until: CHANGE },
        });
        let mut new = old.clone();
        new.follow(members);
        assert_eq!(new.begun(), SEQS[0]);
        if rules.is_broken(Broken::BeginBelowEpoch) {
            new.members = Members::default();
        }
        Self { digests: Digests::of(&old.id), clusters: [old, new], known: HashMap::new() }
    }

    /// Every way in which a view can begin if correct replicas say this of each number.
    pub(super) fn new_views(&mut self, round: Round, said: &[Vec<Said>; 2]) -> Vec<NewView> {
        let from_checkpoint = round.from_checkpoint;
        let first = if from_checkpoint { vec![None] } else { self.findings(round, 0, &said[0]) };
        let mut all = Vec::new();
        for second in self.findings(round, 1, &said[1]) {
            let gap = second.filter(|_| !from_checkpoint).map(|_| Batch::Null);
            let begin = |first: &Option<Batch>| NewView {
                from_checkpoint,
                chosen: [first.or(gap), second],
            };
            all.extend(first.iter().map(begin));
        }
        all
    }

    /// A lie about one number does not affect the other, so each is tried alone.
    fn findings(&mut self, round: Round, number: usize, said: &[Said]) -> Findings {
        let mut key = (round, number, said.to_vec());
        key.2.sort_unstable();
        if let Some(known) = self.known.get(&key) {
            return known.clone();
        }
        let change = |(said, id)| self.change(id, round.view, number, said);
        let mut changes: Vec<ViewChange> = said.iter().zip(0..).map(change).collect();
        if round.from_checkpoint {
            changes[0].stable = SEQS[0];
        }
        let mut found = Vec::new();
        if round.liar {
            for lie in lies(round.view) {
                changes.truncate(said.len());
                changes.push(self.change(4, round.view, number, &lie));
                found.extend(self.choose(round, number, &changes));
            }
        } else {
            found.extend(self.choose(round, number, &changes));
        }
        found.sort_unstable();
        found.dedup();
        self.known.insert(key, found.clone());
        found
    }

    fn change(&self, id: u32, view: u8, number: usize, said: &Said) -> ViewChange {
        let mut change = self.digests.change(ReplicaId(id), view, said);
        change.stable = STABLE;
        let votes = change.prepared.iter_mut().chain(&mut change.accepted);
        votes.chain(&mut change.chosen).for_each(|vote| vote.seq = SEQS[number]);
        change
    }

    /// The batch that the program chooses, if there is a choice.
    fn choose(&self, round: Round, number: usize, changes: &[ViewChange]) -> Option<Option<Batch>> {
        let choice = choose(&self.clusters[round.epoch], changes)?;
        let mut chosen = (choice.stable.0 + 1..).map(Seq).zip(choice.chosen);
        let chosen = chosen.find(|(seq, _)| *seq == SEQS[number]).map(|(_, digest)| digest);
        Some(BATCHES.into_iter().find(|batch| Some(self.digests.digest(*batch)) == chosen))
    }
}
