//! Machines: a replica, its policy and its disk. A journal is instant; a store may stall.

use std::sync::Arc;

use bftfs_fs::FileSystem;
use bftfs_fs::policy::{PolicyOutput, ReplicaPolicy};
use bftfs_host::{HostSetup, Remains, ReplicaHost};
use bftfs_proto::config::Cluster;
use bftfs_proto::engine::{Input, Record, Release, To};
use bftfs_proto::level::LEVEL;
use bftfs_proto::message::{Answer, Data, Message, Reply, StateRoot};
use bftfs_proto::replica::Setup;
use bftfs_proto::types::{Principal, ReplicaId, Seq, View};
use bftfs_state::Source;
use bftfs_state_memory::Memory;

use super::links::End;
use super::{HOP, Net, clocks, signer, trace};

/// What a machine has after a crash.
#[derive(Clone, Debug)]
struct Disk {
    blocks: Arc<Memory>,
    records: Vec<Record>,
    stored: Option<StateRoot>,
}

pub(crate) struct Machine {
    pub(crate) id: ReplicaId,
    pub(crate) key: usize,
    pub(crate) replica: ReplicaHost<FileSystem>,
    /// Its cluster file.
    pub(crate) known: Cluster,
    pub(crate) runs: bool,
    pub(crate) has_restarted: bool,
    /// Its store writes nothing.
    pub(crate) stalls: bool,
    /// Since when its policy has something to report, and neither a session nor a result.
    pub(crate) reports_since: Option<u64>,
    /// The views that it has been in, after the first.
    pub(crate) views: u32,
    pub(super) due: u64,
    disk: Disk,
    /// The last checkpoint that waits for the store.
    unstored: Option<StateRoot>,
    /// Its view and its last decision after the last step.
    last: (View, Seq),
}

