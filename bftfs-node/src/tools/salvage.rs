//! Names the files whose contents are lost, and writes an archive of the rest
//! (`docs/repair.md`, decision 0043). The replica or backup is only read.

mod left_out;
mod paths;
mod remains;
mod replica;
mod report;

use std::collections::BTreeSet;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::{bail, ensure};
use bftfs_fs::salvage::{level_of_mark, mark_lost};
use bftfs_node_server::level::known_level;
use bftfs_state::{Digest, MAX_KEY, Source, Tree, TreeEntry};

use self::paths::Losses;
pub(super) use self::remains::{Remains, Unread};
pub(crate) use self::replica::from_replica;
use super::checked::check;
use super::export;
use super::migrate::Replayed;
use super::progress::progress_count;

/// Bytes of pages after which a tree is unloaded.
const LOADED_BYTES_MAX: u64 = 16 << 20;
/// Keys that are read between two chances for that.
const KEYS_AT_ONCE: usize = 128;
/// The exit status after writing an archive that lacks contents.
const INCOMPLETE: u8 = 3;

/// What the operator has asked for.
#[derive(Clone, Copy)]
pub(crate) struct Wanted<'a> {
    /// Without an archive, lost files are only listed.
    pub(crate) archive: Option<&'a Path>,
    pub(crate) json: bool,
}

/// A file system that may lack contents.
pub(super) struct Damaged {
    pub(super) state: Replayed,
    /// The same with other bytes in place of lost ones, if the journal has used any.
    pub(super) twin: Option<Tree>,
    /// The paths that lack changes from the journal.
    pub(super) left_out: BTreeSet<String>,
    pub(super) cluster: Digest,
    pub(super) remains: Arc<Remains>,
}

impl Damaged {
    /// Must run within [`super::unwind::catch`].
    pub(super) fn salvage(mut self, wanted: Wanted<'_>) -> anyhow::Result<ExitCode> {
        if let Some(out) = wanted.archive {
            ensure!(!out.exists(), "cannot write {}: there is a file already", out.display());
        }
        known_level(&self.state.tree)?;
        self.state.tree.seal();
        if let Some(broken) = check(&self.state.tree)?.first() {
            return Err(self.remains.refusal(broken));
        }
        let lost = self.mark()?;
        let files = paths::lost_files(&self.state.tree, &lost)?;
        let source: Arc<dyn Source> = self.remains.clone();
        let write = |out| export::write(self.state, self.cluster, None, &source, out);
        let written = wanted.archive.map(write).transpose()?;
        let cause = self.remains.first_cause();
        let is_whole = report::print(files, &self.left_out, cause, written, wanted)?;
        Ok(match (is_whole, written) {
            (true, _) => ExitCode::SUCCESS,
            (false, None) => ExitCode::FAILURE,
            (false, Some(_)) => ExitCode::from(INCOMPLETE),
        })
    }

    /// Reads all values, and marks the contents and attributes that are lost.
    fn mark(&mut self) -> anyhow::Result<Losses> {
        let Self { state: Replayed { tree: marked, time, .. }, twin, remains, .. } = self;
        let (bar, mut lost, mut unsealed) = (progress_count("reading"), Losses::new(), 0);
        scan(&marked.clone(), &[&[]], |tree, key, entry| {
            bar.inc(entry.len() as u64);
            if level_of_mark(key).is_none() {
                return entry.try_read().map(drop).map_err(|why| remains.refusal(&why));
            }
            let is_invented = twin.as_mut().map(|twin| differs(twin, key, entry)).transpose()?;
            if is_invented == Some(true) || entry.try_read().is_err() {
                lost.add(tree, key, entry.len() as u64)?;
                mark_lost(marked, key, *time);
                unsealed = (unsealed + 1) % KEYS_AT_ONCE;
                if unsealed == 0 {
                    marked.seal();
                    marked.unload();
                }
            }
            Ok(())
        })?;
        marked.seal();
        Ok(lost)
    }
}

/// Whether the twin has another value. Both trees are sealed.
fn differs(twin: &mut Tree, key: &[u8], entry: TreeEntry<'_>) -> anyhow::Result<bool> {
    twin.unload_above(LOADED_BYTES_MAX);
    let Some(other) = twin.entry(key) else {
        bail!("the journal gave two different results: run the command again");
    };
    Ok(match (entry.away(), other.away()) {
        (None, None) => *entry.try_read()? != *other.try_read()?,
        (one, other) => one != other,
    })
}

/// Visits the keys with these prefixes, with few pages in memory.
fn scan(
    tree: &Tree,
    prefixes: &[&[u8]],
    mut visit: impl FnMut(&Tree, &[u8], TreeEntry<'_>) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let mut tree = tree.clone();
    // Otherwise the original would keep what is loaded.
    tree.unload();
    for prefix in prefixes {
        let (mut next, below) = (Some(prefix.to_vec()), [prefix, &[u8::MAX; MAX_KEY][..]].concat());
        while let Some(from) = next {
            tree.unload_above(LOADED_BYTES_MAX);
            let mut keys = tree.range(&from, &below);
            keys.by_ref().take(KEYS_AT_ONCE).try_for_each(|(key, it)| visit(&tree, key, it))?;
            next = keys.next().map(|(key, _)| key.to_vec());
        }
    }
    Ok(())
}
