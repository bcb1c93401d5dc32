//! The data directory contains the files of all users, so only the replica's own user may read it.

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;

use tracing::warn;

use crate::error::DataError;

/// Permission bits of the group and of others.
const OTHERS: u32 = 0o077;

/// Removes the access of other users to `path` and everything in it.
pub(crate) fn keep_out_others(path: &Path) -> Result<(), DataError> {
    let mut mended = 0;
    keep_out(path, &mut mended)?;
    if mended > 0 {
        let path = path.display();
        warn!("removed other users' access to {path} or its contents; modes changed: {mended}");
    }
    Ok(())
}

fn keep_out(path: &Path, mended: &mut usize) -> Result<(), DataError> {
    let there = fs::metadata(path).map_err(DataError::io("examine", path))?;
    let mode = there.permissions().mode() & 0o7777;
    if mode & OTHERS != 0 {
        let advised = |error: io::Error| match error.kind() {
            ErrorKind::PermissionDenied => io::Error::other(format!(
                "it belongs to user {}. Give it to the replica's user or, if it is the top of a \
                 volume, name a subdirectory with --data",
                there.uid()
            )),
            _ => error,
        };
        fs::set_permissions(path, Permissions::from_mode(mode & !OTHERS))
            .map_err(advised)
            .map_err(DataError::io("remove other users' access to", path))?;
        *mended += 1;
    }
    if there.is_dir() {
        for entry in fs::read_dir(path).map_err(DataError::io("read", path))? {
            let entry = entry.map_err(DataError::io("read", path))?;
            let kind = entry.file_type().map_err(DataError::io("examine", path))?;
            // That of a new disk is root's.
            if kind.is_dir() && entry.file_name() != "lost+found" || kind.is_file() {
                match keep_out(&entry.path(), mended) {
                    // A backup may be changing its catalog.
                    Err(error) if error.is_loss() => {}
                    result => result?,
                }
            }
        }
    }
    Ok(())
}
