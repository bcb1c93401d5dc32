//! The machines of the replicas. Journals are instant and lose nothing, unless a script stalls one.

use std::mem;
use std::sync::Arc;

use bftfs_fs::policy::{PolicyOutput, ReplicaPolicy, Reporter};
use bftfs_fs::{FileSystem, Operation};
use bftfs_host::{HostSetup, Remains, ReplicaHost};
use bftfs_proto::Digest;
use bftfs_proto::auth::Signer;
use bftfs_proto::config::Cluster;
use bftfs_proto::engine::{Input, Record, Release, To};
use bftfs_proto::message::{Answer, Body, Data, Message, Reply, Request, StateRoot};
use bftfs_proto::replica::Setup;
use bftfs_proto::types::{Principal, ReplicaId, Seq, View};
use bftfs_state::Source;
use bftfs_state_memory::Memory;

use super::End::Machine;
use super::{HOP, Net, Note, SECOND};

/// A machine: a replica, its policy and its disk.
#[derive(Debug)]
pub struct Server {
    /// The replica that it runs as.
    pub id: ReplicaId,
    /// Its key.
    pub signer: Signer,
    /// Its program. Inputs go through [`Net::step`].
    pub replica: ReplicaHost<FileSystem>,
    /// Its cluster file, with the members that its links know.
    pub known: Cluster,
    /// The blocks on its disk.
    pub blocks: Arc<Memory>,
    /// Its journal.
    pub records: Vec<Record>,
    /// The checkpoint on its disk.
    pub stored: Option<StateRoot>,
    /// If not, only the script speaks for it.
    pub runs: bool,
    /// If not, its journal is busy until the next start: it keeps no new record, and nothing is
    /// sent that depends on one.
    pub syncs: bool,
    /// If not, its store is still busy with the last checkpoint: see [`Net::resume_store`].
    pub stores: bool,
    /// How long the read of a cold block takes, and whether it succeeds.
    pub bucket: (u64, bool),
    /// The reads under way, each with its end.
    pub reads: Vec<(u64, Digest)>,
    /// The state transfers that it has completed since its last start.
    pub transfers: u64,
    /// The views that it has been in, after the first.
    pub views: u32,
    /// Whether it has run before its last start.
    pub has_restarted: bool,
    /// Since when its policy has something to report, and neither a session nor a result.
    pub reports_since: Option<u64>,
    /// For [`Net::report`].
    reporter: Reporter,
    /// The last checkpoint that waits for the store.
    unstored: Option<StateRoot>,
    /// Its view and its last decision after the last step.
    last: (View, Seq),
    /// A timer that stays due must let time pass, so none fires before this.
    rests_until: u64,
}

/// What a machine has after a crash: blocks, journal and checkpoint.
type Disk = (Arc<Memory>, Vec<Record>, Option<StateRoot>);

impl Server {
    fn timeout(&self) -> Option<u64> {
        self.replica.poll_timeout().filter(|_| self.runs).map(|due| due.0.max(self.rests_until))
    }

    /// When it must be woken.
    pub(super) fn due(&self) -> Option<u64> {
        self.reads.iter().map(|(end, _)| *end).chain(self.timeout()).min()
    }
}

impl Net {
    /// Starts a new machine for a replica, and returns its place.
    pub fn start(&mut self, id: u32, signer: Signer, records: Vec<Record>) -> usize {
        self.start_at(self.nanos, id, signer, records)
    }

    /// The same for a machine that has waited alone since this time.
    pub fn start_at(&mut self, nanos: u64, id: u32, signer: Signer, records: Vec<Record>) -> usize {
        let disk = (Memory::new(), records, None);
        self.hosts.push(self.boot(nanos, ReplicaId(id), signer, self.cluster.clone(), disk));
        self.hosts.len() - 1
    }

    /// Starts a machine again, with its disk and its cluster file.
    pub fn restart(&mut self, at: usize, signer: Signer) {
        let Server { id, known, blocks, records, stored, views, .. } = &self.hosts[at];
        let disk = (blocks.clone(), records.clone(), *stored);
        let booted = self.boot(self.nanos, *id, signer, known.clone(), disk);
        self.hosts[at] = Server { has_restarted: true, views: *views, ..booted };
    }

