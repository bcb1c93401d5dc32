//! A real replica with its outbox and its disk, and the invariants that it must keep.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bftfs_host::{HostSetup, HostedService, RecoveryError, Remains, ReplicaHost};
use bftfs_proto::Digest;
use bftfs_proto::codec;
use bftfs_proto::config::MESSAGE_BYTES_MAX;
use bftfs_proto::engine::{Input, Output, Record, Release, Snapshots, To};
use bftfs_proto::message::{Batch, Fetch, Message, NewView, StateRoot, ViewChange, Vote};
use bftfs_proto::replica::{Setup, choose};
use bftfs_proto::types::{Mono, Now, Principal, Seq, View, Wall};
use bftfs_state::{Block, Part, Source};
use bftfs_state_memory::Memory;

use crate::cast::{EPOCH, id};
use crate::pick::Pick;

/// Maximum number of outputs for one input: a window of votes that are sent again, or one FETCH.
const OUTPUTS_MAX: usize = 512;
/// Number of timeouts after which none may be due immediately.
const TIMEOUTS_MAX: usize = 4;

/// A phase in which a replica may vote for only one digest per view and sequence number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Accepted,
    Prepared,
}

/// The contents of the disk.
#[derive(Debug, Default)]
struct Disk {
    records: Vec<Record>,
    /// The last stored checkpoint.
    checkpoint: Option<StateRoot>,
    /// All blocks.
    blocks: Arc<Memory>,
    /// The blocks of the last checkpoint.
    digests: Vec<Digest>,
    /// The blocks that were damaged, as they were before.
    copies: Vec<Block>,
    /// All votes that were ever durable.
    votes: BTreeSet<(Phase, View, Seq, Digest)>,
    /// The latest durable view.
    view: View,
    /// The new-view messages of all views that started.
    begun: Vec<NewView>,
}

/// The messages that were sent, before and after crashes.
#[derive(Debug, Default)]
struct Said {
    votes: BTreeMap<(Phase, View, Seq), Digest>,
    new_views: BTreeMap<View, NewView>,
    /// The latest view for which it started a view change. It must not vote in earlier views.
    left_for: View,
}

/// The replica's watermarks and state.
#[derive(Clone, Copy, Debug)]
pub(super) struct Place {
    pub(super) view: u64,
    pub(super) last_stable: u64,
    pub(super) last_executed: u64,
    diverged: bool,
}

/// The replica and its machine.
#[derive(Debug)]
pub(super) struct Node<S> {
    setup: Setup,
    service: S,
    replica: ReplicaHost<S>,
    disk: Disk,
    /// Checkpoints that must still be stored, oldest first.
    storing: Vec<Snapshots>,
    said: Said,
    /// The latest view for which it received a NEW-VIEW.
    heard_view: View,
    pub(super) mono: u64,
    /// How far the wall clock is ahead of the monotonic one.
    pub(super) wall: u64,
    /// Its recent requests for data.
    pub(super) asked: Vec<Fetch>,
    /// The batches that it proposed or accepted, by sequence number.
    pub(super) batches: BTreeMap<Seq, Batch>,
    /// Its own checkpoints.
    pub(super) roots: BTreeMap<Seq, StateRoot>,
    /// Its last view change.
    pub(super) change: Option<ViewChange>,
    /// Prints the inputs, to analyse a failure (`TRACE=1`).
    traced: bool,
}

impl<S: HostedService + Clone> Node<S> {
    pub(super) fn new(setup: Setup, service: S) -> Self {
        let disk = Disk::default();
        let setup = Setup { source: disk.blocks.clone(), ..setup };
        let now = Now { mono: Mono(0), wall: Wall(EPOCH) };
        let replica = ReplicaHost::start(
            HostSetup::new(setup.clone(), service.clone()),
            Remains::default(),
            now,
        )
        .expect("an empty disk is consistent");
        let mut node = Self {
            setup,
            service,
            replica,
            disk,
            storing: Vec::new(),
            said: Said::default(),
            heard_view: View(0),
            mono: 0,
            wall: EPOCH,
            asked: Vec::new(),
            batches: BTreeMap::new(),
            roots: BTreeMap::new(),
            change: None,
            traced: std::env::var_os("TRACE").is_some(),
        };
        node.drain();
        node
    }

    pub(super) fn me(&self) -> Principal {
        Principal::Replica(self.setup.me)
    }

