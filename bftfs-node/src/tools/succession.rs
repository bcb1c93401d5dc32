//! `--new-administrators`: those of the cluster file replace those of a backup or archive.

use std::io;
use std::sync::Arc;

use bftfs_config::ClusterFile;
use bftfs_fs::{RegisteredClient, registry};
use bftfs_node_server::startup::service;
use bftfs_proto::Tree;
use bftfs_proto::message::StateRoot;
use bftfs_proto::replica::Loaded;
use bftfs_state::Source;
use bftfs_store::Store;
use tracing::warn;

use super::migrate::store_changed;

/// Changes the checked state that a new store begins with, and returns the result.
pub(super) fn appoint(
    store: &mut Store,
    root: StateRoot,
    file: &ClusterFile,
) -> io::Result<Loaded> {
    let source: Arc<dyn Source> = Arc::new(store.blocks());
    let loaded = Loaded::open(root, &source).and_then(|it| it.with_resident(&service(file)));
    let mut loaded = loaded.map_err(io::Error::other)?;
    let (new, path) = (file.administrators(), file.path.display());
    if new.is_empty() {
        return Err(io::Error::other(format!("{path} has no client with `admin = true`")));
    }
    for id in &new {
        let name = &file.clients[id].name;
        // Even a revoked record takes precedence over the cluster file.
        let mut kept = registry::clients(&loaded.service).filter(|(id, _)| !new.contains(id));
        if let Some((_, other)) = kept.find(|(_, it)| it.key == Some(file.clients[id].key)) {
            return Err(io::Error::other(format!(
                "{path} gives the administrator {name:?} the key of {:?}: make that file again, \
                 with a new key",
                other.name
            )));
        }
        let is_another = |it: &RegisteredClient| it.key.is_some() && it.name != *name;
        if let Some(other) = registry::client(&loaded.service, *id).filter(is_another) {
            return Err(io::Error::other(format!(
                "{path} gives the administrator {name:?} the id {id}, which {:?} has: make that \
                 file again, with just the clients or founders that the cluster began with",
                other.name
            )));
        }
    }
    bftfs_fs::replace_administrators(&mut loaded.service, &new, file.is_joint(), root.time);
    store_changed(store, &mut loaded)?;
    Ok(loaded)
}

/// The administrators in `new` whose keys this state does not accept. One that was dismissed counts
/// only if it has got a new key since `old`.
pub(super) fn locked_out(tree: &Tree, old: &ClusterFile, new: &ClusterFile) -> Vec<String> {
    let refused = new.clients.iter().filter(|(_, listed)| listed.admin).filter(|(id, listed)| {
        let record = registry::client(tree, **id).unwrap_or_default();
        if record.rule.is_some_and(|rule| rule.admin) {
            record.key.is_some_and(|key| key != listed.key)
        } else {
            old.principal(&listed.key).is_none()
        }
    });
    refused.map(|(_, listed)| listed.name.clone()).collect()
}

/// Warns of the administrators in `new` whose keys may have lost that right in this state. Only
/// `old` has the first keys of the clients, and an import has no such file. If `is_fresh`, the keys
/// that `old` lacks were made for this restore.
pub(super) fn warn_of_dismissed(
    tree: &Tree,
    old: Option<&ClusterFile>,
    new: &ClusterFile,
    is_fresh: bool,
) {
    for (id, listed) in new.clients.iter().filter(|(_, it)| it.admin) {
        let known = old.and_then(|old| old.clients.iter().find(|(_, it)| it.key == listed.key));
        let Some(record) = registry::client(tree, *known.map_or(id, |(id, _)| id)) else {
            continue;
        };
        // No file has the keys between that of `old` and the last one.
        let is_outdated =
            |old: &ClusterFile| record.key.is_some_and(|it| old.principal(&it).is_none());
        let may_be_old = known.is_some() || !is_fresh && old.is_none_or(is_outdated);
        let administers = record.rule.is_some_and(|rule| rule.admin)
            && record.key.is_none_or(|key| key == listed.key);
        if may_be_old && !administers {
            warn!(
                "{:?} administers again, with a key that may have been revoked or replaced. Unless \
                 that key is new or you trust it, do not start this replica: make a new key and a \
                 new id, and repeat this command with an empty data directory",
                listed.name
            );
        }
    }
}
