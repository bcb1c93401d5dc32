//! Changes that were acknowledged and lost, and who is told.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use bftfs_fs::{Ino, Operation, ROOT, Response, encode_outcome};

use crate::cache::AnswerStore;

use super::log::{Entry, Log};
use super::output::FileOutput;
use super::waits::Waiting;
use super::{Rescue, Submission, WriteBehind};

/// Whether a flush promises a change. Not so a time of last access, or who keeps an orphan.
pub(super) fn is_durable(operation: &Operation) -> bool {
    let keeps = matches!(operation, Operation::Release { .. } | Operation::Hold { .. });
    !keeps && !operation.effect().allows_fast_read() && !operation.reads_contents()
}

/// Files whose last changes were lost.
#[derive(Debug, Default)]
pub(super) struct Lost {
    /// Files that lost changes made. If they do not exist, they were lost, not removed.
    made: BTreeSet<Ino>,
    /// Files that were changed. The next flush fails, like after a failed write to a disk.
    /// The root stands for all files: its fsync is the way to sync a whole mount.
    untold: BTreeSet<Ino>,
    /// Those of them that nobody has even asked about.
    unseen: BTreeSet<Ino>,
    /// How often each file lost changes, whoever was told.
    counts: BTreeMap<Ino, u64>,
    /// How often changes in the log were lost. Any file may depend on those.
    of_log: u64,
}

impl Lost {
    fn add(&mut self, entries: &[&Entry]) {
        self.of_log += 1;
        self.made.extend(entries.iter().flat_map(|entry| entry.made.clone().map(Ino)));
        self.add_files(entries.iter().flat_map(|entry| entry.changed.iter().copied()));
    }

    pub(super) fn add_files(&mut self, changed: impl IntoIterator<Item = Ino>) {
        for ino in changed.into_iter().chain([ROOT]).collect::<BTreeSet<_>>() {
            self.untold.insert(ino);
            self.unseen.insert(ino);
            *self.counts.entry(ino).or_default() += 1;
        }
    }

    pub(super) fn count(&mut self, ino: Ino) -> u64 {
        self.unseen.remove(&ino);
        self.counts.get(&ino).copied().unwrap_or(0)
    }

    /// The same without a loss that nobody has asked about, which stays so.
    pub(super) fn count_seen(&self, ino: Ino) -> u64 {
        self.counts.get(&ino).map_or(0, |count| count - u64::from(self.is_unseen(ino)))
    }

    pub(super) fn is_unseen(&self, ino: Ino) -> bool {
        self.unseen.contains(&ino)
    }

    /// Whether changes of a file were lost and nobody was told yet.
    pub(super) fn tell(&mut self, ino: Ino) -> bool {
        self.unseen.remove(&ino);
        self.untold.remove(&ino)
    }

    pub(super) fn is_seen(&self) -> bool {
        self.unseen.is_empty()
    }

    /// Whether an operation writes to a file of whose loss its caller cannot know. It would leave a
    /// hole where the lost bytes were.
    pub(super) fn forbids(&self, operation: &Operation) -> bool {
        let (Operation::Write { ino, .. }
        | Operation::WriteBack { ino, .. }
        | Operation::Allocate { ino, .. }
        | Operation::Copy { target: ino, .. }) = operation
        else {
            return false;
        };
        self.unseen.contains(ino)
    }

    /// Whether an operation names a file whose creation was lost.
    pub(super) fn concerns(&self, operation: &mut Operation) -> bool {
        operation.files().into_iter().flatten().any(|ino| self.made.contains(&ino))
    }
}

/// Whether an operation is a change that concerns one of these files.
fn changes(submission: &Submission, concerns: impl Fn(Ino) -> bool) -> bool {
    let operation = &submission.call.operation;
    is_durable(operation) && operation.clone().inos().any(|ino| concerns(*ino))
}

/// The changes of one delegation, among the first of the log, that a flush promises.
fn durable_entries(log: &Log, last: Ino, among: usize) -> Vec<&Entry> {
    log.entries().take(among).filter(|entry| entry.last == last && entry.is_durable).collect()
}

impl WriteBehind {
    /// Grows whenever changes of this file are lost, or any in the log. No loss counts as seen.
    pub(crate) fn losses_around(&self, ino: Ino) -> u64 {
        self.lost.of_log + self.lost.counts.get(&ino).copied().unwrap_or(0)
    }

    /// Whether this request is a change from a session that the replicas have closed. It should be
    /// withdrawn: the client would send it in the next one, which has none of the locks.
    #[must_use]
    pub(crate) fn is_void(&self, request: u64) -> bool {
        let submission = || self.requests.get(&request)?.1.submission();
        request <= self.void_until && submission().is_some_and(|it| changes(it, |_| true))
    }

