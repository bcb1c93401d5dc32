//! The keys for a restore, in the directory of a cluster of one owner.

use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::Result;
use bftfs_certs::{DAYS_MAX, cluster_path, former_cluster_path, init_like};
use bftfs_config::ClusterFile;

/// Does what `bftfs-certs init --like` does, with these further administrators, and puts the new
/// files in place of the former ones. Logs and data stay. Returns the former cluster file.
///
/// # Errors
/// If that command would fail, or the disk does.
pub fn found_again(dir: &Path, administrators: &[&str]) -> Result<PathBuf> {
    let (old, new) = (ClusterFile::load(&cluster_path(dir))?, dir.join("founded-again"));
    let administrators = Vec::from_iter(administrators.iter().map(ToString::to_string));
    init_like(&new, &old, &administrators, None, DAYS_MAX)?;
    move_over(&new, dir)?;
    Ok(former_cluster_path(dir, &old.id))
}

fn move_over(from: &Path, to: &Path) -> io::Result<()> {
    if !from.is_dir() || !to.exists() {
        return fs::rename(from, to);
    }
    for entry in fs::read_dir(from)?.collect::<io::Result<Vec<_>>>()? {
        move_over(&entry.path(), &to.join(entry.file_name()))?;
    }
    fs::remove_dir(from)
}
