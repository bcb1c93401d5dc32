//! The search for expired files (decision 0061).
//!
//! It goes by the age and time of the last report, so that all replicas give the same answer. It
//! does not enter a directory that is too young or held, so it costs little until files expire.

use alloc::vec::Vec;

use super::age::deadline;
use super::{Head, RetainedDirectory, Searched, keys};
use crate::attributes::{FileType, Ino, Time};
use crate::errno::Errno;
use crate::layout::{self, Slot, slot_key};
use crate::operation::{OPERATION_STEPS_MAX, Outcome, Response};
use crate::state::Reader;

/// Maximum number of names and ends in one answer. It has room for as many of the longest names.
const SEARCHED_MAX: usize = 3500;

impl Reader<'_> {
    /// [`super::HistoryQuestion::Expired`].
    pub(super) fn expired(&self, directory: Ino, after: u64, older_than_secs: u64) -> Outcome {
        self.rule.may_be(0).then_some(()).ok_or(Errno::EACCES)?;
        let (tree, top) = (self.tree, self.retained_top(directory).ok_or(Errno::ESTALE)?);
        let its: RetainedDirectory = layout::load(tree, &keys::top(top)).ok_or(Errno::ESTALE)?;
        let age = Head::of(tree).unwrap_or_default().age;
        let has_passed = |since| deadline(since, its.period_secs.max(older_than_secs)) <= age.secs;
        let names = |ino, from| tree.range(&slot_key(ino, from), &slot_key(ino, u64::MAX));
        let mut open = Vec::from([names(directory, after.saturating_add(1))]);
        let (mut found, steps_max) = (Vec::new(), tree.steps() + OPERATION_STEPS_MAX / 2);
        while let Some(rest) = open.last_mut()
            && found.len() < SEARCHED_MAX
            && tree.steps() < steps_max
        {
            let Some((key, slot)) = rest.next() else {
                open.pop();
                found.push(None);
                continue;
            };
            let (_, cookie) = layout::split_two(key).expect("a slot's key has two numbers");
            let Slot { ino, kind, name } = layout::decode(slot);
            // Nobody knows the age of a placeholder.
            let is_due = self.retained(ino).and_then(|it| it.since).is_some_and(has_passed)
                && !self.is_held(ino, top);
            let is_over = |(_, until): (_, Time)| until.sec < age.time.cast_signed();
            let is_expired = is_due && self.grace(ino).is_none_or(is_over);
            found.push(Some(Searched { cookie, ino, name, is_expired }));
            if is_due && kind == FileType::Directory {
                open.push(names(ino, 0));
            } else {
                found.push(None);
            }
        }
        Ok(Response::Expired(found))
    }
}
