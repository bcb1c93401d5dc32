//! The bytes that a program believes it has locked exclusively.

use alloc::vec::Vec;

use bftfs_fs::{Lock, LockClass, LockKind, Operation};

/// First and last bytes. Those of one class do not touch, so there are no more than the replicas
/// allow.
#[derive(Clone, Debug, Default)]
pub(super) struct Exclusive(Vec<(LockClass, u64, u64)>);

impl Exclusive {
    /// A lock or an unlock replaces what its range had.
    pub(super) fn set(&mut self, (Lock { start, end, kind, .. }, class): (Lock, LockClass)) {
        let touches = |&mut (of, first, last): &mut (LockClass, u64, u64)| {
            of == class && first <= end.saturating_add(1) && start <= last.saturating_add(1)
        };
        let touched = self.0.extract_if(.., touches);
        let (first, last) =
            touched.fold((start, end), |all, it| (all.0.min(it.1), all.1.max(it.2)));
        if kind == LockKind::Write {
            self.0.push((class, first, last));
        } else {
            self.0.extend((first < start).then(|| (class, first, start - 1)));
            self.0.extend((end < last).then(|| (class, end + 1, last)));
        }
    }

    /// Removes the bytes that an operation releases.
    pub(super) fn unlock(&mut self, operation: &Operation) {
        if let Operation::ReleaseLocks { .. } = operation {
            self.clear();
        } else if let Operation::SetLockOf { lock, class, .. } = *operation {
            self.set((lock, class));
        }
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn clear(&mut self) {
        self.0.clear();
    }

    pub(super) fn is_downgraded_by(&self, (lock, class): (Lock, LockClass)) -> bool {
        let overlaps = |&(of, first, last)| of == class && first <= lock.end && lock.start <= last;
        lock.kind == LockKind::Read && self.0.iter().any(overlaps)
    }
}
