//! The report of a replica.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use bftfs_config::input::printable;
use bftfs_fs::history::{history, holds_taken, reservations};
use bftfs_fs::policy::DiskReport;
use bftfs_fs::{Capacity, DiskSpace, agreed_capacity, approvals, registry, reported_disk};
use bftfs_host::CheckpointRequests;
use bftfs_net::counters::CounterReport;
use bftfs_net::{LinkFailure, Links};
use bftfs_proto::config::{CHECKPOINT_INTERVAL_SEQS, quorum};
use bftfs_proto::replica::ReplicaStatus;
use bftfs_proto::types::{ClientId, Principal, ReplicaId, Wall};
use bftfs_state::Tree;
use bftfs_store::StoreReport;
use rustix::time::{ClockId, clock_gettime};
use serde::Serialize;

use super::members::{self, Faults, Holder};
use super::organisations::Organisations;
use super::recovery;
use super::room::{LowRoom, Packs};
use super::stall::Stall;
use super::verdict::{Facts, Seat, Trouble, Verdict};
use super::views::why_not_begun;
use super::watch::Findings;
use crate::certified::Certified;
use crate::history::HistoryReport;
use crate::reservations::ReservationReport;

/// The lag above which a replica is not ready, in batches.
const LAG_MAX: u64 = CHECKPOINT_INTERVAL_SEQS;
const STALLED: &str = "it is stalled: check its disk and log";

/// The state of a replica and its counters since the start.
#[derive(Debug, Serialize)]
pub(crate) struct StatusReport {
    pub(crate) pid: u32,
    /// What it had executed some seconds ago. What others said last may be a second old.
    #[serde(skip)]
    pub(crate) executed_earlier: u64,
    #[serde(skip)]
    pub(crate) awaits_room: bool,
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
    pub(crate) stall: Option<Stall>,
    /// The replicas that began with another state. The verdict names them.
    #[serde(skip)]
    pub(crate) other_origins: BTreeSet<u32>,
    /// Why there is no link to a replica, as far as that is known. The verdict says it.
    #[serde(skip)]
    pub(crate) link_failures: BTreeMap<ReplicaId, LinkFailure>,
    /// How many more faults the cluster can take, and what is to be done.
    pub(crate) verdict: Verdict,
    #[serde(flatten)]
    pub(crate) findings: Findings,
    /// About how many files it has open, and its limit.
    pub(crate) file_descriptors: [u64; 2],
    /// By how much agreed time is ahead of its clock. That of an idle cluster is behind.
    pub(crate) time_ahead_secs: u64,
    #[serde(flatten)]
    pub(crate) agreed: Agreed,
    #[serde(serialize_with = "members::names")]
    pub(crate) connected: BTreeSet<Principal>,
    pub(crate) messages_sent: u64,
    pub(crate) messages_received: u64,
    pub(crate) bytes_sent: u64,
    pub(crate) bytes_received: u64,
    pub(crate) fsyncs: u64,
    /// Processor time of all threads, in microseconds.
    pub(crate) cpu_us: u64,
    /// Lines that the log did not take.
    pub(crate) log_lines_dropped: u64,
    /// Whole days until its certificate or that of the CA expires.
    pub(crate) certificate_days: Option<i64>,
    /// The same for the CA, and for the certificate that each member has shown last.
    pub(crate) certificates: BTreeMap<Holder, i64>,
    pub(crate) disk: DiskReport,
    pub(crate) store: StoreReport,
    /// Bytes of blocks that were read from packs, except for scrubbing and cleaning.
    pub(crate) store_read_bytes: u64,
    /// Messages that no correct member sends, by sender and reason.
    pub(crate) caught: Faults,
    /// The names of the proofs against members that `bftfs-node evidence` shows.
    pub(crate) proofs: BTreeSet<String>,
    pub(crate) counters: CounterReport,
    /// Whether it recovers without its state. `listening` is null until it knows its bounds.
    pub(crate) recovering: bool,
    /// Whether it waits to hear that its key has not voted with other data.
    pub(crate) is_new: bool,
    /// The checkpoints that backups have asked for.
    pub(crate) checkpoints: CheckpointRequests,
    /// Only for the command `certificate`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) certified: Option<Certified>,
    /// Only for the command `purge`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) purge: Option<Purging>,
}

