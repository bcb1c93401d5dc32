//! Scrubbing goes on after a restart.

use bftfs_dev::wait_until;

use super::*;
use crate::ScrubReport;
use crate::layout::bookmark::{Bookmark, NAMES, PAUSE_SECONDS};
use crate::runtime::SECOND;

fn pause_seconds(Store { shared, .. }: &Store) -> u64 {
    let bookmark = Bookmark::read(&shared.disk, NAMES[0], &shared.seal).unwrap();
    bookmark.pause_nanos(PAUSE_SECONDS[0], shared.runtime.now().wall).unwrap() / SECOND
}

fn first_pass(store: &Store) -> ScrubReport {
    assert!(wait_until(PATIENCE, || store.blocks().report().scrub.passes == 1), "a pass ends");
    store.blocks().report().scrub
}

#[test]
fn an_interrupted_pass_reads_only_the_packs_that_were_left() {
    let (dir, mut world) = used();
    let slow = DataOptions { scrub_bytes_per_second: 1, ..options() };
    let mut store = data::open_or_format(&site(dir.path()), &IDENTITY, &slow).unwrap().store;
    // The first block after which the pass keeps its rate. It has a pack of its own.
    world.trees[1].insert(b"large", vec![7; 1 << 20]);
    world.write(&mut store).unwrap();
    store.blocks().scrub();
    assert!(wait_until(PATIENCE, || store.blocks().report().scrub.done_bytes > 1 << 20));
    let before = store.blocks().report().scrub.done_bytes - pack::size(1 << 20);
    drop(store);
    let (store, _) = open(dir.path()).unwrap();
    let ScrubReport { done_bytes, total_bytes, .. } = first_pass(&store);
    assert!(before > 0);
    assert_eq!([done_bytes, total_bytes], [store.live() - before; 2]);
    assert!(pause_seconds(&store) > PAUSE_SECONDS[0] / 2);
}

#[test]
fn restarts_do_not_put_off_the_next_pass() {
    let (dir, _) = used();
    for at in [1, u64::MAX] {
        let shared = open(dir.path()).unwrap().0.shared.clone();
        Bookmark::PausedAt(at).write(&shared.disk, NAMES[0], &shared.seal);
        let (store, _) = open(dir.path()).unwrap();
        assert_eq!(first_pass(&store).done_bytes, store.live());
    }
}

#[test]
fn a_damaged_bookmark_begins_a_pause() {
    let (dir, _) = used();
    fs::write(dir.path().join("store").join(NAMES[0]), [7; 300]).unwrap();
    let (store, _) = open(dir.path()).unwrap();
    assert!(pause_seconds(&store) > PAUSE_SECONDS[0] / 2);
}
