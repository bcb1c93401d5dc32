//! Tools for operators: inspecting and checking a stopped replica.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, bail};
use bftfs_config::ClusterFile;
use bftfs_fs::statistics;
use bftfs_node_server::level::known_level;
use bftfs_node_server::site::site;
use bftfs_proto::engine::Record;
use bftfs_proto::message::StateRoot;
use bftfs_proto::types::{ReplicaId, View};
use bftfs_proto::{Tree, codec};
use bftfs_store::data::{self, ReadOnlyData};
use bftfs_store::disk::IdentityFile;
use bftfs_store::journal::Gap;
use bftfs_store::{Damage, DataError, FIRST_FORMAT, Owner, StoreContents, system};
use serde::Serialize;

use super::progress::progress_bar;
use crate::tools::checked::check;

/// The contents of a data directory.
#[derive(Debug, Serialize)]
pub struct Inspection {
    /// The data directory.
    pub data: PathBuf,
    /// The cluster's name.
    pub cluster: String,
    /// The replica's id.
    pub replica: u32,
    /// The format of the directory.
    pub format: u32,
    /// Number of records in the journal.
    pub journal_records: usize,
    /// The replica's view, or the one that it is changing to.
    pub view: u64,
    /// The last checkpoint that it knew to be stable.
    pub stable: u64,
    /// The highest sequence number that it has voted for.
    pub last_vote: u64,
    /// The name below which its cold packs are, if it has any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cold_name: Option<String>,
    /// Statistics of the store.
    pub store: StoreContents,
    /// The newest checkpoint in the store.
    pub checkpoint: Option<CheckpointInspection>,
}

/// A checkpoint in the store.
#[derive(Debug, Serialize)]
pub struct CheckpointInspection {
    /// Its sequence number.
    pub seq: u64,
    /// The digest of the state, for which replicas vote.
    pub state: String,
    /// The root of the session table.
    pub sessions: String,
    /// The root of the file system.
    pub service: String,
    /// Bytes in use in the file system, unless it cannot be read.
    pub used_bytes: Option<u64>,
    /// Inodes in use.
    pub used_inodes: Option<u64>,
}

/// A stopped replica's cluster file and data directory.
pub(crate) struct StoppedReplica {
    pub(crate) file: ClusterFile,
    pub(crate) stored_data: ReadOnlyData,
}

impl StoppedReplica {
    pub(crate) fn open(
        cluster: &Path,
        me: ReplicaId,
        data: &Path,
    ) -> anyhow::Result<Result<Self, Damage>> {
        let file = ClusterFile::load(cluster)?;
        let n = file.replicas.len();
        if me.0 as usize >= n {
            let path = cluster.display();
            bail!("{path} has no replica {me}: its {n} have the ids 0 to {}", n - 1);
        }
        let owner = Owner { cluster: file.id, replica: me.0 };
        match data::open_read_only(&site(data), &owner) {
            Ok(stored_data) => Ok(Ok(Self { file, stored_data })),
            Err(DataError::Damaged { path, reason }) => {
                Ok(Err(Damage::new(&path, None, reason, RECOVER)))
            }
            Err(error) => Err(error.into()),
        }
    }
}

/// The replica whose data is in a directory.
pub(crate) fn owner(cluster: &Path, data: &Path) -> anyhow::Result<ReplicaId> {
    let first = Owner { cluster: ClusterFile::load(cluster)?.id, replica: 0 };
    let disk = system::disk(data);
    let mut read = IdentityFile::read(&disk, &first);
    if matches!(read, Err(DataError::Format { found: FIRST_FORMAT, .. })) {
        read = IdentityFile::read_as(FIRST_FORMAT, &disk, &first);
    }
    match read {
        Err(DataError::Foreign { found, .. }) => Ok(ReplicaId(found.replica)),
        // Damage is reported alike for every id.
        Ok(_) | Err(DataError::Damaged { .. }) if data.join("identity").exists() => {
            Ok(ReplicaId(0))
        }
        read => read.map(|_| ReplicaId(0)).with_context(|| {
            format!("cannot tell whose data is in {}: check --data, or give --id", data.display())
        }),
    }
}

const RECOVER: &str = "move the data directory away and run `bftfs-node recover`: the replica may \
                       have forgotten votes";

const LISTEN: &str = "start the replica: it listens to the others until it may vote again. A \
                      single replica needs this file, or the whole directory, from a backup";
const TORN: &str = "no action is needed if the replica or its machine crashed: this was never \
                    acknowledged, and the next start drops it";

