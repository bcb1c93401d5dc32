//! Large answers that the replicas no longer keep.

use super::*;

#[test]
fn a_lost_answer_is_given_up_and_frees_its_slot() {
    let mut mount = Mount::new();
    mount.submit(1, How::Ordered, b"x");
    (0..3).for_each(|by| drop(mount.receive(by, &digest_only())));
    (0..4).for_each(|_| assert_eq!(mount.tick(), [Sent::Ask(ordered(1))]));
    assert!(mount.now.mono.0 < 2 * SECOND, "a small one needs no long pause: {:?}", mount.now.mono);
    assert_eq!(mount.tick(), [operation(1, b"x")], "silence proves no loss");
    let Message::Reply(kept) = digest_only() else { unreachable!() };
    let forgotten = Message::Reply(Reply { size: u32::MAX, ..kept });
    (0..3).for_each(|by| assert_eq!(mount.receive(by, &forgotten), []));
    assert_eq!(mount.tick(), [Sent::Done(1, Err(Failure::ResultLost))]);
    assert_eq!(mount.submit(2, How::Ordered, b"y"), [operation(2, b"y")]);
}

#[test]
fn an_answer_that_a_quorum_has_forgotten_is_asked_for_once() {
    let Message::Reply(kept) = digest_only() else { unreachable!() };
    let forgotten = Message::Reply(Reply { size: u32::MAX, ..kept });
    for last_has_it in [false, true] {
        let mut mount = Mount::new();
        mount.submit(1, How::Ordered, b"x");
        (0..3).for_each(|by| drop(mount.receive(by, &forgotten)));
        assert_eq!(mount.tick(), [Sent::Ask(ordered(1))]);
        if last_has_it {
            assert_eq!(mount.receive(3, &reply(ordered(1), result(b"x"))), [done(1, b"x")]);
        } else {
            assert_eq!(mount.tick(), [Sent::Done(1, Err(Failure::ResultLost))]);
        }
        assert!(mount.now.mono.0 < SECOND, "{:?}", mount.now.mono);
    }
}

#[test]
fn a_forgotten_answer_is_not_given_up_while_it_may_be_arriving() {
    let mut mount = Mount::new();
    mount.submit(1, How::Ordered, b"x");
    let Message::Reply(vote) = digest_only() else { unreachable!() };
    for size in [1 << 20, u32::MAX] {
        let vote = Message::Reply(Reply { size, ..vote.clone() });
        (0..3).for_each(|by| drop(mount.receive(by, &vote)));
    }
    let lost_at = (1..300).find(|tenth| {
        mount.now = at(tenth * SECOND / 10);
        mount.client.note_bulk(ReplicaId(3), mount.now.mono);
        mount.input(ClientInput::Timeout).contains(&Sent::Done(1, Err(Failure::ResultLost)))
    });
    assert_eq!(lost_at, Some(160));
}

#[test]
fn an_outage_prolongs_the_wait_for_an_answer_only_if_a_replica_may_have_it() {
    let Message::Reply(kept) = digest_only() else { unreachable!() };
    let forgotten = Message::Reply(Reply { size: u32::MAX, ..kept });
    for (replicas, wait) in [(4, SECOND / 2), (3, 4 * SECOND)] {
        let mut mount = Mount::new();
        mount.submit(1, How::Ordered, b"x");
        (0..5).for_each(|_| assert_eq!(mount.tick(), [operation(1, b"x")]));
        (0..replicas).for_each(|by| drop(mount.receive(by, &forgotten)));
        assert_eq!(mount.tick(), [Sent::Ask(ordered(1))]);
        let asked = mount.now.mono;
        assert_eq!(mount.tick(), [Sent::Done(1, Err(Failure::ResultLost))]);
        assert_eq!(mount.now.mono, asked.after(wait));
    }
}
