//! The machine of a client: a [`Client`], a [`FileClient`] above it, and what passes between them.
//!
//! It has no network and no clock. The seeded world, the scripted scenarios and the fuzzer each
//! bring their own: they give it an input, and then drain [`ClientHost::poll`].

use std::cell::RefCell;
use std::collections::{BTreeSet, VecDeque};

use bftfs_file_client::{AnswerStore, FileClient, FileOutput, Notice};
use bftfs_fs::Outcome;
use bftfs_proto::caching::CacheView;
use bftfs_proto::client::{Client, ClientInput, ClientOutput, Failure, How};
use bftfs_proto::types::{Mono, Now};
use bytes::Bytes;

/// The tickets of the file client's requests begin here, above those that drivers submit.
const REQUESTS: u64 = 1 << 40;

/// What the driver of a [`ClientHost`] has to do, or may want to check.
#[derive(Debug)]
pub enum HostOutput {
    /// An output of the client. The file client has heard of an event already, and takes the
    /// results of its own requests.
    Client(ClientOutput),
    /// A call of the file client is complete.
    Returned {
        /// The caller's name for it.
        ticket: u64,
        /// Its result.
        result: Result<Outcome, Failure>,
        /// Whether it ended because the file client withdrew a request.
        is_withdrawn: bool,
    },
    /// The file client has submitted this call to the client.
    Requested(Bytes, How),
    /// The file client has lost so many acknowledged changes.
    Lost(u64),
    /// See [`FileClient::poll_notice`].
    Notice(Notice),
    /// See [`FileOutput::Undecodable`].
    Undecodable,
    /// [`ClientHost::poll_timeout`] may have changed.
    Rearm,
}

/// The cache of a client, as its file client sees it.
#[derive(Debug)]
pub struct HostCache<'a> {
    client: RefCell<&'a mut Client>,
    now: Mono,
    forged: Option<Bytes>,
}

impl AnswerStore for HostCache<'_> {
    fn lookup(&self, key: &Bytes) -> Option<Bytes> {
        self.forged.clone().or_else(|| self.client.borrow_mut().lookup(self.now, key))
    }

    fn read_cache<T>(&self, read: impl FnOnce(&mut dyn CacheView) -> Option<T>) -> Option<T> {
        self.client.borrow_mut().read_cache(self.now, read)
    }
}

#[derive(Clone, Copy, Debug)]
enum Layer {
    Client,
    Files,
}

/// See the module.
#[derive(Debug)]
pub struct ClientHost {
    /// The client of the core. Its inputs go through [`Self::tell`].
    pub client: Client,
    files: Option<FileClient>,
    /// How long a request of the file client waits for a quorum, in nanoseconds.
    pub(crate) timeout_nanos: u64,
    /// Turns such a request into an operation of the service.
    pub(crate) wrap: fn(Bytes) -> Bytes,
    /// What every lookup in the cache finds, in a run that breaks it on purpose.
    pub(crate) forged: Option<Bytes>,
    /// The layers that have had an input. The last one is drained first, as in nested calls.
    undrained: Vec<Layer>,
    /// Outputs of the file client, and whether they follow from a request that it withdrew.
    outputs: VecDeque<(FileOutput, bool)>,
    withdrawn: BTreeSet<u64>,
}

impl ClientHost {
    /// A host whose requests have no deadline.
    #[must_use]
    pub fn new(mut client: Client, files: Option<FileClient>) -> Self {
        client.set_urgent(bftfs_fs::is_urgent);
        Self {
            client,
            files,
            timeout_nanos: u64::MAX,
            wrap: |operation| operation,
            forged: None,
            undrained: vec![Layer::Client],
            outputs: VecDeque::new(),
            withdrawn: BTreeSet::new(),
        }
    }

    pub(crate) fn files(&self) -> Option<&FileClient> {
        self.files.as_ref()
    }

