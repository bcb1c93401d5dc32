//! The task that changes the bucket. It holds no lock while it waits for the bucket (C1).

use std::collections::BTreeMap;
use std::io;

use bftfs_proto::types::{Mono, Now, Wall};

use super::clean::clean;
use super::purge::Purger;
use super::rewrite::Rewriter;
use super::unknown::UnknownSearch;
use crate::blocks::append::Shared;
use crate::blocks::listing;
use crate::bucket::{BucketError, to_io, tolerate};
use crate::cold::backoff::Backoff;
use crate::cold::health::BucketCall;
use crate::cold::report::ColdEncryption;
use crate::disk::DiskFile;
use crate::index::packs::{Pack, PackHome, Tier};
use crate::layout::object::ObjectName;
use crate::layout::pack;
use crate::runtime::{MILLI, NextStep, SECOND};

/// The pause of uploads after one that did not read back.
const DISTRUST_NANOS: u64 = 10 * SECOND;
/// Interval at which all cold packs are looked at for cleaning, for each thousand of them.
const CLEANING_NANOS: u64 = 50 * MILLI;
/// Maximum number of objects that one step deletes.
const DELETES_MAX: usize = 64;

#[derive(Debug, Default)]
pub(crate) struct Mover {
    /// The local packs that were uploaded, and when.
    uploaded: BTreeMap<u32, (ObjectName, Mono)>,
    /// No upload begins before this time, after one that did not read back.
    distrusts_until: Mono,
    next_cleaning: Mono,
    unknown: UnknownSearch,
    rewriter: Rewriter,
    purger: Purger,
    backoff: Backoff,
}

/// Unreadable sectors become zeros.
fn read_local(file: &DiskFile, range: &std::ops::Range<u64>) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; usize::try_from(range.end - range.start).map_err(io::Error::other)?];
    file.read_lossy(&mut bytes, range.start);
    Ok(bytes)
}

impl Mover {
    /// Does a little of each duty. Uploads take long, so it reads the clock itself.
    ///
    /// # Errors
    /// If the local disk fails.
    pub(crate) fn step(
        &mut self,
        shared: &Shared,
        clock: impl Fn() -> Now,
    ) -> io::Result<NextStep> {
        let now = || clock().mono;
        self.uploaded.retain(|id, _| shared.index().packs.of(Tier::Local).contains_key(id));
        let mut busy = tolerate(delete_loose(shared, clock().wall))?;
        let uploads = Vec::from_iter(self.uploaded.values().map(|(name, _)| *name));
        busy |= self.purger.step(shared, &uploads)? == NextStep::Now;
        busy |= !self.purger.defers_uploads(shared) && tolerate(self.upload(shared, now))?;
        busy |= tolerate(self.switch(shared, now()))?;
        busy |= self.unknown.step(shared, now());
        if self.next_cleaning <= now() {
            let packs = shared.index().packs.of(Tier::Cold).len();
            // Blocks that move need local room, which a failing bucket does not give back. They
            // must not take that of clients. But a full bucket shrinks only by cleaning.
            let calls = [BucketCall::Get, BucketCall::Compare, BucketCall::Delete];
            let demand = shared.index().space.demand();
            let needed = demand.needed_bytes.saturating_add(shared.options.headroom());
            let has_room = shared.disk.has_free(needed)
                && !demand.is_short
                && !calls.into_iter().any(|call| shared.cold().fails(call));
            busy |= has_room && tolerate(self.rewriter.step(shared, needed, now()))?;
            let has_room = has_room && shared.disk.has_free(needed);
            let budget = if has_room { shared.options.pack_bytes } else { 0 };
            tolerate(clean(shared, Tier::Cold, budget).map(|()| true))?;
            let has_cleaned = shared.index().packs.of(Tier::Cold).len() < packs;
            let pause = if has_cleaned { 0 } else { CLEANING_NANOS * (packs as u64 / 1000) };
            self.next_cleaning = now().after(pause);
        }
        if busy || shared.cold().problem().is_none() {
            self.backoff.reset();
        }
        Ok(if busy { NextStep::Now } else { NextStep::After(self.backoff.next_nanos()) })
    }

