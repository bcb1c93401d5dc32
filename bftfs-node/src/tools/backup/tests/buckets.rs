//! Commands on a bucket that are killed or paused at each request, and a bucket that fails.

mod daily;
mod late;
mod leftovers;
mod listings;
mod memory;
mod requests;
mod rot;
mod seeded;

use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use bftfs_store::bucket::BucketError;
use bytes::Bytes;

use self::memory::{BROKEN, BUSY, Memory, REFUSED, Request};
use super::*;
use crate::tools::backup::catalog::claim;
use crate::tools::backup::summary::name_of;

#[derive(Clone)]
enum Job {
    Backup(Arc<Certified>, HashMap<Digest, Bytes>),
    Prune,
}

impl Job {
    fn backup(world: &mut World) -> Self {
        let backup = world.checkpoint().into();
        Self::Backup(
            backup,
            world.tree.snapshot().blocks().map(|it| (it.digest, it.bytes)).collect(),
        )
    }

    fn run(&self, bucket: &Memory) -> anyhow::Result<()> {
        self.run_with(bucket, |_, _| None)
    }

    fn run_with(
        &self,
        bucket: &Memory,
        before: impl Fn(usize, &Request) -> Option<BucketError> + Send + Sync + 'static,
    ) -> anyhow::Result<()> {
        let Self::Backup(backup, blocks) = self else {
            let policy = Policy { keep: Some(1), compact: true, ..Policy::default() };
            return prune(&bucket.open_with(Access::Change, before)?, &policy).map(drop);
        };
        let dir = bucket.open_with(Access::Create, before)?;
        take(&dir, backup, &|digest| Ok(blocks[digest].clone()), None, Share::NONE)?;
        assert!(bucket.keys("backups/").iter().any(|key| key.ends_with(&name_of(backup))));
        Ok(())
    }

    /// The number of its requests.
    fn steps(&self, bucket: &Memory) -> usize {
        let copy = bucket.copy();
        self.run(&copy).unwrap();
        copy.requests.lock().len()
    }
}

/// Two backups, and a third to be made. It needs blocks that `prune` would remove, and new ones.
fn scene() -> (World, Memory, Job) {
    scene_with(2000)
}

fn scene_with(pack_bytes: u64) -> (World, Memory, Job) {
    scene_in(Memory::new(pack_bytes))
}

/// The same scene, plain and encrypted.
fn scenes() -> [(World, Memory, Job); 2] {
    [scene(), scene_in(Memory { key: Some(key(1)), ..Memory::new(2000) })]
}

fn scene_in(bucket: Memory) -> (World, Memory, Job) {
    let mut world = World::new();
    let [first, second, third] = [[1, 2, 3, 4], [1, 5, 3, 6], [7, 2, 3, 4]].map(|contents| {
        for (offset, byte) in (0..).step_by(BLOCK).zip(contents) {
            let data = vec![byte; 1000].into();
            world.execute(Operation::Write { ino: FILE, offset, data, append: false });
        }
        Job::backup(&mut world)
    });
    first.run(&bucket).and_then(|()| second.run(&bucket)).unwrap();
    (world, bucket, third)
}

#[track_caller]
fn assert_intact(world: &World, bucket: &Memory, step: usize) {
    let found = verify(&bucket.open(Access::List).unwrap(), &world.first, None).unwrap();
    assert!(found.is_intact(), "step {step}: {found:?}");
}

#[test]
fn a_command_that_is_cut_off_at_any_request_harms_no_backup() {
    scenes().into_iter().for_each(cut_off_at_each_request);
}

fn cut_off_at_each_request((world, bucket, backup): (World, Memory, Job)) {
    for job in [backup, Job::Prune] {
        // The last request only removes the lock.
        for step in 0..job.steps(&bucket) - 1 {
            let bucket = bucket.copy();
            let cut = job.run_with(&bucket, move |at, _| (at >= step).then_some(BROKEN));
            let said = format!("{:#}", cut.unwrap_err());
            assert!(said.starts_with("cannot") || said.contains("cannot be used"), "{said}");
            assert!(said.contains("again later") && !said.contains("not whole"), "{said}");
            assert_intact(&world, &bucket, step);
            bucket.unlock();
            job.run(&bucket).unwrap();
            assert_intact(&world, &bucket, step);
        }
    }
}

#[test]
fn a_command_that_pauses_at_any_request_beside_another_harms_no_backup() {
    let (mut world, bucket, backup) = scene();
    let (later, prune) = (Job::backup(&mut world), Job::Prune);
    for (paused, other, outcomes) in [
        (&backup, &later, &[true][..]),
        (&backup, &prune, &[false, true]),
        (&prune, &backup, &[false, true]),
        (&prune, &prune, &[false, true]),
    ] {
        let mut seen = BTreeSet::new();
        for step in 0..paused.steps(&bucket) {
            let (bucket, outcome) = (bucket.copy(), Arc::new(OnceLock::new()));
            let (same, other, has_run) = (bucket.clone(), other.clone(), outcome.clone());
            let meanwhile = move |at, _: &_| {
                if at == step {
                    has_run.set(other.run(&same).is_ok()).unwrap();
                }
                None
            };
            paused.run_with(&bucket, meanwhile).unwrap();
            assert_intact(&world, &bucket, step);
            assert_eq!(bucket.keys("locks/"), [""; 0]);
            seen.insert(*outcome.get().unwrap());
        }
        assert!(seen.iter().eq(outcomes), "{seen:?}");
    }
}

