//! A replica: the state machine of PBFT (Castro & Liskov, OSDI'99).
//!
//! Each duty has a file:
//! - `request` admits requests and proposes batches;
//! - `ordering` contains the three phases;
//! - `execution` executes batches and replies to clients, and `tentative` undoes those that are not
//!   decided after all;
//! - `checkpoint` makes checkpoints stable;
//! - `suspicion` decides when the primary must be replaced, and `scheduling` when this replica
//!   cannot judge that because it was delayed itself;
//! - `view_change` leaves a view and begins the next, `view_change_contents` builds the VIEW-CHANGE
//!   message, and `choice` computes the first batches of the new view;
//! - `catch_up` sends other replicas what they have missed, and `fetch` requests what is missing
//!   here;
//! - `transfer` fetches a stable state, and `repair` damaged blocks of the own state;
//! - `restart` restores a replica from its disk, and `recovery` one that has lost its state;
//! - `promises` tells clients that cache before others learn of a change;
//! - `presence` tells whether the client of a session is there;
//! - `members` follows replicas that get another key or address;
//! - `budget` limits the work that other members can cause, and `evidence` proves who is faulty.
//!
//! `log`, `pool`, `state` and `peers` are the data that they share. `faults` injects faults in
//! tests.

mod budget;
mod catch_up;
mod checkpoint;
mod choice;
mod evidence;
mod execution;
mod fast_path;
mod faults;
mod fetch;
mod inspect;
mod log;
mod members;
mod ordering;
mod peers;
mod pool;
mod postponed;
mod presence;
mod promises;
mod recovery;
mod repair;
mod request;
mod restart;
mod scheduling;
mod state;
mod suspicion;
mod tentative;
mod transfer;
mod view_change;
mod view_change_contents;

use alloc::borrow::ToOwned as _;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::format;
use alloc::string::{String, ToString as _};
use alloc::sync::Arc;
use alloc::vec::Vec;

use bftfs_state::{Digest, Source, Tree};
use serde::Serialize;

use crate::auth::{Reject, Signer};
use crate::chain::Chain;
use crate::codec;
use crate::config::{Cluster, RECORD_BYTES_MAX};
use crate::engine::{Input, Output, Record, To};
use crate::message::{Message, Tag};
use crate::service::Service;
use crate::types::{ClientId, Lsn, Mono, Now, Principal, ReplicaId, Seq, View, Wall};

pub use crate::deprecated::replica::*;
pub use choice::{Choice, choose, choose_breaking};
pub use faults::{Fault, UnknownFault};
pub use inspect::Sizes;
pub use peers::PeerStatus;
pub use promises::PromiseStatus;
pub use restart::{Contradiction, Loaded, Setup};

use checkpoint::Checkpoints;
pub(crate) use checkpoint::is_certificate;
use execution::Answers;
use fast_path::FastPath;
use fetch::Fetches;
use log::Log;
use members::NextEpoch;
use peers::Peers;
use pool::Pool;
use postponed::Postponed;
use promises::Promises;
use recovery::Recovering;
use repair::Repair;
use request::{NextSeq, Signatures};
use scheduling::Scheduling;
use state::{Savepoint, State};
use tentative::Undecided;
use transfer::Transfer;
use view_change::Views;

