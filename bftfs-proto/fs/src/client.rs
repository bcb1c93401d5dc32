//! The file client: takes a call, and tries delegation, cache and replicas in turn.
//!
//! A [`FileClient`] is stepped like the core's client, which is below it: inputs go in, outputs
//! come out. That client carries requests to the replicas and keeps the cache, because its promises
//! come with their replies. Mounts, programs and the simulator all drive this one.

use alloc::vec::Vec;

use bftfs_proto::caching::CacheView;
use bftfs_proto::client::{ClientEvent, Failure, How};
use bftfs_proto::types::{Mono, Now};
use bytes::Bytes;

use crate::attributes::Ino;
use crate::behind::{BehindSettings, BehindStatus, Rescue, Route, WriteBehind};
use crate::caching::{find, pieces};
use crate::call::{Call, Credentials};
use crate::operation::Outcome;
use crate::sessions::delegation::nudged_delegation;

pub use crate::behind::output::FileOutput;

/// The cache of the client below. By default there is none.
pub trait AnswerStore {
    /// See [`Client::lookup`](bftfs_proto::client::Client::lookup).
    fn lookup(&self, _key: &Bytes) -> Option<Bytes> {
        None
    }

    /// See [`Client::read_cache`](bftfs_proto::client::Client::read_cache).
    fn read_cache<T>(&self, _read: impl FnOnce(&mut dyn CacheView) -> Option<T>) -> Option<T> {
        None
    }
}

/// See the module.
#[derive(Debug)]
pub struct FileClient {
    behind: WriteBehind,
}

impl FileClient {
    /// A client without delegations.
    #[must_use]
    pub fn new(settings: BehindSettings) -> Self {
        Self { behind: WriteBehind::new(settings) }
    }

    /// Returns the outcome of a call if a delegation or the cache has it. Otherwise a
    /// [`FileOutput::Complete`] with this ticket follows.
    pub fn submit(
        &mut self,
        now: Now,
        ticket: u64,
        (call, how): (Call, How),
        cache: &impl AnswerStore,
    ) -> Option<Outcome> {
        let known = |key: &Bytes| cache.lookup(key);
        let cached = |call: &Call| match how {
            How::Read | How::Guess => cache.read_cache(|cache| find(call, cache)),
            How::Ordered | How::Fenced => None,
        };
        let behind = &mut self.behind;
        behind.set_clock(now);
        let submission = behind.begin(now.mono, ticket, call, how);
        let outcome = match behind.route(submission, &known) {
            Route::Taken(outcome) => outcome,
            Route::Replicas(submission) => match cached(&submission.call) {
                Some(outcome) => behind.judge(submission, outcome),
                None => {
                    behind.pass(submission);
                    None
                }
            },
            Route::Search(submission, last, question) => match cached(&question) {
                Some(right) => behind.searched(submission, last, right, &known),
                None => {
                    behind.search(submission, last, &question);
                    None
                }
            },
        };
        behind.send_log();
        outcome
    }

    /// The answer to a read that leaves atime alone, if the cache has it. For callers that would
    /// otherwise submit a larger read.
    pub fn cached_contents(
        &self,
        who: &Credentials,
        (ino, offset, length): (Ino, u64, u32),
        cache: &impl AnswerStore,
    ) -> Option<Bytes> {
        if self.owns(ino) {
            return None;
        }
        cache.read_cache(|cache| pieces::read(who, (ino, offset, length), cache))
    }

    /// Whether a read of names or attributes needs no replicas.
    pub fn knows(&self, call: &Call, cache: &impl AnswerStore) -> bool {
        self.behind.has_files(&call.operation) || cache.lookup(&call.encode()).is_some()
    }

    /// The result of a [`FileOutput::Send`].
    pub fn answered(
        &mut self,
        now: Mono,
        request: u64,
        result: Result<Bytes, Failure>,
        cache: &impl AnswerStore,
    ) {
        self.behind.answered(now, request, result, &|key| cache.lookup(key));
    }

    /// An event of the client below. Whoever keeps locks must hear of it first, so that no change
    /// under a lost lock follows those that fail here.
    pub fn handle(&mut self, now: Mono, event: &ClientEvent, cache: &impl AnswerStore) {
        match event {
            ClientEvent::Nudge(about) => {
                if let Some(top) = nudged_delegation(about) {
                    self.behind.wanted(now, top);
                }
            }
            ClientEvent::SessionLost => {
                self.behind.session_lost(now, &|key| cache.lookup(key));
                let void = self.behind.requests().filter(|request| self.is_void(*request));
                let void: Vec<u64> = void.collect();
                self.behind.outputs.extend(void.into_iter().map(FileOutput::Withdraw));
            }
            ClientEvent::Late(_) => {}
        }
    }

    /// The time of [`Self::poll_timeout`] has come.
    pub fn on_timeout(&mut self, now: Mono, cache: &impl AnswerStore) {
        self.behind.on_timeout(now, &|key| cache.lookup(key));
    }

    /// Ends a call as if its deadline had passed.
    pub fn withdraw(&mut self, ticket: u64) {
        match self.behind.request_of(ticket) {
            Some(request) => self.behind.outputs.push_back(FileOutput::Withdraw(request)),
            None => self.behind.withdraw(ticket),
        }
    }

    /// See [`WriteBehind::flush`].
    pub fn flush(&mut self, now: Mono, ticket: u64, ino: Ino) {
        self.behind.flush(now, ticket, ino);
    }

    /// Sends all changes, returns all delegations, and asks for no more.
    pub fn leave(&mut self, now: Mono) {
        self.behind.leave(now);
    }

    /// A copy of what [`Self::abandon`] would lose now, for each delegated directory.
    #[must_use]
    pub fn unconfirmed(&self) -> Vec<Rescue> {
        self.behind.unconfirmed()
    }

    /// Gives up everything that the replicas have not confirmed.
    pub fn abandon(&mut self, now: Mono, cache: &impl AnswerStore) {
        self.behind.abandon(now, &|key| cache.lookup(key));
    }

    /// The next output, in order. Drain to `None` after each input.
    pub fn poll_output(&mut self) -> Option<FileOutput> {
        self.behind.outputs.pop_front()
    }

    /// When [`Self::on_timeout`] is due.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Mono> {
        self.behind.poll_timeout()
    }

    /// Whether this request has no result yet.
    #[must_use]
    pub fn is_under_way(&self, request: u64) -> bool {
        self.behind.is_under_way(request)
    }

    /// Whether this request must be withdrawn because its session is lost. For drivers that may
    /// carry out a [`FileOutput::Withdraw`] before its [`FileOutput::Send`].
    #[must_use]
    pub fn is_void(&self, request: u64) -> bool {
        self.behind.is_void(request)
    }

    /// Whether a file is delegated to this client.
    #[must_use]
    pub fn owns(&self, ino: Ino) -> bool {
        self.behind.owns(ino)
    }

    /// Whether a call that uses both files would end a delegation of this client.
    #[must_use]
    pub fn are_apart(&self, one: Ino, other: Ino) -> bool {
        self.behind.home_of(one) != self.behind.home_of(other)
    }

    /// See [`WriteBehind::tell_lost`].
    pub fn tell_lost(&mut self, ino: Ino) -> bool {
        self.behind.tell_lost(ino)
    }

    /// See [`WriteBehind::losses`].
    pub fn losses(&mut self, ino: Ino) -> u64 {
        self.behind.losses(ino)
    }

    /// The status for operators.
    #[must_use]
    pub fn status(&self) -> BehindStatus {
        self.behind.status()
    }
}
