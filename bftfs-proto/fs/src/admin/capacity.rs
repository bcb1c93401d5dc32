//! Capacity of the file system: bytes of contents, inodes, and memory of the replicas.
//!
//! The memory is what all keys and short values would take if they were loaded. It is a function
//! of the state (`Tree::memory`), so all replicas enforce a bound on it alike: once it is reached,
//! they refuse every operation that would add to it.
//!
//! Disk space is different: a replica does not know what else is on the disks of the others. One
//! that cannot write has to stop, and replicas with equal disks would all stop together. So each
//! replica reports, by an ordered operation, that its disk is nearly full. A faulty replica may
//! report anything: contents are refused only while so many replicas report it that at least one of
//! them is correct. Removing files frees space on all disks.
//!
//! Earlier, while there is still room for what the holders of delegations have acknowledged and not
//! sent, the replicas take the delegations back and grant none.

use alloc::vec::Vec;

use bftfs_proto::config::weak;
use bftfs_proto::types::{ReplicaId, SessionId};
use bftfs_state::Tree;

use crate::admin::guard::is_guarded;
use crate::errno::Errno;
use crate::history::kept_bytes;
use crate::history::reservations::reserved;
use crate::layout::{self, DISK_KEY, MEMORY_KEY, Superblock, table};
use crate::level::{Feature, has};
use crate::operation::{Capacity, DiskSpace, Operation, Outcome, Response};
use crate::sessions::delegation::want_all;
use crate::state::{Delegated, Reach, Reader, Writer};

/// Sets the bound on memory; `u64::MAX` removes it.
pub(crate) fn bound_memory(tree: &mut Tree, bytes: u64) {
    if bytes == u64::MAX {
        tree.remove(MEMORY_KEY);
    } else {
        layout::store(tree, MEMORY_KEY, &bytes);
    }
}

/// The reports of replicas whose disks have not enough space, by their keys.
pub(crate) fn reports(tree: &Tree) -> impl Iterator<Item = (&[u8], DiskSpace, SessionId)> {
    tree.range(&layout::disk_key(ReplicaId(0)), &[table::DISK + 1]).map(|(key, report)| {
        let (space, session) = layout::decode(report);
        (key, space, session)
    })
}

/// Removes all reports, for a cluster with other disks.
pub(crate) fn forget_disks(tree: &mut Tree) {
    let all = tree.range(DISK_KEY, &[table::DISK + 1]).map(|(key, _)| key.to_vec());
    for key in all.collect::<Vec<_>>() {
        tree.remove(&key);
    }
}

/// The valid report of this replica about its disk.
#[must_use]
pub fn reported_disk(tree: &Tree, replica: ReplicaId) -> DiskSpace {
    let report: Option<(DiskSpace, SessionId)> = layout::load(tree, &layout::disk_key(replica));
    report.map_or(DiskSpace::Enough, |(space, _)| space)
}

/// The agreed capacity, and how much of it is in use, also by snapshots.
#[must_use]
pub fn agreed_capacity(tree: &Tree) -> Capacity {
    let Superblock { capacity_bytes, capacity_inodes, used_bytes, used_inodes, .. } =
        Superblock::of(tree);
    Capacity {
        bytes: capacity_bytes,
        used_bytes: used_bytes.saturating_add(kept_bytes(tree)).min(capacity_bytes),
        inodes: capacity_inodes,
        used_inodes,
        memory_bytes: layout::load(tree, MEMORY_KEY).unwrap_or(u64::MAX),
        used_memory_bytes: tree.memory(),
    }
}

impl Reader<'_> {
    fn capacity(&self) -> Capacity {
        agreed_capacity(self.tree)
    }

    /// Whether the state may take more memory.
    pub(crate) fn has_memory(&self) -> bool {
        self.has_memory_beside(0)
    }

    /// The same beside all reservations, and so many more bytes.
    pub(crate) fn has_shared_memory(&self, bytes: u64) -> bool {
        let [.., reserved] = reserved(self.tree);
        self.has_memory_beside(reserved + bytes)
    }

    fn has_memory_beside(&self, bytes: u64) -> bool {
        let bound = layout::load(self.tree, MEMORY_KEY);
        bound.is_none_or(|bound: u64| self.tree.memory().saturating_add(bytes) < bound)
    }

    /// What correct replicas report about their disks.
    pub(crate) fn disk_space(&self) -> DiskSpace {
        layout::load(self.tree, DISK_KEY).unwrap_or(DiskSpace::Enough)
    }

    /// Whether contents are refused because disks are nearly full.
    pub(crate) fn is_disk_scarce(&self) -> bool {
        self.disk_space() == DiskSpace::Scarce
    }

    /// ENOSPC if this would exceed the quota, or if anything is added while memory or disk space is
    /// scarce.
    pub(crate) fn check_room(&self, bytes: u64, inodes: u64) -> Result<(), Errno> {
        let grows = bytes > 0 || inodes > 0;
        match self.reach {
            Reach::Shared if grows => self.check_shared_room(bytes, inodes),
            // What a holder has acknowledged has its room.
            Reach::Delegated(Delegated { room: Some(room), .. })
                if bytes <= room.0 && inodes <= room.1 =>
            {
                Ok(())
            }
            // Its payer has only that room for it, whatever the quota has.
            Reach::Delegated(_) if self.balance.is_some() => Err(Errno::ENOSPC),
            Reach::Shared | Reach::Delegated(_) => self.check_capacity(bytes, inodes),
        }
    }

    /// ENOSPC if this would exceed what reservations leave of the quota.
    pub(crate) fn check_capacity(&self, bytes: u64, inodes: u64) -> Result<(), Errno> {
        let superblock = self.superblock();
        let [reserved_bytes, reserved_inodes, _] = reserved(self.tree);
        let free_bytes = superblock.capacity_bytes.checked_sub(superblock.used_bytes);
        let free_inodes = superblock.capacity_inodes.checked_sub(superblock.used_inodes);
        let fits = free_bytes.is_some_and(|free| bytes <= free.saturating_sub(reserved_bytes))
            && free_inodes.is_some_and(|free| inodes <= free.saturating_sub(reserved_inodes));
        if fits { Ok(()) } else { Err(Errno::ENOSPC) }
    }
}

