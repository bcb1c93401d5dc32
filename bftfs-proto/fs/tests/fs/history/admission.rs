//! One round of approval admits a client, and gives it a new subtree and a reservation.

use bftfs_fs::history::{Balance, HistoryChange, HistoryQuestion, SubtreeAdmission, reservations};
use bftfs_fs::{Errno, Operation, Outcome, ROOT, RegisteredClient, Response, Rule, registry};
use bftfs_proto::types::ClientId;

use super::rig::*;
use crate::harness::*;

const WAITS: Outcome = Ok(Response::Requested { asked: 1, needed: 2 });

fn record(client: ClientId) -> RegisteredClient {
    RegisteredClient { name: format!("c{}", client.0), key: None, rule: Some(Rule::default()) }
}

pub(super) fn admit(client: ClientId, path: &str, is_retained: bool) -> Operation {
    let (record, path, owner) = (record(client), name(path), (5, 6));
    let admission = SubtreeAdmission { client, record, path, owner, is_retained };
    Operation::ChangeHistory(HistoryChange::Admit(admission.into()))
}

fn reserve() -> Operation {
    let balance = Some(Balance { bytes: 1 << 20, inodes: 9, memory_bytes: 1 << 16 });
    let (name, client) = (name("a"), Some(GUEST));
    Operation::ChangeHistory(HistoryChange::Reserve { name, client, balance })
}

fn guarded(mut host: Host) -> Host {
    host.order_as(ADMIN, &Operation::Guard);
    host.order_as(ADMIN, &Operation::SetApprovals { needed: 2 });
    host
}

#[test]
fn a_directory_a_client_and_a_reservation_are_asked_for_together() {
    let mut host = guarded(host());
    let changes = [retain_with(DAY, true, HOUR), admit(GUEST, "a/b/c", true), reserve()];
    assert_eq!(changes.clone().map(|it| host.by(ADMIN, it)), [WAITS, WAITS, WAITS]);
    assert_eq!(host.by(DEPUTY, changes[2].clone()), Err(Errno::ENOENT));
    assert_eq!(host.by(DEPUTY, changes[1].clone()), Err(Errno::ENODATA));
    assert!(host.names(ROOT).is_empty() && registry::client(&host.tree, GUEST).is_none());
    assert_eq!(changes.map(|it| host.by(DEPUTY, it)), [DONE, DONE, DONE]);

    let top = host.ino(lookup(ROOT, "a"));
    let between = host.make(lookup(top, "b"));
    let own = host.make(lookup(between.ino, "c"));
    assert_eq!([between, own].map(|it| (it.uid, it.gid, it.mode)), [(0, 0, 0o755), (5, 6, 0o755)]);
    assert!([between, own].iter().all(|it| !host.says(it.ino).contains("grace")));
    assert!(host.by(GUEST, create(ROOT, "f", 0o666)).is_ok());
    assert_eq!(host.names(own.ino), ["f"]);
    assert_eq!(reservations(&host.tree)[0].left.inodes, 8);

    let log = host.by(ADMIN, Operation::AdminLog { after: 0 });
    let Ok(Response::AdminLog { entries, .. }) = log else { panic!("{log:?}") };
    let entry = &entries[entries.len() - 2];
    let rule = Some(Rule { subtree: Some(own.ino), ..Rule::default() });
    let record = RegisteredClient { rule, ..record(GUEST) };
    assert_eq!(entry.change, Operation::SetClient { client: GUEST, record });
    assert_eq!((entry.asked_by, &entry.approved_by[..]), (ADMIN, &[DEPUTY][..]));
}

