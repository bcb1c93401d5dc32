//! Where snapshots and retention meet other mechanisms.

use bftfs_fs::{Errno, Ino, Operation, ROOT, Response, Sought, check, wanted_delegations};
use bftfs_proto::types::SessionId;

use super::rig::*;
use crate::harness::*;

fn sparse(host: &mut Host) -> Ino {
    let ino = host.make(create(ROOT, "f", 0o644)).ino;
    host.make(truncate(ino, 1 << 40));
    ino
}

fn key(table: &[u8], number: u64, rest: &[u8]) -> Vec<u8> {
    [table, &number.to_be_bytes()[..], rest].concat()
}

#[test]
fn a_scheduled_snapshot_of_a_full_file_system_recalls_no_delegation() {
    let mut host = unchecked();
    host.order_as(ADMIN, &capacity(65 << 20, u64::MAX));
    host.delegate("d");
    host.session = SessionId(2);
    let ino = sparse(&mut host);
    host.order(scatter(ino, 0..16_000, 1)).unwrap();
    host.order_as(ADMIN, &schedule("h", HOUR, DAY));
    assert_eq!(host.by(replica(0), REPORT), DONE);
    // The past records take more than the MiB that is not set aside.
    host.order(unlink(ROOT, "f")).unwrap();
    host.sweep();
    assert_eq!(wanted_delegations(&host.tree).count(), 0);
    host.time += HOUR * SECOND_NANOS;
    assert_eq!(host.by(replica(0), REPORT), DONE);
    assert_eq!(wanted_delegations(&host.tree).count(), 0, "a paused holder loses its changes");
}

#[test]
fn removing_files_exceeds_the_bound_on_memory_by_a_fixed_factor() {
    let memory_bytes = 200_000;
    let mut host = unchecked();
    host.order_as(ADMIN, &capacity(CAPACITY, memory_bytes));
    let ino = sparse(&mut host);
    assert!((0..1000).any(|at| host.order(scatter(ino, at * 10..at * 10 + 10, 1)).is_err()));
    host.take();
    host.order(unlink(ROOT, "f")).unwrap();
    host.sweep();
    assert!(host.tree.memory() < memory_bytes * 13 / 5, "{} bytes", host.tree.memory());
}

#[test]
fn later_links_do_not_hide_a_file_of_a_snapshot_from_a_confined_client() {
    let mut host = unchecked();
    let top = host.make(mkdir(ROOT, "top", 0o755)).ino;
    let below = host.make(mkdir(top, "d", 0o755)).ino;
    let ino = host.make(create(below, "f", 0o644)).ino;
    host.order_as(ADMIN, &confine(top));
    let read = Operation::Getattr { ino }.at(host.take()).unwrap();
    host.client = GUEST;
    let before = host.order(read.clone());
    assert!(before.is_ok());
    for at in 0..9000 {
        host.order(link(ino, ROOT, &at.to_string())).unwrap();
    }
    assert_eq!(host.order(read), before);
}

/// The harness compares the answers of each version.
#[test]
fn a_seek_in_a_snapshot_has_one_answer_for_each_version() {
    let mut host = unchecked();
    let ino = sparse(&mut host);
    let seek = Operation::Seek { ino, offset: 0, sought: Sought::Data };
    let seek = seek.at(host.take()).unwrap();
    assert_eq!(host.root(seek.clone()), Err(Errno::ENXIO));
    host.order(scatter(ino, 0..9000, 1)).unwrap();
    assert!(matches!(host.root(seek), Ok(Response::Reached(_))));
}

#[test]
fn a_listing_in_a_snapshot_has_one_answer_for_each_version() {
    let mut host = unchecked();
    (0..4200).for_each(|at| drop(host.order(create(ROOT, &at.to_string(), 0o644))));
    let older = host.take();
    (0..4200).for_each(|at| drop(host.order(unlink(ROOT, &at.to_string()))));
    let list = readdir(ROOT, 2, 4096).at(host.take()).unwrap();
    host.root(list.clone()).unwrap();
    host.order_as(ADMIN, &remove(&[older]));
    host.sweep();
    host.root(list).unwrap();
}

/// The harness counts the steps.
#[test]
fn a_listing_in_a_snapshot_stays_within_the_steps() {
    let mut host = unchecked();
    host.take();
    (0..33_000).for_each(|at| drop(host.order(create(ROOT, &at.to_string(), 0o644))));
    let touch = bftfs_fs::Touch::Never;
    let list = Operation::Readdir { ino: ROOT, cookie: 2, bytes_max: u32::MAX, plus: false, touch };
    let list = list.at(host.take()).unwrap();
    host.order(list).unwrap();
}

