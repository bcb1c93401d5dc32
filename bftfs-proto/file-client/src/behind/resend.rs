//! Writes and attributes that are sent again, because their delegation has ended (decision 0065).
//!
//! The replicas have their files, since a create waits. Each file has one operation under way.
//! Appends go to the end. Anything else applies only if nobody has changed the file since the
//! delegation was last known to stand. Any other failure loses all that is left of the file.
//!
//! Meanwhile other operations in their delegation wait, so none sees a file without these changes.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;
use alloc::string::{String, ToString as _};
use alloc::vec::Vec;

use bftfs_fs::internals::affected_files;
use bftfs_fs::{Call, Errno, Ino, Operation, Outcome, Response, Time};
use bftfs_proto::client::{Failure, How};

use crate::cache::NoCache;
use crate::faults::FileFault;

use super::ending::Ending;
use super::held::Held;
use super::locks::is_of_locks;
use super::log::{Entry, size_in_log};
use super::lost::Loss;
use super::{Rescue, Submission, WriteBehind, write_bytes_max};

/// The tickets of these operations begin here, above those of appends.
const TICKETS: u64 = 7 << 61;
/// The pause before one is repeated that has not left this mount, in nanoseconds.
const RETRY_NANOS: u64 = 1_000_000_000;
const CONFLICT: &str = "the file may have changed meanwhile, or was removed";
const OLD_LEVEL: &str = "below level 6 the replicas cannot check that the file is unchanged";
const UNKNOWN: &str = "it cannot be known whether the replicas have them";

/// The changes of one file.
#[derive(Debug)]
struct Queue {
    entries: VecDeque<Entry>,
    /// The last number of their delegation.
    last: Ino,
    /// The latest ctime that the file has if nobody else has changed it.
    unchanged_since: Time,
    /// The ticket of the operation that carries the first entries, and how many these are.
    sent: Option<(u64, usize)>,
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Resends {
    /// None is empty.
    queues: BTreeMap<Ino, Queue>,
    /// The former delegations, with the files as programs last saw them.
    held: BTreeMap<Ino, Held>,
    /// The files of the operations without a result, by ticket.
    tickets: BTreeMap<u64, Ino>,
    results: VecDeque<(u64, Ino, Result<Outcome, Failure>)>,
}

const fn is_append(entry: &Entry) -> bool {
    matches!(entry.call.operation, Operation::Write { append: true, .. })
}

impl Queue {
    /// The first change, with the writes that continue it. Also returns how many it has.
    fn next_call(&self) -> (Call, usize) {
        let mut call = self.entries[0].call.clone();
        let Operation::Write { offset, append, data, .. } = &mut call.operation else {
            return (call, 1);
        };
        let (mut joined, mut count) = (Vec::from(&data[..]), 1);
        for next in self.entries.iter().skip(1) {
            let Operation::Write { offset: at, data: more, .. } = &next.call.operation else {
                break;
            };
            if (&next.call.credentials, is_append(next)) != (&call.credentials, *append)
                || !*append && *offset + joined.len() as u64 != *at
                || joined.len() + more.len() > write_bytes_max(&call.credentials)
            {
                break;
            }
            joined.extend_from_slice(more);
            count += 1;
        }
        *data = joined.into();
        (call, count)
    }
}

impl Resends {
    pub(super) fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    pub(super) fn has(&self, ino: Ino) -> bool {
        self.queues.contains_key(&ino)
    }

    pub(super) fn has_ticket(&self, ticket: u64) -> bool {
        self.tickets.contains_key(&ticket)
    }

    /// Whether [`WriteBehind::settle_resends`] has work.
    pub(super) fn has_results(&self) -> bool {
        !self.results.is_empty()
    }

    pub(super) fn end(&mut self, ticket: u64, result: Result<Outcome, Failure>) {
        self.results.extend(self.tickets.remove(&ticket).map(|ino| (ticket, ino, result)));
    }

    fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.queues.values().flat_map(|queue| &queue.entries)
    }

    /// The position that the oldest change had in the log.
    pub(super) fn oldest(&self) -> Option<u64> {
        self.entries().map(|entry| entry.position).min()
    }

    /// The number of changes, and their size.
    pub(super) fn unsent(&self) -> (u64, u64) {
        (self.entries().count() as u64, self.entries().map(|it| size_in_log(it.bytes)).sum())
    }

    pub(super) fn unconfirmed(&self) -> impl Iterator<Item = Rescue> {
        self.queues.values().map(|queue| {
            Rescue::new(&self.held[&queue.last], &queue.entries.iter().collect::<Vec<_>>())
        })
    }

    /// The files of an operation that has to wait: it uses a former delegation with such changes,
    /// the directory of such a file, or locks, which may protect them.
    pub(super) fn hold_up(&self, operation: &mut Operation) -> Option<Vec<Ino>> {
        // Unlinked files are kept only for a time.
        if self.is_empty() || matches!(operation, Operation::Hold { .. }) {
            return None;
        }
        let files = operation.files()?;
        let mut all = self.queues.values().map(|queue| &self.held[&queue.last]);
        let uses = all.any(|held| {
            let is_near = |ino| held.ranges.contains(ino) || held.directory_of_file() == Some(ino);
            files.iter().copied().any(is_near)
        });
        (uses || is_of_locks(operation)).then(|| {
            self.held.values().flat_map(|held| affected_files(held.tree(), operation)).collect()
        })
    }

