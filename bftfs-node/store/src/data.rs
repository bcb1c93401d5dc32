//! The data directory of one replica: `identity`, `journal/` and `store/`.
//!
//! `identity` is written last when the directory is created. Anything that is missing later has
//! therefore been lost: a replica that forgot its votes must not continue as if it were new.

#[cfg(test)]
mod tests;

use std::io;
use std::path::Path;

use bftfs_host::Remains;
use bftfs_proto::codec;
use tracing::warn;

use crate::cold::objects::remember_settings;
use crate::device::DirectoryLock;
use crate::disk::{Blob, Disk, IdentityFile, Seal, UNFINISHED};
use crate::error::DataError;
use crate::format::{COLD_FORMAT, Owner};
use crate::journal::{self, DurableMark, Entry, Gap, Journal};
use crate::layout::object::ObjectNames;
use crate::layout::superblock::{LoadedCheckpoint, SLOTS};
use crate::options::{DataOptions, SyncPolicy};
use crate::records;
use crate::site::Site;
use crate::store::import::remove_unfinished;
use crate::store::verify::{Damage, verify};
use crate::store::{self, Store};

/// Exists while the replica is stopped, if no promise of its last run to a client is valid. The
/// next run may then answer at once.
const PROMISES_ENDED: &str = "promises-ended";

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

impl Opened {
    /// Takes what a replica is recovered from. A journal that has lost records is restarted.
    ///
    /// # Errors
    /// If the disk fails, or a record or the checkpoint cannot be decoded.
    pub fn remains(&mut self, disk: &Disk) -> Result<Remains, DataError> {
        let undecodable = |what| DataError::Unusable { what, path: disk.dir().to_owned() };
        let records: Result<_, _> = self.records.drain(..).map(|it| codec::decode(&it)).collect();
        let checkpoint = self.checkpoint.as_ref().map(|it| codec::decode(&it.meta)).transpose();
        let mut remains = Remains {
            records: records.map_err(|_| undecodable("the journal"))?,
            checkpoint: checkpoint.map_err(|_| undecodable("the checkpoint"))?,
            unreadable: self.store.unreadable_page(),
            // The file must be gone before this run makes any promise.
            are_promises_over: disk.remove(PROMISES_ENDED).and_then(|()| disk.sync_names()).is_ok(),
        };
        if let Some(lost) = &self.lost {
            warn!(
                "{lost}. This replica may have forgotten votes: it listens until it may vote again"
            );
            remains.forget_votes();
            let entries: Vec<Entry> = remains.records.iter().map(records::entry).collect();
            let restarted = self.journal.restart(&entries);
            restarted.map_err(DataError::io("restart the journal in", disk.dir()))?;
        }
        Ok(remains)
    }
}

/// Records that the replica has stopped, and that none of its promises is valid.
pub fn note_promises_ended(disk: &Disk) {
    let written = disk.create(PROMISES_ENDED).and_then(|file| disk.sync(&file));
    if let Err(error) = written.and_then(|()| disk.sync_names()) {
        warn!("the next start takes longer: {error}");
    }
}

/// Creates the data directory of a replica, with `records` in its journal.
///
/// # Errors
/// If the directory already holds a replica's data, or cannot be written.
pub fn format(
    site: &Site,
    identity: &Owner,
    options: &DataOptions,
    records: &[Entry],
) -> Result<(), DataError> {
    format_with(site, identity, options, records, None)
}

/// The first contents of a store.
#[expect(missing_debug_implementations, reason = "it has a closure")]
pub struct Fill<'a> {
    /// Writes them.
    pub write: &'a mut dyn FnMut(&mut Store) -> io::Result<()>,
    /// With the path of a bucket's settings, packs go cold meanwhile.
    pub cold: Option<&'a Path>,
}

/// Like [`format()`], with a store that `fill` has written to.
///
/// # Errors
/// As [`format()`], and any error of `fill`.
pub fn format_with(
    site: &Site,
    identity: &Owner,
    options: &DataOptions,
    records: &[Entry],
    fill: Option<Fill<'_>>,
) -> Result<(), DataError> {
    let (disk, path) = (&site.disk, site.disk.dir());
    disk.make()?;
    let lock = disk.lock()?;
    disk.device().keep_out_others(path)?;
    if exists(disk, "identity")? {
        return Err(DataError::Taken(path.to_owned()));
    }
    if !exists(disk, UNFINISHED)? {
        require_secret(disk, None)?;
    }
    create(site, identity, options, records, fill, lock)
}

