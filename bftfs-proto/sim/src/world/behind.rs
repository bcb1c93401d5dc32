//! Mounts that write behind: a file client between the workload and their clients.

use std::cell::RefCell;
use std::collections::{BTreeSet, VecDeque};

use bftfs_fs::behind::BehindSettings;
use bftfs_fs::client::{AnswerStore, FileClient, FileOutput};
use bftfs_fs::{Call, Operation, ROOT, Response, encode_outcome};
use bftfs_proto::caching::CacheView;
use bftfs_proto::client::{Client, ClientEvent, ClientInput, Failure, How};
use bftfs_proto::types::{Mono, Now};
use bytes::Bytes;

use crate::coverage::Branch;
use crate::faults::Sabotage;
use crate::invariants::Violation;
use crate::workload::Workload;

use super::{Mount, World};

/// The tickets of requests that come from write-behind, above those of operations.
const REQUESTS: u64 = 1 << 40;

/// The number of a request, if it comes from write-behind.
pub(super) fn request_of(ticket: u64) -> Option<u64> {
    ticket.checked_sub(REQUESTS)
}

/// The file client of a mount.
#[derive(Debug)]
pub(super) struct Behind {
    pub(super) files: FileClient,
    /// Its outputs, and whether they follow from the end of a request that it withdrew.
    outputs: VecDeque<(FileOutput, bool)>,
    withdrawn: BTreeSet<u64>,
}

impl Behind {
    pub(super) fn new(settings: BehindSettings) -> Self {
        let files = FileClient::new(settings);
        Self { files, outputs: VecDeque::new(), withdrawn: BTreeSet::new() }
    }

    fn take_outputs(&mut self, is_withdrawn: bool) {
        let outputs = std::iter::from_fn(|| self.files.poll_output());
        self.outputs.extend(outputs.map(|output| (output, is_withdrawn)));
    }

    fn next_output(&mut self) -> Option<(FileOutput, bool)> {
        self.take_outputs(false);
        self.outputs.pop_front()
    }
}

/// Whether a request carries changes that were acknowledged.
fn is_log(operation: &Bytes) -> bool {
    let operation = Call::decode(operation).map(|call| call.operation);
    matches!(operation, Ok(Operation::Log { entries, .. }) if !entries.is_empty())
}

/// The cache of a mount's client.
struct Cache<'a> {
    client: RefCell<&'a mut Client>,
    now: Mono,
    /// See [`Sabotage::TrustDelegation`].
    trusts: bool,
}

impl AnswerStore for Cache<'_> {
    fn lookup(&self, key: &Bytes) -> Option<Bytes> {
        let trust = self.trusts.then(|| encode_outcome(&Ok(Response::Done)));
        trust.or_else(|| self.client.borrow_mut().lookup(self.now, key))
    }

    fn read_cache<T>(&self, read: impl FnOnce(&mut dyn CacheView) -> Option<T>) -> Option<T> {
        self.client.borrow_mut().read_cache(self.now, read)
    }
}

