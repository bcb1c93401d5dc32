//! Creating, syncing and locking directories.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::Path;
use std::sync::Arc;

use super::DataError;

/// Holds the lock on a data directory until it is dropped.
#[derive(Clone, Debug)]
pub(crate) struct Lock(#[expect(dead_code, reason = "held, not used")] Arc<File>);

/// Locks the directory itself: a lock file in it could be removed, and the lock with it.
pub(crate) fn lock(path: &Path) -> Result<Lock, DataError> {
    let dir = File::open(path).map_err(DataError::io("open", path))?;
    match dir.try_lock() {
        Ok(()) => Ok(Lock(Arc::new(dir))),
        Err(TryLockError::WouldBlock) => Err(DataError::Locked(path.to_owned())),
        Err(TryLockError::Error(source)) => Err(DataError::io("lock", path)(source)),
    }
}

/// Creates a directory and its missing parents, and makes their names durable.
pub(crate) fn make_directory(path: &Path) -> Result<(), DataError> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    let parent = parent.unwrap_or_else(|| Path::new("."));
    if !exists(path)? {
        make_directory(parent)?;
        // Another command may create it at the same time.
        fs::create_dir_all(path).map_err(DataError::io("create the directory", path))?;
    }
    match sync_directory(parent) {
        // A parent that this user cannot read was not created here.
        Err(DataError::Io { source, .. }) if source.kind() == io::ErrorKind::PermissionDenied => {
            Ok(())
        }
        synced => synced,
    }
}

/// Makes the names in a directory durable.
pub(crate) fn sync_directory(path: &Path) -> Result<(), DataError> {
    File::open(path).and_then(|dir| dir.sync_all()).map_err(DataError::io("sync", path))
}

pub(crate) fn exists(path: &Path) -> Result<bool, DataError> {
    path.try_exists().map_err(DataError::io("examine", path))
}
