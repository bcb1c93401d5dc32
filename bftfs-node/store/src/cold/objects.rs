//! The objects of a store in its bucket, and their lists on the local disk.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::io;
use std::ops::Range;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::sync::Arc;

use bftfs_proto::contents::PIECE_BYTES;
use bftfs_proto::types::Mono;
use bftfs_state::{is_block, value_digest};
use bytes::Bytes;
use parking_lot::Mutex;
use tracing::{info, warn};

use super::backoff::Backoff;
use super::failures::{FailedReads, Verdict};
use super::health::{BucketCall, BucketHealth};
use super::loose::LooseObjects;
use super::reads::{ColdReads, IfCold, Located, READER, WindowKey};
use super::report::{ColdEncryption, UnknownReport};
use crate::bucket::{BucketCalls, BucketError, NamePage, OpenBucket, UNAVAILABLE, to_io};
use crate::disk::{Blob, Disk, Seal, tag_name};
use crate::encryption::MasterKey;
use crate::error::DataError;
use crate::layout::object::{DIRECTORY, LISTED, LOOSE, ObjectName, ObjectNames, STRIDE};
use crate::layout::pack::{self, BlockPlace};
use crate::layout::superblock::SLOTS;
use crate::layout::window::PackWindow;
use crate::options::DataOptions;
use crate::runtime::{Runtime, SECOND};
use crate::site::Site;

/// The file beside the lists with the path that `--cold` named last.
const SETTINGS: &str = "settings";
/// For how long a tool or a backup repeats a read. A backup waits twice as long for its replica.
const PATIENCE_NANOS: u64 = 300 * SECOND;
/// What a tool adds to a refusal.
const REFUSED: &str = "The object may be intact: try again when the bucket serves it. Only `lost` \
                       and `export --salvage` can do without it, with --skip-refused";

/// Tells a store that is not open where the settings of its bucket are.
pub fn remember_settings(store: &Disk, settings: &Path) -> io::Result<()> {
    let (disk, path) = (store.sub(DIRECTORY), std::path::absolute(settings)?);
    let path = path.as_os_str().as_bytes();
    if disk.open(SETTINGS).and_then(|file| file.read_all()).is_ok_and(|known| known == path) {
        return Ok(());
    }
    disk.make().map_err(io::Error::other)?;
    write_file(&disk, SETTINGS, path)
}

fn open_bucket(store: &Site) -> io::Result<OpenBucket> {
    let path = store.disk.sub(DIRECTORY).open(SETTINGS)?.read_all()?;
    let buckets = store.buckets.as_ref().ok_or(io::ErrorKind::Unsupported)?;
    buckets.open(OsStr::from_bytes(&path).as_ref())
}

/// Deletes all objects of a store that no replica has run with. Its secret may be lost.
pub(crate) fn delete_objects(store: &Site) -> io::Result<()> {
    let ObjectNames { listed, loose, .. } = ObjectNames::read(&store.disk)?;
    if listed.is_empty() && loose.is_empty() {
        return Ok(());
    }
    let tag = tag_name(Blob::unverified_tag(&store.disk, SLOTS[0])?);
    let delete = || {
        let objects = open_bucket(store)?.objects;
        if !listed.is_empty() {
            objects.expect_tag(&tag);
        }
        let mut names = listed.iter().chain(&loose);
        names.try_for_each(|name| objects.delete(&name.key(&tag))).map_err(io::Error::other)
    };
    delete().map_err(|why| io::Error::other(format!("delete those below {tag}/ yourself: {why}")))
}

fn write_file(disk: &Disk, name: &str, bytes: &[u8]) -> io::Result<()> {
    let file = disk.create(name)?;
    file.write(bytes, 0)?;
    disk.sync(&file)?;
    disk.sync_names()
}

