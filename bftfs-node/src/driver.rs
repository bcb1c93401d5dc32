//! The event loop of a replica: passes inputs to the core, records to the journal and messages to
//! the links.
//!
//! The core runs on one thread. While the disk writes one group of records, the next group
//! collects. No message is sent before the records that it depends on are durable (`engine.rs`).

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use bftfs_fs::policy::{Lapse, PolicyOutput, ReplicaPolicy, TICK_NANOS};
use bftfs_fs::{DiskSpace, FileSystem, replicas_below};
use bftfs_net::identity::days_left;
use bftfs_net::{Clock, Event, Events, Identity, Links};
use bftfs_ops::{OperatorCommand, notify_ready};
use bftfs_proto::Digest;
use bftfs_proto::engine::{Input, Outbox, Release, To};
use bftfs_proto::message::{Data, Message};
use bftfs_proto::replica::Replica;
use bftfs_proto::types::{Mono, Principal, ReplicaId, Seq, View};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::mpsc;
use tokio::time::MissedTickBehavior;
use tracing::{error, info, warn};

use crate::backup::BlockSocket;
use crate::certifier::Certifier;
use crate::clients::ClientWatch;
use crate::data::Owner;
use crate::disk_space::{self, Unstored};
use crate::evidence::Witness;
use crate::last_run::promises_ended;
use crate::level::levels;
use crate::members::MemberWatch;
use crate::ops::{Agreed, Order, Reception, StatusReport, Verdict, caught, cpu_us};
use crate::origin::Origins;
use crate::startup::Node;
use crate::store::{FREE_BYTES_MIN, StoreBlocks};
use crate::writer::{BlockServer, Done, JournalWriter, StoreWriter};

/// Maximum number of inputs to handle before records are written and messages sent.
const INPUTS_MAX: usize = 128;
/// Maximum time to spend on them: some inputs are large reads, while other replicas wait for votes.
const INPUTS_TIME: Duration = Duration::from_millis(2);
/// Number of checkpoints in progress above which no events are received, because the disk is too
/// slow.
const STORING_MAX: usize = 3;
/// Other replicas are compared with this one as it was so many ticks ago.
const REMEMBERED_TICKS: usize = 15;
/// Interval at which the repair of blocks is tried again that no replica has sent.
const REPAIR_AGAIN: Duration = Duration::from_secs(20);

/// Runs a replica until SIGTERM or SIGINT. SIGUSR2 makes it request a view change. Must be called
/// on a current-thread runtime.
///
/// # Errors
/// If operators cannot be served as `reception` says, or the disk fails or is full. The state of
/// the disk is then unknown, so the replica must stop.
pub async fn run(
    node: Node,
    reception: &Reception,
    links: Links,
    events: Events,
) -> anyhow::Result<()> {
    let mut signals = Signals::new()?;
    let (desk, orders) = reception.open()?;
    let _backups = BlockSocket::open(&node.data, node.blocks.clone())?;
    let cluster = node.file.cluster();
    let at = node.replica.status();
    info!(
        "replica {} of \"{}\" listens on {}: n={} f={} quorum={} durability={} view={} executed={}",
        node.me,
        node.file.name,
        links.local_address()?,
        cluster.n(),
        cluster.f(),
        cluster.quorum(),
        node.file.durability,
        at.view,
        at.last_executed
    );
    let status = format!("replica {} of {}", node.me, node.file.name);
    let (driver, done, damaged) = Driver::start(node, links)?;
    notify_ready(&status);
    let result = driver.run(events, done, orders, damaged, &mut signals).await;
    drop(desk);
    result
}

struct Signals {
    terminate: Signal,
    interrupt: Signal,
    rotate: Signal,
}

/// The effect of a signal.
enum SignalAction {
    Stop,
    Rotate,
}

