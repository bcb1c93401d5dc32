//! The machines of the replicas. Journals are instant and lose nothing, unless a script stalls one.

use std::sync::Arc;

use bftfs_fs::Operation;
use bftfs_fs::policy::{PolicyOutput, ReplicaPolicy, Reporter};
use bftfs_host::{HostSetup, Remains, ReplicaHost};
use bftfs_proto::auth::Signer;
use bftfs_proto::config::Cluster;
use bftfs_proto::engine::{Input, Record, Release, To};
use bftfs_proto::message::{Body, Data, Message, Request, StateRoot};
use bftfs_proto::replica::Setup;
use bftfs_proto::types::{Principal, ReplicaId};
use bftfs_state::Source;
use bftfs_state_memory::Memory;

use super::End::Machine;
use super::{Host, Net, PATIENCE, SECOND};

impl Net {
    /// Starts a new machine for a replica.
    pub(crate) fn start(&mut self, id: u32, signer: Signer, records: Vec<Record>) -> usize {
        let disk = (Memory::new(), records, None);
        self.hosts.push(self.boot(ReplicaId(id), signer, self.cluster.clone(), disk));
        self.hosts.len() - 1
    }

    /// Starts a machine again, with its disk and its cluster file.
    pub(crate) fn restart(&mut self, at: usize, signer: Signer) {
        let Host { id, known, blocks, records, stored, .. } = &self.hosts[at];
        let disk = (blocks.clone(), records.clone(), *stored);
        self.hosts[at] = self.boot(*id, signer, known.clone(), disk);
    }

    /// Gives a machine the cluster file of another, for its next start.
    pub(crate) fn copy_file(&mut self, from: usize, to: usize) {
        self.hosts[to].known = self.hosts[from].known.clone();
    }

    /// Starts a machine again whose stored state is damaged.
    pub(crate) fn restart_without_state(&mut self, at: usize, signer: Signer) {
        self.hosts[at].stored = None;
        self.restart(at, signer);
    }

    fn boot(
        &self,
        id: ReplicaId,
        signer: Signer,
        known: Cluster,
        (blocks, records, stored): (Arc<Memory>, Vec<Record>, Option<StateRoot>),
    ) -> Host {
        let source: Arc<dyn Source> = blocks.clone();
        let setup = Setup { cluster: known.clone(), me: id, signer: signer.clone(), source };
        let mut setup = HostSetup::new(setup, self.service.clone());
        setup.injected.core.extend(self.fault.filter(|_| cfg!(feature = "faults")));
        let remains =
            Remains { checkpoint: stored, records: records.clone(), ..Remains::default() };
        let mut replica = ReplicaHost::start(setup, remains, self.now()).unwrap();
        let reporter = Reporter::new(id, known.id, signer.clone());
        let policy = ReplicaPolicy::new(id, known.id, signer.clone(), self.level, None);
        replica.policy = Some(policy.with_patience(PATIENCE));
        Host {
            id,
            signer,
            replica,
            known,
            blocks,
            records,
            syncs: true,
            stored,
            reporter,
            runs: true,
            stores: true,
            transfers: 0,
            bucket: (0, true),
            reads: Vec::new(),
        }
    }

    pub(crate) fn step(&mut self, at: usize, input: Input) {
        let now = self.now();
        let host = &mut self.hosts[at];
        if !host.runs {
            return;
        }
        host.replica.handle(now, input);
        host.known.follow(host.replica.members().clone());
        loop {
            let Host { replica, records, syncs, .. } = &mut self.hosts[at];
            replica.collect(|_, _| {});
            if let Some((written, last)) = replica.take_records().filter(|_| *syncs) {
                records.extend(written);
                replica.on_durable(last);
            }
            replica.follow_members(now.mono);
            let released = replica.release();
            if released.is_empty() {
                break;
            }
            released.into_iter().for_each(|release| self.carry_out(at, release));
        }
        let Host { blocks, bucket: (nanos, _), reads, .. } = &mut self.hosts[at];
        reads.extend(blocks.take_reads().into_iter().map(|digest| (self.nanos + *nanos, digest)));
    }

    fn carry_out(&mut self, at: usize, release: Release) {
        let (now, host) = (self.now(), &mut self.hosts[at]);
        match release {
            Release::Send(To::One(to), message) if to == host.replica.own_client() => {
                host.reporter.on_reply(&message);
            }
            Release::Send(to, message) => self.send(Machine(at), to, &message),
            Release::Checkpoint(snapshots) => {
                snapshots.added.iter().for_each(|block| host.blocks.keep(block));
                host.transfers += u64::from(snapshots.rewrite);
                if host.stores {
                    host.stored = Some(snapshots.root);
                    host.replica.handle(now, Input::CheckpointDurable(snapshots.root.seq));
                }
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
            Release::Accuse(whom, _) => self.accused.push(whom),
            Release::Truncate(_) | Release::Close(..) => {}
        }
    }

    pub(super) fn end_reads(&mut self, at: usize) {
        let ended = self.hosts[at].reads.extract_if(.., |(end, _)| *end <= self.nanos);
        for (_, digest) in ended.collect::<Vec<_>>() {
            self.hosts[at].blocks.end_read(&digest, self.hosts[at].bucket.1);
            self.step(at, Input::Arrived(digest));
        }
    }

    pub(super) fn follow_policy(&mut self, at: usize) {
        let now = self.now();
        let Host { replica, runs: true, .. } = &mut self.hosts[at] else {
            return;
        };
        let me = replica.own_client();
        for output in replica.tick(now) {
            match output {
                PolicyOutput::Submit(report) => self.step(at, Input::Message(me, *report)),
                PolicyOutput::Nudge(client, nudge) => {
                    self.send(Machine(at), To::One(Principal::Client(client)), &nudge);
                }
                PolicyOutput::Reclaims(..) | PolicyOutput::DiskChanged(_) => {}
            }
        }
    }

    /// Has a machine report something beside its policy, and runs until that is executed.
    pub(crate) fn report(&mut self, at: usize, operation: &Operation) {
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
    pub(crate) fn request_of(&self, at: usize, body: Body) -> Request {
        let Host { id, signer, .. } = &self.hosts[at];
        Request::new(id.as_client(), body, *id).sign(&self.cluster.id, signer)
    }
}
