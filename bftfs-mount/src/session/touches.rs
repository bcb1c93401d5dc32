//! Updates of the time of last access that follow reads.
//!
//! A read need not wait for them. Those that are due are sent together some seconds later: so the
//! replicas order many at once, and a program that reads and writes a file in turn causes one, not
//! one for each read. But a process that reads a file and then asks for its attributes must see the
//! new time, as on a local file system: then the updates are sent at once. So they are before this
//! mount changes the file. If another one has changed its times meanwhile, the update is dropped:
//! it would overwrite a time that was set, or make new contents look as if they had been read.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bftfs_fs::{Attributes, Credentials, Ino, Operation, Time};

use super::timer::{Action, Ticket};

/// How long updates are put off. Other mounts see an atime that is older by this.
pub(super) const PAUSE: Duration = Duration::from_secs(5);

/// The files whose time of last access is being updated, or soon will be.
#[derive(Default)]
pub(crate) struct Touches {
    table: Mutex<Table>,
}

#[derive(Default)]
struct Table {
    files: HashMap<Ino, Touched>,
    /// When the planned updates are sent, if there are any.
    send: Option<Ticket>,
}

/// A read that will update the time.
pub(super) struct Update {
    pub(super) who: Credentials,
    pub(super) read: Operation,
    /// The [`times`] of the file when it was read.
    pub(super) times: [Time; 2],
}

/// The times that an update must follow.
pub(super) fn times(attributes: &Attributes) -> [Time; 2] {
    [attributes.atime, attributes.mtime]
}

#[derive(Default)]
struct Touched {
    planned: Option<Update>,
    /// Updates under way, and checks whether one is due.
    running: usize,
    waiting: Vec<Action>,
}

impl Touches {
    fn lock(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The check whether an update is due begins.
    pub(super) fn start(&self, ino: Ino) {
        self.lock().files.entry(ino).or_default().running += 1;
    }

    /// An update is due. `send` has [`Touches::take`] called later; it is called for the first one.
    pub(super) fn plan(&self, ino: Ino, update: Update, send: impl FnOnce() -> Ticket) {
        let mut table = self.lock();
        table.files.entry(ino).or_default().planned = Some(update);
        table.send.get_or_insert_with(send);
    }

    /// Begins all planned updates.
    pub(super) fn take(&self) -> Vec<(Ino, Update)> {
        let mut table = self.lock();
        table.send = None;
        let begin = |(ino, file): (&Ino, &mut Touched)| {
            let update = file.planned.take()?;
            file.running += 1;
            Some((*ino, update))
        };
        table.files.iter_mut().filter_map(begin).collect()
    }

    /// A check or an update has ended. Returns the ticket to hasten if somebody waits for what is
    /// planned.
    #[must_use]
    pub(super) fn end(&self, ino: Ino) -> Option<Ticket> {
        let mut table = self.lock();
        let file = table.files.get_mut(&ino)?;
        file.running -= 1;
        if file.running > 0 {
            return None;
        }
        if file.planned.is_some() {
            let is_awaited = !file.waiting.is_empty();
            return table.send.filter(|_| is_awaited);
        }
        let done = table.files.remove(&ino);
        drop(table);
        done.into_iter().flat_map(|done| done.waiting).for_each(|action| action());
        None
    }

    /// Calls `action` once no update of the file is planned or under way. Returns the ticket to
    /// hasten.
    #[must_use]
    pub(super) fn after(&self, ino: Ino, action: Action) -> Option<Ticket> {
        let mut table = self.lock();
        if let Some(file) = table.files.get_mut(&ino) {
            file.waiting.push(action);
            let is_planned = file.planned.is_some() && file.running == 0;
            return table.send.filter(|_| is_planned);
        }
        drop(table);
        action();
        None
    }

    /// The files of which updates are planned or under way.
    pub(super) fn pending(&self) -> Vec<Ino> {
        self.lock().files.keys().copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::super::timer::Timer;
    use super::*;
    use std::sync::{Arc, mpsc};

    #[test]
    fn attributes_wait_for_updates_of_the_same_file() {
        let (touches, (done, steps)) = (Touches::default(), mpsc::channel());
        let note = |step: u8| -> Action {
            let done = done.clone();
            Box::new(move || done.send(step).expect("the test listens"))
        };
        touches.start(Ino(7));
        touches.start(Ino(7));
        assert_eq!(touches.after(Ino(7), note(3)), None);
        assert_eq!(touches.after(Ino(8), note(1)), None);
        assert_eq!(touches.end(Ino(7)), None);
        note(2)();
        assert_eq!(touches.end(Ino(7)), None);
        assert_eq!(touches.after(Ino(7), note(4)), None);
        assert_eq!(steps.try_iter().collect::<Vec<_>>(), [1, 2, 3, 4]);
    }

    #[test]
    fn planned_updates_are_sent_when_somebody_asks() {
        let (touches, timer, owner) = (Touches::default(), Timer::default(), Arc::new(()));
        let (done, asked) = mpsc::channel();
        let mut plans = 0;
        for ino in [Ino(7), Ino(8), Ino(7)] {
            touches.start(ino);
            let (who, read) = (Credentials::default(), Operation::Getattr { ino });
            touches.plan(ino, Update { who, read, times: Default::default() }, || {
                plans += 1;
                timer.later(&owner, PAUSE, |_| {})
            });
            assert_eq!(touches.end(ino), None, "nobody asks yet");
        }
        assert_eq!(plans, 1);
        let answer = Box::new(move || done.send(()).expect("the test listens"));
        let send = touches.after(Ino(7), answer).expect("it is planned");
        assert!(timer.take(send).is_some() && asked.try_recv().is_err());
        assert_eq!(touches.take().len(), 2, "one for each file");
        assert_eq!((touches.end(Ino(7)), touches.end(Ino(8))), (None, None));
        asked.try_recv().expect("the update is over");
        assert!(touches.pending().is_empty());
    }
}