    pub(super) fn status(&self) -> Place {
        let replica = &self.replica;
        Place {
            view: replica.view().0,
            last_stable: replica.stable().0,
            last_executed: replica.executed().0,
            diverged: replica.is_diverged(),
        }
    }

    fn now(&self) -> Now {
        Now { mono: Mono(self.mono), wall: Wall(self.wall.saturating_add(self.mono)) }
    }

    pub(super) fn input(&mut self, input: Input) {
        if self.traced {
            let (mono, status) = (self.mono, self.status());
            let (view, low, executed) = (status.view, status.last_stable, status.last_executed);
            eprintln!("at {mono}, view {view}, stable {low}, executed {executed}: {input:?}");
        }
        let before = self.status();
        if let Input::Message(_, message) = &input
            && let Message::NewView(new_view) = &**message
        {
            self.heard_view = self.heard_view.max(new_view.view);
        }
        self.replica.handle(self.now(), input);
        self.drain();
        let after = self.status();
        assert!(
            after.last_executed >= before.last_executed && after.last_stable >= before.last_stable
        );
        assert!(after.view >= before.view, "the view never decreases");
    }

    /// Advances the clock to the replica's next timeout.
    pub(super) fn tick(&mut self) {
        let Some(due) = self.replica.poll_timeout() else { return };
        self.mono = self.mono.max(due.0);
        // A timeout may make another one due immediately.
        let mut timeouts = 0;
        while !self.status().diverged
            && self.replica.poll_timeout().is_some_and(|due| due.0 <= self.mono)
        {
            self.input(Input::Timeout);
            timeouts += 1;
            assert!(timeouts <= TIMEOUTS_MAX, "timeouts do not repeat without end");
        }
    }

    fn drain(&mut self) {
        let mut count = 0;
        self.replica.collect(|replica, output| {
            count += 1;
            match output {
                Output::Send { message, after, .. } => {
                    assert!(
                        *after <= replica.outbox().appended(),
                        "a message depends only on appended records: {message:?}"
                    );
                    match message {
                        Message::Fetch(wanted) => self.asked.extend(wanted),
                        Message::ViewChange(change) => self.change = Some(change.clone()),
                        _ => {}
                    }
                }
                Output::Checkpoint(snapshots) => {
                    let root = snapshots.root;
                    self.roots.insert(root.seq, root);
                    if replica.executed() == root.seq {
                        assert_eq!(root.digest(&id()), replica.digest_from_scratch(), "I7");
                    }
                }
                Output::Append(Record::Accepted { seq, batch, .. }) => {
                    self.batches.insert(*seq, batch.clone());
                }
                Output::Append(_)
                | Output::Truncate(_)
                | Output::Serve(..)
                | Output::Close(..)
                | Output::Accuse(..) => {}
            }
        });
        assert!(count <= OUTPUTS_MAX, "{count} outputs");
    }

    /// Makes all records durable and releases the messages that depend on them.
    pub(super) fn sync(&mut self) {
        if let Some((records, last)) = self.replica.take_records() {
            self.disk.append(&records);
            self.replica.on_durable(last);
        }
        for release in self.replica.release() {
            match release {
                Release::Send(to, message) => self.check_sent(to, &message),
                Release::Checkpoint(snapshots) => self.storing.push(*snapshots),
                Release::Truncate(seq) => self.disk.truncate(seq),
                Release::Serve(..) | Release::Close(..) | Release::Accuse(..) => {}
            }
        }
    }

    /// Stores the oldest pending checkpoint.
    pub(super) fn store(&mut self) {
        if self.storing.is_empty() {
            return;
        }
        let snapshots = self.storing.remove(0);
        self.disk.store(&snapshots);
        self.input(Input::CheckpointDurable(snapshots.root.seq));
    }

    /// A power failure. Only the first `torn` of the unsynced records reach the disk.
    pub(super) fn crash(&mut self, torn: usize) {
        let (mut records, _) = self.replica.take_records().unwrap_or_default();
        records.truncate(torn);
        self.disk.append(&records);
        self.recover();
    }

    /// Damages a block of the last checkpoint, and possibly reports it.
    pub(super) fn damage(&mut self, pick: &mut Pick<'_>) {
        if let Some(digest) = pick.one(&self.disk.digests).copied() {
            self.disk
                .copies
                .extend(self.disk.blocks.get(&digest).map(|bytes| Block { digest, bytes }));
            self.disk.blocks.damage(digest);
            if pick.flip() {
                self.input(Input::Damaged(digest));
            }
        }
    }

