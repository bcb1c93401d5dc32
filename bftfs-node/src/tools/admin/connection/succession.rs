//! Reads what is left of restores and imports.

use std::collections::BTreeMap;

use anyhow::bail;
use bftfs_fs::history::HistoryQuestion;
use bftfs_fs::registry::CLIENTS_PAGE;
use bftfs_fs::{ClosedClient, Errno, Operation, Response};
use bftfs_proto::types::ClientId;

use super::{NO_ADMINISTRATOR, Session};

/// A cluster below level 6 has nothing of this.
#[derive(Default)]
pub(crate) struct Legacy {
    /// The number of the last snapshot that came from an archive.
    pub(crate) last_imported: Option<u64>,
    pub(crate) closed: BTreeMap<ClientId, ClosedClient>,
}

impl Session {
    pub(crate) fn succession(&self) -> anyhow::Result<Legacy> {
        let mut all = Legacy::default();
        loop {
            let after = all.closed.keys().next_back().copied();
            match self.send(Operation::AskHistory(HistoryQuestion::Succession { after }))? {
                Ok(Response::Succession { last_imported, closed }) => {
                    let is_last = closed.len() < CLIENTS_PAGE;
                    all.last_imported = last_imported;
                    all.closed.extend(closed);
                    if is_last {
                        return Ok(all);
                    }
                }
                Err(Errno::EOPNOTSUPP) => return Ok(all),
                Err(Errno::EPERM) => bail!(NO_ADMINISTRATOR),
                Err(errno) => bail!("cannot list the closed clients: {errno}"),
                Ok(_) => bail!("the replicas sent an unexpected reply"),
            }
        }
    }
}
