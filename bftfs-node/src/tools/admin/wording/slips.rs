//! Warnings about changes that are valid, but probably not what was meant.

use bftfs_fs::history::{History, HistoryChange, is_snapshot_name};
use bftfs_fs::{Capacity, Operation};
use bftfs_node_server::history::quoted_path;
use bftfs_node_server::period::HistoryPeriod;
use indicatif::BinaryBytes;

use super::review::Review;
use crate::tools::admin::connection::clients::is_admin;
use crate::tools::admin::connection::requests::Requests;

/// Shorter names often differ in one letter on purpose.
const MISTYPED_BYTES_MIN: usize = 5;

pub(crate) struct Slip {
    pub(crate) what: String,
    /// What undoes the change once it is made.
    pub(crate) undo: String,
}

impl Slip {
    fn new(what: String, command: &str) -> Self {
        Self { what, undo: format!("`bftfs-node admin {command}`") }
    }

    /// The slips in a change, beside `all` requests.
    pub(crate) fn of_change(review: &Review, change: &Operation, all: &Requests) -> Vec<Self> {
        if let Operation::SetCapacity { bytes, inodes, memory_bytes } = *change
            && let Some(now) = &review.capacity
        {
            of_capacity([bytes, inodes, memory_bytes], now, review.reserved)
        } else if let (Operation::ChangeHistory(change), Some(now)) = (change, &review.history) {
            of_history(change, now, all)
        } else if let Operation::SetApprovals { needed: needed @ 2.. } = *change
            && needed != all.needed
            && review.clients.iter().filter(|it| is_admin(&it.client)).count() == needed as usize
        {
            let what = format!(
                "all {needed} administrators are needed, so until another is appointed, one lost \
                 key stops all approvals"
            );
            vec![Self::new(what, &format!("approvals {}", all.needed))]
        } else {
            Vec::new()
        }
    }
}

fn of_capacity(new: [Option<u64>; 3], now: &Capacity, reserved: [u64; 3]) -> Vec<Slip> {
    let parts = [
        ("bytes", true, now.bytes, now.used_bytes),
        ("inodes", false, now.inodes, now.used_inodes),
        ("memory", true, now.memory_bytes, now.used_memory_bytes),
    ];
    let slips = parts.into_iter().zip(new).zip(reserved).filter_map(|((part, new), reserved)| {
        let (option, is_size, old, used) = part;
        let new = new.filter(|new| *new != old)?;
        let shown = |it: u64| if is_size { BinaryBytes(it).to_string() } else { it.to_string() };
        let is_full = new <= used.saturating_add(reserved);
        let reserved = (reserved > 0).then(|| format!(" and {} reserved", shown(reserved)));
        let what = format!(
            "--{option} is {}. With {} in use{}, that leaves no room for new files",
            shown(new),
            shown(used),
            reserved.unwrap_or_default()
        );
        let unit = if is_size { "B" } else { "" };
        is_full.then(|| Slip::new(what, &format!("capacity --{option} {old}{unit}")))
    });
    slips.collect()
}

fn of_history(change: &HistoryChange, now: &History, all: &Requests) -> Vec<Slip> {
    use HistoryChange::{Retain, RetainWith, Schedule};
    let mut directories: Vec<_> = now.retained.iter().map(|it| &it.name[..]).collect();
    let mut schedules: Vec<_> = now.schedules.iter().map(|it| it.name.as_str()).collect();
    for request in &all.waiting {
        if let Operation::ChangeHistory(Retain { name, .. } | RetainWith { name, .. }) =
            &request.change
        {
            directories.push(name);
        } else if let Operation::ChangeHistory(Schedule { name, .. }) = &request.change {
            schedules.push(name);
        }
    }
    match change {
        Schedule { name, every_secs, keep_secs } => of_schedule(
            name,
            (HistoryPeriod(*every_secs), HistoryPeriod(*keep_secs)),
            now,
            &schedules,
        ),
        Retain { name, period_secs, .. } | RetainWith { name, period_secs, .. } => {
            Vec::from_iter(of_retention(name, HistoryPeriod(*period_secs), now, &directories))
        }
        _ => Vec::new(),
    }
}

fn of_schedule(
    name: &str,
    (every, keep): (HistoryPeriod, HistoryPeriod),
    now: &History,
    names: &[&str],
) -> Vec<Slip> {
    let old = now.schedules.iter().find(|it| it.name == name);
    let old = old.map(|old| (HistoryPeriod(old.every_secs), HistoryPeriod(old.keep_secs)));
    let undo = match old {
        Some((a, b)) if (a.0, b.0) == (every.0, keep.0) => return Vec::new(),
        Some((every, keep)) => format!("snapshot schedule {name} --every {every} --keep {keep}"),
        None => format!("snapshot unschedule {name}"),
    };
    let gaps = (keep.0 < every.0).then(|| {
        format!(
            "--keep {keep} is shorter than --every {every}, so a snapshot may be gone before the \
             next is taken"
        )
    });
    let alike =
        names.iter().find(|it| old.is_none() && is_mistyped(name.as_bytes(), it.as_bytes()));
    let alike = alike.map(|other| format!("{name:?} is a new schedule beside {other:?}"));
    gaps.into_iter().chain(alike).map(|what| Slip::new(what, &undo)).collect()
}

fn of_retention(name: &[u8], new: HistoryPeriod, now: &History, names: &[&[u8]]) -> Option<Slip> {
    let (path, word) = (quoted_path(name), word(name));
    if let Some(old) = now.retained.iter().find(|it| it.name == name) {
        let old = HistoryPeriod(old.period_secs);
        let what = format!("existing files in {path} can be removed after {new} too, not {old}");
        return (1..old.0)
            .contains(&new.0)
            .then(|| Slip::new(what, &format!("retain {word} --for {old}")));
    }
    let other = quoted_path(names.iter().find(|other| is_mistyped(name, other))?);
    Some(Slip {
        what: format!("{path} is a new, empty directory, and this does not change {other}"),
        undo: format!("`bftfs-node admin retain {word} --for 0`, and then rmdir on a mount"),
    })
}

/// A name in a command, if that is safe to paste into a shell.
fn word(name: &[u8]) -> &str {
    str::from_utf8(name).ok().filter(|name| is_snapshot_name(name)).unwrap_or("NAME")
}

/// Whether two names differ only in case, or in one wrong, missing or swapped character. Digits
/// differ on purpose, as in `logs-2027`.
fn is_mistyped(one: &[u8], other: &[u8]) -> bool {
    let lower = [one, other].map(<[u8]>::to_ascii_lowercase);
    let (mut left, mut right) = (&lower[0][..], &lower[1][..]);
    while !left.is_empty() && left.first() == right.first() {
        (left, right) = (&left[1..], &right[1..]);
    }
    while !left.is_empty() && left.last() == right.last() {
        (left, right) = (&left[..left.len() - 1], &right[..right.len() - 1]);
    }
    let is_near = match (left, right) {
        ([], []) => return one != other,
        ([] | [_], [] | [_]) => true,
        ([a, b], [c, d]) => (a, b) == (d, c),
        _ => false,
    };
    is_near
        && one.len().max(other.len()) >= MISTYPED_BYTES_MIN
        && !left.iter().chain(right).any(u8::is_ascii_digit)
}
