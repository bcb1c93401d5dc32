//! Erasure from snapshots: what it covers, what it leaves, and what it costs.

use bftfs_fs::history::{ERASED_AT, HistoryQuestion, RETENTION_XATTR, RemovedSearch};
use bftfs_fs::internals::table;
use bftfs_fs::{
    Errno, GarbageRounds, Ino, Operation, ROOT, RenameMode, Response, Rule, Sought, Touch, check,
    removed_files,
};
use bftfs_proto::types::{SessionId, Wall};

use super::rig::*;
use crate::harness::*;

const ERASED: &[u8] = &[table::ERASED];

impl Host {
    fn file(&mut self, parent: Ino, name: &str) -> Ino {
        let ino = self.ino(create(parent, name, 0o644));
        self.must(write(ino, 0, "private"));
        ino
    }

    fn all(&mut self, operations: impl IntoIterator<Item = Operation>) {
        operations.into_iter().for_each(|it| self.must(it));
    }

    fn readable<const N: usize>(&self, snapshot: u64, files: [Ino; N]) -> [bool; N] {
        files.map(|ino| {
            let found = self.at(snapshot, read(ino, 0, 7));
            assert!(found == data(b"private") || found == Err(Errno::EIO), "{found:?}");
            found.is_ok()
        })
    }

    fn keepers(&self) -> Vec<String> {
        let mut search = RemovedSearch::default();
        (0..100).find_map(|_| search.step(&self.tree).ok()).expect("it ends")
    }
}

#[test]
fn names_stay_in_snapshots_and_reads_fail_under_a_new_version() {
    let mut host = host();
    let top = host.retain("a");
    let case = host.ino(mkdir(top, "case", 0o777));
    let (ino, link) = (host.file(case, "f"), host.ino(symlink(case, "l", "private")));
    let acl = acl_bytes(&[(1, 7, 0), (2, 4, 1), (4, 5, 0), (16, 7, 0), (32, 0, 0)]);
    host.must(setxattr(ino, "system.posix_acl_access", acl));
    [ino, case].into_iter().for_each(|it| host.must(setxattr(it, "user.a", "private")));
    let snapshot = host.take();
    let ask = |host: &Host, reads: &[Operation]| {
        Vec::from_iter(reads.iter().map(|it| host.at(snapshot, it.clone())))
    };
    let same = [lookup(case, "f"), readdir(case, 0, 999), getxattr(ino, "system.posix_acl_access")];
    let seek = Operation::Seek { ino, offset: 0, sought: Sought::Data };
    let target = Operation::Readlink { ino: link, touch: Touch::Never };
    let failing = [read(ino, 0, 9), open(ino, 4), seek, target];
    let absent = [getxattr(ino, "user.a"), getxattr(case, "user.a")];
    let before = ask(&host, &same);
    assert!([&failing[..], &absent].iter().flat_map(|it| ask(&host, it)).all(|it| it.is_ok()));
    host.order_as(ADMIN, &Operation::SetApprovals { needed: 2 });
    let erasure = erase_all("a/case", host.now());
    assert_eq!(host.by(GUEST, erasure.clone()), Err(Errno::EPERM));
    assert_eq!(host.by(ADMIN, erasure.clone()), Ok(Response::Requested { asked: 1, needed: 2 }));
    assert_eq!(host.readable(snapshot, [ino]), [true]);
    assert_eq!(host.by(DEPUTY, erasure), DONE);
    assert!(host.tree.objects().changed.contains(&(snapshot << 3 | 3)), "caches are recalled");
    for is_dropped in [false, true] {
        assert_eq!(removed_files(&host.tree).1, !is_dropped, "a purge waits for it");
        assert_eq!(ask(&host, &same), before);
        assert_eq!(ask(&host, &failing), vec![Err(Errno::EIO); 4]);
        assert_eq!(ask(&host, &absent), vec![Err(Errno::ENODATA); 2]);
        let list = host.at(snapshot, Operation::Listxattr { ino });
        assert_eq!(list, data(b"system.posix_acl_access\0"));
        host.finish_erasures();
    }
    let date = format!("{ERASED_AT}2023-11-14T22:13:20Z");
    assert_eq!(host.at(snapshot, getxattr(ino, RETENTION_XATTR)), data(date.as_bytes()));
    let log = host.by(ADMIN, Operation::AdminLog { after: 0 });
    let Ok(Response::AdminLog { entries, .. }) = log else { panic!("{log:?}") };
    assert_eq!(entries.last().unwrap().change, erase("a/case", case));
    [ADMIN, DEPUTY].into_iter().for_each(|it| host.order_as(it, &remove(&[snapshot])));
    assert!(!host.has_keys(ERASED), "nothing is left of it without the snapshot");
}

