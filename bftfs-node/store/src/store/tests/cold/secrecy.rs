//! C9: encrypted objects, and the way to them from plain ones.

use super::*;
use crate::encryption::STORED_UNIT_BYTES;
use crate::layout::object::STRIDE;
use crate::{ColdEncryption, copy_pack};

type Change<'a> = &'a dyn Fn(&mut Vec<u8>);

impl ColdRig {
    /// The number of objects, and of those in which contents or a digest can be read.
    fn readable(&self) -> (usize, usize) {
        let is_telling = |bytes: &[u8]| {
            (0..10).map(block).any(|Block { digest, bytes: contents }| {
                bytes.windows(32).take(100).any(|it| it == digest.0 || it == &contents[..32])
            })
        };
        let objects = self.bucket.objects();
        (objects.len(), objects.values().filter(|it| is_telling(it)).count())
    }

    /// Starts again as a store that encrypts.
    fn switched(self, dir: &Path) -> Self {
        drop(self);
        ENCRYPTS.set(true);
        Self::open(dir)
    }

    fn change_first_object(&self, change: impl FnOnce(&mut Vec<u8>)) {
        let (path, mut bytes) = self.bucket.objects().pop_first().unwrap();
        change(&mut bytes);
        fs::write(path, bytes).unwrap();
    }

    fn first_object(&self) -> String {
        let (path, _) = self.bucket.objects().pop_first().unwrap();
        path.file_name().unwrap().to_str().unwrap().replace('_', "/")
    }
}

/// With three cold packs of three blocks.
fn cold_rig(dir: &Path, encrypts: bool) -> (ColdRig, World) {
    ENCRYPTS.set(encrypts);
    let (mut rig, world) = ColdRig::filled(dir);
    assert_eq!(rig.settle().packs, 3);
    (rig, world)
}

#[test]
fn nothing_can_be_read_in_the_bucket_and_a_read_takes_no_further_request() {
    let requests = [false, true].map(|encrypts| {
        let dir = record::memory();
        let (rig, _) = cold_rig(dir.path(), encrypts);
        assert_eq!(rig.readable(), (3, if encrypts { 0 } else { 3 }));
        assert_eq!(rig.first_object().ends_with("-e1.pack"), encrypts);
        let secret = format!("{:?}", rig.store.shared.seal.secret);
        assert!(!format!("{:?}", rig.store.shared.cold()).contains(&secret));
        rig.bucket.asked.lock().clear();
        (0..9).for_each(|n| assert!(rig.store.get(&block(n).digest).unwrap().is_some()));
        rig.bucket.asked.lock().len()
    });
    assert_eq!(requests, [6, 6]);
}

#[test]
fn the_settings_switch_encryption_on_and_an_upload_that_began_in_plain_is_deleted() {
    let dir = record::memory();
    let (mut rig, mut world) = ColdRig::filled(dir.path());
    rig.work();
    drop(rig);
    HAS_LINE.set(true);
    let mut rig = ColdRig::open(dir.path());
    rig.write(&mut world, 10..20);
    assert_eq!(rig.store.format(), 6);
    let report = rig.settle();
    assert_eq!((report.encryption, report.problem), (ColdEncryption::On, None));
    assert_eq!((rig.readable(), report.plain_objects), ((7, 0), 0));
    rig.check(&world);
}

#[test]
fn a_plain_upload_is_deleted_also_if_its_pack_stays_local() {
    let dir = record::memory();
    let (mut rig, world) = ColdRig::filled(dir.path());
    rig.work();
    let mut rig = rig.switched(dir.path());
    rig.bucket.set(Mood::Small(0));
    assert_eq!((rig.settle().plain_objects, rig.readable()), (0, (0, 0)));
    rig.check(&world);
}

