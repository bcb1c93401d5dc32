//! Cold packs: full packs of contents in a bucket. `docs/on-disk.md` has the rules C1 to C6.
//!
//! `store/cold/` has a list for each object that may exist. It ends in `.list` while the object is
//! the pack's copy that counts, and in `.loose` before and after. So a crash leaks no object.

mod health;
mod mover;
mod reads;

use std::ffi::OsString;
use std::ops::Range;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, fs, io};

use anyhow::Context as _;
use bftfs_net::Durability;
use bftfs_proto::contents::PIECE_BYTES;
use bftfs_state::{is_block, value_digest};
use bytes::Bytes;
use parking_lot::{Condvar, Mutex};
use serde::{Deserialize, Serialize};
use tracing::info;

use self::health::{BucketCall, BucketHealth};
#[cfg(test)]
pub(super) use self::mover::Mover;
use self::mover::MoverOrders;
pub(super) use self::mover::tend;
use self::reads::ColdReads;
pub(super) use self::reads::{READERS, serve_reads};
use super::index::Tier;
use super::pack::{self, BlockPlace};
use super::scrub::Scrub;
use super::shared::Shared;
use super::superblock::SLOTS;
use crate::bucket::{Bucket, BucketError, ColdSettings};
use crate::disk::{Blob, DataOptions, Disk, Seal, make_directory};

/// The name of the mover's thread.
pub(super) const MOVER: &str = "cold";
const DIRECTORY: &str = "cold";
/// The file in it with the path that `--cold` named last.
const SETTINGS: &str = "settings";
const LISTED: &str = "list";
const LOOSE: &str = "loose";
/// Size of each block of an object with its header, in bytes.
const STRIDE: usize = pack::HEADER + PIECE_BYTES;
/// Bytes that one GET reads for a block, and for a pass over a whole object.
const WINDOW: u64 = 32 * STRIDE as u64;
const LONG_WINDOW: u64 = 8 * WINDOW;
/// The kind of the errors that say nothing about an object.
const UNAVAILABLE: io::ErrorKind = io::ErrorKind::HostUnreachable;

/// The calls of a [`Bucket`]. Tests have one whose every step they control.
pub(super) trait ObjectCalls: fmt::Debug + fmt::Display + Send + Sync {
    fn put(&self, name: &str, bytes: Bytes) -> Result<(), BucketError>;
    fn get(&self, name: &str, range: Range<u64>) -> Result<Bytes, BucketError>;
    fn delete(&self, name: &str) -> Result<(), BucketError>;
    fn close(&self);
}

impl ObjectCalls for Bucket {
    fn put(&self, name: &str, bytes: Bytes) -> Result<(), BucketError> {
        self.put(name, bytes)
    }

    fn get(&self, name: &str, range: Range<u64>) -> Result<Bytes, BucketError> {
        self.get(name, range)
    }

    fn delete(&self, name: &str) -> Result<(), BucketError> {
        self.delete(name)
    }

    fn close(&self) {
        self.close();
    }
}

/// Names an object, below the tag of the data directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct ObjectName {
    pub(super) id: u32,
    pub(super) len: u64,
    /// The beginning of the hash of its list, which is keyed by the directory's secret.
    hash: u64,
}

impl ObjectName {
    fn file(self, extension: &str) -> String {
        format!("{:010}-{}-{:016x}.{extension}", self.id, self.len, self.hash)
    }

    fn key(self, tag: &str) -> String {
        format!("{tag}/{}", self.file("pack"))
    }

    fn parse(file: &str, extension: &str) -> Option<Self> {
        let mut parts = file.split(['-', '.']);
        let (id, len) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
        let name = Self { id, len, hash: u64::from_str_radix(parts.next()?, 16).ok()? };
        (name.file(extension) == file).then_some(name)
    }

    /// The window of this size that has the byte `at`.
    fn window(self, at: u64, size: u64) -> Range<u64> {
        let start = at - at % size;
        start..(start + size).min(self.len)
    }

