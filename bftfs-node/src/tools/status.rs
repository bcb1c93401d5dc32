//! `bftfs-node status`: the cluster as a replica sees it, once or again every second.

pub(crate) mod check;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bftfs_config::input::printable;
use bftfs_fs::{Capacity, DiskSpace};
use bftfs_node_server::history::HistoryReport;
use bftfs_node_server::ops::{Caught, Verdict, view_name};
use bftfs_node_server::reservations::ReservationReport;
use bftfs_ops::{OperatorCommand, ask};
use bftfs_proto::replica::{DelayingClient, SlowPrimary};
use bftfs_proto::types::Principal;
use bftfs_store::{ColdEncryption, ColdReport};
use comfy_table::{Table, presets};
use serde::Deserialize;

/// Interval at which `--watch` asks again.
const PERIOD: Duration = Duration::from_secs(1);
/// A certificate with so many days left has no expiry: it ends in the year 9999.
const LASTING_DAYS: i64 = 1_000_000;
/// Moves the cursor to the top left corner and clears the screen.
const CLEAR: &str = "\x1b[H\x1b[J";

/// The parts of a report that are shown.
#[derive(Debug, Deserialize)]
struct Seen {
    version: String,
    level: u32,
    agreed_level: u32,
    below_level: Vec<u32>,
    cluster: String,
    replicas: u32,
    id: u32,
    view: u64,
    primary: u32,
    active: bool,
    suspects: bool,
    listening: Option<serde_json::Value>,
    unready: Option<String>,
    last_executed: u64,
    waiting: u64,
    peers: Vec<SeenPeer>,
    connected: BTreeSet<String>,
    caught: Caught,
    proofs: BTreeSet<String>,
    suspicions: BTreeMap<String, u64>,
    view_changes: u64,
    fsyncs: u64,
    messages_sent: u64,
    certificate_days: Option<i64>,
    disk: SeenDisk,
    store: SeenStore,
    verdict: Verdict,
    capacity: Capacity,
    addresses: Vec<String>,
    names: BTreeMap<String, String>,
    history: HistoryReport,
    slow_primaries: Vec<SlowPrimary>,
    delaying_clients: Vec<DelayingClient>,
    organisations: Vec<Option<String>>,
    reservations: Vec<ReservationReport>,
}

#[derive(Debug, Deserialize)]
struct SeenPeer {
    id: u32,
    view: u64,
    active: bool,
    suspects: bool,
    listening: bool,
    last_executed: u64,
}

#[derive(Debug, Deserialize)]
struct SeenDisk {
    free_bytes: u64,
    space: DiskSpace,
}

#[derive(Debug, Deserialize)]
struct SeenStore {
    live_bytes: u64,
    damaged: u64,
    #[serde(default)]
    refused: u64,
    repaired: u64,
    cold: Option<ColdReport>,
}

/// Returns the status of the replicas behind these sockets as text.
///
/// # Errors
/// If one does not answer.
pub(crate) fn status(sockets: &[PathBuf]) -> anyhow::Result<String> {
    let sections = sockets.iter().map(|socket| Ok(look(socket)?.text(None)));
    Ok(sections.collect::<anyhow::Result<Vec<_>>>()?.join("\n"))
}

/// Shows the status every second, with rates, until the process is interrupted.
pub(crate) fn watch(sockets: &[PathBuf]) -> ! {
    let mut before: Vec<Option<(Instant, Seen)>> = sockets.iter().map(|_| None).collect();
    loop {
        let mut screen = String::from(CLEAR);
        for (socket, before) in sockets.iter().zip(&mut before) {
            match look(socket) {
                Ok(seen) => {
                    let now = Instant::now();
                    let since = before.as_ref().map(|(at, seen)| (now - *at, seen));
                    screen += &seen.text(since);
                    *before = Some((now, seen));
                }
                Err(error) => {
                    screen += &format!("{error:#}\n");
                    *before = None;
                }
            }
            screen.push('\n');
        }
        print!("{screen}");
        std::thread::sleep(PERIOD);
    }
}

fn look(socket: &Path) -> anyhow::Result<Seen> {
    Ok(serde_json::from_str(&ask(socket, OperatorCommand::Status)?)?)
}