/// What `bftfs-node purge` waits for.
#[derive(Debug, Serialize, serde::Deserialize)]
pub struct Purging {
    /// Some inodes without a name, which mounts may have open.
    pub removed_files: Vec<u64>,
    /// An erasure is under way.
    pub is_erasing: bool,
    /// See [`bftfs_fs::GarbageRounds::look`].
    pub garbage_round: Option<u64>,
    /// The number of the stored checkpoint.
    pub stored_seq: u64,
    /// The packs and objects.
    pub store: bftfs_store::PurgeReport,
    /// No segment is left from before the last purge.
    pub is_journal_purged: bool,
    /// The snapshots that keep removed files, or how far the search for them has come. Each
    /// command continues it, and a purge begins it anew.
    pub snapshots: Result<Vec<String>, u64>,
    /// The data directory.
    pub data: String,
}

/// What the replicas have agreed on, as far as operators look at it.
#[derive(Debug, Serialize)]
pub(crate) struct Agreed {
    /// By the ids of the replicas.
    addresses: Vec<SocketAddr>,
    /// Who runs each replica, if that is known.
    organisations: Vec<Option<String>>,
    /// What each replica reports of its disk.
    disks: Vec<DiskSpace>,
    /// The names of the clients, by "client 1" and so on.
    names: BTreeMap<String, String>,
    #[serde(skip)]
    revoked: BTreeSet<ClientId>,
    pub(super) capacity: Capacity,
    /// Requests of administrators that wait for others.
    waiting_approvals: usize,
    #[serde(skip)]
    weak_approvals: Option<String>,
    pub(super) history: HistoryReport,
    pub(super) holds: usize,
    pub(super) reservations: Vec<ReservationReport>,
}

impl Agreed {
    /// Reads it from the state. `names` are those of the cluster file.
    pub(crate) fn of(
        tree: &Tree,
        links: &Links,
        mut names: BTreeMap<String, String>,
        organisations: &Organisations,
        now: Wall,
    ) -> Self {
        let ids = || (0..).map(ReplicaId).take(links.replicas());
        let named = registry::clients(tree).filter(|(_, client)| !client.name.is_empty());
        names.extend(named.map(|(id, client)| (Principal::Client(id).to_string(), client.name)));
        let revoked = registry::clients(tree).filter(|(_, client)| client.rule.is_none());
        let history = history(tree);
        let name_of = |id| names.get(&Principal::Client(id).to_string()).cloned();
        Self {
            reservations: ReservationReport::all(&reservations(tree), &history, name_of),
            addresses: ids().filter_map(|id| links.address_of(id)).collect(),
            organisations: ids().map(|id| organisations.of(id, tree)).collect(),
            disks: ids().map(|id| reported_disk(tree, id)).collect(),
            names,
            revoked: revoked.map(|(id, _)| id).collect(),
            capacity: agreed_capacity(tree),
            waiting_approvals: approvals::waiting(tree, now),
            weak_approvals: super::approvals::advice(
                tree,
                links.replicas(),
                organisations.is_joint(),
            ),
            history: HistoryReport::new(&history, now),
            holds: holds_taken(tree),
        }
    }

    /// The bytes, inodes and memory that are left of all reservations.
    pub(super) fn reserved(&self) -> [u64; 3] {
        let left =
            |it: &ReservationReport, part: usize| it.left.parts()[part].max(0).unsigned_abs();
        std::array::from_fn(|part| self.reservations.iter().map(|it| left(it, part)).sum())
    }

