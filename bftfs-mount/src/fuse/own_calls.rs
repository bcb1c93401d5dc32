//! Threads for the mount's system calls on its own files.
//!
//! Once a request has been read, no signal ends the wait for its reply. A killed mount sends none,
//! and the kernel aborts the connection only when `/dev/fuse` is closed. A thread that waits would
//! keep that open for ever, so these threads have a table of descriptors without it.

use std::os::fd::RawFd;
use std::sync::mpsc::{self, Sender};
use std::{fs, io, thread};

use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::SigSet;
use parking_lot::Mutex;
use tracing::{debug, warn};

use crate::session::timer::Action;

/// The way to a thread that starts the others, which share its table.
static CALLS: Mutex<Option<Sender<Action>>> = Mutex::new(None);

/// Call it before mounting. It acts once in a process: closing the copy of a descriptor flushes its
/// file, which may be on an earlier mount.
pub(crate) fn start() -> io::Result<()> {
    let mut started = CALLS.lock();
    if started.is_some() {
        return Ok(());
    }
    let (calls, asked) = mpsc::channel::<Action>();
    let (is_ready, ready) = mpsc::channel();
    let named = || thread::Builder::new().name("own-call".to_owned());
    named().spawn(move || {
        let _heard = is_ready.send(leave_descriptors());
        for call in asked {
            if let Err(error) = named().spawn(call) {
                warn!("cannot start a thread to write back or stat an open file: {error}");
            }
        }
    })?;
    if let Ok(Err(error)) = ready.recv() {
        debug!("cannot unshare descriptors: {error}; only the sentinel frees a killed mount");
    }
    *started = Some(calls);
    Ok(())
}

/// Waits for `call`, which must use no descriptor that it has not opened. `None` if no thread can
/// be started.
pub(super) fn run<T: Send + 'static>(call: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    let (done, result) = mpsc::channel();
    CALLS.lock().as_ref()?.send(Box::new(move || _ = done.send(call()))).ok()?;
    result.recv().ok()
}

/// Gives the calling thread an empty table of descriptors.
fn leave_descriptors() -> io::Result<()> {
    // A handler would write to a descriptor that this thread no longer has.
    SigSet::all().thread_block()?;
    unshare(CloneFlags::CLONE_FILES)?;
    let names = fs::read_dir("/proc/thread-self/fd")?.flatten().map(|entry| entry.file_name());
    let copies: Vec<RawFd> = names.filter_map(|name| name.to_str()?.parse().ok()).collect();
    // One was of the listing, and is closed already.
    copies.into_iter().for_each(|copy| _ = nix::unistd::close(copy));
    Ok(())
}