/// One replica. Step it with `handle`, once or for all inputs that are there, then drain
/// `poll_output`.
///
/// Its duties are `impl` blocks of this one struct, each in a file of its own. They are not structs
/// of their own, because each step of the protocol leads to the next: a commit executes a batch,
/// which makes a checkpoint stable, which moves the window, which lets the primary propose. Data
/// that only one duty needs is grouped, with the methods that keep it consistent.
#[derive(Debug)]
pub struct Replica<S> {
    cluster: Cluster,
    me: ReplicaId,
    signer: Signer,
    now: Now,
    start: Start,
    /// The present view, or the one to which this replica moves.
    view: View,
    views: Views,
    scheduling: Scheduling,
    log: Log,
    pool: Pool,
    signatures: Signatures,
    next_seq: NextSeq,
    /// A request arrived, or the pipeline has room again, since the last proposal.
    propose_next: bool,
    state: State<S>,
    /// Holds the blocks of the state.
    source: Arc<dyn Source>,
    checkpoints: Checkpoints,
    peers: Peers,
    fetches: Fetches,
    transfer: Option<Transfer>,
    repair: Repair,
    /// Set while this replica recovers without its state: it does not vote.
    recovering: Option<Recovering>,
    /// Large answers, kept for clients that ask for them again ([`Message::Ask`]).
    answers: Answers,
    postponed: Postponed,
    fast_path: FastPath,
    undecided: Undecided,
    promises: Promises,
    /// Requests that accepted or decided batches lack, and the sequence numbers of these batches.
    blocked: BTreeMap<Digest, BTreeSet<Seq>>,
    /// The highest sequence number up to which all batches were prepared or decided when deferred
    /// proposals were last reconsidered.
    considered_to: Seq,
    /// The state from which this replica began, at its start or by state transfer. It has executed
    /// every batch after that itself.
    executed_since: Seq,
    /// The record that the executed state depends on.
    executed_lsn: Lsn,
    /// The stable checkpoint of the journal at the start. The votes up to there were dropped, so
    /// this replica must not vote there again, even if its state is lost and it begins from an
    /// older one.
    votes_dropped_to: Seq,
    /// Fast reads are answered only after this was executed (`docs/protocol.md`, restart).
    read_barrier: Seq,
    last_status: Mono,
    /// Wrong signatures that each member sent since this replica's last STATUS.
    forgeries: BTreeMap<Principal, u32>,
    /// Members against which evidence was output, and the offences.
    accused: BTreeSet<(Principal, &'static str)>,
    /// Why this replica has stopped, if it has.
    halted: Option<Halt>,
    /// The members with the proofs of their changes.
    chain: Chain,
    next_epoch: NextEpoch,
    /// By sender, if it is known.
    rejects: BTreeMap<(Option<Principal>, Reject), u64>,
    outputs: VecDeque<Output>,
    /// The number of the last record appended.
    appended: Lsn,
    #[cfg(feature = "faults")]
    fault: Option<Fault>,
}

/// Why a replica stops for good.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Halt {
    /// Its state differs from that of a quorum.
    Diverged,
    /// An administrator gave it another key, or removed it.
    Replaced,
}

/// The last start of a replica.
#[derive(Debug)]
struct Start {
    at: Mono,
    /// The latest agreed or proposed time that the replica found on its disk.
    last_time: Wall,
}

/// The status of a replica, for operators and tests.
#[derive(Clone, Debug, Serialize)]
pub struct ReplicaStatus {
    /// The replica's id.
    pub id: u32,
    /// Its view.
    pub view: u64,
    /// The primary of that view.
    pub primary: u32,
    /// Whether the view has begun on this replica. Otherwise it waits for the NEW-VIEW.
    pub active: bool,
    /// Whether it suspects that primary.
    pub suspects: bool,
    /// Views that it has left since its start.
    pub view_changes: u64,
    /// The last sequence number it executed that is decided.
    pub last_executed: u64,
    /// Batches that it undid since its start, because others were decided.
    pub undone: u64,
    /// Its last stable checkpoint.
    pub last_stable: u64,
    /// Whether it fetches a stable state because its log does not reach back far enough.
    pub transferring: bool,
    /// Set if it recovers without its state and does not vote: the stable checkpoint and the view
    /// after which it votes again, once it knows them.
    pub listening: Option<Option<(u64, u64)>>,
    /// Whether its state differs from the one that a quorum agreed on.
    pub diverged: bool,
    /// Whether it has stopped because it was removed, or has another key now, on this machine or
    /// another one.
    pub replaced: bool,
    /// Damaged blocks of its state that it is fetching.
    pub lacking: usize,
    /// Damaged blocks that were replaced.
    pub mended: u64,
    /// Requests that wait to be ordered.
    pub waiting: usize,
    /// Promises to clients that cache.
    pub promises: PromiseStatus,
    /// How often it suspected a primary since its start, by reason.
    pub suspicions: BTreeMap<String, u64>,
    /// Rejected messages by reason.
    pub rejects: BTreeMap<String, u64>,
    /// The same by sender and reason. `nobody` if the sender is not known.
    pub rejects_by: BTreeMap<String, BTreeMap<String, u64>>,
    /// What the other replicas last said of themselves.
    pub peers: Vec<PeerStatus>,
}

impl<S: Service> Replica<S> {
    /// Handles one input. Never fails and never blocks. Afterwards, drain [`Self::poll_output`].
    pub fn handle(&mut self, now: Now, input: Input) {
        let (due, patience) = (self.poll_timeout(), self.views.timeout);
        self.scheduling.on_run(self.now.mono, due, now.mono, patience);
        self.now = now;
        if self.halted.is_some() {
            return self.part(&input);
        }
        match input {
            Input::Message(from, message) => {
                if let Err(reject) = self.on_message(from, message.into_inner()) {
                    self.count_reject(Some(from), reject);
                }
            }
            Input::BadFrame(from)
                if from == Principal::Replica(self.cluster.primary(self.view)) =>
            {
                self.reject_primary();
            }
            Input::BadFrame(_) => {}
            Input::Silent(id) => self.on_silence(id),
            Input::Timeout => self.on_timeout(),
            Input::CheckpointDurable(seq) => self.on_checkpoint_durable(seq),
            Input::Client(id, key) => {
                self.cluster.clients.insert(id, key);
            }
            Input::Damaged(digest) => self.repair_block(digest),
            Input::Stop => self.prepare_to_stop(),
            Input::Rotate => self.reject_primary(),
        }
        self.settle();
    }

