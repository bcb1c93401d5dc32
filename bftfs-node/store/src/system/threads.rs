//! A thread for each task, on the real clocks.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};
use std::{io, process, thread};

use bftfs_proto::types::{Mono, Now, Wall};
use ring::rand::{SecureRandom as _, SystemRandom};

use crate::runtime::{Alarm, BackgroundTask, NextStep, Runtime, Worker};

#[derive(Clone, Copy, Debug)]
pub(super) struct Threads {
    began: Instant,
}

impl Threads {
    pub(super) fn new() -> Self {
        Self { began: Instant::now() }
    }

    fn run(self, alarm: &Alarm, mut task: BackgroundTask) {
        let mut rings = Some(0);
        while let Some(seen) = rings {
            match task() {
                NextStep::Now => {}
                NextStep::Idle => alarm.wait(seen, Duration::MAX),
                NextStep::IdleUntil(due) => {
                    alarm.wait(
                        seen,
                        Duration::from_nanos(due.0).saturating_sub(self.began.elapsed()),
                    );
                }
                NextStep::After(nanos) => alarm.wait(u64::MAX, Duration::from_nanos(nanos)),
                NextStep::Never => return,
            }
            rings = alarm.rings();
        }
    }
}

impl Runtime for Threads {
    fn now(&self) -> Now {
        let nanos = |time: Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        let since_1970 = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        Now { mono: Mono(nanos(self.began.elapsed())), wall: Wall(nanos(since_1970)) }
    }

    fn spawn(
        &self,
        name: &'static str,
        alarm: Arc<Alarm>,
        task: BackgroundTask,
    ) -> io::Result<Worker> {
        let (threads, own) = (*self, alarm.clone());
        let thread =
            thread::Builder::new().name(name.into()).spawn(move || threads.run(&own, task));
        Ok(Box::new(TaskThread { alarm, thread: Some(thread?) }))
    }

    fn sleep(&self, nanos: u64) {
        thread::sleep(Duration::from_nanos(nanos));
    }

    fn fill_random(&self, bytes: &mut [u8]) -> io::Result<()> {
        SystemRandom::new().fill(bytes).map_err(|_| io::Error::other("getrandom(2) has failed"))
    }

    fn exit(&self, status: i32, why: &str) -> ! {
        eprintln!("bftfs-node: {why}");
        process::exit(status)
    }
}

#[derive(Debug)]
struct TaskThread {
    alarm: Arc<Alarm>,
    thread: Option<thread::JoinHandle<()>>,
}

impl Drop for TaskThread {
    fn drop(&mut self) {
        self.alarm.close();
        // A panic would have aborted the process.
        drop(self.thread.take().map(thread::JoinHandle::join));
    }
}
