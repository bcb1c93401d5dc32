//! The mounts and their operations.

use std::sync::Arc;

use bftfs_fs::client::FileClient;
use bftfs_fs::{Ino, Logged, Operation, Outcome, ROOT, Response, decode_outcome};
use bftfs_proto::auth::Signer;
use bftfs_proto::client::{Client, ClientInput, ClientOutput, How};
use bftfs_proto::message::{Message, Request};
use bftfs_proto::types::{ClientId, Mono, Seq};
use bftfs_sim::host::{ClientHost, HostOutput};

use super::End::Mount;
use super::{MILLI, Net, SECOND, User, encode, key, mkdir};

impl Net {
    /// Starts a mount of a client, and gives it the time to open its session.
    pub(crate) fn mount(&mut self, client: u32) -> usize {
        self.mount_with(client, key(100 + client), false)
    }

    pub(crate) fn mount_with(&mut self, client: u32, signer: Signer, caches: bool) -> usize {
        self.add_user(client, signer, caches, None)
    }

    pub(super) fn add_user(
        &mut self,
        client: u32,
        signer: Signer,
        caches: bool,
        files: Option<FileClient>,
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
        self.users.push(User { id, host: ClientHost::new(client, files), lost: 0, known });
        self.tell(at, ClientInput::Timeout);
        self.run(50 * MILLI);
        at
    }

    /// Submits an operation without a deadline. Returns its key in `outcomes`.
    pub(crate) fn submit(&mut self, mount: usize, operation: Operation) -> u64 {
        self.submit_within(mount, operation, 86_400 * SECOND)
    }

    pub(crate) fn submit_within(&mut self, mount: usize, operation: Operation, nanos: u64) -> u64 {
        self.counter += 1;
        let how = if operation.effect().allows_fast_read() { How::Read } else { How::Ordered };
        let (ticket, deadline) = (self.counter, Mono(self.nanos + nanos));
        let operation = encode(operation);
        self.tell(mount, ClientInput::Submit { ticket, operation, how, deadline });
        ticket
    }

    /// The outcome of an operation, if there is one within a minute.
    pub(crate) fn wait(&mut self, ticket: u64) -> Option<Outcome> {
        self.until(60 * SECOND, |net| net.outcomes.contains_key(&ticket));
        self.outcomes.get(&ticket).cloned()
    }

    #[track_caller]
    pub(crate) fn call(&mut self, mount: usize, operation: Operation) -> Outcome {
        let ticket = self.submit(mount, operation);
        let Some(outcome) = self.wait(ticket) else {
            panic!("no answer in 60 s{}", self.summary())
        };
        outcome
    }

    /// The mount has batches ordered until replica 0 has executed `seq`, and that is decided.
    pub(crate) fn order_to(&mut self, mount: usize, seq: u64) {
        while self.hosts[0].replica.reached() < Seq(seq) {
            self.call(mount, Operation::Null).unwrap();
        }
        self.run(50 * MILLI);
    }

    /// The mount makes a delegated directory, and `new` in it. Returns the directory, and the log
    /// with which the mount returns it.
    pub(crate) fn work_alone(&mut self, mount: usize) -> (Ino, Operation) {
        let make = Operation::MkdirDelegated { parent: ROOT, name: "top".into(), mode: 0o755 };
        let Ok(Response::Delegated { attributes, .. }) = self.call(mount, make) else { panic!() };
        let (top, time) = (attributes.ino, self.now().wall);
        let data = encode(mkdir(top, "new"));
        let entries = vec![Logged { time, bytes: data.len().try_into().unwrap() }];
        self.run(50 * MILLI);
        (top, Operation::Log { first: 0, entries, returned: vec![top], data })
    }

    pub(crate) fn tell(&mut self, at: usize, input: ClientInput) {
        let now = self.now();
        self.users[at].host.tell(now, input);
        self.drain(at);
    }

    pub(super) fn drain(&mut self, at: usize) {
        let now = self.now();
        while let Some(output) = self.users[at].host.poll(now) {
            if let HostOutput::Returned { ticket, result: Ok(outcome), .. } = &output {
                self.outcomes.insert(*ticket, outcome.clone());
            } else if let HostOutput::Lost(changes) = output {
                self.users[at].lost += changes;
            }
            let HostOutput::Client(output) = output else { continue };
            match output {
                ClientOutput::Send { to, message } => self.send(Mount(at), to, &message),
                ClientOutput::Members(members) => drop(self.users[at].known.follow(members)),
                ClientOutput::Complete { ticket, result: Ok(result) } => {
                    self.outcomes.insert(ticket, decode_outcome(&result).expect("an outcome"));
                }
                ClientOutput::Complete { ticket, result: Err(failure) } => {
                    self.failures.insert(ticket, failure);
                }
                ClientOutput::Event(_) | ClientOutput::Left => {}
            }
        }
    }

    /// The last request of a mount.
    pub(crate) fn last_request(&self, mount: usize) -> Request {
        let request = self.last(|packet| match &packet.message {
            Message::Request(request) if packet.from == Mount(mount) => Some(request.clone()),
            _ => None,
        });
        request.expect("it sent one")
    }
}
