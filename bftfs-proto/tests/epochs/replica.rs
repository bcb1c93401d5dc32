//! What a correct replica knows, what it keeps in a restart, and what it says when a view changes.

use super::rules::{Broken, Change, Rules};
use super::said::{Batch, Said};
pub(super) use super::vote::Vote;

/// The most views of any scene, with the one that follows the votes.
const VIEWS: usize = 4;

/// What the change means for a machine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) enum Role {
    #[default]
    Stays,
    NewKey,
    /// It is no member of the next epoch, or no correct one.
    Leaves,
    Comes,
    /// It came and has lost its disk. Only its votes are left, with the others.
    Lost,
}

/// How a view begins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct NewView {
    pub(super) from_checkpoint: bool,
    /// `None`: the number is free, or in the checkpoint.
    pub(super) chosen: [Option<Batch>; 2],
}

/// What a replica has of the certificate of the checkpoint.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Certificate {
    #[default]
    Missing,
    /// In its memory, while it lags.
    Heard,
    /// In its journal, in place of its votes for number 1.
    Stable,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Replica {
    pub(super) role: Role,
    pub(super) view: u8,
    /// The views that began for it.
    pub(super) begun: [Option<NewView>; VIEWS],
    /// By view and number.
    pub(super) votes: [[Vote; 2]; VIEWS],
    /// It has the state of the checkpoint, with this batch.
    pub(super) state: Option<Batch>,
    /// It has sent its CHECKPOINT for that state.
    pub(super) signed: Option<Batch>,
    pub(super) certificate: Certificate,
    /// A restart has lost what the broken rule says.
    pub(super) forgot: bool,
}

impl Replica {
    /// A replica in view 0.
    pub(super) fn new(role: Role) -> Self {
        let mut new = Self { role, ..Self::default() };
        new.begun[0] = Some(NewView::default());
        new
    }

    pub(super) fn is_member(&self, epoch: usize) -> bool {
        match self.role {
            Role::Stays | Role::NewKey => true,
            Role::Leaves => epoch == 0,
            Role::Comes => epoch == 1,
            Role::Lost => false,
        }
    }

    /// Whether it is a member of the epoch that it is in.
    pub(super) fn takes_part(&self, rules: &Rules) -> bool {
        self.is_member(rules.epoch(self.view))
    }

    /// How its view began, if it did.
    pub(super) fn new_view(&self) -> Option<NewView> {
        self.begun[usize::from(self.view)]
    }

    /// The last view before this one that began for it.
    pub(super) fn last_begun(&self, before: u8) -> Option<(u8, NewView)> {
        (0..before).rev().find_map(|view| Some((view, self.begun[usize::from(view)]?)))
    }

    pub(super) fn vote(&self, view: u8, number: usize) -> Vote {
        self.votes[usize::from(view)][number]
    }

    /// It knows number 1 to be decided, executes it, and signs with the key of that time.
    pub(super) fn decide(mut self, rules: &Rules, batch: Batch) -> Self {
        self.state = Some(batch);
        if self.role == Role::Stays || rules.epoch(self.view) == 0 && self.is_member(0) {
            self.signed = Some(batch);
        }
        if self.certificate == Certificate::Missing { self } else { self.learn(rules) }
    }

    /// It fetches the state of the certificate that it has.
    pub(super) fn fetch(self, rules: &Rules, state: Option<Batch>) -> Self {
        Self { state, ..self }.learn(rules)
    }

    /// It gets the certificate. With the state, the checkpoint is stable and ends its epoch.
    pub(super) fn learn(mut self, rules: &Rules) -> Self {
        self.certificate = self.certificate.max(Certificate::Heard);
        if self.state.is_some() {
            self.certificate = Certificate::Stable;
            if rules.change != Change::None {
                self.view = self.view.max(rules.views[0]);
            }
        }
        self
    }

    /// It enters the next epoch on the proof of its members.
    pub(super) fn follow(mut self, rules: &Rules) -> Self {
        self.view = self.view.max(rules.views[0]);
        if rules.is_broken(Broken::BareProof) { self } else { self.learn(rules) }
    }

    /// It keeps its votes and views, and executes again what it signed. A fetched state may not be
    /// stored yet. The records of its last NEW-VIEW and of the members contain the certificate.
    pub(super) fn restart(mut self, rules: &Rules) -> Self {
        let begun = self.last_begun(self.view + 1).is_some_and(|(_, view)| view.from_checkpoint);
        let is_stable = self.certificate == Certificate::Stable;
        if !is_stable && !begun && rules.epoch(self.view) == 0 {
            self.certificate = Certificate::Missing;
        }
        self.state = self.state.and(self.signed);
        match rules.broken {
            Some(Broken::ForgetView) => self.forgot |= begun,
            Some(Broken::ForgetStable) => self.forgot |= is_stable,
            Some(Broken::ForgetSigned) => self.state = None,
            _ => {}
        }
        self
    }

    /// Its VIEW-CHANGE for this view.
    pub(super) fn says(&self, rules: &Rules, number: usize, view: u8) -> Said {
        let mut said = Said::default();
        if number == 0 && self.forgot && rules.is_broken(Broken::ForgetStable) {
            return said;
        }
        for view in 0..view {
            let vote = self.vote(view, number);
            if let Some(batch) = vote.batch() {
                said.accepted = Some((view, batch));
            }
            if let Vote::Prepared(batch) = vote {
                said.prepared = Some((view, batch));
            }
        }
        let Some(last @ (begun, new_view)) = self.last_begun(view) else { return said };
        said.chosen = new_view.chosen[number].map(|batch| (begun, batch));
        said.prepared = said.prepared.filter(|vote| !disproves(rules, last, number, *vote));
        said
    }
}

/// Whether a view that began proves that a batch of an earlier one was never decided.
pub(super) fn disproves(
    rules: &Rules,
    (begun, new_view): (u8, NewView),
    number: usize,
    (view, batch): (u8, Batch),
) -> bool {
    let is_below = number == 0 && new_view.from_checkpoint;
    view < begun
        && new_view.chosen[number] != Some(batch)
        && (!is_below || rules.is_broken(Broken::DisproveBelowView))
}