#[test]
fn replaced_and_removed_files_go_too_and_an_erasure_of_the_name_alone_is_completed() {
    let mut host = host();
    let top = host.retain_with(false, HOUR);
    let [first, other, old] = ["scan", "other", "old"].map(|name| host.file(top, name));
    let monday = host.take();
    let second = host.file(top, "new");
    host.must(rename((top, "new"), (top, "scan"), RenameMode::Replace));
    let tuesday = host.take();
    host.order_as(ADMIN, &erase("a/old", old));
    host.erase("a/scan");
    assert_eq!(host.readable(monday, [first, other, old]), [false, true, true]);
    assert_eq!(host.readable(tuesday, [second]), [false]);
    assert_eq!(host.keepers().len(), 2);
    host.erase("a/old");
    assert_eq!((host.readable(monday, [old]), host.keepers()), ([false], vec![]));
    let (now, future) = (host.now(), Wall(host.time + 100).into());
    for (path, asked, errno) in [
        ("a/never", now, Errno::ENOENT),
        ("a/gone/f", now, Errno::ENOENT),
        ("a", now, Errno::EISDIR),
        ("b/f", now, Errno::EINVAL),
        ("a/other", future, Errno::EINVAL),
    ] {
        assert_eq!(host.by(ADMIN, erase_all(path, asked)), Err(errno), "{path}");
    }
}

#[test]
fn an_erased_file_does_not_wait_for_other_mounts() {
    let mut host = host();
    let top = host.retain("a");
    let ino = host.file(top, "f");
    let own = std::mem::replace(&mut host.session, SessionId(2));
    host.order(Operation::Subscribe { seen: 0 }).unwrap();
    host.session = own;
    host.erase("a/f");
    assert_eq!(host.order(read(ino, 0, 7)), Err(Errno::ESTALE));
    assert!(!host.has_keys(&[table::BLOCK]));
}

#[test]
fn a_removed_file_that_mounts_still_keep_is_stale_at_once() {
    let mut host = host();
    let top = host.retain_with(false, HOUR);
    let ino = host.file(top, "f");
    let own = std::mem::replace(&mut host.session, SessionId(2));
    host.order(Operation::Subscribe { seen: 0 }).unwrap();
    host.session = own;
    host.take();
    host.must(unlink_kept(top, "f"));
    assert_eq!(host.order(read(ino, 0, 7)), data(b"private"));
    assert_eq!(removed_files(&host.tree).0, [ino], "it is kept, and in limbo");
    host.erase("a/f");
    for operation in [read(ino, 0, 7), open(ino, 4), write(ino, 7, "more")] {
        assert_eq!(host.order(operation), Err(Errno::ESTALE));
    }
}

#[test]
fn a_file_or_directory_with_a_name_elsewhere_is_kept() {
    let mut host = host();
    let top = host.retain_with(false, HOUR);
    let case = host.ino(mkdir(top, "case", 0o777));
    let moved = host.ino(mkdir(case, "moved", 0o777));
    let [theirs, twice, inner] =
        [(top, "theirs"), (case, "twice"), (moved, "f")].map(|(it, name)| host.file(it, name));
    host.must(link(theirs, case, "planted"));
    host.must(link(twice, case, "again"));
    let snapshot = host.take();
    host.must(rename((case, "moved"), (top, "moved"), RenameMode::Replace));
    host.erase("a/case");
    assert_eq!(host.readable(snapshot, [theirs, twice, inner]), [true, false, true]);
    assert_eq!(host.names(top), ["theirs", "moved"]);
    let files = vec![theirs, twice, inner];
    let named = host.by(ADMIN, Operation::AskHistory(HistoryQuestion::Erasure { files }));
    assert_eq!(named, Ok(Response::Erasure { progress: None, named: vec![theirs, inner] }));
    host.erase("a/theirs");
    assert_eq!(host.readable(snapshot, [theirs]), [false]);
}

