//! Writers in retained directories, and before snapshots.

use bftfs_fs::history::{HistoryChange, HistoryQuestion};
use bftfs_fs::{Errno, Operation, ROOT, Response, SetAttributes, XattrMode};

use crate::rig::calls::{DONE, File, attributes, lookup, plain, truncate, write};
use crate::rig::{MILLI, Rig, kind};

fn retained_file() -> (Rig, File) {
    let mut rig = Rig::writing_behind();
    let retain = HistoryChange::Retain { name: "audit".into(), period_secs: 3600, owner: None };
    assert_eq!(rig.administer(Operation::ChangeHistory(retain)), DONE);
    let top = attributes(rig.call(0, lookup("audit"))).ino;
    let file = rig.create(0, top, "log");
    (rig, file)
}

#[test]
fn an_appender_asks_for_a_delegation_once_and_hears_of_a_refusal_at_once() {
    let (mut rig, file) = retained_file();
    for offset in 0..100 {
        rig.call(0, file.change([write(file.ino, offset, "x")])).unwrap();
        rig.pass(200 * MILLI);
    }
    assert_eq!(rig.call(0, file.write("forged")), Err(Errno::EPERM));
    assert_eq!([rig.sent(kind!(RedelegateRanges)), rig.sent(kind!(Log))], [1, 0]);
}

#[test]
fn the_last_piece_of_a_write_does_not_overtake_the_first() {
    for bytes in [256, 600_000] {
        let (mut rig, file) = retained_file();
        rig.hold(kind!(Write));
        let (ino, data) = (file.ino, vec![1; bytes].into());
        let first = Operation::Write { ino, offset: 0, append: false, data };
        let tickets =
            [first, write(ino, bytes as u64, "end")].map(|it| rig.start(0, file.change([it])));
        while let Some(&latest) = rig.all_held().last() {
            rig.deliver(latest);
        }
        assert_eq!(tickets.map(|ticket| rig.outcome(ticket).err()), [None, None]);
    }
}

#[test]
fn a_piece_that_fails_leaves_no_hole_before_the_next() {
    let (mut rig, file) = retained_file();
    rig.hold(kind!(Write));
    let (ino, data) = (file.ino, vec![1; 600_000].into());
    let first = Operation::Write { ino, offset: 0, append: false, data };
    for piece in [first.clone(), write(ino, 600_000, "end")] {
        rig.start(0, file.change([piece]));
    }
    rig.answer_held(&Err(Errno::ENOSPC));
    rig.resume();
    assert_eq!(rig.call(0, file.change([first])).err(), None);
}

#[test]
fn the_last_close_finishes_a_file_without_write_bits_and_costs_others_nothing() {
    for (made, mode, releases) in [(0o444, 0o444, 1), (0o644, 0o444, 1), (0o644, 0o644, 0)] {
        let mut rig = Rig::writing_behind();
        let retain = HistoryChange::RetainWith {
            name: "audit".into(),
            period_secs: 3600,
            owner: None,
            is_append_only: Some(true),
            grace_secs: None,
        };
        assert_eq!(rig.administer(Operation::ChangeHistory(retain)), DONE);
        let (parent, name) = (attributes(rig.call(0, lookup("audit"))).ino, "f".into());
        let create = Operation::Create {
            parent,
            name,
            mode: made,
            exclusive: true,
            mask: 2,
            truncate: false,
        };
        let ticket = rig.start_open(0, create);
        let first @ File { ino, .. } = rig.opened(0, ticket);
        let set = SetAttributes { mode: Some(mode), ..SetAttributes::default() };
        rig.call(0, plain(Operation::Setattr { ino, set, open: false })).unwrap();
        let open = Operation::Open { ino, mask: 2, truncate: false };
        let ticket = rig.start_open(0, open.clone());
        let second = rig.opened(0, ticket);
        rig.close(first);
        rig.call(0, second.write("all")).unwrap();
        rig.close(second);
        assert_eq!(rig.sent(kind!(Release)), releases);
        let again = rig.start_open(0, open);
        assert_eq!(rig.outcome(again).err(), (releases > 0).then_some(Errno::EPERM));
    }
}

