//! The policy of a replica: what it tells the others and its clients by its own clock and disk.
//!
//! Execution must not depend on either. So a replica reports what it sees in ordered operations
//! (`reporter.rs`), and the file service acts when enough replicas have. A [`ReplicaPolicy`] is
//! stepped beside the replica, by the node and by the simulator alike.
//!
//! - `abandoned` finds the sessions of dead mounts.
//! - `cold` warns the holders of delegations of cold blocks.
//! - `disk` reports a shortage of space, and its end.
//! - `freeing` has the space of removed files freed on an idle cluster.
//! - `history` has snapshots taken and removed in time.
//! - `overdue` nudges the holders of delegations that others want, and reclaims what they keep.
//!   `ordering_time` is its clock.
//!
//! An idle cluster orders repeated disk reports while time has to pass or removed files have to be
//! freed.

mod abandoned;
mod cold;
mod disk;
mod freeing;
mod history;
mod ordering_time;
mod overdue;
mod reporter;

use alloc::boxed::Box;
use alloc::vec::Vec;

use bftfs_proto::Digest;
use bftfs_proto::auth::Signer;
use bftfs_proto::config::{CLIENT_SESSIONS_MAX, SESSION_STEP_NANOS};
use bftfs_proto::frame::Verified;
use bftfs_proto::message::Message;
use bftfs_proto::replica::Replica;
use bftfs_proto::service::Service;
use bftfs_proto::types::{ClientId, Mono, Now, Principal, ReplicaId, SessionId};

use crate::admin::capacity::{agreed_capacity, reported_disk};
use crate::admin::raise::recount;
use crate::admin::replicas::voting_report;
use crate::admin::succession::is_undated;
use crate::attributes::Ino;
use crate::garbage::{has_garbage, lockers};
use crate::level::level_report;
use crate::operation::{DiskSpace, Operation};
use crate::sessions::delegation::{Wanted, nudge_about, unsent_bytes, wanted};
use crate::sessions::limbo::awaited_subscribers;

pub use self::cold::{WARNING_NANOS, WARNINGS};
pub use self::disk::{DiskReport, DiskUse};
pub use self::overdue::{Lapse, SILENCE_NANOS_MAX};

use self::abandoned::Abandoned;
use self::cold::Warner;
use self::disk::Disk;
use self::freeing::Freeing;
use self::history::HistoryWatch;
use self::ordering_time::OrderingTime;
use self::overdue::{Holder, Overdue};
pub use self::reporter::Reporter;

/// Interval between two calls of [`ReplicaPolicy::tick`], in nanoseconds.
pub const TICK_NANOS: u64 = 200_000_000;
/// How long a replica that needs batches waits for those of others, in nanoseconds. With the time
/// until its own is decided, no gap is longer than one batch counts for.
const IDLE_NANOS: u64 = SESSION_STEP_NANOS / 2;

/// What the driver of a replica has to do.
#[derive(Debug)]
pub enum PolicyOutput {
    /// Give this request to the replica, as a message of [`ReplicaPolicy::client`].
    Submit(Box<Verified<Message>>),
    /// Send this nudge to a client. It depends on no record.
    Nudge(ClientId, Box<Message>),
    /// For the log: the replica begins to report that this directory is not returned.
    Reclaims(Ino, Lapse),
    /// For the log: [`ReplicaPolicy::disk`] has changed from this.
    DiskChanged(DiskSpace),
}

/// What shows that the client of a session is there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sign {
    /// It has a lease at this replica.
    Lease,
    /// It has none. So many of its requests were executed.
    Requests(u64),
}

impl Sign {
    fn of<S: Service>(replica: &Replica<S>, session: SessionId, now: Mono) -> Self {
        if replica.has_lease(session, now) {
            Self::Lease
        } else {
            Self::Requests(replica.requests_of(session))
        }
    }
}

/// See the module. A replica that starts gets a new one.
#[derive(Debug)]
pub struct ReplicaPolicy {
    me: ReplicaId,
    /// The level of this program.
    level: u32,
    reporter: Reporter,
    abandoned: Abandoned,
    disk: Disk,
    freeing: Freeing,
    history: HistoryWatch,
    time: OrderingTime,
    overdue: Overdue,
    warner: Warner,
}

impl ReplicaPolicy {
    /// The policy of replica `me`, whose program has this level. It keeps `reserve_bytes` of its
    /// disk free; if `None`, that depends on the size of the disk.
    #[must_use]
    pub fn new(
        me: ReplicaId,
        cluster: Digest,
        signer: Signer,
        level: u32,
        reserve_bytes: Option<u64>,
    ) -> Self {
        Self {
            me,
            level,
            reporter: Reporter::of_policy(me, cluster, signer),
            abandoned: Abandoned::default(),
            disk: Disk::new(reserve_bytes),
            freeing: Freeing::default(),
            history: HistoryWatch::default(),
            time: OrderingTime::default(),
            overdue: Overdue::default(),
            warner: Warner::default(),
        }
    }

    /// Has it wait so long for a holder that makes progress, in place of
    /// [`RETURN_NANOS_MAX`](crate::RETURN_NANOS_MAX). For tests: with less, healthy mounts lose
    /// changes.
    #[must_use]
    pub fn with_patience(mut self, nanos: u64) -> Self {
        self.overdue.patience = nanos;
        self
    }

    /// The replica as a client. What the replica sends there belongs to [`Self::on_reply`].
    #[must_use]
    pub fn client(&self) -> Principal {
        Principal::Client(self.me.as_client())
    }

    /// Takes a message that the replica has sent to [`Self::client`].
    pub fn on_reply(&mut self, message: &Message) {
        self.reporter.on_reply(message);
    }

