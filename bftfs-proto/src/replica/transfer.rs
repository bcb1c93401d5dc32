//! State transfer: a replica whose log does not reach back far enough fetches the stable state
//! (OSDI'99 section 4.3; TOCS'02 section 5.3).
//!
//! The certificate proves the root digest. From there on, every block is checked against the digest
//! by which its parent refers to it. So one correct source is enough, and a faulty replica wastes
//! one answer at a time. Blocks that this replica already has are not fetched. All blocks are kept
//! in the replica's source, and a [`Frontier`] finds the missing ones.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem;

use bftfs_state::{Block, Children, Digest, OpenError, Source, block_children};
use bytes::Bytes;

use crate::auth::Reject;
use crate::config::{Cluster, FETCH_BLOCKS_MAX, STATUS_BUSY_NANOS};
use crate::message::{Checkpoint, Data, Fetch, Message, StateRoot};
use crate::service::Service;
use crate::types::{Mono, ReplicaId, Seq};

use super::budget::{Budgets, Work};
use super::checkpoint::{Checkpoints, is_certificate};
use super::faults::Faults;
use super::fetch::Fetches;
use super::frontier::Frontier;
use super::log::Log;
use super::pool::Pool;
use super::repair::Repair;
use super::restart::{Loaded, Proven};

/// A transfer stalls if fewer than this many blocks arrive in this time, in nanoseconds.
const SLOW: (usize, u64) = (8, 500_000_000);
/// A transfer is under way for so long after its last block, in nanoseconds.
const RECEIVING_NANOS: u64 = 2_000_000_000;
/// A replica that is behind a stable checkpoint keeps to its log while it executes so many batches
/// in a STATUS period. The others may have dropped them, and a faulty one could send them slowly.
const LOG_PACE_BATCHES: u64 = 64;
/// The number of the service's tree in a [`Frontier`].
const SERVICE_TREE: u16 = 1;

/// A state that is being fetched.
#[derive(Debug)]
struct PartialState {
    certificate: Vec<Checkpoint>,
    root: StateRoot,
    /// The replicas whose offers have begun this transfer, and those that it replaced.
    offered_by: BTreeSet<ReplicaId>,
    frontier: Frontier,
    /// When the last blocks arrived, the oldest first. Initially, when the transfer began.
    came: [Mono; SLOW.0],
    /// When the visit of local pages was interrupted, to let other inputs in.
    paused: Option<Mono>,
}

impl PartialState {
    fn note_progress(&mut self, now: Mono) {
        self.came.rotate_left(1);
        self.came[SLOW.0 - 1] = now;
    }

    /// Whether no blocks arrive any more, or hardly any: a faulty replica may send single blocks of
    /// a state that no other replica still has.
    fn is_stalled(&self, now: Mono) -> bool {
        let [first, .., last] = self.came;
        last.after(STATUS_BUSY_NANOS) < now || first.after(SLOW.1) < now
    }

    /// Whether hardly any blocks have arrived for so long that several replicas were asked.
    fn is_stuck(&self, now: Mono) -> bool {
        self.came[0].after(RECEIVING_NANOS) < now
    }
}

/// How far this replica is behind the stable checkpoint of the others.
#[derive(Debug, Default)]
pub(super) struct Lag {
    certificate: Vec<Checkpoint>,
    /// The last sequence number executed when the certificate was last considered.
    since: Seq,
    /// Whether any progress will do in this STATUS period: the lag began within it, or a client
    /// has sent a request that a batch up to the checkpoint lacked.
    may_be_slow: bool,
    partial: Option<PartialState>,
    /// The stable checkpoint of the journal, if the replica has started from an older state.
    pub(super) of_journal: Option<Proven>,
}

impl Lag {
    /// A stable checkpoint that this replica has not reached.
    pub(super) fn ahead(&self) -> Option<Seq> {
        self.certificate.first().map(|claim| claim.seq)
    }

    /// A request for which batch `seq` has waited arrives from its client.
    pub(super) fn on_awaited_request(&mut self, seq: Seq) {
        self.may_be_slow |= Some(seq) <= self.ahead();
    }

    /// The certificate of that checkpoint. Empty if there is none.
    pub(super) fn certificate(&self) -> &[Checkpoint] {
        &self.certificate
    }

    pub(super) fn take_certificate(&mut self) -> Vec<Checkpoint> {
        mem::take(&mut self.certificate)
    }

