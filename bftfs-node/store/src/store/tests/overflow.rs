//! More damage than is remembered.

use bftfs_host::HostStore as _;
use bftfs_proto::types::Now;
use bftfs_state::{Source as _, value_digest};

use super::*;
use crate::index::damaged::REMEMBERED_MAX;
use crate::runtime::{NextStep, SECOND};
use crate::system::record;
use crate::tasks::scrub::Scrubber;

const VALUES: usize = 3 * REMEMBERED_MAX;

fn value(n: usize) -> Block {
    let bytes = Bytes::from(n.to_be_bytes().repeat(100));
    Block { digest: value_digest(&bytes), bytes }
}

/// No task runs, and the values fill one pack.
fn open_still(dir: &Path, others: bool) -> Store {
    let (site, seal) = (site(&dir.join("store")), Seal::new(&[7; 32]));
    if !site.disk.dir().exists() {
        create(&site.disk, &seal).unwrap();
    }
    let pack_bytes = VALUES as u64 * pack::size(800);
    let options = DataOptions { others, pack_bytes, scrub_bytes_per_second: 0, ..options() };
    Store::open(&site, seal, options, site.disk.lock().unwrap()).unwrap().0
}

/// Also returns the path of that pack.
fn filled(dir: &Path, others: bool) -> (Store, World, PathBuf) {
    let (mut store, mut world) = (open_still(dir, others), World::new());
    for n in 0..VALUES {
        world.trees[1].insert(&n.to_be_bytes(), value(n).bytes);
    }
    let mut sealed = world.seal();
    sealed.added.sort_by_key(|block| block.digest != value_digest(&block.bytes));
    world.write_sealed(&mut store, &sealed, false).unwrap();
    let id = store.shared.entry(&value(0).digest).unwrap().pack;
    (store, world, dir.join("store").join(pack::name(id)))
}

#[test]
fn blocks_that_nobody_has_hold_up_neither_a_scrub_nor_other_repairs() {
    let dir = record::memory();
    let (mut store, _world, path) = filled(dir.path(), true);
    fs::write(&path, vec![0xee; fs::read(&path).unwrap().len()]).unwrap();
    let (blocks, mut reports) = (store.blocks(), store.take_damaged().unwrap());
    let mut now = Now::default();
    let mut scrubber = Scrubber::resume(&store.shared, Tier::Local, now);
    let mut work = || {
        now.mono.0 += 10 * SECOND;
        while scrubber.step(&store.shared, now).unwrap() == NextStep::Now {}
        blocks.report().scrub
    };
    blocks.scrub();
    let ended = (0..10).map(|_| work()).find(|scrub| scrub.finished == 1);
    assert_eq!(ended.unwrap().damaged, VALUES as u64);
    let elsewhere: Vec<_> = (0..VALUES).step_by(10).map(value).collect();
    for _ in 0..30 {
        work();
        let asked = damage::drain(&mut reports);
        assert!(asked.len() <= 2 * REMEMBERED_MAX && store.contents().damaged > 0);
        let sent = elsewhere.iter().filter(|block| asked.contains(&block.digest));
        sent.for_each(|block| blocks.keep_fetched(block));
        store.shared.appender().write_queued(usize::MAX).unwrap();
        blocks.repeat_repairs();
    }
    assert_eq!((work().passes, work().running), (2, false));
    assert!(elsewhere.iter().all(|block| store.get(&block.digest).is_ok()));
}

#[test]
fn a_single_replica_keeps_a_short_pack_for_lost_blocks_that_it_has_forgotten() {
    let dir = record::memory();
    let (store, mut world, path) = filled(dir.path(), false);
    drop(store);
    fs::write(&path, "").unwrap();
    let mut store = open_still(dir.path(), false);
    for _ in 0..VALUES / REMEMBERED_MAX {
        assert_eq!((path.exists(), store.contents().damaged), (true, REMEMBERED_MAX));
        let known = store.shared.index().damaged.digests().clone();
        for n in (0..VALUES).filter(|n| known.contains(&value(*n).digest)) {
            assert!(world.trees[1].remove(&n.to_be_bytes()));
        }
        (0..2).for_each(|_| world.write(&mut store).unwrap());
        while store.reclaim().unwrap() {}
    }
    assert!(!path.exists());
}

#[test]
fn verify_sends_a_single_replica_to_no_others() {
    let dir = record::memory();
    let (store, _world, path) = filled(dir.path(), false);
    let (site, seal) = (site(store.shared.disk.dir()), store.shared.seal);
    drop(store);
    fs::remove_file(path).unwrap();
    for others in [true, false] {
        let (options, lock) = (DataOptions { others, ..options() }, site.disk.lock().unwrap());
        let damages = verify::verify(&site, seal, options, lock, &mut |_, _| {}).unwrap();
        assert_eq!(damages.iter().any(|it| it.remedy.contains("the others")), others);
    }
}
