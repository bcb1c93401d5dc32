//! What a running replica does for a backup: it has the cluster reach a checkpoint that contains
//! everything acknowledged so far, and shows the certificate.
//!
//! The replica orders an operation that does nothing. Whatever was acknowledged before comes before
//! it, also if this replica lags or the primary lies. More such operations lead an idle cluster to
//! its next checkpoint. Replicas of every release execute them.
//!
//! The replica also wants checkpoints for itself: to free its journal, and after a batch has read
//! contents that may be cold.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use bftfs_fs::Operation;
use bftfs_fs::policy::Reporter;
use bftfs_proto::frame::Verified;
use bftfs_proto::message::{Answer, Checkpoint, Message, Phase, StateRoot, Tag};
use bftfs_proto::replica::{Replica, Setup};
use bftfs_proto::service::Service;
use bftfs_proto::types::{Mono, Seq, Wall};
use serde::{Deserialize, Serialize};

/// Stable checkpoints whose certificates are kept. The store is a few behind the last one.
const RECENT_MAX: usize = 64;
/// After a checkpoint that followed a read of contents, no other is sought for that reason for so
/// many nanoseconds.
const READS_PAUSE_NANOS: u64 = 60_000_000_000;

/// The requests for a checkpoint since the replica started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckpointRequests {
    /// Their number.
    pub requested: u64,
    /// For so many of them, `seq` is known.
    pub served: u64,
    /// A checkpoint from this one on has everything that was acknowledged before them.
    pub seq: u64,
}

/// Serves the requests of backups.
#[derive(Debug)]
pub struct Certifier {
    /// Sequence numbers between two checkpoints.
    interval: u64,
    /// Orders the operations, beside the reports of the policy.
    client: Reporter,
    requests: CheckpointRequests,
    /// The number of requests that came before the operation that is under way, if it is their
    /// first.
    serving: Option<u64>,
    /// That operation is decided.
    is_placed: bool,
    is_due: bool,
    /// The checkpoint that the replica wants for itself.
    wanted: u64,
    /// A batch after the stable checkpoint that has read contents which may be cold.
    read: Option<Seq>,
    reads_paused_until: Mono,
    recent: VecDeque<(StateRoot, Vec<Checkpoint>)>,
}

impl Certifier {
    pub(crate) fn new(setup: &Setup) -> Self {
        Self {
            interval: setup.cluster.checkpoint_interval,
            client: Reporter::new(setup.me, setup.cluster.id, setup.signer.clone()),
            requests: CheckpointRequests::default(),
            serving: None,
            is_placed: false,
            is_due: false,
            wanted: 0,
            read: None,
            reads_paused_until: Mono(0),
            recent: VecDeque::new(),
        }
    }

    /// How far the requests are served.
    pub fn requests(&self) -> CheckpointRequests {
        self.requests
    }

    /// Somebody wants a checkpoint.
    pub fn request(&mut self) {
        self.requests.requested += 1;
        self.is_due = true;
    }

    /// Leads the cluster to the checkpoint that contains this batch, which frees the journal.
    pub(crate) fn hasten(&mut self, seq: Seq) {
        self.wanted = self.wanted.max(seq.0.next_multiple_of(self.interval));
    }

    /// Until a checkpoint follows a batch, a replica that restarts or lags must execute it, and the
    /// blocks that it has read may be gone by then. An idle cluster would never get there.
    pub(crate) fn follow_reads(&mut self, replica: &Replica<impl Service>, now: Mono) {
        let (last, stable) = (replica.last_full_read(), replica.stable());
        if self.read.take_if(|seq| *seq <= stable).is_some() {
            self.reads_paused_until = now.after(READS_PAUSE_NANOS);
        }
        if last > stable && replica.may_lack_blocks() {
            let seq = *self.read.get_or_insert(last);
            if self.reads_paused_until <= now {
                self.hasten(seq);
            }
        }
    }

    /// Whether the next operation is to be submitted at once, and not with the next tick.
    pub fn is_due(&self) -> bool {
        self.is_due
    }

    /// The request to submit now, if any.
    pub(crate) fn next(
        &mut self,
        replica: &Replica<impl Service>,
        now: Wall,
    ) -> Option<Verified<Message>> {
        self.is_due = false;
        if self.client.is_free() {
            let requests = &mut self.requests;
            if core::mem::take(&mut self.is_placed)
                && let Some(served) = self.serving
            {
                requests.served = served;
                requests.seq = replica.executed().0.next_multiple_of(self.interval);
            }
            self.serving = (requests.requested > requests.served).then_some(requests.requested);
            if self.serving.is_some() || replica.reached().0 < requests.seq.max(self.wanted) {
                self.client.report(now, Operation::Null);
            }
        }
        self.client.pending()
    }

    /// Handles a reply of this replica to itself.
    pub(crate) fn on_reply(&mut self, message: &Message) {
        let Message::Reply(reply) = message else { return };
        // The place of the first operation is certain only once it is decided. The request is
        // repeated until the reply says so.
        let is_first = self.serving.is_some() && matches!(reply.tag, Tag::Ordered(..));
        if self.client.is_free() || is_first && reply.basis.phase != Phase::Decided {
            return;
        }
        self.client.on_reply(message);
        if self.client.is_free() {
            let is_executed = matches!(reply.answer, Some(Answer::Result(_)));
            self.is_placed = is_first && is_executed;
            // After a refusal there is a pause.
            self.is_due |= is_executed || matches!(reply.answer, Some(Answer::Opened(_)));
        }
    }

    /// Remembers the certificate of the last stable checkpoint.
    pub(crate) fn watch(&mut self, replica: &Replica<impl Service>) {
        if self.recent.back().is_some_and(|(root, _)| root.seq == replica.stable()) {
            return;
        }
        let Some((root, certificate)) = replica.stable_certificate() else { return };
        if self.recent.len() == RECENT_MAX {
            self.recent.pop_front();
        }
        self.recent.push_back((root, certificate.to_vec()));
    }

    /// The proof of a checkpoint, if that was stable here of late.
    pub fn certificate(&self, seq: Seq) -> Option<(StateRoot, Vec<Checkpoint>)> {
        self.recent.iter().find(|(root, _)| root.seq == seq).cloned()
    }
}