#[test]
fn a_holder_answers_when_the_replicas_have_its_changes_and_keeps_its_delegation() {
    let mut rig = Rig::writing_behind();
    let mkdir = Operation::Mkdir { parent: ROOT, name: "top".into(), mode: 0o755 };
    let top = attributes(rig.call(0, plain(mkdir))).ino;
    let file = rig.create(0, top, "a");
    let awaited = |rig: &mut Rig| rig.administer(Operation::AskHistory(HistoryQuestion::Awaited));
    rig.hold(kind!(Log));
    for _ in 0..2 {
        rig.call(0, file.write("unsent")).unwrap();
        assert_eq!(rig.administer(Operation::Gather), DONE);
    }
    let [first, ..] = rig.all_held()[..] else { panic!("no log was sent") };
    rig.deliver(first);
    assert_eq!(awaited(&mut rig), Ok(Response::Found(1)), "it has answered only the first");
    rig.resume();
    assert_eq!(awaited(&mut rig), Ok(Response::Found(0)));
    rig.call(0, file.write("later")).unwrap();
    assert_eq!(rig.unsent(0), 1);
}

fn append_only_file(rig: &mut Rig, name: &'static str, mode: u32) -> File {
    let retain = HistoryChange::RetainWith {
        name: "audit".into(),
        period_secs: 3600,
        owner: None,
        is_append_only: Some(true),
        grace_secs: None,
    };
    assert_eq!(rig.administer(Operation::ChangeHistory(retain)), DONE);
    let (parent, name) = (attributes(rig.call(0, lookup("audit"))).ino, name.into());
    let create =
        Operation::Create { parent, name, mode, exclusive: true, mask: 2, truncate: false };
    let ticket = rig.start_open(0, create);
    rig.opened(0, ticket)
}

fn chmod(File { ino, .. }: File, mode: u32) -> Operation {
    let set = SetAttributes { mode: Some(mode), ..SetAttributes::default() };
    Operation::Setattr { ino, set, open: false }
}

fn reopen(rig: &mut Rig, File { ino, .. }: File) -> Option<Errno> {
    let ticket = rig.start_open(0, Operation::Open { ino, mask: 2, truncate: false });
    rig.resume();
    rig.outcome(ticket).err()
}

#[test]
fn the_last_close_finishes_a_file_that_lost_its_write_bits_while_it_was_empty() {
    let fills: [fn(&mut Rig, File); 3] = [
        |rig, file| drop(rig.call(0, file.write("all")).unwrap()),
        |rig, file| drop(rig.call(0, file.change([truncate(file.ino, 3)])).unwrap()),
        |_, _| {},
    ];
    let errors = fills.map(|fill| {
        let mut rig = Rig::writing_behind();
        rig.files_mut(0).enable_async_append();
        let file = append_only_file(&mut rig, "f", 0o644);
        rig.call(0, plain(chmod(file, 0o444))).unwrap();
        fill(&mut rig, file);
        rig.close(file);
        reopen(&mut rig, file)
    });
    assert_eq!(errors, [Some(Errno::EPERM); 3]);
}

/// Two closed files without write bits. The release of the second waits behind that of the first.
fn closed_but_not_finished() -> (Rig, File) {
    let mut rig = Rig::writing_behind();
    let files = ["f", "g"].map(|name| append_only_file(&mut rig, name, 0o444));
    rig.hold(kind!(Release));
    for file in files {
        rig.call(0, file.write("all")).unwrap();
        rig.close(file);
    }
    (rig, files[1])
}

#[test]
fn nothing_overtakes_the_release_that_finishes_a_file() {
    let calls: [fn(&mut Rig, File) -> u64; 5] = [
        |rig, file| rig.start_open(0, Operation::Open { ino: file.ino, mask: 2, truncate: false }),
        |rig, file| rig.start_open(0, Operation::Open { ino: file.ino, mask: 4, truncate: false }),
        |rig, file| rig.start(0, plain(chmod(file, 0o644))),
        |rig, file| rig.start(0, plain(truncate(file.ino, 9))),
        |rig, _| {
            let (parent, name) = (attributes(rig.call(0, lookup("audit"))).ino, "g".into());
            let (exclusive, truncate) = (false, false);
            let create = Operation::Create { parent, name, mode: 0, exclusive, mask: 2, truncate };
            rig.start_open(0, create)
        },
    ];
    for has_failed in [false, true] {
        let ends = calls.map(|call| {
            let (mut rig, file) = closed_but_not_finished();
            if has_failed {
                rig.drop_held();
            }
            let ticket = call(&mut rig, file);
            rig.resume();
            rig.pass(5000 * MILLI);
            assert!(rig.result(ticket).is_some());
            (reopen(&mut rig, file), rig.contents(file.ino).len())
        });
        assert_eq!(ends, [(Some(Errno::EPERM), 3); 5]);
    }
}

