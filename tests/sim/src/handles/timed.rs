//! The workload `timed`: programs that measure their calls beside faulty replicas.
//!
//! A logger holds a lock, appends and syncs. On another mount, a rival asks for that lock and uses
//! a file of its own. Both rest at night. No call waits for another mount, a lock or a bucket, and
//! the checkers know nothing of views, timeouts or who is to blame.
//!
//! Sessions, leases, checkpoints and timeouts are those of the product.
//!
//! After the six seconds of faults, the network is *timely*: it loses nothing, a message takes less
//! than 6 ms, and a sync at most 2 ms. The bounds of time hold from 30 s later, whatever the views
//! and timers of the replicas are. The programs first measure their calls without a liar.
//!
//! - I50: Every call ends within 5 s.
//! - I51: The median of each program's ordered calls, over the whole attack, grows by at most 150
//!   ms.
//! - I28, I34, I52: No call fails, and no mount loses its session, a lock or an acknowledged
//!   change.
//!
//! Half of these runs, and every 31st seed of the default workload, have the role `staller` for 20
//! virtual minutes. Other roles play for one minute.
//!
//! An option that overrides a seed's choices leaves the timed runs out of the default workload.
//! Timed runs have no shared certificates.

pub(super) mod neighbours;

use std::cell::RefCell;
use std::future::poll_fn;
use std::ops::Range;
use std::pin::pin;

use bftfs_file_client::FileCall;
use bftfs_fs::{Errno, Lock, LockClass, LockKind, ROOT, Touch};
use bftfs_proto::config::SESSION_NANOS;

use crate::clock::MILLI;

use super::kernel::Kernel;
use super::process::{Failed, File, Process, Returns};
use super::script::join;
use super::troubles::SECOND;

/// The bounds hold once the network has been timely, and all correct replicas up, for so long.
const TIMELY_NANOS: u64 = 30 * SECOND;
/// Without faults, they hold once all have had this time to make their files.
const START_NANOS: u64 = 8 * SECOND;
/// No call takes longer.
const CALL_NANOS_MAX: u64 = 5 * SECOND;
/// Faulty replicas add no more to the median of a program's ordered calls.
const GROWTH_NANOS_MAX: u64 = 150 * MILLI;
/// The calls of each program that give its median without faulty replicas.
const USUAL_CALLS: usize = 9;
/// The time for them.
const USUAL_NANOS: u64 = 5 * SECOND;
/// By day, each program makes about so many ordered calls in a run, less those of the nights.
const CALLS: u64 = 300;
/// A night is long enough to observe idle mounts, and then for their sessions to run out.
const NIGHT_NANOS: u64 = 2 * SESSION_NANOS + 30 * SECOND;

/// The times of a run, in nanoseconds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Schedule {
    /// When the faults of the network and of correct replicas end.
    pub(crate) calm_at: u64,
    /// When the bounds begin to hold.
    judged_from: u64,
    /// For how long the Byzantine replicas lie.
    pub(crate) attack_nanos: u64,
}

impl Schedule {
    pub(crate) fn after_faults(calm_at: u64, attack_nanos: u64) -> Self {
        Self { calm_at, judged_from: calm_at + TIMELY_NANOS, attack_nanos }
    }

    pub(crate) fn without_faults(attack_nanos: u64) -> Self {
        Self { calm_at: 0, judged_from: START_NANOS, attack_nanos }
    }

    pub(crate) fn attack(self) -> Range<u64> {
        let start = self.judged_from + USUAL_NANOS;
        start..start + self.attack_nanos
    }
}

/// How long calls may take.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Bound {
    /// The invariant.
    name: &'static str,
    /// No earlier time counts.
    from: u64,
    nanos: u64,
}

/// What the programs of a run have measured, in nanoseconds.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Times {
    pub(crate) longest: u64,
    pub(crate) growth: u64,
}

/// The logger or its rival.
struct Program<'a> {
    me: Process<'a>,
    schedule: Schedule,
    is_logger: bool,
    lock: File,
    log: File,
    /// The appends that have returned.
    records: Vec<u64>,
}

/// I52: no call of a connected mount fails, and it loses no lock and no acknowledged change. I28
/// and I34 judge the losses that the mount itself reports.
fn judge(kernel: &RefCell<Kernel>, ended: Returns) {
    if let Err(failed) = ended {
        kernel.borrow_mut().fail(format!("I52: a call of a connected mount gives {failed:?}"));
    }
}

/// I50, I59 and I60: a call ends within the bound that holds when it begins.
async fn timed<T>(me: &Process<'_>, what: &str, call: impl Future<Output = T>) -> T {
    let Bound { name, from, nanos } = me.kernel().bound;
    let (began, mut call) = (me.now().max(from), pin!(call));
    poll_fn(|context| {
        let (result, took) = (call.as_mut().poll(context), me.now().saturating_sub(began));
        me.require(took <= nanos, || format!("{name}: {what} takes over {} ms", nanos / MILLI));
        let mut kernel = me.kernel();
        kernel.times.longest = kernel.times.longest.max(took);
        if result.is_pending() {
            kernel.wake_at = kernel.wake_at.min(began + nanos + 1);
        }
        result
    })
    .await
}

async fn try_lock(me: &Process<'_>, file: File) -> Returns {
    let (open, end) = (file.open, i64::MAX.unsigned_abs());
    let lock = Lock { start: 0, end, kind: LockKind::Write, owner: open.0, pid: 1 };
    me.call(FileCall::Lock { open, lock, class: LockClass::Flock, wait: false }).await.map(drop)
}

