//! Runs the tasks of a store on virtual time. Each is late by a random time, so their steps meet in
//! any order.

use std::panic::resume_unwind;
use std::sync::{Arc, Weak};
use std::{fmt, io};

use bftfs_proto::types::{Mono, Now, Wall};
use bftfs_store::runtime::{Alarm, BackgroundTask, NextStep, Runtime, Worker};
use fastrand::Rng;
use parking_lot::Mutex;

use crate::clock::MILLI;

/// Each task draws one of these as the most by which its steps are late.
const LATENESS_NANOS: [u64; 4] = [MILLI, 5 * MILLI, 30 * MILLI, 150 * MILLI];
/// The operator ends a command that has waited for so long.
const PATIENCE_NANOS: u64 = 120_000 * MILLI;
pub(super) const STILL_WAITS: &str = "it waits for room";

pub(super) fn clocks(nanos: u64) -> Now {
    Now { mono: Mono(nanos), wall: Wall(1_800_000_000_000 * MILLI + nanos) }
}

/// Unwinds the stack of a process that ends itself, or is ended.
pub(super) struct Exit(pub(super) String);

struct Slot {
    name: &'static str,
    alarm: Arc<Alarm>,
    lateness_nanos: u64,
    task: Mutex<BackgroundTask>,
    /// When the next step is due, and the rings of the alarm after which it is due earlier.
    next: Mutex<(u64, Option<u64>)>,
}

impl fmt::Debug for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

#[derive(Debug)]
struct Tasks {
    slots: Vec<Weak<Slot>>,
    rng: Rng,
    /// The time of the world, and how far the sleeps of this process have taken it ahead of that.
    nanos: u64,
    ahead_nanos: u64,
    /// Whether the code that runs is on the agreement's thread.
    is_agreeing: bool,
}

#[derive(Debug)]
pub(super) struct SimRuntime(Mutex<Tasks>);

impl SimRuntime {
    pub(super) fn new(rng: Rng, nanos: u64) -> Self {
        Self(Mutex::new(Tasks {
            slots: Vec::new(),
            rng,
            nanos,
            ahead_nanos: 0,
            is_agreeing: false,
        }))
    }

    pub(super) fn set_time(&self, nanos: u64) {
        self.0.lock().nanos = nanos;
    }

    /// Runs code that must not wait for the bucket.
    pub(super) fn agree(&self, code: impl FnOnce()) {
        self.0.lock().is_agreeing = true;
        code();
        self.0.lock().is_agreeing = false;
    }

    /// The next step of the tasks with this name, or of all, and its time in the world.
    fn next(&self, name: Option<&str>) -> Option<(u64, Arc<Slot>)> {
        let Tasks { slots, rng, nanos, ahead_nanos, .. } = &mut *self.0.lock();
        let slots = slots.iter().filter_map(Weak::upgrade);
        let due = slots.filter(|slot| name.is_none_or(|name| name == slot.name)).map(|slot| {
            let (due, seen) = &mut *slot.next.lock();
            if seen.take_if(|seen| slot.alarm.rings() > Some(*seen)).is_some() {
                *due = (*due).min(*nanos + *ahead_nanos + rng.u64(..slot.lateness_nanos));
            }
            (due.saturating_sub(*ahead_nanos), slot.clone())
        });
        due.min_by_key(|(due, _)| *due)
    }

    pub(super) fn due(&self) -> u64 {
        self.next(None).map_or(u64::MAX, |(due, _)| due)
    }

    /// Does the next step if it is due.
    pub(super) fn step(&self) {
        if let Some((_, slot)) = self.next(None).filter(|(due, _)| *due <= self.0.lock().nanos) {
            self.run(&slot);
        }
    }

    fn run(&self, slot: &Slot) {
        let rings = slot.alarm.rings();
        let step = slot.task.lock()();
        let soon = self.now().mono.0 + self.0.lock().rng.u64(1..slot.lateness_nanos);
        *slot.next.lock() = match step {
            NextStep::Now => (soon, None),
            NextStep::Idle => (u64::MAX, rings),
            NextStep::IdleUntil(due) => (soon.max(due.0), rings),
            NextStep::After(nanos) => (soon + nanos, None),
            NextStep::Never => (u64::MAX, None),
        };
    }
}

impl Runtime for SimRuntime {
    fn now(&self) -> Now {
        let tasks = self.0.lock();
        clocks(tasks.nanos + tasks.ahead_nanos)
    }

    fn spawn(
        &self,
        name: &'static str,
        alarm: Arc<Alarm>,
        task: BackgroundTask,
    ) -> io::Result<Worker> {
        let (now, mut tasks) = (self.now().mono.0, self.0.lock());
        let lateness_nanos = LATENESS_NANOS[tasks.rng.usize(..LATENESS_NANOS.len())];
        let next = Mutex::new((now + tasks.rng.u64(..lateness_nanos), None));
        let slot = Arc::new(Slot { name, alarm, lateness_nanos, task: Mutex::new(task), next });
        tasks.slots.retain(|slot| slot.strong_count() > 0);
        // Steps do not overlap here, so further tasks for the same work would only cost time.
        if tasks.slots.iter().filter_map(Weak::upgrade).filter(|it| it.name == name).count() < 2 {
            tasks.slots.push(Arc::downgrade(&slot));
        }
        Ok(Box::new(slot))
    }

    fn sleep(&self, nanos: u64) {
        for _ in 0..10 {
            self.0.lock().ahead_nanos += nanos / 10;
            while self.due() <= self.0.lock().nanos {
                self.step();
            }
        }
        if self.0.lock().ahead_nanos > PATIENCE_NANOS {
            self.0.lock().slots.clear();
            self.exit(1, STILL_WAITS);
        }
    }

    fn yield_to(&self, name: &str, is_done: &dyn Fn() -> bool) {
        while !is_done() {
            assert!(!self.0.lock().is_agreeing, "C6: the agreement waits for the bucket");
            let next = self.next(Some(name)).filter(|(due, _)| *due < u64::MAX / 2);
            self.run(&next.expect("a thread waits for work that no task does").1);
        }
    }

    fn fill_random(&self, bytes: &mut [u8]) -> io::Result<()> {
        self.0.lock().rng.fill(bytes);
        Ok(())
    }

    fn exit(&self, _: i32, why: &str) -> ! {
        resume_unwind(Box::new(Exit(why.into())))
    }
}
