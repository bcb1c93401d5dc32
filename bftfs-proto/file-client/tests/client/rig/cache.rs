//! A cache whose leases never end, and whose invalidations take no time.

use std::collections::BTreeMap;
use std::ops::Bound::Included;

use bftfs_proto::caching::{CacheView, Known, KnownResult};
use bytes::Bytes;

#[derive(Default)]
pub(crate) struct Cache {
    entries: BTreeMap<Bytes, Known>,
    /// What the answers on their way will bring, by request.
    expected: BTreeMap<usize, Vec<Known>>,
}

impl Cache {
    pub(super) fn expect(&mut self, request: usize, mut known: Vec<Known>) {
        known.retain(|known| !known.objects.is_empty());
        self.expected.insert(request, known);
    }

    pub(super) fn arrived(&mut self, request: usize) {
        let known = self.expected.remove(&request).into_iter().flatten();
        self.entries.extend(known.map(|known| (known.key.clone(), known)));
    }

    pub(super) fn invalidate(&mut self, changed: &[u64]) {
        let is_true = |known: &Known| !known.objects.iter().any(|it| changed.contains(&it.0));
        self.entries.retain(|_, known| is_true(known));
        self.expected.values_mut().for_each(|known| known.retain(is_true));
    }

    pub(super) fn bytes(&self) -> usize {
        let results = self.entries.values().map(|known| &known.result);
        results.map(|(KnownResult::Bytes(bytes) | KnownResult::SameAs(bytes))| bytes.len()).sum()
    }

    fn find(&self, key: &[u8]) -> Option<Bytes> {
        match &self.entries.get(key)?.result {
            KnownResult::Bytes(result) => Some(result.clone()),
            KnownResult::SameAs(other) => self.find(other),
        }
    }
}

impl CacheView for Cache {
    fn get(&mut self, key: &[u8]) -> Option<Bytes> {
        self.find(key)
    }

    fn last_within(&mut self, first: &[u8], last: &[u8]) -> Option<(Bytes, Option<Bytes>)> {
        let mut within = self.entries.range::<[u8], _>((Included(first), Included(last)));
        within.next_back().map(|(key, _)| (key.clone(), self.find(key)))
    }
}
