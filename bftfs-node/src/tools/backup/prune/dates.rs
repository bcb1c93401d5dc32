//! What the times and batches of backups say about the cluster, and what `prune` keeps for it.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bftfs_node_server::certified::Certified;
use bftfs_proto::Digest;
use bftfs_proto::types::{Seq, Wall};

/// How far a correct clock may be ahead of another.
const AHEAD_MAX: Duration = Duration::from_hours(24);

/// A backup that the operator has not named.
pub(super) struct Candidate {
    pub(super) name: String,
    pub(super) cluster: Digest,
    pub(super) time: Wall,
    batch: Seq,
    pub(super) root: Digest,
    pub(super) is_kept: bool,
}

impl Candidate {
    pub(super) fn new(name: String, Certified { cluster, root, .. }: &Certified) -> Self {
        let (cluster, time, batch, root) = (*cluster, root.time, root.seq, root.service);
        Self { name, cluster, time, batch, root, is_kept: true }
    }
}

/// Keeps the last backup before the cluster went back, and returns a warning for each time that it
/// did. The oldest backup is first.
pub(super) fn keep_both_histories(all: &mut [Candidate]) -> Vec<String> {
    let mut warnings = Vec::new();
    for next in (1..all.len()).rev() {
        let (before, after) = all.split_at_mut(next);
        let (last, batch) = (&mut before[next - 1], after[0].batch);
        if last.cluster != after[0].cluster || last.batch < batch {
            continue;
        }
        last.is_kept = true;
        // Otherwise the next `prune` would see nothing of it.
        after[0].is_kept |=
            after.iter().find(|it| it.is_kept).is_none_or(|it| it.batch > last.batch);
        let abandoned = before.iter().rev().take_while(|it| it.batch >= batch);
        let names: Vec<_> = abandoned.filter(|it| it.is_kept).map(|it| it.name.as_str()).collect();
        warnings.push(format!(
            "the cluster went back to an earlier state before backup {}, so the last backup \
             before that is kept too. When you no longer need what was undone, name these to have \
             them removed: {}",
            after[0].name,
            names.join(" ")
        ));
    }
    warnings
}

/// Says so if the newest backup is dated so far ahead that the ages of the others mean nothing.
pub(super) fn dated_ahead(all: &[Candidate], now: SystemTime) -> Option<String> {
    let is_ahead = |it: &&Candidate| UNIX_EPOCH + Duration::from_nanos(it.time.0) > now + AHEAD_MAX;
    let Candidate { name, .. } = all.last().filter(is_ahead)?;
    Some(format!(
        "backup {name} is dated more than a day ahead of this machine's clock. Check the clocks. \
         Until that time, only backups that you name are removed"
    ))
}
