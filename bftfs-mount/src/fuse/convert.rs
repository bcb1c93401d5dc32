//! Converts between the types of fuser and those of the file service.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bftfs_fs::{
    Allocation, Attributes, DirectoryEntry, Lock, LockKind, SetAttributes, SetTime, Sought,
    Statistics, Time, XattrMode, access, masked,
};
use fuser::{
    AccessFlags, Errno, FallocateFlags, FileAttr, FileType, INodeNo, LockOwner, LockType, Mode,
    OpenAccMode, OpenFlags, ReplyDirectory, ReplyLock, ReplyStatfs, ReplyXattr, SetAttr, StatxAttr,
    TimeOrNow, Whence, WriteFlags, XattrFlags,
};
use rustix::fs::OFlags;

use crate::calls::{OpenHow, WriteTo};
use crate::session::Error;

/// `st_blksize`: the size of the requests of programs that buffer (stdio, the linker). Each request
/// is a round trip to the cluster, so it is larger than a page.
const BLOCK_BYTES: u32 = 64 << 10;

pub(super) fn errno(error: Error) -> Errno {
    Errno::from_i32(error.raw_os_error())
}

pub(super) fn attributes(attributes: &Attributes) -> FileAttr {
    FileAttr {
        ino: INodeNo(attributes.ino.0),
        size: attributes.size,
        blocks: attributes.blocks,
        atime: system_time(attributes.atime),
        mtime: system_time(attributes.mtime),
        ctime: system_time(attributes.ctime),
        crtime: system_time(attributes.btime),
        kind: file_type(attributes.kind),
        perm: attributes.mode,
        nlink: attributes.nlink,
        uid: attributes.uid,
        gid: attributes.gid,
        rdev: attributes.rdev,
        blksize: BLOCK_BYTES,
        flags: 0,
    }
}

/// The same with the time of creation.
pub(super) fn statx(found: &Attributes) -> StatxAttr {
    let mut all = StatxAttr::from(attributes(found));
    all.btime = Some(all.attr.crtime);
    all
}

const fn file_type(kind: bftfs_fs::FileType) -> FileType {
    match kind {
        bftfs_fs::FileType::Regular => FileType::RegularFile,
        bftfs_fs::FileType::Directory => FileType::Directory,
        bftfs_fs::FileType::Symlink => FileType::Symlink,
        bftfs_fs::FileType::Fifo => FileType::NamedPipe,
        bftfs_fs::FileType::Socket => FileType::Socket,
        bftfs_fs::FileType::CharDevice => FileType::CharDevice,
        bftfs_fs::FileType::BlockDevice => FileType::BlockDevice,
    }
}

pub(super) const fn kind(kind: FileType) -> bftfs_fs::FileType {
    match kind {
        FileType::RegularFile => bftfs_fs::FileType::Regular,
        FileType::Directory => bftfs_fs::FileType::Directory,
        FileType::Symlink => bftfs_fs::FileType::Symlink,
        FileType::NamedPipe => bftfs_fs::FileType::Fifo,
        FileType::Socket => bftfs_fs::FileType::Socket,
        FileType::CharDevice => bftfs_fs::FileType::CharDevice,
        FileType::BlockDevice => bftfs_fs::FileType::BlockDevice,
    }
}

/// The mode of a new file, as the replicas take it.
pub(super) fn mode(mode: Mode, umask: Mode) -> u32 {
    masked(mode.bits().into(), umask.bits().into())
}

/// Converts a time; the epoch if the system cannot represent it.
fn system_time(time: Time) -> SystemTime {
    let seconds = Duration::from_secs(time.sec.unsigned_abs());
    let second = if time.sec < 0 {
        UNIX_EPOCH.checked_sub(seconds)
    } else {
        UNIX_EPOCH.checked_add(seconds)
    };
    let nanos = Duration::from_nanos(time.nsec.into());
    second.and_then(|second| second.checked_add(nanos)).unwrap_or(UNIX_EPOCH)
}

/// Converts a time of the kernel. Its nanoseconds count forward, also before the epoch.
fn time(time: SystemTime) -> Time {
    match time.duration_since(UNIX_EPOCH) {
        Ok(after) => Time { sec: seconds(after), nsec: after.subsec_nanos() },
        Err(before) => {
            let before = before.duration();
            match before.subsec_nanos() {
                0 => Time { sec: -seconds(before), nsec: 0 },
                nanos => Time { sec: -seconds(before) - 1, nsec: 1_000_000_000 - nanos },
            }
        }
    }
}

fn seconds(duration: Duration) -> i64 {
    i64::try_from(duration.as_secs()).unwrap_or(i64::MAX)
}

