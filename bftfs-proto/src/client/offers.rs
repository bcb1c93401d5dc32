//! Offers of a large request to one replica, and which of its WANTs bring another copy.
//!
//! An offer follows the earlier copies on its link, so a WANT says that those were lost. It says
//! nothing of a copy that was sent after the offer. On a slow link many offers are queued, and the
//! replica answers each.

use crate::types::Mono;

#[derive(Debug, Default)]
pub(super) struct Offers {
    /// Those since the last copy.
    open: u32,
    /// Those ahead of the last copy that are still unanswered.
    ahead: u32,
    /// When that copy has arrived on any link. Offers that found the request get no answer.
    arrived_by: Mono,
}

impl Offers {
    pub(super) fn add(&mut self) {
        self.open = self.open.saturating_add(1);
    }

    /// Counts a WANT. Returns whether to send a copy, which takes at most `longest` nanoseconds.
    pub(super) fn grant(&mut self, now: Mono, longest: u64) -> bool {
        if self.ahead > 0 && now < self.arrived_by {
            self.ahead -= 1;
            return false;
        }
        let Some(ahead) = self.open.checked_sub(1) else { return false };
        *self = Self { open: 0, ahead, arrived_by: now.after(longest) };
        true
    }
}
