//! What becomes of the requests of a session that has expired.

use bftfs_proto::codec;
use bftfs_proto::expired::LastRequest;

use super::*;

/// The outputs once a quorum has sent this reply.
fn agree(mount: &mut Mount, tag: Tag, answer: &Answer) -> Vec<Sent> {
    (0..3).flat_map(|by| mount.receive(by, &reply(tag, answer.clone()))).collect()
}

/// A client with three requests under way, which has just asked for the record of its session.
fn inquiring() -> Mount {
    let mut mount = Mount::new();
    for (ticket, text) in [(1, b"x"), (2, b"y"), (3, b"z")] {
        mount.submit(ticket, How::Ordered, text);
    }
    assert_eq!(agree(&mut mount, ordered(1), &Answer::NoSession), [Sent::Read(1)]);
    assert_eq!(mount.client.session(), None);
    mount
}

/// The first request was executed, and so was the second, whose result was too large.
fn record() -> Answer {
    let last = |slot, number, result| LastRequest { slot: SlotIndex(slot), number, result };
    let all = vec![last(0, 1, Some("done".into())), last(1, 1, None), last(2, 0, None)];
    Answer::Result(Bytes::from(codec::encode(&all)).into())
}

fn lost(is_settled: bool) -> [Sent; 2] {
    let event = ClientEvent::SessionLost { session: SessionId(1), is_settled };
    [Sent::Event(event), Sent::Request(Body::Open(2, 10))]
}

#[test]
fn executed_requests_get_their_results_and_the_others_go_into_the_next_session() {
    let mut mount = inquiring();
    assert_eq!(agree(&mut mount, ordered(1), &Answer::NoSession), [], "it knows that");
    let results = [done(1, b"done"), Sent::Done(2, Err(Failure::ResultLost))];
    assert_eq!(agree(&mut mount, read_tag(1), &record()), [results, lost(true)].concat());
    let again = Body::Operation(SessionId(2), SlotIndex(0), 1, "z".into());
    assert_eq!(
        agree(&mut mount, Tag::Open(10), &Answer::Opened(SessionId(2))),
        [Sent::Request(again)]
    );
}

#[test]
fn an_ordered_read_is_repeated_only_if_the_record_lacks_its_result() {
    let mut mount = Mount::new();
    for (ticket, text) in [(1, b"x"), (2, b"y")] {
        mount.submit(ticket, How::Read, text);
        assert_eq!(agree(&mut mount, read_tag(ticket), &Answer::NotRead).len(), 1);
    }
    assert_eq!(agree(&mut mount, ordered(1), &Answer::NoSession), [Sent::Read(3)]);
    let results = [&[done(1, b"done")][..], &lost(true)].concat();
    assert_eq!(agree(&mut mount, read_tag(3), &record()), results);
    let again = Body::Operation(SessionId(2), SlotIndex(0), 1, "y".into());
    assert_eq!(
        agree(&mut mount, Tag::Open(10), &Answer::Opened(SessionId(2))),
        [Sent::Request(again)]
    );
}

#[test]
fn without_a_record_nothing_is_repeated() {
    for answer in [Answer::NoSession, Answer::NotRead] {
        let mut mount = inquiring();
        let ([event, opening], failed) =
            (lost(false), |at| Sent::Done(at, Err(Failure::SessionLost)));
        assert_eq!(
            agree(&mut mount, read_tag(1), &answer),
            [event, failed(1), failed(2), failed(3), opening],
            "who keeps something in the session hears of its end first"
        );
        assert_eq!(agree(&mut mount, Tag::Open(10), &Answer::Opened(SessionId(2))), []);
    }
}

#[test]
fn the_question_is_repeated_and_calls_can_be_given_up_meanwhile() {
    let mut mount = inquiring();
    assert!((0..9).any(|_| mount.tick().contains(&Sent::Read(2))));
    assert_eq!(mount.input(ClientInput::Withdraw(3)), [Sent::Done(3, Err(Failure::Deadline))]);
    assert_eq!(agree(&mut mount, read_tag(2), &record()).len(), 4);
    assert_eq!(agree(&mut mount, Tag::Open(10), &Answer::Opened(SessionId(2))), []);
}

#[test]
fn a_client_that_leaves_opens_no_further_session() {
    let mut mount = inquiring();
    let failed = |ticket| Sent::Done(ticket, Err(Failure::SessionLost));
    assert_eq!(mount.input(ClientInput::Leave), [failed(1), failed(2), failed(3), Sent::Left]);
    assert_eq!(mount.client.poll_timeout(), None);
}
