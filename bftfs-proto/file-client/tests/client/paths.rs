//! Paths through directories whose entries change.

use bftfs_file_client::{FileCall, OpenId, UNKNOWN_GROUPS, is_of_snapshots};
use bftfs_fs::{
    Attributes, Call, Credentials, Errno, Ino, Operation, ROOT, RegisteredClient, RenameMode, Rule,
    SetAttributes,
};
use bftfs_proto::client::How;
use bftfs_proto::types::ClientId;

use crate::rig::calls::{TIMED_OUT, as_root, attributes, create, lookup, plain, stat};
use crate::rig::{Rig, SECOND, kind};

fn mkdir(parent: Ino, name: &str) -> Operation {
    Operation::Mkdir { parent, name: name.to_owned().into(), mode: 0o755 }
}

fn rmdir() -> Operation {
    Operation::Rmdir { parent: ROOT, name: "d".into(), keep: false }
}

fn protect(ino: Ino, mode: u32, uid: u32) -> Operation {
    let set = SetAttributes { mode: Some(mode), uid: Some(uid), ..SetAttributes::default() };
    Operation::Setattr { ino, set, open: false }
}

fn root() -> Credentials {
    Credentials::default()
}

fn user(groups: &[u32]) -> Credentials {
    Credentials { uid: 7, gid: 7, groups: groups.to_vec() }
}

impl Rig {
    fn directory(&mut self, name: &str) -> Ino {
        attributes(self.outside(mkdir(ROOT, name))).ino
    }

    fn walk(&mut self, who: &Credentials, path: &str) -> Result<Attributes, Errno> {
        let (parent, name) = match path.rsplit_once('/') {
            Some((above, name)) => (self.walk(who, above)?.ino, name),
            None => (ROOT, path),
        };
        let operation = Operation::Lookup { parent, name: name.to_owned().into() };
        let found = self.call(0, FileCall::Resolve(Call { credentials: who.clone(), operation }));
        Ok(attributes(Ok(found?)))
    }

    /// Another client makes and removes an entry.
    fn stir(&mut self, parent: Ino) {
        self.outside(mkdir(parent, "new")).unwrap();
        self.outside(Operation::Rmdir { parent, name: "new".into(), keep: false }).unwrap();
    }

    /// The requests for a known path, if it is used after each of ten changes of a directory.
    fn busy(&mut self, who: &Credentials, path: &str, directory: Ino) -> usize {
        let (found, before) = (self.walk(who, path).unwrap().ino, self.requests.len());
        for _ in 0..10 {
            self.stir(directory);
            assert_eq!(self.walk(who, path).unwrap().ino, found);
        }
        self.requests.len() - before
    }

    fn list_root(&mut self) {
        let open = OpenId(self.number());
        self.call(0, FileCall::OpenDirectory { open, who: root(), ino: ROOT }).unwrap();
    }
}

#[test]
fn only_the_first_change_costs_a_request_and_stat_stays_exact() {
    for is_confined in [false, true] {
        let mut rig = Rig::with(true, false);
        if is_confined {
            let rule = Some(Rule { subtree: Some(rig.directory("top")), ..Rule::default() });
            let record = RegisteredClient { rule, ..RegisteredClient::default() };
            rig.administer(Operation::SetClient { client: ClientId(1), record }).unwrap();
        }
        let ino = rig.directory("d");
        rig.outside(create(ino, "f")).unwrap();
        for who in [root(), user(&[]), user(&[UNKNOWN_GROUPS])] {
            assert_eq!(rig.busy(&who, "d/f", ino), 1, "{is_confined} {who:?}");
        }
        for exact in [stat(ino), lookup("d")] {
            rig.stir(ino);
            assert_eq!(rig.call(0, exact), rig.outside(Operation::Getattr { ino }));
        }
    }
}

#[test]
fn a_change_of_rights_takes_effect_at_once() {
    // A group might take from the second user what the mode gives to others.
    for (who, mode) in [(user(&[]), 0o700), (user(&[UNKNOWN_GROUPS]), 0o705)] {
        let mut rig = Rig::caching();
        let ino = rig.directory("d");
        rig.outside(create(ino, "f")).unwrap();
        rig.busy(&who, "d/f", ino);
        for (uid, error) in [(0, Some(Errno::EACCES)), (7, None)] {
            let changed = attributes(rig.outside(protect(ino, mode, uid)));
            assert_eq!(rig.walk(&who, "d"), Ok(changed));
            assert_eq!(rig.busy(&who, "d", ino), 0);
            assert_eq!(rig.walk(&who, "d/f").err(), error);
        }
        rig.outside(protect(ROOT, mode, 0)).unwrap();
        assert_eq!(rig.walk(&who, "d"), Err(Errno::EACCES));
    }
}