    fn long_windows(self) -> impl Iterator<Item = Range<u64>> {
        (0..self.len.div_ceil(LONG_WINDOW)).map(move |n| self.window(n * LONG_WINDOW, LONG_WINDOW))
    }
}

/// The objects of which a store has lists.
#[derive(Debug, Default)]
pub(super) struct ObjectNames {
    pub(super) listed: Vec<ObjectName>,
    pub(super) loose: Vec<ObjectName>,
}

impl ObjectNames {
    pub(super) fn read(store: &Path) -> io::Result<Self> {
        let mut names = Self::default();
        let entries = match fs::read_dir(store.join(DIRECTORY)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(names),
            entries => entries?,
        };
        for entry in entries {
            let Ok(file) = entry?.file_name().into_string() else { continue };
            names.listed.extend(ObjectName::parse(&file, LISTED));
            names.loose.extend(ObjectName::parse(&file, LOOSE));
        }
        Ok(names)
    }
}

/// Tells a store that is not open where the settings of its bucket are.
pub(crate) fn remember_settings(store: &Path, settings: &Path) -> io::Result<()> {
    let disk = Disk::new(&store.join(DIRECTORY), Durability::Sync);
    let path = std::path::absolute(settings)?;
    if fs::read(disk.path(SETTINGS)).is_ok_and(|known| known == path.as_os_str().as_bytes()) {
        return Ok(());
    }
    make_directory(disk.dir()).map_err(io::Error::other)?;
    write_file(&disk, SETTINGS, path.as_os_str().as_bytes())
}

fn remembered_settings(store: &Path) -> anyhow::Result<ColdSettings> {
    let path = fs::read(store.join(DIRECTORY).join(SETTINGS))?;
    ColdSettings::load(&PathBuf::from(OsString::from_vec(path)))
}

fn tag_name(tag: [u8; 16]) -> String {
    format!("{:032x}", u128::from_be_bytes(tag))
}

/// Deletes all objects of a store that no replica has run with. Its secret may be lost.
pub(super) fn delete_objects(store: &Path) -> anyhow::Result<()> {
    let ObjectNames { listed, loose } = ObjectNames::read(store)?;
    if listed.is_empty() && loose.is_empty() {
        return Ok(());
    }
    let tag = tag_name(Blob::unverified_tag(&store.join(SLOTS[0]))?);
    let delete = || -> anyhow::Result<()> {
        let bucket = Bucket::open(&remembered_settings(store)?)?;
        if !listed.is_empty() {
            bucket.expect_tag(&tag);
        }
        Ok(listed.iter().chain(&loose).try_for_each(|name| bucket.delete(&name.key(&tag)))?)
    };
    delete().with_context(|| format!("delete those below {tag}/ yourself"))
}

fn write_file(disk: &Disk, name: &str, bytes: &[u8]) -> io::Result<()> {
    let file = disk.create(name)?;
    disk.write(&file, bytes, 0)?;
    disk.sync(&file)?;
    disk.sync_names()
}

/// Whether the bucket failed in a way that is no damage (C5).
pub(super) fn is_unavailable(error: &io::Error) -> bool {
    error.kind() == UNAVAILABLE
}

fn to_io(error: &BucketError) -> io::Error {
    match error {
        BucketError::Lost(_) => io::Error::new(io::ErrorKind::InvalidData, error.to_string()),
        BucketError::Unavailable(_) => io::Error::new(UNAVAILABLE, error.to_string()),
    }
}

/// The cold packs in a replica's status.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ColdReport {
    /// Number of packs in the bucket.
    pub packs: usize,
    /// Their total size.
    pub bytes: u64,
    /// Size of the full packs that are yet to go there.
    pub waiting_bytes: u64,
    /// How the bucket fails, or that it is slow.
    pub problem: Option<String>,
}

