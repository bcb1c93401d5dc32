//! The outputs of a replica that its driver has not taken yet.

use alloc::collections::VecDeque;

use crate::codec;
use crate::config::RECORD_BYTES_MAX;
use crate::engine::{Output, Record, To};
use crate::message::Message;
use crate::types::{Lsn, Principal, ReplicaId};

/// Records, messages and all other outputs, in order.
#[derive(Debug, Default)]
pub(super) struct Outputs {
    queue: VecDeque<Output>,
    appended: Lsn,
}

impl Outputs {
    /// The number of the last record appended.
    pub(super) fn appended(&self) -> Lsn {
        self.appended
    }

    pub(super) fn append(&mut self, record: Record) {
        assert!(codec::size(&record) <= RECORD_BYTES_MAX, "a record fits the journal");
        self.appended.0 += 1;
        self.push(Output::Append(record));
    }

    /// Sends a message after everything appended so far is durable.
    pub(super) fn send(&mut self, to: Principal, message: Message) {
        self.send_after(self.appended, to, message);
    }

    pub(super) fn send_to(&mut self, to: ReplicaId, message: Message) {
        self.send(Principal::Replica(to), message);
    }

    pub(super) fn send_after(&mut self, after: Lsn, to: Principal, message: Message) {
        self.push(Output::Send { to: To::One(to), message, after });
    }

    pub(super) fn push(&mut self, output: Output) {
        self.queue.push_back(output);
    }

    pub(super) fn pop(&mut self) -> Option<Output> {
        self.queue.pop_front()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Drops what the driver has not taken, also the records.
    pub(super) fn clear(&mut self) {
        let records = self.queue.drain(..).filter(|output| matches!(output, Output::Append(_)));
        self.appended.0 -= records.count() as u64;
    }
}
