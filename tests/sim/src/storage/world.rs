//! The machines, the client and the network between them, on virtual time.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem::take;

use bftfs_fs::{Call, Credentials, DiskSpace, decode_outcome, reported_disk};
use bftfs_host::HostStore as _;
use bftfs_proto::Digest;
use bftfs_proto::auth::MacKey;
use bftfs_proto::client::{self, Client, ClientInput, ClientOutput, How};
use bftfs_proto::config::Cluster;
use bftfs_proto::engine::{Input, To};
use bftfs_proto::frame::{Verified, verify};
use bftfs_proto::message::{Message, StateRoot};
use bftfs_proto::types::{Mono, Principal, Seq};
use bftfs_store::ColdEncryption;
use fastrand::Rng;

use super::checks;
use super::machine::{End, Machine};
use super::plan::{CLIENT, Plan, SECOND, signer};
use super::process::{Deed, Failure, Process};
use super::programs::{Phase, Program, reads_ahead};
use super::runtime::clocks;
use crate::clock::MILLI;
use crate::coverage::Ordeal;
use crate::invariants::Violation;
use crate::trace::Trace;

/// The longest call while at most f replicas have trouble.
const CALL_NANOS_MAX: u64 = 15 * SECOND;
/// Messages that wait for a replica which takes none. Further ones are lost.
const INBOX_MAX: usize = 200;
/// The lowest byte of a ticket is the number of its program, or this one for a read ahead.
const AHEAD: u8 = u8::MAX;

type Letter = (Principal, Verified<Message>);

pub(super) struct StorageWorld {
    pub(super) plan: Plan,
    pub(super) rng: Rng,
    pub(super) now: u64,
    pub(super) cluster: Cluster,
    pub(super) machines: Vec<Machine>,
    pub(super) programs: [Program; 2],
    pub(super) phase: Phase,
    /// The programs make no new call.
    pub(super) is_paused: bool,
    pub(super) seen: BTreeSet<Ordeal>,
    pub(super) log: Trace<String>,
    pub(super) trace: blake3::Hasher,
    pub(super) steps: u64,
    pub(super) calls: u64,
    client: Client,
    /// Messages by their time of arrival and their number, with their receivers.
    under_way: BTreeMap<(u64, u64), (Principal, Letter)>,
    sent: u64,
    inboxes: Vec<VecDeque<Letter>>,
}

impl StorageWorld {
    pub(super) fn new(plan: Plan, mut rng: Rng, events: Option<usize>) -> Self {
        let cluster = plan.cluster("first");
        let mut machines: Vec<_> =
            cluster.ids().map(|id| Machine::new(id, &plan, rng.fork())).collect();
        machines.iter_mut().for_each(|machine| machine.format(&cluster, false));
        Self {
            client: Client::new(cluster.clone(), CLIENT, signer(CLIENT.0), 1, clocks(0)),
            plan,
            rng,
            now: 0,
            cluster,
            machines,
            programs: Default::default(),
            phase: Phase::Work,
            is_paused: false,
            seen: BTreeSet::new(),
            log: Trace::keeping(events),
            trace: blake3::Hasher::new(),
            steps: 0,
            calls: 0,
            under_way: BTreeMap::new(),
            sent: 0,
            inboxes: vec![VecDeque::new(); plan.replicas],
        }
    }

    /// Everything is lost. The new cluster has empty machines.
    pub(super) fn begin_anew(&mut self) {
        self.cluster = self.plan.cluster("restored");
        self.machines =
            self.cluster.ids().map(|id| Machine::new(id, &self.plan, self.rng.fork())).collect();
        self.client =
            Client::new(self.cluster.clone(), CLIENT, signer(CLIENT.0), 2, clocks(self.now));
        self.under_way.clear();
        self.inboxes.iter_mut().for_each(VecDeque::clear);
    }

    pub(super) fn note(&mut self, at: usize, what: &str) {
        let free = self.machines[at].device.files().free_bytes() >> 10;
        self.log.note(self.now, format!("replica {at} ({free} KiB free): {what}"));
    }

    pub(super) fn run(&mut self, nanos: u64) -> Result<(), Violation> {
        let end = self.now + nanos;
        loop {
            let idle = self.programs.iter().filter(|it| it.call.is_none() && !self.is_paused);
            let due = self.machines.iter().map(|it| it.due).chain(idle.map(|it| it.due));
            let due = due.chain(self.under_way.keys().next().map(|(at, _)| *at));
            let due = due.chain(self.client.poll_timeout().map(|due| due.0)).fold(end, u64::min);
            self.now = due.max(self.now + 1000);
            if due >= end {
                return self.check_waits();
            }
            self.steps += 1;
            self.trace.update(&self.now.to_le_bytes());
            self.step()?;
        }
    }

