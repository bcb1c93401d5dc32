//! The ids of an owner's clients.
//!
//! The cluster file does not list the clients that administrators admit, and an administrator's
//! copy may lack some that it lists. So all ids come from the owner's directory. The certificate of
//! an unlisted client carries its id to the administrator.

use std::path::Path;

use bftfs_config::ClusterFile;
use bftfs_config::identity::dns_names;
use bftfs_proto::types::ClientId;

use crate::{CertsError, cluster_path, files};

/// The file with the last id that was given out, in the cluster's directory.
const LAST_ID: &str = "last-client-id";

/// Returns an id that no client has. The directory has to be locked until [`record`].
pub(crate) fn next(dir: &Path, file: &ClusterFile) -> Result<ClientId, CertsError> {
    let highest = |file: &ClusterFile| file.clients.keys().last().map_or(0, |id| id.0);
    let (mut last, mut unknown) = (highest(file), 0);
    let is_listed = |name: &str| file.clients.values().any(|client| client.name == name);
    // An administrator chooses the next id for a certificate without one, as release 0.2.0 made it.
    for name in files::names(dir)? {
        if name.strip_prefix("client-").is_some_and(|it| !is_listed(it) && !it.contains('.')) {
            let own = dir.join(name);
            match ClusterFile::load(&cluster_path(&own)) {
                Ok(handed_out) => last = last.max(highest(&handed_out)),
                Err(_) => unknown += u32::from(allotted_id(&own.join("client.crt")).is_none()),
            }
        }
    }
    let path = dir.join(LAST_ID);
    if path.exists() {
        let recorded = files::read(&path)?.trim().parse();
        let why = "has no number: write the highest id in `bftfs-node admin list` into it";
        last = last.max(recorded.map_err(|_| CertsError::unusable(&path, why))?);
    }
    let id = Some(ClientId(last.saturating_add(unknown + 1))).filter(|id| is_of_client(*id));
    id.ok_or_else(|| CertsError::unusable(dir, "has given out the last id of a client"))
}

/// Notes that an id was given out. The directory of its client may be moved away.
pub(crate) fn record(dir: &Path, id: ClientId) -> Result<(), CertsError> {
    files::replace(&dir.join(LAST_ID), &format!("{}\n", id.0), files::PUBLIC)
}

/// The name by which a certificate carries an id.
pub(crate) fn dns_name(id: ClientId) -> String {
    format!("id-{}.bftfs", id.0)
}

/// The id that [`make_client`](crate::make_client) has set aside for the client with this
/// certificate, if any.
#[must_use]
pub fn allotted_id(certificate: &Path) -> Option<ClientId> {
    let id = |name: &String| name.strip_prefix("id-")?.strip_suffix(".bftfs")?.parse().ok();
    dns_names(certificate).ok()?.iter().find_map(id).map(ClientId).filter(|id| is_of_client(*id))
}

fn is_of_client(id: ClientId) -> bool {
    id.0 > 0 && id.as_replica().is_none()
}
