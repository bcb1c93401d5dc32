//! Everything that can happen next.

use std::collections::BTreeSet;
use std::fmt;

use super::choice::Choice;
use super::replica::{Chosen, Replica, Vote};
use super::said::Batch;
use super::{Answers, Broken, Rules, Scene};

/// The correct replicas.
pub(super) type State = [Replica];

/// What a replica does.
#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    Leave,
    Begin(Chosen),
    Vote(usize, Vote),
    Forget,
    Crash,
    ExecuteAgain,
    AnswerOld,
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Leave => f.write_str("leaves its view"),
            Self::Begin(chosen) => write!(f, "begins its view with {chosen:?}"),
            Self::Vote(number, vote) => write!(f, "votes for number {}: {vote:?}", number + 1),
            Self::Forget => f.write_str("crashes and forgets its vote"),
            Self::Crash => f.write_str("crashes and returns to the state of its checkpoint"),
            Self::ExecuteAgain => f.write_str("executes number 1 again"),
            Self::AnswerOld => f.write_str("answers a read from the state before number 1"),
        }
    }
}

pub(super) struct Steps<'a> {
    rules: Rules,
    choice: &'a mut Choice,
    state: &'a State,
    /// Whether clients believe some batch for number 1.
    is_believed: bool,
    /// The replica that acts.
    id: usize,
    found: Vec<(usize, Step, Vec<Replica>)>,
}

impl<'a> Steps<'a> {
    /// All steps from a state.
    pub(super) fn all(
        rules: Rules,
        choice: &'a mut Choice,
        state: &'a State,
        is_believed: bool,
    ) -> Vec<(usize, Step, Vec<Replica>)> {
        let mut steps = Self { rules, choice, state, is_believed, id: 0, found: Vec::new() };
        for (id, replica) in state.iter().enumerate() {
            // Equal replicas can do the same.
            if !state[..id].contains(replica) {
                steps.id = id;
                steps.act(*replica);
            }
        }
        steps.found
    }

    fn add(&mut self, step: Step, after: Replica) {
        let mut state = self.state.to_vec();
        state[self.id] = after;
        self.found.push((self.id, step, state));
    }

    fn act(&mut self, replica: Replica) {
        if self.rules.scene == Scene::Reads {
            self.read(replica);
        }
        let next = replica.view + 1;
        if next < self.rules.views {
            self.add(Step::Leave, Replica { view: next, ..replica });
        }
        if let Some(chosen) = replica.chosen() {
            self.vote(replica, chosen);
            return;
        }
        for chosen in self.beginnings(replica.view) {
            let mut after = replica;
            after.begun[usize::from(replica.view)] = Some(chosen);
            if self.rules.scene == Scene::Reads {
                // It undoes another batch.
                after.executed = replica.executed.filter(|batch| chosen[0] == Some(*batch));
            }
            self.add(Step::Begin(chosen), after);
        }
    }

    /// The replica votes, in the view that has begun.
    fn vote(&mut self, mut replica: Replica, chosen: Chosen) {
        let view = replica.view;
        for number in 0..self.rules.numbers() {
            let vote = *replica.vote(number);
            if vote == Vote::None {
                for batch in self.proposals(replica.view, chosen, number) {
                    let executes = self.rules.answers == Answers::Accepted;
                    self.cast(replica, number, Vote::Accepted(*batch), executes);
                }
            }
            if let Vote::Accepted(batch) = vote {
                let accepted = self.state.iter().filter(|other| {
                    other.told(number, view..view + 1).any(|vote| vote.batch() == Some(batch))
                });
                if accepted.count() + self.choice.cluster.f() >= self.choice.cluster.quorum() {
                    self.cast(replica, number, Vote::Prepared(batch), true);
                }
            }
        }
        let vote = *replica.vote(0);
        let remembers = match (self.rules.broken, vote) {
            (Some(Broken::ForgetAccepted), _) => Vote::None,
            (Some(Broken::ForgetPrepared), Vote::Prepared(batch)) => Vote::Accepted(batch),
            _ => vote,
        };
        // One such crash must not do harm.
        if remembers != vote && self.state.iter().all(|other| other.forgotten.is_none()) {
            *replica.vote(0) = remembers;
            self.add(Step::Forget, Replica { forgotten: Some((view, vote)), ..replica });
        }
    }

