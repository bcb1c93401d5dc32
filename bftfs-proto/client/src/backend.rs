//! What is below the file client: the way to the replicas, or what replaces it in tests.

use std::time::Duration;

use bftfs_file_client::AnswerStore;
use bftfs_net::ClientHandle;
use bftfs_proto::caching::CacheView;
use bftfs_proto::client::{Failure, How};
use bytes::Bytes;

/// Called once with the result of an encoded operation.
pub type Done = Box<dyn FnOnce(Result<Bytes, Failure>) + Send>;

/// Executes encoded operations: the replicas in production, one file service in memory in tests.
pub trait Backend: AnswerStore + Send + Sync + 'static {
    /// Sends `operation` to be executed as `how` says, and returns a ticket for it at once. `done`
    /// is called with the result, or with a failure when the request's deadline has passed.
    fn submit(&self, operation: Bytes, how: How, done: Done) -> u64;

    /// Sends an ordered operation, and waits for its result however long that takes.
    fn submit_without_deadline(&self, operation: Bytes, done: Done) -> u64 {
        self.submit(operation, How::Ordered, done)
    }

    /// Ends the request with this ticket as if its deadline had passed.
    fn withdraw(&self, ticket: u64);
}

/// The replicas. The request of a call has a deadline.
#[derive(Clone, Debug)]
pub struct Replicas {
    pub(crate) client: ClientHandle,
    pub(crate) timeout: Duration,
}

impl Backend for Replicas {
    fn submit(&self, operation: Bytes, how: How, done: Done) -> u64 {
        self.client.send(operation, how, self.timeout, done)
    }

    fn submit_without_deadline(&self, operation: Bytes, done: Done) -> u64 {
        self.client.send(operation, How::Ordered, Duration::MAX, done)
    }

    fn withdraw(&self, ticket: u64) {
        self.client.withdraw(ticket);
    }
}

impl AnswerStore for Replicas {
    fn lookup(&self, key: &Bytes) -> Option<Bytes> {
        self.client.lookup(key)
    }

    fn read_cache<T>(&self, read: impl FnOnce(&mut dyn CacheView) -> Option<T>) -> Option<T> {
        self.client.read_cache(read)
    }
}
