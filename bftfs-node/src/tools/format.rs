//! Creates the data directory of a replica: empty, or from an archive.

use std::io;
use std::path::Path;

use anyhow::{Context as _, ensure};
use bftfs_certs::{former_cluster_path, former_cluster_paths, joint};
use bftfs_config::ClusterFile;
use bftfs_fs::succession::archive_origin;
use bftfs_node_server::site::site;
use bftfs_node_server::startup::{Member, Paths};
use bftfs_proto::Digest;
use bftfs_proto::engine::{Record, Recovery};
use bftfs_proto::types::{ReplicaId, Wall};
use bftfs_state::Block;
use bftfs_store::data;
use bftfs_store::records::entry;

use super::first_state::{FOUND_AGAIN, Inheritance, refuse_mark};
use super::owner::as_owner;
use super::{archive, used_ids};

/// Creates the data directory of a replica: of a new cluster, or of a replica whose data is `lost`.
/// The latter listens first (`docs/protocol.md`, recovery without state). So does the former, if
/// the others tell it at its start that its key has had other data.
///
/// # Errors
/// If a file is missing, malformed or another replica's, if there is data already, if the cluster
/// was founded for a restore, or if the data is `lost` and the others are no quorum.
pub fn format(paths: &Paths, me: ReplicaId, lost: bool) -> anyhow::Result<()> {
    let member = Member::load(paths, me)?;
    let Member { file, owner, options, .. } = &member;
    ensure!(
        !lost || file.replicas.len() > file.cluster().quorum(),
        "the other replicas in {} are too few to go on without this one, so no recovery could \
         end. Use `bftfs-node restore` with a backup instead (docs/restore.md)",
        paths.cluster.display()
    );
    let records = if lost {
        vec![entry(&Record::Recovery(Recovery::Begun))]
    } else {
        used_ids::check(&paths.data, owner)?;
        refuse_successor(paths, file)?;
        Vec::new()
    };
    as_owner(&paths.data, || data::format(&site(&paths.data), owner, options, &records))?;
    used_ids::note(&paths.data, owner);
    Ok(())
}

fn is_refounded(paths: &Paths) -> anyhow::Result<bool> {
    Ok(!former_cluster_paths(paths.directory())?.is_empty())
}

/// The founders of a cluster that succeeds another must not begin empty. Later machines do.
fn refuse_successor(paths: &Paths, file: &ClusterFile) -> anyhow::Result<()> {
    if file.members.generation > 0 || joint::is_waiting(file) {
        return Ok(());
    }
    refuse_mark(&paths.cluster)?;
    ensure!(
        !is_refounded(paths)?,
        "nothing was changed: the cluster-ID.toml beside {} shows that this cluster was founded \
         for a restore. Run `bftfs-node restore`, or add --import. If the cluster runs already, \
         run `bftfs-node recover`. To begin empty, found it without --like, in a new directory",
        paths.cluster.display()
    );
    Ok(())
}

/// Creates the data directory of a replica of a new cluster that starts with the file system in an
/// archive. All replicas of the cluster must start with the same archive. With the path of a
/// bucket's settings, packs go cold meanwhile. Returns what the operator is told, and the root of
/// the file system as the archive has it, in today's records.
///
/// # Errors
/// As [`format()`], or if the cluster has the id or keys of the archive's, or if that is truncated
/// or altered, or contains a broken file system. No data directory is created then.
pub fn import(
    paths: &Paths,
    me: ReplicaId,
    archive: &Path,
    cold: Option<&Path>,
) -> anyhow::Result<(String, Digest)> {
    let member = Member::load(paths, me)?;
    let unusable = || format!("the archive {} cannot be used", archive.display());
    let (reader, head) = archive::Reader::open(archive).with_context(unusable)?;
    ensure!(
        head.cluster != Some(member.file.id),
        "{} was exported under this cluster's id: a replica that still has the old data could undo \
         the restoration. {FOUND_AGAIN}",
        archive.display()
    );
    let former = head.cluster.map(|id| former_cluster_path(paths.directory(), &id));
    let former = former.filter(|it| it.exists()).map(|it| ClusterFile::load(&it)).transpose()?;
    let (time, root, former) = (Wall(head.time), head.root, former.as_ref());
    let (origin, is_refounded) = (archive_origin(time, root), is_refounded(paths)?);
    let inheritance = Inheritance { origin, time, root, former, is_refounded, cold };
    if let Some(first) = inheritance.prepare(paths, &member)? {
        return Ok((first.to_string(), root));
    }
    let warn =
        |read: &io::Result<Block>| read.iter().for_each(|it| archive::warn_of_mark(&it.digest));
    let (first, root) = inheritance
        .create(paths, &member, &mut reader.inspect(warn))
        .with_context(|| format!("the archive {} is not imported", archive.display()))?;
    Ok((first.to_string(), root))
}
