//! The end of a call: everything that is done once its result is known, in one order.

use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Instant;

use bftfs_proto::client::Failure;
use parking_lot::{Mutex, MutexGuard};

use super::Error;
use super::gate::Permit;
use super::timer::Action;
use super::watch::Watched;
use crate::stats::{Kind, Stats};

type Reply<T> = Box<dyn FnOnce(Result<T, Error>) + Send>;
type Step<T> = Box<dyn FnOnce(Completion<T>, Result<T, Error>) + Send>;

/// A call without a result yet, and everything that depends on the result.
///
/// A call owns its completion and passes it from one operation to the next. It ends with
/// [`Completion::finish`].
pub struct Completion<T> {
    caller: Arc<Caller<T>>,
    unclaimed: Option<Box<dyn FnOnce(T) + Send>>,
    steps: Vec<Step<T>>,
    afterwards: Vec<Action>,
    /// Taken with the first operation of the call.
    permit: Option<Permit>,
    /// Why its latest request had no answer, if anybody wants to know.
    failure: Option<Arc<Mutex<Option<Failure>>>>,
}

/// The part that is shared with the watch: it answers the call if the process is killed.
struct Caller<T>(Mutex<Unanswered<T>>);

struct Unanswered<T> {
    /// `None` once the kernel has its reply.
    reply: Option<Reply<T>>,
    meter: Option<Meter>,
    /// The latest request to the cluster.
    ticket: Option<u64>,
    is_unwatched: bool,
    delays_exit: bool,
}

/// Counts one call in the statistics.
struct Meter {
    stats: Arc<Stats>,
    kind: Kind,
    start: Instant,
}

impl<T> fmt::Debug for Completion<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Completion").field("permit", &self.permit).finish_non_exhaustive()
    }
}

impl<T: 'static> Completion<T> {
    /// A call whose result is passed to `reply`.
    pub fn new(reply: impl FnOnce(Result<T, Error>) + Send + 'static) -> Self {
        let reply: Option<Reply<T>> = Some(Box::new(reply));
        let state = Unanswered {
            reply,
            meter: None,
            ticket: None,
            is_unwatched: false,
            delays_exit: false,
        };
        let caller = Arc::new(Caller(Mutex::new(state)));
        Self {
            caller,
            unclaimed: None,
            steps: Vec::new(),
            afterwards: Vec::new(),
            permit: None,
            failure: None,
        }
    }

    /// Counts the call in the statistics, with the time from now on.
    #[must_use]
    pub fn measured(self, stats: &Arc<Stats>, kind: Kind) -> Self {
        let meter = Meter { stats: Arc::clone(stats), kind, start: Instant::now() };
        self.caller.lock().meter = Some(meter);
        self
    }

    /// Passes the result to `unclaimed` if the process was killed before it had a reply.
    #[must_use]
    pub fn if_killed(mut self, unclaimed: impl FnOnce(T) + Send + 'static) -> Self {
        self.unclaimed = Some(Box::new(unclaimed));
        self
    }

    /// Passes the result through `map` before the reply, and before those that were added earlier.
    #[must_use]
    pub(crate) fn map(
        self,
        map: impl FnOnce(Result<T, Error>) -> Result<T, Error> + Send + 'static,
    ) -> Self {
        let mut call = self.caller.lock();
        if let Some(reply) = call.reply.take() {
            call.reply = Some(Box::new(move |result| reply(map(result))));
        }
        drop(call);
        self
    }

    /// Passes an error to `failed` before the reply, and why the latest request had no answer.
    #[must_use]
    pub(crate) fn if_failed(
        mut self,
        failed: impl FnOnce(Error, Option<Failure>) + Send + 'static,
    ) -> Self {
        let noted = Arc::clone(self.failure.get_or_insert_default());
        self.map(move |result| {
            let failure = *noted.lock();
            result.inspect_err(|error| failed(*error, failure))
        })
    }

    pub(super) fn note_failure(&self, failure: Option<Failure>) {
        if let Some(noted) = &self.failure {
            *noted.lock() = failure;
        }
    }

    /// Passes the call and its result to `step`, which may send more and has to finish it again.
    #[must_use]
    pub(crate) fn then(
        mut self,
        step: impl FnOnce(Self, Result<T, Error>) + Send + 'static,
    ) -> Self {
        self.steps.push(Box::new(step));
        self
    }

    /// Adds something to do after the reply, whatever the result is.
    #[must_use]
    pub(crate) fn afterwards(mut self, action: impl FnOnce() + Send + 'static) -> Self {
        self.afterwards.push(Box::new(action));
        self
    }

    /// Ends the call. When this is called the result is decoded, and the call has entered it in the
    /// tables that later calls read: the process may continue as soon as it has the reply. If the
    /// session was lost, its locks are marked as lost already, because the client reports that
    /// before it fails the requests.
    ///
    /// 1. *Claim the reply.* A killed process has had EINTR already. The result is then returned
    ///    (an opened file is closed), because the kernel does not know of it.
    /// 2. *Count the call*, before the reply: a process that reads the statistics after its call
    ///    finds the call in them.
    /// 3. *Reply to the kernel.*
    /// 4. *Do what was put off*. The process need not wait for that.
    /// 5. *Return the permit*, last: an unmount waits for all permits before it closes the session,
    ///    and everything above may still need the session.
    pub fn finish(mut self, result: Result<T, Error>) {
        if let Some(step) = self.steps.pop() {
            return step(self, result);
        }
        let Self { caller, unclaimed, afterwards, permit, .. } = self;
        if let Err(Ok(result)) = caller.answer(result, drop)
            && let Some(unclaimed) = unclaimed
        {
            unclaimed(result);
        }
        afterwards.into_iter().for_each(|action| action());
        drop(permit);
    }

    /// Answers with an error at once, as for a killed process. Nothing is sent for the call.
    pub(crate) fn refuse(&self, error: Error) {
        let _answered = self.caller.answer(Err(error), drop);
    }

    pub(crate) fn is_answered(&self) -> bool {
        self.caller.lock().reply.is_none()
    }

    pub(super) fn watched(&self) -> Weak<dyn Watched> {
        let caller: Arc<dyn Watched> = Arc::<Caller<T>>::clone(&self.caller);
        Arc::downgrade(&caller)
    }

    /// Says whether the end of its thread leaves the call alone from now on: an interrupt ends it,
    /// or it must go on. Returns whether that was so.
    pub(crate) fn set_unwatched(&self, is_unwatched: bool) -> bool {
        std::mem::replace(&mut self.caller.lock().is_unwatched, is_unwatched)
    }

    /// From now on the call ends early only if a signal ends its process.
    pub(crate) fn delay_exit(&self) {
        self.caller.lock().delays_exit = true;
    }

    pub(super) fn has_permit(&self) -> bool {
        self.permit.is_some()
    }

    pub(super) fn set_permit(&mut self, permit: Permit) {
        self.permit = Some(permit);
    }
}

