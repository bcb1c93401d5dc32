//! A listing that is well-formed, and leaves out backups.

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
