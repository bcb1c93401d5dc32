//! Appends to undelegated files that are acknowledged before the replicas have them (decision
//! 0045).
//!
//! Consecutive appends are joined into runs. Each file has a queue of runs, and only the first is
//! under way. A run is an ordinary write, which is routed like any other: its file may have become
//! delegated meanwhile. Its request has no deadline, because an append that may have been executed
//! can be neither repeated nor skipped.
//!
//! Appends are numbered. Other operations wait only for earlier ones, so no logger starves them.
//! They wait only for those of the files that they concern, since a file can be stuck for long.

mod run;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::{String, ToString as _};
use alloc::vec::Vec;

use bftfs_fs::internals::FILE_BYTES_MAX;
use bftfs_fs::{Attributes, Call, Errno, Ino, Operation, Outcome, ROOT, Response, Time};
use bftfs_proto::client::{Failure, How};
use bftfs_proto::types::Mono;
use bytes::Bytes;

use crate::cache::AnswerStore;

use self::run::Run;
use super::locks::{locked_file, takes_lock};
use super::output::FileOutput;
use super::waits::Waiting;
use super::{Rescue, Submission, WriteBehind, write_bytes_max};

/// The queues of all files hold what the link carries in a second, within these bounds.
const QUEUED_BYTES_MIN: u64 = 256 << 10;
const QUEUED_BYTES_MAX: u64 = 8 << 20;
/// The pause before a run is routed again that has waited in vain, in nanoseconds.
const RETRY_NANOS: u64 = 100_000_000;
/// The tickets of runs begin here, far above those of the session.
const TICKETS: u64 = 3 << 62;
const UNCONFIRMED: &str = "the replicas have not confirmed them";

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Appends {
    pub(crate) is_on: bool,
    /// A test has injected the fault that operations do not wait.
    pub(crate) are_overtaken: bool,
    /// Why the request of a run has failed. The session may have to fence it.
    pub(crate) failure: Option<Failure>,
    /// The attributes that runs have really left, until the session takes them.
    pub(crate) written: Vec<Attributes>,
    last_number: u64,
    /// None is empty.
    queues: BTreeMap<Ino, Queue>,
    /// The memory that they take.
    bytes: u64,
    /// The files on which this mount may hold locks, with the number of the last append before.
    locked: BTreeMap<Ino, u64>,
    /// The files of the runs under way, by ticket.
    sent: BTreeMap<u64, Ino>,
    /// Those that have a result.
    ended: VecDeque<(u64, Ino, Result<Outcome, Failure>)>,
    pub(super) waiting: VecDeque<(Awaited, Waiting)>,
}

/// The appends to these files, up to the one with this number.
#[derive(Debug)]
pub(super) struct Awaited(Vec<Ino>, u64);

#[derive(Debug)]
struct Queue {
    /// Those that the last append is expected to leave.
    attributes: Attributes,
    last_number: u64,
    runs: VecDeque<Run>,
}

impl Queue {
    fn writes(&self) -> u64 {
        self.runs.iter().map(|run| 1 + run.joined.len() as u64).sum()
    }

    fn rescue(&self, cause: String) -> Rescue {
        let changes = self.runs.iter().map(|it| (it.time, it.call(self.attributes.ino))).collect();
        let parts = self.runs.iter().map(|run| (run.offset, run.data.clone())).collect();
        Rescue::of_appends(self.attributes, changes, parts, cause)
    }
}

impl Appends {
    /// Whether [`WriteBehind::settle_appends`] has work.
    pub(super) fn has_results(&self) -> bool {
        !self.ended.is_empty()
    }

    /// Whether a file has appends that the replicas have not confirmed.
    pub(crate) fn has(&self, ino: Ino) -> bool {
        self.queues.contains_key(&ino)
    }

    /// All such files.
    pub(crate) fn files(&self) -> Vec<Ino> {
        self.queues.keys().copied().collect()
    }

