//! The mounts and their operations.

use std::sync::Arc;

use bftfs_file_client::{
    BehindSettings, ClientHost, FileCall, FileClient, FileOutput, HostOutput, ReadPolicy,
};
use bftfs_fs::{Ino, Logged, Operation, Outcome, ROOT, Response, decode_outcome};
use bftfs_proto::auth::Signer;
use bftfs_proto::client::{Client, ClientEvent, ClientInput, ClientOutput, Failure, How};
use bftfs_proto::config::Cluster;
use bftfs_proto::message::{Message, Request};
use bftfs_proto::types::{ClientId, Mono, Seq};

use super::End::Mount;
use super::{HOP, MILLI, Net, Note, SECOND, as_root, encode, key, mkdir};

/// A mount.
#[derive(Debug)]
pub struct User {
    /// The client that it runs as.
    pub id: ClientId,
    /// Its program. Inputs go through [`Net::tell`].
    pub host: ClientHost,
    /// Its cluster file.
    pub known: Cluster,
    /// If not, it has ended without a word.
    pub runs: bool,
    /// Acknowledged changes that its file client has lost.
    pub lost: u64,
    /// A timer that stays due must let time pass, so none fires before this.
    rests_until: u64,
}

impl User {
    /// When it must be woken.
    pub(super) fn due(&self) -> Option<u64> {
        self.host.poll_timeout().filter(|_| self.runs).map(|due| due.0.max(self.rests_until))
    }
}

fn how(operation: &Operation) -> How {
    if operation.effect().allows_fast_read() { How::Read } else { How::Ordered }
}

impl Net {
    /// Starts a mount of a client, and gives it the time to open its session.
    pub fn mount(&mut self, client: u32) -> usize {
        self.mount_with(client, key(100 + client), false)
    }

    /// The same with this key, and perhaps with a cache.
    pub fn mount_with(&mut self, client: u32, signer: Signer, caches: bool) -> usize {
        let at = self.add_user(client, signer, caches, None);
        self.run(50 * MILLI);
        at
    }

    /// Starts a mount, and returns its place. Without settings, it does not write behind.
    pub fn add_user(
        &mut self,
        client: u32,
        signer: Signer,
        caches: bool,
        files: Option<BehindSettings>,
    ) -> usize {
        let (id, known, at) = (ClientId(client), self.cluster.clone(), self.users.len());
        let mut client = Client::new(known.clone(), id, signer, 1000 * at as u64, self.now());
        #[cfg(feature = "faults")]
        {
            client = client.breaking(self.fault);
        }
        if caches {
            client = client.with_cache(Arc::new(self.service.clone()), 1 << 20);
        }
        client.set_urgent(bftfs_fs::is_urgent);
        let files = FileClient::new(files.unwrap_or(BehindSettings::direct(u64::MAX)));
        let host = ClientHost::new(client, files, u64::MAX);
        self.users.push(User { id, host, known, runs: true, lost: 0, rests_until: 0 });
        self.tell(at, ClientInput::Timeout);
        at
    }

    /// Submits an operation without a deadline. Returns its key in `outcomes`.
    pub fn submit(&mut self, mount: usize, operation: Operation) -> u64 {
        self.submit_within(mount, operation, 86_400 * SECOND)
    }

    /// The same with so much time.
    pub fn submit_within(&mut self, mount: usize, operation: Operation, nanos: u64) -> u64 {
        self.counter += 1;
        let (ticket, deadline) = (self.counter, Mono(self.nanos + nanos));
        let (how, operation) = (how(&operation), encode(operation));
        self.tell(mount, ClientInput::Submit { ticket, operation, how, deadline });
        ticket
    }

    /// Starts a call of a mount's file client. Returns its ticket.
    pub(super) fn begin(&mut self, mount: usize, call: FileCall) -> u64 {
        self.counter += 1;
        let (now, ticket, mut policy) = (self.now(), self.counter, ReadPolicy::default());
        policy.caches = true;
        let host = &mut self.users[mount].host;
        host.with_files(now, |files, cache| files.start(now, ticket, (call, policy), cache));
        self.drain(mount);
        ticket
    }

    /// Gives an operation to a mount's file client, past its open files. Returns its ticket.
    pub fn submit_to_files(&mut self, mount: usize, operation: Operation) -> u64 {
        self.counter += 1;
        let (now, ticket, how) = (self.now(), self.counter, how(&operation));
        let (host, call) = (&mut self.users[mount].host, (as_root(operation), how));
        let known = host.with_files(now, |files, cache| files.submit(now, ticket, call, cache));
        if let Some(outcome) = known {
            self.on_return(ticket, Ok(outcome));
        }
        self.drain(mount);
        ticket
    }

