//! Delegations: directories that one session uses alone, with everything in them, until others want
//! them.
//!
//! The holder executes its operations on these files itself (`behind.rs`) and sends them later, in
//! logs, from which the replicas execute them again (`replay.rs`). New files get their numbers from
//! a range that belongs to the delegation. So the holder knows the numbers in advance, and each
//! number tells whether its file is delegated.
//!
//! Only the holder's logs and locks can use delegated files. Any other operation is refused with
//! EBUSY, and the holder is nudged to return the delegation. If it does not, the replicas reclaim
//! it. No agreed clock decides that, because a faulty primary could advance it: each replica waits
//! by its own clock and then says so in an ordered operation, and a quorum of them decides.
//!
//! The holder may serve its files while a quorum promises to recall the object
//! [`objects::delegation`], like any cached answer. So after a delegation was reclaimed nobody
//! learns of a change before the holder has stopped.
//!
//! What a holder has acknowledged must fit into the file system later. So room is set aside for
//! each (`budget.rs`). A new file can also be delegated alone (`new_files.rs`).

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use bftfs_proto::config::{VIEW_TIMEOUT_NANOS_MAX, quorum};
use bftfs_proto::service::Nudge;
use bftfs_proto::types::{ClientId, ReplicaId, SessionId, Wall};
use bftfs_state::{Objects, Tree};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::attributes::{Attributes, Ino, Time};
use crate::errno::Errno;
use crate::layout::{self, HOLDERS_KEY, Inode, ROOM_KEY, SUPERBLOCK_KEY, Superblock, mark, table};
use crate::level::{Feature, has};
use crate::objects;
use crate::operation::{DiskSpace, Operation, Outcome, Response};
use crate::sessions::ranges::{belongs, in_first};
use crate::state::{Delegated, Reach, Reader, Writer, limit};

/// The most numbers that one operation takes.
pub const NUMBERS_AT_ONCE: u64 = 8;
/// Delegations of one session.
pub const DELEGATIONS_MAX: u32 = limit(64, 3);
/// The bytes that are set aside for each holder.
pub const UNSENT_BYTES_MAX: u64 = limit(64 << 20, 256 << 10);
/// The inodes that are set aside for each holder.
pub(crate) const UNSENT_INODES_MAX: u64 = limit(8 << 10, 16);
/// The most numbers that a holder may have used for files that it has not sent.
const UNSENT_NUMBERS_MAX: u64 = UNSENT_INODES_MAX * NUMBERS_AT_ONCE;
/// How long nothing is delegated after an operation needed the holders' room, in nanoseconds.
const ROOM_NANOS: u64 = 5_000_000_000;
/// The longest time that replicas wait for a delegation that others want, in nanoseconds. A holder
/// needs 50 s for a second's work if its link slows fiftyfold, and may have to send a part again.
pub const RETURN_NANOS_MAX: u64 = 150_000_000_000;
/// The most time in addition while they hold up the holder's requests themselves, in nanoseconds. A
/// primary that passes over a request is replaced in half of it.
pub(crate) const EXCUSED_NANOS_MAX: u64 = 2 * VIEW_TIMEOUT_NANOS_MAX;
/// The longest time that others wait for a delegation while the replicas work, in nanoseconds.
/// Waits for cold blocks prolong it.
pub const WANTED_NANOS_MAX: u64 = RETURN_NANOS_MAX + EXCUSED_NANOS_MAX;
/// Marks the number of a file that is delegated by itself, in nudges and logs. These may come late,
/// when the file is part of a delegated directory.
const FILE_MARK: u64 = 1 << 63;

/// A delegation. Its key has the last number of the first range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Delegation {
    /// The directory, or the one file. Its number is the first of the range.
    pub(crate) top: Ino,
    pub(crate) session: SessionId,
    /// The next number for a file.
    pub(crate) next: u64,
    /// When it was granted.
    pub(crate) since: Time,
    /// When others first asked for a file, if they did.
    wanted: Option<Time>,
    /// The replicas that want to reclaim it, one bit for each.
    reclaiming: u32,
    /// An operation was refused that the holder has executed: it may use other numbers by now.
    is_torn: bool,
}

impl Delegation {
    /// The next number in the delegation of one file.
    pub(crate) const NO_NUMBERS: u64 = 0;

    /// Whether it is that of one file.
    pub(crate) const fn is_file(&self) -> bool {
        self.next == Self::NO_NUMBERS
    }
}

