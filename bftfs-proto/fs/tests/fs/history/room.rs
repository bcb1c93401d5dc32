//! The quota, memory and disk space that snapshots take.

use bftfs_fs::history::{copied_bytes, history};
use bftfs_fs::{
    Allocation, Errno, Ino, Operation, ROOT, RenameMode, Touch, check, wanted_delegations,
};

use super::rig::*;
use crate::harness::*;

/// A directory with a file of 3 MiB, which has 96 blocks.
fn with_file() -> (Host, Ino, Ino) {
    let mut host = host();
    let home = host.ino(mkdir(ROOT, "home", 0o777));
    let file = host.ino(create(home, "f", 0o644));
    (0..3).for_each(|at| host.must(write(file, at << 20, vec![1; 1 << 20])));
    (host, home, file)
}

#[test]
fn temporary_files_leave_nothing() {
    let mut host = host();
    let top = host.ino(mkdir(ROOT, "top", 0o777));
    host.order_as(ADMIN, &confine(top));
    host.take();
    host.must(chmod(top, 0o777));
    let before = (host.kept_bytes(), host.tree_without_log().len());
    for (blocks, is_rewritten) in [(1, false), (600, false), (300, true)] {
        let directory = host.ino(mkdir(top, "d", 0o777));
        let file = host.large_file(directory, "f", blocks);
        if is_rewritten {
            host.must(truncate(file, BLOCK));
            host.must(truncate(file, blocks * BLOCK));
            host.must(scatter(file, 0..blocks, 2));
        }
        host.must(setxattr(file, "user.a", "v"));
        host.must(symlink(top, "l", "target"));
        host.must(rename((directory, "f"), (top, "l"), RenameMode::Replace));
        host.must(rmdir(top, "d"));
        host.must(unlink_kept(top, "l"));
        host.must(Operation::Release { inos: vec![file] });
        host.sweep();
        assert_eq!((host.kept_bytes(), host.tree_without_log().len()), before, "{blocks} blocks");
    }
}

#[test]
fn a_file_goes_with_the_last_snapshot_that_has_it() {
    let mut host = host();
    host.take();
    host.must(chmod(ROOT, 0o777));
    let before = (host.kept_bytes(), host.tree_without_log().len());
    host.large_file(ROOT, "f", 300);
    let snapshots = [host.take(), host.take()];
    host.must(unlink(ROOT, "f"));
    host.sweep();
    let kept = host.kept_bytes();
    assert_eq!(host.statistics().used_bytes, kept);
    host.order_as(ADMIN, &remove(&snapshots[1..]));
    host.sweep();
    assert_eq!(history(&host.tree).snapshots.iter().map(|it| it.bytes).sum::<u64>(), kept);
    host.order_as(ADMIN, &remove(&snapshots[..1]));
    host.sweep();
    assert_eq!((host.kept_bytes(), host.tree_without_log().len()), before);
}

#[test]
fn only_snapshots_in_which_an_open_file_has_a_name_keep_its_contents() {
    for was_named in [false, true] {
        let (mut host, home, file) = with_file();
        let named = was_named.then(|| host.take());
        host.must(unlink_kept(home, "f"));
        host.take();
        host.must(Operation::Release { inos: vec![file] });
        assert_eq!(host.kept_bytes() / BLOCK, if was_named { 96 } else { 0 });
        assert!(named.is_none_or(|it| host.at(it, read(file, BLOCK, 1)) == data(&[1])));
    }
}

/// Changes that need no room without a snapshot. `empty` is a file without contents.
fn touches(ino: Ino, empty: Ino, (name, other): (&str, &str)) -> [Operation; 11] {
    let (offset, length, touch) = (0, 1, Touch::Never);
    [
        chmod(ino, 0o600),
        truncate(ino, 4),
        truncate(empty, 0),
        Operation::Open { ino: empty, mask: 2, truncate: true },
        write(ino, 0, "x"),
        scatter(ino, 0..1, 2),
        scatter(ino, 0..0, 2),
        setxattr(ino, "user.a", "w"),
        Operation::Allocate { ino, offset, length, how: Allocation::Punch },
        Operation::Copy { ino, offset, target: ino, target_offset: 1, length, touch },
        rename((ROOT, name), (ROOT, other), RenameMode::Exchange),
    ]
}

