//! What a restore finds in the data directory.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use bftfs_certs::restoring;
use bftfs_net::ClusterFile;
use bftfs_proto::Digest;
use bftfs_store::disk::IdentityFile;
use bftfs_store::{DataError, Owner, system};

/// Begins the name of a directory with the data from before a restore.
const PREFIX: &str = "before-restore-";

/// The id of the cluster whose data this is.
pub(super) fn cluster_of(data: &Path) -> Option<Digest> {
    match IdentityFile::read(&system::disk(data), &Owner { cluster: Digest::ZERO, replica: 0 }) {
        Err(DataError::Foreign { found, .. }) => Some(found.cluster),
        _ => None,
    }
}

/// Ends the restore of a replica that is about to run.
pub(crate) fn finish_restore(cluster: &Path, data: &Path) {
    if ClusterFile::load(cluster).is_ok_and(|file| Some(file.id) == cluster_of(data)) {
        restoring::finish(cluster);
    }
}

/// Moves the data of another cluster than `new` one level down, since `data` may be a mount point.
pub(super) fn set_aside(data: &Path, new: Digest) -> Result<()> {
    let Some(old) = cluster_of(data).filter(|old| *old != new) else { return Ok(()) };
    let (disk, aside) = (system::disk(data), data.join(format!("{PREFIX}{old:?}")));
    let _lock = disk.lock().context("stop the replica, and repeat this command")?;
    let mut names =
        fs::read_dir(data)?.map(|it| Ok(it?.file_name())).collect::<Result<Vec<_>>>()?;
    names.retain(|name| name != "lost+found" && !name.to_string_lossy().starts_with(PREFIX));
    // Until that has moved, a repeated command goes on here.
    names.sort_by_key(|name| name == "identity");
    let failed = || format!("cannot move the former data to {}", aside.display());
    fs::create_dir_all(&aside).with_context(failed)?;
    for name in names {
        let to = aside.join(&name);
        ensure!(to.symlink_metadata().is_err(), "{} is in the way: move it", to.display());
        fs::rename(data.join(name), to).and_then(|()| disk.sync_names()).with_context(failed)?;
    }
    eprintln!("The former data is in {}, until you remove it", aside.display());
    Ok(())
}
