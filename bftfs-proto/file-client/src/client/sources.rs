//! Where one operation gets its outcome: from a delegation, the cache or the replicas.

use bftfs_fs::internals::{FileRange, Way, find, paths, pieces};
use bftfs_fs::{Attributes, Call, Credentials, Ino, Operation, Outcome};
use bftfs_proto::caching::CacheView;
use bftfs_proto::client::How;
use bftfs_proto::types::Mono;
use bytes::Bytes;

use crate::behind::{Route, WriteBehind};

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
    fn read<T>(&self, read: impl Fn(&mut dyn CacheView) -> Option<T>) -> Option<T> {
        let mut found = None;
        self.read_cache(&mut |cache| {
            found = read(cache);
            found.is_some()
        });
        found
    }

    pub(super) fn way(&self, lookup: &Call) -> Option<Way> {
        let mut way = None;
        // It is no hit if a request follows.
        self.read_cache(&mut |cache| {
            way = paths::way(lookup, cache);
            matches!(way, Some(Way::Exact(_) | Way::Rights(_)))
        });
        way
    }

    pub(super) fn rights(&self, who: &Credentials, directory: Ino) -> Option<Attributes> {
        self.read(|cache| paths::rights(who, directory, cache))
    }

    pub(super) fn contents(
        &self,
        who: &Credentials,
        snapshot: Option<u64>,
        range: FileRange,
    ) -> Option<Bytes> {
        self.read(|cache| pieces::read(who, snapshot, range, cache))
    }
}

/// Returns the outcome if a delegation or the cache has it. Otherwise the ticket completes later.
pub(super) fn submit(
    behind: &mut WriteBehind,
    now: Mono,
    ticket: u64,
    (call, how): (Call, How),
    cache: &dyn AnswerStore,
) -> Option<Outcome> {
    let cached = |call: &Call| if how.is_read() { cache.read(|it| find(call, it)) } else { None };
    let submission = behind.begin(now, ticket, call, how);
    let submission = behind.after_appends(submission)?;
    let outcome = match behind.route(submission, cache) {
        Route::Taken(outcome) => outcome,
        Route::Replicas(submission) => match cached(&submission.call) {
            Some(outcome) => behind.judge(submission, outcome),
            None => {
                behind.pass(submission);
                None
            }
        },
        Route::Search(submission, last, mut question) => match cached(&question) {
            Some(right) => behind.searched(submission, last, right, cache),
            None => {
                // The answer to an open outlasts changes of the directory's entries.
                if let Operation::Access { ino, mask } = question.operation {
                    question.operation = Operation::Open { ino, mask, truncate: false };
                }
                behind.search(submission, last, &question);
                None
            }
        },
    };
    behind.send_log();
    outcome
}

pub(super) fn knows(behind: &WriteBehind, call: &Call, cache: &dyn AnswerStore) -> bool {
    behind.has_files(&call.operation) || cache.lookup(&call.encode()).is_some()
}
