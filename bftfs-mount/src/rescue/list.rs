//! `changes.txt`: lost changes for a person to read, one on each line.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, BufWriter, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use bftfs_file_client::Rescue;
use bftfs_fs::{Attributes, Ino, Operation, SetAttributes, SetTime, Time};

use super::files::Saved;
use super::paths::Paths;

/// The first second of the year 10000.
const SECONDS_MAX: u64 = 253_402_300_800;

/// Bytes in quotes, with escapes for all that is not printable text.
pub(super) fn quoted(bytes: &[u8]) -> String {
    format!("{:?}", OsStr::from_bytes(bytes))
}

/// What has lost changes, for the log.
pub(super) fn subject(rescue: &Rescue) -> String {
    match rescue.appends() {
        Some((Ino(ino), _)) => format!("inode {ino}"),
        None if rescue.is_of_new_file() => format!("the file {}", quoted(rescue.directory().0)),
        None => format!("the directory {}", quoted(rescue.directory().0)),
    }
}

/// The first part of the list.
pub(super) fn changes(rescue: &Rescue, mountpoint: &Path) -> String {
    let (changes, named): (Vec<_>, _) = (rescue.changes().collect(), RefCell::new(BTreeSet::new()));
    let note = |ino, _: Option<&[u8]>| {
        named.borrow_mut().insert(ino);
        String::new()
    };
    for (_, call) in &changes {
        arguments(&note, &call.operation);
    }
    let (mut paths, mut lines) = (Paths::new(rescue, named.take()), Vec::new());
    for (at, call) in changes.iter().rev() {
        paths.undo(&call.operation);
        let (uid, what) = (call.credentials.uid, call.operation.name());
        let arguments = arguments(&|ino, name| path(&paths, ino, name), &call.operation);
        lines.push(format!("{} uid {uid} {what} {arguments}\n", time(*at)));
    }
    lines.reverse();
    if let Some((Ino(ino), cause)) = rescue.appends() {
        return format!(
            "Lost appends to inode {ino} of {mountpoint:?}: {cause}.\n\
             Look for the file with `find -inum {ino}`. Offsets leave out what others appended.\n\
             If only the answer of the replicas was lost, they have the first change.\n\n\
             Changes:\n{}",
            lines.concat()
        );
    }
    for (Attributes { ino, size, .. }, _) in rescue.parts() {
        let path = rescue.path(ino).map(|names| quoted(&names.join(&b'/'))).unwrap_or_default();
        lines.push(format!(
            "\nOnly parts of inode {ino} {path} ({size} bytes) are saved. The rest is at the \
             replicas.\n"
        ));
    }
    let (_, Ino(top)) = rescue.directory();
    let finding = if rescue.is_of_new_file() {
        &format!("Look for it with `find -inum {top}`.")
    } else {
        "Paths begin in that directory. A change shows the paths at its time.\n\
         A saved file has its last path."
    };
    format!(
        "Lost changes in {} (inode {top}) of {mountpoint:?}.\n\
         {finding}\n\
         If only the answer of the replicas was lost, they have the first changes.\n\
         Others may have changed these files since: compare each before you copy it back.\n\
         The log of the mount has the cause of the loss.\n\n\
         Changes:\n{}",
        subject(rescue),
        lines.concat()
    )
}

/// The first part of the list of lost pages.
pub(super) fn pages(mountpoint: &Path) -> String {
    format!(
        "Pages that shared mappings had changed, and the mount on {mountpoint:?} could not write.\n\
         The rest of each file is at the replicas: look for it with `find -inum`.\n"
    )
}

pub(super) fn write(list: File, changes: &str, saved: &[(Attributes, Saved)]) -> io::Result<()> {
    let mut list = BufWriter::new(list);
    list.write_all(changes.as_bytes())?;
    writeln!(list, "\nSaved files:")?;
    for (file, Saved { path, is_split }) in saved {
        let Attributes { ino: Ino(ino), size, mode, uid, gid, .. } = file;
        let path = quoted(path);
        write!(list, "{path} inode {ino}, {size} bytes, mode {mode:04o}, owner {uid}:{gid}")?;
        if *is_split {
            write!(list, "; too large for this disk: the rest is in inodes/{ino}+OFFSET")?;
        }
        writeln!(list)?;
    }
    list.flush()
}

fn time(Time { sec, nsec }: Time) -> String {
    let since = u64::try_from(sec).ok().filter(|sec| *sec < SECONDS_MAX);
    since.map_or_else(
        || format!("@{sec}"),
        |sec| humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::new(sec, nsec)).to_string(),
    )
}

/// The path of a file, or of a name in it.
fn path(paths: &Paths, ino: Ino, name: Option<&[u8]>) -> String {
    match (paths.of(ino), name) {
        (Some([]), None) => quoted(b"."),
        (Some(names), name) => {
            let names: Vec<&[u8]> = names.iter().map(|name| &name[..]).chain(name).collect();
            quoted(&names.join(&b'/'))
        }
        (None, None) => format!("inode {}", ino.0),
        (None, Some(name)) => format!("{} in inode {}", quoted(name), ino.0),
    }
}

