//! Compares the store with the trees whose checkpoints were written to it.

mod cache;
mod cold;
mod crash;
mod damage;
mod direct;
mod index;
mod overflow;
mod scrub;
mod years;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bftfs_state::Tree;
use tempfile::TempDir;

use super::*;
use crate::data::{self, Opened};
use crate::index::space::Demand;
use crate::system::site;
use crate::{ColdReport, DataOptions, Owner, SyncPolicy};

const IDENTITY: Owner = Owner { cluster: Digest([1; 32]), replica: 0 };
const PATIENCE: Duration = Duration::from_mins(2);

fn options() -> DataOptions {
    DataOptions {
        segment_bytes: 4 * 4096,
        dead_bytes: 20_000,
        pack_bytes: 30_000,
        clean_bytes: 50_000,
        changed_entries: 20,
        ..DataOptions::new(SyncPolicy::AtStop)
    }
}

fn open(dir: &Path) -> Result<(Store, Option<LoadedCheckpoint>), DataError> {
    data::open_or_format(&site(dir), &IDENTITY, &options())
        .map(|opened| (opened.store, opened.checkpoint))
}

impl Store {
    fn cold_report(&self) -> ColdReport {
        self.blocks().report().cold.unwrap()
    }

    fn set_demand(&self, is_short: bool, needed_bytes: u64) {
        self.shared.index().space.set_demand(Demand { is_short, needed_bytes, unstored_bytes: 0 });
    }
}

fn discard_index(dir: &Path) {
    site(dir).tables.anew(Some(&dir.join("store")), 0).unwrap();
}

/// The packs and lists of a store.
fn pack_files(store: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(store).unwrap().map(|entry| entry.unwrap().path());
    paths.filter(|path| path.extension().is_some_and(|it| it == "pack" || it == "list")).collect()
}

pub(crate) type Contents = BTreeMap<Vec<u8>, Vec<u8>>;

pub(crate) fn contents_of(tree: &Tree) -> Contents {
    tree.prefix(&[])
        .map(|(key, value)| (key.to_vec(), value.try_read().unwrap().to_vec()))
        .collect()
}

pub(crate) fn load(store: &Store, checkpoint: &LoadedCheckpoint) -> Vec<Tree> {
    let mut fetch = |digest: &Digest| store.get(digest).expect("blocks are intact");
    checkpoint
        .roots
        .iter()
        .map(|root| Tree::open(*root, &mut fetch).expect("none is missing"))
        .collect()
}

/// The changes of both trees since they were last sealed.
struct Sealed {
    added: Vec<Block>,
    freed: Vec<Digest>,
    roots: [Digest; 2],
}

/// Two trees, like those of a replica, which are written to a store.
pub(crate) struct World {
    pub(crate) trees: [Tree; 2],
    pub(crate) seq: u64,
}

impl World {
    pub(crate) fn new() -> Self {
        Self { trees: [Tree::new(), Tree::new()], seq: 0 }
    }

    /// Changes both trees: short, long and equal values, and removals.
    pub(crate) fn change(&mut self) {
        let (seq, [small, large]) = (self.seq, &mut self.trees);
        for n in 0..40 {
            small.insert(&(seq * 7 + n).to_be_bytes(), vec![1; 30]);
            small.remove(&(seq * 7 + n - n / 2).to_be_bytes());
        }
        for n in 0..3 {
            large.insert(&(seq * 3 + n).to_be_bytes(), vec![(seq % 5) as u8; 9000]);
        }
        large.insert(b"same", seq.to_be_bytes().repeat(300));
        large.remove(&(seq * 3).saturating_sub(12).to_be_bytes());
    }

    fn seal(&mut self) -> Sealed {
        self.seq += 1;
        let sealed = self.trees.each_mut().map(Tree::seal);
        Sealed {
            added: sealed.iter().flat_map(|sealed| sealed.added.clone()).collect(),
            freed: sealed.iter().flat_map(|sealed| sealed.freed.clone()).collect(),
            roots: sealed.map(|sealed| sealed.root),
        }
    }

