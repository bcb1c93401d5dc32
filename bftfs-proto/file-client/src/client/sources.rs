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

    /// See [`Client::read_cache`](bftfs_proto::client::Client::read_cache).
    fn read_cache<T>(&self, _read: impl FnOnce(&mut dyn CacheView) -> Option<T>) -> Option<T> {
        None
    }
}

/// An [`AnswerStore`] behind a reference, so that the session is compiled once.
pub(super) trait Cache {
    fn encoded(&self, key: &Bytes) -> Option<Bytes>;
    fn outcome(&self, call: &Call) -> Option<Outcome>;
    fn way(&self, lookup: &Call) -> Option<Way>;
    fn rights(&self, who: &Credentials, directory: Ino) -> Option<Attributes>;
    fn contents(&self, who: &Credentials, snapshot: Option<u64>, range: FileRange)
    -> Option<Bytes>;
}

impl<S: AnswerStore> Cache for S {
    fn encoded(&self, key: &Bytes) -> Option<Bytes> {
        self.lookup(key)
    }

    fn outcome(&self, call: &Call) -> Option<Outcome> {
        self.read_cache(|cache| find(call, cache))
    }

    fn way(&self, lookup: &Call) -> Option<Way> {
        let mut way = None;
        // It is no hit if a request follows.
        self.read_cache(|cache| {
            way = paths::way(lookup, cache);
            matches!(way, Some(Way::Exact(_) | Way::Rights(_))).then_some(())
        });
        way
    }

    fn rights(&self, who: &Credentials, directory: Ino) -> Option<Attributes> {
        self.read_cache(|cache| paths::rights(who, directory, cache))
    }

    fn contents(
        &self,
        who: &Credentials,
        snapshot: Option<u64>,
        range: FileRange,
    ) -> Option<Bytes> {
        self.read_cache(|cache| pieces::read(who, snapshot, range, cache))
    }
}

/// Returns the outcome if a delegation or the cache has it. Otherwise the ticket completes later.
pub(super) fn submit(
    behind: &mut WriteBehind,
    now: Mono,
    ticket: u64,
    (call, how): (Call, How),
    cache: &dyn Cache,
) -> Option<Outcome> {
    let known = |key: &Bytes| cache.encoded(key);
    let cached = |call: &Call| if how.is_read() { cache.outcome(call) } else { None };
    let submission = behind.begin(now, ticket, call, how);
    let submission = behind.after_appends(submission)?;
    let outcome = match behind.route(submission, &known) {
        Route::Taken(outcome) => outcome,
        Route::Replicas(submission) => match cached(&submission.call) {
            Some(outcome) => behind.judge(submission, outcome),
            None => {
                behind.pass(submission);
                None
            }
        },
        Route::Search(submission, last, mut question) => match cached(&question) {
            Some(right) => behind.searched(submission, last, right, &known),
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

pub(super) fn knows(behind: &WriteBehind, call: &Call, cache: &dyn Cache) -> bool {
    behind.has_files(&call.operation) || cache.encoded(&call.encode()).is_some()
}
