//! What is explored, and which rule is broken.

use super::said::Batch;

/// How the members change with the checkpoint. There are four, unless it says otherwise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    None,
    /// A correct replica gets a new key, and keeps its disk.
    Key,
    /// A new machine with a new key replaces a correct replica. Or it replaces the faulty one, and
    /// another is faulty in the next epoch. It votes as soon as it is in its epoch, like one that
    /// is added.
    Machine,
    /// A fifth replica comes.
    Add,
    /// A correct one of five goes.
    Remove,
}

/// A rule that is broken intentionally.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Broken {
    /// A replica accepts proposals at or below the checkpoint from which its view began.
    VoteBelowView,
    /// It does so after a restart.
    ForgetView,
    /// A NEW-VIEW also disproves the batches below its checkpoint, since it does not choose them.
    DisproveBelowView,
    /// A restart forgets the certificate for which votes were dropped.
    ForgetStable,
    /// A restart forgets that the batches of a signed checkpoint are decided, as if they followed a
    /// fetched state that was not stored yet.
    ForgetSigned,
    /// An epoch is entered on a proof whose certificate is not taken.
    BareProof,
    /// A replica that leaves shows the others nothing.
    LeaveAtOnce,
    /// It shows them only a checkpoint whose state it has.
    ShowOnlyOwn,
    /// Numbers past the end of an epoch are ordered in its views.
    PassEnd,
    /// A view begins below the checkpoint with which its epoch does.
    BeginBelowEpoch,
    /// What a faulty replica said about views of the next epoch counts after it was replaced.
    CountFormerKey,
    /// Its COMMITs in the former epoch still count, with a DECIDED of the next faulty replica.
    CountFormerViews,
    /// A new machine votes before it is in its epoch. Only itself counts that.
    VoteBeforeEpoch,
    /// A new machine that loses its disk votes at once again, with the same key.
    VoteAfterLoss,
}

/// A cluster and its rules.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rules {
    pub(super) change: Change,
    /// In how many views of each epoch the replicas vote. Views are numbered through.
    pub(super) views: [u8; 2],
    /// The batches that are proposed for each number where it is free.
    pub(super) proposed: [&'static [Batch]; 2],
    pub(super) broken: Option<Broken>,
}

impl Rules {
    pub(super) fn is_broken(&self, rule: Broken) -> bool {
        self.broken == Some(rule)
    }

    /// The number of views with votes, and so the view that follows them.
    pub(super) fn all_views(&self) -> u8 {
        self.views[0] + self.views[1]
    }

    pub(super) fn epoch(&self, view: u8) -> usize {
        usize::from(view >= self.views[0]).min(self.last_epoch())
    }

    pub(super) fn last_epoch(&self) -> usize {
        usize::from(self.change != Change::None)
    }
}