    /// What would be lost if the mount ended now, for each delegated directory or appended file.
    pub(crate) fn unconfirmed(&self) -> Vec<Rescue> {
        let rescue = |(last, held): (&Ino, _)| {
            let own = durable_entries(&self.log, *last, usize::MAX);
            (!own.is_empty()).then(|| Rescue::new(held, &own))
        };
        self.held.iter().filter_map(rescue).chain(self.appends.unconfirmed()).collect()
    }

    /// The first `among` changes in the log are lost, or may be. Changes that wait in a delegation
    /// with such a loss fail: they were made for files as they are no longer.
    pub(super) fn note_losses(&mut self, among: usize) {
        self.ages.forget();
        let mut ranges = Vec::new();
        for (last, held) in &self.held {
            let own = durable_entries(&self.log, *last, among);
            if own.is_empty() {
                continue;
            }
            self.lost.add(&own);
            ranges.extend_from_slice(&held.ranges.0);
            let changes = own.len() as u64;
            self.status.lost += changes;
            self.outputs.push_back(FileOutput::Lost { name: held.name().clone(), changes });
            self.outputs.push_back(FileOutput::Rescue(Box::new(Rescue::new(held, &own))));
        }
        if !ranges.is_empty() {
            self.fail_waits();
            self.fail_changes(|ino| ranges.iter().any(|(top, last)| *top <= ino && ino <= *last));
        }
    }

    /// Ends the changes that were neither executed nor sent, if they concern one of these files.
    pub(super) fn fail_changes(&mut self, concerns: impl Fn(Ino) -> bool) {
        let mut failed = Vec::new();
        let mut stays = |submission: &Submission| {
            let fails = changes(submission, &concerns);
            failed.extend(fails.then_some(submission.ticket));
            !fails
        };
        self.blocked.retain(&mut stays);
        self.large.retain(&mut stays);
        self.held.values_mut().for_each(|held| held.waiting.retain(&mut stays));
        self.retries.retain(|(_, retry)| stays(retry));
        let mut waits_on = |waiting: &Waiting| match waiting {
            Waiting::Operation(submission) => stays(submission),
            Waiting::Flush { .. } | Waiting::Answer { .. } => true,
        };
        self.waiting.retain(|(_, waiting)| waits_on(waiting));
        self.appends.waiting.retain(|(_, waiting)| waits_on(waiting));
        failed.into_iter().for_each(|ticket| self.fail(ticket));
    }

    /// Changes were lost: the flushes that wait fail, if they are of one of these files.
    pub(super) fn fail_flushes(&mut self, concerns: impl Fn(Ino) -> bool) {
        let mut failed = Vec::new();
        let mut stays = |waiting: &Waiting| {
            let Waiting::Flush { ticket, ino, .. } = *waiting else { return true };
            failed.extend(concerns(ino).then_some((ticket, ino)));
            !concerns(ino)
        };
        self.waiting.retain(|(_, waiting)| stays(waiting));
        self.appends.waiting.retain(|(_, waiting)| stays(waiting));
        for (ticket, ino) in failed {
            self.lost.tell(ino);
            self.fail(ticket);
        }
    }

    /// They were in the log, so the changes that wait for its answer fail too.
    fn fail_waits(&mut self) {
        self.fail_flushes(|_| true);
        for (position, waiting) in core::mem::take(&mut self.waiting) {
            match waiting {
                Waiting::Answer { ticket, .. } => self.fail(ticket),
                Waiting::Operation(_) | Waiting::Flush { .. } => {
                    self.waiting.push_back((position, waiting));
                }
            }
        }
    }

    /// The session has no delegations any more, and what is in the log is lost.
    pub(super) fn lose_all(&mut self, known: &dyn AnswerStore) {
        self.note_losses(usize::MAX);
        // The replicas may still keep these orphans. Only the mount knows which are open again, so
        // it is told, and releases the others.
        for entry in self.log.entries() {
            if let Operation::Release { inos } = &entry.call.operation {
                let kept = Ok(Response::Held { inos: inos.clone() });
                self.outputs.push_back(FileOutput::Late(encode_outcome(&kept)));
            }
        }
        self.log.clear();
        self.custodies.give_all_back();
        self.send_custodies();
        self.strays = Some(BTreeSet::new());
        let held = core::mem::take(&mut self.held);
        let blocked = core::mem::take(&mut self.blocked);
        for submission in blocked.into_iter().chain(held.into_values().flat_map(|it| it.waiting)) {
            self.again(submission, known);
        }
        self.settle();
    }
}
