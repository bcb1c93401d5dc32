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
        let mut refusals = 0;
        for step in 0..Job::Prune.steps(&bucket) {
            let bucket = bucket.copy();
            let (same, before) = (bucket.clone(), Mutex::new(Vec::new()));
            let pruned = Job::Prune.run_with(&bucket, move |at, _| {
                let packs = same.keys("packs/");
                if at == step + 1 {
                    for new in packs.iter().filter(|key| !before.lock().contains(*key)) {
                        same.objects.lock().remove(new);
                    }
                }
                *before.lock() = packs;
                None
            });
            refusals += usize::from(pruned.is_err_and(|why| why.to_string().contains("uploaded")));
            let found = verify(&bucket.open(Access::List).unwrap(), &world.first, None).unwrap();
            assert!(found.backups.iter().all(|it| it.error.is_none()), "step {step}: {found:?}");
        }
        assert!(refusals > 0);
    }
}
