//! Write-behind: a mount executes operations on delegated files itself, and sends them later.
//!
//! A [`WriteBehind`] is the part of a [`FileClient`](crate::FileClient) that keeps the
//! delegations. Operations that it does not execute itself pass through. The replicas' side, and
//! why this is safe, is in `delegation.rs`.
//!
//! - An operation is executed here if all its files belong to one delegation, and a quorum promises
//!   to say when that ends. Otherwise it waits until the delegation was returned.
//! - Changes go into one log for the whole mount, which is sent after a while, when much was
//!   changed, or when somebody waits for it.
//! - A change returns when the replicas have it, and shows only then (`uncommitted.rs`). Only
//!   writes, and the first attributes of a new file, are acknowledged earlier. If their delegation
//!   ends, they are sent again (`resend.rs`).
//! - With [`BehindSettings::write_behind`], all changes are acknowledged early, and lost with their
//!   delegation. The replicas have them up to some moment, since a change of other files waits
//!   until the log before it was executed.
//! - Locks wait for the log too, unless this mount keeps them itself (`custody.rs`).
//! - No more is acknowledged than the link carries in about a second (`pace.rs`), and than the
//!   budget allows that the replicas gave (`terms.rs`). Without a budget, nothing is.
//! - A new file in any other directory is delegated by itself until its close (`new_files.rs`).
//! - As an option, appends to undelegated files are acknowledged early too (`appends.rs`).

mod absent;
mod answers;
mod appends;
mod change;
mod cold;
mod credit;
mod custody;
mod ending;
mod existing;
mod held;
mod knocks;
mod locks;
mod log;
mod lost;
mod new_files;
mod new_names;
pub(crate) mod output;
mod outside;
mod pace;
mod recency;
mod rescue;
mod resend;
mod rewrites;
mod route;
mod sending;
mod terms;
#[cfg(test)]
mod tests;
mod uncommitted;
mod waits;

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use core::ops::Range;

use bftfs_fs::internals::Ranges;
use bftfs_fs::{Call, Credentials, Errno, Ino, Operation, Outcome, Response, Time};
use bftfs_proto::client::{Failure, How};
use bftfs_proto::config::BULK_BYTES;
use bftfs_proto::types::{Mono, Now};
use bytes::Bytes;

pub use self::log::{CALL_BYTES_MAX, write_bytes_max};
pub use self::rescue::Rescue;
pub(crate) use self::route::Route;

use crate::cache::{AnswerStore, NoCache};
use crate::faults::FileFault;

use self::appends::Appends;
use self::cold::Ages;
use self::credit::Credit;
use self::custody::Custodies;
use self::existing::{Form, Wish};
use self::held::Held;
use self::knocks::Knocks;
use self::log::{Log, Prefix, Sent};
use self::lost::Lost;
use self::output::FileOutput;
use self::pace::Pace;
use self::resend::Resends;
use self::terms::Terms;
use self::uncommitted::Uncommitted;
use self::waits::Waiting;

/// What a mount chooses.
#[derive(Clone, Copy, Debug)]
pub struct BehindSettings {
    /// Whether to ask for delegations. Without, all operations pass through.
    pub delegates: bool,
    /// Whether every change in a delegation returns before the replicas have it. Otherwise only
    /// writes and [`FileCall::Initialize`](crate::FileCall::Initialize) do.
    pub write_behind: bool,
    /// How long a change may wait until it is sent, in nanoseconds.
    pub commit_nanos: u64,
    /// How long an operation waits here while the replicas order nothing for this mount, in
    /// nanoseconds. While they do, it waits for a log or a delegation up to
    /// [`WANTED_NANOS_MAX`](bftfs_fs::WANTED_NANOS_MAX) longer.
    pub patience_nanos: u64,
    /// The bytes that files may take here. With more, blocks of large files are dropped, and then
    /// the largest delegations are returned.
    pub bytes_max: u64,
}

impl BehindSettings {
    /// Every change is at the replicas when its call ends.
    #[must_use]
    pub const fn direct(patience_nanos: u64) -> Self {
        Self {
            delegates: false,
            write_behind: false,
            commit_nanos: 0,
            patience_nanos,
            bytes_max: 0,
        }
    }
}

