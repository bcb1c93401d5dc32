//! Inode numbers for the files of snapshots.
//!
//! With its live number, an old file would share the kernel's pages with the present one, and cp(1)
//! and diff(1) would take both for the same. So it keeps only the lower bits. The upper ones name
//! an entry of a table, which has the snapshot and the bits that they replace. One entry serves the
//! files of thousands of homes, so none is ever removed.
//!
//! Each entry also inverts other lower bits. Archivers such as cpio(1) store only 32 bits, and
//! would take the versions of a file for hard links.

use alloc::collections::BTreeMap;

use bftfs_fs::{Errno, Ino};

const KEPT_BITS: u32 = 32;
const INDEX_BITS: u32 = 20;
/// The bit above those. JavaScript rounds numbers from 2^53 on, and takes their files for one.
const MARK: u64 = 1 << (KEPT_BITS + INDEX_BITS);
const KEPT: u64 = (1 << KEPT_BITS) - 1;
const INDEXES: u64 = 1 << INDEX_BITS;
/// The most entries that are tried for a number.
const PROBES_MAX: u64 = 256;
/// One in so many indexes is for the directories that list snapshots.
const LIST_SHARE: u64 = 16;
/// 2^64 divided by the golden ratio, for multiplicative hashing.
const SPREAD: u64 = 0x9e37_79b9_7f4a_7c15;

/// Whether a file client has made up this number: for a file in a snapshot, or for the directory
/// that lists snapshots.
#[must_use]
pub const fn is_of_snapshots(ino: Ino) -> bool {
    ino.0 / MARK == 1
}

/// Whether it is the latter. A lookup there checks the permissions of the directories above, as
/// they were in the snapshot.
#[must_use]
pub const fn lists_snapshots(ino: Ino) -> bool {
    is_of_snapshots(ino) && (ino.0 >> KEPT_BITS).is_multiple_of(LIST_SHARE)
}

/// A snapshot and a file in it. Without a snapshot, the list of those that have this directory.
pub(super) type Origin = (Option<u64>, Ino);

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Numbers {
    entries: BTreeMap<u64, Origin>,
    /// The snapshot that is shown in place of the live files. Its files keep their numbers.
    pub(super) only: Option<u64>,
}

/// The lower bits of a number, before or after this entry. No two entries invert the same bits, and
/// each inverts some, because the factor is odd.
const fn inverted(ino: u64, index: u64) -> u64 {
    (ino ^ (index + 1).wrapping_mul(SPREAD)) & KEPT
}

impl Numbers {
    /// Indexes are hashed, not counted: a file handle of NFS outlasts the mount, and should not
    /// lead into another snapshot afterwards.
    pub(super) fn number(&mut self, (snapshot, Ino(ino)): Origin) -> Result<Ino, Errno> {
        if self.only.is_some() {
            return Ok(Ino(ino));
        }
        let entry = (snapshot, Ino(ino & !KEPT));
        let mixed = snapshot.unwrap_or(0).wrapping_mul(SPREAD) ^ (ino >> KEPT_BITS);
        let first = mixed.wrapping_mul(SPREAD) >> (u64::BITS - INDEX_BITS);
        let mut indexes = (first..first + PROBES_MAX)
            .map(|index| index % INDEXES)
            .filter(|index| index.is_multiple_of(LIST_SHARE) == snapshot.is_none());
        let index = indexes.find(|index| *self.entries.entry(*index).or_insert(entry) == entry);
        let index = index.ok_or(Errno::ERANGE)?;
        Ok(Ino(MARK | index << KEPT_BITS | inverted(ino, index)))
    }

    /// `None` for a live file. The replicas answer a number of an earlier mount with ESTALE.
    pub(super) fn origin(&self, ino: Ino) -> Option<Origin> {
        if self.only.is_some() {
            return Some((self.only, ino));
        }
        let index = is_of_snapshots(ino).then_some((ino.0 >> KEPT_BITS) % INDEXES)?;
        let &(snapshot, upper) = self.entries.get(&index)?;
        Some((snapshot, Ino(upper.0 | inverted(ino.0, index))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_number_leads_back_to_its_file_although_indexes_collide() {
        let mut numbers = Numbers::default();
        for snapshot in (1..5000_u64).map(|it| Some(it.pow(5))).chain([None]) {
            for ino in [1, KEPT, KEPT + 1, 1 << 40, MARK - 1].map(Ino) {
                let number = numbers.number((snapshot, ino)).unwrap();
                assert_eq!(numbers.origin(number), Some((snapshot, ino)));
                assert_eq!(numbers.origin(ino), None);
                assert_eq!(lists_snapshots(number), snapshot.is_none());
                assert!(number.0 < 1 << 53);
            }
        }
    }
}
