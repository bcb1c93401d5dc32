//! Checks that a path leads to retained files, and that no client can make it lead elsewhere.

use std::path::{Path, PathBuf, absolute};

use bftfs_fs::history::RETENTION_XATTR;
use rustix::fs::lgetxattr;
use rustix::io::Errno;

use super::files::{Opened, Stamp};
use super::work::Problem;

/// As many as Linux follows in one path.
const LINKS_MAX: usize = 40;
const MOUNTED: &str = "it is a mount point";

/// Whether a file is on no mount of a cluster.
fn is_local(path: &Path) -> bool {
    ask(path) == Err(Errno::OPNOTSUPP)
}

fn ask(path: &Path) -> Result<usize, Errno> {
    lgetxattr(path, RETENTION_XATTR, &mut [0_u8; 0])
}

/// The path of a retained file, without links. Only those of this machine are followed.
pub(super) fn resolve(given: &Path) -> Result<PathBuf, Problem> {
    let mut path = absolute(given).map_err(Problem::at(given))?;
    for _ in 0..LINKS_MAX {
        // A slash at the end would have a link followed.
        path = path.components().collect();
        let Some(link) = path.ancestors().filter(|it| it.is_symlink()).last() else {
            let why = match ask(&path) {
                Ok(_) => return Ok(path),
                Err(Errno::NODATA) => "it is in no retained directory",
                Err(Errno::OPNOTSUPP) => "it is not on a mount of a bftfs cluster of level 6",
                Err(errno) => return Err(Problem::at(&path)(errno)),
            };
            return Err(Problem::wrong(&path, why));
        };
        if !is_local(link) {
            return Err(Problem::wrong(link, "it is a symbolic link, which any writer can make"));
        }
        let rest = path.strip_prefix(link).expect("it is an ancestor");
        path = link.with_file_name(link.read_link().map_err(Problem::at(link))?).join(rest);
    }
    Err(Problem::at(given)(Errno::LOOP))
}

/// Checks that a sealed file has this path. Nothing above a sealed file can be renamed, so it is
/// enough to see each name once, from the last to the first.
pub(super) fn check_path(path: &Path, mut file: Stamp) -> Result<(), Problem> {
    for below in path.ancestors() {
        let Some(above) = below.parent() else { break };
        let directory = Opened::stored(above)?;
        if directory.stamp.id.0 != file.id.0 {
            // Another mount of the cluster has another device.
            let hides_name = !above.ancestors().all(is_local);
            return if hides_name { Err(Problem::wrong(below, MOUNTED)) } else { Ok(()) };
        }
        // `..` has no name, and is never in another place.
        let found = below.file_name().map_or(Ok(file), |name| Ok(directory.look_up(name)?.stamp));
        match found {
            Ok(found) if found.id == file.id => {}
            Ok(_) => {
                return Err(Problem::wrong(below, "it was renamed or replaced; run this again"));
            }
            Err(Errno::XDEV) => return Err(Problem::wrong(below, MOUNTED)),
            Err(errno) => return Err(Problem::at(below)(errno)),
        }
        file = directory.stamp;
    }
    Ok(())
}