    /// Whether a mount's file client would answer this read without the replicas.
    pub fn knows(&mut self, mount: usize, read: Operation) -> bool {
        let (now, host) = (self.now(), &mut self.users[mount].host);
        host.cached(now.mono, |files, cache| files.knows(&as_root(read), cache))
    }

    /// The outcome of an operation, if there is one within a minute.
    pub fn wait(&mut self, ticket: u64) -> Option<Outcome> {
        self.until(60 * SECOND, |net| net.outcomes.contains_key(&ticket));
        self.outcomes.get(&ticket).cloned()
    }

    /// Submits an operation, which must have an outcome within a minute.
    #[track_caller]
    pub fn call(&mut self, mount: usize, operation: Operation) -> Outcome {
        let ticket = self.submit(mount, operation);
        let Some(outcome) = self.wait(ticket) else {
            panic!("no answer in 60 s{}", self.summary())
        };
        outcome
    }

    /// The mount has batches ordered until replica 0 has executed `seq`, and that is decided.
    pub fn order_to(&mut self, mount: usize, seq: u64) {
        while self.hosts[0].replica.reached() < Seq(seq) {
            self.call(mount, Operation::Null).unwrap();
        }
        self.run(50 * MILLI);
    }

    /// The mount makes a delegated directory, and `new` in it. Returns the directory, and the log
    /// with which the mount returns it.
    pub fn work_alone(&mut self, mount: usize) -> (Ino, Operation) {
        let make = Operation::MkdirDelegated { parent: ROOT, name: "top".into(), mode: 0o755 };
        let Ok(Response::Delegated { attributes, .. }) = self.call(mount, make) else { panic!() };
        let (top, time) = (attributes.ino, self.now().wall);
        let data = encode(mkdir(top, "new"));
        let entries = vec![Logged { time, bytes: data.len().try_into().unwrap() }];
        self.run(50 * MILLI);
        (top, Operation::Log { first: 0, entries, returned: vec![top], data })
    }

    /// Gives a mount's client an input, if it runs.
    pub fn tell(&mut self, at: usize, input: ClientInput) {
        let now = self.now();
        if self.users[at].runs {
            self.users[at].host.handle(now, input);
            self.drain(at);
        }
    }

    pub(super) fn wake_mount(&mut self, at: usize) {
        let now = self.now();
        if self.users[at].due().is_some_and(|due| due <= self.nanos) {
            self.users[at].rests_until = self.nanos + HOP;
            self.users[at].host.on_timeout(now);
            self.drain(at);
        }
    }

    fn drain(&mut self, at: usize) {
        let now = self.now();
        while let Some(output) = self.users[at].host.poll_output(now) {
            match output {
                HostOutput::Client(output) => self.on_client_output(at, output),
                HostOutput::Files(FileOutput::Complete { ticket, result }) => {
                    self.on_return(ticket, result);
                }
                HostOutput::Files(FileOutput::Lost { changes, .. }) => {
                    self.users[at].lost += changes;
                    self.note(|| Note::Lost(at, changes));
                }
                HostOutput::Files(FileOutput::Undecodable) => self.note(|| Note::Undecodable(at)),
                HostOutput::Notice(_) | HostOutput::Files(_) => {}
            }
        }
    }

    fn on_return(&mut self, ticket: u64, result: Result<Outcome, Failure>) {
        if let Ok(outcome) = &result {
            self.outcomes.insert(ticket, outcome.clone());
        }
        self.note(|| Note::Returned(ticket, result));
    }

    fn on_client_output(&mut self, at: usize, output: ClientOutput) {
        match output {
            ClientOutput::Send { to, message } => self.send(Mount(at), to, &message),
            ClientOutput::Members(members) => drop(self.users[at].known.follow(members)),
            ClientOutput::Complete { ticket, result: Ok(result) } => {
                self.outcomes.insert(ticket, decode_outcome(&result).expect("an outcome"));
            }
            ClientOutput::Complete { ticket, result: Err(failure) } => {
                self.failures.insert(ticket, failure);
            }
            ClientOutput::Event(ClientEvent::SessionLost { .. }) | ClientOutput::Left => {
                self.note(|| Note::Expelled(at));
            }
            ClientOutput::Event(_) => {}
        }
    }

    /// The last request of a mount.
    pub fn last_request(&self, mount: usize) -> Request {
        let request = self.last(|packet| {
            let Message::Request(request) = &packet.message else { return None };
            (packet.from == Mount(mount)).then(|| request.clone())
        });
        request.expect("it sent one")
    }
}
