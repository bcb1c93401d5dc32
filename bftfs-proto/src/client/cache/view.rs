//! Looks into the cache.

use alloc::sync::Arc;
use core::ops::Bound::Included;

use bytes::Bytes;

use crate::caching::{CacheView, KnownResult, Scope};
use crate::client::Client;
use crate::replica::Fault;
use crate::types::{Mono, Object, ReplicaId};

use super::{Cache, Numbers};

/// The cache at the time `now`.
struct Moment<'a> {
    cache: &'a mut Cache,
    now: Mono,
    /// The promises that an answer needs.
    quorum: usize,
    /// An injected fault.
    serves_changing: bool,
}

impl Moment<'_> {
    /// Whether what depends on these objects is as it was when these promises were made.
    fn is_current(&self, promises: &[(ReplicaId, Numbers)], objects: &[Object]) -> bool {
        let stands = |(from, numbers): &&(ReplicaId, Numbers)| {
            let sponsor = self.cache.sponsors.get(from);
            sponsor.is_some_and(|sponsor| sponsor.stands(*numbers, objects, self.now))
        };
        promises.iter().filter(stands).count() >= self.quorum
            && (!self.is_changing(objects) || self.serves_changing)
    }

    fn is_changing(&self, objects: &[Object]) -> bool {
        self.cache.changing.values().any(|scope| match scope {
            Scope::Everything => true,
            Scope::Objects(within) => within.iter().any(|object| objects.contains(object)),
        })
    }

    /// What is kept under a key, if it is true.
    fn find(&mut self, key: &[u8]) -> Option<KnownResult> {
        let entry = self.cache.answers.known.get(key)?;
        if !self.is_current(&entry.promises, &entry.objects) {
            return None;
        }
        let result = entry.result.clone();
        if !entry.used {
            self.cache.answers.known.get_mut(key)?.used = true;
        }
        Some(result)
    }
}

impl CacheView for Moment<'_> {
    fn get(&mut self, key: &[u8]) -> Option<Bytes> {
        let found = match self.find(key)? {
            KnownResult::SameAs(other) => self.find(&other)?,
            found @ KnownResult::Bytes(_) => found,
        };
        match found {
            KnownResult::Bytes(result) => Some(result),
            KnownResult::SameAs(_) => None,
        }
    }

    fn last_within(&mut self, first: &[u8], last: &[u8]) -> Option<(Bytes, Option<Bytes>)> {
        let keys = (first <= last).then_some((Included(first), Included(last)))?;
        let key = self.cache.answers.known.range::<[u8], _>(keys).next_back()?.0.clone();
        let result = self.get(&key);
        Some((key, result))
    }

    fn lacks(&mut self, set: Object, member: Object) -> bool {
        let watch = self.cache.sets.without(set, member);
        watch.is_some_and(|watch| self.cache.is_unbroken(self.now, watch, self.quorum))
    }
}

impl Client {
    fn moment(&mut self, now: Mono) -> Option<Moment<'_>> {
        let quorum = self.cluster.quorum() - usize::from(self.has_fault(Fault::FewPromises));
        let serves_changing = self.has_fault(Fault::ServeChanging);
        Some(Moment { cache: self.cache.as_mut()?, now, quorum, serves_changing })
    }

    /// See [`Moment::is_current`].
    pub(super) fn is_current(&mut self, by: &[(ReplicaId, Numbers)], objects: &[Object]) -> bool {
        self.moment(self.now).is_some_and(|moment| moment.is_current(by, objects))
    }

    /// Has `read` answer a read from the cache, by keys that it names itself. An answer counts as a
    /// hit. May be called between inputs.
    pub fn read_cache<T>(
        &mut self,
        now: Mono,
        read: impl FnOnce(&mut dyn CacheView) -> Option<T>,
    ) -> Option<T> {
        let mut moment = self.moment(now)?;
        let answer = read(&mut moment)?;
        moment.cache.stats.hits += 1;
        Some(answer)
    }

    /// The result that is kept under a key, if it is true. This does not count as a read.
    pub fn lookup(&mut self, now: Mono, key: &[u8]) -> Option<Bytes> {
        self.moment(now)?.get(key)
    }

    /// As [`Self::cached`], for those who only want to know: it does not count as a read. If `now`
    /// is later than it is, the answer is true until then unless it is recalled.
    pub fn known(&mut self, now: Mono, operation: &Bytes) -> Option<Bytes> {
        let mut moment = self.moment(now)?;
        Arc::clone(&moment.cache.service).answer(operation, &mut moment)
    }

    /// The answer to a read, if it is cached and still true. May be called between inputs, to
    /// answer without one.
    pub fn cached(&mut self, now: Mono, operation: &Bytes) -> Option<Bytes> {
        let service = Arc::clone(&self.cache.as_ref()?.service);
        self.read_cache(now, |cache| service.answer(operation, cache))
    }
}
