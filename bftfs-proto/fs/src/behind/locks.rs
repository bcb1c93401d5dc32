//! The forms of operations on locks. Those with a class also work in a delegation, at level 2.

use crate::operation::{LockClass, Operation};

/// A lock that this mount had granted alone would be lost with its delegation, while a program
/// relies on it. And limits and deadlocks concern all files at once.
pub(super) fn is_of_locks(operation: &Operation) -> bool {
    matches!(operation, Operation::CancelLock { .. } | Operation::ReleaseLocks { .. })
        || with_class(operation).is_some()
        || without_class(operation).is_some()
}

/// The form for a holder of an operation that names no class.
pub(super) fn with_class(operation: &Operation) -> Option<Operation> {
    let class = LockClass::Any;
    if let Operation::SetLock { ino, lock, wait } = *operation {
        Some(Operation::SetLockOf { ino, lock, wait, class })
    } else if let Operation::GetLock { ino, lock } = *operation {
        Some(Operation::GetLockOf { ino, lock, class })
    } else {
        None
    }
}

/// The form for level 1 of an operation that names a class.
pub(super) fn without_class(operation: &Operation) -> Option<Operation> {
    if let Operation::SetLockOf { ino, lock, wait, .. } = *operation {
        Some(Operation::SetLock { ino, lock, wait })
    } else if let Operation::GetLockOf { ino, lock, .. } = *operation {
        Some(Operation::GetLock { ino, lock })
    } else if let Operation::CancelLockOf { ino, lock, .. } = *operation {
        Some(Operation::CancelLock { ino, lock })
    } else {
        None
    }
}
