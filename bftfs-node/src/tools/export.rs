//! An archive: the file system of a stopped replica after the last batch that it executed.
//!
//! The store contains the last checkpoint and the journal the later batches. The replica's core
//! executes them again in memory; the data directory is not changed.

use std::collections::BTreeMap;
use std::mem;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, bail, ensure};
use bftfs_config::ClusterFile;
use bftfs_fs::FileSystem;
use bftfs_host::HostedService as _;
use bftfs_node_server::level::known_level;
use bftfs_node_server::startup;
use bftfs_proto::auth::Signer;
use bftfs_proto::engine::Record;
use bftfs_proto::message::{Batch, Request, StateRoot, Vote};
use bftfs_proto::replica::{Loaded, Replica, Setup};
use bftfs_proto::types::{Now, ReplicaId, Seq, View};
use bftfs_proto::{Digest, codec};
use bftfs_state::{Block, Difference, Differing, Met, OpenError, Part, Source};
use bftfs_store::data::ReadOnlyData;
use bftfs_store::{LoadedCheckpoint, Owner, Store, StoreBlocks};
use bytes::Bytes;
use parking_lot::Mutex;

use crate::tools::archive;
use crate::tools::checked::check;
use crate::tools::inspect::StoppedReplica;
use crate::tools::migrate::{OldDirectory, Replayed};
use crate::tools::progress::{progress_bar, progress_count};
use crate::tools::scratch::Scratch;
use crate::tools::unwind;

const DAMAGED: &str = "part of the file system is damaged: export it from another replica. If \
                       all have lost contents, `export --salvage` writes the rest";

/// Describes an exported archive.
#[derive(Clone, Copy, Debug)]
pub struct Exported {
    /// The last batch that it includes.
    pub seq: u64,
    /// The last batch that the replica voted for. Other replicas may have executed those after
    /// `seq`.
    pub last_vote: u64,
    /// Number of blocks.
    pub blocks: usize,
    /// Their total size.
    pub bytes: u64,
}

impl Exported {
    /// What the operator is told of the archive at this path.
    pub(crate) fn describe(self, path: &Path) -> String {
        let (Self { seq, last_vote, blocks, bytes }, path) = (self, path.display());
        let text = format!(
            "{path} contains the file system after batch {seq}: {blocks} blocks, {bytes} bytes"
        );
        if last_vote <= seq {
            return text;
        }
        format!(
            "{text}\nThis replica did not execute batches {} to {last_vote}; others may have. Keep \
             an archive that f+1 replicas wrote alike, and without this line",
            seq + 1
        )
    }
}

/// The blocks of a stopped replica's store, and new blocks in memory.
#[derive(Debug)]
struct Overlay {
    store: StoreBlocks,
    new: Mutex<BTreeMap<Digest, Bytes>>,
}

impl Source for Overlay {
    fn get(&self, digest: &Digest) -> Option<Bytes> {
        let new = self.new.lock().get(digest).cloned();
        new.or_else(|| self.store.get(digest))
    }

    fn keep(&self, block: &Block) {
        self.new.lock().insert(block.digest, block.bytes.clone());
    }

    fn page_budget(&self) -> Option<u64> {
        self.store.page_budget()
    }

    fn give_up(&self, error: OpenError) -> ! {
        self.store.give_up(error)
    }
}

/// Exports the file system of a stopped replica, as it was after the last batch that the replica
/// executed. The directory may be of any release.
///
/// # Errors
/// If something is damaged, if the archive exists already or cannot be written, or if it
/// could not be imported.
pub fn export(cluster: &Path, me: ReplicaId, data: &Path, out: &Path) -> anyhow::Result<Exported> {
    let file = ClusterFile::load(cluster)?;
    if let Some(old) = OldDirectory::open(data, &Owner { cluster: file.id, replica: me.0 })? {
        let source: Arc<dyn Source> =
            Arc::new(Overlay { store: old.store.blocks(), new: Mutex::default() });
        let replayed = old.replay(&startup::service(&file), &source);
        let replayed = replayed.with_context(|| format!("cannot export {}", data.display()))?;
        return write(replayed, file.id, Some(old.store.live()), &source, out);
    }
    let replica = Journaled::open(cluster, me, data, false)?;
    let source: Arc<dyn Source> =
        Arc::new(Overlay { store: replica.store.blocks(), new: Mutex::default() });
    let replayed = replica.replay(&source)?;
    known_level(&replayed.tree).with_context(|| format!("cannot export {}", data.display()))?;
    write(replayed, file.id, Some(replica.store.live()), &source, out)
}

