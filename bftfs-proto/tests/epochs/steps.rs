//! Everything that can happen next.

use std::fmt;

use super::choice::{Choice, Round};
use super::replica::{Certificate, NewView, Replica, Role, Vote};
use super::rules::{Broken, Rules};
use super::said::{BATCHES, Batch};

/// What a replica does.
#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    Begin(u8, NewView),
    Vote(usize, Vote),
    Decide(Batch),
    Learn,
    Fetch,
    Follow,
    Restart,
    LoseDisk,
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Begin(view, new_view) => write!(f, "begins view {view} with {new_view:?}"),
            Self::Vote(number, vote) => write!(f, "votes for number {}: {vote:?}", number + 1),
            Self::Decide(batch) => write!(f, "decides {batch:?} and takes the checkpoint"),
            Self::Learn => f.write_str("gets the certificate"),
            Self::Fetch => f.write_str("fetches the state"),
            Self::Follow => f.write_str("gets the proof of the next members"),
            Self::Restart => f.write_str("restarts"),
            Self::LoseDisk => f.write_str("loses its disk"),
        }
    }
}

pub(super) struct Steps<'a> {
    rules: &'a Rules,
    /// By epoch.
    quorums: [usize; 2],
    state: &'a [Replica],
    is_certified: bool,
    /// The replica that acts.
    id: usize,
    found: Vec<(usize, Step, Vec<Replica>)>,
}

impl<'a> Steps<'a> {
    /// All steps from a state.
    pub(super) fn all(
        rules: &'a Rules,
        choice: &mut Choice,
        state: &'a [Replica],
    ) -> Vec<(usize, Step, Vec<Replica>)> {
        let quorums = [0, 1].map(|epoch| choice.clusters[epoch].quorum());
        let is_certified = is_certified(choice, state);
        let mut steps = Self { rules, quorums, state, is_certified, id: 0, found: Vec::new() };
        // Equal replicas can do the same.
        let actors = (0..state.len()).filter(|id| !state[..*id].contains(&state[*id]));
        for id in actors.clone() {
            steps.id = id;
            steps.act(state[id]);
        }
        for view in 1..rules.all_views() {
            let may_begin = |id: &usize| {
                let replica = &state[*id];
                let waits = replica.view == view && replica.new_view().is_none();
                (replica.view < view || waits)
                    && rules.epoch(replica.view) == rules.epoch(view)
                    && replica.takes_part(rules)
            };
            let ids: Vec<usize> = actors.clone().filter(may_begin).collect();
            if !ids.is_empty() {
                let new_views = new_views(rules, choice, state, view);
                ids.into_iter().for_each(|id| steps.begin(id, view, &new_views));
            }
        }
        steps.found
    }

    fn add(&mut self, step: Step, after: Replica) {
        if after != self.state[self.id] {
            let mut state = self.state.to_vec();
            state[self.id] = after;
            self.found.push((self.id, step, state));
        }
    }

    fn act(&mut self, replica: Replica) {
        let (rules, epoch) = (self.rules, self.rules.epoch(replica.view));
        if self.is_certified && epoch < rules.last_epoch() {
            self.add(Step::Follow, replica.follow(rules));
        }
        let is_early = replica.role == Role::Comes && rules.is_broken(Broken::VoteBeforeEpoch);
        if !replica.takes_part(rules) && !is_early {
            return;
        }
        if let Some(new_view) = replica.new_view() {
            (0..2).for_each(|number| self.vote(replica, new_view, number));
        }
        if replica.state.is_none() {
            self.catch_up(replica);
        }
        if self.is_certified {
            self.add(Step::Learn, replica.learn(rules));
        }
        self.add(Step::Restart, replica.restart(rules));
        if rules.is_broken(Broken::VoteAfterLoss)
            && replica.role == Role::Comes
            && replica.vote(replica.view, 1) != Vote::None
            && self.state.iter().all(|other| other.role != Role::Lost)
        {
            let mut state = self.state.to_vec();
            state[self.id].role = Role::Lost;
            state.push(Replica::new(Role::Comes));
            self.found.push((self.id, Step::LoseDisk, state));
        }
    }

    /// The replica votes, in the view that has begun.
    fn vote(&mut self, replica: Replica, new_view: NewView, number: usize) {
        let (rules, view) = (self.rules, replica.view);
        if number == 0 && replica.certificate == Certificate::Stable {
            return;
        }
        let cast = |steps: &mut Self, vote| {
            let mut after = replica;
            after.votes[usize::from(view)][number] = vote;
            steps.add(Step::Vote(number, vote), after);
        };
        match replica.vote(view, number) {
            Vote::None if self.is_closed(&replica, new_view, number) => {}
            Vote::None => match new_view.chosen[number] {
                Some(batch) => cast(self, Vote::Accepted(batch)),
                None if number == 0 && replica.state.is_some() => {}
                None => rules.proposed[number].iter().for_each(|b| cast(self, Vote::Accepted(*b))),
            },
            Vote::Accepted(batch) => {
                if self.has_quorum(&replica, view, number, |vote| vote.batch() == Some(batch)) {
                    cast(self, Vote::Prepared(batch));
                }
            }
            Vote::Prepared(_) => {}
        }
    }

