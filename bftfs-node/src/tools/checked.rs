//! Checking a stored file system in bounded memory.

use std::sync::Arc;

use anyhow::{Context as _, bail};
use bftfs_fs::{CheckNotes, FileSystem, Inconsistency, check_with};
use bftfs_node_server::level::known_level;
use bftfs_proto::service::Service as _;
use bftfs_state::{Digest, Source, Tree};

use crate::tools::scratch::{Scratch, ScratchError};

/// Holds the first failure in place of the map.
struct Notes(Result<Scratch<u64>, ScratchError>);

impl CheckNotes for Notes {
    fn get(&mut self, key: [u8; 9]) -> u64 {
        // With 0, the check would follow a cycle of directories for ever.
        const AFTER_FAILURE: u64 = 1;
        let Ok(map) = &self.0 else { return AFTER_FAILURE };
        map.get(&key).map(Option::unwrap_or_default).unwrap_or_else(|error| {
            self.0 = Err(error);
            AFTER_FAILURE
        })
    }

    fn set(&mut self, key: [u8; 9], number: u64) {
        if let Ok(Err(error)) = self.0.as_mut().map(|map| map.set(&key, &number)) {
            self.0 = Err(error);
        }
    }
}

/// The rules that a file system breaks.
pub(crate) fn check(tree: &Tree) -> Result<Vec<Inconsistency>, ScratchError> {
    let mut notes = Notes(Ok(Scratch::new()));
    let broken = check_with(tree, &mut notes);
    notes.0.map(|_| broken)
}

/// Opens a paged file system that nobody vouches for. Reads all pages and records, but no contents.
pub(crate) fn open_untrusted(root: Digest, source: Arc<dyn Source>) -> anyhow::Result<Tree> {
    const BROKEN: &str = "its file system breaks a rule";
    let mut tree = Tree::open_paged(root, source, None).context(BROKEN)?;
    known_level(&tree)?;
    if let Some(broken) = check(&tree)?.first() {
        bail!("{BROKEN}: {broken}");
    }
    // Only now: the check reports a missing record, but a tree that needs it gives up.
    tree.keep_in_memory(FileSystem::new(0, 0).resident())?;
    Ok(tree)
}

#[cfg(test)]
mod tests {
    use bftfs_fs::LEVEL;
    use bftfs_state_memory::Memory;

    use super::*;

    #[test]
    fn an_unknown_record_is_no_damage_at_a_later_level() {
        for (level, said) in [(LEVEL, "breaks a rule"), (LEVEL + 1, "use a later version")] {
            let (service, mut tree) = (FileSystem::new(1 << 20, 100), Tree::new());
            service.genesis(&mut tree);
            service.begin_at_level(&mut tree, level);
            tree.insert(&[200], [1]);
            let (sealed, blocks) = (tree.seal(), Memory::default());
            sealed.added.iter().for_each(|block| blocks.keep(block));
            let error = open_untrusted(sealed.root, Arc::new(blocks)).unwrap_err();
            assert_eq!(bftfs_node_server::level::is_later_level(&error), level > LEVEL);
            assert!(error.to_string().contains(said), "{error}");
        }
    }
}