impl Signals {
    fn new() -> io::Result<Self> {
        let terminate = signal(SignalKind::terminate())?;
        let interrupt = signal(SignalKind::interrupt())?;
        let rotate = signal(SignalKind::user_defined2())?;
        Ok(Self { terminate, interrupt, rotate })
    }

    async fn next(&mut self) -> SignalAction {
        tokio::select! {
            _ = self.terminate.recv() => SignalAction::Stop,
            _ = self.interrupt.recv() => SignalAction::Stop,
            _ = self.rotate.recv() => SignalAction::Rotate,
        }
    }
}

/// The task that owns the replica.
struct Driver {
    me: ReplicaId,
    /// The name of the cluster.
    cluster: String,
    /// The names of the clients in the cluster file.
    names: BTreeMap<String, String>,
    identity: Identity,
    /// The certificate of the CA.
    ca: Option<PathBuf>,
    replica: Replica<FileSystem>,
    clock: Clock,
    outbox: Outbox,
    links: Links,
    journal: JournalWriter,
    /// A group of records is being written.
    writing: bool,
    store: StoreWriter,
    block_server: BlockServer,
    blocks: StoreBlocks,
    policy: ReplicaPolicy,
    certifier: Certifier,
    /// Its data directory.
    data: PathBuf,
    /// When it was told to stop.
    stopping_since: Option<Instant>,
    unstored: Unstored,
    /// The last batch at each of the latest ticks, the oldest first.
    executed_at: [Seq; REMEMBERED_TICKS],
    diverged: bool,
    /// The last view that was logged, and whether it was active.
    view: (View, bool),
    clients: ClientWatch,
    members: MemberWatch,
    origins: Origins,
    witness: Witness,
    /// The level of this program.
    level: u32,
}

impl Driver {
    fn start(
        node: Node,
        links: Links,
    ) -> io::Result<(Self, mpsc::UnboundedReceiver<Done>, mpsc::UnboundedReceiver<Digest>)> {
        let (done, receiver) = mpsc::unbounded_channel();
        let signer = node.identity.signer();
        let policy =
            ReplicaPolicy::new(node.me, node.file.id, signer, levels().0, node.reserve_bytes);
        let clients = node.file.clients.iter();
        let names = clients.map(|(id, of)| (Principal::Client(*id).to_string(), of.name.clone()));
        let owner = Owner { cluster: node.file.id, replica: node.me.0 };
        let mut driver = Self {
            names: names.collect(),
            me: node.me,
            certifier: Certifier::new(node.me, node.file.id, node.identity.signer()),
            cluster: node.file.name.clone(),
            identity: node.identity,
            ca: (!node.file.is_joint()).then(|| node.file.ca_path()),
            view: (node.replica.view(), node.replica.is_active()),
            replica: node.replica,
            clock: node.clock,
            outbox: Outbox::default(),
            blocks: node.blocks,
            block_server: BlockServer::new(node.store.reader(), links.clone(), done.clone()),
            links,
            journal: JournalWriter::start(node.journal, node.durability, done.clone())?,
            writing: false,
            store: StoreWriter::start(node.store, node.data.clone(), owner, done)?,
            policy,
            data: node.data.clone(),
            stopping_since: None,
            unstored: Unstored::default(),
            executed_at: [Seq(0); REMEMBERED_TICKS],
            diverged: false,
            clients: ClientWatch::default(),
            members: MemberWatch::new(node.me, &node.file, &node.data),
            origins: node.origins,
            witness: Witness::open(&node.data, node.file.id),
            level: levels().0,
        };
        driver.unstored.add_requests(node.unstored_bytes);
        driver.update_clients();
        Ok((driver, receiver, node.damaged))
    }