    pub(super) fn is_transferring(&self) -> bool {
        self.partial.is_some()
    }

    /// Whether blocks of a state keep arriving, however slowly.
    pub(super) fn is_receiving(&self, now: Mono) -> bool {
        let last = self.partial.as_ref().and_then(|partial| partial.came.last());
        last.is_some_and(|last| now < last.after(RECEIVING_NANOS))
    }

    /// When the transfer continues without a block.
    pub(super) fn due(&self) -> Option<Mono> {
        self.partial.as_ref()?.paused
    }

    pub(super) fn is_behind(&self) -> bool {
        self.is_transferring() || self.ahead().is_some()
    }

    /// Whether the transfer waits for this block.
    pub(super) fn misses(&self, digest: &Digest) -> bool {
        self.partial.as_ref().is_some_and(|partial| partial.frontier.awaits(digest))
    }

    /// The state at `seq` was installed.
    pub(super) fn forget_up_to(&mut self, seq: Seq) {
        if self.ahead().is_some_and(|ahead| ahead <= seq) {
            self.certificate.clear();
        }
    }

    /// The certificates above checkpoint `low` to show to all: that of the journal, and that of a
    /// transfer. A replica need not serve a state before it is stable there, and a faulty one may
    /// have withheld its signature from all who have the state, to send the blocks slowly itself.
    pub(super) fn unserved(&mut self, low: Seq) -> Vec<Message> {
        self.of_journal.take_if(|(_, root)| root.seq <= low);
        let fetched = self.partial.as_ref().map(|it| (it.certificate.clone(), it.root));
        let shown = self.of_journal.clone().into_iter().chain(fetched);
        shown.map(|(certificate, root)| Message::Data(Data::Stable(certificate, root))).collect()
    }
}

/// What a certificate or a block has led to.
#[must_use]
pub(super) enum Progress {
    /// Blocks are missing.
    Waiting,
    /// This certificate is valid, and its state is not fetched.
    Stable(Vec<Checkpoint>),
    /// The state is complete. It comes with its certificate.
    Fetched(Box<Loaded>, Vec<Checkpoint>),
    /// A quorum certified a root without a valid tree: more than f replicas are faulty.
    Malformed,
}

/// The part that fetches a stable state. It does not install it.
pub(super) struct Transfer<'a, S> {
    pub(super) now: Mono,
    /// The last sequence number that was executed and decided.
    pub(super) settled: Seq,
    pub(super) faults: Faults,
    pub(super) cluster: &'a Cluster,
    pub(super) log: &'a Log,
    pub(super) pool: &'a Pool,
    pub(super) checkpoints: &'a Checkpoints,
    pub(super) service: &'a S,
    /// Fetched blocks are added to it.
    pub(super) source: &'a Arc<dyn Source>,
    pub(super) lag: &'a mut Lag,
    pub(super) fetches: &'a mut Fetches,
    pub(super) repair: &'a mut Repair,
    pub(super) budgets: Budgets<'a>,
}