    /// The files that a flush covers. That of the root, or of no file, covers all.
    pub(super) fn flushed_with(&self, ino: Ino) -> Vec<Ino> {
        if [ROOT, Ino(0)].contains(&ino) { self.files() } else { Vec::from([ino]) }
    }

    /// The files whose appends an operation must not overtake: those that it names. A lock may also
    /// protect any file that was appended to while it was held.
    fn before(&self, operation: &mut Operation) -> Vec<Ino> {
        let Some(locked) = locked_file(operation) else {
            return operation.inos().map(|ino| *ino).filter(|ino| self.has(*ino)).collect();
        };
        let since = self.locked.get(&locked).copied().unwrap_or(self.last_number);
        let queues = self.queues.iter();
        let protected = queues.filter(|(ino, queue)| **ino == locked || queue.last_number > since);
        protected.map(|(ino, _)| *ino).collect()
    }

    /// This mount has no locks on a file any more.
    pub(crate) fn note_unlocked(&mut self, ino: Ino) {
        self.locked.remove(&ino);
    }

    /// The number of unconfirmed appends, and their size.
    pub(super) fn unsent(&self) -> (u64, u64) {
        (self.queues.values().map(Queue::writes).sum(), self.bytes)
    }

    pub(super) fn unconfirmed(&self) -> impl Iterator<Item = Rescue> {
        self.queues.values().map(|queue| queue.rescue(UNCONFIRMED.into()))
    }

    /// Whether this is the ticket of a run.
    pub(super) fn is_run(&self, ticket: u64) -> bool {
        self.sent.contains_key(&ticket)
    }

    /// Keeps the result of a run for [`WriteBehind::settle_appends`].
    pub(super) fn end(&mut self, ticket: u64, result: Result<Outcome, Failure>) {
        self.ended.extend(self.sent.remove(&ticket).map(|ino| (ticket, ino, result)));
    }

    fn first(&self, ino: Ino) -> Option<&Run> {
        self.queues.get(&ino)?.runs.front()
    }

    /// Not so if its queue was lost.
    fn is_first(&self, ticket: u64, ino: Ino) -> bool {
        self.first(ino).is_some_and(|first| TICKETS + first.number == ticket)
    }

    fn are_over(&self, Awaited(files, number): &Awaited) -> bool {
        files.iter().all(|ino| self.first(*ino).is_none_or(|first| first.number > *number))
    }

    /// Adds an append that leaves these attributes. Returns whether it is the first of its queue.
    fn push(&mut self, attributes: Attributes, mut run: Run) -> bool {
        let new = Queue { attributes, last_number: 0, runs: VecDeque::new() };
        let queue = self.queues.entry(attributes.ino).or_insert(new);
        self.last_number += 1;
        (queue.attributes, queue.last_number) = (attributes, self.last_number);
        run.number = self.last_number;
        if let Some(last) = queue.runs.iter_mut().skip(1).next_back()
            && last.is_continued_by(&run)
        {
            self.bytes -= last.bytes();
            last.join(run);
            self.bytes += last.bytes();
        } else {
            self.bytes += run.bytes();
            queue.runs.push_back(run);
        }
        queue.runs.len() == 1
    }

    /// Makes two runs of the first one. Returns false if it is a single write.
    fn halve_first(&mut self, ino: Ino) -> bool {
        let Some(Queue { runs, .. }) = self.queues.get_mut(&ino) else { return false };
        let before = runs[0].bytes();
        let Some(later) = runs[0].halve() else { return false };
        self.bytes += runs[0].bytes() + later.bytes() - before;
        runs.insert(1, later);
        true
    }

    fn pop(&mut self, ino: Ino) {
        let Some(queue) = self.queues.get_mut(&ino) else { return };
        self.bytes -= queue.runs.pop_front().map_or(0, |first| first.bytes());
        if queue.runs.is_empty() {
            self.queues.remove(&ino);
        }
    }
}

