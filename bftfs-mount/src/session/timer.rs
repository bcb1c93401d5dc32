//! Actions to do later, on one thread that sleeps in between.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};

/// Something to do later.
pub(crate) type Action = Box<dyn FnOnce() + Send>;

/// Calls actions when they are due, one after the other. None may block for long. Dropping the
/// timer drops the actions that are not due yet.
pub(crate) struct Timer {
    shared: Arc<Shared>,
}

impl fmt::Debug for Timer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Timer").finish_non_exhaustive()
    }
}

/// Names an action.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ticket(Instant, u64);

impl Ticket {
    /// When the action is due.
    pub(crate) fn due(self) -> Instant {
        self.0
    }
}

#[derive(Default)]
struct Shared {
    plan: Mutex<Plan>,
    changed: Condvar,
}

#[derive(Default)]
struct Plan {
    actions: BTreeMap<Ticket, Action>,
    last: u64,
    ended: bool,
}

impl Default for Timer {
    fn default() -> Self {
        let shared = Arc::<Shared>::default();
        let work = Arc::clone(&shared);
        thread::spawn(move || work.run());
        Self { shared }
    }
}

impl Drop for Timer {
    fn drop(&mut self) {
        let mut plan = self.shared.plan.lock();
        plan.ended = true;
        let actions = std::mem::take(&mut plan.actions);
        drop(plan);
        self.shared.changed.notify_one();
        // Without the lock: what an action owns may use the timer when it is dropped.
        drop(actions);
    }
}

impl Timer {
    /// Calls `action` after `pause`, unless `owner` is gone by then. The owner often owns the
    /// timer, so the action must not own it.
    pub(crate) fn later<T: Send + Sync + 'static>(
        &self,
        owner: &Arc<T>,
        pause: Duration,
        action: impl FnOnce(&Arc<T>) + Send + 'static,
    ) -> Ticket {
        let owner = Arc::downgrade(owner);
        let action = move || {
            if let Some(owner) = owner.upgrade() {
                action(&owner);
            }
        };
        self.after(pause, Box::new(action))
    }

    fn after(&self, pause: Duration, action: Action) -> Ticket {
        let mut plan = self.shared.plan.lock();
        plan.last += 1;
        let ticket = Ticket(Instant::now() + pause, plan.last);
        plan.actions.insert(ticket, action);
        drop(plan);
        self.shared.changed.notify_one();
        ticket
    }

    /// Cancels an action and returns it, unless it was called already.
    pub(crate) fn take(&self, ticket: Ticket) -> Option<Action> {
        self.shared.plan.lock().actions.remove(&ticket)
    }
}

impl Shared {
    fn run(&self) {
        let mut plan = self.plan.lock();
        while !plan.ended {
            match plan.actions.keys().next().copied() {
                None => self.changed.wait(&mut plan),
                Some(Ticket(due, _)) if due > Instant::now() => {
                    self.changed.wait_until(&mut plan, due);
                }
                Some(ticket) => {
                    let action = plan.actions.remove(&ticket);
                    MutexGuard::unlocked(&mut plan, || action.into_iter().for_each(|it| it()));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;

    #[test]
    fn actions_are_called_in_the_order_of_their_times_and_can_be_cancelled() {
        let timer = Timer::default();
        let (done, order) = mpsc::channel();
        let action = |number: u32| -> Action {
            let done = done.clone();
            Box::new(move || done.send(number).expect("the test listens"))
        };
        // The timer's thread is held up until all is planned, however long that takes.
        let (planned, gate) = mpsc::channel::<()>();
        timer.after(Duration::ZERO, Box::new(move || gate.recv().unwrap_or_default()));
        let start = Instant::now();
        let cancelled = timer.after(Duration::from_millis(10), action(1));
        let two = timer.after(Duration::from_millis(40), action(2));
        let three = timer.after(Duration::from_millis(20), action(3));
        assert!(timer.take(cancelled).is_some());
        assert!(timer.take(cancelled).is_none());
        drop(planned);
        let order = [(); 2].map(|()| order.recv_timeout(Duration::from_secs(10)).expect("done"));
        assert_eq!(order, if three.due() < two.due() { [3, 2] } else { [2, 3] });
        assert!(start.elapsed() >= Duration::from_millis(40));
    }

    #[test]
    fn pending_actions_are_dropped_with_the_timer() {
        let timer = Timer::default();
        let (done, dropped) = mpsc::channel::<()>();
        timer.after(Duration::from_secs(1000), Box::new(move || drop(done)));
        drop(timer);
        assert_eq!(dropped.recv(), Err(mpsc::RecvError), "it owned the other end");
    }
}
