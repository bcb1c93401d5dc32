//! The grace of new files, and what ends it.

use bftfs_fs::{Errno, Ino, OPERATION_STEPS_MAX, Operation, ROOT, RenameMode};

use super::rig::*;
use crate::harness::*;

fn moved(from: (Ino, &str), to: (Ino, &str)) -> Operation {
    rename(from, to, RenameMode::Replace)
}

/// The retained directory, `d` in it, and `f` in that, with a grace of a minute.
fn drafts() -> (Host, [Ino; 3]) {
    let mut host = host();
    let top = host.retain_with(false, 60);
    let directory = host.ino(mkdir(top, "d", 0o777));
    let file = host.ino(create(directory, "f", 0o644));
    host.must(write(file, 0, "draft"));
    (host, [top, directory, file])
}

#[test]
fn only_the_maker_changes_a_new_file_and_nothing_prolongs_that() {
    let (mut host, [top, directory, file]) = drafts();
    let unnamed = host.tmpfile(top, 0o644);
    host.wait(59);
    host.must(link(unnamed, top, "u"));
    host.must(link(file, top, "g"));
    for change in [write(file, 0, "final"), moved((top, "d"), (top, "e")), unlink(directory, "f")] {
        assert_eq!(host.by(GUEST, change.clone()), Err(Errno::EPERM));
        host.must(change);
    }
    host.refuses([moved((top, "g"), (ROOT, "g")), link(file, ROOT, "g")]);
    host.retain_with(false, HOUR);
    host.wait(1);
    host.must(create(top, "new", 0o644));
    host.refuses([write(file, 0, "x"), unlink(top, "u"), rmdir(top, "e")]);
    host.refuses([moved((top, "new"), (top, "g")), moved((top, "g"), (top, "h"))]);
}

#[test]
fn another_client_a_hold_an_outage_and_a_restore_end_it_for_good() {
    let ends: [fn(&mut Host, [Ino; 3]); 7] = [
        |host, [.., file]| host.order_as(GUEST, &write(file, 5, "more")),
        |host, [.., file]| host.order_as(GUEST, &chmod(file, 0o444)),
        |host, [top, _, file]| host.order_as(GUEST, &link(file, top, "g")),
        |host, _| [hold("a/d/f"), release("a/d/f")].iter().for_each(|it| host.order_as(ADMIN, it)),
        |host, _| [hold("a/d"), release("a/d")].iter().for_each(|it| host.order_as(ADMIN, it)),
        |host, _| host.time += 60 * SECOND_NANOS,
        |host, _| host.begin_anew(),
    ];
    for end in ends {
        let (mut host, [top, directory, file]) = drafts();
        end(&mut host, [top, directory, file]);
        host.refuses([truncate(file, 0), unlink(directory, "f"), moved((top, "d"), (top, "e"))]);
        host.must(create(directory, "later", 0o644));
        host.must(unlink(directory, "later"));
    }
}

#[test]
fn a_directory_is_renamed_with_a_bounded_number_of_names() {
    let (mut host, [top, directory, file]) = drafts();
    host.checked = false;
    (1..4096).for_each(|at| host.must(link(file, directory, &at.to_string())));
    host.must(moved((top, "d"), (top, "e")));
    host.must(link(file, directory, "more"));
    host.refuses([moved((top, "e"), (top, "d"))]);
}

#[test]
fn an_exchange_after_a_release_keeps_both_graces_within_the_steps_of_an_operation() {
    let mut host = unchecked();
    let top = host.retain_with(false, 60);
    let case = host.ino(mkdir(top, "case", 0o777));
    let fill = |host: &mut Host, parent| {
        let directory = host.ino(mkdir(parent, "d", 0o777));
        Vec::from_iter((0..1200).map(|at| host.ino(create(directory, &at.to_string(), 0o644))))
    };
    host.order_as(ADMIN, &hold("a/case"));
    let early = fill(&mut host, top);
    host.order_as(ADMIN, &release("a/case"));
    let late = fill(&mut host, case);
    let began = host.tree.steps();
    host.must(rename((case, "d"), (top, "d"), RenameMode::Exchange));
    assert!(host.tree.steps() - began < OPERATION_STEPS_MAX / 2);
    assert!([early[0], late[0]].iter().all(|file| host.says(*file).contains("grace=")));
}

#[test]
fn no_grace_from_before_a_restore_comes_back_when_the_retained_directory_goes() {
    let (mut host, [top, directory, file]) = drafts();
    host.begin_anew();
    host.order_as(ADMIN, &retain("a", 0));
    for removal in [unlink_kept(directory, "f"), rmdir(top, "d"), rmdir(ROOT, "a")] {
        host.must(removal);
    }
    host.refuses([open(file, 2), write(file, 0, "x")]);
}

#[test]
fn a_hold_ends_only_the_grace_of_what_was_below_it_before_its_release() {
    let ways: [fn([Ino; 3], Ino) -> Operation; 3] = [
        |[top, ..], case| moved((top, "d"), (case, "d")),
        |[_, directory, _], case| moved((directory, "f"), (case, "f")),
        |[.., file], case| link(file, case, "f"),
    ];
    for (way, is_late) in ways.into_iter().flat_map(|way| [(way, false), (way, true)]) {
        let (mut host, all @ [top, _, file]) = drafts();
        let case = host.ino(mkdir(top, "case", 0o777));
        host.order_as(ADMIN, &hold("a/case"));
        let mut steps = [(host.client, way(all, case)), (ADMIN, release("a/case"))];
        steps.rotate_left(is_late.into());
        steps.iter().for_each(|(client, step)| host.order_as(*client, step));
        assert_eq!(host.order(write(file, 0, "final")).is_ok(), is_late);
        host.wait(60);
        host.refuses([write(file, 0, "x")]);
    }
}

#[test]
fn a_temporary_file_has_the_grace_that_was_set_when_it_was_made() {
    for (made, linked, is_free) in [(0, HOUR, false), (60, HOUR, false), (HOUR, 0, true)] {
        let mut host = host();
        let top = host.retain_with(true, made);
        let [small, sparse] = [(); 2].map(|()| host.tmpfile(top, 0o644));
        host.must(truncate(sparse, 1 << 40));
        host.wait(120);
        host.retain_with(true, linked);
        host.must(link(small, top, "u"));
        let changes = [unlink(top, "u"), link(sparse, top, "s")];
        assert_eq!(changes.map(|change| host.order(change).is_ok()), [is_free; 2]);
    }
}
