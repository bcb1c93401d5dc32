//! Joins the file client and the agreement's client, for mounts, programs and the simulator.

mod quorum;

use alloc::collections::VecDeque;
use core::cell::RefCell;

use bftfs_fs::internals::{encode_call, holds};
use bftfs_fs::{Attributes, Call, Credentials, Ino, Operation, Response, decode_outcome};
use bftfs_proto::caching::CacheView;
use bftfs_proto::client::{ChangeWatch, Client, ClientInput, ClientOutput, How};
use bftfs_proto::types::{Mono, Now};
use bytes::Bytes;

use crate::{AnswerStore, FileClient, FileOutput, Notice};

use self::quorum::{PROBE, QuorumWatch};

/// The requests of the file client have their number plus this as their ticket. A driver may submit
/// encoded operations of its own, with tickets below 2^61.
pub const FILE_TICKETS: u64 = 1 << 62;

/// What a [`ClientHost`] needs of a [`Client`]. Tests put a file service in its place.
pub trait AgreementClient {
    /// See [`Client::handle`].
    fn handle(&mut self, now: Now, input: ClientInput);

    /// See [`Client::poll_output`].
    fn poll_output(&mut self) -> Option<ClientOutput>;

    /// See [`Client::poll_timeout`].
    fn poll_timeout(&self) -> Option<Mono>;

    /// See [`Client::lookup`].
    fn lookup(&mut self, now: Mono, key: &Bytes) -> Option<Bytes>;

    /// See [`Client::read_cache`]. `read` says whether it has found an answer.
    fn read_cache(&mut self, now: Mono, read: &mut dyn FnMut(&mut dyn CacheView) -> bool);

    /// See [`Client::watch`]. By default nothing is promised.
    fn watch(&self, _key: &Bytes) -> Option<(Bytes, ChangeWatch)> {
        None
    }

    /// See [`Client::is_unbroken`].
    fn is_unbroken(&self, _now: Mono, _watch: &ChangeWatch) -> bool {
        false
    }
}

impl AgreementClient for Client {
    fn handle(&mut self, now: Now, input: ClientInput) {
        self.handle(now, input);
    }

    fn poll_output(&mut self) -> Option<ClientOutput> {
        self.poll_output()
    }

    fn poll_timeout(&self) -> Option<Mono> {
        self.poll_timeout()
    }

    fn lookup(&mut self, now: Mono, key: &Bytes) -> Option<Bytes> {
        self.lookup(now, key)
    }

    fn read_cache(&mut self, now: Mono, read: &mut dyn FnMut(&mut dyn CacheView) -> bool) {
        self.read_cache(now, |cache| read(cache).then_some(()));
    }

    fn watch(&self, key: &Bytes) -> Option<(Bytes, ChangeWatch)> {
        self.watch(key)
    }

    fn is_unbroken(&self, now: Mono, watch: &ChangeWatch) -> bool {
        self.is_unbroken(now, watch)
    }
}

/// The cache of the agreement's client at one moment.
struct HostCache<'a, A: ?Sized> {
    client: RefCell<&'a mut A>,
    now: Mono,
}

impl<A: AgreementClient + ?Sized> AnswerStore for HostCache<'_, A> {
    fn lookup(&self, key: &Bytes) -> Option<Bytes> {
        self.client.borrow_mut().lookup(self.now, key)
    }

    fn read_cache(&self, read: &mut dyn FnMut(&mut dyn CacheView) -> bool) {
        self.client.borrow_mut().read_cache(self.now, read);
    }
}

/// What the driver of a [`ClientHost`] has to do, or may want to check.
#[derive(Debug)]
pub enum HostOutput {
    /// Of the agreement's client. The file client has had the events already, and takes the results
    /// of its own requests.
    Client(ClientOutput),
    /// Of the file client. The agreement's client has had the requests and withdrawals already.
    Files(FileOutput),
    /// See [`Notice`].
    Notice(Notice),
}

