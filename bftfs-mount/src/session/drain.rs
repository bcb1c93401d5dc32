//! Waits until the mount has taken all requests that the kernel has queued.
//!
//! RELEASE comes after close(2) has returned. So the file client asks for this before it tells
//! others that a locked file is still open.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use super::timer::Timer;

/// How often the thread that serves the kernel is looked at, and the pause in between. If it is
/// never idle, it has long taken what the kernel had queued.
const LOOKS: u32 = 500;
const LOOK_PAUSE: Duration = Duration::from_millis(1);
/// How `/proc/TID/syscall` begins while a thread sleeps in read(2).
const IN_READ: &str = if cfg!(target_arch = "x86_64") { "0 " } else { "63 " };

/// The thread that serves the kernel.
pub(crate) struct Drain {
    timer: Arc<Timer>,
    /// The file that tells its system call.
    syscall: OnceLock<PathBuf>,
}

impl Drain {
    pub(super) fn new(timer: &Arc<Timer>) -> Self {
        Self { timer: Arc::clone(timer), syscall: OnceLock::new() }
    }

    /// It is the calling thread.
    pub(crate) fn note_thread(&self) {
        self.syscall.get_or_init(|| {
            let thread = fs::read_link("/proc/thread-self").unwrap_or_default();
            Path::new("/proc").join(thread).join("syscall")
        });
    }

    /// Drops `guard` once it waits for a request. The kernel wakes it before a close returns.
    pub(super) fn keep_while_busy(self: &Arc<Self>, guard: Arc<dyn Send + Sync>) {
        self.look(guard, LOOKS);
    }

    fn look(self: &Arc<Self>, guard: Arc<dyn Send + Sync>, looks: u32) {
        let call = self.syscall.get().and_then(|path| fs::read_to_string(path).ok());
        if looks > 0 && !call.is_some_and(|call| call.starts_with(IN_READ)) {
            self.timer.later(self, LOOK_PAUSE, move |this| this.look(guard, looks - 1));
        } else {
            drop(guard);
        }
    }
}