#[test]
fn a_change_of_the_name_takes_effect_at_once() {
    let rename = |from: &'static str, to: &'static str| {
        let (name, new_name, mode) = (from.into(), to.into(), RenameMode::Replace);
        Operation::Rename { parent: ROOT, name, new_parent: ROOT, new_name, mode, keep: false }
    };
    for (change, exists) in [(rmdir(), false), (rename("d", "e"), false), (rename("e", "d"), true)]
    {
        let mut rig = Rig::caching();
        let [ino, other] = ["d", "e"].map(|name| rig.directory(name));
        rig.busy(&root(), "d", ino);
        rig.outside(change).unwrap();
        let found = rig.walk(&root(), "d").map(|found| found.ino);
        assert_eq!(found, exists.then_some(other).ok_or(Errno::ENOENT));
    }
}

#[test]
fn a_request_for_rights_may_time_out_or_find_the_directory_replaced() {
    let mut rig = Rig::caching();
    let ino = rig.directory("d");
    rig.walk(&root(), "d").unwrap();
    rig.stir(ino);
    rig.hold(kind!(Open));
    let resolve = FileCall::Resolve(as_root(Operation::Lookup { parent: ROOT, name: "d".into() }));
    let first = rig.start(0, resolve.clone());
    rig.drop_held();
    assert_eq!(rig.result(first), TIMED_OUT);
    let second = rig.start(0, resolve);
    rig.outside(rmdir()).unwrap();
    let new = rig.directory("d");
    rig.resume();
    assert_eq!(attributes(rig.outcome(second)).ino, new);
}

#[test]
fn what_a_holder_has_changed_takes_effect_at_once() {
    for holder in [0, 1] {
        let mut rig = Rig::writing_behind();
        let ino = rig.directory("d");
        rig.busy(&root(), "d", ino);
        rig.pass(6 * SECOND);
        (0..8).for_each(|name| _ = rig.create(holder, ino, &name.to_string()));
        rig.call(holder, plain(protect(ino, 0o700, 0))).unwrap();
        assert!(rig.files(holder).owns(ino));
        let lookup = as_root(Operation::Lookup { parent: ROOT, name: "d".into() });
        let ticket = rig.start(0, FileCall::Resolve(lookup));
        rig.pass(SECOND);
        assert_eq!(attributes(rig.outcome(ticket)).mode, 0o700);
    }
}

#[test]
fn the_path_to_a_delegation_stays_known_while_its_parent_changes() {
    let mut rig = Rig::writing_behind();
    let own = attributes(rig.call(0, plain(mkdir(ROOT, "own")))).ino;
    assert_eq!(rig.busy(&user(&[]), "own", ROOT), 0);
    assert!(rig.files(0).owns(own));
    rig.outside(protect(ROOT, 0o700, 0)).unwrap();
    assert_eq!(rig.walk(&user(&[]), "own"), Err(Errno::EACCES));
}

#[test]
fn a_long_listing_of_busy_directories_is_still_prefetched() {
    let mut rig = Rig::caching();
    let all = Vec::from_iter((0..20).map(|name| rig.directory(&name.to_string())));
    let walk = |rig: &mut Rig, name: usize| rig.walk(&root(), &name.to_string()).unwrap().ino;
    rig.list_root();
    for (name, &ino) in all.iter().enumerate() {
        rig.stir(ino);
        walk(&mut rig, name);
    }
    all.iter().for_each(|ino| rig.stir(*ino));
    rig.pass(6 * SECOND);
    let before = rig.requests.len();
    for name in 0..all.len() {
        let ino = walk(&mut rig, name);
        assert_eq!(rig.call(0, stat(ino)), rig.outside(Operation::Getattr { ino }));
    }
    assert_eq!((rig.sent(kind!(Getattr)), rig.requests.len() - before), (2, 3));
}

#[test]
fn neither_a_strict_lookup_nor_a_hidden_name_comes_from_the_cache() {
    let mut rig = Rig::caching();
    rig.files_mut(0).show_snapshots("past".into());
    let [ino, _] = ["d", "past"].map(|name| rig.directory(name));
    rig.list_root();
    assert!(is_of_snapshots(rig.walk(&root(), "past").unwrap().ino));
    rig.mounts[0].policy.is_strict = true;
    assert_eq!(rig.busy(&root(), "d", ino), 10);
    assert_eq!(rig.requests.last().unwrap().how, How::Ordered);
}

#[test]
fn the_name_of_a_new_file_stays_known_when_its_maker_sets_attributes() {
    let mut rig = Rig::caching();
    let parent = rig.directory("d");
    for (name, make) in [("f", create(parent, "f")), ("e", mkdir(parent, "e"))] {
        let ino = attributes(rig.call(0, plain(make))).ino;
        let look = || plain(Operation::Lookup { parent, name: name.into() });
        let set = attributes(rig.call(0, plain(protect(ino, 0o700, 7))));
        let before = rig.requests.len();
        assert_eq!((attributes(rig.call(0, look())), rig.requests.len()), (set, before));
        let set = attributes(rig.outside(protect(ino, 0o500, 8)));
        assert_eq!(attributes(rig.call(0, look())), set, "another client has changed it");
    }
}
