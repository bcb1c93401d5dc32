//! Faults that tests inject, to see that the checkers notice them.
//!
//! Each is a fault that an implementation of the protocol once had, or the omission of a rule that
//! looks unnecessary. Without the feature `faults`, none can be injected.

use alloc::vec::Vec;
use core::fmt;
use core::str::FromStr;

use crate::message::{Batch, Checkpoint, Message, Tag, ViewChange};
use crate::service::Service;

use super::Replica;
use super::choice::{Choice, choose_breaking};

macro_rules! faults {
    ($($(#[$doc:meta])* $fault:ident = $name:literal $(, $predicate:ident)?;)*) => {
        /// A fault that can be injected.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Fault {
            $($(#[$doc])* $fault,)*
        }

        impl Fault {
            /// Every fault.
            pub const ALL: &[Self] = &[$(Self::$fault),*];

            /// Its name on command lines.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$fault => $name,)*
                }
            }
        }

        /// One predicate for each fault, for the rule that it breaks.
        impl Faults {
            $($(pub(super) fn $predicate(self) -> bool {
                self.has(Fault::$fault)
            })?)*
        }
    };
}

faults! {
    /// Votes are counted whatever their digest (PBFT-Java).
    AnyDigest = "any-digest", counts_any_digest;
    /// An accepted batch counts as prepared.
    NoCertificate = "no-certificate", skips_prepare_quorum;
    /// A prepared batch counts as committed.
    NoCommits = "no-commits", skips_commit_quorum;
    /// A PRE-PREPARE is accepted from any replica (FISCO-BCOS 5167).
    AnyPrimary = "any-primary", accepts_any_proposer;
    /// A PRE-PREPARE counts as the vote of its primary, which may forget it in a crash.
    CountProposal = "count-proposal", counts_proposals;
    /// A primary continues to propose after a restart, although it may have forgotten proposals.
    ResumeProposals = "resume-proposals", resumes_proposals;
    /// COMMIT is sent without a record of what prepared.
    NoPreparedRecord = "no-prepared-record", skips_prepared_record;
    /// View changes omit prepared batches (raijin 8).
    DropPrepared = "drop-prepared", omits_prepared;
    /// A new primary believes the latest view in which anybody claims to have prepared something,
    /// and so do the backups (concord-bft 50).
    TrustTestimony = "trust-testimony", trusts_latest_claim;
    /// A new primary only counts view changes with its own checkpoint (Fabric 1111).
    SameCheckpoint = "same-checkpoint", ignores_other_checkpoints;
    /// A new view treats every null batch at its end as a free sequence number, even one that
    /// prepared.
    CutNulls = "cut-nulls", cuts_null_batches;
    /// Replicas that prepared what a later view did not choose are not sent that view, although
    /// others forget the batch.
    KeepRefuted = "keep-refuted", hides_disproof;
    /// The choice of a NEW-VIEW is not recomputed (Fabric 0.6).
    AnyChoice = "any-choice", accepts_any_choice;
    /// View changes within a NEW-VIEW are not verified (FISCO-BCOS 2448).
    UnsignedTestimony = "unsigned-testimony", accepts_unsigned_changes;
    /// A single view change for a later view is followed (FISCO-BCOS 2211).
    FollowOne = "follow-one", follows_one_change;
    /// Replicas that missed the NEW-VIEW are not sent it (Sawtooth 90).
    HideNewView = "hide-new-view", hides_new_view;
    /// Requests that the previous view ordered are not proposed again (Fabric 1485).
    LoseRequests = "lose-requests", loses_requests;
    /// A missing batch that a new view chose is not fetched (Fabric 1984).
    LoseBatch = "lose-batch", loses_chosen_batch;
    /// A restart forgets the view that was promised (concord-bft 805).
    ForgetPromise = "forget-promise", forgets_promised_view;
    /// Certificates of stable checkpoints are not passed on (concord-bft 1399).
    HideStable = "hide-stable", hides_stable;
    /// Certificates of stable checkpoints are not verified.
    AnyCertificate = "any-certificate", accepts_any_certificate;
    /// Fetched blocks of the state are not compared with their digests.
    AnyBlock = "any-block", accepts_any_block;
    /// Replies to requests that were executed before are not repeated (BFT-SMaRt 91).
    AnswerOnce = "answer-once", answers_only_once;
    /// Answers are sent before the records of what they depend on are durable.
    AnswerUnsynced = "answer-unsynced", answers_before_sync;
    /// Clients count replicas together that prepared a batch in different views.
    MixViews = "mix-views";
    /// Clients count replicas together that executed different batches before.
    MixHistories = "mix-histories";
    /// Clients believe a quorum that has only accepted a batch.
    BelieveAccepted = "believe-accepted";
    /// New views ignore batches that all replicas may have accepted and answered (Zyzzyva).
    IgnoreAccepted = "ignore-accepted";
    /// New views choose an accepted batch although too many replicas prepared another one.
    SkipPrepared = "skip-prepared";
    /// New views choose an accepted batch only if it was accepted in the same view everywhere.
    SameView = "same-view";
    /// New views prefer a prepared batch to one that all accepted in a later view (Zyzzyva).
    PreparedFirst = "prepared-first";
    /// Replicas that prepared a batch in a later view count for it in an earlier one.
    AnyLater = "any-later";
    /// Clients count a decided answer together with answers after other batches.
    MixDecided = "mix-decided";
    /// After a restart, fast reads wait only for what was prepared.
    LowBarrier = "low-barrier", reads_before_accepted;
    /// Large answers of batches that were undone are kept.
    KeepUndone = "keep-undone", keeps_undone_answers;
    /// Requests of batches that were undone count as executed.
    LoseUndone = "lose-undone", loses_undone_requests;
    /// A checkpoint is signed before its last batch is decided.
    EarlyCheckpoint = "early-checkpoint", signs_undecided;
    /// Links and tools see the state after undecided batches.
    ShowUndecided = "show-undecided", shows_undecided;
    /// Clients count what was prepared in one epoch with the quorum of another.
    MixEpochs = "mix-epochs";
    /// Clients follow members that those before have not signed.
    UnprovenMembers = "unproven-members";
    /// Clients check the proof of a change with the keys of the epoch from which it claims to be.
    FormerMembers = "former-members";
    /// Fast reads are answered right after a restart.
    NoBarrier = "no-barrier", ignores_read_barrier;
    /// Answers to fast reads agree if their bytes do, whatever their versions.
    NoVersions = "no-versions", omits_versions;
    /// Requests are proposed with invalid signatures (big MAC attack on libbyz).
    ProposeUnsigned = "propose-unsigned", proposes_unsigned;
    /// Requests with invalid signatures count against the primary.
    SuspectUnsigned = "suspect-unsigned", suspects_for_unsigned;
    /// Requests that cannot be executed count against the primary.
    SuspectRefused = "suspect-refused", suspects_for_refused;
    /// Proposed times are not compared with the clock.
    AnyTime = "any-time", accepts_any_time;
    /// Batches of any size are accepted.
    AnyBytes = "any-bytes", accepts_any_size;
    /// Proposals are accepted however far they are ahead.
    AnyDistance = "any-distance", accepts_any_distance;
    /// A request that once opened a session opens it again after it was closed.
    OpenTwice = "open-twice";
    /// The view changes whenever a replica claims to need that for its recovery.
    AlwaysMakeWay = "always-make-way", grants_any_view;
    /// Times of any age are accepted.
    AnyAge = "any-age", accepts_any_age;
    /// Operations are executed at the local time.
    LocalTime = "local-time", executes_at_local_time;
    /// Clients may have any number of requests pending.
    NoQuota = "no-quota", ignores_quota;
    /// Replicas that lag are not told decisions (libbyz; Berger et al. on the isolation attack).
    HideDecided = "hide-decided", hides_decided;
    /// The claim of one replica is enough for a decision.
    BelieveOne = "believe-one", believes_one_claim;
    /// A replica on an overloaded machine judges its primary all the same.
    NeverLate = "never-late", ignores_own_delays;
    /// Other replicas may cause any amount of work.
    NoBudget = "no-budget", ignores_budgets;
    /// All requests of a client are checked, however many signatures were invalid.
    CheckForgers = "check-forgers", checks_all_of_forgers;
    /// Answers to changes do not wait until clients have dropped what was recalled.
    AnswerEarly = "answer-early", answers_changes_early;
    /// Fast reads do not wait for that.
    ReadEarly = "read-early", answers_reads_early;
    /// A replica answers right after a restart, while promises of its earlier run are valid.
    NoGrace = "no-grace", ignores_earlier_promises;
    /// A state transfer recalls nothing.
    SilentTransfer = "silent-transfer", transfers_silently;
    /// The lease of a client is extended although it has not answered a recall.
    ExtendOwed = "extend-owed", extends_owed_leases;
    /// What replicas said in a former epoch still counts.
    CountFormer = "count-former", counts_former_votes;
    /// Batches are ordered past the checkpoint with which other members take effect (concord-bft
    /// 912).
    PassEpoch = "pass-epoch", ignores_end_of_epoch;
    /// Clients use cached answers for which one replica fewer than a quorum promises.
    FewPromises = "few-promises";
    /// Clients count a lease from the time at which the replica's answer arrives.
    LateLease = "late-lease";
    /// Clients use cached answers that a change of their own, which is under way, concerns.
    ServeChanging = "serve-changing";
    /// Clients still believe promises for what their own operations changed.
    KeepChanged = "keep-changed";
    /// Replicas that lag vote at or below the checkpoint from which their view began.
    BelowView = "below-view", votes_below_view;
    /// An epoch is entered on its proof without the certificate in it, and a new key signs the
    /// checkpoints of the former one.
    NoEpochBase = "no-epoch-base", ignores_base_of_epoch;
    /// A replica drops what it did in the step in which it was replaced.
    LoseSignature = "lose-signature", loses_last_signature;
    /// A proposal is accepted although another batch was decided, and its requests count as
    /// executed. Its primary is not suspected.
    BuryRequests = "bury-requests", buries_requests;
    /// A session may be opened with any number, which stays used when the key changes.
    AnyOpening = "any-opening";
    /// An undecided batch owes the answers to requests that it only repeats.
    OweRepeated = "owe-repeated", owes_repeated;
    /// Only its version tells on which undecided batch a fast read depends.
    ReadByVersion = "read-by-version", reads_by_version;
    /// A new machine answers while promises of the one that it replaces are valid.
    EarlySuccessor = "early-successor", ignores_former_promises;
    /// A request needs no signature if a batch has waited for it whose number is decided, even if
    /// another batch was decided.
    AnyBody = "any-body", takes_any_body;
    /// A replica that leaves shows the others only a checkpoint whose state it has.
    HideProof = "hide-proof", hides_proof;
    /// A restart forgets which batches led from a fetched state that was not stored to a signed
    /// checkpoint.
    ForgetSigned = "forget-signed", forgets_signed;
    /// A replica sends its own requests only to the primary.
    HideOwnRequests = "hide-own-requests", hides_own_requests;
    /// A replica vouches for the state to which an undo has taken it back.
    ForgetUndone = "forget-undone", forgets_undone;
    /// A replica whose state went back vouches again once undecided batches have taken it as far.
    PassUndecided = "pass-undecided", passes_undecided;
    /// Ordered answers come with promises, whether or not the replica may vouch for its state.
    PromiseAny = "promise-any", promises_any_state;
    /// A lease is ended without a recall if an answer cannot name all that it changed.
    EndLease = "end-lease", ends_leases_silently;
    /// View changes omit accepted batches.
    DropAccepted = "drop-accepted", omits_accepted;
    /// The time of a proposal is checked only on arrival, however long it waits for its requests.
    SaveTime = "save-time", saves_time;
    /// The view timeout doubles with every view that is left.
    AlwaysDouble = "always-double", always_doubles;
    /// A primary stays for as long as it is just in time for the view timeout.
    IgnoreLateness = "ignore-lateness", ignores_lateness;
    /// A promise is forgotten without a recall when its own session changes the object.
    ForgetOwn = "forget-own", forgets_own_changes;
    /// Large requests are proposed and counted against the primary before others have them.
    NoOffers = "no-offers", ignores_offers;
    /// The primary waits for the offers of all replicas.
    AllOffers = "all-offers", awaits_all_offers;
    /// The late requests of one client raise the view timeout for all.
    SharedTimeout = "shared-timeout", shares_timeouts;
    /// A client is not charged for the time in which it has recalls open.
    FreeRecalls = "free-recalls";
    /// All clients have one room for their withheld answers.
    PoolWithheld = "pool-withheld";
    /// Both of these, with which one client can silence the cluster.
    SilenceAll = "silence-all";
    /// A revoked client keeps its sessions and its key, so that a replica can speak for it.
    KeepRevoked = "keep-revoked", keeps_revoked;
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// There is no fault of this name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("there is no such fault; bftfs-proto/src/replica/faults.rs lists them")]
pub struct UnknownFault;

impl FromStr for Fault {
    type Err = UnknownFault;

    fn from_str(name: &str) -> Result<Self, UnknownFault> {
        Self::ALL.iter().find(|fault| fault.name() == name).copied().ok_or(UnknownFault)
    }
}

/// The faults that are injected into a replica.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Faults {
    /// A bit for each.
    #[cfg(feature = "faults")]
    injected: u128,
}

const _: () = assert!(Fault::ALL.len() <= u128::BITS as usize);

impl Faults {
    #[cfg(feature = "faults")]
    pub(super) fn of(faults: &[Fault]) -> Self {
        Self { injected: faults.iter().fold(0, |bits, fault| bits | 1 << *fault as u32) }
    }

    /// Whether this fault is injected.
    #[cfg(feature = "faults")]
    fn has(self, fault: Fault) -> bool {
        self.injected >> fault as u32 & 1 == 1
    }

    /// Whether this fault is injected: none is.
    #[cfg(not(feature = "faults"))]
    #[expect(clippy::unused_self, reason = "with the feature it depends on the replica")]
    const fn has(self, _: Fault) -> bool {
        false
    }

    /// Whether the answer with this tag does not wait for recalls.
    pub(super) fn answers_before_recalls(self, tag: Tag) -> bool {
        if matches!(tag, Tag::Read(..)) {
            self.answers_reads_early()
        } else {
            self.answers_changes_early()
        }
    }

    /// Whether open recalls cost their client nothing.
    pub(super) fn charges_no_recalls(self) -> bool {
        self.has(Fault::FreeRecalls) || self.has(Fault::SilenceAll)
    }

    /// Whether the withheld answers of other clients take the room of a client.
    pub(super) fn pools_withheld(self) -> bool {
        self.has(Fault::PoolWithheld) || self.has(Fault::SilenceAll)
    }

    /// Whether view changes report prepared batches that a later view disproves. Omitting those
    /// hides two faults of the choice.
    pub(super) fn reports_disproved(self) -> bool {
        self.has(Fault::PreparedFirst) || self.has(Fault::AnyLater)
    }
}

impl<S: Service> Replica<S> {
    /// Signs the present state, although it may be undone.
    pub(super) fn sign_undecided(&mut self) {
        let (cluster, seq) = (&self.cluster.id, self.state.executed());
        let state = self.state.digest_from_scratch(cluster, None);
        let claim = Checkpoint::sign(cluster, &self.signer, self.me, seq, state);
        self.broadcast(Message::Checkpoint(claim));
    }

    /// The choice that follows from these view changes, as this replica computes it.
    pub(super) fn choice_from(&self, changes: &[ViewChange]) -> Option<Choice> {
        let mut choice = choose_breaking(&self.cluster, changes, |fault| self.faults.has(fault))?;
        if self.faults.cuts_null_batches() {
            let null = Batch::null().digest(&self.cluster.id);
            let used = choice.chosen.iter().rposition(|digest| *digest != null);
            choice.chosen.truncate(used.map_or(0, |last| last + 1));
        }
        Some(choice)
    }

    /// The view changes as a faulty primary reads them.
    pub(super) fn with_faulty_reading(&self, mut changes: Vec<ViewChange>) -> Vec<ViewChange> {
        if self.faults.ignores_other_checkpoints() {
            let stable = changes.iter().map(|change| change.stable).max();
            changes.retain(|change| Some(change.stable) == stable);
        }
        if self.faults.trusts_latest_claim() {
            let mut said: Vec<_> = changes.iter().flat_map(|c| c.prepared.clone()).collect();
            said.sort_by_key(|vote| (vote.seq, core::cmp::Reverse(vote.view)));
            said.dedup_by_key(|vote| vote.seq);
            for change in &mut changes {
                change.prepared.clone_from(&said);
                change.prepared.retain(|vote| vote.seq > change.stable);
            }
        }
        changes
    }
}
