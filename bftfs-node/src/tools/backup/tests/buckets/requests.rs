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
    for command in [&prune as &dyn Fn(&Directory), &extract] {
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
        assert!(reads <= 2 * contents.len() + 4 * (packs - contents.len()), "{reads} for {packs}");
    }
}