    fn cast(&mut self, mut replica: Replica, number: usize, vote: Vote, executes: bool) {
        *replica.vote(number) = vote;
        if executes && self.rules.scene == Scene::Reads {
            (replica.executed, replica.waits) = (vote.batch(), false);
        }
        self.add(Step::Vote(number, vote), replica);
    }

    /// What the faulty primary can propose to the replica.
    fn proposals(&self, view: u8, chosen: Chosen, number: usize) -> &'static [Batch] {
        match chosen[number] {
            Some(Batch::A) => &[Batch::A],
            Some(Batch::B) => &[Batch::B],
            Some(Batch::Null) => &[Batch::Null],
            None => match self.rules.scene {
                Scene::Gap if (number == 0) == (view == 0) => &[],
                Scene::Gap => &[Batch::A],
                Scene::Numbers if number == 1 => &[Batch::A],
                Scene::Number | Scene::Reads | Scene::Numbers => &[Batch::A, Batch::B],
            },
        }
    }

    /// The replica crashes, executes again, or answers a read.
    fn read(&mut self, replica: Replica) {
        let mut votes = replica.votes.iter().map(|votes| votes[0]);
        if replica.executed.is_some() {
            let prepared = votes.clone().any(|vote| matches!(vote, Vote::Prepared(_)));
            let accepted = votes.any(|vote| vote != Vote::None);
            let waits = match self.rules.broken {
                Some(Broken::NoBarrier) => false,
                Some(Broken::LowBarrier) => prepared,
                _ => accepted,
            };
            self.add(Step::Crash, Replica { executed: None, waits, ..replica });
            return;
        }
        let known = match replica.votes[usize::from(replica.view)][0] {
            Vote::Accepted(batch) if self.rules.answers == Answers::Accepted => Some(batch),
            Vote::Prepared(batch) => Some(batch),
            Vote::None | Vote::Accepted(_) => None,
        };
        if replica.chosen().is_some() && known.is_some() {
            self.add(Step::ExecuteAgain, Replica { executed: known, waits: false, ..replica });
        }
        if self.is_believed && !replica.waits && !replica.answered_old {
            self.add(Step::AnswerOld, Replica { answered_old: true, ..replica });
        }
    }

    /// Every way in which `view` can begin.
    fn beginnings(&mut self, view: u8) -> BTreeSet<Chosen> {
        let mut beginnings = BTreeSet::new();
        let has_left = |id: &usize| self.state[*id].view >= view;
        let (correct, faulty) = (self.state.len(), self.choice.cluster.f());
        let left: Vec<usize> = (0..correct).filter(has_left).collect();
        for members in 0..1_u8 << left.len() {
            let members = left.iter().enumerate().filter(|(at, _)| members >> at & 1 == 1);
            let members: Vec<usize> = members.map(|(_, id)| *id).collect();
            let needed = self.choice.cluster.quorum().saturating_sub(members.len());
            for liars in needed..=faulty {
                let first = self.findings(&members, 0, view, liars);
                let second = match self.rules.numbers() {
                    1 => vec![None],
                    _ => self.findings(&members, 1, view, liars),
                };
                for first in first {
                    beginnings.extend(second.iter().map(|second| self.complete(first, *second)));
                }
            }
        }
        beginnings
    }

    /// The batches that can be chosen for a number from the VIEW-CHANGEs of these correct replicas
    /// and so many faulty ones.
    fn findings(
        &mut self,
        members: &[usize],
        number: usize,
        view: u8,
        liars: usize,
    ) -> Vec<Option<Batch>> {
        let said = members.iter().map(|id| self.state[*id].says(number, view)).collect();
        self.choice.findings(said, view, liars).to_vec()
    }

    /// Fills a gap below the second number.
    fn complete(&self, first: Option<Batch>, second: Option<Batch>) -> Chosen {
        let cuts = self.rules.is_broken(Broken::CutNulls);
        let cut = |batch: Option<Batch>| batch.filter(|batch| !cuts || *batch != Batch::Null);
        match cut(second) {
            Some(second) => [first.or(Some(Batch::Null)), Some(second)],
            None => [cut(first), None],
        }
    }
}
