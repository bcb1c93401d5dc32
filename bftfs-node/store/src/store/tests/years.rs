//! The room that an archive takes, and what cleaning costs.

use super::*;

const BLOCK: usize = 2000;
const LOGS: u64 = 4;

struct Archive {
    dir: TempDir,
    store: Store,
    world: World,
    random: fastrand::Rng,
}

impl Archive {
    fn new() -> Self {
        let dir = crate::system::record::memory();
        let options = DataOptions { pack_bytes: 40_000, changed_entries: 1 << 16, ..options() };
        let store = data::open_or_format(&site(dir.path()), &IDENTITY, &options).unwrap().store;
        Self { dir, store, world: World::new(), random: fastrand::Rng::with_seed(1) }
    }

    /// Gives a block of a file bytes that no other one has.
    fn put(&mut self, file: u64, block: usize, len: usize) {
        let mut bytes = vec![0; len];
        self.random.fill(&mut bytes);
        self.world.trees[1].insert(&[file, block as u64].map(u64::to_be_bytes).concat(), bytes);
    }

    fn checkpoint(&mut self) {
        self.world.write(&mut self.store).unwrap();
    }

    /// A file of 100 blocks and two blocks for each log, the proportion of `docs/operations.md`,
    /// with a checkpoint after each `step` bytes of the logs.
    fn day(&mut self, day: u64, step: usize) {
        let first = day * (LOGS + 1);
        (0..100).for_each(|block| self.put(first + LOGS, block, BLOCK));
        for at in (0..2 * BLOCK).step_by(step) {
            (0..LOGS).for_each(|log| self.put(first + log, at / BLOCK, at % BLOCK + step));
            self.checkpoint();
        }
    }

    fn remove_day(&mut self, day: u64) {
        for file in day * (LOGS + 1)..(day + 1) * (LOGS + 1) {
            for block in 0..100 {
                self.world.trees[1].remove(&[file, block].map(u64::to_be_bytes).concat());
            }
        }
    }

    fn moved(&self) -> u64 {
        self.store.blocks().report().contents.moved_bytes
    }
}

#[test]
fn the_dead_tails_of_logs_do_not_double_an_archive_whose_size_stays_level() {
    const KEPT: u64 = 16;
    let (mut archive, mut sizes) = (Archive::new(), Vec::new());
    for day in 0..3 * KEPT {
        if day >= KEPT {
            sizes.push(disk_use(archive.dir.path()));
            archive.remove_day(day - KEPT);
        }
        archive.day(day, 50);
    }
    let (live, moved) = (archive.world.live(), archive.moved());
    let [first, second] = [0, 16].map(|from| sizes[from..from + 16].iter().sum::<u64>() / KEPT);
    println!("{first} and then {second} bytes for {live}; {moved} were moved");
    assert!(second * 10 < live * 13, "{second} bytes for {live}");
    assert!(first.abs_diff(second) * 20 < first, "{first}, then {second}");
}

#[test]
fn cleaning_moves_little_for_a_file_that_is_overwritten_at_random() {
    // Blocks that stay, and the percentage of the written bytes that may be moved.
    for (resting, most) in [(0, 35), (500, 35), (8000, 10)] {
        let mut archive = Archive::new();
        (0..resting).for_each(|block| archive.put(0, block, BLOCK));
        archive.checkpoint();
        for _ in 0..100 {
            for _ in 0..50 {
                let block = archive.random.usize(..500);
                archive.put(1, block, BLOCK);
            }
            archive.checkpoint();
        }
        let percent = archive.moved() * 100 / (5000 * BLOCK as u64);
        println!("{percent} % beside {resting} blocks");
        assert!(percent <= most, "{percent} % beside {resting} blocks");
    }
}

/// Users remove files when the disk is nearly full, and a pack is deleted only after its round.
#[test]
fn a_large_removal_is_cleaned_early_in_rounds_that_need_little_room() {
    let mut archive = Archive::new();
    (0..3).for_each(|file| (0..1000).for_each(|block| archive.put(file, block, BLOCK)));
    archive.checkpoint();
    for block in (0..1000).filter(|block| block % 6 != 0) {
        archive.world.trees[1].remove(&[0, block].map(u64::to_be_bytes).concat());
    }
    for _ in 0..12 {
        let before = archive.moved();
        archive.checkpoint();
        let moved = archive.moved() - before;
        assert!(moved <= options().clean_bytes + 40_000 / 4, "{moved} bytes in one round");
    }
    assert!((0..10).any(|_| !archive.store.reclaim().unwrap()));
    let (used, live) = (archive.store.blocks().report().contents.bytes, archive.world.live());
    assert!(used * 5 < live * 6, "{used} bytes for {live}");
}
