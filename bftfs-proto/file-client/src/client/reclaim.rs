//! Reclaims the locks of a session that has expired, before anything else is sent (decision 0069).
//!
//! The other requests may rely on these locks, or ask for conflicting ones. So all are withdrawn
//! and held here. To the layers above, the outage lasts until it is known which locks are lost.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;

use bftfs_fs::{Call, Credentials, Errno, Ino, Operation, Response, decode_outcome};
use bftfs_proto::client::{Failure, How};
use bftfs_proto::expired::EXPIRED_SESSIONS_MAX;
use bftfs_proto::types::{Mono, SessionId};
use bytes::Bytes;

use crate::behind::output::FileOutput;

/// The pause before a reclaim is repeated that has no final answer, in nanoseconds.
const RETRY_NANOS: u64 = 250_000_000;
/// Reclaims have the request numbers from here on.
const REQUESTS: u64 = 1 << 60;

/// What one operation reclaims.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Target {
    /// The locks of this file.
    File(Ino),
    /// The custody that has this file.
    Custody(Ino),
}

/// A request of the layers above that has no result.
#[derive(Debug)]
struct Request {
    operation: Bytes,
    how: How,
    needs_answer: bool,
    /// When it fails, if it is still held then.
    deadline: Mono,
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Reclaim {
    /// How long a request is held, unless it needs an answer.
    patience_nanos: u64,
    /// Those that the client below has.
    sent: BTreeMap<u64, Request>,
    held: BTreeMap<u64, Request>,
    /// Those that were withdrawn to be held, until the client below has confirmed that.
    recalled: BTreeSet<u64>,
    /// Those that the layers above have withdrawn while they were held.
    withdrawn: Vec<u64>,
    /// The sessions that may have left the locks. Requests are held unless it is empty.
    sessions: Vec<SessionId>,
    /// All that is reclaimed, and whether the replicas have given it back.
    targets: BTreeMap<Target, Option<bool>>,
    /// Files that have ceased to exist before anybody else had their locks. These stay for good.
    gone: BTreeSet<Target>,
    /// The reclaims under way, by their numbers.
    asked: BTreeMap<u64, Target>,
    count: u64,
    due: Option<Mono>,
    outputs: VecDeque<FileOutput>,
}

impl Request {
    fn held_from(self, now: Mono, patience_nanos: u64) -> Self {
        Self {
            deadline: now.after(if self.needs_answer { u64::MAX } else { patience_nanos }),
            ..self
        }
    }
}

impl Reclaim {
    pub(super) fn new(patience_nanos: u64) -> Self {
        Self { patience_nanos, ..Self::default() }
    }

    /// Notes an output of the layers above. Returns it unless it is held.
    pub(super) fn pass(&mut self, now: Mono, output: FileOutput) -> Option<FileOutput> {
        match output {
            FileOutput::Send { request, ref operation, how, needs_answer } => {
                let all = if self.sessions.is_empty() { &mut self.sent } else { &mut self.held };
                let new =
                    Request { operation: operation.clone(), how, needs_answer, deadline: now };
                all.insert(request, new.held_from(now, self.patience_nanos));
                self.sessions.is_empty().then_some(output)
            }
            FileOutput::Withdraw(request) if self.held.remove(&request).is_some() => {
                self.withdrawn.push(request);
                self.due = Some(now);
                None
            }
            FileOutput::Withdraw(request) => {
                self.sent.remove(&request);
                Some(output)
            }
            _ => Some(output),
        }
    }

    pub(super) fn poll_output(&mut self) -> Option<FileOutput> {
        self.outputs.pop_front()
    }

    pub(super) fn poll_timeout(&self) -> Option<Mono> {
        let deadlines = self.held.values().map(|held| held.deadline).filter(|at| at.0 < u64::MAX);
        deadlines.chain(self.due).min()
    }

