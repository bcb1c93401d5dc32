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