impl WriteBehind {
    /// Acknowledges a write at the end of a file that was last `seen` so. `None` if it is another
    /// call or there is no room.
    pub(crate) fn append(
        &mut self,
        (now, time): (Mono, Time),
        Call { credentials, operation }: &Call,
        seen: Attributes,
        known: &dyn AnswerStore,
    ) -> Option<Response> {
        let &Operation::Write { ino, offset, append, ref data } = operation else { return None };
        // The answer to an open lacks the appends that came after its question.
        let size = self.appends.queues.get(&ino).map_or(seen.size, |queue| queue.attributes.size);
        let offset = if append { size } else { offset };
        let fits = (1..=write_bytes_max(credentials)).contains(&data.len());
        if offset != size || !fits || self.owns(ino) {
            return None;
        }
        let (who, joined) = (credentials.clone(), Vec::new());
        let run = Run { number: 0, time, joined, who, offset, append, data: data.to_vec() };
        self.now = now;
        let room = self.pace.window(now).clamp(QUEUED_BYTES_MIN, QUEUED_BYTES_MAX);
        if self.appends.bytes + run.bytes() > room {
            return None;
        }
        let count = u32::try_from(data.len()).ok()?;
        let end = offset.checked_add(count.into()).filter(|end| *end <= FILE_BYTES_MAX)?;
        let attributes = Attributes { size: end, mtime: time, ctime: time, ..seen };
        self.status.local += 1;
        if self.appends.push(attributes, run) {
            self.send_run(ino, known);
            self.settle_appends(known);
            self.send_log();
        }
        Some(Response::Written { count, attributes })
    }

    /// Has something wait for the present appends to these files. Returns it if there are none.
    pub(super) fn await_appends(&mut self, files: Vec<Ino>, waiting: Waiting) -> Option<Waiting> {
        let awaited = Awaited(files, self.appends.last_number);
        if self.appends.are_over(&awaited) {
            return Some(waiting);
        }
        self.appends.waiting.push_back((awaited, waiting));
        self.send_log();
        None
    }

    /// The first run of a file. It counts as under way from now on.
    fn begin_run(&mut self, ino: Ino) -> Option<Submission> {
        let first = self.appends.first(ino)?;
        let (ticket, call) = (TICKETS + first.number, first.call(ino));
        self.appends.sent.insert(ticket, ino);
        Some(self.begin(self.now, ticket, call, How::Ordered))
    }

    fn send_run(&mut self, ino: Ino, known: &dyn AnswerStore) {
        if let Some(run) = self.begin_run(ino) {
            self.again(run, known);
        }
    }

    /// Returns a new operation, unless it has to wait for appends.
    pub(crate) fn after_appends(&mut self, mut submission: Submission) -> Option<Submission> {
        let operation = &mut submission.call.operation;
        if self.appends.is_on
            && takes_lock(operation)
            && let Some(ino) = locked_file(operation)
        {
            self.appends.locked.entry(ino).or_insert(self.appends.last_number);
        }
        if self.appends.queues.is_empty() || self.appends.are_overtaken {
            return Some(submission);
        }
        let files = self.appends.before(operation);
        if files.is_empty() {
            return Some(submission);
        }
        self.await_appends(files, Waiting::Operation(submission));
        None
    }

    /// The files with unconfirmed appends, and the open ones with a loss that no program can know
    /// of. Each has the number of its losses before that.
    pub(crate) fn unsettled_files(&self, is_open: impl Fn(Ino) -> bool) -> BTreeMap<Ino, u64> {
        let lost = self.lost.unpublishable(self.appends.is_on).filter(|ino| is_open(*ino));
        let files = self.appends.files().into_iter().chain(lost);
        files.map(|ino| (ino, self.lost.count_known(ino))).collect()
    }

