//! The course of a run: files are made, programs work in spite of troubles, and all is audited.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;

use bftfs_file_client::FileCall;
use bftfs_fs::{Errno, FileType, Ino, Operation, ROOT};

use super::appends::Appends;
use super::drafts::Drafts;
use super::kernel::Kernel;
use super::locks::{Locks, sleep_with_lock};
use super::process::{Failed, Process, Returns, call_of};
use super::scans::Scans;
use super::spool::{self, Spool};
use super::syncs::{Syncs, read_and_stat};
use super::troubles::{Point, SECOND};

pub(super) type Task<'a> = Pin<Box<dyn Future<Output = ()> + 'a>>;

/// A kind of program. A run has only a few kinds, so that their programs meet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Job {
    Spool,
    Sync,
    Lock,
    Atime,
    Scan,
    /// Only where mounts have `async_append`.
    Append,
    /// Only where they have `async_write`.
    Draft,
}

impl Job {
    /// Each as often as it is worth.
    pub(super) const MIX: [Self; 10] = {
        use Job::{Atime, Lock, Scan, Spool, Sync};
        [Spool, Spool, Spool, Lock, Lock, Lock, Sync, Sync, Atime, Scan]
    };

    pub(super) fn point(self) -> Option<Point> {
        match self {
            Self::Spool => Some(Point::Removed),
            Self::Append | Self::Draft => Some(Point::Appended),
            Self::Sync => Some(Point::Wrote),
            Self::Lock => Some(Point::Locked),
            Self::Atime | Self::Scan => None,
        }
    }
}

