//! Says what a change of snapshots or retention does, and why the replicas have refused one.

use std::cmp::Ordering;

use bftfs_fs::history::{
    Balance, FOR_EVER, HOLDS_MAX, History, HistoryChange, MANUAL_MAX, PATH_BYTES_MAX,
    PATH_NAMES_MAX, REMOVED_MAX, RESERVATIONS_MAX, RETAINED_MAX, SubtreeAdmission, places,
};
use bftfs_fs::registry::SUBTREE_NAMES_MAX;
use bftfs_fs::succession::{RESUMED, is_archive};
use bftfs_fs::{AdminLogEntry, Errno, Ino, Operation, RANGES_MAX};
use bftfs_node_server::history::quoted_path;
use bftfs_node_server::period::{HistoryPeriod, date};
use bftfs_node_server::reservations::{payer, size};
use bftfs_proto::types::{ClientId, Wall};

use crate::tools::admin::connection::TOO_EARLY;

pub(crate) const SEE_LIST: &str = "see `bftfs-node admin snapshot list`";
const SEE_RETAINED: &str = "see `bftfs-node admin retained`";
const SEE_RESERVED: &str = "see `bftfs-node admin reservations`";

/// Says what an administrator approves. `before` is what it changes, which the log does not know.
pub(crate) fn describe(change: &HistoryChange, before: Option<&History>) -> String {
    match *change {
        HistoryChange::Take { ref name, keep_secs } => {
            format!(
                "take the snapshot {name:?}, and keep it {}",
                HistoryPeriod(keep_secs).how_long()
            )
        }
        HistoryChange::Remove { ref numbers } => {
            removal(numbers.iter().map(|&number| snapshot(number, before)))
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
            retention(name, HistoryPeriod(period_secs), owner, before) + ends
        }
        HistoryChange::RetainWith { ref name, period_secs, owner, is_append_only, grace_secs } => {
            let plain = HistoryChange::Retain { name: name.clone(), period_secs, owner };
            describe(&plain, before) + &options(is_append_only, grace_secs)
        }
        HistoryChange::Reserve { ref name, client, balance } => reservation(name, client, balance),
        HistoryChange::Restored { backup: RESUMED } => "the restored cluster begins to run".into(),
        HistoryChange::Restored { backup } if is_archive(&backup) => {
            "IMPORT an archive of this time, which nobody has signed".into()
        }
        HistoryChange::Readmit { .. } => "readmit the users who wait since the restore".into(),
        HistoryChange::Restored { backup } => {
            format!("RESTORE the backup of this time, digest {backup}; what followed it is gone")
        }
        HistoryChange::Hold { ref path } => format!("put {} on hold", quoted_path(path)),
        HistoryChange::Release { ref path } => format!("RELEASE the hold of {}", quoted_path(path)),
        HistoryChange::Erase { ref path, ino: Ino(0) } => format!("ERASE {}", quoted_path(path)),
        HistoryChange::EraseAll { ref path, asked, is_forced } => format!(
            "ERASE {} and all below it as of {}, also from every snapshot{}",
            quoted_path(path),
            date(asked),
            if is_forced { "; by FORCE, with files that change or had other paths" } else { "" }
        ),
        HistoryChange::Erase { ref path, ino } => {
            format!("ERASE {} (inode {ino})", quoted_path(path))
        }
        HistoryChange::Close { ref path } => format!("close {}", quoted_path(path)),
        HistoryChange::Admit(ref it) => {
            format!("admit {:?} to {}", it.record.name, quoted_path(&it.path))
        }
    }
}

fn options(is_append_only: Option<bool>, grace_secs: Option<u64>) -> String {
    let kind =
        is_append_only.map_or("", |it| if it { "; append-only" } else { "; NOT append-only" });
    match grace_secs.map(HistoryPeriod) {
        None => kind.into(),
        Some(HistoryPeriod(0)) => format!("{kind}; new files get no grace"),
        Some(grace) => format!("{kind}; for {grace}, its client can still CHANGE each new file"),
    }
}

