//! Files that lose their last name while another session may have them open.

use bftfs_fs::{
    Errno, Ino, LEVEL, Lock, LockKind, Operation, RELEASES_MAX, ROOT, RenameMode, Response, Rule,
};
use bftfs_proto::service::Service as _;
use bftfs_proto::types::SessionId;

use super::harness::{
    ADMIN, GUEST, Host, confine, create, errno, kept, link, mkdir, rename, rmdir, set_rule,
    truncate, unlink, unlink_kept, write,
};

const SECOND: u64 = 1_000_000_000;
/// Number of files that one operation lists or frees.
const PAGE: usize = 256;

/// The answer to a subscriber: the number to acknowledge, files, and whether there is more.
type Heard = (u64, Vec<Ino>, bool);

fn by(host: &mut Host, session: u64) -> &mut Host {
    host.session = SessionId(session);
    host
}

fn subscribe(host: &mut Host, session: u64, seen: u64) -> Heard {
    match by(host, session).root(Operation::Subscribe { seen }) {
        Ok(Response::Unlinked { seen, inos, more }) => (seen, inos, more),
        other => panic!("{other:?}"),
    }
}

fn hold(host: &mut Host, session: u64, inos: &[Ino]) -> Vec<Ino> {
    match by(host, session).root(Operation::Hold { inos: inos.into() }) {
        Ok(Response::Held { inos }) => inos,
        other => panic!("{other:?}"),
    }
}

fn release(host: &mut Host, session: u64, ino: Ino) {
    by(host, session).root(Operation::Release { inos: vec![ino] }).expect("released");
}

/// A file system to which some sessions subscribe, with a file of four bytes.
fn subscribed(sessions: &[u64]) -> (Host, Ino) {
    subscribed_at(LEVEL, sessions)
}

fn subscribed_at(level: u32, sessions: &[u64]) -> (Host, Ino) {
    let mut host = Host::new().at_level(level);
    for session in sessions {
        assert_eq!(subscribe(&mut host, *session, u64::MAX), (0, vec![], false));
    }
    let ino = by(&mut host, 1).make(create(ROOT, "f", 0o644)).ino;
    host.make(write(ino, 0, "text"));
    (host, ino)
}

#[test]
fn a_file_is_freed_at_once_if_no_other_session_subscribes() {
    let (mut host, ino) = subscribed(&[1]);
    let keys = host.tree.len();
    assert_eq!(kept(host.root(unlink(ROOT, "f"))), None);
    assert!(!host.exists(ino));
    assert_eq!(host.tree.len(), keys - 4, "inode, name, slot and block");
    assert_eq!(subscribe(&mut host, 1, 0), (0, vec![], false));
}

#[test]
fn a_file_lives_until_all_subscribers_know_that_it_has_no_name() {
    let (mut host, ino) = subscribed(&[1, 2, 3]);
    assert_eq!(kept(host.root(unlink(ROOT, "f"))), None);
    assert_eq!(by(&mut host, 2).make(write(ino, 4, " more")).nlink, 0);
    assert_eq!(host.read(ino, 0, 20), "text more");
    host.make(truncate(ino, 4));
    let lock = Lock { start: 0, end: 9, kind: LockKind::Write, owner: 5, pid: 7 };
    let locked = host.root(Operation::SetLock { ino, lock, wait: false });
    assert_eq!(locked, Ok(Response::Locked { any: true }));
    assert_eq!(errno(host.root(link(ino, ROOT, "g"))), Errno::ENOENT);
    for session in [1, 2, 3] {
        assert_eq!(
            subscribe(&mut host, session, 0),
            (1, vec![ino], false),
            "told until it says so"
        );
    }
    for session in [3, 1] {
        assert_eq!(subscribe(&mut host, session, 1), (1, vec![], false));
        assert!(host.exists(ino));
    }
    assert_eq!(subscribe(&mut host, 2, 1), (1, vec![], false));
    assert!(!host.exists(ino));
    assert_eq!((host.statistics().used_inodes, host.statistics().used_bytes), (1, 0));
}

#[test]
fn a_file_held_by_several_sessions_lives_until_the_last_releases_it_or_ends() {
    let (mut host, ino) = subscribed(&[1, 2, 3]);
    assert_eq!(kept(host.root(unlink_kept(ROOT, "f"))), Some(ino));
    assert_eq!(hold(&mut host, 2, &[ROOT, ino, Ino(77)]), [ino], "others are ignored");
    assert_eq!(hold(&mut host, 2, &[ino]), [ino], "once is enough");
    for session in [1, 2, 3] {
        subscribe(&mut host, session, 1);
    }
    assert_eq!(hold(&mut host, 3, &[ino]), [ino], "also after it left limbo");
    release(&mut host, 1, ino);
    release(&mut host, 1, ino);
    assert_eq!(by(&mut host, 4).read(ino, 0, 9), "text");
    host.close(SessionId(3));
    assert!(host.exists(ino));
    release(&mut host, 2, ino);
    assert!(!host.exists(ino));
    assert_eq!(hold(&mut host, 2, &[ino]), []);
    assert_eq!(host.statistics().used_inodes, 1);
}

