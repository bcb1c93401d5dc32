//! The interface to the cluster, or to what replaces it in tests.

use bftfs_fs::{Errno, Ino, Response, encode_outcome};
use bftfs_proto::client::{Failure, How};
use bytes::Bytes;

use super::Premise;

/// Called once with the result of an operation.
pub type Done = Box<dyn FnOnce(Result<Bytes, Failure>) + Send>;

/// Ends an operation with EIO, and returns a ticket that no request has.
pub(super) fn refuse(done: Done) -> u64 {
    done(Ok(encode_outcome(&Err(Errno::EIO))));
    0
}

/// Executes operations: the replicas in production, one file service in memory in tests.
pub trait Backend: Send + Sync + 'static {
    /// Sends `operation` to be executed as `how` says, and returns a ticket for it at once. `done`
    /// is called with the result, or with a failure when the request's deadline has passed.
    fn submit(&self, operation: Bytes, how: How, done: Done) -> u64;

    /// Sends an ordered operation, and waits for its result however long that takes.
    fn submit_without_deadline(&self, operation: Bytes, done: Done) -> u64 {
        self.submit(operation, How::Ordered, done)
    }

    /// Sends a change of a file, unless that had a loss which its caller does not know. Then the
    /// result is EIO. No loss comes between the two.
    fn submit_unless_lost(&self, operation: Bytes, premise: &Premise, done: Done) -> u64 {
        if !premise.holds(|ino| self.losses(ino)) {
            return refuse(done);
        }
        self.submit(operation, How::Ordered, done)
    }

    /// The answer to this read, if it is cached and still true.
    fn known(&self, _operation: &Bytes) -> Option<Bytes> {
        None
    }

    /// Whether this read needs no replicas.
    fn knows(&self, operation: &Bytes) -> bool {
        self.known(operation).is_some()
    }

    /// Whether reads of a file are answered here, so that asking for more than needed costs time.
    fn owns(&self, _ino: Ino) -> bool {
        false
    }

    /// Calls `done` once everything that was acknowledged is at the replicas. The result is EIO if
    /// changes of `ino` were lost, or if any are lost meanwhile. A backend that acknowledges
    /// nothing earlier has nothing to do.
    fn flush(&self, _ino: Ino, done: Done) {
        done(Ok(encode_outcome(&Ok(Response::Done))));
    }

    /// Whether acknowledged changes of a file were lost, and nobody was told yet.
    fn tell_lost(&self, _ino: Ino) -> bool {
        false
    }

    /// How often acknowledged changes of a file were lost; for the root, of any file.
    fn losses(&self, _ino: Ino) -> u64 {
        0
    }

    /// Ends the request with this ticket as if its deadline had passed.
    fn withdraw(&self, ticket: u64);
}
