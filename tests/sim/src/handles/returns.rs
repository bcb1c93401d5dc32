//! Runs that check the rule of the default mount: what has returned is safe.
//!
//! Programs on two mounts make and change files, and ignore errors as shells do. At any step, one
//! mount dies, sleeps or is cut off, and the other visits its files. The [`Ledger`] notes each
//! call. In the end a third mount, which has done nothing else, reads what the cluster has.
//!
//! No mount has `write_behind`, and few have a deadline. In half of the runs, the programs are not
//! those of root.
//!
//! Before, during or after one call, a mount dies, sleeps or is cut off, or loses only its replies.
//! That outlasts nothing, its delegations, or its session. Meanwhile the other mount reads and
//! changes its files. One run in five has level 5.
//!
//! - I62: Each change that succeeded is in the cluster. If its mount has died, that holds for a
//!   write once a close, fsync, unlock, or change of a name or attribute of its file has returned.
//!   No such call returns while its mount hears nothing.
//! - I63: No append is there twice or out of order, no change that failed is there, and no name is
//!   created twice.
//! - I64: An unsent write or attribute is not applied after another mount's change of its file.
//! - I65: A call fails only for a cause. After a loss with an excuse, the next close or fsync
//!   fails, and the mount saves a copy.
//!
//! The checker finds excuses in the calls, the outage and the level, and not in what a mount
//! reports. Only a write, or an attribute of a new file, can have one:
//!
//! - Its delegation may have ended, and another mount has changed the file. An append is excused
//!   only by the file's removal.
//! - Its session may have ended while its mount had a lock, or had released one after an unsent
//!   write.
//! - At level 5, its session may have ended. Unless it is an append, so may its delegation.
//!
//! A test takes out each wait and each check of what is sent again, and demands a violation within
//! 300 seeds. These runs have one outage, no full disk and no revocation.

mod audit;
mod ledger;
mod writer;

use std::cell::{Cell, RefCell};

use bftfs_file_client::FileCall;
use bftfs_fs::{Ino, ROOT};
use bytes::Bytes;

use super::kernel::Kernel;
use super::process::{Process, Returns};
use super::script::{Task, age_sessions, await_holder, join};
use super::troubles::{Point, SECOND};

use ledger::Ledger;
use writer::{Sheet, Writer};

/// The mounts that programs use. The next one is the auditor's.
pub(super) const WORKERS: usize = 2;
/// The names that all mounts try to create exclusively, and nobody removes.
const CONTESTED: [&str; 3] = ["lock-a", "lock-b", "lock-c"];

/// What the programs of a run do more of, or not at all.
#[derive(Clone, Copy, Debug)]
pub(super) struct Habits {
    /// They write under locks. The loss of a lock excuses much, so most runs have none.
    pub(super) locks: bool,
    /// Most of their files are logs.
    pub(super) appends: bool,
    /// Some of their writes are large.
    pub(super) bulk: bool,
    /// They visit the other mount's files all the time, and not only while it is away.
    pub(super) roams: bool,
}

/// What the programs of a run share.
struct Scene<'a> {
    kernel: &'a RefCell<Kernel>,
    habits: Habits,
    /// A directory that each mount has made.
    homes: Vec<Ino>,
    sheets: RefCell<Vec<Sheet>>,
    ledger: RefCell<Ledger>,
    /// The shells that have not ended.
    shells: Cell<usize>,
}

/// Runs all programs. Only a cluster that `keeps_records` has level 6.
pub(super) async fn run(kernel: &RefCell<Kernel>, habits: Habits, keeps_records: bool) {
    let all = async {
        let (mut homes, auditor) = (Vec::new(), Process::new(kernel, WORKERS));
        let interval_nanos = auditor.draw(SECOND..4 * SECOND);
        for mount in 0..=WORKERS {
            let me = Process::new(kernel, mount);
            me.call(FileCall::Renew { interval_nanos }).await?;
            if mount < WORKERS {
                homes.push(me.mkdir(ROOT, me.new_name()).await?);
            }
        }
        let (sheets, ledger, shells) = Default::default();
        let scene = Scene { kernel, habits, homes, sheets, ledger, shells };
        if habits.locks {
            scene.earn_custodies().await?;
        }
        scene.work(&auditor).await;
        audit::run(&auditor, &scene.ledger.take(), keeps_records).await
    };
    if let Err(failed) = all.await {
        kernel.borrow_mut().fail(format!("I13: a call fails without a trouble: {failed:?}"));
    }
}

