//! One run: virtual time, and the loop that handles the earliest event.
//!
//! There is a safety phase with faults, then a liveness phase without. `setup` builds the run from
//! its seed.

mod behind;
mod clients;
mod duties;
mod event;
mod liars;
mod links;
mod machines;
mod mounts;
mod neighbours;
mod node;
mod operator;
mod order;
mod plot;
mod policy;
mod programs;
mod replicas;
mod report;
mod scheme;
mod setup;
mod storage;
mod suspects;
mod tap;
mod trouble;
mod uplinks;
mod waits;
mod work;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};

use bftfs_adversary::Adversary;
use bftfs_file_client::ClientHost;
use bftfs_proto::auth::MAC_BYTES;
use bftfs_proto::config::{BULK_BYTES, Cluster};
use bftfs_proto::engine::{Input, To};
use bftfs_proto::message::Message;
use bftfs_proto::replica::Replica;
use bftfs_proto::types::{ClientId, Mono, Now, Principal, ReplicaId, Seq};

use crate::cast::{Cast, Choices};
use crate::clock::MILLI;
use crate::coverage::{Branch, Coverage};
use crate::dice::{Concern, Dice};
use crate::faults::FaultPlan;
use crate::handles::Programs;
use crate::invariants::{RunHistory, Violation};
use crate::network::Network;
use crate::organisation::Organisation;
use crate::rogue::Rogue;
use crate::sites::{SiteFrame, Sites};
use crate::trace::{Trace, caught};
use crate::workload::Workload;

use event::Event;
use links::Links;
use machines::Machines;
use node::Node;
use operator::Operator;
use plot::Plot;
use report::Counts;
pub use report::RunReport;
use scheme::Scheme;
use uplinks::Uplinks;
use waits::Waits;

/// Maximum number of events in a run, a hundred times as many as most have.
const STEPS_MAX: u64 = 2_000_000;
/// Time that a replica has to end its promises before it is stopped.
const STOP_NANOS: u64 = 3 * MILLI;
/// Duration of the safety phase, in nanoseconds of virtual time.
const FAULTS_NANOS: u64 = 6_000 * MILLI;
/// Maximum duration of the liveness phase, in nanoseconds of virtual time.
const LIVENESS_NANOS: u64 = 60_000 * MILLI;
/// Steps between scrubs at the end of a run.
const SCRUB_STEPS: u32 = 200;

/// One mount. Several may share a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Mount(u32);

/// One run.
#[derive(Debug)]
pub struct World<W: Workload> {
    dice: Dice,
    plan: FaultPlan,
    cast: Cast,
    rough: bool,
    choices: Choices,
    /// Clients cache, and their clocks differ in speed.
    caches: bool,
    /// With the members of the latest epoch, and the first keys of the clients.
    cluster: Cluster,
    network: Network,
    links: Links,
    now: u64,
    counter: u64,
    events: BTreeMap<(u64, u64), Event>,
    nodes: Vec<Node<W::Service>>,
    liars: BTreeMap<ReplicaId, Adversary>,
    rogues: Vec<Rogue>,
    /// With the time for which the timer of each is set.
    clients: BTreeMap<Mount, (ClientHost<tap::Tap>, Option<u64>)>,
    /// The address of the client of each mount that there ever was.
    addresses: BTreeMap<Mount, ClientId>,
    /// Mounts whose client is being revoked, or getting another key.
    doomed: BTreeSet<Mount>,
    uplinks: Uplinks,
    /// If there are any, all frames travel between them, and none is lost.
    sites: Option<Sites>,
    organisation: Option<Organisation>,
    workload: W,
    /// If there are any, the workload only provides the service and checks its last state.
    programs: Option<Programs>,
    /// When their timer is due.
    programs_due: u64,
    submitted: BTreeMap<Mount, u64>,
    outstanding: BTreeMap<u64, Mount>,
    /// The last reads of each mount, which it repeats if it caches.
    reads: BTreeMap<Mount, VecDeque<u64>>,
    waits: Waits,
    /// Clients that have completed all operations and are closing their sessions.
    left: BTreeSet<Mount>,
    history: RunHistory,
    trace: blake3::Hasher,
    last_events: Trace<Event>,
    steps: u64,
    scheme: Scheme,
    plot: Plot,
    machines: Machines,
    operator: Operator,
    /// The replica that loses its disk before the Byzantine replicas start: at most f replicas are
    /// faulty at any time, but more than f in total.
    first_victim: Option<ReplicaId>,
    /// Bytes that the current replica has received and sent in this step.
    bytes_handled: u64,
    counts: Counts,
    coverage: Coverage,
}

