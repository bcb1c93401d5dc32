//! State transfer: a replica whose log does not reach back far enough fetches the stable state
//! (OSDI'99 section 4.3; TOCS'02 section 5.3).
//!
//! The certificate proves the root digest. From there on, every block is checked against the digest
//! by which its parent refers to it. So one correct source is enough, and a faulty replica wastes
//! one answer at a time. Blocks that this replica already has are not fetched. All blocks are kept
//! in the replica's source; only the digests of the missing ones are kept here.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use bftfs_state::{Block, Children, Digest, OpenError, Source, block_children};
use bytes::Bytes;

use crate::auth::Reject;
use crate::config::{FETCH_BLOCKS_MAX, STATUS_BUSY_NANOS};
use crate::engine::{Output, Record};
use crate::message::{Basis, Checkpoint, Fetch, Request, StateRoot, Tag};
use crate::service::Service;
use crate::types::{ClientId, Mono, ReplicaId, Seq};

use super::budget::Work;
use super::checkpoint::is_certificate;
use super::state::{CachedAnswer, RequestState};
use super::{Loaded, Replica};

/// A transfer stalls if fewer than this many blocks arrive in this time, in nanoseconds.
const SLOW: (usize, u64) = (8, 500_000_000);

/// A state that is being fetched.
#[derive(Debug)]
pub(super) struct Transfer {
    certificate: Vec<Checkpoint>,
    root: StateRoot,
    /// Blocks of the new state that are missing.
    missing: BTreeSet<Digest>,
    /// When the last blocks arrived, the oldest first. Initially, when the transfer began.
    came: [Mono; SLOW.0],
}

impl Transfer {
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

    /// Whether this block of the new state is missing.
    pub(super) fn misses(&self, digest: &Digest) -> bool {
        self.missing.contains(digest)
    }

    /// Visits the tree below the page `digest` as far as its blocks are here, and notes the missing
    /// ones.
    fn walk(&mut self, source: &dyn Source, digest: Digest) {
        let mut pages = Vec::from([digest]);
        while let Some(digest) = pages.pop() {
            match source.get(&digest).map(|bytes| block_children(&digest, &bytes)) {
                Some(Ok(children)) => pages.extend(self.pages_of(source, children)),
                Some(Err(_)) | None => {
                    self.missing.insert(digest);
                }
            }
        }
    }

    /// Returns the pages among the children of a block. Notes the missing ones among its values.
    fn pages_of(&mut self, source: &dyn Source, children: Children) -> Vec<Digest> {
        match children {
            Children::Pages(pages) => pages,
            Children::Values(values) => {
                self.missing.extend(values.into_iter().filter(|digest| !source.has(digest)));
                Vec::new()
            }
        }
    }
}

impl<S: Service> Replica<S> {
    /// The others have a stable checkpoint that this replica has not reached. If its log does not
    /// bring it closer within a STATUS period, it fetches the state.
    pub(super) fn learn_of_stable(&mut self, certificate: Vec<Checkpoint>) {
        let seq = |certificate: &[Checkpoint]| certificate.first().map_or(Seq(0), |c| c.seq);
        if seq(&certificate) > seq(&self.checkpoints.ahead) {
            self.checkpoints.ahead = certificate;
            self.checkpoints.ahead_since = self.settled();
        }
    }

    /// Called once in a STATUS period.
    pub(super) fn consider_transfer(&mut self) {
        let Some(ahead) = self.checkpoints.ahead.first().map(|claim| claim.seq) else { return };
        let executed = self.settled();
        if executed >= ahead {
            self.checkpoints.ahead.clear();
        } else if executed == self.checkpoints.ahead_since && self.transfer.is_none() {
            self.fetching().fetch(Fetch::Stable(ahead));
        }
        self.checkpoints.ahead_since = executed;
    }

