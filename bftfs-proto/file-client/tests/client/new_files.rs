//! Writes to new files that return before the replicas have them.

use bftfs_file_client::{FileCall, OpenId, Rescue};
use bftfs_fs::history::HistoryChange;
use bftfs_fs::{
    Credentials, Errno, Ino, Operation, Outcome, ROOT, RegisteredClient, RenameMode, Response,
    Rule, Touch,
};
use bftfs_proto::client::How;
use bftfs_proto::types::ClientId;
use fastrand::Rng;

use crate::rig::calls::{
    DONE, EIO, File, TIMED_OUT, attributes, create, lookup, plain, stat, truncate, unlink,
};
use crate::rig::{Kind, MILLI, Rig, SECOND, kind};

const WRITES: Kind = kind!(Write | WriteBack);

/// The first client has the option, and has made a file.
fn maker(mut rig: Rig, stale_nanos: u64) -> (Rig, File) {
    rig.files_mut(0).enable_async_write(stale_nanos);
    let file = rig.create(0, ROOT, "new");
    (rig, file)
}

fn write(file: File, offset: u64, data: impl AsRef<[u8]>) -> FileCall {
    let data = data.as_ref().to_vec().into();
    file.change([Operation::Write { ino: file.ino, offset, append: false, data }])
}

#[track_caller]
fn put(rig: &mut Rig, file: File, writes: &[(u64, &str)]) {
    for (offset, text) in writes {
        rig.call(file.at, write(file, *offset, text)).unwrap();
    }
}

#[track_caller]
fn data(outcome: Outcome) -> Vec<u8> {
    let Ok(Response::Data(data)) = outcome else { panic!("{outcome:?}") };
    data.to_bytes().to_vec()
}

#[track_caller]
fn get(rig: &mut Rig, file: File, offset: u64, length: u32) -> Vec<u8> {
    data(rig.call(file.at, file.read(offset, length, Touch::Relative)))
}

fn saved(rescues: &[Rescue]) -> Vec<(u64, Vec<u8>)> {
    rescues.iter().flat_map(Rescue::parts).flat_map(|(_, parts)| parts).collect()
}

/// A directory that no client holds.
fn directory(rig: &mut Rig) -> Ino {
    attributes(rig.outside(Operation::Mkdir { parent: ROOT, name: "d".into(), mode: 0o777 })).ino
}

#[test]
fn writes_are_joined_and_read_back_and_later_ones_win() {
    let (mut rig, file) = maker(Rig::new(), 0);
    let before = rig.requests.len();
    put(&mut rig, file, &[(4, "efg"), (0, "ab"), (1, "BCDE"), (7, "h"), (2, "c")]);
    assert_eq!((get(&mut rig, file, 1, 6), rig.requests.len()), (b"BcDEfg".into(), before));
    assert_eq!(rig.call(0, file.flush(1)), DONE);
    assert_eq!((rig.contents(file.ino), rig.sent(WRITES)), ("aBcDEfgh".into(), 1));
    let left = (attributes(rig.call(1, stat(file.ino))), Some(b"aBcDEfgh".into()));
    assert_eq!([0, 1].map(|_| rig.files_mut(0).take_written(file.ino)), [Some(left), None]);
    assert_eq!(rig.files(0).status().unsent_bytes, 0);
}

#[test]
fn gaps_keep_and_show_what_another_mount_wrote() {
    let (mut rig, file) = maker(Rig::with(false, false), 0);
    rig.mounts[0].policy.is_strict = true;
    put(&mut rig, file, &[(1, "a"), (3, "b"), (5, "c"), (8, "d")]);
    let other = rig.open(1, file.ino);
    put(&mut rig, other, &[(0, "0"), (2, "2"), (6, "6")]);
    let before = rig.requests.len();
    assert_eq!(get(&mut rig, file, 0, 20), b"0a2b\0c6\0d");
    put(&mut rig, other, &[(9, "9")]);
    assert_eq!(get(&mut rig, file, 8, 20), b"d9");
    assert_eq!(rig.requests[before..].iter().filter(|it| it.how != How::Read).count(), 1);
    assert_eq!(rig.call(0, file.sync()), DONE);
    assert_eq!((rig.contents(file.ino), rig.sent(WRITES)), ("0a2b\0c6\0d9".into(), 4 + 2));
    assert_eq!(rig.files_mut(0).take_written(file.ino).unwrap().1, None);
}

