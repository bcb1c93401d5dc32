//! Changes that were acknowledged and lost, and who is told.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use bftfs_fs::internals::Ranges;
use bftfs_fs::{Ino, Lane, Operation, ROOT};

use super::held::Held;
use super::log::Entry;
use super::output::FileOutput;
use super::waits::Waiting;
use super::{Rescue, Submission, WriteBehind};

/// Whether a flush promises a change. Not so a time of last access, or who keeps an orphan.
pub(super) fn is_durable(operation: &Operation) -> bool {
    let keeps = matches!(operation, Operation::Release { .. } | Operation::Hold { .. });
    !keeps && !operation.effect().allows_fast_read() && !operation.reads_contents()
}

/// Lost changes of one delegation.
pub(super) struct Loss {
    changes: u64,
    changed: Vec<Ino>,
    made: Vec<Ino>,
    ranges: Ranges,
    rescue: Box<Rescue>,
}

impl Loss {
    pub(super) fn new(held: &Held, entries: &[&Entry]) -> Self {
        Self {
            changes: entries.len() as u64,
            changed: entries.iter().flat_map(|entry| entry.changed.iter().copied()).collect(),
            made: entries.iter().flat_map(|entry| entry.made.clone().map(Ino)).collect(),
            ranges: held.ranges.clone(),
            rescue: Box::new(Rescue::new(held, entries)),
        }
    }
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
    /// Files of which only writes and attributes were lost, and no program has had EIO for that.
    incomplete: BTreeSet<Ino>,
    /// How often each file lost changes, whoever was told.
    counts: BTreeMap<Ino, u64>,
    /// How often changes in the log were lost. Any file may depend on those.
    of_log: u64,
}

impl Lost {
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

    /// The same without a loss that its programs cannot know of, which stays so.
    pub(super) fn count_known(&self, ino: Ino) -> u64 {
        let is_news = self.unseen.contains(&ino) || self.incomplete.contains(&ino);
        self.counts.get(&ino).map_or(0, |count| count - u64::from(is_news))
    }

    /// The files whose next rename, link or change of attributes fails while they are open.
    /// `with_unseen` adds all that nobody has asked about since a loss.
    pub(super) fn unpublishable(&self, with_unseen: bool) -> impl Iterator<Item = Ino> {
        self.incomplete.iter().chain(self.unseen.iter().filter(move |_| with_unseen)).copied()
    }

    /// Whether changes of a file were lost and nobody was told yet.
    pub(super) fn tell(&mut self, ino: Ino) -> bool {
        self.unseen.remove(&ino);
        self.incomplete.remove(&ino);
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

/// Those of the entries that a program relies on, in the delegation with this last number.
fn acknowledged<'a>(entries: impl Iterator<Item = &'a Entry>, last: Ino) -> Vec<&'a Entry> {
    entries.filter(|entry| entry.last == last && entry.is_acknowledged()).collect()
}

impl WriteBehind {
    /// Grows whenever changes of this file are lost, or any in the log. No loss counts as seen.
    pub(crate) fn losses_around(&self, ino: Ino) -> u64 {
        self.lost.of_log + self.lost.counts.get(&ino).copied().unwrap_or(0)
    }

    /// Whether a call has to fail because it would promise lost writes of a file. Only one does.
    pub(crate) fn tell_incomplete(&mut self, ino: Ino) -> bool {
        self.lost.incomplete.remove(&ino)
    }

    /// Whether this request is a change from a session that has ended with locks. It should be
    /// withdrawn: the client would send it in the next one, which has none of them.
    #[must_use]
    pub(crate) fn is_void(&self, request: u64) -> bool {
        let submission = || self.requests.get(&request)?.1.submission();
        request <= self.void_until && submission().is_some_and(|it| changes(it, |_| true))
    }

    /// What would be lost if the mount ended now, for each delegated directory or appended file.
    pub(crate) fn unconfirmed(&self) -> Vec<Rescue> {
        let rescue = |(last, held): (&Ino, _)| {
            let own = acknowledged(self.log.entries(), *last);
            (!own.is_empty()).then(|| Rescue::new(held, &own))
        };
        let others = self.appends.unconfirmed().chain(self.resends.unconfirmed());
        self.held.iter().filter_map(rescue).chain(others).collect()
    }