impl<T> Caller<T> {
    fn lock(&self) -> MutexGuard<'_, Unanswered<T>> {
        self.0.lock()
    }

    /// Steps 1 to 3 of [`Completion::finish`]. Gives the result back if the call was answered.
    /// `first` gets the ticket of its latest request before the kernel has the reply.
    fn answer(
        &self,
        result: Result<T, Error>,
        first: impl FnOnce(Option<u64>),
    ) -> Result<(), Result<T, Error>> {
        let mut call = self.lock();
        let (reply, meter, ticket) = (call.reply.take(), call.meter.take(), call.ticket.take());
        drop(call);
        let Some(reply) = reply else { return Err(result) };
        first(ticket);
        if let Some(Meter { stats, kind, start }) = meter {
            stats.note(kind, start, result.is_err());
        }
        reply(result);
        Ok(())
    }
}

impl<T> Watched for Caller<T> {
    fn end(&self, error: Error, withdraw: &dyn Fn(u64)) {
        // It may have been answered in this moment.
        let _answered = self.answer(Err(error), |ticket| ticket.into_iter().for_each(withdraw));
    }

    fn is_unwatched(&self) -> bool {
        self.lock().is_unwatched
    }

    fn delays_exit(&self) -> bool {
        self.lock().delays_exit
    }

    fn sent(&self, ticket: u64) -> bool {
        let mut call = self.lock();
        // An answer at hand may have started the next request already.
        call.ticket = call.ticket.max(Some(ticket));
        call.reply.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::super::gate::Gate;
    use super::*;
    use std::sync::mpsc;
    use std::time::Duration;

    #[test]
    fn a_call_is_counted_then_answered_then_followed_up_and_then_leaves_the_gate() {
        let (stats, gate) = (Arc::<Stats>::default(), Arc::<Gate>::default());
        let (steps, done) = mpsc::channel();
        let (counted, inside, replied) = (Arc::clone(&stats), Arc::clone(&gate), steps.clone());
        let call = Completion::new(move |result: Result<u8, _>| {
            let step = ("reply", counted.count(Kind::Read), result);
            replied.send(step).expect("the test waits");
        });
        let mut call = call.measured(&stats, Kind::Read).afterwards(move || {
            assert!(!inside.wait_idle(Duration::ZERO), "it has its permit");
            steps.send(("afterwards", 1, Ok(0))).expect("the test waits");
        });
        call.set_permit(gate.enter(1).expect("there is room"));
        call.finish(Ok(7));
        assert!(gate.wait_idle(Duration::ZERO));
        let done: Vec<_> = done.iter().collect();
        assert_eq!(done, [("reply", 1, Ok(7)), ("afterwards", 1, Ok(0))]);
    }

    #[test]
    fn the_result_of_a_killed_call_is_returned_and_what_follows_is_done() {
        let (steps, done) = mpsc::channel();
        let [replied, unclaimed, afterwards, withdrawn] = [(); 4].map(|()| steps.clone());
        drop(steps);
        let call = Completion::new(move |result| replied.send(result).expect("waits"))
            .if_killed(move |result| unclaimed.send(Ok(result)).expect("waits"))
            .afterwards(move || afterwards.send(Ok(0)).expect("waits"));
        let caller = call.watched().upgrade().expect("unanswered");
        assert!(caller.sent(5));
        caller.end(Error::INTR, &move |ticket| withdrawn.send(Ok(ticket)).expect("waits"));
        assert!(!caller.sent(6), "nobody waits for it");
        call.finish(Ok(7));
        assert_eq!(done.iter().collect::<Vec<_>>(), [Ok(5), Err(Error::INTR), Ok(7), Ok(0)]);
    }
}