/// What a session has sent of its changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Holder {
    /// Number of its delegations.
    pub(crate) delegations: u32,
    /// Number of operations from its logs that were executed.
    pub(crate) executed: u64,
    /// The time of the last of them.
    pub(crate) last: Time,
    /// Bytes that it may still send while there is no room for others.
    pub(crate) spare: u64,
}

/// The delegation that a file belongs to, and its key.
pub(crate) fn find(tree: &Tree, ino: Ino) -> Option<(Ino, Delegation)> {
    let (own, ino) = (ino, in_first(tree, ino));
    if own != ino
        && let Some(file) = of_file(tree, own)
    {
        return Some((own, file));
    }
    let (key, record) =
        tree.range(&layout::delegation_key(ino), &[table::DELEGATION + 1]).next()?;
    let (last, delegation) = decode(key, &layout::resident(record));
    (delegation.top <= ino).then_some((last, delegation))
}

/// The delegation of this file alone. Asking takes no step, as in a program that knows of none.
pub(crate) fn of_file(tree: &Tree, ino: Ino) -> Option<Delegation> {
    tree.uncounted(|| layout::load(tree, &layout::delegation_key(ino))).filter(Delegation::is_file)
}

/// All delegations, with their keys.
pub(crate) fn all(tree: &Tree) -> impl Iterator<Item = (Ino, Delegation)> {
    tree.prefix(&[table::DELEGATION]).map(|(key, record)| decode(key, &layout::resident(record)))
}

fn decode(key: &[u8], record: &[u8]) -> (Ino, Delegation) {
    let last = layout::number_of(key).expect("a delegation's key has a number");
    (Ino(last), postcard::from_bytes(record).expect("records are as they were written"))
}

fn holders(tree: &Tree) -> u64 {
    layout::load(tree, HOLDERS_KEY).unwrap_or(0)
}

/// The most bytes that the holders of delegations may have acknowledged and not sent.
#[must_use]
pub fn unsent_bytes(tree: &Tree) -> u64 {
    holders(tree).saturating_mul(UNSENT_BYTES_MAX)
}

/// The sessions that have delegations.
pub(crate) fn holding_sessions(tree: &Tree) -> impl Iterator<Item = SessionId> {
    tree.prefix(HOLDERS_KEY).filter_map(|(key, holder)| {
        let session = SessionId(layout::number_of(key)?);
        (layout::decode::<Holder>(holder).delegations > 0).then_some(session)
    })
}

/// The delegations that others have asked for, by their directories.
pub fn wanted_delegations(tree: &Tree) -> impl Iterator<Item = Ino> {
    wanted(tree).map(|wanted| wanted.top)
}

/// A delegation that others have asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Wanted {
    pub(crate) top: Ino,
    pub(crate) session: SessionId,
    /// When it was granted. That tells it from other delegations of the directory.
    pub(crate) since: Wall,
}

impl Wanted {
    /// The report that its holder does not return it.
    pub(crate) fn report(self, tree: &Tree) -> Operation {
        let (ino, since) = (self.top, self.since.into());
        if has(tree, Feature::NamedReclaims) {
            Operation::ReclaimGrant { ino, since }
        } else {
            Operation::Reclaim { ino }
        }
    }
}

pub(crate) fn wanted(tree: &Tree) -> impl Iterator<Item = Wanted> {
    all(tree).filter_map(|(_, Delegation { top, session, since, wanted, .. })| {
        wanted.map(|_| Wanted { top, session, since: since.to_wall() })
    })
}

/// What stands for a file that is delegated by itself, in a nudge or a log.
#[must_use]
pub const fn marked_file(ino: Ino) -> Ino {
    Ino(ino.0 | FILE_MARK)
}

/// The file that such a number stands for. `None` if it has no mark.
#[must_use]
pub fn unmarked_file(number: Ino) -> Option<Ino> {
    (number.0 & FILE_MARK != 0).then_some(Ino(number.0 & !FILE_MARK))
}

/// Encodes the nudge for a delegation.
pub(crate) fn nudge_about(tree: &Tree, top: Ino) -> Bytes {
    let Ino(number) = of_file(tree, top).map_or(top, |_| marked_file(top));
    Bytes::copy_from_slice(&number.to_le_bytes())
}

