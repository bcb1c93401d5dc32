//! The first state, and what must hold in each.

use super::calm;
use super::choice::Choice;
use super::replica::{NewView, Replica, Role, Vote};
use super::rules::{Change, Rules};
use super::said::{BATCHES, Batch};
use super::search::{Model, search};
use super::steps::{Step, Steps, new_views};

/// What is checked.
#[derive(Clone, Copy, Debug)]
pub(super) enum Checks {
    /// For a control whose replicas would get stuck before they contradict each other.
    Safety,
    All,
}

/// Explores all states. Returns how many there are, or what went wrong after which steps.
pub(super) fn explore(rules: Rules, checks: Checks) -> Result<usize, String> {
    let others: &[Role] = match rules.change {
        Change::None => &[Role::Stays],
        Change::Key => &[Role::NewKey],
        Change::Machine => &[Role::Leaves, Role::Comes],
        Change::Add => &[Role::Stays, Role::Comes],
        Change::Remove => &[Role::Stays, Role::Leaves],
    };
    let first = [Role::Stays; 2].iter().chain(others).copied().map(Replica::new).collect();
    search(&mut Epochs { choice: Choice::new(&rules), rules, checks }, first)
}

struct Epochs {
    rules: Rules,
    checks: Checks,
    choice: Choice,
}

impl Model for Epochs {
    type Replica = Replica;
    type Step = Step;

    fn steps(&mut self, state: &[Replica]) -> Vec<(usize, Step, Vec<Replica>)> {
        Steps::all(&self.rules, &mut self.choice, state)
    }

    fn check(&mut self, state: &[Replica]) -> Result<(), String> {
        let mut next = None;
        for number in 0..2 {
            let checked = self.check_number(state, number, &mut next);
            checked.map_err(|wrong| format!("number {} {wrong}", number + 1))?;
        }
        match self.checks {
            Checks::Safety => Ok(()),
            Checks::All => calm::check(&self.rules, &mut self.choice, state),
        }
    }
}

impl Epochs {
    /// `next` keeps the ways in which the view after the votes can begin.
    fn check_number(
        &mut self,
        state: &[Replica],
        number: usize,
        next: &mut Option<Vec<(NewView, u8)>>,
    ) -> Result<(), String> {
        let executed = state.iter().flat_map(|replica| [replica.state, replica.signed]);
        let mut decided: Vec<Batch> = executed.flatten().filter(|_| number == 0).collect();
        let last = self.rules.all_views();
        for view in 0..last {
            let has_prepared = |batch: &Batch| {
                self.votes(state, number, view).any(|vote| vote == Vote::Prepared(*batch))
            };
            if BATCHES.into_iter().filter(has_prepared).count() > 1 {
                return Err("is prepared twice in a view".into());
            }
            let Some(batch) = self.believed(state, number, view) else { continue };
            decided.push(batch);
            let next =
                next.get_or_insert_with(|| new_views(&self.rules, &mut self.choice, state, last));
            let begun = state.iter().flat_map(|replica| &replica.begun[usize::from(view) + 1..]);
            let later = begun.flatten().chain(next.iter().map(|(new_view, _)| new_view));
            let mut later = later.filter(|later| number == 1 || !later.from_checkpoint);
            if later.any(|later| later.chosen[number] != Some(batch)) {
                return Err(format!("begins a later view without {batch:?}"));
            }
        }
        let agree = decided.iter().all(|batch| *batch == decided[0]);
        if agree { Ok(()) } else { Err("has two batches".into()) }
    }

    /// The votes of the correct members in a view.
    fn votes(&self, state: &[Replica], number: usize, view: u8) -> impl Iterator<Item = Vote> {
        let epoch = self.rules.epoch(view);
        let members = state.iter().filter(move |replica| replica.is_member(epoch));
        members.map(move |member| member.vote(view, number))
    }

    /// The batch that a quorum of the members has prepared in this view, or all have accepted.
    fn believed(&self, state: &[Replica], number: usize, view: u8) -> Option<Batch> {
        let quorum = self.choice.clusters[self.rules.epoch(view)].quorum();
        let votes = || self.votes(state, number, view);
        BATCHES.into_iter().find(|batch| {
            votes().filter(|vote| *vote == Vote::Prepared(*batch)).count() + 1 >= quorum
                || votes().all(|vote| vote.batch() == Some(*batch))
        })
    }
}