impl<W: Workload> World<W> {
    /// Runs both phases. Byzantine replicas and clients are active throughout.
    pub fn run(mut self) -> RunReport {
        let ended = catch_unwind(AssertUnwindSafe(|| self.run_to_end()));
        let violation = match ended {
            Ok(ended) => ended.err(),
            Err(panic) => Some(caught(&panic)),
        };
        let fast = self.clients.values().map(|(host, _)| host.client.core.stats().reads).sum();
        let caches = self.clients.values().filter_map(|(host, _)| host.client.core.cache_stats());
        let cached = caches.fold((0, 0), |all, one| (all.0 + one.hits, all.1 + one.recalls));
        let stable = self.nodes.iter().filter_map(Node::stable).max().unwrap_or(0);
        let correct = self.correct().filter_map(|id| self.node(id).replica());
        let forgotten: u64 = self.nodes.iter().map(|node| node.disk().forgotten).sum();
        let times = self.programs.as_ref().map(Programs::times).unwrap_or_default();
        let moves = self.liars.values().filter_map(Adversary::moves);
        let moves = moves.chain(self.organisation.as_ref().map(Organisation::moves));
        RunReport {
            last_events: match (&violation, &self.programs) {
                (Some(_), Some(programs)) => moves.chain(programs.last_events()).collect(),
                (Some(_), None) => self.last_events.lines(Event::text),
                (None, _) => Vec::new(),
            },
            cases: self.programs.as_ref().and_then(Programs::cases),
            sights: self.workload.sights(),
            violation,
            ordeals: None,
            trace: *self.trace.finalize().as_bytes(),
            events: self.steps,
            nanos: self.now,
            completed: self.counts.completed,
            crashes: self.counts.crashes,
            troubles: self.counts.troubles,
            stops: self.counts.stops,
            damaged: self.counts.damaged + forgotten,
            wiped: self.counts.wiped + forgotten,
            replaced: self.machines.replaced,
            resized: self.machines.resized,
            mended: self.nodes.iter().map(|node| node.disk().mended()).sum(),
            transfers: self.counts.transfers,
            undone: self.counts.undone,
            stable,
            fast_reads: fast,
            cached_reads: cached.0,
            recalls: cached.1,
            refused: self.counts.refused,
            proven: self.counts.proven.clone(),
            view: correct.map(|replica| replica.status().view).max().unwrap_or(0),
            longest_wait: self.waits.longest,
            longest_call: times.longest,
            median_growth: times.growth,
            coverage: self.coverage,
            cast: self.cast,
        }
    }

