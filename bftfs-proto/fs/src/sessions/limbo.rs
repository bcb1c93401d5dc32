//! Files that lose their last name while other mounts may have them open.
//!
//! Replicas do not know which files are open. Instead, mounts subscribe: each asks regularly which
//! files lost their last name, and holds those that it has open. A file is in limbo until all
//! subscribers have heard of it: it has no name, but can be used like any other. After that it
//! exists as long as a session keeps it.
//!
//! A subscriber that never acknowledges delays the removal of files, but only as long as a session
//! may be idle. That is measured by a clock that advances only while the cluster works, so an
//! outage expires nobody. A subscription expires by the same clock: a state restored from another
//! cluster has no live subscribers.

use alloc::vec::Vec;

use bftfs_proto::config::{SESSION_NANOS, SESSION_STEP_NANOS};
use bftfs_proto::types::SessionId;
use bftfs_state::Tree;
use serde::{Deserialize, Serialize};

use crate::attributes::{FileType, Ino, ROOT};
use crate::call::Credentials;
use crate::errno::Errno;
use crate::layout::{self, Inode, REMOVED_BLOCKS_MAX, SUBSCRIPTIONS_KEY, table};
use crate::level::{Feature, has};
use crate::operation::{Outcome, RELEASES_MAX, Response, Rule};
use crate::state::{Reach, Reader, Writer};

/// Maximum number of files in one answer: as many as one operation can remove.
const PAGE: usize = REMOVED_BLOCKS_MAX;
/// Subscribers that one operation checks to find out what all of them have acknowledged. With more
/// subscribers it takes several operations.
const LOOKS: usize = 256;
/// The longest time that a file is in limbo, and that a subscription lasts without renewal.
const LIMBO_SECS: u64 = SESSION_NANOS / 1_000_000_000;
/// The most by which the clock advances at once: as much as sessions age with a batch.
const STEP_SECS: u64 = SESSION_STEP_NANOS / 1_000_000_000;
/// The same at level 1, where only subscribing advances it. Mounts ask more often than that.
const STEP_SECS_AT_LEVEL_1: u64 = LIMBO_SECS / 3;
/// Number of directories above a file in limbo that are recorded, the closest first. Limits the
/// size of the record. A client that is confined to a directory further up cannot keep the file.
const ABOVE_MAX: usize = 48;

/// All subscriptions as a whole.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Subscriptions {
    /// Number of subscribers.
    pub(crate) sessions: u64,
    /// The last number that was given to a file in limbo.
    pub(crate) last: u64,
    /// The number up to which all subscribers have acknowledged.
    heard: u64,
    /// The next session to check in the current pass over all subscribers; 0 starts a new pass.
    next: u64,
    /// The lowest number that was acknowledged, among the sessions checked in this pass.
    least: u64,
    /// The clock, in seconds.
    clock: u64,
    /// The agreed time of the last advance of the clock, in seconds.
    moved: i64,
}

/// The subscription of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Subscriber {
    /// The number up to which it has acknowledged.
    pub(crate) heard: u64,
    /// The clock at its last renewal.
    there: u64,
}

/// A file without names that sessions may have open.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Limbo {
    pub(crate) ino: Ino,
    /// The clock when the file entered limbo.
    since: u64,
}

/// A file without names that is or was in limbo. A file without such a record is kept by one
/// session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Unnamed {
    /// Number of sessions that keep the file, and one more while it is in limbo.
    pub(crate) keepers: u64,
    /// While in limbo: the directories that were above the file. Empty if no client is confined.
    pub(crate) above: Vec<Ino>,
}

impl Subscriptions {
    fn move_clock(&mut self, now: i64, secs_max: u64) {
        let step = u64::try_from(now.saturating_sub(self.moved)).unwrap_or(0);
        self.clock = self.clock.saturating_add(step.min(secs_max));
        self.moved = now;
    }

    /// Whether the file can leave limbo.
    fn lets_go(&self, number: u64, limbo: Limbo) -> bool {
        number <= self.heard || self.is_over(limbo.since)
    }

    fn is_over(&self, since: u64) -> bool {
        self.clock.saturating_sub(since) >= LIMBO_SECS
    }
}

/// Whether every change advances the clock: from level 2 on, while files are in limbo.
fn is_clock_running(tree: &Tree) -> bool {
    has(tree, Feature::LimboClock) && tree.prefix(&[table::LIMBO]).next().is_some()
}

/// Whether a file waits in limbo only for the next operation.
pub(crate) fn is_overdue(tree: &Tree) -> bool {
    let who = &Credentials::default();
    let reader = Reader {
        tree,
        who,
        rule: &Rule::default(),
        session: SessionId(0),
        reach: Reach::Shared,
        at: None,
        order: None,
        balance: None,
        is_for_digest: false,
    };
    reader.leaving_limbo().is_some()
}