impl Net<'_> {
    /// Adds a machine for a replica, which has run since this time.
    pub(crate) fn add_machine(&mut self, id: usize, key: usize, records: Vec<Record>, since: u64) {
        let id = ReplicaId(id.try_into().expect("there are few replicas"));
        let disk = Disk { blocks: Memory::new(), records, stored: None };
        self.machines.push(self.boot(id, key, (self.cluster.clone(), disk), since));
        self.drain(self.machines.len() - 1);
    }

    pub(crate) fn crash(&mut self, at: usize) {
        trace!(self, "machine {at} stops");
        (self.machines[at].runs, self.machines[at].due) = (false, u64::MAX);
    }

    /// Starts a machine again, with its disk and its cluster file.
    pub(crate) fn restart(&mut self, at: usize, key: usize) {
        trace!(self, "machine {at} starts again with key {key}");
        let Machine { id, known, disk, views, .. } = &self.machines[at];
        let booted = self.boot(*id, key, (known.clone(), disk.clone()), self.nanos);
        self.machines[at] = Machine { has_restarted: true, views: *views, ..booted };
        self.drain(at);
    }

    fn boot(&self, id: ReplicaId, key: usize, files: (Cluster, Disk), nanos: u64) -> Machine {
        let ((known, disk), signer) = (files, signer(key).clone());
        let policy = ReplicaPolicy::new(id, known.id, signer.clone(), LEVEL, None);
        let source: Arc<dyn Source> = disk.blocks.clone();
        let setup = Setup { cluster: known.clone(), me: id, signer, source };
        let mut setup = HostSetup::new(setup, self.service.clone());
        setup.injected.core.extend(&self.options.faults);
        let remains = Remains {
            checkpoint: disk.stored,
            records: disk.records.clone(),
            ..Remains::default()
        };
        let replica = ReplicaHost::start(setup, remains, clocks(nanos));
        let mut replica = replica.expect("a replica can read its own disk");
        replica.policy = Some(policy);
        Machine {
            id,
            key,
            last: (replica.view(), replica.stable()),
            replica,
            known,
            runs: true,
            has_restarted: false,
            stalls: false,
            reports_since: None,
            views: 0,
            due: 0,
            disk,
            unstored: None,
        }
    }

    /// Lets the store of a machine stall, or go on.
    pub(crate) fn stall(&mut self, at: usize, stalls: bool) {
        self.machines[at].stalls = stalls;
        if self.machines[at].runs {
            self.drain(at);
        }
    }

    pub(crate) fn step(&mut self, at: usize, input: Input) {
        let (now, is_timeout) = (self.now(), matches!(input, Input::Timeout));
        if !self.machines[at].runs {
            return;
        }
        if let Input::Message(from, message) = &input
            && at != self.cast.liar
        {
            self.liar.heard.note_delivery(message);
            self.judge.on_input(at, &self.machines[at].replica, &self.service, *from, message);
        }
        self.machines[at].replica.handle(now, input);
        self.drain(at);
        if is_timeout {
            self.machines[at].due = self.machines[at].due.max(self.nanos + HOP);
        }
    }

    /// Carries out the outputs of a replica.
    fn drain(&mut self, at: usize) {
        loop {
            self.observe(at);
            self.machines[at].replica.collect(|_, _| {});
            let written = self.machines[at].replica.take_records();
            let (records, last) = written.unzip();
            let (now, replica) = (self.now(), &mut self.machines[at].replica);
            last.into_iter().for_each(|last| replica.on_durable(last));
            replica.follow_members(now.mono);
            let released = replica.release();
            for record in records.into_iter().flatten() {
                self.machines[at].disk.records.push(record.clone());
                self.read_record(at, record);
            }
            released.into_iter().for_each(|release| self.carry_out(at, release));
            let machine = &mut self.machines[at];
            let stores = !machine.stalls;
            let Some(root) = machine.unstored.take_if(|_| stores) else { break };
            machine.disk.stored = Some(root);
            machine.replica.handle(now, Input::CheckpointDurable(root.seq));
        }
        let machine = &mut self.machines[at];
        machine.due = machine.replica.poll_timeout().map_or(u64::MAX, |due| due.0);
    }

    fn observe(&mut self, at: usize) {
        let Machine { replica, known, views, last, .. } = &mut self.machines[at];
        if replica.members().generation > known.members.generation {
            known.follow(replica.members().clone());
        }
        let present = (replica.view(), replica.executed());
        let (view, executed) = std::mem::replace(last, present);
        *views += u32::from(view != present.0);
        if at == self.cast.liar {
            return;
        }
        if replica.is_diverged() {
            self.judge.fail(format!("halt: machine {at} has stopped as diverged"));
        }
        for seq in (executed.0 + 1..=present.1.0).map(Seq) {
            let Some(digest) = self.machines[at].replica.decided(seq) else { continue };
            let view = self.highest(|machine| machine.replica.view());
            self.judge.on_decision(at, (view, seq, digest), &self.liar.heard);
        }
    }

    fn carry_out(&mut self, at: usize, release: Release) {
        let liar = self.machines.get(self.cast.liar).map(|liar| liar.id);
        let (machine, from) = (&mut self.machines[at], End::Machine(at));
        match release {
            Release::Truncate(last) => {
                machine.disk.records.retain(|record| record.seq().is_none_or(|seq| seq > last));
            }
            Release::Checkpoint(snapshots) => {
                snapshots.added.iter().for_each(|block| machine.disk.blocks.keep(block));
                machine.unstored = Some(snapshots.root);
            }
            Release::Send(to, message) => {
                if at != self.cast.liar {
                    self.judge.on_output(at, &machine.replica, to, &message);
                }
                if to != To::One(machine.replica.own_client()) {
                    return self.send(from, to, &message);
                }
                if let Message::Reply(Reply { answer: Some(answer), .. }) = message
                    && matches!(answer, Answer::Opened(_) | Answer::Result(_))
                {
                    machine.reports_since = None;
                }
            }
            Release::Serve(to, digest) => {
                if let Some(bytes) = machine.disk.blocks.get(&digest) {
                    self.send(from, To::One(to), &Message::Data(Data::Block(digest, bytes)));
                }
            }
            Release::Accuse(whom, evidence) if at != self.cast.liar => {
                self.judge.on_accusation(at, whom, &evidence, liar);
            }
            Release::Accuse(..) | Release::Close(..) => {}
        }
    }

    pub(super) fn follow_policy(&mut self, at: usize) {
        let now = self.now();
        let Machine { replica, reports_since, runs: true, .. } = &mut self.machines[at] else {
            return;
        };
        let (me, outputs) = (replica.own_client(), replica.tick(now));
        let reports = outputs.iter().any(|output| matches!(output, PolicyOutput::Submit(_)));
        *reports_since = reports.then(|| reports_since.unwrap_or(now.mono.0));
        for output in outputs {
            match output {
                PolicyOutput::Submit(report) => {
                    trace!(self, "    machine {at} reports {:?}", **report);
                    if let Message::Request(request) = &**report {
                        self.liar.heard.note_name(&self.cluster.id, request);
                    }
                    self.step(at, Input::Message(me, *report));
                }
                PolicyOutput::Nudge(client, nudge) => {
                    self.send(End::Machine(at), To::One(Principal::Client(client)), &nudge);
                }
                PolicyOutput::Reclaims(..) | PolicyOutput::DiskChanged(_) => {}
            }
        }
    }
}
