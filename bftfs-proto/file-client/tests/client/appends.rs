//! Appends that return before the replicas have them.

use bftfs_file_client::{FileCall, OpenId, Rescue};
use bftfs_fs::history::HistoryQuestion;
use bftfs_fs::{Credentials, Errno, Operation, ROOT, RenameMode, Response, SetAttributes, Touch};
use bftfs_proto::client::{Failure, How};
use bytes::Bytes;

use crate::rig::calls::{
    DONE, EIO, File, TIMED_OUT, attributes, lookup, open, plain, stat, truncate, unlink, write,
};
use crate::rig::{Rig, SECOND, kind};

/// All clients have the option, and their writes are held.
fn logger() -> (Rig, File) {
    let mut rig = Rig::writing_behind();
    (0..rig.mounts.len()).for_each(|at| rig.files_mut(at).enable_async_append());
    let file = rig.create(0, ROOT, "log");
    rig.hold(kind!(Write));
    (rig, file)
}

fn append(file: File, data: impl Into<Bytes>) -> FileCall {
    file.change([Operation::Write { ino: file.ino, offset: 0, append: true, data: data.into() }])
}

/// Appends each letter by itself. None may wait.
#[track_caller]
fn log(rig: &mut Rig, file: File, letters: &str) {
    for letter in letters.bytes() {
        let written = rig.call(file.at, append(file, vec![letter]));
        assert!(matches!(written, Ok(Response::Written { count: 1, .. })), "{written:?}");
    }
}

fn rename(from: &'static str, to: &'static str, mode: RenameMode) -> FileCall {
    let (name, new_name) = (from.into(), to.into());
    plain(Operation::Rename { parent: ROOT, name, new_parent: ROOT, new_name, mode, keep: false })
}

fn overwrite(name: &'static str) -> Operation {
    let name = name.into();
    Operation::Create { parent: ROOT, name, mode: 0o644, exclusive: false, mask: 2, truncate: true }
}

fn saved(rescues: &[Rescue]) -> Vec<(u64, Vec<u8>)> {
    rescues.iter().flat_map(Rescue::parts).flat_map(|(_, parts)| parts).collect()
}

#[test]
fn appends_of_two_mounts_are_joined_and_keep_their_order() {
    let (mut rig, file) = logger();
    let other = rig.open(1, file.ino);
    log(&mut rig, file, "abc");
    log(&mut rig, other, "XYZ");
    assert_eq!(rig.unsent(0), 3);
    rig.held::<2>().into_iter().for_each(|first| rig.deliver(first));
    rig.resume();
    assert_eq!((rig.contents(file.ino), rig.sent(kind!(Write))), ("aXbcYZ".into(), 4));
    assert_eq!(rig.files(0).status().unsent_bytes, 0);
}

#[test]
fn only_a_write_at_the_end_that_is_not_synchronous_returns_at_once() {
    for (offset, synced, waits, after) in [
        (2, false, false, "abc"),
        (2, true, true, "abc"),
        (1, false, true, "ac"),
        (3, false, true, "ab\0c"),
    ] {
        let (mut rig, file) = logger();
        log(&mut rig, file, "ab");
        let parts = vec![write(file.ino, offset, "c")];
        let ticket = rig.start(0, FileCall::Change { open: file.open, parts, synced });
        assert_eq!(rig.result(ticket).is_none(), waits);
        rig.resume();
        assert_eq!(rig.contents(file.ino), after);
    }
}

