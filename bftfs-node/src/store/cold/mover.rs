//! The thread that changes the bucket. It holds no lock while it waits for it (C1).

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::{Duration, Instant};

use super::health::BucketCall;
use super::{LISTED, LOOSE, ObjectName, UNAVAILABLE, hash_of, is_unavailable, to_io, write_file};
use crate::bucket::BucketError;
use crate::disk::DiskFile;
use crate::store::clean::clean;
use crate::store::index::{Index, Obsolete, Pack, PackHome, Tier};
use crate::store::pack;
use crate::store::shared::Shared;

/// Pause when there is nothing to do. It doubles while the bucket fails.
const PAUSE: Duration = Duration::from_millis(500);
/// The longest pause, and the interval at which an idle bucket is tried.
const PROBE: Duration = Duration::from_secs(10);
/// Interval at which all cold packs are looked at for cleaning, for each thousand of them.
const CLEANING_MILLIS: u64 = 50;
/// Maximum number of objects that one step deletes.
const DELETES_MAX: usize = 64;

/// What other threads ask of the mover.
#[derive(Debug, Default)]
pub(super) struct MoverOrders {
    /// Objects to delete, unless their packs are still local.
    pub(super) loose: BTreeSet<ObjectName>,
    /// Packs of which a block was lost, and so probably all.
    pub(super) suspects: BTreeSet<u32>,
    pub(super) closing: bool,
}

impl Index {
    /// The local packs that should be cold. Those that are mostly dead are left to cleaning.
    pub(in crate::store) fn going_cold(&self) -> impl Iterator<Item = (&u32, &Pack)> {
        self.packs.iter().filter(|(_, Pack { sizes, full, stored, .. })| {
            let is_dense =
                2 * sizes.referenced >= sizes.len || self.is_transferring() || self.awaits_room;
            *full && *stored == sizes.len && sizes.has_only_contents() && is_dense
        })
    }
}

/// Tends the bucket until the store is closed.
pub(in crate::store) fn tend(shared: &Shared) -> io::Result<()> {
    let (cold, mut mover, mut pause) = (shared.cold(), Mover::default(), PAUSE);
    loop {
        pause = match mover.step(shared, Instant::now)? {
            true => Duration::ZERO,
            false if cold.health.problem().is_some() => (2 * pause).clamp(PAUSE, PROBE),
            false => PAUSE,
        };
        let mut orders = cold.orders.lock();
        cold.ordered.wait_while_for(&mut orders, |orders| !orders.closing, pause);
        if orders.closing {
            return Ok(());
        }
    }
}

/// See the module.
#[derive(Debug, Default)]
pub(in crate::store) struct Mover {
    /// The local packs that were uploaded, and when.
    uploaded: BTreeMap<u32, (ObjectName, Instant)>,
    /// No upload begins before this time, after one that did not read back.
    distrusts_until: Option<Instant>,
    next_probe: Option<Instant>,
    next_cleaning: Option<Instant>,
}

/// A duty that failed because of the bucket has done nothing, and does not hold up the others.
fn tolerate(result: io::Result<bool>) -> io::Result<bool> {
    result.or_else(|error| if is_unavailable(&error) { Ok(false) } else { Err(error) })
}

/// Unreadable sectors become zeros.
fn read_local(file: &DiskFile, range: &std::ops::Range<u64>) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; usize::try_from(range.end - range.start).map_err(io::Error::other)?];
    file.read_lossy(&mut bytes, range.start);
    Ok(bytes)
}

impl Mover {
    /// Does a little of each duty. Returns whether there may be more.
    ///
    /// # Errors
    /// If the local disk fails.
    pub(in crate::store) fn step(
        &mut self,
        shared: &Shared,
        now: impl Fn() -> Instant,
    ) -> io::Result<bool> {
        if self.next_probe <= Some(now()) {
            // No object has this name. The answer shows in the status.
            drop(shared.cold().get(ObjectName::default(), 0..1));
            self.next_probe = Some(now() + PROBE);
        }
        self.uploaded.retain(|id, _| shared.index().packs.contains_key(id));
        let mut busy = tolerate(delete_loose(shared))?;
        busy |= tolerate(check_suspect(shared))?;
        busy |= tolerate(self.upload(shared, &now))?;
        busy |= tolerate(self.switch(shared, now()))?;
        if self.next_cleaning <= Some(now()) {
            let packs = shared.index().cold.len();
            // Blocks that move need local room, which a failing bucket does not give back. They
            // must not take that of clients.
            let needed = shared.index().needed_bytes.saturating_add(shared.headroom());
            let has_room = shared.has_free(needed)
                && !shared.index().disk_is_short
                && shared.cold().health.problem().is_none();
            let budget = if has_room { shared.options.pack_bytes } else { 0 };
            tolerate(clean(shared, Tier::Cold, budget).map(|()| true))?;
            let has_cleaned = shared.index().cold.len() < packs;
            let pause = Duration::from_millis(CLEANING_MILLIS * (packs as u64 / 1000));
            self.next_cleaning = (!has_cleaned).then(|| now() + pause);
        }
        Ok(busy)
    }