    /// Does what any step may have made possible.
    fn settle(&mut self) {
        self.begin_epoch();
        // Whatever was prepared or decided may bring deferred proposals within the pipeline.
        self.accept_deferred();
        self.keep_promises();
        self.check_invariants();
        if self.halted.is_some() {
            // This includes what the input caused that made it stop.
            self.outputs.clear();
        }
    }

    fn on_message(&mut self, from: Principal, message: Message) -> Result<(), Reject> {
        match from {
            Principal::Client(client) => self.on_client_message(client, message),
            // Whoever came while this replica slept may show it how.
            Principal::Replica(id)
                if id == self.me
                    || !self.is_replica(id) && !matches!(message, Message::Members(_)) =>
            {
                Err(Reject::Role)
            }
            Principal::Replica(replica) => self.on_replica_message(replica, message),
        }
    }

    fn on_client_message(&mut self, client: ClientId, message: Message) -> Result<(), Reject> {
        match message {
            Message::Request(request) => self.on_request(client, request),
            Message::Read(read) => self.on_read(client, &read),
            Message::Ask(tag) => self.on_ask(client, tag),
            Message::Offer(tag, digest) => self.on_offer(client, tag, &digest),
            Message::Renew(session, lease) => self.on_renew(client, session, lease),
            Message::AskMembers(generation) => {
                self.on_ask_members(Principal::Client(client), generation)
            }
            Message::Dropped(session, number) => {
                self.promises.dropped(session, client, number, self.now.mono);
                Ok(())
            }
            Message::Reply(_)
            | Message::Nudge(..)
            | Message::Renewed(..)
            | Message::Recall(..)
            | Message::Want(_)
            | Message::PrePrepare(_)
            | Message::Prepare(_)
            | Message::Commit(_)
            | Message::Checkpoint(_)
            | Message::ViewChange(_)
            | Message::NewView(_)
            | Message::Status(_)
            | Message::Decided(_)
            | Message::Fetch(_)
            | Message::Data(_)
            | Message::Members(_) => Err(Reject::Role),
        }
    }

    fn on_replica_message(&mut self, replica: ReplicaId, message: Message) -> Result<(), Reject> {
        self.peers.get_mut(replica).silent = false;
        match message {
            Message::PrePrepare(pre_prepare) => self.on_pre_prepare(replica, pre_prepare),
            Message::Prepare(votes) => self.on_votes(replica, &votes, Self::on_prepare),
            Message::Commit(votes) => self.on_votes(replica, &votes, Self::on_commit),
            Message::Checkpoint(checkpoint) => self.on_checkpoint(checkpoint),
            Message::ViewChange(change) => self.on_view_change(replica, change),
            Message::NewView(new_view) => self.on_new_view(replica, new_view),
            Message::Status(status) => self.on_status(replica, &status),
            Message::Decided(decided) => self.on_decided(replica, &decided),
            Message::Fetch(wanted) => self.on_fetch(replica, &wanted),
            Message::Data(data) => self.on_data(replica, data),
            Message::Members(steps) => self.on_members(replica, steps),
            Message::AskMembers(generation) => {
                self.on_ask_members(Principal::Replica(replica), generation)
            }
            Message::Request(_)
            | Message::Read(_)
            | Message::Ask(_)
            | Message::Reply(_)
            | Message::Nudge(..)
            | Message::Renew(..)
            | Message::Renewed(..)
            | Message::Recall(..)
            | Message::Dropped(..)
            | Message::Offer(..)
            | Message::Want(_) => Err(Reject::Role),
        }
    }

    fn count_reject(&mut self, from: Option<Principal>, reject: Reject) {
        *self.rejects.entry((from, reject)).or_default() += 1;
    }

    /// The next output, in order. Drain to `None` before waiting for further inputs.
    ///
    /// A primary proposes here, after all inputs that were handled at once, so that the requests
    /// among them share a batch.
    pub fn poll_output(&mut self) -> Option<Output> {
        while self.halted.is_none()
            && self.outputs.is_empty()
            && core::mem::take(&mut self.propose_next)
        {
            self.propose();
            self.settle();
        }
        self.outputs.pop_front()
    }

