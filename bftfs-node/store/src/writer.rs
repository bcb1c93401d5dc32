//! The task that writes the checkpoints of a running replica, and frees space between them.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use bftfs_proto::codec;
use bftfs_proto::engine::Snapshots;
use bftfs_proto::level::Feature;
use bftfs_proto::types::{Mono, Seq};
use parking_lot::Mutex;
use tracing::warn;

use crate::device::StoreDefect;
use crate::disk::IdentityFile;
use crate::error::DataError;
use crate::format::{BASE_FORMAT, ENCRYPTING_FORMAT, Owner, format_at};
use crate::runtime::{Alarm, NextStep, SECOND, Worker};
use crate::site::Site;
use crate::store::{NewCheckpoint, Store};
use crate::tasks::early::FULL_PAUSE_NANOS;

/// Idle time after which the store frees disk space and syncs fetched blocks on its own.
const IDLE_NANOS: u64 = SECOND;

/// Why the writer has ended. The replica must stop.
#[derive(Debug, thiserror::Error)]
pub enum WriterError {
    /// The store has failed.
    #[error(transparent)]
    Store(#[from] io::Error),
    /// The directory could not get the format of the agreed level.
    #[error(transparent)]
    Format(#[from] DataError),
}

#[derive(Debug)]
enum Job {
    Checkpoint(Box<Snapshots>),
    RaiseFormat(u32),
}

/// The driver's end of the task.
#[derive(Debug)]
pub struct StoreWriter {
    worker: Worker,
    alarm: Arc<Alarm>,
    jobs: Arc<Mutex<VecDeque<Job>>>,
    /// The task holds this lock during its steps. The store stays open after a failure, because the
    /// replica reads until it has stopped.
    task: Arc<Mutex<WriterTask>>,
    /// The format that the data directory has at least before the next checkpoint is written.
    format: u32,
    /// Its cold packs are to be encrypted, which needs another format.
    awaits_format: bool,
}

#[derive(Debug)]
struct WriterTask {
    store: Store,
    site: Site,
    owner: Owner,
    jobs: Arc<Mutex<VecDeque<Job>>>,
    idle_at: Mono,
    has_failed: bool,
}

impl StoreWriter {
    /// Takes over the store of a data directory. `done` is told of each checkpoint that is stored.
    pub fn start(
        store: Store,
        site: &Site,
        owner: Owner,
        done: impl Fn(Result<Seq, WriterError>) + Send + 'static,
    ) -> io::Result<Self> {
        let (alarm, jobs) = (Arc::<Alarm>::default(), Arc::<Mutex<_>>::default());
        let idle_at = site.runtime.now().mono.after(IDLE_NANOS);
        let awaits_format = store.awaits_format();
        let task = WriterTask {
            store,
            site: site.clone(),
            owner,
            jobs: jobs.clone(),
            idle_at,
            has_failed: false,
        };
        let task = Arc::new(Mutex::new(task));
        let own = task.clone();
        let step = move || own.lock().step(&done);
        let worker = site.runtime.spawn("store", alarm.clone(), Box::new(step))?;
        Ok(Self { worker, alarm, jobs, task, format: BASE_FORMAT, awaits_format })
    }

    /// Gives the data directory the format of a level that is agreed and cannot be undone.
    pub fn follow_level(&mut self, level: u32) {
        let encrypts = self.awaits_format && Feature::DiskFormat6.holds_at(level);
        let format = if encrypts { ENCRYPTING_FORMAT } else { format_at(level) };
        if self.format < format {
            self.format = format;
            self.send(Job::RaiseFormat(self.format));
        }
    }

    /// Has a checkpoint written.
    pub fn write(&self, snapshots: Box<Snapshots>) {
        self.send(Job::Checkpoint(snapshots));
    }

    fn send(&self, job: Job) {
        self.jobs.lock().push_back(job);
        self.alarm.ring();
    }

    /// Does the remaining jobs, and closes the store. What has no room is still in the journal.
    pub fn finish(self) {
        drop(self.worker);
        let mut task = Arc::into_inner(self.task).expect("the task has ended").into_inner();
        while !task.has_failed && !self.jobs.lock().is_empty() {
            task.has_failed = task.step(&drop) != NextStep::Now;
        }
        if !task.has_failed
            && let Err(error) = task.store.close()
        {
            warn!("the next start takes longer: {error}");
        }
    }
}

impl WriterTask {
    fn step(&mut self, done: &dyn Fn(Result<Seq, WriterError>)) -> NextStep {
        self.try_step(&|seq| done(Ok(seq))).unwrap_or_else(|error| {
            self.has_failed = true;
            done(Err(error));
            NextStep::Never
        })
    }

    fn try_step(&mut self, stored: &dyn Fn(Seq)) -> Result<NextStep, WriterError> {
        let job = self.jobs.lock().pop_front();
        if self.site.disk.has_defect(StoreDefect::OfferBeforeRoom)
            && let Some(Job::Checkpoint(it)) = &job
        {
            self.store.offer_early(&it.added);
        }
        match job {
            None if self.site.runtime.now().mono < self.idle_at => {
                return Ok(NextStep::IdleUntil(self.idle_at));
            }
            // The wait cleans, so it comes before the blocks of the checkpoint that are not pinned.
            _ if !self.store.write_within_room()? => {
                job.into_iter().for_each(|job| self.jobs.lock().push_front(job));
                return Ok(NextStep::After(FULL_PAUSE_NANOS));
            }
            Some(Job::RaiseFormat(format)) => {
                IdentityFile::raise(&self.site.disk, &self.owner, format)?;
                self.store.follow_format(format);
            }
            Some(Job::Checkpoint(snapshots)) => {
                let Snapshots { root, ref trees, ref added, ref freed, rewrite } = *snapshots;
                let (seq, meta) = (root.seq.0, &codec::encode(&root));
                self.store.write_checkpoint(&NewCheckpoint {
                    seq,
                    meta,
                    added,
                    freed,
                    trees,
                    rewrite,
                })?;
                stored(root.seq);
            }
            None => drop(self.store.reclaim()?),
        }
        self.idle_at = self.site.runtime.now().mono.after(IDLE_NANOS);
        Ok(NextStep::Now)
    }
}