/// A summary for operators.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub struct BehindStatus {
    /// Delegations that this mount holds.
    pub delegations: usize,
    /// Acknowledged changes that the replicas have not confirmed.
    pub unsent: u64,
    /// Operations that were executed here.
    pub local: u64,
    /// Changes that were lost.
    pub lost: u64,
    /// The size of the changes that the replicas have not confirmed.
    pub unsent_bytes: u64,
}

/// An operation of the mount.
#[derive(Debug)]
pub(crate) struct Submission {
    ticket: u64,
    pub(crate) call: Call,
    /// The length of its encoding.
    bytes: usize,
    how: How,
    since: Mono,
    /// It sets attributes of a new file, or is [queued](WriteBehind::queues), and need not wait for
    /// the log.
    initializes: bool,
    /// It is a write that has found the express lane full.
    has_overflowed: bool,
    /// It is sent again, and applies only if its file has no later ctime.
    unchanged_since: Option<Time>,
}

impl Submission {
    fn new(ticket: u64, call: Call, how: How, since: Mono) -> Self {
        let (initializes, has_overflowed, bytes) = (false, false, call.encoded_len());
        Self { ticket, call, bytes, how, since, initializes, has_overflowed, unchanged_since: None }
    }

    /// Its size, if it is sent in one queue with large logs. Otherwise 0.
    fn bulk_bytes(&self) -> u64 {
        if self.bytes > BULK_BYTES { self.bytes as u64 } else { 0 }
    }
}

/// A request to the replicas.
#[derive(Debug)]
enum Request {
    /// An operation that passes through.
    Pass(Submission),
    /// A directory that may be delegated: its parent and name.
    Mkdir(Submission, Ino, Bytes),
    /// The same for a file.
    Create(Submission, Ino, Bytes),
    /// Whether the user of a lookup may search the directory that has a delegated one.
    Search(Submission, Ino),
    /// Whether a delegation still stands.
    Proof(Ino),
    /// The delegation of a directory that exists.
    Grant,
    /// Whether that was refused because this file is retained.
    Retained(Ino),
    /// The records of all files of a delegation.
    Copy(Ino),
    /// Blocks of one of its files.
    Blocks(Ino, Ino, Range<u64>, Form),
    /// A lookup in a delegation that leads to this file outside of it.
    Outside(Submission, Ino),
    Log(Sent),
    /// The custody of the locks in the range of this file, or its return.
    Custody(Ino),
    /// The budget and the time. Any answer shows that the replicas order requests.
    Budget,
    /// A look at the files of an operation that was refused.
    Knock,
}

impl Request {
    /// The operation of the mount that it carries, if it does.
    fn submission(&self) -> Option<&Submission> {
        match self {
            Self::Pass(submission)
            | Self::Mkdir(submission, ..)
            | Self::Create(submission, ..)
            | Self::Search(submission, ..)
            | Self::Outside(submission, _) => Some(submission),
            Self::Proof(_)
            | Self::Grant
            | Self::Retained(_)
            | Self::Copy(_)
            | Self::Blocks(..)
            | Self::Log(_)
            | Self::Custody(_)
            | Self::Budget
            | Self::Knock => None,
        }
    }
}

