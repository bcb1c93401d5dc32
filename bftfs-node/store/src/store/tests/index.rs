//! The index on disk: stale, damaged and wrong ones, and what keeps blocks without references.

use bftfs_dev::wait_until;
use bftfs_host::HostStore as _;
use bftfs_state::{OpenError, Source as _};

use super::*;
use crate::disk::IdentityFile;
use crate::index::damaged;
use crate::system::record;
use crate::tasks::audit::Audit;

fn advance(world: &mut World, store: &mut Store, checkpoints: u64) {
    for _ in 0..checkpoints {
        world.change();
        world.write(store).unwrap();
    }
}

fn index_files(dir: &Path) -> Image {
    let mut files = record::files(&dir.join("store/index"));
    // fjall's journal is a long hole.
    files.values_mut().filter(|bytes| bytes.len() > 1 << 20).for_each(Vec::clear);
    files
}

fn put_back(dir: &Path, index: &Image) {
    discard_index(dir);
    for (path, bytes) in index {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, bytes).unwrap();
    }
}

#[test]
fn a_start_after_a_close_visits_no_block() {
    let (dir, world) = used();
    open(dir.path()).unwrap().0.close().unwrap();
    let (store, found) = open(dir.path()).unwrap();
    assert!(store.shared.index().changed.len() == 0 && !store.stamp.packs.is_empty());
    check(&store, found.as_ref(), world.seq, &world.contents());
}

#[test]
fn an_index_of_any_other_time_catches_up_or_is_rebuilt() {
    let (dir, mut world) = after(1);
    let mut times = Vec::new();
    for checkpoints in [1, 1, 2, 9, 30, 1] {
        let (mut store, _) = open(dir.path()).unwrap();
        advance(&mut world, &mut store, checkpoints);
        let live = store.live();
        store.close().unwrap();
        drop(open(dir.path()).unwrap());
        times.push((index_files(dir.path()), image(dir.path()), world.seq, world.contents(), live));
    }
    let mut kept = 0;
    for (index, ..) in &times {
        for (_, packs, seq, contents, live) in &times {
            restore(dir.path(), packs);
            put_back(dir.path(), index);
            let roomy = DataOptions { changed_entries: 1 << 20, ..options() };
            let Opened { store, checkpoint, .. } =
                data::open(&site(dir.path()), &IDENTITY, &roomy).unwrap();
            check(&store, checkpoint.as_ref(), *seq, contents);
            assert_eq!(store.live(), *live);
            kept += usize::from(!store.stamp.packs.is_empty());
        }
    }
    assert!(times.len() < kept && kept < 21, "{kept} were not rebuilt");
}

#[test]
fn damage_to_any_file_of_the_index_hides_no_block() {
    let (dir, world) = used();
    open(dir.path()).unwrap().0.close().unwrap();
    drop(open(dir.path()).unwrap());
    let (index, blocks) = (index_files(dir.path()), damage::blocks_of(&world));
    for (path, bytes) in &index {
        for at in (0..bytes.len()).step_by(bytes.len() / 7 + 1).map(Some).chain([None]) {
            let mut damaged = index.clone();
            match at {
                Some(at) => damaged.get_mut(path).unwrap()[at] ^= 1,
                None => drop(damaged.remove(path)),
            }
            put_back(dir.path(), &damaged);
            // The first run may fail, or end in a panic of fjall.
            let hides = std::panic::catch_unwind(|| {
                let (store, _) = open(dir.path()).unwrap();
                if let Ok(mut audit) = Audit::new(&store.shared) {
                    while let Ok(Some(_)) = audit.advance() {}
                }
                blocks.keys().any(|digest| matches!(store.get(digest), Ok(None)))
            });
            assert!(!matches!(hides, Ok(true)), "{} at {at:?}", path.display());
            let (store, found) = open(dir.path()).unwrap();
            check(&store, found.as_ref(), world.seq, &world.contents());
        }
    }
}