    /// Gives the client an input.
    pub fn tell(&mut self, now: Now, input: ClientInput) {
        self.client.handle(now, input);
        self.undrained.push(Layer::Client);
    }

    /// Gives the file client an input, if there is one.
    pub fn with_files<T>(
        &mut self,
        now: Now,
        input: impl FnOnce(&mut FileClient, &HostCache<'_>) -> T,
    ) -> Option<T> {
        self.undrained.push(Layer::Files);
        let (client, forged) = (RefCell::new(&mut self.client), self.forged.clone());
        Some(input(self.files.as_mut()?, &HostCache { client, now: now.mono, forged }))
    }

    /// Has the file client handle what is due.
    pub fn wake_files(&mut self, now: Now) {
        self.with_files(now, |files, cache| {
            if files.poll_timeout().is_some_and(|due| due <= now.mono) {
                files.on_timeout(now.mono, cache);
            }
        });
    }

    /// When [`ClientInput::Timeout`] or [`Self::wake_files`] is due.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Mono> {
        let files = self.files().and_then(FileClient::poll_timeout);
        self.client.poll_timeout().into_iter().chain(files).min()
    }

    /// The next output. Drain to `None` after each input.
    pub fn poll(&mut self, now: Now) -> Option<HostOutput> {
        loop {
            if let Some(notice) = self.files.as_mut().and_then(FileClient::poll_notice) {
                return Some(HostOutput::Notice(notice));
            }
            let passed = match self.undrained.last()? {
                Layer::Client => self.client.poll_output().map(|output| self.pass_up(now, output)),
                Layer::Files => {
                    self.take_outputs(false);
                    self.outputs.pop_front().map(|output| self.pass_down(now, output))
                }
            };
            match passed {
                Some(None) => {}
                Some(output) => return output,
                None => return self.undrained.pop().map(|_| HostOutput::Rearm),
            }
        }
    }

    fn take_outputs(&mut self, is_withdrawn: bool) {
        let outputs = std::iter::from_fn(|| self.files.as_mut()?.poll_output());
        self.outputs.extend(outputs.map(|output| (output, is_withdrawn)));
    }

    fn pass_up(&mut self, now: Now, output: ClientOutput) -> Option<HostOutput> {
        if let ClientOutput::Event(event) = &output {
            self.with_files(now, |files, cache| files.handle(now.mono, event, cache));
        }
        let ClientOutput::Complete { ticket: ticket @ REQUESTS.., result } = output else {
            return Some(HostOutput::Client(output));
        };
        let request = ticket - REQUESTS;
        self.take_outputs(false);
        self.with_files(now, |files, cache| files.answered(now.mono, request, result, cache));
        let is_withdrawn = self.withdrawn.remove(&request);
        self.take_outputs(is_withdrawn);
        None
    }

    fn pass_down(
        &mut self,
        now: Now,
        (output, is_withdrawn): (FileOutput, bool),
    ) -> Option<HostOutput> {
        match output {
            FileOutput::Send { request, operation: call, how, needs_answer } => {
                let timeout = if needs_answer { u64::MAX } else { self.timeout_nanos };
                let deadline = Mono(now.mono.0.saturating_add(timeout));
                let (ticket, operation) = (REQUESTS + request, (self.wrap)(call.clone()));
                self.tell(now, ClientInput::Submit { ticket, operation, how, deadline });
                Some(HostOutput::Requested(call, how))
            }
            FileOutput::Withdraw(request) => {
                self.withdrawn.insert(request);
                self.tell(now, ClientInput::Withdraw(REQUESTS + request));
                None
            }
            FileOutput::Complete { ticket, result } => {
                Some(HostOutput::Returned { ticket, result, is_withdrawn })
            }
            FileOutput::Lost { changes, .. } => Some(HostOutput::Lost(changes)),
            FileOutput::Undecodable => Some(HostOutput::Undecodable),
            FileOutput::Rescue(_) | FileOutput::Late(_) => None,
        }
    }
}
