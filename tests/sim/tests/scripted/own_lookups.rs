//! A lookup after a mount's own change takes no request, and shows what any other mount would see.

use bftfs_fs::{Errno, Ino, Operation, Outcome, ROOT, SetAttributes};
use bftfs_sim::scripted::*;

use crate::absent_names::look;

fn chmod(ino: Ino, mode: u32) -> Operation {
    let set = SetAttributes { mode: Some(mode), ..SetAttributes::default() };
    Operation::Setattr { ino, set, open: false }
}

/// A default mount has written and closed the file `new`.
fn closed(net: &mut Net) -> (usize, Ino) {
    let maker = net.default_mount(1);
    let write = |net: &mut Net, name| {
        let file = net.open(maker, ROOT, name);
        net.append(file, "text");
        net.close(file);
        file.ino
    };
    // The first log only asks for its number.
    write(net, "first");
    (maker, write(net, "new"))
}

fn truth(net: &mut Net, other: usize) -> Outcome {
    net.call(other, lookup(ROOT, "new"))
}

#[test]
fn a_closed_file_is_known_until_another_mount_changes_it() {
    let net = &mut Net::new(4);
    let ((maker, file), other) = (closed(net), net.mount(2));
    let seen = look(net, maker, ROOT, "new");
    assert_eq!(seen, (truth(net, other), true));
    let changed = net.call(other, chmod(file, 0o600));
    assert_ne!(changed, seen.0);
    assert_eq!(look(net, maker, ROOT, "new"), (changed, false));
}

#[test]
fn its_name_is_known_until_another_mount_removes_that() {
    let net = &mut Net::new(4);
    let ((maker, file), other) = (closed(net), net.mount(2));
    net.call(other, Operation::Link { ino: file, parent: ROOT, name: "link".into() }).unwrap();
    net.call(other, Operation::Unlink { parent: ROOT, name: "new".into(), keep: false }).unwrap();
    net.plain(maker, chmod(file, 0o600)).unwrap();
    assert_eq!(look(net, maker, ROOT, "new").0, Err(Errno::ENOENT));
}

#[test]
fn a_name_that_was_looked_up_outlasts_a_change_of_attributes() {
    let net = &mut Net::new(4);
    let (user, other) = (net.mount_with(1, key(101), true), net.mount(2));
    net.run(50 * MILLI);
    let file = net.make_file(other, ROOT, "new");
    assert!(!look(net, user, ROOT, "new").1);
    net.plain(user, chmod(file, 0o600)).unwrap();
    assert_eq!(look(net, user, ROOT, "new"), (truth(net, other), true));
}
