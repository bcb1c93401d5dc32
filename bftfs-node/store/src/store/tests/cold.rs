//! The rules C1 to C9 of cold packs. The bucket is a folder whose changes are recorded with those
//! of the store, so a power cut hits both.

/// Runs these tests of the present module once more, on stores that encrypt.
macro_rules! also_encrypted {
    ($($test:ident,)*) => {
        mod encrypted {
            $(#[test]
            fn $test() {
                crate::store::tests::cold::ENCRYPTS.set(true);
                super::$test();
            })*
        }
    };
}

mod doubt;
mod losses;
mod months;
mod patience;
mod purge;
mod refusals;
mod secrecy;
mod tidiness;
mod youth;

use std::cell::Cell;
use std::collections::HashSet;
use std::fmt;
use std::ops::Range;

use bftfs_dev::wait_until;
use bftfs_host::HostStore as _;
use bftfs_proto::contents::PIECE_BYTES;
use bftfs_proto::types::{Mono, Now, Wall};
use bftfs_state::{Source as _, value_digest};

use super::*;
use crate::bucket::{BucketCalls, BucketError, Buckets, NamePage, OpenBucket};
use crate::cold::reads::READERS;
use crate::layout::superblock::SLOTS;
use crate::runtime::NextStep;
use crate::system::record::{self, DiskChange, Disks, Fate};
use crate::tasks::mover::Mover;
use crate::tasks::prober::Prober;
use crate::{Site, remember_settings};

const SETTLE: Duration = Duration::from_mins(10);

thread_local! {
    /// Whether the data directories that this test opens have format 6.
    static ENCRYPTS: Cell<bool> = const { Cell::new(false) };
    /// Whether their settings have `encrypt = true`.
    static HAS_LINE: Cell<bool> = const { Cell::new(false) };
    /// The `scrub_rate` of their settings.
    static SCRUB_RATE: Cell<u64> = const { Cell::new(0) };
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mood {
    Well,
    Down,
    Lying,
    /// It is down for so many more calls.
    Stumbling(usize),
    /// It has room for so many objects.
    Small(usize),
    /// Reads of this byte fail in each of the first so many packs, as in an outage.
    Rotten(u64, u32),
    /// All reads of the first so many packs are refused for good.
    Refusing(u32),
    /// The same, with the answer of a server that is busy.
    Throttling(u32),
    /// The key may not list.
    Secretive,
    /// Calls that move blocks do not return.
    Hanging,
    /// One has begun.
    Hung,
    /// So many more calls may return.
    Rationed(usize),
}

/// A server that syncs late.
#[derive(Debug)]
struct Folder {
    disk: Disk,
    keep_dead: Duration,
    mood: parking_lot::Mutex<Mood>,
    unsynced: parking_lot::Mutex<Vec<crate::disk::DiskFile>>,
    /// The objects of all calls that have begun.
    asked: parking_lot::Mutex<Vec<String>>,
}

impl fmt::Display for Folder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.disk.dir().display().fmt(f)
    }
}

impl Folder {
    fn set(&self, mood: Mood) {
        *self.mood.lock() = mood;
    }

    fn is(&self, mood: Mood) -> bool {
        *self.mood.lock() == mood
    }

    fn enter(&self, name: &str, bytes: u64) -> Result<String, BucketError> {
        self.asked.lock().push(name.to_owned());
        if bytes > 1 && self.is(Mood::Hanging) {
            self.set(Mood::Hung);
            assert!(wait_until(PATIENCE, || !self.is(Mood::Hung)), "nothing waits for the bucket");
        }
        let has_turn = || match &mut *self.mood.lock() {
            Mood::Rationed(calls) => calls.checked_sub(1).map(|left| *calls = left).is_some(),
            _ => true,
        };
        assert!(wait_until(PATIENCE, has_turn));
        let down = || BucketError::Unavailable("503".into());
        if let Mood::Stumbling(calls @ 1..) = &mut *self.mood.lock() {
            *calls -= 1;
            return Err(down());
        }
        if self.is(Mood::Down) { Err(down()) } else { Ok(name.replace('/', "_")) }
    }