    fn run_to_end(&mut self) -> Result<(), Violation> {
        self.begin()?;
        while self.now < FAULTS_NANOS && !self.finished() {
            self.step()?;
        }
        self.calm_down()?;
        // Programs bound the time of each call themselves.
        while !self.programs.as_ref().is_none_or(Programs::is_done) {
            self.step()?;
        }
        if self.schedule().is_some() {
            // I21 counts the views of one minute, and a timed run is judged by its calls.
            self.scheme.left_before = self.views_left();
        }
        let bound = self.now + LIVENESS_NANOS;
        while !self.finished() {
            self.step_before(bound)?;
        }
        let answered = self.answered();
        while !self.correct().all(|id| self.has_settled(id, answered)) {
            self.step_before(bound)?;
        }
        // Byzantine replicas may keep the others busy indefinitely, so the goal is where the first
        // replica is now.
        let executed = self.correct().filter_map(|id| self.node(id).replica());
        let goal = executed.map(Replica::executed).max().unwrap_or_default();
        let goal = goal.max(self.history.last());
        while !self.converged(goal) {
            self.step_before(bound)?;
        }
        while !self.correct().all(|id| self.node(id).damaged_values().is_empty()) {
            self.scrub()?;
            for _ in 0..SCRUB_STEPS {
                self.step_before(bound)?;
            }
        }
        self.judge_end(goal, bound)
    }

    fn judge_end(&mut self, goal: Seq, bound: u64) -> Result<(), Violation> {
        while self.is_witness_ahead(goal) {
            self.step_before(bound)?;
        }
        self.judge_states()?;
        self.judge_order(goal)
    }

    fn begin(&mut self) -> Result<(), Violation> {
        self.cast_liars();
        self.begin_scheme();
        for id in self.cluster.ids() {
            self.install(id)?;
        }
        self.begin_operator();
        if self.plan.partition_mean > 0 {
            self.after(self.plan.partition_mean, Event::Partition);
        }
        if self.plan.power_cuts && self.plan.crash_mean > 0 {
            let at = self.dice.of(Concern::PowerCut).u64(0..FAULTS_NANOS);
            self.after(at, Event::PowerCut);
        }
        for id in self.clients.keys().copied().collect::<Vec<_>>() {
            self.drain_client(id)?;
            self.feed(id)?;
        }
        Ok(())
    }

    /// Ends the safety phase: restores all links and starts all replicas.
    fn calm_down(&mut self) -> Result<(), Violation> {
        self.rough = false;
        self.plan = self.plan.calm();
        self.heal();
        self.plot = Plot::default();
        self.make_room();
        for id in self.machines().collect::<Vec<_>>() {
            if self.node(id).is_down() {
                self.start(id)?;
            }
        }
        self.scheme.left_before = self.views_left();
        self.begin_waits();
        Ok(())
    }

    fn finished(&self) -> bool {
        let all = |id: &Mount| self.submitted.get(id).copied().unwrap_or(0) >= self.operations(*id);
        self.outstanding.is_empty()
            && self.programs.as_ref().is_none_or(Programs::is_done)
            && self.operator.is_done()
            && self.clients.keys().all(all)
            && self.clients.keys().all(|id| self.left.contains(id) || self.idles(*id))
            && self.clients.keys().all(|id| self.behind_status(*id).unsent == 0)
    }

    /// Whether all correct replicas have durably executed up to `goal`, except those with damaged
    /// disks.
    fn converged(&self, goal: Seq) -> bool {
        let mut nodes = self.correct().map(|id| self.node(id)).filter(|node| !node.is_damaged());
        nodes.all(|node| node.executed().is_some_and(|executed| executed >= goal))
    }

    /// The last batch that clients may have believed answers to. No replica may know yet that it is
    /// decided. A batch that a faulty primary sent to fewer replicas can wait for the next request.
    fn answered(&self) -> Seq {
        let reached = self.correct().filter_map(|id| Some(self.node(id).replica()?.reached()));
        let mut reached: Vec<Seq> = reached.collect();
        reached.sort_unstable_by(|a, b| b.cmp(a));
        let needed = self.cluster.quorum() - self.cluster.f();
        reached.get(needed - 1).copied().unwrap_or_default()
    }

    /// Whether the batches that this replica had executed up to `seq` were decided or undone since.
    fn has_settled(&self, id: ReplicaId, seq: Seq) -> bool {
        let replica = self.node(id).replica();
        replica.is_none_or(|replica| replica.executed() >= seq.min(replica.reached()))
    }