pub(super) fn changes(changes: &SetAttr) -> SetAttributes {
    let set = |time_or_now| match time_or_now {
        TimeOrNow::Now => SetTime::Now,
        TimeOrNow::SpecificTime(at) => SetTime::At(time(at)),
    };
    let SetAttr { mode, uid, gid, size, atime, mtime, .. } = *changes;
    let mode = mode.map(|mode| mode.bits().into());
    SetAttributes { mode, uid, gid, size, atime: atime.map(set), mtime: mtime.map(set) }
}

fn flags(flags: OpenFlags) -> OFlags {
    OFlags::from_bits_retain(flags.0.cast_unsigned())
}

/// Converts the flags of open(2). The kernel marks a file that is opened to be executed; that needs
/// the right to execute and no other.
pub(super) fn open_how(open: OpenFlags) -> OpenHow {
    /// `__FMODE_EXEC` of the kernel's `include/linux/fs.h`, set by execve(2).
    const EXECUTE: i32 = 0x20;
    let mask = if open.0 & EXECUTE != 0 {
        access::EXECUTE
    } else {
        match open.acc_mode() {
            OpenAccMode::O_RDONLY => access::READ,
            OpenAccMode::O_WRONLY => access::WRITE,
            OpenAccMode::O_RDWR => access::READ | access::WRITE,
        }
    };
    let flags = flags(open);
    OpenHow {
        mask,
        truncate: flags.contains(OFlags::TRUNC),
        exclusive: flags.contains(OFlags::EXCL),
        synced: is_synced(open),
        keeps_atime: keeps_atime(open),
        uses_pages: false,
        keeps_pages: false,
    }
}

/// Whether the flags of an open or a read have `O_NOATIME`.
pub(super) fn keeps_atime(open: OpenFlags) -> bool {
    flags(open).contains(OFlags::NOATIME)
}

/// Whether the flags of a read have `O_DIRECT`.
pub(super) fn is_direct(open: OpenFlags) -> bool {
    flags(open).contains(OFlags::DIRECT)
}

/// Whether a file that is opened so may use the page cache. An append through it would not be one
/// request.
pub(super) fn may_use_pages(open: OpenFlags) -> bool {
    !flags(open).intersects(OFlags::APPEND | OFlags::DIRECT)
}

/// Whether the flags of an open or a write have `O_DSYNC`, which `O_SYNC` includes. The kernel sets
/// it in a write for `RWF_DSYNC` and `RWF_SYNC`, too. rustix 1.1 gives `OFlags::DSYNC` the value of
/// `O_SYNC`, so it cannot be used.
pub(super) fn is_synced(open: OpenFlags) -> bool {
    flags(open).intersects(OFlags::SYNC)
}

/// What lseek(2) looks for. The kernel handles all but `SEEK_DATA` and `SEEK_HOLE`.
pub(super) const fn sought(whence: Whence) -> Sought {
    match whence {
        Whence::Data => Sought::Data,
        Whence::Hole => Sought::Hole,
    }
}

/// Converts the mode of fallocate(2).
pub(super) fn allocation(flags: FallocateFlags) -> Result<Allocation, Error> {
    let keep_size = flags.contains(FallocateFlags::FALLOC_FL_KEEP_SIZE);
    let kind = flags.difference(FallocateFlags::FALLOC_FL_KEEP_SIZE);
    match (kind, keep_size) {
        (kind, _) if kind.is_empty() => Ok(Allocation::Reserve { keep_size }),
        (FallocateFlags::FALLOC_FL_PUNCH_HOLE, true) => Ok(Allocation::Punch),
        (FallocateFlags::FALLOC_FL_ZERO_RANGE, _) => Ok(Allocation::Zero { keep_size }),
        _ => Err(Error::OPNOTSUPP),
    }
}

/// Where a write goes. One from the page cache is of a shared mapping.
pub(super) fn write_to(offset: u64, open: OpenFlags, write: WriteFlags) -> WriteTo {
    if write.contains(WriteFlags::FUSE_WRITE_CACHE) {
        WriteTo::Mapping(offset)
    } else if flags(open).contains(OFlags::APPEND) {
        WriteTo::End
    } else {
        WriteTo::Offset(offset)
    }
}

pub(super) const fn lock(owner: LockOwner, range: (u64, u64), kind: LockType, pid: u32) -> Lock {
    let kind = match kind {
        LockType::Read => LockKind::Read,
        LockType::Write => LockKind::Write,
        LockType::Unlock => LockKind::Unlock,
    };
    Lock { start: range.0, end: range.1, kind, owner: owner.0, pid }
}