    /// What is reserved counts as used.
    fn used_percent(&self) -> u64 {
        let Capacity { bytes, used_bytes, inodes, used_inodes, memory_bytes, used_memory_bytes } =
            self.capacity;
        let parts = [(used_bytes, bytes), (used_inodes, inodes), (used_memory_bytes, memory_bytes)];
        let percent = |((used, of), reserved): ((u64, u64), u64)| {
            used.saturating_add(reserved).saturating_mul(100) / of.max(1)
        };
        parts.into_iter().zip(self.reserved()).map(percent).max().unwrap_or(0)
    }
}

impl StatusReport {
    /// Judges whether the replica takes part in the agreement, and how the cluster is.
    pub(crate) fn judged(mut self) -> Self {
        self.unready = self.why_unready();
        self.replica.delaying_clients.retain(|it| !self.agreed.revoked.contains(&ClientId(it.id)));
        let name_of = |id| self.agreed.names.get(&Principal::Client(ClientId(id)).to_string());
        let delaying = self.replica.delaying_clients.iter();
        let seat = |(id, disk): (u32, &DiskSpace)| {
            let disk = if id == self.replica.id { self.disk.space } else { *disk };
            let unreached = || self.findings.unreached.get(&id).cloned().map(Trouble::Unreached);
            Seat { trouble: self.trouble_of(id).or_else(unreached), disk }
        };
        let is_faulty = |who: &Principal| self.caught.has(*who) || self.is_proven(*who);
        let faulty = self.connected.iter().copied().filter(|who| who.is_client() && is_faulty(who));
        let late = self.agreed.history.schedules.iter().filter(|schedule| schedule.late);
        let low = self.agreed.reservations.iter().filter(|reservation| reservation.low);
        let ca_days = self.certificates.get(&Holder::Ca);
        let named = |(who, days): (&Holder, &i64)| {
            (*who, self.agreed.names.get(&who.to_string()).map(|name| printable(name)), *days)
        };
        let facts = Facts {
            seats: (0..).zip(&self.agreed.disks).map(seat).collect(),
            organisations: self.agreed.organisations.clone(),
            heard: self.heard(),
            short_of_files: self.findings.short_of_files.clone(),
            low_room: self.low_room(),
            faulty_clients: faulty.collect(),
            slow_primaries: self.replica.slow_primaries.clone(),
            delaying_clients: delaying.map(|it| (it.id, name_of(it.id).cloned())).collect(),
            lacks_recovery_bounds: self.replica.listening == Some(None) && self.hears_quorum(),
            recovering: self.replica.peers.iter().filter(|peer| peer.listening).count()
                + usize::from(self.replica.listening.is_some()),
            stall: self.stall.as_ref().map(Stall::describe),
            damaged_blocks: self.store.contents.damaged - self.store.contents.refused,
            refused_blocks: self.store.contents.refused,
            cold_problem: self.store.cold.as_ref().and_then(|cold| cold.problem.clone()),
            certificate_days: self.certificate_days.filter(|days| Some(days) != ca_days),
            certificates: self.certificates.iter().map(named).collect(),
            used_percent: self.agreed.used_percent(),
            waiting_approvals: self.agreed.waiting_approvals,
            time_ahead_secs: self.time_ahead_secs,
            weak_approvals: self.agreed.weak_approvals.clone(),
            late_schedules: late.map(|schedule| schedule.name.clone()).collect(),
            holds: self.agreed.holds,
            low_reservations: low.map(ReservationReport::title).collect(),
            snapshots_stop_delegations: self.agreed.history.stops_delegations,
        };
        Self { verdict: facts.verdict(), ..self }
    }

    pub(super) fn low_room(&self) -> LowRoom {
        let (all, history) = (&self.store.contents, &self.agreed.history);
        let cold = self.store.cold.as_ref();
        let (packs, bytes) = cold.map_or((0, 0), |cold| (cold.packs, cold.bytes));
        let (count, stored) = (all.packs.saturating_sub(packs), all.bytes.saturating_sub(bytes));
        let packs = Packs { count: count as u64, bytes: stored, new_bytes: all.pack_bytes };
        // As the policy reckons: contents in a bucket need no room here.
        let files = self.agreed.capacity.used_bytes.saturating_sub(history.bytes);
        let copy = if cold.is_some() { files.min(stored) } else { files };
        LowRoom::of(self.disk, packs, if history.snapshots > 0 { copy } else { 0 })
    }

