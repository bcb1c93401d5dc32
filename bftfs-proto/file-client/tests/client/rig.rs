//! Clients and the file service, with virtual time, and requests that a test controls.
//!
//! Each client is a real [`ClientHost`], with a stand-in for the agreement. A request is executed
//! and answered at once, unless the test holds its kind. There are no deadlines: the test decides
//! what times out. As in the agreement's client, a fenced request waits for those that timed out
//! and may still be executed.

mod cache;
pub(crate) mod calls;
mod operations;
mod replicas;
mod requests;
mod stand_in;

use std::collections::BTreeMap;
use std::mem;

use bftfs_file_client::{
    AnswerStore, BehindSettings, ClientHost, FileCall, FileClient, FileOutput, HostOutput, Notice,
    ReadPolicy, Rescue,
};
use bftfs_fs::{FileSystem, Operation, Outcome};
use bftfs_proto::client::{ClientEvent, ClientOutput, Failure};
use bftfs_proto::service::Nudge;
use bftfs_proto::types::{Mono, Now, SessionId, Wall};
use bytes::Bytes;

use self::requests::{Request, State};
use self::stand_in::StandIn;
use crate::harness::{ADMIN, Host};

pub(crate) const MILLI: u64 = 1_000_000;
pub(crate) const SECOND: u64 = 1000 * MILLI;

/// A set of operations.
pub(crate) type Kind = fn(&Operation) -> bool;
pub(crate) const ALL: Kind = |_| true;
pub(crate) const NONE: Kind = |_| false;

/// The [`Kind`] with these variants of [`Operation`].
macro_rules! kind {
    ($($variant:ident)|+) => {
        |operation| matches!(operation, $(bftfs_fs::Operation::$variant { .. })|+)
    };
}
pub(crate) use kind;

/// A client, and what its driver keeps.
pub(crate) struct Mount {
    pub(crate) policy: ReadPolicy,
    pub(crate) notices: Vec<Notice>,
    /// The changes that were reported as lost.
    pub(crate) lost: u64,
    /// See [`FileOutput::Late`].
    pub(crate) late: Vec<Bytes>,
    /// How far its clock is behind that of the replicas, in nanoseconds, modulo 2^64.
    pub(crate) lag: u64,
    host: ClientHost<StandIn>,
}

/// Clients are named by their index in `mounts`, and requests by theirs in `requests`.
pub(crate) struct Rig {
    /// The replicas. What a test executes there itself nudges nobody before [`Self::nudge`].
    pub(crate) host: Host,
    pub(crate) mounts: Vec<Mount>,
    pub(crate) requests: Vec<Request>,
    pub(crate) rescues: Vec<Rescue>,
    /// If a test advances it, the timers that are due follow the next input.
    pub(crate) now: u64,
    /// The bytes of all answers.
    pub(crate) received: usize,
    /// Clients believe that their delegations stand, without asking.
    pub(crate) trusting: bool,
    pub(crate) drops_nudges: bool,
    /// A request that is withdrawn stays on its way until the test ends it.
    pub(crate) delays_withdrawals: bool,
    /// `now` when the clock of the replicas last followed it.
    ticked: u64,
    holds: Kind,
    /// The requests that have not ended for good.
    states: BTreeMap<usize, State>,
    nudges: Vec<Nudge>,
    results: BTreeMap<u64, Result<Outcome, Failure>>,
    /// The last number of a ticket, a handle or a session.
    numbers: u64,
}

impl Rig {
    /// Three clients without a cache.
    pub(crate) fn new() -> Self {
        Self::with(false, false)
    }

    pub(crate) fn caching() -> Self {
        Self::with(true, false)
    }

    pub(crate) fn writing_behind() -> Self {
        Self::with(true, true)
    }

    /// Three default mounts, on a file system of this level.
    pub(crate) fn delegating(level: u32) -> Self {
        let mut rig = Self::writing_behind();
        rig.host = rig.host.at_level(level);
        for mount in &mut rig.mounts {
            let settings = BehindSettings {
                delegates: true,
                write_behind: false,
                commit_nanos: SECOND,
                patience_nanos: u64::MAX,
                bytes_max: 1 << 24,
            };
            *mount.host.files_mut() = FileClient::new(settings);
        }
        rig
    }

