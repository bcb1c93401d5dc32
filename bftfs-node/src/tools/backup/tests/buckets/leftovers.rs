//! Second files without their first: after a loss, and after an earlier release has pruned.

use super::*;

fn remove(bucket: &Memory, key: &str) {
    bucket.objects.lock().remove(key).unwrap();
}

/// Makes a backup of a changed file. Returns its name and the new objects in `packs/`.
pub(super) fn back_up(world: &mut World, bucket: &Memory) -> (String, Vec<String>) {
    let before = bucket.keys("packs/");
    (0..4).for_each(|block| world.write(block, 1000));
    Job::backup(world).run(bucket).unwrap();
    let mut new = bucket.keys("packs/");
    new.retain(|key| !before.contains(key) && !key.contains(&sentinel::files().hash));
    (bucket.open(Access::List).unwrap().find(None).unwrap(), new)
}

/// What the `prune` of release 0.4.0 does to a backup that shares no pack with another.
fn prune_as_before(bucket: &Memory, (name, packs): &(String, Vec<String>)) {
    remove(bucket, &format!("backups/{name}"));
    bucket.objects.lock().remove(&format!("packs/{}", sentinel::files().first()));
    packs.iter().filter(|key| key.ends_with(".pack")).for_each(|key| remove(bucket, key));
}

#[test]
fn a_backup_that_restores_from_its_second_copies_is_not_pruned() {
    let (mut world, bucket) = (World::new(), Memory::new(1 << 20));
    let (name, packs) = back_up(&mut world, &bucket);
    back_up(&mut world, &bucket);
    remove(&bucket, &format!("backups/{name}"));
    let copy = packs.iter().find(|key| key.ends_with(".copy")).unwrap();
    remove(&bucket, &copy.replace(".copy", ".pack"));
    let open = || bucket.open(Access::Change).unwrap();
    world.restore_from(open(), Some(name.clone()), &world.first, false).unwrap();
    let found = verify(&open(), &world.first, None).unwrap();
    assert_eq!((found.damages.len(), found.backups.len()), (2, 2), "{found:?}");
    assert_eq!(prune(&open(), &Policy::default()).unwrap().removed, [""; 0]);
}

#[test]
fn a_backup_that_can_be_salvaged_is_reported_and_not_pruned() {
    let (mut world, bucket) = (World { pack_bytes: 1, ..World::new() }, Memory::new(1));
    let (name, packs) = back_up(&mut world, &bucket);
    back_up(&mut world, &bucket);
    remove(&bucket, &format!("backups/{name}"));
    let list = packs.iter().find(|key| key.ends_with(".list")).unwrap();
    remove(&bucket, &list.replace(".list", ".pack"));
    let open = || bucket.open(Access::Change).unwrap();
    let is_intact = verify(&open(), &world.first, None).unwrap().is_intact();
    let removed = prune(&open(), &Policy::default()).map(|it| it.removed).unwrap_or_default();
    assert_eq!((is_intact, removed), (false, vec![]));
}

#[test]
fn the_newest_backup_stays_away_when_an_earlier_release_has_removed_it() {
    let (mut world, bucket) = (World::new(), Memory::new(1 << 20));
    back_up(&mut world, &bucket);
    let newest = back_up(&mut world, &bucket);
    prune_as_before(&bucket, &newest);
    let open = || bucket.open(Access::Change).unwrap();
    world.restore_from(open(), None, &world.first, false).unwrap();
    back_up(&mut world, &bucket);
    assert_eq!(bucket.keys(&format!("backups/{}", newest.0)).len(), 1, "it was written again");
    assert_eq!(prune(&open(), &Policy::default()).unwrap().removed, [newest.0]);
    back_up(&mut world, &bucket);
    let dir = open();
    assert!(verify(&dir, &world.first, None).unwrap().is_intact() && !dir.may_have_leftovers());
}

#[test]
fn backups_do_not_send_again_what_an_earlier_release_has_pruned() {
    let (mut world, bucket) = (World::new(), Memory::new(1 << 20));
    let mut last = back_up(&mut world, &bucket);
    for _ in 0..4 {
        let next = back_up(&mut world, &bucket);
        assert_eq!(next.1.len(), 4, "two packs");
        prune_as_before(&bucket, &std::mem::replace(&mut last, next));
    }
}

#[test]
fn a_refusal_during_a_backup_does_not_turn_a_pruned_backup_into_damage() {
    let (mut world, bucket) = (World::new(), Memory::new(1 << 20));
    let old = back_up(&mut world, &bucket);
    back_up(&mut world, &bucket);
    prune_as_before(&bucket, &old);
    let open = || bucket.open(Access::Change).unwrap();
    assert!(verify(&open(), &world.first, None).unwrap().is_intact());
    let copy = format!("backups/{}.copy", old.0);
    let refuse = move |_, request: &Request| {
        matches!(request, Request::Get(name, _) if *name == copy).then_some(REFUSED)
    };
    Job::backup(&mut world).run_with(&bucket, refuse).unwrap();
    let found = verify(&open(), &world.first, None).unwrap();
    let pruned = prune(&open(), &Policy { keep: Some(7), ..Policy::default() });
    assert!(!found.is_damaged() && pruned.is_ok(), "{pruned:?}\n{found:?}");
}

#[test]
fn prune_keeps_the_only_backup_while_it_restores() {
    let (mut world, bucket) = (World::new(), Memory::new(1 << 20));
    let old = back_up(&mut world, &bucket);
    let (name, packs) = back_up(&mut world, &bucket);
    prune_as_before(&bucket, &old);
    remove(&bucket, &format!("backups/{name}"));
    let copy = packs.iter().find(|key| key.ends_with(".copy")).unwrap();
    remove(&bucket, &copy.replace(".copy", ".pack"));
    let open = || bucket.open(Access::Change).unwrap();
    world.restore_from(open(), Some(name.clone()), &world.first, false).unwrap();
    let pruned = prune(&open(), &Policy { keep: Some(7), ..Policy::default() }).unwrap();
    assert_eq!(pruned.kept, [name], "{pruned:?} leaves {:?}", bucket.keys(""));
}
