//! A FUSE file system that passes every call to a directory: the minimum cost of any FUSE mount.
//!
//! Like `bftfs-mount` it lets the kernel cache neither entries nor attributes (time to live 0).
//! File contents are cached until the file's times or size change. Only the user who mounts it has
//! access, and it makes no special files.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use rustix::process::{Resource, Rlimit, Signal};

pub(crate) mod child;
mod convert;
mod filesystem;
mod nodes;

use crate::fuse;
use filesystem::Passthrough;

/// Options of `bftfs-bench passthrough`.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Directory to pass all calls to
    dir: PathBuf,
    /// Mount point, an empty directory
    mount_point: PathBuf,
    /// End together with the parent process
    #[arg(long, hide = true)]
    die_with_parent: bool,
}

/// Mounts and serves until SIGINT, SIGTERM, SIGHUP or an unmount.
///
/// # Errors
/// If a directory cannot be used or FUSE is not available.
pub(crate) fn run(options: &Options) -> Result<()> {
    if options.die_with_parent {
        rustix::process::set_parent_process_death_signal(Some(Signal::TERM))?;
    }
    let mount_point = fs::canonicalize(&options.mount_point)
        .with_context(|| format!("cannot find {}", options.mount_point.display()))?;
    let entries = fs::read_dir(&mount_point)
        .with_context(|| format!("cannot list {}", mount_point.display()))?
        .count();
    ensure!(entries == 0, "{} is not empty", mount_point.display());
    let filesystem = Passthrough::new(&options.dir)
        .with_context(|| format!("cannot serve {}", options.dir.display()))?;
    raise_open_files();
    // The kernel has already applied the caller's umask.
    rustix::process::umask(rustix::fs::Mode::empty());

    fuse::serve(filesystem, &mount_point, &fuse::config("bftfs-passthrough"))
}

/// Raises the limit of open files: every inode that the kernel refers to is one here.
fn raise_open_files() {
    let limit = rustix::process::getrlimit(Resource::Nofile);
    let raised = Rlimit { current: limit.maximum, maximum: limit.maximum };
    if let Err(error) = rustix::process::setrlimit(Resource::Nofile, raised) {
        eprintln!("warning: cannot raise the limit of open files: {error}");
    }
}