    async fn run(
        mut self,
        mut events: Events,
        mut done: mpsc::UnboundedReceiver<Done>,
        mut orders: mpsc::Receiver<Order>,
        mut damaged: mpsc::UnboundedReceiver<Digest>,
        signals: &mut Signals,
    ) -> anyhow::Result<()> {
        let timer = tokio::time::sleep(Duration::ZERO);
        tokio::pin!(timer);
        let mut checks = tokio::time::interval(Duration::from_nanos(TICK_NANOS));
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut repairs = tokio::time::interval(REPAIR_AGAIN);
        repairs.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut armed: Option<Mono> = None;
        let result = loop {
            if let Err(error) = self.flush() {
                break Err(error);
            }
            if self.unstored.needs_measuring(self.replica.tree()) {
                self.follow_policy();
                continue;
            }
            if self.stopping_since.is_some_and(|since| self.may_stop(since)) {
                break Ok(());
            }
            let due = self.replica.poll_timeout();
            if due != armed
                && let Some(due) = due
            {
                timer.as_mut().reset(self.clock.instant(due).into());
            }
            armed = due;
            tokio::select! {
                action = signals.next() => match action {
                    // Who asks twice does not wait.
                    SignalAction::Stop if self.stopping_since.is_some() => break Ok(()),
                    SignalAction::Stop => {
                        self.stopping_since = Some(Instant::now());
                        self.step(Input::Stop);
                    }
                    SignalAction::Rotate => self.step(Input::Rotate),
                },
                Some(done) = done.recv() => {
                    if let Err(error) = self.on_done(done) {
                        break Err(error);
                    }
                }
                Some(order) = orders.recv() => self.on_order(order),
                _ = checks.tick() => {
                    self.executed_at[0] = self.replica.executed();
                    self.executed_at.rotate_left(1);
                    self.check_divergence();
                    self.members.expect_moves(&self.replica, &self.links);
                    self.follow_policy();
                    self.serve_backups();
                }
                () = std::future::ready(()), if self.certifier.is_due() => self.serve_backups(),
                Some(digest) = damaged.recv(), if self.replica.accepts_damage_reports() => {
                    self.step(Input::Damaged(digest));
                }
                digest = self.blocks.arrival() => self.step(Input::Arrived(digest)),
                _ = repairs.tick(), if damaged.is_empty() => self.blocks.repeat_repairs(),
                () = &mut timer, if armed.is_some() => {
                    armed = None;
                    self.step(Input::Timeout);
                }
                event = events.recv(), if self.takes_events() => {
                    self.on_event(event);
                    self.on_pending_events(&mut events);
                }
            }
        };
        self.stop().await;
        result
    }

    /// Events wait while the disk is too slow or full, and until the links know the present
    /// members: the core would take what a former machine has sent for a message of its successor.
    fn takes_events(&self) -> bool {
        self.unstored.checkpoints() <= STORING_MAX
            && !self.blocks.awaits_room()
            && !self.members.lags(&self.replica)
    }

    /// Handles further events that have already arrived, up to a limit. The more are handled at
    /// once, the fewer writes are needed.
    fn on_pending_events(&mut self, events: &mut Events) {
        let started = Instant::now();
        for _ in 1..INPUTS_MAX {
            if !self.takes_events() || started.elapsed() >= INPUTS_TIME {
                return;
            }
            let Some(event) = events.try_recv() else { return };
            self.on_event(event);
        }
    }

    fn on_event(&mut self, event: Event) {
        match event {
            Event::Message(_, message) if self.origins.hear(&message) => {}
            // It is fetched again later.
            Event::Message(_, message) if self.has_no_room_for(&message) => {}
            Event::Message(from, message) => self.step(Input::Message(from, message)),
            Event::BadFrame(from) => self.step(Input::BadFrame(from)),
            Event::ClientAdded(id, key) => self.step(Input::Client(id, key)),
            Event::Silent(id) | Event::Disconnected(Principal::Replica(id)) => {
                self.step(Input::Silent(id));
            }
            // Apart from that hint, the protocol does not depend on connections.
            Event::Connected(from) => {
                self.members.accepted(from);
                if matches!(from, Principal::Replica(_))
                    && let Some(greeting) = self.origins.greeting(self.me, &self.replica)
                {
                    self.links.send(To::One(from), &greeting);
                }
            }
            Event::Refused(from) => self.members.refused(from),
            Event::Disconnected(Principal::Client(_)) => {}
        }
    }