#[test]
fn calls_wait_for_earlier_appends_but_not_for_later_ones() {
    let (mut rig, file) = logger();
    let other = rig.create(0, ROOT, "other");
    let root = File { open: OpenId(u64::MAX), ino: ROOT, ..file };
    let who = Credentials::default();
    rig.call(0, FileCall::OpenDirectory { open: root.open, who, ino: ROOT }).unwrap();
    let looks = [file.read(0, 9, Touch::Never), stat(file.ino), lookup("log")];
    for call in looks.iter().cloned().chain([other.lock(7)]) {
        rig.call(0, call).unwrap();
    }
    log(&mut rig, file, "ab");
    rig.call(0, lookup("other")).unwrap();
    let looks = looks.map(|call| rig.start(0, call));
    let others = [file.sync(), root.sync(), file.flush(1), other.unlock(7), file.lock(8)];
    let others = others.map(|call| rig.start(0, call));
    rig.deliver(rig.held::<1>()[0]);
    log(&mut rig, file, "c");
    assert!(looks.iter().chain(&others).all(|ticket| rig.result(*ticket).is_none()));
    rig.deliver(rig.held::<1>()[0]);
    assert!(others.iter().all(|ticket| rig.outcome(*ticket).is_ok()));
    let [read, stat, found] = looks.map(|ticket| rig.outcome(ticket));
    assert_eq!(read, Ok(Response::Data(Bytes::from("ab").into())));
    assert_eq!([attributes(stat).size, attributes(found).size], [2, 2]);
}

#[test]
fn a_refused_append_and_all_behind_it_are_rescued_and_reported() {
    let (mut rig, file) = logger();
    log(&mut rig, file, "abc");
    rig.deliver(rig.held::<1>()[0]);
    log(&mut rig, file, "de");
    let waiting = [file.flush(1), file.change([truncate(file.ino, 9)])].map(|it| rig.start(0, it));
    rig.answer_held(&Err(Errno::EPERM));
    rig.resume();
    assert_eq!(waiting.map(|ticket| rig.outcome(ticket)), [EIO, EIO]);
    assert_eq!(saved(&rig.rescues), [(1, b"bcde".to_vec())]);
    assert_eq!(rig.files(0).status().lost, 4);
    let calls = [append(file, "f"), file.sync(), file.sync()];
    assert_eq!(calls.map(|call| rig.call(0, call)), [EIO, EIO, DONE]);
    log(&mut rig, file, "g");
    assert_eq!(rig.contents(file.ino), "ag");
}

/// The replicas refuse an append that has returned.
fn lose(rig: &mut Rig, file: File) {
    log(rig, file, "x");
    rig.answer_held(&Err(Errno::ENOSPC));
}

/// Appends a letter, which must wait for the replicas. They have room for it, or not.
#[track_caller]
fn log_slowly(rig: &mut Rig, file: File, letter: &'static str, has_room: bool) {
    let ticket = rig.start(0, append(file, letter));
    assert_eq!(rig.result(ticket), None);
    if has_room {
        rig.deliver(rig.held::<1>()[0]);
    } else {
        rig.answer_held(&Err(Errno::ENOSPC));
    }
    assert_eq!(rig.outcome(ticket).err(), (!has_room).then_some(Errno::ENOSPC));
}

#[test]
fn a_logger_resumes_after_one_failed_append_and_still_hears_of_the_loss() {
    let (mut rig, file) = logger();
    let second = rig.open(0, file.ino);
    for round in 1..=2 {
        lose(&mut rig, file);
        assert_eq!([file, second].map(|it| rig.call(0, append(it, "-"))), [EIO, EIO]);
        (0..3).for_each(|_| log_slowly(&mut rig, file, "-", false));
        assert_eq!(rig.rescues.len(), round);
        log_slowly(&mut rig, file, "a", true);
        log(&mut rig, second, "b");
        rig.deliver(rig.held::<1>()[0]);
    }
    rig.resume();
    let calls = [file.write("?"), file.change([truncate(file.ino, 9)]), file.flush(1), file.sync()];
    assert_eq!(calls.map(|call| rig.call(0, call)), [EIO; 4]);
    assert_eq!((rig.call(0, file.sync()), rig.contents(file.ino)), (DONE, "abab".into()));
}

#[test]
fn a_failed_piece_of_a_large_append_tells_nobody_but_long_lines_resume() {
    let (mut rig, file) = logger();
    let long = || append(file, vec![b'x'; 256]);
    rig.call(0, long()).unwrap();
    rig.answer_held(&Err(Errno::ENOSPC));
    rig.resume();
    // The kernel turns the first error into a short count.
    assert_eq!([long(), long()].map(|call| rig.call(0, call)), [EIO, EIO]);
    rig.call(0, long()).unwrap();
}

