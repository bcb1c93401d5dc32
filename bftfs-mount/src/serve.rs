//! Waits until a file system is unmounted, by a user or because of a signal.

use std::path::Path;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Context;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use tracing::{info, warn};

use crate::mountpoint::{self, Unmounted};

/// How long processes may use a lazily unmounted file system.
pub const LINGER: Duration = Duration::from_secs(10);

/// What ends a mount.
#[derive(Debug)]
enum Event {
    /// The kernel has released the mount.
    Ended,
    /// A signal asks for an unmount. It insists if it is a second one. SIGHUP does not count:
    /// systemd sends it together with SIGTERM when a user logs out.
    Signal { insists: bool },
}

/// Receives SIGTERM, SIGINT and SIGHUP, and the end of the mount.
#[derive(Debug)]
pub struct Watch {
    events: Receiver<Event>,
    sender: Sender<Event>,
}

impl Watch {
    /// Catches the signals. Call it before mounting: a signal would otherwise leave a stale mount.
    ///
    /// # Errors
    /// The system does not install a handler or start a thread.
    pub fn start() -> anyhow::Result<Self> {
        let (sender, events) = mpsc::channel();
        let mut signals =
            Signals::new([SIGTERM, SIGINT, SIGHUP]).context("cannot watch for signals")?;
        let to_main = sender.clone();
        thread::Builder::new().name("signals".to_owned()).spawn(move || {
            let mut is_asked = false;
            for signal in signals.forever() {
                let insists = signal != SIGHUP && std::mem::replace(&mut is_asked, true);
                if to_main.send(Event::Signal { insists }).is_err() {
                    return;
                }
            }
        })?;
        Ok(Self { events, sender })
    }

    /// Returns what to call when the kernel has released the mount.
    pub fn ended(&self) -> impl FnOnce() + Send + Sync + use<> {
        let sender = self.sender.clone();
        move || {
            // The receiver is gone if a signal ended the wait for the last users.
            let _sent = sender.send(Event::Ended);
        }
    }

    /// Waits until the mount has ended. The first signal unmounts, lazily if the mount is in use.
    /// The wait for its last users ends after [`LINGER`], or with a second signal.
    ///
    /// # Errors
    /// The thread that serves the mount is gone.
    pub fn wait(&self, mountpoint: &Path) -> anyhow::Result<()> {
        loop {
            match self.events.recv().context("the thread that serves the mount is gone")? {
                Event::Ended => return Ok(()),
                Event::Signal { .. } if end(&self.events, mountpoint) => return Ok(()),
                Event::Signal { .. } => {}
            }
        }
    }

    /// After [`Self::wait`]: whether a second signal has come, or comes within this time.
    pub(crate) fn insists_within(&self, time: Duration) -> bool {
        let end = Instant::now() + time;
        let next = || self.events.recv_timeout(end.saturating_duration_since(Instant::now())).ok();
        std::iter::from_fn(next).any(|event| matches!(event, Event::Signal { insists: true }))
    }
}

/// Unmounts and waits for the end. False if the mount still exists.
fn end(events: &Receiver<Event>, mountpoint: &Path) -> bool {
    let shown = mountpoint.display();
    match mountpoint::unmount(mountpoint) {
        Ok(Unmounted::Cleanly) => info!("unmounting {shown}"),
        Ok(Unmounted::Lazily) => warn!(
            "{shown} is in use: unmounted lazily; open files can be used for {} s more (a second \
             signal ends that)",
            LINGER.as_secs()
        ),
        Err(error) => {
            warn!("cannot unmount {shown}: {error}; still serving it");
            return false;
        }
    }
    match events.recv_timeout(LINGER) {
        Ok(Event::Ended) | Err(RecvTimeoutError::Disconnected) => {}
        Ok(Event::Signal { .. }) | Err(RecvTimeoutError::Timeout) => {
            warn!("{shown} was still in use: its open files fail from now on");
        }
    }
    true
}