    /// A stable checkpoint arrived with its certificate. It is used iff it is newer than the stable
    /// one here, the certificate is valid, and the root is the certified one.
    pub(super) fn on_stable_data(
        &mut self,
        from: ReplicaId,
        certificate: Vec<Checkpoint>,
        root: &StateRoot,
    ) -> Result<(), Reject> {
        if root.seq <= self.log.low() {
            return Err(Reject::Stale);
        }
        let claim = certificate.first().ok_or(Reject::Shape)?;
        if claim.seq != root.seq || claim.state != root.digest(&self.cluster.id) {
            return Err(Reject::Hash);
        }
        // Any later state will do: the others may no longer have the one that was asked for.
        let asked = |what: &Fetch| matches!(what, Fetch::Stable(_));
        let wanted = root.seq > self.settled()
            && match &self.transfer {
                Some(transfer) => self.is_better(transfer, root.seq),
                None => self.fetches.iter().any(asked),
            };
        let ahead = self.checkpoints.ahead.first().is_some_and(|claim| claim.seq >= root.seq);
        if !wanted
            && (self.transfer.is_some() || (ahead && self.checkpoints.own(root.seq).is_none()))
        {
            return Err(Reject::Stale);
        }
        self.charge(from, Work::Signatures(certificate.len()))?;
        if !is_certificate(&certificate, &self.cluster) && !self.faults.accepts_any_certificate() {
            return Err(Reject::Signature);
        }
        if !wanted {
            self.on_stable(certificate);
            return Ok(());
        }
        self.fetches.retain(|what| !asked(what));
        self.start_transfer(certificate, *root);
        Ok(())
    }

    /// Whether the state at `seq` should replace the one that is being fetched. Peers keep two
    /// checkpoints, so they may have dropped that one. Blocks that have arrived are not fetched
    /// again.
    fn is_better(&self, transfer: &Transfer, seq: Seq) -> bool {
        transfer.root.seq < seq && transfer.is_stalled(self.now.mono)
    }

    /// Replies for clients whose requests wait here but were executed by others. The fetched state
    /// contains them.
    fn answers_due(&self) -> Vec<(ClientId, Tag, CachedAnswer)> {
        let due = |request: &Request| match self.state.request_state(request) {
            RequestState::Executed(kept) => Some((request.client, request.tag(), kept)),
            RequestState::Fresh | RequestState::Refused(_) => None,
        };
        self.pool.pending().filter_map(due).collect()
    }

    /// Gives up a transfer if the log leads to its state after all, because a vote was only late.
    /// The others serve a state once it is on their disks. A primary that waited for that would
    /// propose nothing, and be replaced.
    pub(super) fn prefer_log(&mut self) {
        let Some(transfer) = &self.transfer else { return };
        let is_complete = |seq| {
            let batch = self.log.get(Seq(seq)).and_then(|slot| slot.batch(&slot.decided?));
            batch.is_some_and(|batch| self.pool.missing_of(batch).is_empty())
        };
        let mut between = self.settled().0 + 1..=transfer.root.seq.0;
        if self.repair.stalled.is_none() && between.all(is_complete) {
            self.learn_of_stable(transfer.certificate.clone());
            self.abandon_transfer();
        }
    }

    fn abandon_transfer(&mut self) {
        let Some(transfer) = self.transfer.take() else { return };
        let needless = |digest| transfer.misses(&digest) && !self.repair.awaits(&digest);
        self.fetches.retain(|what| !matches!(what, Fetch::Block(digest) if needless(*digest)));
    }

    fn start_transfer(&mut self, certificate: Vec<Checkpoint>, root: StateRoot) {
        self.abandon_transfer();
        let (missing, came) = (BTreeSet::new(), [self.now.mono; SLOW.0]);
        let mut transfer = Transfer { certificate, root, missing, came };
        transfer.walk(&*self.source, root.sessions);
        transfer.walk(&*self.source, root.service);
        self.transfer = Some(transfer);
        self.continue_transfer();
    }

