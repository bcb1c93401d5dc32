//! The metrics of a replica.

use std::collections::BTreeMap;

use bftfs_fs::Capacity;
use bftfs_ops::metrics::Metrics;
use bftfs_proto::types::{Principal, ReplicaId};
use bftfs_store::ColdEncryption;

use super::report::{Agreed, StatusReport};
use crate::reservations::ReservationReport;

/// Reasons for a suspicion. Their counters begin at zero, or `increase` would miss the first one.
const REASONS: [&str; 5] = ["Absent", "Clock", "Overdue", "Rejected", "Slow"];

/// Its place in the agreement.
pub(super) fn replica(report: &StatusReport, metrics: &mut Metrics) {
    let at = &report.replica;
    metrics.gauge("view", "The view of this replica", &[], number(at.view));
    metrics.gauge("primary", "The id of the primary of that view", &[], number(at.primary.into()));
    metrics.flag("is_primary", "Whether it is this replica", &[], at.primary == at.id);
    metrics.flag("ready", "Whether it takes part in the agreement", &[], report.unready.is_none());
    metrics.flag("diverged", "Whether its state differs from a quorum's", &[], at.diverged);
    metrics.count("view_changes", "Views that were left", &[], at.view_changes);
    for id in (0_u32..).take(report.replicas) {
        let slow = at.slow_primaries.iter().find(|it| it.id == id);
        let views = slow.map_or(0, |it| it.views - it.stalled_views);
        let help = "Views of this primary that made progress, and were left for being slow";
        metrics.count("slow_views", help, &[("primary", &id.to_string())], views);
    }
    let tolerated = number(report.verdict.faults_tolerated as u64);
    metrics.gauge("faults_tolerated", "How many more replicas may fail", &[], tolerated);
    let mut suspicions = BTreeMap::from(REASONS.map(|why| (why.to_owned(), 0)));
    suspicions.extend(at.suspicions.clone());
    for (why, n) in &suspicions {
        let help = "How often this replica suspected a primary";
        metrics.count("suspicions", help, &[("reason", why)], *n);
    }
    for (stage, seq) in [("executed", at.last_executed), ("stable", at.last_stable)] {
        let help = "The last batch that was executed, and that of the last stable checkpoint";
        metrics.gauge("sequence", help, &[("stage", stage)], number(seq));
    }
    let help = "Batches that others have executed and this replica has not";
    metrics.gauge("lag_batches", help, &[], number(report.lag()));
    let help = "By how much the time of the cluster is ahead of the clock of this replica";
    metrics.gauge("time_ahead_seconds", help, &[], number(report.time_ahead_secs));
    let waiting = number(at.waiting as u64);
    metrics.gauge("requests_waiting", "Requests that wait to be ordered", &[], waiting);
}

/// Its process, disk and certificate.
pub(super) fn process(report: &StatusReport, metrics: &mut Metrics) {
    let (store, disk) = (&report.store.contents, &report.disk);
    metrics.count("journal_syncs", "Groups of records that were synced", &[], report.fsyncs);
    let help = "Free space on the disk of the data directory";
    metrics.gauge("disk_free_bytes", help, &[], number(disk.free_bytes));
    let help = "With less free space, new contents are refused";
    metrics.gauge("disk_needed_bytes", help, &[], number(disk.needed_bytes));
    metrics.gauge("disk_size_bytes", "The size of that disk", &[], number(disk.total_bytes));
    let low = report.low_room();
    for (what, is_low) in [("delegations", low.delegations), ("packs", low.packs)] {
        metrics.flag("room_low", "Whether the room for this runs out", &[("for", what)], is_low);
    }
    for (kind, bytes) in [("live", store.live_bytes), ("dead", store.dead_bytes)] {
        let help = "Size of the stored blocks";
        metrics.gauge("store_bytes", help, &[("kind", kind)], number(bytes));
    }
    let damaged = number(store.damaged as u64);
    metrics.gauge("store_damaged_blocks", "Blocks that await repair", &[], damaged);
    let repaired = store.repaired + store.regained;
    metrics.count("store_repaired_blocks", "Blocks that were repaired", &[], repaired);
    let help = "Size of the blocks that were read from packs, except for scrubbing and cleaning";
    metrics.count("store_read_bytes", help, &[], report.store_read_bytes);
    let cold = report.store.cold.clone().unwrap_or_default();
    for (kind, bytes) in [("moved", cold.bytes), ("waiting", cold.waiting_bytes)] {
        let help = "Size of the packs that are cold, or wait for that";
        metrics.gauge("cold_bytes", help, &[("kind", kind)], number(bytes));
    }
    let help = "Size of the dead objects that are kept for a time";
    metrics.gauge("cold_dead_bytes", help, &[], number(cold.dead_bytes));
    let encrypts = number(u64::from(cold.encryption == ColdEncryption::On));
    metrics.gauge("cold_encrypts", "1 if new cold packs are encrypted", &[], encrypts);
    let help = "Size of the objects that are not encrypted, live or dead";
    metrics.gauge("cold_plain_bytes", help, &[], number(cold.plain_bytes));
    let help = "Objects below the name of this replica that it does not know";
    metrics.gauge("cold_unknown_objects", help, &[], number(cold.unknown.objects));
    let fails = number(u64::from(cold.problem.is_some()));
    metrics.gauge("cold_problem", "1 if the bucket fails or is slow", &[], fails);
    for (kind, count) in ["used", "limit"].into_iter().zip(report.file_descriptors) {
        metrics.gauge(
            "file_descriptors",
            "Open files, estimated",
            &[("kind", kind)],
            number(count),
        );
    }
    metrics.certificate(report.certificate_days);
    metrics.dropped_lines(report.log_lines_dropped);
    let (sent, received) = (&report.counters.sent, &report.counters.received);
    for (direction, kinds) in [("sent", sent), ("received", received)] {
        for (kind, tally) in kinds {
            let labels = [("direction", direction), ("kind", kind)];
            metrics.count("messages", "Messages of the protocol", &labels, tally.messages);
            metrics.count("message_bytes", "Their size", &labels, tally.bytes);
        }
    }
}

