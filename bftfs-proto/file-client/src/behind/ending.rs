//! The end of all delegations at once, and what becomes of the changes in the log.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::mem;

use bftfs_fs::{Ino, Operation, Response, encode_outcome};
use bftfs_proto::client::{Failure, How};
use bftfs_proto::types::Mono;

use crate::cache::AnswerStore;
use crate::faults::FileFault;

use super::log::Entry;
use super::output::FileOutput;
use super::waits::Waiting;
use super::{Submission, WriteBehind};

/// What is known of the logs that were sent and not confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ending {
    /// They were not executed, and never will be.
    Refused,
    /// They may have been.
    Unknown(Failure),
    /// Nothing may be sent again, for this reason.
    Void(&'static str),
}

impl WriteBehind {
    /// The replicas closed the session: it holds nothing any more. If the mount `has_lost_locks`,
    /// all changes fail that they lack: these may rely on the locks.
    pub(crate) fn session_lost(
        &mut self,
        now: Mono,
        (is_settled, has_lost_locks): (bool, bool),
        known: &dyn AnswerStore,
    ) {
        self.now = now;
        let ending = if has_lost_locks {
            self.void_until = self.last_request;
            let void: Vec<u64> = self.requests().filter(|it| self.is_void(*it)).collect();
            self.outputs.extend(void.into_iter().map(FileOutput::Withdraw));
            self.fail_changes(|_| true);
            Ending::Void("the session has ended, and with it a lock that may have protected them")
        } else if is_settled || self.breaks(FileFault::ResendUnsettled) {
            Ending::Refused
        } else {
            Ending::Unknown(Failure::SessionLost)
        };
        self.lose_all_appends(ending == Ending::Refused);
        self.end_delegations(ending, known);
        self.settle_appends(known);
        self.terms.is_barred = false;
    }

    /// Gives up everything that the replicas have not confirmed, before the mount ends.
    pub(crate) fn abandon(&mut self, now: Mono, known: &dyn AnswerStore) {
        (self.now, self.settings.delegates, self.appends.is_on) = (now, false, false);
        self.async_write = false;
        self.lose_all_appends(false);
        self.end_delegations(Ending::Void("the mount or its cluster has ended"), known);
        self.settle_appends(known);
    }

    /// The session has no delegations any more.
    pub(super) fn end_delegations(&mut self, ending: Ending, known: &dyn AnswerStore) {
        let entries = self.log.clear(ending == Ending::Refused);
        if self.settings.write_behind {
            self.note_losses(self.losses_among(&entries.iter()));
        }
        // The replicas may still keep these orphans. Only the mount knows which are open again, so
        // it is told, and releases the others.
        for entry in &entries {
            if let Operation::Release { inos } = &entry.call.operation {
                let kept = Ok(Response::Held { inos: inos.clone() });
                self.outputs.push_back(FileOutput::Late(encode_outcome(&kept)));
            }
        }
        self.strays = Some(BTreeSet::new());
        let mut held = mem::take(&mut self.held);
        let waiting = held.values_mut().flat_map(|held| mem::take(&mut held.waiting));
        let waiting: Vec<_> = mem::take(&mut self.blocked).into_iter().chain(waiting).collect();
        if !self.settings.write_behind {
            self.ages.forget();
            self.resends.keep(held);
            self.take_over(entries, ending);
        }
        self.custodies.give_all_back();
        self.send_custodies();
        waiting.into_iter().for_each(|submission| self.again(submission, known));
        self.start_resends(ending);
        self.settle(known);
    }

    /// What was acknowledged is sent again. The calls that still wait are routed again after it.
    fn take_over(&mut self, entries: Vec<Entry>, ending: Ending) {
        let mut files = BTreeMap::<Ino, Vec<Entry>>::new();
        for entry in entries.into_iter().filter(|entry| entry.is_durable) {
            match (entry.awaited_by, entry.changed.first()) {
                (Some(ticket), _) => self.repeat_call(ticket, entry, ending),
                (None, Some(ino)) => files.entry(*ino).or_default().push(entry),
                (None, None) => {}
            }
        }
        if !self.breaks(FileFault::DropUnsent) {
            files.into_iter().for_each(|(ino, entries)| self.resends.add(ino, entries));
        }
    }

    fn repeat_call(&mut self, ticket: u64, entry: Entry, ending: Ending) {
        let found = self.waiting.iter().position(|(_, waiting)| waiting.caller().0 == ticket);
        // Its caller may have given up, and have gone on to wait for something else.
        let found = found.filter(|at| self.waiting[*at].0.1 == entry.position + 1);
        let Some(at) = found else { return };
        let failure = match ending {
            Ending::Void(_) => Failure::SessionLost,
            Ending::Unknown(failure) if entry.is_in_doubt => failure,
            Ending::Refused if entry.is_in_doubt => Failure::ResultLost,
            Ending::Unknown(_) | Ending::Refused => {
                let (_, since) = self.waiting[at].1.caller();
                let submission = Submission::new(ticket, entry.call, How::Ordered, since);
                return self.waiting[at].1 = Waiting::Again(submission, entry.files);
            }
        };
        self.waiting.remove(at);
        self.complete(ticket, Err(failure));
    }
}
