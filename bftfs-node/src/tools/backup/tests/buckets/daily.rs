//! A daily backup costs what the day added, in a directory and in a bucket.

use std::cell::Cell;
use std::io;
use std::sync::atomic::AtomicU64;

use bftfs_fs::Response;
use bftfs_store::bucket::Stamp;

use super::*;
use crate::tools::backup::folder::{Folder, FolderCalls, NewFile};

const FILES: u64 = 20;
const FILE_BLOCKS: u64 = 4;
const BLOCK_BYTES: usize = 600;

/// Counts the bytes that are read.
#[derive(Debug)]
struct Counted(Folder, Arc<AtomicU64>);

impl FolderCalls for Counted {
    fn shown(&self, name: &str) -> String {
        self.0.shown(name)
    }
    fn names(&self) -> anyhow::Result<Vec<String>> {
        self.0.names()
    }
    fn stamp(&self, name: &str) -> Option<Stamp> {
        self.0.stamp(name)
    }
    fn stored_size(&self, name: &str) -> anyhow::Result<u64> {
        self.0.size(name)
    }
    fn read_stored(&self, name: &str, at: u64, len: usize) -> io::Result<Bytes> {
        self.1.fetch_add(len as u64, Ordering::Relaxed);
        self.0.read(name, at, len)
    }
    fn begin_stored(self: Arc<Self>) -> io::Result<Box<dyn NewFile>> {
        self.0.begin(None)
    }
    fn remove(&self, name: &str) -> io::Result<()> {
        self.0.remove(name)
    }
    fn remove_unfinished(&self) -> io::Result<()> {
        self.0.remove_unfinished()
    }
    fn sync_names(&self) -> io::Result<()> {
        self.0.sync_names()
    }
    fn is_remote(&self) -> bool {
        self.0.is_remote()
    }
}

/// Adds a dated directory.
fn add_day(world: &mut World, day: u64) {
    let (name, mode, mask) = (format!("{day:04}").into(), 0o755, 0);
    let made = |response| match response {
        Response::Attributes(attributes) => attributes.ino,
        other => panic!("{other:?}"),
    };
    let parent = made(world.answer(Operation::Mkdir { parent: ROOT, name, mode }));
    for file in 0..FILES {
        let (name, exclusive, truncate) = (file.to_string().into(), true, false);
        let create = Operation::Create { parent, name, mode, mask, exclusive, truncate };
        let ino = made(world.answer(create));
        for offset in (0..FILE_BLOCKS).map(|block| block * BLOCK as u64) {
            let data = world.time.to_le_bytes().repeat(BLOCK_BYTES / 8).into();
            world.execute(Operation::Write { ino, offset, data, append: false });
        }
    }
}

/// The bytes that the backup of a day reads from the replica and from the packs, and that it adds
/// to the backups and to the catalog.
fn cost(world: &mut World, mut dir: Directory) -> [u64; 4] {
    let (backup, home) = (world.checkpoint(), world.home());
    let blocks: HashMap<_, _> =
        world.tree.snapshot().blocks().map(|it| (it.digest, it.bytes)).collect();
    let (of_replica, of_packs) = (Cell::new(0), Arc::<AtomicU64>::default());
    let read = |digest: &Digest| {
        of_replica.set(of_replica.get() + blocks[digest].len() as u64);
        Ok(blocks[digest].clone())
    };
    let tables = || {
        let mut files = if home.exists() { record::files(&home) } else { [].into() };
        files.retain(|path, _| path.parent().unwrap().ends_with("tables"));
        files
    };
    dir.folders.packs = Folder::plain(Counted(dir.folders.packs.clone(), of_packs.clone()));
    let before = tables();
    let stored = take(&dir, &backup, &read, Some(&home), Share::NONE).unwrap().written_bytes;
    let new = tables().into_iter().filter(|(path, _)| !before.contains_key(path));
    let catalog = new.map(|(_, bytes)| bytes.len() as u64).sum();
    [of_replica.get(), of_packs.load(Ordering::Relaxed), stored, catalog]
}

/// The costs of a day, when the archive has 10 days and when it has 100.
fn costs(open: impl Fn(&World) -> Directory) -> [[u64; 4]; 2] {
    let mut world = World::new();
    [(0, 10), (15, 100)].map(|(from, to)| {
        (from..to).for_each(|day| add_day(&mut world, day));
        let days = [0, 1, 2, 3, 4].map(|day| {
            add_day(&mut world, to + day);
            let dir = open(&world);
            cost(&mut world, dir)
        });
        // The first backup catches up. In a bucket, the next one checks what that has sent.
        let all = |part: usize| days[2..].iter().map(move |day| day[part]);
        let [of_replica, of_packs, stored] = [0, 1, 2].map(|part| all(part).max().unwrap());
        // From time to time, a thread merges the tables of the catalog.
        [of_replica, of_packs, stored, all(3).min().unwrap()]
    })
}

#[track_caller]
fn assert_level([early, late]: [[u64; 4]; 2]) {
    println!("{early:?}, then {late:?}");
    assert!(early.iter().zip(late).all(|(early, late)| late <= 2 * early), "{early:?} {late:?}");
    assert!(early.iter().all(|bytes| *bytes > 0), "{early:?}");
}

#[test]
fn a_day_costs_no_more_in_a_bucket_that_has_grown_tenfold() {
    let bucket = Memory::new(1 << 20);
    assert_level(costs(|_| bucket.open(Access::Create).unwrap()));
}

#[test]
fn a_day_costs_only_more_lists_in_a_directory_that_has_grown_tenfold() {
    let [early, mut late] = costs(|world| world.open(&world.backups()));
    println!("{} bytes of packs were read", late[1]);
    // Both lists of each pack are checked, and have 36 bytes for each block.
    late[1] = late[1].saturating_sub(90 * FILES * FILE_BLOCKS * 2 * 36);
    assert_level([early, late]);
}
