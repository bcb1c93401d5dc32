//! Timed runs on sites: the logger and its rival beside copies, and beside a faulty organisation
//! that an administrator revokes.
//!
//! Three of five seeds of `timed` run on four *sites* instead, up to 24 ms apart, each with a
//! replica and an uplink of 20 to 100 Mbit/s. Links share an uplink unevenly, by up to 4 to 1, and
//! small messages overtake large ones. Nothing is lost or crashes, no block is cold, no disk is
//! full, and the view timeout starts at its minimum. `--company` chooses who works beside the two
//! programs:
//!
//! - `copies`: at up to four sites, a correct mount copies 6 MiB.
//! - `straggler`: all uplinks have 100 Mbit/s. After a while one backup is far, has 5 Mbit/s, or is
//!   reached by no mount. A mount writes and syncs up to 512 KiB at a time, before and after that.
//! - `organisation`: one site has a Byzantine replica and up to three faulty clients, and up to two
//!   correct mounts copy. The clients combine tactics on files of their own: they overlap recalls,
//!   fill the withheld replies, drip requests, send them to a few replicas, open many sessions, and
//!   make their own requests late to raise the view timeout. Their replica may offer requests that
//!   it lacks, make its offers to some replicas or to none, and begin its views just in time. After
//!   14 or 84 s a new mount revokes the clients. The replica then forwards or proposes their new
//!   requests.
//!
//! - I59: With nobody faulty, every small call ends within 500 ms, I51 holds, and no view changes.
//! - I60: Beside the organisation, every call ends within 10 s. So does a revocation, with the
//!   opening of its session.
//! - I61: The revocation ends the client's lock at once, and nothing that the client signs later is
//!   executed.
//! - I67: A straggler adds at most half to the median of those writes.
//! - I50, I51: Both hold again once the revocation and the copies have ended.

use std::cell::{Cell, RefCell};

use bftfs_file_client::FileCall;
use bftfs_fs::{Errno, Operation, ROOT, RegisteredClient, Rule};
use bftfs_proto::auth::PublicKey;
use bftfs_proto::types::ClientId;
use bytes::Bytes;

use crate::clock::MILLI;
use crate::handles::kernel::{Command, Kernel};
use crate::handles::process::{Failed, File, Process, Returns};
use crate::handles::script::{Task, join};
use crate::handles::troubles::SECOND;
use crate::organisation::Targets;

use super::{Bound, CALL_NANOS_MAX, Program, Schedule, judge, median, timed, try_lock};

/// With nobody faulty, no small call takes longer beside copies.
const PROMPT_NANOS_MAX: u64 = 500 * MILLI;
/// No call takes longer beside a faulty organisation.
const ATTACKED_NANOS_MAX: u64 = 10 * SECOND;
/// The costly part of an attack begins so long before the revocation, and so do the copies.
pub(crate) const ASSAULT_NANOS: u64 = 14 * SECOND;
/// For so long the programs go on after the revocation.
const AFTERMATH_NANOS: u64 = 25 * SECOND;
/// The longest pause between two calls of the logger or its rival.
const PAUSE_NANOS: u64 = 600 * MILLI;
/// The same before the costly part of an attack.
const EARLY_PAUSE_NANOS: u64 = 4 * SECOND;
/// A program copies so many bytes.
const COPY_BYTES: u64 = 6 << 20;
/// The writes before a backup becomes a straggler, and after that.
const COMPARED_WRITES: usize = 15;
/// The mount that makes the files of the faulty clients. Those that copy follow it.
const CLERK: usize = 2;

/// Who works beside the logger and its rival.
#[derive(Clone, Debug)]
pub(crate) struct Neighbours {
    /// The number of mounts that copy.
    pub(crate) copiers: usize,
    /// Whether a backup is far, thin or unreached during the attack.
    pub(crate) has_straggler: bool,
    /// The faulty clients, with their keys if the registry is to have them.
    pub(crate) faulty: Vec<(ClientId, Option<PublicKey>)>,
}

