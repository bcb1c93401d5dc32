//! Deletions that take effect after their `prune` has ended.

use super::*;

#[test]
fn a_deletion_that_comes_after_later_commands_harms_no_backup() {
    // With a pack for each block, a later backup makes the same packs again.
    for (pack_bytes, is_killed) in [(1, false), (1, true), (2000, false), (2000, true)] {
        let (world, bucket, backup) = scene_with(pack_bytes);
        for (step, pack) in bucket.keys("packs/").into_iter().enumerate() {
            let (bucket, sent) = (bucket.copy(), Arc::new(OnceLock::new()));
            let delayed = sent.clone();
            let pruned = Job::Prune.run_with(&bucket, move |_, request| {
                let is_it = matches!(request, Request::Delete(name) if *name == pack);
                let is_first = is_it && delayed.set(pack.clone()).is_ok();
                (is_first || is_killed && delayed.get().is_some()).then_some(BUSY)
            });
            let Some(pack) = sent.get() else { continue };
            assert_eq!(pruned.is_err(), is_killed);
            bucket.unlock();
            for job in [&backup, &Job::Prune] {
                job.run(&bucket).unwrap();
                let late = bucket.copy();
                late.objects.lock().remove(pack);
                assert_intact(&world, &late, step);
            }
            assert_eq!((bucket.keys(pack).len(), bucket.keys("doomed/").len()), (0, 1));
        }
    }
}

#[test]
fn prune_moves_needed_blocks_out_of_packs_whose_marks_came_late() {
    let (world, bucket, _) = scene();
    Job::Prune.run(&bucket).unwrap();
    let packs = bucket.keys("packs/");
    let marks = packs.iter().map(|pack| (pack.replace("packs/", "doomed/") + "_0", Bytes::new()));
    bucket.objects.lock().extend(marks);
    Job::Prune.run(&bucket).unwrap();
    assert!(packs.iter().all(|pack| bucket.keys(pack).is_empty()));
    assert_intact(&world, &bucket, 0);
}

#[test]
fn a_bucket_that_takes_only_the_lock_is_pruned() {
    let (world, bucket, _) = scene_with(1);
    let before = bucket.keys("packs/").len();
    let full = |_, request: &_| {
        matches!(request, Request::Put(name, _) if !name.starts_with("locks/")).then_some(REFUSED)
    };
    Job::Prune.run_with(&bucket, full).unwrap();
    assert!(bucket.keys("packs/").len() < before);
    assert_intact(&world, &bucket, 0);
}
