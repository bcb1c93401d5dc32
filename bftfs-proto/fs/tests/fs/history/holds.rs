//! Holds and erasure, and the log that has them.

use bftfs_fs::history::{HistoryChange, HistoryQuestion};
use bftfs_fs::{AdminLogEntry, Errno, Operation, Response};
use bftfs_proto::Digest;
use bftfs_proto::types::Wall;

use super::rig::*;
use crate::harness::*;

fn log(host: &mut Host) -> Vec<AdminLogEntry> {
    let answer = host.by(ADMIN, Operation::AdminLog { after: 0 });
    let Ok(Response::AdminLog { entries, .. }) = answer else { panic!("{answer:?}") };
    entries
}

/// One administrator does not suffice.
fn agree(host: &mut Host, change: &Operation) {
    assert_eq!(host.by(GUEST, change.clone()), Err(Errno::EPERM));
    assert_eq!(host.by(ADMIN, change.clone()), Ok(Response::Requested { asked: 1, needed: 2 }));
    assert_eq!(host.by(DEPUTY, change.clone()), DONE);
    let last = log(host).pop().unwrap();
    assert_eq!((&last.change, last.asked_by, last.approved_by), (change, ADMIN, vec![DEPUTY]));
}

#[test]
fn a_hold_keeps_all_names_of_all_below_it_whatever_the_period_is() {
    let mut host = host();
    let top = host.retain("a");
    let case = host.ino(mkdir(top, "case", 0o777));
    let [file, _] = [case, top].map(|parent| host.ino(create(parent, "f", 0o644)));
    host.must(link(file, top, "twin"));
    host.order_as(ADMIN, &Operation::SetApprovals { needed: 2 });
    agree(&mut host, &hold("a/case"));
    agree(&mut host, &retain_with(0, false, 60));
    host.must(create(case, "later", 0o644));
    host.refuses([unlink(case, "f"), unlink(top, "twin"), unlink(case, "later")]);
    assert_eq!(host.by(ADMIN, erase("a/twin", file)), Err(Errno::EPERM));
    assert_eq!(host.by(ADMIN, release("a/case/f")), Err(Errno::ENODATA));
    host.must(write(file, 0, "it still grows"));
    host.must(unlink(top, "f"));
    agree(&mut host, &release("a/case"));
    host.must(unlink(case, "f"));
}

#[test]
fn one_file_is_erased_and_the_snapshots_that_have_it_are_known() {
    let mut host = host();
    let top = host.retain("a");
    host.take();
    let [ino, other] = ["bad", "good"].map(|name| host.ino(create(top, name, 0o644)));
    let keeper = host.take();
    assert_eq!(host.by(ADMIN, erase("a/bad", other)), Err(Errno::ESTALE));
    host.order_as(ADMIN, &Operation::SetApprovals { needed: 2 });
    agree(&mut host, &erase("a/bad", ino));
    host.take();
    assert_eq!(host.order(Operation::Getattr { ino }), Err(Errno::ESTALE));
    host.refuses([unlink(top, "good")]);
    let keepers = host.by(ADMIN, Operation::AskHistory(HistoryQuestion::Keepers { ino }));
    assert!(
        matches!(keepers, Ok(Response::Snapshots(all)) if all.len() == 1 && all[0].0 == keeper)
    );
}

#[test]
fn the_longest_path_fits_into_the_log_and_depth_escapes_no_hold() {
    let mut host = unchecked();
    let top = host.retain("a");
    let deepest = (0..2046).fold(top, |parent, _| host.ino(mkdir(parent, "d", 0o777)));
    let file = host.ino(create(deepest, "f", 0o644));
    host.order_as(ADMIN, &retain("a", 0));
    let answers = [(); 3].map(|()| host.by(ADMIN, hold("a/d")));
    assert_eq!(answers, [Err(Errno::EBUSY), Err(Errno::EBUSY), DONE]);
    host.refuses([unlink(deepest, "f")]);
    let erasure = erase(&format!("a/{}f", "d/".repeat(2046)), file);
    assert_eq!(host.by(ADMIN, erasure.clone()), Err(Errno::EPERM));
    host.order_as(ADMIN, &release("a/d"));
    host.order_as(ADMIN, &erasure);
    assert!(postcard::to_vec(&log(&mut host).pop()).unwrap().len() < 900);
}

