//! Updates of the time of last access that follow reads.
//!
//! A read need not wait for them. Those that are due are sent together, when they are many or some
//! seconds later: so the replicas order many at once, and a program that reads and writes a file in
//! turn causes one, not one for each read. Their answers bring the new attributes to the cache.
//!
//! But a process that reads a file and then asks for its attributes must see the
//! new time, as on a local file system: then the updates are sent at once. So they are before this
//! mount changes the file. If another one has changed it meanwhile, the update is dropped: it
//! would overwrite a time that was set, or make new contents look as if they had been read.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bftfs_fs::{Attributes, Credentials, Ino, Operation, Time};
use bytes::Bytes;
use parking_lot::Mutex;

use super::client::Client;
use super::in_progress::InProgress;
use super::timer::{Action, Ticket};
use super::{Backend, Error};

/// How long updates are put off. Other mounts see an atime that is older by this.
pub(super) const PAUSE: Duration = Duration::from_secs(5);
/// So many updates are sent at once. They leave half of a session's slots to programs.
const TOGETHER: usize = 32;

/// The files whose time of last access is being updated, or soon will be.
#[derive(Default)]
pub(crate) struct Touches {
    table: Mutex<Table>,
}

#[derive(Default)]
struct Table {
    files: HashMap<Ino, Touched>,
    /// The names by which they were last found.
    names: HashMap<(Ino, Bytes), Ino>,
    /// When the planned updates are sent, if there are any.
    send: Option<Ticket>,
    /// The files that have one.
    planned: Vec<Ino>,
}

/// A read that will update the time.
pub(super) struct Update {
    pub(super) who: Credentials,
    pub(super) read: Operation,
    /// That of the file when it was read.
    pub(super) ctime: Time,
}

/// Whether a read needs an update, by attributes that have come `now`. If they were not cached,
/// they may be those of a change that followed the read.
pub(super) fn is_due(found: &Attributes, read_at: Time, now: Time) -> bool {
    found.is_access_due(now) && !(read_at..now).contains(&found.ctime)
}

impl Update {
    /// Updates the time unless the file has changed, and then calls `end`.
    pub(super) fn send<C: Backend>(
        self,
        client: &Arc<Client<C>>,
        ino: Ino,
        end: impl FnOnce() + Send + 'static,
    ) {
        let (again, accessed) =
            (Arc::clone(client), Operation::Accessed { ino, ctime: Some(self.ctime) });
        client.ask_for_mount(
            self.who.clone(),
            accessed,
            move |answer: Result<Attributes, Error>| {
                if answer == Err(Error::OPNOTSUPP) {
                    self.repeat_read(&again, ino, end);
                } else {
                    end();
                }
            },
        );
    }

    /// Below level 2 only a read updates the time, so the mount has to compare.
    fn repeat_read<C: Backend>(
        self,
        client: &Arc<Client<C>>,
        ino: Ino,
        end: impl FnOnce() + Send + 'static,
    ) {
        let (again, who) = (Arc::clone(client), self.who.clone());
        let next = move |found: Result<Attributes, Error>| match found {
            Ok(found) if found.ctime == self.ctime => again.touch(self.who, self.read, end),
            _ => end(),
        };
        client.ask_for_mount(who, Operation::Getattr { ino }, next);
    }
}

#[derive(Default)]
struct Touched {
    /// With the number of the oldest read that it stands for.
    planned: Option<(u64, Update)>,
    /// Reads whose updates are being checked, planned or under way.
    reads: InProgress,
    /// Its key in [`Table::names`].
    name: Option<(Ino, Bytes)>,
}

impl Table {
    fn forget_name(&mut self, ino: Ino) {
        let name = self.files.get_mut(&ino).and_then(|file| file.name.take());
        if let Some(name) = name.filter(|name| self.names.get(name) == Some(&ino)) {
            self.names.remove(&name);
        }
    }
}

impl Touched {
    fn is_plan_awaited(&self) -> bool {
        self.planned.as_ref().is_some_and(|(read, _)| self.reads.is_awaited(*read))
    }
}

impl Touches {
    /// The check whether a read needs an update begins. Returns the number of the read.
    pub(super) fn start(&self, ino: Ino) -> u64 {
        self.table.lock().files.entry(ino).or_default().reads.start()
    }

    /// An update is due. `send` has [`Touches::take`] called later; it is called for the first one.
    /// Returns the ticket to hasten if somebody waits, or if there are enough.
    #[must_use]
    pub(super) fn plan(
        &self,
        (ino, read): (Ino, u64),
        update: Update,
        send: impl FnOnce() -> Ticket,
    ) -> Option<Ticket> {
        let mut table = self.table.lock();
        let file = table.files.get_mut(&ino)?;
        let other = file.planned.take().map(|(other, _)| other);
        // Whoever waits for the later read waits for the earlier one too.
        let ready = other.map(|other| file.reads.end(other.max(read)));
        debug_assert!(ready.is_none_or(|ready| ready.is_empty()));
        file.planned = Some((other.map_or(read, |other| other.min(read)), update));
        let is_awaited = file.is_plan_awaited();
        table.planned.extend(other.is_none().then_some(ino));
        let is_due = is_awaited || table.planned.len() >= TOGETHER;
        Some(*table.send.get_or_insert_with(send)).filter(|_| is_due)
    }