#[test]
fn a_snapshot_does_not_keep_a_file_that_was_removed_before() {
    let mut host = unchecked();
    host.order(Operation::Subscribe { seen: 0 }).unwrap();
    host.session = SessionId(2);
    let ino = host.make(create(ROOT, "f", 0o644)).ino;
    host.make(write(ino, 0, vec![1; 1 << 20]));
    host.order(unlink(ROOT, "f")).unwrap();
    host.take();
    host.must(write(ino, 0, "changed"));
    host.must(truncate(ino, 1 << 19));
    host.close(SessionId(1));
    assert_eq!(host.order(Operation::Getattr { ino }), Err(Errno::ESTALE));
    let bytes = host.kept_bytes();
    assert!(bytes < 4096, "{bytes} bytes that nobody can read");
}

#[test]
fn an_empty_log_stays_whatever_mode_it_was_made_with() {
    let mut host = unchecked();
    let top = host.retain("audit");
    let ino = host.make(create(top, "log", 0)).ino;
    host.make(chmod(ino, 0o666));
    assert_eq!(host.make(create(top, "log", 0o644)).ino, ino, "the logger opens it");
    assert_eq!(host.order(unlink(top, "log")), Err(Errno::EPERM));
}

#[test]
fn a_mode_that_is_set_as_an_acl_freezes_too() {
    let mut host = unchecked();
    let top = host.retain("audit");
    let ino = host.make(create(top, "f", 0o600)).ino;
    host.make(write(ino, 0, "a"));
    let acl = acl_bytes(&[(1, 4, u32::MAX), (4, 4, u32::MAX), (0x20, 4, u32::MAX)]);
    host.order(setxattr(ino, "system.posix_acl_access", acl)).unwrap();
    assert_eq!(host.order(write(ino, 1, "b")), Err(Errno::EPERM));
}

#[test]
fn an_archive_whose_root_is_retained_is_refused() {
    let mut host = unchecked();
    let top = host.retain("audit");
    let record = host.tree.try_get(&key(&[31], top.0, &[])).unwrap().unwrap().to_vec();
    host.tree.insert(&key(&[31], ROOT.0, &[]), record);
    assert_ne!(check(&host.tree), []);
}

#[test]
fn an_archive_with_a_nul_in_a_name_is_refused() {
    let mut host = unchecked();
    let ino = host.make(create(ROOT, "f", 0o644)).ino;
    host.order(setxattr(ino, "user.a_b", "v")).unwrap();
    assert!(host.tree.rename(&key(&[9], ino.0, b"user.a_b"), &key(&[9], ino.0, b"user.a\0b")));
    assert_ne!(check(&host.tree), []);
}

#[test]
fn an_archive_that_removes_a_future_snapshot_is_refused() {
    let mut host = unchecked();
    let last = host.take();
    host.tree.insert(&key(&[8, 3], last + 1, &[]), Vec::new());
    assert!(!check(&host.tree).is_empty());
}

#[test]
fn an_archive_with_countless_schedules_is_refused() {
    let mut host = unchecked();
    host.take();
    for at in 0..=bftfs_fs::history::PLACES_MAX {
        let name = format!("s{at}");
        let record = postcard::to_vec(&(name.as_str(), DAY, DAY, host.time / 1_000_000_000 + 60));
        host.tree.insert(&[&[28, 1][..], name.as_bytes()].concat(), record.unwrap());
    }
    assert_ne!(check(&host.tree), []);
}

#[test]
fn below_level_3_a_read_of_a_snapshot_takes_the_steps_of_an_unknown_operation() {
    let mut host = host_at(2);
    let operation = Operation::Getattr { ino: ROOT }.at(1).unwrap();
    let known = encode(operation).to_vec();
    let mut unknown = known.clone();
    unknown[3] = 0x7f;
    let [known, unknown] = [known, unknown].map(|call| {
        let before = host.tree.steps();
        host.execute(&call.into());
        host.tree.steps() - before
    });
    assert_eq!(known, unknown);
}

#[test]
fn a_refusal_that_changes_with_the_level_gets_another_version() {
    let mut host = host_at(2);
    let ask =
        |host: &Host| [Operation::ListHistory, take("s", DAY)].map(|it| host.answer(&root(), it));
    host.order_as(ADMIN, &confine(ROOT));
    host.client = GUEST;
    assert_eq!(ask(&host), [Errno::EOPNOTSUPP; 2].map(Err));
    host.report_level(3);
    assert_eq!(ask(&host), [Errno::EPERM; 2].map(Err));
}

#[test]
fn a_new_read_in_a_snapshot_waits_for_its_own_level() {
    let mut host = host_at(3);
    host.service.level_of = |it| if let Operation::Getattr { .. } = it { 4 } else { it.level() };
    let (snapshot, new) = (host.take(), Operation::Getattr { ino: ROOT });
    let unknown = host.answer(&root(), Operation::At { snapshot, read: vec![0xff].into() });
    assert_eq!(host.at(snapshot, new.clone()), unknown);
    host.report_level(4);
    host.at(snapshot, new).unwrap();
}
