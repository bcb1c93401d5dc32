//! Objects and versions cover everything that an answer depends on. Caches rely on that: an answer
//! is valid until one of the objects that it was read from changes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::Included;

use bftfs_fs::{
    Call, Credentials, Errno, FileSystem, Ino, Operation, ROOT, Response, Rule, Sought, Touch,
    access, decode_outcome,
};
use bftfs_fs_reference::{Occasion, Reference};
use bftfs_proto::caching::{CacheView, Caching as _, Known, KnownResult, Scope};
use bftfs_proto::service::{Context, Reading, Service as _};
use bftfs_proto::types::{Object, Seq, SessionId, Wall};
use bftfs_state::Objects;
use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;

use super::harness::{
    ADMIN, Host, create, encode, getxattr, lookup, mkdir, readdir, root, set_rule, setxattr, user,
    write,
};
use super::model::{DAY_NANOS, Step, aim, all_looks, step};

/// Answers without ordering, with the objects that they were read from.
type Readings = BTreeMap<Bytes, (Reading, BTreeSet<u64>)>;

/// A time between two operations.
fn between(host: &Host) -> Wall {
    Wall(host.time + 1)
}

/// Reads everything that can be read, as the superuser and as a user who needs permissions.
fn look(host: &Host, model: &Reference) -> Readings {
    let names = ["a", "b", "c"].into_iter();
    let directories = model.inos(|kind| kind == bftfs_fs::FileType::Directory);
    let lookups =
        directories.iter().flat_map(|&at| names.clone().map(move |name| lookup(at, name)));
    let checks = model.inos(|_| true).into_iter().flat_map(|ino| {
        let seek = |offset, sought| Operation::Seek { ino, offset, sought };
        [
            Operation::Access { ino, mask: access::WRITE },
            Operation::Open { ino, mask: access::READ, truncate: false },
            Operation::Access { ino, mask: access::EXECUTE },
            Operation::Open { ino, mask: access::EXECUTE, truncate: false },
            seek(0, Sought::Data),
            seek(0, Sought::Hole),
        ]
    });
    let versioned = |operation: &Operation| !matches!(operation, Operation::GetLock { .. });
    let looks = all_looks(model).into_iter().filter(versioned);
    let operations: Vec<Operation> = looks.chain(checks).chain(lookups).collect();
    let context =
        Context { client: host.client, session: host.session, time: between(host), seq: Seq(0) };
    let read = |who, operation: &Operation| {
        let call = Call { credentials: who, operation: operation.clone() }.encode();
        host.tree.objects();
        let reading = host.service.query(&host.tree, &context, &call)?;
        Some((call, (reading, host.tree.objects().read.into_iter().collect())))
    };
    let both = |operation| [root(), user(1, 10, &[])].map(|who| read(who, operation));
    operations.iter().flat_map(both).flatten().collect()
}

/// If an answer changed, the operation changed an object that it was read from, and its version
/// changed too. Skips answers without objects: they are not cached.
fn check(before: &Readings, after: &Readings, changed: &BTreeSet<u64>) {
    for (call, (old, objects)) in before.iter().filter(|(_, (_, objects))| !objects.is_empty()) {
        let Some((new, _)) = after.get(call) else { continue };
        let concerned = objects.intersection(changed).next().is_some();
        let (what, by) = (Call::decode(call), changed);
        let same = new.result == old.result;
        assert!(concerned || same, "{what:?} changed by {by:?}, from {old:?} to {new:?}");
        assert!(new.version != old.version || same, "{what:?} has one version: {old:?}");
    }
}

/// What a client knows that caches everything that it can.
#[derive(Default)]
struct Cache(BTreeMap<Bytes, Known>, Sets);

/// New sets, with the objects that may be in them.
type Sets = BTreeMap<Object, BTreeSet<Object>>;

impl CacheView for Cache {
    fn get(&mut self, key: &[u8]) -> Option<Bytes> {
        match self.0.get(key)?.result.clone() {
            KnownResult::Bytes(result) => Some(result),
            KnownResult::SameAs(other) => self.get(&other),
        }
    }

    fn last_within(&mut self, first: &[u8], last: &[u8]) -> Option<(Bytes, Option<Bytes>)> {
        let key = self.0.range::<[u8], _>((Included(first), Included(last))).next_back()?.0.clone();
        let result = self.get(&key);
        Some((key, result))
    }

    fn lacks(&mut self, set: Object, member: Object) -> bool {
        self.1.get(&set).is_some_and(|members| !members.contains(&member))
    }
}

