//! What the file client finds in the cache of the agreement's client.

use bftfs_fs::internals::{FileRange, Way, paths, pieces};
use bftfs_fs::{Attributes, Call, Credentials, Ino};
use bftfs_proto::caching::CacheView;
use bytes::Bytes;

/// The cache of the client below. By default there is none.
pub trait AnswerStore {
    /// See [`Client::lookup`](bftfs_proto::client::Client::lookup).
    fn lookup(&self, _key: &Bytes) -> Option<Bytes> {
        None
    }

    /// See [`Client::read_cache`](bftfs_proto::client::Client::read_cache). `read` says whether it
    /// has found an answer.
    fn read_cache(&self, _read: &mut dyn FnMut(&mut dyn CacheView) -> bool) {}
}

pub(crate) struct NoCache;

impl AnswerStore for NoCache {}

impl dyn AnswerStore + '_ {
    pub(crate) fn read<T>(&self, read: impl Fn(&mut dyn CacheView) -> Option<T>) -> Option<T> {
        let mut found = None;
        self.read_cache(&mut |cache| {
            found = read(cache);
            found.is_some()
        });
        found
    }

    pub(crate) fn way(&self, lookup: &Call) -> Option<Way> {
        let mut way = None;
        // It is no hit if a request follows.
        self.read_cache(&mut |cache| {
            way = paths::way(lookup, cache);
            matches!(way, Some(Way::Exact(_) | Way::Rights(_)))
        });
        way
    }

    pub(crate) fn rights(&self, who: &Credentials, directory: Ino) -> Option<Attributes> {
        self.read(|cache| paths::rights(who, directory, cache))
    }

    pub(crate) fn contents(
        &self,
        who: &Credentials,
        snapshot: Option<u64>,
        range: FileRange,
    ) -> Option<Bytes> {
        self.read(|cache| pieces::read(who, snapshot, range, cache))
    }
}