#[test]
fn neither_new_handles_nor_new_files_repeat_a_loss() {
    let (mut rig, file) = logger();
    lose(&mut rig, file);
    rig.close(file);
    let (again, other) = (rig.open(0, file.ino), rig.create(0, ROOT, "other"));
    for handle in [again, other] {
        log_slowly(&mut rig, handle, "-", false);
    }
    // Another file may have room of its own.
    log_slowly(&mut rig, other, "a", true);
    log_slowly(&mut rig, again, "-", false);
    let rotated = rig.create(0, ROOT, "rotated");
    log_slowly(&mut rig, rotated, "-", false);
    log(&mut rig, other, "b");
    assert_eq!(rig.rescues.len(), 1);
}

#[test]
fn a_synchronous_logger_resumes_too() {
    let (mut rig, file) = logger();
    lose(&mut rig, file);
    rig.resume();
    let written = ["a", "b", "c"].map(|data| {
        let write = Operation::Write { ino: file.ino, offset: 0, append: true, data: data.into() };
        rig.call(0, FileCall::Change { open: file.open, parts: vec![write], synced: true }).is_ok()
    });
    assert_eq!((written, rig.contents(file.ino)), ([false, true, true], "bc".into()));
    assert_eq!(rig.call(0, file.sync()), EIO);
}

#[test]
fn a_logger_that_has_lost_a_lock_does_not_resume() {
    let (mut rig, file) = logger();
    rig.call(0, file.lock(1)).unwrap();
    log(&mut rig, file, "a");
    rig.lose_session(0);
    rig.resume();
    assert_eq!(["b", "c", "d"].map(|it| rig.call(0, append(file, it))), [EIO; 3]);
}

#[test]
fn joined_appends_are_stored_as_far_as_there_is_room() {
    let lines = ["a", "bb", "ccc", "d", "ee", "fff", "g"];
    for (room, is_appending) in (0..=13).flat_map(|room| [(room, true), (room, false)]) {
        let (mut rig, file) = logger();
        let mut ends = vec![0];
        for line in lines {
            let end = ends[ends.len() - 1];
            let at_end = file.change([write(file.ino, end as u64, line)]);
            rig.call(0, if is_appending { append(file, line) } else { at_end }).unwrap();
            ends.push(end + line.len());
        }
        let sync = rig.start(0, file.sync());
        while rig.result(sync).is_none() {
            let [id] = rig.held();
            let Operation::Write { data, .. } = rig.requests[id].operation.clone() else {
                panic!()
            };
            if data.len() + rig.contents(file.ino).len() <= room {
                rig.deliver(id);
            } else {
                rig.answer_held(&Err(Errno::ENOSPC));
            }
        }
        let all = lines.concat();
        let (stored, rest) = all.split_at(ends.into_iter().rfind(|end| *end <= room).unwrap());
        assert_eq!(rig.contents(file.ino), stored);
        assert_eq!(rig.outcome(sync), if rest.is_empty() { DONE } else { EIO });
        let rescued = (!rest.is_empty()).then(|| (stored.len() as u64, Vec::from(rest)));
        assert_eq!(saved(&rig.rescues), Vec::from_iter(rescued));
        assert_eq!(rig.files(0).status().unsent_bytes, 0);
    }
}

#[test]
fn appends_without_an_answer_are_rescued_and_never_repeated() {
    type Trouble = fn(&mut Rig);
    let troubles: [(Trouble, bool); 3] = [
        (|rig| rig.lose_session(0), false),
        (|rig| rig.fail(rig.held::<1>()[0], Failure::Refused), true),
        (|rig| rig.step(0, bftfs_file_client::FileClient::abandon), false),
    ];
    for (trouble, needs_fence) in troubles {
        let (mut rig, file) = logger();
        log(&mut rig, file, "abc");
        assert_eq!(saved(&rig.files(0).unconfirmed()), [(0, b"abc".to_vec())]);
        let sync = rig.start(0, file.sync());
        trouble(&mut rig);
        rig.resume();
        rig.pass(SECOND);
        assert_eq!((rig.outcome(sync), rig.sent(kind!(Write))), (EIO, 1));
        assert_eq!(saved(&rig.rescues), [(0, b"abc".to_vec())]);
        log(&mut rig, file, "d");
        assert_eq!(rig.requests.iter().any(|it| it.how == How::Fenced), needs_fence);
    }
}