    fn objects(&self) -> Image {
        record::files(self.disk.dir())
    }
}

impl Buckets for Arc<Folder> {
    fn open(&self, _: &Path) -> io::Result<OpenBucket> {
        Ok(OpenBucket {
            objects: self.clone(),
            settle: SETTLE,
            keep_dead: self.keep_dead,
            scrub_bytes_per_second: SCRUB_RATE.get(),
            encrypt: HAS_LINE.get(),
        })
    }
}

impl BucketCalls for Folder {
    fn put(&self, name: &str, bytes: Bytes) -> Result<(), BucketError> {
        if matches!(*self.mood.lock(), Mood::Small(most) if self.objects().len() >= most) {
            return Err(BucketError::unavailable("403"));
        }
        let file = self.disk.create(&self.enter(name, bytes.len() as u64)?).unwrap();
        file.write(&bytes, 0).unwrap();
        self.unsynced.lock().push(file);
        Ok(())
    }

    fn get(&self, name: &str, range: Range<u64>) -> Result<Bytes, BucketError> {
        let len = range.end - range.start;
        let file = self.disk.open(&self.enter(name, len)?);
        let read = file.and_then(|file| file.read_vec(len.try_into().unwrap(), range.start));
        let mut bytes = read.map_err(|error| BucketError::Lost(error.to_string()))?;
        let id: u32 = name[33..43].parse().unwrap();
        match *self.mood.lock() {
            Mood::Rotten(at, packs) if range.contains(&at) && id <= packs => {
                return Err(BucketError::Broken("500".into()));
            }
            Mood::Refusing(packs) if id <= packs => return Err(BucketError::Refused("403".into())),
            Mood::Throttling(packs) if id <= packs => return Err(BucketError::unavailable("503")),
            _ => {}
        }
        if self.is(Mood::Lying) {
            bytes.fill(0xee);
        }
        Ok(bytes.into())
    }

    fn delete(&self, name: &str) -> Result<(), BucketError> {
        drop(self.disk.remove(&self.enter(name, 0)?));
        self.disk.sync_names().unwrap();
        Ok(())
    }

    /// Each page has two names.
    fn list_page(&self, tag: &str, from: Option<String>) -> Result<NamePage, BucketError> {
        if *self.mood.lock() == Mood::Secretive {
            return Err(BucketError::Refused("it may not list".into()));
        }
        let (prefix, mut files) = (self.enter(&format!("{tag}/"), 0)?, self.disk.list().unwrap());
        files.sort();
        let own = files.iter().filter_map(|file| file.strip_prefix(&prefix));
        let later = own.filter(|name| Some(*name) > from.as_deref());
        let names: Vec<_> = later.take(2).map(str::to_owned).collect();
        let next = names.get(1).cloned();
        Ok(NamePage { objects: names.into_iter().map(|name| (name, (0, 0, 0))).collect(), next })
    }

    fn close(&self) {
        self.set(Mood::Down);
    }
}

/// A store whose mover and prober take one step at a time, in virtual time.
struct ColdRig {
    store: Store,
    bucket: Arc<Folder>,
    mover: Mover,
    prober: Prober,
    now: Mono,
}

fn block(n: u8) -> Block {
    let bytes = Bytes::from(vec![n; PIECE_BYTES]);
    Block { digest: value_digest(&bytes), bytes }
}

impl ColdRig {
    fn open(dir: &Path) -> Self {
        Self::open_as(dir, "store", true)
    }

    fn open_as(dir: &Path, name: &str, cold: bool) -> Self {
        let options = DataOptions { pack_bytes: 100_000, cold, ..options() };
        Self::open_with(dir, name, options, Duration::ZERO)
    }