#[test]
fn what_is_made_rewritten_or_moved_in_after_the_request_stays() {
    let mut host = host();
    let top = host.retain_with(false, HOUR);
    let case = host.ino(mkdir(top, "case", 0o777));
    let [wrong, rewritten, grown, chmodded] =
        ["scan", "rewritten", "grown", "chmodded"].map(|name| host.file(case, name));
    let (right, earlier) = (host.file(top, "right"), host.take());
    let (erasure, forced) = (erase_all("a/case", host.now()), erase_by_force("a/case", host.now()));
    let late = host.file(case, "late");
    host.must(rename((top, "right"), (case, "scan"), RenameMode::Replace));
    host.must(write(rewritten, 0, "private"));
    host.must(write(grown, 7, "more"));
    host.must(chmod(chmodded, 0o600));
    let later = host.take();
    host.order_as(ADMIN, &erasure);
    assert_eq!(host.readable(earlier, [wrong, grown, chmodded]), [false, true, true]);
    host.order_as(ADMIN, &forced);
    host.finish_erasures();
    assert_eq!(host.names(case), ["rewritten", "late", "scan"]);
    assert_eq!(host.readable(earlier, [wrong, grown, chmodded]), [false; 3]);
    assert_eq!(host.readable(later, [right, rewritten, late]), [true; 3]);
}

#[test]
fn no_client_brings_the_past_of_another_s_file_under_an_erasure() {
    let mut host = host();
    let top = host.retain_with(false, HOUR);
    let [junk, case] = ["junk", "case"].map(|name| host.ino(mkdir(top, name, 0o777)));
    let upload = host.ino(mkdir(junk, "upload", 0o777));
    let inner = host.ino(mkdir(upload, "inner", 0o777));
    let own = host.file(inner, "own");
    host.take();
    // The directory gets other files after it has left.
    host.must(rename((junk, "upload"), (case, "upload"), RenameMode::Replace));
    let [near, deep] = [upload, inner].map(|it| host.file(it, "theirs"));
    let snapshot = host.take();
    let removals = [
        unlink(inner, "own"),
        unlink(inner, "theirs"),
        rmdir(upload, "inner"),
        unlink(upload, "theirs"),
        rmdir(case, "upload"),
    ];
    removals.into_iter().for_each(|it| host.must(it));
    host.order_as(ADMIN, &erase_by_force("a/junk", host.now()));
    host.finish_erasures();
    assert_eq!(host.readable(snapshot, [own, near, deep]), [false, true, true]);
}

/// The administrators have seen each file with a name elsewhere, or in a directory that has one.
#[test]
fn a_file_stays_if_another_client_removes_a_name_after_the_request() {
    for erase in [erase_all, erase_by_force] {
        let mut host = host();
        host.order_as(ADMIN, &retain_with(0, false, HOUR));
        let top = host.ino(lookup(ROOT, "a"));
        let names = ["live", "former", "lodger", "moved", "replaced"];
        let files @ [live, former, lodger, moved, replaced] = names.map(|it| host.file(top, it));
        let snapshot = host.take();
        host.client = GUEST;
        let [junk, _] = ["junk", "spare"].map(|name| host.ino(mkdir(top, name, 0o777)));
        let [one, two] = ["one", "two"].map(|name| host.ino(mkdir(junk, name, 0o777)));
        host.all([link(live, junk, "live"), link(former, junk, "former")]);
        host.all([link(lodger, junk, "f"), link(moved, one, "f"), link(replaced, two, "f")]);
        host.all(["lodger", "moved", "replaced"].map(|it| unlink(top, it)));
        host.take();
        host.all([link(lodger, top, "lodger"), unlink(junk, "former")]);
        host.all([junk, one, two].map(|it| unlink(it, "f")));
        host.all(["one", "two"].map(|it| rename((junk, it), (top, it), RenameMode::Replace)));

        let erasure = erase("a/junk", host.now());
        host.all(["live", "former", "lodger"].map(|it| unlink(top, it)));
        host.all([rmdir(top, "one"), rename((top, "spare"), (top, "two"), RenameMode::Replace)]);
        host.order_as(ADMIN, &erasure);
        host.finish_erasures();
        assert_eq!(host.readable(snapshot, files), [true; 5]);
        host.erase("a/junk");
        assert_eq!(host.readable(snapshot, files), [false; 5], "a new request covers them");
        host.order_as(ADMIN, &remove(&host.snapshots()));
        assert!(!host.has_keys(ERASED));
    }
}

#[test]
fn no_directory_takes_the_place_of_the_parent_after_the_request() {
    let mut host = host();
    host.order_as(ADMIN, &retain_with(0, false, HOUR));
    let top = host.ino(lookup(ROOT, "a"));
    let (evidence, snapshot) = (host.file(top, "evidence"), host.take());
    host.client = GUEST;
    let [shown, hidden] = ["shown", "hidden"].map(|name| host.ino(mkdir(top, name, 0o777)));
    host.file(shown, "junk");
    host.all([link(evidence, hidden, "junk"), unlink(top, "evidence")]);
    host.take();
    host.must(unlink(hidden, "junk"));
    let erasure = erase_all("a/shown/junk", host.now());
    host.must(rename((top, "shown"), (top, "hidden"), RenameMode::Exchange));
    assert_eq!(host.by(ADMIN, erasure), Err(Errno::ESTALE));
    assert_eq!(host.readable(snapshot, [evidence]), [true]);
}

