//! A bucket in memory. A test acts before each call of a command, and pauses take no time.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bftfs_store::bucket::{BucketCalls, BucketError, NamePage};
use bytes::Bytes;
use parking_lot::Mutex;

use crate::tools::backup::directory::Directory;
use crate::tools::backup::folder::Access;
use crate::tools::backup::key::Key;
use crate::tools::backup::packs::sentinel;
use crate::tools::backup::remote::place_of;
use crate::tools::backup::series::Series;

const LISTED_MAX: usize = 3;
pub(super) const BUSY: BucketError = BucketError::Unavailable(String::new());
pub(super) const BROKEN: BucketError = BucketError::Broken(String::new());
pub(super) const REFUSED: BucketError = BucketError::Refused(String::new());

#[derive(Clone, Debug)]
pub(super) enum Request {
    Put(String, usize),
    Get(String, Range<u64>),
    Delete(String),
    List,
}

#[derive(Clone, Default)]
pub(super) struct Memory {
    pub(super) objects: Arc<Mutex<BTreeMap<String, Bytes>>>,
    pub(super) requests: Arc<Mutex<Vec<Request>>>,
    pub(super) pauses: Arc<Mutex<Vec<Duration>>>,
    pub(super) pack_bytes: u64,
    /// That of the commands.
    pub(super) key: Option<Key>,
}

impl Memory {
    pub(super) fn new(pack_bytes: u64) -> Self {
        Self { pack_bytes, ..Self::default() }
    }

    pub(super) fn copy(&self) -> Self {
        let objects = Arc::new(self.objects.lock().clone().into());
        Self { objects, key: self.key.clone(), ..Self::new(self.pack_bytes) }
    }

    /// The names that begin so, at the top or in the folder of the key.
    pub(super) fn keys(&self, prefix: &str) -> Vec<String> {
        let below = self.key.as_ref().map(|key| format!("{}/{prefix}", key.id));
        let begins = |key: &&String| {
            key.starts_with(prefix) || below.as_ref().is_some_and(|below| key.starts_with(below))
        };
        self.objects.lock().keys().filter(begins).cloned().collect()
    }

    /// The packs of contents.
    pub(super) fn contents(&self) -> Vec<String> {
        let mut lists = self.keys("packs/");
        lists.retain(|key| !key.contains(&sentinel::files().hash));
        lists
            .iter()
            .filter_map(|key| Some(format!("{}.pack", key.strip_suffix(".list")?)))
            .collect()
    }

    pub(super) fn unlock(&self) {
        self.objects.lock().retain(|key, _| !key.starts_with("locks/"));
    }

    pub(super) fn open(&self, access: Access) -> anyhow::Result<Directory> {
        self.open_with(access, |_, _| None)
    }

    /// `before` gets each request with its number, and may let it fail.
    pub(super) fn open_with(
        &self,
        access: Access,
        before: impl Fn(usize, &Request) -> Option<BucketError> + Send + Sync + 'static,
    ) -> anyhow::Result<Directory> {
        let link = Link { bucket: self.clone(), before, count: Mutex::new(0) };
        let pauses = self.pauses.clone();
        let place = place_of(link, move |time| pauses.lock().push(time));
        let series = Series { place, key: self.key.clone() };
        Ok(Directory { pack_bytes: self.pack_bytes, ..series.open(access)? })
    }
}

struct Link<F> {
    bucket: Memory,
    before: F,
    count: Mutex<usize>,
}

impl<F: Fn(usize, &Request) -> Option<BucketError>> Link<F> {
    fn send(&self, request: Request) -> Result<&Mutex<BTreeMap<String, Bytes>>, BucketError> {
        let mut count = self.count.lock();
        let failure = (self.before)(*count, &request);
        *count += 1;
        self.bucket.requests.lock().push(request);
        failure.map_or(Ok(&self.bucket.objects), Err)
    }
}

impl<F: Fn(usize, &Request) -> Option<BucketError> + Send + Sync> BucketCalls for Link<F> {
    fn put(&self, name: &str, bytes: Bytes) -> Result<(), BucketError> {
        self.send(Request::Put(name.into(), bytes.len()))?.lock().insert(name.into(), bytes);
        Ok(())
    }

    fn get(&self, name: &str, range: Range<u64>) -> Result<Bytes, BucketError> {
        let [start, end] = [range.start, range.end].map(|at| usize::try_from(at).unwrap());
        let objects = self.send(Request::Get(name.into(), range))?.lock();
        objects.get(name).map(|it| it.slice(start..end)).ok_or_else(BucketError::absent)
    }

    fn delete(&self, name: &str) -> Result<(), BucketError> {
        self.send(Request::Delete(name.into()))?.lock().remove(name);
        Ok(())
    }

    fn list_page(&self, folder: &str, next: Option<String>) -> Result<NamePage, BucketError> {
        let (all, prefix) = (self.send(Request::List)?.lock(), format!("{folder}/"));
        let stamped = all.iter().filter_map(|(key, bytes)| {
            Some((key.strip_prefix(&prefix)?.to_owned(), (bytes.len() as u64, 1, 0)))
        });
        let later = stamped.filter(|(name, _)| Some(name) > next.as_ref());
        let objects: Vec<_> = later.take(LISTED_MAX).collect();
        Ok(NamePage { next: objects.get(LISTED_MAX - 1).map(|(name, _)| name.clone()), objects })
    }
}

impl<F> fmt::Debug for Link<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Link")
    }
}

impl<F> fmt::Display for Link<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("memory")
    }
}