/// The bucket of a store, and the lists of its objects.
#[derive(Debug)]
pub(super) struct ColdStore {
    bucket: Arc<dyn ObjectCalls>,
    tag: String,
    lists: Disk,
    settle: Duration,
    pub(super) scrub_bytes_per_second: u64,
    pub(super) scrub: Scrub,
    pub(super) reads: ColdReads,
    health: BucketHealth,
    orders: Mutex<MoverOrders>,
    ordered: Condvar,
}

impl ColdStore {
    /// Opens the bucket of a store that has cold packs or is to get some.
    pub(super) fn find(
        store: &Path,
        seal: &Seal,
        options: &DataOptions,
        has_objects: bool,
    ) -> io::Result<Option<Arc<Self>>> {
        if !options.cold && !has_objects {
            return Ok(None);
        }
        let open = || -> anyhow::Result<Self> {
            let settings = remembered_settings(store)?;
            let bucket = Arc::new(Bucket::open(&settings)?);
            let cold = Self::new(store, seal, options, bucket.clone(), settings.settle);
            if has_objects {
                bucket.expect_tag(&cold.tag);
            }
            Ok(Self { scrub_bytes_per_second: settings.scrub_bytes_per_second, ..cold })
        };
        let advice = "`bftfs-node run --cold` says where they are";
        Ok(Some(Arc::new(
            open().map_err(|error| io::Error::other(format!("{error:#}; {advice}")))?,
        )))
    }

    pub(super) fn new(
        store: &Path,
        seal: &Seal,
        options: &DataOptions,
        bucket: Arc<dyn ObjectCalls>,
        settle: Duration,
    ) -> Self {
        Self {
            bucket,
            tag: tag_name(seal.tag),
            lists: Disk::new(&store.join(DIRECTORY), Durability::Sync),
            settle,
            scrub_bytes_per_second: 0,
            scrub: Scrub::default(),
            reads: ColdReads::new(options.cache_bytes / 2),
            health: BucketHealth::default(),
            orders: Mutex::default(),
            ordered: Condvar::new(),
        }
    }

    /// Takes over from the last run, which may have ended between a rename and its sync.
    pub(super) fn resume(&self) -> io::Result<()> {
        info!("cold packs are in {}, below {}/", self.bucket, self.tag);
        self.lists.sync_names()
    }

    /// Has the objects deleted that the last run has left, unless their packs are still local.
    pub(super) fn inherit(&self, loose: &[ObjectName]) {
        self.orders.lock().loose.extend(loose);
    }