    fn upload(&mut self, shared: &Shared, now: impl Fn() -> Mono) -> io::Result<bool> {
        if !shared.options.cold || self.distrusts_until > now() {
            return Ok(false);
        }
        let (cold, index) = (shared.cold(), shared.index());
        let next = index.going_cold().find(|(id, _)| !self.uploaded.contains_key(id));
        let next = next.map(|(id, pack)| (*id, pack.clone()));
        drop(index);
        let Some((id, pack @ Pack { home: PackHome::Local(file), sizes, .. })) = &next else {
            cold.set_problem(BucketCall::Put, None);
            if self.uploaded.is_empty() {
                cold.set_problem(BucketCall::Compare, None);
            }
            return Ok(false);
        };
        let blocks = shared.with_unlisted(*id, pack, listing::list(shared, *id, pack)?)?;
        let list = pack::encode_list(&blocks, sizes.len, &shared.seal)?;
        let name = ObjectName::new(*id, sizes.len, &list, cold.encryption() == ColdEncryption::On);
        let bytes = read_local(file, &(0..name.len))?;
        // The next scrub of these blocks may be months away.
        for block in &blocks {
            let at = usize::try_from(block.at).map_err(io::Error::other)?;
            let stored = &bytes[at..at + block.len as usize];
            if !bftfs_state::is_block(&block.digest, stored) && shared.is_in_use(*id, block)? {
                let what =
                    format!("block {} in {} is damaged", block.digest, file.path().display());
                shared.mark_unread(block.digest, &io::Error::other(what));
            }
        }
        match cold.put(name, &list, bytes) {
            // The list has no room. The packs that were uploaded make some, or the operator does.
            Err(error) if error.kind() == io::ErrorKind::StorageFull => return Ok(false),
            put => put?,
        }
        shared.index().packs.mark_uploaded(*id);
        self.uploaded.insert(*id, (name, now()));
        Ok(true)
    }

    /// Makes a pack cold whose object reads back after the server has had time to sync it (C3).
    fn switch(&mut self, shared: &Shared, now: Mono) -> io::Result<bool> {
        let cold = shared.cold();
        let is_due = |since: Mono| now >= since.after(cold.settle_nanos());
        let Some(&(name, _)) = self.uploaded.values().find(|(_, since)| is_due(*since)) else {
            return Ok(false);
        };
        let home = shared.index().packs.of(Tier::Local).get(&name.id).map(|pack| pack.home.clone());
        let Some(PackHome::Local(file)) = home else { return Ok(true) };
        for range in name.long_windows() {
            // An encrypted object ends with a unit that may be empty.
            let end = range.end + u64::from(name.is_encrypted && range.end == name.len);
            match cold.get(name, range.start..end) {
                Ok(window) if window.equals(range.start, &read_local(&file, &range)?) => {}
                Err(error @ BucketError::Unavailable(_)) => return Err(to_io(&error)),
                other => {
                    let problem = match other {
                        Err(BucketError::Refused(why)) => why,
                        _ => format!("{} is not what was written", cold.describe(name)),
                    };
                    cold.set_problem(BucketCall::Compare, Some(problem));
                    self.uploaded.remove(&name.id);
                    self.distrusts_until = now.after(DISTRUST_NANOS);
                    return Ok(false);
                }
            }
        }
        cold.set_problem(BucketCall::Compare, None);
        cold.adopt(name)?;
        // A superblock must see the pack either as local, or its file as leaving.
        let _no_commit_begins = shared.appender();
        shared.index().packs.make_cold(name);
        Ok(true)
    }
}

fn delete_loose(shared: &Shared, now: Wall) -> io::Result<bool> {
    let cold = shared.cold();
    let absent = shared.index().absent.clone();
    // While it waits for the level, nothing would take up or delete a plain upload either.
    let encrypts = cold.encryption() != ColdEncryption::Off;
    // After a restart, a new pack may have the number of a dead one.
    let mut gone = cold.loose.expired(now, |name| match shared.index().packs.get(name.id) {
        Some(Pack { home: PackHome::Cold(own), .. }) => *own != name,
        // A plain upload will never count, but may be the only whole copy of a short pack.
        Some(Pack { sizes, .. }) => {
            sizes.len != name.len || encrypts && !name.is_encrypted && sizes.missing == 0
        }
        None => !absent.contains(&(name.id, name.len)),
    });
    gone.truncate(DELETES_MAX);
    if gone.is_empty() {
        cold.set_problem(BucketCall::Delete, None);
        return Ok(false);
    }
    cold.delete(&gone)?;
    Ok(true)
}
