//! The workload `handles`: programs that open, lock, write, sync, unlink, close and die.
//!
//! A program is an `async` function of a `Process`, and judges what its calls return. `script` says
//! which programs run, and `troubles` what happens to their mounts meanwhile. The world polls them
//! as one future, and carries their calls to real file clients.
//!
//! Requests execute after their timeout, notifications are lost, and a mount is disconnected for
//! longer than a delegation or a session lasts. There is one replica, or four in every eighth seed.
//! In most runs with four they crash and lie, which excuses nothing. The tests in
//! `bftfs-proto/fs/src/policy` cover long outages of replicas.
//!
//! In every third seed, `returns` runs in place of `script`. There mounts also die and sleep.
//!
//! `timed` is another workload on the same processes.

mod appends;
mod drafts;
mod kernel;
mod locks;
mod process;
mod returns;
mod scans;
mod script;
mod spool;
mod syncs;
mod timed;
mod troubles;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fmt;
use std::rc::Rc;
use std::task::{Context, Waker};

use bftfs_file_client::{FileOutput, HostOutput, Notice, ReadPolicy};
use bftfs_fs::internals::unmarked_file;
use bftfs_fs::{Call, Lane, Operation, Response, decode_outcome, nudged_delegation};
use bftfs_proto::client::{ClientEvent, ClientOutput};
use bftfs_proto::message::Message;
use fastrand::Rng;

use crate::cast::Choices;
use crate::coverage::Case;
use crate::invariants::Violation;
use crate::organisation::Targets;
use crate::trace::brief;

use kernel::Kernel;
pub(crate) use kernel::{Command, MountPlan};
use returns::Habits;
use script::{Job, Task};
pub(crate) use timed::neighbours::{ASSAULT_NANOS, Neighbours};
pub(crate) use timed::{Schedule, Times};
use troubles::SECOND;
pub(crate) use troubles::SESSION_NANOS;

/// The usual time after which a mount with a deadline gives up a request.
const TIMEOUT_NANOS: u64 = 30 * SECOND;

/// The programs of a run. Their mounts are numbered from 0.
pub(crate) struct Programs {
    kernel: Rc<RefCell<Kernel>>,
    /// `None` once it has ended.
    script: Option<Task<'static>>,
    /// Only the workload `timed` has one.
    pub(crate) schedule: Option<Schedule>,
    /// The mount that [`Command::Mount`] starts, if there is one.
    pub(crate) late_mount: Option<usize>,
}

impl fmt::Debug for Programs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.kernel.fmt(f)
    }
}

/// Mostly the default. Others have this deadline, and some of them also `write_behind`,
/// `cache=read`, as the library has it, or `strict`.
fn any_mount(rng: &mut Rng, timeout_nanos: u64, is_idle: bool) -> MountPlan {
    let (mut policy, kind) = (ReadPolicy::default(), rng.u8(0..12));
    (policy.is_strict, policy.caches) = (kind == 0, kind > 2);
    let (delegates, write_behind) = (kind > 3, matches!(kind, 4 | 5));
    let timeout_nanos = if kind > 7 { u64::MAX } else { timeout_nanos };
    MountPlan { policy, delegates, write_behind, timeout_nanos, is_idle, ..default_mount() }
}

fn default_mount() -> MountPlan {
    MountPlan {
        policy: ReadPolicy { caches: true, ..ReadPolicy::default() },
        delegates: true,
        write_behind: false,
        async_append: false,
        async_write: false,
        timeout_nanos: u64::MAX,
        is_idle: false,
    }
}

/// One that neither caches nor asks for delegations.
fn plain_mount() -> MountPlan {
    MountPlan { policy: ReadPolicy::default(), delegates: false, ..default_mount() }
}

/// Those of the logger, which is a default mount, and of its rival.
fn timed_mounts(rng: &mut Rng) -> Vec<MountPlan> {
    vec![default_mount(), any_mount(rng, TIMEOUT_NANOS, false)]
}

impl Programs {
    /// Those of the workload `handles`. If `replicas_fail`, no mount has a short deadline. With
    /// `async_append`, loggers join them, and with `async_write` writers of new files.
    pub(crate) fn new(
        mut rng: Rng,
        replicas_fail: bool,
        (async_append, async_write): (bool, bool),
        choices: &Choices,
    ) -> Self {
        let mut jobs: Vec<Job> = (0..rng.u8(1..4)).filter_map(|_| rng.choice(Job::MIX)).collect();
        jobs.extend(async_append.then_some(Job::Append));
        jobs.extend(async_write.then_some(Job::Draft));
        let points: Vec<_> = jobs.iter().filter_map(|job| job.point()).collect();
        let timeout = if rng.u8(0..3) == 0 || replicas_fail { TIMEOUT_NANOS } else { SECOND };
        let (count, idles) = (rng.u8(2..4), rng.u8(0..12) == 0);
        let mounts = (0..count).map(|at| any_mount(&mut rng, timeout, idles && at == 2));
        let mut mounts: Vec<_> =
            mounts.map(|plan| MountPlan { async_append, async_write, ..plan }).collect();
        for plan in mounts.iter_mut().filter(|plan| choices.write_behind && plan.delegates) {
            (plan.write_behind, plan.timeout_nanos) = (true, timeout);
        }
        let kernel = Rc::new(RefCell::new(Kernel::new(rng, mounts, &points, choices.events)));
        let shared = Rc::clone(&kernel);
        let script = Box::pin(async move { script::run(&shared, &jobs).await });
        Self { kernel, script: Some(script), schedule: None, late_mount: None }
    }