    /// Begins all planned updates.
    pub(super) fn take(&self) -> Vec<((Ino, u64), Update)> {
        let mut table = self.table.lock();
        table.send = None;
        let planned = std::mem::take(&mut table.planned);
        let begin = |ino| {
            let (read, update) = table.files.get_mut(&ino)?.planned.take()?;
            Some(((ino, read), update))
        };
        planned.into_iter().filter_map(begin).collect()
    }

    /// A read needs no update, or has had it.
    pub(super) fn end(&self, (ino, read): (Ino, u64)) {
        let mut table = self.table.lock();
        let Some(file) = table.files.get_mut(&ino) else { return };
        let ready = file.reads.end(read);
        if file.reads.is_empty() {
            table.forget_name(ino);
            table.files.remove(&ino);
        }
        drop(table);
        ready.into_iter().for_each(|action| action());
    }

    /// Calls `action` once the reads of the file that have begun have had their updates. Returns
    /// the ticket to hasten.
    #[must_use]
    pub(super) fn after(&self, ino: Ino, action: Action) -> Option<Ticket> {
        let mut table = self.table.lock();
        let (ready, is_awaited) = match table.files.get_mut(&ino) {
            Some(file) => (file.reads.after(action), file.is_plan_awaited()),
            None => (Some(action), false),
        };
        let send = table.send.filter(|_| is_awaited);
        drop(table);
        ready.into_iter().for_each(|action| action());
        send
    }

    /// A lookup has found a file. The kernel looks a name up before it moves or removes it.
    pub(crate) fn found(&self, name: (Ino, Bytes), ino: Ino) {
        let mut table = self.table.lock();
        table.forget_name(ino);
        if let Some(file) = table.files.get_mut(&ino) {
            file.name = Some(name.clone());
            table.names.insert(name, ino);
        }
    }

    /// The file that was last found by this name, if an update of it is planned or under way.
    pub(super) fn named(&self, name: &(Ino, Bytes)) -> Option<Ino> {
        self.table.lock().names.get(name).copied()
    }

    /// The files of which updates are planned or under way.
    pub(super) fn pending(&self) -> Vec<Ino> {
        self.table.lock().files.keys().copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::super::timer::Timer;
    use super::*;
    use std::sync::mpsc;

    #[test]
    fn attributes_wait_for_earlier_reads_of_the_same_file_and_not_for_later_ones() {
        let (touches, (done, steps)) = (Touches::default(), mpsc::channel());
        let note = |step: u8| -> Action {
            let done = done.clone();
            Box::new(move || done.send(step).expect("the test listens"))
        };
        let [first, second] = [(); 2].map(|()| (Ino(7), touches.start(Ino(7))));
        assert_eq!(touches.after(Ino(7), note(3)), None);
        assert_eq!(touches.after(Ino(8), note(1)), None);
        let later = (Ino(7), touches.start(Ino(7)));
        touches.end(second);
        note(2)();
        touches.end(first);
        note(4)();
        touches.end(later);
        assert_eq!(steps.try_iter().collect::<Vec<_>>(), [1, 2, 3, 4]);
    }

    #[test]
    fn attributes_of_a_change_that_followed_the_read_cause_no_update() {
        let at = |sec| Time { sec, nsec: 0 };
        let changed = |ctime| Attributes {
            ino: Ino(7),
            kind: bftfs_fs::FileType::Regular,
            mode: 0,
            nlink: 1,
            uid: 0,
            gid: 0,
            rdev: 0,
            size: 0,
            blocks: 0,
            atime: at(1),
            mtime: at(1),
            ctime: at(ctime),
            btime: at(1),
            has_xattrs: false,
        };
        // The last is from replicas whose clocks are ahead.
        let due = [9, 11, 13].map(|ctime| is_due(&changed(ctime), at(10), at(12)));
        assert_eq!(due, [true, false, true]);
    }

    #[test]
    fn planned_updates_are_sent_when_somebody_asks() {
        let (touches, timer, owner) = (Touches::default(), Timer::default(), Arc::new(()));
        let (done, asked) = mpsc::channel();
        let mut plans = 0;
        for ino in [Ino(7), Ino(8), Ino(7)] {
            let number = touches.start(ino);
            let (who, read) = (Credentials::default(), Operation::Getattr { ino });
            let update = Update { who, read, ctime: Time::default() };
            let send = touches.plan((ino, number), update, || {
                plans += 1;
                timer.later(&owner, PAUSE, |_| {})
            });
            assert_eq!(send, None, "nobody asks yet");
        }
        assert_eq!(plans, 1);
        let answer = Box::new(move || done.send(()).expect("the test listens"));
        let send = touches.after(Ino(7), answer).expect("it is planned");
        assert!(timer.take(send).is_some() && asked.try_recv().is_err());
        let updates = touches.take();
        assert_eq!(updates.len(), 2, "one for each file");
        updates.into_iter().for_each(|(read, _)| touches.end(read));
        asked.try_recv().expect("the update is over");
        assert!(touches.pending().is_empty());
    }
}
