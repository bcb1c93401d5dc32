//! Where lost changes may be saved.

use std::env;
use std::io;
use std::path::{Component, Path, PathBuf};

use crate::mount_table;

/// The place of the superuser. /var/lib/bftfs belongs to a replica.
const SYSTEM: &str = "/var/lib/bftfs-rescue";

/// Local directories, the best first.
#[derive(Clone, Debug)]
pub(crate) struct RescuePlaces {
    pub(super) all: Vec<PathBuf>,
    pub(super) mountpoint: PathBuf,
}

impl RescuePlaces {
    /// The chosen one, then the default, then the temporary directories. All paths are absolute,
    /// and that of the mount point has no symbolic links.
    pub(crate) fn new(chosen: Option<&Path>, mountpoint: &Path) -> Self {
        let variable = |name: &str| env::var_os(name).map(PathBuf::from);
        let default = default(rustix::process::geteuid().is_root(), variable);
        let others = [default, Some("/var/tmp".into()), Some(env::temp_dir())];
        let mut all: Vec<PathBuf> = chosen.map(Path::to_owned).into_iter().collect();
        for place in others.into_iter().flatten() {
            if place.is_absolute() && !all.contains(&place) {
                all.push(place);
            }
        }
        Self { all, mountpoint: mountpoint.to_owned() }
    }

    pub(super) fn all(&self) -> &[PathBuf] {
        &self.all
    }

    pub(super) fn mountpoint(&self) -> &Path {
        &self.mountpoint
    }

    /// Refuses a place in this or another bftfs mount, also one that a symbolic link leads to.
    /// They may lose their changes for the same reason.
    pub(crate) fn check(&self, place: &Path) -> io::Result<()> {
        let mounts = mount_table::all().unwrap_or_default();
        let points = mounts.iter().filter(|it| it.is_bftfs).map(|it| &it.point);
        let is_inside =
            |path: &Path| points.clone().chain([&self.mountpoint]).any(|it| path.starts_with(it));
        let mut real = PathBuf::new();
        for part in place.components() {
            if part == Component::ParentDir {
                real.pop();
            } else {
                real.push(part);
            }
            // The mounts are not asked: they may not answer.
            if !is_inside(&real) {
                real = real.canonicalize().unwrap_or(real);
            }
        }
        if is_inside(&real) {
            return Err(io::Error::other("it is inside a bftfs mount"));
        }
        Ok(())
    }
}

/// The place for state, as in the XDG Base Directory Specification.
pub(super) fn default(
    is_root: bool,
    variable: impl Fn(&str) -> Option<PathBuf>,
) -> Option<PathBuf> {
    let directory = |name| variable(name).filter(|path| path.is_absolute());
    let state = match directory("XDG_STATE_HOME") {
        Some(state) => state,
        None if is_root => return Some(SYSTEM.into()),
        None => directory("HOME")?.join(".local/state"),
    };
    Some(state.join("bftfs-rescue"))
}
