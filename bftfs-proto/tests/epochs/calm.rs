//! What the correct replicas achieve by themselves: the faulty one is silent, nobody crashes, and
//! they tell each other what they still know. What they sent before may be lost.

use super::choice::{Choice, Round};
use super::replica::{Certificate, NewView, Replica, Role, disproves};
use super::rules::{Broken, Rules};
use super::said::Batch;

/// Checks that the last members begin a view, and all get the state of the checkpoint.
pub(super) fn check(rules: &Rules, choice: &mut Choice, state: &[Replica]) -> Result<(), String> {
    let mut calm = Calm { rules, choice, state: state.to_vec() };
    let last = rules.last_epoch();
    loop {
        let before = calm.state.clone();
        calm.show_proof();
        calm.catch_up();
        let begins = calm.order(last);
        if begins && calm.members(last).all(|member| member.state.is_some()) {
            return Ok(());
        }
        let begins = begins || last == 1 && calm.order(0);
        if calm.state == before {
            return Err(if begins { "nobody gets the state" } else { "no view can begin" }.into());
        }
    }
}

struct Calm<'a> {
    rules: &'a Rules,
    choice: &'a mut Choice,
    state: Vec<Replica>,
}

impl Calm<'_> {
    fn running(&self) -> impl Iterator<Item = &Replica> {
        self.state.iter().filter(|replica| replica.takes_part(self.rules))
    }

    /// The members of an epoch that are in it.
    fn members(&self, epoch: usize) -> impl Iterator<Item = &Replica> {
        self.running().filter(move |replica| self.rules.epoch(replica.view) == epoch)
    }

    fn all(&mut self, step: impl Fn(Replica, &Rules) -> Replica) {
        for replica in self.state.iter_mut().filter(|replica| replica.takes_part(self.rules)) {
            *replica = step(*replica, self.rules);
        }
    }

    /// Whoever knows the next epoch convinces the others. So does one that has stopped because of
    /// it, which does nothing else.
    fn show_proof(&mut self) {
        let rules = self.rules;
        let shows = |replica: &Replica| match (replica.role, rules.broken) {
            (Role::Lost, _) | (Role::Leaves, Some(Broken::LeaveAtOnce)) => false,
            (Role::Leaves, Some(Broken::ShowOnlyOwn)) => replica.certificate == Certificate::Stable,
            _ => true,
        };
        if self.state.iter().any(|replica| rules.epoch(replica.view) == 1 && shows(replica)) {
            self.state.iter_mut().for_each(|replica| *replica = replica.follow(rules));
        }
    }

    /// They exchange stable states, decisions and signatures.
    fn catch_up(&mut self) {
        let Some(batch) = self.running().find_map(|replica| replica.state) else { return };
        let holders = || self.running().filter(|replica| replica.state.is_some());
        let has_signed = |replica: &&Replica| {
            let is_former = replica.role == Role::NewKey && self.rules.epoch(replica.view) == 1;
            replica.signed.is_some() && !is_former
        };
        let old = &self.choice.clusters[0];
        if holders().any(|holder| holder.certificate == Certificate::Stable)
            || holders().filter(has_signed).count() >= old.quorum()
        {
            self.all(|replica, rules| replica.fetch(rules, Some(batch)));
        } else if holders().count() >= old.weak() {
            self.all(|replica, rules| replica.decide(rules, batch));
        }
    }

    /// The members of an epoch begin a view with a correct primary, if they can, and order number 1
    /// unless the view begins above it.
    fn order(&mut self, epoch: usize) -> bool {
        let Some(new_view) = self.new_view(epoch) else { return false };
        if new_view.from_checkpoint {
            self.all(Replica::learn);
        } else {
            self.all(|replica, rules| {
                replica.decide(rules, new_view.chosen[0].unwrap_or(Batch::A))
            });
        }
        true
    }

    fn new_view(&mut self, epoch: usize) -> Option<NewView> {
        let (rules, view) = (self.rules, self.rules.all_views());
        self.members(epoch).next()?;
        let shown: Vec<_> = self.members(epoch).filter_map(|one| one.last_begun(view)).collect();
        let said = [0, 1].map(|number| {
            let stands = |vote: &_| !shown.iter().any(|it| disproves(rules, *it, number, *vote));
            let says = |member: &Replica| {
                let mut said = member.says(rules, number, view);
                said.prepared = said.prepared.filter(stands);
                said
            };
            self.members(epoch).map(says).collect()
        });
        let from_checkpoint =
            self.members(epoch).any(|one| one.certificate != Certificate::Missing);
        self.choice.new_views(Round { epoch, view, from_checkpoint, liar: false }, &said).pop()
    }
}