/// Decodes a nudge: the number by which to return a delegation that others want.
#[must_use]
pub fn nudged_delegation(about: &[u8]) -> Option<Ino> {
    Some(Ino(u64::from_le_bytes(about.try_into().ok()?)))
}

/// Nudges the holders of the files that an operation was refused.
pub(crate) fn want(tree: &mut Tree, by: SessionId, now: Time, nudges: &mut Vec<Nudge>) {
    let Objects { read, changed } = tree.objects();
    // The operation may have freed files that earlier ones had left.
    changed.into_iter().for_each(|object| tree.note_changed(object));
    if read.contains(&objects::ROOM.0) {
        layout::store(tree, ROOM_KEY, &Wall(now.to_wall().0.saturating_add(ROOM_NANOS)));
        return want_all(tree, now, nudges);
    }
    let wanted = read.into_iter().filter_map(objects::refused);
    for (last, delegation) in wanted.filter_map(|ino| find(tree, ino)).collect::<Vec<_>>() {
        // A holder that needs the replicas returns it by itself.
        let wanted = (delegation.session != by).then_some(now);
        recall(tree, last, delegation, wanted, nudges);
    }
}

/// Nudges all holders, because there is no room for what they may still send.
pub(crate) fn want_all(tree: &mut Tree, now: Time, nudges: &mut Vec<Nudge>) {
    for (last, delegation) in all(tree).collect::<Vec<_>>() {
        recall(tree, last, delegation, Some(now), nudges);
    }
}

/// Nudges a holder. If others have `wanted` the delegation, it is reclaimed from one who does not
/// return it.
pub(crate) fn recall(
    tree: &mut Tree,
    last: Ino,
    delegation: Delegation,
    wanted: Option<Time>,
    nudges: &mut Vec<Nudge>,
) {
    nudges.push(Nudge { session: delegation.session, about: nudge_about(tree, delegation.top) });
    if wanted.is_some() && delegation.wanted.is_none() {
        let delegation = Delegation { wanted, ..delegation };
        layout::store(tree, &layout::delegation_key(last), &delegation);
    }
}

/// Sets the number of the next file, and returns the previous one.
pub fn swap_next_number(tree: &mut Tree, next: u64) -> u64 {
    let superblock = Superblock::of(tree);
    layout::store(tree, SUPERBLOCK_KEY, &Superblock { next_number: next, ..superblock });
    superblock.next_number
}

