//! A process that aborts the FUSE connection if the mount is killed during a write-back.
//!
//! A thread that has the kernel write back pages waits for them inside `/dev/fuse`, where no signal
//! reaches it. If the other threads are killed, nobody serves those writes, and the kernel does not
//! abort the connection because the device is still open. The process and its callers would hang.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, ExitCode, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{Mode, OFlags};
use rustix::mount::{FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsmount, fsopen};
use signal_hook::consts::{SIGHUP, SIGTERM};
use tracing::warn;

use crate::session::signals::is_ending;

/// Under this name the program is the sentinel.
const NAME: &str = "bftfs-sentinel";
/// How often it looks at the mount. A process that hangs in this way causes no event.
const PAUSE: Timespec = Timespec { tv_sec: 1, tv_nsec: 0 };

/// Whether this program calls [`take_over`]. Another one must not be started a second time.
static IS_BUILT_IN: AtomicBool = AtomicBool::new(false);

/// Call it first in `main`. If the program was started as a sentinel, does that work and returns
/// the exit status.
#[must_use]
pub fn take_over() -> Option<ExitCode> {
    IS_BUILT_IN.store(true, Ordering::Relaxed);
    let mut arguments = std::env::args_os();
    arguments.next().filter(|name| name == NAME)?;
    let mount = arguments.next().and_then(|pid| pid.to_str()?.parse().ok());
    let is_done = mount.is_some_and(|mount| watch(mount).is_ok());
    Some(if is_done { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Standard input is a pipe that closes with the mount's files, and standard output aborts.
fn watch(mount: u32) -> io::Result<()> {
    // A service manager sends these to all processes, and the mount writes back afterwards.
    for signal in [SIGTERM, SIGHUP] {
        signal_hook::flag::register(signal, Arc::default())?;
    }
    let pipe = io::stdin();
    while !is_ending(mount) {
        if poll(&mut [PollFd::new(&pipe, PollFlags::IN)], Some(&PAUSE)) == Ok(1) {
            return Ok(());
        }
    }
    rustix::io::write(io::stdout(), b"1")?;
    Ok(())
}

/// The sentinel of a mount. Most mounts never write back, and never start it.
#[derive(Debug)]
pub(crate) struct Sentinel {
    /// The file `abort` of the connection. An open one never reaches a later mount of this number.
    abort: OwnedFd,
    process: Mutex<Option<Child>>,
}

impl Sentinel {
    /// For the mount with this device number (`0:MINOR`), if its connection can be aborted.
    pub(crate) fn of(device: &str) -> Option<Self> {
        let connection =
            device.strip_prefix("0:").filter(|_| IS_BUILT_IN.load(Ordering::Relaxed))?;
        let (name, flags) = (format!("{connection}/abort"), OFlags::WRONLY | OFlags::CLOEXEC);
        let abort = rustix::fs::openat(connections().ok()?, name, flags, Mode::empty()).ok()?;
        Some(Self { abort, process: Mutex::default() })
    }

    /// Starts the process, unless it runs.
    pub(crate) fn post(&self) {
        let mut process = self.process.lock();
        if !process.as_mut().is_some_and(|process| matches!(process.try_wait(), Ok(None))) {
            let complain = |error: &io::Error| {
                warn!("cannot start {NAME}: {error}; if the mount is killed now, use umount -f");
            };
            *process = self.start().inspect_err(complain).ok();
        }
    }

    fn start(&self) -> io::Result<Child> {
        // This path still leads to the program after an upgrade has replaced its file.
        Command::new("/proc/self/exe")
            .arg0(NAME)
            .arg(std::fs::read_link("/proc/self")?)
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(self.abort.try_clone()?)
            .stderr(Stdio::null())
            .spawn()
    }
}

/// The root of fusectl. The superuser gets a mount without a path, since containers have none.
fn connections() -> rustix::io::Result<OwnedFd> {
    let own = fsopen("fusectl", FsOpenFlags::FSOPEN_CLOEXEC).and_then(|context| {
        fsconfig_create(&context)?;
        fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty())
    });
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    own.or_else(|_| rustix::fs::open("/sys/fs/fuse/connections", flags, Mode::empty()))
}
