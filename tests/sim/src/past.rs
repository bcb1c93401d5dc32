//! I46 to I49: snapshots and retained directories, in a run that is shorter than any period.
//!
//! The model of a snapshot is a whole copy: the live files of the state in which it was taken.
//!
//! `tests/scripted/periods.rs` covers expiry.

use std::collections::{BTreeMap, BTreeSet};

use bftfs_fs::history::{HistoryChange, history};
use bftfs_fs::{
    Call, DirectoryEntry, Errno, Ino, Operation, Outcome, ROOT, Response, Time, Touch,
    decode_outcome, inspect, unsent_bytes,
};
use bftfs_fs_reference::looks;
use bftfs_proto::Tree;
use bytes::Bytes;

use crate::coverage::Sight;
use crate::invariants::Violation;
use crate::linear::Calls;

/// So much of each file is compared, and of each listing.
const COMPARED_BYTES: u32 = 1 << 17;

/// Judges the calls of root, and the states after each step of the decided order. The name of a
/// snapshot or schedule is the ticket that asked for it, and [`Operation::Null`] is an fsync.
/// Returns what there was to judge.
///
/// # Errors
/// The violation.
pub fn judge(
    calls: &Calls,
    mount_of: fn(u64) -> u64,
    states: &[&Tree],
) -> Result<BTreeSet<Sight>, Violation> {
    let Some(&end) = states.last() else { return Ok(BTreeSet::new()) };
    let calls = calls.iter().filter_map(|(ticket, call)| {
        let response = call.response.as_ref();
        Some(Decoded {
            ticket,
            mount: mount_of(ticket),
            operation: Call::decode(&call.operation).ok()?.operation,
            outcome: response.and_then(|(result, _)| decode_outcome(result).ok()),
            invoked: call.invoked,
            responded: response.map_or(u64::MAX, |(_, at)| *at),
        })
    });
    let mut checker = Checker { calls: &calls.collect::<Vec<_>>(), end, sights: BTreeSet::new() };
    for life in lives(states) {
        checker.never_changes(&life)?;
        checker.has_what_was_synced(&life)?;
        checker.is_read_until_removed(&life)?;
    }
    checker.retains(states)?;
    Ok(checker.sights)
}

/// A call. Without an outcome, it may take effect at any later time.
struct Decoded {
    ticket: u64,
    mount: u64,
    operation: Operation,
    outcome: Option<Outcome>,
    invoked: u64,
    responded: u64,
}

impl Decoded {
    fn succeeded(&self) -> bool {
        matches!(self.outcome, Some(Ok(_)))
    }

    fn removes(&self, number: u64) -> bool {
        matches!(&self.operation, Operation::ChangeHistory(HistoryChange::Remove { numbers })
            if numbers.contains(&number) && !matches!(self.outcome, Some(Err(_))))
    }

    /// The file and the bytes of an append that was acknowledged.
    fn append(&self) -> Option<(Ino, &Bytes)> {
        let Operation::Write { ino, append: true, data, .. } = &self.operation else { return None };
        self.succeeded().then_some((*ino, data))
    }
}

/// A snapshot, with the first and the last state that have it.
struct Life<'a> {
    number: u64,
    name: String,
    is_scheduled: bool,
    first: &'a Tree,
    last: &'a Tree,
}

fn lives<'a>(states: &[&'a Tree]) -> impl Iterator<Item = Life<'a>> {
    let mut lives = BTreeMap::new();
    for &state in states {
        for it in history(state).snapshots {
            let (number, is_scheduled) = (it.number, it.taken_by.is_none());
            let new = Life { number, name: it.name, is_scheduled, first: state, last: state };
            lives.entry(number).or_insert(new).last = state;
        }
    }
    lives.into_values()
}