#[test]
fn the_erasure_of_one_name_is_no_change_for_that_of_another_and_hides_none() {
    for grows in [false, true] {
        let mut host = host();
        let top = host.retain("a");
        let ino = host.file(top, "one");
        host.must(link(ino, top, "two"));
        let (snapshot, asked) = (host.take(), host.now());
        host.all(grows.then(|| write(ino, 7, "more")));
        for erasure in [erase_by_force("a/one", asked), erase_all("a/two", asked)] {
            host.order_as(ADMIN, &erasure);
            host.finish_erasures();
        }
        assert_eq!(host.readable(snapshot, [ino]), [grows]);
    }
}

#[test]
fn it_waits_only_for_the_garbage_of_its_own_files_and_counts_that_as_progress() {
    let mut host = unchecked();
    let top = host.retain_with(false, HOUR);
    host.file(top, "small");
    for (parent, name) in [(top, "large"), (ROOT, "other")] {
        host.large_file(parent, name, 4000);
    }
    host.take();
    host.must(unlink(ROOT, "other"));
    host.erase("a/small");
    assert!(host.has_keys(REMOVED_FORKS));
    host.order_as(ADMIN, &erase_all("a/large", host.now()));
    let report = || host.erasure_progress().inspect(|_| host.order_as(replica(0), &REPORT));
    let progress = Vec::from_iter(std::iter::from_fn(report));
    assert!(progress.is_sorted_by(|a, b| a < b), "{progress:?}");
    host.sweep();
    assert_eq!(check(&host.tree), []);
}

/// `purge` waits for these rounds.
#[test]
fn a_round_of_garbage_ends_with_its_own_although_more_keeps_coming() {
    let (mut host, mut rounds) = (unchecked(), GarbageRounds::default());
    assert_eq!(rounds.look(&host.tree), None);
    let remove = |host: &mut Host, blocks| {
        let ino = host.large_file(ROOT, "f", blocks);
        host.must(unlink(ROOT, "f"));
        [&[table::BLOCK][..], &ino.0.to_be_bytes()].concat()
    };
    let old = remove(&mut host, 4000);
    let first = rounds.look(&host.tree);
    while host.has_keys(&old) {
        assert_eq!(rounds.look(&host.tree), first);
        remove(&mut host, 2000);
    }
    assert!(rounds.look(&host.tree) > first && host.has_keys(GARBAGE));
    host.sweep();
    assert_eq!(rounds.look(&host.tree), None);
}

#[test]
fn a_hold_keeps_its_files_also_if_it_begins_during_the_walk() {
    let mut host = unchecked();
    let top = host.retain("a");
    let [case, other] = ["case", "other"].map(|name| host.ino(mkdir(top, name, 0o777)));
    let [held, linked, free] = ["held", "linked", "free"].map(|name| host.file(case, name));
    let large = host.ino(mkdir(case, "large", 0o777));
    let last = (0..400).map(|at| host.file(large, &at.to_string())).last().unwrap();
    host.must(link(linked, other, "linked"));
    [hold("a/case/held"), hold("a/other")].iter().for_each(|it| host.order_as(ADMIN, it));
    let snapshot = host.take();
    for path in ["a/case/held", "a/case/linked", "a/other", "a/other/linked"] {
        assert_eq!(host.by(ADMIN, erase_all(path, host.now())), Err(Errno::EPERM), "{path}");
    }
    host.order_as(ADMIN, &erase_all("a/case", host.now()));
    host.order_as(ADMIN, &hold("a/case/large"));
    host.finish_erasures();
    assert_eq!(host.names(case), ["held", "linked", "large"]);
    assert_eq!(host.readable(snapshot, [held, linked, free, last]), [true, true, false, true]);
    assert_eq!(check(&host.tree), []);
}

#[test]
fn former_names_that_form_a_cycle_are_met_once() {
    let mut host = host();
    let top = host.retain_with(false, HOUR);
    let outer = host.ino(mkdir(top, "x", 0o777));
    let inner = host.ino(mkdir(outer, "y", 0o777));
    let (ino, snapshot) = (host.file(inner, "f"), host.take());
    host.must(rename((outer, "y"), (top, "y"), RenameMode::Replace));
    host.must(rename((top, "x"), (inner, "x"), RenameMode::Replace));
    host.take();
    [unlink(inner, "f"), rmdir(inner, "x"), rmdir(top, "y")]
        .into_iter()
        .for_each(|it| host.must(it));
    host.erase("a/x");
    assert_eq!(host.readable(snapshot, [ino]), [false]);
}

