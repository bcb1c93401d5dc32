//! Listing the files of a backup and writing them to a local directory, without a cluster.
//!
//! Names and attributes come from users, or from whoever has forged a backup with former keys. So
//! `walk` checks them although they are signed, and `target` gives them no rights.

mod attributes;
mod files;
mod list;
mod names;
mod target;
mod walk;
mod write;

use std::path::Path;

use anyhow::{Context as _, ensure};
use bftfs_config::ClusterFile;
use bftfs_node_server::certified::{Certified, Signers};

use super::directory::Directory;
use super::packs::Purpose;
use super::summary::{Summary, former_keys};
use crate::tools::unwind;

pub(super) use self::files::Files;
pub(super) use self::list::list;
pub(super) use self::write::write;

/// Checks the signatures and the file system of a backup, by default the newest. Reads no contents.
pub(super) fn open(
    dir: &Directory,
    name: Option<&str>,
    signed_by: &Path,
    accept_former_keys: bool,
) -> anyhow::Result<Files> {
    with_signed(dir, name, signed_by, accept_former_keys, |backup, signed| {
        let packs = dir.packs(Purpose::Read)?;
        Files::open(Summary::of(backup), backup.root.service, packs, !signed.former_keys)
    })
}

/// Calls `read`, which may [throw](unwind::throw), with a backup whose signatures hold.
pub(super) fn with_signed<T>(
    dir: &Directory,
    name: Option<&str>,
    signed_by: &Path,
    accept_former_keys: bool,
    read: impl FnOnce(&Certified, &Signers) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let file = ClusterFile::load(signed_by)?;
    let name = dir.choose(name)?;
    let open = || {
        let backup = dir.read(&name)?;
        let signed = backup.check(&file)?;
        ensure!(!signed.former_keys || accept_former_keys, former_keys(&backup));
        read(&backup, &signed)
    };
    dir.if_reachable(unwind::catch(open).with_context(|| format!("backup {name} is refused")))
}
