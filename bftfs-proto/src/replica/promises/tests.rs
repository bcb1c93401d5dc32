//! Tests of the bounds on promises.

use super::*;

/// Has a session read so many new objects, and answers all recalls. Returns whose those were.
fn read(promises: &mut Promises, client: u32, session: u64, count: usize) -> BTreeSet<u32> {
    let (client, session, now) = (ClientId(client), SessionId(session), Mono(1));
    promises.renew(session, client, Lease::default(), now, 10);
    let mut recalled = BTreeSet::new();
    for _ in 0..count {
        let object = Object(promises.next_number());
        promises.promise(session, &[object], now);
        assert!(promises.status(now).promises <= PROMISES_MAX);
        for (to, message) in promises.recalls(now) {
            let Message::Recall(session, number, _) = message else { panic!("{message:?}") };
            promises.dropped(session, to, number);
            recalled.insert(to.0);
        }
    }
    recalled
}

#[test]
fn the_promises_of_many_clients_have_one_bound() {
    let mut promises = Promises::default();
    for id in 1..20 {
        read(&mut promises, id, id.into(), PROMISES_MAX / 5);
    }
    assert!(promises.status(Mono(1)).promises > PROMISES_MAX / 2);
}

#[test]
fn a_client_with_many_sessions_displaces_nobody_who_has_less_than_an_equal_share() {
    let mut promises = Promises::default();
    (1..=2).for_each(|id| drop(read(&mut promises, id, id.into(), PROMISES_MAX / 3 - 1)));
    let greedy = (10..26).flat_map(|session| read(&mut promises, 3, session, 100));
    assert_eq!(greedy.collect::<BTreeSet<_>>(), [3].into());
}

#[test]
fn a_client_that_has_taken_all_gives_way_to_a_newcomer() {
    let mut promises = Promises::default();
    assert_eq!(read(&mut promises, 1, 1, PROMISES_MAX), [].into());
    assert_eq!(read(&mut promises, 2, 2, 100), [1].into());
    assert_eq!(promises.status(Mono(1)).promises, 99);
}

/// A session reads 600 objects, and then changes so many with each operation, as with logs. It
/// answers a recall after 20 ms. Returns the number of recalls, and whether it was ever barred.
fn change_what_was_read(at_once: usize) -> (usize, bool) {
    let (client, session, mut now) = (ClientId(1), SessionId(1), Mono(1));
    let (mut promises, mut delays) = (Promises::default(), Delays::default());
    let objects: Vec<Object> = (1..=600).map(Object).collect();
    promises.renew(session, client, Lease::default(), now, u64::MAX / 2);
    promises.promise(session, &objects, now);
    let (mut recalls, mut was_barred) = (0, false);
    for changed in objects.chunks(at_once) {
        now = now.after(30_000_000);
        promises.charge(now, &mut delays, Faults::default());
        promises.change(Some(session), changed, || Scope::Objects(Vec::new()), now);
        for (_, message) in promises.recalls(now) {
            let Message::Recall(_, number, named) = message else { panic!("{message:?}") };
            assert!(named.is_empty() || named == changed);
            now = now.after(20_000_000);
            promises.charge(now, &mut delays, Faults::default());
            promises.dropped(session, client, number);
            recalls += 1;
        }
        was_barred |= promises.is_barred(client, now);
    }
    (recalls, was_barred)
}

#[test]
fn a_session_is_not_barred_for_changing_what_it_has_read() {
    let (recalls, was_barred) = change_what_was_read(1);
    assert!((10..30).contains(&recalls) && !was_barred, "{recalls}, {was_barred}");
}

#[test]
fn a_recall_that_names_no_objects_leaves_none_to_recall() {
    assert_eq!(change_what_was_read(RECALL_OBJECTS_MAX), (3, false));
    assert_eq!(change_what_was_read(RECALL_OBJECTS_MAX + 1), (1, false));
}
