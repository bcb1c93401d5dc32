//! How much a mount may copy for the sake of delegations.
//!
//! A copy saves later requests, but is wasted if another mount soon wants the directory. Nobody
//! knows that in advance. So each change pays for a little, and all copies together cost no more
//! than a constant for each change.

/// What one change pays for, in bytes.
const CHANGE_BYTES: u64 = 8 << 10;
/// A file of this size is always copied, in bytes.
const SMALL_BYTES: u64 = 64 << 10;
/// No more is copied at once, in bytes.
pub(super) const FILE_BYTES_MAX: u64 = 8 << 20;
/// The credit of a new mount and the most, in bytes: for such a file and the records beside it.
const MAX: i64 = 10 << 20;
const DEBT_MAX: i64 = 2 << 20;

/// See the module.
#[derive(Debug)]
pub(super) struct Credit(i64);

impl Default for Credit {
    fn default() -> Self {
        Self(MAX)
    }
}

impl Credit {
    /// A change was made, here or at the replicas.
    pub(super) fn changed(&mut self) {
        self.used(CHANGE_BYTES);
    }

    /// A program has written so many bytes here, or read them of a copy.
    /// They would have crossed the link anyway.
    pub(super) fn used(&mut self, bytes: u64) {
        self.0 = self.0.saturating_add_unsigned(bytes).min(MAX);
    }

    /// Contents count when they are asked for, other records when they arrive.
    pub(super) fn copied(&mut self, bytes: u64) {
        self.0 = self.0.saturating_sub_unsigned(bytes).max(-DEBT_MAX);
    }

    /// Whether contents of this size are worth copying.
    pub(super) fn covers(&self, bytes: u64) -> bool {
        bytes <= u64::try_from(self.0).unwrap_or(0).clamp(SMALL_BYTES, FILE_BYTES_MAX)
    }

    /// Whether the copies so far are paid for, so that another delegation may be asked for.
    pub(super) const fn is_even(&self) -> bool {
        self.0 >= 0
    }
}
