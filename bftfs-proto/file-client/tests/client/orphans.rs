//! Files that a client unlinks while they are open there, or about to be.

use bftfs_file_client::Notice;
use bftfs_fs::{Errno, Operation, ROOT, Response, encode_outcome};
use bftfs_proto::client::ClientEvent;

use crate::rig::calls::{attributes, create, lookup, open, unlink};
use crate::rig::{Rig, SECOND, kind};

#[test]
fn an_orphan_is_released_at_the_last_close() {
    let mut rig = Rig::new();
    let (ino, other) = (rig.make("a"), rig.make("b"));
    let files = [rig.open(0, ino), rig.open(0, ino)];
    assert_eq!(rig.call(0, unlink("a")), Ok(Response::Removed { kept: Some(ino) }));
    rig.call(0, unlink("b")).unwrap();
    assert!(!rig.exists(other), "it is not open");
    for file in files {
        assert!(rig.exists(ino));
        rig.close(file);
    }
    assert_eq!((rig.exists(ino), rig.files(0).open_files()), (false, 0));
    let named = rig.create(0, ROOT, "c");
    rig.close(named);
    assert_eq!(rig.sent(kind!(Release)), 2, "a file with a name needs no release");
}

#[test]
fn an_open_waits_for_unlinks_that_discard_files() {
    let mut rig = Rig::new();
    let [ino, ..] = ["file", "a", "b", "c"].map(|name| rig.make(name));
    rig.hold(kind!(Unlink));
    rig.start(0, unlink("a"));
    rig.start(0, unlink("b"));
    let opening = rig.start_open(0, open(ino));
    rig.start(0, unlink("c"));
    let [a, b, c] = rig.held();
    let keeps =
        |id: usize| matches!(rig.requests[id].operation, Operation::Unlink { keep: true, .. });
    assert_eq!([a, b, c].map(keeps), [false, false, true], "a file may be open by then");
    rig.deliver(a);
    assert_eq!(rig.sent(kind!(Open)), 0);
    rig.deliver(b);
    assert_eq!(rig.opened(0, opening).ino, ino);
    assert_eq!(rig.open(0, ino).ino, ino, "an unlink that keeps its file defers nothing");
}

#[test]
fn a_lookup_waits_for_an_unlink_that_discards_its_file() {
    let mut rig = Rig::new();
    let [_, other] = ["a", "b"].map(|name| rig.make(name));
    rig.hold(kind!(Unlink));
    rig.start(0, unlink("a"));
    assert_eq!(attributes(rig.call(0, lookup("b"))).ino, other);
    let looking = rig.start(0, lookup("a"));
    rig.resume();
    assert_eq!(rig.outcome(looking), Err(Errno::ENOENT));
}

#[test]
fn an_unlink_waits_for_a_create_of_its_name() {
    let mut rig = Rig::new();
    let other = rig.make("b");
    rig.hold(kind!(Create));
    let creating = rig.start_open(0, create(ROOT, "a"));
    let [request] = rig.held();
    rig.execute(request);
    let unlinking = rig.start(0, unlink("a"));
    assert_eq!(rig.call(0, unlink("b")), Ok(Response::Removed { kept: Some(other) }));
    rig.resume();
    let ino = rig.opened(0, creating).ino;
    assert_eq!(rig.outcome(unlinking), Ok(Response::Removed { kept: Some(ino) }));
    assert_eq!([ino, other].map(|ino| rig.exists(ino)), [true, false]);
}

#[test]
fn a_create_waits_for_an_unlink_of_its_name_even_after_a_timeout() {
    for times_out in [false, true] {
        let mut rig = Rig::new();
        let old = rig.make("a");
        rig.hold(kind!(Unlink));
        rig.start(0, unlink("a"));
        let creating = rig.start_open(0, create(ROOT, "a"));
        let [request] = rig.held();
        if times_out {
            rig.time_out(request);
        }
        rig.deliver(request);
        let new = rig.opened(0, creating).ino;
        assert_eq!([old, new].map(|ino| rig.exists(ino)), [false, true], "{times_out}");
    }
}

#[test]
fn late_results_matter_only_if_an_orphan_was_kept() {
    let mut rig = Rig::new();
    let ino = rig.make("a");
    rig.create(0, ROOT, "open");
    let sent = rig.requests.len();
    for response in [Response::Removed { kept: None }, Response::Done] {
        rig.event(0, ClientEvent::Late(encode_outcome(&Ok(response))));
    }
    rig.event(0, ClientEvent::Late("odd".into()));
    rig.event(0, ClientEvent::Nudge("odd".into()));
    assert_eq!(rig.requests.len(), sent);
    rig.hold(kind!(Unlink | Tmpfile));
    rig.start(0, unlink("a"));
    rig.start_open(0, Operation::Tmpfile { parent: ROOT, mode: 0o600 });
    for request in rig.held::<2>() {
        rig.time_out(request);
        rig.deliver(request);
    }
    assert_eq!((rig.exists(ino), rig.sent(kind!(Release))), (false, 2));
}

#[test]
fn a_release_that_fails_is_repeated_and_reported_once() {
    let mut rig = Rig::new();
    let file = rig.create(0, ROOT, "a");
    rig.call(0, unlink("a")).unwrap();
    rig.hold(kind!(Release));
    rig.close(file);
    for _ in 0..2 {
        rig.drop_held();
        rig.pass(SECOND);
    }
    rig.resume();
    assert!(!rig.exists(file.ino));
    assert!(matches!(rig.mounts[0].notices[..], [Notice::Retrying { .. }]));
}

#[test]
fn no_release_frees_a_file_that_was_opened_again() {
    let mut rig = Rig::new();
    let file = rig.create(0, ROOT, "a");
    rig.call(0, unlink("a")).unwrap();
    rig.step(0, |client, now, cache| client.close(now, file.open, true, cache));
    let again = rig.open(0, file.ino);
    rig.pass(2 * SECOND);
    assert!(rig.exists(file.ino));
    rig.hold(kind!(Release));
    rig.close(again);
    let opening = rig.start_open(0, open(file.ino));
    let [release] = rig.held();
    rig.time_out(release);
    rig.deliver(release);
    assert_eq!(rig.outcome(opening), Err(Errno::ESTALE), "it has waited for the release");
}
