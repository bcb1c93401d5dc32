//! Taking, finding and removing snapshots. A snapshot is one record.

use alloc::string::String;
use alloc::vec::Vec;

use bftfs_proto::types::{ClientId, Wall};
use bftfs_state::Tree;
use serde::{Deserialize, Serialize};

use super::age::{self, Age};
use super::{Head, SnapshotInfo, is_scheduled_name, keys};
use crate::attributes::{Ino, ROOT};
use crate::errno::Errno;
use crate::layout::{self, Garbage};
use crate::level::{Feature, has};
use crate::objects;
use crate::operation::{Operation, Outcome, Response, Rule, access};
use crate::state::{Moment, Reader, Writer};

/// Maximum number of snapshots that administrators have taken. Schedules have places of their own.
pub const MANUAL_MAX: usize = 64;
/// The longest period for which one administrator can take a snapshot: 30 days.
pub const UNAPPROVED_SECS_MAX: u64 = 30 * 24 * 3600;
/// Maximum number of snapshots that one request removes.
pub const REMOVED_MAX: usize = 64;
/// Maximum length of the name of a snapshot.
pub const SNAPSHOT_NAME_BYTES_MAX: usize = 64;
/// Maximum depth of a directory from which snapshots are entered. No path can name so many.
const DEPTH_MAX: usize = 1 << 11;

/// Whether a snapshot can have this name: an ASCII letter or digit, then those and `-_.:+`.
#[must_use]
pub fn is_snapshot_name(name: &str) -> bool {
    name.len() <= SNAPSHOT_NAME_BYTES_MAX
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.:+".contains(&byte))
}

impl Moment {
    fn is_visible(self, rule: &Rule) -> bool {
        self.is_indexed || rule.subtree.is_none()
    }
}

/// The record of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Taken {
    pub(crate) moment: Moment,
    pub(crate) name: String,
    /// The age at which it expires.
    deadline: u64,
    /// What its past records take of the quota.
    pub(crate) bytes: u64,
    pub(super) by: Option<ClientId>,
}

pub(super) fn load(tree: &Tree, number: u64) -> Option<Taken> {
    layout::load(tree, &keys::snapshot(number))
}

/// All snapshots, the newest first.
pub(super) fn all(tree: &Tree) -> impl Iterator<Item = Taken> {
    tree.prefix(keys::SNAPSHOTS).map(|(_, taken)| layout::decode(taken))
}

pub(super) fn list(tree: &Tree, age: Age) -> Vec<SnapshotInfo> {
    let show = |Taken { moment: Moment { number, time, .. }, name, deadline, bytes, by }| {
        SnapshotInfo { number, name, time, expires: age.time_of(deadline), bytes, taken_by: by }
    };
    let mut list: Vec<_> = all(tree).map(show).collect();
    list.reverse();
    list
}

/// The number of the newest snapshot that is not newer than this.
pub(crate) fn newest_up_to(tree: &Tree, number: u64) -> Option<u64> {
    let (key, _) =
        tree.uncounted(|| tree.range(&keys::snapshot(number), keys::SCHEDULES).next())?;
    key.last_chunk().map(|inverted| !u64::from_be_bytes(*inverted))
}

pub(crate) fn newest(tree: &Tree) -> Option<u64> {
    tree.uncounted(|| tree.contains(keys::HEAD)).then(|| newest_up_to(tree, u64::MAX))?
}

pub(super) fn expired(tree: &Tree, now: Wall) -> impl Iterator<Item = u64> {
    let age = age::of(tree, now);
    all(tree).filter(move |taken| taken.deadline <= age).map(|taken| taken.moment.number)
}

/// Begins to read a snapshot. The answer stays true until that is removed.
pub(crate) fn open(tree: &Tree, number: u64, rule: &Rule) -> Result<Moment, Errno> {
    let moment = tree.uncounted(|| load(tree, number)).map(|taken| taken.moment);
    tree.note_read(objects::snapshot(number).0);
    tree.note_version(moment.map_or(u64::MAX, |moment| moment.time.to_wall().0));
    moment.filter(|moment| moment.is_visible(rule)).ok_or(Errno::ESTALE)
}