#[test]
fn a_release_frees_no_file_that_other_subscribers_may_have_open() {
    let (mut host, ino) = subscribed(&[1, 2]);
    host.root(unlink_kept(ROOT, "f")).expect("removed");
    release(&mut host, 1, ino);
    assert!(host.exists(ino));
    subscribe(&mut host, 1, 1);
    assert_eq!(subscribe(&mut host, 2, 0).1, [ino]);
    assert_eq!(hold(&mut host, 2, &[ino]), [ino]);
    subscribe(&mut host, 2, 1);
    assert!(host.exists(ino));
    release(&mut host, 2, ino);
    assert!(!host.exists(ino));
}

#[test]
fn removal_does_not_wait_for_sessions_that_ended_or_began_later() {
    let (mut host, ino) = subscribed(&[1, 2]);
    host.root(unlink(ROOT, "f")).expect("removed");
    assert_eq!(subscribe(&mut host, 3, u64::MAX), (1, vec![], false), "it cannot have it open");
    subscribe(&mut host, 1, 1);
    assert!(host.exists(ino));
    host.close(SessionId(2));
    assert!(!host.exists(ino));
    let ino = by(&mut host, 1).make(create(ROOT, "f", 0o644)).ino;
    host.close(SessionId(3));
    by(&mut host, 1).root(unlink(ROOT, "f")).expect("removed");
    assert!(!host.exists(ino), "alone again");
}

#[test]
fn a_new_subscriber_is_told_of_all_files_in_limbo() {
    let (mut host, ino) = subscribed(&[1, 2]);
    host.root(unlink(ROOT, "f")).expect("removed");
    host.close(SessionId(1));
    assert_eq!(subscribe(&mut host, 3, 0), (1, vec![ino], false));
    assert_eq!(hold(&mut host, 3, &[ino]), [ino]);
    host.close(SessionId(2));
    subscribe(&mut host, 3, 1);
    assert!(host.exists(ino));
}

#[test]
fn replaced_files_enter_limbo_but_directories_and_special_files_do_not() {
    let (mut host, ino) = subscribed(&[1, 2]);
    host.make(create(ROOT, "g", 0o644));
    host.root(rename((ROOT, "g"), (ROOT, "f"), RenameMode::Replace)).expect("replaced");
    let dir = host.make(mkdir(ROOT, "d", 0o755)).ino;
    host.root(rmdir(ROOT, "d")).expect("removed");
    let symlink = host.make(super::harness::symlink(ROOT, "l", "to")).ino;
    host.root(unlink(ROOT, "l")).expect("removed");
    assert_eq!([ino, dir, symlink].map(|ino| host.exists(ino)), [true, false, false]);
    assert_eq!(subscribe(&mut host, 2, 0), (1, vec![ino], false));
}

#[test]
fn many_files_are_listed_in_pages_and_freed_step_by_step() {
    let (mut host, _) = subscribed(&[1, 2]);
    host.checked = false;
    for _ in 0..2 * PAGE + 9 {
        host.order(create(ROOT, "a", 0o644)).expect("made");
        host.order(unlink(ROOT, "a")).expect("removed");
    }
    host.checked = true;
    let mut seen = 0;
    for (count, more) in [(PAGE, true), (PAGE, true), (9, false)] {
        let heard = subscribe(&mut host, 2, seen);
        assert_eq!((heard.1.len(), heard.2), (count, more));
        seen = heard.0;
    }
    subscribe(&mut host, 2, seen);
    let used = |host: &mut Host| usize::try_from(host.statistics().used_inodes).expect("few");
    assert_eq!(used(&mut host), 2 * PAGE + 9 + 2, "the other subscriber has acknowledged none");
    assert_eq!(subscribe(&mut host, 1, seen), (seen, vec![], true), "there is more to do");
    assert_eq!(used(&mut host), PAGE + 9 + 2);
    host.root(Operation::Null).expect("done");
    assert_eq!(used(&mut host), 9 + 2);
    assert_eq!(subscribe(&mut host, 1, seen), (seen, vec![], false));
    assert_eq!(used(&mut host), 2);
}