impl Neighbours {
    /// The last mount, which is started for the revocation.
    pub(crate) fn administrator(&self) -> usize {
        CLERK + self.copiers + 1
    }

    /// The mounts whose clients may administer.
    pub(crate) fn administrators(&self) -> [usize; 2] {
        [CLERK, self.administrator()]
    }
}

/// Runs all programs.
pub(in crate::handles) async fn run(
    kernel: &RefCell<Kernel>,
    schedule: Schedule,
    neighbours: &Neighbours,
) {
    let is_attacked = !neighbours.faulty.is_empty();
    let (name, nanos) =
        if is_attacked { ("I60", ATTACKED_NANOS_MAX) } else { ("I59", PROMPT_NANOS_MAX) };
    kernel.borrow_mut().bound = Bound { name, from: schedule.judged_from, nanos };
    let all = async {
        let mut logger = Program::start(Process::new(kernel, 0), schedule, None).await?;
        let mut rival = Program::start(Process::new(kernel, 1), schedule, Some(&logger)).await?;
        let (copying, end) = (Cell::new(neighbours.copiers), Cell::new(u64::MAX));
        let (copying, end) = (&copying, &end);
        let mut tasks: Vec<Task<'_>> = vec![
            Box::pin(async { judge(kernel, logger.work_until(end, is_attacked).await) }),
            Box::pin(async { judge(kernel, rival.work_until(end, is_attacked).await) }),
            Box::pin(async {
                judge(kernel, direct(kernel, schedule, neighbours, copying).await);
                let now = kernel.borrow().now;
                end.set(if is_attacked { now + AFTERMATH_NANOS } else { now });
            }),
        ];
        for mount in CLERK + 1..neighbours.administrator() {
            tasks.push(Box::pin(async move {
                judge(kernel, copy(&Process::new(kernel, mount), schedule, is_attacked).await);
                copying.set(copying.get() - 1);
            }));
        }
        join(tasks).await;
        rival.round().await?;
        logger.audit(&rival.me).await?;
        rival.audit(&logger.me).await
    };
    judge(kernel, all.await);
}

impl Program<'_> {
    /// I51 judges the calls beside copies, or those after the revocation.
    async fn work_until(&mut self, end: &Cell<u64>, is_attacked: bool) -> Returns {
        let (usual, mut judged) = (self.usual_calls().await?, Vec::new());
        while self.me.now() < end.get() {
            let is_judged = !is_attacked || end.get() < u64::MAX;
            let round = self.round().await?;
            judged.extend(is_judged.then_some(round));
            let is_early = self.me.now() + ASSAULT_NANOS < self.schedule.attack().end;
            let longest = if is_early { EARLY_PAUSE_NANOS } else { PAUSE_NANOS };
            self.me.sleep(self.me.draw(0..longest)).await;
        }
        self.judge_growth(usual, judged);
        Ok(())
    }
}

/// Has the faulty clients revoked, if there are any, and waits for the copies.
///
/// I60: the revocation ends in time, with the opening of its session. I61: it ends their lock.
/// From then on, I50 holds again.
async fn direct(
    kernel: &RefCell<Kernel>,
    schedule: Schedule,
    neighbours: &Neighbours,
    copying: &Cell<usize>,
) -> Returns {
    let (clerk, attack) = (Process::new(kernel, CLERK), schedule.attack());
    if !neighbours.faulty.is_empty() {
        let locked = prepare(&clerk, neighbours).await?;
        clerk.until(schedule.judged_from, |_| false).await;
        let taken = try_lock(&clerk, locked).await;
        clerk.require(taken == Err(Failed::With(Errno::EAGAIN)), || {
            format!("I52: a lock that a faulty client holds gives {taken:?}")
        });
        clerk.until(attack.end, |_| false).await;
        let administrator = Process::new(kernel, neighbours.administrator());
        clerk.kernel().commands.push_back((administrator.mount, Command::Mount));
        for &(client, _) in &neighbours.faulty {
            let revocation = administrator.plain(Operation::RevokeClient { client });
            timed(&administrator, "a revocation", revocation).await?;
        }
        clerk.kernel().is_revoked = true;
        let taken = timed(&clerk, "a lock", try_lock(&clerk, locked)).await;
        clerk.require(taken.is_ok(), || format!("I61: a revoked client's lock gives {taken:?}"));
    }
    if neighbours.has_straggler {
        write_beside_straggler(&clerk, schedule).await?;
    }
    while copying.get() > 0 {
        clerk.until(clerk.now().max(attack.start) + 100 * MILLI, |_| false).await;
    }
    if !neighbours.faulty.is_empty() {
        clerk.kernel().bound = Bound { name: "I50", from: 0, nanos: CALL_NANOS_MAX };
    }
    Ok(())
}