#[test]
fn an_outage_fails_the_calls_that_wait_and_loses_nothing() {
    let (mut rig, file) = logger();
    let mkdir = Operation::Mkdir { parent: ROOT, name: "d".into(), mode: 0o755 };
    let home = attributes(rig.call(0, plain(mkdir))).ino;
    // The appends have to wait for the log.
    rig.create(0, home, "f");
    rig.hold(|_| true);
    log(&mut rig, file, "abc");
    let waiting = [file.sync(), file.flush(1), stat(file.ino)].map(|call| rig.start(0, call));
    rig.pass(100 * SECOND);
    assert_eq!(waiting.map(|ticket| rig.result(ticket)), [TIMED_OUT; 3]);
    rig.close(file);
    assert_eq!(rig.files(0).open_files(), 2);
    rig.resume();
    assert_eq!((rig.contents(file.ino), rig.files(0).open_files()), ("abc".into(), 1));
}

#[test]
fn memory_is_bounded_and_no_append_is_cut() {
    const BYTES: usize = 100_000;
    let (mut rig, file) = logger();
    let mut most = 0;
    for _ in 0..300 {
        let ticket = rig.start(0, append(file, vec![1; BYTES]));
        most = most.max(rig.files(0).status().unsent_bytes);
        while rig.result(ticket).is_none() {
            rig.deliver(rig.held::<1>()[0]);
        }
    }
    rig.resume();
    assert!((7 << 20..=8 << 20).contains(&most), "{most}");
    assert_eq!(attributes(rig.call(0, stat(file.ino))).size, 300 * BYTES as u64);
    let is_cut =
        |it: &Operation| matches!(it, Operation::Write { data, .. } if data.len() % BYTES > 0);
    assert_eq!(rig.sent(is_cut), 0);
}

#[test]
fn appends_follow_their_file_into_a_delegation() {
    let (mut rig, _) = logger();
    let mkdir = Operation::Mkdir { parent: ROOT, name: "d".into(), mode: 0o755 };
    let home = attributes(rig.call(1, plain(mkdir))).ino;
    rig.step(1, |client, now, _| client.leave(now));
    rig.pass(10 * SECOND);
    let file = rig.create(0, home, "f");
    log(&mut rig, file, "abc");
    rig.execute(rig.held::<1>()[0]);
    for name in ["g", "h", "i"] {
        let symlink = Operation::Symlink { parent: home, name: name.into(), target: "f".into() };
        rig.call(0, plain(symlink)).unwrap();
    }
    assert!(rig.files(0).owns(file.ino));
    let later = [append(file, "d"), file.sync()].map(|call| rig.start(0, call));
    rig.resume();
    assert_eq!((rig.outcome(later[1]), rig.sent(kind!(Write))), (DONE, 1));
    rig.step(0, |client, now, _| client.leave(now));
    assert_eq!(rig.contents(file.ino), "abcd");
}

#[test]
fn rescued_appends_do_not_overlap_after_an_open_has_found_an_older_size() {
    let (mut rig, file) = logger();
    rig.hold(kind!(Write | Open));
    rig.start_open(0, open(file.ino));
    log(&mut rig, file, "a");
    rig.deliver(rig.held::<2>()[0]);
    log(&mut rig, file, "bc");
    rig.answer_held(&Err(Errno::ENOSPC));
    assert_eq!(saved(&rig.rescues), [(0, b"abc".to_vec())]);
}

#[test]
fn appends_know_of_an_earlier_truncation_and_mode() {
    let (mut rig, file @ File { ino, .. }) = logger();
    rig.resume();
    log(&mut rig, file, "abc");
    let set = SetAttributes { mode: Some(0o444), size: Some(0), ..SetAttributes::default() };
    rig.call(0, plain(Operation::Setattr { ino, set, open: false })).unwrap();
    let Ok(Response::Written { attributes, .. }) = rig.call(0, append(file, "d")) else { panic!() };
    // In an append-only directory, the release finishes the file.
    rig.close(file);
    assert_eq!((attributes.size, rig.sent(kind!(Release))), (1, 1));
}

