//! The cluster ids under which replicas have already started here.
//!
//! Signatures under a cluster id stay valid permanently. If a cluster started again under the same
//! id, a replica with its old data could prove that the old state is the valid one. A replica
//! therefore starts only once under each id. The list is a file beside the data directory, so that
//! it outlives it.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use bftfs_config::input::read_text;
use bftfs_store::Owner;
use rustix::fs::{Mode, OFlags, fchmod, open};
use tracing::warn;

/// The suffix of the list's name, after the name of the data directory.
const SUFFIX: &str = ".ids";

fn list(data: &Path) -> PathBuf {
    let mut name = OsString::from(data.file_name().unwrap_or_default());
    name.push(SUFFIX);
    data.with_file_name(name)
}

fn line(owner: &Owner) -> String {
    format!("{} {}", owner.cluster, owner.replica)
}

fn is_noted(data: &Path, owner: &Owner) -> io::Result<bool> {
    match File::open(list(data)).and_then(read_text) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        text => Ok(text?.lines().any(|known| known == line(owner))),
    }
}

/// Returns an error if this replica has started here before under the same cluster id.
pub(crate) fn check(data: &Path, owner: &Owner) -> anyhow::Result<()> {
    let path = list(data);
    ensure!(
        !is_noted(data, owner).with_context(|| format!("cannot read {}", path.display()))?,
        "replica {} has already started under this cluster's id, or was formatted or restored \
         under it, according to {}. If only this replica needs new data, run `bftfs-node \
         recover`. To start the whole cluster again, found it again, which gives it a new id \
         (docs/restore.md)",
        owner.replica,
        path.display()
    );
    Ok(())
}

/// Records that this replica has started.
pub(crate) fn note(data: &Path, owner: &Owner) {
    if is_noted(data, owner).unwrap_or(false) {
        return;
    }
    let path = list(data);
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::APPEND | OFlags::NOFOLLOW;
    let public = Mode::from_raw_mode(0o644);
    let opened = open(&path, flags | OFlags::CLOEXEC, public).map_err(io::Error::from);
    let appended = opened.map(File::from).and_then(|mut file| {
        if file.metadata()?.len() == 0 {
            // In spite of the umask: the replica's user may run the next command.
            let _ = fchmod(&file, public);
        }
        writeln!(file, "{}", line(owner))?;
        file.sync_all()
    });
    if let Err(error) = appended {
        let path = path.display();
        warn!(
            "cannot record in {path} that this replica has started: {error}. Never format it again \
             under this cluster's id"
        );
    }
}
