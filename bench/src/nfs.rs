//! An NFSv3 mount in user space, for machines whose kernel has no NFS client.
//!
//! The mount options are those of `bftfs-mount`: names, attributes and contents are not cached, and
//! each write is FILE_SYNC. So a comparison shows servers and protocols, not caches. Only what a
//! benchmark needs is implemented: no locks and no special files. A file that is removed while it
//! is open is gone, because NFS has no open files and this client does no silly renames.

use std::fs;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::{Context as _, Result};
use clap::Args;
use fuser::MountOption;

use crate::fuse;

mod client;
mod convert;
mod export;
mod filesystem;
mod nodes;

use client::Pool;
use export::Export;
use filesystem::Nfs;

/// Options of `bftfs-bench nfs`.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Address of the NFS server
    server: SocketAddr,
    /// Port of its mount protocol
    mount_port: u16,
    /// The exported directory
    export: String,
    /// Mount point, an empty directory
    mount_point: PathBuf,
}

/// Mounts and serves until SIGINT, SIGTERM, SIGHUP or an unmount.
///
/// # Errors
/// If the server does not answer, or FUSE is not available.
pub(crate) fn run(options: &Options) -> Result<()> {
    let mount_point = fs::canonicalize(&options.mount_point)
        .with_context(|| format!("cannot find {}", options.mount_point.display()))?;
    let (pool, root) = Pool::connect(options.server, options.mount_port, &options.export)
        .with_context(|| format!("no NFS export {} at {}", options.export, options.server))?;
    let export = Export::new(pool, root)
        .map_err(|error| io::Error::from_raw_os_error(error.code()))
        .context("the server does not describe its export")?;
    let mut config = fuse::config("bftfs-nfs");
    config.mount_options.push(MountOption::DefaultPermissions);
    fuse::serve(Nfs::new(export), &mount_point, &config)
}
