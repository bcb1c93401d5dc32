//! A client in addition to the mount: each of its calls is exactly one operation.

use std::fmt::Debug;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use bftfs_client::{ClientHandle, ClientSettings, Connection};
use bftfs_fs::history::History;
use bftfs_fs::{Call, Credentials, Ino, Operation, Response};
use bftfs_proto::client::How;

use crate::deployment::Deployment;

/// Time limit of an operation.
const DEADLINE: Duration = Duration::from_secs(120);

/// A client of the replicas with root's credentials.
#[derive(Clone, Debug)]
pub(crate) struct Client {
    /// For its counters.
    pub handle: ClientHandle,
    connection: Connection,
}

impl Client {
    /// Connects as the cluster's first client, and waits until the replicas answer.
    ///
    /// # Errors
    /// If they do not answer in time.
    pub(crate) fn connect(deployment: &Deployment) -> Result<Self> {
        Self::connect_as(deployment, deployment.cluster.first_client())
    }

    /// The same as another client. The administrator's name is `admin`.
    pub(crate) fn connect_as(deployment: &Deployment, name: &str) -> Result<Self> {
        let [file, certificate, key] = deployment.cluster.client_files(name);
        let handle =
            ClientHandle::spawn_with(&file, &certificate, &key, ClientSettings::direct(DEADLINE))?;
        let readiness = handle.ready(DEADLINE);
        ensure!(readiness.is_ready(), "{readiness}");
        Ok(Self { connection: handle.connection(), handle })
    }

    /// Executes an ordered null operation.
    pub(crate) fn null(&self) -> Result<()> {
        self.ask(Operation::Null, How::Ordered).map(drop)
    }

    /// Writes `data` at the beginning of the file.
    pub(crate) fn write(&self, ino: Ino, data: &[u8]) -> Result<()> {
        let operation =
            Operation::Write { ino, offset: 0, append: false, data: data.to_vec().into() };
        match self.ask(operation, How::Ordered)? {
            Response::Written { count, .. } if count as usize == data.len() => Ok(()),
            other => unexpected(&other),
        }
    }

    /// Returns the inode of a name. This is a fast read, which takes no sequence number.
    pub(crate) fn lookup(&self, parent: Ino, name: &str) -> Result<Ino> {
        let found = self.ask(Operation::Lookup { parent, name: bytes(name) }, How::Read);
        ino(found.with_context(|| format!("cannot find {name}"))?)
    }

    /// Lists the snapshots. For administrators.
    pub(crate) fn history(&self) -> Result<History> {
        match self.order(Operation::ListHistory)? {
            Response::History(history) => Ok(history),
            other => unexpected(&other),
        }
    }

    pub(crate) fn order(&self, operation: Operation) -> Result<Response> {
        self.ask(operation, How::Ordered)
    }

    pub(crate) fn ask(&self, operation: Operation, how: How) -> Result<Response> {
        let call = Call { credentials: Credentials::default(), operation };
        self.connection.call(call, how)?.map_err(|errno| anyhow!("the replica returned {errno:?}"))
    }
}

fn bytes<T: From<Vec<u8>>>(text: &str) -> T {
    T::from(text.as_bytes().to_vec())
}

pub(crate) fn ino(reply: Response) -> Result<Ino> {
    match reply {
        Response::Attributes(attributes) => Ok(attributes.ino),
        other => unexpected(&other),
    }
}

fn unexpected<T>(reply: &impl Debug) -> Result<T> {
    bail!("an unexpected answer: {reply:?}")
}
