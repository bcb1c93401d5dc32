//! Saves what a mount still has of lost changes on a local disk, on a thread of its own.
//!
//! Each directory that lost changes gets a new local one, which only the mount's user can enter:
//!
//! | name | content |
//! |---|---|
//! | `changes.txt` | the lost changes in their order, and where each file is saved |
//! | `files/` | the files that they changed, under their paths in that directory |
//! | `inodes/` | those without a path that can be used here, and parts of others, by number |
//!
//! Pages of mapped files that could not be written get one too, without `files/`.

mod attempt;
mod durable;
mod files;
mod list;
mod paths;
mod places;
mod spares;
#[cfg(test)]
mod tests;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread;
use std::time::Duration;

use bftfs_config::text::plain;
use bftfs_file_client::Rescue;
use parking_lot::Mutex;
use serde::Serialize;
use tracing::{error, warn};

use crate::fuse::Extent;

pub(crate) use places::RescuePlaces;
use spares::Spares;

/// After this time, what could not be saved is tried again.
const RETRY_PAUSE: Duration = Duration::from_secs(60);
/// Pages that are lost within this time share a directory: the kernel writes them back in pieces.
const PAGES_PAUSE: Duration = Duration::from_millis(200);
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

/// What one local directory gets.
#[derive(Debug)]
enum Loss {
    Directory(Box<Rescue>),
    Pages(Arc<[Extent]>),
}

impl Loss {
    fn name(&self) -> String {
        match self {
            Self::Directory(rescue) => list::subject(rescue),
            Self::Pages(_) => "mapped files".to_owned(),
        }
    }
}

#[derive(Debug)]
enum Job {
    Save(Loss),
    SavePages(Arc<Mutex<LostPages>>),
    Retry(Sender<()>),
    KeepSpares(Vec<Rescue>, Sender<()>),
}

/// The extents of mapped files that were lost. Each counts as one change.
#[derive(Debug, Default)]
struct LostPages {
    count: u64,
    /// Those that the thread has yet to take.
    new: Vec<Extent>,
}

/// The way to the thread. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Rescuer {
    jobs: Sender<Job>,
    status: Arc<Mutex<RescueStatus>>,
    pages: Arc<Mutex<LostPages>>,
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
        Ok(Self { jobs, status, pages: Arc::default() })
    }

    /// Has this saved, and returns at once.
    pub(crate) fn save(&self, rescue: Box<Rescue>) {
        self.add(Job::Save(Loss::Directory(rescue)));
    }

    /// Has pages of mapped files saved, and returns at once.
    pub(crate) fn save_pages(&self, extents: Vec<Extent>) {
        let mut pages = self.pages.lock();
        if pages.new.is_empty() && !extents.is_empty() {
            self.add(Job::SavePages(Arc::clone(&self.pages)));
        }
        pages.count += extents.len() as u64;
        pages.new.extend(extents);
    }

    /// How many extents [`Self::save_pages`] has had.
    pub(crate) fn lost_pages(&self) -> u64 {
        self.pages.lock().count
    }

    fn add(&self, job: Job) {
        self.status.lock().unsaved += 1;
        // If the thread is gone, it counts as unsaved.
        let _sent = self.jobs.send(job);
    }

    /// Has everything tried again that is not saved. The receiver hears when that is over.
    pub(crate) fn retry(&self) -> Receiver<()> {
        let (done, tried) = mpsc::channel();
        let _sent = self.jobs.send(Job::Retry(done));
        tried
    }

    /// Has spare copies kept of these changes, which are not lost yet, and of no others. The
    /// receiver hears when that is so.
    pub(crate) fn keep_spares(&self, unconfirmed: Vec<Rescue>) -> Receiver<()> {
        let (done, kept) = mpsc::channel();
        let _sent = self.jobs.send(Job::KeepSpares(unconfirmed, done));
        kept
    }

    pub(crate) fn status(&self) -> RescueStatus {
        self.status.lock().clone()
    }
}

fn work(places: &RescuePlaces, jobs: &Receiver<Job>, status: &Mutex<RescueStatus>) {
    let note = |loss: &Loss, directory: &Path| {
        warn!("the lost changes of {} are saved in {directory:?}", loss.name());
        let mut status = status.lock();
        status.directories.push(plain(directory.as_os_str().as_encoded_bytes()));
        status.unsaved -= 1;
    };
    // Only the first failures of each are logged.
    let is_saved = |loss: &Loss, is_new: bool| {
        for place in places.all() {
            let saved = match loss {
                Loss::Directory(rescue) => attempt::save(rescue, place, places),
                Loss::Pages(extents) => attempt::save_pages(extents, place, places),
            };
            match saved {
                Ok(directory) => {
                    note(loss, &directory);
                    return true;
                }
                Err(why) if is_new => warn!("cannot save lost changes in {place:?}: {why}"),
                Err(_) => {}
            }
        }
        false
    };
    let save = |loss: Loss, kept: &mut Vec<Loss>| {
        if !is_saved(&loss, true) {
            error!(
                "the lost changes of {} are only in the memory of this process: make room in one \
                 of those places. They are tried again every minute",
                loss.name()
            );
            kept.push(loss);
        }
    };
    let (mut kept, mut spares) = (Vec::<Loss>::new(), Spares::default());
    loop {
        match jobs.recv_timeout(RETRY_PAUSE) {
            Ok(Job::Save(loss)) => {
                if let Loss::Directory(rescue) = &loss
                    && let Some(directory) = spares.take(rescue)
                {
                    note(&loss, &directory);
                } else {
                    save(loss, &mut kept);
                }
            }
            Ok(Job::SavePages(pages)) => {
                thread::sleep(PAGES_PAUSE);
                let extents = std::mem::take(&mut pages.lock().new);
                let count = extents.len();
                error!("lost {count} changes in mapped files: the replicas did not confirm them");
                save(Loss::Pages(extents.into()), &mut kept);
            }
            Ok(Job::KeepSpares(unconfirmed, done)) => {
                // An outdated copy is better than none.
                if spares.add(&unconfirmed, places) && kept.is_empty() {
                    spares.retain(&unconfirmed);
                }
                let _heard = done.send(());
            }
            Ok(Job::Retry(done)) => {
                kept.retain(|loss| !is_saved(loss, false));
                let _heard = done.send(());
            }
            Err(RecvTimeoutError::Timeout) => kept.retain(|loss| !is_saved(loss, false)),
            Err(RecvTimeoutError::Disconnected) => return,
        }
    }
}