/// The checkpoint and the journal of a stopped replica.
pub(super) struct Journaled {
    pub(super) file: ClusterFile,
    pub(super) store: Store,
    pub(super) stored: Option<LoadedCheckpoint>,
    me: ReplicaId,
    records: Vec<Record>,
    _lock: ReadOnlyData,
}

impl Journaled {
    pub(super) fn open(
        cluster: &Path,
        me: ReplicaId,
        data: &Path,
        skips_refused: bool,
    ) -> anyhow::Result<Self> {
        let StoppedReplica { file, mut stored_data } =
            match StoppedReplica::open(cluster, me, data)? {
                Ok(site) => site,
                Err(damage) => bail!("{damage}"),
            };
        stored_data.skip_refused(skips_refused);
        let (store, stored) = stored_data.store()?;
        let records = mem::replace(&mut stored_data.records, Ok(Vec::new()))?;
        let records =
            records.iter().map(|bytes| codec::decode(bytes)).collect::<Result<Vec<_>, _>>();
        let records: Vec<Record> = records.context("the journal was written by another version")?;
        // It has executed the log from an empty file system, but the cluster may have begun with an
        // archive.
        let has_recovered = records.iter().any(|record| matches!(record, Record::Recovery(_)));
        ensure!(
            stored.is_some() || !has_recovered,
            "this replica is recovering and has no checkpoint yet: export from another replica"
        );
        Ok(Self { file, store, stored, me, records, _lock: stored_data })
    }

    /// The file system after the journal. `source` has the blocks of the store.
    pub(super) fn replay(&self, source: &Arc<dyn Source>) -> anyhow::Result<Replayed> {
        let Self { file, stored, me, records, .. } = self;
        let knows_of_more =
            records.iter().any(|it| matches!(it, Record::Members(..) | Record::Stable(..)));
        let last_vote = records.iter().filter_map(Record::seq).max().unwrap_or_default();
        let replica = execute_again(file, *me, source, stored.as_ref(), records.clone())?;
        ensure!(
            stored.is_some() || replica.executed() > Seq(0) || !knows_of_more,
            "this replica has not fetched the state yet: export from another replica"
        );
        ensure!(replica.status().lacking == 0, DAMAGED);
        let last_vote = last_vote.max(replica.executed());
        let (tree, time, seq) = (replica.tree().clone(), replica.time(), replica.executed());
        Ok(Replayed { tree, time, seq, last_vote })
    }
}