    /// Keeps delegations that have ended. Nothing was changed in one that came after a loss.
    pub(super) fn keep(&mut self, held: BTreeMap<Ino, Held>) {
        if self.is_empty() {
            self.held = held;
        }
    }

    /// Adds the changes of a file in one of these.
    pub(super) fn add(&mut self, ino: Ino, entries: Vec<Entry>) {
        let last = entries[0].last;
        let unchanged_since = self.held[&last].stood_at;
        self.queues
            .insert(ino, Queue { entries: entries.into(), last, unchanged_since, sent: None });
    }
}

impl WriteBehind {
    /// Begins to send the changes that were added, except for files with one that the replicas may
    /// have.
    pub(super) fn start_resends(&mut self, ending: Ending) {
        for ino in self.resends.queues.keys().copied().collect::<Vec<_>>() {
            let queue = &self.resends.queues[&ino];
            let is_safe =
                |it: &Entry| !it.is_in_doubt && it.call.operation.resendable_file().is_some();
            if let Ending::Void(cause) = ending {
                self.lose_resends(ino, cause.into());
            } else if !queue.entries.iter().all(is_safe) {
                self.lose_resends(ino, UNKNOWN.into());
            } else if queue.sent.is_none() {
                self.resend(ino);
            }
        }
        self.settle_resends();
    }

    /// Sends the next operation of a file, if it has one.
    fn resend(&mut self, ino: Ino) {
        if let Some(next) = self.next_resend(ino) {
            self.pass(next);
        }
    }

    /// The next operation of a file. It counts as under way from now on.
    fn next_resend(&mut self, ino: Ino) -> Option<Submission> {
        let is_checked = !self.breaks(FileFault::ResendUnchecked);
        let queue = self.resends.queues.get_mut(&ino)?;
        let ((call, count), ticket) = (queue.next_call(), TICKETS + queue.entries[0].position);
        queue.sent = Some((ticket, count));
        self.resends.tickets.insert(ticket, ino);
        // An append without a condition would hide a conflict from what follows it.
        let has_condition = is_checked && !queue.entries.iter().all(is_append);
        let unchanged_since = has_condition.then_some(queue.unchanged_since);
        Some(Submission {
            unchanged_since,
            ..Submission::new(ticket, call, How::Ordered, self.now)
        })
    }

    /// Follows the results: sends the next operations, and after the last resumes what has waited.
    pub(super) fn settle_resends(&mut self) {
        while let Some((ticket, ino, result)) = self.resends.results.pop_front() {
            // Its queue may have been lost meanwhile.
            let Some(queue) = self.resends.queues.get_mut(&ino) else { continue };
            let Some((_, count)) = queue.sent.filter(|(sent, _)| *sent == ticket) else { continue };
            match result {
                Ok(Ok(response)) => {
                    if let Response::Attributes(attributes) = response {
                        queue.unchanged_since = attributes.ctime;
                    }
                    queue.entries.drain(..count);
                    if queue.entries.is_empty() {
                        self.resends.queues.remove(&ino);
                    }
                    self.resend(ino);
                }
                // Its request has no deadline, so it has waited here, or met another's delegation.
                Err(Failure::Deadline | Failure::TooManySessions) => {
                    let next = self.next_resend(ino);
                    self.retries.extend(next.map(|next| (self.now.after(RETRY_NANOS), next)));
                }
                Ok(Err(Errno::ESTALE)) => self.lose_conditional(ino, CONFLICT),
                Ok(Err(Errno::EOPNOTSUPP)) => self.lose_conditional(ino, OLD_LEVEL),
                Ok(Err(errno)) => {
                    self.lose_resends(ino, format!("the replicas refused them: {errno}"));
                }
                Err(Failure::Refused) => self.lose_resends(ino, Failure::Refused.to_string()),
                Err(failure) => self.lose_resends(ino, format!("{UNKNOWN}: {failure}")),
            }
        }
        if self.resends.is_empty() && !self.resends.held.is_empty() {
            self.resends.held.clear();
            self.settle(&NoCache);
        }
    }

    /// The condition has failed, so only the appends go on. Without one, the file is gone.
    fn lose_conditional(&mut self, ino: Ino, cause: &str) {
        let Some(queue) = self.resends.queues.get_mut(&ino) else { return };
        let (appends, lost): (Vec<_>, Vec<_>) = queue.entries.iter().partition(|it| is_append(it));
        if appends.is_empty() || lost.is_empty() {
            return self.lose_resends(ino, cause.into());
        }
        let loss = Loss::new(&self.resends.held[&queue.last], &lost);
        queue.entries.retain(is_append);
        self.note_loss_of(ino, loss, cause.into());
        self.resend(ino);
    }

    fn lose_resends(&mut self, ino: Ino, cause: String) {
        let Some(Queue { entries, last, .. }) = self.resends.queues.remove(&ino) else { return };
        let loss = Loss::new(&self.resends.held[&last], &entries.iter().collect::<Vec<_>>());
        self.note_loss_of(ino, loss, cause);
    }
}
