//! Which branches a run reached, and which mechanisms met in it.
//!
//! All of it follows from the records and messages of correct members, and from what a replica
//! shows of itself. The core has no hooks for it.

use std::collections::{BTreeMap, BTreeSet};

use crate::clock::MILLI;

/// Two mechanisms meet if they act within this time, in nanoseconds, or in one checkpoint interval.
const CLOSE_NANOS: u64 = 100 * MILLI;

macro_rules! branches {
    ($kind:ident $about:literal: $($variant:ident $name:literal $doc:literal,)*) => {
        #[doc = $about]
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum $kind {
            $(#[doc = $doc] $variant,)*
        }

        impl $kind {
            /// All of them.
            pub const ALL: &[Self] = &[$(Self::$variant),*];

            /// Its name in reports.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }
        }
    };
}

branches! {
    Branch "Something that a run may reach.":
    Checkpoint "checkpoint" "A checkpoint becomes stable.",
    FastPath "fast-path" "A replica answers for a batch that it has only accepted.",
    Tentative "tentative" "A client believes replicas that have prepared a batch.",
    FastRead "fast-read" "A read is answered without being ordered.",
    CachedRead "cached-read" "A read is answered from a cache.",
    Recall "recall" "A replica recalls what a client caches.",
    Log "log" "A mount sends changes that it has acknowledged.",
    ReadBack "read-back" "A holder asks for full blocks that it has dropped.",
    Wanted "wanted" "A replica asks a holder to return its delegation.",
    Reclaim "reclaim" "A replica reports a holder that does not.",
    Loss "loss" "A mount reports lost changes.",
    SessionLost "session-lost" "A client finds its session closed.",
    Undo "undo" "A replica undoes a batch.",
    Learned "learned" "A replica executes a batch for which it has not voted.",
    ViewChange "view-change" "A view begins.",
    Choice "choice" "A view begins with batches of an earlier one.",
    Transfer "transfer" "A replica has fetched a state.",
    Repair "repair" "A replica has fetched a damaged block.",
    Paged "paged" "A replica loads its pages on demand.",
    GaveUp "gave-up" "It restarts because it cannot load one.",
    Skipped "skipped" "A transfer skips a subtree that is complete.",
    ColdBatch "cold-batch" "A batch waits for a cold block.",
    ColdRead "cold-read" "A fast read does.",
    ColdFailure "cold-failure" "The read of a cold block fails.",
    Restart "restart" "A replica starts again.",
    FullDisk "full-disk" "A replica stops because its disk is full.",
    Recovery "recovery" "A replica without its votes begins or ends its recovery.",
    Accusation "accusation" "A replica has evidence against a member.",
    Epoch "epoch" "A replica enters an epoch, or stops at its beginning.",
    Chain "chain" "It does so on the proof of another.",
    ClientFollows "client-follows" "A client follows the chain of members.",
    Parting "parting" "A machine that has lost its place shows the proof.",
    Replaced "replaced" "A new machine takes the place of another.",
    Rekeyed "rekeyed" "A machine gets a new key and keeps its disk.",
    Added "added" "A replica is added.",
    Removed "removed" "A replica is removed.",
    LiarStays "liar-stays" "A Byzantine replica is in two epochs.",
    LiarLeaves "liar-leaves" "A Byzantine replica is replaced or removed.",
    LiarJoins "liar-joins" "A new machine is Byzantine.",
    Level "level" "The agreed level rises.",
    ClientKey "client-key" "The links of a replica take another key of a client.",
    Revocation "revocation" "They follow a revocation.",
}

branches! {
    Case "Something that programs with handles may see. Without it, a checker judges nothing.":
    OrphanRead "orphan-read" "A program reads a file that was unlinked.",
    IdleSession "idle-session" "A program sleeps for longer than a session lasts, and goes on.",
    LossReported "loss-reported" "An fsync reports a write-back error.",
    SessionLost "session-lost" "A mount finds its session closed.",
    LockLost "lock-lost" "A write fails because its lock was lost.",
    LockReclaimed "lock-reclaimed" "A write succeeds under a lock from an earlier session.",
    UserStopped "user-stopped" "A change of another file fails, because a rival has got the lock.",
    LockRefused "lock-refused" "A request for a lock is refused.",
    LockedLocally "locked-locally" "A mount grants a lock without the replicas.",
    AwayWithLocalLock "away-with-local-lock" "Another mount asks for it while that is away.",
    WaitGranted "wait-granted" "A program gets a lock for which it has waited.",
    WaitPolled "wait-polled" "It does so although all notifications are lost.",
    WaitCancelled "wait-cancelled" "A signal ends a wait.",
    Drained "drained" "A mount is asked whether a locked file is still open.",
    Killed "killed" "A program is killed during a call.",
    ExecutedLate "executed-late" "A request is answered after it was given up.",
    DelegatedLate "delegated-late" "That request is a mkdir, and has got a delegation.",
    AtimeSeen "atime-seen" "A stat follows a read that has to update atime.",
    Prefetched "prefetched" "A scan opens a file that was prefetched.",
    DelegationListed "delegation-listed" "A scan lists the parent of a delegation.",
    ReadAhead "read-ahead" "A mount reads ahead.",
    AppendedAtOnce "appended-at-once" "A write to an undelegated file takes no time.",
    AppendLost "append-lost" "A logger's file lacks records that were acknowledged.",
    WrittenAtOnce "written-at-once" "A write to a new file of its own takes no time.",
    SentAgain "sent-again" "A change that was unsent when its session ended is in the cluster.",
    AnsweredByRecord "answered-by-record" "A call whose reply was lost succeeds after that end.",
    OutlastedSleep "outlasted-sleep" "A change is in the cluster after a long sleep of its mount.",
    OutlivedMount "outlived-mount" "A write of a mount that has died is in the cluster.",
    LostWithMount "lost-with-mount" "A write to an open file is lost with its mount.",
    LostInConflict "lost-in-conflict" "An unsent change is lost, since another mount made one.",
    LostWithLock "lost-with-lock" "An unsent change is lost together with a lock.",
    LostInDoubt "lost-in-doubt" "An unsent change is lost because the cluster has level 5.",
    RaceLost "race-lost" "An exclusive creation fails after that of another mount.",
    ExpressLane "express-lane" "A mount sends changes in its second lane.",
    FileRecalled "file-recalled" "A new file that is delegated by itself is recalled.",
}

branches! {
    Ordeal "Something that a store may go through in the workload `storage`.":
    Cleaning "cleaning" "Live blocks move out of a pack.",
    ColdPack "cold-pack" "A pack goes cold.",
    WaitForBlock "wait-for-block" "A batch waits for a cold or damaged block.",
    Refusal "enospc" "A program gets ENOSPC.",
    WaitForRoom "wait-for-room" "A store waits for packs to go cold.",
    FullDisk "full-disk" "A replica stops because its disk is full.",
    PowerCut "power-cut" "The power fails in the middle of a step.",
    Relaunch "relaunch" "A replica restarts because of damage.",
    LostDisk "lost-disk" "A replica begins again with an empty disk.",
    Repair "repair" "A damaged block has an intact copy again.",
    Transfer "transfer" "A replica has fetched a state.",
    Backup "backup" "A backup is complete.",
    Restore "restore" "The cluster is restored from it.",
    Encryption "encryption" "A replica that encrypts has cold packs.",
    Rewrite "rewrite" "It also has plain objects, from before.",
}

branches! {
    Sight "Something that the checkers of snapshots and retention may have to judge.":
    Scheduled "scheduled" "A schedule takes a snapshot.",
    BesideHolder "beside-holder" "A snapshot is taken while a mount has a delegation.",
    Synced "synced" "A snapshot is taken after the fsync of an append.",
    PastRead "past-read" "A mount reads something in a snapshot that changes while that exists.",
    RemovedRead "removed-read" "A mount repeats a read after its snapshot was removed.",
    Appended "appended" "A retained file grows.",
    Refused "refused" "A retained file cannot be overwritten or removed.",
}

/// The branches of which each two must meet.
const MECHANISMS: [Branch; 13] = [
    Branch::FastPath,
    Branch::CachedRead,
    Branch::Recall,
    Branch::Log,
    Branch::Undo,
    Branch::Choice,
    Branch::Transfer,
    Branch::Restart,
    Branch::Recovery,
    Branch::Epoch,
    Branch::Level,
    Branch::ClientKey,
    Branch::Revocation,
];

/// Returns the pairs of mechanisms.
pub fn pairs() -> impl Iterator<Item = (Branch, Branch)> {
    let later = |one| MECHANISMS.into_iter().filter(move |other| one < *other);
    MECHANISMS.into_iter().flat_map(move |one| later(one).map(move |other| (one, other)))
}

/// What one run reached.
#[derive(Clone, Debug, Default)]
pub struct Coverage {
    /// The time and the checkpoint interval in which each branch was last reached.
    last: BTreeMap<Branch, (u64, u64)>,
    met: BTreeSet<(Branch, Branch)>,
}

impl Coverage {
    pub(crate) fn reach(&mut self, branch: Branch, now: u64, interval: u64) {
        self.last.insert(branch, (now, interval));
        if !MECHANISMS.contains(&branch) {
            return;
        }
        for other in MECHANISMS.into_iter().filter(|other| *other != branch) {
            let is_close = |(at, of): &(u64, u64)| now <= at + CLOSE_NANOS || *of == interval;
            if self.last.get(&other).is_some_and(is_close) {
                self.met.insert((other.min(branch), other.max(branch)));
            }
        }
    }

    /// Whether the run reached this branch.
    #[must_use]
    pub fn has(&self, branch: Branch) -> bool {
        self.last.contains_key(&branch)
    }

    /// Whether one of the [`pairs`] met.
    #[must_use]
    pub fn has_met(&self, pair: (Branch, Branch)) -> bool {
        self.met.contains(&pair)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mechanisms_meet_close_in_time_or_in_one_interval_and_not_merely_in_one_run() {
        let mut coverage = Coverage::default();
        coverage.reach(Branch::Epoch, 0, 1);
        coverage.reach(Branch::Undo, CLOSE_NANOS, 2);
        coverage.reach(Branch::Log, 10 * CLOSE_NANOS, 2);
        coverage.reach(Branch::Level, 20 * CLOSE_NANOS, 3);
        let met: Vec<_> = pairs().filter(|pair| coverage.has_met(*pair)).collect();
        assert_eq!(met, [(Branch::Log, Branch::Undo), (Branch::Undo, Branch::Epoch)]);
        assert!(coverage.has(Branch::Level) && !coverage.has(Branch::Recall));
    }
}