#[test]
fn an_administrator_who_is_not_root_learns_no_names() {
    let mut host = host();
    ["known", "secret"].into_iter().for_each(|name| host.must(create(ROOT, name, 0o644)));
    let rule = Rule { admin: true, squash: Some((7, 7)), ..Rule::default() };
    host.order_as(ADMIN, &set_rule(DEPUTY, rule));
    let (after, known) = ((ROOT, 0), name("known"));
    let question =
        HistoryQuestion::Names { after, last: ROOT, until: None, with_live: true, known };
    for (client, second) in [(ADMIN, Some(name("secret"))), (DEPUTY, None)] {
        let answer = host.by(client, Operation::AskHistory(question.clone()));
        let Ok(Response::Names { names, rest: None }) = answer else { panic!("{answer:?}") };
        assert!(names.into_iter().map(|it| it.name).eq([Some(name("known")), second]));
    }
}

#[test]
fn the_snapshots_that_keep_removed_files_are_found_behind_many_changed_ones() {
    let mut host = unchecked();
    let changed = Vec::from_iter((0..4200).map(|at| host.ino(create(ROOT, &at.to_string(), 0))));
    host.take();
    changed.into_iter().for_each(|ino| host.must(chmod(ino, 0o600)));
    host.file(ROOT, "removed");
    ["monday", "tuesday"].into_iter().for_each(|it| host.order_as(ADMIN, &take(it, DAY)));
    assert_eq!(host.keepers(), [""; 0]);
    host.must(unlink(ROOT, "removed"));
    host.take();
    assert!(RemovedSearch::default().step(&host.tree).is_err(), "a step is bounded");
    assert_eq!(host.keepers(), ["monday", "tuesday"]);
}

#[test]
fn the_check_finds_records_that_no_erasure_writes() {
    let mut host = host();
    let top = host.retain_with(false, HOUR);
    let [erased, removed, named] = ["erased", "removed", "named"].map(|it| host.file(top, it));
    let ordinary = host.ino(mkdir(ROOT, "ordinary", 0o777));
    host.take();
    host.must(unlink(top, "removed"));
    host.erase("a/erased");
    let key = |kind, number: u64| [&[table::ERASED, kind][..], &number.to_be_bytes()].concat();
    let tombstone = host.tree.entry(&key(0, erased.0)).unwrap().try_read().unwrap().to_vec();
    let walk =
        postcard::to_vec(&(top, host.now(), false, host.now(), top, 0, ordinary, 0, 9, ROOT, 0));
    for (key, value, damage) in [
        (key(0, removed.0), tombstone.clone(), "has a name or contents"),
        (key(0, named.0), tombstone, "has a name or contents"),
        (key(1, removed.0), vec![], "is not erased"),
        (key(2, u64::MAX), walk.unwrap(), "is not retained"),
        (key(2, u64::MAX), vec![1], "malformed"),
        (key(5, 1), vec![1], "malformed"),
    ] {
        let mut tree = host.tree.clone();
        tree.insert(&key, value);
        let found = check(&tree);
        assert!(found.len() == 1 && found[0].to_string().contains(damage), "{found:?}");
    }
}

/// The steps and the reports that so many files take, a tenth of which were removed.
fn cost(files: u64) -> [u64; 2] {
    let mut host = unchecked();
    let top = host.retain_with(false, HOUR);
    let case = host.ino(mkdir(top, "case", 0o777));
    let parents = ["0", "1", "2"].map(|name| host.ino(mkdir(case, name, 0o777)));
    let names = || (0..files).map(|at| at.to_string()).zip(parents.into_iter().cycle());
    let last = names().map(|(name, parent)| host.file(parent, &name)).last().unwrap();
    let snapshot = host.take();
    names().step_by(10).for_each(|(name, parent)| host.must(unlink(parent, &name)));
    let began = host.tree.steps();
    let reports = host.erase("a/case") as u64;
    let steps = host.tree.steps() - began;
    assert!(host.readable(snapshot, [last]) == [false] && host.names(top).is_empty());
    assert!(!host.has_keys(&[table::PAST, table::BLOCK, 0]));
    println!("{files} files: {steps} steps, {reports} reports");
    [steps, reports]
}

mod long {
    #[test]
    fn ten_times_the_files_take_ten_times_the_work() {
        let [few, many] = [10_000, 100_000].map(super::cost);
        assert!((0..2).all(|it| many[it] * 10 <= few[it] * 105), "{few:?} {many:?}");
    }
}