impl Reader<'_> {
    /// EBUSY if the operation cannot use this file.
    pub(crate) fn check_reach(&self, ino: Ino) -> Result<(), Errno> {
        let is_reachable = match self.reach {
            Reach::Shared => {
                self.note_home(ino);
                find(self.tree, ino).is_none()
            }
            Reach::Delegated(Delegated { top, last, .. }) => belongs(self.tree, (top, last), ino),
        };
        if !is_reachable {
            self.tree.note_read(objects::refusal(ino).0);
            // A listing omits the attributes only for as long as it lasts.
            self.tree.note_version(u64::MAX);
        }
        if is_reachable { Ok(()) } else { Err(Errno::EBUSY) }
    }

    /// ENOSPC if this does not fit. From level 2 on, EBUSY if it fits once the holders have
    /// returned the room that is set aside for them.
    pub(crate) fn check_shared_room(&self, bytes: u64, inodes: u64) -> Result<(), Errno> {
        if let Some(balance) = self.balance {
            let fits = balance.covers(bytes, inodes) && !self.is_disk_scarce();
            return if fits { Ok(()) } else { Err(Errno::ENOSPC) };
        }
        let beside = self.check_room_beside_holders(bytes, inodes);
        if beside.is_err()
            && has(self.tree, Feature::RoomRecalls)
            && self.check_all_room(bytes, inodes).is_ok()
        {
            self.tree.note_read(objects::ROOM.0);
            return Err(Errno::EBUSY);
        }
        beside
    }

    /// ENOSPC if this does not fit beside what is set aside for the holders.
    fn check_room_beside_holders(&self, bytes: u64, inodes: u64) -> Result<(), Errno> {
        let holders = holders(self.tree);
        let bytes = holders.saturating_mul(UNSENT_BYTES_MAX).saturating_add(bytes);
        let inodes = holders.saturating_mul(UNSENT_INODES_MAX).saturating_add(inodes);
        self.check_all_room(bytes, inodes)
    }

    fn check_all_room(&self, bytes: u64, inodes: u64) -> Result<(), Errno> {
        self.check_capacity(bytes.saturating_add(self.kept_bytes()), inodes)?;
        if self.has_shared_memory(0) && !self.is_disk_scarce() {
            Ok(())
        } else {
            Err(Errno::ENOSPC)
        }
    }

    /// Whether the quota has what is set aside for the holders.
    pub(crate) fn has_quota_for_holders(&self) -> bool {
        let inodes = holders(self.tree).saturating_mul(UNSENT_INODES_MAX);
        self.check_capacity(unsent_bytes(self.tree), inodes).is_ok()
    }

    /// Whether everything that the holders have not sent fits, and that of so many more.
    pub(crate) fn has_room(&self, more: u64) -> bool {
        let (bytes, inodes) = (more * UNSENT_BYTES_MAX, more * UNSENT_INODES_MAX);
        let fits = self.check_room_beside_holders(bytes, inodes).is_ok();
        fits && self.disk_space() == DiskSpace::Enough && !self.excludes_holders()
    }

    /// ESTALE unless this session holds the delegation of a directory, and may use it.
    pub(crate) fn holds(&self, ino: Ino) -> Outcome {
        self.tree.note_read(objects::delegation(ino).0);
        let found = find(self.tree, ino).map(|(_, delegation)| delegation);
        let own = found.filter(|found| (found.top, found.session) == (ino, self.session));
        let own = own.filter(|_| self.is_entitled(ino));
        self.tree.note_version(own.map_or(u64::MAX, |own| own.since.to_wall().0));
        own.map(|_| Response::Done).ok_or(Errno::ESTALE)
    }

    /// The delegation that a file belongs to, and its key.
    pub(crate) fn delegation(&self, ino: Ino) -> Option<(Ino, Delegation)> {
        find(self.tree, ino)
    }

    /// A reader of delegated files too, as the replicas have them; below level 2 this one. For what
    /// a holder cannot change: whether a file has lost its last name, and where.
    pub(crate) fn anywhere(self) -> Self {
        let all = Reach::Delegated(Delegated::numbers(Ino(0), Ino(u64::MAX)));
        Self {
            reach: if has(self.tree, Feature::ReadsOfDelegated) { all } else { self.reach },
            ..self
        }
    }

    /// A reader that can use this file also if it is delegated to this session.
    pub(crate) fn as_holder(self, ino: Ino) -> Self {
        let own = find(self.tree, ino).filter(|(_, found)| found.session == self.session);
        let reach = own.map(|(last, own)| Reach::Delegated(Delegated::numbers(own.top, last)));
        Self { reach: reach.unwrap_or(self.reach), ..self }
    }

    pub(crate) fn holder(&self) -> Option<Holder> {
        layout::load(self.tree, &layout::holder_key(self.session))
    }
}