    /// A block of a state arrived. It is used iff it is missing here and has that digest.
    pub(super) fn on_block(
        &mut self,
        from: ReplicaId,
        digest: Digest,
        bytes: Bytes,
    ) -> Result<(), Reject> {
        let taken = self.take_block(digest, bytes);
        if taken == Err(Reject::Hash) {
            self.fetching().fetch_elsewhere(from, &Fetch::Block(digest));
        }
        taken
    }

    fn take_block(&mut self, digest: Digest, bytes: Bytes) -> Result<(), Reject> {
        let accepts_all = self.faults.accepts_any_block();
        let transfer = self.transfer.as_mut().filter(|t| t.missing.contains(&digest));
        let Some(transfer) = transfer else {
            if self.fetching().store_repaired(digest, bytes)? {
                self.execute_ready();
            }
            return Ok(());
        };
        let children = match block_children(&digest, &bytes) {
            Ok(children) => children,
            Err(_) if accepts_all => Children::Values(Vec::new()),
            Err(_) => return Err(Reject::Hash),
        };
        transfer.note_progress(self.now.mono);
        transfer.missing.remove(&digest);
        self.fetches.remove(&Fetch::Block(digest));
        self.repair.forget(&digest);
        self.source.keep(&Block { digest, bytes });
        let pages = transfer.pages_of(&*self.source, children);
        pages.into_iter().for_each(|page| transfer.walk(&*self.source, page));
        self.continue_transfer();
        Ok(())
    }

    fn continue_transfer(&mut self) {
        let Some(transfer) = &self.transfer else { return };
        if transfer.missing.is_empty() {
            self.finish_transfer();
            return;
        }
        let asked = self.fetches.iter().filter(|what| matches!(what, Fetch::Block(_))).count();
        let room = FETCH_BLOCKS_MAX.saturating_sub(asked);
        let next = transfer.missing.iter().map(|digest| Fetch::Block(*digest));
        let next = next.filter(|what| !self.fetches.contains(what)).take(room);
        let next: Vec<Fetch> = next.collect();
        next.into_iter().for_each(|what| self.fetching().fetch(what));
    }

    fn finish_transfer(&mut self) {
        let Some(mut transfer) = self.transfer.take() else { return };
        let (root, seq) = (transfer.root, transfer.root.seq);
        let loaded = Loaded::open(root, &self.source);
        let loaded = loaded.and_then(|loaded| loaded.with_resident(self.state.service()));
        let Loaded { sessions, service, .. } = match loaded {
            Ok(loaded) => loaded,
            Err(OpenError::Missing(digest) | OpenError::Mismatch(digest)) => {
                // The block was here a moment ago: this disk damages its data.
                transfer.missing.insert(digest);
                self.transfer = Some(transfer);
                self.continue_transfer();
                return;
            }
            Err(OpenError::Malformed { .. }) => {
                // A quorum certified a root without a valid tree: more than f replicas are faulty.
                self.halt();
                return;
            }
        };
        if !self.knows_members_of(&service, &transfer.certificate, root) {
            return;
        }
        self.repair.drop_all();
        self.undo_undecided();
        self.state.install(&root, sessions, service);
        self.outputs.append(Record::Stable(transfer.certificate.clone(), root));
        self.execution.lsn = self.outputs.appended();
        self.execution.since = seq;
        self.checkpoints.install(root, transfer.certificate);
        self.cut_log(seq);
        if !self.faults.transfers_silently() {
            self.promises.recall_all(self.now.mono);
        }
        // Before the requests are dropped from the pool, which knows who waits for them.
        for (client, tag, kept) in self.answers_due() {
            self.answer_again(client, tag, kept, Basis::DECIDED);
        }
        self.pool.discard_if(|request| self.state.is_done(request));
        let mut snapshots = self.state.seal();
        snapshots.rewrite = true;
        self.outputs.push(Output::Checkpoint(Box::new(snapshots)));
        self.adopt_choice();
        self.execute_ready();
    }
}