    fn step_before(&mut self, bound: u64) -> Result<(), Violation> {
        if self.now > bound + self.waits.holders_nanos {
            return Err(self.stuck());
        }
        self.judge_unrest()?;
        self.step()
    }

    /// I13 (liveness): operations that were pending at the end of the faults are not complete.
    /// They and changes of members must complete, and all replicas converge, within 60 s.
    fn stuck(&self) -> Violation {
        let replicas: Vec<String> = self.correct().map(|id| self.node(id).describe()).collect();
        let waiting = self.outstanding.len();
        let change = if self.machines.is_changing() { ", a change of members is" } else { "" };
        format!(
            "I13: {waiting} operations are incomplete{change}, or replicas differ: {replicas:?}"
        )
    }

    fn step(&mut self) -> Result<(), Violation> {
        let Some(((at, _), event)) = self.events.pop_first() else {
            return Err("I13: there are no more events".into());
        };
        self.now = at;
        let Some(event) = self.next_input(event) else { return Ok(()) };
        if let Some(later) = self.waits_to_run(&event).or_else(|| self.waits_for_disk(&event)) {
            self.postpone(event, later);
            return Ok(());
        }
        self.steps += 1;
        if self.steps > STEPS_MAX {
            return Err("I13: there are too many events in too little time".into());
        }
        self.trace.update(&at.to_le_bytes());
        if let Event::Frame { bytes, .. } = &event {
            // The MAC identifies the message.
            self.trace.update(bytes.get(..MAC_BYTES).unwrap_or(bytes));
        } else {
            // So the names of events are part of the trace of a seed.
            self.trace.update(format!("{event:?}").as_bytes());
        }
        let happened = self.happen(&event);
        self.charge_work(event.replica());
        self.last_events.note(at, event);
        happened.and_then(|()| self.run_programs())
    }

    fn happen(&mut self, event: &Event) -> Result<(), Violation> {
        match *event {
            Event::Frame { from, to, ref bytes } => return self.deliver(from, to, bytes),
            Event::Timer(id, life) => {
                let now = self.now;
                let due = self.node_mut(id).on_timer(life, now);
                return if due { self.input(id, Input::Timeout) } else { Ok(()) };
            }
            Event::ClientTimer(id) => return self.on_client_timer(id),
            Event::Synced(id, life) | Event::Stored(id, life) if self.stops_for_room(id, life) => {}
            Event::Synced(id, life) => return self.on_synced(id, life),
            Event::Stored(id, life) => return self.on_stored(id, life),
            Event::Arrived(id, life, digest) => return self.on_arrived(id, life, digest),
            Event::Doom(id) => self.doom(id),
            Event::Crash(id) if self.plan.stops => {
                self.after(STOP_NANOS, Event::Stop(id));
                return self.input(id, Input::Stop);
            }
            Event::Crash(id) | Event::Stop(id) => return self.crash(id),
            Event::Silence(to, about) => return self.input(to, Input::Silent(about)),
            Event::Connected(to, about) => return self.input(to, Input::Connected(about)),
            Event::PowerCut if self.plan.stops => {
                let all: Vec<ReplicaId> = self.machines().collect();
                all.into_iter().for_each(|id| self.after(0, Event::Crash(id)));
            }
            Event::PowerCut => {
                let all: Vec<ReplicaId> = self.machines().collect();
                return all.into_iter().try_for_each(|id| self.crash(id));
            }
            Event::Restart(id) if self.node(id).is_down() => return self.start(id),
            Event::Restart(_) => {}
            Event::Trouble(id) => return self.trouble(id),
            Event::Wipe(id) => return self.wipe(id),
            Event::Partition => self.partition(),
            Event::Heal => self.heal(),
            Event::Scheme => self.scheme(),
            Event::Plot => return self.plot(),
            Event::Tick(id) => self.tick_liar(id),
            Event::Turn(id) => self.next_role(id),
            Event::Rogue(index) => self.tick_rogue(index),
            Event::LoseDisk(id) => return self.lose_disk(id),
            Event::Betray(id) => self.betray(id),
            Event::Attack => self.start_liars(),
            Event::Change => return self.change_next(),
            Event::Install(id) => return self.install(id),
            Event::Part => return self.part(),
            Event::Errand => return self.run_errand(),
            Event::Upgrade(id) => self.upgrade(id),
            Event::Raise => return self.raise_level(),
            Event::Ask(deed) => return self.ask(deed),
            Event::Burst => return self.burst(),
            Event::Wake => return self.feed_all(),
            Event::Policy(id, life) => return self.tick_policy(id, life),
            Event::Slice(id) => self.on_slice(id),
            Event::Mended(id) => return self.mend_uplink(id),
            Event::Uplinks => self.carry_slice(),
            Event::Organisation => self.tick_organisation(),
            Event::Free(_) => {}
        }
        Ok(())
    }