impl Writer<'_> {
    /// Records the report of a replica about its disk.
    pub(crate) fn report_disk(&mut self, space: DiskSpace) -> Outcome {
        let key = layout::disk_key(self.reporter()?);
        if space == DiskSpace::Enough {
            self.tree.remove(&key);
        } else {
            layout::store(self.tree, &key, &(space, self.session));
        }
        self.agree_on_space();
        Ok(Response::Done)
    }

    /// Removes the report of this session about a disk, if there is one. That of a nearly full disk
    /// stays: its replica may have stopped for that reason, and the cluster cannot spare another.
    pub(crate) fn forget_report(&mut self) {
        let own = reports(self.tree).find(|(.., session)| *session == self.session);
        if let Some((key, space)) = own.map(|(key, space, _)| (key.to_vec(), space))
            && !(space == DiskSpace::Scarce && self.keeps_shortage(&key))
        {
            self.tree.remove(&key);
            self.agree_on_space();
        }
    }

    /// Only a member can withdraw its report, and a removal at level 1 leaves one behind.
    fn keeps_shortage(&self, key: &[u8]) -> bool {
        has(self.tree, Feature::LastingShortage)
            && layout::number_of(key).is_some_and(|id| id < self.replicas() as u64)
    }

    /// Removes the report of a replica that is changed. The number of replicas may be another.
    pub(crate) fn forget_disk_of(&mut self, replica: ReplicaId) {
        self.tree.remove(&layout::disk_key(replica));
        self.note_disk(replica, false);
        self.agree_on_space();
    }

    /// The space is as little as so many replicas report that at least one of them is correct.
    fn agree_on_space(&mut self) {
        let before = self.reader().disk_space();
        let mut reported: Vec<DiskSpace> = reports(self.tree).map(|(_, space, _)| space).collect();
        reported.sort_unstable();
        let agreed = reported.len().checked_sub(weak(self.replicas())).map(|index| reported[index]);
        match agreed {
            Some(space) => layout::store(self.tree, DISK_KEY, &space),
            None => drop(self.tree.remove(DISK_KEY)),
        }
        if before == DiskSpace::Enough && agreed.is_some() {
            want_all(self.tree, self.now, self.nudges);
        }
    }

    /// Sets the bounds that are given, and raises both to what is in use if they are lower.
    pub(crate) fn set_quota(&mut self, bytes: Option<u64>, inodes: Option<u64>) {
        self.edit_superblock(|superblock| {
            let Superblock { capacity_bytes, capacity_inodes, used_bytes, used_inodes, .. } =
                superblock;
            *capacity_bytes = bytes.unwrap_or(*capacity_bytes).max(*used_bytes);
            *capacity_inodes = inodes.unwrap_or(*capacity_inodes).max(*used_inodes);
        });
    }

    /// Changes the capacity; `None` leaves a bound unchanged. The quota never becomes lower than
    /// what is in use and reserved. In a guarded cluster several administrators may have to ask,
    /// also for a higher bound: it spends the disks and the memory of all.
    pub(crate) fn set_capacity(
        &mut self,
        bytes: Option<u64>,
        inodes: Option<u64>,
        memory_bytes: Option<u64>,
    ) -> Outcome {
        if is_guarded(self.tree) || has(self.tree, Feature::UnguardedLog) {
            let now = self.reader().capacity();
            let bounds =
                [(bytes, now.bytes), (inodes, now.inodes), (memory_bytes, now.memory_bytes)];
            if bounds.iter().any(|(new, now)| new.is_some_and(|new| new != *now)) {
                let change = Operation::SetCapacity { bytes, inodes, memory_bytes };
                if !is_guarded(self.tree) {
                    self.log_change(&change, Vec::new());
                } else if let Some(answer) = self.ask(&change)? {
                    return Ok(answer);
                }
            }
        }
        let now = self.tree.uncounted(|| self.reader().capacity());
        let [reserved_bytes, reserved_inodes, reserved_memory] = reserved(self.tree);
        self.set_quota(
            bytes.map(|it| it.max(now.used_bytes.saturating_add(reserved_bytes))),
            inodes.map(|it| it.max(now.used_inodes.saturating_add(reserved_inodes))),
        );
        if let Some(memory_bytes) = memory_bytes {
            let least =
                if reserved_memory > 0 { now.used_memory_bytes + reserved_memory } else { 0 };
            bound_memory(self.tree, memory_bytes.max(least));
        }
        if has(self.tree, Feature::RoomRecalls) && !self.reader().has_room(0) {
            want_all(self.tree, self.now, self.nudges);
        }
        Ok(Response::Capacity(self.reader().capacity()))
    }
}