    fn start(&self) -> Result<ReplicaHost<S>, RecoveryError> {
        let (checkpoint, records) = (self.disk.checkpoint, self.disk.records.clone());
        let setup = HostSetup::new(self.setup.clone(), self.service.clone());
        ReplicaHost::start(setup, Remains { checkpoint, records, ..Remains::default() }, self.now())
    }

    fn recover(&mut self) {
        if self.traced {
            eprintln!("crash: {:?}", self.disk.records);
        }
        self.storing.clear();
        let is_damaged = self.disk.digests.iter().any(|it| self.disk.blocks.is_damaged(it));
        let started = match self.start() {
            Err(RecoveryError::Checkpoint(_) | RecoveryError::Outdated(_))
                if is_damaged && self.setup.cluster.n() == 1 =>
            {
                // The operator puts back a copy of the damaged files.
                self.disk.copies.iter().for_each(|block| self.disk.blocks.keep_fetched(block));
                self.start()
            }
            started => started,
        };
        self.replica = started.expect("the disk is consistent");
        let stored = self.disk.checkpoint.map(|root| root.seq);
        assert!(is_damaged || Some(self.replica.executed()) >= stored);
        assert!(self.status().view >= self.disk.view.0, "the replica stays in its view");
        self.drain();
    }

    /// Once everything is durable, a restart must change no state and forget no vote.
    pub(super) fn end(&mut self) {
        self.sync();
        let (executed, state) = (self.replica.executed(), self.replica.digest_from_scratch());
        self.crash(0);
        if self.replica.executed() == executed {
            assert_eq!(self.replica.digest_from_scratch(), state, "I7 across a restart");
        }
        self.sync();
    }

    /// Checks the rules of `docs/protocol.md` for the messages of a replica.
    fn check_sent(&mut self, to: To, message: &Message) {
        let me = self.me();
        assert_eq!(message.check(me), Ok(()), "the message is well-formed");
        assert!(message.encode().len() <= MESSAGE_BYTES_MAX, "and its size");
        let for_client = matches!(to, To::One(Principal::Client(_)));
        let answers = matches!(
            message,
            Message::Reply(_)
                | Message::Nudge(..)
                | Message::Lacks(..)
                | Message::Want(_)
                | Message::Renewed(..)
                | Message::Recall(..)
        );
        assert_eq!(answers, for_client);
        assert_ne!(to, To::One(me), "a replica sends nothing to itself");
        match message {
            Message::PrePrepare(said) => {
                let digest = said.batch.digest(&id());
                let vote = Vote { view: said.view, seq: said.seq, digest };
                self.check_vote(Phase::Accepted, &vote);
            }
            Message::Prepare(votes) => {
                votes.iter().for_each(|vote| self.check_vote(Phase::Accepted, vote));
            }
            Message::Commit(votes) => {
                votes.iter().for_each(|vote| self.check_vote(Phase::Prepared, vote));
            }
            Message::ViewChange(change) => self.check_change(change),
            Message::NewView(new_view) => self.check_new_view(new_view),
            _ => {}
        }
    }

    /// I2, I8, I9: votes are durable, never revised, and not in a view that the replica has left.
    fn check_vote(&mut self, phase: Phase, vote: &Vote) {
        let Vote { view, seq, digest } = *vote;
        assert!(self.disk.votes.contains(&(phase, view, seq, digest)), "I9: {phase:?} {vote:?}");
        assert!(view >= self.said.left_for, "I8: {vote:?} after it left");
        let before = *self.said.votes.entry((phase, view, seq)).or_insert(digest);
        assert_eq!(before, digest, "I2: {phase:?} {vote:?}");
    }