impl<W: Workload> World<W> {
    /// Steps the file client of a mount.
    fn step_behind<T>(
        &mut self,
        id: Mount,
        step: impl FnOnce(&mut FileClient, Now, &Cache<'_>) -> T,
    ) -> Option<T> {
        let now = self.client_clock(id);
        let trusts = self.plan.sabotage == Some(Sabotage::TrustDelegation);
        let (client, _) = self.clients.get_mut(&id)?;
        let cache = Cache { client: RefCell::new(client), now: now.mono, trusts };
        self.behind.get_mut(&id).map(|behind| step(&mut behind.files, now, &cache))
    }

    /// Submits an operation of the workload: to write-behind, if the mount has it.
    pub(super) fn submit(
        &mut self,
        id: Mount,
        ticket: u64,
        operation: Bytes,
        how: How,
    ) -> Result<(), Violation> {
        if !self.behind.contains_key(&id) {
            return self.submit_to_client(id, ticket, operation, how);
        }
        let call = Call::decode(&operation).expect("a workload that writes behind makes calls");
        let outcome = self.step_behind(id, |files, now, cache| {
            // The workload has no other word for fsync.
            if call.operation == Operation::Null {
                files.flush(now.mono, ticket, ROOT);
                return None;
            }
            files.submit(now, ticket, (call, how), cache)
        });
        if let Some(outcome) = outcome.flatten() {
            self.complete(ticket, Ok(encode_outcome(&outcome)))?;
        }
        self.drain_behind(id)
    }

    fn submit_to_client(
        &mut self,
        id: Mount,
        ticket: u64,
        operation: Bytes,
        how: How,
    ) -> Result<(), Violation> {
        let deadline = Mono(u64::MAX);
        self.step_client(id, ClientInput::Submit { ticket, operation, how, deadline })
    }

    pub(super) fn step_client(&mut self, id: Mount, input: ClientInput) -> Result<(), Violation> {
        let now = self.client_clock(id);
        if let Some((client, _)) = self.clients.get_mut(&id) {
            client.handle(now, input);
        }
        self.drain_client(id)
    }

    fn drain_behind(&mut self, id: Mount) -> Result<(), Violation> {
        while let Some((output, is_withdrawn)) =
            self.behind.get_mut(&id).and_then(Behind::next_output)
        {
            match output {
                FileOutput::Send { request, operation, how, .. } => {
                    if is_log(&operation) {
                        self.reach(Branch::Log);
                    }
                    let operation = self.workload.wrap(operation);
                    self.submit_to_client(id, REQUESTS + request, operation, how)?;
                }
                FileOutput::Withdraw(request) => {
                    self.behind.get_mut(&id).map(|behind| behind.withdrawn.insert(request));
                    self.step_client(id, ClientInput::Withdraw(REQUESTS + request))?;
                }
                // It withdraws only the changes of a session that is lost.
                FileOutput::Complete { ticket, result: Err(Failure::Deadline) } if is_withdrawn => {
                    self.complete(ticket, Err(Failure::SessionLost))?;
                }
                FileOutput::Complete { ticket, result } => {
                    self.complete(ticket, result.map(|outcome| encode_outcome(&outcome)))?;
                }
                FileOutput::Undecodable => return Err("I13: an answer is malformed".into()),
                FileOutput::Rescue(_) | FileOutput::Late(_) => {}
                FileOutput::Lost { changes, .. } => {
                    self.reach(Branch::Loss);
                    self.workload.lost(id.0, changes);
                }
            }
        }
        self.arm_client(id);
        Ok(())
    }

    pub(super) fn answer_behind(
        &mut self,
        id: Mount,
        request: u64,
        result: Result<Bytes, Failure>,
    ) -> Result<(), Violation> {
        self.behind.get_mut(&id).into_iter().for_each(|behind| behind.take_outputs(false));
        self.step_behind(id, |files, now, cache| files.answered(now.mono, request, result, cache));
        if let Some(behind) = self.behind.get_mut(&id) {
            let is_withdrawn = behind.withdrawn.remove(&request);
            behind.take_outputs(is_withdrawn);
        }
        self.drain_behind(id)
    }

    pub(super) fn tell_behind(&mut self, id: Mount, event: &ClientEvent) -> Result<(), Violation> {
        if matches!(event, ClientEvent::SessionLost) {
            self.reach(Branch::SessionLost);
            // Such sessions end sooner than a healthy mount may be away.
            if self.sessions_are_short() && self.behind.contains_key(&id) {
                self.workload.excuse(id.0);
            }
        }
        self.step_behind(id, |files, now, cache| files.handle(now.mono, event, cache));
        self.drain_behind(id)
    }

    /// Has write-behind handle what is due.
    pub(super) fn wake_behind(&mut self, id: Mount) -> Result<(), Violation> {
        self.step_behind(id, |files, now, cache| {
            if files.poll_timeout().is_some_and(|due| due <= now.mono) {
                files.on_timeout(now.mono, cache);
            }
        });
        self.drain_behind(id)
    }

    /// A mount is killed. It counts what it has not sent as lost.
    pub(super) fn abandon(&mut self, id: Mount) {
        self.step_behind(id, |files, now, cache| files.abandon(now.mono, cache));
        let Some(mut behind) = self.behind.remove(&id) else { return };
        while let Some((output, _)) = behind.next_output() {
            if let FileOutput::Lost { changes, .. } = output {
                self.workload.lost(id.0, changes);
            }
        }
    }

    /// Has a mount return its delegations before its session is closed. False while it has some.
    pub(super) fn has_returned(&mut self, id: Mount) -> Result<bool, Violation> {
        self.step_behind(id, |files, now, _| files.leave(now.mono));
        self.drain_behind(id)?;
        let status = self.behind.get(&id).map(|behind| behind.files.status()).unwrap_or_default();
        Ok(status.delegations == 0 && status.unsent == 0)
    }
}
