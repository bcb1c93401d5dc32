//! Rot is found by the commands that run by themselves, before it costs the last backup.

use super::pruning::refusal;
use super::*;

impl World {
    /// Makes a backup as the command does, a day after the last one.
    fn back_up_with_share(&mut self) -> Taken {
        let (previous, backup) = (Wall(self.time), self.checkpoint());
        let (dir, share) = (self.open(&self.backups()), Share::since(previous, backup.root.time));
        take(&dir, &backup, &self.reader(), Some(&self.home()), share).unwrap()
    }

    /// Adds a backup with new contents in these blocks, and returns their pack.
    fn add_pack(&mut self, blocks: std::ops::Range<usize>) -> PathBuf {
        let old = if self.backups().exists() { self.contents() } else { Vec::new() };
        blocks.for_each(|block| self.write(block, BLOCK));
        self.back_up_with_share();
        self.contents().into_iter().find(|pack| !old.contains(pack)).unwrap()
    }

    /// Rot changes no time of a file, so the catalog is told of those that the test has changed.
    fn rot(&self, pack: &Path, at: usize) {
        flip(pack, at);
        let dir = self.open(&self.backups());
        let newest = dir.read(&dir.find(None).unwrap()).unwrap();
        take(&dir, &newest, &self.reader(), Some(&self.home()), Share::NONE).unwrap();
    }

    fn restorable(&self) -> Vec<bool> {
        self.verify(&self.backups()).backups.iter().map(|it| it.error.is_none()).collect()
    }
}

fn worlds() -> [World; 2] {
    [None, Some(key(1))].map(|key| World { key, ..World::new() })
}

#[test]
fn prune_removes_no_backup_in_favour_of_a_rotten_one() {
    for mut world in worlds() {
        // Only the first backup can do without the rotten pack.
        let [_, rotten, _] = [0..20, 0..20, 20..21].map(|blocks| world.add_pack(blocks));
        world.rot(&rotten, 50_000);
        assert_eq!(world.restorable(), [true, false, false]);
        let names = world.open(&world.backups()).names().unwrap();
        let policies = [1, 2].map(|keep| Policy { keep: Some(keep), ..Policy::default() });
        let by_name = Policy { names: names[..1].to_vec(), ..Policy::default() };
        for policy in policies.iter().chain([&by_name]) {
            let said = refusal(&world, policy);
            assert!(said.contains("nothing was removed") && said.contains("damaged"), "{said}");
        }
        assert_eq!(world.back_up_with_share().rechecked.repaired_blocks, 1);
        prune(&world.open(&world.backups()), &policies[0]).unwrap();
        assert_eq!(world.restorable(), [true]);
    }
}

#[test]
fn a_backup_copies_again_what_has_rotted_in_its_share() {
    for mut world in worlds() {
        let pack = world.add_pack(0..20);
        world.rot(&pack, 50_000);
        let (copy, whole) = (world.files("copy").remove(0), record::files(&world.backups()));
        world.rot(&copy, 20);
        assert_eq!(world.restorable(), [false]);
        let Taken { rechecked: found, written_bytes, .. } = world.back_up_with_share();
        assert_eq!((found.repaired_blocks, found.lost_blocks), (1, 0));
        assert!(found.rechecked_bytes >= 20 * BLOCK as u64 && written_bytes < 3 * BLOCK as u64);
        assert_eq!(world.restorable(), [true, true]);
        assert!(world.key.is_some() || fs::read(&copy).unwrap() == whole[&copy]);
        assert_eq!(world.back_up_with_share().rechecked.repaired_blocks, 0);
    }
}

#[test]
fn a_rotten_block_of_an_earlier_backup_is_reported_and_never_relied_on() {
    let mut world = World::new();
    let put_back = Operation::Write {
        ino: FILE,
        offset: 0,
        data: world.time.to_le_bytes().repeat(BLOCK / 8).into(),
        append: false,
    };
    let pack = world.add_pack(0..20);
    world.add_pack(0..1);
    world.rot(&pack, 100);
    let found = world.back_up_with_share().rechecked;
    assert_eq!((found.repaired_blocks, found.lost_blocks), (0, 1));
    assert_eq!(world.restorable().last(), Some(&true));
    world.execute(put_back);
    let (backup, dir) = (world.checkpoint(), world.open(&world.backups()));
    take(&dir, &backup, &world.reader(), Some(&world.home()), Share::NONE).unwrap();
    drop(dir);
    assert_eq!(world.restorable(), [true; 4]);
}

#[test]
fn the_daily_backups_of_a_month_read_each_block_once() {
    let mut world = World { pack_bytes: 10_000, ..World::new() };
    (0..2000).for_each(|block| world.write(block, 600));
    world.back_up_with_share();
    let days = (0..31).map(|_| {
        let (previous, backup) = (Wall(world.time), world.checkpoint());
        let share = Share::since(previous, backup.root.time).without_least_size();
        let dir = world.open(&world.backups());
        take(&dir, &backup, &world.reader(), Some(&world.home()), share).unwrap().rechecked
    });
    let days = Vec::from_iter(days.map(|found| found.rechecked_bytes));
    // The rest is the sentinel.
    assert_eq!(days.iter().sum::<u64>() / 600, 2000);
    assert!(days.iter().all(|bytes| *bytes < 2000 * 600 / 8), "{days:?}");
}