/// The subscribers, if files in limbo wait for them or for the clock.
pub(crate) fn awaited_subscribers(tree: &Tree) -> impl Iterator<Item = SessionId> {
    let all = || tree.range(&layout::subscriber_key(SessionId(0)), &[table::SUBSCRIPTION + 1]);
    let all = is_clock_running(tree).then(all).into_iter().flatten();
    all.filter_map(|(key, _)| layout::number_of(key).map(SessionId))
}

impl Reader<'_> {
    fn subscriptions(&self) -> Subscriptions {
        layout::load(self.tree, SUBSCRIPTIONS_KEY).unwrap_or_default()
    }

    fn subscriber(&self, session: SessionId) -> Option<Subscriber> {
        layout::load(self.tree, &layout::subscriber_key(session))
    }

    /// Whether another subscriber may have the file open.
    pub(crate) fn concerns_others(&self, inode: &Inode) -> bool {
        // Nobody else can have opened a file that was made under its present delegation.
        let is_shared = match self.reach {
            Reach::Shared => true,
            Reach::Delegated(delegated) => inode.btime < delegated.since,
        };
        let others =
            || self.subscriptions().sessions - u64::from(self.subscriber(self.session).is_some());
        is_shared && inode.kind == FileType::Regular && others() > 0
    }

    /// Whether a file in limbo had its last name within the directory `top`.
    pub(crate) fn was_within(&self, ino: Ino, top: Ino) -> bool {
        self.unnamed(ino).above.contains(&top)
    }

    /// The record of a file without names. If there is none, one session keeps the file.
    fn unnamed(&self, ino: Ino) -> Unnamed {
        let record = layout::load(self.tree, &layout::unnamed_key(ino));
        record.unwrap_or(Unnamed { keepers: 1, above: Vec::new() })
    }

    /// The files in limbo after a number, in order.
    fn limbo(&self, after: u64) -> impl Iterator<Item = (u64, Limbo)> {
        let from = layout::limbo_key(after.saturating_add(1));
        self.tree.range(&from, &[table::LIMBO + 1]).map(|(key, record)| {
            let number = layout::number_of(key).expect("a key of limbo has a number");
            (number, layout::decode(record))
        })
    }

    /// The first file in limbo, if it can leave.
    fn leaving_limbo(&self) -> Option<(u64, Ino)> {
        let (number, limbo) = self.limbo(0).next()?;
        self.subscriptions().lets_go(number, limbo).then_some((number, limbo.ino))
    }

    /// The subscriptions, starting with a session.
    fn subscribers(&self, from: u64) -> impl Iterator<Item = (u64, Subscriber)> {
        let from = layout::subscriber_key(SessionId(from));
        self.tree.range(&from, &[table::SUBSCRIPTION + 1]).map(|(key, record)| {
            let session = layout::number_of(key).expect("an subscriber's key has a number");
            (session, layout::decode(record))
        })
    }

    /// The directories above what is in `directory`. Empty if no client is confined to a directory.
    fn above(&self, directory: Ino) -> Vec<Ino> {
        let anywhere = self.anywhere();
        let parent = |ino: &Ino| anywhere.inode(*ino).map_or(ROOT, |inode| inode.parent);
        let above = core::iter::successors(Some(directory), |ino| Some(parent(ino)));
        let deep = if self.is_indexed() { ABOVE_MAX } else { 0 };
        above.take_while(|ino| *ino != ROOT).take(deep).collect()
    }
}