#[test]
fn an_open_does_not_wait_for_ever_for_releases_that_fail() {
    let (mut rig, File { ino, .. }) = closed_but_not_finished();
    let ticket = rig.start_open(0, Operation::Open { ino, mask: 4, truncate: false });
    assert_eq!(rig.result(ticket), None);
    rig.drop_held();
    assert_eq!(attributes(rig.outcome(ticket)).size, 3);
}

/// A file with an append under way.
fn appended_file(mode: u32) -> (Rig, File) {
    let mut rig = Rig::writing_behind();
    rig.files_mut(0).enable_async_append();
    let file = append_only_file(&mut rig, "f", mode);
    rig.hold(kind!(Write));
    rig.call(0, file.write("all")).unwrap();
    (rig, file)
}

#[test]
fn nothing_overtakes_a_last_close_that_waits_for_appends() {
    let calls: [fn(&mut Rig, File) -> u64; 2] = [
        |rig, file| rig.start_open(0, Operation::Open { ino: file.ino, mask: 2, truncate: false }),
        |rig, file| rig.start(0, plain(truncate(file.ino, 9))),
    ];
    for (call, has_outage) in calls.into_iter().flat_map(|call| [(call, false), (call, true)]) {
        let (mut rig, file) = appended_file(0o444);
        rig.close(file);
        if has_outage {
            rig.hold(|_| true);
            let ticket = call(&mut rig, file);
            rig.pass(100_000 * MILLI);
            assert!(rig.result(ticket).is_some_and(|result| result.is_err()));
        }
        let ticket = call(&mut rig, file);
        rig.resume();
        assert_eq!(rig.outcome(ticket), Err(Errno::EPERM));
        assert_eq!((rig.contents(file.ino), rig.files(0).open_files()), ("all".into(), 0));
    }
}

#[test]
fn the_answer_to_an_append_tells_that_its_file_has_to_be_finished() {
    let (mut rig, file) = appended_file(0o644);
    rig.outside(chmod(file, 0o444)).unwrap();
    rig.resume();
    rig.close(file);
    assert_eq!(reopen(&mut rig, file), Some(Errno::EPERM));
}

#[test]
fn the_last_close_finishes_an_empty_file_that_an_acl_made_read_only() {
    for (rights, error) in [(4, Some(Errno::EPERM)), (6, None)] {
        let mut rig = Rig::writing_behind();
        let file @ File { ino, .. } = append_only_file(&mut rig, "f", 0o600);
        let entries = [1, 4, 32].map(|tag| [tag, 0, rights, 0, 255, 255, 255, 255]);
        let value = [&[2_u8, 0, 0, 0][..], entries.as_flattened()].concat().into();
        let (name, mode) = ("system.posix_acl_access".into(), XattrMode::Set);
        rig.call(0, plain(Operation::Setxattr { ino, name, value, mode })).unwrap();
        rig.close(file);
        assert_eq!(rig.sent(kind!(Release)), usize::from(error.is_some()));
        assert_eq!(reopen(&mut rig, file), error);
    }
}

#[test]
fn an_unlink_does_not_overtake_the_append_that_begins_a_period() {
    let (mut rig, file) = appended_file(0);
    let (parent, name) = (attributes(rig.call(0, lookup("audit"))).ino, "f".into());
    let ticket = rig.start(0, plain(Operation::Unlink { parent, name, keep: false }));
    rig.resume();
    assert_eq!((rig.outcome(ticket), rig.call(0, file.sync())), (Err(Errno::EPERM), DONE));
}
