//! What a correct replica knows, and what it says when a view changes.

pub(super) use super::vote::Vote;
use std::ops::Range;

use super::said::{Batch, Said};

/// The most views and numbers of any scene.
const VIEWS: usize = 3;
const NUMBERS: usize = 2;

/// The batches with which a view begins. `None`: the number is free.
pub(super) type Chosen = [Option<Batch>; NUMBERS];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Replica {
    pub(super) view: u8,
    /// The views that began for it, and with what.
    pub(super) begun: [Option<Chosen>; VIEWS],
    /// By view and number.
    pub(super) votes: [[Vote; NUMBERS]; VIEWS],
    /// Its vote for number 1 in a view that it forgot in a crash. Others have received it.
    pub(super) forgotten: Option<(u8, Vote)>,
    /// The batch with number 1 in its state.
    pub(super) executed: Option<Batch>,
    /// It does not answer reads before it has executed number 1 again.
    pub(super) waits: bool,
    /// It answered a read from the state before number 1 when some batch with that number was
    /// already believed.
    pub(super) answered_old: bool,
}

impl Replica {
    /// A replica in view 0.
    pub(super) fn new() -> Self {
        let mut new = Self::default();
        new.begun[0] = Some(Chosen::default());
        new
    }

    /// With what its view began, if it did.
    pub(super) fn chosen(&self) -> Option<Chosen> {
        self.begun[usize::from(self.view)]
    }

    /// What it remembers of a number in its view.
    pub(super) fn vote(&mut self, number: usize) -> &mut Vote {
        &mut self.votes[usize::from(self.view)][number]
    }

    /// What others have heard from it about a number in these views.
    pub(super) fn told(&self, number: usize, views: Range<u8>) -> impl Iterator<Item = Vote> {
        let forgotten = self.forgotten.filter(|(view, _)| number == 0 && views.contains(view));
        let known = views.map(move |view| self.votes[usize::from(view)][number]);
        known.chain(forgotten.map(|(_, vote)| vote))
    }

    /// Its VIEW-CHANGE for this view.
    pub(super) fn says(&self, number: usize, view: u8) -> Said {
        let mut said = Said::default();
        for view in 0..view {
            let vote = self.votes[usize::from(view)][number];
            if let Some(batch) = vote.batch() {
                said.accepted = Some((view, batch));
            }
            if let Vote::Prepared(batch) = vote {
                said.prepared = Some((view, batch));
            }
            if let Some(chosen) = self.begun[usize::from(view)] {
                said.chosen = chosen[number].map(|batch| (view, batch));
            }
        }
        said
    }
}