    fn write_sealed(&self, store: &mut Store, sealed: &Sealed, rewrite: bool) -> io::Result<()> {
        store.write_checkpoint(&NewCheckpoint {
            seq: self.seq,
            meta: &self.seq.to_be_bytes(),
            added: if rewrite { &[] } else { &sealed.added },
            freed: if rewrite { &[] } else { &sealed.freed },
            trees: &self.trees.each_ref().map(Tree::snapshot),
            rewrite,
        })
    }

    pub(crate) fn write(&mut self, store: &mut Store) -> io::Result<()> {
        let sealed = self.seal();
        self.write_sealed(store, &sealed, false)
    }

    /// Size of the blocks of the present trees in packs.
    fn live(&self) -> u64 {
        let trees = self.trees.each_ref().map(Tree::snapshot);
        let blocks: BTreeMap<Digest, u64> = trees
            .iter()
            .flat_map(|tree| tree.blocks().collect::<Vec<_>>())
            .map(|block| (block.digest, block.bytes.len() as u64 + 48))
            .collect();
        blocks.values().sum()
    }

    pub(crate) fn contents(&self) -> [Contents; 2] {
        self.trees.each_ref().map(contents_of)
    }
}

fn check(store: &Store, found: Option<&LoadedCheckpoint>, seq: u64, contents: &[Contents; 2]) {
    let found = found.expect("there is a checkpoint");
    assert_eq!((found.seq, found.meta.as_slice()), (seq, seq.to_be_bytes().as_slice()));
    let trees = load(store, found);
    assert!(trees.iter().map(contents_of).collect::<Vec<_>>() == contents);
    let (mut expected, shared) = (BTreeMap::<Digest, u64>::new(), &store.shared);
    for tree in trees {
        tree.snapshot().blocks().for_each(|block| *expected.entry(block.digest).or_default() += 1);
    }
    let (mut counted, mut bytes, writing) = (BTreeMap::new(), 0, shared.appender());
    for (digest, entry) in writing.entries().unwrap().map(Result::unwrap) {
        if entry.references > 0 {
            counted.insert(digest, entry.references);
            bytes += pack::size(entry.len);
        }
    }
    assert_eq!(counted, expected, "the index counts each reference");
    let index = shared.index();
    assert_eq!(index.packs.all().map(|(_, pack)| pack.sizes.referenced).sum::<u64>(), bytes);
}

/// Size of all files in the store, without its index.
fn disk_use(dir: &Path) -> u64 {
    let files = fs::read_dir(dir.join("store")).unwrap();
    let files = files.map(|file| file.unwrap().metadata().unwrap());
    files.filter(fs::Metadata::is_file).map(|file| file.len()).sum()
}

#[test]
fn each_checkpoint_is_found_again() {
    let dir = crate::system::record::memory();
    let mut world = World::new();
    let mut packs = BTreeSet::new();
    for round in 1..60 {
        let (mut store, found) = open(dir.path()).unwrap();
        assert_eq!(found.is_none(), round == 1);
        if let Some(found) = found {
            check(&store, Some(&found), world.seq, &world.contents());
            world.trees = load(&store, &found).try_into().unwrap();
        }
        for _ in 0..round % 4 {
            world.change();
            world.write(&mut store).unwrap();
        }
        packs.extend(pack_files(&dir.path().join("store")));
    }
    assert!(packs.len() > 10, "{} packs and lists", packs.len());
    assert!(pack_files(&dir.path().join("store")).len() <= 20);
}

#[test]
fn the_size_stays_below_twice_the_live_bytes_and_a_constant() {
    let dir = crate::system::record::memory();
    let (mut store, _) = open(dir.path()).unwrap();
    let mut world = World::new();
    let options = options();
    // Dead blocks, the current pack, and packs to which only the other superblock refers.
    let constant = options.dead_bytes + 8 * options.pack_bytes;
    let (mut written, mut most) = (0, 0);
    for round in 0..400_u64 {
        let (phase, tree) = (round / 100, &mut world.trees[1]);
        for n in 0..6 {
            let key = ((round * 7919 + n * 104_729) % 300).to_be_bytes();
            // The state grows, is overwritten, shrinks to a tenth, and is overwritten again.
            if phase == 2 {
                for n in 0..3 {
                    tree.remove(&((round % 100) * 3 + n).to_be_bytes());
                }
            } else {
                tree.insert(&key, [round.to_be_bytes(), n.to_be_bytes()].concat().repeat(500));
            }
        }
        let sealed = world.seal();
        written += sealed.added.iter().map(|block| block.bytes.len() as u64).sum::<u64>();
        world.write_sealed(&mut store, &sealed, false).unwrap();
        let (used, live) = (disk_use(dir.path()), world.live());
        assert!(used <= 2 * live + constant, "round {round}: {used} for {live}");
        most = most.max(used);
    }
    assert!(written > 3 * most, "{written} bytes were written, {most} used at most");
    drop(store);
    let (store, found) = open(dir.path()).unwrap();
    check(&store, found.as_ref(), world.seq, &world.contents());
}

