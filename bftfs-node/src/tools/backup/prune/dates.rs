//! What the times and batches of backups say about the cluster, and what `prune` keeps for it.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bftfs_node_server::certified::Certified;
use bftfs_proto::Digest;
use bftfs_proto::types::{Seq, Wall};

/// How far a correct clock may be ahead of another.
const AHEAD_MAX: Duration = Duration::from_hours(24);

/// A backup that can be read.
pub(super) struct Candidate {
    pub(super) name: String,
    pub(super) cluster: Digest,
    pub(super) time: Wall,
    batch: Seq,
    pub(super) root: Digest,
    /// The operator has asked for its removal.
    pub(super) is_named: bool,
    pub(super) is_kept: bool,
}

impl Candidate {
    pub(super) fn new(name: String, backup: &Certified, is_named: bool) -> Self {
        let Certified { cluster, root, .. } = backup;
        let (cluster, time, batch, root) = (*cluster, root.time, root.seq, root.service);
        Self { name, cluster, time, batch, root, is_named, is_kept: !is_named }
    }
}

/// Keeps the last backup before the cluster went back, and returns a warning for each time that it
/// did. The oldest backup is first.
pub(super) fn keep_both_histories(all: &mut [Candidate]) -> Vec<String> {
    let mut warnings = Vec::new();
    for end in (1..all.len()).rev() {
        let (before, after) = all.split_at_mut(end);
        let last = &mut before[end - 1];
        let Some(stays) = after.iter().position(|it| !it.is_named) else { continue };
        let shows = |it: &Candidate| it.cluster == last.cluster && it.batch <= last.batch;
        let Some(next) = after[..=stays].iter().position(shows).filter(|_| !last.is_named) else {
            continue;
        };
        // Without a backup that shows it, the next `prune` would see nothing.
        let is_shown = after.iter().find(|it| it.is_kept).is_some_and(shows);
        after[stays].is_kept |= !is_shown && shows(&after[stays]);
        let how_long = if is_shown || shows(&after[stays]) { "" } else { ", but only this time" };
        last.is_kept = true;
        let abandoned = before.iter().rev().take_while(|it| it.batch >= after[next].batch);
        let names: Vec<_> = abandoned.filter(|it| it.is_kept).map(|it| it.name.as_str()).collect();
        warnings.push(format!(
            "the cluster went back to an earlier state before backup {}, so the last backup \
             before that is kept too{how_long}. When you no longer need what was undone, name \
             these to have them removed: {}",
            after[next].name,
            names.join(" ")
        ));
    }
    warnings
}

/// Says so if the newest backup is dated so far ahead that the ages of the others mean nothing.
pub(super) fn dated_ahead(all: &[Candidate], now: SystemTime) -> Option<String> {
    let is_ahead = |it: &&Candidate| UNIX_EPOCH + Duration::from_nanos(it.time.0) > now + AHEAD_MAX;
    let Candidate { name, .. } = all.iter().rfind(|it| !it.is_named).filter(is_ahead)?;
    Some(format!(
        "backup {name} is dated more than a day ahead of this machine's clock. Check the clocks. \
         Until that time, only backups that you name are removed"
    ))
}
