//! Packs of which a server gives only a part.

use super::leftovers::back_up;
use super::*;
use crate::tools::backup::salvage::salvage;
use crate::tools::salvage::Wanted;
use crate::tools::unwind;

#[test]
fn reads_that_fail_for_fifteen_seconds_are_no_damage() {
    let (world, bucket, _) = scene();
    let pauses = bucket.pauses.clone();
    let dir = bucket.open_with(Access::Read, move |_, request| {
        let fails = pauses.lock().iter().sum::<Duration>() <= Duration::from_secs(15);
        (fails && matches!(request, Request::Get(..))).then_some(BROKEN)
    });
    assert!(verify(&dir.unwrap(), &world.first, None).unwrap().is_intact());
}

#[test]
fn a_key_that_is_replaced_right_after_any_refused_read_leaves_nothing_unchecked() {
    let (world, bucket, _) = scene();
    let run = |step| {
        let bucket = bucket.copy();
        let dir = bucket.open_with(Access::Read, move |at, request| {
            (at == step && matches!(request, Request::Get(..))).then_some(REFUSED)
        });
        let found = verify(&dir.unwrap(), &world.first, None).unwrap();
        assert!(found.is_intact(), "step {step}: {found:?}");
        bucket.requests.lock().len()
    };
    for step in 0..run(usize::MAX) {
        run(step);
    }
}

#[test]
fn a_pack_whose_end_is_unreadable_or_cut_off_gives_the_blocks_before() {
    // Packs that begin amid a file, values of many lengths, and the packs of earlier releases.
    for (pack_bytes, step, is_mixed) in
        [(4 << 20, 0, true), (u64::MAX, 100, true), (4 << 20, 100, false)]
    {
        let (mut world, bucket) = (World::new(), Memory::new(pack_bytes));
        for every in [1, 7] {
            let blocks = (0..300_u16).step_by(every);
            blocks.for_each(|n| world.write(n.into(), BLOCK - step * usize::from(n)));
            if is_mixed {
                world.back_up_mixed(&bucket.open(Access::Create).unwrap());
            } else {
                Job::backup(&mut world).run(&bucket).unwrap();
            }
        }
        let whole = bucket.open(Access::List).unwrap().packs(Purpose::Read).unwrap();
        let packs = whole.all.iter().enumerate().filter(|(_, pack)| {
            pack.kind == Kind::Contents && pack.files.hash != sentinel::files().hash
        });
        for (number, pack) in packs {
            let (key, cut) = (format!("packs/{}", pack.files.first()), bucket.copy());
            let end = (bucket.objects.lock()[&key].len() - 50_000) & !0xffff;
            cut.objects.lock().get_mut(&key).unwrap().truncate(end);
            let rotten = bucket.open_with(Access::List, move |_, request| {
                matches!(request, Request::Get(name, at) if *name == key && at.end > end as u64)
                    .then_some(BROKEN)
            });
            for dir in [rotten, cut.open(Access::List)] {
                let packs = dir.unwrap().packs(Purpose::Verify).unwrap();
                assert_eq!(packs.all.iter().filter(|pack| pack.is_doubtful()).count(), 1);
                for place in whole.list(number).unwrap() {
                    let is_left = place.at + u64::from(place.len) <= end as u64;
                    assert_eq!(packs.read(&place.digest).is_ok(), is_left, "{place:?} of {end}");
                }
            }
        }
    }
}

#[test]
fn only_the_first_of_many_busy_objects_is_waited_for_long() {
    let (world, bucket, _) = scene_with(1);
    let busy = bucket.contents();
    let (count, busy) = (u32::try_from(busy.len()).unwrap(), Arc::new(busy));
    let dir = bucket.open_with(Access::Read, move |_, request| {
        matches!(request, Request::Get(name, _) if busy.contains(name)).then_some(BUSY)
    });
    let found = verify(&dir.unwrap(), &world.first, None).unwrap();
    assert!(!found.is_damaged() && found.unchecked.len() == count as usize, "{found:?}");
    let waited: Duration = bucket.pauses.lock().iter().sum();
    let others = (count - 1) * Duration::from_millis(15_750);
    assert_eq!(waited, Duration::from_millis(301_750) + others);
}

#[test]
fn salvage_does_not_call_refused_metadata_lost() {
    let (mut world, bucket) = (World::new(), Memory::new(1 << 20));
    let (name, packs) = back_up(&mut world, &bucket);
    let copy = packs.iter().find(|key| key.ends_with(".copy")).unwrap();
    let stem = copy.replace(".copy", "");
    let dir = bucket.open_with(Access::Read, move |_, request| {
        matches!(request, Request::Get(name, _) if name.starts_with(&stem)).then_some(REFUSED)
    });
    let (dir, wanted) = (dir.unwrap(), Wanted { archive: None, json: true });
    let run =
        || salvage(&dir.read(&dir.find(Some(&name))?)?, dir.packs(Purpose::Read)?, true, wanted);
    let said = format!("{:#}", unwind::catch(run).unwrap_err());
    assert!(said.starts_with("cannot tell") && !said.contains("--skip-refused"), "{said}");
}