#[expect(clippy::too_many_lines, reason = "a table: one arm for each operation")]
fn arguments(path: &dyn Fn(Ino, Option<&[u8]>) -> String, operation: &Operation) -> String {
    use Operation as O;
    let file = |ino: &Ino| path(*ino, None);
    let entry = |parent: &Ino, name: &[u8]| path(*parent, Some(name));
    let truncated = |truncate: &bool| if *truncate { ", truncated" } else { "" };
    // The umask is in the higher bits.
    let bits = |mode: &u32| format!("mode {:04o}", mode & 0o7777);
    match operation {
        O::Create { parent, name, mode, truncate, .. } => {
            format!("{}, {}{}", entry(parent, name), bits(mode), truncated(truncate))
        }
        O::Mkdir { parent, name, mode }
        | O::MkdirDelegated { parent, name, mode }
        | O::CreateDelegated { parent, name, mode, .. } => {
            format!("{}, {}", entry(parent, name), bits(mode))
        }
        O::Mknod { parent, name, kind, mode, rdev } => {
            format!("{}, {kind:?}, {}, device {rdev}", entry(parent, name), bits(mode))
        }
        O::Tmpfile { parent, mode } => format!("in {}, {}", file(parent), bits(mode)),
        O::Symlink { parent, name, target } => {
            format!("{} to {}", entry(parent, name), quoted(target))
        }
        O::Link { ino, parent, name } => format!("{} to {}", entry(parent, name), file(ino)),
        O::Unlink { parent, name, .. } | O::Rmdir { parent, name, .. } => entry(parent, name),
        O::Rename { parent, name, new_parent, new_name, mode, .. } => {
            format!("{} to {}, {mode:?}", entry(parent, name), entry(new_parent, new_name))
        }
        O::Open { ino, truncate, .. } => format!("{}{}", file(ino), truncated(truncate)),
        O::Setattr { ino, set, .. } => format!("{}{}", file(ino), attributes(set)),
        O::Write { ino, append: true, data, .. } => {
            format!("{}, {} bytes at the end", file(ino), data.len())
        }
        O::Write { ino, offset, data, .. } | O::WriteBack { ino, offset, data, .. } => {
            format!("{}, {} bytes at {offset}", file(ino), data.len())
        }
        O::Allocate { ino, offset, length, how } => {
            format!("{}, {length} bytes at {offset}, {how:?}", file(ino))
        }
        O::Copy { ino, offset, target, target_offset, length, .. } => {
            let (from, to) = (file(ino), file(target));
            format!("{from} at {offset} to {to} at {target_offset}, up to {length} bytes")
        }
        O::Setxattr { ino, name, value, .. } => {
            format!("{}, {} = {}", file(ino), quoted(name), quoted(value))
        }
        O::Removexattr { ino, name } => format!("{}, {}", file(ino), quoted(name)),
        // These change no file, or are never written behind.
        O::Null
        | O::Lookup { .. }
        | O::Getattr { .. }
        | O::Access { .. }
        | O::Readlink { .. }
        | O::Read { .. }
        | O::Readdir { .. }
        | O::Statfs
        | O::Release { .. }
        | O::Getxattr { .. }
        | O::Listxattr { .. }
        | O::Seek { .. }
        | O::SetLock { .. }
        | O::GetLock { .. }
        | O::CancelLock { .. }
        | O::ReleaseLocks { .. }
        | O::SetClient { .. }
        | O::RevokeClient { .. }
        | O::ListClients { .. }
        | O::Subscribe { .. }
        | O::Hold { .. }
        | O::SetCapacity { .. }
        | O::ReportDisk { .. }
        | O::Log { .. }
        | O::LaneLog { .. }
        | O::IfUnchanged { .. }
        | O::Holds { .. }
        | O::ReclaimGrant { .. }
        | O::Reclaim { .. }
        | O::Delegate { .. }
        | O::Redelegate { .. }
        | O::RedelegateRanges { .. }
        | O::Records { .. }
        | O::Blocks { .. }
        | O::FullBlocks { .. }
        | O::ReportLevel { .. }
        | O::SetReplica { .. }
        | O::ListReplicas
        | O::ReportVoting
        | O::SetApprovals { .. }
        | O::ListRequests
        | O::Guard
        | O::AdminLog { .. }
        | O::Withdraw
        | O::RaiseLevel { .. }
        | O::Budget
        | O::SetLockOf { .. }
        | O::CancelLockOf { .. }
        | O::DoubtLocks { .. }
        | O::ConfirmLocks { .. }
        | O::TakeCustody { .. }
        | O::ReclaimLocks { .. }
        | O::ReturnCustody { .. }
        | O::Accessed { .. }
        | O::At { .. }
        | O::Snapshots { .. }
        | O::RetainedTop { .. }
        | O::ListHistory
        | O::AskHistory(_)
        | O::Gather
        | O::WithdrawRequest { .. }
        | O::Gathered { .. }
        | O::ChangeHistory(_)
        | O::ReportHistory { .. }
        | O::GetLockOf { .. } => String::new(),
    }
}

fn attributes(set: &SetAttributes) -> String {
    let when = |set| match set {
        SetTime::Now => "now".to_owned(),
        SetTime::At(at) => time(at),
    };
    let all = [
        set.mode.map(|mode| format!(", mode {:04o}", mode & 0o7777)),
        set.uid.map(|uid| format!(", owner {uid}")),
        set.gid.map(|gid| format!(", group {gid}")),
        set.size.map(|size| format!(", size {size}")),
        set.atime.map(|atime| format!(", atime {}", when(atime))),
        set.mtime.map(|mtime| format!(", mtime {}", when(mtime))),
    ];
    all.into_iter().flatten().collect()
}
