//! Requests on their way to the replicas, and answers on their way back.

use bftfs_fs::{Call, Errno, Operation, Outcome, encode_outcome};
use bftfs_proto::client::{ClientEvent, ClientInput, ClientOutput, Failure, How};
use bytes::Bytes;

use super::{Kind, NONE, Rig};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    Queued,
    Held,
    /// It has timed out, and may still be executed.
    Late,
}

pub(crate) struct Request {
    pub(crate) operation: Operation,
    pub(crate) encoded: Bytes,
    pub(crate) how: How,
    /// Its client.
    pub(crate) at: usize,
    pub(crate) sent_at: u64,
    pub(crate) is_withdrawn: bool,
    /// `None` until it is executed.
    pub(crate) result: Option<Result<Bytes, Failure>>,
    ticket: u64,
}

impl Rig {
    /// From now on these requests are held, and no others. Those that are held already stay so.
    pub(crate) fn hold(&mut self, kind: Kind) {
        self.holds = kind;
    }

    pub(crate) fn all_held(&self) -> Vec<usize> {
        self.states.iter().filter(|(_, state)| **state == State::Held).map(|(id, _)| *id).collect()
    }

    /// The oldest request that is held, and was not executed.
    pub(crate) fn unexecuted(&self) -> Option<usize> {
        self.all_held().into_iter().find(|id| self.requests[*id].result.is_none())
    }

    /// The requests that are held, oldest first. There must be `N`.
    #[track_caller]
    pub(crate) fn held<const N: usize>(&self) -> [usize; N] {
        let held = self.all_held();
        let operations: Vec<_> = held.iter().map(|id| &self.requests[*id].operation).collect();
        assert_eq!(held.len(), N, "{operations:?}");
        held.try_into().unwrap()
    }

    /// How many such requests the clients have made.
    pub(crate) fn sent(&self, kind: Kind) -> usize {
        self.requests.iter().filter(|request| kind(&request.operation)).count()
    }

    /// Holds no more, and delivers what is held.
    pub(crate) fn resume(&mut self) {
        self.hold(NONE);
        while let Some(&id) = self.all_held().first() {
            self.deliver(id);
        }
    }

    /// Executes a request unless that was done, and answers it: late, if it has timed out.
    pub(crate) fn deliver(&mut self, id: usize) {
        self.answer(id);
        self.settle();
    }

    /// Delivers what is held now, but not what follows from that.
    pub(crate) fn round_trip(&mut self) {
        self.all_held().into_iter().for_each(|id| self.deliver(id));
    }

    /// A request times out. It may still be delivered.
    pub(crate) fn time_out(&mut self, id: usize) {
        self.give_up(id);
        self.settle();
    }

    /// A request fails, and is not executed afterwards.
    pub(crate) fn fail(&mut self, id: usize, failure: Failure) {
        self.end(id, Err(failure));
        self.settle();
    }

    /// The only request that is held times out, and is not executed afterwards.
    #[track_caller]
    pub(crate) fn drop_held(&mut self) {
        let [id] = self.held();
        self.fail(id, Failure::Deadline);
    }

    /// The only request that is held gets this answer, and is not executed.
    pub(crate) fn answer_held(&mut self, outcome: &Outcome) {
        let [id] = self.held();
        self.end(id, Ok(encode_outcome(outcome)));
        self.settle();
    }

    /// Answers a held request with this error, without executing it.
    pub(crate) fn refuse(&mut self, id: usize, errno: Errno) {
        self.end(id, Ok(encode_outcome(&Err(errno))));
        self.settle();
    }

    pub(super) fn take_request(&mut self, at: usize, input: ClientInput) {
        match input {
            ClientInput::Submit { ticket, operation: encoded, how, .. } => {
                self.states.insert(self.requests.len(), State::Queued);
                self.requests.push(Request {
                    operation: Call::decode(&encoded).unwrap().operation,
                    encoded,
                    how,
                    at,
                    sent_at: self.now,
                    is_withdrawn: false,
                    result: None,
                    ticket,
                });
            }
            ClientInput::Withdraw(ticket) => {
                let id = self.requests.iter().rposition(|it| (it.at, it.ticket) == (at, ticket));
                let id = id.expect("it was sent");
                self.requests[id].is_withdrawn = true;
                if !self.delays_withdrawals {
                    self.give_up(id);
                }
            }
            other => panic!("no file client causes {other:?}"),
        }
    }

    /// The oldest request that may leave its client.
    pub(super) fn next_request(&self) -> Option<usize> {
        let all = |state| self.states.iter().filter(move |it| *it.1 == state).map(|it| *it.0);
        all(State::Queued).find(|id| {
            let Request { at, how, .. } = self.requests[*id];
            how != How::Fenced || all(State::Late).all(|late| self.requests[late].at != at)
        })
    }

    pub(super) fn send(&mut self, id: usize) {
        self.states.insert(id, State::Held);
        if !(self.holds)(&self.requests[id].operation) {
            self.answer(id);
        }
    }

    fn answer(&mut self, id: usize) {
        if self.requests[id].result.is_none() {
            self.execute(id);
        }
        self.end(id, self.requests[id].result.clone().unwrap());
    }

    fn give_up(&mut self, id: usize) {
        let has_left = self.has_left(id);
        self.end(id, Err(Failure::Deadline));
        if has_left && !self.requests[id].how.is_read() {
            self.states.insert(id, State::Late);
        }
    }

    /// Whether a request is on its way.
    pub(super) fn has_left(&self, id: usize) -> bool {
        matches!(self.states.get(&id), Some(State::Held | State::Late))
    }

    pub(super) fn end(&mut self, id: usize, result: Result<Bytes, Failure>) {
        let Request { at, ticket, .. } = self.requests[id];
        match (self.states.remove(&id), result) {
            (Some(State::Queued | State::Held), result) => {
                if result.is_ok() {
                    self.below(at).cache.arrived(id);
                }
                self.below(at).outputs.push_back(ClientOutput::Complete { ticket, result });
            }
            (Some(State::Late), Ok(result)) => self.tell(at, ClientEvent::Late(result)),
            (Some(State::Late) | None, _) => {}
        }
    }
}
