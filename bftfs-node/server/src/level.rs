//! The level of this program (decision 0019). Test nodes may pretend to be of another release.

use std::io;
#[cfg(feature = "byzantine")]
use std::sync::OnceLock;

use bftfs_fs::{LEVEL, LevelOf, Operation, claimed_level};
use bftfs_proto::level::LEVEL_MIN;
use bftfs_state::Tree;

#[cfg(feature = "byzantine")]
static PRETENDED: OnceLock<u32> = OnceLock::new();

/// Pretends to be the program of this level from now on. fallocate(2) then needs `LEVEL + 1`.
#[cfg(feature = "byzantine")]
pub(crate) fn pretend(level: u32) {
    let _ = PRETENDED.set(level);
}

/// The level of this program, and what tells that of each operation.
pub(crate) fn levels() -> (u32, LevelOf) {
    #[cfg(feature = "byzantine")]
    if let Some(level) = PRETENDED.get() {
        let level_of = |operation: &Operation| match operation {
            Operation::Allocate { .. } => LEVEL + 1,
            other => other.level(),
        };
        return (*level, level_of);
    }
    (LEVEL, Operation::level)
}

#[derive(Debug, thiserror::Error)]
#[error(
    "it is of a cluster at level {agreed}, and this program has level {own}: use a later version \
     of this program"
)]
struct LaterLevel {
    agreed: u32,
    own: u32,
}

/// Whether this is the refusal of [`known_level`], which says nothing about damage.
pub fn is_later_level(error: &anyhow::Error) -> bool {
    let inner = error.downcast_ref().and_then(io::Error::get_ref);
    matches!(inner, Some(inner) if inner.is::<LaterLevel>())
}

/// The agreed level of a state. Refuses one whose rules this program does not know. Call it
/// before the state is checked, or records of a later level would count as damage.
pub fn known_level(tree: &Tree) -> io::Result<u32> {
    let (agreed, own) = (claimed_level(tree).unwrap_or(LEVEL_MIN), levels().0);
    if agreed > own {
        return Err(io::Error::other(LaterLevel { agreed, own }));
    }
    Ok(agreed)
}

#[cfg(test)]
mod tests {
    use bftfs_fs::FileSystem;
    use bftfs_proto::service::Service as _;

    use super::*;

    #[test]
    fn the_state_of_a_later_release_is_refused() {
        let (service, mut tree) = (FileSystem::new(1 << 20, 100), Tree::new());
        service.genesis(&mut tree);
        service.begin_at_level(&mut tree, 3);
        assert_eq!(known_level(&tree).unwrap(), 3);
        service.begin_at_level(&mut tree, LEVEL + 1);
        assert!(known_level(&tree).unwrap_err().to_string().contains("use a later version"));
    }
}