#[test]
fn scrubbing_finds_a_wrong_count_and_has_all_counted_again() {
    for references in [0, 2] {
        let (dir, world) = used();
        let (mut store, found) = open(dir.path()).unwrap();
        let (shared, root) = (store.shared.clone(), world.trees[1].snapshot().root());
        shared.appender().update(root, |entry, _| entry.references = references).unwrap();
        store.blocks().scrub();
        assert!(wait_until(PATIENCE, || store.blocks().report().scrub.finished == 1));
        assert_eq!(store.blocks().report().scrub.damaged, 1);
        assert!(!shared.index().may_remove(1));
        store.reclaim().unwrap();
        assert!(shared.index().may_remove(1));
        check(&store, found.as_ref(), world.seq, &world.contents());
    }
}

#[test]
fn a_held_checkpoint_stays_until_the_disk_runs_short() {
    let (dir, mut world) = used();
    let (mut store, _) = open(dir.path()).unwrap();
    let (held, blocks) = (store.blocks().hold().unwrap(), damage::blocks_of(&world));
    assert_eq!(held.seq(), world.seq);
    advance(&mut world, &mut store, 40);
    assert!(blocks.keys().all(|digest| held.read(digest).is_ok()));
    store.set_demand(true, 0);
    advance(&mut world, &mut store, 2);
    assert!(blocks.keys().any(|digest| held.read(digest).is_err()));
}

#[test]
fn a_transfer_keeps_its_blocks_over_a_crash_until_another_checkpoint_is_stored() {
    let (dir, mut world) = used();
    let mut other = Tree::new();
    (0..100_u8).for_each(|n| other.insert(&[n], vec![n; 2000]));
    let fetched = other.seal();
    let (mut store, _) = open(dir.path()).unwrap();
    let blocks = store.blocks();
    blocks.hold_until(1000);
    fetched.added.iter().for_each(|block| blocks.keep_fetched(block));
    assert!(!blocks.has_subtree(&fetched.root));
    blocks.note_subtree(&fetched.root);
    assert!(wait_until(PATIENCE, || blocks.has_subtree(&fetched.root)));
    store.reclaim().unwrap();
    drop(store);

    let (mut store, _) = open(dir.path()).unwrap();
    while store.reclaim().unwrap() {}
    let blocks = store.blocks();
    assert!(fetched.added.iter().all(|block| blocks.has(&block.digest)));
    assert!(blocks.has_subtree(&fetched.root));
    advance(&mut world, &mut store, 2);
    assert!(!blocks.has(&fetched.added[50].digest) && !blocks.has_subtree(&fetched.root));
    let root = world.trees[1].snapshot().root();
    assert!(blocks.has_subtree(&root));
    blocks.distrust(world.seq, &OpenError::Missing(Digest([3; 32])));
    assert!(!blocks.has_subtree(&root));
}

#[test]
fn more_damage_than_is_remembered_is_repaired() {
    let (dir, mut world) = after(0);
    let among_others = DataOptions { others: true, ..options() };
    let mut store = data::open(&site(dir.path()), &IDENTITY, &among_others).unwrap().store;
    for n in 0..2 * damaged::REMEMBERED_MAX {
        world.trees[1].insert(&n.to_be_bytes(), n.to_be_bytes().repeat(100));
    }
    world.write(&mut store).unwrap();
    let (intact, mut reports) = (damage::blocks_of(&world), store.take_damaged().unwrap());
    for (path, bytes) in image(dir.path()).iter().filter(|(_, bytes)| bytes.len() > 10_000) {
        fs::write(path, vec![0; bytes.len()]).unwrap();
    }
    let lost = intact.keys().filter(|digest| store.get(digest).is_err()).count();
    assert!(lost > damaged::REMEMBERED_MAX && store.contents().damaged == damaged::REMEMBERED_MAX);
    let blocks = store.blocks();
    assert!(wait_until(PATIENCE, || {
        blocks.repeat_repairs();
        damage::drain(&mut reports).iter().for_each(|digest| blocks.keep_fetched(&intact[digest]));
        store.reclaim().unwrap();
        blocks.report().scrub.finished > 0 && store.contents().damaged == 0
    }));
    check(&store, store.newest.as_ref(), world.seq, &world.contents());
}

