//! The event loop of a replica: passes inputs to its host, records to the journal and messages to
//! the links. The host makes all decisions, on one thread.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use bftfs_config::Identity;
use bftfs_config::identity::days_left;
use bftfs_fs::history::RemovedSearch;
use bftfs_fs::policy::{Lapse, PolicyOutput, ReplicaPolicy, TICK_NANOS};
use bftfs_fs::{AwaitedFiles, FileSystem, GarbageRounds, registry, removed_files, replicas_below};
use bftfs_host::{HostStore as _, ReplicaHost};
use bftfs_net::{Clock, Event, Events, Links, Standing};
use bftfs_ops::{OperatorCommand, notify_ready};
use bftfs_proto::Digest;
use bftfs_proto::engine::{Input, Release, To};
use bftfs_proto::message::Message;
use bftfs_proto::types::{Mono, Now, Principal, ReplicaId, Seq, View};
use bftfs_store::data::note_promises_ended;
use bftfs_store::writer::StoreWriter;
use bftfs_store::{StoreBlocks, system};
use rustix::process::{Resource, getrlimit};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::{mpsc, oneshot};
use tokio::time::MissedTickBehavior;
use tracing::{error, info, warn};

use crate::block_socket::BlockSocket;
use crate::certified::Certified;
use crate::disk_space;
use crate::evidence::Witness;
use crate::inquiries::Inquiries;
use crate::introductions::Introductions;
use crate::level::levels;
use crate::members::MemberWatch;
use crate::ops::organisations::Organisations;
use crate::ops::stall::Stall;
use crate::ops::watch::Watch;
use crate::ops::{
    Agreed, Faults, Holder, Order, Purging, Reception, StatusReport, Verdict, cpu_us,
};
use crate::site::site;
use crate::startup::Node;
use crate::tracer::Tracer;
use crate::writer::{BlockServer, Done, JournalWriter};

/// Maximum number of inputs to handle before records are written and messages sent.
const INPUTS_MAX: usize = 128;
/// Maximum time to spend on them: some inputs are large reads, while other replicas wait for votes.
const INPUTS_TIME: Duration = Duration::from_millis(2);
/// Other replicas are compared with this one as it was so many ticks ago.
const REMEMBERED_TICKS: usize = 15;
/// Sockets, journal and index.
const FILES_BESIDE_PACKS: u64 = 40;

/// Runs a replica until SIGTERM or SIGINT. SIGUSR2 makes it request a view change. Must be called
/// on a current-thread runtime.
///
/// # Errors
/// If operators cannot be served as `reception` says, or the disk fails or is full. The state of
/// the disk is then unknown, so the replica must stop.
pub(crate) async fn run(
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
    let (driver, done, damaged) = Driver::start(node, links, reception)?;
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
    cluster_id: Digest,
    /// The names of the clients in the cluster file.
    names: BTreeMap<String, String>,
    organisations: Organisations,
    identity: Identity,
    /// The certificate of the CA.
    ca: Option<PathBuf>,
    replica: ReplicaHost<FileSystem>,
    clock: Clock,
    links: Links,
    journal: JournalWriter,
    store: StoreWriter,
    block_server: BlockServer,
    blocks: StoreBlocks,
    /// Its data directory.
    data: PathBuf,
    /// The last batch at each of the latest ticks, the oldest first.
    executed_at: [Seq; REMEMBERED_TICKS],
    awaited_files: AwaitedFiles,
    diverged: bool,
    /// The last view that was logged, and whether it was active.
    view: (View, bool),
    /// The registry of clients that the links know.
    registry_version: u64,
    members: MemberWatch,
    witness: Witness,
    removed_search: RemovedSearch,
    garbage_rounds: GarbageRounds,
    inquiries: Inquiries,
    introductions: Introductions,
    watch: Watch,
    /// Only while an operator watches the agreement.
    tracer: Option<Tracer>,
    /// The level of this program.
    level: u32,
}

