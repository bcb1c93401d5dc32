//! The replicas execute the log of a holder (`behind.rs`).
//!
//! From level 2 on, a change that is refused ends all delegations of its session. So the replicas
//! always have the changes up to some moment: no later one is applied without those before it.

use alloc::vec::Vec;

use bftfs_proto::types::Wall;
use bftfs_state::Tree;
use bytes::Bytes;

use crate::attributes::{Ino, Time};
use crate::budget::{charge, execute_within};
use crate::call::Call;
use crate::errno::Errno;
use crate::layout::{self, Dentry, Inode, NAME_BYTES_MAX};
use crate::level::{Feature, has, has_operation};
use crate::operation::{
    Lane, Logged, OPERATION_STEPS_MAX, Operation, Outcome, RELEASES_MAX, Response, Rule,
};
use crate::rules::Admitted;
use crate::sessions::delegation::{
    Delegation, Holder, NUMBERS_AT_ONCE, UNSENT_BYTES_MAX, of_file, swap_next_number, unmarked_file,
};
use crate::sessions::ranges;
use crate::state::{Circumstances, Delegated, Reach, Writer, limit};

/// After so many steps, the rest of a log is left to be sent again.
pub const LOG_STEPS_MAX: u64 = limit(OPERATION_STEPS_MAX / 4, 128);
/// A log removes the garbage of at most so many operations, after its changes. In between, that
/// would use up its steps, and the holder would have to send most of it again.
const SWEEPS_MAX: usize = 16;
/// Directories that one log may return, from level 2 on. Far more than a session holds.
const RETURNS_MAX: usize = 1024;

/// The first time after this one.
fn after(time: Time) -> Time {
    Wall(time.to_wall().0.saturating_add(1)).into()
}

/// The files that an operation names: by their numbers or by names that exist.
pub fn affected_files(tree: &Tree, operation: &mut Operation) -> Vec<Ino> {
    let mut files = operation.files().unwrap_or_default();
    // A longer list is refused.
    files.truncate(RELEASES_MAX);
    for (parent, name) in operation.names().filter(|(_, name)| name.len() <= NAME_BYTES_MAX) {
        let dentry: Option<Dentry> = layout::load(tree, &layout::dentry_key(parent, name));
        files.extend(dentry.map(|dentry| dentry.ino));
    }
    files
}

