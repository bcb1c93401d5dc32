//! Files that root uses in a directory of another user, such as `/etc/bftfs`. That user can put a
//! link in the place of any name there, at any time.

use std::ffi::OsStr;
use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags, readlinkat};
use rustix::io::Errno;
use rustix::process::geteuid;

use crate::input::read_text;

/// `MAXSYMLINKS` of Linux.
const LINKS_MAX: usize = 40;

fn open(path: &Path, flags: OFlags) -> io::Result<File> {
    Ok(rustix::fs::open(path, flags | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?.into())
}

/// Follows the links at the end of a path. Root follows only its own.
pub(crate) fn resolve(path: &Path) -> io::Result<(PathBuf, Metadata)> {
    resolve_for(path, 0)
}

/// The same, but root also follows the links of `owner`.
fn resolve_for(path: &Path, owner: u32) -> io::Result<(PathBuf, Metadata)> {
    let mut path = std::path::absolute(path)?;
    for _ in 0..LINKS_MAX {
        let name = open(&path, OFlags::PATH)?;
        let found = name.metadata()?;
        if !found.is_symlink() {
            return Ok((path, found));
        }
        if geteuid().is_root() && ![0, owner].contains(&found.uid()) {
            let (path, user) = (path.display(), found.uid());
            return Err(io::Error::other(format!(
                "{path} is a link of user {user}, which root does not follow. If it is right, run \
                 `chown -h root` on it"
            )));
        }
        let target = readlinkat(&name, "", Vec::new())?;
        path.set_file_name(OsStr::from_bytes(target.as_bytes()));
    }
    Err(Errno::LOOP.into())
}

/// Reads a text file.
///
/// # Errors
/// If that fails, or if root would follow another user's link to a file that is not that user's.
pub fn read(path: &Path) -> io::Result<String> {
    let owner = fs::metadata(path)?.uid();
    let file = open(&resolve_for(path, owner)?.0, OFlags::RDONLY)?;
    if file.metadata()?.uid() != owner {
        return Err(io::Error::other("it was replaced meanwhile: try again"));
    }
    read_text(file)
}

/// Creates a file in the place of whatever has its name.
///
/// # Errors
/// If that fails, or if the name is taken again meanwhile.
pub fn create(path: &Path, mode: u32) -> io::Result<File> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => File::options().write(true).create_new(true).mode(mode).open(path),
    }
}