#[test]
fn with_stale_reads_a_new_file_counts_as_empty_until_it_is_old_or_locked_or_opened() {
    let ends: [fn(&mut Rig, File); 4] = [
        |_, _| {},
        |rig, _| rig.pass(5 * SECOND),
        |rig, file| drop(rig.call(0, file.lock(1))),
        |rig, file| _ = rig.open(0, file.ino),
    ];
    for (index, end) in ends.into_iter().enumerate() {
        let (mut rig, file) = maker(Rig::new(), 5 * SECOND);
        rig.outside(crate::rig::calls::write(file.ino, 0, "X")).unwrap();
        end(&mut rig, file);
        put(&mut rig, file, &[(1, "a")]);
        let found = (get(&mut rig, file, 0, 9), rig.sent(kind!(Read)));
        assert_eq!(found, if index == 0 { (b"\0a".into(), 0) } else { (b"Xa".into(), 1) });
        rig.pass(SECOND);
        put(&mut rig, file, &[(2, "b")]);
        assert_eq!(get(&mut rig, file, 0, 9), b"Xab");
    }
}

#[test]
fn a_read_is_repeated_if_the_writes_are_sent_behind_its_back() {
    let (mut rig, file) = maker(Rig::new(), 0);
    put(&mut rig, file, &[(1, "a")]);
    rig.hold(kind!(Read));
    let read = rig.start(0, file.read(0, 9, Touch::Never));
    rig.execute(rig.held::<1>()[0]);
    assert_eq!(rig.call(0, file.sync()), DONE);
    put(&mut rig, file, &[(0, "b")]);
    rig.resume();
    assert_eq!(data(rig.outcome(read)), b"ba");
}

#[test]
fn writes_are_sent_after_a_second_and_for_each_call_that_waits_for_appends() {
    let causes: [fn(&mut Rig, File); 13] = [
        |rig, _| rig.pass(MILLI),
        |rig, file| _ = rig.call(0, file.flush(1)),
        |rig, file| _ = rig.call(0, file.sync()),
        |rig, file| _ = rig.call(0, file.lock(1)),
        |rig, file| _ = rig.call(0, file.change([truncate(file.ino, 2)])),
        |rig, file| _ = rig.open(0, file.ino),
        |rig, file| rig.close(file),
        |rig, _| _ = rig.call(0, lookup("new")),
        |rig, _| _ = rig.call(0, unlink("new")),
        |rig, File { ino, .. }| {
            rig.call(0, plain(Operation::Link { ino, parent: ROOT, name: "2".into() })).unwrap();
        },
        |rig, _| {
            let (parent, name, new_name) = (ROOT, "new".into(), "old".into());
            let (new_parent, mode, keep) = (ROOT, RenameMode::Replace, false);
            let rename = Operation::Rename { parent, name, new_parent, new_name, mode, keep };
            rig.call(0, plain(rename)).unwrap();
        },
        |rig, _| rig.step(0, |client, now, _| client.flush(now, 1, Ino(0))),
        |rig, _| rig.step(0, |client, now, _| client.leave(now)),
    ];
    for (index, cause) in causes.into_iter().enumerate() {
        let (mut rig, file) = maker(Rig::writing_behind(), 0);
        put(&mut rig, file, &[(1, "b")]);
        rig.pass(SECOND - MILLI);
        put(&mut rig, file, &[(0, "a")]);
        assert_eq!((get(&mut rig, file, 0, 9), rig.sent(WRITES)), (b"ab".into(), 0));
        cause(&mut rig, file);
        assert_eq!(rig.contents(file.ino), "ab", "{index}");
    }
}

#[test]
fn an_unlock_of_another_file_sends_what_the_lock_protected() {
    let (mut rig, file) = maker(Rig::new(), 0);
    let guard = rig.create(0, ROOT, "lock");
    rig.call(0, guard.lock(1)).unwrap();
    put(&mut rig, file, &[(0, "a")]);
    rig.call(0, guard.unlock(1)).unwrap();
    assert_eq!(rig.contents(file.ino), "a");
}

#[test]
fn a_listing_gives_no_size_that_lacks_writes() {
    let (mut rig, file) = maker(Rig::caching(), 0);
    put(&mut rig, file, &[(0, "a")]);
    let (open, who) = (OpenId(u64::MAX), Credentials::default());
    rig.call(0, FileCall::OpenDirectory { open, who, ino: ROOT }).unwrap();
    // Or the names would be cached, and no attributes asked for.
    rig.make("other");
    let listed = rig.call(0, FileCall::List { open, cookie: 0, touch: Touch::Never });
    let Ok(Response::Entries { entries, .. }) = listed else { panic!() };
    let entry = entries.iter().find(|entry| entry.ino == file.ino).unwrap();
    assert!(entry.attributes.is_none_or(|it| it.size == 1), "{entry:?}");
}