/// See the module.
#[derive(Debug)]
pub(crate) struct WriteBehind {
    settings: BehindSettings,
    /// New files are delegated whatever the settings are, and are written without asking whether
    /// their delegations stand.
    pub(crate) async_write: bool,
    /// The numbers of the handles that [queue their writes](crate::FileClient::queue_writes).
    pub(crate) queues: BTreeSet<u64>,
    now: Mono,
    /// Delegations by their last numbers.
    held: BTreeMap<Ino, Held>,
    /// What to return that the replicas may have delegated without this mount knowing it.
    /// `None` while that cannot have happened.
    strays: Option<BTreeSet<Ino>>,
    log: Log,
    uncommitted: Uncommitted,
    pub(crate) appends: Appends,
    pub(crate) custodies: Custodies,
    pace: Pace,
    terms: Terms,
    resends: Resends,
    /// With the part of the log that must be executed before. All wait for `resends` too.
    waiting: VecDeque<(Prefix, Waiting)>,
    /// The ticket of a call that is about to be submitted, and [initializes](Submission) a file.
    pub(crate) initializer: Option<u64>,
    pub(crate) fault: Option<FileFault>,
    wish: Wish,
    credit: Credit,
    pub(crate) ages: Ages,
    /// The file whose directory was asked for last.
    wished: Ino,
    /// Files for which that was refused, and whether they are known to be retained.
    refused: BTreeMap<Ino, bool>,
    /// The files of directories whose records the replicas could not read, and until when they are
    /// not asked for.
    unreadable: Vec<(Mono, Ranges)>,
    /// Operations that wait for room in the log.
    blocked: VecDeque<Submission>,
    /// Large operations that wait for room on the link.
    large: VecDeque<Submission>,
    /// Operations to repeat, and when.
    retries: Vec<(Mono, Submission)>,
    /// The tickets of operations under way that were withdrawn. They are not repeated.
    withdrawn: BTreeSet<u64>,
    knocks: Knocks,
    lost: Lost,
    /// With the times at which they were sent.
    requests: BTreeMap<u64, (Mono, Request)>,
    last_request: u64,
    /// The last request of a session that was closed.
    void_until: u64,
    pub(crate) outputs: VecDeque<FileOutput>,
    status: BehindStatus,
}

impl WriteBehind {
    /// A mount without delegations.
    #[must_use]
    pub(crate) fn new(settings: BehindSettings) -> Self {
        Self {
            settings,
            async_write: false,
            queues: BTreeSet::new(),
            now: Mono(0),
            held: BTreeMap::new(),
            strays: None,
            log: Log::default(),
            uncommitted: Uncommitted::default(),
            appends: Appends::default(),
            custodies: Custodies::default(),
            pace: Pace::default(),
            terms: Terms::default(),
            resends: Resends::default(),
            waiting: VecDeque::new(),
            initializer: None,
            fault: None,
            wish: Wish::default(),
            credit: Credit::default(),
            ages: Ages::default(),
            wished: Ino(0),
            refused: BTreeMap::new(),
            unreadable: Vec::new(),
            blocked: VecDeque::new(),
            large: VecDeque::new(),
            retries: Vec::new(),
            withdrawn: BTreeSet::new(),
            knocks: Knocks::default(),
            lost: Lost::default(),
            requests: BTreeMap::new(),
            last_request: 0,
            void_until: 0,
            outputs: VecDeque::new(),
            status: BehindStatus::default(),
        }
    }

    /// When [`Self::on_timeout`] is due.
    #[must_use]
    pub(crate) fn poll_timeout(&self) -> Option<Mono> {
        let retries = self.retries.iter().map(|(due, _)| *due);
        let others = [
            self.log.due(&self.settings),
            self.waits_due(),
            self.knocks.due(),
            self.custodies.due(),
            self.idle_files_due(),
            self.appends.has_results().then_some(self.now),
            self.resends.has_results().then_some(self.now),
        ];
        retries.chain(others.into_iter().flatten()).min()
    }

    /// The status for operators.
    #[must_use]
    pub(crate) fn status(&self) -> BehindStatus {
        let (appends, bytes) = self.appends.unsent();
        let (resends, resent_bytes) = self.resends.unsent();
        let unsent = self.log.len() + appends + resends;
        let unsent_bytes = self.log.bytes() + bytes + resent_bytes;
        BehindStatus { delegations: self.held.len(), unsent, unsent_bytes, ..self.status }
    }

    /// The clocks of this machine. Changes get its time, as far as that agrees with the replicas'.
    /// Without, their times trail by the time that an answer takes.
    pub(crate) fn set_clock(&mut self, now: Now) {
        self.terms.clock.set(now);
    }

    /// A call arrives. It must be routed next, and then the log sent.
    pub(crate) fn begin(&mut self, now: Mono, ticket: u64, call: Call, how: How) -> Submission {
        self.now = now;
        if how == How::Ordered {
            self.renew_terms();
        }
        Submission {
            initializes: self.initializer == Some(ticket),
            ..Submission::new(ticket, call, how, now)
        }
    }