    fn open_with(dir: &Path, name: &str, options: DataOptions, keep_dead: Duration) -> Self {
        let (path, seal) = (dir.join(name), Seal::new(&Digest::of(name.as_bytes()).0));
        let seal = Seal { encrypts: ENCRYPTS.get(), ..seal };
        if !path.exists() {
            create(&site(&path).disk, &seal).unwrap();
        }
        [path.join("cold"), dir.join("bucket")]
            .iter()
            .for_each(|it| fs::create_dir_all(it).unwrap());
        let disk = site(dir).disk.sub("bucket");
        let (unsynced, asked) = (Vec::new().into(), Vec::new().into());
        let bucket = Arc::new(Folder { disk, keep_dead, mood: Mood::Well.into(), unsynced, asked });
        let options = DataOptions { durability: SyncPolicy::Always, ..options };
        let site = Site { buckets: Some(Arc::new(bucket.clone())), ..site(&path) };
        remember_settings(&site.disk, "/bucket".as_ref()).unwrap();
        let (mut store, _) = Store::open(&site, seal, options, site.disk.lock().unwrap()).unwrap();
        store.shared.cold.iter().for_each(|cold| cold.resume(&site.disk).unwrap());
        store.start_cold_readers().unwrap();
        Self { store, bucket, mover: Mover::default(), prober: Prober::default(), now: Mono(0) }
    }

    /// With the blocks 0 to 9, of which nine are in three full packs.
    fn filled(dir: &Path) -> (Self, World) {
        let (mut rig, mut world) = (Self::open(dir), World::new());
        rig.write(&mut world, 0..10);
        (rig, world)
    }

    fn write(&mut self, world: &mut World, blocks: Range<u8>) {
        blocks.for_each(|n| world.trees[1].insert(&[n], block(n).bytes));
        world.write(&mut self.store).unwrap();
    }

    fn work(&mut self) {
        let now = Now { mono: self.now, wall: Wall(self.now.0) };
        while self.prober.step(&self.store.shared, self.now).unwrap() == NextStep::Now {}
        while self.mover.step(&self.store.shared, || now).unwrap() == NextStep::Now {}
    }

    fn wait(&mut self) {
        let disk = &self.bucket.disk;
        self.bucket.unsynced.lock().drain(..).for_each(|file| disk.sync(&file).unwrap());
        disk.sync_names().unwrap();
        self.now.0 += self.store.shared.cold().settle_nanos();
    }

    fn settle(&mut self) -> ColdReport {
        for _ in 0..4 {
            self.work();
            self.wait();
            while self.store.reclaim().unwrap() {}
        }
        self.store.cold_report()
    }

    fn check(&self, world: &World) {
        check(&self.store, self.store.newest.as_ref(), world.seq, &world.contents());
    }
}

#[test]
fn old_packs_are_sorted_and_contents_leave_the_disk_and_then_the_bucket() {
    let (dir, mut world) = (record::memory(), World::new());
    let mut rig = ColdRig::open_as(dir.path(), "store", false);
    (0..20).for_each(|n| rig.write(&mut world, n..n + 1));
    while rig.store.reclaim().unwrap() {}
    assert!(rig.store.blocks().report().cold.is_none());
    drop(rig);
    let mut rig = ColdRig::open(dir.path());
    assert_eq!(rig.settle().packs, 6);
    assert!(disk_use(dir.path()) < 100_000, "{}", disk_use(dir.path()));
    rig.check(&world);
    (0..20).filter(|n| n % 7 > 0).for_each(|n| assert!(world.trees[1].remove(&[n])));
    (0..2).for_each(|_| rig.write(&mut world, 0..0));
    assert!(rig.settle().packs <= 1 && rig.bucket.objects().len() <= 1);
    rig.check(&world);
}

#[test]
fn c1_only_stored_packs_are_uploaded_and_no_checkpoint_waits() {
    let (dir, mut world) = (record::memory(), World::new());
    let mut rig = ColdRig::open(dir.path());
    let shared = rig.store.shared.clone();
    rig.store.blocks().hold_until(1);
    (0..10).for_each(|n| rig.store.blocks().keep_fetched(&block(n)));
    shared.appender().write_queued(usize::MAX).unwrap();
    rig.work();
    assert!(rig.bucket.objects().is_empty());
    rig.store.reclaim().unwrap();
    rig.bucket.set(Mood::Hanging);
    std::thread::scope(|scope| {
        scope.spawn(|| Mover::default().step(&shared, Now::default).unwrap());
        assert!(wait_until(PATIENCE, || rig.bucket.is(Mood::Hung)));
        (0..4).for_each(|n| rig.write(&mut world, 5 * n..5 * n + 5));
        assert!(wait_until(PATIENCE, || rig.store.cold_report().problem.is_some()), "it is slow");
        rig.bucket.set(Mood::Well);
    });
    assert_eq!(rig.settle().packs, rig.bucket.objects().len());
    rig.check(&world);
}

