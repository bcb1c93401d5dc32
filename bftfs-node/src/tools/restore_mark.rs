//! What commands do while a machine is marked for a restore.

use std::fs;
use std::path::Path;

use anyhow::{Result, anyhow, ensure};
use bftfs_certs::restoring::{self, GIVE_UP, NewKeys, Restoring};
use bftfs_config::ClusterFile;
use bftfs_node_server::startup::{Member, Paths};
use bftfs_proto::types::ReplicaId;
use tracing::warn;

use super::former_data::{cluster_of, refuse_if_aside};

/// Keeps a replica from running or recovering without the data that a restore has set aside.
pub(crate) fn require_data_back(paths: &Paths) -> Result<()> {
    // The command itself reports an unusable file.
    ClusterFile::load(&paths.cluster).map_or(Ok(()), |file| refuse_if_aside(&paths.data, file.id))
}

/// Ends the restore of a replica that is about to run, whether it was done or given up.
pub(crate) fn finish_restore(paths: &Paths, me: ReplicaId) {
    if !paths.cluster.with_file_name(restoring::FILE).exists() {
        return;
    }
    let id = cluster_of(&paths.data);
    if Member::load(paths, me).is_ok_and(|member| Some(member.file.id) == id) {
        unmark(&paths.cluster);
    } else if let Some(advice) =
        prepared(paths).filter(|it| Some(it.former.id) == id).and_then(|it| it.way_back())
    {
        eprintln!("{advice}");
    }
}

/// Adds the next step to an error in the files of an organisation that has new keys.
pub(crate) fn advised(cluster: &Path, why: anyhow::Error) -> anyhow::Error {
    match Restoring::load(cluster) {
        Ok(Some(Restoring { is_prepared: false, former, .. })) if former.is_joint() => anyhow!(
            "{why:#}\nAfter --new-keys, `bftfs-certs prepare-restore` needs a second run, with the \
             new member files of all"
        ),
        _ => why,
    }
}

fn prepared(paths: &Paths) -> Option<Restoring> {
    Restoring::load(&paths.cluster).ok()?.filter(|it| it.is_prepared)
}

/// Creates an empty replica, unless it has new keys for a restore. Without new keys the mark can be
/// that of `new-id`, with which a cluster may begin empty.
pub(crate) fn format_unless_restoring(paths: &Paths, me: ReplicaId) -> Result<()> {
    let begun = prepared(paths);
    ensure!(
        begun.as_ref().is_none_or(|it| it.keys == NewKeys::None),
        "nothing was changed: a restore is prepared here, so run `bftfs-node restore`. If all \
         replicas are to begin empty, first remove {}",
        paths.cluster.with_file_name(restoring::FILE).display()
    );
    super::format::format(paths, me, false)?;
    if begun.is_some() {
        eprintln!(
            "This replica begins empty. If it was to be restored, let the others restore, move its \
             data away, and run `bftfs-node recover`. If too few others remain for a quorum, see \
             \"Restore again\" in docs/restore.md"
        );
    }
    Ok(())
}

/// Tells the operator of a replica that has just been made to recover, if its id is a new one.
pub(crate) fn warn_of_new_id(paths: &Paths) {
    let Some(begun) = prepared(paths) else { return };
    let advice = begun.way_back().unwrap_or_else(|| format!("For the way back, {GIVE_UP}"));
    eprintln!("This replica can only recover from replicas that have been restored. {advice}");
    eprintln!("If you give the restore up, move this data away, and repeat this command");
}

/// Notes that the cluster of this file runs, so that the next restore begins anew.
pub(super) fn unmark(cluster: &Path) {
    let mark = cluster.with_file_name(restoring::FILE);
    if mark.exists()
        && let Err(why) = fs::remove_file(&mark)
    {
        warn!("remove {}, or the next restore takes it for its own: {why}", mark.display());
    }
}
