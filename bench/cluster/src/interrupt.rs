//! Stops clusters when the process that owns them is interrupted.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::thread;

use anyhow::{Context as _, Result};
use parking_lot::Mutex;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use signal_hook::low_level::emulate_default_handler;

/// Stops everything that runs in a cluster directory.
type Stop = fn(&Path) -> Result<()>;

/// The cluster directories that this process owns.
static OWNED: Mutex<BTreeMap<PathBuf, Stop>> = Mutex::new(BTreeMap::new());

/// Makes SIGINT, SIGTERM and SIGHUP stop and unmount every cluster that this process owns before
/// they end it.
///
/// A program that handles these signals itself, and so drops its clusters, does not need this.
///
/// # Errors
/// If the signals cannot be handled.
pub fn stop_clusters_on_signals() -> Result<()> {
    let mut signals = Signals::new([SIGINT, SIGTERM, SIGHUP]).context("cannot handle signals")?;
    thread::spawn(move || {
        for signal in signals.forever() {
            // The lock is held until the process ends, so that nothing new is started.
            let owned = OWNED.lock();
            for (dir, stop) in owned.iter() {
                if let Err(error) = stop(dir) {
                    eprintln!("cannot stop the cluster in {}: {error:#}", dir.display());
                }
            }
            if let Err(error) = emulate_default_handler(signal) {
                eprintln!("cannot end by signal {signal}: {error}");
            }
        }
    });
    Ok(())
}

/// Delays the effect of a signal while the returned guard is held.
pub(crate) fn hold() -> impl Drop {
    OWNED.lock()
}

pub(crate) fn own(dir: &Path, stop: Stop) {
    OWNED.lock().insert(dir.to_owned(), stop);
}

pub(crate) fn disown(dir: &Path) {
    OWNED.lock().remove(dir);
}
