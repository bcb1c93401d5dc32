//! Tells whether another session may have changed what a cached answer depends on.
//!
//! A replica keeps its promises across the session's own changes (`docs/protocol.md`, caches). So
//! those of an answer outlast the answer, and end before any other session's change is complete.

use alloc::vec::Vec;

use bytes::Bytes;

use crate::caching::KnownResult;
use crate::client::Client;
use crate::types::{Mono, Object, ReplicaId};

use super::{Cache, Numbers};

/// The promises that came with one answer.
#[derive(Clone, Debug)]
pub struct ChangeWatch {
    pub(super) era: u64,
    pub(super) objects: Vec<Object>,
    pub(super) promises: Vec<(ReplicaId, Numbers)>,
}

impl Client {
    /// The result that is kept under a key, and its promises. It may be outdated by this session's
    /// own changes, but by no others while the watch is [unbroken](Self::is_unbroken).
    #[must_use]
    pub fn watch(&self, key: &[u8]) -> Option<(Bytes, ChangeWatch)> {
        let cache = self.cache.as_ref()?;
        let entry = cache.answers.known.get(key)?;
        let KnownResult::Bytes(result) = &entry.result else { return None };
        let (objects, promises) = (entry.objects.clone(), entry.promises.clone());
        Some((result.clone(), ChangeWatch { era: cache.era, objects, promises }))
    }

    /// Whether no other session has completed a change of the watched objects.
    #[must_use]
    pub fn is_unbroken(&self, now: Mono, watch: &ChangeWatch) -> bool {
        self.cache.as_ref().is_some_and(|it| it.is_unbroken(now, watch, self.cluster.quorum()))
    }
}

impl Cache {
    pub(super) fn is_unbroken(&self, now: Mono, watch: &ChangeWatch, quorum: usize) -> bool {
        let stands = |(from, numbers): &&(ReplicaId, Numbers)| {
            self.sponsors.get(from).is_some_and(|sponsor| {
                // Such an object stands for others, of which no recall tells once it has changed.
                let is_kept = |object: &Object| match sponsor.recalls.get(object) {
                    Some(last) if self.service.hides_others(*object) => last.any <= numbers.1,
                    last => last.is_none_or(|last| last.foreign <= numbers.1),
                };
                sponsor.stands(*numbers, &[], now) && watch.objects.iter().all(is_kept)
            })
        };
        self.era == watch.era && watch.promises.iter().filter(stands).count() >= quorum
    }
}