    fn send(&mut self, from: Principal, to: To, message: &Message) {
        let encoded = message.encode();
        for to in self.receivers(from, to).into_iter().filter(|to| *to != from) {
            let frame = self.network.key(from, to).seal(&encoded);
            // As in `bftfs-net`, an offer follows the request that it is about.
            if self.sites.is_some() && matches!(message, Message::Offer(..)) {
                self.put_on_uplink(SiteFrame { from, to, bytes: frame, delay: 0 }, true);
            } else {
                self.put_on_link(from, to, 0, &frame);
            }
        }
    }

    fn put_on_link(&mut self, from: Principal, to: Principal, later: u64, frame: &[u8]) {
        self.bytes_handled += frame.len() as u64;
        if self.sites.is_some() {
            let is_large = frame.len() > MAC_BYTES + BULK_BYTES;
            let frame = SiteFrame { from, to, bytes: frame.to_vec(), delay: later };
            return self.put_on_uplink(frame, is_large);
        }
        let rng = self.dice.of(Concern::Link(from, to));
        for delay in self.network.fate(rng, &self.plan, from, to) {
            self.after(later + delay, Event::Frame { from, to, bytes: frame.to_vec() });
        }
    }

    fn after(&mut self, delay: u64, event: Event) {
        self.counter += 1;
        self.events.insert((self.now + delay, self.counter), event);
    }

    fn clock(&self, id: ReplicaId) -> Now {
        Now { mono: Mono(self.now), wall: self.node(id).wall(self.now) }
    }

    /// Returns the machines that are on.
    fn machines(&self) -> impl Iterator<Item = ReplicaId> + '_ {
        (0..).zip(&self.nodes).filter(|(_, node)| node.is_on).map(|(id, _)| ReplicaId(id))
    }

    /// Returns the machines of the present epoch.
    fn members(&self) -> impl Iterator<Item = ReplicaId> + '_ {
        self.machines.of(self.cluster.members.generation).iter().copied()
    }

    /// Returns those of them that are not Byzantine.
    fn correct(&self) -> impl Iterator<Item = ReplicaId> + '_ {
        self.members().filter(|id| self.is_correct(*id))
    }

    fn reach(&mut self, branch: Branch) {
        let interval = self.history.last().0 / self.cluster.checkpoint_interval;
        self.coverage.reach(branch, self.now, interval);
    }

    /// What a Byzantine replica reaches does not count.
    fn reach_by(&mut self, id: ReplicaId, branch: Branch) {
        if self.is_correct(id) {
            self.reach(branch);
        }
    }

    fn is_correct(&self, id: ReplicaId) -> bool {
        self.cast.is_correct(id)
    }

    fn node(&self, id: ReplicaId) -> &Node<W::Service> {
        &self.nodes[id.0 as usize]
    }

    fn node_mut(&mut self, id: ReplicaId) -> &mut Node<W::Service> {
        &mut self.nodes[id.0 as usize]
    }
}
