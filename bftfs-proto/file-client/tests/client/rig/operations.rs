//! Single operations, which pass by the rules of open files and locks.

use std::ops::Range;

use bftfs_fs::{Call, Credentials, Ino, Operation, Outcome};
use bftfs_proto::client::How;

use super::Rig;
use super::calls::{attributes, create};
use crate::harness::root;

impl Rig {
    /// Submits an operation, and returns its ticket. That takes a microsecond.
    pub(crate) fn submit(&mut self, at: usize, call: Call, how: How) -> u64 {
        self.now += 1000;
        let (ticket, now) = (self.number(), self.clocks(at));
        let done = self.step(at, |client, _, cache| client.submit(now, ticket, (call, how), cache));
        self.results.extend(done.map(|outcome| (ticket, Ok(outcome))));
        ticket
    }

    fn begin_as(&mut self, at: usize, who: &Credentials, operation: Operation) -> u64 {
        let how = if operation.effect().allows_fast_read() { How::Read } else { How::Ordered };
        self.submit(at, Call { credentials: who.clone(), operation }, how)
    }

    pub(crate) fn begin(&mut self, at: usize, operation: Operation) -> u64 {
        self.begin_as(at, &root(), operation)
    }

    pub(crate) fn begin_flush(&mut self, at: usize, ino: Ino) -> u64 {
        let ticket = self.number();
        self.step(at, |client, now, _| client.flush(now, ticket, ino));
        ticket
    }

    /// `None` while the operation has not ended. It must not fail for want of an answer.
    #[track_caller]
    pub(crate) fn ended(&self, ticket: u64) -> Option<Outcome> {
        Some(self.result(ticket)?.expect("the replicas have answered"))
    }

    /// Time passes until the operation has ended.
    pub(crate) fn wait(&mut self, ticket: u64) -> Outcome {
        for _ in 0..1000 {
            if let Some(outcome) = self.ended(ticket) {
                return outcome;
            }
            self.pass_time();
        }
        panic!("an operation does not end");
    }

    /// An operation, to its end.
    pub(crate) fn run_as(&mut self, at: usize, who: &Credentials, operation: Operation) -> Outcome {
        let ticket = self.begin_as(at, who, operation);
        self.wait(ticket)
    }

    pub(crate) fn root(&mut self, at: usize, operation: Operation) -> Outcome {
        self.run_as(at, &root(), operation)
    }

    /// The file that an operation makes or finds.
    #[track_caller]
    pub(crate) fn ino(&mut self, at: usize, operation: Operation) -> Ino {
        attributes(self.root(at, operation)).ino
    }

    pub(crate) fn flush(&mut self, at: usize, ino: Ino) -> Outcome {
        let ticket = self.begin_flush(at, ino);
        self.wait(ticket)
    }

    /// The first client makes files with these numbers as names.
    pub(crate) fn fill(&mut self, directory: Ino, names: Range<u32>) {
        for name in names {
            self.ino(0, create(directory, &name.to_string()));
        }
    }

    /// How long an operation takes.
    pub(crate) fn time(&mut self, at: usize, operation: Operation) -> u64 {
        let start = self.now;
        self.root(at, operation).unwrap();
        self.now - start
    }

    pub(crate) fn delegations(&self, at: usize) -> usize {
        self.files(at).status().delegations
    }

    pub(crate) fn unsent(&self, at: usize) -> u64 {
        self.files(at).status().unsent
    }
}