/// The bucket of a store, and the lists of its objects.
#[derive(Debug)]
pub(crate) struct ColdStore {
    bucket: OpenBucket,
    runtime: Arc<dyn Runtime>,
    /// No replica runs that could do without a block for now.
    is_of_tool: bool,
    /// The refused objects that this tool has done without, if it may.
    skipped: Option<Mutex<BTreeSet<ObjectName>>>,
    seal: Seal,
    master_key: MasterKey,
    encryption: ColdEncryption,
    /// The plain objects that may exist, from before their upload until their deletion.
    plain: Mutex<BTreeSet<ObjectName>>,
    lists: Disk,
    pub(crate) reads: ColdReads,
    health: BucketHealth,
    failures: Mutex<FailedReads>,
    pub(crate) loose: LooseObjects,
    pub(crate) unknown: Mutex<UnknownReport>,
    /// Packs of which a block was lost, and so probably all.
    suspects: Mutex<BTreeSet<u32>>,
}

impl ColdStore {
    /// Opens the bucket of a store that has these objects, or is to get some.
    pub(crate) fn find(
        store: &Site,
        seal: Seal,
        options: &DataOptions,
        names: &ObjectNames,
    ) -> io::Result<Option<Arc<Self>>> {
        let is_needed = options.cold || !names.listed.is_empty();
        if !is_needed && (options.read_only || names.dead.is_empty()) {
            return Ok(None);
        }
        let advise = |why| format!("{why}; `bftfs-node run --cold` says where they are");
        let bucket = match open_bucket(store).map_err(advise) {
            Err(why) if !is_needed => {
                warn!("dead objects cannot be deleted: {why}");
                return Ok(None);
            }
            opened => opened.map_err(io::Error::other)?,
        };
        if !options.cold || !names.listed.is_empty() {
            bucket.objects.expect_tag(&tag_name(seal.tag));
        }
        let encrypts = seal.encrypts || bucket.encrypt;
        let plain = names.listed.iter().chain(&names.loose).filter(|name| !name.is_encrypted);
        Ok(Some(Arc::new(Self {
            master_key: seal.master_key(),
            encryption: if encrypts { ColdEncryption::On } else { ColdEncryption::Off },
            plain: Mutex::new(plain.copied().collect()),
            loose: LooseObjects::new(store.disk.sub(DIRECTORY), bucket.keep_dead),
            bucket,
            runtime: store.runtime.clone(),
            is_of_tool: options.read_only,
            skipped: options.skips_refused.then(Mutex::default),
            seal,
            lists: store.disk.sub(DIRECTORY),
            reads: ColdReads::new(options.cache_bytes / 2),
            health: BucketHealth::new(store.runtime.clone()),
            failures: Mutex::new(FailedReads::new(options)),
            unknown: Mutex::default(),
            suspects: Mutex::default(),
        })))
    }

    /// Takes over from the last run, which may have ended between a rename and its sync.
    pub(crate) fn resume(&self, store: &Disk) -> io::Result<()> {
        self.loose.resume(ObjectNames::read(store)?);
        info!("cold packs are in {}, below {}/", self.bucket.objects, self.tag());
        self.lists.sync_names()
    }

    pub(crate) fn encryption(&self) -> ColdEncryption {
        self.encryption
    }

    /// The number and the size of the plain objects.
    pub(crate) fn plain(&self) -> (usize, u64) {
        let plain = self.plain.lock();
        (plain.len(), plain.iter().map(|name| name.len).sum())
    }

    pub(crate) fn close(&self) {
        self.health.close();
        self.bucket.objects.close();
        self.reads.close();
    }

    pub(crate) fn settle_nanos(&self) -> u64 {
        u64::try_from(self.bucket.settle.as_nanos()).unwrap_or(u64::MAX)
    }

    pub(crate) fn scrub_rate(&self) -> u64 {
        self.bucket.scrub_bytes_per_second
    }

    pub(crate) fn problem(&self) -> Option<String> {
        self.health.problem()
    }

    pub(crate) fn fails(&self, call: BucketCall) -> bool {
        self.health.fails(call)
    }

    pub(crate) fn set_problem(&self, call: BucketCall, problem: Option<String>) {
        self.health.set(call, problem);
    }

    pub(crate) fn suspect(&self, id: u32) {
        self.suspects.lock().insert(id);
    }

    pub(crate) fn take_suspect(&self) -> Option<u32> {
        self.suspects.lock().pop_first()
    }

    pub(crate) fn tag(&self) -> String {
        self.seal.cold_name()
    }

