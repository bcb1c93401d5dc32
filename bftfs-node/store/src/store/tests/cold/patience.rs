//! Tools and backups outlast a bucket that fails for a while.

use std::sync::atomic::AtomicU64;

use super::*;
use crate::bucket::is_unavailable;
use crate::runtime::{Alarm, BackgroundTask, Runtime, Worker};

/// Real threads, with a clock that only sleeping advances.
#[derive(Debug)]
pub(super) struct Sleepless(pub(super) Arc<dyn Runtime>, pub(super) AtomicU64);

impl Runtime for Sleepless {
    fn now(&self) -> Now {
        Now { mono: Mono(self.1.load(Ordering::Relaxed)), ..Now::default() }
    }

    fn spawn(
        &self,
        name: &'static str,
        on: Arc<Alarm>,
        task: BackgroundTask,
    ) -> io::Result<Worker> {
        self.0.spawn(name, on, task)
    }

    fn sleep(&self, nanos: u64) {
        self.1.fetch_add(nanos, Ordering::Relaxed);
    }

    fn fill_random(&self, bytes: &mut [u8]) -> io::Result<()> {
        self.0.fill_random(bytes)
    }

    fn exit(&self, _: i32, why: &str) -> ! {
        panic!("{why}")
    }
}

#[test]
fn a_tool_waits_for_a_bucket_but_not_for_ever_and_finds_a_bad_object() {
    let dir = record::memory();
    let (mut rig, _) = ColdRig::filled(dir.path());
    rig.settle();
    let (bucket, seal) = (rig.bucket.clone(), rig.store.shared.seal);
    drop(rig);
    let mut site = site(&dir.path().join("store"));
    site.buckets = Some(Arc::new(bucket.clone()));
    site.runtime = Arc::new(Sleepless(site.runtime, AtomicU64::new(0)));
    let lock = site.disk.lock().unwrap();
    let (store, _) = Store::open_read_only(&site, seal, options(), lock).unwrap();
    let read = |mood, n| {
        bucket.set(mood);
        store.get(&block(n).digest)
    };
    assert_eq!(read(Mood::Stumbling(20), 0).unwrap(), Some(block(0).bytes));
    assert!(is_unavailable(&read(Mood::Stumbling(200), 3).unwrap_err()));
    assert_eq!(read(Mood::Rotten(0, u32::MAX), 6).unwrap_err().kind(), io::ErrorKind::InvalidData);
}

#[test]
fn a_replica_starts_although_its_index_a_list_and_that_object_are_damaged() {
    let dir = record::memory();
    let (mut rig, _) = ColdRig::filled(dir.path());
    rig.settle();
    let (bucket, seal) = (rig.bucket.clone(), rig.store.shared.seal);
    let bad = rig.store.shared.entry(&block(0).digest).unwrap().pack;
    drop(rig);
    for list in record::files(&dir.path().join("store/cold")).keys() {
        if !list.ends_with("settings") {
            fs::write(list, b"damaged").unwrap();
        }
    }
    discard_index(dir.path());
    bucket.set(Mood::Rotten(0, bad));
    let mut site = site(&dir.path().join("store"));
    site.buckets = Some(Arc::new(bucket));
    site.runtime = Arc::new(Sleepless(site.runtime, AtomicU64::new(0)));
    let (options, lock) = (DataOptions { others: true, ..options() }, site.disk.lock().unwrap());
    let (mut store, _) = Store::open(&site, seal, options, lock).unwrap();
    store.start_cold_readers().unwrap();
    assert!(store.get(&block(0).digest).is_err());
    assert_eq!(store.get(&block(3).digest).unwrap(), Some(block(3).bytes));
}

#[test]
fn a_backup_waits_for_a_bucket_until_the_store_is_closed() {
    let dir = record::memory();
    let (mut rig, _) = ColdRig::filled(dir.path());
    rig.settle();
    let held = rig.store.blocks().hold().unwrap();
    rig.bucket.set(Mood::Stumbling(2));
    assert_eq!(held.read_patiently(&block(0).digest).unwrap(), block(0).bytes);
    rig.store.shared.cold().close();
    assert!(is_unavailable(&held.read_patiently(&block(3).digest).unwrap_err()));
}

also_encrypted! {
    a_tool_waits_for_a_bucket_but_not_for_ever_and_finds_a_bad_object,
    a_replica_starts_although_its_index_a_list_and_that_object_are_damaged,
    a_backup_waits_for_a_bucket_until_the_store_is_closed,
}