fn removal(snapshots: impl Iterator<Item = String>) -> String {
    match &Vec::from_iter(snapshots)[..] {
        [only] => format!("remove the snapshot {only}"),
        all => format!("remove {} snapshots: {}", all.len(), all.join(", ")),
    }
}

/// Describes a logged change if it removes snapshots. Their names are in the entries that took
/// them, whose times are their numbers. Those of schedules have no such entry.
pub(crate) fn logged_removal(change: &Operation, log: &[AdminLogEntry]) -> Option<String> {
    let Operation::ChangeHistory(HistoryChange::Remove { numbers }) = change else { return None };
    let named = |number| {
        let entry = log.iter().find(|entry| entry.time == Wall(number).into())?;
        let Operation::ChangeHistory(HistoryChange::Take { name, .. }) = &entry.change else {
            return None;
        };
        Some(format!("{name:?} of {}", date(entry.time)))
    };
    Some(removal(numbers.iter().map(|&it| named(it).unwrap_or_else(|| snapshot(it, None)))))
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
    format!("every {}, kept {}", HistoryPeriod(every_secs), HistoryPeriod(keep_secs).how_long())
}

fn former_terms(name: &str, before: Option<&History>) -> String {
    let old = before.and_then(|before| before.schedules.iter().find(|it| it.name == name));
    old.map(|old| format!(" (until now {})", terms(old.every_secs, old.keep_secs)))
        .unwrap_or_default()
}

fn retention(
    name: &[u8],
    new: HistoryPeriod,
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
    let old = HistoryPeriod(old.period_secs);
    match new.0.cmp(&old.0) {
        Ordering::Less => format!("SHORTEN the retention of {path} from {old} to {new}"),
        Ordering::Equal => format!("retain {path} {how_long}, as before"),
        Ordering::Greater => format!("extend the retention of {path} from {old} to {new}"),
    }
}

/// What an error of the replicas means, and what to do. Schedules have `most` places.
pub(crate) fn refusal(change: &HistoryChange, errno: Errno, before: &History, most: u64) -> String {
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
                 {most} places for schedules are free: raise --every or lower --keep",
                places(*every_secs, *keep_secs),
                most.saturating_sub(taken)
            )
        }
        (HistoryChange::Readmit { .. }, Errno::ENOENT) => "no client waits for that".into(),
        (HistoryChange::Unschedule { name }, Errno::ENOENT) => {
            format!("there is no schedule {name:?}: {SEE_LIST}")
        }
        (
            HistoryChange::Hold { path }
            | HistoryChange::Close { path }
            | HistoryChange::Release { path }
            | HistoryChange::EraseAll { path, .. },
            _,
        ) => refused_path(path, errno),
        (HistoryChange::Retain { name, .. } | HistoryChange::RetainWith { name, .. }, _) => {
            refused_retention(&quoted_path(name), errno)
        }
        (HistoryChange::Reserve { name, client, .. }, _) => {
            refused_reservation(name, *client, errno)
        }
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
            format!(
                "{path} has another owner: leave out --owner. Use chown on the mount of a client \
                 that may write as root, or give each user a --subtree below it with `admin add`"
            )
        }
        Errno::ERANGE => format!(
            "there can be {RETAINED_MAX} retained directories: use a subdirectory of one for {path}"
        ),
        Errno::EOPNOTSUPP => TOO_EARLY.into(),
        Errno::ENAMETOOLONG => format!("the name {path} is too long: choose a shorter one"),
        Errno::ENOSPC => format!("there is no room for {path}: see `bftfs-node admin capacity`"),
        _ => format!("cannot retain {path}: {errno}"),
    }
}