impl Driver {
    fn start(
        node: Node,
        links: Links,
        reception: &Reception,
    ) -> io::Result<(Self, mpsc::UnboundedReceiver<Done>, mpsc::UnboundedReceiver<Digest>)> {
        let (done, receiver) = mpsc::unbounded_channel();
        let signer = node.identity.signer();
        let policy =
            ReplicaPolicy::new(node.me, node.file.id, signer, levels().0, node.reserve_bytes);
        let clients = node.file.clients.iter();
        let names = clients.map(|(id, of)| (Principal::Client(*id).to_string(), of.name.clone()));
        let mut driver = Self {
            names: names.collect(),
            organisations: Organisations::new(&node.file, reception.organisations.clone()),
            me: node.me,
            cluster: node.file.name.clone(),
            cluster_id: node.file.id,
            identity: node.identity,
            ca: (!node.file.is_joint()).then(|| node.file.ca_path()),
            view: (node.replica.view(), node.replica.is_active()),
            replica: node.replica,
            clock: node.clock,
            blocks: node.blocks,
            block_server: BlockServer::new(node.store.reader(), links.clone(), done.clone()),
            links,
            journal: JournalWriter::start(node.journal, node.file.durability, done.clone())?,
            store: StoreWriter::start(node.store, &site(&node.data), move |stored| {
                // The replica may have stopped.
                let _ = done.send(Done::Store(stored));
            })?,
            data: node.data.clone(),
            executed_at: [Seq(0); REMEMBERED_TICKS],
            awaited_files: AwaitedFiles::default(),
            diverged: false,
            registry_version: 0,
            members: MemberWatch::new(node.me, &node.file, &node.data),
            witness: Witness::open(&node.data, node.file.id),
            removed_search: RemovedSearch::default(),
            garbage_rounds: GarbageRounds::default(),
            inquiries: Inquiries::default(),
            introductions: node.introductions,
            watch: Watch::default(),
            tracer: None,
            level: levels().0,
        };
        driver.replica.policy = Some(policy);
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
        let mut armed: Option<Mono> = None;
        let result = loop {
            let now = self.clock.now().mono;
            if let Err(error) = self.flush(now) {
                break Err(error);
            }
            if self.replica.needs_measuring() {
                self.consult(ReplicaHost::follow_policy);
                continue;
            }
            if self.replica.may_stop(now) {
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
                    SignalAction::Stop if self.replica.is_stopping() => break Ok(()),
                    SignalAction::Stop => self.step(Input::Stop),
                    SignalAction::Rotate => self.step(Input::Rotate),
                },
                Some(done) = done.recv() => {
                    if let Err(error) = self.on_done(done) {
                        break Err(error);
                    }
                }
                Some(order) = orders.recv() => self.on_order(order),
                _ = checks.tick() => {
                    self.on_tick();
                    if damaged.is_empty() {
                        self.replica.repeat_repairs(self.clock.now().mono);
                    }
                }
                () = std::future::ready(()), if self.replica.certifier.is_due() => {
                    self.consult(ReplicaHost::serve_backups);
                }
                Some(digest) = damaged.recv(), if self.replica.accepts_damage_reports() => {
                    self.step(Input::Damaged(digest));
                }
                digest = self.blocks.arrival() => self.step(Input::Arrived(digest)),
                () = &mut timer, if armed.is_some() => {
                    armed = None;
                    self.step(Input::Timeout);
                }
                event = events.recv(), if self.replica.takes_messages() => {
                    self.on_event(event);
                    self.on_pending_events(&mut events);
                }
            }
        };
        self.stop().await;
        result
    }

    /// Handles further events that have already arrived, up to a limit. The more are handled at
    /// once, the fewer writes are needed.
    fn on_pending_events(&mut self, events: &mut Events) {
        let started = Instant::now();
        for _ in 1..INPUTS_MAX {
            if !self.replica.takes_messages() || started.elapsed() >= INPUTS_TIME {
                return;
            }
            let Some(event) = events.try_recv() else { return };
            self.on_event(event);
        }
    }

    fn on_event(&mut self, event: Event) {
        match event {
            Event::Message(from, message) if matches!(*message, Message::AskCondition) => {
                self.inquiries.ask(from, self.replica.tree());
            }
            Event::Message(from, message) if let Message::Scrub(number) = *message => {
                self.inquiries.ask_to_scrub(from, number, self.replica.tree());
            }
            Event::Message(Principal::Replica(id), message)
                if matches!(*message, Message::Vitals { .. }) =>
            {
                self.watch.hear(self.clock.now().mono, id.0, &message);
            }
            Event::Message(from @ Principal::Replica(id), message)
                if matches!(
                    *message,
                    Message::Introduction { .. } | Message::Status(_) | Message::ViewChange(_)
                ) =>
            {
                let file = self.members.file();
                self.introductions.hear(id, &message, &mut self.replica, file, &self.links);
                self.step(Input::Message(from, message));
            }
            Event::Message(from, message) => self.step(Input::Message(from, message)),
            Event::BadFrame(from) => self.step(Input::BadFrame(from)),
            Event::Silent(id) | Event::Disconnected(Principal::Replica(id)) => {
                self.step(Input::Silent(id));
            }
            Event::Connected(from @ Principal::Replica(id)) => {
                self.step(Input::Connected(id));
                self.replica.parting.set_refusing(id, false);
                self.introductions.greet(To::One(from), &self.links);
                if let Some(greeting) = self.replica.origins.greeting(self.me, &self.replica) {
                    self.links.send(To::One(from), &greeting);
                }
            }
            Event::Refused(Principal::Replica(id)) => self.replica.parting.set_refusing(id, true),
            Event::Connected(_) | Event::Refused(_) | Event::Disconnected(_) => {}
        }
    }

    fn on_done(&mut self, done: Done) -> anyhow::Result<()> {
        match done {
            Done::Journal(written) => self.replica.on_durable(written.context(JOURNAL_FAILED)?),
            Done::Store(seq) => {
                let seq = seq.context(STORE_FAILED)?;
                self.inquiries.on_stored(seq);
                self.step(Input::CheckpointDurable(seq));
            }
            Done::Served(to, bytes) => self.step(Input::Served(to, bytes)),
        }
        Ok(())
    }

    fn step(&mut self, input: Input) {
        if let (Some(tracer), Input::Message(from, message)) = (&mut self.tracer, &input) {
            tracer.received(*from, message);
        }
        self.replica.handle(self.clock.now(), input);
        if let Some(tracer) = &mut self.tracer
            && let Some((_, certificate)) = self.replica.stable_certificate()
        {
            tracer.stable(certificate);
        }
        self.log_view();
        self.update_clients();
    }

    /// Makes the links accept the clients that administrators admitted, and disconnects the revoked
    /// ones.
    fn update_clients(&mut self) {
        self.links.set_behind(self.replica.is_behind_its_past());
        if self.registry_version != self.replica.registry_version() {
            self.registry_version = self.replica.registry_version();
            let standings = registry::clients(self.replica.tree())
                .map(|(id, of)| (id, Standing { key: of.key, revoked: of.rule.is_none() }));
            self.links.set_standings(standings.collect());
        }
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
    fn flush(&mut self, now: Mono) -> anyhow::Result<()> {
        // Before anything leaves that follows from operations which this program does not know.
        let agreed = self.replica.level();
        ensure!(agreed <= self.level, OUTDATED);
        self.replica.collect(|_, output| self.inquiries.on_output(output));
        self.check_divergence();
        self.members.prepare_to_part(&self.replica);
        if let Some((records, last)) = self.replica.take_records()
            && let Some(written) = self.journal.append(records, last)
        {
            self.replica.on_durable(written.context(JOURNAL_FAILED)?);
        }
        let departure = self.replica.parting.departure(now, self.links.replicas());
        self.members.check(&self.replica, departure, &self.identity)?;
        if self.replica.follow_members(now) {
            for former in self.members.follow(&mut self.replica, &self.links, now) {
                self.witness.part_with(former, self.replica.members().generation);
            }
        }
        for release in self.replica.release() {
            match release {
                Release::Send(To::One(to), _) if to == self.replica.own_client() => {}
                Release::Send(to, message) => {
                    if let Some(tracer) = &mut self.tracer {
                        tracer.sent(to, &message);
                    }
                    self.links.send(to, &message);
                }
                Release::Truncate(seq) => self.journal.truncate(seq),
                Release::Serve(to, digest) => self.block_server.serve(to, digest),
                Release::Close(client, tag) => self.links.expel(client, tag),
                Release::Accuse(accused, evidence) => self.witness.keep(accused, *evidence),
                Release::Checkpoint(snapshots) => self.store.write(snapshots),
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

    fn on_tick(&mut self) {
        // Before any input, while all outputs are collected.
        self.inquiries.answer(self.replica.is_ready_to_vote(), &self.blocks, &self.links);
        self.executed_at[0] = self.replica.executed();
        self.executed_at.rotate_left(1);
        self.members.expect_moves(&self.replica, &self.links);
        self.introductions.review(&mut self.replica, self.members.file());
        if self.replica.is_new() {
            self.introductions.greet(To::Replicas, &self.links);
        }
        self.step(Input::RoundTrips(self.links.round_trips()));
        self.consult(ReplicaHost::tick);
        let now = self.clock.now().mono;
        // What it knows of others is out of date while it does not listen to them.
        if self.watch.is_due(now) && self.replica.takes_messages() && !self.diverged {
            let (at, connected) = (self.replica.status(), self.links.connected());
            let own = Watch::vitals(&connected, self.open_files());
            self.links.send(To::Replicas, &own);
            self.watch.hear(now, at.id, &own);
            self.watch.review(now, self.links.replicas(), at.last_executed, &at.peers, &connected);
        }
        let outbox = self.replica.outbox();
        let waits = outbox.durable_to() < outbox.appended() || !self.replica.takes_messages();
        self.watch.review_own(now, self.me.0, waits.then_some(outbox.durable_to().0));
        let faults = || Faults::among(self.replica.rejects(), &self.links.counters().bad_frames);
        self.witness.note(|| faults().named());
        self.tracer.take_if(|tracer| tracer.is_unwatched());
    }

    /// About how many files are open, and their limit. Counting them would take too long.
    fn open_files(&self) -> [u64; 2] {
        let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        [self.blocks.local_packs() + FILES_BESIDE_PACKS, limit]
    }

    /// Calls a method of the host, and carries out what it wants.
    fn consult<O>(&mut self, method: fn(&mut ReplicaHost<FileSystem>, Now) -> O)
    where
        O: IntoIterator<Item = PolicyOutput>,
    {
        for output in method(&mut self.replica, self.clock.now()) {
            match output {
                PolicyOutput::Submit(report) => {
                    self.step(Input::Message(self.replica.own_client(), *report));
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
                    disk_space::log_change(&self.data, before, self.replica.disk());
                }
            }
        }
    }

    /// The proof of a checkpoint, if that was stable here of late.
    fn certify(&self, seq: Seq) -> Option<Certified> {
        let (root, certificate) = self.replica.certifier.certificate(seq)?;
        let mut chain = self.replica.successions();
        chain.retain(|step| step.root.seq < seq);
        Some(Certified { cluster: self.cluster_id, root, certificate, chain })
    }

    fn on_order(&mut self, order: Order) {
        match order {
            Order::Perform(command, reply) => self.perform(command, reply),
            Order::Trace(after, reply) => {
                let begin = || Tracer::new(self.me, self.cluster_id, self.replica.stable());
                // The operator may have left.
                let _ = reply.send(self.tracer.get_or_insert_with(begin).fetch(after));
            }
        }
    }

    /// Reports to an operator, then carries out the command.
    fn perform(&mut self, command: OperatorCommand, reply: oneshot::Sender<StatusReport>) {
        let mut report = self.report();
        if let OperatorCommand::Certificate { seq } = command {
            report.certified = self.certify(Seq(seq));
        }
        if let OperatorCommand::Purge { .. } = command {
            let (files, is_erasing) = removed_files(self.replica.tree());
            let removed_files = files.iter().map(|ino| ino.0).collect();
            let (store, stored_seq) = self.blocks.purge_report();
            let is_journal_purged = self.journal.is_purged();
            let data = std::path::absolute(&self.data).unwrap_or_default().display().to_string();
            report.purge = Some(Purging {
                removed_files,
                is_erasing,
                garbage_round: self.garbage_rounds.look(self.replica.tree()),
                stored_seq,
                store,
                is_journal_purged,
                snapshots: self.removed_search.step(self.replica.tree()),
                data,
            });
        }
        // The operator may have left.
        let _ = reply.send(report);
        match command {
            OperatorCommand::Status
            | OperatorCommand::Certificate { .. }
            | OperatorCommand::Trace { .. }
            | OperatorCommand::Purge { begins: false } => {}
            OperatorCommand::Purge { begins: true } => {
                info!("an operator has dead bytes purged");
                self.blocks.purge();
                self.journal.purge();
                self.removed_search = RemovedSearch::default();
            }
            OperatorCommand::Checkpoint => self.replica.certifier.request(),
            OperatorCommand::Scrub => {
                info!("an operator has the store scrubbed");
                self.blocks.scrub();
            }
            OperatorCommand::RemoveUnknown => self.blocks.remove_unknown_objects(),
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

    fn report(&mut self) -> StatusReport {
        let own_days = self.identity.presented_days(self.ca.is_none());
        let ca_days = self.ca.as_deref().map(days_left);
        let seen = self.links.certificate_days().into_iter();
        let seen = seen.map(|(member, days)| (Holder::Member(member), days));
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
            stall: Stall::of(&self.replica, &mut self.awaited_files),
            other_origins: self.replica.origins.others(&self.replica),
            link_failures: self.links.failures(),
            verdict: Verdict::default(),
            findings: self.watch.findings.clone(),
            file_descriptors: self.open_files(),
            time_ahead_secs: Duration::from_nanos(self.replica.time().0.saturating_sub(now.0))
                .as_secs(),
            agreed: Agreed::of(
                self.replica.tree(),
                &self.links,
                self.names.clone(),
                &self.organisations,
                now,
            ),
            connected: self.links.connected(),
            messages_sent: sent.messages,
            messages_received: received.messages,
            bytes_sent: sent.bytes,
            bytes_received: received.bytes,
            fsyncs: self.journal.syncs(),
            cpu_us: cpu_us(),
            log_lines_dropped: bftfs_ops::log::dropped_lines(),
            certificate_days: ca_days.into_iter().fold(own_days, Option::min),
            certificates: seen.chain(ca_days.flatten().map(|days| (Holder::Ca, days))).collect(),
            disk: self.replica.disk(),
            store: self.blocks.report(),
            store_read_bytes: self.blocks.read_bytes(),
            caught: Faults::among(self.replica.rejects(), &counters.bad_frames),
            proofs: self.witness.proofs().clone(),
            replica,
            counters,
            recovering: self.replica.is_recovering(),
            is_new: self.replica.is_new(),
            checkpoints: self.replica.certifier.requests(),
            certified: None,
            purge: None,
        }
        .judged()
    }

    /// Closes the connections and waits for pending writes.
    async fn stop(self) {
        let are_promises_over = self.replica.are_promises_over();
        self.links.close().await;
        self.store.finish();
        self.journal.finish();
        if are_promises_over {
            note_promises_ended(&system::disk(&self.data));
        }
        info!("replica {} stopped", self.me);
    }
}

const OUTDATED: &str = "the other replicas have a later version of this program, and the cluster \
                        uses what only that can do: install it on this machine, too";
const JOURNAL_FAILED: &str = "the journal cannot be written, so the replica stops: it must not \
                              send votes that it could forget. Make room on the disk, repair it or \
                              raise the limit of open files, then start the replica again";
const STORE_FAILED: &str = "a checkpoint cannot be written, so the replica stops: its journal \
                            would grow without bound. Make room on the disk, repair it or raise \
                            the limit of open files, then start the replica again";