#[test]
fn a_bad_unit_costs_its_block_alone_also_if_that_has_zeros() {
    const BLOCK: usize = 8 * STORED_UNIT_BYTES;
    let flip = |at: usize| move |bytes: &mut Vec<u8>| bytes[at] ^= 1;
    let swap = |bytes: &mut Vec<u8>| {
        bytes[STORED_UNIT_BYTES..][..2 * STORED_UNIT_BYTES].rotate_left(STORED_UNIT_BYTES);
    };
    let changes: [Change<'_>; 4] = [&flip(0), &flip(BLOCK - 1), &flip(BLOCK + 20), &swap];
    for change in changes {
        let dir = record::memory();
        let (rig, _) = cold_rig(dir.path(), true);
        rig.change_first_object(change);
        let lost = (0..10).filter(|n| rig.store.get(&block(*n).digest).is_err()).count();
        assert_eq!((lost, rig.store.contents().damaged), (1, 1));
    }
    // Block 0 has only zeros, and the byte is in the tag of its last unit.
    let dir = record::memory();
    let (rig, _) = cold_rig(dir.path(), true);
    let entry = rig.store.shared.entry(&block(0).digest).unwrap();
    let at = (usize::try_from(entry.at).unwrap() / STRIDE + 1) * BLOCK - 1;
    let mut objects = rig.bucket.objects().into_iter();
    let is_home = |path: &PathBuf| path.to_str().unwrap().contains(&format!("_{:010}", entry.pack));
    let (path, mut bytes) = objects.find(|(path, _)| is_home(path)).unwrap();
    bytes[at] ^= 1;
    fs::write(path, bytes).unwrap();
    (0..9).for_each(|n| assert_eq!(rig.store.get(&block(n).digest).is_err(), n == 0));
}

#[test]
fn any_bad_unit_fails_the_read_back_and_the_next_upload_has_other_nonces() {
    // The last unit is empty.
    for from_end in [1, 29, 3 * STRIDE] {
        let dir = record::memory();
        ENCRYPTS.set(true);
        let (mut rig, world) = ColdRig::filled(dir.path());
        rig.work();
        let (path, first) = rig.bucket.objects().pop_first().unwrap();
        rig.change_first_object(|bytes| bytes[first.len() - from_end] ^= 1);
        let report = rig.round();
        assert!(report.problem.unwrap().contains("is not what was written"), "{from_end}");
        assert_eq!(rig.settle().packs, 3);
        let again = fs::read(path).unwrap();
        let mut units = first.chunks(STORED_UNIT_BYTES).zip(again.chunks(STORED_UNIT_BYTES));
        assert!(units.all(|(first, again)| first[..12] != again[..12]));
        rig.check(&world);
    }
}

#[test]
fn an_object_does_not_open_under_another_name() {
    let dir = record::memory();
    let (rig, _) = cold_rig(dir.path(), true);
    let (_, other) = rig.bucket.objects().pop_last().unwrap();
    rig.change_first_object(|bytes| *bytes = other);
    let lost =
        copy_pack(&*rig.bucket, &rig.first_object(), &rig.store.shared.seal, &mut io::sink());
    assert_eq!(lost.unwrap(), 3);
}

#[test]
fn plain_packs_are_rewritten_across_power_cuts_and_counted_until_they_are_deleted() {
    let (dir, copy) = (record::memory(), record::memory());
    let (rig, world) = cold_rig(dir.path(), false);
    let mut rig = rig.switched(dir.path());
    let report = rig.store.cold_report();
    assert_eq!((report.plain_objects, report.plain_bytes), (3, report.bytes));
    let mut model = Disks::of(dir.path());
    record::start(dir.path());
    for _ in 0..8 {
        rig.round();
        rig.store.reclaim().unwrap();
        assert_eq!(rig.store.cold_report().plain_objects, rig.readable().1);
    }
    assert!(rig.settle().packs >= 2 && rig.readable().1 == 0);
    for (at, change) in record::take(dir.path()).iter().enumerate() {
        model.apply(change);
        model.restore(copy.path(), if at % 2 == 0 { Fate::Lost } else { Fate::Torn(at as u64) });
        let mut rig = ColdRig::open(copy.path());
        let report = rig.settle();
        assert_eq!((rig.readable(), report.plain_objects), ((report.packs, 0), 0), "step {at}");
        rig.check(&world);
    }
}

#[test]
fn dead_plain_objects_count_while_they_are_kept() {
    let dir = record::memory();
    drop(cold_rig(dir.path(), false));
    ENCRYPTS.set(true);
    let options = DataOptions { pack_bytes: 100_000, cold: true, ..options() };
    let mut rig = ColdRig::open_with(dir.path(), "store", options, 6 * SETTLE);
    let report = rig.settle();
    assert_eq!((report.plain_objects, report.plain_bytes), (3, report.dead_bytes));
    assert_eq!((rig.settle().plain_objects, rig.readable().1), (0, 0));
}

#[test]
fn rewriting_waits_for_room_for_uploads_and_for_the_option() {
    let dir = record::memory();
    let (rig, mut world) = cold_rig(dir.path(), false);
    drop(rig.switched(dir.path()));
    assert_eq!(ColdRig::open_as(dir.path(), "store", false).settle().plain_objects, 3);
    let mut rig = ColdRig::open(dir.path());
    for (is_short, needed) in [(true, 0), (false, u64::MAX)] {
        rig.store.set_demand(is_short, needed);
        assert_eq!(rig.settle().plain_objects, 3);
    }
    rig.bucket.set(Mood::Small(3));
    rig.write(&mut world, 10..20);
    rig.store.set_demand(false, 0);
    assert_eq!(rig.settle().plain_objects, 3);
    rig.bucket.set(Mood::Well);
    assert_eq!(rig.settle().plain_objects, 0);
    rig.check(&world);
}

#[test]
fn a_damaged_or_refused_object_holds_up_no_other_and_is_rarely_asked_for() {
    for is_refused in [false, true] {
        let dir = record::memory();
        let mut rig = cold_rig(dir.path(), false).0.switched(dir.path());
        let first = rig.first_object();
        if is_refused {
            rig.bucket.set(Mood::Refusing(first[33..43].parse().unwrap()));
        } else {
            rig.change_first_object(|bytes| bytes[100] ^= 1);
        }
        (0..2).for_each(|_| drop(rig.settle()));
        assert_eq!(rig.settle().plain_objects, 1, "refused: {is_refused}");
        rig.bucket.asked.lock().clear();
        // Time stands still, so only a loop would ask again.
        (0..20).for_each(|_| rig.work());
        assert!(rig.bucket.asked.lock().iter().filter(|it| **it == first).count() <= 3);
    }
}

#[test]
fn a_pack_is_copied_out_with_its_secret_and_with_no_other() {
    for encrypts in [false, true] {
        let dir = record::memory();
        ENCRYPTS.set(encrypts);
        let (mut rig, _) = ColdRig::filled(dir.path());
        rig.work();
        let (object, seal) = (rig.first_object(), rig.store.shared.seal);
        let pack = fs::read(dir.path().join(format!("store/{}.pack", &object[33..43]))).unwrap();
        let copy = |object: &str, seal| {
            let mut out = Vec::new();
            copy_pack(&*rig.bucket, object, &seal, &mut out).map(|lost| (lost, out))
        };
        assert!(copy(&object, seal).unwrap() == (0, pack.clone()));
        copy(&object[33..], seal).unwrap_err();
        copy(&object.replace("/0", "/1"), seal).unwrap_err();
        if encrypts {
            let why = copy(&object, Seal::new(&[1; 32])).unwrap_err().to_string();
            assert!(why.contains("has the secret of the cold name"), "{why}");
            rig.change_first_object(|bytes| bytes[5000] ^= 1);
            let (lost, out) = copy(&object, seal).unwrap();
            assert!(
                lost == 1 && out[..STRIDE] == [0xff; STRIDE] && out[STRIDE..] == pack[STRIDE..]
            );
        }
        rig.change_first_object(|bytes| bytes.truncate(bytes.len() - 29));
        let (lost, out) = copy(&object, seal).unwrap();
        assert!(lost == 1 + u64::from(encrypts) && out[STRIDE..] == pack[STRIDE..2 * STRIDE]);
    }
}

/// No pack can go cold until then, so waiting packs promise no room.
#[test]
fn a_full_disk_is_cleared_before_the_format_rises_for_encryption() {
    let (dir, other) = (record::memory(), record::memory());
    let ((mut store, _), mut world) = (open(dir.path()).unwrap(), World::new());
    (0..10).for_each(|n| world.trees[1].insert(&[n], block(n).bytes));
    world.write(&mut store).unwrap();
    index::fetch(&mut store, 1000);
    drop(store);

    HAS_LINE.set(true);
    let bucket = ColdRig::open(other.path()).bucket;
    bucket.set(Mood::Down);
    let site = Site { buckets: Some(Arc::new(bucket)), ..site(dir.path()) };
    remember_settings(&site.disk.sub("store"), "/bucket".as_ref()).unwrap();
    let no_room = DataOptions { pack_bytes: 1 << 60, cold: true, others: true, ..options() };
    record::start(dir.path());
    drop(data::open(&site, &IDENTITY, &no_room).unwrap());
    let changes = record::take(dir.path());
    let rises = |it: &_| matches!(it, DiskChange::Create(path) if path.ends_with("identity.next"));
    let before = &changes[..changes.iter().position(rises).unwrap()];
    let removed = before.iter().filter(
        |it| matches!(it, DiskChange::Remove(path) if path.extension() == Some("pack".as_ref())),
    );
    assert!(removed.count() >= 5, "the packs of the transfer are still there");
}