impl Life<'_> {
    /// I46: it answers as the live files did, but has none that were without a name.
    fn judge_answer(&self, read: &Operation, found: Outcome) -> Result<(), Violation> {
        let is_nameless = |ino| {
            let file = inspect(self.first, None, &Operation::Getattr { ino });
            matches!(file, Ok(Response::Attributes(file)) if file.nlink == 0)
        };
        let is_hidden = subject(read).is_some_and(is_nameless);
        let live = if is_hidden { Err(Errno::ESTALE) } else { inspect(self.first, None, read) };
        let (found, live) = (found.map(without_atime), live.map(without_atime));
        if found == live {
            return Ok(());
        }
        Err(format!("I46: {read:?} in snapshot {} gives {found:?}, not {live:?}", self.name))
    }
}

/// The file or directory that an operation reads, writes or removes a name from.
fn subject(operation: &Operation) -> Option<Ino> {
    let (Operation::Getattr { ino }
    | Operation::Read { ino, .. }
    | Operation::Readlink { ino, .. }
    | Operation::Readdir { ino, .. }
    | Operation::Listxattr { ino }
    | Operation::Getxattr { ino, .. }
    | Operation::Lookup { parent: ino, .. }
    | Operation::Write { ino, .. }
    | Operation::Unlink { parent: ino, .. }) = *operation
    else {
        return None;
    };
    Some(ino)
}

/// A snapshot shows its own time there.
fn without_atime(mut response: Response) -> Response {
    match &mut response {
        Response::Attributes(file) => file.atime = Time::default(),
        Response::Entries { entries, .. } => {
            let files = entries.iter_mut().filter_map(|entry| entry.attributes.as_mut());
            files.for_each(|file| file.atime = Time::default());
        }
        _ => {}
    }
    response
}

/// The live entries of a directory, and of all below it.
fn below(state: &Tree, ino: Ino) -> Vec<DirectoryEntry> {
    let (bytes_max, touch) = (COMPARED_BYTES, Touch::Never);
    let list = Operation::Readdir { ino, cookie: 0, bytes_max, plus: false, touch };
    let Ok(Response::Entries { entries, .. }) = inspect(state, None, &list) else {
        return Vec::new();
    };
    let entries = entries.into_iter().filter(|entry| entry.name != "." && entry.name != "..");
    entries.flat_map(|entry| below(state, entry.ino).into_iter().chain([entry])).collect()
}

/// Empty if there is no such regular file.
fn contents(state: &Tree, snapshot: Option<u64>, ino: Ino) -> Bytes {
    let read = Operation::Read { ino, offset: 0, length: COMPARED_BYTES, touch: Touch::Never };
    match inspect(state, snapshot, &read) {
        Ok(Response::Data(contents)) => contents.to_bytes(),
        _ => Bytes::new(),
    }
}

fn has_append(state: &Tree, snapshot: Option<u64>, (ino, data): (Ino, &Bytes)) -> bool {
    contents(state, snapshot, ino).windows(data.len()).any(|part| part == data)
}

struct Checker<'a> {
    calls: &'a [Decoded],
    /// The last state.
    end: &'a Tree,
    sights: BTreeSet<Sight>,
}

