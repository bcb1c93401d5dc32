//! The locks of an open file: those of flock(2), and open file description locks of fcntl(2).

use std::ops::{Bound, RangeBounds};
use std::time::Duration;

use bftfs_file_client::FileCall;
use bftfs_fs::{Errno, Lock, LockClass, LockKind};

use super::{Cause, File, FileError, OFFSET_MAX};

/// The first number of a lock owner. Lower ones are left to users of [`crate::Files::ask`].
const FIRST_OWNER: u64 = 1 << 63;

/// Whom a lock excludes. Locks are advisory: they hinder no read or write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockMode {
    /// Others may have shared locks too (`LOCK_SH`, `F_RDLCK`).
    Shared,
    /// Nobody else may have a lock (`LOCK_EX`, `F_WRLCK`).
    Exclusive,
}

impl LockMode {
    fn kind(self) -> LockKind {
        match self {
            Self::Shared => LockKind::Read,
            Self::Exclusive => LockKind::Write,
        }
    }
}

impl File {
    /// Waits for an exclusive lock of the whole file, as flock(2) does, even through an outage.
    ///
    /// It replaces this file's shared lock. If it cannot do so at once, that one is released first,
    /// and stays released if the call fails.
    ///
    /// # Errors
    /// ENOLCK if the file or the session has too many locks.
    pub fn lock(&self) -> Result<(), FileError> {
        self.lock_within(LockMode::Exclusive, Duration::MAX)
    }

    /// As [`Self::lock`], for a shared lock. It replaces this file's exclusive one.
    ///
    /// # Errors
    /// As [`Self::lock`].
    pub fn lock_shared(&self) -> Result<(), FileError> {
        self.lock_within(LockMode::Shared, Duration::MAX)
    }

    /// As [`Self::lock`], without waiting for others.
    ///
    /// # Errors
    /// As [`Self::lock_within`].
    pub fn try_lock(&self) -> Result<(), FileError> {
        self.lock_within(LockMode::Exclusive, Duration::ZERO)
    }

    /// As [`Self::lock_shared`], without waiting for others.
    ///
    /// # Errors
    /// As [`Self::lock_within`].
    pub fn try_lock_shared(&self) -> Result<(), FileError> {
        self.lock_within(LockMode::Shared, Duration::ZERO)
    }

    /// As [`Self::lock`], but gives up after `limit`, which takes up to a second more. With a limit
    /// of zero it asks once, and waits for the replicas as any call does.
    ///
    /// # Errors
    /// EAGAIN ([`std::io::ErrorKind::WouldBlock`]) if it gives up. If no quorum answered, the lock
    /// may still be granted: close the file to be rid of it. Otherwise as [`Self::lock`].
    pub fn lock_within(&self, mode: LockMode, limit: Duration) -> Result<(), FileError> {
        self.attempt("lock", || self.set_lock(LockClass::Flock, .., mode.kind(), limit))
    }

    /// Releases the lock of the whole file, if there is one. Locks of ranges stay.
    ///
    /// # Errors
    /// As [`Self::close`].
    pub fn unlock(&self) -> Result<(), FileError> {
        self.unlock_in(LockClass::Flock, ..)
    }

    /// Waits for a lock of a range of bytes, as `F_OFD_SETLKW` of fcntl(2) does. It replaces what
    /// this file has locked there. A range without an end covers all that is ever appended.
    ///
    /// These locks and those of [`Self::lock`] do not affect each other.
    ///
    /// # Errors
    /// EINVAL if the range is empty or has a byte beyond `i64::MAX`. EDEADLK if open files would
    /// wait for each other. A shared lock needs a file that is open for reading, and an exclusive
    /// one for writing. Otherwise as [`Self::lock`].
    pub fn lock_range(
        &self,
        range: impl RangeBounds<u64>,
        mode: LockMode,
    ) -> Result<(), FileError> {
        self.lock_range_within(range, mode, Duration::MAX)
    }

    /// As [`Self::lock_range`], without waiting for others.
    ///
    /// # Errors
    /// As [`Self::lock_range_within`].
    pub fn try_lock_range(
        &self,
        range: impl RangeBounds<u64>,
        mode: LockMode,
    ) -> Result<(), FileError> {
        self.lock_range_within(range, mode, Duration::ZERO)
    }

    /// As [`Self::lock_range`], but gives up after `limit`. The file then keeps the locks it had.
    ///
    /// # Errors
    /// As [`Self::lock_range`] and [`Self::lock_within`].
    pub fn lock_range_within(
        &self,
        range: impl RangeBounds<u64>,
        mode: LockMode,
        limit: Duration,
    ) -> Result<(), FileError> {
        self.attempt("lock", || {
            match mode {
                LockMode::Shared => self.check_readable()?,
                LockMode::Exclusive => self.check_writable()?,
            }
            self.set_lock(LockClass::Fcntl, range, mode.kind(), limit)
        })
    }

    /// Releases what [`Self::lock_range`] has locked of these bytes.
    ///
    /// # Errors
    /// EINVAL as there, ENOLCK if splitting a lock makes too many, or as [`Self::close`].
    pub fn unlock_range(&self, range: impl RangeBounds<u64>) -> Result<(), FileError> {
        self.unlock_in(LockClass::Fcntl, range)
    }

    /// Closing the handle would do this too, but in the background.
    pub(super) fn release_locks(&self) -> Result<(), Cause> {
        [LockClass::Flock, LockClass::Fcntl].into_iter().try_for_each(|class| {
            self.call(FileCall::Flush { open: self.open, owner: self.owner(class) }).map(drop)
        })
    }

    fn unlock_in(&self, class: LockClass, range: impl RangeBounds<u64>) -> Result<(), FileError> {
        self.attempt("unlock", || self.set_lock(class, range, LockKind::Unlock, Duration::ZERO))
    }

    fn set_lock(
        &self,
        class: LockClass,
        range: impl RangeBounds<u64>,
        kind: LockKind,
        limit: Duration,
    ) -> Result<(), Cause> {
        let (start, end) = first_and_last(&range).ok_or(Errno::EINVAL)?;
        let lock = Lock { start, end, kind, owner: self.owner(class), pid: std::process::id() };
        let wait = !limit.is_zero();
        let call = FileCall::Lock { open: self.open, lock, class, wait };
        if wait { self.files.session.call_within(call, limit) } else { self.call(call) }.map(drop)
    }

    /// One for each class: level 1 has none, so that an unlock of one would release the other too.
    fn owner(&self, class: LockClass) -> u64 {
        FIRST_OWNER + 2 * self.open.0 + u64::from(class == LockClass::Flock)
    }
}

/// The first and the last byte of a range, unless it is empty or too large.
fn first_and_last(range: &impl RangeBounds<u64>) -> Option<(u64, u64)> {
    let first = match range.start_bound() {
        Bound::Included(first) => *first,
        Bound::Excluded(before) => before.checked_add(1)?,
        Bound::Unbounded => 0,
    };
    let last = match range.end_bound() {
        Bound::Included(last) => *last,
        Bound::Excluded(after) => after.checked_sub(1)?,
        Bound::Unbounded => OFFSET_MAX,
    };
    (first <= last && last <= OFFSET_MAX).then_some((first, last))
}