    /// The first changes of a lane were in a log whose answer is lost. They may have been refused.
    pub(super) fn doubt_first(&mut self, lane: Lane, count: usize) {
        let losses = self.losses_among(&self.log.lane(lane).entries().take(count));
        self.note_losses(losses);
    }

    /// What is lost with these entries, in each delegation.
    pub(super) fn losses_among<'a>(
        &self,
        entries: &(impl Iterator<Item = &'a Entry> + Clone),
    ) -> Vec<Loss> {
        let loss = |(last, held): (&Ino, &Held)| {
            let own = entries.clone().filter(|entry| entry.last == *last && entry.is_durable);
            let own: Vec<&Entry> = own.collect();
            (!own.is_empty()).then(|| Loss::new(held, &own))
        };
        self.held.iter().filter_map(loss).collect()
    }

    /// Changes of any kind are lost, or may be. Changes that wait in a delegation with such a loss
    /// fail: they were made for files as they are no longer.
    pub(super) fn note_losses(&mut self, losses: Vec<Loss>) {
        self.ages.forget();
        let mut ranges = Vec::new();
        for loss in losses {
            self.lost.of_log += 1;
            self.lost.made.extend(&loss.made);
            ranges.extend_from_slice(&loss.ranges.0);
            self.report(loss, None);
        }
        if !ranges.is_empty() {
            self.fail_waits();
            self.fail_changes(|ino| ranges.iter().any(|(top, last)| *top <= ino && ino <= *last));
        }
    }

    /// Writes and attributes of one file are lost. No other file depends on them, but a change that
    /// waits could publish this one incomplete.
    pub(super) fn note_loss_of(&mut self, ino: Ino, loss: Loss, cause: String) {
        self.report(loss, Some(cause));
        self.lost.incomplete.insert(ino);
        self.fail_flushes_of(ino);
        self.fail_changes(|changed| changed == ino);
    }

    /// Ends the flushes that promise the changes of one file: its own, and those of all files.
    pub(super) fn fail_flushes_of(&mut self, ino: Ino) {
        self.fail_flushes(|flushed| [ino, ROOT, Ino(0)].contains(&flushed));
    }

    fn report(&mut self, Loss { changes, changed, rescue, .. }: Loss, cause: Option<String>) {
        self.lost.add_files(changed);
        self.status.lost += changes;
        let (name, is_file) = (rescue.directory().0.clone(), rescue.is_of_new_file());
        self.outputs.push_back(FileOutput::Lost { name, is_file, changes, cause });
        self.outputs.push_back(FileOutput::Rescue(rescue));
    }

    /// Ends the changes that were neither executed nor sent, if they concern one of these files.
    pub(super) fn fail_changes(&mut self, concerns: impl Fn(Ino) -> bool) {
        let mut failed = Vec::new();
        let mut stays = |submission: &Submission, named: &[Ino]| {
            let publishes = matches!(submission.call.operation, Operation::Rename { .. })
                && named.iter().any(|ino| concerns(*ino));
            let fails = publishes || changes(submission, &concerns);
            failed.extend(fails.then_some(submission.ticket));
            !fails
        };
        self.blocked.retain(|it| stays(it, &[]));
        self.large.retain(|it| stays(it, &[]));
        self.held.values_mut().for_each(|held| held.waiting.retain(|it| stays(it, &[])));
        self.retries.retain(|(_, retry)| stays(retry, &[]));
        let mut waits_on = |waiting: &Waiting| match waiting {
            Waiting::Operation(submission) => stays(submission, &[]),
            Waiting::Again(submission, named) => stays(submission, named),
            Waiting::Flush { .. } | Waiting::Answer { .. } => true,
        };
        self.waiting.retain(|(_, waiting)| waits_on(waiting));
        self.appends.waiting.retain(|(_, waiting)| waits_on(waiting));
        failed.into_iter().for_each(|ticket| self.fail(ticket));
    }

    /// Changes were lost: the flushes that wait fail, if they are of one of these files.
    fn fail_flushes(&mut self, concerns: impl Fn(Ino) -> bool) {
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
                Waiting::Operation(_) | Waiting::Again(..) | Waiting::Flush { .. } => {
                    self.waiting.push_back((position, waiting));
                }
            }
        }
    }
}
