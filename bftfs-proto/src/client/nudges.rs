//! Counts nudges. One is accepted from w replicas, so that faulty ones cause no useless requests.

use alloc::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::types::{Mono, ReplicaId, SessionId};

use super::{Client, ClientEvent, ClientOutput};

/// Nudges of one replica that fewer than w have sent so far. With more, those of that replica are
/// dropped. The others' stay: a holder that is not nudged loses its delegations.
const NUDGES_MAX: usize = 1024;
/// How long the other replicas may take to send a nudge that was accepted, in nanoseconds.
const LATE_NANOS: u64 = 2_000_000_000;

/// The nudges of one replica.
#[derive(Debug, Default)]
struct Sender {
    /// Those that fewer than w have sent.
    sent: BTreeSet<Bytes>,
    /// Those that were accepted without it: how often, and until when they are expected. They must
    /// not be accepted again, when a holder may have another delegation of the directory.
    late: BTreeMap<Bytes, (u32, Mono)>,
}

impl Sender {
    fn add(&mut self, about: &Bytes, now: Mono) {
        match self.late.remove(about).filter(|(_, until)| now < *until) {
            Some((1, _)) => {}
            Some((count, until)) => drop(self.late.insert(about.clone(), (count - 1, until))),
            None => {
                if self.sent.len() == NUDGES_MAX {
                    self.sent.clear();
                }
                self.sent.insert(about.clone());
            }
        }
    }

    fn accepted(&mut self, about: &Bytes, now: Mono) {
        if self.sent.remove(about) {
            return;
        }
        if self.late.len() == NUDGES_MAX {
            self.late.clear();
        }
        let earlier = self.late.get(about).filter(|(_, until)| now < *until);
        let (count, until) = earlier.copied().unwrap_or((0, now.after(LATE_NANOS)));
        self.late.insert(about.clone(), (count.saturating_add(1), until));
    }
}

#[derive(Debug, Default)]
pub(super) struct Nudges(BTreeMap<ReplicaId, Sender>);

impl Client {
    /// Nudges for other sessions are ignored: mounts that share a certificate may receive each
    /// other's.
    pub(super) fn on_nudge(&mut self, from: ReplicaId, session: SessionId, about: Bytes) {
        if from.0 as usize >= self.cluster.n() || self.session != Some(session) {
            return;
        }
        let senders = &mut self.nudges.0;
        senders.entry(from).or_default().add(&about, self.now);
        if senders.values().filter(|it| it.sent.contains(&about)).count() >= self.cluster.weak() {
            for id in self.cluster.ids() {
                senders.entry(id).or_default().accepted(&about, self.now);
            }
            self.stats.nudges += 1;
            self.outputs.push_back(ClientOutput::Event(ClientEvent::Nudge(about)));
        }
    }
}
