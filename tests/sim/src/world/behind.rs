//! Mounts that write behind: a file client between the workload and their clients.

use bftfs_file_client::{AnswerStore, BehindStatus, FileClient, FileOutput, HostOutput};
use bftfs_fs::{Call, Operation, ROOT, encode_outcome};
use bftfs_proto::client::{ClientInput, How};
use bftfs_proto::types::{Mono, Now};
use bytes::Bytes;

use crate::coverage::Branch;
use crate::invariants::Violation;
use crate::workload::Workload;

use super::{Mount, World};

/// Whether a request carries changes that were acknowledged.
pub(super) fn is_log(operation: &Bytes) -> bool {
    let operation = Call::decode(operation).map(|call| call.operation);
    matches!(
        operation,
        Ok(Operation::Log { entries, .. } | Operation::LaneLog { entries, .. })
            if !entries.is_empty()
    )
}

pub(super) fn is_read_back(operation: &Bytes) -> bool {
    Call::decode(operation).is_ok_and(|call| matches!(call.operation, Operation::FullBlocks { .. }))
}

impl<W: Workload> World<W> {
    /// The file client of a mount, if it has one.
    pub(super) fn files(&self, id: Mount) -> Option<&FileClient> {
        let (host, _) = self.clients.get(&id)?;
        host.client.has_files.then(|| host.files())
    }

    pub(super) fn has_file_clients(&self) -> bool {
        self.clients.values().any(|(host, _)| host.client.has_files)
    }

    pub(super) fn behind_status(&self, id: Mount) -> BehindStatus {
        self.files(id).map(FileClient::status).unwrap_or_default()
    }

    /// Steps the file client of a mount.
    pub(super) fn step_files<T>(
        &mut self,
        id: Mount,
        step: impl FnOnce(&mut FileClient, Now, &dyn AnswerStore) -> T,
    ) -> Option<T> {
        let now = self.client_clock(id);
        let (host, _) = self.clients.get_mut(&id).filter(|(host, _)| host.client.has_files)?;
        Some(host.with_files(now, |files, cache| step(files, now, cache)))
    }

    /// Submits an operation of the workload: to write-behind, if the mount has it.
    pub(super) fn submit(
        &mut self,
        id: Mount,
        ticket: u64,
        operation: Bytes,
        how: How,
    ) -> Result<(), Violation> {
        if self.files(id).is_none() {
            let deadline = Mono(u64::MAX);
            return self.step_client(id, ClientInput::Submit { ticket, operation, how, deadline });
        }
        let call = Call::decode(&operation).expect("a workload that writes behind makes calls");
        let outcome = self.step_files(id, |files, now, cache| {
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
        self.drain_client(id)
    }

    pub(super) fn on_session_lost(&mut self, id: Mount) {
        self.reach(Branch::SessionLost);
        // Such sessions end sooner than a healthy mount may be away.
        if self.sessions_are_short() && self.files(id).is_some() {
            self.workload.excuse(id.0);
        }
    }

    /// A mount is killed. It counts what it has not sent as lost.
    pub(super) fn abandon(&mut self, id: Mount) {
        self.step_files(id, |files, now, cache| files.abandon(now.mono, cache));
        let Some((mut host, _)) = self.clients.remove(&id) else { return };
        while let Some(output) = host.poll_output(self.client_clock(id)) {
            if let HostOutput::Files(FileOutput::Lost { changes, .. }) = output {
                self.workload.lost(id.0, changes);
            }
        }
    }

    /// Has a mount return its delegations before its session is closed. False while it has some.
    pub(super) fn has_returned(&mut self, id: Mount) -> Result<bool, Violation> {
        self.step_files(id, |files, now, _| files.leave(now.mono));
        self.drain_client(id)?;
        let status = self.behind_status(id);
        Ok(status.delegations == 0 && status.unsent == 0)
    }
}