impl Cache {
    fn learn(&mut self, host: &Host, call: &Bytes, result: &Bytes, objects: &BTreeSet<u64>) {
        let objects: Vec<Object> = objects.iter().copied().map(Object).collect();
        let known = host.service.known(call, result, &objects);
        if let Some((set, members)) = host.service.whole_set(call, result, &objects) {
            assert!(known.iter().any(|known| known.objects.contains(&set)), "it is promised");
            self.1.insert(set, members.into_iter().collect());
        }
        self.0.extend(known.into_iter().map(|known| (known.key.clone(), known)));
    }

    fn forget(&mut self, changed: &BTreeSet<u64>) {
        self.0.retain(|_, known| !known.objects.iter().any(|object| changed.contains(&object.0)));
    }

    /// An operation with this scope has changed these objects. Others than those are recalled.
    fn add_members(&mut self, scope: &Scope, changed: &BTreeSet<u64>) {
        let Scope::Objects(within) = scope else { return self.1.clear() };
        self.1.retain(|set, members| {
            members.extend(within.iter().filter(|_| within.contains(set)));
            within.contains(set) || !changed.contains(&set.0)
        });
    }

    /// Whatever is known is true.
    fn check(&mut self, host: &Host, now: &Readings) {
        for (call, (reading, _)) in now {
            let known = host.service.answer(call, self);
            let what = Call::decode(call);
            assert!(
                known.is_none_or(|known| known == reading.result.to_bytes()),
                "{what:?}: {reading:?}"
            );
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]

    #[test]
    fn answers_change_only_with_what_they_were_read_from(steps in vec(step(), 1..40)) {
        let service = FileSystem { root_mode: 0o777, ..FileSystem::new(100_000, 9) };
        let mut host = Host::with(service);
        host.checked = false;
        let mut model = Reference::new(100_000, 9, 0o777);
        let mut before = look(&host, &model);
        let mut cache = Cache::default();
        for step in steps {
            host.tree.objects();
            let mut answered = None;
            match step {
                Step::Call { who, session, mut operation } => {
                    aim(&mut operation, &model);
                    host.session = SessionId(session);
                    let call = Call { credentials: who.clone(), operation: operation.clone() };
                    answered = Some((call.encode(), host.execute(&call.encode())));
                    let at = Occasion { who: &who, session, now: host.now() };
                    drop(model.perform(at, &operation));
                }
                Step::Close(session) => {
                    host.close(SessionId(session));
                    model.close(session);
                }
                Step::Seal => drop(host.tree.seal()),
                Step::Day => host.time += DAY_NANOS,
                // No answer depends on these bounds.
                Step::Full(_) | Step::Disk(_) => {}
            }
            let Objects { read, changed } = host.tree.objects();
            let changed: BTreeSet<u64> = changed.into_iter().collect();
            cache.forget(&changed);
            let scope = answered.as_ref().map(|(call, _)| host.service.scope(call));
            cache.add_members(&scope.unwrap_or(Scope::Objects(Vec::new())), &changed);
            if let Some((call, result)) = answered {
                let seen = changed.iter().copied().chain(read).collect();
                cache.learn(&host, &call, &result, &seen);
            }
            let after = look(&host, &model);
            check(&before, &after, &changed);
            cache.check(&host, &after);
            for (call, (reading, objects)) in &after {
                if host.service.answer(call, &mut cache).is_none() {
                    cache.learn(&host, call, &reading.result.to_bytes(), objects);
                }
            }
            before = after;
        }
    }
}

/// The objects of a file, by their kinds.
const fn file(ino: Ino) -> Object {
    Object(ino.0 << 3)
}

const fn atime(ino: Ino) -> Object {
    Object(ino.0 << 3 | 1)
}

const fn rights(ino: Ino) -> Object {
    Object(ino.0 << 3 | 3)
}

/// That a home is not delegated.
const fn shared(top: Ino) -> Object {
    Object(top.0 << 3 | 7)
}

/// The record of client 1.
const CLIENT: Object = Object(1 << 3 | 2);

/// Any name. Its number is a hash.
const NAME: Object = Object(4);

const fn is_name(object: Object) -> bool {
    object.0 & 7 == 4
}

fn noted(objects: Vec<u64>) -> BTreeSet<Object> {
    let hidden = |object| if is_name(object) { NAME } else { object };
    objects.into_iter().map(Object).map(hidden).collect()
}

#[test]
fn an_operation_notes_whatever_its_outcome_depends_on_and_what_it_changes() {
    let mut host = Host::new();
    host.checked = false;
    let dir = host.make(mkdir(ROOT, "d", 0o755)).ino;
    let ino = host.make(create(dir, "f", 0o644)).ino;
    let mut notes = |operation: Operation| {
        host.tree.objects();
        host.execute(&encode(operation));
        let notes = host.tree.objects();
        (noted(notes.read), noted(notes.changed))
    };
    let read = Operation::Read { ino, offset: 0, length: 9, touch: Touch::Always };
    for (operation, read, changed) in [
        (lookup(dir, "f"), vec![rights(dir), NAME, file(ino), atime(ino)], vec![]),
        (lookup(dir, "g"), vec![rights(dir), NAME], vec![]),
        (getxattr(ino, "user.a"), vec![file(ino)], vec![]),
        (setxattr(ino, "user.a", "x"), vec![file(ino)], vec![file(ino), rights(ino)]),
        (read, vec![file(ino)], vec![atime(ino)]),
        (write(ino, 0, "text"), vec![file(ino)], vec![file(ino)]),
        (
            super::harness::unlink(dir, "f"),
            vec![file(dir), rights(dir), NAME, file(ino)],
            vec![file(dir), NAME, file(ino), rights(ino)],
        ),
        (Operation::Statfs, vec![], vec![]),
    ] {
        let home = (operation != Operation::Statfs).then_some(shared(dir));
        let expected =
            (read.into_iter().chain([CLIENT]).chain(home).collect(), changed.into_iter().collect());
        assert_eq!(notes(operation.clone()), expected, "{operation:?}");
    }
}

#[test]
fn a_listing_tells_what_its_files_are() {
    let mut host = Host::new();
    let dir = host.make(mkdir(ROOT, "d", 0o744)).ino;
    let ino = host.make(create(dir, "f", 0o644)).ino;
    let list = |plus| Operation::Readdir {
        ino: dir,
        cookie: 0,
        bytes_max: 4096,
        plus,
        touch: Touch::Never,
    };
    let mut known_to = |who: Credentials| {
        let call = |operation| Call { credentials: who.clone(), operation }.encode();
        host.tree.objects();
        let result = host.execute(&call(list(true)));
        let objects: Vec<Object> = host.tree.objects().read.into_iter().map(Object).collect();
        let known = host.service.known(&call(list(true)), &result, &objects);
        let asked = [lookup(dir, "f"), Operation::Getattr { ino }, list(false)].map(call);
        asked.map(|key| known.iter().any(|known| known.key == key))
    };
    assert_eq!(known_to(root()), [true; 3]);
    assert_eq!(known_to(user(1, 10, &[])), [false, false, true], "it may not search the directory");
}

/// Without attributes, more entries would fit.
#[test]
fn a_part_of_a_listing_with_attributes_does_not_tell_the_one_without() {
    let mut host = Host::new();
    (0..50).for_each(|k| _ = host.make(create(ROOT, &format!("file {k}"), 0o644)));
    let [with, without] = [true, false].map(|plus| {
        let (ino, touch) = (ROOT, Touch::Never);
        let operation = Operation::Readdir { ino, cookie: 0, bytes_max: 4096, plus, touch };
        encode(operation)
    });
    host.tree.objects();
    let result = host.execute(&with);
    let listed = decode_outcome(&result).unwrap();
    assert!(matches!(listed, Ok(Response::Entries { end: false, .. })), "{listed:?}");
    let objects: Vec<Object> = host.tree.objects().read.into_iter().map(Object).collect();
    let known = host.service.known(&with, &result, &objects);
    assert!(!known.is_empty() && known.iter().all(|known| known.key != without));
}

#[test]
fn a_path_stays_known_while_its_file_and_its_directory_change() {
    let mut host = Host::new();
    let dir = host.make(mkdir(ROOT, "d", 0o755)).ino;
    let ino = host.make(create(dir, "f", 0o644)).ino;
    let mut run = |operation: Operation| {
        host.tree.objects();
        let result = host.execute(&encode(operation.clone()));
        let Objects { read, changed } = host.tree.objects();
        let seen: Vec<Object> = read.into_iter().chain(changed).map(Object).collect();
        host.service.known(&encode(operation), &result, &seen)
    };
    let getattr = encode(Operation::Getattr { ino });
    let known = run(lookup(dir, "f"));
    let name = known.iter().find(|known| known.key == encode(lookup(dir, "f"))).expect("its own");
    assert_eq!(name.result, KnownResult::SameAs(getattr.clone()));
    let unaffected = [file(dir), file(ino), atime(ino)];
    assert!(name.objects.iter().all(|object| !unaffected.contains(object)), "{name:?}");
    let known = run(write(ino, 0, "text"));
    assert!(known.len() == 1 && known[0].key == getattr, "its answer has the new attributes");

    let service = FileSystem::new(1 << 20, 9);
    assert_eq!(service.scope(&encode(write(ino, 0, "text"))), Scope::Objects(vec![file(ino)]));
    assert_eq!(service.scope(&encode(super::harness::unlink(dir, "f"))), Scope::Everything);
}

/// Every ordered operation frees some of what earlier ones have left.
#[test]
fn an_operation_that_meets_a_delegation_notes_the_files_that_it_frees() {
    let mut host = Host::new();
    host.checked = false;
    let mut orphan = |at: u32| {
        let ino = host.make(create(ROOT, &at.to_string(), 0o644)).ino;
        host.order(super::harness::unlink_kept(ROOT, &at.to_string())).unwrap();
        ino
    };
    let last = (0..300).map(&mut orphan).max().unwrap();
    host.session = SessionId(2);
    host.delegate("top");
    host.close(SessionId(1));
    host.getattr(last);
    host.tree.objects();
    assert_eq!(host.order(super::harness::rmdir(ROOT, "top")), Err(Errno::EBUSY));
    let changed = noted(host.tree.objects().changed);
    assert_eq!(host.order(Operation::Getattr { ino: last }), Err(Errno::ESTALE));
    assert!(changed.contains(&file(last)));
}

/// A mount knows that number if its client was confined while it ran.
#[test]
fn a_listing_of_a_confined_root_by_its_real_number_leaves_no_stale_attributes() {
    let mut host = Host::administered();
    let top = host.make(mkdir(ROOT, "top", 0o755)).ino;
    host.order_as(ADMIN, &set_rule(host.client, Rule { subtree: Some(top), ..Rule::default() }));
    let [list, getattr] = [readdir(top, 0, 4096), Operation::Getattr { ino: ROOT }].map(encode);
    let mut cache = Cache::default();
    host.tree.objects();
    let listed = host.query(&list).expect("it only reads");
    cache.learn(&host, &list, &listed, &host.tree.objects().read.into_iter().collect());
    host.order(create(top, "new", 0o644)).unwrap();
    cache.forget(&host.tree.objects().changed.into_iter().collect());
    let known = host.service.answer(&getattr, &mut cache);
    assert!(known.is_none() || known == host.query(&getattr));
}

#[test]
fn its_own_update_of_atime_leaves_a_mount_what_it_knows() {
    let mut host = Host::new();
    let dir = host.make(mkdir(ROOT, "d", 0o755)).ino;
    let ino = host.make(create(dir, "f", 0o644)).ino;
    let touch = Touch::Never;
    let list = |plus| Operation::Readdir { ino: dir, cookie: 0, bytes_max: 4096, plus, touch };
    let mut cache = Cache::default();
    let accessed = [dir, ino].map(|ino| Operation::Accessed { ino, ctime: None });
    for operation in [list(true)].into_iter().chain(accessed).map(encode) {
        host.tree.objects();
        let result = host.execute(&operation);
        let Objects { read, changed } = host.tree.objects();
        cache.forget(&changed.iter().copied().collect());
        cache.learn(&host, &operation, &result, &read.into_iter().chain(changed).collect());
    }
    assert!([dir, ino].map(|ino| host.getattr(ino)).iter().all(|it| it.atime > it.ctime));
    for read in [list(false), lookup(dir, "f"), Operation::Getattr { ino }].map(encode) {
        assert_eq!(host.service.answer(&read, &mut cache), host.query(&read));
    }
}

#[test]
fn the_delegation_of_a_new_directory_ends_what_its_maker_knows_of_it() {
    let mut host = Host::new();
    let (make, mut cache) = (encode(mkdir(ROOT, "d", 0o755)), Cache::default());
    host.tree.objects();
    let result = host.execute(&make);
    let Objects { read, changed } = host.tree.objects();
    cache.learn(&host, &make, &result, &read.into_iter().chain(changed).collect());
    let ino = super::harness::attributes(decode_outcome(&result).unwrap()).ino;
    assert!(host.service.answer(&encode(Operation::Getattr { ino }), &mut cache).is_some());
    host.session = SessionId(2);
    host.order(Operation::Redelegate { ino, files_max: 9 }).unwrap();
    cache.forget(&host.tree.objects().changed.into_iter().collect());
    assert_eq!(host.service.answer(&encode(Operation::Getattr { ino }), &mut cache), None);
}