#[test]
fn c2_two_directories_share_a_bucket_without_harm() {
    let dir = record::memory();
    let (mut rig, world) = ColdRig::filled(dir.path());
    rig.settle();
    let objects = rig.bucket.objects();
    let (mut former, mut same) = (ColdRig::open_as(dir.path(), "former", true), World::new());
    former.write(&mut same, 0..10);
    former.settle();
    let tag = |path: PathBuf| path.file_name().unwrap().to_str().unwrap()[..32].to_owned();
    assert_eq!(rig.bucket.objects().into_keys().map(tag).collect::<HashSet<_>>().len(), 2);
    (0..10).for_each(|n| assert!(same.trees[1].remove(&[n])));
    (0..2).for_each(|_| former.write(&mut same, 0..0));
    former.settle();
    assert!(rig.bucket.objects() == objects);
    rig.check(&world);
}

#[test]
fn c3_a_pack_stays_local_until_its_object_reads_back() {
    let dir = record::memory();
    let (mut rig, world) = ColdRig::filled(dir.path());
    for mood in [Mood::Down, Mood::Lying] {
        rig.bucket.set(mood);
        let report = rig.settle();
        assert!(report.packs == 0 && report.waiting_bytes > 0 && report.problem.is_some());
    }
    rig.mover = Mover::default();
    rig.bucket.set(Mood::Well);
    rig.work();
    rig.bucket.objects().keys().for_each(|object| drop(fs::remove_file(object)));
    let cold = rig.store.cold_report().packs;
    assert_eq!(cold, 0, "none has waited");
    rig.settle();
    let report = rig.settle();
    assert_eq!((report.packs, report.waiting_bytes, report.problem), (3, 0, None));
    rig.check(&world);
}

#[test]
fn c3_c4_a_power_cut_at_any_step_loses_no_block_and_leaks_no_object() {
    let (dir, copy) = (record::memory(), record::memory());
    let (mut rig, mut world) = (ColdRig::open(dir.path()), World::new());
    let (mut model, mut history) = (Disks::of(dir.path()), BTreeMap::new());
    record::start(dir.path());
    for round in 0..9_u8 {
        for n in (0..2 * round.saturating_sub(3)).filter(|n| *n != 4) {
            world.trees[1].remove(&[n]);
        }
        rig.write(&mut world, if round < 5 { 2 * round..2 * round + 2 } else { 0..0 });
        record::mark(dir.path(), world.seq, true);
        history.insert(world.seq, world.contents());
        rig.wait();
        rig.work();
    }
    rig.settle();
    let changes = record::take(dir.path());
    let bucket = rig.bucket.disk.dir();
    let is_deletion = |it: &&_| matches!(it, DiskChange::Remove(it) if it.starts_with(bucket));
    assert!(
        changes.iter().filter(is_deletion).count() >= 2 && rig.store.contents().moved_bytes > 0
    );
    let mut durable = None;
    for (at, change) in changes.iter().enumerate() {
        model.apply(change);
        if let DiskChange::Mark(seq, _) = change {
            durable = Some(*seq);
        }
        let cases = [(Fate::Lost, None), (Fate::Torn(at as u64), None)];
        for (fate, lost) in cases.into_iter().chain(SLOTS.map(|slot| (Fate::Kept, Some(slot)))) {
            model.restore(copy.path(), fate);
            lost.inspect(|slot| fs::remove_file(copy.path().join("store").join(slot)).unwrap());
            let mut rig = ColdRig::open(copy.path());
            let cold = rig.store.cold_report().packs;
            assert!(cold <= rig.bucket.objects().len(), "step {at}: a list has no object");
            let newest = rig.store.newest.clone();
            assert!(lost.is_some() || newest.as_ref().map(|it| it.seq) >= durable);
            assert_eq!(rig.settle().packs, rig.bucket.objects().len(), "step {at}, {fate:?}");
            newest.inspect(|found| check(&rig.store, Some(found), found.seq, &history[&found.seq]));
        }
    }
}