impl Reader<'_> {
    /// [`Operation::Snapshots`].
    pub(crate) fn snapshots_of(&self, ino: Ino, name: Option<&[u8]>) -> Outcome {
        self.tree.note_read(objects::SNAPSHOTS.0);
        let listed = Head::of(self.tree).map(|head| head.listed.to_wall().0);
        self.tree.note_version(listed.unwrap_or(u64::MAX));
        let top = self.rule.subtree.unwrap_or(ROOT);
        let ino = if ino == ROOT { top } else { ino };
        let mut visible = all(self.tree).filter(|taken| taken.moment.is_visible(self.rule));
        let enter = |taken: &Taken, depth: &mut usize| {
            Reader { at: Some(taken.moment), ..*self }.check_way(ino, top, depth)
        };
        let mut found: Vec<_> = if let Some(name) = name {
            let taken = visible.find(|taken| taken.name.as_bytes() == name).ok_or(Errno::ENOENT)?;
            enter(&taken, &mut { DEPTH_MAX })?;
            Vec::from([taken])
        } else {
            // What there are no steps left for is listed, and judged when it is entered.
            let mut depth = 4 * DEPTH_MAX;
            let is_listed =
                |it: &Taken| matches!(enter(it, &mut depth), Ok(()) | Err(Errno::ELOOP));
            visible.filter(is_listed).collect()
        };
        found.reverse();
        Ok(Response::Snapshots(found.into_iter().map(|it| (it.moment.number, it.name)).collect()))
    }

    /// Whether the caller could get from `top` to a directory. It may lie elsewhere by now, or
    /// below directories with other permissions.
    fn check_way(&self, mut ino: Ino, top: Ino, depth: &mut usize) -> Result<(), Errno> {
        let (goal, mut allowed) = (ino, Ok(()));
        loop {
            *depth = depth.checked_sub(1).ok_or(Errno::ELOOP)?;
            let directory = self.directory(ino).map_err(|_| Errno::ENOENT)?;
            if ino != goal {
                allowed = allowed.and_then(|()| self.check(ino, &directory, access::EXECUTE));
            }
            match ino {
                _ if ino == top => return allowed,
                ROOT => return Err(Errno::ENOENT),
                _ => ino = directory.parent,
            }
        }
    }
}

impl Writer<'_> {
    pub(super) fn take(&mut self, name: &str, keep_secs: u64, request: &Operation) -> Outcome {
        if !is_snapshot_name(name) || is_scheduled_name(name) || keep_secs == 0 {
            return Err(Errno::EINVAL);
        }
        if all(self.tree).any(|taken| taken.name == name) {
            return Err(Errno::EEXIST);
        }
        if all(self.tree).filter(|taken| taken.by.is_some()).count() >= MANUAL_MAX {
            return Err(Errno::ERANGE);
        }
        self.reader().check_room_for_snapshot()?;
        self.await_files(None)?;
        if keep_secs > UNAPPROVED_SECS_MAX {
            if let Some(answer) = self.ask(request)? {
                return Ok(answer);
            }
        } else if has(self.tree, Feature::LoggedPast) {
            self.make_alone(request);
        }
        self.add_snapshot(name.into(), keep_secs, Some(self.client));
        Ok(Response::Done)
    }

    pub(super) fn add_snapshot(&mut self, name: String, keep_secs: u64, by: Option<ClientId>) {
        self.begin_history();
        // The time keeps numbers from coming back after the head was removed. A wrong one must not
        // use them up.
        let mut number = self.now.to_wall().0.min(1 << 63);
        Head::edit(self.tree, |head| {
            number = number.max(head.last + 1);
            head.last = number;
        });
        let moment = Moment { number, time: self.now, is_indexed: self.reader().is_indexed() };
        let deadline = age::deadline(age::of(self.tree, self.now.to_wall()), keep_secs);
        let taken = Taken { moment, name, deadline, bytes: 0, by };
        layout::store(self.tree, &keys::snapshot(number), &taken);
        self.note_snapshot(number);
    }

    pub(super) fn remove_snapshots(&mut self, numbers: &[u64], request: &Operation) -> Outcome {
        if numbers.len() > REMOVED_MAX {
            return Err(Errno::ERANGE);
        }
        if numbers.is_empty() || !numbers.is_sorted_by(|one, next| one < next) {
            return Err(Errno::EINVAL);
        }
        if numbers.iter().any(|&number| load(self.tree, number).is_none()) {
            return Err(Errno::ENOENT);
        }
        if let Some(answer) = self.ask(request)? {
            return Ok(answer);
        }
        numbers.iter().for_each(|&number| self.remove_snapshot(number));
        Ok(Response::Done)
    }

    pub(super) fn expire_snapshots(&mut self) {
        for number in expired(self.tree, self.now.to_wall()).collect::<Vec<_>>() {
            self.remove_snapshot(number);
        }
    }

    fn remove_snapshot(&mut self, number: u64) {
        self.tree.remove(&keys::snapshot(number));
        self.tree.insert(&Garbage::Snapshot(number).key(), Vec::new());
        self.note_snapshot(number);
    }

    /// A snapshot has come or gone.
    fn note_snapshot(&mut self, number: u64) {
        let now = self.now;
        Head::edit(self.tree, |head| head.listed = now);
        self.tree.note_changed(objects::SNAPSHOTS.0);
        self.tree.note_changed(objects::snapshot(number).0);
        self.newest = newest(self.tree);
    }
}
