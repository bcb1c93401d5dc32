//! The grace of new files, and what ends it.

use bftfs_fs::{Errno, Ino, Operation, ROOT, RenameMode};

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
fn no_grace_from_before_a_restore_comes_back_when_the_retained_directory_goes() {
    let (mut host, [top, directory, file]) = drafts();
    host.begin_anew();
    host.order_as(ADMIN, &retain("a", 0));
    for removal in [unlink_kept(directory, "f"), rmdir(top, "d"), rmdir(ROOT, "a")] {
        host.must(removal);
    }
    host.refuses([open(file, 2), write(file, 0, "x")]);
}
