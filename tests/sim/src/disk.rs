//! A disk that keeps synced data, may lose the rest, and may be damaged.
//!
//! It models the files of `bftfs-node` (`docs/on-disk.md`). The journal is a chain of groups, each
//! with a hash, and a header with its own hash. A group that is not intact is the torn tail of a
//! crash if no header follows, and is cut off; otherwise it had been durable, and the replica must
//! recover from the others before it votes. Records that a failed sync leaves in the page cache are
//! written again. The store checks blocks against their digests: a damaged one is not served, and
//! is fetched from other replicas; a checkpoint with damaged pages is not used. One of the two
//! superblocks may be lost.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::sync::Arc;

use bftfs_host::{HostStore, Remains};
use bftfs_proto::config::RECORD_BYTES_MAX;
use bftfs_proto::engine::{Record, Recovery, Snapshots};
use bftfs_proto::message::{Batch, Request, StateRoot};
use bftfs_proto::types::{Seq, View};
use bftfs_proto::{Digest, codec};
use bftfs_state::{OpenError, Part, Source};
use bftfs_state_memory::Memory;
use bytes::Bytes;
use fastrand::Rng;

use crate::faults::Sabotage;

/// Groups in a segment of the journal. Space is freed in units of segments.
const SEGMENT_GROUPS: usize = 6;

/// A vote that a replica made durable: phase, view, sequence number and digest.
pub type DurableVote = (u8, View, Seq, Digest);

/// Why a replica does not start: records or blocks are missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Damaged;

/// Damage to a disk at rest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Defect {
    /// A group of the journal is damaged. Never the last one: such damage looks like a torn write,
    /// and the replica would unknowingly contradict its earlier votes.
    Record,
    /// The last group was written over another one.
    Misdirected,
    /// The last groups are damaged, but not their headers.
    Tail,
    /// The newest segment is missing.
    Segment,
    /// A block of the newest checkpoint is damaged.
    Block,
    /// A value in it is damaged while its replica is running.
    Value,
    /// The newest superblock is damaged.
    Superblock,
    /// Everything is lost.
    All,
}

/// A checkpoint and its blocks.
#[derive(Clone, Debug)]
struct Stored {
    root: StateRoot,
    blocks: BTreeSet<Digest>,
    /// Blocks that the replica does not hold in memory.
    away: Vec<Digest>,
}

/// The condition of a group on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Condition {
    Intact,
    Damaged,
    /// Intact, but in place of another group.
    Misplaced,
}

/// One write to the journal.
#[derive(Debug)]
struct Group {
    condition: Condition,
    records: Vec<Vec<u8>>,
}

/// Groups that are dropped together, and the highest sequence number in their records.
#[derive(Debug, Default)]
struct Segment {
    groups: Vec<Group>,
    ceiling: Seq,
}

/// One replica's disk: journal and checkpoints.
#[derive(Debug, Default)]
pub struct ModelDisk {
    /// Oldest first.
    journal: Vec<Segment>,
    /// The latest record of each kind that survives truncation. The first byte is the kind.
    latest: BTreeMap<Option<u8>, Vec<u8>>,
    /// All blocks, including those that are not yet part of a checkpoint.
    blocks: Arc<Memory>,
    /// The last two checkpoints, as in the real store.
    checkpoints: Vec<Stored>,
    /// The superblock of the newest checkpoint is damaged.
    superblock_lost: bool,
    /// The last run could not load this page.
    pub(crate) unreadable: Option<Digest>,
    /// The disk is full.
    pub full: bool,
    /// The newest groups, which are only in the page cache because their sync failed.
    cached: Vec<Vec<Record>>,
    /// The newest segment is missing, or may be: it was not synced, and the machine was rebooted.
    missing: bool,
    /// How often the replica had to recover because it may have lost records.
    pub forgotten: u64,
    /// The rule of the real journal that is violated here.
    pub sabotage: Option<Sabotage>,
    /// Whether it also serves blocks of older checkpoints, as a Byzantine replica may.
    pub keeps_old_blocks: bool,
    /// Everything was lost.
    gone: bool,
    /// Every vote that ever became durable, for the checkers.
    pub votes: BTreeSet<DurableVote>,
    /// The highest view that this disk's replica was in or moved to.
    pub promised: View,
    /// Every batch that ever became durable, with its bodies, and the last accepted one for each
    /// sequence number, for the checkers.
    batches: BTreeMap<Digest, (Batch, Vec<Request>)>,
    accepted: BTreeMap<Seq, Digest>,
}

