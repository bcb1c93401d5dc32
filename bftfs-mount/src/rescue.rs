//! Saves what a mount still has of lost changes on a local disk, on a thread of its own.
//!
//! Each directory that lost changes gets a new local one, which only the mount's user can enter:
//!
//! | name | content |
//! |---|---|
//! | `changes.txt` | the lost changes in their order, and where each file is saved |
//! | `files/` | the files that they changed, under their paths in that directory |
//! | `inodes/` | those without a path that can be used here, by number |

mod attempt;
mod files;
mod list;
mod paths;
mod places;
#[cfg(test)]
mod tests;

use std::io;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use bftfs_fs::behind::Rescue;
use serde::Serialize;
use tracing::{error, warn};

pub(crate) use places::RescuePlaces;

/// After this time, what could not be saved is tried again.
const RETRY_PAUSE: Duration = Duration::from_secs(60);
/// The mode of all directories.
const PRIVATE: u32 = 0o700;

/// What became of lost changes.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct RescueStatus {
    /// The directories that were written, the oldest first.
    pub(crate) directories: Vec<String>,
    /// How many are still to be written, and only in memory.
    pub(crate) unsaved: usize,
}

#[derive(Debug)]
enum Job {
    Save(Box<Rescue>),
    Retry(Sender<()>),
}

/// The way to the thread. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Rescuer {
    jobs: Sender<Job>,
    status: Arc<Mutex<RescueStatus>>,
}

impl Rescuer {
    /// Starts the thread. It creates nothing until there is a loss.
    pub(crate) fn start(places: RescuePlaces) -> io::Result<Self> {
        let (jobs, queue) = mpsc::channel();
        let status = Arc::default();
        let shared = Arc::clone(&status);
        thread::Builder::new()
            .name("rescue".into())
            .spawn(move || work(&places, &queue, &shared))?;
        Ok(Self { jobs, status })
    }

    /// Has this saved, and returns at once.
    pub(crate) fn save(&self, rescue: Box<Rescue>) {
        lock(&self.status).unsaved += 1;
        // If the thread is gone, it counts as unsaved.
        let _sent = self.jobs.send(Job::Save(rescue));
    }

    /// Has everything tried again that is not saved. The receiver hears when that is over.
    pub(crate) fn retry(&self) -> Receiver<()> {
        let (done, tried) = mpsc::channel();
        let _sent = self.jobs.send(Job::Retry(done));
        tried
    }

    pub(crate) fn status(&self) -> RescueStatus {
        lock(&self.status).clone()
    }
}

fn lock(status: &Mutex<RescueStatus>) -> MutexGuard<'_, RescueStatus> {
    status.lock().unwrap_or_else(PoisonError::into_inner)
}

fn work(places: &RescuePlaces, jobs: &Receiver<Job>, status: &Mutex<RescueStatus>) {
    // Only the first failures of each are logged.
    let is_saved = |rescue: &Rescue, is_new: bool| {
        let name = list::quoted(rescue.directory().0);
        for place in places.all() {
            match attempt::save(rescue, place, places) {
                Ok(directory) => {
                    warn!("the lost changes of the directory {name} are saved in {directory:?}");
                    let mut status = lock(status);
                    status.directories.push(directory.to_string_lossy().into_owned());
                    status.unsaved -= 1;
                    return true;
                }
                Err(why) if is_new => warn!("cannot save lost changes in {place:?}: {why}"),
                Err(_) => {}
            }
        }
        false
    };
    let mut kept: Vec<Rescue> = Vec::new();
    loop {
        match jobs.recv_timeout(RETRY_PAUSE) {
            Ok(Job::Save(rescue)) if is_saved(&rescue, true) => {}
            Ok(Job::Save(rescue)) => {
                error!(
                    "the lost changes of the directory {} are only in the memory of this process: \
                     make room in one of those places. They are tried again every minute",
                    list::quoted(rescue.directory().0)
                );
                kept.push(*rescue);
            }
            Ok(Job::Retry(done)) => {
                kept.retain(|rescue| !is_saved(rescue, false));
                let _heard = done.send(());
            }
            Err(RecvTimeoutError::Timeout) => kept.retain(|rescue| !is_saved(rescue, false)),
            Err(RecvTimeoutError::Disconnected) => return,
        }
    }
}