#[test]
fn a_command_whose_lock_was_removed_changes_nothing() {
    let (_world, bucket, backup) = scene();
    for job in [backup, Job::Prune] {
        let (before, same) = (bucket.keys(""), bucket.clone());
        let said = job.run_with(&bucket, move |_, request| {
            matches!(request, Request::Get(..)).then(|| same.unlock()).and(None)
        });
        assert!(said.unwrap_err().to_string().contains("lock of this command was removed"));
        assert_eq!(bucket.keys(""), before);
    }
}

#[test]
fn no_backup_is_added_if_a_pack_went_meanwhile() {
    let (_world, bucket, backup) = scene();
    let (pack, same) = (bucket.keys("packs/").remove(0), bucket.clone());
    let said = backup.run_with(&bucket, move |_, request| {
        let is_late = matches!(request, Request::Put(name, _) if name.starts_with("packs/"));
        is_late.then(|| same.objects.lock().remove(&pack)).and(None)
    });
    assert!(said.unwrap_err().to_string().contains(" was removed meanwhile"));
    assert_eq!(bucket.keys("backups/").len(), 2 * 2);
}

#[test]
fn only_the_lock_of_a_process_that_is_known_to_have_ended_is_removed() {
    let (_world, bucket, _) = scene();
    let own = bucket.open(Access::Read).map(|_dir| bucket.keys("locks/").remove(0)).unwrap();
    let (scope, alive) = (own.split('_').nth(4).unwrap(), std::process::id());
    // Linux gives no process this id.
    let ended = 1 << 30;
    for (pid, scope, goes) in [(alive, scope, false), (ended, "far", false), (ended, scope, true)] {
        let lock = format!("locks/read_19700101T000000Z_host_{pid}_{scope}_0");
        bucket.objects.lock().insert(lock, Bytes::new());
        assert_eq!(bucket.open(Access::Change).is_ok(), goes);
        assert_eq!(bucket.keys("locks/").is_empty(), goes);
        bucket.unlock();
    }
}

#[test]
fn a_server_that_does_not_list_a_new_lock_is_refused() {
    let bucket = Memory::new(1);
    let same = bucket.clone();
    let said =
        bucket.open_with(Access::Create, move |at, _| (at == 1).then(|| same.unlock()).and(None));
    assert!(format!("{:#}", said.unwrap_err()).contains("consistent listings"));
}

#[test]
fn a_key_that_cannot_write_can_verify() {
    let (world, bucket, _) = scene();
    let refuse = |_, it: &_| matches!(it, Request::Put(..)).then_some(REFUSED);
    let dir = bucket.open_with(Access::Read, refuse).unwrap();
    assert!(verify(&dir, &world.first, None).unwrap().is_intact());
    assert!(bucket.open_with(Access::Change, refuse).is_err() && bucket.pauses.lock().is_empty());
}

#[test]
fn passing_errors_are_retried_after_growing_pauses() {
    let (world, bucket, backup) = scene();
    for job in [backup, Job::Prune] {
        // Of every twenty requests, ten in a row fail.
        job.run_with(&bucket, |at, _| (at % 20 < 10).then_some(BUSY)).unwrap();
        assert_intact(&world, &bucket, 0);
    }
    let seconds: Vec<_> = bucket.pauses.lock().iter().map(Duration::as_secs_f32).collect();
    assert_eq!(seconds[..11], [0.25, 0.5, 1., 2., 4., 8., 16., 30., 30., 30., 0.25]);
}

#[test]
fn an_outage_at_any_request_gives_no_verdict() {
    scenes().into_iter().for_each(verify_in_each_outage);
}

fn verify_in_each_outage((world, bucket, _): (World, Memory, Job)) {
    let bucket = bucket.copy();
    assert_intact(&world, &bucket, 0);
    let steps = bucket.requests.lock().len();
    for step in 0..steps {
        let dir = bucket.open_with(Access::List, move |at, _| (at >= step).then_some(BROKEN));
        assert!(dir.and_then(|dir| verify(&dir, &world.first, None)).is_err(), "step {step}");
    }
}