    pub(crate) fn with(caches: bool, delegates: bool) -> Self {
        let plain = FileSystem::new(1 << 40, 1 << 20);
        let service = FileSystem { founders: 4, administrators: vec![ADMIN], ..plain };
        let policy = ReadPolicy { caches, ..ReadPolicy::default() };
        Self::of(Host::with(service), 3, (delegates, 1 << 24), policy)
    }

    /// So many clients that write behind, for [single operations](operations).
    pub(crate) fn holders(count: u64) -> Self {
        Self::with_memory(count, 1 << 20)
    }

    pub(crate) fn with_memory(count: u64, bytes_max: u64) -> Self {
        let mut rig = Self::of(Host::new(), count, (true, bytes_max), ReadPolicy::default());
        // With a wrong clock, a holder has only the time of the replicas' answers.
        rig.mounts.iter_mut().for_each(|mount| mount.lag = rig.host.time);
        Self { trusting: true, delays_withdrawals: true, ..rig }
    }

    fn of(host: Host, count: u64, (delegates, bytes_max): (bool, u64), policy: ReadPolicy) -> Self {
        let (commit_nanos, patience_nanos) = (SECOND, 30 * SECOND);
        let settings = BehindSettings {
            write_behind: true,
            delegates,
            commit_nanos,
            patience_nanos,
            bytes_max,
        };
        let mount = |session| Mount {
            policy,
            notices: Vec::new(),
            lost: 0,
            late: Vec::new(),
            lag: 0,
            host: ClientHost::new(StandIn::new(SessionId(session)), FileClient::new(settings), 0),
        };
        Self {
            host,
            mounts: (1..=count).map(mount).collect(),
            requests: Vec::new(),
            rescues: Vec::new(),
            now: 0,
            received: 0,
            trusting: false,
            drops_nudges: false,
            delays_withdrawals: false,
            ticked: 0,
            holds: NONE,
            states: BTreeMap::new(),
            nudges: Vec::new(),
            results: BTreeMap::new(),
            numbers: 100,
        }
    }

    pub(crate) fn number(&mut self) -> u64 {
        self.numbers += 1;
        self.numbers
    }

    pub(crate) fn files(&self, at: usize) -> &FileClient {
        self.mounts[at].host.files()
    }

    pub(crate) fn files_mut(&mut self, at: usize) -> &mut FileClient {
        self.mounts[at].host.files_mut()
    }

    fn below(&mut self, at: usize) -> &mut StandIn {
        &mut self.mounts[at].host.client
    }

    /// The time of the replicas.
    pub(crate) fn wall(&self) -> u64 {
        self.host.time + (self.now - self.ticked)
    }

    /// Each call and each operation advances the time of the replicas a little.
    fn tick(&mut self) {
        (self.host.time, self.ticked) = (self.wall() + 1000, self.now);
    }

    pub(crate) fn clocks(&self, at: usize) -> Now {
        Now { mono: Mono(self.now), wall: Wall(self.wall().wrapping_sub(self.mounts[at].lag)) }
    }

    /// Uses a client, whose stand-in has the replicas meanwhile.
    fn drive<T>(&mut self, at: usize, input: impl FnOnce(&mut ClientHost<StandIn>, Now) -> T) -> T {
        let (now, host) = (self.clocks(at), &mut self.mounts[at].host);
        host.client.trusting = self.trusting;
        mem::swap(&mut self.host, &mut host.client.replicas);
        let result = input(host, now);
        mem::swap(&mut self.host, &mut host.client.replicas);
        result
    }

    /// Gives a client an input, and goes on until nothing is left to do at once.
    pub(crate) fn step<T>(
        &mut self,
        at: usize,
        input: impl FnOnce(&mut FileClient, Mono, &dyn AnswerStore) -> T,
    ) -> T {
        let result = self.drive(at, |host, now| {
            host.with_files(now, |files, cache| input(files, now.mono, cache))
        });
        self.settle();
        result
    }