impl Seen {
    /// The report as text, with rates if there is an earlier one.
    fn text(&self, since: Option<(Duration, &Self)>) -> String {
        let mut lines = self.head();
        let mut line = |name: &str, value: String| lines.push(format!("{name:<13}{value}"));
        if let Some(why) = &self.unready {
            line("NOT READY", why.clone());
        }
        for (who, reasons) in &self.caught {
            line("FAULTY", format!("{}: {}", self.named(who), counts(reasons)));
        }
        if !self.proofs.is_empty() {
            let names: Vec<_> = self.proofs.iter().cloned().collect();
            line("PROVEN", format!("{}; see `bftfs-node evidence`", names.join(", ")));
        }
        if let Some((took, before)) = since {
            let rate = |now: u64, before: u64| {
                u128::from(now.saturating_sub(before)) * 1000 / took.as_millis().max(1)
            };
            let batches = rate(self.last_executed, before.last_executed);
            let syncs = rate(self.fsyncs, before.fsyncs);
            let sent = rate(self.messages_sent, before.messages_sent);
            line("per second", format!("{batches} batches, {syncs} syncs, {sent} messages sent"));
        }
        line("waiting", format!("{} requests", self.waiting));
        line("view changes", self.view_changes.to_string());
        line("suspicions", counts(&self.suspicions));
        for SlowPrimary { id, views, seconds_ago, .. } in &self.slow_primaries {
            line("slow views", format!("{views} under replica {id}, the last {seconds_ago} s ago"));
        }
        for DelayingClient { id, delay_ms, .. } in &self.delaying_clients {
            let causes = delay_ms.iter().map(|(cause, millis)| format!("{cause} {millis} ms"));
            let who = self.named(&format!("client {id}"));
            line("delays", format!("by {who}: {}", or_none(&causes.collect::<Vec<_>>())));
        }
        let clients = self.connected.iter();
        let clients = clients.filter(|who| Principal::parse(who).is_some_and(Principal::is_client));
        line("connected", or_none(&clients.map(|who| self.named(who)).collect::<Vec<_>>()));
        let Capacity { bytes, used_bytes, inodes, used_inodes, .. } = self.capacity;
        let (used, all) = (mebibytes(used_bytes), mebibytes(bytes));
        line("capacity", format!("{used} of {all} MiB, {used_inodes} of {inodes} inodes"));
        let history = &self.history;
        line("snapshots", snapshots(history));
        history.schedules.iter().for_each(|it| line("schedule", it.to_string()));
        history.retained.iter().for_each(|it| line("retained", it.to_string()));
        self.reservations.iter().for_each(|it| line("reserved", it.to_string()));
        self.disk_lines(&mut line);
        let days = self.certificate_days.map(|days| match days {
            LASTING_DAYS.. => "does not expire".to_owned(),
            _ => format!("{days} days left"),
        });
        line("certificate", days.unwrap_or_else(|| "cannot be read".to_owned()));
        let Self { version, level, agreed_level, .. } = self;
        let below = self.below_level.iter();
        let below: String = below.map(|id| format!("; replica {id} has not reported it")).collect();
        let own = format!("{version}, level {level}{below}");
        line("version", format!("{own}; the cluster is at level {agreed_level}"));
        lines.join("\n") + "\n"
    }

    fn disk_lines(&self, mut line: impl FnMut(&str, String)) {
        let scarce = match self.disk.space {
            DiskSpace::Enough => "",
            DiskSpace::Low => ", LOW: mounts wait for their changes",
            DiskSpace::Scarce => ", NEARLY FULL: no new contents",
        };
        let (free, live) = (mebibytes(self.disk.free_bytes), mebibytes(self.store.live_bytes));
        line("disk", format!("{free} MiB free{scarce}; {live} MiB stored"));
        self.store.cold.iter().for_each(|cold| cold_lines(cold, &mut line));
        if let damaged @ 1.. = self.store.damaged.saturating_sub(self.store.refused) {
            line("DAMAGED", format!("{damaged} blocks await repair"));
        }
        if let repaired @ 1.. = self.store.repaired {
            line("repaired", format!("{repaired} damaged blocks since the start: check the disk"));
        }
        if let refused @ 1.. = self.store.refused {
            line("REFUSED", format!("{refused} blocks cannot be read from the bucket"));
        }
    }

