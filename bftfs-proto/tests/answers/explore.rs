//! The first state, and what must hold in each.

use std::collections::HashSet;
use std::ops::Range;

use super::choice::Choice;
use super::replica::{Replica, Vote};
use super::said::{BATCHES, Batch};
use super::search::{Model, search};
use super::steps::{State, Step, Steps};
use super::{Answers, Broken, Rules};

/// Explores all states. Returns how many there are, or what went wrong after which steps.
pub(super) fn explore(rules: Rules) -> Result<usize, String> {
    let choice = Choice::new(rules);
    let (quorum, faulty) = (choice.cluster.quorum(), choice.cluster.f());
    let first = vec![Replica::new(); rules.replicas - faulty];
    search(&mut Judge { rules, choice, quorum, faulty }, first)
}

struct Judge {
    rules: Rules,
    choice: Choice,
    quorum: usize,
    faulty: usize,
}

impl Model for Judge {
    type Replica = Replica;
    type Step = Step;

    fn steps(&mut self, state: &State) -> Vec<(usize, Step, Vec<Replica>)> {
        let is_believed = self.believed(state, 0).next().is_some();
        Steps::all(self.rules, &mut self.choice, state, is_believed)
    }

    fn check(&mut self, state: &State) -> Result<(), String> {
        for number in 0..self.rules.numbers() {
            if self.believed(state, number).count() > 1 {
                return Err(format!("number {} has two batches", number + 1));
            }
            for replica in state.iter().filter(|replica| replica.view > 0) {
                let Some(chosen) = replica.chosen() else { continue };
                let kept = |batch: &Batch| chosen[number] == Some(*batch);
                let mut before = BATCHES.into_iter().filter(|batch| {
                    (0..replica.view)
                        .any(|view| self.is_believed(state, number, *batch, view..view + 1))
                });
                if let Some(batch) = before.find(|batch| !kept(batch)) {
                    let number = number + 1;
                    return Err(format!("number {number} begins a later view without {batch:?}"));
                }
            }
        }
        if state.iter().filter(|replica| replica.answered_old).count() + self.faulty >= self.quorum
        {
            return Err("a read returns an old state".into());
        }
        if self.rules.numbers() == 2 { self.check_histories(state) } else { Ok(()) }
    }
}

impl Judge {
    /// What clients believe for number 2 must follow from what they believe for number 1.
    fn check_histories(&self, state: &State) -> Result<(), String> {
        let first = self.believed(state, 0).next();
        for view in 0..usize::from(self.rules.views) {
            let [one, two] = [0, 1].map(|number| {
                let votes = state.iter().map(|replica| replica.votes[view][number].batch());
                votes.collect::<HashSet<_>>()
            });
            let counts = one.len() == 1 || self.rules.is_broken(Broken::AnyHistory);
            let answered = counts && two.len() == 1 && !one.contains(&None) && !two.contains(&None);
            if answered && first.is_some() && !one.contains(&first) {
                return Err("number 2 follows from what number 1 is not".into());
            }
        }
        Ok(())
    }

    /// The batches that clients can believe for a number.
    fn believed(&self, state: &State, number: usize) -> impl Iterator<Item = Batch> {
        let views = self.rules.views;
        BATCHES.into_iter().filter(move |batch| {
            let believed = |views| self.is_believed(state, number, *batch, views);
            (0..views).any(|view| believed(view..view + 1))
                || (self.rules.is_broken(Broken::AnyView) && believed(0..views))
        })
    }

    /// Whether enough replicas told a client this batch in these views. The faulty ones say
    /// everything.
    fn is_believed(&self, state: &State, number: usize, batch: Batch, views: Range<u8>) -> bool {
        let count = |said: &dyn Fn(Vote) -> bool| {
            let told = |replica: &&Replica| replica.told(number, views.clone()).any(said);
            state.iter().filter(told).count() + self.faulty
        };
        let short = usize::from(self.rules.is_broken(Broken::OneShort));
        count(&|vote| vote == Vote::Prepared(batch)) >= self.quorum
            || (self.rules.answers == Answers::Accepted
                && count(&|vote| vote.batch() == Some(batch)) >= self.rules.replicas - short)
    }
}
