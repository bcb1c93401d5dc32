//! Packs that may vanish at any time, because a request to delete them got no answer.
//!
//! `prune` writes the empty object `doomed/PACK_RANDOM` before it deletes a pack, and removes that
//! mark only if each file goes at the first request. Nothing tells when a server has dropped a
//! request, so any other mark stays for ever.

use std::cell::Cell;
use std::collections::BTreeSet;

use bftfs_store::bucket::BucketError;
use bytes::Bytes;
use parking_lot::Mutex;
use tracing::warn;

use super::holder::random;
use super::lock::Lock;

const MARKS: &str = "doomed";

#[derive(Debug)]
pub(super) struct DoomedPacks(Mutex<BTreeSet<String>>);

impl DoomedPacks {
    /// The lock must be held: no other command then sends a deletion.
    pub(super) fn list(lock: &Lock) -> Result<Self, BucketError> {
        let marks = lock.bucket.list(MARKS)?;
        let packs = marks.keys().filter_map(|mark| Some(stem(mark.split_once('_')?.0).to_owned()));
        Ok(Self(Mutex::new(packs.collect())))
    }

    pub(super) fn contains(&self, file: &str) -> bool {
        self.0.lock().contains(stem(file))
    }

    /// Deletes a pack, whose files are the objects `keys`.
    pub(super) fn delete(
        &self,
        lock: &Lock,
        pack: &str,
        keys: &[String],
    ) -> Result<(), BucketError> {
        // No name is used twice, so a late removal cannot hit a later mark.
        let (bucket, mark) = (&lock.bucket, format!("{MARKS}/{pack}_{:016x}", random()));
        let is_marked = bucket.require(("write", &mark), || {
            match bucket.objects.put(&mark, Bytes::new()) {
                // With a quota of objects, only a deletion makes room.
                Err(BucketError::Refused(why)) => {
                    warn!("deleting {pack} without a mark in {MARKS}/, because {why}");
                    Ok(false)
                }
                put => put.map(|()| true),
            }
        })?;
        let is_unsure = Cell::new(false);
        for key in keys {
            let delete = || bucket.objects.delete(key).inspect_err(|_| is_unsure.set(true));
            lock.change(("delete", key), delete)?;
        }
        if is_unsure.get() {
            self.0.lock().insert(stem(pack).to_owned());
        } else if is_marked {
            bucket.require(("delete", &mark), || bucket.objects.delete(&mark))?;
        }
        Ok(())
    }
}

/// What the names of a pack's files have in common.
fn stem(file: &str) -> &str {
    file.split_once('.').map_or(file, |(hash, _)| hash)
}