    /// Whether the number lies below the replica's view, or beyond its epoch.
    fn is_closed(&self, replica: &Replica, new_view: NewView, number: usize) -> bool {
        let rules = self.rules;
        if number == 0 {
            let forgot = replica.forgot && rules.is_broken(Broken::ForgetView);
            new_view.from_checkpoint && !forgot && !rules.is_broken(Broken::VoteBelowView)
        } else {
            rules.epoch(replica.view) < rules.last_epoch() && !rules.is_broken(Broken::PassEnd)
        }
    }

    /// The replica gets the state of the checkpoint. Whoever could count the COMMITs for a batch
    /// can tell it the decision.
    fn catch_up(&mut self, replica: Replica) {
        for batch in BATCHES {
            let committed =
                |view| self.has_quorum(&replica, view, 0, |v| v == Vote::Prepared(batch));
            if (0..self.rules.all_views()).any(committed) {
                self.add(Step::Decide(batch), replica.decide(self.rules, batch));
            }
        }
        if replica.certificate != Certificate::Missing {
            let signed = self.state.iter().find_map(|other| other.signed);
            self.add(Step::Fetch, replica.fetch(self.rules, signed));
        }
    }

    /// Whether the replica `me` can count a quorum of such votes. Each place counts once.
    fn has_quorum(&self, me: &Replica, view: u8, number: usize, is: impl Fn(Vote) -> bool) -> bool {
        let (rules, epoch) = (self.rules, self.rules.epoch(view));
        let (mut count, mut changed) = (1, false);
        for other in self.state.iter().filter(|other| is(other.vote(view, number))) {
            match other.role {
                Role::Stays | Role::NewKey => count += 1,
                // A machine hears nobody else in its own name.
                Role::Leaves => changed |= me.role != Role::Comes || !is(me.vote(view, number)),
                Role::Comes | Role::Lost => changed |= epoch == 1 || me.role == Role::Comes,
            }
        }
        // The vote of the former faulty replica, beside that of the present one.
        let kept = [Broken::CountFormerViews, Broken::CountFormerKey][epoch];
        changed |= rules.is_broken(kept)
            && me.role == Role::Stays
            && rules.epoch(me.view) == 1
            && is(me.vote(view, number));
        count + usize::from(changed) >= self.quorums[epoch]
    }

    /// The replica begins `view` in each of these ways.
    fn begin(&mut self, id: usize, view: u8, new_views: &[(NewView, u8)]) {
        let mut taken: Vec<(NewView, u8)> = Vec::new();
        for &(new_view, leaving) in new_views {
            let leaving = leaving & !(1 << id);
            if taken.iter().any(|(same, fewer)| *same == new_view && fewer & !leaving == 0) {
                continue;
            }
            taken.push((new_view, leaving));
            let mut state = self.state.to_vec();
            for other in (0..state.len()).filter(|other| leaving >> other & 1 == 1) {
                state[other].view = view;
            }
            state[id].view = view;
            state[id].begun[usize::from(view)] = Some(new_view);
            if new_view.from_checkpoint {
                state[id] = state[id].learn(self.rules);
            }
            self.found.push((id, Step::Begin(view, new_view), state));
        }
    }
}

/// Whether the faulty replica can complete a certificate with its own signature.
fn is_certified(choice: &Choice, state: &[Replica]) -> bool {
    let signers = state.iter().filter(|replica| replica.signed.is_some());
    signers.count() + 1 >= choice.clusters[0].quorum()
}

/// Every way in which `view` can begin, with the set of replicas that must yet leave for it. Nobody
/// leaves a view earlier than that: it would only do less.
pub(super) fn new_views(
    rules: &Rules,
    choice: &mut Choice,
    state: &[Replica],
    view: u8,
) -> Vec<(NewView, u8)> {
    let epoch = rules.epoch(view);
    let set = |has: &dyn Fn(&Replica) -> bool| -> u8 {
        (0..state.len()).filter(|id| has(&state[*id])).map(|id| 1 << id).sum()
    };
    let able = set(&|replica| replica.is_member(epoch) && rules.epoch(replica.view) >= epoch);
    let behind = set(&|replica| replica.view < view);
    let bases: &[bool] = if is_certified(choice, state) { &[false, true] } else { &[false] };
    let mut all = Vec::new();
    for senders in (1..=able).filter(|senders| senders & !able == 0) {
        let liars: &[bool] =
            match choice.clusters[epoch].quorum().saturating_sub(senders.count_ones() as usize) {
                0 => &[false, true],
                1 => &[true],
                _ => continue,
            };
        let said = [0, 1].map(|number| {
            let senders = (0..state.len()).filter(|id| senders >> id & 1 == 1);
            senders.map(|id| state[id].says(rules, number, view)).collect()
        });
        for &liar in liars {
            for &from_checkpoint in bases {
                let found = choice.new_views(Round { epoch, view, from_checkpoint, liar }, &said);
                all.extend(found.into_iter().map(|new_view| (new_view, senders & behind)));
            }
        }
    }
    all
}