/// Summarizes the data directory of a stopped replica.
///
/// # Errors
/// If the replica is running, or if the directory is missing, damaged or another replica's.
pub fn inspect(cluster: &Path, me: ReplicaId, data: &Path) -> anyhow::Result<Inspection> {
    let StoppedReplica { file, stored_data } = match StoppedReplica::open(cluster, me, data)? {
        Ok(site) => site,
        Err(damage) => bail!("{damage}"),
    };
    let (store, found) = stored_data.store()?;
    let records = stored_data.records?;
    let (mut view, mut stable, mut last_vote) = (View(0), 0, 0);
    for bytes in &records {
        match codec::decode(bytes).context("the journal was written by another version")? {
            Record::View(of) => view = view.max(of),
            Record::NewView(new) => view = view.max(new.view),
            Record::Stable(_, root) => stable = stable.max(root.seq.0),
            other => last_vote = last_vote.max(other.seq().map_or(0, |seq| seq.0)),
        }
    }
    let checkpoint = found.map(|found| -> anyhow::Result<_> {
        let root: StateRoot = codec::decode(&found.meta)?;
        let tree = Tree::open_paged(root.service, Arc::new(store.blocks()), None);
        let used = tree.ok().and_then(|tree| statistics(&tree));
        Ok(CheckpointInspection {
            seq: root.seq.0,
            state: root.digest(&file.cluster().id).to_string(),
            sessions: root.sessions.to_string(),
            service: root.service.to_string(),
            used_bytes: used.as_ref().map(|used| used.used_bytes),
            used_inodes: used.as_ref().map(|used| used.used_inodes),
        })
    });
    Ok(Inspection {
        data: data.to_owned(),
        cluster: file.name,
        replica: me.0,
        format: stored_data.format,
        journal_records: records.len(),
        view: view.0,
        stable,
        last_vote,
        cold_name: store.blocks().report().cold.and_then(|cold| cold.name),
        store: store.contents(),
        checkpoint: checkpoint.transpose()?,
    })
}

/// Checks the whole data directory of a stopped replica and returns the damage found.
///
/// # Errors
/// If it cannot be checked.
pub fn verify(cluster: &Path, me: ReplicaId, data: &Path) -> anyhow::Result<Vec<Damage>> {
    let StoppedReplica { file, stored_data } = match StoppedReplica::open(cluster, me, data)? {
        Ok(site) => site,
        Err(damage) => return Ok(vec![damage]),
    };
    let journal = data.join("journal");
    let mut damages = Vec::new();
    let mut gap =
        |gap: &Gap, what| damages.push(Damage::new(&gap.path, gap.at, gap.what.clone(), what));
    stored_data.journal.lost.iter().for_each(|lost| gap(lost, LISTEN));
    stored_data.journal.torn.iter().for_each(|torn| gap(torn, TORN));
    if let Ok(records) = &stored_data.records {
        check_records(records, &journal, &mut damages);
    }
    let bar = progress_bar("checking");
    damages.extend(stored_data.verify_store(file.replicas.len() > 1, &mut |done, total| {
        bar.set_length(total);
        bar.set_position(done);
    })?);
    bar.finish_and_clear();
    if damages.is_empty() {
        damages.extend(check_file_system(&stored_data, data)?);
    }
    Ok(damages)
}

fn check_records(records: &[Vec<u8>], journal: &Path, damages: &mut Vec<Damage>) {
    for (n, bytes) in records.iter().enumerate() {
        if let Err(error) = codec::decode::<Record>(bytes) {
            let what = format!("record {} of the journal is malformed: {error}", n + 1);
            damages.push(Damage::new(journal, None, what, RECOVER));
        }
    }
}

/// Checks the invariants of the file system in the newest checkpoint, and that the journal has
/// recorded this checkpoint as stable.
fn check_file_system(stored_data: &ReadOnlyData, data: &Path) -> anyhow::Result<Vec<Damage>> {
    let (store, found) = stored_data.store()?;
    let Some(found) = found else { return Ok(Vec::new()) };
    let path = data.join("store");
    let mut damages = Vec::new();
    let Ok(root) = codec::decode::<StateRoot>(&found.meta) else {
        let what = format!("the metadata of checkpoint {} is malformed", found.seq);
        return Ok(vec![Damage::new(&path, None, what, RECOVER)]);
    };
    let stable = |bytes: &Vec<u8>| match codec::decode(bytes) {
        Ok(Record::Stable(_, stable)) => stable.seq >= root.seq,
        _ => false,
    };
    if root.seq.0 > 0 && !stored_data.records.iter().flatten().any(stable) {
        let what = format!("the journal has no record of the stored checkpoint {}", root.seq);
        damages.push(Damage::new(&data.join("journal"), None, what, RECOVER));
    }
    let tree = Tree::open_paged(root.service, Arc::new(store.blocks()), None)?;
    known_level(&tree).with_context(|| format!("cannot verify {}", data.display()))?;
    for broken in check(&tree)? {
        let what = format!("the file system of checkpoint {} breaks a rule: {broken}", found.seq);
        damages.push(Damage::new(&path, None, what, RECOVER));
    }
    Ok(damages)
}
