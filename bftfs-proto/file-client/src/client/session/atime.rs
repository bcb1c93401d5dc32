//! Updates of the time of last access that follow reads.
//!
//! A read need not wait for them. Those that are due are sent together, when they are many or some
//! seconds later: so the replicas order many at once, and a program that reads and writes a file in
//! turn causes one, not one for each read. Their answers bring the new attributes to the cache.
//!
//! But a process that reads a file and then asks for its attributes must see the new time, as on a
//! local file system: then the updates are sent at once. So they are before this client changes the
//! file. If another one has changed it meanwhile, the update is dropped: it would overwrite a time
//! that was set, or make new contents look as if they had been read.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};

use bftfs_fs::{Credentials, Ino, Operation, Response, Time};
use bftfs_proto::client::How;
use bytes::Bytes;

use crate::client::FileClient;
use crate::client::calls::ReadPolicy;
use crate::faults::FileFault;

use super::jobs::{Job, Kind};
use super::order::{Key, Name};
use super::{Answer, OWN_TICKETS, Pending, SECOND_NANOS, Step, Timer, Work, attributes, call_of};

/// How long updates are put off. Other clients see an atime that is older by this.
const PAUSE_NANOS: u64 = 5 * SECOND_NANOS;
/// So many updates are sent at once. They leave half of a session's slots to programs.
const TOGETHER: usize = 32;

/// The files whose time of last access is being updated, or soon will be.
#[derive(Debug, Default)]
pub(super) struct Atimes {
    planned: BTreeMap<Ino, Update>,
    /// The names by which they were last found, in both directions.
    files: BTreeMap<Name, Ino>,
    names: BTreeMap<Ino, Name>,
}

/// The update for a read, or for several of one file.
#[derive(Debug)]
pub(super) struct Update {
    ino: Ino,
    /// That of the oldest read.
    number: u64,
    who: Credentials,
    /// When the file was read; once the update is planned, the ctime that it had.
    time: Time,
}

/// What the replicas are asked for an update.
#[derive(Clone, Copy, Debug)]
pub(super) enum Phase {
    /// The attributes, which tell whether it is due. They are usually cached.
    Check,
    Update,
}

impl Atimes {
    fn forget_name(&mut self, ino: Ino) {
        if let Some(name) = self.names.remove(&ino).filter(|it| self.files.get(it) == Some(&ino)) {
            self.files.remove(&name);
        }
    }
}

impl FileClient {
    /// Whether a [`FileCall::Stat`](crate::FileCall::Stat) of a file would wait for such an update.
    #[must_use]
    pub fn awaits_atime(&self, ino: Ino) -> bool {
        self.session.order.is_running(&Key::Atime(ino))
    }
}

impl Step<'_> {
    /// A file is read without an update. Has one follow if that is due.
    pub(super) fn note_read(&mut self, ino: Ino, who: &Credentials) {
        if self.session.snapshots.has(ino) {
            return;
        }
        let (number, time) = (self.session.number(), self.session.time());
        let ticket = OWN_TICKETS + number;
        let outcome = self.submit(ticket, call_of(who, Operation::Getattr { ino }), How::Read);
        // Most reads end here.
        if let Some(Ok(Response::Attributes(found))) = &outcome {
            let planned = self.session.atimes.planned.get(&ino);
            let is_planned = planned.is_some_and(|it| it.time == found.ctime && it.who == *who);
            if is_planned || !found.is_access_due(time) {
                return;
            }
        }
        let update = Update { ino, number, who: who.clone(), time };
        self.session.order.begin(Key::Atime(ino), number);
        self.session.pending.insert(ticket, Pending::Atime(Phase::Check, update));
        self.session.work.extend(outcome.map(|outcome| Work::Answered(ticket, Ok(outcome))));
    }

    fn ask_for_atime(&mut self, phase: Phase, update: Update) {
        let Update { ino, time, ref who, .. } = update;
        let operation = match phase {
            Phase::Check => Operation::Getattr { ino },
            Phase::Update => Operation::Accessed { ino, ctime: Some(time) },
        };
        let how = ReadPolicy::default().how(&operation);
        let call = call_of(who, operation);
        self.ask(Pending::Atime(phase, update), call, how);
    }

    pub(super) fn atime_answered(&mut self, phase: Phase, update: Update, answer: &Answer) {
        let now = self.session.time();
        match (phase, attributes(answer)) {
            // Attributes that were not cached may be those of a change that followed the read.
            (Phase::Check, Some(found))
                if found.is_access_due(now) && !(update.time..now).contains(&found.ctime) =>
            {
                self.plan_atime(Update { time: found.ctime, ..update });
            }
            _ => {
                self.session.end(Key::Atime(update.ino), update.number);
                if !self.session.order.is_running(&Key::Atime(update.ino)) {
                    self.session.atimes.forget_name(update.ino);
                }
            }
        }
    }

    fn plan_atime(&mut self, mut update: Update) {
        let (session, ino) = (&mut *self.session, update.ino);
        if session.atimes.planned.is_empty() {
            session.set_timer(Timer::UpdateAtimes, PAUSE_NANOS);
        }
        if let Some(&Update { number, time, .. }) = session.atimes.planned.get(&ino) {
            // Whoever waits for the later read waits for the earlier one too.
            session.end(Key::Atime(ino), number.max(update.number));
            (update.number, update.time) = (number.min(update.number), time.max(update.time));
        }
        let is_awaited = session.order.is_awaited(Key::Atime(ino), update.number);
        session.atimes.planned.insert(ino, update);
        if is_awaited || session.atimes.planned.len() >= TOGETHER {
            self.hasten(Timer::UpdateAtimes);
        }
    }

    pub(super) fn update_atimes(&mut self) {
        for update in core::mem::take(&mut self.session.atimes.planned).into_values() {
            self.ask_for_atime(Phase::Update, update);
        }
    }

    /// A job begins to wait for this. If it is a planned update, that is sent at once.
    pub(super) fn hasten_atime(&mut self, key: &Key) {
        if matches!(key, Key::Atime(ino) if self.session.atimes.planned.contains_key(ino)) {
            self.hasten(Timer::UpdateAtimes);
        }
    }

    /// Has a job wait until the time of last access of `ino` is that of the last read.
    pub(super) fn after_atime(&self, job: &mut Job, ino: Ino) {
        if self.session.breaks(FileFault::EarlyStat) {
            return;
        }
        job.waits.extend(Some(Key::Atime(ino)).filter(|key| self.session.order.is_running(key)));
    }

    /// The same for the file that was last found by this name.
    pub(super) fn after_atime_of_name(&self, job: &mut Job, name: &Name) {
        job.waits.extend(self.session.atimes.files.get(name).copied().map(Key::Atime));
    }

    pub(super) fn after_all_atimes(&mut self, mut job: Box<Job>) {
        let reads = self.session.order.keys().filter(|key| matches!(key, Key::Atime(_)));
        job.waits.extend(reads.cloned().collect::<BTreeSet<_>>());
        job.kind = Kind::Wait;
        self.hasten(Timer::UpdateAtimes);
        self.advance(job);
    }

    /// A lookup has found a file. The kernel looks a name up before it moves or removes it.
    pub(super) fn note_name(&mut self, (parent, name): (Ino, &Bytes), ino: Ino) {
        if self.session.order.is_running(&Key::Atime(ino)) {
            let atimes = &mut self.session.atimes;
            atimes.forget_name(ino);
            atimes.names.insert(ino, (parent, name.clone()));
            atimes.files.insert((parent, name.clone()), ino);
        }
    }
}
