//! Writes rescued files. Only directories and regular files are made, and no link is followed.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::FileExt as _;

use bftfs_fs::Attributes;
use bytes::Bytes;
use rustix::fs::{Mode, OFlags, Timespec, Timestamps, futimens, mkdirat, openat};
use rustix::io::Errno;

use super::PRIVATE;

/// An offset in a file, and the bytes there.
pub(super) type Piece = (u64, Vec<u8>);

/// Where a file was saved.
#[derive(Debug)]
pub(super) struct Saved {
    /// Its path in the rescue directory.
    pub(super) path: Vec<u8>,
    /// It is too large for the local file system. The rest is in `inodes/NUMBER+OFFSET`.
    pub(super) is_split: bool,
}

/// Saves a file under its path, or under its number. Holes stay holes.
pub(super) fn save(
    top: &File,
    file: &Attributes,
    names: Option<&[Bytes]>,
    next_piece: impl Fn() -> io::Result<Option<Piece>>,
) -> io::Result<Saved> {
    let number = file.ino.0.to_string();
    let by_path = names.and_then(|names| {
        let path: Vec<&[u8]> =
            [&b"files"[..]].into_iter().chain(names.iter().map(|n| &n[..])).collect();
        // This file system may refuse a name, or take two for the same.
        Some((create(top, &path, file.mode).ok()?, path.join(&b'/')))
    });
    let (copy, path) = match by_path {
        Some(created) => created,
        None => {
            let copy = create(top, &[b"inodes", number.as_bytes()], file.mode)?;
            (copy, format!("inodes/{number}").into_bytes())
        }
    };
    let mut is_split = !fits(copy.set_len(file.size))?;
    while let Some((offset, bytes)) = next_piece()? {
        if bytes.iter().any(|byte| *byte != 0) && !fits(copy.write_all_at(&bytes, offset))? {
            let name = format!("{number}+{offset}");
            create(top, &[b"inodes", name.as_bytes()], 0)?.write_all(&bytes)?;
            is_split = true;
        }
    }
    let time = Timespec { tv_sec: file.mtime.sec, tv_nsec: file.mtime.nsec.into() };
    // The contents count, also without their time.
    let _set = futimens(&copy, &Timestamps { last_access: time, last_modification: time });
    Ok(Saved { path, is_split })
}

/// False if a file may not be so large here.
fn fits(result: io::Result<()>) -> io::Result<bool> {
    match result {
        Err(error) if Errno::from_io_error(&error) == Some(Errno::FBIG) => Ok(false),
        other => other.map(|()| true),
    }
}

/// Creates a new file and the directories that lead to it, one name at a time: the whole path may
/// be longer than the system allows. Its owner can read and write it, and it has no set-ID bits.
pub(super) fn create(top: &File, path: &[&[u8]], mode: u16) -> io::Result<File> {
    let is_name = |name: &&[u8]| !matches!(*name, b"" | b"." | b"..") && !name.contains(&b'/');
    let Some((name, directories)) = path.split_last().filter(|_| path.iter().all(is_name)) else {
        return Err(io::ErrorKind::InvalidFilename.into());
    };
    let always = OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let mut parent = top.try_clone()?;
    for directory in directories {
        match mkdirat(&parent, *directory, Mode::from_raw_mode(PRIVATE)) {
            Ok(()) | Err(Errno::EXIST) => {}
            Err(other) => return Err(other.into()),
        }
        parent = openat(&parent, *directory, always | OFlags::DIRECTORY, Mode::empty())?.into();
    }
    let mode = Mode::from_raw_mode(u32::from(mode) & 0o777 | 0o600);
    Ok(openat(&parent, *name, always | OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL, mode)?
        .into())
}