impl Writer<'_> {
    /// Subscribes this session, or renews its subscription. It acknowledges the files in limbo up
    /// to the number `seen`.
    pub(crate) fn subscribe(&mut self, seen: u64) -> Outcome {
        if self.rule.read_only {
            return self.decline(seen);
        }
        let reader = self.reader();
        let mut subscriptions = reader.subscriptions();
        let before = reader.subscriber(self.session);
        let seen = seen.max(before.map_or(0, |before| before.heard)).min(subscriptions.last);
        subscriptions.sessions += u64::from(before.is_none());
        // The session may be new, and come before the next one to check in this pass.
        subscriptions.heard = subscriptions.heard.min(seen);
        subscriptions.least = subscriptions.least.min(seen);
        let step =
            if has(self.tree, Feature::LimboClock) { STEP_SECS } else { STEP_SECS_AT_LEVEL_1 };
        subscriptions.move_clock(self.now.sec, step);
        let subscriber = Subscriber { heard: seen, there: subscriptions.clock };
        layout::store(self.tree, &layout::subscriber_key(self.session), &subscriber);
        self.save_subscriptions(subscriptions);
        self.sweep_limbo();

        let reader = self.reader();
        let page: Vec<_> = reader.limbo(seen).take(PAGE).collect();
        let more = page.len() == PAGE || reader.leaving_limbo().is_some();
        let seen = page.last().map_or(seen, |(number, _)| *number);
        Ok(Response::Unlinked {
            seen,
            inos: page.iter().map(|(_, limbo)| limbo.ino).collect(),
            more,
        })
    }

    /// Answers a session whose client may change nothing. It is not subscribed, so that no file
    /// lives longer because of it.
    fn decline(&mut self, seen: u64) -> Outcome {
        self.unsubscribe();
        Ok(Response::Unlinked { seen, inos: Vec::new(), more: false })
    }

    /// Removes the subscription of this session.
    pub(crate) fn unsubscribe(&mut self) {
        if self.tree.remove(&layout::subscriber_key(self.session)) {
            let mut subscriptions = self.reader().subscriptions();
            subscriptions.sessions -= 1;
            self.save_subscriptions(subscriptions);
        }
    }

    /// Writes the record, after updating what all subscribers have acknowledged if any file is in
    /// limbo.
    fn save_subscriptions(&mut self, mut subscriptions: Subscriptions) {
        if self.reader().limbo(0).next().is_some() {
            self.check_subscribers(&mut subscriptions);
        }
        layout::store(self.tree, SUBSCRIPTIONS_KEY, &subscriptions);
    }

    /// Checks the next subscribers and removes expired ones. The end of a pass tells what all of
    /// them have acknowledged.
    fn check_subscribers(&mut self, subscriptions: &mut Subscriptions) {
        let some: Vec<_> = self.reader().subscribers(subscriptions.next).take(LOOKS).collect();
        let mut least =
            if subscriptions.next == 0 { subscriptions.last } else { subscriptions.least };
        for (session, subscriber) in &some {
            if subscriptions.is_over(subscriber.there) {
                self.tree.remove(&layout::subscriber_key(SessionId(*session)));
                subscriptions.sessions -= 1;
            } else {
                least = least.min(subscriber.heard);
            }
        }
        match some.get(LOOKS - 1) {
            Some((last, _)) => (subscriptions.next, subscriptions.least) = (last + 1, least),
            None => (subscriptions.next, subscriptions.heard) = (0, least),
        }
    }

    /// Puts a file into limbo. It lost its last name, which was in `directory`.
    pub(crate) fn enter_limbo(&mut self, ino: Ino, directory: Ino, kept: bool) {
        let reader = self.reader();
        let unnamed = Unnamed { keepers: 1 + u64::from(kept), above: reader.above(directory) };
        let mut subscriptions = reader.subscriptions();
        subscriptions.last += 1;
        let limbo = Limbo { ino, since: subscriptions.clock };
        layout::store(self.tree, &layout::unnamed_key(ino), &unnamed);
        layout::store(self.tree, &layout::limbo_key(subscriptions.last), &limbo);
        layout::store(self.tree, SUBSCRIPTIONS_KEY, &subscriptions);
    }

    /// Removes files from limbo that all subscribers know of, within the limit of this operation.
    pub(crate) fn sweep_limbo(&mut self) {
        if is_clock_running(self.tree) {
            let mut subscriptions = self.reader().subscriptions();
            if subscriptions.moved != self.now.sec {
                subscriptions.move_clock(self.now.sec, STEP_SECS);
                self.save_subscriptions(subscriptions);
            }
        }
        while self.may_remove()
            && let Some((number, ino)) = self.reader().leaving_limbo()
        {
            self.removals -= 1;
            self.tree.remove(&layout::limbo_key(number));
            let unnamed = Unnamed { above: Vec::new(), ..self.reader().unnamed(ino) };
            layout::store(self.tree, &layout::unnamed_key(ino), &unnamed);
            self.keep_less(ino);
        }
    }

    /// Keeps files for this session. Other sessions keep them, or they are in limbo.
    pub(crate) fn hold(&mut self, inos: &[Ino]) -> Outcome {
        if inos.len() > RELEASES_MAX {
            return Err(Errno::EINVAL);
        }
        let held = inos.iter().copied().filter(|&ino| self.hold_one(ino)).collect();
        Ok(Response::Held { inos: held })
    }

    fn hold_one(&mut self, ino: Ino) -> bool {
        let key = layout::orphan_key(self.session, ino);
        if self.tree.contains(&key) {
            return true;
        }
        // A log is not checked against the subtree of its client.
        let reader = self.reader();
        let reader = if self.reach.is_shared() { reader.anywhere() } else { reader };
        let Ok(inode) = reader.inode(ino) else { return false };
        let is_unnamed = inode.nlink == 0 && inode.kind == FileType::Regular;
        if !is_unnamed || inode.is_temporary() || !self.reader().has_memory() {
            return false;
        }
        let mut unnamed = self.reader().unnamed(ino);
        unnamed.keepers += 1;
        layout::store(self.tree, &layout::unnamed_key(ino), &unnamed);
        self.tree.insert(&key, Vec::new());
        true
    }

    /// Removes a keeper of a file without names. Frees the file if it was the last one.
    pub(crate) fn keep_less(&mut self, ino: Ino) {
        let key = layout::unnamed_key(ino);
        let mut unnamed = self.reader().unnamed(ino);
        unnamed.keepers -= 1;
        if unnamed.keepers > 0 {
            return layout::store(self.tree, &key, &unnamed);
        }
        self.tree.remove(&key);
        // Whoever uses it: this may be deferred work of another session.
        let inode = layout::load(self.tree, &layout::inode_key(ino));
        self.free(ino, &inode.expect("what is kept is an inode"));
    }
}
