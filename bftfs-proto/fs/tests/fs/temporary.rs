//! Files that are made without a name (`O_TMPFILE`).

use bftfs_fs::{Errno, Ino, Operation, Outcome, ROOT, Response};
use bftfs_proto::types::SessionId;

use super::harness::{Host, create, errno, kept, link, mkdir, rmdir, unlink_kept, user, write};

fn tmpfile(parent: Ino) -> Operation {
    Operation::Tmpfile { parent, mode: 0o640 }
}

fn made(outcome: &Outcome) -> Ino {
    let Ok(Response::Unnamed(made)) = outcome else { panic!("{outcome:?}") };
    assert_eq!((made.nlink, made.mode), (0, 0o640));
    made.ino
}

#[test]
fn a_temporary_file_lives_until_it_is_released_or_its_session_ends() {
    let mut host = Host::new();
    let (empty, directory) = (host.statistics(), host.getattr(ROOT));
    let [first, second] = [(); 2].map(|()| made(&host.root(tmpfile(ROOT))));
    for ino in [first, second] {
        assert_eq!(host.make(write(ino, 0, "contents")).size, 8);
    }
    assert_eq!(host.getattr(ROOT), directory);
    host.root(Operation::Release { inos: vec![first] }).unwrap();
    assert_eq!(errno(host.root(Operation::Getattr { ino: first })), Errno::ESTALE);
    host.close(host.session);
    assert_eq!(host.statistics(), empty);
}

#[test]
fn only_its_session_names_a_temporary_file_and_only_once() {
    let mut host = Host::new();
    let (ino, own) = (made(&host.root(tmpfile(ROOT))), host.session);
    host.session = SessionId(2);
    assert_eq!(host.root(Operation::Hold { inos: vec![ino] }), Ok(Response::Held { inos: vec![] }));
    assert_eq!(errno(host.root(link(ino, ROOT, "f"))), Errno::ENOENT);
    host.session = own;
    assert_eq!(host.make(link(ino, ROOT, "f")).nlink, 1);
    host.root(Operation::Release { inos: vec![ino] }).unwrap();
    assert_eq!(kept(host.root(unlink_kept(ROOT, "f"))), Some(ino));
    assert_eq!(errno(host.root(link(ino, ROOT, "f"))), Errno::ENOENT);
}

#[test]
fn a_temporary_file_needs_a_directory_that_may_be_changed_and_level_2() {
    assert_eq!(errno(Host::new().at_level(1).order(tmpfile(ROOT))), Errno::EOPNOTSUPP);
    let mut host = Host::new();
    for (name, mode) in [("not to write", 0o755), ("not to search", 0o766)] {
        let directory = host.make(mkdir(ROOT, name, mode)).ino;
        assert_eq!(errno(host.call(&user(7, 7, &[]), tmpfile(directory))), Errno::EACCES);
        host.root(rmdir(ROOT, name)).unwrap();
        assert_eq!(errno(host.root(tmpfile(directory))), Errno::ESTALE);
    }
    let file = host.make(create(ROOT, "f", 0o777)).ino;
    assert_eq!(errno(host.root(tmpfile(file))), Errno::ENOTDIR);
}
