//! Repeating the calls of a bucket, and telling an outage from a damaged or refused object.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use bftfs_store::bucket::{BucketCalls, BucketError, Stamp};
use bytes::Bytes;
use parking_lot::Mutex;
use tracing::warn;

/// The pauses between so many attempts add up to five minutes.
const ATTEMPTS_MAX: u32 = 17;
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// A read that breaks so often in a row, while the server lists objects, has met damage. The
/// pauses add up to over 15 seconds, as for cold packs.
const BROKEN_MAX: u32 = 7;
/// If so many objects stay busy while the server lists them, it has an outage.
const BUSY_OBJECTS_MAX: u32 = 32;
/// Maximum number of objects and parts in a listing: 128 TiB of packs.
const LISTED_MAX: usize = 1 << 22;

pub(super) struct Retrying {
    pub(super) objects: Box<dyn BucketCalls>,
    /// Waits before another attempt.
    pub(super) pause: Box<dyn Fn(Duration) + Send + Sync>,
    /// Why a call has failed for good. All later ones then fail at once, so nothing is changed
    /// because of what could not be read.
    outage: OnceLock<BucketError>,
    /// Objects in which a read has met damage. Thousands of blocks may lie in the same place.
    damaged: Mutex<BTreeSet<String>>,
    /// Objects that the server does not give although it lists them, and why.
    refused: Mutex<BTreeMap<String, BucketError>>,
    /// How many of them it has called busy.
    busy_objects: AtomicU32,
}

impl Retrying {
    pub(super) fn new(
        objects: impl BucketCalls + 'static,
        pause: impl Fn(Duration) + Send + Sync + 'static,
    ) -> Self {
        let (objects, pause) = (Box::new(objects), Box::new(pause));
        let (outage, damaged, refused, busy_objects) = Default::default();
        Self { objects, pause, outage, damaged, refused, busy_objects }
    }

    pub(super) fn check(&self) -> Result<(), BucketError> {
        self.outage.get().cloned().map_or(Ok(()), Err)
    }

    /// Repeats a call while that may help. After an outage there is only one attempt.
    pub(super) fn repeat<T>(
        &self,
        (verb, name): (&str, &str),
        mut call: impl FnMut() -> Result<T, BucketError>,
    ) -> Result<T, BucketError> {
        let (mut attempts, mut pause) = (1, PAUSE_MIN);
        loop {
            let error = match call() {
                outcome @ (Ok(_) | Err(BucketError::Lost(_))) => return outcome,
                Err(it) => {
                    it.reworded(|why| format!("cannot {verb} {name} in {}: {why}", self.objects))
                }
            };
            if attempts == ATTEMPTS_MAX {
                return Err(error.reworded(|why| {
                    format!("{why}. Gave up after {attempts} attempts: run the command again later")
                }));
            }
            if matches!(error, BucketError::Refused(_)) || self.check().is_err() {
                return Err(error);
            }
            warn!("{error}; trying again in {pause:?}");
            (self.pause)(pause);
            (attempts, pause) = (attempts + 1, PAUSE_MAX.min(2 * pause));
        }
    }

    /// The same for a call without which the command cannot go on.
    pub(super) fn require<T>(
        &self,
        what: (&str, &str),
        call: impl FnMut() -> Result<T, BucketError>,
    ) -> Result<T, BucketError> {
        self.check()?;
        self.repeat(what, call).inspect_err(|error| {
            if !error.is_lost() {
                self.outage.get_or_init(|| error.clone());
            }
        })
    }

    pub(super) fn refuses(&self, name: &str) -> bool {
        self.refused.lock().contains_key(name)
    }

    /// An object that fails while the server lists objects is damaged or refused: no outage.
    pub(super) fn get(&self, name: &str, range: &Range<u64>) -> Result<Bytes, BucketError> {
        if let Some(why) = self.refused.lock().get(name) {
            return Err(why.clone());
        }
        let is_damaged = self.damaged.lock().contains(name);
        // Only the first busy object is waited for as long as the server is.
        let busy_objects = self.busy_objects.load(Ordering::Relaxed);
        let busy_max = if busy_objects == 0 { ATTEMPTS_MAX } else { BROKEN_MAX };
        let (get, mut broken, mut failed) = (|| self.objects.get(name, range.clone()), 0, 0);
        self.require(("read", name), || {
            let mut outcome = if is_damaged { get().or_else(|_| get()) } else { get() };
            let is_own = outcome.as_ref().is_err_and(|error| !error.is_lost())
                && self.objects.list_page("backups", None).is_ok();
            if is_own && matches!(outcome, Err(BucketError::Refused(_))) {
                // The listing may have had newer credentials.
                outcome = get();
            }
            let error = match outcome {
                Err(error) if !error.is_lost() => error,
                outcome => return outcome.map(Ok),
            };
            failed = if is_own { failed + 1 } else { 0 };
            broken = if is_own && matches!(error, BucketError::Broken(_)) { broken + 1 } else { 0 };
            if broken == BROKEN_MAX || is_damaged && broken > 0 {
                self.damaged.lock().insert(name.to_owned());
                return Err(BucketError::Lost(error.to_string()));
            }
            let is_busy = matches!(error, BucketError::Unavailable(_)) && failed >= busy_max;
            if is_busy && busy_objects < BUSY_OBJECTS_MAX
                || is_own && matches!(error, BucketError::Refused(_))
            {
                self.busy_objects.fetch_add(is_busy.into(), Ordering::Relaxed);
                let refusal = BucketError::Refused(error.to_string());
                self.refused.lock().insert(name.to_owned(), refusal.clone());
                return Ok(Err(refusal));
            }
            Err(error)
        })?
    }

    pub(super) fn list(&self, folder: &str) -> Result<BTreeMap<String, Stamp>, BucketError> {
        let (mut all, mut next, mut count) = (BTreeMap::new(), None, 0);
        while count < LISTED_MAX {
            let part =
                self.require(("list", folder), || self.objects.list_page(folder, next.clone()))?;
            count += 1 + part.objects.len();
            all.extend(part.objects);
            next = part.next;
            if next.is_none() {
                return Ok(all);
            }
        }
        let why = format!("{}/{folder} has too many objects: use another `prefix`", self.objects);
        Err(BucketError::Refused(why))
    }
}

impl fmt::Debug for Retrying {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Retrying").field(&self.objects).finish()
    }
}