    /// Has an object deleted that no superblock needs (C4).
    pub(super) fn give_up(&self, name: ObjectName) -> io::Result<()> {
        match self.lists.rename(&name.file(LISTED), &name.file(LOOSE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            renamed => renamed?,
        }
        self.orders.lock().loose.insert(name);
        Ok(())
    }

    /// Has the mover end after its present step.
    pub(super) fn stop_mover(&self) {
        self.orders.lock().closing = true;
        self.ordered.notify_all();
    }

    pub(super) fn close(&self) {
        self.stop_mover();
        self.scrub.close();
        self.health.close();
        self.bucket.close();
        self.reads.close();
    }

    fn key(&self, name: ObjectName) -> String {
        name.key(&self.tag)
    }

    pub(super) fn list_path(&self, name: ObjectName) -> PathBuf {
        self.lists.path(&name.file(LISTED))
    }

    pub(super) fn describe(&self, name: ObjectName) -> String {
        format!("{} in {}", self.key(name), self.bucket)
    }

    fn get(&self, name: ObjectName, range: Range<u64>) -> Result<Bytes, BucketError> {
        let bytes = range.end - range.start;
        self.health.watch(BucketCall::Get, bytes, || self.bucket.get(&self.key(name), range))
    }

    /// Copies a block out of what a GET from `start` gave, and verifies it.
    fn cut(
        &self,
        (name, start): (ObjectName, u64),
        window: &Result<Bytes, BucketError>,
        block: &BlockPlace,
    ) -> io::Result<Bytes> {
        let from = usize::try_from(block.at - start).map_err(io::Error::other)?;
        let bytes = window.as_ref().map_err(to_io)?.get(from..from + block.len as usize);
        bytes.filter(|it| is_block(&block.digest, it)).map(Bytes::copy_from_slice).ok_or_else(
            || {
                let (BlockPlace { digest, at, .. }, object) = (block, self.describe(name));
                let what = format!("block {digest} at byte {at} of {object} is damaged");
                io::Error::new(io::ErrorKind::InvalidData, what)
            },
        )
    }
}

/// Reads many blocks of one object with few GETs.
#[derive(Debug, Default)]
pub(super) struct ObjectReader(Option<(u64, Result<Bytes, BucketError>)>);

impl ObjectReader {
    pub(super) fn read(
        &mut self,
        cold: &ColdStore,
        name: ObjectName,
        block: &BlockPlace,
    ) -> io::Result<Bytes> {
        let range = name.window(block.at, LONG_WINDOW);
        self.0.take_if(|(start, window)| {
            *start != range.start || matches!(window, Err(BucketError::Unavailable(_)))
        });
        let (start, window) = self.0.get_or_insert_with(|| (range.start, cold.get(name, range)));
        cold.cut((name, *start), window, block)
    }
}

impl Shared {
    pub(super) fn cold(&self) -> &ColdStore {
        self.cold.as_deref().expect("a store with cold packs has their bucket")
    }

    pub(super) fn cold_report(&self) -> ColdReport {
        let (bytes, _) = self.index().bytes(Tier::Cold);
        self.cold_report_with(bytes)
    }

    /// The same, if the total size of the cold packs is known.
    pub(super) fn cold_report_with(&self, bytes: u64) -> ColdReport {
        let (problem, waiting_bytes) = (self.cold().health.problem(), self.waiting_bytes());
        ColdReport { packs: self.index().cold.len(), bytes, waiting_bytes, problem }
    }

    /// The size of the local packs that will go cold.
    pub(super) fn waiting_bytes(&self) -> u64 {
        let index = self.index();
        index.going_cold().filter(|_| self.options.cold).map(|(_, pack)| pack.sizes.len).sum()
    }

    /// The blocks of a cold pack. A damaged list is made again from the object.
    pub(super) fn cold_list(&self, name: ObjectName) -> io::Result<Vec<BlockPlace>> {
        let (cold, mut blocks) = (self.cold(), Vec::new());
        let path = cold.list_path(name);
        if let Ok(blocks) = pack::read_list(&path, name.len, &self.seal) {
            return Ok(blocks);
        }
        let len = u32::try_from(PIECE_BYTES).expect("blocks are small");
        for range in name.long_windows() {
            let window = match cold.get(name, range.clone()) {
                Err(BucketError::Lost(_)) => continue,
                window => window.map_err(|error| to_io(&error))?,
            };
            for (stored, at) in window.as_chunks::<STRIDE>().0.iter().zip(range.step_by(STRIDE)) {
                let (header, bytes) = stored.split_at(pack::HEADER);
                let (digest, at) = (value_digest(bytes), at + pack::HEADER as u64);
                let is_intact = header == pack::encode(len, &digest);
                blocks.extend(is_intact.then_some(BlockPlace { digest, at, len }));
            }
        }
        let list = pack::encode_list(&blocks, name.len, &self.seal)?;
        // Not `create`: the pack may have been given up meanwhile.
        if hash_of(&list) == name.hash
            && !self.options.quiet
            && let Ok(file) = cold.lists.reopen(&name.file(LISTED))
        {
            cold.lists.write(&file, &list, 0)?;
        }
        Ok(blocks)
    }
}

fn hash_of(list: &[u8]) -> u64 {
    u64::from_be_bytes(*blake3::hash(list).as_bytes().first_chunk().expect("it has 32 bytes"))
}