impl Scene<'_> {
    /// After a few locks in its delegation, a mount grants them itself.
    async fn earn_custodies(&self) -> Returns {
        for (mount, home) in self.homes.iter().enumerate() {
            let me = Process::new(self.kernel, mount);
            let mut writer =
                Writer::create(&self.ledger, &me, (*home, me.new_name()), true).await?;
            for _ in 0..2 {
                writer.write_under_lock(self.habits).await;
            }
            writer.close().await;
        }
        Ok(())
    }

    async fn work(&self, auditor: &Process<'_>) {
        let mut tasks = Vec::<Task<'_>>::new();
        for mount in 0..WORKERS {
            for _ in 0..auditor.draw(1..4) {
                tasks.push(Box::pin(self.shell(mount)));
            }
        }
        self.shells.set(tasks.len());
        tasks.push(Box::pin(self.intrude()));
        tasks.push(Box::pin(async {
            if let Some(end) = self.outage_end(auditor).await {
                age_sessions(auditor, || auditor.now() >= end).await;
            }
        }));
        auditor.kernel().troubles.are_on = true;
        join(tasks).await;
        auditor.kernel().troubles.are_on = false;
        let calm_at = auditor.kernel().troubles.calm_at();
        auditor.until(calm_at.max(auditor.now() + SECOND), |_| false).await;
    }

    /// Runs one program after the other.
    async fn shell(&self, mount: usize) {
        let shell = Process::new(self.kernel, mount);
        for _ in 0..shell.draw(2..5) {
            let me = Process::new(self.kernel, mount);
            match me.draw(0..8) {
                0 => self.contend(&me, self.homes[if self.habits.roams { 0 } else { mount }]).await,
                1..4 if self.habits.roams => {
                    let sheet = me.kernel().rng.choice(self.sheets.borrow().iter()).cloned();
                    if let Some(sheet) = sheet.filter(|sheet| sheet.maker != mount) {
                        self.visit(&me, sheet).await;
                    }
                }
                _ => drop(self.write_file(&me).await),
            }
            shell.sleep(shell.moment()).await;
        }
        self.shells.set(self.shells.get() - 1);
    }

    /// Makes a file in a delegated directory or in the root, and works on it.
    async fn write_file(&self, me: &Process<'_>) -> Returns {
        let home = self.homes[me.mount];
        let parent = match me.draw(0..8) {
            0..3 => ROOT,
            3 => writer::mkdir(&self.ledger, me, me.pick(&[ROOT, home])).await?,
            _ => home,
        };
        let is_log = me.one_in(3) != self.habits.appends;
        let mut writer = Writer::create(&self.ledger, me, (parent, me.new_name()), is_log).await?;
        self.sheets.borrow_mut().push(writer.sheet.clone());
        for _ in 0..me.pick(&[1, 3, 6, 10]) {
            if !writer.step(self.habits).await {
                break;
            }
        }
        // A daemon keeps its file open for good.
        if !me.one_in(8) {
            writer.close().await;
        }
        Ok(())
    }

    /// Tries to create a lock file.
    async fn contend(&self, me: &Process<'_>, parent: Ino) {
        let name = Bytes::from(me.pick(&CONTESTED));
        if let Ok(writer) = Writer::create(&self.ledger, me, (parent, name), true).await {
            writer.close().await;
        }
    }

    /// Reads a file of the other mount, or changes it.
    async fn visit(&self, me: &Process<'_>, sheet: Sheet) {
        let Ok(mut writer) = Writer::open(&self.ledger, me, sheet).await else { return };
        if me.one_in(6) {
            writer.read().await;
        } else {
            let habits = Habits { locks: false, bulk: false, ..self.habits };
            while writer.step(habits).await && me.one_in(2) {}
        }
        writer.close().await;
    }

    /// Waits for the outage to begin, unless all shells end before.
    async fn outage_end(&self, me: &Process<'_>) -> Option<u64> {
        me.until(u64::MAX, |it| it.troubles.outage.is_some() || self.shells.get() == 0).await;
        me.kernel().troubles.outage.as_ref().map(|outage| outage.time.end)
    }

    /// While a mount is away, the other takes its directories, and visits the files it used last.
    async fn intrude(&self) {
        let Some(end) = self.outage_end(&Process::new(self.kernel, WORKERS)).await else { return };
        let away = self.kernel.borrow().troubles.outage.as_ref().map_or(0, |outage| outage.mount);
        let process = || Process::new(self.kernel, (away + 1) % WORKERS);
        let me = process();
        if me.one_in(10) {
            return;
        }
        await_holder(&me, self.homes[away], end).await;
        self.contend(&process(), self.homes[away]).await;
        let mut sheets = self.sheets.borrow().clone();
        sheets.retain(|sheet| sheet.maker == away);
        let last_use = |sheet: &Sheet| {
            self.ledger.borrow().deeds.iter().rposition(|deed| deed.ino == Some(sheet.ino))
        };
        sheets.sort_by_key(last_use);
        for sheet in sheets.into_iter().rev().take(me.pick(&[1, 3, 3, 3])) {
            await_holder(&me, sheet.ino, end).await;
            self.visit(&process(), sheet).await;
        }
    }
}

/// The calls of programs with these habits that have to wait.
pub(super) const fn waits(habits: Habits) -> &'static [Point] {
    use Point::{Changed, Closed, Locked, Named};
    if habits.locks {
        &[Named, Changed, Closed, Locked, Locked, Locked]
    } else {
        &[Named, Changed, Closed]
    }
}
