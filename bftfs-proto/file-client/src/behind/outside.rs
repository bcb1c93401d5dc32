//! Lookups in a delegated directory that lead to a file of another range.
//!
//! The holder knows the name and the right to look it up. It gets the attributes as if it were
//! asked for them, so a path through several ranges ends no delegation.

use bftfs_fs::internals::{encode_call, holds};
use bftfs_fs::{Call, Ino, Operation, Outcome, Response};
use bftfs_proto::client::{Failure, How};

use crate::cache::AnswerStore;

use super::{Request, Submission, WriteBehind};

impl WriteBehind {
    /// Asks for the attributes of the file, or whether its delegation stands.
    pub(super) fn look_outside(&mut self, submission: Submission, ino: Ino) -> Option<Outcome> {
        let question = match self.home_of(ino).and_then(|last| self.held.get_key_value(&last)) {
            Some((&last, held)) if held.is_returning || held.is_incomplete() => {
                return self.wait_for_return(last, submission);
            }
            Some((_, held)) => holds(held.top()),
            None => encode_call(&submission.call.credentials, &Operation::Getattr { ino }),
        };
        self.send(Request::Outside(submission, ino), question, How::Read);
        None
    }

    pub(super) fn on_outside(
        &mut self,
        submission: Submission,
        ino: Ino,
        result: Result<Outcome, Failure>,
        known: &dyn AnswerStore,
    ) {
        let ticket = submission.ticket;
        let result = result.map(|answer| self.found_outside(submission, ino, answer, known));
        result.transpose().into_iter().for_each(|result| self.complete(ticket, result));
    }

    fn found_outside(
        &mut self,
        submission: Submission,
        ino: Ino,
        answer: Outcome,
        known: &dyn AnswerStore,
    ) -> Option<Outcome> {
        let Call { credentials, operation } = &submission.call;
        let usable = || self.held.iter().filter(|(_, it)| !it.is_returning && !it.is_incomplete());
        let from = usable().find(|(_, held)| held.leads_outside(operation) == Some(ino));
        let Some((&from, _)) = from else { return self.take(submission, known) };
        let found = match (usable().find(|(last, _)| self.home_of(ino) == Some(**last)), answer) {
            (Some((&last, held)), Ok(Response::Done)) => {
                let operation = Operation::Getattr { ino };
                let call = Call { credentials: credentials.clone(), operation };
                held.read(last, &call, self.terms.clock.time(self.now))
            }
            (None, answer) if !self.owns(ino) => Some(answer),
            _ => None,
        };
        match found {
            Some(Ok(Response::Attributes(found)))
                if found.nlink > 0 && !self.uncommitted.has(ino, &self.log) =>
            {
                Some(Ok(Response::Attributes(found)))
            }
            _ => self.leave_to_replicas(from, submission),
        }
    }
}
