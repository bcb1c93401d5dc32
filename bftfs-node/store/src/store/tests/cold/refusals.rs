//! Objects that a bucket refuses while it answers other requests. They may be intact.

use super::patience::Sleepless;
use super::*;
use crate::bucket::is_unavailable;
use crate::tasks::scrub::Scrubber;
use crate::{DataError, ScrubReport};

type MoodFor = fn(u32) -> Mood;

const REFUSALS: [(MoodFor, &str); 2] = [(Mood::Refusing, "403"), (Mood::Throttling, "503")];

impl ColdRig {
    fn rounds(&mut self, mood: Mood, rounds: usize) {
        self.bucket.set(mood);
        (0..rounds).for_each(|_| drop(self.round()));
    }

    fn scrub_cold(&mut self) -> ScrubReport {
        let shared = self.store.shared.clone();
        let mut scrubber = Scrubber::resume(&shared, Tier::Cold, Now::default());
        self.store.blocks().scrub();
        for _ in 0..40 {
            let now = Now { mono: self.now, ..Now::default() };
            while scrubber.step(&shared, now).unwrap() == NextStep::Now {}
            self.round();
        }
        let report = shared.passes(Tier::Cold).report();
        assert_eq!(report.finished, report.requested);
        report
    }
}

/// A store that is not open, and whose bucket has a mood about the pack of block 0.
struct Stopped(Site, Seal, Arc<Folder>, Mood);

impl Stopped {
    fn new(dir: &Path, mood: fn(u32) -> Mood) -> Self {
        let (mut rig, _) = ColdRig::filled(dir);
        rig.settle();
        let (bucket, seal, id) = (rig.bucket.clone(), rig.store.shared.seal, rig.pack_of(0));
        drop(rig);
        bucket.set(mood(id));
        let mut site = site(&dir.join("store"));
        site.buckets = Some(Arc::new(bucket.clone()));
        site.runtime = Arc::new(Sleepless(site.runtime, 0.into()));
        Self(site, seal, bucket, mood(id))
    }

    fn tool(&self, skips_refused: bool) -> Result<Store, DataError> {
        // A store that closes leaves it down.
        self.2.set(self.3);
        let (options, lock) = (DataOptions { skips_refused, ..options() }, self.0.disk.lock()?);
        Ok(Store::open_read_only(&self.0, self.1, options, lock)?.0)
    }
}

#[test]
fn c5_a_refused_object_is_no_damage_and_stays_until_its_blocks_have_other_copies() {
    for ((mood, answer), is_repaired) in REFUSALS.into_iter().zip([false, true]) {
        let dir = record::memory();
        let (mut rig, world) = ColdRig::with_long_packs(dir.path());
        rig.settle();
        let (id, objects) = (rig.pack_of(0), rig.bucket.objects());
        rig.bucket.set(mood(id));
        let (scrub, contents) = (rig.scrub_cold(), rig.store.contents());
        assert!(scrub.refused > 90 && scrub.damaged == scrub.refused, "{scrub:?}");
        assert_eq!([contents.damaged, contents.refused].map(|it| it as u64), [scrub.refused; 2]);
        assert!(rig.settle().problem.unwrap().contains(answer));
        assert!(rig.bucket.objects() == objects && rig.pack_of(0) == id);
        if is_repaired {
            rig.repair();
        } else {
            rig.bucket.set(Mood::Well);
            assert_eq!(rig.scrub_cold().damaged, 0);
        }
        let (problem, contents) = (rig.settle().problem, rig.store.contents());
        assert_eq!((problem, contents.damaged, contents.refused), (None, 0, 0));
        assert_eq!((contents.repaired, contents.regained), (0, scrub.refused), "nothing was lost");
        rig.bucket.set(Mood::Well);
        rig.check(&world);
    }
}

#[test]
fn c5_the_scrub_of_a_single_replica_tells_a_refusal_from_damage() {
    for (mood, _) in REFUSALS {
        let dir = record::memory();
        let (mut rig, _) = ColdRig::filled(dir.path());
        rig.settle();
        rig.bucket.set(mood(rig.pack_of(0)));
        let scrub = rig.scrub_cold();
        assert_eq!((scrub.damaged, scrub.refused, rig.store.contents().damaged), (3, 3, 0));
    }
}