/// I67: a straggler adds at most half to the median of synced writes, however large they are.
async fn write_beside_straggler(me: &Process<'_>, schedule: Schedule) -> Returns {
    let file = me.create(ROOT, me.new_name()).await?;
    let data = Bytes::from(vec![3; me.pick(&[20 << 10, 128 << 10, 128 << 10, 512 << 10])]);
    let mut medians = Vec::new();
    for from in [schedule.judged_from, schedule.attack().start] {
        me.until(from, |_| false).await;
        let mut times = Vec::new();
        for _ in 0..COMPARED_WRITES {
            let began = me.now();
            timed(me, "a large write", write(me, file, data.clone(), true)).await?;
            times.push(me.now() - began);
        }
        medians.push(median(times));
    }
    me.require(2 * medians[1] <= 3 * medians[0], || {
        format!("I67: writes of {} bytes take {medians:?} ns without and with it", data.len())
    });
    Ok(())
}

/// Registers keys, and makes the files of the faulty clients. Returns the one that they lock.
async fn prepare(clerk: &Process<'_>, neighbours: &Neighbours) -> Returns<File> {
    for &(client, key) in neighbours.faulty.iter().filter(|(_, key)| key.is_some()) {
        let (name, rule) = (format!("faulty-{}", client.0), Some(Rule::default()));
        let record = RegisteredClient { name, key, rule };
        clerk.plain(Operation::SetClient { client, record }).await?;
    }
    let create = || clerk.create(ROOT, clerk.new_name());
    let (locked, small, large) = (create().await?, create().await?, create().await?);
    write(clerk, large, vec![1; 1 << 20].into(), true).await?;
    clerk.kernel().targets =
        Some(Targets { locked: locked.ino, small: small.ino, large: large.ino });
    Ok(locked)
}

async fn write(me: &Process<'_>, file: File, data: Bytes, synced: bool) -> Returns {
    let parts = vec![Operation::Write { ino: file.ino, offset: 0, append: false, data }];
    me.call(FileCall::Change { open: file.open, parts, synced }).await.map(drop)
}

/// Copies large files. Beside a faulty organisation each is synced, so that I60 can judge it.
async fn copy(me: &Process<'_>, schedule: Schedule, is_attacked: bool) -> Returns {
    let (attack, home) = (schedule.attack(), me.mkdir(ROOT, me.new_name()).await?);
    me.until(attack.end - ASSAULT_NANOS + me.draw(0..SECOND), |_| false).await;
    let bytes = me.pick(&[256 << 10, 1 << 20, 1 << 20]);
    let (data, mut files) = (Bytes::from(vec![2; bytes]), Vec::new());
    for _ in 0..COPY_BYTES / bytes as u64 {
        if !is_attacked {
            files.push(me.create(home, me.new_name()).await?);
            write(me, files[files.len() - 1], data.clone(), false).await?;
        } else if !me.kernel().is_revoked {
            let file = timed(me, "a creation", me.create(home, me.new_name())).await?;
            timed(me, "a large write", write(me, file, data.clone(), true)).await?;
            me.sleep(me.draw(0..4 * ASSAULT_NANOS * bytes as u64 / COPY_BYTES / 3)).await;
        }
    }
    for file in files {
        me.sync(file).await?;
    }
    Ok(())
}