#[test]
fn blocks_are_read_ahead_and_a_broken_answer_costs_only_its_block() {
    let (mut world, bucket) = (World::new(), Memory::new(u64::MAX));
    (0..200).for_each(|block| world.write(block, BLOCK));
    Job::backup(&mut world).run(&bucket).unwrap();
    let bucket = bucket.copy();
    assert_intact(&world, &bucket, 0);
    let requests = bucket.requests.lock().clone();
    assert!(requests.len() < 30, "{requests:?}");
    let verify_with = |failure: BucketError| {
        let dir = bucket.open_with(Access::Read, move |_, request| {
            matches!(request, Request::Get(_, range) if range.contains(&500_000))
                .then(|| failure.clone())
        });
        verify(&dir.unwrap(), &world.first, None)
    };
    assert_eq!(verify_with(BROKEN).unwrap().damages.len(), 1);
    for failure in [BUSY, REFUSED] {
        let found = verify_with(failure).unwrap();
        assert!(!found.is_damaged() && found.backups[0].unchecked.is_some(), "{found:?}");
        assert_eq!(found.unchecked.len(), 1);
    }
}

#[test]
fn a_bucket_gets_the_bytes_that_a_directory_gets() {
    let mut world = differences::large();
    let (bucket, home) = (Memory::new(world.pack_bytes), world.home());
    // Returns the number of reads from packs.
    let back_up = |world: &mut World| {
        let (backup, store) = (world.checkpoint(), world.reader());
        let local =
            take(&world.open(&world.backups()), &backup, &store, None, Share::NONE).unwrap();
        take(&bucket.open(Access::Create).unwrap(), &backup, &store, Some(&home), Share::NONE)
            .unwrap();
        let (mut sent, mut reads) = (0, 0);
        for request in bucket.requests.lock().drain(..) {
            match request {
                Request::Put(_, bytes) => sent += bytes as u64,
                Request::Get(name, _) => reads += usize::from(name.starts_with("packs/")),
                Request::Delete(_) | Request::List => {}
            }
        }
        assert_eq!(sent, local.written_bytes);
        reads
    };
    back_up(&mut world);
    (0..1000).for_each(|change| world.write(3 * change, 600));
    back_up(&mut world);
    assert_eq!(back_up(&mut world), 0, "the catalog knows all packs");
    let _of_another = claim(&home).unwrap();
    assert!(back_up(&mut world) > 0, "the catalog is in use");
    for (key, bytes) in &*bucket.objects.lock() {
        assert!(fs::read(world.backups().join(key)).unwrap() == *bytes, "{key}");
    }
}

#[test]
fn a_pack_that_fails_for_a_while_may_have_the_only_intact_copy() {
    let (mut world, bucket) = (World::new(), Memory::new(u64::MAX));
    (0..3).for_each(|block| world.write(block, BLOCK));
    Job::backup(&mut world).run(&bucket).unwrap();
    let old = bucket.contents().remove(0);
    let mut bytes = bucket.objects.lock()[&old].to_vec();
    bytes[BLOCK / 2] ^= 1;
    bytes[3 * BLOCK / 2] ^= 1;
    bucket.objects.lock().insert(old.clone(), bytes.into());
    let backup = world.checkpoint();
    take(&bucket.open(Access::Create).unwrap(), &backup, &world.reader(), None, Share::ALL)
        .unwrap();
    let before = bucket.keys("packs/");
    for readable in [0, BLOCK as u64] {
        let new = bucket.contents().into_iter().find(|name| *name != old).unwrap();
        let said = Job::Prune.run_with(&bucket, move |_, request| {
            matches!(request, Request::Get(name, at) if *name == new && at.end > readable)
                .then_some(BROKEN)
        });
        assert_eq!(bucket.keys("packs/"), before, "{said:?}");
        assert!(said.unwrap_err().to_string().contains("nothing was removed"));
    }
    Job::Prune.run(&bucket).unwrap();
    assert_intact(&world, &bucket, 0);
}

#[test]
fn a_backup_that_is_pruned_during_a_listing_is_no_damage() {
    let (_world, bucket, _) = scene();
    let same = bucket.clone();
    let dir = bucket.open_with(Access::List, move |_, request| {
        matches!(request, Request::Get(..)).then(|| Job::Prune.run(&same).unwrap()).and(None)
    });
    let listed = dir.unwrap().summaries().unwrap();
    assert_eq!((listed.backups.len(), listed.damages), (1, Vec::new()));
}

/// Opens the bucket. `job` runs when the command first reads in `packs/`.
fn open_beside(bucket: &Memory, job: Job) -> Directory {
    let (same, has_run) = (bucket.clone(), AtomicBool::new(false));
    let meanwhile = move |_, request: &_| {
        if matches!(request, Request::Get(name, _) if name.starts_with("packs/"))
            && !has_run.swap(true, Ordering::Relaxed)
        {
            job.run(&same).unwrap();
        }
        None
    };
    bucket.open_with(Access::Read, meanwhile).unwrap()
}

#[test]
fn verify_beside_a_backup_finds_no_damage() {
    let (world, bucket, backup) = scene();
    let found = verify(&open_beside(&bucket, backup), &world.first, None).unwrap();
    assert_intact(&world, &bucket, 0);
    assert!(!found.is_damaged(), "{:?}", found.backups.last());
}

#[test]
fn a_dry_run_beside_a_backup_advises_no_removal() {
    let (_world, bucket, backup) = scene();
    prune(&open_beside(&bucket, backup), &Policy { dry_run: true, ..Policy::default() }).unwrap();
}
