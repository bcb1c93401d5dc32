//! The cluster file of a replica that was replaced or removed, from before that.
//!
//! It may be the only correct replica with the proof. So it can start again, as the member that it
//! was, until another correct one is known to have the proof.

use std::fs;
use std::path::Path;

use bftfs_config::{ClusterFile, Identity};
use tracing::warn;

use crate::site::replace;

const FILE: &str = "parting.toml";

/// Keeps `file` in the data directory.
pub(crate) fn keep(data: &Path, file: &ClusterFile) {
    if let Err(error) = replace(data, FILE, file.to_toml().as_bytes()) {
        let path = data.join(FILE);
        warn!("cannot write {}, so this replica cannot start again: {error}", path.display());
    }
}

pub(crate) fn remove(data: &Path) {
    // Usually there is none.
    let _ = fs::remove_file(data.join(FILE));
}

/// The cluster file with which a replica runs: the one that it kept, if only that has its key, or
/// if the other could not be written for longer.
pub(crate) fn choose(present: ClusterFile, identity: &Identity, data: &Path) -> ClusterFile {
    let kept =
        || ClusterFile::parse(&fs::read_to_string(data.join(FILE)).ok()?, &present.path).ok();
    let is_member = |file: &ClusterFile| file.id == present.id && identity.replica(file).is_ok();
    let is_better = |kept: &ClusterFile| {
        !is_member(&present) || kept.members.generation > present.members.generation
    };
    kept().filter(is_member).filter(is_better).unwrap_or(present)
}
