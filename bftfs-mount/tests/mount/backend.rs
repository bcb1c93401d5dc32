//! Drives a connection to what a test has in place of the replicas.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use bftfs_client::Connection;
use bftfs_file_client::{AgreementClient, BehindSettings, ClientHost, FileClient};
use bftfs_net::Clock;
use bftfs_proto::caching::CacheView;
use bftfs_proto::client::{ClientEvent, ClientInput, ClientOutput, Failure, How};
use bftfs_proto::types::{Mono, Now};
use bytes::Bytes;
use parking_lot::Mutex;

/// How often the timers of the file client are looked at.
const TICK: Duration = Duration::from_millis(2);

/// Called once with the result of an encoded operation.
pub(crate) type Done = Box<dyn FnOnce(Result<Bytes, Failure>) + Send>;

/// Executes encoded operations. Only [`Self::lookup`] is called under the connection's lock.
pub(crate) trait Backend: Send + Sync + 'static {
    /// Returns a ticket for [`Self::withdraw`].
    fn submit(&self, operation: Bytes, how: How, done: Done) -> u64;

    fn submit_without_deadline(&self, operation: Bytes, done: Done) -> u64 {
        self.submit(operation, How::Ordered, done)
    }

    /// By default, operations that were sent are executed all the same.
    fn withdraw(&self, _ticket: u64) {}

    /// What the cache has.
    fn lookup(&self, _key: &Bytes) -> Option<Bytes> {
        None
    }
}

/// Takes the place of the agreement's client.
struct Stub {
    backend: Arc<dyn Backend>,
    inputs: Arc<Mutex<VecDeque<ClientInput>>>,
    outputs: VecDeque<ClientOutput>,
}

impl AgreementClient for Stub {
    fn handle(&mut self, _: Now, input: ClientInput) {
        self.inputs.lock().push_back(input);
    }

    fn poll_output(&mut self) -> Option<ClientOutput> {
        self.outputs.pop_front()
    }

    fn poll_timeout(&self) -> Option<Mono> {
        None
    }

    fn lookup(&mut self, _: Mono, key: &Bytes) -> Option<Bytes> {
        self.backend.lookup(key)
    }

    fn read_cache(&mut self, _: Mono, _: &mut dyn FnMut(&mut dyn CacheView) -> bool) {}
}

/// Works on the thread that has an input for it, so a request is at the backend when its call has
/// begun. It lasts as long as the process, which runs one test.
pub(crate) struct Driver {
    connection: Connection<Stub>,
    backend: Arc<dyn Backend>,
    inputs: Arc<Mutex<VecDeque<ClientInput>>>,
    /// The backend's tickets, by the host's. Whoever has the lock passes the inputs on.
    tickets: Mutex<HashMap<u64, u64>>,
}

/// A connection to `backend` that sends every call to it.
pub(crate) fn direct(backend: impl Backend) -> Connection {
    Driver::start(backend, BehindSettings::direct(86_400_000_000_000)).connection()
}

impl Driver {
    pub(crate) fn start(backend: impl Backend, settings: BehindSettings) -> Arc<Self> {
        let (backend, inputs): (Arc<dyn Backend>, Arc<_>) = (Arc::new(backend), Arc::default());
        let outputs = VecDeque::new();
        let stub = Stub { backend: Arc::clone(&backend), inputs: Arc::clone(&inputs), outputs };
        let host = ClientHost::new(stub, FileClient::new(settings), 0);
        let driver = Arc::new_cyclic(|this: &Weak<Self>| {
            let this = this.clone();
            let wake = move || this.upgrade().iter().for_each(Self::pass_inputs);
            let connection = Connection::new(host, Clock::default(), wake);
            Self { connection, backend, inputs, tickets: Mutex::default() }
        });
        let this = Arc::clone(&driver);
        thread::spawn(move || {
            loop {
                thread::sleep(TICK);
                this.connection.drive(ClientHost::on_timeout, drop);
                this.pass_inputs();
            }
        });
        driver
    }

    pub(crate) fn connection(&self) -> Connection {
        self.connection.for_calls()
    }

    /// The replicas say something without being asked.
    pub(crate) fn tell(self: &Arc<Self>, event: ClientEvent) {
        self.output(ClientOutput::Event(event));
    }

    fn output(self: &Arc<Self>, output: ClientOutput) {
        self.connection.drive(|host, _| host.client.outputs.push_back(output), drop);
        self.pass_inputs();
    }

    fn pass_inputs(self: &Arc<Self>) {
        while !self.inputs.lock().is_empty()
            && let Some(mut tickets) = self.tickets.try_lock()
        {
            let input = self.inputs.lock().pop_front();
            if let Some(ClientInput::Submit { ticket, operation, how, deadline }) = input {
                let this = Arc::clone(self);
                let done = move |result| this.output(ClientOutput::Complete { ticket, result });
                let own = if deadline == Mono(u64::MAX) {
                    self.backend.submit_without_deadline(operation, Box::new(done))
                } else {
                    self.backend.submit(operation, how, Box::new(done))
                };
                tickets.insert(ticket, own);
            } else if let Some(ClientInput::Withdraw(ticket)) = input {
                self.backend.withdraw(tickets[&ticket]);
            }
        }
    }
}