#[test]
fn other_files_and_other_writes_wait_as_before() {
    let (mut rig, new) = maker(Rig::new(), 0);
    let retain = HistoryChange::Retain { name: "audit".into(), period_secs: 3600, owner: None };
    rig.administer(Operation::ChangeHistory(retain)).unwrap();
    let (audit, shared) = (attributes(rig.call(0, lookup("audit"))).ino, directory(&mut rig));
    let (old, exempt) = (rig.make("old"), rig.create(0, ROOT, "paged"));
    rig.files_mut(0).disable_async_append(exempt.open);
    rig.outside(crate::rig::calls::write(old, 0, "old")).unwrap();
    let retained = ["f", "g"].map(|name| rig.create(0, audit, name));
    let waiting = [retained[0], retained[1], rig.create(0, ROOT, "old"), exempt];
    let early = [rig.create(0, shared, "f"), rig.create(0, shared, "g")];
    assert_eq!(rig.sent(kind!(RetainedTop)), 4, "one for each directory, or new file in the root");
    let part = |append| Operation::Write { ino: new.ino, offset: 0, append, data: "a".into() };
    let synced = FileCall::Change { open: new.open, parts: vec![part(false)], synced: true };
    rig.hold(WRITES);
    let calls = waiting.map(|file| write(file, 3, "a")).into_iter();
    for call in calls.chain([new.change([part(true)]), synced]) {
        let ticket = rig.start(0, call);
        assert_eq!(rig.result(ticket), None);
    }
    early.into_iter().for_each(|file| put(&mut rig, file, &[(3, "a")]));
    rig.resume();
    assert_eq!(rig.call(0, write(new, u64::MAX / 2, "a")), Err(Errno::EFBIG));
}

#[test]
fn the_root_of_a_confined_client_may_be_retained() {
    let (mut rig, _) = maker(Rig::new(), 0);
    let retain = HistoryChange::Retain { name: "audit".into(), period_secs: 3600, owner: None };
    rig.administer(Operation::ChangeHistory(retain)).unwrap();
    let subtree = Some(attributes(rig.call(1, lookup("audit"))).ino);
    let rule = Some(Rule { subtree, ..Rule::default() });
    let record = RegisteredClient { rule, ..RegisteredClient::default() };
    // The client is confined while its create is under way.
    rig.hold(kind!(Create));
    let creating = rig.start_open(0, create(ROOT, "log"));
    assert_eq!(rig.administer(Operation::SetClient { client: ClientId(1), record }), DONE);
    rig.resume();
    let file = rig.opened(0, creating);
    put(&mut rig, file, &[(0, "first")]);
    assert_eq!(rig.call(0, write(file, 0, "again")), Err(Errno::EPERM));

    let opening = rig.start_open(0, Operation::Tmpfile { parent: ROOT, mode: 0o644 });
    let linked = rig.opened(0, opening);
    rig.call(0, plain(Operation::Link { ino: linked.ino, parent: ROOT, name: "2".into() }))
        .unwrap();
    put(&mut rig, linked, &[(0, "first")]);
    assert_eq!(rig.call(0, write(linked, 0, "again")), Err(Errno::EPERM));

    let record = RegisteredClient { rule: Some(Rule::default()), ..RegisteredClient::default() };
    assert_eq!(rig.administer(Operation::SetClient { client: ClientId(1), record }), DONE);
    rig.create(0, ROOT, "in the wider root");
    assert_eq!(rig.call(0, write(file, 0, "again")), Err(Errno::EPERM));
}

/// git records what fstat gives before the close, and later takes other times for a change.
#[test]
fn a_stat_gives_the_times_that_the_file_keeps() {
    let (mut rig, file) = maker(Rig::new(), 0);
    put(&mut rig, file, &[(0, "a")]);
    let before = attributes(rig.call(0, stat(file.ino)));
    assert_eq!(rig.call(0, file.flush(1)), DONE);
    assert_eq!(attributes(rig.call(0, stat(file.ino))), before);
}