#[test]
fn a_subscriber_that_never_acknowledges_delays_removal_by_90_seconds_of_uptime() {
    for (level, step_secs) in [(1, 30), (2, 1), (LEVEL, 1)] {
        let (mut host, ino) = subscribed_at(level, &[1, 2]);
        host.root(unlink(ROOT, "f")).expect("removed");
        subscribe(&mut host, 1, 1);
        // An outage of an hour counts as one step of the clock.
        host.time += 3600 * SECOND;
        for _ in step_secs..90 {
            assert_eq!(subscribe(&mut host, 2, 0).1, [ino], "listed again");
            host.time += SECOND;
            subscribe(&mut host, 1, 1);
        }
        assert!(!host.exists(ino), "level {level}");
    }
}

#[test]
fn a_subscription_expires_after_90_seconds_and_can_be_renewed() {
    let (mut host, ino) = subscribed(&[1, 2]);
    host.root(unlink(ROOT, "f")).expect("removed");
    for _ in 0..100 {
        host.time += SECOND;
        subscribe(&mut host, 1, 1);
    }
    assert!(!host.exists(ino));
    let ino = host.make(create(ROOT, "f", 0o644)).ino;
    host.root(unlink(ROOT, "f")).expect("removed");
    assert!(!host.exists(ino), "there is no other subscriber");
    assert_eq!(subscribe(&mut host, 2, 0), (0, vec![], false));
    let ino = by(&mut host, 1).make(create(ROOT, "f", 0o644)).ino;
    host.root(unlink(ROOT, "f")).expect("removed");
    assert!(host.exists(ino), "it is a subscriber again");
}

#[test]
fn holds_are_bounded() {
    let mut host = Host::new();
    assert_eq!(hold(&mut host, 1, &[Ino(5); RELEASES_MAX]), []);
    let inos = vec![Ino(5); RELEASES_MAX + 1];
    assert_eq!(errno(host.root(Operation::Hold { inos })), Errno::EINVAL);
}

/// A host with a client that is confined to a directory, and files inside and outside of it.
fn confined() -> (Host, [Ino; 2]) {
    let mut host = Host::administered();
    let top = host.make(mkdir(ROOT, "top", 0o755)).ino;
    let dir = host.make(mkdir(top, "d", 0o755)).ino;
    let inos = [(dir, "in"), (ROOT, "out")].map(|(dir, name)| {
        let ino = host.make(create(dir, name, 0o644)).ino;
        host.make(write(ino, 0, "text"));
        ino
    });
    host.order_as(ADMIN, &confine(top));
    subscribe(&mut host, 1, u64::MAX);
    as_guest(&mut host, |host| drop(subscribe(host, 2, u64::MAX)));
    by(&mut host, 1).root(unlink(dir, "in")).expect("removed");
    host.root(rmdir(top, "d")).expect("removed");
    host.root(unlink(ROOT, "out")).expect("removed");
    (host, inos)
}

fn as_guest<T>(host: &mut Host, ask: impl FnOnce(&mut Host) -> T) -> T {
    let client = std::mem::replace(&mut host.client, GUEST);
    host.session = SessionId(2);
    let told = ask(host);
    host.client = client;
    host.session = SessionId(1);
    told
}

#[test]
fn a_confined_client_is_told_of_files_from_its_subtree_and_keeps_no_others() {
    let (mut host, [within, without]) = confined();
    let read = |host: &mut Host, ino| {
        let touch = bftfs_fs::Touch::Never;
        host.root(Operation::Read { ino, offset: 0, length: 9, touch })
    };
    as_guest(&mut host, |host| {
        assert_eq!(subscribe(host, 2, 0), (2, vec![within], false));
        assert_eq!(read(host, within), Ok(Response::Data("text".into())));
        assert_eq!(read(host, without), Err(Errno::ESTALE));
        assert_eq!(hold(host, 2, &[without, within]), [within]);
        subscribe(host, 2, 2);
    });
    subscribe(&mut host, 1, 2);
    assert_eq!([within, without].map(|ino| host.exists(ino)), [true, false]);
    // The session that keeps it has acknowledged it.
    as_guest(&mut host, |host| {
        host.session = SessionId(3);
        assert_eq!(hold(host, 3, &[within]), []);
        release(host, 2, within);
    });
    assert!(!host.exists(within));
}

