//! A change in a delegation: it is executed here and logged, and returns at once or when the
//! replicas have it.

use alloc::vec::Vec;
use core::mem::discriminant;

use bftfs_fs::internals::{affected_files, charge, needed};
use bftfs_fs::{Call, Errno, Ino, Lane, Operation, Outcome, Response};

use crate::faults::FileFault;

use super::cold::Way;
use super::held::{Executed, Held};
use super::log::{CALL_BYTES_MAX, Entry, NUMBERS, Prefix, size_in_log};
use super::lost::is_durable;
use super::route::rules::may_keep_rights;
use super::waits::Waiting;
use super::{Submission, WriteBehind};

/// The files and directories that an operation names and changes.
fn changed(operation: &mut Operation) -> Vec<Ino> {
    let source = usize::from(matches!(operation, Operation::Copy { .. }));
    operation.inos().skip(source).map(|ino| *ino).collect()
}

/// See [`Entry::files`].
fn ordered_with(held: &Held, operation: &mut Operation, waits: bool) -> Vec<Ino> {
    if !waits && held.file.is_none() {
        return Vec::new();
    }
    let mut files = affected_files(held.tree(), operation);
    if is_durable(operation) && operation.resendable_file().is_none() {
        files.push(NUMBERS);
    }
    files
}

/// What the log carries in place of the submission's call: a wider write, one that stands in, or
/// one that marks its file as delegated by itself.
fn logged_instead(
    held: &Held,
    call: &Call,
    widened: Option<Operation>,
    stands_in: bool,
) -> Option<Call> {
    let is_file = held.file.is_some();
    let mut operation =
        widened.or_else(|| (stands_in || is_file).then(|| call.operation.clone()))?;
    operation.inos().filter(|_| is_file).for_each(|ino| *ino = held.number());
    Some(Call { credentials: call.credentials.clone(), operation })
}

impl WriteBehind {
    /// Executes a change and logs it, once there is room for it. `call` is that of the submission,
    /// or a write in place of an allocation.
    pub(super) fn change(
        &mut self,
        last: Ino,
        mut submission: Submission,
        mut call: Call,
    ) -> Option<Outcome> {
        let held = self.held.get(&last)?;
        let Some(Way { widened, written }) = self.ages.way(self.now, held, &call.operation) else {
            return self.leave_to_replicas(last, submission);
        };
        let stands_in = discriminant(&call.operation) != discriminant(&submission.call.operation);
        let widened = logged_instead(held, &call, widened, stands_in);
        let bytes = widened.as_ref().map_or(submission.bytes, Call::encoded_len);
        // The replicas would refuse it in the log, and all changes after it.
        if bytes > CALL_BYTES_MAX || !call.operation.may_be_logged() {
            return self.leave_to_replicas(last, submission);
        }
        let waits = !self.settings.write_behind;
        let mut files = ordered_with(held, &mut call.operation, waits);
        let Some((lane, is_carried)) = self.find_room(&mut submission, &files, bytes) else {
            return self.block(submission);
        };
        let (charge, left) = (charge(&call.operation, bytes), self.budget_left());
        let (mut changed, is_durable) = (changed(&mut call.operation), is_durable(&call.operation));
        let (time, position) = (self.terms.clock.time(self.now), self.log.end());
        let returns_early = self.returns_early(held, &submission, is_carried);
        let held = self.held.get_mut(&last)?;
        let Executed { outcome, charge, steps, made } = if needed(&call.operation, charge) <= left {
            held.change(last, call, time, (charge, left), position + 1)
        } else {
            Executed::failed(Errno::ENOSPC)
        };
        match &outcome {
            _ if may_keep_rights(held, &submission.call.operation, &outcome) => {
                return self.leave_to_replicas(last, submission);
            }
            Err(Errno::ENOSPC) if !self.log.is_empty() => return self.block(submission),
            Err(Errno::ENOSPC | Errno::EBUSY) => return self.leave_to_replicas(last, submission),
            Ok(Response::Attributes(made) | Response::Unnamed(made)) => {
                changed.push(made.ino);
                files.extend((!files.is_empty()).then_some(made.ino));
            }
            Ok(_) | Err(_) => {}
        }
        self.status.local += 1;
        if outcome.is_err() {
            return Some(outcome);
        }
        let Submission { ticket, call, since, .. } = submission;
        let executed = widened.as_ref().filter(|_| stands_in).unwrap_or(&call);
        let rewritten = self.log.rewrites.count(&executed.operation, &outcome);
        let outcome = if stands_in { Ok(Response::Done) } else { outcome };
        let entry = Entry {
            position,
            last,
            time,
            rewritten,
            call,
            widened,
            bytes,
            charge,
            steps,
            changed,
            files,
            made,
            is_durable,
            awaited_by: (waits && !returns_early).then_some(ticket),
            is_in_doubt: false,
        };
        (held.until, held.changes) = (position + 1, held.changes + 1);
        self.ages.note(self.now, written);
        let prefix = self.add_to_log(lane, entry);
        if returns_early {
            return Some(outcome);
        }
        self.wait_for(prefix, Waiting::Answer { ticket, outcome, since });
        None
    }