/// Why a path cannot be held, closed, released or erased.
pub(crate) fn refused_path(path: &[u8], errno: Errno) -> String {
    let path = quoted_path(path);
    match errno {
        Errno::EOPNOTSUPP => TOO_EARLY.into(),
        Errno::EINVAL => {
            format!("{path} is in no retained directory: leave out the mount point; {SEE_RETAINED}")
        }
        Errno::ENOENT => format!("there is no {path}"),
        Errno::ENOTDIR => format!("{path} leads through a file or link: give the real path"),
        Errno::ENAMETOOLONG => format!(
            "a name can have 255 bytes, and a path {PATH_BYTES_MAX} bytes and {PATH_NAMES_MAX} \
             names, but only 4095 bytes below level 5. Hold a directory above it, or remove it on \
             a mount when its period has passed: {path}"
        ),
        Errno::ENODATA => format!("{path} has no hold of its own: {SEE_RETAINED}"),
        Errno::EPERM => format!("a hold covers {path}: release that first; {SEE_RETAINED}"),
        Errno::EISDIR => format!("{path} is a retained directory: give it the period 0, and rmdir"),
        Errno::ESTALE => format!(
            "the directory of {path} was made or moved after the request: withdraw that, and ask \
             again"
        ),
        Errno::ERANGE => format!("there can be {HOLDS_MAX} holds: hold a directory above several"),
        _ => format!("cannot use {path}: {errno}"),
    }
}

/// Why a client cannot be admitted together with its subtree, if that is because of the subtree.
pub(crate) fn refused_subtree(admission: &SubtreeAdmission, errno: Errno) -> Option<String> {
    let path = quoted_path(&admission.path);
    Some(match errno {
        Errno::EOPNOTSUPP => format!("there is no {path}. Below level 6, make it on a mount first"),
        Errno::ESTALE => {
            format!("there is no {path}, and the client is known: make it on a mount first")
        }
        Errno::EEXIST => format!(
            "{path} exists by now, or another client has the key: check, and repeat `admin add`"
        ),
        Errno::EACCES => format!(
            "a directory above {path} belongs to another user, who could replace it. If that is \
             meant, make it on a mount first"
        ),
        Errno::ENODATA if admission.is_retained => {
            format!("{path} would not be retained: approve `admin retain` first; {SEE_RETAINED}")
        }
        Errno::ENODATA => format!("{path} would be retained by now: repeat `admin add`"),
        Errno::ENOTDIR => format!("{path} leads through a file or link: give the real path"),
        Errno::EINVAL | Errno::ENAMETOOLONG => format!(
            "the path {path} can have {SUBTREE_NAMES_MAX} names of 255 bytes and no `..`, and the \
             rule {RANGES_MAX} ranges of users and of groups"
        ),
        Errno::ENOSPC => {
            format!("there is no room for {path}, or for a client: see `bftfs-node admin capacity`")
        }
        _ => return None,
    })
}

fn reservation(name: &[u8], client: Option<ClientId>, balance: Option<Balance>) -> String {
    let which = format!("the reservation of {} in {}", payer(client), quoted_path(name));
    let Some(Balance { bytes, inodes, memory_bytes }) = balance else {
        return format!("REMOVE {which}");
    };
    let stops = if bytes == 0 || memory_bytes == 0 { "; this STOPS their writes" } else { "" };
    format!(
        "set {which} to {}, {inodes} inodes and {} memory{stops}",
        size(bytes),
        size(memory_bytes)
    )
}

fn refused_reservation(name: &[u8], client: Option<ClientId>, errno: Errno) -> String {
    let (path, payer) = (quoted_path(name), payer(client));
    match errno {
        Errno::EOPNOTSUPP => TOO_EARLY.into(),
        Errno::ENOENT => {
            format!("{path} is no retained directory: see `bftfs-node admin retained`")
        }
        Errno::ENODATA => format!("there is no reservation of {payer} in {path}: {SEE_RESERVED}"),
        Errno::ERANGE => {
            format!("there can be {RESERVATIONS_MAX} reservations: remove one; {SEE_RESERVED}")
        }
        Errno::ENOSPC => format!(
            "the cluster has not that many bytes, inodes or memory free and unreserved: reserve \
             less, or raise `bftfs-node admin capacity`; {SEE_RESERVED}"
        ),
        _ => format!("cannot reserve room for {payer} in {path}: {errno}"),
    }
}
