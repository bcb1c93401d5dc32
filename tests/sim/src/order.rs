//! The decided order, and what one server that never fails would have made of it.

mod replay;

use std::collections::BTreeSet;

use bftfs_proto::Tree;
use bftfs_proto::service::Context;
use bftfs_proto::types::{ClientId, SessionId, Wall};
use bytes::Bytes;

pub(crate) use replay::Replay;

/// An input of the service.
#[derive(Clone, Debug)]
pub enum Step {
    /// An operation is executed.
    Operation(Context, Bytes),
    /// A session is closed.
    Closed(SessionId),
}

/// The state of the service at an agreed time.
#[derive(Clone, Debug)]
pub(crate) struct State {
    pub(crate) tree: Tree,
    pub(crate) time: Wall,
}

/// All inputs of the service, in order.
#[derive(Clone, Debug, Default)]
pub struct Order {
    /// The inputs.
    pub steps: Vec<Step>,
    /// Clients whose operations are not part of the workload: Byzantine ones, and replicas.
    pub strangers: BTreeSet<ClientId>,
    /// Number of sessions that were ever opened.
    pub opened: u64,
    /// The maximum by which the sessions' clock ever gained on real time, in nanoseconds.
    pub leap: i64,
    /// The initial state, then the result of each step and the state after it.
    pub(crate) outcomes: Vec<(Bytes, State)>,
}