impl ModelDisk {
    /// An empty disk whose blocks are in `blocks`.
    #[must_use]
    pub fn over(blocks: Arc<Memory>) -> Self {
        Self { blocks, ..Self::default() }
    }

    /// Whether a block is damaged.
    #[must_use]
    pub fn is_damaged(&self, digest: &Digest) -> bool {
        self.blocks.is_damaged(digest)
    }

    /// Number of damaged blocks that were restored.
    #[must_use]
    pub fn mended(&self) -> u64 {
        self.blocks.mended()
    }

    /// Power loss: blocks that are not yet part of a checkpoint are lost, unless they are held.
    pub fn crash(&self) {
        self.blocks.crash();
        self.sweep();
    }

    pub(crate) fn blocks(&self) -> &Memory {
        &self.blocks
    }

    /// Moves about half of the values of the newest checkpoint to slow storage.
    pub(crate) fn chill(&self, rng: &mut Rng) {
        let values = self.checkpoints.last().into_iter().flat_map(|newest| &newest.away);
        values.filter(|_| rng.bool()).for_each(|digest| self.blocks.chill(*digest));
    }

    fn sweep(&self) {
        self.blocks.sweep(|digest| self.checkpoints.iter().any(|c| c.blocks.contains(digest)));
    }

    /// The sync of these records failed. They stay in the page cache, marked as clean.
    pub fn fail(&mut self, records: Vec<Record>) {
        self.cached.push(records);
    }

    /// Power loss: the contents of the page cache are lost.
    pub fn lose_cache(&mut self) {
        self.cached.clear();
    }

    /// Power loss with an unsynced journal: the last groups are lost.
    pub fn lose_unsynced(&mut self) {
        self.forget(3);
        self.missing = self.sabotage != Some(Sabotage::TrustReboot);
    }

    /// Makes records durable.
    pub fn append(&mut self, cluster: &Digest, records: &[Record]) {
        if self.journal.last().is_none_or(|segment| segment.groups.len() >= SEGMENT_GROUPS) {
            let carried = self.latest.values().cloned().collect();
            self.journal.push(Segment::default());
            self.write(carried);
        }
        let mut group = Vec::with_capacity(records.len());
        for record in records {
            self.note(cluster, record);
            let bytes = codec::encode(record);
            assert!(bytes.len() <= RECORD_BYTES_MAX, "the journal takes no record of that size");
            match (record.seq(), self.journal.last_mut()) {
                (Some(seq), Some(segment)) => segment.ceiling = segment.ceiling.max(seq),
                _ => drop(self.latest.insert(bytes.first().copied(), bytes.clone())),
            }
            group.push(bytes);
        }
        self.write(group);
    }

    fn write(&mut self, records: Vec<Vec<u8>>) {
        if let (Some(segment), false) = (self.journal.last_mut(), records.is_empty()) {
            segment.groups.push(Group { condition: Condition::Intact, records });
        }
    }

    /// Records durable votes and batches for the checkers.
    fn note(&mut self, cluster: &Digest, record: &Record) {
        let vote = match record {
            Record::Accepted { view, seq, batch, requests } => {
                let digest = batch.digest(cluster);
                self.accepted.insert(*seq, digest);
                self.batches.entry(digest).or_insert_with(|| (batch.clone(), requests.clone()));
                (0, *view, *seq, digest)
            }
            Record::Learned { batch, requests, .. } => {
                let digest = batch.digest(cluster);
                self.batches.entry(digest).or_insert_with(|| (batch.clone(), requests.clone()));
                return;
            }
            Record::Prepared { view, seq, digest } => (1, *view, *seq, *digest),
            Record::Reaccepted(vote) => (0, vote.view, vote.seq, vote.digest),
            Record::View(view) => {
                self.promised = self.promised.max(*view);
                return;
            }
            Record::Claimed(..)
            | Record::Recovery(_)
            | Record::Stable(..)
            | Record::NewView(_)
            | Record::Members(..) => return,
        };
        self.votes.insert(vote);
    }

