//! False answers: a listing without backups, an upload that stores nothing.

use parking_lot::Mutex;

use super::*;

#[test]
fn prune_removes_nothing_that_a_backup_needs_which_one_listing_has_left_out() {
    let (world, bucket, _) = scene();
    let (policy, mut refusals) = (Policy { keep: Some(5), ..Policy::default() }, 0);
    for step in 0..Job::Prune.steps(&bucket) {
        let bucket = bucket.copy();
        let (same, hidden) = (bucket.clone(), Arc::new(Mutex::new(Vec::new())));
        let away = hidden.clone();
        let dir = bucket.open_with(Access::Change, move |at, request| {
            let mut objects = same.objects.lock();
            objects.extend(away.lock().drain(..));
            if at == step && matches!(request, Request::List) {
                away.lock().extend(objects.extract_if(.., |key, _| key.starts_with("backups/")));
            }
            None
        });
        let said = dir.and_then(|dir| prune(&dir, &policy)).err();
        refusals += usize::from(said.is_some_and(|why| why.to_string().contains("two listings")));
        bucket.objects.lock().extend(hidden.lock().drain(..));
        assert_eq!(bucket.keys("backups/").len(), 2 * 2);
        assert_intact(&world, &bucket, step);
    }
    assert!(refusals > 0);
}

#[test]
fn prune_removes_no_pack_in_favour_of_one_that_the_server_has_only_acknowledged() {
    for (world, bucket, _) in scenes() {
        let mut refusals = [0; 2];
        for (step, is_lost) in
            (0..Job::Prune.steps(&bucket)).flat_map(|it| [(it, true), (it, false)])
        {
            let bucket = bucket.copy();
            let (same, before) = (bucket.clone(), Mutex::new(Vec::new()));
            let pruned = Job::Prune.run_with(&bucket, move |at, _| {
                let packs = same.keys("packs/");
                if at == step + 1 {
                    for new in packs.iter().filter(|key| !before.lock().contains(*key)) {
                        let mut objects = same.objects.lock();
                        let mut bytes = objects.remove(new).unwrap().to_vec();
                        bytes[0] ^= 1;
                        objects.extend((!is_lost).then(|| (new.clone(), bytes.into())));
                    }
                }
                *before.lock() = packs;
                None
            });
            let is_refused = pruned.is_err_and(|why| why.to_string().contains("uploaded"));
            refusals[usize::from(is_lost)] += usize::from(is_refused);
            let found = verify(&bucket.open(Access::List).unwrap(), &world.first, None).unwrap();
            assert!(found.backups.iter().all(|it| it.error.is_none()), "step {step}: {found:?}");
        }
        assert!(!refusals.contains(&0));
    }
}

#[test]
fn one_listing_without_the_lock_of_a_backup_lets_no_prune_begin() {
    let (_world, bucket, _) = scene();
    let _backup = bucket.open(Access::Create).unwrap();
    let (same, lock) = (bucket.clone(), bucket.keys("locks/").remove(0));
    let pruning = bucket.open_with(Access::Change, move |at, _| {
        let mut objects = same.objects.lock();
        objects.insert(lock.clone(), Bytes::new());
        objects.retain(|key, _| at != 1 || *key != lock);
        None
    });
    assert!(format!("{:#}", pruning.unwrap_err()).contains("another command has the lock"));
}