/// Writes the archive. `source` has the blocks of the file system.
pub(super) fn write(
    Replayed { mut tree, time, seq, last_vote }: Replayed,
    cluster: Digest,
    expected_bytes: Option<u64>,
    source: &Arc<dyn Source>,
    out: &Path,
) -> anyhow::Result<Exported> {
    let head = archive::Head { time: time.0, root: tree.seal().root, cluster: Some(cluster) };
    if !tree.is_paged() {
        // It is in memory, and has not given its new pages to the source.
        for part in tree.snapshot().parts() {
            if let Part::Page(block) | Part::Value(block) = part {
                source.keep(&block);
            }
        }
    }

    let failed = || format!("cannot write {}", out.display());
    let mut writer = archive::Writer::create(out, &head).with_context(failed)?;
    let bar =
        expected_bytes.map_or_else(|| progress_count("exporting"), |_| progress_bar("exporting"));
    bar.set_length(expected_bytes.unwrap_or(0));
    let (mut blocks, mut bytes) = (0, 0);
    let copy = || -> anyhow::Result<()> {
        let mut written = Scratch::new();
        let all = Difference::new(None, Some(head.root), |page: &Digest| source.get(page));
        for Differing { digest, met, .. } in all {
            let block = match met {
                Met::Page { bytes, .. } => Some(bytes),
                Met::Value { .. } => None,
                Met::Unreadable(why) => return Err(why).context(DAMAGED),
            };
            // Only values can occur twice.
            if block.is_some() || written.insert(&digest.0)? {
                blocks += 1;
                archive::warn_of_mark(&digest);
                let block = block.or_else(|| source.get(&digest)).context(DAMAGED)?;
                writer.add(&digest, &block).with_context(failed)?;
                bytes += block.len() as u64;
                bar.set_position(bytes);
            }
        }
        Ok(())
    };
    let copied = unwind::catch(copy);
    bar.finish_and_clear();
    if let Err(error) = copied {
        writer.remove();
        return Err(error);
    }
    writer.finish().with_context(failed)?;
    // It may be all that is left of the files, so it is written even then.
    let unchecked = || format!("{} was written, but not checked", out.display());
    if let Some(broken) = check(&tree).with_context(unchecked)?.first() {
        bail!(
            "{} was written, but `format --import` will refuse it, because its file system breaks \
             a rule: {broken}. Export from another replica",
            out.display()
        );
    }
    Ok(Exported { seq: seq.0, last_vote: last_vote.0, blocks, bytes })
}

/// Recovers the replica and executes every batch that it had accepted last. Only those can have
/// been acknowledged, and there is no other replica to ask.
fn execute_again(
    file: &ClusterFile,
    me: ReplicaId,
    source: &Arc<dyn Source>,
    stored: Option<&LoadedCheckpoint>,
    records: Vec<Record>,
) -> anyhow::Result<Replica<FileSystem>> {
    let service = startup::service(file);
    let open = |checkpoint: &LoadedCheckpoint| {
        let root: StateRoot = codec::decode(&checkpoint.meta)?;
        let loaded = Loaded::open(root, source).and_then(|loaded| loaded.with_resident(&service));
        let mut loaded = loaded.context(DAMAGED)?;
        service.adopt(&mut loaded);
        anyhow::Ok(loaded)
    };
    let loaded = stored.map(open).transpose()?;
    let stored = loaded.as_ref().map_or(Seq(0), |loaded| loaded.root.seq);
    let records = decided(records, &file.id, stored);
    let mut cluster = file.cluster();
    // Without certificates the log starts with the first batch, so its window must cover all of
    // them.
    cluster.window += records.iter().filter_map(Record::seq).max().unwrap_or(stored).0;
    // The replica sends nothing, so any key will do.
    let setup = Setup { cluster, me, signer: Signer::from_seed(&[0; 32]), source: source.clone() };
    Replica::recover(setup, service, Now::default(), loaded, records)
        .context("the journal cannot be executed again: export from another replica")
}

/// Converts the batches that were or could have been executed to records of batches learned from
/// other replicas. Recovery executes those.
fn decided(records: Vec<Record>, cluster: &Digest, stored: Seq) -> Vec<Record> {
    let mut batches: BTreeMap<Digest, (Batch, Vec<Request>)> = BTreeMap::new();
    let mut latest: BTreeMap<Seq, (View, Digest)> = BTreeMap::new();
    for record in records {
        let (view, seq, digest) = match record {
            Record::Accepted { view, seq, batch, requests } => {
                let digest = batch.digest(cluster);
                batches.insert(digest, (batch, requests));
                (view, seq, digest)
            }
            Record::Reaccepted(Vote { view, seq, digest })
            | Record::Prepared { view, seq, digest } => (view, seq, digest),
            Record::Learned { seq, batch, requests } => {
                let digest = batch.digest(cluster);
                batches.insert(digest, (batch, requests));
                (View(u64::MAX), seq, digest)
            }
            _ => continue,
        };
        let known = latest.entry(seq).or_insert((view, digest));
        *known = (*known).max((view, digest));
    }
    let after = latest.range(stored.next()..);
    let learned = after.filter_map(|(seq, (_, digest))| {
        let (batch, requests) = batches.get(digest)?.clone();
        Some(Record::Learned { seq: *seq, batch, requests })
    });
    learned.collect()
}
