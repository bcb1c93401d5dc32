//! The directory of snapshots.

use bftfs_file_client::{FileCall, OpenId, UNKNOWN_GROUPS};
use bftfs_fs::history::HistoryChange;
use bftfs_fs::{
    Call, Credentials, Errno, Ino, LockClass, Operation, Outcome, ROOT, RegisteredClient, Response,
    Rule, Touch, access,
};
use bftfs_proto::client::How;
use bftfs_proto::types::ClientId;
use bytes::Bytes;

use crate::rig::calls::{DONE, File, attributes, byte, create, open, plain, stat, truncate, write};
use crate::rig::{Rig, SECOND, kind};

const NAME: Bytes = Bytes::from_static(b".snapshots");

/// The clients 0 and 1 show snapshots.
fn showing(mut rig: Rig) -> Rig {
    rig.files_mut(0).show_snapshots(NAME);
    rig.files_mut(1).show_snapshots(NAME);
    rig
}

fn mkdir(parent: Ino, name: &'static str, mode: u32) -> Operation {
    Operation::Mkdir { parent, name: name.into(), mode }
}

fn data(text: &'static str) -> Outcome {
    Ok(Response::Data(Bytes::from(text).into()))
}

impl Rig {
    fn take(&mut self, name: &str) {
        let take = HistoryChange::Take { name: name.into(), keep_secs: 3600 };
        assert_eq!(self.administer(Operation::ChangeHistory(take)), DONE);
    }

    fn find_as(&mut self, at: usize, who: &Credentials, path: &str) -> Result<Ino, Errno> {
        path.split_terminator('/').try_fold(ROOT, |parent, name| {
            let operation = Operation::Lookup { parent, name: name.to_owned().into() };
            let found =
                self.call(at, FileCall::Plain(Call { credentials: who.clone(), operation }));
            Ok(attributes(Ok(found?)).ino)
        })
    }

    fn find(&mut self, at: usize, path: &str) -> Result<Ino, Errno> {
        self.find_as(at, &Credentials::default(), path)
    }

    fn reader(&mut self, path: &str) -> File {
        let ino = self.find(0, path).unwrap();
        let ticket =
            self.start_open(0, Operation::Open { ino, mask: access::READ, truncate: false });
        self.opened(0, ticket)
    }

    fn text(&mut self, path: &str) -> Outcome {
        let file = self.reader(path);
        self.call(0, file.read(0, 100, Touch::Relative))
    }

    fn names(&mut self, at: usize, path: &str) -> Vec<Bytes> {
        let (open, ino) = (OpenId(self.number()), self.find(at, path).unwrap());
        self.call(at, FileCall::OpenDirectory { open, who: Credentials::default(), ino }).unwrap();
        match self.call(at, FileCall::List { open, cookie: 0, touch: Touch::Relative }) {
            Ok(Response::Entries { entries, end: true }) => {
                entries.into_iter().skip(2).map(|entry| entry.name).collect()
            }
            other => panic!("{other:?}"),
        }
    }

    /// Makes the file `d/f`, which has "one" and "two" in the snapshots of these names, and "new"
    /// now.
    fn with_versions(&mut self, mode: u32) {
        let directory = attributes(self.outside(mkdir(ROOT, "d", mode))).ino;
        let ino = attributes(self.outside(create(directory, "f"))).ino;
        for text in ["one", "two"] {
            self.outside(write(ino, 0, text)).unwrap();
            self.take(text);
        }
        self.outside(write(ino, 0, "new")).unwrap();
    }
}

#[test]
fn each_version_has_its_own_number_and_contents_until_its_snapshot_is_removed() {
    for (rig, is_strict) in [(Rig::new(), true), (Rig::new(), false), (Rig::caching(), false)] {
        let mut rig = showing(rig);
        rig.mounts[0].policy.is_strict = is_strict;
        rig.with_versions(0o755);
        let paths = ["d/.snapshots/one/f", "d/.snapshots/two/f", "d/f"];
        assert_eq!(paths.map(|path| rig.text(path)), ["one", "two", "new"].map(data));
        let before = rig.requests.len();
        assert_eq!(paths.map(|path| rig.text(path)), ["one", "two", "new"].map(data));
        assert_eq!(rig.requests.len() == before, rig.mounts[0].policy.caches);
        let [one, two, live] = paths.map(|path| rig.reader(path));
        assert!(one.ino != two.ino && two.ino != live.ino && live.ino != one.ino);
        assert_eq!(rig.find(0, ".snapshots/one/d/f"), Ok(one.ino));
        assert_eq!(rig.names(0, "d"), ["f"]);
        assert_eq!(rig.names(0, "d/.snapshots"), ["one", "two"]);

        let all = rig.outside(Operation::Snapshots { ino: ROOT, name: None });
        let Ok(Response::Snapshots(all)) = all else { panic!("{all:?}") };
        let remove = HistoryChange::Remove { numbers: vec![all[0].0] };
        assert_eq!(rig.administer(Operation::ChangeHistory(remove)), DONE);
        for call in [one.read(0, 1, Touch::Never), stat(one.ino)] {
            assert_eq!(rig.call(0, call), Err(Errno::ESTALE));
        }
        assert_eq!(rig.find(0, paths[0]), Err(Errno::ENOENT));
        assert_eq!(rig.names(0, "d/.snapshots"), ["two"]);
    }
}