/// A whole client. Give it an input, and then drain [`Self::poll_output`].
///
/// What the file client sends or withdraws reaches the agreement's client within the same input,
/// and in order. So no withdrawal overtakes its request, and the changes of a lost session are
/// withdrawn before the request for a new session leaves.
#[derive(Debug)]
pub struct ClientHost<A: ?Sized = Client> {
    files: FileClient,
    timeout_nanos: u64,
    outputs: VecDeque<HostOutput>,
    has_left: bool,
    quorum: Option<QuorumWatch>,
    /// Its inputs go through [`Self::handle`], and its outputs through [`Self::poll_output`].
    pub client: A,
}

impl<A> ClientHost<A> {
    /// A request of `files` fails if no quorum has answered it after `timeout_nanos`. With
    /// `u64::MAX` it has no deadline.
    pub const fn new(client: A, files: FileClient, timeout_nanos: u64) -> Self {
        let outputs = VecDeque::new();
        Self { files, timeout_nanos, outputs, has_left: false, quorum: None, client }
    }
}

impl<A: AgreementClient + ?Sized> ClientHost<A> {
    /// The file client. Its inputs go through [`Self::with_files`].
    pub const fn files(&self) -> &FileClient {
        &self.files
    }

    /// The same, for settings and questions that have no outputs.
    pub const fn files_mut(&mut self) -> &mut FileClient {
        &mut self.files
    }

    /// Asks the file client something that needs the cache.
    pub fn cached<T>(
        &mut self,
        now: Mono,
        ask: impl FnOnce(&FileClient, &dyn AnswerStore) -> T,
    ) -> T {
        ask(&self.files, &HostCache { client: RefCell::new(&mut self.client), now })
    }

    /// A watch that is broken before another client changes the file that `who` has just `seen`.
    pub fn watch_file(&self, who: &Credentials, seen: &Attributes) -> Option<ChangeWatch> {
        if let Some(top) = self.files.behind.top_of(seen.ino) {
            return self.client.watch(&holds(top)).map(|(_, watch)| watch);
        }
        let getattr = encode_call(who, &Operation::Getattr { ino: seen.ino });
        let (result, watch) = self.client.watch(&getattr)?;
        let Ok(Ok(Response::Attributes(kept))) = decode_outcome(&result) else { return None };
        ((kept.ctime, kept.size) == (seen.ctime, seen.size)).then_some(watch)
    }

    /// A watch that is broken before any answer about the snapshot of this file changes. It is that
    /// of the file's attributes, if the cache has them for `who`.
    pub fn watch_snapshot(&self, who: &Credentials, ino: Ino) -> Option<ChangeWatch> {
        let (snapshot, ino) = self.files.snapshot_of(ino)?;
        let getattr = encode_call(who, &Operation::Getattr { ino }.at(snapshot)?);
        let (result, watch) = self.client.watch(&getattr)?;
        matches!(decode_outcome(&result), Ok(Ok(_))).then_some(watch)
    }

    /// Whether the session is being closed. The file client's requests then get no result.
    pub const fn has_left(&self) -> bool {
        self.has_left
    }

    /// From now on, finds out whether late requests lack a quorum. That costs an ordered operation
    /// after each 3 s in which requests wait and none is ordered.
    pub fn watch_quorum(&mut self) {
        self.quorum.get_or_insert_default();
    }

    /// Since when no quorum has answered, if [`Self::watch_quorum`] has found that one is missing.
    pub fn quorum_missing_since(&self) -> Option<Mono> {
        self.quorum.as_ref()?.missing_since()
    }

    /// Gives the agreement's client an input.
    pub fn handle(&mut self, now: Now, input: ClientInput) {
        if matches!(input, ClientInput::Leave) {
            (self.has_left, self.quorum) = (true, None);
        }
        self.client.handle(now, input);
    }