/// The contents of all files of the store, without its index.
type Image = BTreeMap<PathBuf, Vec<u8>>;

fn image(dir: &Path) -> Image {
    let paths = fs::read_dir(dir.join("store")).unwrap().map(|entry| entry.unwrap().path());
    paths
        .filter(|path| path.is_file())
        .map(|path| (path.clone(), fs::read(path).unwrap()))
        .collect()
}

fn restore(dir: &Path, image: &Image) {
    restore_files(dir, image);
}

/// Replaces the store's files in `dir`.
fn restore_files(dir: &Path, files: &Image) {
    fs::remove_dir_all(dir.join("store")).unwrap();
    fs::create_dir(dir.join("store")).unwrap();
    for (path, bytes) in files {
        fs::write(dir.join("store").join(path.file_name().unwrap()), bytes).unwrap();
    }
}

/// Copies the data directory without its store.
fn copy_rest(from: &Path, to: &Path) {
    for dir in ["journal", "store"] {
        fs::create_dir_all(to.join(dir)).unwrap();
    }
    for file in ["identity", "kept", "journal/0000000000.segment"] {
        fs::copy(from.join(file), to.join(file)).unwrap();
    }
}

/// A store with some checkpoints.
fn used() -> (TempDir, World) {
    after(12)
}

fn after(checkpoints: u64) -> (TempDir, World) {
    let dir = crate::system::record::memory();
    let (mut store, _) = open(dir.path()).unwrap();
    let mut world = World::new();
    for _ in 0..checkpoints {
        world.change();
        world.write(&mut store).unwrap();
    }
    (dir, world)
}

#[test]
fn a_full_disk_is_an_error() {
    let dir = crate::system::record::memory();
    let (mut store, _) = open(dir.path()).unwrap();
    let pack = dir.path().join("store").join(pack::name(1));
    std::os::unix::fs::symlink("/dev/full", pack).unwrap();
    let mut world = World::new();
    world.change();
    let error = world.write(&mut store).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::StorageFull, "{error}");
    assert!(world.write(&mut store).unwrap_err().to_string().contains("accepts no more"));
}

#[test]
fn the_store_works_without_room_for_lists() {
    let (dir, mut world) = used();
    let store_dir = dir.path().join("store");
    let lists = || {
        let files = pack_files(&store_dir);
        files.into_iter().filter(|path| path.extension().unwrap() == "list")
    };
    lists().for_each(|list| fs::remove_file(list).unwrap());
    let full = |id| std::os::unix::fs::symlink("/dev/full", store_dir.join(pack::list_name(id)));
    (1..200).for_each(|id| full(id).unwrap());
    let (mut store, found) = open(dir.path()).unwrap();
    check(&store, found.as_ref(), world.seq, &world.contents());
    for _ in 0..10 {
        world.change();
        world.write(&mut store).unwrap();
    }
}