    fn has_no_room_for(&self, message: &Message) -> bool {
        let Message::Data(Data::Block(digest, bytes)) = message else { return false };
        !self.replica.awaits_block() && !self.blocks.has_room_for(digest, bytes.len())
    }

    fn on_done(&mut self, done: Done) -> anyhow::Result<()> {
        match done {
            Done::Journal(written) => {
                self.outbox.durable(written.context(JOURNAL_FAILED)?);
                self.writing = false;
            }
            Done::Store(stored) => {
                let seq = stored.context(STORE_FAILED)?;
                self.unstored.end_checkpoint();
                self.step(Input::CheckpointDurable(seq));
            }
            Done::Served(to, bytes) => self.step(Input::Served(to, bytes)),
            Done::Format(raised) => raised.context(FORMAT_FAILED)?,
        }
        Ok(())
    }

    fn step(&mut self, input: Input) {
        let executed = self.replica.executed();
        self.replica.handle(self.clock.now(), input);
        self.serve_batch(executed);
        self.log_view();
        self.update_clients();
        self.certifier.watch(&self.replica);
    }

    /// Tells the store which cold blocks execution waits for, after the core has run. It had
    /// `executed` so far.
    fn serve_batch(&self, executed: Seq) {
        if !self.replica.awaits_block() || self.replica.executed() != executed {
            self.blocks.release_arrived();
        }
        self.blocks.hurry_missed(|block| self.replica.awaits(block));
    }

    /// Makes the links and the core accept the clients that administrators admitted, and
    /// disconnects the revoked ones.
    fn update_clients(&mut self) {
        self.links.set_behind(self.replica.is_behind_its_past());
        let Some(standings) = self.clients.poll(&self.replica) else { return };
        for (&id, standing) in &standings {
            if let Some(key) = standing.key {
                self.replica.handle(self.clock.now(), Input::Client(id, key));
            }
        }
        self.links.set_standings(standings);
    }

    /// Logs the end of a view and the start of the next one.
    fn log_view(&mut self) {
        let before = self.view;
        self.view = (self.replica.view(), self.replica.is_active());
        let (view, active) = self.view;
        if self.view != before && active {
            info!("view {view} starts");
        } else if view != before.0 {
            warn!("leaving view {} for view {view}: its primary is suspected", before.0);
        }
    }

    /// Takes what the last inputs gave, writes the pending records, unless a write is in progress,
    /// and performs the outputs that are released.
    fn flush(&mut self) -> anyhow::Result<()> {
        // Before anything leaves that follows from operations which this program does not know.
        let agreed = self.replica.level();
        ensure!(agreed <= self.level, OUTDATED);
        self.store.follow_level(agreed);
        let executed = self.replica.executed();
        while let Some(output) = self.replica.poll_output() {
            self.outbox.push(output);
        }
        // A primary proposes when it is polled, and a single one then executes.
        self.serve_batch(executed);
        self.members.prepare_to_part(&self.replica);
        if !self.writing {
            let (records, lsn) = self.outbox.take_records();
            if !records.is_empty() {
                self.unstored.add_requests(records.iter().map(disk_space::content_bytes).sum());
                match self.journal.append(records, lsn) {
                    Some(written) => self.outbox.durable(written.context(JOURNAL_FAILED)?),
                    None => self.writing = true,
                }
            }
        }
        self.members.check(&self.replica, &self.links, &self.identity)?;
        // Neither a refusal nor the cluster file may tell of members whose proof a crash can lose.
        if self.members.lags(&self.replica) && self.outbox.durable_to() == self.outbox.appended() {
            for former in self.members.follow(&self.replica, &self.links) {
                self.witness.part_with(former, self.replica.members().generation);
            }
        }
        for release in self.outbox.release() {
            match release {
                Release::Send(To::One(to), message) if to == self.policy.client() => {
                    self.policy.on_reply(&message);
                    self.certifier.on_reply(&message);
                }
                Release::Send(to, message) => self.links.send(to, &message),
                Release::Truncate(seq) => self.journal.truncate(seq),
                Release::Serve(to, digest) => self.block_server.serve(to, digest),
                Release::Close(client, tag) => self.links.expel(client, tag),
                Release::Accuse(accused, evidence) => self.witness.keep(accused, *evidence),
                Release::Checkpoint(snapshots) => {
                    let [_, files] = &snapshots.trees;
                    self.unstored.begin_checkpoint(files.tree());
                    self.store.write(snapshots);
                }
            }
        }
        Ok(())
    }