    /// The title, the verdict and the replicas.
    fn head(&self) -> Vec<String> {
        let (cluster, view) = (printable(&self.cluster), view_name(self.view));
        let Self { id, primary, .. } = self;
        let mut lines =
            vec![format!("{cluster} as replica {id} sees it: view {view}, primary {primary}")];
        let Verdict { summary, advice, .. } = &self.verdict;
        lines.extend([String::new(), summary.clone()]);
        lines.extend(advice.iter().map(|text| format!("- {text}")));
        lines.extend([String::new(), self.table().to_string(), String::new()]);
        lines
    }

    fn named(&self, who: &str) -> String {
        let name = self.names.get(who).map(|name| format!(" ({})", printable(name)));
        format!("{who}{}", name.unwrap_or_default())
    }

    fn table(&self) -> Table {
        let mut table = Table::new();
        table.load_style(presets::NOTHING);
        let columns = ["replica", "role", "link", "view", "executed", "behind", "suspects"];
        let last = self.organisations.iter().any(Option::is_some).then_some("organisation");
        table.set_header(columns.into_iter().chain(["address"]).chain(last));
        for id in 0..self.replicas {
            let address = self.addresses.get(id as usize).cloned();
            let organisation = self.organisations.get(id as usize).cloned().flatten();
            table.add_row(self.row(id).into_iter().chain(address).chain(organisation));
        }
        table
    }

    fn row(&self, id: u32) -> [String; 7] {
        let role = if id == self.primary { "primary" } else { "backup" };
        let link = match self.connected.contains(&format!("replica {id}")) {
            _ if id == self.id => "itself",
            true => "up",
            false => "DOWN",
        };
        let itself = self.itself();
        let mut known = self.peers.iter().chain([&itself]);
        let Some(peer) = known.find(|peer| peer.id == id) else {
            return [&*id.to_string(), role, link, "?", "?", "?", ""].map(str::to_owned);
        };
        let role = match () {
            () if peer.listening => "recovering",
            () if !peer.active => "view change",
            () => role,
        };
        let (view, executed) = (view_name(peer.view), peer.last_executed.to_string());
        let behind = self.newest().saturating_sub(peer.last_executed).to_string();
        let suspects = if peer.suspects { "its primary" } else { "" };
        [id.to_string(), role.into(), link.into(), view, executed, behind, suspects.into()]
    }

    /// What this replica says of itself, in the form of the others.
    fn itself(&self) -> SeenPeer {
        SeenPeer {
            id: self.id,
            view: self.view,
            active: self.active,
            suspects: self.suspects,
            listening: self.listening.is_some(),
            last_executed: self.last_executed,
        }
    }

    /// The last batch that any replica says it has executed.
    fn newest(&self) -> u64 {
        let peers = self.peers.iter().map(|peer| peer.last_executed);
        peers.max().unwrap_or(0).max(self.last_executed)
    }
}

fn cold_lines(cold: &ColdReport, line: &mut impl FnMut(&str, String)) {
    let (moved, waiting) = (mebibytes(cold.bytes), mebibytes(cold.waiting_bytes));
    line("cold", format!("{moved} MiB in {} packs; {waiting} MiB wait", cold.packs));
    if cold.dead_bytes > 0 {
        line("dead objects", format!("{} MiB are kept", mebibytes(cold.dead_bytes)));
    }
    cold.name.iter().for_each(|name| line("cold name", name.clone()));
    let plain = format!(
        "{} objects with {} MiB are plain",
        cold.plain_objects,
        mebibytes(cold.plain_bytes)
    );
    if cold.encryption == ColdEncryption::On {
        line("encryption", format!("on; {plain}"));
    }
    if let objects @ 1.. = cold.unknown.objects {
        line("unknown", format!("{objects} objects: see `bftfs-node scrub --help`"));
    }
}

fn snapshots(history: &HistoryReport) -> String {
    let Some(newest) = &history.newest else { return "none".to_owned() };
    format!("{} with {} MiB; the newest is {newest}", history.snapshots, mebibytes(history.bytes))
}

fn counts(counts: &BTreeMap<String, u64>) -> String {
    or_none(&counts.iter().map(|(what, n)| format!("{what} {n}")).collect::<Vec<_>>())
}

fn or_none(items: &[String]) -> String {
    if items.is_empty() { "none".to_owned() } else { items.join(", ") }
}

fn mebibytes(bytes: u64) -> u64 {
    bytes >> 20
}