/// Runs tasks side by side.
pub(super) async fn join(mut tasks: Vec<Task<'_>>) {
    poll_fn(|context| {
        tasks.retain_mut(|task| task.as_mut().poll(context).is_pending());
        if tasks.is_empty() { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
}

struct Script<'a> {
    kernel: &'a RefCell<Kernel>,
    jobs: &'a [Job],
    /// The time between renewals.
    interval_nanos: u64,
    /// A directory that each mount has made, unless it is idle.
    homes: Vec<Ino>,
    /// Of four programs, so many work in the home of their mount.
    at_home: u64,
    /// The shells that have not ended.
    shells: Cell<usize>,
    spool: Spool,
    syncs: Syncs,
    locks: Locks,
    scans: Option<Scans>,
    appends: Option<Appends>,
    drafts: Drafts,
}

/// Runs all programs.
pub(super) async fn run(kernel: &RefCell<Kernel>, jobs: &[Job]) {
    let all = async {
        let script = Script::prepare(kernel, jobs).await?;
        script.work().await;
        script.audit().await
    };
    if let Err(failed) = all.await {
        kernel.borrow_mut().fail(format!("I13: a call fails without a trouble: {failed:?}"));
    }
}

impl<'a> Script<'a> {
    async fn prepare(kernel: &'a RefCell<Kernel>, jobs: &'a [Job]) -> Returns<Self> {
        let first = Process::new(kernel, 0);
        let (interval_nanos, mut homes) = (first.draw(SECOND..4 * SECOND), Vec::new());
        let plans: Vec<_> = kernel.borrow().mounts.iter().map(|mount| mount.plan).collect();
        for (mount, plan) in plans.iter().enumerate() {
            let me = Process::new(kernel, mount);
            me.call(FileCall::Renew { interval_nanos }).await?;
            if !plan.is_idle {
                homes.push(me.mkdir(ROOT, me.new_name()).await?);
            }
        }
        let locks = Locks::new(&first, homes[0], jobs.contains(&Job::Lock)).await?;
        let scans = if jobs.contains(&Job::Scan) { Some(Scans::new(&first).await?) } else { None };
        let has_loggers = jobs.contains(&Job::Append);
        let appends = if has_loggers { Some(Appends::new(&first, homes[0]).await?) } else { None };
        first.exit().await;
        let (at_home, (shells, spool, syncs)) = (first.pick(&[0, 2, 4, 4]), Default::default());
        Ok(Self {
            kernel,
            jobs,
            interval_nanos,
            homes,
            at_home,
            shells,
            spool,
            syncs,
            locks,
            scans,
            appends,
            drafts: Drafts::default(),
        })
    }

    fn process(&self, mount: usize) -> Process<'a> {
        Process::new(self.kernel, mount)
    }

    async fn work(&self) {
        let (me, mut tasks) = (self.process(0), Vec::<Task<'_>>::new());
        for mount in 0..self.homes.len() {
            for _ in 0..me.draw(1..3) {
                tasks.push(Box::pin(self.shell(mount)));
            }
        }
        self.shells.set(tasks.len());
        tasks.push(Box::pin(self.intrude()));
        if self.homes.len() < me.kernel().mounts.len() {
            tasks.push(Box::pin(self.idle()));
        }
        me.kernel().troubles.are_on = true;
        join(tasks).await;
        me.kernel().troubles.are_on = false;
        let calm_at = me.kernel().troubles.calm_at();
        // The last closes, and the calls of killed programs, are still under way.
        me.until(calm_at.max(me.now() + SECOND), |_| false).await;
    }

    /// Runs one program after the other.
    async fn shell(&self, mount: usize) {
        let shell = self.process(mount);
        for _ in 0..shell.draw(3..8) {
            self.program(&shell).await;
            shell.sleep(shell.moment()).await;
        }
        self.shells.set(self.shells.get() - 1);
    }

    async fn program(&self, shell: &Process<'_>) {
        let (me, home) = (shell.child(), self.homes[shell.mount]);
        let elsewhere = me.pick(&[ROOT, ROOT, self.homes[0]]);
        let place = if me.draw(0..4) < self.at_home { home } else { elsewhere };
        // The program has judged its errors.
        let _ended = match me.pick(self.jobs) {
            Job::Spool => self.spool.work(&me, place, self.interval_nanos + 2 * SECOND).await,
            Job::Sync => self.syncs.work(&me, home).await,
            Job::Lock => self.locks.work(&me).await,
            Job::Append => {
                let reader = self.process((me.mount + 1) % self.homes.len());
                self.appends.as_ref().expect("it was made").work(&me, &reader).await
            }
            Job::Draft => {
                let other = self.process((me.mount + 1) % self.homes.len());
                self.drafts.work(&me, &other, self.homes[0]).await
            }
            Job::Atime => read_and_stat(&me, place).await,
            Job::Scan => self.scans.as_ref().expect("it was made").work(&me).await,
        };
        me.exit().await;
    }

    /// While a mount is disconnected, another takes its directories and removes its files. Both
    /// run programs when it comes back.
    async fn intrude(&self) {
        let has_outage = |kernel: &Kernel| kernel.troubles.outage.is_some();
        self.process(0).until(u64::MAX, |it| has_outage(it) || self.shells.get() == 0).await;
        let Some(outage) = self.kernel.borrow().troubles.outage.clone() else { return };
        let me = self.process((outage.mount + 1) % self.homes.len());
        let private = self.scans.as_ref().map(Scans::private);
        for entry in me.list(ROOT).await.unwrap_or_default() {
            if entry.kind == FileType::Directory && Some(entry.ino) != private {
                await_holder(&me, entry.ino, outage.time.end).await;
                self.spool.clear(&me, entry.ino).await;
            }
        }
        me.exit().await;
        age_sessions(&me, || me.now() + 2 * SECOND >= outage.time.end).await;
        for mount in [me.mount, outage.mount, outage.mount, me.mount] {
            self.program(&self.process(mount)).await;
        }
    }

    async fn idle(&self) {
        let (me, other, is_awake) =
            (self.process(self.homes.len()), self.process(0), Cell::new(false));
        let sleep = async {
            let _ended = sleep_with_lock(&me).await;
            me.exit().await;
            is_awake.set(true);
        };
        join(vec![Box::pin(sleep), Box::pin(age_sessions(&other, || is_awake.get()))]).await;
    }

    async fn audit(&self) -> Returns {
        let (me, other) = (self.process(0), self.process(1));
        if let Some(scans) = &self.scans {
            scans.audit(&me).await?;
        }
        // After this and its own walk, no mount has anything that the replicas lack.
        spool::walk(&other, ROOT).await?;
        self.syncs.audit(&me).await?;
        if let Some(appends) = &self.appends {
            appends.audit(&me).await?;
        }
        self.drafts.audit(&me).await?;
        self.locks.audit(&me).await?;
        me.exit().await;
        spool::audit(&me).await
    }
}

/// Waits until a file is not delegated to another mount, but not beyond a time. A call that waited
/// for the holder would ask thirty times a second.
pub(super) async fn await_holder(me: &Process<'_>, ino: Ino, end: u64) {
    let look = || FileCall::Plain(call_of(Operation::Getattr { ino }));
    while matches!(
        me.call_until(look(), me.now() + SECOND / 50).await,
        Err(Failed::Unknown | Failed::With(Errno::EIO))
    ) && me.now() < end
    {
        me.sleep(SECOND).await;
    }
}

/// Has something ordered every second: sessions do not age in an idle cluster.
pub(super) async fn age_sessions(me: &Process<'_>, is_done: impl Fn() -> bool) {
    while !is_done() {
        let _ordered = me.plain(Operation::Null).await;
        me.sleep(SECOND).await;
    }
}