    fn step(&mut self) -> Result<(), Violation> {
        let now = clocks(self.now);
        while let Some(next) = self.under_way.first_entry().filter(|it| it.key().0 <= self.now) {
            match next.remove() {
                (Principal::Replica(to), letter) => {
                    let at = to.0 as usize;
                    if self.machines[at].process.is_some() && self.inboxes[at].len() < INBOX_MAX {
                        self.inboxes[at].push_back(letter);
                        self.with_process(at, |_| Ok(()))?;
                    }
                }
                (Principal::Client(CLIENT), (Principal::Replica(from), message)) => {
                    self.client.handle(now, ClientInput::Message(from, message));
                }
                (Principal::Client(_), _) => {}
            }
        }
        for at in 0..self.machines.len() {
            if self.machines[at].due > self.now {
                continue;
            }
            if self.machines[at].process.is_none() {
                self.note(at, "starts");
                self.inboxes[at].clear();
                let ended =
                    self.machines[at].run(|it| it.start(&self.cluster, &self.plan, self.now))?;
                self.on_end(at, ended)?;
                let reported = |it: &Process| reported_disk(it.host.tree(), self.machines[at].id);
                let is_known = self.foremost().map(reported) == Some(DiskSpace::Scarce);
                if let Some(batch) = self.batch_ahead_of(at).filter(|_| !is_known) {
                    self.machines[at].missed = Some(batch);
                }
            }
            self.with_process(at, |process| process.wake(now))?;
        }
        self.run_programs()
    }

    /// Has a replica do something, if it runs, and then all that follows.
    pub(super) fn with_process(
        &mut self,
        at: usize,
        act: impl FnOnce(&mut Process) -> Result<(), Failure>,
    ) -> Result<(), Violation> {
        let (now, mut deeds) = (clocks(self.now), Vec::new());
        let ended = self.machines[at].run(|machine| {
            let Some(process) = &mut machine.process else { return Ok(()) };
            process.runtime.set_time(now.mono.0);
            act(process)?;
            process.settle(now)?;
            while let Some((from, message)) =
                self.inboxes[at].pop_front_if(|_| process.host.takes_messages())
            {
                process.handle(now, Input::Message(from, message));
                process.settle(now)?;
            }
            if process.host.is_diverged() {
                return Err("I57: its state differs from that of the others".into());
            }
            self.seen.extend(process.blocks.awaits_room().then_some(Ordeal::WaitForRoom));
            self.seen.extend(process.host.awaits_block().then_some(Ordeal::WaitForBlock));
            (deeds, machine.due) = (take(&mut process.deeds), process.due());
            let stopped = machine.process.take_if(|process| process.host.may_stop(now.mono));
            stopped.map_or(Ok(()), Process::finish)?;
            machine.has_open_tail = machine.process.as_ref().is_some_and(Process::has_open_tail);
            machine.may_lack_tail &= machine.has_open_tail;
            Ok(())
        })?;
        for deed in deeds.into_iter().filter(|_| ended.is_none()) {
            match deed {
                Deed::Sent(to, message) => {
                    self.send(Principal::Replica(self.machines[at].id), to, &message);
                }
                Deed::Journaled => self.machines[at].may_lack_tail = false,
                Deed::Fetched => {
                    self.note(at, "has fetched a state");
                    self.seen.insert(Ordeal::Transfer);
                }
                Deed::Stored(root) => self.on_stored(at, root)?,
            }
        }
        self.on_end(at, ended)
    }

    /// The running replica that has executed the most.
    fn foremost(&self) -> Option<&Process> {
        let processes = self.machines.iter().filter_map(|machine| machine.process.as_ref());
        processes.max_by_key(|process| process.host.executed())
    }

    /// The last batch of the others, if this replica lags.
    fn batch_ahead_of(&self, at: usize) -> Option<Seq> {
        let own = self.machines[at].process.as_ref()?.host.executed();
        Some(self.foremost()?.host.executed()).filter(|batch| own < *batch)
    }

    fn on_stored(&mut self, at: usize, root: StateRoot) -> Result<(), Violation> {
        self.machines[at].missed.take_if(|batch| *batch <= root.seq);
        self.note(at, &format!("has stored checkpoint {}", root.seq));
        self.trace.update(&root.service.0);
        let Machine { device, bucket, stored, is_harmed, process, .. } = &mut self.machines[at];
        *stored = Some(root);
        checks::leaks_no_object(device, bucket)?;
        if !*is_harmed {
            checks::has_all_packs(device, bucket)?;
        }
        if let Some(report) = process.as_ref().map(|process| process.blocks.report()) {
            self.seen.extend((report.contents.repaired > 0).then_some(Ordeal::Repair));
            self.seen.extend((report.contents.moved_bytes > 0).then_some(Ordeal::Cleaning));
            if let Some(cold) = report.cold.filter(|it| it.packs > 0) {
                let encrypts = cold.encryption == ColdEncryption::On;
                self.seen.insert(Ordeal::ColdPack);
                self.seen.extend(encrypts.then_some(Ordeal::Encryption));
                self.seen.extend((encrypts && cold.plain_objects > 0).then_some(Ordeal::Rewrite));
            }
        }
        // Reading reports damage, which the replica should mostly have to find by itself.
        let (is_harmed, roots) = (*is_harmed, [root.sessions, root.service]);
        if is_harmed && self.rng.u8(..4) > 0 {
            return Ok(());
        }
        self.with_process(at, |it| Ok(checks::is_whole(&it.reader, &it.blocks, &roots, is_harmed)?))
    }

