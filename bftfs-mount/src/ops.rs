//! What a mount tells its operator. `bftfs-ops` serves it on a socket and over HTTP
//! (`docs/operations.md`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bftfs_client::ClientHandle;
use bftfs_config::Identity;
use bftfs_file_client::BehindStatus;
use bftfs_net::clock::nanos;
use bftfs_net::counters::CounterReport;
use bftfs_ops::metrics::Metrics;
use bftfs_ops::{CommandError, Operated, OperatorCommand};
use bftfs_proto::client::CacheStats;
use rustix::time::{ClockId, clock_gettime};
use serde::Serialize;
use tokio::task::spawn_blocking;

use crate::calls::Volume;
use crate::rescue::{RescueStatus, Rescuer};
use crate::session::Connection;
use crate::stats::{CallReport, Stats};

/// What does not change while something is mounted.
#[derive(Clone, Debug, Serialize)]
pub struct MountFacts {
    /// The name of the cluster.
    pub cluster: String,
    /// Where it is mounted.
    pub mountpoint: String,
    /// How lookups and reads are carried out.
    pub mode: String,
    /// What an acknowledged write has reached.
    pub durability: &'static str,
}

/// The state of a mount and its counters since the start.
#[derive(Debug, Serialize)]
pub struct MountReport {
    pid: u32,
    version: &'static str,
    uptime_ms: u64,
    #[serde(flatten)]
    facts: MountFacts,
    /// Whether a quorum is connected.
    ready: bool,
    /// The same in words: which replicas are connected, and why others are not.
    replicas: String,
    /// For how long no quorum has answered, if calls wait for one. One may be connected.
    quorum_wait_ms: Option<u64>,
    connected: Vec<u32>,
    missing: BTreeMap<u32, String>,
    open_files: usize,
    /// Processor time of all threads, in microseconds.
    cpu_us: i64,
    /// Lines that the log did not take.
    log_lines_dropped: u64,
    /// Whole days until the client's certificate expires.
    certificate_days: Option<i64>,
    operations: OperationReport,
    /// Bytes of large answers that were accepted, by the replica that sent them.
    senders: BTreeMap<u32, u64>,
    /// The cache of answers, if there is one.
    cache: Option<CacheStats>,
    /// Changes that are sent later.
    behind: BehindStatus,
    /// Where lost changes are.
    rescue: RescueStatus,
    fuse: BTreeMap<&'static str, CallReport>,
    messages_sent: u64,
    messages_received: u64,
    bytes_sent: u64,
    bytes_received: u64,
    messages: CounterReport,
}

/// Operations of the mount's client.
#[derive(Debug, Serialize)]
struct OperationReport {
    ordered: u64,
    reads: u64,
    fallbacks: u64,
    retries: u64,
    nudges: u64,
    /// Answers that a quorum contradicted, by replica.
    mismatches: BTreeMap<u32, u64>,
    /// Answers to fast reads for which a quorum gave another, by replica.
    outvoted: BTreeMap<u32, u64>,
}

/// A mount, as its operator sees it.
pub(crate) struct OperatedMount {
    pub(crate) facts: MountFacts,
    pub(crate) identity: Identity,
    pub(crate) is_joint: bool,
    pub(crate) client: ClientHandle,
    pub(crate) volume: Volume,
    pub(crate) connection: Connection,
    pub(crate) rescuer: Rescuer,
    pub(crate) stats: Arc<Stats>,
}

impl Operated for OperatedMount {
    type Report = MountReport;

    async fn perform(&self, command: OperatorCommand) -> Result<MountReport, CommandError> {
        if command != OperatorCommand::Status {
            return Err(CommandError::Unsupported);
        }
        let client = self.client.clone();
        let asked = spawn_blocking(move || (client.report(), client.ready(Duration::ZERO)));
        let (client, readiness) = asked.await.or(Err(CommandError::Stopping))?;
        let (sent, received) = (client.messages.total_sent(), client.messages.total_received());
        let cpu = clock_gettime(ClockId::ProcessCPUTime);
        let (done, behind) = (client.operations, self.connection.status());
        Ok(MountReport {
            pid: std::process::id(),
            version: env!("CARGO_PKG_VERSION"),
            uptime_ms: self.stats.uptime_ms(),
            facts: self.facts.clone(),
            ready: readiness.is_ready(),
            replicas: readiness.to_string(),
            quorum_wait_ms: self.connection.quorum_wait().map(|wait| nanos(wait) / 1_000_000),
            connected: readiness.answered.iter().map(|id| id.0).collect(),
            missing: readiness
                .missing
                .into_iter()
                .map(|(id, why)| (id.0, why.to_string()))
                .collect(),
            open_files: self.volume.session().open_files(),
            cpu_us: cpu.tv_sec * 1_000_000 + cpu.tv_nsec / 1000,
            log_lines_dropped: bftfs_ops::log::dropped_lines(),
            certificate_days: self.identity.presented_days(self.is_joint),
            operations: OperationReport {
                ordered: done.ordered,
                reads: done.reads,
                fallbacks: done.fallbacks,
                retries: done.retries,
                nudges: done.nudges,
                mismatches: done.mismatches.into_iter().map(|(id, n)| (id.0, n)).collect(),
                outvoted: done.outvoted.into_iter().map(|(id, n)| (id.0, n)).collect(),
            },
            senders: self.client.senders().into_iter().map(|(id, n)| (id.0, n)).collect(),
            cache: client.cache,
            behind: BehindStatus { lost: behind.lost + self.rescuer.lost_pages(), ..behind },
            rescue: self.rescuer.status(),
            fuse: self.stats.report(),
            messages_sent: sent.messages,
            messages_received: received.messages,
            bytes_sent: sent.bytes,
            bytes_received: received.bytes,
            messages: client.messages,
        })
    }