#[test]
fn touching_every_file_after_each_snapshot_stays_within_the_quota_and_the_memory() {
    const BOUND: u64 = 20_000;
    for (bytes, memory) in [(BOUND, u64::MAX), (CAPACITY, BOUND)] {
        let (mut host, mut changes) = (unchecked(), Vec::new());
        for names in (0..10).map(|at| [format!("f{at}"), format!("e{at}")]) {
            let [file, empty] = names.each_ref().map(|name| host.ino(create(ROOT, name, 0o644)));
            host.must(write(file, 0, "data"));
            host.must(setxattr(file, "user.a", "v"));
            changes.extend(touches(file, empty, (&names[0], &names[1])));
        }
        host.order_as(ADMIN, &capacity(bytes, memory));
        let mut rounds = Vec::new();
        for _ in 0..6 {
            host.take();
            let outcomes = changes.iter().map(|change| host.order(change.clone()));
            rounds.push(outcomes.filter(|outcome| *outcome == Err(Errno::ENOSPC)).count());
        }
        assert_eq!((rounds[0], rounds[5]), (0, changes.len()), "{rounds:?}");
        // One operation may pass the bound, and snapshots are taken regardless.
        assert!(host.kept_bytes() <= bytes && host.tree.memory() - 2000 <= memory);
        assert_eq!(check(&host.tree), []);
    }
}

#[test]
fn files_can_be_removed_when_all_is_full() {
    for (bytes, memory) in [(0, u64::MAX), (CAPACITY, 0)] {
        let (mut host, home, file) = with_file();
        let snapshot = host.take();
        host.order_as(ADMIN, &capacity(bytes, memory));
        for removal in [truncate(file, 0), unlink(home, "f"), rmdir(ROOT, "home")] {
            host.must(removal);
            assert_eq!(host.order(create(ROOT, "new", 0o644)), Err(Errno::ENOSPC));
        }
        assert_eq!(host.at(snapshot, read(file, 95 * BLOCK, 2)), data(&[1, 1]));
        host.order_as(ADMIN, &remove(&[snapshot]));
        assert_eq!(host.statistics().used_bytes, 0);
    }
}

#[test]
fn no_entry_of_a_log_is_refused_and_the_next_snapshot_waits_for_its_holder() {
    for (bytes, memory) in [(68 << 20, u64::MAX), (0, u64::MAX), (CAPACITY, 0)] {
        let (mut host, home, file) = with_file();
        host.must(redelegate(home));
        let snapshot = host.take();
        host.order_as(ADMIN, &capacity(bytes, memory));
        for change in [
            scatter(file, 0..96, 2),
            chmod(file, 0o600),
            write(file, 96 * BLOCK, "more"),
            setxattr(file, "user.a", "v"),
            rename((home, "f"), (home, "g"), RenameMode::Replace),
            create(home, "new", 0o644),
        ] {
            assert!(host.log(change.clone()), "{change:?}");
        }
        assert_eq!(copied_bytes(&host.tree), 96 * BLOCK);
        assert_eq!(host.by(ADMIN, take("next", DAY)), Err(Errno::EBUSY));
        assert_eq!(Vec::from_iter(wanted_delegations(&host.tree)), [home]);
        host.must(give_back(&[home]));
        assert_eq!(host.by(ADMIN, take("next", DAY)), DONE);
        assert_eq!(host.order(read(file, BLOCK, 2)), data(&[2, 1]));
        assert_eq!(host.at(snapshot, read(file, BLOCK, 2)), data(&[1, 1]));
    }
}

#[test]
fn scattered_bytes_need_quota_for_their_whole_blocks() {
    let (mut host, _, file) = with_file();
    host.take();
    host.order_as(ADMIN, &capacity(4 << 20, u64::MAX));
    assert_eq!(host.order(scatter(file, 0..33, 2)), Err(Errno::ENOSPC));
    host.must(scatter(file, 0..31, 2));
    assert_eq!(host.order(scatter(file, 31..33, 2)), Err(Errno::ENOSPC));
}

#[test]
fn disks_that_two_replicas_find_short_end_delegations_and_large_copies() {
    let (mut host, home, file) = with_file();
    host.must(redelegate(home));
    host.take();
    for (id, wanted) in [(0, 0), (0, 0), (1, 1)] {
        host.order_as(replica(id), &Operation::ReportHistory { is_disk_short: true });
        assert_eq!(wanted_delegations(&host.tree).count(), wanted);
    }
    assert!(host.log(write(file, 0, "acknowledged")));
    host.must(give_back(&[home]));
    host.time += 60 * SECOND_NANOS;
    assert_eq!(host.order(redelegate(home)), Err(Errno::EOPNOTSUPP));
    assert_eq!(host.order(scatter(file, 0..96, 2)), Err(Errno::ENOSPC));
    host.must(scatter(file, 0..32, 2));
    host.order_as(replica(1), &REPORT);
    host.must(scatter(file, 0..96, 2));
    host.must(redelegate(home));
}