/// Runs both programs.
pub(super) async fn run(kernel: &RefCell<Kernel>, schedule: Schedule) {
    let from = schedule.judged_from;
    kernel.borrow_mut().bound = Bound { name: "I50", from, nanos: CALL_NANOS_MAX };
    let all = async {
        let mut logger = Program::start(Process::new(kernel, 0), schedule, None).await?;
        let mut rival = Program::start(Process::new(kernel, 1), schedule, Some(&logger)).await?;
        let dusk = schedule.attack().start + logger.me.draw(60 * SECOND..120 * SECOND);
        let night = dusk..dusk + NIGHT_NANOS;
        join(vec![
            Box::pin(async { judge(kernel, logger.work(&night).await) }),
            Box::pin(async { judge(kernel, rival.work(&night).await) }),
        ])
        .await;
        rival.round().await?;
        logger.audit(&rival.me).await?;
        rival.audit(&logger.me).await
    };
    judge(kernel, all.await);
}

fn median(mut nanos: Vec<u64>) -> u64 {
    nanos.sort_unstable();
    nanos.get(nanos.len() / 2).copied().unwrap_or(0)
}

impl<'a> Program<'a> {
    /// Starts the rival of a `logger`, or else the logger.
    async fn start(me: Process<'a>, schedule: Schedule, logger: Option<&Self>) -> Returns<Self> {
        me.sleep(me.draw(0..2 * SECOND)).await;
        me.call(FileCall::Renew { interval_nanos: SESSION_NANOS / 3 }).await?;
        let lock = match logger {
            Some(logger) => me.open(logger.lock.ino, true).await?,
            None => me.create(ROOT, me.new_name()).await?,
        };
        let log = me.create(me.mkdir(ROOT, me.new_name()).await?, me.new_name()).await?;
        let is_logger = logger.is_none();
        let program = Self { me, schedule, is_logger, lock, log, records: Vec::new() };
        if is_logger {
            try_lock(&program.me, lock).await?;
        }
        Ok(program)
    }

    /// Works until the attack begins. Returns the times of ordered calls just before it.
    async fn usual_calls(&mut self) -> Returns<Vec<u64>> {
        while self.me.now() < self.schedule.calm_at {
            self.round().await?;
            self.me.sleep(SECOND).await;
        }
        let (attack, mut usual) = (self.schedule.attack(), Vec::new());
        self.sleep_until(self.schedule.judged_from).await;
        for _ in 0..USUAL_CALLS {
            usual.push(self.round().await?);
        }
        let is_early = self.me.now() < attack.start;
        self.me.require(is_early, || format!("I51: without a liar, calls take {usual:?} ns"));
        self.sleep_until(attack.start).await;
        Ok(usual)
    }

    async fn work(&mut self, night: &Range<u64>) -> Returns {
        let (attack, mut attacked) = (self.schedule.attack(), Vec::new());
        let usual = self.usual_calls().await?;
        // A primary may be judged differently by single calls and by calls in a row.
        let in_a_row = self.me.pick(&[1, 1, 5, 25]);
        while self.me.now() < attack.end {
            for _ in 0..in_a_row {
                attacked.push(self.round().await?);
            }
            let pause = self.me.draw(0..2 * in_a_row * self.schedule.attack_nanos / CALLS);
            let next = self.me.now() + pause;
            let next = if night.contains(&next) { night.end } else { next };
            self.sleep_until(next.min(attack.end)).await;
        }
        self.judge_growth(usual, attacked);
        Ok(())
    }

    /// I51: faulty replicas add little to the median of the ordered calls.
    fn judge_growth(&self, usual: Vec<u64>, attacked: Vec<u64>) {
        let (calls, usual, attacked) = (attacked.len(), median(usual), median(attacked));
        let growth = attacked.saturating_sub(usual);
        self.note(|times| times.growth = times.growth.max(growth));
        self.me.require(growth <= GROWTH_NANOS_MAX, || {
            let (usual, attacked) = (usual / MILLI, attacked / MILLI);
            format!("I51: the median of {calls} calls has grown from {usual} to {attacked} ms")
        });
    }

    /// Makes one call that has to be ordered, and returns its time. Sometimes others follow.
    async fn round(&mut self) -> Returns<u64> {
        let began = self.me.now();
        if self.is_logger {
            self.append(true).await?;
        } else {
            let taken = timed(&self.me, "a lock", try_lock(&self.me, self.lock)).await;
            self.me.require(taken == Err(Failed::With(Errno::EAGAIN)), || {
                format!("I52: a lock that another mount holds gives {taken:?}")
            });
        }
        let took = self.me.now() - began;
        if self.me.one_in(8) {
            self.append(false).await?;
            let read =
                timed(&self.me, "a read", self.me.read(self.log, 0..4096, Touch::Never)).await?;
            self.require_all(&read);
        }
        Ok(took)
    }

    async fn append(&mut self, synced: bool) -> Returns {
        let record = self.me.number();
        timed(&self.me, "a write", self.me.write(self.log, None, record, synced)).await?;
        self.records.push(record);
        Ok(())
    }

    /// Has a process of the other mount read the log.
    async fn audit(&self, other: &Process<'_>) -> Returns {
        timed(&self.me, "a sync", self.me.sync(self.log)).await?;
        self.require_all(&other.contents(self.log.ino).await?);
        Ok(())
    }

    fn require_all(&self, found: &[u64]) {
        self.me.require(found == self.records, || {
            format!("I52: a log has {found:?} after the appends {:?}", self.records)
        });
    }

    fn note(&self, change: impl FnOnce(&mut Times)) {
        change(&mut self.me.kernel().times);
    }

    async fn sleep_until(&self, end: u64) {
        self.me.until(end, |_| false).await;
    }
}
