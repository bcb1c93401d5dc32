//! Mounts: the file client on a client of the core, and the calls of programs.

use std::collections::BTreeMap;
use std::sync::Arc;

use bftfs_fs::behind::BehindSettings;
use bftfs_fs::client::FileClient;
use bftfs_fs::policy::SILENCE_NANOS_MAX;
use bftfs_fs::{Call, Credentials, Operation, Outcome};
use bftfs_proto::client::{Client, ClientEvent, ClientInput, ClientOutput, Failure, How};
use bftfs_proto::config::Cluster;
use bftfs_proto::types::ClientId;
use bftfs_sim::host::{ClientHost, HostOutput};

use crate::judge::names::{Begun, Name};
use crate::script::Mode;

use super::links::End;
use super::{CLIENT_KEYS, HOP, MILLI, Net, signer, trace};

pub(crate) struct Mount {
    pub(crate) id: ClientId,
    pub(crate) host: ClientHost,
    /// Its cluster file.
    pub(crate) known: Cluster,
    /// If not, it was killed or revoked, and stays away.
    pub(crate) runs: bool,
    /// The calls that have not returned, by ticket.
    pub(crate) calls: BTreeMap<u64, (Operation, Begun)>,
    pub(super) due: u64,
    tickets: u64,
}

pub(crate) fn call_of(operation: Operation) -> Call {
    Call { credentials: Credentials::default(), operation }
}

impl Net<'_> {
    pub(super) fn add_mount(&mut self, mode: Mode) {
        let (at, known) = (self.mounts.len(), self.cluster.clone());
        let id = ClientId(u32::try_from(at + 1).expect("there are few mounts"));
        let (signer, nonce) = (signer(CLIENT_KEYS + at).clone(), 1000 * u64::from(id.0));
        let mut client = Client::new(known.clone(), id, signer, nonce, self.now());
        if mode != Mode::Strict {
            client = client.with_cache(Arc::new(self.service.clone()), 1 << 20);
        }
        let files = FileClient::new(BehindSettings {
            delegates: mode == Mode::WritesBehind,
            commit_nanos: 1000 * MILLI,
            patience_nanos: u64::MAX,
            bytes_max: 1 << 20,
        });
        let (host, calls) = (ClientHost::new(client, Some(files)), BTreeMap::new());
        self.mounts.push(Mount { id, host, known, runs: true, calls, due: 0, tickets: 0 });
        self.drain_mount(at);
    }

    /// A mount ends without a word. What it has not sent is lost.
    pub(crate) fn kill(&mut self, at: usize) {
        trace!(self, "mount {at} is gone");
        let mount = &mut self.mounts[at];
        (mount.runs, mount.due) = (false, u64::MAX);
        mount.calls.clear();
        self.judge.names.excuse_losses();
    }

    /// A program makes a call.
    pub(crate) fn call(&mut self, at: usize, operation: Operation) {
        if !self.mounts[at].runs {
            return;
        }
        trace!(self, "mount {at} calls {operation:?}");
        let how = if operation.effect().allows_fast_read() { How::Read } else { How::Ordered };
        let (now, mount) = (self.now(), &mut self.mounts[at]);
        mount.tickets += 1;
        let (ticket, call) = (mount.tickets, (call_of(operation.clone()), how));
        let begun = self.judge.names.begin(&operation);
        mount.calls.insert(ticket, (operation, begun));
        let outcome = mount.host.with_files(now, |files, of| files.submit(now, ticket, call, of));
        outcome.flatten().into_iter().for_each(|outcome| self.returned(at, ticket, &Ok(outcome)));
        self.drain_mount(at);
    }

    /// Whether a mount would answer a lookup of this name by itself.
    pub(crate) fn has_cached(&mut self, at: usize, name: Name) -> bool {
        let (now, mount, call) = (self.now(), &mut self.mounts[at], call_of(name.lookup()));
        self.cast.mounts[at] != Mode::Strict
            && mount.runs
            && mount.host.with_files(now, |files, cache| files.knows(&call, cache)) == Some(true)
    }

    /// As soon as a program knows of a name, it is looked for on all mounts that have it cached.
    pub(crate) fn read_from_caches(&mut self) {
        while let Some(name) = self.judge.names.take_news() {
            for at in 0..self.mounts.len() {
                if self.has_cached(at, name) {
                    self.call(at, name.lookup());
                }
            }
        }
    }

    /// Whether a mount may have been away for so long that it loses what it holds.
    fn may_lose(&self) -> bool {
        self.disturbed >= SILENCE_NANOS_MAX * 2 / 3
    }

    fn returned(&mut self, at: usize, ticket: u64, result: &Result<Outcome, Failure>) {
        let Some((operation, begun)) = self.mounts[at].calls.remove(&ticket) else { return };
        trace!(self, "mount {at} returns from {operation:?} with {result:?}");
        if self.may_lose() {
            self.judge.names.excuse_losses();
        }
        let judged = match result {
            Ok(outcome) => self.judge.names.end(&operation, begun, outcome),
            Err(failure) => Err(format!("failure: {failure}")),
        };
        if let Err(why) = judged {
            self.judge.fail(format!("{why}: mount {at} got {result:?} for {operation:?}"));
        }
        self.follow_up(&operation, matches!(result, Ok(Ok(_))));
    }

    pub(crate) fn tell(&mut self, at: usize, input: ClientInput) {
        let now = self.now();
        if self.mounts[at].runs {
            self.mounts[at].host.tell(now, input);
            self.drain_mount(at);
        }
    }

    pub(super) fn wake_mount(&mut self, at: usize) {
        let now = self.now();
        self.mounts[at].host.wake_files(now);
        self.tell(at, ClientInput::Timeout);
        self.mounts[at].due = self.mounts[at].due.max(self.nanos + HOP);
    }

    fn drain_mount(&mut self, at: usize) {
        let now = self.now();
        while let Some(output) = self.mounts[at].host.poll(now) {
            match output {
                HostOutput::Client(output) => self.on_client_output(at, output),
                HostOutput::Returned { ticket, result, .. } => self.returned(at, ticket, &result),
                HostOutput::Lost(count) if !self.may_lose() => {
                    self.judge
                        .fail(format!("loss: mount {at} lives, and has lost {count} changes"));
                }
                HostOutput::Undecodable => self.judge.fail("failure: a malformed answer".into()),
                HostOutput::Lost(_)
                | HostOutput::Notice(_)
                | HostOutput::Requested(..)
                | HostOutput::Rearm => {}
            }
        }
        let Mount { host, due, runs, .. } = &mut self.mounts[at];
        *due = host.poll_timeout().filter(|_| *runs).map_or(u64::MAX, |due| due.0);
    }

    fn on_client_output(&mut self, at: usize, output: ClientOutput) {
        match output {
            ClientOutput::Send { to, message } => self.send(End::Mount(at), to, &message),
            ClientOutput::Members(members) => drop(self.mounts[at].known.follow(members)),
            ClientOutput::Event(ClientEvent::SessionLost) | ClientOutput::Left => {
                self.judge.fail(format!("loss: mount {at} lives, and has lost its session"));
            }
            ClientOutput::Event(_) | ClientOutput::Complete { .. } => {}
        }
    }
}