#[test]
fn refused_writes_are_rescued_as_last_written_and_reported() {
    let (mut rig, file) = maker(Rig::new(), 0);
    rig.hold(WRITES);
    put(&mut rig, file, &[(0, "ab"), (4, "e"), (8, "i")]);
    let close = rig.start(0, file.flush(1));
    rig.deliver(rig.held::<1>()[0]);
    put(&mut rig, file, &[(1, "BC")]);
    rig.answer_held(&Err(Errno::ENOSPC));
    rig.resume();
    assert_eq!(saved(&rig.rescues), [(0, b"aBC".to_vec()), (4, b"e".to_vec())]);
    assert_eq!(rig.outcome(close), EIO);
    let calls = [write(file, 0, "x"), file.sync(), file.sync()];
    assert_eq!(calls.map(|call| rig.call(0, call)), [EIO, EIO, DONE]);
    assert_eq!(rig.files(0).status().unsent_bytes, 0);
}

#[test]
fn refused_writes_fail_no_sync_of_another_file() {
    let (mut rig, refused) = maker(Rig::new(), 0);
    let file = rig.create(0, ROOT, "other");
    rig.hold(WRITES);
    let syncs = [refused, file].map(|it| {
        put(&mut rig, it, &[(0, "a")]);
        rig.start(0, it.sync())
    });
    rig.refuse(rig.held::<2>()[0], Errno::ENOSPC);
    rig.resume();
    assert_eq!(syncs.map(|it| rig.outcome(it)), [EIO, DONE]);
}

#[test]
fn unsent_writes_outlast_an_outage_and_are_rescued_when_the_session_ends() {
    for is_lost in [false, true] {
        let (mut rig, file) = maker(Rig::new(), 0);
        rig.hold(|_| true);
        put(&mut rig, file, &[(0, "a")]);
        let close = rig.start(0, file.flush(1));
        rig.pass(100 * SECOND);
        put(&mut rig, file, &[(2, "c")]);
        let all = [(0, b"a".to_vec()), (2, b"c".to_vec())];
        assert_eq!(saved(&rig.files(0).unconfirmed()), all);
        if is_lost {
            rig.lose_session(0);
        }
        rig.resume();
        let ended = (rig.call(0, file.flush(1)), saved(&rig.rescues), rig.contents(file.ino));
        let right = if is_lost { (EIO, all.into(), "") } else { (DONE, vec![], "a\0c") };
        assert_eq!((ended, rig.result(close)), ((right.0, right.1, right.2.into()), TIMED_OUT));
    }
}

#[test]
fn memory_and_the_operations_that_a_close_waits_for_are_bounded() {
    for (bytes, stride, operations) in [(100_000, 100_000, 1..=10), (1, 1 << 33, 60..=66)] {
        let (mut rig, file) = maker(Rig::new(), 0);
        rig.hold(WRITES);
        let is_taken = |rig: &mut Rig, at: u64| {
            let ticket = rig.start(0, write(file, at * stride, vec![1; bytes]));
            rig.result(ticket).is_some()
        };
        let taken = (0..1000).take_while(|at| is_taken(&mut rig, *at)).count() as u64;
        assert!(taken > 1 && rig.files(0).status().unsent_bytes <= 8 << 20, "{taken}");
        rig.resume();
        assert!(operations.contains(&rig.sent(WRITES)), "{}", rig.sent(WRITES));
        assert_eq!(attributes(rig.call(0, stat(file.ino))).size, taken * stride + bytes as u64);
    }
}

/// A new file with unsent writes, whose directory has been delegated since.
fn taken_into_a_delegation() -> (Rig, File) {
    let (mut rig, _) = maker(Rig::writing_behind(), 0);
    let home = directory(&mut rig);
    let file = rig.create(0, home, "f");
    put(&mut rig, file, &[(0, "a"), (2, "c"), (4, "e")]);
    for name in ["g", "h", "i", "j"] {
        let symlink = Operation::Symlink { parent: home, name: name.into(), target: "f".into() };
        rig.call(0, plain(symlink)).unwrap();
    }
    assert!(rig.files(0).owns(file.ino));
    (rig, file)
}

#[test]
fn a_close_sends_the_writes_of_a_new_file_that_was_delegated_meanwhile() {
    let (mut rig, file) = taken_into_a_delegation();
    assert_eq!(rig.call(0, file.flush(1)), DONE);
    assert_eq!(rig.files(0).status().unsent_bytes, 0);
    rig.lose_session(0);
    assert_eq!(saved(&rig.rescues), []);
}

