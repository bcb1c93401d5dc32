//! The report of a replica.

use std::collections::{BTreeMap, BTreeSet};

use bftfs_net::counters::CounterReport;
use bftfs_proto::config::{CHECKPOINT_INTERVAL_SEQS, quorum};
use bftfs_proto::replica::ReplicaStatus;
use rustix::time::{ClockId, clock_gettime};
use serde::Serialize;

use crate::certified::Certified;
use crate::certifier::CheckpointRequests;
use crate::disk_space::DiskReport;
use crate::store::StoreReport;

/// The lag above which a replica is not ready, in batches.
const LAG_MAX: u64 = CHECKPOINT_INTERVAL_SEQS;

/// The state of a replica and its counters since the start.
#[derive(Debug, Serialize)]
pub struct StatusReport {
    pub(crate) pid: u32,
    /// The version of the program.
    pub(crate) version: &'static str,
    /// What this program can do, and what the cluster uses.
    pub(crate) level: u32,
    pub(crate) agreed_level: u32,
    /// The replicas that have not reported the level of this program.
    pub(crate) below_level: Vec<u32>,
    /// The name of the cluster.
    pub(crate) cluster: String,
    /// The number of replicas of the cluster.
    pub(crate) replicas: usize,
    #[serde(flatten)]
    pub(crate) replica: ReplicaStatus,
    /// Why it does not take part in the agreement at the moment, if so.
    pub(crate) unready: Option<String>,
    /// The members that are connected, such as "replica 2" and "client 1".
    pub(crate) connected: BTreeSet<String>,
    pub(crate) messages_sent: u64,
    pub(crate) messages_received: u64,
    pub(crate) bytes_sent: u64,
    pub(crate) bytes_received: u64,
    pub(crate) fsyncs: u64,
    /// Processor time of all threads, in microseconds.
    pub(crate) cpu_us: u64,
    /// Whole days until its certificate or that of the CA expires.
    pub(crate) certificate_days: Option<i64>,
    pub(crate) disk: DiskReport,
    pub(crate) store: StoreReport,
    /// Messages that no correct member sends, by sender and reason.
    pub(crate) caught: Caught,
    /// The names of the proofs against members that `bftfs-node evidence` shows.
    pub(crate) proofs: BTreeSet<String>,
    pub(crate) counters: CounterReport,
    /// Whether it recovers without its state. `listening` is null until it knows its bounds.
    pub(crate) recovering: bool,
    /// The checkpoints that backups have asked for.
    pub(crate) checkpoints: CheckpointRequests,
    /// Only for the command `certificate`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) certified: Option<Certified>,
}

impl StatusReport {
    /// Judges whether the replica takes part in the agreement.
    pub(crate) fn judged(self) -> Self {
        Self { unready: self.why_unready(), ..self }
    }

    fn why_unready(&self) -> Option<String> {
        let ReplicaStatus { active, transferring, listening, diverged, view, .. } = &self.replica;
        let lag = self.lag();
        let why = match () {
            () if *diverged => "its state differs from that of a quorum",
            () if listening.is_some() => "it recovers without its state and does not vote",
            () if *transferring => "it fetches the state from other replicas",
            () if !self.hears_quorum() => "it hears fewer replicas than a quorum",
            () if !active => return Some(format!("view {view} has not begun")),
            () if lag > LAG_MAX => return Some(format!("it is {lag} batches behind")),
            () if self.replica.promises.silent_ms > 0 => {
                "it answers nobody yet: clients may rely on promises of its last run"
            }
            () => return None,
        };
        Some(why.to_owned())
    }

    /// Whether a quorum, including this replica, is connected and has said how far it is. Without,
    /// the lag is unknown.
    fn hears_quorum(&self) -> bool {
        let peers = self.replica.peers.iter();
        let heard = peers.filter(|peer| self.connected.contains(&format!("replica {}", peer.id)));
        heard.count() + 1 >= quorum(self.replicas)
    }

    /// The number of batches that this replica has not executed although others have. At least one
    /// of those that say so is correct.
    pub(crate) fn lag(&self) -> u64 {
        let executed = self.replica.peers.iter().map(|peer| peer.last_executed);
        let mut executed: Vec<u64> = executed.collect();
        executed.sort_unstable_by(|a, b| b.cmp(a));
        let known = executed.get((self.replicas - 1) / 3).copied().unwrap_or(0);
        known.saturating_sub(self.replica.last_executed)
    }
}

/// Counts by member and reason.
pub(crate) type Caught = BTreeMap<String, BTreeMap<String, u64>>;

/// Reasons to reject a message that no correct replica gives. Others are normal: a message was late
/// or repeated, a clock is wrong. A wrong signature may be that of a client whose request was
/// passed on.
const REPLICA_FAULTS: &[&str] =
    &["Mac", "Malformed", "Shape", "Size", "Role", "Conflict", "Hash", "Testimony", "Choice"];
/// The same for clients. A replica that does not know a client yet rejects its role.
const CLIENT_FAULTS: &[&str] = &["Mac", "Malformed", "Shape", "Size", "Signature"];

/// Selects the faults from what the core and the links rejected.
pub(crate) fn caught(core: &Caught, links: &BTreeMap<String, u64>) -> Caught {
    let core = core.iter().flat_map(|(who, reasons)| {
        reasons.iter().map(move |(why, count)| (who.as_str(), why.as_str(), *count))
    });
    let links = links.iter().filter_map(|(reject, count)| {
        let (who, why) = reject.split_once(": ")?;
        Some((who, why, *count))
    });
    let mut caught = Caught::new();
    for (who, why, count) in core.chain(links) {
        let faults = if who.starts_with("replica") { REPLICA_FAULTS } else { CLIENT_FAULTS };
        if who != "nobody" && faults.contains(&why) {
            *caught.entry(who.to_owned()).or_default().entry(why.to_owned()).or_default() += count;
        }
    }
    caught
}

/// Processor time of this process, in microseconds.
pub(crate) fn cpu_us() -> u64 {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    let seconds = u64::try_from(time.tv_sec).unwrap_or_default();
    seconds * 1_000_000 + u64::try_from(time.tv_nsec).unwrap_or_default() / 1000
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_no_correct_member_sends_is_a_fault() {
        let reasons = |reasons: &[&str]| -> BTreeMap<String, u64> {
            reasons.iter().map(|why| ((*why).to_owned(), 2)).collect()
        };
        let core = Caught::from([
            ("replica 2".into(), reasons(&["Stale", "Conflict", "Signature", "Time"])),
            ("client 1".into(), reasons(&["Signature", "Role"])),
            ("nobody".into(), reasons(&["Signature"])),
        ]);
        let links = reasons(&["replica 2: Mac", "client 1: too many connections", "nobody: Mac"]);
        let expected = Caught::from([
            ("replica 2".into(), reasons(&["Conflict", "Mac"])),
            ("client 1".into(), reasons(&["Signature"])),
        ]);
        assert_eq!(caught(&core, &links), expected);
    }
}
