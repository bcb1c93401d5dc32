//! The second copy of all but contents, and earlier releases that do not know it.

use std::collections::BTreeMap;

use super::*;

/// Two backups with pages, long attributes and contents in several packs.
fn world() -> (World, [String; 2]) {
    let mut world = World { pack_bytes: 20_000, ..World::new() };
    let names = [1, 2].map(|step| {
        (0..60).step_by(step).for_each(|block| world.write(block, 1000));
        world.set_attribute(&step.to_string(), 3000);
        world.back_up().backup.name
    });
    (world, names)
}

/// All files that have no contents.
fn metadata(world: &World) -> BTreeMap<PathBuf, Vec<u8>> {
    let (mut files, contents) = (record::files(&world.backups()), world.contents());
    files.retain(|path, bytes| !contents.contains(path) && !bytes.is_empty());
    files
}

/// Checks that each backup can do without any one such file.
#[track_caller]
fn assert_two_copies(world: &World, names: &[String]) {
    for (path, bytes) in metadata(world) {
        fs::remove_file(&path).unwrap();
        let found = world.verify(&world.backups()).backups;
        let intact = found.iter().filter(|it| it.signed.is_some()).map(|it| &it.name);
        assert!(intact.eq(names), "without {path:?}: {found:?}");
        fs::write(path, bytes).unwrap();
    }
}

#[test]
fn a_backup_replaces_a_lost_file_and_with_recheck_a_rotten_one() {
    let (mut world, names) = world();
    assert_two_copies(&world, &names);
    let (backup, store) = (world.checkpoint(), world.reader());
    let back_up = |share| take(&world.open(&world.backups()), &backup, &store, None, share);
    back_up(Share::NONE).unwrap();
    let whole = record::files(&world.backups());
    for path in metadata(&world).keys() {
        fs::remove_file(path).unwrap();
        back_up(Share::NONE).unwrap();
        assert!(record::files(&world.backups()) == whole, "{path:?}");
        flip(path, 20);
        assert!(world.verify(&world.backups()).is_damaged(), "{path:?}");
        back_up(Share::ALL).unwrap();
        assert!(record::files(&world.backups()) == whole, "{path:?}");
    }
}

#[test]
fn verify_reports_the_last_copy_of_metadata() {
    let (world, names) = world();
    let (copy, newest) =
        (world.files("copy").remove(0), world.backups().join("backups").join(&names[1]));
    for path in [copy.with_extension("pack"), copy, newest] {
        let bytes = fs::read(&path).unwrap();
        fs::remove_file(&path).unwrap();
        let damages = world.verify(&world.backups()).damages;
        assert!(damages.len() == 1 && damages[0].contains("lost its other copy"), "{damages:?}");
        fs::write(path, bytes).unwrap();
    }
}

#[test]
fn prune_leaves_two_copies_even_of_what_had_one_left() {
    for compact in [false, true] {
        let (world, names) = world();
        for (number, copy) in world.files("copy").iter().enumerate() {
            fs::remove_file(copy.with_extension(["copy", "pack"][number % 2])).unwrap();
        }
        let policy = Policy { keep: Some(1), compact, ..Policy::default() };
        prune(&world.open(&world.backups()), &policy).unwrap();
        assert!(world.verify(&world.backups()).is_intact());
        assert_two_copies(&world, &names[1..]);
    }
}

#[test]
fn the_next_backup_adds_second_copies_to_those_of_an_earlier_release_but_no_contents() {
    let mut world = World::new();
    (0..100).for_each(|block| world.write(block, BLOCK));
    world.set_attribute("long", BLOCK);
    world.back_up_mixed(&world.open(&world.backups()));
    assert!(world.verify(&world.backups()).is_intact());
    let taken = world.back_up();
    assert!((2 * BLOCK as u64..3 * BLOCK as u64).contains(&taken.written_bytes), "{taken:?}");
    let contents = world.contents();
    prune(&world.open(&world.backups()), &Policy { keep: Some(1), ..Policy::default() }).unwrap();
    assert_two_copies(&world, &[taken.backup.name]);
    // No pack with contents has anything that the rest cannot do without.
    contents.iter().for_each(|pack| drop(fs::remove_file(pack)));
    let packs = world.open(&world.backups()).packs(Purpose::Read).unwrap();
    let left = world.tree.snapshot().blocks().filter(|it| packs.read(&it.digest).is_ok()).count();
    let pages = world.tree.snapshot().blocks().filter(|it| it.bytes.len() < BLOCK).count();
    assert!(left > pages && left < pages + 8, "{left} blocks and {pages} pages");
}

#[test]
fn bytes_that_were_contents_get_a_second_copy_when_they_become_an_attribute() {
    let mut world = differences::large();
    let (data, home) = (bytes::Bytes::from(vec![7; 600]), world.home());
    let back_up = |world: &mut World| {
        let (backup, dir) = (world.checkpoint(), world.open(&world.backups()));
        take(&dir, &backup, &world.reader(), Some(&home), Share::NONE).unwrap();
    };
    world.execute(Operation::Write { ino: FILE, offset: 0, data: data.clone(), append: false });
    back_up(&mut world);
    let (name, value, mode) = ("user.same".into(), data.clone(), XattrMode::Set);
    world.execute(Operation::Setxattr { ino: FILE, name, value, mode });
    back_up(&mut world);
    prune(&world.open(&world.backups()), &Policy { compact: true, ..Policy::default() }).unwrap();
    let has_it = |path: &PathBuf| fs::read(path).unwrap().windows(600).any(|it| *it == *data);
    assert_eq!(world.files("copy").iter().filter(|it| has_it(it)).count(), 1);
}

/// Release 0.4.0 removes the first file of a backup, and writes all live blocks to one pack.
#[test]
fn a_backup_that_an_earlier_release_has_pruned_stays_away() {
    let (mut world, names) = world();
    let dir = world.open(&world.backups());
    fs::remove_file(world.backups().join("backups").join(&names[0])).unwrap();
    world.files("pack").iter().for_each(|pack| fs::remove_file(pack).unwrap());
    let last = world.back_up_mixed(&dir);
    assert_eq!(dir.summaries().unwrap().backups.len(), 2);
    drop(dir);
    assert!(world.verify(&world.backups()).is_intact());
    let kept = [names[1].clone(), last, world.back_up().backup.name];
    assert!(world.verify(&world.backups()).is_intact());
    let policy = Policy { compact: true, ..Policy::default() };
    let pruned = prune(&world.open(&world.backups()), &policy).unwrap();
    assert_eq!((&pruned.removed[..], &pruned.kept[..]), (&names[..1], &kept[..]));
    assert!(world.files("list").iter().all(|list| list.with_extension("pack").exists()));
    assert_two_copies(&world, &kept);
}

#[test]
fn bytes_that_a_copy_has_dropped_cost_only_their_block() {
    let mut world = World { pack_bytes: 64 << 20, ..World::new() };
    (0..100).for_each(|block| world.write(block, BLOCK));
    world.back_up();
    let pack = world.contents().remove(0);
    // As `dd conv=noerror` does with a sector that it cannot read.
    let mut bytes = fs::read(&pack).unwrap();
    bytes.drain(40_960..45_056);
    fs::write(&pack, bytes).unwrap();
    let lost = || {
        let packs = world.open(&world.backups()).packs(Purpose::Read).unwrap();
        world.tree.snapshot().blocks().filter(|it| packs.read(&it.digest).is_err()).count()
    };
    let with_list = lost();
    fs::remove_file(pack.with_extension("list")).unwrap();
    assert_eq!((with_list, lost()), (1, 1), "with the second list, and without");
}