#[test]
fn a_read_only_client_keeps_no_further_files() {
    let mut host = Host::administered();
    let [before, after] = ["before", "after"].map(|name| {
        subscribe(&mut host, 1, u64::MAX);
        host.make(create(ROOT, name, 0o644)).ino
    });
    as_guest(&mut host, |host| drop(subscribe(host, 2, 0)));
    host.root(unlink(ROOT, "before")).expect("removed");
    as_guest(&mut host, |host| assert_eq!(hold(host, 2, &[before]), [before]));
    host.order_as(ADMIN, &set_rule(GUEST, Rule { read_only: true, ..Rule::default() }));
    host.root(unlink(ROOT, "after")).expect("removed");
    subscribe(&mut host, 1, 2);
    assert!(host.exists(after), "the guest was a subscriber when it lost its name");

    as_guest(&mut host, |host| {
        assert_eq!(hold(host, 2, &[after, before]), [before]);
        assert_eq!(subscribe(host, 2, 0), (0, vec![], false), "it gets no files");
    });
    assert!(!host.exists(after), "and it delays nothing");
    assert!(host.exists(before));
    as_guest(&mut host, |host| release(host, 2, before));
    assert!(!host.exists(before));
}

#[test]
fn a_new_cluster_releases_what_sessions_of_the_old_one_held() {
    let (mut host, ino) = subscribed(&[1, 2]);
    let locked = by(&mut host, 2).make(create(ROOT, "locked", 0o644)).ino;
    let lock = Lock { start: 0, end: 9, kind: LockKind::Write, owner: 5, pid: 7 };
    let take = |host: &mut Host| host.root(Operation::SetLock { ino: locked, lock, wait: false });
    assert_eq!(take(&mut host), Ok(Response::Locked { any: true }));
    host.root(unlink_kept(ROOT, "f")).expect("removed");
    assert!(take(by(&mut host, 1)).is_err(), "another session keeps it");
    host.begin_anew();
    assert!(!by(&mut host, 1).exists(ino), "a new session with that number did not keep it");
    assert_eq!(take(&mut host), Ok(Response::Locked { any: true }));
    let again = by(&mut host, 1).make(create(ROOT, "f", 0o644)).ino;
    host.root(unlink(ROOT, "f")).expect("removed");
    assert!(!host.exists(again), "there is no subscriber");
}

#[test]
fn no_session_of_a_new_cluster_is_swept_for_one_of_the_old() {
    let mut host = Host::new().at_level(1);
    host.checked = false;
    let [locked, large, _] =
        ["locked", "large", "kept"].map(|name| host.make(create(ROOT, name, 0o644)).ino);
    for block in 0..8 * PAGE as u64 {
        host.order(write(large, block << 15, "x")).expect("written");
    }
    host.order(unlink_kept(ROOT, "kept")).expect("removed");
    host.order(unlink(ROOT, "large")).expect("removed");
    host.begin_anew();
    host.service.begin_at_level(&mut host.tree, 2);

    let lock = Lock { start: 0, end: 9, kind: LockKind::Write, owner: 5, pid: 7 };
    let take = |host: &mut Host| host.order(Operation::SetLock { ino: locked, lock, wait: false });
    assert_eq!(take(by(&mut host, 1)), Ok(Response::Locked { any: true }));
    for _ in 0..8 {
        assert_eq!(take(by(&mut host, 2)), Err(Errno::EAGAIN));
    }
}

#[test]
fn a_subscription_costs_the_same_however_many_there_are() {
    let (mut host, ino) = subscribed(&[2, 3]);
    host.checked = false;
    (4..=1000).for_each(|session| drop(subscribe(&mut host, session, u64::MAX)));
    host.root(unlink(ROOT, "f")).expect("removed");
    for session in 2..=1000 {
        let began = host.tree.steps();
        subscribe(&mut host, session, 1);
        assert!(host.tree.steps() - began < 300);
    }
    // It is not known yet that all subscribers have heard of it when a new one subscribes.
    assert_eq!(subscribe(&mut host, 1, 0).1, [ino]);
    let others = |host: &mut Host| (2..20).for_each(|session| drop(subscribe(host, session, 1)));
    others(&mut host);
    assert!(host.exists(ino));
    subscribe(&mut host, 1, 1);
    others(&mut host);
    assert!(!host.exists(ino));
    host.checked = true;
    host.root(Operation::Null).expect("done");
}

/// Sessions age by a second for each outage. One that is slow to connect again misses some.
#[test]
fn outages_in_a_row_take_no_file_from_a_living_session() {
    let (mut host, ino) = subscribed(&[1, 2]);
    host.root(unlink(ROOT, "f")).expect("removed");
    for _ in 0..10 {
        host.time += 60 * SECOND;
        subscribe(&mut host, 1, 1);
    }
    assert_eq!(subscribe(&mut host, 2, 0).1, [ino]);
    for _ in 10..90 {
        assert!(host.exists(ino));
        host.time += SECOND;
        host.order(Operation::Null).expect("done");
    }
    assert!(!host.exists(ino), "the cluster has run for 90 s");
}