    /// Returns a batch that became durable here, with its bodies.
    #[must_use]
    pub fn batch(&self, digest: &Digest) -> Option<&(Batch, Vec<Request>)> {
        self.batches.get(digest)
    }

    /// Returns the last accepted batch for a sequence number.
    #[must_use]
    pub fn accepted(&self, seq: Seq) -> Option<Digest> {
        self.accepted.get(&seq).copied()
    }

    /// Loses the last groups although they were synced.
    pub fn forget(&mut self, groups: usize) {
        for _ in 0..groups {
            if let Some(segment) = self.journal.iter_mut().rfind(|s| !s.groups.is_empty()) {
                segment.groups.pop();
            }
        }
    }

    /// Drops old segments with no record above `seq`, except the newest segment.
    pub fn truncate(&mut self, seq: Seq) {
        let old = |segment: &Segment| segment.ceiling <= seq;
        let newest = self.journal.len().saturating_sub(1);
        let dropped = self.journal[..newest].iter().take_while(|segment| old(segment)).count();
        self.journal.drain(..dropped);
    }

    /// Writes a checkpoint. Asserts that it is complete: every block is in the previous checkpoint,
    /// among the added ones, or was kept before.
    pub fn checkpoint(&mut self, snapshots: &Snapshots) {
        let added: BTreeSet<_> = snapshots.added.iter().map(|block| block.digest).collect();
        let before = self.checkpoints.last().filter(|_| !snapshots.rewrite);
        let before = before.map(|stored| stored.blocks.clone());
        let (mut blocks, mut away) = (BTreeSet::new(), Vec::new());
        for part in snapshots.trees.iter().flat_map(bftfs_state::Snapshot::parts) {
            let digest = match part {
                Part::Page(block) | Part::Value(block) => {
                    if added.contains(&block.digest) {
                        self.blocks.keep_fetched(&block);
                    }
                    block.digest
                }
                Part::Away(digest, _) => {
                    away.push(digest);
                    digest
                }
            };
            assert!(self.blocks.holds(&digest), "a checkpoint names a block that was not kept");
            if let Some(before) = &before {
                let known = before.contains(&digest) || added.contains(&digest);
                assert!(known, "a checkpoint is the one before and what was added");
            }
            blocks.insert(digest);
        }
        // This overwrites the other superblock, which becomes the newest.
        self.superblock_lost = false;
        self.blocks.note_stored(snapshots.root.seq.0, blocks.clone(), &snapshots.added);
        self.checkpoints.push(Stored { root: snapshots.root, blocks, away });
        if self.checkpoints.len() > 2 {
            self.checkpoints.remove(0);
        }
        if !self.keeps_old_blocks {
            self.sweep();
        }
    }

    /// Returns a block of a stored checkpoint.
    #[must_use]
    pub fn block(&self, digest: &Digest) -> Option<Bytes> {
        let stored = self.checkpoints.iter().any(|stored| stored.blocks.contains(digest));
        let is_served = (stored || self.keeps_old_blocks) && !self.is_damaged(digest);
        self.blocks.get_now(digest).filter(|_| is_served)
    }

    /// Returns what a restarting replica reads. If records may be lost and there are other
    /// replicas, that is the instruction to recover from them.
    ///
    /// # Errors
    /// If the replica must not start.
    pub fn load(&mut self, cluster: &Digest, others: bool) -> Result<Remains, Damaged> {
        if self.gone {
            return Err(Damaged);
        }
        let cached = take(&mut self.cached);
        if self.sabotage == Some(Sabotage::TrustCache) {
            // Continues as if these records were durable.
            let mut remains = self.load_durable(cluster, others)?;
            remains.records.extend(cached.iter().flatten().cloned());
            self.cached = cached;
            return Ok(remains);
        }
        // Write them again and sync before anything depends on them.
        cached.iter().for_each(|records| self.append(cluster, records));
        self.load_durable(cluster, others)
    }

