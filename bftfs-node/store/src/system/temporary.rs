//! Directories for the temporary databases of tools.

use std::fs::{self, File};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::{env, fmt, io};

use rustix::process::geteuid;
use tempfile::TempDir;

const PREFIX: &str = "bftfs-scratch-";

/// What a user is told if such a database fails.
pub fn advice(error: &dyn fmt::Display) -> String {
    format!(
        "cannot use a temporary index in {}: {error}. Set TMPDIR to a directory on a local disk \
         with free space",
        temporary_root().display()
    )
}

/// Not `/tmp`, which may be memory.
fn temporary_root() -> PathBuf {
    env::var_os("TMPDIR").filter(|dir| !dir.is_empty()).unwrap_or_else(|| "/var/tmp".into()).into()
}

/// A directory that a later command removes if this one is killed, and its lock.
pub fn directory() -> io::Result<(TempDir, File)> {
    let root = temporary_root();
    remove_abandoned(&root);
    let private = fs::Permissions::from_mode(0o700);
    let dir = tempfile::Builder::new().prefix(PREFIX).permissions(private).tempdir_in(root)?;
    let lock = File::open(&dir)?;
    lock.lock()?;
    Ok((dir, lock))
}

/// Removes what killed commands of this user have left, as far as that is possible.
fn remove_abandoned(root: &Path) {
    for entry in fs::read_dir(root).into_iter().flatten().flatten() {
        if entry.file_name().to_string_lossy().starts_with(PREFIX)
            && entry.metadata().is_ok_and(|it| it.is_dir() && it.uid() == geteuid().as_raw())
            // An empty one may be about to be locked.
            && fs::read_dir(entry.path()).is_ok_and(|mut names| names.next().is_some())
            && File::open(entry.path()).is_ok_and(|dir| dir.try_lock().is_ok())
        {
            let _removed = fs::remove_dir_all(entry.path());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_abandoned_maps_are_removed() {
        let root = TempDir::new().unwrap();
        let dirs = ["bftfs-scratch-a", "bftfs-scratch-b", "other"].map(|it| root.path().join(it));
        dirs.iter().for_each(|dir| fs::create_dir_all(dir.join("tables")).unwrap());
        let lock = File::open(&dirs[0]).unwrap();
        lock.lock().unwrap();
        remove_abandoned(root.path());
        assert_eq!(dirs.map(|dir| dir.exists()), [true, false, true]);
    }
}
