//! What the keeper of encrypted backups sees and can do, and commands with the wrong key.

use std::collections::{BTreeMap, BTreeSet};

use bftfs_state::value_digest;
use bftfs_store::encryption::{STORED_UNIT_BYTES, UNIT_BYTES};

use super::*;
use crate::tools::backup::series::KEYS;

fn encrypted() -> World {
    World { key: Some(Key::parse(KEY).unwrap()), ..World::new() }
}

fn other_key() -> Option<Key> {
    Some(Key::parse(&Key::generate().1).unwrap())
}

fn said<T: std::fmt::Debug>(outcome: anyhow::Result<T>) -> String {
    format!("{:#}", outcome.unwrap_err())
}

impl World {
    /// The steps of `bftfs-node backup`.
    fn back_up_checked(&mut self, is_new: bool) -> anyhow::Result<String> {
        let (series, data) = (self.series(&self.backups()), self.dir.path().join("data"));
        series.check_key(&data, is_new)?;
        series.note_key(&data)?;
        Ok(self.back_up().backup.name)
    }

    fn stored(&self) -> BTreeMap<PathBuf, Vec<u8>> {
        record::files(&self.backups())
    }

    /// The files in the key's `packs/` whose names end so.
    fn encrypted_files(&self, suffix: &str) -> Vec<PathBuf> {
        let packs = self.backups().join(&self.key.as_ref().unwrap().id).join("packs");
        let all = record::files(&packs).into_keys();
        all.filter(|path| path.extension().is_some_and(|it| it == suffix)).collect()
    }
}

#[test]
fn a_mistyped_key_is_refused_and_not_quoted() {
    assert_eq!(Key::parse(&KEY.to_uppercase()).unwrap().id, "bftfs1-352abb92023b5ed3");
    let typo = |at: usize| {
        let other = if &KEY[at..=at] == "7" { "8" } else { "7" };
        [&KEY[..at], other, &KEY[at + 1..]].concat()
    };
    for text in (0..KEY.len()).flat_map(|at| [typo(at), KEY[..at].to_owned()]) {
        let said = said(Key::parse(&text));
        assert!(said.starts_with("`encryption_key` is ") && !said.contains("0a0b"), "{said}");
    }
    assert!(said(Key::parse(&KEY.replace("bftfs1", "bftfs2"))).contains("later release"));
    assert_ne!(Key::generate().1, Key::generate().1);
}

#[test]
fn the_keeper_finds_no_name_contents_digest_or_exact_length() {
    let finds = |mut world: World, len: usize| {
        let data = b"CONTENTS".repeat(len / 8);
        let marks = [&b"CONTENTS"[..], b"ATTRIBUTE", &value_digest(&data).0].map(<[u8]>::to_vec);
        let data = data.into();
        world.execute(Operation::Write { ino: FILE, offset: 0, data, append: false });
        world.set_attribute("ATTRIBUTE", 8);
        world.back_up();
        let stored = world.stored();
        let has = |mark: &&Vec<u8>| {
            stored.values().any(|bytes| bytes.windows(mark.len()).any(|it| it == *mark))
        };
        let packs = stored.iter().filter(|(path, _)| path.parent().unwrap().ends_with("packs"));
        let names = packs.clone().map(|(path, _)| path.file_name().unwrap().to_owned());
        let sizes = BTreeSet::from_iter(packs.map(|(_, bytes)| bytes.len()));
        (marks.iter().filter(has).count(), BTreeSet::from_iter(names), sizes)
    };
    assert_eq!(finds(World::new(), 1000).0, 3);
    let [first, same, longer] = [1000, 1000, 9000].map(|len| finds(encrypted(), len));
    assert!(first.0 == 0 && first.1.is_disjoint(&same.1), "{first:?}");
    assert_eq!(first.2, longer.2);
}

#[test]
fn no_nonce_is_used_again_for_the_same_file() {
    let world = encrypted();
    let (dir, mut nonces) = (world.open(&world.backups()), BTreeSet::new());
    for _ in 0..2 {
        let mut file = dir.folders.packs.begin(Some("a.pack")).unwrap();
        for len in [1, UNIT_BYTES - 1, 3 * UNIT_BYTES + 5, 0, UNIT_BYTES] {
            file.append(&vec![1; len]).unwrap();
        }
        file.finish("a.pack").unwrap();
        let stored = fs::read(&world.encrypted_files("pack")[0]).unwrap();
        nonces.extend(stored.chunks(STORED_UNIT_BYTES).map(|unit| unit[..12].to_vec()));
        let len = 5 * UNIT_BYTES + 5;
        assert_eq!(dir.folders.packs.read("a.pack", 0, len).unwrap(), vec![1; len]);
    }
    assert_eq!(nonces.len(), 12);
}