    /// Gives a machine the cluster file of another, for its next start.
    pub fn copy_file(&mut self, from: usize, to: usize) {
        self.hosts[to].known = self.hosts[from].known.clone();
    }

    /// Starts a machine again whose stored state is damaged.
    pub fn restart_without_state(&mut self, at: usize, signer: Signer) {
        self.hosts[at].stored = None;
        self.restart(at, signer);
    }

    fn boot(
        &self,
        nanos: u64,
        id: ReplicaId,
        signer: Signer,
        known: Cluster,
        disk: Disk,
    ) -> Server {
        let (blocks, records, stored) = disk;
        let source: Arc<dyn Source> = blocks.clone();
        let setup = Setup { cluster: known.clone(), me: id, signer: signer.clone(), source };
        let mut setup = HostSetup::new(setup, self.service.clone());
        setup.injected.core.extend(self.fault.filter(|_| cfg!(feature = "faults")));
        setup.injected.core.extend(&self.replica_faults);
        let remains =
            Remains { checkpoint: stored, records: records.clone(), ..Remains::default() };
        let replica = ReplicaHost::start(setup, remains, self.clocks(nanos));
        let mut replica = replica.expect("a replica can read its own disk");
        let reporter = Reporter::new(id, known.id, signer.clone());
        let policy = ReplicaPolicy::new(id, known.id, signer.clone(), self.level, None);
        replica.policy = Some(policy.with_patience(self.patience));
        Server {
            id,
            signer,
            last: (replica.view(), replica.stable()),
            replica,
            known,
            blocks,
            records,
            stored,
            runs: true,
            syncs: true,
            stores: true,
            bucket: (0, true),
            reads: Vec::new(),
            transfers: 0,
            views: 0,
            has_restarted: false,
            reports_since: None,
            reporter,
            unstored: None,
            rests_until: 0,
        }
    }

    /// Gives a machine an input, if it runs.
    pub fn step(&mut self, at: usize, input: Input) {
        let now = self.now();
        if self.hosts[at].runs {
            self.hosts[at].replica.handle(now, input);
            self.flush(at);
        }
    }

    /// Carries out the outputs of a replica. After a start, they wait for this or the next step.
    pub fn flush(&mut self, at: usize) {
        let now = self.now();
        let Server { replica, known, .. } = &mut self.hosts[at];
        if replica.members().generation > known.members.generation {
            known.follow(replica.members().clone());
        }
        loop {
            self.observe(at);
            let Server { replica, syncs, .. } = &mut self.hosts[at];
            replica.collect(|_, _| {});
            if let Some((written, last)) = replica.take_records().filter(|_| *syncs) {
                replica.on_durable(last);
                written.iter().for_each(|record| self.note(|| Note::Wrote(at, record.clone())));
                self.hosts[at].records.extend(written);
            }
            self.hosts[at].replica.follow_members(now.mono);
            let released = self.hosts[at].replica.release();
            if released.is_empty() {
                break;
            }
            released.into_iter().for_each(|release| self.carry_out(at, release));
        }
        let Server { blocks, bucket: (nanos, _), reads, .. } = &mut self.hosts[at];
        reads.extend(blocks.take_reads().into_iter().map(|digest| (self.nanos + *nanos, digest)));
    }

    /// Notes the views and decisions of a replica since its last step.
    fn observe(&mut self, at: usize) {
        let Server { replica, views, last, .. } = &mut self.hosts[at];
        let (view, executed) = mem::replace(last, (replica.view(), replica.executed()));
        *views += u32::from(view != replica.view());
        if let Some(notes) = &mut self.notes {
            let seqs = (executed.0 + 1..=replica.executed().0).map(Seq);
            notes
                .extend(seqs.filter_map(|seq| Some(Note::Decided(at, seq, replica.decided(seq)?))));
        }
    }

