//! Names the files that would differ if a single replica's whole journal took effect.

use std::collections::BTreeSet;

use bftfs_fs::ROOT;
use bftfs_fs::salvage::{INODES, NAMES, NameRecord, Span, ino_of};
use bftfs_state::Tree;

use super::paths::{directories, paths};
use super::{LOADED_BYTES_MAX, scan};

/// The paths, in either tree, of the files whose inodes differ. Each change of a file changes its
/// inode. Only files that the journal changes can differ, so they fit in memory.
pub(super) fn changed_paths(one: &Tree, other: &Tree) -> anyhow::Result<BTreeSet<String>> {
    let mut changed = BTreeSet::new();
    for (tree, mut other) in [(one, other.clone()), (other, one.clone())] {
        other.unload();
        scan(tree, &INODES, |_, key, entry| {
            other.unload_above(LOADED_BYTES_MAX);
            if other.try_get(key)?.as_deref() != Some(&*entry.try_read()?) {
                changed.extend(ino_of(key));
            }
            Ok(())
        })?;
    }
    let mut found = BTreeSet::from_iter(changed.contains(&ROOT).then(|| "/".to_owned()));
    for tree in [one, other] {
        let directories = directories(tree)?;
        scan(tree, &NAMES, |tree, key, entry| {
            if let Some(name) = NameRecord::of(key, entry).filter(|it| changed.contains(&it.ino)) {
                let paths = paths(&directories, Span::of(tree, key), name)?;
                found.extend(paths.into_iter().map(|(_, path)| path));
            }
            Ok(())
        })?;
    }
    Ok(found)
}