#[test]
fn a_file_gets_no_new_name_behind_a_refused_append() {
    let calls: [fn(File) -> FileCall; 3] = [
        |_| rename("log", "good", RenameMode::Replace),
        |_| rename("good", "log", RenameMode::Exchange),
        |File { ino, .. }| plain(Operation::Link { ino, parent: ROOT, name: "new".into() }),
    ];
    for (call, waits) in calls.into_iter().flat_map(|call| [(call, true), (call, false)]) {
        let (mut rig, file) = logger();
        let good = rig.make("good");
        log(&mut rig, file, "abc");
        let early = waits.then(|| rig.start(0, call(file)));
        rig.answer_held(&Err(Errno::ENOSPC));
        rig.call(0, lookup("log")).unwrap();
        let ticket = early.unwrap_or_else(|| rig.start(0, call(file)));
        assert_eq!(rig.outcome(ticket), EIO);
        assert_eq!(attributes(rig.call(0, lookup("good"))).ino, good);
        // The log can still be rotated, and its writer still hears of the loss.
        rig.call(0, call(file)).unwrap();
        assert_eq!(rig.call(0, file.sync()), EIO);
    }
}

#[test]
fn a_stuck_append_holds_up_no_other_file() {
    let (mut rig, file) = logger();
    let other = rig.create(0, ROOT, "other");
    let locking = || [other.lock(1), other.unlock(1), other.lock(1), other.flush(1)];
    assert!(locking().into_iter().all(|call| rig.call(0, call).is_ok()));
    log(&mut rig, file, "ab");
    let ticket = rig.start_open(0, overwrite("new"));
    rig.opened(0, ticket);
    let moved = rename("other", "new", RenameMode::Replace);
    for call in locking().into_iter().chain([other.sync(), moved, unlink("new")]) {
        rig.call(0, call).unwrap();
    }
    rig.resume();
    assert_eq!((rig.call(0, file.sync()), rig.contents(file.ino)), (DONE, "ab".into()));
}

#[test]
fn a_truncation_by_name_does_not_overtake_an_append_in_doubt() {
    let (mut rig, file) = logger();
    log(&mut rig, file, "abc");
    let ticket = rig.start_open(0, overwrite("log"));
    rig.hold(kind!(Null));
    rig.fail(rig.held::<1>()[0], Failure::ContentsUnavailable);
    assert_eq!(rig.outcome(ticket), EIO);
    let ticket = rig.start_open(0, overwrite("log"));
    assert_eq!((rig.requests[rig.held::<1>()[0]].how, rig.result(ticket)), (How::Fenced, None));
    rig.resume();
    assert_eq!(rig.opened(0, ticket).ino, file.ino);
}

#[test]
fn cancelled_calls_end_and_the_appends_go_on() {
    let (mut rig, file) = logger();
    log(&mut rig, file, "ab");
    let moved = rename("log", "new", RenameMode::Replace);
    for call in [file.flush(1), file.sync(), lookup("log"), file.write("X"), moved] {
        let ticket = rig.start(0, call);
        rig.cancel(0, ticket);
        assert_eq!(rig.result(ticket), TIMED_OUT);
    }
    rig.resume();
    assert_eq!((rig.contents(file.ino), rig.sent(kind!(Rename))), ("ab".into(), 0));
}

#[test]
fn a_cancelled_close_ends_with_its_unlock() {
    let (mut rig, file) = logger();
    rig.call(0, file.lock(1)).unwrap();
    log(&mut rig, file, "a");
    let ticket = rig.start(0, file.flush(1));
    rig.cancel(0, ticket);
    log(&mut rig, file, "b");
    rig.deliver(rig.held::<1>()[0]);
    assert_eq!((rig.result(ticket), rig.is_locked(file.ino)), (TIMED_OUT, false));
}