    /// Returns the part of the log that ends with the entry.
    fn add_to_log(&mut self, lane: Lane, entry: Entry) -> Prefix {
        let prefix = Prefix(Some(lane), entry.position + 1);
        if entry.awaited_by.is_some() {
            self.uncommitted.add(prefix, &entry.call.operation, &entry.files);
        }
        self.custodies.new_names.note(&entry, &self.log);
        self.terms.clock.used(entry.time);
        self.credit.changed();
        self.credit.used(entry.bytes as u64);
        let file = self.held.get_mut(&entry.last).and_then(|held| held.file.as_mut());
        let (last, now, operation) = (entry.last, self.now, &entry.call.operation);
        let ends = file.as_ref().is_some_and(|file| file.is_ended_by(operation));
        file.filter(|_| entry.is_durable).into_iter().for_each(|it| it.note_change(operation, now));
        self.log.push(lane, entry, self.now);
        if ends {
            self.give_back(last);
        }
        self.make_room();
        prefix
    }

    /// The lane for a change of this size, and whether the link carries it in time. `None` if it
    /// has to wait.
    fn find_room(
        &self,
        submission: &mut Submission,
        files: &[Ino],
        bytes: usize,
    ) -> Option<(Lane, bool)> {
        let Some(lane) = self.log.choose(files, bytes, !submission.has_overflowed) else {
            // Its program writes much, and would get on only by small steps.
            submission.has_overflowed = submission.call.operation.data().is_some();
            return None;
        };
        let main = self.log.lane(Lane::Main).bytes;
        let is_express = lane == Lane::Express;
        let is_carried = is_express || self.pace.carries(self.now, main + size_in_log(bytes));
        // A blocked change may wait for the express lane to drain. The main one drains behind it.
        let is_in_turn = self.blocked.is_empty() || is_express && self.log.is_congested();
        let is_full = self.log.rewrites_much(lane) || !is_carried && main > 0;
        (is_in_turn && !is_full).then_some((lane, is_carried))
    }

    /// Whether a change is acknowledged before the replicas have it. One that is too large for the
    /// link never is, except for a run of appends, which was acknowledged before.
    fn returns_early(&self, held: &Held, submission: &Submission, is_carried: bool) -> bool {
        let operation = &submission.call.operation;
        if held.file.as_ref().is_some_and(|file| file.is_ended_by(operation)) {
            return false;
        }
        // After a loss, calls by such a name would not wait for what is sent again.
        let is_inside = operation.resendable_file().is_some_and(|it| !held.is_named_outside(it));
        let queues_all = self.settings.delegates || self.async_write;
        let is_queued = queues_all && matches!(operation, Operation::Write { .. });
        let may = self.settings.write_behind
            || is_inside && (submission.initializes || is_queued)
            || !is_durable(operation)
            || self.breaks(fault_of(operation));
        may && is_carried || self.appends.is_run(submission.ticket)
    }
}

/// The fault that has a change return early.
fn fault_of(operation: &Operation) -> FileFault {
    let has_names = operation.names().next().is_some();
    if has_names { FileFault::EarlyNames } else { FileFault::EarlyAttributes }
}