impl Writer<'_> {
    /// Executes the operations of a log that were not executed yet, as far as one operation may.
    /// When all are, ends the delegations that the session returns. Without a lane, it is an
    /// [`Operation::Log`].
    pub(crate) fn replay(
        &mut self,
        (lane, first): (Option<Lane>, u64),
        entries: &[Logged],
        data: &Bytes,
        returned: &[Ino],
    ) -> Outcome {
        let before = self.reader().holder().ok_or(Errno::ESTALE)?;
        let (mut holder, has_lanes) = self.enter_lane(lane, before);
        let (mut refused, mut is_broken, mut calls) = (0, false, data.clone());
        let has_budget = has(self.tree, Feature::Budgets);
        let granted = self.tree.uncounted(|| self.reader().granted_rule());
        let must_stop = has_budget && !self.tree.uncounted(|| self.is_entitled_to_all());
        let can_pay = self.reader().can_pay_for_files(self.client);
        let is_short = !self.reader().has_room(0) || must_stop || !can_pay;
        if !is_short {
            holder.spare = UNSENT_BYTES_MAX;
        }
        let lengths = entries.iter().map(|entry| u64::from(entry.bytes));
        if has_budget && (lengths.sum::<u64>() > data.len() as u64 || returned.len() > RETURNS_MAX)
        {
            return Err(Errno::EINVAL);
        }
        for (number, entry) in (first..=u64::MAX).zip(entries) {
            let length = entry.bytes as usize;
            if length > calls.len() {
                return Err(Errno::EINVAL);
            }
            let call = calls.split_to(length);
            if number < holder.executed {
                continue;
            }
            // An earlier log is missing, or this one is too much for one operation.
            if number > holder.executed || self.tree.steps() - self.began > LOG_STEPS_MAX {
                break;
            }
            // The time is what the holder says, within what is possible.
            holder.last = Time::from(entry.time).max(after(holder.last)).min(self.now);
            if has_lanes && !is_broken {
                holder.last = holder.last.max(after(self.last_change(&call))).min(self.now);
            }
            holder.executed += 1;
            let outcome = if is_broken {
                Err(Errno::ESTALE)
            } else if has_budget {
                self.replay_within((&call, &granted), &mut holder, is_short)
            } else {
                self.replay_at_level_1(&call, holder.last, is_short.then_some(&mut holder.spare))
            };
            // Mounts of release da18de4 log locks. No later change depends on one.
            let is_of_lock = matches!(outcome, Err(Errno::EAGAIN | Errno::EDEADLK | Errno::ENOLCK));
            // A log that misses a block is discarded. It goes on to find the other ones.
            is_broken |= has_budget && outcome.is_err() && !is_of_lock && !self.tree.has_missed();
            refused += u32::from(outcome.is_err());
        }
        let executed = holder.executed;
        self.leave_lane(lane, before, holder);
        if has_budget {
            self.removals *= entries.len().clamp(1, SWEEPS_MAX);
        }
        if has_budget && is_short {
            // An administrator may have lowered the quota below what was acknowledged.
            self.set_quota(None, None);
        }
        // Nobody has told it if a directory was moved, or its rule was narrowed at level 1. And its
        // budget does not bound what snapshots keep of its files.
        if must_stop || is_short && self.newest.is_some() {
            self.want_own();
        }
        if is_broken {
            self.end_delegations();
        } else if refused > 0 {
            self.tear_delegations();
        }
        if executed >= first.saturating_add(entries.len() as u64) {
            returned.iter().for_each(|top| self.take_back(*top));
        }
        Ok(match lane {
            None => Response::Replayed { executed, refused, is_short },
            Some(_) => {
                Response::LaneReplayed { executed, refused, is_short, time: self.now, closed: None }
            }
        })
    }

    /// The holder with the count and the time of a lane, and whether it uses both.
    fn enter_lane(&self, lane: Option<Lane>, holder: Holder) -> (Holder, bool) {
        let key = layout::express_key(self.session);
        if lane != Some(Lane::Express) {
            return (holder, has(self.tree, Feature::Lanes) && self.tree.contains(&key));
        }
        let (executed, last) = layout::load(self.tree, &key).unwrap_or_default();
        (Holder { executed, last, ..holder }, true)
    }

    fn leave_lane(&mut self, lane: Option<Lane>, before: Holder, mut after: Holder) {
        if lane == Some(Lane::Express) {
            let key = layout::express_key(self.session);
            layout::store(self.tree, &key, &(after.executed, after.last));
            (after.executed, after.last) = (before.executed, before.last);
        }
        self.save_holder(before, after);
    }

    /// The latest ctime of the files of a logged call. The other lane may have set it, and a faulty
    /// holder could hide a change behind a time that a snapshot has seen.
    fn last_change(&self, call: &Bytes) -> Time {
        let Ok(mut call) = Call::decode(call) else { return Time::default() };
        self.unmark(&mut call.operation);
        self.tree.uncounted(|| {
            let files = affected_files(self.tree, &mut call.operation).into_iter();
            let inodes = files.filter_map(|ino| layout::load(self.tree, &layout::inode_key(ino)));
            inodes.map(|inode: Inode| inode.ctime).max().unwrap_or_default()
        })
    }

    /// Ends a delegation that the session returns by the number of its directory, or by the next
    /// one if it may have used numbers for files that it has not sent. A file has a marked number.
    fn take_back(&mut self, ino: Ino) {
        if let Some(ino) = unmarked_file(ino)
            && let Some(file) = of_file(self.tree, ino).filter(|it| it.session == self.session)
        {
            self.end_delegation(ino, &file, true);
        } else if let Some((last, delegation)) = self.reader().delegation(ino)
            && delegation.session == self.session
            && !delegation.is_file()
            && (delegation.top == ino
                || delegation.top.0 + 1 == ino.0 && has(self.tree, Feature::UnsentNumbers))
        {
            self.end_delegation(last, &delegation, delegation.top == ino);
        }
    }

    /// Executes a logged operation under the rule of its grant, and takes its bytes from `spare`.
    /// While there is room for all holders, it may take more.
    fn replay_within(
        &mut self,
        (call, rule): (&Bytes, &Rule),
        Holder { last: time, spare, .. }: &mut Holder,
        is_short: bool,
    ) -> Outcome {
        let mut decoded = Call::decode(call).map_err(|_| Errno::EOPNOTSUPP)?;
        if !decoded.operation.may_be_logged() || !has_operation(self.tree, &decoded.operation) {
            return Err(Errno::EOPNOTSUPP);
        }
        let charge = charge(&decoded.operation, call.len());
        if is_short && charge > *spare {
            return Err(Errno::ENOSPC);
        }
        let (last, delegation) = self.delegation_of(&mut decoded.operation)?;
        let Delegation { top, since, .. } = delegation;
        let file_time = delegation.is_file().then_some(self.now);
        let reach = Reach::Delegated(Delegated { top, last, since, room: None, file_time });
        let circumstances = self.circumstances(self.time_of(&mut decoded.operation, *time, since));
        let mut admitted = Admitted::by_holder(decoded, reach, rule)?;
        admitted.sweeps = false;
        if circumstances.now != *time && has(self.tree, Feature::RisingTimes) {
            // Or the next change could get the same ctime, and hide behind it after a snapshot.
            *time = circumstances.now;
        }
        self.with_numbers_of((last, delegation), |fs| {
            let budget = (charge, *spare);
            let (outcome, taken) =
                execute_within(fs.tree, &circumstances, admitted, budget, fs.nudges);
            // Mounts of release da18de4 count only the charge. The rest matters for the quota,
            // and for the reservation of a file.
            let is_free = fs.reader().has_quota_for_holders() && !delegation.is_file();
            let taken = if is_free { charge } else { taken };
            *spare = spare.saturating_sub(taken);
            outcome
        })
    }

    /// The time of a change in a delegation that was granted at `since`. It is never that of
    /// another change that anybody has seen.
    fn time_of(&self, operation: &mut Operation, claimed: Time, since: Time) -> Time {
        let first = after(since);
        let has_first = |ino: &Ino| {
            let inode = self.tree.uncounted(|| layout::load(self.tree, &layout::inode_key(*ino)));
            inode.is_some_and(|inode: Inode| inode.ctime == first)
        };
        // Below level 4, a change could get the first time without a note in its holder's record.
        let is_taken = claimed <= first
            && has(self.tree, Feature::RisingTimes)
            && operation.files().iter().flatten().any(has_first);
        if is_taken { after(first) } else { first.max(claimed) }.min(self.now)
    }

    /// The delegation of this session in which a logged operation is executed. Of a read, only its
    /// update of atime is left.
    pub(crate) fn delegation_of(
        &self,
        operation: &mut Operation,
    ) -> Result<(Ino, Delegation), Errno> {
        let is_of_file = self.unmark(operation);
        let files = operation.files().ok_or(Errno::EINVAL)?;
        let first = files.first().ok_or(Errno::EINVAL)?;
        let (last, delegation) = self.reader().delegation(*first).ok_or(Errno::ESTALE)?;
        if delegation.session != self.session || delegation.is_file() != is_of_file {
            return Err(Errno::ESTALE);
        }
        let end = ranges::end(self.tree, last, delegation.next);
        if !delegation.is_file() && delegation.next + NUMBERS_AT_ONCE > end {
            return Err(Errno::ENOSPC);
        }
        operation.only_touch();
        Ok((last, delegation))
    }

    /// Takes the marks off those numbers in a logged operation whose files are delegated by
    /// themselves. Returns whether there are any. No other delegation has a marked number.
    fn unmark(&self, operation: &mut Operation) -> bool {
        let unmark = |has_any, ino: &mut Ino| {
            let file = unmarked_file(*ino).filter(|file| of_file(self.tree, *file).is_some());
            *ino = file.unwrap_or(*ino);
            has_any || file.is_some()
        };
        operation.inos().fold(false, unmark)
    }

    pub(crate) fn circumstances(&self, now: Time) -> Circumstances {
        let &Self { client, session, seq, founders, .. } = self;
        Circumstances { client, session, now, seq, founders }
    }

    /// Gives new files the numbers of a delegation.
    pub(crate) fn with_numbers_of(
        &mut self,
        (last, delegation): (Ino, Delegation),
        change: impl FnOnce(&mut Self) -> Outcome,
    ) -> Outcome {
        if delegation.is_file() {
            return change(self);
        }
        let shared = swap_next_number(self.tree, delegation.next);
        let outcome = change(self);
        let next = swap_next_number(self.tree, shared);
        if next != delegation.next {
            let mut moved = delegation;
            moved.next = next;
            layout::store(self.tree, &layout::delegation_key(last), &moved);
        }
        outcome
    }
}