    fn load_durable(&mut self, cluster: &Digest, others: bool) -> Result<Remains, Damaged> {
        let whole = self.cut_torn().is_ok() && !take(&mut self.missing);
        if !whole && !others {
            return Err(Damaged);
        }
        if take(&mut self.superblock_lost) {
            self.checkpoints.pop();
        }
        let newest = self.checkpoints.last();
        self.blocks.note_loaded(newest.map(|stored| stored.blocks.clone()).unwrap_or_default());
        let groups = self.journal.iter().flat_map(|segment| &segment.groups);
        let intact = groups.filter(|group| group.condition == Condition::Intact);
        let records = intact.flat_map(|group| &group.records).map(|bytes| codec::decode(bytes));
        let mut remains = Remains {
            checkpoint: newest.map(|stored| stored.root),
            unreadable: self.unreadable.take(),
            records: records.collect::<Result<_, _>>().map_err(|_| Damaged)?,
            ..Remains::default()
        };
        if !whole {
            remains.forget_votes();
            self.forgotten += 1;
            self.journal.clear();
            self.latest.clear();
            self.append(cluster, &remains.records);
        }
        Ok(remains)
    }

    pub(crate) fn host_store(&self) -> Box<dyn HostStore> {
        Box::new(ModelStore(self.blocks.clone()))
    }

    /// The operator replaces the contents by the record that the replica lost its votes.
    pub fn wipe(&mut self, cluster: &Digest) {
        self.format();
        self.append(cluster, &[Record::Recovery(Recovery::Begun)]);
    }

    /// The contents are those of a new replica.
    pub fn format(&mut self) {
        let (batches, accepted) = (take(&mut self.batches), take(&mut self.accepted));
        self.blocks.retain(|_| false);
        let (blocks, sabotage, forgotten) = (self.blocks.clone(), self.sabotage, self.forgotten);
        *self = Self { batches, accepted, blocks, sabotage, forgotten, ..Self::default() };
    }

    /// Cuts off the last group if a crash may have torn it.
    fn cut_torn(&mut self) -> Result<(), Damaged> {
        let groups = || self.journal.iter().flat_map(|segment| &segment.groups);
        let broken = groups().skip_while(|group| group.condition == Condition::Intact);
        let torn = broken.clone().all(|group| group.condition == Condition::Damaged);
        // The header of a later group proves that this one was durable.
        if broken.count() > 1 && self.sabotage != Some(Sabotage::DropTail) || !torn {
            return Err(Damaged);
        }
        for segment in &mut self.journal {
            segment.groups.retain(|group| group.condition == Condition::Intact);
        }
        Ok(())
    }

    /// Damages the contents, if there are any of that kind. Returns the damaged block, if any.
    pub fn damage(&mut self, rng: &mut Rng, defect: Defect) -> Option<Digest> {
        let mut groups: Vec<_> = self.journal.iter_mut().flat_map(|s| &mut s.groups).collect();
        match defect {
            Defect::Record if groups.len() > 1 => {
                let victim = rng.usize(0..groups.len() - 1);
                groups[victim].condition = Condition::Damaged;
            }
            Defect::Misdirected if groups.len() > 1 => {
                let last = groups.len() - 1;
                groups[rng.usize(0..last)].condition = Condition::Damaged;
                groups[last].condition = Condition::Misplaced;
            }
            Defect::Block | Defect::Value => {
                let newest = self.checkpoints.last()?;
                let value = rng.choice(&newest.away).filter(|_| defect == Defect::Value);
                let block = value.or_else(|| rng.choice(&newest.blocks)).copied()?;
                self.blocks.damage(block);
                return Some(block);
            }
            Defect::Tail if groups.len() > 3 => {
                let first = groups.len() - rng.usize(2..groups.len().min(20));
                groups[first..].iter_mut().for_each(|group| group.condition = Condition::Damaged);
            }
            Defect::Segment if self.journal.len() > 1 => {
                self.journal.pop();
                // The previous segment ends with a reference to this one.
                self.missing = self.sabotage != Some(Sabotage::DropTail);
            }
            Defect::All => self.gone = true,
            Defect::Superblock => self.superblock_lost = !self.checkpoints.is_empty(),
            Defect::Record | Defect::Misdirected | Defect::Tail | Defect::Segment => {}
        }
        None
    }
}