#[test]
fn a_single_replica_finds_lost_blocks_in_a_pack_that_is_put_back() {
    let (dir, mut world) = after(0);
    let (mut store, _) = open(dir.path()).unwrap();
    world.trees[1].insert(b"key", vec![7; 2000]);
    world.write(&mut store).unwrap();
    let digest = bftfs_state::value_digest(&[7; 2000]);
    let entry = store.shared.entry(&digest).unwrap();
    drop(store);
    let path = dir.path().join("store").join(pack::name(entry.pack));
    let intact = fs::read(&path).unwrap();
    let mut damaged = intact.clone();
    damaged[usize::try_from(entry.at).unwrap() - 1] ^= 1;
    fs::write(&path, damaged).unwrap();
    let (store, _) = open(dir.path()).unwrap();
    assert!(store.get(&digest).is_err());
    store.close().unwrap();

    fs::write(&path, intact).unwrap();
    let (store, found) = open(dir.path()).unwrap();
    check(&store, found.as_ref(), world.seq, &world.contents());
}

#[test]
fn a_single_replica_lists_an_absent_pack_until_it_is_put_back() {
    let (dir, world) = used();
    let whole = image(dir.path());
    for (path, bytes) in whole.iter().filter(|(path, _)| path.extension().unwrap() == "pack") {
        restore(dir.path(), &whole);
        fs::remove_file(path).unwrap();
        for _ in 0..2 {
            let (mut store, _) = open(dir.path()).unwrap();
            while store.reclaim().unwrap() {}
            (0..2).for_each(|_| store.commit().unwrap());
            store.close().unwrap();
            // The first try to put it back is interrupted.
            fs::write(path, []).unwrap();
        }
        fs::write(path, bytes).unwrap();
        let (store, found) = open(dir.path()).unwrap();
        check(&store, found.as_ref(), world.seq, &world.contents());
    }
}

#[test]
fn obsolete_packs_are_removed_although_the_index_cannot_be_written() {
    let (dir, mut world) = used();
    let (mut store, _) = open(dir.path()).unwrap();
    while store.obsolete.is_empty() {
        advance(&mut world, &mut store, 1);
    }
    let before = disk_use(dir.path());
    store.shared.index().changed.distrust_stamp();
    store.shared.close_table();
    assert!(store.commit().is_err());
    assert!(disk_use(dir.path()) + options().pack_bytes / 2 < before);
    drop(store);
    let (store, found) = open(dir.path()).unwrap();
    check(&store, found.as_ref(), world.seq, &world.contents());
}

#[test]
fn what_is_written_after_a_checkpoint_was_held_is_cleaned() {
    let (dir, mut world) = used();
    let (mut store, _) = open(dir.path()).unwrap();
    let (held, blocks) = (store.blocks().hold().unwrap(), damage::blocks_of(&world));
    let before = store.size();
    for n in 100..200 {
        world.trees[1].insert(b"often", vec![n; 20_000]);
        world.trees[1].insert(b"again", vec![n % 5; 600]);
        world.write(&mut store).unwrap();
    }
    assert!(store.size() < before + 10 * 20_000, "{} after {before}", store.size());
    assert!(blocks.keys().all(|digest| held.read(digest).is_ok()));
}

/// Has the store fetch 200 kB for the state at `seq`, and become idle.
pub(super) fn fetch(store: &mut Store, seq: u64) -> Vec<Block> {
    let mut other = Tree::new();
    (0..100_u8).for_each(|n| other.insert(&[n], vec![n; 2000]));
    let fetched = other.seal().added;
    store.blocks().hold_until(seq);
    fetched.iter().for_each(|block| store.blocks().keep_fetched(block));
    store.shared.appender().write_queued(usize::MAX).unwrap();
    while store.reclaim().unwrap() {}
    fetched
}

#[test]
fn a_transfer_of_an_older_state_than_the_stored_one_keeps_its_blocks() {
    let (dir, world) = used();
    let (mut store, _) = open(dir.path()).unwrap();
    assert!(fetch(&mut store, world.seq - 1).iter().all(|it| store.blocks().has(&it.digest)));
}