    fn measure(report: &MountReport, metrics: &mut Metrics) {
        measure_calls(report, metrics);
        measure_replicas(report, metrics);
        metrics.dropped_lines(report.log_lines_dropped);
    }

    fn unready(report: &MountReport) -> Option<String> {
        let replicas = &report.replicas;
        let waits =
            |ms| format!("waiting for a quorum of replicas for {} s: {replicas}", ms / 1000);
        report.quorum_wait_ms.map(waits).or_else(|| (!report.ready).then(|| replicas.clone()))
    }
}

fn measure_calls(report: &MountReport, metrics: &mut Metrics) {
    for (op, call) in &report.fuse {
        let help = "Duration of the kernel's requests";
        metrics.durations("fuse_op_duration_seconds", help, &[("op", op)], call.durations.clone());
        let help = "Requests of the kernel that failed, also for reasons such as ENOENT";
        metrics.count("fuse_errors", help, &[("op", op)], call.errors);
    }
    let done = &report.operations;
    for (kind, n) in [("ordered", done.ordered), ("read", done.reads)] {
        let help = "Operations that the replicas carried out";
        metrics.count("client_operations", help, &[("kind", kind)], n);
    }
    let help = "Fast reads that had to be ordered";
    metrics.count("client_read_fallbacks", help, &[], done.fallbacks);
    metrics.count("client_retries", "Messages that were repeated", &[], done.retries);
    if let Some(cache) = &report.cache {
        for (result, n) in [("hit", cache.hits), ("miss", cache.misses)] {
            let help = "Reads that the cache answered, and those that it might have";
            metrics.count("cache_reads", help, &[("result", result)], n);
        }
        metrics.count("cache_recalls", "Recalls of replicas", &[], cache.recalls);
    }
    let behind = &report.behind;
    let help = "Directories, with what is in them, that only this mount uses";
    metrics.gauge("delegations", help, &[], number(behind.delegations as u64));
    let help = "Changes that were acknowledged and not yet confirmed by the replicas";
    metrics.gauge("unsent_changes", help, &[], number(behind.unsent));
    metrics.count("local_operations", "Operations that the mount executed", &[], behind.local);
    metrics.count("lost_changes", "Changes that were acknowledged and lost", &[], behind.lost);
    let open = number(report.open_files as u64);
    metrics.gauge("open_files", "Open files and directories", &[], open);
}

fn number(count: u64) -> f64 {
    u32::try_from(count).unwrap_or(u32::MAX).into()
}

fn measure_replicas(report: &MountReport, metrics: &mut Metrics) {
    metrics.flag("ready", "Whether a quorum is connected", &[], report.ready);
    let wait = Duration::from_millis(report.quorum_wait_ms.unwrap_or(0)).as_secs_f64();
    let help = "For how long no quorum has answered, if calls wait for one";
    metrics.gauge("quorum_wait_seconds", help, &[], wait);
    let ids = report.connected.iter().chain(report.missing.keys());
    for id in ids {
        let (peer, connected) = (format!("replica {id}"), report.connected.contains(id));
        metrics.flag("peer_connected", "Whether it is connected", &[("peer", &peer)], connected);
        let wrong = report.operations.mismatches.get(id).copied().unwrap_or(0);
        let help = "Answers that a quorum contradicted: this replica is faulty";
        metrics.count("client_reply_mismatch", help, &[("replica", &id.to_string())], wrong);
        let outvoted = report.operations.outvoted.get(id).copied().unwrap_or(0);
        let help = "Answers to reads for which a quorum gave another: this replica lags or lies";
        metrics.count("client_read_outvoted", help, &[("replica", &id.to_string())], outvoted);
    }
    metrics.certificate(report.certificate_days);
}