#[test]
fn a_file_that_was_cut_has_no_end_but_keeps_its_whole_units() {
    let world = encrypted();
    let packs = world.open(&world.backups()).folders.packs;
    packs.write("a.pack", &[0; 2 * UNIT_BYTES]).unwrap();
    let path = &world.encrypted_files("pack")[0];
    let stored = fs::read(path).unwrap();
    for beyond in [0, 1, 27, 28, 29, 100, STORED_UNIT_BYTES, STORED_UNIT_BYTES + 27] {
        fs::write(path, &stored[..STORED_UNIT_BYTES + beyond]).unwrap();
        let end = packs.read("a.pack", packs.size("a.pack").unwrap() - 4, 4);
        assert_eq!(end.unwrap_err().kind(), std::io::ErrorKind::InvalidData, "{beyond}");
        assert!(packs.read("a.pack", 0, UNIT_BYTES - 1).is_ok(), "{beyond}");
    }
}

#[test]
fn swapped_files_and_units_are_damage_that_a_recheck_repairs() {
    let mut world = encrypted();
    (0..80).for_each(|block| world.write(block, BLOCK));
    world.back_up();
    let packs: Vec<_> =
        world.encrypted_files("list").iter().map(|it| it.with_extension("pack")).collect();
    let [first, mut second] = [0, 1].map(|at| fs::read(&packs[at]).unwrap());
    fs::write(&packs[0], &second).unwrap();
    second[..STORED_UNIT_BYTES].copy_from_slice(&first[..STORED_UNIT_BYTES]);
    fs::write(&packs[1], second).unwrap();
    let found = world.verify(&world.backups());
    assert!(found.backups[0].error.is_some() && found.unchecked.is_empty(), "{found:?}");
    let backup = world.checkpoint();
    take(&world.open(&world.backups()), &backup, &world.reader(), None, Share::ALL).unwrap();
    prune(&world.open(&world.backups()), &Policy { compact: true, ..Policy::default() }).unwrap();
    assert!(world.verify(&world.backups()).is_intact());
    world.restore(&world.first, false).unwrap();
}

#[test]
fn two_lists_that_are_damaged_in_different_places_cost_no_block() {
    damage_both_lists(|list| flip(list, 100));
    // By one entry.
    damage_both_lists(|list| {
        let bytes = fs::read(list).unwrap();
        fs::write(list, &bytes[..bytes.len() - 36]).unwrap();
    });
}

fn damage_both_lists(damage: impl Fn(&Path)) {
    let mut world = encrypted();
    (0..600).for_each(|block| world.write(block, 1000));
    world.back_up();
    let list = world.encrypted_files("list").remove(0);
    damage(&list);
    flip_end(&list.with_extension("pack"), 12_000);
    let found = world.verify(&world.backups());
    assert!(found.damages.len() == 2 && found.backups[0].error.is_none(), "{found:?}");
    prune(&world.open(&world.backups()), &Policy::default()).unwrap();
    assert!(world.verify(&world.backups()).is_intact());
}

#[test]
fn the_data_directory_knows_the_place_behind_a_link() {
    let mut world = encrypted();
    world.back_up_checked(false).unwrap();
    fs::remove_dir_all(world.backups().join(KEYS)).unwrap();
    let [link, data] = ["link", "data"].map(|name| world.dir.path().join(name));
    std::os::unix::fs::symlink(world.backups(), &link).unwrap();
    world.key = None;
    assert!(said(world.series(&link).check_key(&data, false)).contains("are encrypted"));
}

#[test]
fn padding_is_not_dead_and_comes_back_with_a_lost_copy() {
    let mut world = encrypted();
    world.write(0, 1000);
    world.back_up();
    let stored = world.stored();
    prune(&world.open(&world.backups()), &Policy { compact: true, ..Policy::default() }).unwrap();
    assert!(world.stored() == stored);
    let copy = world.encrypted_files("copy").remove(0);
    fs::remove_file(&copy).unwrap();
    assert!(world.verify(&world.backups()).is_damaged());
    world.back_up();
    assert_eq!(fs::read(&copy).unwrap().len(), stored[&copy].len());
    assert!(world.verify(&world.backups()).is_intact());
}