#[test]
fn changes_are_refused_and_locks_granted_without_a_request() {
    let mut rig = showing(Rig::caching());
    rig.with_versions(0o755);
    let (file, list) = (rig.reader("d/.snapshots/one/f"), rig.find(0, "d/.snapshots").unwrap());
    let (ino, before) = (file.ino, rig.requests.len());
    let link = Operation::Link { ino, parent: ROOT, name: "g".into() };
    for change in [open(ino), truncate(ino, 0), link, mkdir(list, "fake", 0o755)] {
        assert_eq!(rig.call(0, plain(change)), Err(Errno::EROFS));
    }
    for call in [file.lock(1), file.wait(2), file.unlock(1), file.flush(2), file.sync()] {
        assert_eq!(rig.call(0, call), DONE);
    }
    let question = Operation::GetLockOf { ino, lock: byte(0, 3), class: LockClass::Fcntl };
    assert_eq!(rig.call(0, plain(question)), Ok(Response::Conflict(None)));
    rig.close(file);
    rig.pass(10 * SECOND);
    assert_eq!(rig.requests.len(), before);
}

#[test]
fn a_real_entry_is_hidden_but_kept_in_snapshots() {
    let mut rig = showing(Rig::caching());
    let real = attributes(rig.outside(mkdir(ROOT, ".snapshots", 0o755))).ino;
    rig.create(2, real, "mine");
    assert!(rig.names(1, ".snapshots").is_empty() && rig.names(1, "").is_empty());
    rig.take("one");
    assert_eq!(rig.names(0, ".snapshots"), ["one"]);
    assert_eq!(rig.names(1, ".snapshots/one"), [NAME]);
    assert_eq!(rig.names(1, ".snapshots/one/.snapshots"), ["mine"]);
    let rmdir = Operation::Rmdir { parent: ROOT, name: NAME, keep: false };
    assert_eq!(rig.call(1, plain(rmdir)), Err(Errno::EROFS));
    rig.outside(mkdir(ROOT, "new", 0o755)).unwrap();
    assert!(rig.names(0, "new/.snapshots").is_empty());
    rig.take("two");
    assert_eq!(rig.names(0, "new/.snapshots"), ["two"]);
    assert_eq!(rig.find(0, "new/.snapshots/two/.snapshots"), Err(Errno::ENOENT));
    assert_eq!(rig.find(2, "new/.snapshots"), Err(Errno::ENOENT), "it shows none");
}

#[test]
fn no_entry_is_made_that_would_be_hidden() {
    for mut rig in [Rig::caching(), Rig::writing_behind()].map(showing) {
        let parent = attributes(rig.call(0, plain(mkdir(ROOT, "d", 0o755)))).ino;
        let ino = rig.create(0, parent, "f").ino;
        for operation in [
            mkdir(parent, ".snapshots", 0o755),
            Operation::Symlink { parent, name: NAME, target: "f".into() },
            Operation::Link { ino, parent, name: NAME },
        ] {
            assert_eq!(rig.call(0, plain(operation)), Err(Errno::EEXIST));
        }
        let ticket = rig.start_open(0, create(parent, ".snapshots"));
        assert_eq!(rig.outcome(ticket), Err(Errno::EEXIST));
        assert!(rig.names(0, "d/.snapshots").is_empty());
    }
}

#[test]
fn reading_ends_no_delegation_and_orders_nothing() {
    for holder in [0, 1] {
        let mut rig = showing(Rig::writing_behind());
        let top = attributes(rig.call(holder, plain(mkdir(ROOT, "d", 0o755)))).ino;
        let file = rig.create(holder, top, "f");
        rig.call(holder, file.write("one")).unwrap();
        rig.call(holder, file.sync()).unwrap();
        rig.take("one");
        rig.call(holder, file.write("new")).unwrap();
        rig.pass(2 * SECOND);
        let before = rig.requests.len();
        assert_eq!(rig.names(holder, "d/.snapshots/one"), ["f"]);
        assert_eq!(rig.text(".snapshots/one/d/f"), data("one"));
        rig.pass(10 * SECOND);
        assert!(rig.requests[before..].iter().all(|request| request.how.is_read()));
        assert!(rig.files(holder).owns(top));
    }
}