    fn key(&self, name: ObjectName) -> String {
        name.key(&self.tag())
    }

    pub(crate) fn describe(&self, name: ObjectName) -> String {
        format!("{} in {}", self.key(name), self.bucket.objects)
    }

    /// Uploads an object, after its list is durable as a loose one (C3).
    pub(crate) fn put(&self, name: ObjectName, list: &[u8], mut bytes: Vec<u8>) -> io::Result<()> {
        write_file(&self.lists, &name.file(LOOSE), list)?;
        if name.is_encrypted {
            let key = self.master_key.object(&self.key(name));
            bytes = key.encrypt(&bytes, |nonces| self.runtime.fill_random(nonces))?;
        } else {
            assert_eq!(self.encryption(), ColdEncryption::Off, "C9: {name:?} is plain");
            self.plain.lock().insert(name);
        }
        self.loose.insert(name);
        self.with_failures(|failures| failures.forget(name));
        let put = || self.bucket.objects.put(&self.key(name), bytes.into());
        self.health
            .watch(BucketCall::Put, name.len, put)
            .map_err(|why| io::Error::new(UNAVAILABLE, why))
    }

    /// Makes a loose object the copy of its pack that counts, durably (C3).
    pub(crate) fn adopt(&self, name: ObjectName) -> io::Result<()> {
        self.lists.rename(&name.file(LOOSE), &name.file(LISTED))?;
        self.lists.sync_names()?;
        self.loose.remove(name);
        Ok(())
    }

