//! What `prune` keeps, and when it removes nothing.

use super::*;
use crate::tools::backup::calendar::Calendar;

#[test]
fn prune_keeps_what_any_option_keeps_and_frees_the_rest() {
    let mut world = World::new();
    let mut names = Vec::new();
    for _ in 0..6 {
        (0..10).for_each(|block| world.write(block, BLOCK));
        names.push(world.back_up().backup.name);
    }
    let kept = |policy: &Policy| prune(&world.open(&world.backups()), policy).unwrap().kept;
    let (whole, none) = (world.size(), Policy::default());
    let hours = |hours| Some(Duration::from_hours(hours));
    assert_eq!(kept(&none), names);
    assert_eq!(kept(&Policy { keep: Some(1), dry_run: true, ..none.clone() }), names[5..]);
    assert_eq!(world.size(), whole);
    assert_eq!(
        kept(&Policy { keep: Some(1), keep_within: hours(100), ..none.clone() }),
        names[1..]
    );
    assert_eq!(kept(&Policy { keep: Some(4), keep_within: hours(1), ..none.clone() }), names[2..]);

    for suffix in ["", ".copy"] {
        flip(&world.backups().join("backups").join(names[5].clone() + suffix), 20);
    }
    let (before, two) = (world.size(), Policy { keep: Some(2), ..none.clone() });
    let said = prune(&world.open(&world.backups()), &two).unwrap_err().to_string();
    assert!(said.contains("nothing was removed") && world.size() == before, "{said}");
    assert_eq!(kept(&Policy { names: names[5..].to_vec(), ..two }), names[3..5]);
    assert!(world.size() < whole / 3 + 1000 && world.verify(&world.backups()).is_intact());
    let outside = Policy { names: vec!["../lock".into()], ..none };
    assert!(prune(&world.open(&world.backups()), &outside).is_err());
}

#[test]
fn prune_keeps_the_newest_backup_of_days_weeks_and_months() {
    let mut world = World::new();
    let times = [
        "2024-12-15T12:00:00Z",
        "2025-12-15T12:00:00Z",
        // A Sunday, and the week from that Monday.
        "2025-12-28T23:59:59Z",
        "2025-12-29T00:00:00Z",
        "2025-12-31T23:59:59Z",
        "2026-01-01T00:00:00Z",
        "2026-01-01T23:59:59Z",
    ];
    let names = times.map(|time| {
        let time = humantime::parse_rfc3339(time).unwrap().duration_since(std::time::UNIX_EPOCH);
        world.time = u64::try_from(time.unwrap().as_nanos()).unwrap() - DAY;
        world.back_up().backup.name
    });
    for (counts, expected) in [
        ([0, 3, 0, 0], &[3, 4, 6][..]),
        ([0, 0, 3, 0], &[1, 2, 6]),
        ([0, 0, 0, 9], &[0, 4, 6]),
        ([2, 1, 2, 2], &[2, 4, 5, 6]),
    ] {
        let [keep, keep_daily, keep_weekly, keep_monthly] = counts.map(|n| (n > 0).then_some(n));
        let calendar = Calendar { keep_daily, keep_weekly, keep_monthly };
        let policy = Policy { keep, calendar, dry_run: true, ..Policy::default() };
        let kept = prune(&world.open(&world.backups()), &policy).unwrap().kept;
        assert!(kept.iter().eq(expected.iter().map(|&at| &names[at])), "{counts:?}: {kept:?}");
    }
}

/// Two backups with different contents. Returns the pack that has only contents of the second one.
fn two_backups() -> (World, PathBuf) {
    let mut world = World { pack_bytes: 4000, ..World::new() };
    let mut packs = Vec::new();
    for _ in 0..2 {
        (0..2).for_each(|block| world.write(block, BLOCK));
        world.back_up();
        packs.push(world.contents());
    }
    let pack = packs[1].iter().find(|path| !packs[0].contains(path));
    (world, pack.unwrap().clone())
}

/// Returns the error of a `prune`, which must have changed nothing.
pub(super) fn refusal(world: &World, policy: &Policy) -> String {
    let before = record::files(&world.backups());
    let error = prune(&world.open(&world.backups()), policy).unwrap_err();
    assert!(record::files(&world.backups()) == before);
    format!("{error:#}")
}

#[test]
fn a_backup_that_lacks_contents_does_not_displace_a_whole_one() {
    let (world, pack) = two_backups();
    fs::remove_file(pack).unwrap();
    let one = Policy { keep: Some(1), ..Policy::default() };
    let said = refusal(&world, &one);
    assert!(said.contains("nothing was removed") && said.contains("is missing"), "{said}");
    let names = world.open(&world.backups()).names().unwrap();
    prune(&world.open(&world.backups()), &Policy { names: names[1..].to_vec(), ..one }).unwrap();
    world.restore(&world.first, false).unwrap();
}

#[test]
fn a_needed_pack_that_cannot_be_read_at_the_moment_stays() {
    let (world, pack) = two_backups();
    let path = world.backups();
    record::spoil(&path, &pack, 0..u64::MAX);
    let said = refusal(&world, &Policy { compact: true, ..Policy::default() });
    assert!(said.contains("nothing was removed") && said.contains("EIO"), "{said}");
    record::forget(&path);
    assert!(world.verify(&path).is_intact());
}

#[test]
fn prune_mends_a_damaged_list() {
    let mut world = World::new();
    (0..9).for_each(|block| world.write(block, 1000));
    world.back_up();
    let whole = record::files(&world.backups().join("packs"));
    let (pack, list) = (&world.contents()[0], &world.files("list")[0]);
    for (compact, has_list) in [(false, false), (true, false), (false, true), (true, true)] {
        if !has_list {
            fs::remove_file(list).unwrap();
        }
        // Two digests, and a length between them.
        [20, 6 + 3 * 36, 20 + 6 * 36].iter().for_each(|back| flip_end(pack, *back));
        world.restore(&world.first, false).unwrap();
        prune(&world.open(&world.backups()), &Policy { compact, ..Policy::default() }).unwrap();
        assert!(record::files(&world.backups().join("packs")) == whole);
    }
}

/// After a restore, the numbers of batches begin again. A copy may get the backups of both ids.
#[test]
fn backups_of_another_cluster_do_not_displace_the_newest() {
    let (world, _) = two_backups();
    let mut restored = World { time: world.time + DAY, ..World::new() };
    restored.back_up();
    for (path, bytes) in record::files(&restored.backups()) {
        fs::write(world.backups().join(path.strip_prefix(restored.backups()).unwrap()), bytes)
            .unwrap();
    }
    let said = refusal(&world, &Policy { keep: Some(1), ..Policy::default() });
    assert!(said.contains("is of another cluster"), "{said}");
}

#[test]
fn without_room_for_its_index_prune_removes_nothing() {
    if has_passed_without_scratch_space("without_room_for_its_index_prune_removes_nothing") {
        return;
    }
    let mut world = differences::large();
    for _ in 0..2 {
        world.write(0, 600);
        world.back_up();
    }
    let said = refusal(&world, &Policy { keep: Some(1), ..Policy::default() });
    assert!(said.contains("nothing was removed") && said.contains("Set TMPDIR"), "{said}");
    world.restore(&world.first, false).unwrap();
}