    /// The result of a request to the replicas.
    pub(crate) fn answered(
        &mut self,
        now: Mono,
        request: u64,
        mut result: Result<Bytes, Failure>,
        known: &dyn AnswerStore,
    ) {
        self.now = now;
        if result == Err(Failure::Deadline) && self.is_void(request) {
            result = Err(Failure::SessionLost);
        }
        let number = request;
        let Some((sent_at, request)) = self.requests.remove(&number) else { return };
        if request.submission().is_some() {
            self.expect_own_nudges(number);
        }
        self.measure(sent_at, &request, &result);
        match request {
            Request::Pass(submission) => {
                if let Err(failure) = result {
                    self.doubt_run(submission.ticket, failure);
                }
                let result = self.decode(result);
                self.on_result(submission, result);
            }
            Request::Mkdir(submission, parent, name) => {
                let result = self.decode(result);
                self.on_made(submission, (parent, name), sent_at, result);
            }
            Request::Create(submission, parent, name) => {
                let result = self.decode(result);
                self.on_created(submission, (parent, name), sent_at, result);
            }
            Request::Search(submission, last) => {
                let result = self.decode(result);
                self.on_search(submission, last, result, known);
            }
            Request::Proof(last) => self.on_proof(last, sent_at, &result, known),
            Request::Grant => self.on_granted(sent_at, &result),
            Request::Retained(ino) => self.on_retained(ino, &result),
            Request::Copy(last) => self.on_copied(last, &result, known),
            Request::Blocks(last, of, blocks, form) => {
                self.on_blocks(last, (of, blocks), form, &result, known);
            }
            Request::Outside(submission, ino) => {
                let result = self.decode(result);
                self.on_outside(submission, ino, result, known);
            }
            Request::Log(sent) => self.on_log(sent, result, known),
            Request::Custody(ino) => self.on_custody(ino, &result),
            Request::Budget => self.on_budget(sent_at, &result),
            Request::Knock => self.knocks.answered(),
        }
        self.settle_resends();
        self.settle_appends(known);
        self.send_log();
        self.pass_large();
    }

    /// The request that carries an operation of the mount to the replicas.
    #[must_use]
    pub(crate) fn request_of(&self, ticket: u64) -> Option<u64> {
        let carries =
            |request: &Request| request.submission().is_some_and(|it| it.ticket == ticket);
        self.requests.iter().find(|(_, (_, request))| carries(request)).map(|(number, _)| *number)
    }

    /// The requests that have no result yet.
    pub(crate) fn requests(&self) -> impl Iterator<Item = u64> {
        self.requests.keys().copied()
    }

    /// Whether this request should be submitted without a deadline, because only its answer tells
    /// what the replicas did. After a deadline, the changes of a log count as lost.
    #[must_use]
    pub(crate) fn needs_answer(&self, request: u64) -> bool {
        let request = self.requests.get(&request).map(|(_, request)| request);
        matches!(
            request,
            Some(Request::Log(_) | Request::Grant | Request::Budget | Request::Custody(_))
        ) || matches!(request, Some(Request::Pass(it))
            if self.appends.is_run(it.ticket) || self.resends.has_ticket(it.ticket))
    }

    /// Whether a file is delegated to this mount.
    #[must_use]
    pub(crate) fn owns(&self, ino: Ino) -> bool {
        self.home_of(ino).is_some()
    }

    /// Whether the files of an operation are delegated to this mount.
    pub(crate) fn has_files(&self, operation: &Operation) -> bool {
        let files = || operation.clone().files();
        !self.held.is_empty()
            && files().is_some_and(|files| files.iter().all(|ino| self.home_of(*ino).is_some()))
    }

    /// See [`FileClient::flush`](crate::FileClient::flush).
    pub(crate) fn flush(&mut self, now: Mono, ticket: u64, ino: Ino) {
        self.now = now;
        if self.lost.tell(ino) {
            return self.fail(ticket);
        }
        let flush = Waiting::Flush { ticket, ino, outcome: Ok(Response::Done), since: now };
        match self.await_appends(self.appends.flushed_with(ino), flush) {
            Some(flush) => self.wait_for_log(flush),
            None => self.log.hurry(),
        }
        self.settle(&NoCache);
        self.send_log();
    }

