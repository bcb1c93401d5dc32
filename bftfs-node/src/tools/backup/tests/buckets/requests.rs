//! What commands ask of a bucket.

use super::*;
use crate::tools::backup::extract;

#[test]
fn prune_and_extract_read_no_contents_and_make_few_requests_for_each_pack() {
    let (mut world, bucket) = (World::new(), Memory::new(2 << 20));
    // The pages of the last tree take turns among the packs of all backups.
    for step in [1, 97, 89, 83] {
        (0..600).step_by(step).for_each(|block| world.write(block, BLOCK));
        Job::backup(&mut world).run(&bucket).unwrap();
        if step == 1 {
            let bytes: usize = bucket.objects.lock().values().map(Bytes::len).sum();
            assert!(bytes < 600 * BLOCK * 101 / 100, "{bytes}");
        }
    }
    let (trusted, contents) = (world.dir.path().join("trusted.toml"), bucket.contents());
    fs::write(&trusted, world.first.to_toml()).unwrap();
    let packs = bucket.keys("packs/").len() / 2;
    let prune = |dir: &_| drop(prune(dir, &Policy::default()).unwrap());
    let extract = |dir: &_| drop(extract::open(dir, None, &trusted, false).unwrap());
    // Without the sentinel.
    let metadata = packs - contents.len() - 1;
    for (command, most) in
        [(&prune as &dyn Fn(&Directory), 2 * packs), (&extract, packs + 2 * metadata)]
    {
        let bucket = bucket.copy();
        command(&bucket.open(Access::Change).unwrap());
        let mut reads = 0;
        for request in bucket.requests.lock().iter() {
            let Request::Get(name, at) = request else { continue };
            reads += usize::from(name.starts_with("packs/"));
            if contents.contains(name) {
                let objects = bucket.objects.lock();
                let list = &objects[&name.replace(".pack", ".list")];
                assert_eq!(at.start, (objects[name].len() - list.len()) as u64);
            }
        }
        assert!(reads <= most, "{reads} for {packs}");
    }
}

fn reads_of_packs(bucket: &Memory) -> usize {
    let is_read = |it: &&_| matches!(it, Request::Get(name, _) if name.contains("packs/"));
    bucket.requests.lock().iter().filter(is_read).count()
}

#[test]
fn prune_makes_few_requests_for_a_pack_that_it_writes_anew() {
    let (mut world, bucket) = (World::new(), Memory::new(64 << 20));
    (0..400).for_each(|block| world.write(block, BLOCK));
    Job::backup(&mut world).run(&bucket).unwrap();
    (0..400).filter(|block| block % 4 != 0).for_each(|block| world.write(block, BLOCK));
    Job::backup(&mut world).run(&bucket).unwrap();
    let (packs, bucket) = (bucket.keys("packs/").len() / 2, bucket.copy());
    let policy = Policy { keep: Some(1), ..Policy::default() };
    prune(&bucket.open(Access::Change).unwrap(), &policy).unwrap();
    let reads = reads_of_packs(&bucket);
    // It reads the 10 MB that the second backup adds, and what it uploads.
    assert!(reads <= 5 * packs, "{reads} reads for {packs} packs");
}

#[test]
fn encryption_costs_no_read_and_a_fiftieth_of_the_bytes() {
    let mut world = World::new();
    (0..600).for_each(|block| world.write(block, BLOCK));
    let job = Job::backup(&mut world);
    let [plain, encrypted] = [None, Some(key(1))].map(|key| {
        let bucket = Memory { key, ..Memory::new(64 << 20) };
        job.run(&bucket).unwrap();
        let bytes = bucket.objects.lock().values().map(Bytes::len).sum();
        let bucket = bucket.copy();
        world.restore_from(bucket.open(Access::Read).unwrap(), None, &world.first, false).unwrap();
        assert_intact(&world, &bucket, 0);
        [bytes, reads_of_packs(&bucket)]
    });
    assert!(encrypted[0] * 100 <= plain[0] * 102, "{encrypted:?} for {plain:?}");
    assert!(encrypted[1] <= plain[1], "{encrypted:?} for {plain:?}");
}

#[test]
fn compacting_makes_few_requests_for_each_pack() {
    let (mut world, bucket) = (World::new(), Memory::new(64 << 20));
    for day in 0..30 {
        world.set_attribute(&day.to_string(), 8);
        Job::backup(&mut world).run(&bucket).unwrap();
    }
    let (packs, bucket) = (bucket.keys("packs/").len() / 2, bucket.copy());
    let policy = Policy { compact: true, ..Policy::default() };
    prune(&bucket.open(Access::Change).unwrap(), &policy).unwrap();
    let reads = reads_of_packs(&bucket);
    assert!(reads <= 4 * packs + 1, "{reads} reads for {packs} packs");
}

#[test]
fn prune_without_scratch_space_removes_all_or_nothing() {
    if has_passed_without_scratch_space("prune_without_scratch_space_removes_all_or_nothing") {
        return;
    }
    let (mut world, bucket) = (World::new(), Memory::new(64 << 20));
    for number in 0..12 {
        let (name, mode, mask, exclusive) = (number.to_string().into(), 0o644, 0, true);
        let truncate = false;
        world.execute(Operation::Create { parent: ROOT, name, mode, mask, exclusive, truncate });
    }
    for count in [12, 6] {
        for number in 0..count {
            let value = world.time.to_le_bytes().repeat(if count == 12 { 4096 } else { 1 }).into();
            let (ino, name, mode) = (Ino(3 + number), "user.a".into(), XattrMode::Set);
            world.execute(Operation::Setxattr { ino, name, value, mode });
        }
        Job::backup(&mut world).run(&bucket).unwrap();
    }
    let policy = Policy { keep: Some(1), ..Policy::default() };
    let outcome = prune(&bucket.open(Access::Change).unwrap(), &policy);
    assert_eq!(bucket.keys("backups/").len(), if outcome.is_ok() { 2 } else { 4 }, "{outcome:?}");
}
