//! Root writes a data directory as the user who owns it (decision 0054). So the files are that
//! user's from the start, and a link that the user has put there gives no right to write.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::{fs, thread};

use anyhow::Context as _;
use rustix::fs::{Access, AtFlags, CWD, accessat};
use rustix::process::{Gid, Uid, getegid, geteuid, getgroups};
use rustix::thread::{
    CapabilitySet, capabilities, set_capabilities, set_thread_groups, set_thread_res_gid,
    set_thread_res_uid,
};

/// Stands in for the group root, in which the owner need not be.
const NOGROUP: u32 = 65534;

/// Calls `write`. If this is root and `dir` is another user's, this thread and those that it starts
/// write with the rights of that user. They can still read root's files on local disks.
pub(super) fn as_owner<T, E: Into<anyhow::Error>>(
    dir: &Path,
    write: impl FnOnce() -> Result<T, E>,
) -> anyhow::Result<T> {
    // Without a slash at its end. A link counts for whoever has made it.
    let found = [fs::symlink_metadata(dir.components().as_path()), fs::metadata(dir)];
    let owner = found.into_iter().flatten().find(|it| it.uid() != 0);
    let Some(owner) = owner.filter(|_| geteuid().is_root()) else {
        return write().map_err(Into::into);
    };
    let (uid, gid) = (owner.uid(), if owner.gid() == 0 { NOGROUP } else { owner.gid() });
    let whom = format!("user {uid}, who owns {}", dir.display());
    let (group, groups) = (getegid(), getgroups()?);
    assume(Uid::from_raw(uid), Gid::from_raw(gid))
        .with_context(|| format!("cannot act as {whom}: run this command as that user"))?;
    let written: anyhow::Result<T> = write().map_err(Into::into);
    set_thread_res_uid(None, Uid::ROOT, None)?;
    set_thread_res_gid(None, group, None)?;
    set_thread_groups(&groups)?;
    written.with_context(|| format!("as {whom}"))
}

/// Whether [`as_owner`] can write to all these paths. A container or a FUSE mount may forbid that.
pub(super) fn owner_can_write(dir: &Path, paths: &[&Path]) -> bool {
    let check = |path: &&Path| accessat(CWD, *path, Access::WRITE_OK, AtFlags::EACCESS);
    let attempt = || as_owner(dir, || paths.iter().try_for_each(check)).is_ok();
    // A failure may leave its thread with some of the owner's ids.
    thread::scope(|scope| {
        let started = thread::Builder::new().spawn_scoped(scope, attempt);
        started.is_ok_and(|it| it.join().unwrap_or(false))
    })
}

/// The real ids stay, so the user can neither signal nor trace this process.
fn assume(uid: Uid, gid: Gid) -> rustix::io::Result<()> {
    set_thread_groups(&[])?;
    set_thread_res_gid(None, gid, None)?;
    set_thread_res_uid(None, uid, None)?;
    let mut sets = capabilities(None)?;
    sets.effective = sets.permitted & CapabilitySet::DAC_READ_SEARCH;
    set_capabilities(None, sets)
}