    fn carry_out(&mut self, at: usize, release: Release) {
        let (now, host) = (self.now(), &mut self.hosts[at]);
        match release {
            Release::Send(to, message) if to == To::One(host.replica.own_client()) => {
                host.reporter.on_reply(&message);
                if let Message::Reply(Reply { answer: Some(answer), .. }) = &message
                    && matches!(answer, Answer::Opened(_) | Answer::Result(_))
                {
                    host.reports_since = None;
                }
                self.note(|| Note::Sent(Machine(at), to, message));
            }
            Release::Send(to, message) => self.send(Machine(at), to, &message),
            Release::Checkpoint(snapshots) => {
                snapshots.added.iter().for_each(|block| host.blocks.keep(block));
                host.transfers += u64::from(snapshots.rewrite);
                host.unstored = Some(snapshots.root);
                self.store(at);
            }
            Release::Truncate(last) if self.truncates => {
                host.records.retain(|record| record.seq().is_none_or(|seq| seq > last));
            }
            Release::Serve(to, digest) => {
                if let Some(bytes) = host.blocks.get(&digest) {
                    if let Principal::Replica(to) = to {
                        host.replica.handle(now, Input::Served(to, bytes.len() as u64));
                    }
                    self.send(Machine(at), To::One(to), &Message::Data(Data::Block(digest, bytes)));
                } else if host.blocks.is_damaged(&digest) {
                    self.send(Machine(at), To::One(to), &Message::Data(Data::Lost(digest)));
                }
            }
            Release::Accuse(whom, evidence) => {
                self.accused.push(whom);
                self.note(|| Note::Accused(at, whom, evidence));
            }
            Release::Truncate(_) | Release::Close(..) => {}
        }
    }

    /// Stores the checkpoint that waits, unless the store is busy.
    fn store(&mut self, at: usize) {
        let (now, host) = (self.now(), &mut self.hosts[at]);
        if let Some(root) = host.unstored.take_if(|_| host.stores) {
            host.stored = Some(root);
            host.replica.handle(now, Input::CheckpointDurable(root.seq));
        }
    }

    /// The store of a machine is no longer busy, and writes the last checkpoint.
    pub fn resume_store(&mut self, at: usize) {
        self.hosts[at].stores = true;
        if self.hosts[at].runs {
            self.store(at);
            self.flush(at);
        }
    }

    pub(super) fn wake_machine(&mut self, at: usize) {
        let ended = self.hosts[at].reads.extract_if(.., |(end, _)| *end <= self.nanos);
        for (_, digest) in ended.collect::<Vec<_>>() {
            self.hosts[at].blocks.end_read(&digest, self.hosts[at].bucket.1);
            self.step(at, Input::Arrived(digest));
        }
        if self.hosts[at].timeout().is_some_and(|due| due <= self.nanos) {
            self.hosts[at].rests_until = self.nanos + HOP;
            self.step(at, Input::Timeout);
        }
    }

    pub(super) fn follow_policy(&mut self, at: usize) {
        let now = self.now();
        let Server { replica, reports_since, runs: true, .. } = &mut self.hosts[at] else {
            return;
        };
        let (me, outputs) = (replica.own_client(), replica.tick(now));
        let reports = outputs.iter().any(|output| matches!(output, PolicyOutput::Submit(_)));
        *reports_since = reports.then(|| reports_since.unwrap_or(now.mono.0));
        for output in outputs {
            match output {
                PolicyOutput::Submit(report) => {
                    if let Message::Request(request) = &**report {
                        self.note(|| Note::Reported(at, request.clone()));
                    }
                    self.step(at, Input::Message(me, *report));
                }
                PolicyOutput::Nudge(client, nudge) => {
                    self.send(Machine(at), To::One(Principal::Client(client)), &nudge);
                }
                PolicyOutput::Reclaims(..) | PolicyOutput::DiskChanged(_) => {}
            }
        }
    }

    /// Has a machine report something beside its policy, and runs until that is executed.
    pub fn report(&mut self, at: usize, operation: &Operation) {
        let me = Principal::Client(self.hosts[at].id.as_client());
        loop {
            let wall = self.now().wall;
            self.hosts[at].reporter.report(wall, operation.clone());
            let request = self.hosts[at].reporter.pending().expect("it was just made");
            let opens = matches!(&*request, Message::Request(Request { body: Body::Open(..), .. }));
            self.step(at, Input::Message(me, request));
            assert!(self.until(5 * SECOND, |net| net.hosts[at].reporter.is_free()));
            if !opens {
                return self.run(SECOND);
            }
        }
    }

    /// A request that a replica signs as its own client.
    pub fn request_of(&self, at: usize, body: Body) -> Request {
        let Server { id, signer, .. } = &self.hosts[at];
        Request::new(id.as_client(), body, *id).sign(&self.cluster.id, signer)
    }
}