#[test]
fn c5_a_few_broken_answers_among_refusals_are_no_damage() {
    let dir = record::memory();
    let (mut rig, _) = ColdRig::with_long_packs(dir.path());
    rig.settle();
    let id = rig.pack_of(0);
    for round in 0..30 {
        rig.bucket.set(if round % 6 == 5 { Mood::Throttling(id) } else { Mood::Rotten(0, id) });
        rig.round();
    }
    let contents = rig.store.contents();
    assert!(contents.refused > 0 && contents.damaged == contents.refused, "{contents:?}");
}

#[test]
fn c5_an_object_that_is_refused_a_second_time_is_noticed() {
    let dir = record::memory();
    let (mut rig, _) = ColdRig::with_long_packs(dir.path());
    rig.settle();
    let id = rig.pack_of(0);
    // So the cleaner moves no cold blocks.
    rig.store.set_demand(true, 0);
    let stops_refresh = |rig: &ColdRig| {
        let condition = rig.store.blocks().condition(true);
        condition.bucket_fails || condition.lacking_blocks > 0
    };
    rig.rounds(Mood::Refusing(id), 20);
    assert!(stops_refresh(&rig));
    rig.bucket.set(Mood::Well);
    assert_eq!(rig.scrub_cold().damaged, 0);
    assert!(!stops_refresh(&rig));
    rig.rounds(Mood::Refusing(id), 20);
    assert_eq!(rig.pack_of(0), id);
    assert!(stops_refresh(&rig), "problem: {:?}", rig.store.cold_report().problem);
}

#[test]
fn c5_repeated_500s_are_damage_also_after_a_refusal() {
    let dir = record::memory();
    let (mut rig, _) = ColdRig::with_long_packs(dir.path());
    rig.settle();
    let id = rig.pack_of(0);
    rig.rounds(Mood::Throttling(id), 20);
    rig.rounds(Mood::Rotten(0, id), 20);
    let contents = rig.store.contents();
    assert!(contents.damaged > contents.refused, "{contents:?}");
    let scrub = rig.scrub_cold();
    assert!(scrub.damaged > 0 && scrub.refused == 0, "{scrub:?}");
}

#[test]
fn c5_one_round_of_500s_among_refusals_is_no_damage() {
    let dir = record::memory();
    let (mut rig, _) = ColdRig::with_long_packs(dir.path());
    rig.settle();
    let id = rig.pack_of(0);
    rig.rounds(Mood::Throttling(id), 7);
    rig.bucket.set(Mood::Rotten(0, id));
    (0..8).for_each(|_| drop(rig.store.get(&block(0).digest).unwrap_err()));
    rig.round();
    rig.rounds(Mood::Throttling(id), 20);
    let contents = rig.store.contents();
    assert_eq!(contents.damaged, contents.refused);
}

#[test]
fn a_scrub_tells_for_how_long_the_bucket_has_failed_it() {
    let dir = record::memory();
    let (mut rig, _) = ColdRig::filled(dir.path());
    rig.settle();
    let shared = rig.store.shared.clone();
    let mut scrubber = Scrubber::resume(&shared, Tier::Cold, Now::default());
    rig.store.blocks().scrub();
    for (mood, secs, waited) in [(Mood::Down, 0, 0), (Mood::Down, 300, 300), (Mood::Well, 600, 0)] {
        rig.bucket.set(mood);
        let now = Now { mono: rig.now.after(secs * crate::runtime::SECOND), ..Now::default() };
        while scrubber.step(&shared, now).unwrap() == NextStep::Now {}
        assert_eq!(rig.store.blocks().report().scrub.waited_secs, waited);
    }
}

#[test]
fn a_tool_takes_a_refused_object_for_lost_only_on_request() {
    for (mood, answer) in REFUSALS {
        let dir = record::memory();
        let stopped = Stopped::new(dir.path(), mood);
        let read = |skips, n| stopped.tool(skips).unwrap().get(&block(n).digest);
        let error = read(false, 0).unwrap_err();
        assert!(is_unavailable(&error) && error.to_string().contains(answer), "{error}");
        assert!(error.to_string().contains("--skip-refused"), "{error}");
        assert_eq!(read(true, 0).unwrap_err().kind(), io::ErrorKind::InvalidData);
        assert_eq!(read(false, 3).unwrap(), Some(block(3).bytes));

        let Stopped(site, seal, bucket, mood) = &stopped;
        bucket.set(*mood);
        let found =
            verify::verify(site, *seal, options(), site.disk.lock().unwrap(), &mut |_, _| {});
        assert!(found.unwrap_err().to_string().contains(answer));
        let tool = stopped.tool(true).unwrap();
        bucket.set(Mood::Down);
        assert!(
            is_unavailable(&tool.get(&block(3).digest).unwrap_err()),
            "an outage is never skipped"
        );
    }
}

