//! The forms of operations on locks. Those with a class also work in a delegation.

use bftfs_fs::{Ino, Lock, LockClass, LockKind, LockQuestion, Operation};

/// Whether an operation takes, tests or releases locks. It is never logged: a log can be lost while
/// a program relies on its lock.
pub(super) fn is_of_locks(operation: &Operation) -> bool {
    locked_file(operation).is_some()
        && !matches!(operation, Operation::DoubtLocks { .. } | Operation::ConfirmLocks { .. })
}

/// Whether it asks for a lock.
pub(super) fn takes_lock(operation: &Operation) -> bool {
    matches!(operation, Operation::SetLock { lock, .. } | Operation::SetLockOf { lock, .. }
        if lock.kind != LockKind::Unlock)
}

/// Whether it gives locks up.
pub(super) fn releases_lock(operation: &Operation) -> bool {
    matches!(
        operation,
        Operation::SetLock { .. } | Operation::SetLockOf { .. } | Operation::ReleaseLocks { .. }
    ) && !takes_lock(operation)
}

/// The one lock that it sets, tests or cancels.
pub(super) fn lock_of(operation: &Operation) -> Option<Lock> {
    let (Operation::SetLock { lock, .. }
    | Operation::SetLockOf { lock, .. }
    | Operation::GetLock { lock, .. }
    | Operation::GetLockOf { lock, .. }
    | Operation::CancelLock { lock, .. }
    | Operation::CancelLockOf { lock, .. }) = *operation
    else {
        return None;
    };
    Some(lock)
}

/// The file whose locks an operation uses in any way.
pub(super) fn locked_file(operation: &Operation) -> Option<Ino> {
    let (Operation::SetLock { ino, .. }
    | Operation::SetLockOf { ino, .. }
    | Operation::GetLock { ino, .. }
    | Operation::GetLockOf { ino, .. }
    | Operation::CancelLock { ino, .. }
    | Operation::CancelLockOf { ino, .. }
    | Operation::ReleaseLocks { ino, .. }
    | Operation::DoubtLocks { ino, .. }
    | Operation::ConfirmLocks { question: LockQuestion { ino, .. } }) = *operation
    else {
        return None;
    };
    Some(ino)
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