    fn is_proven(&self, who: Principal) -> bool {
        let prefix = format!("{who}-").replace(' ', "-");
        self.proofs.iter().any(|name| name.starts_with(&prefix))
    }

    fn trouble_of(&self, id: u32) -> Option<Trouble> {
        if id == self.replica.id {
            let why = self.unready.clone().filter(|_| self.hears_quorum())?;
            let waits = why == self.why_not_begun();
            return Some(if waits { Trouble::Waiting(why) } else { Trouble::Unready(why) });
        }
        let member = Principal::Replica(ReplicaId(id));
        let peer = self.replica.peers.iter().find(|peer| peer.id == id);
        let why = match peer {
            _ if self.is_proven(member) => return Some(Trouble::Proven),
            _ if self.caught.has(member) => return Some(Trouble::Caught),
            _ if !self.connected.contains(&member) => {
                let why = self.link_failures.get(&ReplicaId(id));
                let why = why.filter(|why| !why.error.is_silence()).map(ToString::to_string);
                return Some(why.map_or(Trouble::Down, Trouble::Unlinked));
            }
            None => "it does not say how far it is",
            Some(peer) if peer.listening => "it recovers without its state",
            Some(peer) if peer.last_stable == 0 && self.other_origins.contains(&id) => {
                "it began with other files than this one. If all replicas but one agree, recover \
                 the odd one, which may be this one. Otherwise all must start again from the same \
                 backup or archive"
            }
            Some(peer) if peer.last_executed < self.executed_earlier.saturating_sub(LAG_MAX) => {
                "it is far behind"
            }
            Some(_) if self.findings.stalled.contains(&id) => STALLED,
            Some(_) => return None,
        };
        Some(Trouble::Unready(why.to_owned()))
    }

    fn why_unready(&self) -> Option<String> {
        let ReplicaStatus { active, diverged, .. } = &self.replica;
        let lag = self.lag();
        let why = match () {
            () if *diverged => "its state differs from that of a quorum",
            () if self.awaits_room => "its disk is full until packs have gone cold",
            () if let phase @ Some(_) = recovery::phase(&self.replica, &self.counters) => {
                return phase;
            }
            () if !self.hears_quorum() => "it hears fewer replicas than a quorum",
            () if self.is_new => {
                "its data is new, and too few others have told it whether its key has voted before"
            }
            () if self.stall.is_some() => {
                "it waits for contents. Bring back a bucket or replica that has them, or see \
                 docs/repair.md"
            }
            () if !active => return Some(self.why_not_begun()),
            () if lag > LAG_MAX => return Some(format!("it is {lag} batches behind")),
            () if self.findings.stalled.contains(&self.replica.id) => STALLED,
            () if self.replica.promises.silent_ms > 0 => {
                "it answers nobody yet: clients may rely on promises of its last run"
            }
            () => return None,
        };
        Some(why.to_owned())
    }

    fn why_not_begun(&self) -> String {
        why_not_begun(self.replica.view, self.replica.id, self.replicas, &self.replica.peers)
    }

    /// Whether a quorum, including this replica, is connected and has said how far it is. Without,
    /// the lag is unknown.
    fn hears_quorum(&self) -> bool {
        self.heard() >= quorum(self.replicas)
    }

    fn heard(&self) -> usize {
        let peers = self.replica.peers.iter().map(|peer| Principal::Replica(ReplicaId(peer.id)));
        peers.filter(|peer| self.connected.contains(peer)).count() + 1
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

/// Processor time of this process, in microseconds.
pub(crate) fn cpu_us() -> u64 {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    let seconds = u64::try_from(time.tv_sec).unwrap_or_default();
    seconds * 1_000_000 + u64::try_from(time.tv_nsec).unwrap_or_default() / 1000
}