    /// Gives the file client an input.
    pub fn with_files<T>(
        &mut self,
        now: Now,
        input: impl FnOnce(&mut FileClient, &dyn AnswerStore) -> T,
    ) -> T {
        let cache = HostCache { client: RefCell::new(&mut self.client), now: now.mono };
        let result = input(&mut self.files, &cache);
        self.pass_down(now);
        result
    }

    /// When [`Self::on_timeout`] is due.
    pub fn poll_timeout(&self) -> Option<Mono> {
        let quorum = self.quorum.as_ref().and_then(QuorumWatch::due);
        [self.client.poll_timeout(), self.files.poll_timeout(), quorum].into_iter().flatten().min()
    }

    /// Handles what is due.
    pub fn on_timeout(&mut self, now: Now) {
        let is_due = |due: Option<Mono>| due.is_some_and(|due| due <= now.mono);
        if is_due(self.client.poll_timeout()) {
            self.client.handle(now, ClientInput::Timeout);
        }
        if is_due(self.files.poll_timeout()) {
            self.with_files(now, |files, cache| files.on_timeout(now.mono, cache));
        }
        if let Some(quorum) = &mut self.quorum
            && is_due(quorum.due())
            && quorum.on_timeout(now.mono)
        {
            let probe = Call { credentials: Credentials::default(), operation: Operation::Null };
            let (operation, how, deadline) = (probe.encode(), How::Ordered, Mono(u64::MAX));
            let submit = ClientInput::Submit { ticket: PROBE, operation, how, deadline };
            self.client.handle(now, submit);
        }
    }

    /// The next output, in order. Requests are signed here: together, if they are drained together.
    pub fn poll_output(&mut self, now: Now) -> Option<HostOutput> {
        while self.outputs.is_empty() {
            let output = self.client.poll_output()?;
            self.pass_up(now, output);
        }
        self.outputs.pop_front()
    }

    /// As [`Self::poll_output`], but only what the file client has produced. A thread that makes
    /// calls takes these, and leaves signing and sending to the driver.
    pub fn poll_files(&mut self) -> Option<HostOutput> {
        self.outputs.pop_front()
    }

    fn pass_up(&mut self, now: Now, output: ClientOutput) {
        if let (Some(quorum), ClientOutput::Complete { ticket, result }) =
            (&mut self.quorum, &output)
        {
            quorum.completed(now.mono, *ticket, result.as_ref().err().copied());
        }
        match output {
            ClientOutput::Complete { ticket: PROBE, .. } => {}
            ClientOutput::Complete { ticket: FILE_TICKETS.., .. } if self.has_left => {}
            ClientOutput::Complete { ticket: ticket @ FILE_TICKETS.., result } => {
                let request = ticket - FILE_TICKETS;
                self.with_files(now, |files, of| files.answered(now.mono, request, result, of));
            }
            ClientOutput::Event(event) => {
                self.outputs.push_back(HostOutput::Client(ClientOutput::Event(event.clone())));
                self.with_files(now, |files, cache| files.handle(now.mono, &event, cache));
            }
            other => self.outputs.push_back(HostOutput::Client(other)),
        }
    }

    fn pass_down(&mut self, now: Now) {
        while let Some(output) = self.files.poll_output() {
            if let FileOutput::Send { request, ref operation, how, needs_answer } = output {
                let timeout_nanos = if needs_answer { u64::MAX } else { self.timeout_nanos };
                let (ticket, deadline) = (FILE_TICKETS + request, now.mono.after(timeout_nanos));
                let operation = operation.clone();
                if let Some(quorum) = &mut self.quorum {
                    quorum.submitted(now.mono, ticket, !how.is_read());
                }
                self.client.handle(now, ClientInput::Submit { ticket, operation, how, deadline });
            } else if let FileOutput::Withdraw(request) = output {
                self.client.handle(now, ClientInput::Withdraw(FILE_TICKETS + request));
            }
            self.outputs.push_back(HostOutput::Files(output));
        }
        let notices = core::iter::from_fn(|| self.files.poll_notice());
        self.outputs.extend(notices.map(HostOutput::Notice));
    }
}
