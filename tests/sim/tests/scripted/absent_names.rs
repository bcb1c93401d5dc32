//! A mount knows which names are absent from a directory that it has made or listed.

use bftfs_fs::{
    Errno, Ino, Operation, Outcome, ROOT, RegisteredClient, RenameMode, Response, Rule,
    SetAttributes, XattrMode,
};
use bftfs_proto::message::{Message, Reply, Tag};
use bftfs_proto::types::ClientId;
use bftfs_sim::scripted::End::Mount;
use bftfs_sim::scripted::*;

const ABSENT: Outcome = Err(Errno::ENOENT);

fn ino(outcome: &Outcome) -> Ino {
    let Ok(Response::Attributes(found)) = outcome else { panic!("{outcome:?}") };
    found.ino
}

/// A mount that caches, and its new directory, in which it has looked for a name.
fn made(net: &mut Net) -> (usize, Ino) {
    let maker = net.mount_with(1, key(101), true);
    let top = ino(&net.plain(maker, mkdir(ROOT, "top")));
    assert_eq!(look(net, maker, top, "first"), (ABSENT, false));
    assert_eq!(look(net, maker, top, "new"), (ABSENT, true));
    (maker, top)
}

/// The outcome of a lookup, and whether it came without a request.
pub(crate) fn look(net: &mut Net, mount: usize, parent: Ino, name: &str) -> (Outcome, bool) {
    let ticket = net.begin_plain(mount, lookup(parent, name));
    let is_cached = net.outcomes.contains_key(&ticket);
    (net.wait(ticket).expect("an answer"), is_cached)
}

/// Afterwards the cache does not have the attributes of the file.
fn outdate(net: &mut Net, mount: usize, ino: Ino) {
    let (name, value, mode) = ("user.a".into(), "b".into(), XattrMode::Create);
    net.call(mount, Operation::Setxattr { ino, name, value, mode }).unwrap();
}

#[test]
fn only_the_first_lookup_of_an_absent_name_is_sent() {
    let net = &mut Net::new(4);
    let (maker, top) = made(net);
    for name in (0..50).map(|number| number.to_string()) {
        assert_eq!(look(net, maker, top, &name), (ABSENT, true));
        let new = net.plain(maker, mkdir(top, &name));
        assert_eq!(look(net, maker, top, &name), (new.clone(), true));
        outdate(net, maker, ino(&new));
        assert_eq!(ino(&look(net, maker, top, &name).0), ino(&new));
    }
    assert_eq!(look(net, maker, top, &"x".repeat(256)).0, Err(Errno::ENAMETOOLONG));
}

/// Makes files as cp does, which looks before Linux does. Returns how many lookups were sent.
fn fill(net: &mut Net, mount: usize, parent: Ino, names: &[&'static str]) -> usize {
    let is_sent = |name: &&&'static str| {
        let (found, is_cached) = look(net, mount, parent, name);
        assert_eq!(found, ABSENT);
        assert_eq!(look(net, mount, parent, name), (ABSENT, true));
        net.open(mount, parent, name);
        net.run(20 * MILLI);
        !is_cached
    };
    names.iter().filter(is_sent).count()
}

#[test]
fn after_two_new_files_the_absent_names_of_an_old_directory_are_known() {
    let net = &mut Net::new(4);
    let (maker, other) = (net.default_mount(1), net.mount(2));
    let old = ino(&net.call(other, mkdir(ROOT, "old")));
    assert_eq!(fill(net, maker, ROOT, &["a", "b", "c", "d", "e", "f"]), 2);
    assert_eq!(ino(&look(net, maker, ROOT, "old").0), old);
    assert!(look(net, maker, ROOT, "c").0.is_ok());
    let new = ino(&net.call(other, mkdir(ROOT, "new")));
    assert_eq!(ino(&look(net, maker, ROOT, "new").0), new);
    assert_eq!(fill(net, maker, ROOT, &["g", "h", "i", "j"]), 2);
    net.call(other, mkdir(ROOT, "newer")).unwrap();
    net.run(6 * SECOND);
    assert_eq!(fill(net, maker, ROOT, &["k", "l", "m", "n"]), 2, "the count has begun again");
}

#[test]
fn a_name_that_another_mount_has_made_is_found() {
    for is_delegated in [false, true] {
        let net = &mut Net::new(4);
        let ((maker, top), other) = (made(net), net.default_mount(2));
        for name in ["a", "b", "c", "d", "e", "f"].into_iter().filter(|_| is_delegated) {
            net.open(other, top, name);
        }
        let new = net.open(other, top, "new").ino;
        assert_eq!(look(net, maker, top, "second"), (ABSENT, false));
        assert_eq!(ino(&look(net, maker, top, "new").0), new);
    }
}