/// Replies with the conflicting lock, if there is one.
pub(super) fn conflict(reply: ReplyLock, found: Option<Lock>) {
    let none = Lock { start: 0, end: 0, kind: LockKind::Unlock, owner: 0, pid: 0 };
    let found = found.unwrap_or(none);
    let kind = match found.kind {
        LockKind::Read => LockType::Read,
        LockKind::Write => LockType::Write,
        LockKind::Unlock => LockType::Unlock,
    };
    reply.locked(found.start, found.end, kind, found.pid);
}

pub(super) fn mask(flags: AccessFlags) -> u8 {
    let bit = |flag, bit| if flags.contains(flag) { bit } else { 0 };
    bit(AccessFlags::R_OK, access::READ)
        | bit(AccessFlags::W_OK, access::WRITE)
        | bit(AccessFlags::X_OK, access::EXECUTE)
}

/// Converts the flags of setxattr(2).
pub(super) fn xattr_mode(flags: XattrFlags) -> Result<XattrMode, Error> {
    match flags {
        flags if flags.is_empty() => Ok(XattrMode::Set),
        XattrFlags::XATTR_CREATE => Ok(XattrMode::Create),
        XattrFlags::XATTR_REPLACE => Ok(XattrMode::Replace),
        _ => Err(Error::INVAL),
    }
}

/// Replies with a value or a list of names if it fits into `room` bytes; with its length if `room`
/// is 0.
pub(super) fn xattr(reply: ReplyXattr, room: u32, bytes: &[u8]) {
    match u32::try_from(bytes.len()) {
        Ok(length) if room == 0 => reply.size(length),
        Ok(length) if length <= room => reply.data(bytes),
        _ => reply.error(Errno::ERANGE),
    }
}

/// Adds entries until the kernel's buffer is full.
pub(super) fn fill(reply: &mut ReplyDirectory, entries: &[DirectoryEntry]) {
    for entry in entries {
        let name = OsStr::from_bytes(&entry.name);
        if reply.add(INodeNo(entry.ino.0), entry.cookie, file_type(entry.kind), name) {
            return;
        }
    }
}

pub(super) fn statfs(reply: ReplyStatfs, statistics: &Statistics) {
    let block = u64::from(statistics.block_bytes.max(1));
    let blocks = statistics.capacity_bytes / block;
    let free = blocks.saturating_sub(statistics.used_bytes.div_ceil(block));
    let files = statistics.capacity_inodes;
    let files_free = files.saturating_sub(statistics.used_inodes);
    let (size, name) = (statistics.block_bytes, statistics.name_bytes_max);
    reply.statfs(blocks, free, free, files, files_free, size, name, size);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_before_the_epoch_are_converted_both_ways() {
        let epoch_less = |nanos| UNIX_EPOCH - Duration::from_nanos(nanos);
        for (sec, nsec, theirs) in [
            (0, 0, UNIX_EPOCH),
            (5, 7, UNIX_EPOCH + Duration::new(5, 7)),
            (-1, 0, epoch_less(1_000_000_000)),
            (-1, 999_999_999, epoch_less(1)),
            (-2, 800_000_000, epoch_less(1_200_000_000)),
        ] {
            let ours = Time { sec, nsec };
            assert_eq!(system_time(ours), theirs, "{sec}.{nsec:09}");
            assert_eq!(time(theirs), ours);
        }
    }

    #[test]
    fn other_allocations_are_refused() {
        // fallocate(2): KEEP_SIZE 1, PUNCH_HOLE 2, COLLAPSE 8, ZERO 16, INSERT 32, UNSHARE 64.
        for (mode, expected) in [
            (0, Ok(Allocation::Reserve { keep_size: false })),
            (1, Ok(Allocation::Reserve { keep_size: true })),
            (3, Ok(Allocation::Punch)),
            (16, Ok(Allocation::Zero { keep_size: false })),
            (17, Ok(Allocation::Zero { keep_size: true })),
        ] {
            assert_eq!(allocation(FallocateFlags::from_bits_retain(mode)), expected);
        }
        for mode in [2, 8, 18, 19, 32, 64, -1] {
            let refused = allocation(FallocateFlags::from_bits_retain(mode));
            assert_eq!(refused, Err(Error::OPNOTSUPP), "{mode}");
        }
    }

    #[test]
    fn the_replicas_determine_the_end_for_appends_but_not_for_mappings() {
        let append = OpenFlags(OFlags::APPEND.bits().cast_signed());
        assert_eq!(write_to(5, append, WriteFlags::empty()), WriteTo::End);
        assert_eq!(write_to(5, append, WriteFlags::FUSE_WRITE_CACHE), WriteTo::Mapping(5));
        assert_eq!(write_to(5, OpenFlags(1), WriteFlags::empty()), WriteTo::Offset(5));
    }
}