#[test]
fn c4_pins_and_holds_keep_an_object() {
    let dir = record::memory();
    let (mut rig, mut world) = ColdRig::filled(dir.path());
    rig.settle();
    let held = rig.store.blocks().hold().unwrap();
    let round = rig.store.shared.index().packs.round();
    rig.store.shared.index().holds.pin(block(1).digest, round);
    (0..10).for_each(|n| assert!(world.trees[1].remove(&[n])));
    (0..3).for_each(|_| rig.write(&mut world, 0..0));
    assert_eq!((rig.settle().packs, rig.bucket.objects().len()), (3, 3));
    drop(held);
    assert_eq!((rig.settle().packs, rig.bucket.objects().len()), (0, 0));
    assert_eq!(rig.store.get(&block(1).digest).unwrap(), Some(block(1).bytes));
}

#[test]
fn c5_wrong_bytes_and_a_lost_object_are_damage_and_an_outage_is_not() {
    let dir = record::memory();
    let (mut rig, world) = ColdRig::filled(dir.path());
    rig.settle();
    for (mood, is_read, damaged) in
        [(Mood::Down, false, 0), (Mood::Lying, false, 1), (Mood::Well, true, 0)]
    {
        rig.bucket.set(mood);
        assert_eq!(rig.store.get(&block(4).digest).is_ok(), is_read);
        assert_eq!(rig.store.contents().damaged, damaged);
        assert_eq!(rig.store.cold_report().problem.is_some(), mood == Mood::Down);
    }
    fs::remove_file(rig.bucket.objects().keys().next().unwrap()).unwrap();
    rig.store.get(&block(0).digest).unwrap_err();
    rig.work();
    assert_eq!(rig.store.contents().damaged, 3, "all blocks of the object");
    (0..3).for_each(|n| rig.store.blocks().keep_fetched(&block(n)));
    rig.store.shared.appender().write_queued(usize::MAX).unwrap();
    assert_eq!((rig.settle().packs, rig.store.contents().damaged), (3, 0));
    rig.check(&world);
}

#[test]
fn c6_a_replica_does_not_wait_for_a_cold_block() {
    let dir = record::memory();
    let (mut rig, _) = ColdRig::filled(dir.path());
    rig.settle();
    let (blocks, Block { digest, bytes }) = (rig.store.blocks(), block(4));
    blocks.serve(|fatal| panic!("{fatal:?}"));
    for then in [Mood::Down, Mood::Well] {
        rig.bucket.set(Mood::Hanging);
        assert!(blocks.get(&digest).is_none() && blocks.is_coming(&digest) && blocks.has(&digest));
        assert!(wait_until(PATIENCE, || rig.bucket.is(Mood::Hung)));
        rig.bucket.set(then);
        assert!(wait_until(PATIENCE, || blocks.try_arrival() == Some(digest)));
        assert!(!blocks.is_coming(&digest));
    }
    assert_eq!(blocks.get(&digest), Some(bytes));
}

#[test]
fn a_damaged_list_is_made_again_from_its_object() {
    let dir = record::memory();
    let (mut rig, world) = ColdRig::filled(dir.path());
    rig.settle();
    drop(rig);
    let lists = record::files(&dir.path().join("store/cold"));
    let files = lists.keys().filter(|path| !path.ends_with("settings"));
    assert_eq!(files.inspect(|list| fs::write(list, b"damaged").unwrap()).count(), 3);
    discard_index(dir.path());
    ColdRig::open(dir.path()).check(&world);
    assert!(lists == record::files(&dir.path().join("store/cold")));
}

#[test]
fn a_short_disk_costs_a_held_checkpoint_no_object() {
    let dir = record::memory();
    let (mut rig, mut world) = ColdRig::filled(dir.path());
    assert_eq!(rig.settle().packs, 3);
    let held = rig.store.blocks().hold().unwrap();
    rig.store.set_demand(true, 0);
    // These get local copies, which do not stay.
    rig.write(&mut world, 0..6);
    (0..10).for_each(|n| assert!(world.trees[1].remove(&[n])));
    (0..2).for_each(|_| rig.write(&mut world, 0..0));
    rig.settle();
    (0..9).for_each(|n| assert_eq!(held.read(&block(n).digest).unwrap(), block(n).bytes));
    drop(held);
    assert_eq!(rig.settle().packs, 0);
}