impl<S: Service> Transfer<'_, S> {
    /// The others have a stable checkpoint that this replica has not reached. If its log does not
    /// bring it much closer within a STATUS period, it fetches the state.
    pub(super) fn learn_of_stable(&mut self, certificate: Vec<Checkpoint>) {
        let seq = |certificate: &[Checkpoint]| certificate.first().map_or(Seq(0), |c| c.seq);
        if seq(&certificate) > seq(&self.lag.certificate) {
            if self.lag.certificate.is_empty() {
                (self.lag.since, self.lag.may_be_slow) = (self.settled, true);
            }
            self.lag.certificate = certificate;
        }
    }

    /// Called once in a STATUS period. While clients send what the log lacks, any progress will do:
    /// the state would only be a second copy of their requests.
    pub(super) fn consider(&mut self) {
        let least = if mem::take(&mut self.lag.may_be_slow) { 1 } else { LOG_PACE_BATCHES };
        let Some(ahead) = self.lag.ahead() else { return };
        let executed = self.settled;
        if executed >= ahead {
            self.lag.certificate.clear();
        } else if executed.0 < self.lag.since.0 + least && self.lag.partial.is_none() {
            self.fetches.add(Fetch::Stable(ahead), self.now);
        }
        self.lag.since = executed;
    }

    /// A stable checkpoint arrived with its certificate. It is used iff it is newer than the stable
    /// one here, the certificate is valid, and the root is the certified one.
    pub(super) fn on_stable_data(
        &mut self,
        from: ReplicaId,
        certificate: Vec<Checkpoint>,
        root: &StateRoot,
    ) -> Result<Progress, Reject> {
        if root.seq <= self.log.low() {
            return Err(Reject::Stale);
        }
        let claim = certificate.first().ok_or(Reject::Shape)?;
        if claim.seq != root.seq || claim.state != root.digest(&self.cluster.id) {
            return Err(Reject::Hash);
        }
        // Any later state will do: the others may no longer have the one that was asked for.
        let asked = |what: &Fetch| matches!(what, Fetch::Stable(_));
        let wanted = root.seq > self.settled
            && match &self.lag.partial {
                Some(transfer) => self.is_better(transfer, from, root.seq),
                None => self.fetches.iter().any(asked),
            };
        let ahead = self.lag.ahead().is_some_and(|ahead| ahead >= root.seq);
        if !wanted
            && (self.lag.partial.is_some() || (ahead && self.checkpoints.own(root.seq).is_none()))
        {
            return Err(Reject::Stale);
        }
        self.budgets.charge(from, Work::Signatures(certificate.len()))?;
        if !is_certificate(&certificate, self.cluster) && !self.faults.accepts_any_certificate() {
            return Err(Reject::Signature);
        }
        if !wanted {
            return Ok(Progress::Stable(certificate));
        }
        self.fetches.retain(|what| !asked(what));
        Ok(self.start_transfer(from, certificate, *root))
    }

    /// Whether the state at `seq` should replace the one that is being fetched. Peers keep two
    /// checkpoints, so they may have dropped that one. Blocks that have arrived are not fetched
    /// again. A faulty replica may offer old states that only it has, and serve them slowly. So one
    /// offer of each replica counts although the transfer has not stalled.
    ///
    /// If the log leads from one of the two states to the other, either will do, and each gets its
    /// time. No correct replica may have the later one: this replica may have signed it, and lost
    /// it in a crash.
    fn is_better(&self, transfer: &PartialState, from: ReplicaId, seq: Seq) -> bool {
        let (target, is_first) = (transfer.root.seq, !transfer.offered_by.contains(&from));
        if seq <= target {
            return seq < target && transfer.is_stuck(self.now) && self.log_leads(seq, target);
        }
        let has_failed = transfer.is_stuck(self.now)
            || transfer.is_stalled(self.now) && !self.log_leads(target, seq);
        is_first || has_failed
    }

    /// Whether all batches after `from`, up to `to`, are decided here and have their requests.
    fn log_leads(&self, from: Seq, to: Seq) -> bool {
        (from.0..to.0).all(|before| {
            let slot = self.log.get(Seq(before).next());
            let batch = slot.and_then(|slot| slot.batch(&slot.decided?));
            batch.is_some_and(|batch| self.pool.missing_of(batch).is_empty())
        })
    }

    /// Gives up a transfer if the log leads to its state after all, because a vote was only late.
    /// The others serve a state once it is on their disks. A primary that waited for that would
    /// propose nothing, and be replaced.
    pub(super) fn prefer_log(&mut self) {
        let Some(transfer) = &self.lag.partial else { return };
        if !self.repair.is_stalled() && self.log_leads(self.settled, transfer.root.seq) {
            self.learn_of_stable(transfer.certificate.clone());
            self.abandon_transfer();
        }
    }

    /// Forgets certificates that are not valid in this epoch, and fetches no state for them.
    pub(super) fn forget_unproven(&mut self) {
        if !is_certificate(&self.lag.certificate, self.cluster) {
            self.lag.certificate.clear();
        }
        let partial = self.lag.partial.as_ref();
        if partial.is_some_and(|transfer| !is_certificate(&transfer.certificate, self.cluster)) {
            self.abandon_transfer();
        }
    }

    /// Ends a transfer that no other replaces. Its blocks may go with the next checkpoint.
    pub(super) fn abandon_transfer(&mut self) {
        self.drop_target();
        self.source.hold_until(self.settled.next().0);
    }

    fn drop_target(&mut self) {
        let Some(transfer) = self.lag.partial.take() else { return };
        let needless = |digest| transfer.frontier.awaits(&digest) && !self.repair.awaits(&digest);
        self.fetches.retain(|what| !matches!(what, Fetch::Block(digest) if needless(*digest)));
    }

    fn start_transfer(
        &mut self,
        from: ReplicaId,
        certificate: Vec<Checkpoint>,
        root: StateRoot,
    ) -> Progress {
        let earlier = self.lag.partial.iter().flat_map(|transfer| &transfer.offered_by);
        let offered_by = earlier.copied().chain([from]).collect();
        let earlier = self.lag.partial.as_ref().map(|transfer| &transfer.frontier);
        let frontier = Frontier::new(&[root.sessions, root.service], earlier);
        self.drop_target();
        self.source.hold_until(root.seq.0);
        let (came, paused) = ([self.now; SLOW.0], None);
        self.lag.partial =
            Some(PartialState { certificate, root, offered_by, frontier, came, paused });
        self.continue_transfer()
    }

    /// A block of a state arrived. It is used iff it is awaited and has that digest.
    pub(super) fn on_block(&mut self, digest: Digest, bytes: Bytes) -> Result<Progress, Reject> {
        let transfer = self.lag.partial.as_mut().filter(|t| t.frontier.awaits(&digest));
        let transfer = transfer.ok_or(Reject::Unasked)?;
        let children = match block_children(&digest, &bytes) {
            Ok(children) => children,
            Err(_) if self.faults.accepts_any_block() => Children::Values(Vec::new()),
            Err(_) => return Err(Reject::Hash),
        };
        transfer.note_progress(self.now);
        self.fetches.remove(&Fetch::Block(digest));
        self.source.keep_fetched(&Block { digest, bytes });
        transfer.frontier.arrived(&**self.source, &digest, &children);
        Ok(self.continue_transfer())
    }

    /// `from` says that it has lost a block. If w replicas do, all may have, and the transfer would
    /// never end. So it leaves the block to repairs, if only operations read it: nothing else can
    /// wait. Silence is no reason for that, since a link or a bucket may be down.
    pub(super) fn on_lost(&mut self, from: ReplicaId, digest: Digest) -> Progress {
        let is_resident = self.service.resident();
        let can_wait = |tree, key: &[u8]| tree == SERVICE_TREE && !is_resident(key);
        // Once a replica without a state votes, a refresh wipes the next, which may have the block.
        let needed =
            if self.settled == Seq(0) { self.cluster.n() - 1 } else { self.cluster.weak() };
        if self.fetches.on_lost(from, digest, self.now) >= needed
            && let Some(transfer) = &mut self.lag.partial
            && transfer.frontier.is_value_of(&**self.source, digest, can_wait)
        {
            transfer.note_progress(self.now);
            transfer.frontier.skip(&**self.source, &digest);
            if !self.repair.awaits(&digest) {
                self.fetches.remove(&Fetch::Block(digest));
            }
            return self.continue_transfer();
        }
        Progress::Waiting
    }

    pub(super) fn continue_transfer(&mut self) -> Progress {
        let Some(transfer) = &mut self.lag.partial else { return Progress::Waiting };
        let asked = self.fetches.iter().filter(|what| matches!(what, Fetch::Block(_))).count();
        transfer.frontier.resume();
        transfer.paused = None;
        // At least one: only the arrival of its own blocks continues a transfer.
        for _ in asked.min(FETCH_BLOCKS_MAX - 1)..FETCH_BLOCKS_MAX {
            let Some(digest) = transfer.frontier.next_missing(&**self.source) else {
                if transfer.frontier.is_paused() {
                    transfer.paused = Some(self.now);
                    transfer.came.fill(self.now);
                }
                break;
            };
            self.fetches.add(Fetch::Block(digest), self.now);
        }
        if transfer.frontier.is_empty() { self.finish_transfer() } else { Progress::Waiting }
    }

    fn finish_transfer(&mut self) -> Progress {
        let Some(mut transfer) = self.lag.partial.take() else { return Progress::Waiting };
        let loaded = Loaded::open(transfer.root, self.source);
        match loaded.and_then(|loaded| loaded.with_resident(self.service)) {
            Ok(loaded) => Progress::Fetched(Box::new(loaded), transfer.certificate),
            Err(OpenError::Missing(digest) | OpenError::Mismatch(digest)) => {
                // The block was here a moment ago: this disk damages its data.
                transfer.frontier.await_again(digest);
                self.fetches.add(Fetch::Block(digest), self.now);
                self.lag.partial = Some(transfer);
                Progress::Waiting
            }
            Err(OpenError::Malformed { .. }) => Progress::Malformed,
        }
    }
}
