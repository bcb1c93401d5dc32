//! The blocks in which the trees of two backups differ.

use std::collections::{HashMap, HashSet};

use bftfs_state::{Differing, Digest, Met, Side, keyed_children};

use super::packs::Kind;

/// Blocks of a difference among which equal ones cancel out: those of dozens of leaves.
const WINDOW_BLOCKS: usize = 4096;

/// A leaf comes before its values, and has the keys that tell what they are.
pub(super) fn with_kinds(
    blocks: impl Iterator<Item = Differing>,
) -> impl Iterator<Item = (Differing, Kind)> {
    let mut metadata = HashSet::new();
    blocks.map(move |block| {
        if let Met::Page { bytes, .. } = &block.met {
            let children = keyed_children(block.digest, bytes);
            let children = children.filter(|(key, _)| Kind::of_value(key) == Kind::Metadata);
            metadata = children.map(|(_, digest)| digest).collect();
        }
        let is_contents =
            matches!(block.met, Met::Value { .. }) && !metadata.contains(&block.digest);
        (block, if is_contents { Kind::Contents } else { Kind::Metadata })
    })
}

/// Leaves out most values that both trees have. A leaf changes with one of its values, and looking
/// up the others would take most of the time. An unreadable page replaces its window.
pub(super) fn net(
    mut blocks: impl Iterator<Item = (Differing, Kind)>,
) -> impl Iterator<Item = (Differing, Kind)> {
    let next = move || {
        let (mut window, mut sums) = (Vec::new(), HashMap::<(Digest, Kind), i32>::new());
        for (block, kind) in blocks.by_ref().take(WINDOW_BLOCKS) {
            if matches!(block.met, Met::Unreadable(_)) {
                return Some(vec![(block, kind)]);
            }
            let change = if block.side == Side::New { 1 } else { -1 };
            *sums.entry((block.digest, kind)).or_default() += change;
            window.push((block, kind));
        }
        window.retain(|(block, kind)| sums[&(block.digest, *kind)] != 0);
        (!sums.is_empty()).then_some(window)
    };
    std::iter::from_fn(next).flatten()
}