    /// Goes on until nothing is left to do at once.
    pub(crate) fn settle(&mut self) {
        for _ in 0..100_000 {
            (0..self.mounts.len()).for_each(|at| self.take_outputs(at));
            let is_due =
                |mount: &Mount| mount.host.poll_timeout().is_some_and(|due| due.0 <= self.now);
            if let Some(id) = self.next_request() {
                self.send(id);
            } else if !self.nudges.is_empty() {
                let Nudge { session, about } = self.nudges.remove(0);
                let at = self.mounts.iter().position(|it| it.host.client.session == session);
                if let Some(at) = at.filter(|_| !self.drops_nudges) {
                    self.tell(at, ClientEvent::Nudge(about));
                }
            } else if let Some(at) = self.mounts.iter().position(is_due) {
                self.drive(at, ClientHost::on_timeout);
            } else {
                return;
            }
        }
        panic!("a client never rests");
    }

    fn take_outputs(&mut self, at: usize) {
        loop {
            if let Some(input) = self.below(at).inputs.pop_front() {
                self.take_request(at, input);
                continue;
            }
            match self.drive(at, ClientHost::poll_output) {
                Some(HostOutput::Files(output)) => self.note(at, output),
                Some(HostOutput::Notice(notice)) => self.mounts[at].notices.push(notice),
                Some(HostOutput::Client(_)) => {}
                None => return,
            }
        }
    }

    fn note(&mut self, at: usize, output: FileOutput) {
        match output {
            FileOutput::Complete { ticket, result } => {
                assert!(ticket <= self.numbers, "no call has the ticket {ticket}");
                assert_eq!(self.results.insert(ticket, result), None, "a call ends once");
            }
            FileOutput::Undecodable => panic!("outcomes are well-formed"),
            FileOutput::Lost { changes, .. } => self.mounts[at].lost += changes,
            FileOutput::Rescue(rescue) => self.rescues.push(*rescue),
            FileOutput::Late(result) => self.mounts[at].late.push(result),
            FileOutput::Send { .. } | FileOutput::Withdraw(_) => {}
        }
    }

    /// When the next timer of a client is due.
    pub(crate) fn due(&self, at: usize) -> Option<Mono> {
        self.mounts[at].host.poll_timeout()
    }

    fn next_due(&self) -> Option<u64> {
        (0..self.mounts.len()).filter_map(|at| self.due(at)).min().map(|due| due.0.max(self.now))
    }

    /// So many nanoseconds pass.
    pub(crate) fn pass(&mut self, nanos: u64) {
        let end = self.now + nanos;
        while self.now < end {
            self.now = self.next_due().map_or(end, |due| due.min(end));
            self.settle();
        }
    }

    /// Time passes until something is due.
    pub(crate) fn pass_time(&mut self) {
        self.now = self.next_due().unwrap_or(self.now);
        self.settle();
    }

    /// Starts a call, and returns its ticket.
    pub(crate) fn start(&mut self, at: usize, call: FileCall) -> u64 {
        self.tick();
        let (ticket, now, call) = (self.number(), self.clocks(at), (call, self.mounts[at].policy));
        self.step(at, |client, _, cache| client.start(now, ticket, call, cache));
        ticket
    }

    /// `None` while the call has not ended.
    pub(crate) fn result(&self, ticket: u64) -> Option<Result<Outcome, Failure>> {
        self.results.get(&ticket).cloned()
    }

    /// The outcome of a call that must have one.
    #[track_caller]
    pub(crate) fn outcome(&self, ticket: u64) -> Outcome {
        self.result(ticket).expect("the call has ended").expect("the replicas have answered")
    }

    /// A call that must end before any time passes.
    #[track_caller]
    pub(crate) fn call(&mut self, at: usize, call: FileCall) -> Outcome {
        let ticket = self.start(at, call);
        self.outcome(ticket)
    }

    pub(crate) fn cancel(&mut self, at: usize, ticket: u64) {
        self.step(at, |client, now, cache| client.cancel(now, ticket, cache));
    }

    pub(crate) fn event(&mut self, at: usize, event: ClientEvent) {
        self.tell(at, event);
        self.settle();
    }

    fn tell(&mut self, at: usize, event: ClientEvent) {
        self.below(at).outputs.push_back(ClientOutput::Event(event));
    }
}
