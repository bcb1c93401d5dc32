//! How `--check` learns the cluster file, certificate and key of a mount whose process may hang.
//!
//! The process keeps their paths in a memfd_create(2) file that is named after the mount's device.
//! Its user can read that through /proc, and nothing is left when the process is killed.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use rustix::fs::{MemfdFlags, memfd_create};

use crate::mount_table::{self, Mounted};

/// Three times `PATH_MAX`.
const BYTES_MAX: u64 = 3 * 4096;
/// How long the search may take. A path that is not in the mount table may lead into the mount.
const PATIENCE: Duration = Duration::from_secs(3);

/// Shows these absolute paths for as long as the result is open.
pub(crate) fn publish(mounted: &Mounted, paths: [&Path; 3]) -> io::Result<File> {
    let mut file = File::from(memfd_create(name(mounted), MemfdFlags::CLOEXEC)?);
    file.write_all(&paths.map(|path| path.as_os_str().as_bytes()).join(&0))?;
    Ok(file)
}

/// What the mount on `point` has published. `None` if there is no such mount.
pub(crate) fn find(point: &Path) -> Result<Option<[PathBuf; 3]>, &'static str> {
    let (point, (found, answer)) = (point.to_owned(), mpsc::channel());
    thread::spawn(move || found.send(mount_table::resolve(&point).ok().as_ref().map(search)));
    answer.recv_timeout(PATIENCE).map_err(|_| "it does not answer")?.transpose()
}

fn name(mounted: &Mounted) -> String {
    format!("bftfs-files-{}", mounted.device)
}

fn search(mounted: &Mounted) -> Result<[PathBuf; 3], &'static str> {
    // No user may choose the key that root uses, or the cluster file that it rewrites.
    if mounted.uid != rustix::process::geteuid().as_raw() {
        return Err("it is another user's");
    }
    process(mounted).map(|(_, files)| files)
}

/// The directory in /proc of the process of a mount, and what that has published.
pub(crate) fn process(mounted: &Mounted) -> Result<(PathBuf, [PathBuf; 3]), &'static str> {
    let link = PathBuf::from(format!("/memfd:{} (deleted)", name(mounted)));
    let list = |dir: PathBuf| fs::read_dir(dir).into_iter().flatten().flatten();
    list("/proc".into())
        .filter(|process| process.metadata().is_ok_and(|it| it.uid() == mounted.uid))
        .flat_map(|process| list(process.path().join("fd")))
        .filter(|open| open.path().read_link().is_ok_and(|target| target == link))
        .map(|open| open.path())
        .find_map(|open| Some((open.ancestors().nth(2)?.to_owned(), read(&open, mounted.uid)?)))
        .ok_or("its process has ended, or is hidden")
}

fn read(path: &Path, owner: u32) -> Option<[PathBuf; 3]> {
    // A set-user-ID program may have inherited the file.
    let is_own = |file: &File| file.metadata().is_ok_and(|it| it.uid() == owner);
    let mut bytes = Vec::new();
    File::open(path).ok().filter(is_own)?.take(BYTES_MAX).read_to_end(&mut bytes).ok()?;
    let paths = bytes.split(|byte| *byte == 0).map(|path| PathBuf::from(OsStr::from_bytes(path)));
    paths.collect::<Vec<_>>().try_into().ok()
}