    /// I55 (room): clients get ENOSPC before the disks of f+1 replicas are full.
    ///
    /// A replica that is down reports nothing. So its disk does not count until it has stored what
    /// it has missed, unless the others knew of its shortage before it returned.
    pub(super) fn on_end(
        &mut self,
        at: usize,
        ended: Option<(End, String)>,
    ) -> Result<(), Violation> {
        let Some((end, why)) = ended else { return Ok(()) };
        self.note(at, &format!("{end:?}: {why}"));
        let machine = &mut self.machines[at];
        machine.due = self.now + self.rng.u64(..SECOND);
        machine.is_overfull =
            end == End::NoRoom && !machine.device.files().was_shared && machine.missed.is_none();
        self.seen.insert(match end {
            End::PowerCut => Ordeal::PowerCut,
            End::NoRoom => Ordeal::FullDisk,
            End::Damage => Ordeal::Relaunch,
            End::Refused => {
                machine.format(&self.cluster, true);
                Ordeal::LostDisk
            }
        });
        if self.machines.iter().filter(|machine| machine.is_overfull).count() > self.cluster.f() {
            return Err("I55: clients have filled the disks of f+1 replicas".into());
        }
        Ok(())
    }

    /// I55 (removals): while at most f replicas have trouble, every call ends in time, however full
    /// the disks are.
    fn check_waits(&self) -> Result<(), Violation> {
        let mut calls = self.programs.iter().filter_map(|program| program.call.as_ref());
        match calls.find(|(_, since)| !self.plan.all_crash && self.now > since + CALL_NANOS_MAX) {
            Some((call, _)) => Err(format!("I55: {} does not end{}", call.name(), self.describe())),
            None => Ok(()),
        }
    }

    pub(super) fn describe(&self) -> String {
        let line = |machine: &Machine| {
            let Some(Process { host, blocks, .. }) = &machine.process else {
                return "\n  down".into();
            };
            let (view, executed, stable) = (host.view(), host.executed(), host.stable());
            let (votes, waits) = (host.is_voting(), !host.takes_messages());
            let (disk, store) = (host.disk(), blocks.report());
            format!(
                "\n  {view} {executed} {stable} votes: {votes} waits: {waits} {disk:?} {store:?}"
            )
        };
        self.machines.iter().map(line).collect()
    }

    fn send(&mut self, from: Principal, to: To, message: &Message) {
        let key = MacKey::derive(&[0; 32], &Digest::ZERO, from, from);
        let message = verify(&key, from, &key.seal(&message.encode())).expect("all are correct");
        let receivers = match to {
            To::One(one) => vec![one],
            To::Replicas => self.cluster.ids().map(Principal::Replica).collect(),
        };
        for to in receivers.into_iter().filter(|to| *to != from) {
            self.sent += 1;
            let at = (self.now + self.rng.u64(1..2 * MILLI)).next_multiple_of(MILLI);
            self.under_way.insert((at, self.sent), (to, (from, message.clone())));
        }
    }

    fn run_programs(&mut self) -> Result<(), Violation> {
        let now = clocks(self.now);
        for (number, program) in (0..).zip(&mut self.programs) {
            if program.call.is_none() && program.due <= self.now && !self.is_paused {
                let operation = program.next_call(&mut self.rng, self.phase);
                program.call = Some((operation.clone(), self.now));
                self.calls += 1;
                let how =
                    if operation.effect().allows_fast_read() { How::Read } else { How::Ordered };
                let ahead = reads_ahead(&operation).map(|read| (read, How::Ordered, AHEAD));
                for (operation, how, kind) in ahead.chain([(operation, how, number)]) {
                    let operation =
                        Call { credentials: Credentials::default(), operation }.encode();
                    self.sent += 1;
                    let (ticket, deadline) = (self.sent << 8 | u64::from(kind), Mono(u64::MAX / 2));
                    self.client
                        .handle(now, ClientInput::Submit { ticket, operation, how, deadline });
                }
            }
        }
        if self.client.poll_timeout().is_some_and(|due| due <= now.mono) {
            self.client.handle(now, ClientInput::Timeout);
        }
        while let Some(output) = self.client.poll_output() {
            match output {
                ClientOutput::Send { to, message } => {
                    self.send(Principal::Client(CLIENT), to, &message);
                }
                ClientOutput::Complete { ticket, result } => {
                    let number = usize::from(ticket.to_le_bytes()[0]);
                    let Some(program) = self.programs.get_mut(number) else { continue };
                    let (call, _) = program.call.take().expect("it was submitted");
                    program.due = self.now + self.rng.u64(..150 * MILLI);
                    match result {
                        Ok(bytes) => {
                            program.complete(&call, decode_outcome(&bytes).expect("it is one"))?;
                        }
                        Err(client::Failure::ResultLost) if call.effect().allows_fast_read() => {}
                        Err(failure) => return Err(format!("I57: {}: {failure}", call.name())),
                    }
                    self.seen.extend(program.is_refused.then_some(Ordeal::Refusal));
                }
                _ => {}
            }
        }
        Ok(())
    }
}
