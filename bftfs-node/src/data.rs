//! The data directory of one replica: `identity`, `journal/` and `store/`.
//!
//! `identity` is written last when the directory is created. Anything that is missing later has
//! therefore been lost: a replica that forgot its votes must not continue as if it were new.

#[cfg(test)]
mod tests;

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use bftfs_net::Durability;
use bftfs_proto::level::first_level;
use tracing::warn;

pub use crate::disk::{DataError, DataOptions, FORMAT, Owner};
use crate::disk::{
    Disk, IdentityFile, Lock, Seal, UNFINISHED, exists, format_at, keep_out_others, lock,
    make_directory, sync_directory,
};
use crate::journal::{self, Entry, Gap, Journal, Kept};
use crate::store::{self, LoadedCheckpoint, Store};

/// An open and locked data directory.
#[derive(Debug)]
pub struct Opened {
    /// The journal, ready for new records.
    pub journal: Journal,
    /// The records in the journal, oldest first. They may include truncated records, and superseded
    /// ones of those of which only the latest counts.
    pub records: Vec<Vec<u8>>,
    /// Describes votes that may be lost. `records` then holds what is left, and the journal accepts
    /// no records until `Journal::restart`.
    pub lost: Option<String>,
    /// The store, ready for new checkpoints.
    pub store: Store,
    /// The newest checkpoint in the store.
    pub checkpoint: Option<LoadedCheckpoint>,
}

/// Creates the data directory of a replica at `path`, with `records` in its journal.
///
/// # Errors
/// If the directory already holds a replica's data, or cannot be written.
pub fn format(
    path: &Path,
    identity: &Owner,
    options: &DataOptions,
    records: &[Entry],
) -> Result<(), DataError> {
    format_with(path, identity, options, records, None)
}

/// Fills a store that was just created. Returns the agreed level of the state in it. With the
/// path of a bucket's settings, packs go cold meanwhile.
pub(crate) type Fill<'a> = (&'a mut dyn FnMut(&mut Store) -> io::Result<u32>, Option<&'a Path>);

/// Like [`format()`], with a store that `fill` has written to.
///
/// # Errors
/// As [`format()`], and any error of `fill`.
pub(crate) fn format_with(
    path: &Path,
    identity: &Owner,
    options: &DataOptions,
    records: &[Entry],
    fill: Option<Fill<'_>>,
) -> Result<(), DataError> {
    make_directory(path)?;
    let lock = lock(path)?;
    keep_out_others(path)?;
    if exists(&path.join("identity"))? {
        return Err(DataError::Taken(path.to_owned()));
    }
    create(path, identity, options, records, fill, lock)
}

/// Opens the data directory at `path`. Changes only the index before it has read everything.
///
/// # Errors
/// If there is no data, if another process has the directory open, if it belongs to another replica
/// or has another format, or if the disk fails. Also if durable data is lost and there are no other
/// replicas to recover from; a write that a crash interrupted does not count as lost.
///
/// # Panics
/// If the segment size is not a multiple of 4096 bytes.
pub fn open(path: &Path, identity: &Owner, options: &DataOptions) -> Result<Opened, DataError> {
    assert!(options.segment_bytes > 0 && options.segment_bytes.is_multiple_of(4096), "whole pages");
    if !exists(&path.join("identity"))? {
        return Err(DataError::Missing { path: path.to_owned(), expected: *identity });
    }
    let lock = lock(path)?;
    keep_out_others(path)?;
    let seal = Seal::new(&IdentityFile::read(path, identity)?.secret);
    let kept = Kept::read(path, &seal, options.durability)?;
    let journal = Disk::new(&path.join("journal"), options.durability);
    let mut found = journal::read(&journal, &seal, kept.group())?;
    if kept.is_unknown() {
        let what = "the file `kept` is damaged, or the machine was restarted after writes that \
                    were not synced: it is unknown what is missing";
        // It was synced, and may tell of blocks that were not.
        let store = path.join("store");
        store::discard_index(&store).map_err(DataError::io("remove the index in", &store))?;
        if options.others {
            found.declare_lost(what);
        } else {
            warn!("{}: {what}", path.display());
        }
    }
    let lost = found.lost.first().map(ToString::to_string);
    if let (Some(Gap { path, what, .. }), false) = (found.lost.first(), options.others) {
        return Err(DataError::damaged(path, what.clone()));
    }
    if let Some(torn) = &found.torn {
        warn!("{torn}; it is dropped");
    }
    let (mut store, checkpoint) = Store::open(&path.join("store"), seal, *options, lock.clone())?;
    store.start()?;
    let (journal, records) = Journal::open(journal, found, seal, *options, kept, lock)?;
    Ok(Opened { journal, records, lost, store, checkpoint })
}

/// A data directory that was opened read-only.
#[derive(Debug)]
pub struct ReadOnlyData {
    /// The records in the journal, oldest first.
    pub records: Result<Vec<Vec<u8>>, DataError>,
    pub(crate) format: u32,
    /// Parts of the journal that are lost or that a crash cut short.
    pub(crate) journal: journal::Gaps,
    store: PathBuf,
    seal: Seal,
    options: DataOptions,
    lock: Lock,
}

impl ReadOnlyData {
    pub(crate) fn has_checkpoint(&self) -> Result<bool, DataError> {
        store::has_checkpoint(&self.store, &self.seal)
    }