impl Writer<'_> {
    /// Does something with a file that may be delegated to this session.
    pub(crate) fn as_holder<T>(&mut self, ino: Ino, act: impl FnOnce(&mut Self) -> T) -> T {
        let reach = self.reader().as_holder(ino).reach;
        let before = core::mem::replace(&mut self.reach, reach);
        let result = act(self);
        self.reach = before;
        result
    }

    /// The rule of a client was changed. Its holders ask again before they use their delegations,
    /// and return them.
    pub(crate) fn stop_holders_of(&mut self, client: ClientId) {
        for (last, delegation) in self.delegations_of(client) {
            self.tree.note_changed(objects::delegation(delegation.top).0);
            recall(self.tree, last, delegation, Some(self.now), self.nudges);
        }
    }

    /// The delegations that a client may hold: its own, and those from below level 2, whose client
    /// is not recorded.
    fn delegations_of(&self, client: ClientId) -> Vec<(Ino, Delegation)> {
        let holder = |session| layout::load(self.tree, &layout::holder_client_key(session));
        all(self.tree)
            .filter(|(_, held)| holder(held.session).is_none_or(|it: ClientId| it == client))
            .collect()
    }

    fn own_delegations(&self) -> Vec<(Ino, Delegation)> {
        all(self.tree).filter(|(_, delegation)| delegation.session == self.session).collect()
    }

    /// Whether this session may go on using all that it holds.
    pub(crate) fn is_entitled_to_all(&self) -> bool {
        let is_below = |(_, held): &(Ino, Delegation)| self.reader().is_below_root(held.top);
        self.reader().has_granted_rule()
            && (self.rule.subtree.is_none() || self.own_delegations().iter().all(is_below))
    }

    /// Has this session return its delegations, or lose them.
    pub(crate) fn want_own(&mut self) {
        for (last, delegation) in self.own_delegations() {
            recall(self.tree, last, delegation, Some(self.now), self.nudges);
        }
    }

    /// mkdir(2) of a directory that is delegated to this session, if there is room for that.
    pub(crate) fn mkdir_delegated(&mut self, parent: Ino, name: &[u8], mode: u32) -> Outcome {
        let outcome = self.mkdir(parent, name, mode)?;
        let Response::Attributes(attributes) = outcome else { return Ok(outcome) };
        let top = attributes.ino;
        let holder = self.reader().holder().unwrap_or_default();
        let inode = self.reader().inode(top)?;
        // The holder must know everything about the directory, and is told no rule.
        let is_plain = self.rule.is_free() && inode.mode & mark::ATTRIBUTES == 0;
        let may_hold = self.may_hold(holder);
        // Otherwise it belongs to the home of its parent, and is delegated with that.
        let Some(last) = self.take_new_home(parent, top, is_plain && may_hold) else {
            return Ok(outcome);
        };
        self.grant(last, top, top.0 + 1, holder);
        Ok(Response::Delegated { attributes, last })
    }

    /// Whether this session can get another delegation.
    pub(crate) fn may_hold(&self, holder: Holder) -> bool {
        self.has_room_for_grant(holder)
            && holder.delegations < DELEGATIONS_MAX
            && (holder.delegations == 0 || self.reader().has_granted_rule())
            && (holder.delegations == 0 || self.reader().can_pay_for_files(self.client))
    }

    /// Whether there is room for this session as a holder, which no other operation waits for.
    fn has_room_for_grant(&self, holder: Holder) -> bool {
        let is_needed = || layout::load(self.tree, ROOM_KEY) > Some(self.now.to_wall());
        self.reader().has_room(u64::from(holder.delegations == 0))
            && !(has(self.tree, Feature::RoomRecalls) && is_needed())
    }

    /// Delegates a range of numbers to this session.
    pub(crate) fn grant(&mut self, last: Ino, top: Ino, next: u64, holder: Holder) {
        let (session, since) = (self.session, self.now);
        let delegation =
            Delegation { top, session, next, since, wanted: None, reclaiming: 0, is_torn: false };
        layout::store(self.tree, &layout::delegation_key(last), &delegation);
        let after = Holder {
            delegations: holder.delegations + 1,
            // From level 2 on, unsent changes in other directories keep their times.
            last: if has(self.tree, Feature::HolderTimes) {
                holder.last
            } else {
                holder.last.max(self.now)
            },
            spare: UNSENT_BYTES_MAX,
            ..holder
        };
        self.save_holder(holder, after);
        if has(self.tree, Feature::GrantedRules) {
            layout::store(self.tree, &layout::holder_client_key(session), &self.client);
            self.note_granted_rule();
        }
        self.tree.note_changed(objects::delegation(top).0);
    }

    pub(crate) fn save_holder(&mut self, before: Holder, after: Holder) {
        layout::store(self.tree, &layout::holder_key(self.session), &after);
        let holders = holders(self.tree) + u64::from(after.delegations > 0)
            - u64::from(before.delegations > 0);
        layout::store(self.tree, HOLDERS_KEY, &holders);
    }

    /// Ends a delegation of this session, which may have changes that were not sent.
    pub(crate) fn end_delegation(&mut self, last: Ino, ended: &Delegation, is_returned: bool) {
        self.tree.remove(&layout::delegation_key(last));
        if !ended.is_file() {
            let unknown = if is_returned && !ended.is_torn { 0 } else { UNSENT_NUMBERS_MAX };
            self.trim_custody(ended.next, unknown);
            self.come_home(last, (ended.top, ended.next, unknown), ended.since, ended.wanted);
        } else if !is_returned {
            self.interrupt_making(ended.top);
        }
        self.tree.note_changed(objects::delegation(ended.top).0);
        let holder = self.reader().holder().expect("who has a delegation is a holder");
        self.save_holder(holder, Holder { delegations: holder.delegations - 1, ..holder });
    }

    /// Ends all delegations of this session. What it has not sent is lost.
    pub(crate) fn end_delegations(&mut self) {
        for (last, delegation) in self.own_delegations() {
            self.end_delegation(last, &delegation, false);
        }
    }

    /// Notes that the session uses numbers which the replicas do not know.
    pub(crate) fn tear_delegations(&mut self) {
        for (last, delegation) in self.own_delegations() {
            let torn = Delegation { is_torn: true, ..delegation };
            layout::store(self.tree, &layout::delegation_key(last), &torn);
        }
    }

    /// The session ended.
    pub(crate) fn forget_holder(&mut self) {
        self.end_delegations();
        self.tree.remove(&layout::holder_key(self.session));
        if has(self.tree, Feature::GrantedRules) {
            self.tree.remove(&layout::holder_client_key(self.session));
            self.forget_granted_rule();
        }
        if has(self.tree, Feature::Lanes) {
            self.tree.remove(&layout::express_key(self.session));
        }
    }

    /// Ends the delegations of a client that the replicas refuse from now on. Its mounts give up
    /// what they have not sent, so a log that arrives when it has access again must be refused.
    pub(crate) fn end_delegations_of(&mut self, client: ClientId) {
        let sessions: BTreeSet<_> = all(self.tree).map(|(_, held)| held.session).collect();
        for session in sessions {
            if layout::load(self.tree, &layout::holder_client_key(session)) == Some(client) {
                self.end_delegations_in(session);
            }
        }
    }

    fn end_delegations_in(&mut self, session: SessionId) {
        let own = core::mem::replace(&mut self.session, session);
        self.end_delegations();
        self.session = own;
    }

    /// A replica finds that the holder of a wanted delegation does not return it. When a quorum of
    /// them does, all delegations of that session end: others shall not wait for each.
    /// `since` names the grant, from level 2 on.
    pub(crate) fn reclaim(&mut self, top: Ino, since: Option<Time>) -> Outcome {
        let ReplicaId(replica) = self.reporter()?;
        let (last, mut delegation) = find(self.tree, top).ok_or(Errno::ESTALE)?;
        let bit = 1_u32.checked_shl(replica).unwrap_or(0);
        let is_another = delegation.top != top || since.is_some_and(|it| it != delegation.since);
        if is_another || delegation.wanted.is_none() || bit == 0 {
            return Err(Errno::ESTALE);
        }
        delegation.reclaiming |= bit;
        if (delegation.reclaiming.count_ones() as usize) < quorum(self.replicas()) {
            layout::store(self.tree, &layout::delegation_key(last), &delegation);
            return Ok(Response::Done);
        }
        self.end_delegations_in(delegation.session);
        Ok(Response::Done)
    }

    /// Removes the reports of a replica that is changed.
    pub(crate) fn forget_reclaims_of(&mut self, ReplicaId(replica): ReplicaId) {
        let bit = 1_u32.checked_shl(replica).unwrap_or(0);
        let reported = all(self.tree).filter(|(_, held)| held.reclaiming & bit != 0);
        for (last, held) in reported.collect::<Vec<_>>() {
            let held = Delegation { reclaiming: held.reclaiming & !bit, ..held };
            layout::store(self.tree, &layout::delegation_key(last), &held);
        }
    }
}