    /// For a replica with cold packs: only so many bytes of the files are on its disk. Copies of
    /// the others go cold, too, so snapshots need no room for them.
    pub fn set_local_bytes(&mut self, bytes: Option<u64>) {
        self.history.local_bytes = bytes;
    }

    /// For such a replica: new contents stay on its disk for at least so many nanoseconds.
    pub fn set_settle_nanos(&mut self, nanos: u64) {
        self.warner.settle_nanos = nanos;
    }

    /// Whether blocks of the replica await repair.
    pub fn set_has_damage(&mut self, has_damage: bool) {
        self.freeing.has_damage = has_damage;
    }

    /// What follows from the last measurement of the disk.
    #[must_use]
    pub fn disk(&self) -> DiskReport {
        self.disk.report()
    }

    /// Looks at the replica and its disk, if that could be measured. Due every [`TICK_NANOS`].
    pub fn tick<S: Service>(
        &mut self,
        now: Now,
        replica: &Replica<S>,
        disk: Option<DiskUse>,
    ) -> Vec<PolicyOutput> {
        let (mut outputs, tree) = (Vec::new(), replica.tree());
        let before = disk.and_then(|disk| self.disk.measure(disk, unsent_bytes(tree)));
        outputs.extend(before.map(PolicyOutput::DiskChanged));
        let is_ready = replica.is_ready_to_vote() && !replica.is_diverged();
        let votes = is_ready && replica.is_voting();
        self.watch(now.mono, replica, votes);
        let used_bytes = agreed_capacity(tree).used_bytes;
        self.freeing.watch(used_bytes, has_garbage(tree), replica.executed(), replica.stable());
        if votes {
            let nudges = self.overdue.nudges(now.mono).filter_map(|(session, top)| {
                let nudge = Message::Nudge(session, nudge_about(tree, top));
                Some(PolicyOutput::Nudge(replica.client_of(session)?, Box::new(nudge)))
            });
            outputs.extend(nudges);
        }
        if replica.may_lack_blocks() {
            outputs.extend(self.warner.warnings(now.mono, replica));
        }
        self.make_room_for_sessions(replica);
        if self.reporter.is_free() {
            let (me, known) = (self.me, replica.members().generation);
            let (reported, next) = (reported_disk(tree, me), replica.executed().next());
            let report = (disk.and_then(|_| self.disk.due(now.mono, reported)))
                .or_else(|| level_report(tree, me, self.level))
                .or_else(|| {
                    is_undated(tree).then_some(Operation::ReportLevel { level: self.level })
                })
                .or_else(|| is_ready.then(|| voting_report(tree, me, known)).flatten())
                .or_else(|| recount(tree, replica.replicas(), next, self.level).filter(|_| votes))
                .or_else(|| {
                    Some(votes.then(|| self.overdue(now.mono, &mut outputs))??.report(tree))
                })
                .or_else(|| {
                    let disk = disk.map(|_| self.disk.report());
                    votes.then(|| self.history.due(now, (tree, me), disk))?
                })
                // Saying the same again changes nothing.
                .or_else(|| {
                    let frees = self.freeing.needs_batch();
                    let is_due = votes && (frees || self.needs_batch(now.mono, replica));
                    is_due.then_some(Operation::ReportDisk { space: reported })
                });
            report.into_iter().for_each(|report| self.reporter.report(now.wall, report));
        }
        outputs.extend(self.reporter.pending().map(Box::new).map(PolicyOutput::Submit));
        outputs
    }

    /// Each run leaves up to two sessions behind. A replica that restarts again and again, as on a
    /// full disk, would soon get none in which to report that.
    fn make_room_for_sessions<S: Service>(&mut self, replica: &Replica<S>) {
        let is_own = |id: &SessionId| replica.client_of(*id) == Some(self.me.as_client());
        let own: Vec<SessionId> = replica.open_sessions().filter(is_own).collect();
        if own.len() + 2 > CLIENT_SESSIONS_MAX && self.reporter.is_free() {
            self.reporter.close_former(own[0]);
        }
    }

    /// Follows the sessions that others may wait for.
    fn watch<S: Service>(&mut self, now: Mono, replica: &Replica<S>, votes: bool) {
        let view = (votes && !replica.is_silent(now)).then(|| replica.view());
        self.abandoned.watch(now, replica);
        self.time.note_awaited(replica.awaited_nanos());
        let passed = self.time.tick(now, view, replica.executed());
        let holder = |session| Holder {
            sign: Sign::of(replica, session, now),
            unserved: replica.unserved_since(session),
        };
        self.overdue.watch(now, passed, wanted(replica.tree()), holder);
    }

    fn overdue(&mut self, now: Mono, outputs: &mut Vec<PolicyOutput>) -> Option<Wanted> {
        // A report cannot be taken back, so none is made that would wait for the end of an outage.
        let (wanted, first) = self.time.is_running(now).then(|| self.overdue.due(now))??;
        outputs.extend(first.map(|lapse| PolicyOutput::Reclaims(wanted.top, lapse)));
        Some(wanted)
    }

    /// Whether time has to pass that only batches count, and nobody else orders any.
    ///
    /// A batch ages sessions by a second at most, so that an outage closes none. On an idle cluster
    /// the session of a dead mount would therefore stay, with its locks and the files in limbo that
    /// wait for it. A living one uses its session in time.
    fn needs_batch<S: Service>(&self, now: Mono, replica: &Replica<S>) -> bool {
        let may_be_dead = |session| !replica.has_lease(session, now);
        let awaited = || lockers(replica.tree()).chain(awaited_subscribers(replica.tree()));
        self.time.decided_at().after(IDLE_NANOS) <= now
            && (self.overdue.is_waiting() || self.abandoned.any() || awaited().any(may_be_dead))
    }
}
