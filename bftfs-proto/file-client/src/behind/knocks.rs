//! Keeps a directory with everybody while an operation that was refused is on its way again.
//!
//! After a holder has returned a directory, the others have it only for a short turn (`home.rs`).
//! A distant mount, or a large operation on a slow link, would miss every turn. So the mount looks
//! at the files meanwhile, without waiting for the answers. A holder that takes the directory again
//! is then asked for it so soon that the replicas leave it with everybody for longer.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use bftfs_fs::internals::USED_NANOS;
use bftfs_fs::{Call, Operation};
use bftfs_proto::client::How;
use bftfs_proto::types::Mono;

use super::{Request, Submission, WriteBehind};

/// The pause between two looks, in nanoseconds.
const PAUSE_NANOS: u64 = USED_NANOS / 2;
/// No further look begins while so many requests have no answer. That is enough for a round trip of
/// a second.
const UNDER_WAY_MAX: usize = 16;

/// The operations that were refused and have no result yet.
#[derive(Debug, Default)]
pub(super) struct Knocks {
    /// By their tickets: when they were submitted, and the reads that use the same files.
    refused: BTreeMap<u64, (Mono, Vec<Call>)>,
    next: Mono,
    under_way: usize,
}

impl Knocks {
    pub(super) fn is_empty(&self) -> bool {
        self.refused.is_empty()
    }

    pub(super) fn refused(&mut self, submission: &Submission, now: Mono) {
        if self.is_empty() {
            self.next = now.after(PAUSE_NANOS);
        }
        let new = || (submission.since, looks(submission.call.clone()));
        self.refused.entry(submission.ticket).or_insert_with(new);
    }

    pub(super) fn end(&mut self, ticket: u64) {
        self.refused.remove(&ticket);
    }

    pub(super) fn answered(&mut self) {
        self.under_way -= 1;
    }

    pub(super) fn due(&self) -> Option<Mono> {
        (!self.is_empty() && self.under_way < UNDER_WAY_MAX).then_some(self.next)
    }
}

/// Small reads that are refused as long as the operation is.
fn looks(Call { credentials, mut operation }: Call) -> Vec<Call> {
    let looks = if let Operation::Lookup { parent, name }
    | Operation::Unlink { parent, name, .. }
    | Operation::Rmdir { parent, name, .. } = operation
    {
        [Operation::Lookup { parent, name }].into()
    } else if let Operation::Rename { parent, name, new_parent, new_name, .. } = operation {
        let both = [(parent, name), (new_parent, new_name)];
        both.map(|(parent, name)| Operation::Lookup { parent, name }).into()
    } else {
        operation.inos().map(|ino| Operation::Getattr { ino: *ino }).collect::<Vec<_>>()
    };
    looks
        .into_iter()
        .map(|operation| Call { credentials: credentials.clone(), operation })
        .collect()
}

impl WriteBehind {
    /// Looks at the files of the operation that has waited longest, if that is due.
    pub(super) fn knock(&mut self) {
        if self.knocks.due().is_none_or(|due| self.now < due) {
            return;
        }
        self.knocks.next = self.now.after(PAUSE_NANOS);
        let oldest = self.knocks.refused.values().min_by_key(|(since, _)| *since);
        for look in oldest.map(|(_, looks)| looks.clone()).unwrap_or_default() {
            // Otherwise it would end the delegation in which the operation can be executed.
            if !self.has_files(&look.operation) {
                self.knocks.under_way += 1;
                self.send(Request::Knock, look.encode(), How::Ordered);
            }
        }
    }
}
