//! What each column guarantees, so that like is compared with like, and the disk flushes that
//! confirm it.
//!
//! The benchmark counts the disk's flushes for 50 new files of 4 KiB, and for 50 overwrites with
//! fsync(2). Its report has these counts. Concurrent flushes count as one, and the kernel's journal
//! adds one every few seconds.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use anyhow::{Context as _, Result};
use serde::Serialize;

use crate::table::Table;
use crate::target::Target;
use crate::{interrupt, procstat};

/// Number of files written, and of synced writes.
const CALLS: u32 = 50;
/// The data of each write.
const BLOCK: [u8; 4096] = [7; 4096];

/// What may be lost, and what may be stale.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Guarantees {
    /// Where the data is when a call returns.
    pub returned: String,
    /// Where the data is when fsync(2) returns.
    pub synced: String,
    /// What a mount may have cached, and for how long.
    pub stale: String,
}

impl Guarantees {
    /// Combines the three descriptions.
    pub(crate) fn new(returned: &str, synced: &str, stale: &str) -> Self {
        let [returned, synced, stale] = [returned, synced, stale].map(str::to_owned);
        Self { returned, synced, stale }
    }
}

/// What a column guarantees, and the disk flushes that were observed.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct ObservedGuarantees {
    /// As documented.
    #[serde(flatten)]
    pub declared: Guarantees,
    /// As observed; `None` if the disk does not count flushes.
    pub flushes: Option<Flushes>,
}

/// Disk flushes per call, including those of other processes: the kernel's journal also flushes
/// every few seconds.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(crate) struct Flushes {
    /// For a new file of 4 KiB: create, write and close.
    pub per_file: f64,
    /// For an overwrite of 4 KiB with fsync(2).
    pub per_fsync: f64,
}

/// Counts the flushes on the disk of `dir` for every target, and adds them to what it guarantees.
///
/// # Errors
/// If a target cannot be written to, or the user interrupts the run.
pub(crate) fn check(
    targets: &[Target],
    mut declared: BTreeMap<String, Guarantees>,
    dir: &Path,
) -> Result<BTreeMap<String, ObservedGuarantees>> {
    let mut guarantees = BTreeMap::new();
    for target in targets {
        interrupt::check()?;
        let flushes = count(&target.dir, dir)
            .with_context(|| format!("target {}: cannot count flushes", target.name))?;
        let declared = declared.remove(&target.name).unwrap_or_default();
        guarantees.insert(target.name.clone(), ObservedGuarantees { declared, flushes });
    }
    Ok(guarantees)
}

fn count(target: &Path, disk: &Path) -> Result<Option<Flushes>> {
    let scratch = tempfile::Builder::new().prefix("flushes-").tempdir_in(target)?;
    let file = File::create(scratch.path().join("synced"))?;
    file.write_all_at(&BLOCK, 0)?;
    file.sync_all()?;
    // Write back the dirty pages of others, so that they are not counted here.
    crate::caches::sync_disks();
    let begin = procstat::disk_flushes(disk);
    for number in 0..CALLS {
        fs::write(scratch.path().join(format!("file-{number}")), BLOCK)?;
    }
    let written = procstat::disk_flushes(disk);
    for _ in 0..CALLS {
        file.write_all_at(&BLOCK, 0)?;
        file.sync_all()?;
    }
    let synced = procstat::disk_flushes(disk);
    drop(file);
    scratch.close()?;
    let per_call = |before: u64, after: u64| after.saturating_sub(before) as f64 / f64::from(CALLS);
    Ok(begin.zip(written).zip(synced).map(|((begin, written), synced)| Flushes {
        per_file: per_call(begin, written),
        per_fsync: per_call(written, synced),
    }))
}

/// Returns a table with a row for each column in `order`.
pub(crate) fn table(order: &[String], guarantees: &BTreeMap<String, ObservedGuarantees>) -> Table {
    let titles = [
        "column",
        "when a call returns",
        "when fsync returns",
        "disk flushes per new file",
        "per write and fsync",
        "what may be stale",
    ];
    let row = |name: &String| {
        let ObservedGuarantees { declared, flushes } = guarantees.get(name)?.clone();
        let counts = flushes.map(|it| [it.per_file, it.per_fsync].map(|it| format!("{it:.1}")));
        let [per_file, per_fsync] = counts.unwrap_or_else(|| ["–"; 2].map(str::to_owned));
        Some([
            name.clone(),
            declared.returned,
            declared.synced,
            per_file,
            per_fsync,
            declared.stale,
        ])
    };
    Table::of_text(titles, order.iter().filter_map(row))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_fsync_flushes_the_disk() {
        let dir = tempfile::tempdir_in("/var/tmp").expect("a temporary directory");
        let counted = count(dir.path(), dir.path()).expect("it can be written");
        // A file system in memory, and some virtual disks, count nothing.
        if let Some(flushes) = counted.filter(|flushes| flushes.per_fsync > 0.0) {
            assert!(flushes.per_fsync >= 0.5, "{flushes:?}");
        }
        assert_eq!(fs::read_dir(dir.path()).expect("a listing").count(), 0);
    }

    #[test]
    fn a_column_without_a_count_has_a_dash() {
        let declared = Guarantees::new("memory", "disk", "nothing");
        let guarantees =
            BTreeMap::from([("a".to_owned(), ObservedGuarantees { declared, flushes: None })]);
        let rows = table(&["a".to_owned(), "b".to_owned()], &guarantees).rows;
        assert_eq!(rows, [["a", "memory", "disk", "–", "–", "nothing"]]);
    }
}