    /// Opens the store read-only and returns it with its newest checkpoint.
    ///
    /// # Errors
    /// If it cannot be read, or both superblocks are damaged.
    pub fn store(&self) -> Result<(Store, Option<LoadedCheckpoint>), DataError> {
        Store::open_read_only(&self.store, self.seal, self.options, self.lock.clone())
    }

    /// Checks everything in the store. Calls `progress` with the bytes read so far and in total.
    ///
    /// # Errors
    /// If the store cannot be checked.
    pub fn verify_store(
        &self,
        progress: &mut dyn FnMut(u64, u64),
    ) -> Result<Vec<store::Damage>, DataError> {
        store::verify(&self.store, self.seal, self.options, self.lock.clone(), progress)
    }
}

/// Locks and reads the data directory at `path` without changing it.
///
/// # Errors
/// As [`open`], except that damage to the journal and the store is reported later.
pub fn open_read_only(path: &Path, identity: &Owner) -> Result<ReadOnlyData, DataError> {
    let file = path.join("identity");
    if !exists(&file)? {
        return Err(DataError::Missing { path: path.to_owned(), expected: *identity });
    }
    let lock = lock(path)?;
    let IdentityFile { secret, format, .. } = IdentityFile::read(path, identity)?;
    let seal = Seal::new(&secret);
    let options = DataOptions { quiet: true, ..DataOptions::new(Durability::Sync) };
    let kept = Kept::read(path, &seal, options.durability)?;
    let journal = Disk::new(&path.join("journal"), options.durability);
    let found = journal::read(&journal, &seal, kept.group())?;
    let records = match found.lost.first() {
        Some(Gap { path, what, .. }) => Err(DataError::damaged(path, what.clone())),
        None => Ok(found.records),
    };
    let journal = journal::Gaps { lost: found.lost, torn: found.torn };
    Ok(ReadOnlyData { records, format, journal, store: path.join("store"), seal, options, lock })
}

/// Opens the data directory at `path` and creates it if necessary.
#[cfg(test)]
pub(crate) fn open_or_format(
    path: &Path,
    identity: &Owner,
    options: &DataOptions,
) -> Result<Opened, DataError> {
    match format(path, identity, options, &[]) {
        Ok(()) | Err(DataError::Taken(_)) => open(path, identity, options),
        Err(error) => Err(error),
    }
}

fn create(
    path: &Path,
    identity: &Owner,
    options: &DataOptions,
    records: &[Entry],
    fill: Option<Fill<'_>>,
    lock: Lock,
) -> Result<(), DataError> {
    let mut secret = [0; 32];
    let random = Path::new("/dev/urandom");
    File::open(random)
        .and_then(|mut file| file.read_exact(&mut secret))
        .map_err(DataError::io("read", random))?;
    let seal = Seal::new(&secret);
    // A new directory is always synced, whatever durability its replica will run with.
    let options = &DataOptions { durability: Durability::Sync, ..*options };
    let journal = Disk::new(&path.join("journal"), options.durability);
    journal::create(&journal, options)?;
    let store = path.join("store");
    if exists(&path.join(UNFINISHED))? && exists(&store)? {
        store::remove_unfinished(&store)?;
    }
    store::create(&store, &seal)?;
    let mut level = first_level(&identity.cluster);
    let is_cold = matches!(fill, Some((_, Some(_))));
    if let Some(fill) = fill {
        let brought = create_filled(path, seal, *options, &lock, fill)?;
        if brought > level {
            warn!(
                "these files are of a cluster at level {brought}, so this one begins there and not \
                 at level {level}: every replica needs a program of level {brought}"
            );
            level = brought;
        }
    }
    Kept::create(path, &seal)?;
    if !records.is_empty() {
        let kept = Kept::read(path, &seal, options.durability)?;
        let found = journal::read(&journal, &seal, kept.group())?;
        let (mut journal, _) = Journal::open(journal, found, seal, *options, kept, lock)?;
        journal.append(records).map_err(DataError::io("write the journal in", path))?;
    }

    let format = if is_cold { FORMAT } else { format_at(level) };
    IdentityFile { identity: *identity, secret, format }.write(path)
}

/// Replaces the empty store with one that `fill` writes to, and returns what that returns.
fn create_filled(
    path: &Path,
    seal: Seal,
    options: DataOptions,
    lock: &Lock,
    (fill, cold): Fill<'_>,
) -> Result<u32, DataError> {
    let (new, dir) = (path.join("store.new"), path.join("store"));
    if exists(&new)? {
        // Left by an interrupted attempt.
        store::remove_unfinished(&new)?;
    }
    store::create(&new, &seal)?;
    if let Some(settings) = cold {
        store::remember_settings(&new, settings).map_err(DataError::io("write in", &new))?;
    }
    let options = DataOptions { cold: cold.is_some(), ..options };
    let (mut store, _) = Store::open(&new, seal, options, lock.clone())?;
    store.start()?;
    let filled = fill(&mut store).inspect_err(|_| store.finish_upload());
    let filled = filled.and_then(move |level| store.close().map(|()| level));
    if filled.is_err() {
        store::remove_unfinished(&new)?;
    }
    let level = filled.map_err(DataError::io("fill the store in", path))?;
    // Without this, the next attempt would take the store for one whose `identity` is lost.
    File::create(path.join(UNFINISHED)).map_err(DataError::io("write in", path))?;
    sync_directory(path)?;
    fs::remove_dir_all(&dir).map_err(DataError::io("replace", &dir))?;
    fs::rename(&new, &dir).map_err(DataError::io("replace", &dir))?;
    sync_directory(path)?;
    Ok(level)
}
