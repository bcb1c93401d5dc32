//! Operations sent directly to the replicas: the cost of agreement and reads without FUSE.

use anyhow::{Context as _, Result, bail};
use bftfs_fs::{Operation, ROOT, Response};
use bftfs_proto::client::How;

use super::ops::Step;
use crate::client::Client;
use crate::deployment::Deployment;
use crate::target::{Backing, Counters, Target};

/// An operation that a client sends to the replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClientOp {
    /// The null operation, ordered.
    Null,
    /// The attributes of the root, read from all replicas without ordering.
    FastRead,
}

impl ClientOp {
    /// All of them, in the order of the table.
    pub(crate) const ALL: [Self; 2] = [Self::Null, Self::FastRead];

    /// Returns the operation's name in tables and JSON.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Null => "ordered_null",
            Self::FastRead => "fast_read",
        }
    }

    fn operation(self) -> (Operation, How) {
        match self {
            Self::Null => (Operation::Null, How::Ordered),
            Self::FastRead => (Operation::Getattr { ino: ROOT }, How::Read),
        }
    }

    fn check(self, response: &Response) -> Result<()> {
        match (self, response) {
            (Self::Null, Response::Done) => Ok(()),
            (Self::FastRead, Response::Attributes(attributes)) if attributes.ino == ROOT => Ok(()),
            _ => bail!("the replicas answered {response:?}"),
        }
    }
}

/// A client of a column's cluster, in addition to the mount.
#[derive(Debug)]
pub(crate) struct Direct {
    client: Client,
    /// The replicas and this process, for their CPU time and messages.
    pub target: Target,
}

impl Direct {
    /// Connects to the cluster behind `target`. Returns `None` if there is none.
    ///
    /// # Errors
    /// If no quorum of replicas answers.
    pub(crate) fn connect(target: &Target) -> Result<Option<Self>> {
        let Some(deployment) = target.backing.deployment() else { return Ok(None) };
        let client = Client::connect(deployment)
            .with_context(|| format!("target {}: cannot connect to the replicas", target.name))?;
        let backing =
            Box::new(DirectBacking { deployment: deployment.share(), client: client.clone() });
        let target = Target { name: target.name.clone(), dir: target.dir.clone(), backing };
        Ok(Some(Self { client, target }))
    }

    /// Returns the step that one thread repeats.
    pub(crate) fn step(&self, call: ClientOp) -> Step {
        let (client, (operation, how)) = (self.client.clone(), call.operation());
        Box::new(move |_| call.check(&client.ask(operation.clone(), how)?))
    }

    /// Returns the number of fast reads that had to be ordered.
    pub(crate) fn fallbacks(&self) -> u64 {
        self.client.handle.report().operations.fallbacks
    }
}

/// The replicas, and the client in this process.
#[derive(Debug)]
struct DirectBacking {
    deployment: Deployment,
    client: Client,
}

impl Backing for DirectBacking {
    fn pids(&self) -> Vec<u32> {
        self.deployment.pids().into_iter().chain([std::process::id()]).collect()
    }

    fn counters(&self) -> Result<Option<Counters>> {
        let client = self.client.handle.report();
        let messages =
            self.deployment.cluster.messages_sent() + client.messages.total_sent().messages;
        let ordered = client.operations.ordered;
        Ok(Some(Counters { messages, operations: ordered + client.operations.reads, ordered }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_answer_is_an_error() {
        assert!(ClientOp::Null.check(&Response::Done).is_ok());
        assert!(ClientOp::FastRead.check(&Response::Done).is_err());
    }
}