#[test]
fn a_transfer_that_has_filled_the_disk_begins_anew() {
    let (dir, world) = used();
    fetch(&mut open(dir.path()).unwrap().0, 1000);
    let (before, no_room) =
        (disk_use(dir.path()), DataOptions { pack_bytes: 1 << 60, ..options() });
    let opened = data::open(&site(dir.path()), &IDENTITY, &no_room).unwrap();
    assert!(disk_use(dir.path()) + 140_000 < before);
    check(&opened.store, opened.checkpoint.as_ref(), world.seq, &world.contents());
}

#[test]
fn a_start_on_a_full_disk_frees_what_a_transfer_left_although_the_index_is_lost() {
    let (dir, world) = used();
    fetch(&mut open(dir.path()).unwrap().0, 1000);
    discard_index(dir.path());
    let before = disk_use(dir.path());
    let no_room = DataOptions { pack_bytes: 1 << 60, others: true, ..options() };
    let opened = data::open(&site(dir.path()), &IDENTITY, &no_room).unwrap();
    assert!(disk_use(dir.path()) + 140_000 < before);
    check(&opened.store, opened.checkpoint.as_ref(), world.seq, &world.contents());
}

#[test]
fn tools_need_no_temporary_directory() {
    const NAME: &str = "store::tests::index::tools_need_no_temporary_directory";
    const DATA: &str = "BFTFS_TEST_DATA";
    // Only another process can have another environment.
    let Some(dir) = std::env::var_os(DATA).map(PathBuf::from) else {
        let (dir, _) = used();
        let mut child = std::process::Command::new(std::env::current_exe().unwrap());
        child.args(["--exact", NAME]).env(DATA, dir.path()).env("TMPDIR", dir.path().join("none"));
        let said = String::from_utf8(child.output().unwrap().stdout).unwrap();
        assert!(said.contains(" 1 passed"), "{said}");
        return;
    };
    let seal = Seal::new(&IdentityFile::read(&site(&dir).disk, &IDENTITY).unwrap().secret);
    let tool = DataOptions { read_only: true, changed_entries: 1, ..options() };
    let (path, lock) = (site(&dir).sub("store"), site(&dir).disk.lock().unwrap());
    assert!(verify::verify(&path, seal, tool, lock.clone(), &mut |_, _| {}).unwrap().is_empty());
    let (store, found) = Store::open_read_only(&path, seal, tool, lock).unwrap();
    assert!(store.shared.index().changed.len() > 3, "the index stays in memory");
    assert!(load(&store, &found.unwrap()).iter().all(|tree| !contents_of(tree).is_empty()));
}

#[test]
fn a_damaged_block_is_looked_up_once_for_each_checkpoint() {
    let (dir, world) = used();
    open(dir.path()).unwrap().0.close().unwrap();
    let (store, _) = open(dir.path()).unwrap();
    let shared = &store.shared;
    shared.mark_lost(world.trees[1].snapshot().root());
    shared.appender().review_damage().unwrap();
    // Any further lookup fails.
    shared.close_table();
    shared.appender().review_damage().unwrap();
    shared.index().next_round();
    shared.appender().review_damage().unwrap_err();
}

#[test]
fn a_single_replica_on_a_full_disk_frees_the_blocks_of_an_unfinished_checkpoint() {
    let (dir, world) = used();
    let (store, mut next) = (open(dir.path()).unwrap().0, Tree::new());
    (0..100_u8).for_each(|n| next.insert(&[n], vec![n; 2000]));
    next.seal().added.iter().for_each(|block| store.blocks().keep(block));
    store.shared.appender().write_queued(usize::MAX).unwrap();
    drop(store);
    let (before, no_room) =
        (disk_use(dir.path()), DataOptions { pack_bytes: 1 << 60, ..options() });
    let opened = data::open(&site(dir.path()), &IDENTITY, &no_room).unwrap();
    assert!(disk_use(dir.path()) + 140_000 < before);
    check(&opened.store, opened.checkpoint.as_ref(), world.seq, &world.contents());
}