#[test]
fn a_wrong_or_missing_key_changes_nothing_whatever_the_keeper_deletes() {
    let mut world = encrypted();
    world.back_up_checked(false).unwrap();
    let (id, stored) = (world.key.clone().unwrap().id, world.stored());
    for key in [None, other_key()] {
        world.key = key;
        for access in [Access::List, Access::Read, Access::Change] {
            let said = said(world.series(&world.backups()).open(access));
            assert!(said.contains(&format!("was made with the key {id}")), "{said}");
        }
        let elsewhere = record::memory();
        let said = said(world.series(&world.backups()).check_key(elsewhere.path(), false));
        assert!(said.contains(&id), "{said}");
        assert!(world.back_up_checked(false).is_err() && world.stored() == stored);
    }
    fs::remove_dir_all(world.backups()).unwrap();
    for (key, is_new) in [(None, false), (None, true), (other_key(), false)] {
        world.key = key;
        assert!(said(world.back_up_checked(is_new)).contains(&id));
        assert!(!world.backups().exists());
    }
}

#[test]
fn earlier_series_stay_readable_but_are_not_taken_for_the_newest() {
    let (mut world, keys) = (World::new(), [None, other_key(), other_key()]);
    let mut names = Vec::new();
    for (key, is_new) in keys.iter().zip([false, false, true]) {
        world.key.clone_from(key);
        names.push([is_new, false].map(|is_new| world.back_up_checked(is_new).unwrap()));
    }
    assert_eq!(world.series(&world.backups()).plain_backups().unwrap(), names[0]);
    world.restore(&world.first, false).unwrap();
    for (key, names) in keys.iter().zip(&names).take(2) {
        world.key.clone_from(key);
        assert!(world.back_up_checked(false).is_err());
        assert!(world.restore(&world.first, false).unwrap_err().contains("the newest backup in"));
        let open = |access| world.series(&world.backups()).open(access).unwrap();
        let verified = |name| verify(&open(Access::Read), &world.first, name).unwrap();
        assert!(!verified(None).is_intact() && !verified(None).is_damaged());
        assert!(verified(Some(&names[1])).is_intact());
        world
            .restore_from(open(Access::Read), Some(names[1].clone()), &world.first, false)
            .unwrap();
        let by_count = prune(&open(Access::Change), &Policy { keep: Some(1), ..Policy::default() });
        assert!(said(by_count).starts_with("nothing was removed"));
        let by_name = Policy { names: names.to_vec(), ..Policy::default() };
        assert_eq!(prune(&open(Access::Change), &by_name).unwrap().removed, *names);
    }
    world.key.clone_from(&keys[2]);
    assert_eq!(world.series(&world.backups()).plain_backups().unwrap(), [""; 0]);
    assert!(world.verify(&world.backups()).is_intact());
}

/// `backup` prints this folder as the place to which it has added.
#[test]
fn the_folder_of_a_key_is_not_taken_for_damaged_plain_backups() {
    let mut world = encrypted();
    world.back_up_checked(false).unwrap();
    let folder = world.backups().join(world.key.take().unwrap().id);
    let (series, data) = (world.series(&folder), world.dir.path().join("data"));
    let reads = [Access::Read, Access::Change].map(|access| series.open(access).is_ok());
    let writes = series.check_key(&data, false).and_then(|()| series.open(Access::Create)).is_ok();
    assert_eq!((reads, writes), ([false; 2], false));
}

#[test]
fn a_former_key_is_refused_also_beside_a_new_data_directory() {
    let mut world = encrypted();
    let former = world.key.clone();
    world.back_up_checked(false).unwrap();
    world.key = other_key();
    world.back_up_checked(true).unwrap();
    world.key = former;
    let elsewhere = record::memory();
    assert!(world.series(&world.backups()).check_key(elsewhere.path(), false).is_err());
}

#[test]
fn plain_backups_do_not_mind_a_file_named_keys() {
    let mut world = World::new();
    world.back_up_checked(false).unwrap();
    fs::write(world.backups().join("keys"), "the operator's").unwrap();
    world.series(&world.backups()).open(Access::Read).unwrap();
    world.back_up_checked(false).unwrap();
}