#[test]
fn writes_follow_their_file_into_a_delegation_and_out_of_it() {
    let (mut rig, file) = taken_into_a_delegation();
    assert_eq!(get(&mut rig, file, 0, 9), b"a\0c\0e");
    put(&mut rig, file, &[(1, "bC")]);
    let recall = rig.start(1, stat(file.ino));
    rig.pass(SECOND);
    assert_eq!((attributes(rig.outcome(recall)).size, rig.sent(WRITES)), (5, 0));
    put(&mut rig, file, &[(3, "d")]);
    assert_eq!((rig.sent(WRITES), rig.call(0, file.flush(1))), (0, DONE));
    assert_eq!(rig.contents(file.ino), "abCde");
}

/// A call that may have to wait for a delegation, or for writes that are held.
fn finish(rig: &mut Rig, at: usize, call: FileCall) -> Outcome {
    let ticket = rig.start(at, call);
    while rig.result(ticket).is_none() {
        match rig.all_held().first() {
            Some(&id) => rig.deliver(id),
            None => rig.pass(10 * MILLI),
        }
    }
    rig.outcome(ticket)
}

/// Two mounts work on one file. Each knows the bytes that it wrote last, or that are synced.
fn compare_with_a_model(seed: u64) {
    let mut rng = Rng::with_seed(seed);
    let mut rig = Rig::with(!seed.is_multiple_of(3), seed % 3 > 1);
    for at in 0..rig.mounts.len() {
        rig.files_mut(at).enable_async_write(0);
        if rng.bool() {
            rig.files_mut(at).enable_async_append();
        }
    }
    let parent = if rng.bool() { ROOT } else { directory(&mut rig) };
    let files = [0, 1].map(|at| rig.create(at, parent, "f"));
    // Each byte, with the mount that has not synced it yet.
    let mut model: Vec<(u8, Option<usize>)> = Vec::new();
    rig.hold(WRITES);
    for step in 1..=200 {
        let me = usize::from(rng.u8(0..4) == 0);
        let (file, at, length) = (files[me], rng.usize(0..200), rng.usize(1..12));
        let is_mine = |byte: &(u8, Option<usize>)| byte.1 != Some(1 - me);
        let is_settled = model.iter().all(is_mine);
        match rng.u8(0..20) {
            0..9 if model.iter().skip(at).take(length).all(is_mine) => {
                finish(&mut rig, me, write(file, at as u64, vec![step; length])).unwrap();
                model.resize(model.len().max(at + length), (0, None));
                model[at..at + length].fill((step, Some(me)));
            }
            9..13 => {
                let length = rng.u32(1..100);
                let read =
                    data(finish(&mut rig, me, file.read(at as u64, length, Touch::Relative)));
                let known = Vec::from_iter(model.iter().skip(at).take(length as usize));
                assert!(!is_settled || read.len() == known.len(), "seed {seed}, step {step}");
                for (at, byte) in known.into_iter().enumerate().filter(|(_, it)| is_mine(it)) {
                    assert_eq!(*read.get(at).unwrap_or(&0), byte.0, "seed {seed}, step {step}");
                }
            }
            13 if is_settled => {
                let size = attributes(finish(&mut rig, me, stat(file.ino))).size;
                assert_eq!(size, model.len() as u64, "seed {seed}, step {step}");
            }
            14 => {
                let call = if rng.bool() { file.sync() } else { file.flush(1) };
                assert_eq!(finish(&mut rig, me, call), DONE);
                model.iter_mut().filter(|it| is_mine(it)).for_each(|it| it.1 = None);
            }
            15 if is_settled => {
                finish(&mut rig, me, file.change([truncate(file.ino, at as u64)])).unwrap();
                model.resize(at, (0, None));
            }
            16 => rig.pass(rng.u64(0..SECOND)),
            17 => rig.all_held().into_iter().take(1).for_each(|id| rig.deliver(id)),
            _ => {}
        }
    }
    files.iter().for_each(|file| assert_eq!(finish(&mut rig, file.at, file.flush(1)), DONE));
    for file in files {
        let read = data(finish(&mut rig, file.at, file.read(0, 999, Touch::Never)));
        assert_eq!(read, Vec::from_iter(model.iter().map(|it| it.0)), "seed {seed}");
    }
    assert!(rig.rescues.is_empty());
}

#[test]
fn two_mounts_agree_with_a_model() {
    (0..30).for_each(compare_with_a_model);
}