    /// Those that check what has returned, in a cluster with such sessions. It `keeps_records` of
    /// them if it has level 6.
    pub(crate) fn returns(
        mut rng: Rng,
        replicas_fail: bool,
        (session_nanos, keeps_records): (u64, bool),
        events: Option<usize>,
    ) -> Self {
        let habits = Habits {
            locks: keeps_records && rng.u8(0..3) == 0,
            appends: !keeps_records || rng.u8(0..4) == 0,
            bulk: rng.u8(0..4) == 0,
            roams: rng.u8(0..4) == 0,
        };
        let worker = |_| match rng.u8(0..12) {
            0 => plain_mount(),
            1 => MountPlan { timeout_nanos: TIMEOUT_NANOS, ..default_mount() },
            2 if !replicas_fail => MountPlan { timeout_nanos: SECOND, ..default_mount() },
            _ => default_mount(),
        };
        let mounts = (0..returns::WORKERS).map(worker).chain([plain_mount()]).collect();
        let mut kernel = Kernel::new(rng, mounts, &[], events);
        kernel.uid = if kernel.rng.bool() { 1000 } else { 0 };
        kernel.troubles.plan_absence(returns::waits(habits), session_nanos, keeps_records);
        let kernel = Rc::new(RefCell::new(kernel));
        let shared = Rc::clone(&kernel);
        let script = Box::pin(async move { returns::run(&shared, habits, keeps_records).await });
        Self { kernel, script: Some(script), schedule: None, late_mount: None }
    }

    /// Those of the workload `timed`. Their mounts have no troubles.
    pub(crate) fn timed(mut rng: Rng, schedule: Schedule, events: Option<usize>) -> Self {
        let mounts = timed_mounts(&mut rng);
        let kernel = Rc::new(RefCell::new(Kernel::new(rng, mounts, &[], events)));
        let shared = Rc::clone(&kernel);
        let script = Box::pin(async move { timed::run(&shared, schedule).await });
        Self { kernel, script: Some(script), schedule: Some(schedule), late_mount: None }
    }

    /// The same on sites. The mounts of administrators neither cache nor have delegations.
    pub(crate) fn on_sites(
        mut rng: Rng,
        schedule: Schedule,
        neighbours: Neighbours,
        events: Option<usize>,
    ) -> Self {
        let (mut mounts, last) = (timed_mounts(&mut rng), neighbours.administrator());
        mounts.resize_with(last + 1, || any_mount(&mut rng, TIMEOUT_NANOS, false));
        neighbours.administrators().into_iter().for_each(|mount| mounts[mount] = plain_mount());
        let kernel = Rc::new(RefCell::new(Kernel::new(rng, mounts, &[], events)));
        let shared = Rc::clone(&kernel);
        let script =
            Box::pin(async move { timed::neighbours::run(&shared, schedule, &neighbours).await });
        Self { kernel, script: Some(script), schedule: Some(schedule), late_mount: Some(last) }
    }

    /// Tells the checkers what the manual lets a faulty replica cause.
    pub(crate) fn note_faults(&mut self, has_liar: bool, lacks_primary: bool) {
        let faults = &mut self.kernel.borrow_mut().replicas;
        faults.has_liar |= has_liar;
        faults.lacked_primary |= lacks_primary;
    }

    /// The files of the faulty clients, once they are made.
    pub(crate) fn targets(&self) -> Option<Targets> {
        self.kernel.borrow().targets
    }

    /// Whether the revocation of all faulty clients has returned.
    pub(crate) fn is_revoked(&self) -> bool {
        self.kernel.borrow().is_revoked
    }

    pub(crate) fn mounts(&self) -> Vec<MountPlan> {
        self.kernel.borrow().mounts.iter().map(|mount| mount.plan).collect()
    }

    pub(crate) fn is_done(&self) -> bool {
        self.script.is_none()
    }

    /// Lets the programs run, and returns the next command with its mount.
    pub(crate) fn poll(&mut self, now: u64) -> Result<Option<(usize, Command)>, Violation> {
        self.kernel.borrow_mut().now = now;
        if self.kernel.borrow().wake_at <= now {
            self.kernel.borrow_mut().wake_at = u64::MAX;
            let context = &mut Context::from_waker(Waker::noop());
            self.script.take_if(|script| script.as_mut().poll(context).is_ready());
        }
        let mut kernel = self.kernel.borrow_mut();
        kernel.violation.take().map_or(Ok(()), Err)?;
        Ok(kernel.next_command().inspect(|(mount, command)| {
            kernel.trace.note(now, brief(format_args!("mount {mount}: {command:?}")));
        }))
    }