#[test]
fn whoever_takes_the_path_first_gets_no_client() {
    let mut host = guarded(host());
    let refuses = |host: &mut Host, (path, is_retained), errno| {
        assert_eq!(host.by(ADMIN, admit(GUEST, path, is_retained)), WAITS);
        assert_eq!(host.by(DEPUTY, admit(GUEST, path, is_retained)), Err(errno), "{path}");
    };
    let taken = host.ino(mkdir(ROOT, "taken", 0o777));
    host.must(symlink(ROOT, "link", "taken"));
    refuses(&mut host, ("taken", false), Errno::EEXIST);
    refuses(&mut host, ("link/b", false), Errno::ENOTDIR);
    refuses(&mut host, ("taken/b", true), Errno::ENODATA);
    host.must(chown(taken, Some(666), None));
    refuses(&mut host, ("taken/b", false), Errno::EACCES);
    assert_eq!([ADMIN, DEPUTY].map(|by| host.by(by, retain("a", DAY))), [WAITS, DONE]);
    refuses(&mut host, ("a/b", false), Errno::ENODATA);
    assert!(host.names(taken).is_empty() && registry::client(&host.tree, GUEST).is_none());
    assert_eq!([ADMIN, DEPUTY].map(|by| host.by(by, admit(GUEST, "a", true))), [WAITS, DONE]);
    assert_eq!(host.by(ADMIN, admit(GUEST, "other", false)), Err(Errno::ESTALE));
}

#[test]
fn it_makes_all_directories_or_none_and_they_can_be_delegated() {
    let mut host = host();
    for path in ["", "b/", "b/../c", &["b"; 17].join("/")] {
        assert_eq!(host.by(ADMIN, admit(GUEST, path, false)), Err(Errno::EINVAL), "{path}");
    }
    assert_eq!(host.by(GUEST, admit(GUEST, "b", false)), Err(Errno::EPERM));
    let inodes = Operation::SetCapacity { bytes: None, inodes: Some(3), memory_bytes: None };
    host.order_as(ADMIN, &inodes);
    assert_eq!(host.by(ADMIN, admit(GUEST, "b/c/d", false)), Err(Errno::ENOSPC));
    assert!(host.names(ROOT).is_empty());
    assert_eq!(host.by(ADMIN, admit(GUEST, "b/c", false)), DONE);
    host.order_as(ADMIN, &capacity(CAPACITY, u64::MAX));
    let made = host.ino(lookup(ROOT, "b"));
    let granted = host.order(redelegate(made));
    assert!(matches!(granted, Ok(Response::Regranted { .. })), "{granted:?}");
}

#[test]
fn it_is_a_rival_of_other_changes_of_its_client_and_needs_level_6() {
    let mut host = guarded(host());
    let plain = |record| Operation::SetClient { client: GUEST, record };
    assert_eq!(host.by(ADMIN, admit(GUEST, "b", false)), WAITS);
    assert_eq!(host.by(ADMIN, admit(ClientId(3), "c", false)), WAITS);
    assert_eq!([DEPUTY, ADMIN].map(|by| host.by(by, plain(record(GUEST)))), [WAITS, DONE]);
    let answer = host.by(ADMIN, Operation::AskHistory(HistoryQuestion::RequestsUpTo(6)));
    let Ok(Response::AllRequests { requests, .. }) = answer else { panic!("{answer:?}") };
    assert!(requests.iter().map(|it| &it.change).eq([&admit(ClientId(3), "c", false)]));

    let mut old = guarded(host_at(5));
    assert_eq!(old.by(ADMIN, admit(GUEST, "b", false)), Err(Errno::EOPNOTSUPP));
    assert_eq!(old.by(ADMIN, reserve()), Err(Errno::ENOENT));
}

#[test]
fn a_request_counts_for_a_week_from_level_6_and_for_a_day_before() {
    for (level, secs) in [(5, DAY), (6, 7 * DAY)] {
        for (late, answer) in [(secs - 1, DONE), (secs, WAITS)] {
            let mut host = guarded(host_at(level));
            assert_eq!(host.by(ADMIN, retain("a", DAY)), WAITS);
            host.time += late * SECOND_NANOS;
            assert_eq!(host.by(DEPUTY, retain("a", DAY)), answer, "{late} s at level {level}");
        }
    }
}