#[test]
fn space_is_freed_without_another_checkpoint() {
    let dir = crate::system::record::memory();
    let (mut store, _) = open(dir.path()).unwrap();
    let mut world = World::new();
    for n in 0..400_u64 {
        world.trees[1].insert(&n.to_be_bytes(), n.to_be_bytes().repeat(250));
    }
    world.write(&mut store).unwrap();
    // Removes most values but keeps some in each pack. Two checkpoints later nothing needs the
    // others.
    for n in (0..400_u64).filter(|n| n % 8 > 0) {
        world.trees[1].remove(&n.to_be_bytes());
    }
    let backup = store.blocks().hold();
    for n in 0..2 {
        world.trees[0].insert(&[n], vec![1; 10]);
        world.write(&mut store).unwrap();
    }
    drop(backup);
    let before = disk_use(dir.path());
    let rounds = (0..100).take_while(|_| store.reclaim().unwrap()).count();
    let (after, live) = (disk_use(dir.path()), world.live());
    assert!(rounds > 1 && rounds < 100 && after < before / 2, "{before}, then {after}: {rounds}");
    assert!(after <= 2 * live + options().dead_bytes + 3 * options().pack_bytes, "{after}, {live}");
    drop(store);
    let (store, found) = open(dir.path()).unwrap();
    check(&store, found.as_ref(), world.seq, &world.contents());
}

#[test]
fn inconsistent_changes_are_refused() {
    let (dir, mut world) = used();
    let (mut store, _) = open(dir.path()).unwrap();
    world.change();
    world.trees.each_mut().into_iter().for_each(|tree| drop(tree.seal()));
    let error = world.write(&mut store).unwrap_err();
    assert!(error.to_string().contains("was not added"), "{error}");

    let (dir, mut world) = used();
    let (mut store, _) = open(dir.path()).unwrap();
    let trees = world.trees.each_mut().map(|tree| {
        tree.seal();
        tree.snapshot()
    });
    let freed = [Digest([3; 32])];
    let checkpoint = NewCheckpoint {
        seq: 1,
        meta: &[],
        added: &[],
        freed: &freed,
        trees: &trees,
        rewrite: false,
    };
    let error = store.write_checkpoint(&checkpoint).unwrap_err();
    assert!(error.to_string().contains("more often than added"), "{error}");
}

#[test]
fn blocks_are_read_while_a_checkpoint_is_written() {
    let (dir, mut world) = used();
    let (mut store, found) = open(dir.path()).unwrap();
    let reader = store.reader();
    let (newest, done) = (Mutex::new(found.unwrap().roots[1]), AtomicBool::new(false));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            loop {
                // While the lock is held, at most one newer checkpoint can be written.
                let root = newest.lock().unwrap();
                assert!(reader.get(&root).unwrap().is_some());
                assert!(reader.get(&Digest([3; 32])).unwrap().is_none());
                if done.load(Ordering::Relaxed) {
                    break;
                }
            }
        });
        for _ in 0..30 {
            world.change();
            world.write(&mut store).unwrap();
            *newest.lock().unwrap() = world.trees[1].snapshot().root();
        }
        done.store(true, Ordering::Relaxed);
    });
}

#[test]
fn only_complete_trees_are_imported() {
    type Change = fn(&mut Vec<Block>);
    let import = |change: Change| -> Result<(), String> {
        let dir = crate::system::record::memory();
        let (mut store, _) = open(dir.path()).unwrap();
        let mut world = World::new();
        (0..5).for_each(|_| world.change());
        let sealed = world.seal();
        let mut blocks = sealed.added;
        change(&mut blocks);
        let meta = world.seq.to_be_bytes().to_vec();
        let checkpoint = LoadedCheckpoint { seq: world.seq, meta, roots: sealed.roots.to_vec() };
        store.import(checkpoint, blocks.into_iter().map(Ok)).map_err(|error| error.to_string())?;
        drop(store);
        let (store, found) = open(dir.path()).unwrap();
        check(&store, found.as_ref(), world.seq, &world.contents());
        Ok(())
    };
    assert_eq!(import(|_| {}), Ok(()));
    assert_eq!(import(|blocks| blocks.reverse()), Ok(()), "the order has no meaning");
    let refused: [(Change, &str); 3] = [
        (|blocks| drop(blocks.remove(0)), "is missing"),
        (|blocks| drop(blocks.pop()), "is missing"),
        (
            |blocks| {
                let mut other = Tree::new();
                other.insert(b"other", vec![77; 2000]);
                blocks.extend(other.seal().added);
            },
            "is not part of it",
        ),
    ];
    for (change, what) in refused {
        let error: String = import(change).unwrap_err();
        assert!(error.contains(what), "{error}");
    }
}