    /// Whether changes of a file were lost since this was last asked, or since its last flush.
    pub(crate) fn tell_lost(&mut self, ino: Ino) -> bool {
        self.lost.tell(ino)
    }

    /// See [`FileClient::losses`](crate::FileClient::losses).
    pub(crate) fn losses(&mut self, ino: Ino) -> u64 {
        self.lost.count(ino)
    }

    /// Others want files of a delegation.
    pub(crate) fn wanted(&mut self, now: Mono, top: Ino) {
        self.now = now;
        match self.held.iter().find(|(_, held)| held.number() == top) {
            Some((&last, held)) if !self.may_be_own_nudge(held) => self.give_back(last),
            Some(_) => {}
            None => self.strays.iter_mut().for_each(|strays| strays.extend([top])),
        }
        self.send_log();
    }

    /// Returns all delegations after an unmount.
    pub(crate) fn leave(&mut self, now: Mono) {
        self.now = now;
        (self.settings.delegates, self.appends.is_on) = (false, false);
        self.async_write = false;
        self.give_all_back();
        self.send_log();
        self.pass_large();
    }

    /// The time of [`Self::poll_timeout`] has come.
    pub(crate) fn on_timeout(&mut self, now: Mono, known: &dyn AnswerStore) {
        self.now = now;
        let retries = core::mem::take(&mut self.retries);
        let (due, later): (Vec<_>, _) = retries.into_iter().partition(|(due, _)| *due <= now);
        self.retries = later;
        for (_, submission) in due {
            self.again(submission, known);
        }
        self.return_idle_files();
        self.knock();
        self.end_late_waits();
        self.settle_resends();
        self.settle_appends(known);
        self.send_log();
    }

    fn again(&mut self, submission: Submission, known: &dyn AnswerStore) {
        let ticket = submission.ticket;
        if let Some(result) = self.take(submission, known) {
            self.complete(ticket, Ok(result));
        }
    }

    fn complete(&mut self, ticket: u64, result: Result<Outcome, Failure>) {
        self.knocks.end(ticket);
        self.withdrawn.remove(&ticket);
        if self.appends.is_run(ticket) {
            return self.appends.end(ticket, result);
        }
        if self.resends.has_ticket(ticket) {
            return self.resends.end(ticket, result);
        }
        self.outputs.push_back(FileOutput::Complete { ticket, result });
    }

    /// Whether a test has injected this fault.
    fn breaks(&self, fault: FileFault) -> bool {
        cfg!(feature = "faults") && self.fault == Some(fault)
    }

    /// Ends an operation that a loss concerns.
    fn fail(&mut self, ticket: u64) {
        self.complete(ticket, Ok(Err(Errno::EIO)));
    }

    fn send(&mut self, request: Request, operation: Bytes, how: How) {
        self.pace.passes(request.submission().map_or(0, Submission::bulk_bytes));
        self.last_request += 1;
        self.requests.insert(self.last_request, (self.now, request));
        let request = self.last_request;
        let needs_answer = self.needs_answer(request);
        self.outputs.push_back(FileOutput::Send { request, operation, how, needs_answer });
    }

    /// Sends an operation that is not on behalf of a user.
    fn ask(&mut self, request: Request, operation: Operation, how: How) {
        let call = Call { credentials: Credentials::default(), operation };
        self.send(request, call.encode(), how);
    }

    /// The delegation that a file belongs to.
    pub(crate) fn home_of(&self, ino: Ino) -> Option<Ino> {
        home_of(&self.held, ino)
    }

    /// The top of the delegation that has a file.
    pub(crate) fn top_of(&self, ino: Ino) -> Option<Ino> {
        self.held.get(&self.home_of(ino)?).map(Held::top)
    }
}

fn home_of(held: &BTreeMap<Ino, Held>, ino: Ino) -> Option<Ino> {
    // Later ranges have higher numbers than the first.
    let mut candidates = held.range(ino..).take(1).chain(held.range(..ino));
    candidates.find(|(_, held)| held.ranges.contains(ino)).map(|(last, _)| *last)
}
