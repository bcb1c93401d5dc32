//! `umount.fuse.bftfs`, the program that umount(8) runs in place of unmounting. It is this program
//! under another name. The name follows the type in the mount table, not that in /etc/fstab.
//! If root names a mount by its absolute path, umount(8) may take the type from statfs(2), which
//! has no subtype. So this is also `umount.fuse`, and passes other FUSE mounts on at once.
//!
//! The kernel does not let a FUSE process delay an unmount, and systemd stops the network as soon
//! as umount(8) has returned. So this waits for the replicas before it unmounts, and for the end of
//! the process afterwards.

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::{Command, ExitCode};

use clap::Parser;

use crate::mount_table;
use crate::run::EXIT_SYSTEM;
use crate::sync::{Wait, say};

/// The name under which umount(8) runs this program.
pub const NAME: &str = "umount.fuse.bftfs";

/// The name that it tries for all FUSE mounts.
pub const FUSE_NAME: &str = "umount.fuse";

/// Sends the changes of a bftfs mount to the replicas and unmounts it; run by umount(8).
#[derive(Parser, Debug)]
#[command(name = NAME, version)]
pub struct UmountCli {
    /// The mount point.
    mountpoint: PathBuf,
    /// Unmount lazily, and do not wait. The mount's process goes on sending.
    #[arg(short = 'l')]
    lazy: bool,
    /// Unmount by force, and do not wait.
    #[arg(short = 'f')]
    force: bool,
    /// Unmount in this mount namespace, and do not wait.
    #[arg(short = 'N')]
    namespace: Option<OsString>,
    /// Passed on to umount(8), as are `-v` and `-r`.
    #[arg(short = 'n')]
    no_mtab: bool,
    #[arg(short = 'v', hide = true)]
    verbose: bool,
    #[arg(short = 'r', hide = true)]
    read_only: bool,
    #[arg(short = 't', hide = true)]
    _kind: Option<String>,
}

impl UmountCli {
    /// Unmounts whatever the wait has shown. Returns the exit status of umount(8) if that fails,
    /// and otherwise one of `bftfs-sync`.
    pub fn run(self) -> ExitCode {
        let waits = !self.lazy && !self.force && self.namespace.is_none();
        let found = waits.then(|| mount_table::resolve(&self.mountpoint).ok()).flatten();
        let Some(mounted) = found.filter(|mounted| mounted.is_bftfs) else {
            return self.unmount().into();
        };
        let mut wait = Wait::begin(&mounted, None);
        let unmounted = self.unmount();
        if unmounted == 0 {
            wait.follow(&mounted);
        }
        // To clear a stale mount is a success.
        let is_decided = unmounted != 0 || wait.is_dead;
        let synced = wait.report();
        if is_decided { unmounted } else { synced }.into()
    }

    /// umount(8) knows who may unmount, and keeps the table of options.
    fn unmount(&self) -> u8 {
        let flags = [
            (true, "--internal-only"),
            // It would ask the mount, which may not answer. Only the superuser may forbid that.
            (rustix::process::getuid().is_root(), "--no-canonicalize"),
            (self.lazy, "--lazy"),
            (self.force, "--force"),
            (self.no_mtab, "--no-mtab"),
            (self.verbose, "--verbose"),
            (self.read_only, "--read-only"),
        ];
        let mut umount = Command::new("umount");
        umount.args(flags.into_iter().filter_map(|(is_set, flag)| is_set.then_some(flag)));
        if let Some(namespace) = &self.namespace {
            umount.arg("--namespace").arg(namespace);
        }
        match umount.arg("--").arg(&self.mountpoint).status() {
            Ok(status) => {
                status.code().and_then(|code| code.try_into().ok()).unwrap_or(EXIT_SYSTEM)
            }
            Err(error) => {
                say(&self.mountpoint, format_args!("cannot run umount: {error}"));
                EXIT_SYSTEM
            }
        }
    }
}
