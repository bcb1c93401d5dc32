//! One lock that is held or waited for, and how it relates to another.

use bftfs_proto::types::SessionId;
use serde::{Deserialize, Serialize};

use crate::operation::{Lock, LockClass, LockKind};

/// An owner of locks, unique among all mounts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Owner {
    pub(crate) session: SessionId,
    pub(super) number: u64,
}

/// The class of a lock, and whether it is a write lock. It is stored as one byte, which for
/// [`LockClass::Any`] is the flag that level 1 stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "u8", try_from = "u8")]
pub(super) struct Sort {
    pub(super) class: LockClass,
    pub(super) exclusive: bool,
    /// Its file may be closed (`doubt.rs`).
    pub(super) in_doubt: bool,
}

impl From<Sort> for u8 {
    fn from(sort: Sort) -> Self {
        8 * Self::from(sort.in_doubt) + 2 * sort.class as Self + Self::from(sort.exclusive)
    }
}

impl TryFrom<u8> for Sort {
    type Error = &'static str;

    fn try_from(byte: u8) -> Result<Self, Self::Error> {
        let classes = [LockClass::Any, LockClass::Fcntl, LockClass::Flock];
        let class = classes.get(usize::from(byte & !8) / 2).ok_or("an unknown class of locks")?;
        Ok(Self { class: *class, exclusive: byte % 2 == 1, in_doubt: byte & 8 != 0 })
    }
}

/// A lock that is held or waited for. Sorted by its start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Claim {
    pub(crate) start: u64,
    pub(crate) end: u64,
    pub(super) sort: Sort,
    pub(crate) owner: Owner,
    pub(super) pid: u32,
}

impl Claim {
    pub(super) fn new(session: SessionId, (lock, class): (Lock, LockClass)) -> Self {
        let Lock { start, end, kind, owner, pid } = lock;
        let sort = Sort { class, exclusive: kind == LockKind::Write, in_doubt: false };
        Self { start, end, sort, owner: Owner { session, number: owner }, pid }
    }

    pub(super) fn is_flock(&self) -> bool {
        self.sort.class == LockClass::Flock
    }

    /// Whether they have a byte and a class in common.
    pub(crate) fn meets(&self, other: &Self) -> bool {
        let classes = [self.sort.class, other.sort.class];
        (classes[0] == classes[1] || classes.contains(&LockClass::Any))
            && self.start <= other.end
            && other.start <= self.end
    }

    pub(crate) fn conflicts(&self, other: &Self) -> bool {
        let exclusive = self.sort.exclusive || other.sort.exclusive;
        self.owner != other.owner && exclusive && self.meets(other)
    }

    /// Whether both come from one call. It names no class until the level has risen.
    pub(super) fn repeats(&self, other: &Self) -> bool {
        let sort = Sort { class: other.sort.class, ..self.sort };
        self.meets(other) && Self { sort, ..*self } == *other
    }

    /// Whether both are parts of one lock.
    pub(super) fn continues(&self, other: &Self) -> bool {
        let sort = Sort { in_doubt: other.sort.in_doubt, ..self.sort };
        (sort, self.owner, self.pid) == (other.sort, other.owner, other.pid)
            && (self.meets(other) || self.end + 1 == other.start || other.end + 1 == self.start)
    }
}