/// The inode of a directory as the replicas made it, from its attributes.
pub fn new_top(attributes: &Attributes, parent: Ino) -> Inode {
    let &Attributes { kind, uid, gid, nlink, atime, mtime, ctime, btime, .. } = attributes;
    let mode = attributes.mode | if attributes.has_xattrs { 0 } else { mark::BARE };
    Inode {
        kind,
        mode,
        uid,
        gid,
        nlink,
        rdev: 0,
        size: 0,
        held: 0,
        fork: 0,
        parent,
        next_cookie: layout::COOKIE_FIRST,
        atime,
        mtime,
        ctime,
        btime,
    }
}

#[cfg(test)]
mod tests {
    use bftfs_proto::service::Service as _;

    use super::*;
    use crate::FileSystem;

    #[test]
    fn from_level_2_a_replica_names_the_grant_that_it_reclaims() {
        let (ino, since) = (Ino(2), Wall(7));
        let reports = [1, 2].map(|level| {
            let (service, mut tree) = (FileSystem::new(9, 9), Tree::new());
            service.genesis(&mut tree);
            service.begin_at_level(&mut tree, level);
            Wanted { top: ino, session: SessionId(1), since }.report(&tree)
        });
        let named = Operation::ReclaimGrant { ino, since: since.into() };
        assert_eq!(reports, [Operation::Reclaim { ino }, named]);
    }
}
