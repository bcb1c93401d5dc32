//! Backups of a cluster that has gone back, or whose clocks have jumped ahead.

use std::time::UNIX_EPOCH;

use super::pruning::refusal;
use super::*;

/// Makes a backup of a changed file that claims this batch.
fn back_up_at(world: &mut World, batch: u64) -> String {
    world.write(0, 600);
    let mut backup = world.checkpoint();
    backup.root.seq = Seq(batch);
    backup.certificate = world.sign(&backup.root);
    take(&world.open(&world.backups()), &backup, &world.reader(), None, Share::NONE)
        .unwrap()
        .backup
        .name
}

fn keep(world: &World, count: u32, names: &[String]) -> (Vec<String>, Vec<String>) {
    let policy = Policy { keep: Some(count), names: names.to_vec(), ..Policy::default() };
    let pruned = prune(&world.open(&world.backups()), &policy).unwrap();
    assert!(world.verify(&world.backups()).is_intact());
    (pruned.kept, pruned.warnings)
}

#[test]
fn the_newest_backup_of_an_abandoned_history_stays_until_it_is_named() {
    // The new history may also reach the same batch again.
    for back_to in [256, 640] {
        let mut world = World::new();
        let [_, _, abandoned, first] =
            [128, 512, 640, back_to].map(|it| back_up_at(&mut world, it));
        assert_eq!(world.open(&world.backups()).find(None).unwrap(), first);
        let (kept, warnings) = keep(&world, 1, &[]);
        assert_eq!(kept, [abandoned.clone(), first.clone()]);
        assert!(warnings.len() == 1 && warnings[0].ends_with(&abandoned), "{warnings:?}");

        // Once the cluster has passed the abandoned batch, only `first` still shows that.
        let mut newest = String::new();
        for batch in [768, 896, 1024] {
            newest = back_up_at(&mut world, batch);
            let (kept, warnings) = keep(&world, 1, &[]);
            assert_eq!(kept, [abandoned.clone(), first.clone(), newest.clone()]);
            assert_eq!(warnings.len(), 1);
        }
        assert_eq!(keep(&world, 1, &[abandoned]), (vec![newest], vec![]));
    }
}

#[test]
fn the_warning_names_all_that_has_to_go_for_it_to_end() {
    let mut world = World::new();
    let names = [128, 512, 640, 256].map(|batch| back_up_at(&mut world, batch));
    let (_, warnings) = keep(&world, 9, &[]);
    let named: Vec<_> =
        warnings[0].rsplit(": ").next().unwrap().split(' ').map(Into::into).collect();
    assert_eq!(keep(&world, 9, &named), (vec![names[0].clone(), names[3].clone()], vec![]));
}

#[test]
fn while_a_backup_is_dated_ahead_only_named_ones_are_removed() {
    let mut world = World::new();
    let names = [128, 256, 384].map(|batch| back_up_at(&mut world, batch));
    // The checkpoint adds a day.
    world.time = u64::try_from(UNIX_EPOCH.elapsed().unwrap().as_nanos()).unwrap() + DAY;
    let ahead = back_up_at(&mut world, 512);
    let policy = Policy { keep_within: Some(Duration::from_hours(30 * 24)), ..Policy::default() };
    assert!(refusal(&world, &policy).contains("more than a day ahead"));
    let (kept, warnings) = keep(&world, 1, &names[..1]);
    assert_eq!((&kept[..2], warnings.len()), (&names[1..], 1));
    assert_eq!(keep(&world, 1, &[ahead]), (names[2..].to_vec(), vec![]));
}

#[test]
fn an_abandoned_backup_is_not_forged_after_a_refresh_in_the_new_history() {
    let mut world = World::new();
    back_up_at(&mut world, 100_000);
    world.back_up();
    world.refresh();
    assert!(world.verify(&world.backups()).is_intact());
    let found = verify(&world.open(&world.backups()), &world.file, None).unwrap();
    assert!(!found.is_damaged(), "{found:?}");
}

#[test]
fn naming_another_backup_does_not_remove_the_abandoned_history() {
    let mut world = World::new();
    let [abandoned, first, _] = [640, 256, 1024].map(|batch| back_up_at(&mut world, batch));
    let policy = Policy { keep: Some(1), names: vec![first], ..Policy::default() };
    let pruned = prune(&world.open(&world.backups()), &policy).unwrap();
    assert!(pruned.kept.contains(&abandoned) && pruned.warnings[0].contains("only this time"));
}