#[test]
fn so_is_one_that_was_made_while_the_mount_heard_nothing() {
    let net = &mut Net::new(4);
    let ((maker, top), other) = (made(net), net.mount(2));
    net.lose(move |packet| packet.to == Mount(maker));
    let new = ino(&net.call(other, mkdir(top, "new")));
    net.heal();
    net.run(70 * SECOND);
    assert_eq!(look(net, maker, top, "second"), (ABSENT, false));
    assert_eq!(ino(&look(net, maker, top, "new").0), new);
}

#[test]
fn so_is_one_that_the_mount_has_renamed() {
    let net = &mut Net::new(4);
    let (maker, top) = made(net);
    let old = ino(&net.plain(maker, mkdir(ROOT, "old")));
    let (name, new_name, mode) = ("old".into(), "new".into(), RenameMode::NoReplace);
    let rename =
        Operation::Rename { parent: ROOT, name, new_parent: top, new_name, mode, keep: false };
    net.plain(maker, rename).unwrap();
    assert_eq!(ino(&look(net, maker, top, "new").0), old);
}

#[test]
fn renames_and_removals_in_a_directory_leave_its_absent_names_known() {
    let net = &mut Net::new(4);
    let (maker, top) = made(net);
    let file = net.make_file(maker, top, "draft");
    let (name, new_name, mode) = ("draft".into(), "final".into(), RenameMode::Replace);
    let rename =
        Operation::Rename { parent: top, name, new_parent: top, new_name, mode, keep: false };
    net.plain(maker, rename).unwrap();
    assert_eq!(look(net, maker, top, "second"), (ABSENT, true));
    assert_eq!(look(net, maker, top, "draft").0, ABSENT);
    assert_eq!(ino(&look(net, maker, top, "final").0), file);
    net.plain(maker, Operation::Unlink { parent: top, name: "final".into(), keep: false }).unwrap();
    assert_eq!(look(net, maker, top, "third"), (ABSENT, true));
}

#[test]
fn a_rename_to_the_other_number_of_a_confined_root_is_noticed() {
    let net = &mut Net::new(4);
    let (admin, maker) = (net.mount(1), net.mount_with(2, key(102), true));
    let top = ino(&net.plain(maker, mkdir(ROOT, "top")));
    let file = net.make_file(maker, top, "old");
    let rule = Some(Rule { subtree: Some(top), ..Rule::default() });
    let record = RegisteredClient { rule, ..RegisteredClient::default() };
    net.call(admin, Operation::SetClient { client: ClientId(2), record }).unwrap();
    assert_eq!(look(net, maker, top, "second"), (ABSENT, false));
    assert_eq!(look(net, maker, top, "new"), (ABSENT, true));
    let (name, new_name, mode) = ("old".into(), "new".into(), RenameMode::Replace);
    let rename =
        Operation::Rename { parent: top, name, new_parent: ROOT, new_name, mode, keep: false };
    net.plain(maker, rename).unwrap();
    assert_eq!(look(net, maker, top, "third").0, ABSENT);
    assert_eq!(ino(&look(net, maker, top, "new").0), file);
}

/// Another thread has found the directory, and has made a file whose lookup is not cached.
#[test]
fn so_is_one_that_the_mount_has_made_before_it_heard_of_the_directory() {
    let net = &mut Net::new(4);
    let maker = net.mount_with(1, key(101), true);
    let mut first = None;
    net.rule(move |packet| match packet.message {
        Message::Reply(Reply { tag: tag @ Tag::Ordered(..), .. })
            if *first.get_or_insert(tag) == tag =>
        {
            Routing::Hold
        }
        _ => Routing::Pass,
    });
    let making = net.submit(maker, mkdir(ROOT, "top"));
    net.run(20 * MILLI);
    let top = ino(&net.call(maker, lookup(ROOT, "top")));
    let new = ino(&net.call(maker, mkdir(top, "new")));
    outdate(net, maker, new);
    assert!(!net.outcomes.contains_key(&making));
    net.heal();
    assert_eq!(ino(&net.wait(making).expect("an answer")), top);
    assert_eq!(look(net, maker, top, "first"), (ABSENT, false));
    assert_eq!(ino(&look(net, maker, top, "new").0), new);
}

#[test]
fn a_change_of_rights_is_noticed() {
    let net = &mut Net::new(4);
    let (maker, top) = made(net);
    let set = SetAttributes { mode: Some(0o700), ..SetAttributes::default() };
    net.plain(maker, Operation::Setattr { ino: top, set, open: false }).unwrap();
    assert_eq!(look(net, maker, top, "second"), (ABSENT, false));
    assert_eq!(look(net, maker, top, "third"), (ABSENT, true));
}
