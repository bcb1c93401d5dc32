//! Changes of members. They are dealt from a deck, so that every kind comes before one is repeated.

use bftfs_adversary::Role;
use fastrand::Rng;
use serde::Serialize;

use super::{Fault, MEANS, Means, pick};
use crate::cluster::{REPLICAS, SPARES};

/// A change, by the hosts that it concerns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Change {
    /// A fifth replica comes.
    Add(&'static str),
    /// The fifth replica goes.
    Remove(&'static str),
    /// A machine with a new key and an empty disk takes the place of another.
    Replace {
        old: &'static str,
        new: &'static str,
    },
    /// A replica takes its key and its disk to another address.
    Move {
        old: &'static str,
        new: &'static str,
    },
    NewKey(&'static str),
}

impl Change {
    /// Changes the hosts of the replicas, which are in the order of their ids.
    pub(crate) fn apply(self, hosts: &mut Vec<&'static str>) {
        match self {
            Self::Add(host) => hosts.push(host),
            Self::Remove(host) => hosts.retain(|other| *other != host),
            Self::Replace { old, new } | Self::Move { old, new } => {
                hosts.iter_mut().filter(|host| **host == old).for_each(|host| *host = new);
            }
            Self::NewKey(_) => {}
        }
    }

    /// The host of the replica that is changed, before the change if it has one.
    pub(crate) fn subject(self) -> &'static str {
        match self {
            Self::Add(host) | Self::Remove(host) | Self::NewKey(host) => host,
            Self::Replace { old, .. } | Self::Move { old, .. } => old,
        }
    }

    /// The host on which a former member stays behind.
    pub(crate) fn former(self) -> Option<&'static str> {
        matches!(self, Self::Remove(_) | Self::Replace { .. }).then(|| self.subject())
    }
}

/// What is wrong with one replica from before a change until after it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Trouble {
    Lie(&'static str, &'static str),
    Away(&'static str, Means),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verb {
    Add,
    Remove,
    Replace,
    Move,
    NewKey,
}

#[derive(Clone, Copy, Debug)]
enum While {
    AllIsWell,
    ItLies,
    ItIsAway,
    AnotherLies,
    AnotherIsAway,
}

type Card = (Verb, While, &'static str);

/// As many replicas are added as removed. Those two commands refuse while a replica is away.
const DECK: [Card; 17] = [
    (Verb::Add, While::AllIsWell, "replica added"),
    (Verb::Add, While::AllIsWell, "replica added"),
    (Verb::Add, While::AnotherLies, "replica added, another lies"),
    (Verb::Remove, While::AllIsWell, "replica removed"),
    (Verb::Remove, While::ItLies, "liar removed"),
    (Verb::Remove, While::AnotherLies, "replica removed, another lies"),
    (Verb::Replace, While::AllIsWell, "replica replaced"),
    (Verb::Replace, While::ItLies, "liar replaced"),
    (Verb::Replace, While::ItIsAway, "absent replica replaced"),
    (Verb::Replace, While::AnotherLies, "replica replaced, another lies"),
    (Verb::Replace, While::AnotherIsAway, "replica replaced, another is away"),
    (Verb::Move, While::AllIsWell, "replica moved"),
    (Verb::Move, While::AnotherLies, "replica moved, another lies"),
    (Verb::Move, While::AnotherIsAway, "replica moved, another is away"),
    (Verb::NewKey, While::AllIsWell, "replica gets a key"),
    (Verb::NewKey, While::AnotherLies, "replica gets a key, another lies"),
    (Verb::NewKey, While::AnotherIsAway, "replica gets a key, another is away"),
];

/// Roles that lie about what a change depends on. Every second liar of a change plays one.
const PERTINENT: [Role; 6] = [
    Role::FalseMembers,
    Role::BadCheckpoint,
    Role::PoisonTransfer,
    Role::VcLies,
    Role::BadNewView,
    Role::Turncoat,
];

/// The members after all changes that were drawn.
#[derive(Debug)]
pub(super) struct Members {
    /// The host of each replica.
    pub(super) hosts: Vec<&'static str>,
    deck: Vec<Card>,
}

impl Members {
    pub(super) fn new() -> Self {
        Self { hosts: REPLICAS.to_vec(), deck: Vec::new() }
    }

    pub(super) fn change(&mut self, random: &mut Rng) -> Fault {
        let (verb, meanwhile, kind) = self.deal(random);
        let (old, new) = (pick(random, &self.hosts), pick(random, &self.vacant()));
        let change = match verb {
            Verb::Add => Change::Add(new),
            Verb::Remove => Change::Remove(self.hosts[REPLICAS.len()]),
            Verb::Replace => Change::Replace { old, new },
            Verb::Move => Change::Move { old, new },
            Verb::NewKey => Change::NewKey(old),
        };
        let it = change.subject();
        let others: Vec<_> = self.hosts.iter().copied().filter(|host| *host != it).collect();
        let roles = if random.bool() { &PERTINENT } else { Role::ALL };
        let (another, role) = (pick(random, &others), pick(random, roles).name());
        let trouble = match meanwhile {
            While::AllIsWell => None,
            While::ItLies => Some(Trouble::Lie(it, role)),
            While::ItIsAway => Some(Trouble::Away(it, pick(random, &MEANS))),
            While::AnotherLies => Some(Trouble::Lie(another, role)),
            While::AnotherIsAway => Some(Trouble::Away(another, pick(random, &MEANS))),
        };
        change.apply(&mut self.hosts);
        Fault::Change { kind, change, trouble }
    }

    /// Replaces a replica with cold packs, out of turn.
    pub(super) fn replace(&mut self, old: &'static str) -> Fault {
        let change = Change::Replace { old, new: self.vacant()[0] };
        change.apply(&mut self.hosts);
        Fault::Change { kind: "cold replica replaced", change, trouble: None }
    }

    fn vacant(&self) -> Vec<&'static str> {
        REPLICAS.into_iter().chain(SPARES).filter(|host| !self.hosts.contains(host)).collect()
    }

    /// Takes the first card that leaves four or five replicas.
    fn deal(&mut self, random: &mut Rng) -> Card {
        if self.deck.is_empty() {
            self.deck = DECK.to_vec();
            random.shuffle(&mut self.deck);
        }
        let barred = if self.hosts.len() > REPLICAS.len() { Verb::Add } else { Verb::Remove };
        let first = self.deck.iter().position(|(verb, ..)| *verb != barred);
        self.deck.remove(first.expect("each addition has its removal"))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn each_deck_has_every_kind_and_leaves_four_replicas() {
        for seed in 0..100 {
            let (mut members, mut random) = (Members::new(), Rng::with_seed(seed));
            for _ in 0..3 {
                let mut kinds = BTreeSet::new();
                for _ in DECK {
                    kinds.insert(members.change(&mut random).kind());
                    let distinct = BTreeSet::from_iter(&members.hosts).len();
                    assert!(distinct == members.hosts.len() && (4..=5).contains(&distinct));
                }
                assert_eq!((kinds, members.hosts.len()), (DECK.map(|card| card.2).into(), 4));
            }
        }
    }
}
