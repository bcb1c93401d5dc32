//! What programs see of the replicas' answers about snapshots.

use alloc::string::String;
use alloc::vec::Vec;

use bftfs_fs::internals::{COOKIE_FIRST, COOKIE_PARENT, COOKIE_SELF, S_ISGID, S_ISUID};
use bftfs_fs::{Attributes, DirectoryEntry, Errno, FileType, Ino, Operation, Outcome, Response};
use bftfs_proto::types::Wall;
use bytes::Bytes;

use super::numbers::Numbers;

const CAPABILITY: &[u8] = b"security.capability";

/// The response to a read in a snapshot. Programs have no set-ID bits or capabilities there:
/// nobody could take them from one that turns out to be vulnerable.
pub(super) fn read(
    numbers: &mut Numbers,
    (snapshot, read): (u64, &Operation),
    mut response: Response,
) -> Outcome {
    let mut number = |ino| numbers.number((Some(snapshot), ino));
    let show = |found: &mut Attributes, ino| {
        found.ino = ino;
        if found.kind != FileType::Directory {
            found.mode &= !(S_ISUID | S_ISGID);
        }
    };
    if matches!(read, Operation::Getxattr { name, .. } if name == CAPABILITY) {
        return Err(Errno::ENODATA);
    }
    match &mut response {
        Response::Attributes(found) => {
            let ino = number(found.ino)?;
            show(found, ino);
        }
        Response::Entries { entries, .. } => {
            for entry in entries {
                entry.ino = number(entry.ino)?;
                entry.attributes.iter_mut().for_each(|found| show(found, entry.ino));
            }
        }
        Response::Data(names) if matches!(read, Operation::Listxattr { .. }) => {
            let all = names.to_bytes();
            let is_shown = |name: &&[u8]| name.strip_suffix(b"\0") != Some(CAPABILITY);
            let shown = all.split_inclusive(|byte| *byte == 0).filter(is_shown);
            *names = shown.flatten().copied().collect::<Bytes>().into();
        }
        _ => {}
    }
    Ok(response)
}

/// The attributes of the directory `ino` that has these snapshots.
pub(super) fn attributes(ino: Ino, list: &[(u64, String)]) -> Attributes {
    // The number of a snapshot is about its time.
    let time = Wall(list.last().map_or(0, |(number, _)| *number)).into();
    Attributes {
        ino,
        kind: FileType::Directory,
        mode: 0o555,
        nlink: u32::try_from(2 + list.len()).unwrap_or(u32::MAX),
        uid: 0,
        gid: 0,
        rdev: 0,
        size: list.len() as u64,
        blocks: 0,
        atime: time,
        mtime: time,
        ctime: time,
        btime: time,
        has_xattrs: false,
    }
}

/// All entries after a cookie, for the snapshots of `directory`. They have no attributes, so that
/// no prefetch descends into them.
pub(super) fn listing(
    numbers: &mut Numbers,
    (directory, after): (Ino, u64),
    list: Vec<(u64, String)>,
) -> Outcome {
    let this = attributes(numbers.number((None, directory))?, &list);
    let entry = |cookie, ino, name: Bytes| {
        let attributes = (cookie == COOKIE_SELF).then_some(this);
        DirectoryEntry { cookie, ino, kind: FileType::Directory, name, attributes }
    };
    let mut entries = Vec::from([
        entry(COOKIE_SELF, this.ino, ".".into()),
        entry(COOKIE_PARENT, directory, "..".into()),
    ]);
    for (snapshot, name) in list {
        let ino = numbers.number((Some(snapshot), directory))?;
        entries.push(entry(snapshot.saturating_add(COOKIE_FIRST), ino, name.into()));
    }
    entries.retain(|entry| entry.cookie > after);
    Ok(Response::Entries { entries, end: true })
}