#[test]
fn a_scan_waits_as_rarely_as_one_of_live_files() {
    let waits = |path: &str| {
        let mut rig = showing(Rig::caching());
        let directory = attributes(rig.outside(mkdir(ROOT, "d", 0o755))).ino;
        for name in 0..20 {
            let ino = attributes(rig.outside(create(directory, &name.to_string()))).ino;
            rig.outside(write(ino, 0, "text")).unwrap();
        }
        rig.take("one");
        rig.find(0, path).unwrap();
        let before = rig.requests.len();
        for name in 0..rig.names(0, path).len() {
            assert_eq!(rig.text(&format!("{path}/{name}")), data("text"));
        }
        rig.requests[before..].iter().filter(|it| it.how == How::Read).count()
    };
    let [live, past] = ["d", ".snapshots/one/d"].map(waits);
    assert!(past <= live && past < 10, "{past} and {live}");
}

#[test]
fn a_listing_goes_on_where_the_replicas_have_stopped() {
    let mut rig = showing(Rig::new());
    rig.with_versions(0o755);
    let (ino, touch) = (rig.find(0, "d/.snapshots/one").unwrap(), Touch::Never);
    rig.hold(kind!(At));
    let list = Operation::Readdir { ino, cookie: 0, bytes_max: 4096, plus: false, touch };
    let ticket = rig.start(0, plain(list));
    rig.answer_held(&Ok(Response::Reached(2)));
    rig.resume();
    let Ok(Response::Entries { entries, .. }) = rig.outcome(ticket) else { panic!("no listing") };
    assert_eq!(entries.iter().map(|entry| entry.name.clone()).collect::<Vec<_>>(), ["f"]);
}

#[test]
fn a_confined_client_finds_its_subtree_in_the_snapshots_of_its_root() {
    let mut rig = showing(Rig::caching());
    let top = attributes(rig.outside(mkdir(ROOT, "hers", 0o755))).ino;
    let rule = Some(Rule { subtree: Some(top), ..Rule::default() });
    let record = RegisteredClient { rule, ..RegisteredClient::default() };
    assert_eq!(rig.administer(Operation::SetClient { client: ClientId(1), record }), DONE);
    rig.with_versions(0o755);
    assert_eq!(rig.names(0, ".snapshots/one"), ["d"]);
    assert_eq!(rig.text(".snapshots/one/d/f"), data("one"));
    assert_eq!(rig.text("d/.snapshots/two/f"), data("two"));
}

#[test]
fn a_caller_with_unknown_groups_gets_no_right_that_a_group_could_take() {
    let user = |groups| Credentials { uid: 7, gid: 7, groups };
    let (known, unknown) = (user(vec![]), user(vec![UNKNOWN_GROUPS]));
    for (mode, error) in [(0o755, None), (0o705, Some(Errno::EACCES))] {
        let mut rig = showing(Rig::new());
        rig.with_versions(mode);
        assert_eq!(rig.find_as(0, &known, "d/.snapshots/one/f").err(), None);
        assert_eq!(rig.find_as(0, &unknown, ".snapshots/one/d/f").err(), error);
        assert_eq!(rig.find_as(0, &unknown, "d/.snapshots/one"), Err(Errno::EACCES));
    }
}

#[test]
fn a_cancelled_lookup_asks_no_further_question() {
    let mut rig = showing(Rig::new());
    rig.with_versions(0o755);
    rig.delays_withdrawals = true;
    rig.hold(kind!(Access | Snapshots));
    let ticket = rig.start(0, plain(Operation::Lookup { parent: ROOT, name: NAME }));
    let [search] = rig.held();
    rig.cancel(0, ticket);
    rig.deliver(search);
    assert_eq!(rig.sent(kind!(Snapshots)), 0);
    assert!(rig.result(ticket).is_some());
}

#[test]
fn versions_differ_in_the_bits_that_archivers_keep() {
    let mut rig = showing(Rig::new());
    rig.with_versions(0o755);
    let paths = ["d/f", ".snapshots/one/d/f", ".snapshots/two/d/f"];
    let [live, one, two] = paths.map(|path| rig.find(0, path).unwrap().0 % (1 << 32));
    assert!(live != one && live != two && one != two);
}

#[test]
fn a_single_snapshot_has_the_live_numbers_and_nothing_else_of_the_live_files() {
    let mut rig = showing(Rig::caching());
    rig.with_versions(0o755);
    assert_eq!(rig.text("d/f"), data("new"));
    let live = rig.find(0, "d/f");
    let Ok(Response::Snapshots(list)) =
        rig.outside(Operation::Snapshots { ino: ROOT, name: Some("one".into()) })
    else {
        panic!("it exists")
    };
    rig.files_mut(0).show_only_snapshot(list[0].0);
    assert_eq!((rig.find(0, "d/f"), rig.text("d/f")), (live, data("one")));
    let file = rig.reader("d/f");
    assert_eq!(rig.call(0, file.write("x")), Err(Errno::EROFS));
    assert_eq!((rig.call(0, file.lock(1)), rig.is_locked(file.ino)), (DONE, false));
}