    /// A session has ended. Without `targets` nothing is reclaimed, and the outcome is at hand.
    pub(super) fn begin(&mut self, now: Mono, session: SessionId, mut targets: BTreeSet<Target>) {
        self.gone.retain(|target| targets.remove(target));
        let asked = core::mem::take(&mut self.asked).into_keys();
        self.outputs.extend(asked.map(FileOutput::Withdraw));
        if !targets.is_empty() {
            self.outputs.extend(self.sent.keys().copied().map(FileOutput::Withdraw));
            self.recalled.extend(self.sent.keys());
            let sent = core::mem::take(&mut self.sent).into_iter();
            self.held.extend(sent.map(|(at, it)| (at, it.held_from(now, self.patience_nanos))));
        }
        if self.sessions.len() == EXPIRED_SESSIONS_MAX {
            self.sessions.remove(0);
        }
        self.sessions.push(session);
        self.targets = targets.into_iter().map(|target| (target, None)).collect();
        self.ask();
    }

    /// Sends the reclaims that have no answer, and are not under way.
    fn ask(&mut self) {
        let under_way: BTreeSet<Target> = self.asked.values().copied().collect();
        let open = self.targets.iter().filter(|it| it.1.is_none() && !under_way.contains(it.0));
        for (&target, _) in open {
            let (Target::File(ino) | Target::Custody(ino)) = target;
            let (sessions, is_custody) = (self.sessions.clone(), target == Target::Custody(ino));
            let operation = Operation::ReclaimLocks { ino, sessions, is_custody };
            let operation = Call { credentials: Credentials::default(), operation }.encode();
            let (request, how) = (REQUESTS + self.count, How::Ordered);
            self.count += 1;
            self.asked.insert(request, target);
            self.outputs.push_back(FileOutput::Send {
                request,
                operation,
                how,
                needs_answer: false,
            });
        }
    }

    /// Takes the result of a request. Returns whether it is for the layers above.
    pub(super) fn answered(
        &mut self,
        now: Mono,
        request: u64,
        result: &Result<Bytes, Failure>,
    ) -> bool {
        if request < REQUESTS {
            if self.recalled.remove(&request) && *result == Err(Failure::Deadline) {
                return false;
            }
            self.sent.remove(&request);
            self.held.remove(&request);
            return true;
        }
        let Some(target) = self.asked.remove(&request) else { return false };
        let is_back = match result.as_ref().map(decode_outcome) {
            // With EBUSY, another mount has the file in a delegation, and is asked to return it.
            Ok(Ok(Err(Errno::EBUSY)))
            | Err(Failure::Deadline | Failure::ResultLost | Failure::TooManySessions) => None,
            Ok(Ok(Ok(Response::Locked { any }))) => Some(any),
            Ok(Ok(Err(Errno::ENOENT))) => {
                self.gone.insert(target);
                Some(true)
            }
            _ => Some(false),
        };
        self.targets.insert(target, is_back);
        if is_back.is_none() {
            self.due.get_or_insert_with(|| now.after(RETRY_NANOS));
        }
        false
    }

    /// Repeats reclaims if that is due. Returns the requests that end without being sent.
    pub(super) fn on_timeout(&mut self, now: Mono) -> Vec<u64> {
        if self.due.take_if(|due| *due <= now).is_some() {
            self.ask();
        }
        let late = self.held.extract_if(.., |_, held| held.deadline <= now);
        self.withdrawn.drain(..).chain(late.map(|(request, _)| request)).collect()
    }

    /// What was given back and what was not, once all is known. [`Self::release`] has to follow.
    pub(super) fn outcome(&self) -> Option<BTreeMap<Target, bool>> {
        let all = self.targets.iter().map(|(target, is_back)| Some((*target, (*is_back)?)));
        let all = all.chain(self.gone.iter().map(|target| Some((*target, true))));
        let is_known = !self.sessions.is_empty() && self.asked.is_empty();
        is_known.then(|| all.collect())?
    }

    /// Sends the requests that are still held, in their order.
    pub(super) fn release(&mut self) {
        self.sessions.clear();
        self.targets.clear();
        for (&request, &Request { ref operation, how, needs_answer, .. }) in &self.held {
            let operation = operation.clone();
            self.outputs.push_back(FileOutput::Send { request, operation, how, needs_answer });
        }
        self.sent.append(&mut self.held);
    }

    /// Has an output of the layers above follow those that are queued here.
    pub(super) fn queue(&mut self, now: Mono, output: FileOutput) {
        let passed = self.pass(now, output);
        self.outputs.extend(passed);
    }
}