    /// When [`Self::poll`] is due, unless a mount has an output before.
    pub(crate) fn due(&self) -> u64 {
        let kernel = self.kernel.borrow();
        kernel.delayed.keys().next().map_or(kernel.wake_at, |(at, _)| kernel.wake_at.min(*at))
    }

    /// Takes note of an output of a mount. I28 and I34: only a long outage costs it anything.
    pub(crate) fn observe(&self, now: u64, mount: usize, output: &HostOutput) {
        let kernel = &mut *self.kernel.borrow_mut();
        let mounted = &mut kernel.mounts[mount];
        let text = match output {
            HostOutput::Files(FileOutput::Complete { ticket, result }) => {
                kernel.wake_at = now;
                if kernel.calls.insert(*ticket, Some(result.clone())) != Some(None) {
                    kernel.fail(format!("I13: call {ticket} returns twice"));
                }
                format!("{ticket} returns {result:?}")
            }
            HostOutput::Files(FileOutput::Send { operation: call, how, .. }) => {
                let operation = Call::decode(call).expect("a file client sends calls").operation;
                if let Operation::Read { ino, offset, .. } = operation {
                    let highest = mounted.fetched.entry(ino).or_default();
                    *highest = offset.max(*highest);
                }
                let is_express =
                    matches!(operation, Operation::LaneLog { lane: Lane::Express, .. });
                kernel.cases.extend(is_express.then_some(Case::ExpressLane));
                brief(format_args!("sends {how:?} {operation:?}"))
            }
            HostOutput::Files(FileOutput::Lost { changes, .. }) => {
                mounted.losses += 1;
                if !kernel.troubles.may_have_lost_changes(now, mount) {
                    kernel.fail(format!("I28: the healthy mount {mount} loses changes"));
                }
                format!("loses {changes} changes")
            }
            HostOutput::Files(FileOutput::Rescue(rescue)) => {
                mounted.save(rescue);
                format!("saves {} changes", rescue.changes().count())
            }
            HostOutput::Client(ClientOutput::Event(ClientEvent::SessionLost {
                is_settled,
                ..
            })) => {
                (mounted.losses, mounted.has_lost_session) = (mounted.losses + 1, true);
                kernel.cases.insert(Case::SessionLost);
                if !kernel.troubles.may_have_lost_session(0..now, mount) {
                    kernel.fail(format!("I34: mount {mount} loses its session"));
                }
                format!("loses its session, settled: {is_settled}")
            }
            HostOutput::Client(ClientOutput::Event(ClientEvent::Nudge(about))) => {
                mounted.recalled.extend(nudged_delegation(about));
                let file = nudged_delegation(about).and_then(unmarked_file);
                kernel.cases.extend(file.map(|_| Case::FileRecalled));
                format!("is notified: {about:?}")
            }
            HostOutput::Client(ClientOutput::Event(ClientEvent::Late(result))) => {
                kernel.cases.insert(Case::ExecutedLate);
                let outcome = decode_outcome(result);
                let delegates = matches!(outcome, Ok(Ok(Response::Delegated { .. })));
                kernel.cases.extend(delegates.then_some(Case::DelegatedLate));
                format!("learns late of {outcome:?}")
            }
            HostOutput::Notice(notice) => {
                if let Notice::Drain(question) = notice {
                    kernel.drain(mount, *question);
                }
                format!("{notice:?}")
            }
            HostOutput::Client(_) | HostOutput::Files(_) => return,
        };
        kernel.trace.note(now, format!("mount {mount}: {text}"));
    }

    /// When a mount that sleeps now wakes.
    pub(crate) fn wakes_at(&self, now: u64, mount: usize) -> Option<u64> {
        self.kernel.borrow().troubles.wakes_at(now, mount)
    }

    /// Whether the replicas get this message of a mount.
    pub(crate) fn carries_up(&self, now: u64, mount: usize, message: &Message) -> bool {
        self.kernel.borrow_mut().troubles.carries_up(now, mount, message)
    }

    /// Whether a mount gets this message.
    pub(crate) fn carries_down(&self, now: u64, mount: usize, message: &Message) -> bool {
        self.kernel.borrow().troubles.carries_down(now, mount, message)
    }

    pub(crate) fn times(&self) -> Times {
        self.kernel.borrow().times
    }

    /// The cases that were reached, in the workload `handles`.
    pub(crate) fn cases(&self) -> Option<BTreeSet<Case>> {
        self.schedule.is_none().then(|| self.kernel.borrow().cases.clone())
    }

    /// The last calls, requests and results, and the outage.
    pub(crate) fn last_events(&self) -> Vec<String> {
        let kernel = self.kernel.borrow();
        let outage = kernel.troubles.outage.iter().map(|outage| format!("{outage:?}"));
        outage.chain(kernel.trace.lines(String::clone)).collect()
    }
}