/// The blocks of a [`ModelDisk`], as the host of its replica sees them.
#[derive(Debug)]
struct ModelStore(Arc<Memory>);

impl HostStore for ModelStore {
    fn distrust(&self, _: u64, _: &OpenError) {
        self.0.note_loaded(BTreeSet::new());
    }

    /// The real store then waits for its bucket, so that no block is cold.
    fn set_replaying(&self, is_replaying: bool) {
        self.0.set_inspected(is_replaying);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A journal of some groups, two records each.
    fn disk(groups: u64) -> ModelDisk {
        let mut disk = ModelDisk::default();
        for view in 0..groups {
            let prepared =
                Record::Prepared { view: View(view), seq: Seq(view), digest: Digest::ZERO };
            disk.append(&Digest::ZERO, &[Record::View(View(view)), prepared]);
        }
        disk
    }

    fn views(disk: &mut ModelDisk) -> Option<Vec<u64>> {
        let view = |record: &Record| match record {
            Record::View(view) => Some(view.0),
            _ => None,
        };
        disk.load(&Digest::ZERO, false).ok().map(|it| it.records.iter().filter_map(view).collect())
    }

    #[test]
    fn a_journal_returns_its_records() {
        assert_eq!(views(&mut disk(4)), Some(vec![0, 1, 2, 3]));
    }

    #[test]
    fn truncation_drops_whole_segments_and_keeps_the_latest_of_each_kind() {
        let mut disk = disk(14);
        disk.truncate(Seq(100));
        let left = views(&mut disk).expect("intact");
        assert!(left.len() < 14, "{left:?}");
        assert_eq!(left.last(), Some(&13));
    }

    #[test]
    fn damage_before_something_intact_is_refused() {
        for defect in [Defect::Record, Defect::Misdirected, Defect::Tail, Defect::Segment] {
            let mut disk = disk(9);
            assert_eq!(disk.damage(&mut Rng::with_seed(1), defect), None);
            assert_eq!(views(&mut disk), None, "{defect:?}");
        }
    }

    #[test]
    fn a_replica_that_may_have_lost_records_recovers_if_there_are_others() {
        let mut disk = disk(9);
        disk.damage(&mut Rng::with_seed(1), Defect::Record);
        for _ in 0..2 {
            let Remains { records, .. } = disk.load(&Digest::ZERO, true).expect("it starts");
            assert_eq!(records, [Record::Recovery(Recovery::Begun)]);
        }
        assert_eq!(disk.forgotten, 1, "it recovers once");
    }

    #[test]
    fn records_of_a_failed_sync_survive_until_a_power_cut_or_are_written_again() {
        let failed = || {
            let mut disk = disk(3);
            disk.fail(vec![Record::View(View(7))]);
            disk
        };
        let mut cut = failed();
        cut.lose_cache();
        assert_eq!(views(&mut cut), Some(vec![0, 1, 2]));
        let mut restarted = failed();
        assert_eq!(views(&mut restarted), Some(vec![0, 1, 2, 7]));
        restarted.lose_cache();
        assert_eq!(views(&mut restarted), Some(vec![0, 1, 2, 7]));
    }

    #[test]
    fn a_torn_tail_is_cut() {
        let mut disk = disk(4);
        disk.journal[0].groups[3].condition = Condition::Damaged;
        assert_eq!(views(&mut disk), Some(vec![0, 1, 2]));
    }
}
