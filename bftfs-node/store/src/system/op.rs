//! Names a change of the disk, for errors and for the tests that record changes.

use std::fmt;
use std::path::Path;

/// A change of a file or directory.
pub(crate) enum Op<'a> {
    Create(&'a Path),
    Write(&'a Path, u64, &'a [&'a [u8]]),
    WriteDirect(&'a Path, u64, &'a [u8]),
    Truncate(&'a Path, u64),
    Sync(&'a Path),
    SyncNames(&'a Path),
    Rename(&'a Path, &'a Path),
    Remove(&'a Path),
}

impl fmt::Display for Op<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Create(path) => write!(f, "create {}", path.display()),
            Self::Write(path, at, parts) => {
                let len: usize = parts.iter().map(|part| part.len()).sum();
                write!(f, "write {len} bytes at {at} of {}", path.display())
            }
            Self::WriteDirect(path, at, pages) => {
                write!(f, "{} with O_DIRECT", Op::Write(path, *at, &[pages]))
            }
            Self::Truncate(path, len) => write!(f, "cut {} to {len} bytes", path.display()),
            Self::Sync(path) | Self::SyncNames(path) => write!(f, "sync {}", path.display()),
            Self::Rename(from, to) => write!(f, "rename {} to {}", from.display(), to.display()),
            Self::Remove(path) => write!(f, "remove {}", path.display()),
        }
    }
}
