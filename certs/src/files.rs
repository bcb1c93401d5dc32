//! Files that are created atomically and with the right mode from the start.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, fchown};
use std::path::{Path, PathBuf};

use bftfs_config::nofollow;

use crate::CertsError;

/// The mode of public files.
pub(crate) const PUBLIC: u32 = 0o644;
/// The mode of private keys.
pub(crate) const PRIVATE: u32 = 0o600;

fn failed(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> CertsError {
    move |error| CertsError::Io { doing, path: path.into(), error }
}

/// Creates a directory and its missing parents.
pub(crate) fn make_dir(path: &Path) -> Result<(), CertsError> {
    fs::create_dir_all(path).map_err(failed("make the directory", path))
}

/// Returns the names in a directory.
pub(crate) fn names(path: &Path) -> Result<Vec<String>, CertsError> {
    let entries = fs::read_dir(path).map_err(failed("read", path))?;
    let name = |entry: io::Result<fs::DirEntry>| entry.ok()?.file_name().into_string().ok();
    Ok(entries.filter_map(name).collect())
}

/// Adds `.old` to the name of a directory, and a number if that name exists.
pub(crate) fn set_aside(path: &Path) -> Result<(), CertsError> {
    let place = |number: u32| match number {
        0 => path.with_extension("old"),
        _ => path.with_extension(format!("old{number}")),
    };
    let free = (0..).map(place).find(|place| !place.exists()).expect("there are many numbers");
    fs::rename(path, &free).map_err(failed("rename", path))
}

/// Reads a text file.
pub(crate) fn read(path: &Path) -> Result<String, CertsError> {
    nofollow::read(path).map_err(failed("read", path))
}

/// Creates a file that must not exist yet, and syncs it.
pub(crate) fn create(path: &Path, text: &str, mode: u32) -> Result<(), CertsError> {
    create_open(path, text, mode).map(drop)
}

fn create_open(path: &Path, text: &str, mode: u32) -> Result<File, CertsError> {
    let opened = OpenOptions::new().write(true).create_new(true).mode(mode).open(path);
    let written = opened.and_then(|mut file| {
        file.write_all(text.as_bytes())?;
        file.sync_all().map(|()| file)
    });
    written.map_err(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => CertsError::Exists(path.into()),
        _ => failed("create", path)(error),
    })
}

/// Replaces a file atomically: readers see either the old or the new text.
pub(crate) fn replace(path: &Path, text: &str, mode: u32) -> Result<(), CertsError> {
    let new = draft(path);
    // The directory is locked, so an interrupted run must have left this file.
    remove(&new)?;
    create(&new, text, mode)?;
    fs::rename(&new, path).map_err(failed("replace", path))
}

/// Where the next text of a file is written first.
fn draft(path: &Path) -> PathBuf {
    path.with_added_extension("new")
}

/// A file to write: its path, text and mode.
pub(crate) type Planned = (PathBuf, String, u32);

/// Writes several files of a locked directory. None is changed unless there is room for all. They
/// belong to the owner of the directory if possible: root may do this for the user of a service.
/// But a replica's user does not get the key of an administrator.
pub(crate) fn replace_all(dir: &Path, files: &[Planned]) -> Result<(), CertsError> {
    let owner = fs::metadata(dir).map_err(failed("read", dir))?;
    let is_of_replica = dir.join("replica.key").exists()
        || files.iter().any(|(path, ..)| path.ends_with("replica.key"));
    let drafted = files.iter().try_for_each(|(path, text, mode)| {
        remove(&draft(path))?;
        let file = create_open(&draft(path), text, *mode)?;
        if !(is_of_replica && path.ends_with("client.key")) {
            let _ = fchown(file, Some(owner.uid()), Some(owner.gid()));
        }
        Ok(())
    });
    if drafted.is_err() {
        // The first error matters more.
        files.iter().for_each(|(path, ..)| drop(remove(&draft(path))));
        return drafted;
    }
    let rename =
        |(path, ..): &Planned| fs::rename(draft(path), path).map_err(failed("replace", path));
    files.iter().try_for_each(rename)
}

/// Creates several files, of which none may exist yet, and their directory.
pub(crate) fn create_all(dir: &Path, files: &[Planned]) -> Result<(), CertsError> {
    make_dir(dir)?;
    let _lock = lock(dir)?;
    match files.iter().find(|(path, ..)| path.exists()) {
        Some((path, ..)) => Err(CertsError::Exists(path.clone())),
        None => replace_all(dir, files),
    }
}

/// Removes a file if it is there.
pub(crate) fn remove(path: &Path) -> Result<(), CertsError> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(failed("remove", path)(error)),
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Locks a directory against other runs of this program until the lock is dropped.
pub(crate) fn lock(dir: &Path) -> Result<File, CertsError> {
    let opened = File::open(dir).and_then(|file| file.lock().map(|()| file));
    opened.map_err(failed("lock", dir))
}
