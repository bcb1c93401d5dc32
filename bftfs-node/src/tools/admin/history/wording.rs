//! Says what a change of snapshots or retention does, and why the replicas have refused one.

use std::cmp::Ordering;

use bftfs_fs::Errno;
use bftfs_fs::history::{
    FOR_EVER, History, HistoryChange, MANUAL_MAX, REMOVED_MAX, RETAINED_MAX, SCHEDULED_MAX, places,
};
use bftfs_proto::types::Wall;

use crate::history::quoted_path;
use crate::period::{Period, date};

pub(super) const SEE_LIST: &str = "see `bftfs-node admin snapshot list`";

/// Says what an administrator approves. `before` is what it changes, which the log does not know.
pub(in crate::tools::admin) fn describe(
    change: &HistoryChange,
    before: Option<&History>,
) -> String {
    match *change {
        HistoryChange::Take { ref name, keep_secs } => {
            format!("take the snapshot {name:?}, and keep it {}", Period(keep_secs).how_long())
        }
        HistoryChange::Remove { ref numbers } => {
            let all: Vec<_> = numbers.iter().map(|&number| snapshot(number, before)).collect();
            match &all[..] {
                [only] => format!("remove the snapshot {only}"),
                _ => format!("remove {} snapshots: {}", all.len(), all.join(", ")),
            }
        }
        HistoryChange::Schedule { ref name, every_secs, keep_secs } => {
            let (new, old) = (terms(every_secs, keep_secs), former_terms(name, before));
            format!("have the schedule {name:?} take snapshots {new}{old}")
        }
        HistoryChange::Unschedule { ref name } => {
            format!("end the schedule {name:?}{}", former_terms(name, before))
        }
        HistoryChange::Retain { ref name, period_secs, owner } => {
            let ends = if period_secs == 0 { "; all in it can be removed at once" } else { "" };
            retention(name, Period(period_secs), owner, before) + ends
        }
        _ => format!("{change:?}"),
    }
}

fn snapshot(number: u64, before: Option<&History>) -> String {
    match before.map(|before| before.snapshots.iter().find(|it| it.number == number)) {
        Some(Some(found)) => format!("{:?} of {}", found.name, date(found.time)),
        Some(None) => format!("number {number} (it is gone)"),
        // Its name went with it, but numbers follow the agreed time.
        None => format!("number {number} of {}", date(Wall(number).into())),
    }
}

fn terms(every_secs: u64, keep_secs: u64) -> String {
    format!("every {}, kept {}", Period(every_secs), Period(keep_secs).how_long())
}

fn former_terms(name: &str, before: Option<&History>) -> String {
    let old = before.and_then(|before| before.schedules.iter().find(|it| it.name == name));
    old.map(|old| format!(" (until now {})", terms(old.every_secs, old.keep_secs)))
        .unwrap_or_default()
}

fn retention(
    name: &[u8],
    new: Period,
    owner: Option<(u32, u32)>,
    before: Option<&History>,
) -> String {
    let (path, how_long) = (quoted_path(name), new.how_long());
    let owned = |(uid, gid): (u32, u32)| format!(" with the owner {uid}:{gid}");
    let Some(before) = before else {
        return format!("retain {path}{} {how_long}", owner.map(owned).unwrap_or_default());
    };
    let Some(old) = before.retained.iter().find(|it| it.name == name) else {
        let owned = owned(owner.unwrap_or_default());
        return format!("make the directory {path}{owned}, and retain it {how_long}");
    };
    let old = Period(old.period_secs);
    match new.0.cmp(&old.0) {
        Ordering::Less => format!("SHORTEN the retention of {path} from {old} to {new}"),
        Ordering::Equal => format!("retain {path} {how_long}, as before"),
        Ordering::Greater => format!("extend the retention of {path} from {old} to {new}"),
    }
}

/// What an error of the replicas means, and what to do.
pub(super) fn refusal(change: &HistoryChange, errno: Errno, before: &History) -> String {
    match (change, errno) {
        (HistoryChange::Take { name, .. }, Errno::EEXIST) => {
            format!("there is a snapshot {name:?} already: choose another name")
        }
        (HistoryChange::Take { .. }, Errno::ERANGE) => format!(
            "there can be {MANUAL_MAX} snapshots beside those of schedules: remove one, or wait \
             until one expires"
        ),
        (HistoryChange::Remove { .. }, Errno::ENOENT) => {
            format!("one of these snapshots is gone: ask again without it; {SEE_LIST}")
        }
        (HistoryChange::Remove { numbers }, Errno::ERANGE) => {
            format!("name at most {REMOVED_MAX} snapshots at once, not {}", numbers.len())
        }
        (HistoryChange::Schedule { keep_secs: FOR_EVER, .. }, Errno::ERANGE) => {
            "the snapshots of a schedule must expire: give --keep a period, like 1y".to_owned()
        }
        (HistoryChange::Schedule { name, every_secs, keep_secs }, Errno::ERANGE) => {
            let others = before.schedules.iter().filter(|other| other.name != *name);
            let taken: u64 = others.map(|it| places(it.every_secs, it.keep_secs)).sum();
            format!(
                "the schedule {name:?} would have up to {} snapshots at once, and {} of the \
                 {SCHEDULED_MAX} places for schedules are free: raise --every or lower --keep",
                places(*every_secs, *keep_secs),
                SCHEDULED_MAX.saturating_sub(taken)
            )
        }
        (HistoryChange::Unschedule { name }, Errno::ENOENT) => {
            format!("there is no schedule {name:?}: {SEE_LIST}")
        }
        (HistoryChange::Retain { name, .. }, _) => refused_retention(&quoted_path(name), errno),
        _ => format!("cannot {}: {errno}", describe(change, Some(before))),
    }
}

fn refused_retention(path: &str, errno: Errno) -> String {
    match errno {
        Errno::EEXIST => format!(
            "{path} exists, and only a new directory can be retained: rename it, repeat this, and \
             copy its files in"
        ),
        Errno::EINVAL => {
            format!("{path} has another owner: leave out --owner, and use chown on a mount")
        }
        Errno::ERANGE => format!(
            "there can be {RETAINED_MAX} retained directories: use a subdirectory of one for {path}"
        ),
        Errno::ENAMETOOLONG => format!("the name {path} is too long: choose a shorter one"),
        Errno::ENOSPC => format!("there is no room for {path}: see `bftfs-node admin capacity`"),
        _ => format!("cannot retain {path}: {errno}"),
    }
}
