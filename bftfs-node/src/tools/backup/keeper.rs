//! Root changes the backups of another user as that user, who could not read root's files.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf, absolute};

use rustix::process::geteuid;
use tracing::warn;

use super::series::{KEYS, Series};
use crate::tools::owner::{as_owner, owner_can_write};

/// Calls `take` as the replica's user if the directory is that user's, or if there is a bucket
/// instead. Nobody else is given the backups, since they have the files of all users.
pub(super) fn taking<T>(
    series: &Series,
    (data, socket): (&Path, &Path),
    take: impl FnOnce() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let Some(dir) = series.place.directory() else {
        let needed = [data, socket, &std::env::temp_dir()];
        let switches = other_user(data).is_some() && owner_can_write(data, &needed);
        return if switches { as_owner(data, take) } else { take() };
    };
    let whole = absolute(dir)?;
    let nearest = whole.ancestors().find(|it| it.exists()).unwrap_or(dir);
    let Some(user) = other_user(nearest).filter(|user| other_user(data) == Some(*user)) else {
        return take();
    };
    if is_all_of(dir, series.id(), user) && owner_can_write(nearest, &[nearest, data, socket]) {
        return as_owner(nearest, take);
    }
    let taken = take()?;
    warn!(
        "this backup belongs to root. If the replica's user needs it, run `chown -R {user}` on \
         {}",
        dir.display()
    );
    Ok(taken)
}

/// Calls `prune` as the user who owns all of the directory, if there is one.
pub(super) fn pruning<T>(
    series: &Series,
    prune: impl FnOnce() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let Some(dir) = series.place.directory() else { return prune() };
    let is_kept = other_user(dir).is_some_and(|user| is_all_of(dir, series.id(), user));
    if is_kept && owner_can_write(dir, &[dir]) { as_owner(dir, prune) } else { prune() }
}

/// The owner of a directory, if this is root and that is not.
fn other_user(dir: &Path) -> Option<u32> {
    let found = dir.metadata().ok().filter(|it| it.is_dir() && geteuid().is_root());
    found.map(|it| it.uid()).filter(|user| *user != 0)
}

/// Earlier releases have left files of root, with which only root can go on.
fn is_all_of(dir: &Path, key: Option<&str>, user: u32) -> bool {
    let is_own = |path: &PathBuf| path.metadata().ok().is_none_or(|it| it.uid() == user);
    let own = dir.join(key.unwrap_or_default());
    [dir.join("lock"), dir.join(KEYS), own.join("packs"), own.join("backups")].iter().all(|path| {
        is_own(path) && path.read_dir().into_iter().flatten().flatten().all(|it| is_own(&it.path()))
    })
}
