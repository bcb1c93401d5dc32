//! The task that writes the checkpoints of a running replica, and frees space between them.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use bftfs_proto::codec;
use bftfs_proto::engine::Snapshots;
use bftfs_proto::types::{Mono, Seq};
use parking_lot::Mutex;
use tracing::warn;

use crate::device::StoreDefect;
use crate::runtime::{Alarm, NextStep, SECOND, Worker};
use crate::site::Site;
use crate::store::{NewCheckpoint, Store};
use crate::tasks::early::FULL_PAUSE_NANOS;

/// Idle time after which the store frees disk space and syncs fetched blocks on its own.
const IDLE_NANOS: u64 = SECOND;

/// The driver's end of the task.
#[derive(Debug)]
pub struct StoreWriter {
    worker: Worker,
    alarm: Arc<Alarm>,
    jobs: Arc<Mutex<VecDeque<Box<Snapshots>>>>,
    /// The task holds this lock during its steps. The store stays open after a failure, because the
    /// replica reads until it has stopped.
    task: Arc<Mutex<WriterTask>>,
}

#[derive(Debug)]
struct WriterTask {
    store: Store,
    site: Site,
    jobs: Arc<Mutex<VecDeque<Box<Snapshots>>>>,
    idle_at: Mono,
    has_failed: bool,
}

impl StoreWriter {
    /// Takes over the store of a data directory. `done` is told of each checkpoint that is stored.
    /// After an error, the replica must stop.
    pub fn start(
        store: Store,
        site: &Site,
        done: impl Fn(io::Result<Seq>) + Send + 'static,
    ) -> io::Result<Self> {
        let (alarm, jobs) = (Arc::<Alarm>::default(), Arc::<Mutex<_>>::default());
        let idle_at = site.runtime.now().mono.after(IDLE_NANOS);
        let task = WriterTask {
            store,
            site: site.clone(),
            jobs: jobs.clone(),
            idle_at,
            has_failed: false,
        };
        let task = Arc::new(Mutex::new(task));
        let own = task.clone();
        let step = move || own.lock().step(&done);
        let worker = site.runtime.spawn("store", alarm.clone(), Box::new(step))?;
        Ok(Self { worker, alarm, jobs, task })
    }

    /// Has a checkpoint written.
    pub fn write(&self, snapshots: Box<Snapshots>) {
        self.jobs.lock().push_back(snapshots);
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
    fn step(&mut self, done: &dyn Fn(io::Result<Seq>)) -> NextStep {
        self.try_step(&|seq| done(Ok(seq))).unwrap_or_else(|error| {
            self.has_failed = true;
            done(Err(error));
            NextStep::Never
        })
    }

    fn try_step(&mut self, stored: &dyn Fn(Seq)) -> io::Result<NextStep> {
        let job = self.jobs.lock().pop_front();
        if self.site.disk.has_defect(StoreDefect::OfferBeforeRoom)
            && let Some(it) = &job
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
            Some(snapshots) => {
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