#[test]
fn from_level_5_a_path_of_more_than_4095_bytes_is_erased() {
    let (long, too_long) = ("d".repeat(255), Err(Errno::ENAMETOOLONG));
    for (level, depth, is_erased) in [(4, 15, true), (4, 16, false), (5, 79, true), (5, 80, false)]
    {
        let mut host = Host { checked: false, ..host_at(level) };
        let top = host.retain("a");
        let deepest = (0..depth).fold(top, |parent, _| host.ino(mkdir(parent, &long, 0o777)));
        let erasure = erase(&format!("a{}", format!("/{long}").repeat(depth)), deepest);
        host.order_as(ADMIN, &Operation::SetApprovals { needed: 2 });
        assert_eq!(host.by(ADMIN, erasure.clone()).is_ok(), is_erased);
        assert_eq!(host.by(DEPUTY, erasure), if is_erased { DONE } else { too_long.clone() });
        assert_eq!(host.by(ADMIN, hold(&"a/".repeat(2048))), too_long);
    }
}

#[test]
fn from_level_4_every_cluster_has_a_log_which_the_guard_continues() {
    for (level, numbers) in [(3, &[1][..]), (4, &[1, 2, 3])] {
        let mut host = host_at(level);
        host.retain("a");
        host.order_as(ADMIN, &capacity(CAPACITY / 2, u64::MAX));
        host.order_as(ADMIN, &Operation::Guard);
        assert_eq!(Vec::from_iter(log(&mut host).iter().map(|entry| entry.number)), numbers);
    }
}

#[test]
fn no_link_brings_a_file_under_a_hold() {
    let mut host = unchecked();
    let top = host.retain("a");
    let [case, other] = ["case", "other"].map(|name| host.ino(mkdir(top, name, 0o777)));
    let [free, held] = [top, other].map(|parent| host.ino(create(parent, "f", 0o644)));
    [hold("a/case"), hold("a/other")].iter().for_each(|it| host.order_as(ADMIN, it));
    host.refuses([link(free, case, "g"), link(held, case, "g")]);
    let new = host.tmpfile(top, 0o644);
    for allowed in [link(held, other, "g"), link(held, top, "g"), link(new, case, "new")] {
        host.must(allowed);
    }
    // So many names hide the hold of one file, and make the other look held.
    for at in 0..1100 {
        let directory = host.ino(mkdir(top, &at.to_string(), 0o777));
        [free, held].into_iter().for_each(|it| host.must(link(it, directory, &it.to_string())));
    }
    assert_eq!(host.by(ADMIN, erase("a/f", free)), DONE);
    assert_eq!(host.by(ADMIN, erase("a/other/f", held)), Err(Errno::EPERM));
}

#[test]
fn only_the_last_approval_of_a_hold_starts_the_index() {
    const INDEX: &[u8] = &[13];
    let mut host = unchecked();
    let top = host.retain("a");
    (0..2100).for_each(|at| host.must(create(top, &at.to_string(), 0o644)));
    host.order_as(ADMIN, &Operation::SetApprovals { needed: 2 });
    assert_eq!(host.by(ADMIN, hold("a")), Ok(Response::Requested { asked: 1, needed: 2 }));
    assert!(!host.has_keys(INDEX));
    let answers = [(); 3].map(|()| host.by(DEPUTY, hold("a")));
    assert_eq!(answers, [Err(Errno::EBUSY), Err(Errno::EBUSY), DONE]);
}

fn brief_snapshot(number: u64) -> Operation {
    Operation::ChangeHistory(HistoryChange::Take { name: format!("s{number}"), keep_secs: 1 })
}

#[test]
fn from_level_4_the_log_has_snapshots_and_restores() {
    let backup = Digest::of(b"backup");
    let restored = Operation::ChangeHistory(HistoryChange::Restored { backup });
    let all = [Operation::Guard, brief_snapshot(0), restored];
    for (level, logged, refusal) in [(3, 1, Errno::EOPNOTSUPP), (4, 3, Errno::EINVAL)] {
        let mut host = host_at(level);
        all[..2].iter().for_each(|change| host.order_as(ADMIN, change));
        assert_eq!(host.by(ADMIN, all[2].clone()), Err(refusal));
        host.service.begin_from_backup(&mut host.tree, Wall(host.time), backup);
        assert_eq!(Vec::from_iter(log(&mut host).into_iter().map(|it| it.change)), all[..logged]);
    }
}

#[test]
fn the_snapshots_of_one_administrator_push_nothing_else_out_of_the_log() {
    let mut host = unchecked();
    host.order_as(ADMIN, &Operation::Guard);
    for number in 2..=1030 {
        host.order_as(ADMIN, &brief_snapshot(number));
        if number % 60 == 0 {
            host.wait(HOUR);
        }
    }
    host.retain("a");
    assert!(log(&mut host).iter().map(|it| it.number).eq([1].into_iter().chain(631..=1031)));
}