#[test]
fn a_tool_does_not_insist_on_what_is_refused_for_good() {
    let dir = record::memory();
    let stopped = Stopped::new(dir.path(), Mood::Refusing);
    let before = stopped.2.asked.lock().len();
    stopped.tool(true).unwrap().get(&block(0).digest).unwrap_err();
    assert_eq!(stopped.2.asked.lock().len() - before, 5, "three reads, and two of another name");
}

#[test]
fn no_index_is_built_without_the_blocks_of_a_refused_object() {
    let dir = record::memory();
    let stopped = Stopped::new(dir.path(), Mood::Refusing);
    for list in record::files(&dir.path().join("store/cold")).keys() {
        if !list.ends_with("settings") {
            fs::write(list, b"damaged").unwrap();
        }
    }
    discard_index(dir.path());
    let Stopped(site, seal, bucket, _) = &stopped;
    let options = DataOptions { others: true, ..options() };
    let start = || Store::open(site, *seal, options, site.disk.lock().unwrap());
    for refused in [start().map(drop), stopped.tool(false).map(drop)] {
        assert!(refused.unwrap_err().to_string().contains("403"));
    }
    assert_eq!(stopped.tool(true).unwrap().get(&block(3).digest).unwrap(), Some(block(3).bytes));
    bucket.set(Mood::Well);
    let (mut store, _) = start().unwrap();
    store.start_cold_readers().unwrap();
    assert_eq!(store.get(&block(0).digest).unwrap(), Some(block(0).bytes));
}

#[test]
fn verify_cannot_check_a_superblock_or_a_list_that_it_cannot_open() {
    for name in ["superblock", ".list"] {
        let dir = record::memory();
        let Stopped(site, seal, ..) = Stopped::new(dir.path(), |_| Mood::Well);
        let folder = dir.path().join(if name == ".list" { "store/cold" } else { "store" });
        let files = record::files(&folder);
        let file = files.keys().find(|it| it.to_string_lossy().contains(name)).unwrap();
        // Permissions would not stop the superuser.
        fs::remove_file(file).unwrap();
        std::os::unix::fs::symlink(file, file).unwrap();
        let found =
            verify::verify(&site, seal, options(), site.disk.lock().unwrap(), &mut |_, _| {});
        assert!(found.is_err(), "{found:?}");
    }
}

#[test]
fn verify_cannot_check_the_list_of_a_local_pack_that_it_cannot_open() {
    let dir = record::memory();
    let (rig, _) = ColdRig::filled(dir.path());
    let (bucket, seal, id) = (rig.bucket.clone(), rig.store.shared.seal, rig.pack_of(0));
    drop(rig);
    let mut site = site(&dir.path().join("store"));
    site.buckets = Some(Arc::new(bucket));
    let check =
        || verify::verify(&site, seal, options(), site.disk.lock().unwrap(), &mut |_, _| {});
    let list = site.disk.path(&pack::list_name(id));
    fs::write(&list, b"damaged").unwrap();
    assert_eq!(check().unwrap()[0].file, list);
    fs::remove_file(&list).unwrap();
    std::os::unix::fs::symlink(&list, &list).unwrap();
    assert!(check().unwrap_err().to_string().contains(".list"));
}

also_encrypted! {
    c5_a_refused_object_is_no_damage_and_stays_until_its_blocks_have_other_copies,
    c5_the_scrub_of_a_single_replica_tells_a_refusal_from_damage,
    c5_a_few_broken_answers_among_refusals_are_no_damage,
    c5_an_object_that_is_refused_a_second_time_is_noticed,
    c5_repeated_500s_are_damage_also_after_a_refusal,
    c5_one_round_of_500s_among_refusals_is_no_damage,
    a_scrub_tells_for_how_long_the_bucket_has_failed_it,
    a_tool_takes_a_refused_object_for_lost_only_on_request,
    a_tool_does_not_insist_on_what_is_refused_for_good,
    no_index_is_built_without_the_blocks_of_a_refused_object,
    verify_cannot_check_a_superblock_or_a_list_that_it_cannot_open,
    verify_cannot_check_the_list_of_a_local_pack_that_it_cannot_open,
}
