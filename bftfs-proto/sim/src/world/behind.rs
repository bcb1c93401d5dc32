//! Mounts that write behind: between the workload and their clients.

use std::cell::RefCell;

use bftfs_fs::behind::{BehindOutput, CachedRead, WriteBehind};
use bftfs_fs::{Call, Operation, ROOT, Response, encode_outcome, nudged_delegation};
use bftfs_proto::client::{ClientEvent, ClientInput, Failure, How};
use bftfs_proto::types::Mono;
use bytes::Bytes;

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

impl<W: Workload> World<W> {
    /// Steps the write-behind of a mount. It may look into the cache of the mount's client.
    fn step_behind<T>(
        &mut self,
        id: Mount,
        step: impl FnOnce(&mut WriteBehind, Mono, CachedRead<'_>) -> T,
    ) -> Option<T> {
        let now = self.client_clock(id).mono;
        let trusts = self.plan.sabotage == Some(Sabotage::TrustDelegation);
        let (client, _) = self.clients.get_mut(&id)?;
        let client = RefCell::new(client);
        let known = |question: &Bytes| {
            let trust = trusts.then(|| encode_outcome(&Ok(Response::Done)));
            trust.or_else(|| client.borrow_mut().known(now, question))
        };
        self.behind.get_mut(&id).map(|behind| step(behind, now, &known))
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
        let call = Call::decode(&operation).map(|call| call.operation);
        let result = self.step_behind(id, |behind, now, known| {
            // The workload has no other word for fsync.
            if call == Ok(Operation::Null) {
                behind.flush(now, ticket, ROOT);
                return None;
            }
            behind.submit(now, ticket, operation, how, known)
        });
        if let Some(result) = result.flatten() {
            self.complete(ticket, Ok(result))?;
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
        let (now, deadline) = (self.client_clock(id), Mono(u64::MAX));
        if let Some((client, _)) = self.clients.get_mut(&id) {
            client.handle(now, ClientInput::Submit { ticket, operation, how, deadline });
        }
        self.drain_client(id)
    }

    fn drain_behind(&mut self, id: Mount) -> Result<(), Violation> {
        while let Some(output) = self.behind.get_mut(&id).and_then(WriteBehind::poll_output) {
            match output {
                BehindOutput::Send { request, operation, how } => {
                    self.submit_to_client(id, REQUESTS + request, operation, how)?;
                }
                BehindOutput::Complete { ticket, result } => self.complete(ticket, result)?,
                #[expect(deprecated, reason = "it is never returned")]
                BehindOutput::Nudge(_) | BehindOutput::Rescue(_) | BehindOutput::Late(_) => {}
                BehindOutput::Lost { changes, .. } => self.workload.lost(id.0, changes),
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
        self.step_behind(id, |behind, now, known| behind.answered(now, request, result, known));
        self.drain_behind(id)
    }

    pub(super) fn tell_behind(&mut self, id: Mount, event: &ClientEvent) -> Result<(), Violation> {
        // Such sessions end sooner than a healthy mount may be away.
        if matches!(event, ClientEvent::SessionLost) && self.sessions_are_short() {
            self.workload.excuse(id.0);
        }
        self.step_behind(id, |behind, now, known| match event {
            ClientEvent::Nudge(about) => {
                let top = nudged_delegation(about);
                if let Some(top) = top {
                    behind.wanted(now, top);
                }
            }
            ClientEvent::SessionLost => behind.session_lost(now, known),
            ClientEvent::Late(_) => {}
        });
        self.drain_behind(id)
    }

    /// Has write-behind handle what is due.
    pub(super) fn wake_behind(&mut self, id: Mount) -> Result<(), Violation> {
        self.step_behind(id, |behind, now, known| {
            if behind.poll_timeout().is_some_and(|due| due <= now) {
                behind.on_timeout(now, known);
            }
        });
        self.drain_behind(id)
    }

    /// Has a mount return its delegations before its session is closed. False while it has some.
    pub(super) fn has_returned(&mut self, id: Mount) -> Result<bool, Violation> {
        self.step_behind(id, |behind, now, _| behind.leave(now));
        self.drain_behind(id)?;
        let status = self.behind.get(&id).map(WriteBehind::status).unwrap_or_default();
        Ok(status.delegations == 0 && status.unsent == 0)
    }
}