    /// Logs once that the state of this replica has diverged.
    fn check_divergence(&mut self) {
        if self.replica.is_diverged() && !self.diverged {
            self.diverged = true;
            error!(
                "the state of replica {} differs from that of a quorum, so it stops sending: stop \
                 it, move its data directory away and run `bftfs-node recover`",
                self.me
            );
        }
    }

    /// Tells others what only this replica can: how its disk is, and which mounts it misses.
    fn follow_policy(&mut self) {
        self.step(Input::RoundTrips(self.links.round_trips()));
        let unstored_bytes = self.unstored.measure(self.replica.tree());
        // It must not report that it votes from its former address, nor miss mounts whose messages
        // it does not take.
        if self.members.is_parting() || self.blocks.awaits_room() {
            return;
        }
        let local_bytes = self.blocks.local_bytes();
        self.policy.set_local_bytes(local_bytes);
        // Clients should get ENOSPC before a store with cold packs waits.
        let margin = local_bytes.map_or(0, |_| FREE_BYTES_MIN);
        let disk = disk_space::measure(&self.data, unstored_bytes + margin);
        for output in self.policy.tick(self.clock.now(), &self.replica, disk) {
            match output {
                PolicyOutput::Submit(report) => {
                    self.step(Input::Message(self.policy.client(), *report));
                }
                PolicyOutput::Nudge(client, nudge) => {
                    self.links.send(To::One(Principal::Client(client)), &nudge);
                }
                PolicyOutput::Reclaims(ino, lapse) => {
                    let does = match lapse {
                        Lapse::Silent => "gives no sign of life",
                        Lapse::Slow => "takes too long",
                    };
                    info!("others want directory {ino}, and its mount {does}: taking it back");
                }
                PolicyOutput::DiskChanged(before) => {
                    disk_space::log_change(&self.data, before, self.policy.disk());
                }
            }
        }
        // Writes that are refused fill the journal too.
        if self.policy.disk().space == DiskSpace::Scarce && self.unstored.has_long_journal() {
            self.certifier.hasten(self.replica.executed());
        }
        self.blocks.set_demand(self.policy.disk(), self.unstored.block_bytes());
        self.witness
            .note(|| caught(&self.replica.status().rejects_by, &self.links.counters().rejects));
    }

    fn serve_backups(&mut self) {
        if let Some(request) = self.certifier.next(&self.replica, self.clock.now().wall) {
            self.step(Input::Message(Principal::Client(self.me.as_client()), request));
        }
    }

    /// Reports to an operator, then carries out the command.
    fn on_order(&mut self, order: Order) {
        let mut report = self.report();
        if let OperatorCommand::Certificate { seq } = order.command {
            report.certified = self.certifier.certify(&self.replica, Seq(seq));
        }
        // The operator may have left.
        let _ = order.report.send(report);
        match order.command {
            OperatorCommand::Status | OperatorCommand::Certificate { .. } => {}
            OperatorCommand::Checkpoint => self.certifier.request(),
            OperatorCommand::Scrub => {
                info!("an operator has the store scrubbed");
                self.blocks.scrub();
            }
            OperatorCommand::Rotate => {
                info!("an operator wants another primary");
                self.step(Input::Rotate);
            }
        }
    }

