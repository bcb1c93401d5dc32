//! Waits until a file system is unmounted, by a user or because of a signal.

use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Context;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM, SIGXFSZ};
use signal_hook::iterator::Signals;
use tracing::{info, warn};

use crate::mount_table;
use crate::mountpoint::{self, Unmounted};

/// How long processes may use a lazily unmounted file system.
pub const LINGER: Duration = Duration::from_secs(10);
/// A stale mount answers within this time that it is.
const STALE_TIMEOUT: Duration = Duration::from_secs(1);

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
    /// The device number of the mount.
    device: OnceLock<String>,
    /// Set by the first signal.
    pub(crate) signalled: Arc<OnceLock<()>>,
}

impl Watch {
    /// Catches the signals. Call it before mounting: a signal would otherwise leave a stale mount.
    ///
    /// # Errors
    /// The system does not install a handler or start a thread.
    pub fn start() -> anyhow::Result<Self> {
        let (sender, events) = mpsc::channel();
        let signals = Signals::new([SIGTERM, SIGINT, SIGHUP, SIGXFSZ]);
        let mut signals = signals.context("cannot watch for signals")?;
        let signalled = Arc::new(OnceLock::new());
        let (to_main, first) = (sender.clone(), Arc::clone(&signalled));
        thread::Builder::new().name("signals".to_owned()).spawn(move || {
            let mut is_asked = false;
            // A log or a rescued file beyond RLIMIT_FSIZE must not end the process.
            for signal in signals.forever().filter(|signal| *signal != SIGXFSZ) {
                first.get_or_init(|| ());
                let insists = signal != SIGHUP && std::mem::replace(&mut is_asked, true);
                if to_main.send(Event::Signal { insists }).is_err() {
                    return;
                }
            }
        })?;
        Ok(Self { events, sender, device: OnceLock::new(), signalled })
    }

    /// From now on, only the mount with this device number is unmounted, wherever it is.
    pub(crate) fn mounted(&self, device: String) {
        let _first = self.device.set(device);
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
        let event = self.events.recv().context("the thread that serves the mount is gone")?;
        if matches!(event, Event::Signal { .. }) {
            self.unmount(mountpoint);
            let ends = |event: &Event| !matches!(event, Event::Signal { insists: false });
            if !matches!(self.within(LINGER).find(ends), Some(Event::Ended)) {
                warn!("{} was still in use: its open files fail from now on", mountpoint.display());
            }
        }
        Ok(())
    }

    /// After [`Self::wait`]: whether a second signal has come, or comes within this time.
    pub(crate) fn insists_within(&self, time: Duration) -> bool {
        self.within(time).any(|event| matches!(event, Event::Signal { insists: true }))
    }

    /// After [`Self::wait`]: unmounts a mount that nobody serves any more. True if there was one.
    pub(crate) fn clear_stale(&self, mountpoint: &Path) -> bool {
        let (points, (done, cleared)) = (self.points(mountpoint), mpsc::channel());
        // A new mount may have the same path and number already, and not answer.
        let _started = thread::Builder::new().spawn(move || {
            done.send(points.iter().filter(|point| mountpoint::clear_stale(point)).count())
        });
        cleared.recv_timeout(STALE_TIMEOUT).is_ok_and(|count| count > 0)
    }

    fn within(&self, time: Duration) -> impl Iterator<Item = Event> {
        let end = Instant::now() + time;
        std::iter::from_fn(move || {
            self.events.recv_timeout(end.saturating_duration_since(Instant::now())).ok()
        })
    }

    /// The paths that lead to the mount, the newest first. It may have been moved, bound to other
    /// paths, hidden, or unmounted lazily and replaced.
    fn points(&self, mountpoint: &Path) -> Vec<PathBuf> {
        let (Some(device), Ok(all)) = (self.device.get(), mount_table::all()) else {
            return vec![mountpoint.to_owned()];
        };
        let own = all.into_iter().rev().filter(|mounted| mounted.device == *device);
        own.map(|own| own.point).filter(|point| mountpoint::leads_to(point, device)).collect()
    }

    /// The mount ends also if this fails: whoever sent the signal may kill the process next.
    fn unmount(&self, mountpoint: &Path) {
        let (mut left, linger) = (self.points(mountpoint), LINGER.as_secs());
        if left.is_empty() {
            warn!("no path leads to the mount: it ends in {linger} s, or with a second signal");
        }
        // After each unmount, the other paths may lead elsewhere.
        for _ in 0..left.len() {
            let Some(point) = left.first() else { return };
            let shown = point.display();
            match mountpoint::unmount(point) {
                Ok(Unmounted::Cleanly) => info!("unmounting {shown}"),
                Ok(Unmounted::Lazily) => warn!(
                    "{shown} is in use: unmounted lazily; open files can be used for {linger} s \
                     more (a second signal ends that)"
                ),
                Err(error) => return warn!("cannot unmount {shown}: {error}"),
            }
            left = self.points(mountpoint);
        }
    }
}
