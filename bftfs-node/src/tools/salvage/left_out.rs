//! Names the files that would differ if a single replica's whole journal took effect.

use std::collections::BTreeSet;

use bftfs_fs::ROOT;
use bftfs_fs::salvage::{FileRecord, INODES, NAMES, NameRecord, Span, fork_of, ino_of};
use bftfs_state::Tree;

use super::paths::{directories, paths};
use super::{differs, scan};

/// The paths, in either tree, of the files that differ. Only those that the journal changes can, so
/// they fit in memory.
pub(super) fn changed_paths(one: &Tree, other: &Tree) -> anyhow::Result<BTreeSet<String>> {
    let mut changed = BTreeSet::new();
    for (tree, mut other) in [(one, other.clone()), (other, one.clone())] {
        let mut forks = BTreeSet::new();
        other.unload();
        scan(tree, &[&[]], |_, key, entry| {
            if other.entry(key).is_none() || differs(&mut other, key, entry)? {
                changed.extend(ino_of(key));
                forks.extend(fork_of(key));
            }
            Ok(())
        })?;
        scan(tree, &INODES, |_, key, entry| {
            let file = FileRecord::of(key, entry).filter(|file| forks.contains(&file.fork));
            changed.extend(file.map(|file| file.ino));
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
