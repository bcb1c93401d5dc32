//! A backup visits only what has changed, whatever happened to its directory meanwhile.

use std::cell::Cell;
use std::collections::HashMap;

use super::*;
use crate::tools::backup::catalog;

const BLOCKS: usize = 3000;

pub(super) fn large() -> World {
    let mut world = World { pack_bytes: 100_000, ..World::new() };
    (0..BLOCKS).for_each(|block| world.write(block, 600));
    world
}

impl World {
    pub(super) fn home(&self) -> PathBuf {
        catalog::home(&self.dir.path().join("data"), self.backups().as_os_str()).unwrap()
    }

    /// Makes a backup and checks it. Returns how many blocks it has read from the replica, which
    /// fails after `most`.
    fn reads(&mut self, most: usize) -> Option<usize> {
        let (backup, store, reads) = (self.checkpoint(), self.reader(), Cell::new(0));
        let read = |digest: &Digest| {
            anyhow::ensure!(reads.replace(reads.get() + 1) < most, "the replica stops");
            store(digest)
        };
        let dir = self.open(&self.backups());
        let taken = take(&dir, &backup, &read, Some(&self.home()), Share::NONE).ok()?;
        let sizes: HashMap<_, _> =
            self.tree.snapshot().blocks().map(|it| (it.digest, it.bytes.len() as u64)).collect();
        assert_eq!(taken.bytes, sizes.values().sum::<u64>());
        let found = verify(&dir, &self.first, Some(&taken.backup.name)).unwrap();
        assert!(found.is_intact(), "{found:?}");
        Some(reads.get())
    }
}

#[test]
fn only_changes_are_visited_also_after_other_commands() {
    let mut world = large();
    assert!(world.reads(usize::MAX) > Some(BLOCKS));
    assert_eq!(world.reads(0), Some(0));
    for round in 0..6 {
        // Equal blocks come and go, and come back after they were pruned.
        for block in [0, 1, 1500] {
            let (offset, data) = (block * BLOCK as u64, vec![round % 2; 700].into());
            world.execute(Operation::Write { ino: FILE, offset, data, append: false });
        }
        if round == 3 {
            // Without the catalog, as release 0.2.0 does.
            world.back_up();
        }
        assert!(world.reads(10).is_some(), "round {round}");
        let policy = Policy { keep: Some(1), compact: true, ..Policy::default() };
        assert!(prune(&world.open(&world.backups()), &policy).unwrap().freed_bytes > 0);
    }
    world.restore(&world.first, false).unwrap();
}

#[test]
fn an_interrupted_backup_is_resumed() {
    // The pack that was being filled is read again, and so are all pages.
    let mut world = World { pack_bytes: 50_000, ..large() };
    for changed in [BLOCKS, BLOCKS, 400] {
        (0..changed).for_each(|block| world.write(block, 600));
        assert_eq!(world.reads(changed * 3 / 4), None);
        assert!(world.reads(changed / 4 + 300).is_some(), "{changed}");
    }
}

#[test]
fn lost_packs_and_a_damaged_catalog_are_noticed() {
    let mut world = large();
    world.reads(usize::MAX).unwrap();
    let packs = world.contents();
    fs::remove_file(&packs[0]).unwrap();
    assert!(world.reads(400) > Some(0));
    flip_end(&packs[1], 10);
    assert!(world.reads(400) > Some(0));
    for (path, bytes) in record::files(&world.home()) {
        if path.parent().unwrap().ends_with("tables") {
            fs::write(path, &bytes[..bytes.len() / 2]).unwrap();
        }
    }
    assert!(world.reads(400) > Some(0));
    assert_eq!(world.reads(0), Some(0));
}

#[test]
fn a_backup_is_made_although_its_catalog_cannot_be_written() {
    let mut world = large();
    let (backup, dir) = (world.checkpoint(), world.open(&world.backups()));
    let home = world.dir.path().join("data/identity/catalog");
    take(&dir, &backup, &world.reader(), Some(&home), Share::NONE).unwrap();
    assert!(verify(&dir, &world.first, None).unwrap().is_intact());
}
