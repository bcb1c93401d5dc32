//! What the core must know of a service so that clients can cache its answers.
//!
//! A client caches the answers to fast reads. An answer is valid until one of the objects that it
//! depends on changes: [`Service::query`](crate::service::Service::query) notes them. The rules are
//! in `docs/protocol.md`, caches; `client/cache.rs` and `replica/promises.rs` enforce them.

use alloc::vec::Vec;

use bytes::Bytes;

use crate::types::Object;

/// The objects that an operation may change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Scope {
    /// Of the objects that its client caches, only these. What else it changes is recalled from the
    /// client, which delays the answer.
    Objects(Vec<Object>),
    /// Any. Until it is answered, the client serves nothing from its cache.
    Everything,
}

/// An answer that clients may cache.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Known {
    /// The key of the reads that it answers.
    pub key: Bytes,
    /// Their result.
    pub result: KnownResult,
    /// The result is the same until one of these objects changes.
    pub objects: Vec<Object>,
}

/// The result of reads with one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KnownResult {
    /// These bytes.
    Bytes(Bytes),
    /// That of the reads with another key, which may change without this one.
    SameAs(Bytes),
}

/// The objects that an operation read and changed, each sorted and without duplicates.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Footprint {
    /// What its result depends on.
    pub read: Vec<Object>,
    /// What others have to ask for again.
    pub changed: Vec<Object>,
}

/// A client's cache at one moment. All that it returns is true at that moment, so it is of one
/// state of the service.
pub trait CacheView {
    /// The result that is kept under a key.
    fn get(&mut self, key: &[u8]) -> Option<Bytes>;

    /// The last key from `first` to `last`, with its result if that is still true.
    fn last_within(&mut self, first: &[u8], last: &[u8]) -> Option<(Bytes, Option<Bytes>)>;

    /// Whether an object is known to be absent from a [set](Caching::whole_set).
    fn lacks(&mut self, _set: Object, _member: Object) -> bool {
        false
    }
}

/// Answers in a client's cache, by operation. The defaults cache nothing.
pub trait Caching {
    /// The key under which the answer to a read is cached. Equal only for operations with equal
    /// answers.
    fn key(&self, _operation: &Bytes) -> Option<Bytes> {
        None
    }

    /// The answer to a read, if it follows from what [`Self::known`] had the cache keep.
    fn answer(&self, operation: &Bytes, cache: &mut dyn CacheView) -> Option<Bytes> {
        cache.get(&self.key(operation)?)
    }

    /// What an ordered operation may change. Replicas and the client itself must agree.
    fn scope(&self, _operation: &Bytes) -> Scope {
        Scope::Everything
    }

    /// Whether this object says that others cannot be read for the time being. When it changes,
    /// answers may become possible that do not name it. So every fast read depends on that change.
    fn hides_others(&self, _object: Object) -> bool {
        false
    }

    /// A set that an operation has made or listed whole, such as a directory: its object, and those
    /// of its members. A [known](Self::known) answer must depend on the set. Whatever adds a member
    /// must change it, and have the member's object in its scope if it has the set's.
    fn whole_set(
        &self,
        _operation: &Bytes,
        _result: &Bytes,
        _objects: &[Object],
    ) -> Option<(Object, Vec<Object>)> {
        None
    }

    /// Of an operation that may change [everything](Scope::Everything): the sets that stay known,
    /// with all members that it may add to them.
    fn kept_sets(&self, _operation: &Bytes) -> Vec<Object> {
        Vec::new()
    }

    /// The answers that follow from the result of an operation, which may itself be a change.
    /// `objects` are those that it read or changed.
    fn known(&self, operation: &Bytes, result: &Bytes, objects: &[Object]) -> Vec<Known> {
        let (result, objects) = (KnownResult::Bytes(result.clone()), objects.to_vec());
        self.key(operation).map(|key| Known { key, result, objects }).into_iter().collect()
    }
}
