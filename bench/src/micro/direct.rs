//! Operations sent directly to the replicas: the cost of agreement and reads without FUSE.

use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use bftfs_client::{Connection, undelegated};
use bftfs_dev::DevCluster;
use bftfs_fs::{Credentials, Operation, Outcome, ROOT, Response};
use bftfs_net::ClientHandle;
use bftfs_proto::client::How;

use super::ops::Step;
use crate::clusters::CLIENTS;
use crate::target::{Backing, Counters, Target};

/// Time limit of an operation.
const DEADLINE: Duration = Duration::from_secs(30);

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

    fn check(self, outcome: &Outcome) -> Result<()> {
        match (self, outcome) {
            (Self::Null, Ok(Response::Done)) => Ok(()),
            (Self::FastRead, Ok(Response::Attributes(attributes))) if attributes.ino == ROOT => {
                Ok(())
            }
            _ => bail!("the replicas answered {outcome:?}"),
        }
    }
}

/// A client of a column's cluster, in addition to the mount.
#[derive(Debug)]
pub(crate) struct Direct {
    client: ClientHandle,
    connection: Connection,
    /// The replicas and this process, for their CPU time and messages.
    pub target: Target,
}

impl Direct {
    /// Connects to the cluster behind `target`. Returns `None` if there is none.
    ///
    /// # Errors
    /// If no quorum of replicas answers.
    pub(crate) fn connect(target: &Target) -> Result<Option<Self>> {
        let Some(replicas) = target.backing.replicas() else { return Ok(None) };
        let [cluster, certificate, key] = replicas.client_files(CLIENTS[0]);
        let client = ClientHandle::spawn(&cluster, &certificate, &key)
            .with_context(|| format!("target {}: cannot connect to the replicas", target.name))?;
        let readiness = client.ready_blocking(DEADLINE);
        ensure!(readiness.is_ready(), "target {}: {readiness}", target.name);
        let backing = DirectBacking { replicas, client: client.clone() };
        let target = Target {
            name: target.name.clone(),
            dir: target.dir.clone(),
            backing: Box::new(backing),
        };
        let connection = Connection::new(&client, DEADLINE, undelegated(DEADLINE));
        Ok(Some(Self { client, connection, target }))
    }

    /// Returns the step that one thread repeats.
    pub(crate) fn step(&self, call: ClientOp) -> Step {
        let (connection, (operation, how)) = (self.connection.clone(), call.operation());
        let body = bftfs_fs::Call { credentials: Credentials::default(), operation };
        Box::new(move |_| call.check(&connection.call(body.clone(), how)?))
    }

    /// Returns the number of fast reads that had to be ordered.
    pub(crate) fn fallbacks(&self) -> u64 {
        self.client.report_blocking().operations.fallbacks
    }
}

/// The replicas, and the client in this process.
#[derive(Debug)]
struct DirectBacking {
    replicas: Rc<DevCluster>,
    client: ClientHandle,
}

impl Backing for DirectBacking {
    fn pids(&self) -> Vec<u32> {
        self.replicas.pids().into_iter().chain([std::process::id()]).collect()
    }

    fn counters(&self) -> Result<Option<Counters>> {
        let client = self.client.report_blocking();
        let messages = self.replicas.messages_sent() + client.messages.total_sent().messages;
        let ordered = client.operations.ordered;
        Ok(Some(Counters { messages, operations: ordered + client.operations.reads, ordered }))
    }

    fn replicas(&self) -> Option<Rc<DevCluster>> {
        Some(Rc::clone(&self.replicas))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bftfs_fs::Errno;

    #[test]
    fn a_wrong_answer_is_an_error() {
        assert!(ClientOp::Null.check(&Ok(Response::Done)).is_ok());
        assert!(ClientOp::Null.check(&Err(Errno::EINVAL)).is_err());
        assert!(ClientOp::FastRead.check(&Ok(Response::Done)).is_err());
    }
}