#[test]
fn while_the_bucket_is_down_reads_take_no_room_and_pages_are_repaired() {
    let dir = record::memory();
    let (mut rig, mut world) = ColdRig::filled(dir.path());
    rig.settle();
    rig.bucket.set(Mood::Down);
    rig.write(&mut world, 10..20);
    let blocks = rig.store.blocks();
    rig.store.set_demand(true, 0);
    assert!(!blocks.has_room_for(&block(99).digest, PIECE_BYTES));
    assert!(blocks.has_room_for(&block(4).digest, PIECE_BYTES));
    assert!(blocks.has_room_for(&Digest([3; 32]), 4000));
    blocks.keep_fetched(&block(4));
    assert_eq!(rig.store.get(&block(4).digest).unwrap(), Some(block(4).bytes));
    assert_eq!(rig.store.shared.index().queue.bytes(), 0);
}

#[test]
fn the_blocks_of_a_batch_overtake_a_flood_of_reads() {
    let (dir, mut world) = (record::memory(), World::new());
    let mut rig = ColdRig::open(dir.path());
    let value = |n: u32| n.to_le_bytes().repeat(PIECE_BYTES / 4);
    (0..1000_u32).for_each(|n| world.trees[1].insert(&n.to_be_bytes(), value(n)));
    world.write(&mut rig.store).unwrap();
    assert_eq!(rig.settle().packs, 333);
    let (blocks, digest) = (rig.store.blocks(), |n| value_digest(&value(n)));
    blocks.serve(|fatal| panic!("{fatal:?}"));
    rig.bucket.set(Mood::Rationed(0));
    rig.bucket.asked.lock().clear();
    (0..990).for_each(|n| assert!(blocks.get(&digest(n)).is_none()));
    // One is far back in the queue, one was refused, and one is new.
    let mut batch = HashSet::from([700, 980, 995].map(digest));
    assert!(batch.iter().all(|it| blocks.get(it).is_none()));
    blocks.hurry_missed(&|block| batch.contains(block));
    rig.bucket.set(Mood::Rationed(READERS));
    let place = |digest: &Digest| rig.store.shared.entry(digest).unwrap().pack;
    let is_asked = |it: &Digest| {
        rig.bucket.asked.lock().iter().any(|name| name.contains(&format!("/{:010}-", place(it))))
    };
    assert!(wait_until(PATIENCE, || batch.iter().all(is_asked)));
    rig.bucket.set(Mood::Well);
    assert!(wait_until(PATIENCE, || {
        while let Some(arrived) = blocks.try_arrival() {
            batch.retain(|it| *it != arrived || blocks.get(it).is_none());
        }
        batch.is_empty()
    }));
}

#[test]
fn cleaning_of_cold_packs_takes_no_room_that_clients_need() {
    let dir = record::memory();
    let (mut rig, mut world) = ColdRig::filled(dir.path());
    assert_eq!(rig.settle().packs, 3);
    let objects = rig.bucket.objects();
    (0..9).filter(|n| n % 3 > 0).for_each(|n| assert!(world.trees[1].remove(&[n])));
    (0..2).for_each(|_| rig.write(&mut world, 0..0));
    for (needed, is_short, cleans) in [(u64::MAX, false, false), (0, true, false), (0, false, true)]
    {
        rig.store.set_demand(is_short, needed);
        rig.settle();
        assert_eq!(rig.bucket.objects() != objects, cleans, "needed: {needed}, short: {is_short}");
    }
    rig.check(&world);
}