    /// When [`Input::Timeout`] is due.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Mono> {
        // A replica that has stopped has nothing to do, and would be woken again and again.
        if self.halted.is_some() {
            return None;
        }
        let status = Some(self.status_due());
        let due = [self.fetches.due(), status, self.suspicion_due(), self.promises.due()];
        let due = due.into_iter().chain([self.postponed.due()]);
        due.flatten().min()
    }

    /// Returns the replica's status.
    #[must_use]
    pub fn status(&self) -> ReplicaStatus {
        let mut rejects = BTreeMap::<String, u64>::new();
        let mut rejects_by = BTreeMap::<String, BTreeMap<String, u64>>::new();
        for ((from, why), n) in &self.rejects {
            let why = format!("{why:?}");
            *rejects.entry(why.clone()).or_default() += n;
            let from = from.map_or_else(|| "nobody".to_owned(), |from| from.to_string());
            rejects_by.entry(from).or_default().insert(why, *n);
        }
        let suspicions = self.views.suspicions.iter().map(|(why, n)| (format!("{why:?}"), *n));
        ReplicaStatus {
            id: self.me.0,
            view: self.view.0,
            primary: self.cluster.primary(self.view).0,
            active: self.views.active,
            suspects: self.views.suspects,
            view_changes: self.views.left,
            last_executed: self.settled().0,
            undone: self.undecided.undone,
            last_stable: self.log.low().0,
            transferring: self.transfer.is_some(),
            listening: self
                .recovering
                .as_ref()
                .map(|recovering| recovering.bounds.map(|(seq, view)| (seq.0, view.0))),
            diverged: self.is_diverged(),
            replaced: self.is_replaced(),
            lacking: self.repair.len(),
            mended: self.repair.repaired,
            waiting: self.pool.waiting(),
            promises: self.promises.status(self.now.mono),
            suspicions: suspicions.collect(),
            rejects,
            rejects_by,
            peers: self.peers.status(),
        }
    }

    /// The service's tree after [`Self::executed`], for tools and checks.
    #[must_use]
    pub fn tree(&self) -> &Tree {
        self.settled_state().map_or_else(|| self.state.tree(), Savepoint::tree)
    }

    /// The agreed [level](crate::level) after [`Self::executed`].
    #[must_use]
    pub fn level(&self) -> u32 {
        self.state.level_of(self.tree())
    }

    /// The agreed time of the last operation up to [`Self::executed`].
    #[must_use]
    pub fn time(&self) -> Wall {
        self.settled_state().map_or_else(|| self.state.time(), Savepoint::time)
    }

    /// The last sequence number that is decided and executed. Later batches may have been executed
    /// that can still be undone.
    #[must_use]
    pub fn executed(&self) -> Seq {
        self.settled()
    }

    /// The digest of the batch that was decided for `seq`, while it is in the log.
    #[must_use]
    pub fn decided(&self, seq: Seq) -> Option<Digest> {
        self.log.get(seq).and_then(|slot| slot.decided)
    }

    /// Computes the digest of the whole state from scratch. Slow: for checks only.
    #[must_use]
    pub fn digest_from_scratch(&self) -> Digest {
        self.state.digest_from_scratch(&self.cluster.id, self.settled_state())
    }

    fn is_primary(&self) -> bool {
        self.cluster.primary(self.view) == self.me
    }

    /// Whether it is the primary of a view that has begun, and may vote.
    fn leads(&self) -> bool {
        self.is_primary() && self.views.active && self.may_vote()
    }

    fn append(&mut self, record: Record) {
        assert!(codec::size(&record) <= RECORD_BYTES_MAX, "a record fits the journal");
        self.appended.0 += 1;
        self.outputs.push_back(Output::Append(record));
    }

    /// Sends a message after everything appended so far is durable.
    fn send(&mut self, to: To, message: Message) {
        self.send_after(self.appended, to, message);
    }

    fn send_after(&mut self, after: Lsn, to: To, message: Message) {
        // A cluster of one has no other replicas.
        if to != To::Replicas || self.cluster.n() > 1 {
            self.outputs.push_back(Output::Send { to, message, after });
        }
    }

    fn send_to(&mut self, to: ReplicaId, message: Message) {
        self.send(To::One(Principal::Replica(to)), message);
    }

    /// Invariants of `docs/protocol.md` that concern one replica.
    fn check_invariants(&self) {
        let (low, high, executed) = (self.log.low(), self.log.high(), self.state.executed());
        assert!(low <= self.settled(), "the log is cut only below what was executed");
        // While this replica catches up, a stable checkpoint proven by others opens the window
        // above it.
        let ahead = self.checkpoints.ahead.first().map_or(low, |claim| claim.seq.max(low));
        let known = Seq(ahead.0 + self.cluster.window);
        assert!(executed <= known, "nothing above the high watermark is executed");
        assert!(high.0 - low.0 == self.cluster.window);
        assert!(
            self.next_seq.get() > executed || !self.is_primary(),
            "a primary proposes new numbers"
        );
    }
}

/// The client and the request under which a large answer is kept.
type AnswerKey = (ClientId, Tag);