    /// The replicas that have not reported the level of this program.
    fn below_level(&self) -> Vec<u32> {
        let founders = self.replica.members().founders(self.links.replicas());
        let (tree, seq) = (self.replica.tree(), self.replica.executed().next());
        replicas_below(tree, founders, seq, self.level).iter().map(|id| id.0).collect()
    }

    fn report(&self) -> StatusReport {
        let own_days = self.identity.days_left();
        let (replica, counters) = (self.replica.status(), self.links.counters());
        let (sent, received) = (counters.total_sent(), counters.total_received());
        let now = self.clock.now().wall;
        StatusReport {
            pid: std::process::id(),
            executed_earlier: self.executed_at[0].0,
            awaits_room: self.blocks.awaits_room(),
            version: env!("CARGO_PKG_VERSION"),
            level: self.level,
            agreed_level: self.replica.level(),
            below_level: self.below_level(),
            cluster: self.cluster.clone(),
            replicas: self.links.replicas(),
            unready: None,
            other_origins: self.origins.others(&self.replica),
            link_failures: self.links.failures(),
            verdict: Verdict::default(),
            agreed: Agreed::of(self.replica.tree(), &self.links, self.names.clone(), now),
            connected: self.links.connected().iter().map(ToString::to_string).collect(),
            messages_sent: sent.messages,
            messages_received: received.messages,
            bytes_sent: sent.bytes,
            bytes_received: received.bytes,
            fsyncs: self.journal.syncs(),
            cpu_us: cpu_us(),
            log_lines_dropped: bftfs_ops::log::dropped_lines(),
            certificate_days: self.ca.iter().map(|ca| days_left(ca)).fold(own_days, Option::min),
            disk: self.policy.disk(),
            store: self.blocks.report(),
            store_read_bytes: self.blocks.read_bytes(),
            caught: caught(&replica.rejects_by, &counters.rejects),
            proofs: self.witness.proofs().clone(),
            replica,
            counters,
            recovering: self.replica.is_recovering(),
            checkpoints: self.certifier.requests(),
            certified: None,
        }
        .judged()
    }

    /// Whether the replica may stop now. It does not wait for others that may be stopped, too. One
    /// that has diverged sends nothing, so it has nothing to hand over.
    fn may_stop(&self, since: Instant) -> bool {
        let waited = since.elapsed() >= VIEW_PATIENCE;
        self.diverged
            || self.replica.is_ready_to_stop()
            || waited && self.replica.are_promises_over()
    }

    /// Closes the connections and waits for pending writes.
    async fn stop(self) {
        let are_promises_over = self.replica.are_promises_over();
        self.links.close().await;
        self.blocks.stop_waiting();
        self.store.finish();
        self.journal.finish();
        if are_promises_over {
            promises_ended(&self.data);
        }
        info!("replica {} stopped", self.me);
    }
}

/// How long a primary that stops waits for the next view.
const VIEW_PATIENCE: Duration = Duration::from_millis(300);

const OUTDATED: &str = "the other replicas have a later version of this program, and the cluster \
                        uses what only that can do: install it on this machine, too";
const JOURNAL_FAILED: &str = "the journal cannot be written, so the replica stops: it must not \
                              send votes that it could forget. Make room on the disk or repair it, \
                              then start the replica again";
const STORE_FAILED: &str = "a checkpoint cannot be written, so the replica stops: its journal \
                            would grow without bound. Make room on the disk or repair it, then \
                            start the replica again";
const FORMAT_FAILED: &str = "the data directory cannot get the format of the cluster's level, so \
                             the replica stops. Make room on the disk or repair it, then start the \
                             replica again";
