//! Says what execution waits for, if it has waited long.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;

use bftfs_fs::{AwaitedFiles, FileSystem};
use bftfs_proto::replica::Replica;
use serde::Serialize;

/// A shorter wait is that for a slow bucket.
const REPORTED_SECONDS: u64 = 5;

/// A batch needs a block that neither the store nor another replica gives.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Stall {
    seconds: u64,
    inode: Option<u64>,
    path: Option<String>,
}

impl Stall {
    pub(crate) fn of(replica: &Replica<FileSystem>, files: &mut AwaitedFiles) -> Option<Self> {
        let (nanos, requests) = replica.stalled_batch()?;
        let seconds = Some(nanos / 1_000_000_000).filter(|it| *it >= REPORTED_SECONDS)?;
        let (ino, path) = files.find(replica, &requests).unzip();
        let path = path.flatten().map(|path| OsStr::from_bytes(&path).display().to_string());
        Some(Self { seconds, inode: ino.map(|ino| ino.0), path })
    }

    pub(super) fn describe(&self) -> String {
        let file = match (&self.path, self.inode) {
            (Some(path), _) => format!("{path:?}"),
            (None, Some(inode)) => format!("the file with inode {inode}"),
            (None, None) => "a file".to_owned(),
        };
        format!("execution has waited {} s for contents of {file}", self.seconds)
    }
}
