//! An administrator's session with the cluster, and what it reads there. Only this module and its
//! children add methods to [`Session`].

pub(crate) mod clients;
pub(crate) mod conditions;
mod history;
pub(crate) mod past;
pub(crate) mod replicas;
pub(crate) mod requests;
mod succession;
pub(crate) mod walk;

use std::path::Path;
use std::time::Duration;

use anyhow::{bail, ensure};
use bftfs_client::{ClientHandle, ClientSettings, Connection};
use bftfs_config::{ClusterFile, Identity};
use bftfs_fs::{Call, Capacity, Credentials, Errno, Operation, Outcome, Response};
use bftfs_proto::client::Failure;
use bftfs_proto::types::ClientId;

/// For EOPNOTSUPP.
pub(crate) const TOO_EARLY: &str = "the cluster's level is too low for this: upgrade and start the \
                                    replicas that `bftfs-node status` names, or run `bftfs-node \
                                    admin raise-level`";
pub(crate) const NO_ADMINISTRATOR: &str = "this certificate is not an administrator's. The first \
                                           administrators are the clients with `admin = true` in \
                                           the original cluster file; they can appoint others";
/// Only reads the capacity.
const CAPACITY: Operation =
    Operation::SetCapacity { bytes: None, inodes: None, memory_bytes: None };

/// No reply tells what became of a change. Replicas cut an administrator off as soon as it has
/// replaced or revoked its own key, which may be before their replies have left.
#[derive(Debug, thiserror::Error)]
#[error("the change may have been made (look before you repeat it)")]
pub(crate) struct Unconfirmed;

pub(crate) fn is_change(operation: &Operation) -> bool {
    !operation.effect().allows_fast_read() && *operation != CAPACITY
}

/// An administrator's connection to the cluster.
pub(crate) struct Session {
    pub(crate) id: ClientId,
    pub(crate) identity: Identity,
    pub(crate) file: ClusterFile,
    pub(crate) client: ClientHandle,
    connection: Connection,
    pub(crate) timeout: Duration,
}

impl Session {
    pub(crate) fn start(
        cluster: &Path,
        certificate: &Path,
        key: &Path,
        timeout: Duration,
    ) -> anyhow::Result<Self> {
        let file = ClusterFile::load(cluster)?;
        let identity = Identity::load(certificate, key)?;
        let file = file.with_entry(certificate, identity.signer().public());
        let id = identity.require_client(&file)?;
        let client =
            ClientHandle::spawn_with(cluster, certificate, key, ClientSettings::direct(timeout))?;
        let readiness = client.ready(timeout);
        ensure!(readiness.is_ready(), "no quorum within {timeout:?}: {readiness}");
        let connection = client.connection();
        Ok(Self { id, identity, file, client, connection, timeout })
    }

    /// Closes the session.
    pub(crate) fn close(&self) {
        // Without this message the replicas expire the session later.
        let _told = self.client.close();
    }

    /// Has an operation executed as it is. Commands use this for what never needs approvals.
    pub(crate) fn send(&self, operation: Operation) -> anyhow::Result<Outcome> {
        let is_change = is_change(&operation);
        let call = Call { credentials: Credentials::default(), operation };
        self.connection.ask(call).map_err(|failure| match failure {
            Failure::TooManySessions | Failure::TooLarge => failure.into(),
            _ if is_change => anyhow::Error::new(failure).context(Unconfirmed),
            _ => match self.client.ready(Duration::ZERO) {
                now if now.is_ready() => failure.into(),
                now => anyhow::Error::new(failure).context(now),
            },
        })
    }

    pub(crate) fn read_capacity(&self) -> anyhow::Result<Capacity> {
        match self.send(CAPACITY)? {
            Ok(Response::Capacity(capacity)) => Ok(capacity),
            Err(Errno::EPERM) => bail!(NO_ADMINISTRATOR),
            Err(errno) => bail!("cannot read the capacity: {errno}"),
            Ok(_) => bail!("the replicas sent an unexpected reply"),
        }
    }
}