#[test]
fn an_append_without_room_returns_when_there_is_some() {
    let (mut rig, file) = logger();
    let large = || append(file, vec![1; 200_000]);
    rig.call(0, large()).unwrap();
    let ticket = rig.start(0, large());
    assert_eq!(rig.result(ticket), None);
    rig.deliver(rig.held::<1>()[0]);
    assert!(rig.outcome(ticket).is_ok());
}

#[test]
fn a_holder_sends_its_appends_too_before_a_snapshot() {
    let (mut rig, file) = logger();
    rig.call(0, plain(Operation::Mkdir { parent: ROOT, name: "d".into(), mode: 0o755 })).unwrap();
    log(&mut rig, file, "abc");
    rig.administer(Operation::Gather).unwrap();
    for mounts in [1, 0] {
        let awaited = rig.administer(Operation::AskHistory(HistoryQuestion::Awaited));
        assert_eq!(awaited, Ok(Response::Found(mounts)));
        rig.resume();
    }
}

#[test]
fn a_stuck_append_keeps_no_later_delegation_from_being_returned() {
    let (mut rig, file) = logger();
    let mkdir = Operation::Mkdir { parent: ROOT, name: "d".into(), mode: 0o755 };
    let home = attributes(rig.call(1, plain(mkdir))).ino;
    rig.step(1, |client, now, _| client.leave(now));
    log(&mut rig, file, "a");
    rig.pass(10 * SECOND);
    for name in ["e", "f", "g", "h", "i"] {
        let symlink = Operation::Symlink { parent: home, name: name.into(), target: "x".into() };
        rig.call(0, plain(symlink)).unwrap();
    }
    assert!(rig.files(0).owns(home));
    rig.pass(SECOND);
    let wanted = rig.start(2, stat(home));
    rig.pass(SECOND);
    assert!(matches!(rig.result(wanted), Some(Ok(Ok(_)))), "the holder ignores the nudges");
}

#[test]
fn calls_behind_a_stuck_append_time_out_although_the_replicas_answer() {
    let (mut rig, file) = logger();
    log(&mut rig, file, "a");
    let sync = rig.start(0, file.sync());
    rig.pass(bftfs_fs::WANTED_NANOS_MAX + 60 * SECOND);
    assert_eq!(rig.result(sync), TIMED_OUT);
}

#[test]
fn a_large_stuck_append_keeps_no_other_from_being_sent_at_unmount() {
    let (mut rig, file) = logger();
    let other = rig.create(0, ROOT, "other");
    rig.call(0, append(file, vec![1; 40_000])).unwrap();
    rig.hold(|_| false);
    rig.call(0, append(other, vec![2; 20_000])).unwrap();
    rig.pass(10 * SECOND);
    rig.step(0, |client, now, _| client.leave(now));
    rig.pass(30 * SECOND);
    assert_eq!(attributes(rig.outside(Operation::Getattr { ino: other.ino })).size, 20_000);
}

#[test]
fn a_slow_write_that_the_grant_has_overtaken_does_not_end_the_delegation() {
    for seconds in [1, 8] {
        let mut rig = Rig::writing_behind();
        let mkdir = Operation::Mkdir { parent: ROOT, name: "d".into(), mode: 0o755 };
        let parent = attributes(rig.call(1, plain(mkdir))).ino;
        rig.step(1, |client, now, _| client.leave(now));
        let file = rig.create(0, parent, "file");
        rig.pass(10 * SECOND);
        rig.hold(kind!(Write));
        rig.start(0, append(file, vec![1; 256 << 10]));
        let [slow] = rig.held();
        for name in ["e", "f", "g", "h", "i"] {
            let symlink = Operation::Symlink { parent, name: name.into(), target: "x".into() };
            rig.call(0, plain(symlink)).unwrap();
        }
        rig.pass(seconds * SECOND);
        assert!(rig.files(0).owns(parent));
        // Its nudge arrives before its answer.
        rig.execute(slow);
        rig.pass(SECOND / 1000);
        assert!(rig.files(0).owns(parent), "returned after {seconds} s");
    }
}
