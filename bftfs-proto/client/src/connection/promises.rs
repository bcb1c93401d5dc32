//! Keeps the replicas to their promises while a copy outside the client still relies on them.

use bftfs_file_client::AgreementClient;
use bftfs_proto::client::{ChangeWatch, ClientOutput};
use bftfs_proto::message::{Lease, Message};

use super::Connection;

/// Says whether all copies have watches that pass this test.
type IsCurrent = Box<dyn Fn(&dyn Fn(&ChangeWatch) -> bool) -> bool + Send>;

/// See [`Connection::guard_promises`].
pub(super) struct PromiseGuard {
    is_current: IsCurrent,
    held: Vec<ClientOutput>,
}

impl PromiseGuard {
    /// Takes out of `outputs` what has to wait, and puts back what need not wait any longer.
    pub(super) fn sift(
        &mut self,
        outputs: &mut Vec<ClientOutput>,
        is_unbroken: &dyn Fn(&ChangeWatch) -> bool,
    ) {
        if self.held.is_empty() && !outputs.iter().any(ends_promises) {
            return;
        }
        if (self.is_current)(is_unbroken) {
            outputs.splice(..0, self.held.drain(..));
        } else {
            self.held.extend(outputs.extract_if(.., |output| ends_promises(output)));
            // The links may lose messages too.
            self.held.drain(..self.held.len().saturating_sub(HELD_MAX));
        }
    }
}

/// The most messages that wait. A faulty replica can send any number of recalls.
const HELD_MAX: usize = 1024;

/// The acknowledgement of a recall, or the request for a lease in place of the former one.
const fn ends_promises(output: &ClientOutput) -> bool {
    matches!(
        output,
        ClientOutput::Send {
            message: Message::Dropped(..) | Message::Renew(_, Lease { number: 0, .. }),
            ..
        }
    )
}

impl<A: AgreementClient + Send + ?Sized + 'static> Connection<A> {
    /// For an owner that keeps copies of answers elsewhere. From now on no replica is released from
    /// a promise unless `is_current` finds the watches of all copies unbroken, by the test that it
    /// is given. All calls wait meanwhile. Otherwise the owner has to drop those copies, and call
    /// [`Self::release_promises`].
    pub fn guard_promises(
        &self,
        is_current: impl Fn(&dyn Fn(&ChangeWatch) -> bool) -> bool + Send + 'static,
    ) {
        let guard = PromiseGuard { is_current: Box::new(is_current), held: Vec::new() };
        self.shared.state.lock().promise_guard = Some(guard);
    }

    /// Has the guard of [`Self::guard_promises`] asked again soon.
    pub fn release_promises(&self) {
        (self.shared.wake)();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    use bftfs_proto::engine::To;
    use bftfs_proto::types::{Mono, Principal, ReplicaId, SessionId};

    use super::*;

    #[test]
    fn what_ends_a_promise_waits_until_the_copies_are_dropped() {
        let is_dropped = Arc::new(AtomicBool::new(false));
        let seen = Arc::clone(&is_dropped);
        let is_current: IsCurrent = Box::new(move |_| seen.load(Ordering::Relaxed));
        let mut guard = PromiseGuard { is_current, held: Vec::new() };
        let mut sent = |messages: &[Message]| -> Vec<Message> {
            let to = || To::One(Principal::Replica(ReplicaId(0)));
            let send =
                |message: &Message| ClientOutput::Send { to: to(), message: message.clone() };
            let mut outputs = messages.iter().map(send).collect();
            guard.sift(&mut outputs, &|_| false);
            let message = |output| match output {
                ClientOutput::Send { message, .. } => Some(message),
                _ => None,
            };
            outputs.into_iter().filter_map(message).collect()
        };
        let renew = |number| Message::Renew(SessionId(1), Lease { number, asked: Mono(0) });
        let dropped = |number| Message::Dropped(SessionId(1), number);
        assert_eq!(sent(&[dropped(1), renew(5), renew(0)]), [renew(5)]);
        assert_eq!(sent(&[]), []);
        is_dropped.store(true, Ordering::Relaxed);
        assert_eq!(sent(&[dropped(2)]), [dropped(1), renew(0), dropped(2)]);
    }
}
