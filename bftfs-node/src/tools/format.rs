//! Creates the data directory of a replica: empty, or from an archive.

use std::io;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use bftfs_node_server::bucket::ColdSettings;
use bftfs_node_server::level::known_level;
use bftfs_node_server::site::site;
use bftfs_node_server::startup::{Member, Paths};
use bftfs_proto::engine::{Record, Recovery};
use bftfs_proto::message::StateRoot;
use bftfs_proto::replica::Loaded;
use bftfs_proto::types::{ReplicaId, Seq, Wall};
use bftfs_proto::{Digest, Tree, codec};
use bftfs_state::Source;
use bftfs_store::data::{self, Fill};
use bftfs_store::records::entry;
use bftfs_store::{LoadedCheckpoint, Store};

use super::owner::as_owner;
use super::{archive, migrate, succession, used_ids};

/// Creates the data directory of a replica: of a new cluster, or of a replica whose data is `lost`.
/// The latter listens first (`docs/protocol.md`, recovery without state).
///
/// # Errors
/// If a file is missing, malformed or another replica's, if there is data already, or if the data
/// is `lost` and there is no other replica.
pub fn format(paths: &Paths, me: ReplicaId, lost: bool) -> anyhow::Result<()> {
    let Member { file, owner, options, .. } = Member::load(paths, me)?;
    ensure!(
        !lost || file.replicas.len() > 1,
        "{} lists no other replica, so there is none to fetch the state from. Use `bftfs-node \
         restore` with a backup instead (docs/restore.md)",
        paths.cluster.display()
    );
    let begun = entry(&Record::Recovery(Recovery::Begun));
    let records = if lost { vec![begun] } else { Vec::new() };
    if !lost {
        used_ids::check(&paths.data, &owner)?;
    }
    as_owner(&paths.data, || data::format(&site(&paths.data), &owner, &options, &records))?;
    used_ids::note(&paths.data, &owner);
    Ok(())
}

/// Creates the data directory of a replica of a new cluster that starts with the file system in an
/// archive. All replicas of the cluster must start with the same archive, under an id that the
/// cluster has not had before.
///
/// # Errors
/// As [`format()`], or if the archive comes from a cluster with the same id, is truncated or
/// altered, or contains a broken file system. No data directory is created then.
pub fn import(paths: &Paths, me: ReplicaId, archive: &Path) -> anyhow::Result<()> {
    import_with(paths, me, archive, None, false)
}

/// Like [`import`]. With the path of a bucket's settings, packs go cold meanwhile.
pub(crate) fn import_with(
    paths: &Paths,
    me: ReplicaId,
    archive: &Path,
    cold: Option<&Path>,
    new_administrators: bool,
) -> anyhow::Result<()> {
    let member = Member::load(paths, me)?;
    cold.map(ColdSettings::load).transpose()?;
    let options = member.options_for(&paths.data);
    let Member { file, owner, .. } = member;
    let unusable = || format!("the archive {} cannot be used", archive.display());
    used_ids::check(&paths.data, &owner)?;
    let (reader, head) = archive::Reader::open(archive).with_context(unusable)?;
    let advice = if file.is_joint() {
        "Found the cluster again first, with new keys (docs/joint-clusters.md)"
    } else {
        "Give the cluster a new id first with `bftfs-certs new-id`, which prints the next steps"
    };
    ensure!(
        head.cluster != Some(owner.cluster),
        "{} was exported under this cluster's id: a replica that still has the old data could undo \
         the restoration. {advice}",
        archive.display()
    );
    // The new cluster has no sessions.
    let sessions = Tree::new().seal();
    let time = Wall(head.time);
    let (sessions_root, service, members) = (sessions.root, head.root, Digest::ZERO);
    let root = StateRoot { seq: Seq(0), time, sessions: sessions_root, service, members };
    let roots = vec![root.sessions, root.service];
    let checkpoint = LoadedCheckpoint { seq: 0, meta: codec::encode(&root), roots };
    let reader =
        reader.inspect(|read| read.iter().for_each(|it| archive::warn_of_mark(&it.digest)));
    let mut pieces = Some((checkpoint, sessions.added.into_iter().map(Ok).chain(reader)));
    let mut fill = |store: &mut Store| {
        let (checkpoint, blocks) = pieces.take().expect("the store is filled once");
        store.import(checkpoint.clone(), blocks)?;
        let source: Arc<dyn Source> = Arc::new(store.blocks());
        let mut loaded = Loaded::open(root, &source).map_err(io::Error::other)?;
        migrate::convert_imported(store, &mut loaded)?;
        known_level(&loaded.service)?;
        if let Some(broken) = crate::tools::checked::check(&loaded.service)?.first() {
            return Err(io::Error::other(format!("its file system breaks a rule: {broken}")));
        }
        // A joint cluster always begins with its founders, and takes no clients from an archive.
        if new_administrators || file.is_joint() {
            succession::warn_of_dismissed(&loaded.service, None, &file, false);
        }
        if new_administrators && !file.is_joint() {
            succession::appoint(store, loaded.root, &file)?;
        }
        Ok(())
    };
    let fill = Some(Fill { write: &mut fill, cold });
    as_owner(&paths.data, || data::format_with(&site(&paths.data), &owner, &options, &[], fill))
        .with_context(|| format!("the archive {} is not imported", archive.display()))?;
    used_ids::note(&paths.data, &owner);
    Ok(())
}