/// What it knows of other members.
pub(super) fn peers(report: &StatusReport, metrics: &mut Metrics) {
    let others = (0..).take(report.replicas).filter(|id| *id != report.replica.id);
    for peer in others.map(|id| Principal::Replica(ReplicaId(id))) {
        let (connected, peer) = (report.connected.contains(&peer), peer.to_string());
        metrics.flag("peer_connected", "Whether it is connected", &[("peer", &peer)], connected);
    }
    for id in (0_u32..).take(report.replicas) {
        let (found, labels) = (&report.findings, [("peer", &*format!("replica {id}"))]);
        let help = "Whether most clients do not reach it";
        metrics.flag("peer_unreached", help, &labels, found.unreached.contains_key(&id));
        let help = "Whether it is behind and executes nothing";
        metrics.flag("peer_stalled", help, &labels, found.stalled.contains(&id));
    }
    let clients = report.connected.iter().filter(|who| who.is_client()).count();
    metrics.gauge("clients_connected", "Connected clients", &[], number(clients as u64));
    for client in &report.replica.delaying_clients {
        let help = "For how long a client that `status` names has delayed others in two minutes";
        for (cause, millis) in &client.delay_ms {
            let labels = [("client", &*client.id.to_string()), ("cause", cause)];
            metrics.gauge("delay_seconds", help, &labels, number(*millis) / 1000.0);
        }
    }
    for peer in &report.replica.peers {
        let (name, said) = (format!("replica {}", peer.id), number(peer.last_executed));
        metrics.gauge("peer_sequence", "The last batch it executed", &[("peer", &name)], said);
    }
    for (peer, reasons) in &report.replica.rejects_by {
        for (why, n) in reasons {
            let help = "Rejected messages; most reasons are harmless";
            metrics.count("rejects", help, &[("peer", peer), ("reason", why)], *n);
        }
    }
    for (owner, days) in &report.certificates {
        let help = "Time until the certificate that was seen last expires, in whole days";
        let seconds = 86400.0 * f64::from(i32::try_from(*days).unwrap_or(i32::MAX));
        let labels = [("owner", &*owner.to_string())];
        metrics.gauge("seen_certificate_validity_seconds", help, &labels, seconds);
    }
    let help = "Proofs against faulty members, which `bftfs-node evidence` shows";
    metrics.gauge("proofs", help, &[], number(report.proofs.len() as u64));
    for (peer, reasons) in &report.caught.named() {
        for (why, n) in reasons {
            let help = "Messages that no correct member sends";
            metrics.count("peer_faults", help, &[("peer", peer), ("reason", why)], *n);
        }
    }
}

/// The quota of the file system.
pub(super) fn capacity(capacity: &Capacity, metrics: &mut Metrics) {
    for (resource, limit, used) in [
        ("bytes", capacity.bytes, capacity.used_bytes),
        ("inodes", capacity.inodes, capacity.used_inodes),
        ("memory", capacity.memory_bytes, capacity.used_memory_bytes),
    ] {
        let labels = [("resource", resource)];
        metrics.gauge("capacity_limit", "The quota of the file system", &labels, number(limit));
        metrics.gauge("capacity_used", "What is used of the quota", &labels, number(used));
    }
}

/// Snapshots and retained directories.
pub(super) fn history(Agreed { history, holds, .. }: &Agreed, metrics: &mut Metrics) {
    metrics.gauge("holds", "Holds that exist, of at most 1024", &[], number(*holds as u64));
    metrics.gauge("snapshots", "Snapshots that exist", &[], number(history.snapshots as u64));
    let help = "What snapshots take of the capacity";
    metrics.gauge("snapshot_bytes", help, &[], number(history.bytes));
    let help = "Whether the disks are too small for delegations beside the snapshots";
    metrics.flag("snapshots_stop_delegations", help, &[], history.stops_delegations);
    for schedule in &history.schedules {
        let help = "Whether it is late by the clock of this replica";
        metrics.flag(
            "snapshot_schedule_late",
            help,
            &[("schedule", &schedule.name)],
            schedule.late,
        );
    }
    let retained = number(history.retained.len() as u64);
    metrics.gauge("retained_directories", "Retained directories that exist", &[], retained);
}

/// The balances of reservations. One that is overdrawn has 0 left.
pub(super) fn reservations(agreed: &Agreed, metrics: &mut Metrics) {
    for (part, resource) in ["bytes", "inodes", "memory"].into_iter().enumerate() {
        let (help, sum) = ("What all reservations have left", number(agreed.reserved()[part]));
        metrics.gauge("capacity_reserved", help, &[("resource", resource)], sum);
        for ReservationReport { directory, client, set, left, .. } in &agreed.reservations {
            let client = client.map_or_else(|| "others".into(), |id| id.to_string());
            let labels =
                [("directory", &**directory), ("client", &*client), ("resource", resource)];
            let [set, left] = [set, left].map(|it| number(it.parts()[part].max(0).unsigned_abs()));
            metrics.gauge("reservation_set", "What a reservation was last set to", &labels, set);
            metrics.gauge("reservation_left", "What is left of a reservation", &labels, left);
        }
    }
}

/// A number as Prometheus keeps it. Above 2^53 it is rounded.
#[expect(clippy::cast_precision_loss, reason = "that is Prometheus' precision")]
fn number(value: u64) -> f64 {
    value as f64
}
