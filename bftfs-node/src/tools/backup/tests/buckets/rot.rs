//! Packs of which a server gives only a part.

use super::*;

#[test]
fn reads_that_fail_for_fifteen_seconds_are_no_damage() {
    let (world, bucket, _) = scene();
    let pauses = bucket.pauses.clone();
    let dir = bucket.open_with(Access::Read, move |_, request| {
        let fails = pauses.lock().iter().sum::<Duration>() <= Duration::from_secs(15);
        (fails && matches!(request, Request::Get(..))).then_some(ObjectFailure::Broken)
    });
    assert!(verify(&dir.unwrap(), &world.first, None).unwrap().is_intact());
}

#[test]
fn a_pack_whose_end_is_unreadable_or_cut_off_gives_the_blocks_before() {
    // Packs that begin amid a file, and values of many lengths.
    for (pack_bytes, step) in [(4 << 20, 0), (u64::MAX, 100)] {
        let (mut world, bucket) = (World::new(), Memory::new(pack_bytes));
        for every in [1, 7] {
            let blocks = (0..300_u16).step_by(every);
            blocks.for_each(|n| world.write(n.into(), BLOCK - step * usize::from(n)));
            Job::backup(&mut world).run(&bucket).unwrap();
        }
        let whole = bucket.open(Access::List).unwrap().packs().unwrap();
        for (pack, name) in whole.names.iter().enumerate() {
            let (key, cut) = (format!("packs/{name}"), bucket.copy());
            let end = (bucket.objects.lock()[&key].len() - 50_000) & !0xffff;
            cut.objects.lock().get_mut(&key).unwrap().truncate(end);
            let rotten = bucket.open_with(Access::List, move |_, request| {
                matches!(request, Request::Get(name, at) if *name == key && at.end > end as u64)
                    .then_some(ObjectFailure::Broken)
            });
            for dir in [rotten, cut.open(Access::List)] {
                let packs = dir.unwrap().packs().unwrap();
                assert_eq!(packs.unusable.len(), 1);
                for place in whole.list(pack).unwrap() {
                    let is_left = place.at + u64::from(place.len) <= end as u64;
                    assert_eq!(packs.read(&place.digest).is_ok(), is_left, "{place:?} of {end}");
                }
            }
        }
    }
}