    /// A view change must contain only durable votes, and all that were sent.
    fn check_change(&mut self, change: &ViewChange) {
        assert!(self.disk.view >= change.view, "the view change is durable");
        self.said.left_for = self.said.left_for.max(change.view);
        for (phase, votes) in
            [(Phase::Prepared, &change.prepared), (Phase::Accepted, &change.accepted)]
        {
            for vote in votes {
                let Vote { view, seq, digest } = *vote;
                let voted = self.disk.votes.contains(&(phase, view, seq, digest));
                assert!(voted, "I9: {vote:?} in {change:?}");
            }
        }
        let begun = change.chosen.iter().all(|vote| self.disk.began_with(vote));
        assert!(begun, "a view began with what it chose: {change:?}");
        let window = self.setup.cluster.window;
        let open = |seq: Seq| (change.stable.0 + 1..=change.stable.0 + window).contains(&seq.0);
        let said =
            self.said.votes.iter().filter(|((_, view, seq), _)| *view < change.view && open(*seq));
        for ((phase, view, seq), digest) in said {
            let told = |votes: &[Vote], any: bool| {
                votes
                    .iter()
                    .any(|v| v.seq == *seq && v.view >= *view && (any || v.digest == *digest))
            };
            let fine = match phase {
                // A later new-view that chose another batch supersedes the vote.
                Phase::Prepared => told(&change.prepared, true) || self.knows_later(*view),
                // Only the last accepted batch is kept.
                Phase::Accepted => {
                    told(&change.accepted, false) || self.accepted_after(*view, *seq)
                }
            };
            assert!(fine, "it forgot {phase:?} {view:?} {seq:?} {digest:?}: {change:?}");
        }
    }

    fn knows_later(&self, view: View) -> bool {
        self.heard_view > view || self.disk.begun.iter().any(|begun| begun.view > view)
    }

    fn accepted_after(&self, view: View, seq: Seq) -> bool {
        let mut votes = self.disk.votes.iter();
        votes.any(|(phase, in_view, of, _)| {
            *phase == Phase::Accepted && *in_view > view && *of == seq
        })
    }

    fn check_new_view(&mut self, new_view: &NewView) {
        let choice = choose(&self.setup.cluster, &new_view.changes)
            .expect("the view changes are sufficient");
        assert_eq!((choice.stable, &choice.chosen), (new_view.stable, &new_view.chosen));
        // New-views of other primaries are forwarded. The replica itself sends one per view.
        if Principal::Replica(self.setup.cluster.primary(new_view.view)) == self.me() {
            let before =
                self.said.new_views.entry(new_view.view).or_insert_with(|| new_view.clone());
            assert_eq!(before, new_view, "one new-view");
        }
    }
}

impl Disk {
    /// Whether a view started with this batch.
    fn began_with(&self, vote: &Vote) -> bool {
        self.begun.iter().any(|new_view| {
            let chosen = (new_view.stable.0 + 1..).map(Seq).zip(&new_view.chosen);
            new_view.view == vote.view
                && chosen.into_iter().any(|chosen| chosen == (vote.seq, &vote.digest))
        })
    }

    fn append(&mut self, records: &[Record]) {
        for record in records {
            let vote = match record {
                Record::Accepted { view, seq, batch, .. } => {
                    Some((Phase::Accepted, *view, *seq, batch.digest(&id())))
                }
                Record::Reaccepted(vote) => {
                    Some((Phase::Accepted, vote.view, vote.seq, vote.digest))
                }
                Record::Prepared { view, seq, digest } => {
                    Some((Phase::Prepared, *view, *seq, *digest))
                }
                Record::View(view) => {
                    self.view = self.view.max(*view);
                    None
                }
                Record::NewView(new_view) => {
                    self.view = self.view.max(new_view.view);
                    self.begun.push(new_view.clone());
                    None
                }
                _ => None,
            };
            self.votes.extend(vote);
            let read = codec::decode(&codec::encode(record));
            assert_eq!(read.as_ref(), Ok(record));
            self.records.push(record.clone());
        }
    }

    /// Removes records of sequence numbers up to `seq`, and all but the latest of each other kind.
    fn truncate(&mut self, seq: Seq) {
        let mut kinds = BTreeSet::new();
        self.records.reverse();
        self.records.retain(|record| match record.seq() {
            Some(of) => of > seq,
            None => kinds.insert(codec::encode(record)[0]),
        });
        self.records.reverse();
    }

    fn store(&mut self, snapshots: &Snapshots) {
        self.digests.clear();
        for part in snapshots.trees.iter().flat_map(bftfs_state::Snapshot::parts) {
            match part {
                Part::Page(block) | Part::Value(block) => {
                    self.digests.push(block.digest);
                    self.blocks.keep(&block);
                }
                Part::Away(digest, _) => {
                    assert!(self.blocks.holds(&digest), "values that left the tree are stored");
                    self.digests.push(digest);
                }
            }
        }
        self.checkpoint = Some(snapshots.root);
    }
}