    fn upload(&mut self, shared: &Shared, now: impl Fn() -> Instant) -> io::Result<bool> {
        if !shared.options.cold || self.distrusts_until > Some(now()) {
            return Ok(false);
        }
        let (cold, index) = (shared.cold(), shared.index());
        let next = index.going_cold().find(|(id, _)| !self.uploaded.contains_key(id));
        let next = next.map(|(id, pack)| (*id, pack.clone()));
        drop(index);
        let Some((id, pack @ Pack { home: PackHome::Local(file), sizes, .. })) = &next else {
            cold.health.set(BucketCall::Put, None);
            if self.uploaded.is_empty() {
                cold.health.set(BucketCall::Compare, None);
            }
            return Ok(false);
        };
        let blocks = shared.with_unlisted(*id, pack, shared.list(*id, pack)?)?;
        let list = pack::encode_list(&blocks, sizes.len, &shared.seal)?;
        let name = ObjectName { id: *id, len: sizes.len, hash: hash_of(&list) };
        let bytes = read_local(file, &(0..name.len))?;
        // The next scrub of these blocks may be months away.
        for block in &blocks {
            let at = usize::try_from(block.at).map_err(io::Error::other)?;
            let stored = &bytes[at..at + block.len as usize];
            if !bftfs_state::is_block(&block.digest, stored) && shared.is_in_use(*id, block)? {
                let what =
                    format!("block {} in {} is damaged", block.digest, file.path().display());
                shared.mark_damaged(block.digest, &what);
            }
        }
        match write_file(&cold.lists, &name.file(LOOSE), &list) {
            // Those that were uploaded make room, or the operator does.
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                return Ok(false);
            }
            written => written?,
        }
        cold.orders.lock().loose.insert(name);
        let put = || cold.bucket.put(&cold.key(name), bytes.into());
        let put = cold.health.watch(BucketCall::Put, name.len, put);
        put.map_err(|error| io::Error::new(UNAVAILABLE, error.to_string()))?;
        self.uploaded.insert(*id, (name, now()));
        Ok(true)
    }

    /// Makes a pack cold whose object reads back after the server has had time to sync it (C3).
    fn switch(&mut self, shared: &Shared, now: Instant) -> io::Result<bool> {
        let cold = shared.cold();
        let is_due = |since| now.saturating_duration_since(since) >= cold.settle;
        let Some(&(name, _)) = self.uploaded.values().find(|(_, since)| is_due(*since)) else {
            return Ok(false);
        };
        let home = shared.index().packs.get(&name.id).map(|pack| pack.home.clone());
        let Some(PackHome::Local(file)) = home else { return Ok(true) };
        for range in name.long_windows() {
            match cold.get(name, range.clone()) {
                Ok(bytes) if bytes == read_local(&file, &range)? => {}
                Err(error @ BucketError::Unavailable(_)) => return Err(to_io(&error)),
                Ok(_) | Err(BucketError::Lost(_)) => {
                    let problem = format!("{} is not what was written", cold.describe(name));
                    cold.health.set(BucketCall::Compare, Some(problem));
                    self.uploaded.remove(&name.id);
                    self.distrusts_until = Some(now + PROBE);
                    return Ok(false);
                }
            }
        }
        cold.health.set(BucketCall::Compare, None);
        cold.lists.rename(&name.file(LOOSE), &name.file(LISTED))?;
        cold.lists.sync_names()?;
        cold.orders.lock().loose.remove(&name);
        let (_writing, mut index) = (shared.appender(), shared.index());
        match index.packs.remove(&name.id) {
            Some(mut pack) => {
                (pack.home, pack.sizes.missing) = (PackHome::Cold(name), 0);
                index.cold.insert(name.id, pack);
                index.leaving.push(Obsolete::File(name.id));
            }
            // It was cleaned in the meantime.
            None => index.leaving.push(Obsolete::Object(name)),
        }
        Ok(true)
    }
}

fn delete_loose(shared: &Shared) -> io::Result<bool> {
    let cold = shared.cold();
    let loose = cold.orders.lock().loose.clone();
    let len = |id| shared.index().pack(id).map(|pack| pack.sizes.len);
    let gone = loose.into_iter().filter(|name| len(name.id) != Some(name.len));
    let gone: Vec<_> = gone.take(DELETES_MAX).collect();
    if gone.is_empty() {
        cold.health.set(BucketCall::Delete, None);
        return Ok(false);
    }
    // No list may come back after a crash (C4).
    cold.lists.sync_names()?;
    for name in gone {
        // A copy of the directory that was put back may have left both files.
        if !cold.list_path(name).try_exists()? {
            let delete = || cold.bucket.delete(&cold.key(name));
            let deleted = cold.health.watch(BucketCall::Delete, 0, delete);
            deleted.map_err(|error| io::Error::new(UNAVAILABLE, error.to_string()))?;
            // If the file stays, the next run deletes the object again.
            drop(cold.lists.remove(&name.file(LOOSE)));
        }
        cold.orders.lock().loose.remove(&name);
    }
    Ok(true)
}

/// Has all damaged blocks of one pack repaired, before they are asked for.
fn check_suspect(shared: &Shared) -> io::Result<bool> {
    if shared.index().damaged.is_full() {
        return Ok(false);
    }
    let Some(id) = shared.cold().orders.lock().suspects.pop_first() else { return Ok(false) };
    let Some(pack) = shared.index().cold.get(&id).cloned() else { return Ok(true) };
    let mut read = shared.pack_reader(&pack);
    for block in shared.list(id, &pack)? {
        match read(&block) {
            Err(error) if is_unavailable(&error) => return Err(error),
            Err(error) if shared.is_in_use(id, &block)? => {
                shared.mark_damaged(block.digest, &error.to_string());
            }
            Ok(_) | Err(_) => {}
        }
    }
    Ok(true)
}