/// Opens the data directory. Changes only the index before it has read everything. Then it gives
/// the directory the format that its store needs.
///
/// # Errors
/// If there is no data, if another process has the directory open, if it belongs to another replica
/// or has another format, or if the disk fails. Also if durable data is lost and there are no other
/// replicas to recover from; a write that a crash interrupted does not count as lost.
///
/// # Panics
/// If the segment size is not a multiple of 4096 bytes.
pub fn open(site: &Site, identity: &Owner, options: &DataOptions) -> Result<Opened, DataError> {
    assert!(options.segment_bytes > 0 && options.segment_bytes.is_multiple_of(4096), "whole pages");
    let (disk, path) = (&site.disk, site.disk.dir());
    require_identity(disk, identity)?;
    let lock = disk.lock()?;
    disk.device().keep_out_others(path)?;
    let mut seal = IdentityFile::read(disk, identity)?.seal();
    require_secret(disk, Some(&seal))?;
    // A copy of `identity` that was put back may be older than the encryption.
    seal.encrypts = seal.encrypts || has_encrypted_objects(disk);
    let mark = DurableMark::read(disk, &seal, options.durability)?;
    let journal = disk.sub("journal").with(options.durability);
    let mut found = journal::read(&journal, &seal, mark.group())?;
    if mark.is_unknown() {
        let what = "the file `kept` is damaged, or the machine was restarted after writes that \
                    were not synced: it is unknown what is missing";
        // The index was synced, and may tell of blocks that were not.
        let store = path.join("store");
        site.tables.anew(Some(&store), 0).map_err(DataError::io("remove the index in", &store))?;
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
    let (mut store, checkpoint) = Store::open(&site.sub("store"), seal, *options, lock.clone())?;
    store.prepare()?;
    // This takes room, and precedes the first upload: once begun, encryption is for good.
    IdentityFile::raise(disk, identity, store.format())?;
    store.start()?;
    let (journal, records) =
        Journal::open(journal, found, seal, *options, mark, lock, site.runtime.clone())?;
    Ok(Opened { journal, records, lost, store, checkpoint })
}

/// A data directory that was opened read-only.
#[derive(Debug)]
pub struct ReadOnlyData {
    /// The records in the journal, oldest first.
    pub records: Result<Vec<Vec<u8>>, DataError>,
    /// The format of the directory.
    pub format: u32,
    /// Parts of the journal that are lost or that a crash cut short.
    pub journal: journal::Gaps,
    store: Site,
    seal: Seal,
    options: DataOptions,
    lock: DirectoryLock,
}

impl ReadOnlyData {
    /// Sets [`DataOptions::skips_refused`].
    pub fn skip_refused(&mut self, skips: bool) {
        self.options.skips_refused = skips;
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
        has_others: bool,
        progress: &mut dyn FnMut(u64, u64),
    ) -> Result<Vec<Damage>, DataError> {
        let options = DataOptions { others: has_others, ..self.options };
        verify(&self.store, self.seal, options, self.lock.clone(), progress)
    }
}

/// Locks and reads the data directory without changing it.
///
/// # Errors
/// As [`open`], except that damage to the journal and the store is reported later.
pub fn open_read_only(site: &Site, identity: &Owner) -> Result<ReadOnlyData, DataError> {
    let disk = &site.disk;
    require_identity(disk, identity)?;
    let lock = disk.lock()?;
    let (seal, format) = IdentityFile::read(disk, identity).map(|it| (it.seal(), it.format))?;
    require_secret(disk, Some(&seal))?;
    let options = DataOptions { read_only: true, ..DataOptions::new(SyncPolicy::Always) };
    let mark = DurableMark::read(disk, &seal, options.durability)?;
    let journal = disk.sub("journal").with(options.durability);
    let found = journal::read(&journal, &seal, mark.group())?;
    let records = match found.lost.first() {
        Some(Gap { path, what, .. }) => Err(DataError::damaged(path, what.clone())),
        None => Ok(found.records),
    };
    let journal = journal::Gaps { lost: found.lost, torn: found.torn };
    Ok(ReadOnlyData { records, format, journal, store: site.sub("store"), seal, options, lock })
}

fn require_identity(disk: &Disk, expected: &Owner) -> Result<(), DataError> {
    if exists(disk, "identity")? {
        return Ok(());
    }
    if !exists(disk, UNFINISHED)? {
        require_secret(disk, None)?;
    }
    Err(DataError::Missing { path: disk.dir().to_owned(), expected: *expected })
}

fn has_encrypted_objects(disk: &Disk) -> bool {
    let names = ObjectNames::read(&disk.sub("store")).unwrap_or_default();
    names.listed.iter().chain(&names.loose).any(|name| name.is_encrypted)
}

/// Refuses a store with encrypted objects if there is no secret, or if both superblocks name the
/// same other one. Damage to them does not look like that.
fn require_secret(disk: &Disk, seal: Option<&Seal>) -> Result<(), DataError> {
    let store = disk.sub("store");
    let [first, second] = SLOTS.map(|slot| Blob::unverified_tag(&store, slot).ok());
    let other = first.filter(|tag| Some(*tag) == second && *tag != Seal::OPEN.tag);
    let is_wrong = seal.is_none_or(|seal| other.is_some_and(|tag| tag != seal.tag));
    if is_wrong && has_encrypted_objects(disk) {
        return Err(DataError::Secret(disk.path("identity")));
    }
    Ok(())
}

/// Opens the data directory and creates it if necessary.
#[cfg(test)]
pub(crate) fn open_or_format(
    site: &Site,
    identity: &Owner,
    options: &DataOptions,
) -> Result<Opened, DataError> {
    match format(site, identity, options, &[]) {
        Ok(()) | Err(DataError::Taken(_)) => open(site, identity, options),
        Err(error) => Err(error),
    }
}

fn create(
    site: &Site,
    identity: &Owner,
    options: &DataOptions,
    records: &[Entry],
    fill: Option<Fill<'_>>,
    lock: DirectoryLock,
) -> Result<(), DataError> {
    let (disk, path) = (&site.disk, site.disk.dir());
    let secret = disk.device().new_secret()?;
    let seal = Seal::new(&secret);
    // A new directory is always synced, whatever durability its replica will run with.
    let options = &DataOptions { durability: SyncPolicy::Always, ..*options };
    let journal = disk.sub("journal").with(options.durability);
    journal::create(&journal, options)?;
    let store = site.sub("store");
    if exists(disk, UNFINISHED)? && exists(disk, "store")? {
        remove_unfinished(&store)?;
    }
    store::create(&store.disk, &seal)?;
    let filled = fill.map(|fill| create_filled(site, seal, *options, &lock, fill));
    let format = filled.transpose()?.unwrap_or(COLD_FORMAT);
    DurableMark::create(disk, &seal)?;
    if !records.is_empty() {
        let mark = DurableMark::read(disk, &seal, options.durability)?;
        let found = journal::read(&journal, &seal, mark.group())?;
        let (mut journal, _) =
            Journal::open(journal, found, seal, *options, mark, lock, site.runtime.clone())?;
        journal.append(records).map_err(DataError::io("write the journal in", path))?;
    }

    IdentityFile { identity: *identity, secret, format }.write(disk)
}

/// Replaces the empty store with one that `fill` writes to. Returns the format that it needs.
fn create_filled(
    site: &Site,
    seal: Seal,
    options: DataOptions,
    lock: &DirectoryLock,
    Fill { write, cold }: Fill<'_>,
) -> Result<u32, DataError> {
    let (disk, new, dir) = (&site.disk, site.sub("store.new"), site.disk.path("store"));
    if exists(disk, "store.new")? {
        // Left by an interrupted attempt.
        remove_unfinished(&new)?;
    }
    store::create(&new.disk, &seal)?;
    if let Some(settings) = cold {
        remember_settings(&new.disk, settings)
            .map_err(DataError::io("write in", new.disk.dir()))?;
    }
    let options = DataOptions { cold: cold.is_some(), ..options };
    let (mut store, _) = Store::open(&new, seal, options, lock.clone())?;
    let format = store.format();
    store.prepare()?;
    store.start()?;
    let filled = write(&mut store).inspect_err(|_| store.finish_upload());
    let filled = filled.and_then(move |()| store.close_filled());
    if filled.is_err() {
        remove_unfinished(&new)?;
    }
    filled.map_err(DataError::io("fill the store in", disk.dir()))?;
    let replace = || {
        // Without this, the next attempt would take the store for one whose `identity` is lost.
        disk.create(UNFINISHED)?;
        disk.sync_names()?;
        disk.device().remove_directory(&dir)?;
        disk.rename("store.new", "store")?;
        disk.sync_names()
    };
    replace().map(|()| format).map_err(DataError::io("replace", &dir))
}

fn exists(disk: &Disk, name: &str) -> Result<bool, DataError> {
    disk.exists(name).map_err(DataError::io("examine", &disk.path(name)))
}