    /// Completes `ticket` once the present appends to a file are executed or lost.
    pub(crate) fn wait_for_appends(&mut self, now: Mono, ticket: u64, ino: Ino) {
        self.now = now;
        let answer = Waiting::Answer { ticket, outcome: Ok(Response::Done), since: now };
        if self.await_appends(Vec::from([ino]), answer).is_some() {
            self.complete(ticket, Ok(Ok(Response::Done)));
        }
    }

    /// A request has failed. If it carried acknowledged writes, the replicas may yet execute it.
    pub(super) fn doubt_run(&mut self, ticket: u64, failure: Failure) {
        if self.appends.is_run(ticket) || self.resends.has_ticket(ticket) {
            self.appends.failure = Some(failure);
        }
        let Some(&ino) = self.appends.sent.get(&ticket) else { return };
        if self.appends.is_first(ticket, ino) {
            self.lose_appends(ino, failure.to_string());
        }
    }

    /// Follows the results of runs: sends the next ones, and resumes what has waited.
    pub(super) fn settle_appends(&mut self, known: &dyn AnswerStore) {
        while let Some((ticket, ino, result)) = self.appends.ended.pop_front() {
            match result {
                _ if !self.appends.is_first(ticket, ino) => {}
                Ok(Ok(response)) => {
                    self.appends.pop(ino);
                    if let Response::Written { attributes, .. } = response {
                        self.appends.written.push(attributes);
                    }
                    self.send_run(ino, known);
                }
                // A refused write has changed nothing, and its first appends may fit.
                Ok(Err(Errno::ENOSPC)) if self.appends.halve_first(ino) => {
                    self.send_run(ino, known);
                }
                Ok(Err(errno)) => self.lose_appends(ino, errno.to_string()),
                Err(failure @ Failure::Refused) => self.lose_appends(ino, failure.to_string()),
                // It has waited for the log or a delegation, and was not executed.
                Err(_) => {
                    let run = self.begin_run(ino);
                    self.retries.extend(run.map(|run| (self.now.after(RETRY_NANOS), run)));
                }
            }
        }
        for (awaited, waiting) in core::mem::take(&mut self.appends.waiting) {
            match waiting {
                _ if !self.appends.are_over(&awaited) => {
                    self.appends.waiting.push_back((awaited, waiting));
                }
                Waiting::Operation(submission) | Waiting::Again(submission, _) => {
                    self.again(submission, known);
                }
                Waiting::Answer { ticket, outcome, .. } => self.complete(ticket, Ok(outcome)),
                Waiting::Flush { .. } => {
                    self.wait_for_log(waiting);
                    self.settle(known);
                }
            }
        }
    }

    /// Gives up the whole queue of a file: what follows a lost run would leave a gap.
    fn lose_appends(&mut self, ino: Ino, cause: String) {
        let Some(queue) = self.appends.queues.remove(&ino) else { return };
        self.appends.bytes -= queue.runs.iter().map(Run::bytes).sum::<u64>();
        self.lost.add_files([ino]);
        self.status.lost += queue.writes();
        self.outputs.push_back(FileOutput::Lost {
            name: Bytes::new(),
            is_file: true,
            changes: queue.writes(),
            cause: None,
        });
        self.outputs.push_back(FileOutput::Rescue(Box::new(queue.rescue(cause))));
        self.fail_flushes_of(ino);
        self.fail_changes(|changed| changed == ino);
    }

    /// Gives up all queues. With `spares_appends`, not those that go only to the end of their file,
    /// and so over nothing that others have written meanwhile.
    pub(super) fn lose_all_appends(&mut self, spares_appends: bool) {
        for ino in self.appends.files() {
            let only_appends = |it: &Queue| it.runs.iter().all(|it| it.append);
            if !spares_appends || !self.appends.queues.get(&ino).is_some_and(only_appends) {
                self.lose_appends(ino, UNCONFIRMED.into());
            }
        }
    }
}