    /// Has an object deleted that no superblock needs (C4).
    pub(crate) fn give_up(&self, name: ObjectName) -> io::Result<()> {
        match self.lists.rename(&name.file(LISTED), &name.file(LOOSE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            renamed => renamed?,
        }
        self.with_failures(|failures| failures.forget(name));
        self.loose.insert(name);
        Ok(())
    }

    /// Deletes loose objects, and then their lists.
    pub(crate) fn delete(&self, names: &[ObjectName]) -> io::Result<()> {
        // No list may come back after a crash (C4).
        self.lists.sync_names()?;
        for &name in names {
            // A copy of the directory that was put back may have left both files.
            if !self.lists.exists(&name.file(LISTED))? {
                let delete = || self.bucket.objects.delete(&self.key(name));
                let deleted = self.health.watch(BucketCall::Delete, 0, delete);
                deleted.map_err(|why| io::Error::new(UNAVAILABLE, why))?;
                self.plain.lock().remove(&name);
                // If the file stays, the next run deletes the object again.
                drop(self.lists.remove(&name.file(LOOSE)));
            }
            self.loose.remove(name);
        }
        Ok(())
    }

    /// For what lies beside the objects of this store.
    pub(crate) fn calls(&self) -> &dyn BucketCalls {
        &*self.bucket.objects
    }

    pub(crate) fn list_page(&self, from: Option<String>) -> io::Result<NamePage> {
        let page = self.bucket.objects.list_page(&self.tag(), from);
        page.map_err(|why| io::Error::new(UNAVAILABLE, why))
    }

    /// Only for the mover: other tasks rename a list only in the order in which this looks.
    pub(crate) fn has_list(&self, name: ObjectName) -> io::Result<bool> {
        Ok(self.lists.exists(&name.file(LISTED))? || self.lists.exists(&name.file(LOOSE))?)
    }

    /// Deletes what a listing has named.
    pub(crate) fn delete_unknown(&self, file: &str) -> io::Result<()> {
        let deleted = self.bucket.objects.delete(&format!("{}/{file}", self.tag()));
        deleted.map_err(|why| io::Error::new(UNAVAILABLE, why))
    }

    /// Reads a range of a pack with one request. The errors are those of [`Self::get_stored`].
    pub(crate) fn get(
        &self,
        name: ObjectName,
        range: Range<u64>,
    ) -> Result<PackWindow, BucketError> {
        let range = name.stored_range(range);
        let stored = self.get_stored(name, range.clone())?;
        Ok(name.decode(&self.tag(), &self.master_key, range.start, stored))
    }

    /// No error is [`BucketError::Broken`], and only that of a bad object is a refusal.
    pub(crate) fn get_stored(
        &self,
        name: ObjectName,
        range: Range<u64>,
    ) -> Result<Bytes, BucketError> {
        let may_pass = |error: &_| self.is_of_tool && matches!(error, BucketError::Unavailable(_));
        let got = self.patiently(|| self.get_once(name, range.clone()), may_pass);
        if let (Err(BucketError::Refused(why)), true) = (&got, self.is_of_tool) {
            let Some(skipped) = &self.skipped else {
                return Err(BucketError::Unavailable(format!("{why}. {REFUSED}")));
            };
            if skipped.lock().insert(name) {
                warn!("an object that may be intact is skipped: {why}");
            }
        }
        got
    }

    /// Repeats a read of a long job, with pauses, while it fails in a way that `may_pass`.
    pub(crate) fn patiently<T, E>(
        &self,
        read: impl Fn() -> Result<T, E>,
        may_pass: impl Fn(&E) -> bool,
    ) -> Result<T, E> {
        let now = || self.runtime.now().mono;
        let (end, mut backoff) = (now().after(PATIENCE_NANOS), Backoff::default());
        loop {
            match read() {
                Err(error) if may_pass(&error) && now() < end && !self.health.is_closing() => {}
                outcome => return outcome,
            }
            self.runtime.sleep(backoff.next_nanos());
            // A tool has no prober.
            self.reread(now());
        }
    }

    /// What a bad object does not give while the bucket answers is lost or refused (C5).
    fn get_once(&self, name: ObjectName, range: Range<u64>) -> Result<Bytes, BucketError> {
        let verdict = self.failures.lock().bad().get(&name).copied();
        let got = self.ask(name, range, verdict.is_some()).map_err(BucketError::unavailable)?;
        got.map_err(|error| match error {
            BucketError::Lost(_) => error,
            BucketError::Broken(why) if verdict == Some(Verdict::Damaged) => BucketError::Lost(why),
            _ => BucketError::Refused(error.to_string()),
        })
    }

    /// Reads once, and notes the result. The outer error may be the bucket's, and the inner one is
    /// the object's.
    fn ask(
        &self,
        name: ObjectName,
        range: Range<u64>,
        is_bad: bool,
    ) -> Result<Result<Bytes, BucketError>, BucketError> {
        let get = || match self.bucket.objects.get(&self.key(name), range.clone()) {
            got @ (Ok(_) | Err(BucketError::Lost(_))) => Ok(got),
            Err(error) if is_bad && self.answers() => Ok(Err(error)),
            Err(error) => Err(error),
        };
        let got = self.health.watch(BucketCall::Get, range.end - range.start, get);
        self.with_failures(|failures| match &got {
            Ok(Ok(_) | Err(BucketError::Lost(_))) => failures.note_answer(name, &range),
            Ok(Err(error)) | Err(error) => failures.note_failure(name, range, error.clone()),
        });
        got
    }

    /// Asks for a name that no object has, so that no damage can affect the answer.
    pub(crate) fn answers(&self) -> bool {
        let get = || self.bucket.objects.get(&self.key(ObjectName::default()), 0..1);
        matches!(self.health.watch(BucketCall::Get, 0, get), Ok(_) | Err(BucketError::Lost(_)))
    }

    /// Repeats the reads that have failed, if a round is due.
    pub(crate) fn reread(&self, now: Mono) {
        for (name, range) in self.with_failures(|failures| failures.begin_round(now)) {
            let is_news = match self.ask(name, range, false) {
                Ok(got) => got.is_err(),
                Err(_) if self.answers() => self.with_failures(|it| it.blame_object(name)),
                Err(_) => return self.with_failures(FailedReads::blame_bucket),
            };
            if is_news {
                self.suspect(name.id);
            }
        }
    }

    /// The packs whose objects keep failing.
    pub(crate) fn bad_packs(&self) -> BTreeSet<u32> {
        self.failures.lock().bad().keys().map(|name| name.id).collect()
    }

    /// A read that was under way may have failed after its pack was given up. One that `is_gone`
    /// from the index keeps its list, and its verdict, while a backup reads it.
    pub(crate) fn forget_bad(&self, is_gone: impl Fn(u32) -> bool) {
        let bad = Vec::from_iter(self.failures.lock().bad().keys().copied());
        for name in bad.into_iter().filter(|name| is_gone(name.id)) {
            if matches!(self.lists.exists(&name.file(LISTED)), Ok(false)) {
                self.with_failures(|failures| failures.forget(name));
            }
        }
    }

    /// The verdict of the last rounds. The reads of a single replica go on waiting despite it.
    pub(crate) fn keeps_failing(&self, id: u32) -> Option<Verdict> {
        self.failures.lock().keeps_failing(id)
    }

    fn with_failures<T>(&self, change: impl FnOnce(&mut FailedReads) -> T) -> T {
        let mut failures = self.failures.lock();
        let result = change(&mut failures);
        self.health.set(BucketCall::Reread, failures.problem());
        result
    }

    /// Takes a block out of what a GET gave, and verifies it.
    pub(crate) fn cut(
        &self,
        WindowKey { name, .. }: WindowKey,
        window: &Result<PackWindow, BucketError>,
        block: &BlockPlace,
    ) -> io::Result<Bytes> {
        let BlockPlace { digest, at, len } = *block;
        let bytes = window.as_ref().map_err(to_io)?.detach(at..at + u64::from(len));
        bytes.filter(|it| is_block(&digest, it)).ok_or_else(|| {
            let what = format!("block {digest} at byte {at} of {} is damaged", self.describe(name));
            io::Error::new(io::ErrorKind::InvalidData, what)
        })
    }

    /// Reads a block through the cache of windows. The flag tells that the object has it intact:
    /// otherwise the bytes may have come from another replica.
    pub(crate) fn read(
        &self,
        name: ObjectName,
        block: &BlockPlace,
        if_cold: IfCold,
        is_damaged: bool,
    ) -> io::Result<(Bytes, bool)> {
        let key = self.reads.window_for(name, block.at);
        let window = match self.reads.locate(key, block, if_cold, is_damaged)? {
            Located::Block(bytes) => return Ok((bytes, false)),
            Located::Window(window) => window,
        };
        self.runtime.yield_to(READER, &|| window.get().is_some());
        let read = self.cut(key, window.wait(), block);
        self.reads.note_read(key, block.digest, read.as_ref().ok());
        Ok((read?, true))
    }

    pub(crate) fn read_list(&self, name: ObjectName) -> Result<Vec<BlockPlace>, DataError> {
        pack::read_list(&self.lists, &name.file(LISTED), name.len, &self.seal)
    }

    /// Finds the blocks of an object whose list is damaged, and `mends` that. Those that the bucket
    /// refuses are left out only if the caller `may_omit` them.
    pub(crate) fn scan(
        &self,
        name: ObjectName,
        mends: bool,
        may_omit: bool,
    ) -> io::Result<Vec<BlockPlace>> {
        let mut blocks = Vec::new();
        let len = u32::try_from(PIECE_BYTES).expect("blocks are small");
        for range in name.long_windows() {
            let window = match self.get(name, range.clone()) {
                Err(BucketError::Lost(_)) => continue,
                Err(BucketError::Refused(_)) if may_omit => continue,
                window => window.map_err(|error| to_io(&error))?,
            };
            for at in range.step_by(STRIDE) {
                let Some(stored) = window.get(at..at + STRIDE as u64) else { continue };
                let (header, bytes) = stored.split_at(pack::HEADER);
                let (digest, at) = (value_digest(bytes), at + pack::HEADER as u64);
                let is_intact = header == pack::encode(len, &digest);
                blocks.extend(is_intact.then_some(BlockPlace { digest, at, len }));
            }
        }
        let list = pack::encode_list(&blocks, name.len, &self.seal)?;
        // Not `create`: the pack may have been given up meanwhile.
        if ObjectName::new(name.id, name.len, &list, name.is_encrypted) == name
            && mends
            && let Ok(file) = self.lists.reopen(&name.file(LISTED))
        {
            file.write(&list, 0)?;
        }
        Ok(blocks)
    }
}