#[test]
fn a_read_for_another_replica_costs_its_block_and_the_window_that_it_begins() {
    let dir = record::memory();
    let (mut rig, _) = ColdRig::filled(dir.path());
    assert_eq!(rig.settle().packs, 3);
    drop(rig);
    let rig = ColdRig::open(dir.path());
    let cost = |n| rig.store.reader().answer(&block(n).digest).1;
    let blocks = 10 * PIECE_BYTES as u64;
    assert_eq!(((0..10).map(cost).sum::<u64>() - blocks) >> 16, 6, "two windows for each pack");
    assert_eq!((0..10).map(cost).sum::<u64>(), blocks, "the windows are cached");
}

#[test]
fn another_replica_gets_a_block_that_only_the_cache_has() {
    let dir = record::memory();
    let (mut rig, _) = ColdRig::filled(dir.path());
    rig.settle();
    let cached = rig.store.blocks().get(&block(0).digest).unwrap();
    rig.store.shared.cold().close();
    let (answer, _) = rig.store.reader().answer(&block(0).digest);
    assert_eq!(answer.unwrap(), Some(bftfs_proto::message::Data::Block(block(0).digest, cached)));
}

#[test]
fn a_transfer_does_not_wait_for_contents_that_are_under_repair() {
    let dir = record::memory();
    let (mut rig, mut world) = ColdRig::filled(dir.path());
    world.trees[1].insert(b"short", vec![1; 20_000]);
    rig.write(&mut world, 0..0);
    rig.settle();
    let short = value_digest(&vec![1; 20_000]);
    let (blocks, lost) = (rig.store.blocks(), [block(0).digest, short, block(99).digest]);
    lost.iter().for_each(|digest| rig.store.shared.mark_lost(*digest));
    assert_eq!(lost.map(|digest| blocks.has(&digest)), [false; 3]);
    let are_under_repair = || lost.map(|digest| blocks.is_under_repair(&digest));
    assert_eq!(are_under_repair(), [true, true, false], "the last is no part of its state");
    rig.store.shared.index().counts.set_lacks_page(true);
    assert_eq!(are_under_repair(), [false; 3], "a state that cannot be loaded may need them");
}

#[test]
fn a_pinned_block_with_a_damaged_header_keeps_its_pack() {
    let (dir, mut world) = (record::memory(), World::new());
    let mut rig = ColdRig::open(dir.path());
    let shared = rig.store.shared.clone();
    (0..4).for_each(|n| rig.store.blocks().keep(&block(n)));
    shared.appender().write_queued(usize::MAX).unwrap();
    let id = shared.entry(&block(0).digest).unwrap().pack;
    shared.disk.remove(&pack::list_name(id)).unwrap();
    for n in 0..2 {
        let at = shared.entry(&block(n).digest).unwrap().at;
        shared.disk.reopen(&pack::name(id)).unwrap().write(&[0xff; 8], at - 48).unwrap();
    }
    assert!(rig.store.get(&block(0).digest).unwrap().is_some());
    while rig.store.reclaim().unwrap() {}
    rig.write(&mut world, 0..4);
    rig.check(&world);
}

#[test]
fn a_lost_object_is_checked_after_an_outage() {
    let dir = record::memory();
    let (mut rig, _) = ColdRig::filled(dir.path());
    rig.settle();
    rig.bucket.objects().keys().for_each(|object| fs::remove_file(object).unwrap());
    assert!((0..10).any(|n| rig.store.get(&block(n).digest).is_err()));
    rig.bucket.set(Mood::Down);
    rig.work();
    rig.bucket.set(Mood::Well);
    rig.work();
    assert_eq!(rig.store.contents().damaged, 3);
}

also_encrypted! {
    old_packs_are_sorted_and_contents_leave_the_disk_and_then_the_bucket,
    c2_two_directories_share_a_bucket_without_harm,
    c3_a_pack_stays_local_until_its_object_reads_back,
    c3_c4_a_power_cut_at_any_step_loses_no_block_and_leaks_no_object,
    c4_pins_and_holds_keep_an_object,
    c5_wrong_bytes_and_a_lost_object_are_damage_and_an_outage_is_not,
    c6_a_replica_does_not_wait_for_a_cold_block,
    a_damaged_list_is_made_again_from_its_object,
    a_short_disk_costs_a_held_checkpoint_no_object,
    a_read_for_another_replica_costs_its_block_and_the_window_that_it_begins,
}
