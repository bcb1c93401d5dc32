//! Where one operation gets its outcome: from a delegation, the cache or the replicas.

use bftfs_fs::internals::find;
use bftfs_fs::{Call, Operation, Outcome};
use bftfs_proto::client::How;
use bftfs_proto::types::Mono;

use crate::behind::{Route, WriteBehind};
use crate::cache::AnswerStore;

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