impl Checker<'_> {
    fn see(&mut self, sight: Sight, is_seen: bool) {
        self.sights.extend(is_seen.then_some(sight));
    }

    /// I46: all its files are at its end as they were, and only an administrator ends it.
    fn never_changes(&mut self, life: &Life<'_>) -> Result<(), Violation> {
        let inos = below(life.first, ROOT).into_iter().map(|entry| entry.ino).chain([ROOT]);
        for read in inos.flat_map(|ino| looks(ino, COMPARED_BYTES, &["user.a"])) {
            life.judge_answer(&read, inspect(life.last, Some(life.number), &read))?;
        }
        self.see(Sight::Scheduled, life.is_scheduled);
        self.see(Sight::BesideHolder, unsent_bytes(life.first) > 0);
        let stays = history(self.end).snapshots.iter().any(|it| it.number == life.number);
        if stays || self.calls.iter().any(|call| call.removes(life.number)) {
            return Ok(());
        }
        Err(format!("I46: snapshot {} is gone, and no administrator has removed it", life.name))
    }

    /// I47. Whether an append may be missing in the live file, too, is a matter of I10.
    fn has_what_was_synced(&mut self, life: &Life<'_>) -> Result<(), Violation> {
        let (calls, name) = (self.calls, &life.name);
        let ticket = name.split('-').next().and_then(|ticket| ticket.parse().ok());
        let request = calls.iter().find(|call| Some(call.ticket) == ticket);
        let request = request.ok_or_else(|| format!("I4: nobody has asked for snapshot {name}"))?;
        let syncs = calls.iter().filter(|call| {
            call.operation == Operation::Null
                && call.succeeded()
                && call.responded < request.invoked
        });
        for (call, append) in calls.iter().filter_map(|call| Some((call, call.append()?))) {
            let covers = |sync: &Decoded| sync.mount == call.mount && call.responded < sync.invoked;
            if syncs.clone().any(covers) && has_append(self.end, None, append) {
                self.sights.insert(Sight::Synced);
                if !has_append(life.last, Some(life.number), append) {
                    return Err(format!("I47: snapshot {name} lacks the synced {}", call.ticket));
                }
            }
        }
        Ok(())
    }

    /// I46 for what mounts have read, and I48: after its removal it is neither read nor listed.
    fn is_read_until_removed(&mut self, life: &Life<'_>) -> Result<(), Violation> {
        let removals = self.calls.iter().filter(|call| call.removes(life.number));
        let doomed = removals.clone().map(|call| call.invoked).min().unwrap_or(u64::MAX);
        let gone = removals.map(|call| call.responded).min().unwrap_or(u64::MAX);
        let mut answered = Vec::new();
        for call in self.calls {
            let Some(outcome) = &call.outcome else { continue };
            let mut is_served = matches!(outcome, Ok(Response::Snapshots(listed))
                if listed.iter().any(|(number, _)| *number == life.number));
            if let Some((_, read)) = call.operation.split_at().filter(|at| at.0 == life.number) {
                let question = (call.mount, &call.operation);
                self.see(Sight::RemovedRead, gone < call.invoked && answered.contains(&question));
                is_served = *outcome != Err(Errno::ESTALE);
                if is_served || call.responded < doomed {
                    life.judge_answer(&read, outcome.clone())?;
                }
                if outcome.is_ok() {
                    answered.push(question);
                    let has_changed = life.judge_answer(&read, inspect(life.last, None, &read));
                    self.see(Sight::PastRead, has_changed.is_err());
                }
            }
            if is_served && gone < call.invoked {
                return Err(format!(
                    "I48: {} sees the removed snapshot {}",
                    call.ticket, life.name
                ));
            }
        }
        Ok(())
    }

    /// I49: no step takes a retained name or byte, and no acknowledged append is missing.
    fn retains(&mut self, states: &[&Tree]) -> Result<(), Violation> {
        let mut files = BTreeMap::new();
        for (step, state) in states.iter().enumerate() {
            let before = std::mem::replace(&mut files, retained(state));
            for (file, old) in before {
                let new = files.get(&file);
                if !new.is_some_and(|new| new.starts_with(&old)) {
                    return Err(format!("I49: step {step} turns {old:?} in {file:?} into {new:?}"));
                }
            }
        }
        let is_retained = |ino| files.keys().any(|(_, file)| *file == ino);
        for call in self.calls.iter().filter(|it| subject(&it.operation).is_some_and(is_retained)) {
            self.see(Sight::Refused, call.outcome == Some(Err(Errno::EPERM)));
            self.see(Sight::Appended, call.append().is_some());
            if call.append().is_some_and(|append| !has_append(self.end, None, append)) {
                return Err(format!("I49: append {} to a retained file is lost", call.ticket));
            }
        }
        Ok(())
    }
}

/// The contents of all that is retained, by the name that leads to it and its number.
fn retained(state: &Tree) -> BTreeMap<(Bytes, Ino), Bytes> {
    let mut names = Vec::new();
    for top in history(state).retained {
        let lookup = Operation::Lookup { parent: ROOT, name: top.name.clone() };
        if let Ok(Response::Attributes(found)) = inspect(state, None, &lookup) {
            names.push((top.name, found.ino));
            names.extend(below(state, found.ino).into_iter().map(|entry| (entry.name, entry.ino)));
        }
    }
    names.into_iter().map(|(name, ino)| ((name, ino), contents(state, None, ino))).collect()
}
