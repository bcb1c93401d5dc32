//! The client accepts only what a quorum agrees on, and gives up at its deadline.

mod forgotten;
mod inquiry;
mod lost_blocks;
mod repliers;
mod slow_link;

use bftfs_proto::client::{Client, ClientEvent, ClientInput, ClientOutput, Failure, How};
use bftfs_proto::config::{
    BULK_BYTES, EPOCH_VIEWS, OPERATION_BYTES_MAX, SESSION_NANOS, SESSION_SLOTS, SESSION_USE_NANOS,
};
use bftfs_proto::engine::To;
use bftfs_proto::message::{Answer, Basis, Body, Message, Phase, Promise, Reply, Tag};
use bftfs_proto::types::{ClientId, Mono, Now, ReplicaId, SessionId, SlotIndex, View};
use bytes::Bytes;

use super::fast_path::unprepared;
use super::support::*;

const SECOND: u64 = 1_000_000_000;

/// The outputs that tests compare. Requests without their replier.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Sent {
    Request(Body),
    Read(u64),
    Ask(Tag),
    Offer(Tag),
    Event(ClientEvent),
    Left,
    Done(u64, Result<Bytes, Failure>),
}

fn done(ticket: u64, text: &'static [u8]) -> Sent {
    Sent::Done(ticket, Ok(Bytes::from_static(text)))
}

fn operation(number: u64, text: &'static [u8]) -> Sent {
    Sent::Request(Body::Operation(SessionId(1), SlotIndex(0), number, Bytes::from_static(text)))
}

fn ordered(number: u64) -> Tag {
    Tag::Ordered(SessionId(1), SlotIndex(0), number)
}

fn read_tag(number: u64) -> Tag {
    Tag::Read(SessionId(1), number)
}

/// Client 1 and its clock.
struct Mount {
    client: Client,
    now: Now,
}

impl Mount {
    /// A client that has requested its session and has none yet.
    fn fresh() -> Self {
        let client = Client::new(cluster(4), ClientId(1), client_signer(1), 9, at(0));
        let mut mount = Self { client, now: at(0) };
        assert_eq!(mount.drain(), [Sent::Request(Body::Open(1, 9))]);
        mount
    }

    /// A client with session 1.
    fn new() -> Self {
        let mut mount = Self::fresh();
        let opened = reply(Tag::Open(9), Answer::Opened(SessionId(1)));
        (0..3).for_each(|by| assert_eq!(mount.receive(by, &opened), []));
        assert_eq!(mount.client.session(), Some(SessionId(1)));
        mount
    }

    fn input(&mut self, input: ClientInput) -> Vec<Sent> {
        self.client.handle(self.now, input);
        self.drain()
    }

    fn receive(&mut self, by: u32, message: &Message) -> Vec<Sent> {
        let message = verified(replica(by), client(1), message);
        self.input(ClientInput::Message(ReplicaId(by), message))
    }

    fn submit(&mut self, ticket: u64, how: How, text: &'static [u8]) -> Vec<Sent> {
        let (operation, deadline) = (Bytes::from_static(text), Mono(60 * SECOND));
        self.input(ClientInput::Submit { ticket, operation, how, deadline })
    }

    /// Advances the clock to the time that the client asked for.
    fn tick(&mut self) -> Vec<Sent> {
        let due = self.client.poll_timeout().expect("something is outstanding");
        self.now = at(due.0);
        self.input(ClientInput::Timeout)
    }

    fn drain(&mut self) -> Vec<Sent> {
        let mut outputs = Vec::new();
        while let Some(output) = self.client.poll_output() {
            // `members.rs` and the scripted runs test these.
            if matches!(
                output,
                ClientOutput::Send { message: Message::AskMembers(_) | Message::Offers(_), .. }
            ) {
                continue;
            }
            outputs.push(match output {
                ClientOutput::Complete { ticket, result } => Sent::Done(ticket, result),
                ClientOutput::Send { message, .. } => Self::say(message),
                ClientOutput::Event(event) => Sent::Event(event),
                ClientOutput::Left => Sent::Left,
                ClientOutput::Members(_) => panic!("no member has changed"),
            });
        }
        outputs
    }

    fn say(message: Message) -> Sent {
        match message {
            Message::Request(request) => {
                let key = client_signer(1).public();
                assert_eq!(key.verify(&request.signed(&id()), &request.signature), Ok(()));
                Sent::Request(request.body)
            }
            Message::Read(read) => Sent::Read(read.number),
            Message::Ask(tag) => Sent::Ask(tag),
            Message::Offer(tag, _) => Sent::Offer(tag),
            message => panic!("a client does not send {message:?}"),
        }
    }
}

#[test]
fn a_session_is_opened_by_a_quorum() {
    let mut mount = Mount::fresh();
    assert_eq!(mount.submit(1, How::Ordered, b"x"), [], "it waits for the session");
    let opened = reply(Tag::Open(9), Answer::Opened(SessionId(1)));
    let other = reply(Tag::Open(9), Answer::Opened(SessionId(2)));
    assert_eq!(mount.receive(0, &opened), []);
    assert_eq!(mount.receive(1, &opened), []);
    assert_eq!(mount.receive(2, &other), []);
    assert_eq!(mount.client.session(), None);
    assert_eq!(mount.receive(3, &opened), [operation(1, b"x")]);
}

#[test]
fn an_answer_is_accepted_from_q_replicas_that_agree() {
    let mut mount = Mount::new();
    assert_eq!(mount.submit(1, How::Ordered, b"x"), [operation(1, b"x")]);
    let answer = reply(ordered(1), result(b"x"));
    assert_eq!(mount.receive(0, &answer), []);
    assert_eq!(mount.receive(0, &answer), [], "each replica has one vote");
    assert_eq!(mount.receive(0, &answer), []);
    assert_eq!(mount.receive(1, &answer), [], "w is not enough");
    assert_eq!(mount.receive(2, &reply(ordered(1), result(b"lie"))), []);
    assert_eq!(mount.receive(3, &answer), [done(1, b"x")]);
    assert_eq!(mount.receive(2, &answer), [], "once");
    assert_eq!(mount.client.stats().mismatches, [(ReplicaId(2), 1)].into(), "a quorum says so");
}

#[test]
fn a_replica_that_fetched_a_later_state_is_no_liar() {
    let mut mount = Mount::new();
    mount.submit(1, How::Ordered, b"x");
    mount.receive(0, &reply(ordered(1), Answer::NoSession));
    (1..4).for_each(|by| drop(mount.receive(by, &reply(ordered(1), result(b"x")))));
    assert_eq!(mount.client.stats().mismatches, [].into());
}

#[test]
fn an_answer_that_does_not_match_its_digest_is_ignored() {
    let mut mount = Mount::new();
    mount.submit(1, How::Ordered, b"x");
    let digest = result(b"x").digest(&id());
    let lie = Reply {
        tag: ordered(1),
        basis: Basis::DECIDED,
        digest,
        answer: Some(result(b"lie")),
        size: 0,
        promise: Promise::default(),
    };
    for by in 0..3 {
        assert_eq!(mount.receive(by, &Message::Reply(lie.clone())), []);
    }
    assert_eq!(mount.receive(3, &reply(ordered(1), result(b"x"))), [done(1, b"x")]);
}

/// The reply to the first operation of a replica that leaves the full answer to another.
fn digest_only() -> Message {
    let (digest, promise) = (result(b"x").digest(&id()), Promise::default());
    let (tag, basis) = (ordered(1), Basis::DECIDED);
    Message::Reply(Reply { tag, basis, digest, answer: None, size: 1, promise })
}

#[test]
fn a_missing_full_answer_is_requested() {
    let mut mount = Mount::new();
    mount.submit(1, How::Ordered, b"x");
    for by in 0..3 {
        assert_eq!(mount.receive(by, &digest_only()), []);
    }
    assert_eq!(mount.tick(), [Sent::Ask(ordered(1))]);
    assert!(mount.now.mono.0 < SECOND / 10, "soon: {:?}", mount.now.mono);
    assert_eq!(mount.receive(2, &reply(ordered(1), result(b"x"))), [done(1, b"x")]);
}

#[test]
fn an_outage_does_not_prolong_the_wait_for_a_small_answer() {
    let mut mount = Mount::new();
    let Message::Reply(first) = digest_only() else { unreachable!() };
    for number in 1..=3 {
        mount.submit(number, How::Ordered, b"x");
        let digest_only = Message::Reply(Reply { tag: ordered(number), ..first.clone() });
        (0..3).for_each(|by| drop(mount.receive(by, &digest_only)));
        let since = mount.now.mono;
        assert_eq!(mount.tick(), [Sent::Ask(ordered(number))]);
        assert!(mount.now.mono < since.after(SECOND), "{number}: {:?}", mount.now.mono);
        mount.now = at(since.0 + 5 * SECOND);
        let (by, answer) = (u32::try_from(number).unwrap(), reply(ordered(number), result(b"x")));
        assert_eq!(mount.receive(by, &answer), [done(number, b"x")]);
    }
}

#[test]
fn replies_from_unknown_replicas_are_ignored() {
    let mut mount = Mount::new();
    mount.submit(1, How::Ordered, b"x");
    for by in 4..9 {
        assert_eq!(mount.receive(by, &reply(ordered(1), result(b"x"))), []);
    }
}

#[test]
fn a_long_pause_ends_when_replicas_answer_in_vain() {
    let Message::Reply(decided) = digest_only() else { unreachable!() };
    let basis = Basis { phase: Phase::Prepared(View(EPOCH_VIEWS)), ..Basis::DECIDED };
    let of_another_epoch = vec![Message::Reply(Reply { basis, ..decided })];
    let different = [b"x", b"x", b"y"].map(|text| reply(ordered(1), result(text))).into();
    for answers in [of_another_epoch, different] {
        let mut mount = Mount::new();
        mount.submit(1, How::Ordered, b"x");
        (0..4).for_each(|_| assert_eq!(mount.tick(), [operation(1, b"x")]));
        let since = mount.now.mono;
        (0..).zip(&answers).for_each(|(by, answer)| assert_eq!(mount.receive(by, answer), []));
        assert_eq!(mount.tick(), [operation(1, b"x")]);
        assert_eq!(mount.now.mono, since.after(SECOND / 2));
    }
}

#[test]
fn a_request_without_an_answer_is_repeated_unchanged() {
    let mut mount = Mount::new();
    mount.submit(1, How::Ordered, b"x");
    assert_eq!(mount.tick(), [operation(1, b"x")]);
    assert_eq!(mount.tick(), [operation(1, b"x")]);
    assert_eq!(mount.client.stats().retries, 2);
    let again = ClientInput::Connected(ReplicaId(2));
    assert_eq!(mount.input(again), [operation(1, b"x")], "also on a new link");
}

#[test]
fn a_large_request_is_repeated_only_to_replicas_without_it() {
    const LARGE: &[u8] = &[b'x'; 2 * BULK_BYTES];
    let mut mount = Mount::new();
    let want = Message::Want(ordered(1));
    assert_eq!(mount.submit(1, How::Ordered, LARGE), [operation(1, LARGE)]);
    assert_eq!(mount.receive(2, &want), [], "no replica asked for it");
    for _ in 0..3 {
        assert_eq!(mount.tick(), [Sent::Offer(ordered(1))], "its first copy is on its way");
        assert_eq!(mount.receive(2, &want), [operation(1, LARGE)]);
        assert_eq!(mount.receive(2, &want), [], "once");
    }
    let answer = reply(ordered(1), result(b"x"));
    assert_eq!([mount.receive(0, &answer), mount.receive(1, &answer)], [[], []]);
    assert_eq!(mount.receive(3, &answer), [done(1, b"x")]);
    assert_eq!(mount.receive(2, &want), [], "it is done");
}

/// A mount that has offered a large request three times, and has just sent replica 2 a copy.
fn after_second_copy() -> (Mount, Sent) {
    static LARGE: [u8; 1 << 20] = [b'x'; 1 << 20];
    let mut mount = Mount::new();
    let (operation, deadline) = (Bytes::from_static(&LARGE), Mono(u64::MAX));
    let submit = ClientInput::Submit { ticket: 1, operation, how: How::Ordered, deadline };
    let copy = mount.input(submit).pop().unwrap();
    (0..3).for_each(|_| assert_eq!(mount.tick(), [Sent::Offer(ordered(1))]));
    assert!(mount.receive(2, &Message::Want(ordered(1))).contains(&copy));
    (mount, copy)
}

#[test]
fn offers_that_are_queued_ahead_of_a_copy_bring_no_further_one() {
    let (mut mount, copy) = after_second_copy();
    let copies = [(); 3].map(|()| {
        assert_eq!(mount.tick(), [Sent::Offer(ordered(1))]);
        mount.receive(2, &Message::Want(ordered(1))).contains(&copy)
    });
    assert_eq!(copies, [false, false, true]);
}

#[test]
fn offers_without_an_answer_do_not_keep_a_lost_copy_from_being_repeated() {
    let (mut mount, copy) = after_second_copy();
    let until = mount.now.mono.after(17 * SECOND);
    while mount.now.mono < until {
        mount.tick();
    }
    assert!(mount.receive(2, &Message::Want(ordered(1))).contains(&copy));
}

#[test]
fn an_offer_ahead_of_the_copy_on_a_new_link_brings_no_further_one() {
    let (mut mount, copy) = after_second_copy();
    assert!(mount.input(ClientInput::Connected(ReplicaId(1))).contains(&copy));
    assert!(mount.receive(1, &Message::Want(ordered(1))).is_empty());
}

/// The receiver of the client's next message.
fn next_to(mount: &mut Mount) -> To {
    let due = mount.client.poll_timeout().expect("something is outstanding");
    mount.now = at(due.0);
    mount.client.handle(mount.now, ClientInput::Timeout);
    match mount.client.poll_output() {
        Some(ClientOutput::Send { to, .. }) => to,
        other => panic!("{other:?}"),
    }
}

#[test]
fn replicas_are_asked_for_a_large_answer_in_turn() {
    for how in [How::Ordered, How::Read] {
        let mut mount = Mount::new();
        mount.submit(1, how, GET);
        let (tag, answer) = match how {
            How::Read | How::Guess | How::Optional => (read_tag(1), reading(b"x", 7)),
            How::Ordered | How::Fenced => (ordered(1), result(b"x")),
        };
        let digest = answer.digest(&id());
        let without = Message::Reply(Reply {
            tag,
            basis: Basis::DECIDED,
            digest,
            answer: None,
            size: 0,
            promise: Promise::default(),
        });
        (0..3).for_each(|by| drop(mount.receive(by, &without)));
        let asked: Vec<To> = (0..3).map(|_| next_to(&mut mount)).collect();
        assert!(asked.iter().all(|to| matches!(to, To::One(_))), "{asked:?}");
        assert!(asked[0] != asked[1] && asked[1] != asked[2] && asked[0] != asked[2]);
        assert_eq!(next_to(&mut mount), To::Replicas, "all are asked in the end");
        assert_eq!(mount.receive(2, &reply(tag, answer)), [done(1, b"x")]);
    }
}

#[test]
fn timeouts_grow_with_the_data_that_is_queued() {
    let mut mount = Mount::new();
    let waited = |mount: &mut Mount, number: u64| {
        let before = mount.now.mono.0;
        mount.submit(number, How::Read, GET);
        assert!(matches!(mount.tick()[..], [Sent::Request(_)]), "it is ordered");
        let waited = mount.now.mono.0 - before;
        let tag = ordered(number);
        (0..3).for_each(|by| drop(mount.receive(by, &reply(tag, result(b"x")))));
        waited
    };
    let first = waited(&mut mount, 1);
    let second = waited(&mut mount, 2);
    assert!(second > 2 * first, "{first} and {second} ns");
    // Fast replies of a quorum shorten the timeout again.
    for number in 3..100 {
        mount.submit(number, How::Read, GET);
        (0..3).for_each(|by| drop(mount.receive(by, &reply(read_tag(number), reading(b"x", 7)))));
    }
    assert_eq!(waited(&mut mount, 3), first);
}

#[test]
fn a_read_needs_a_quorum() {
    let mut mount = Mount::new();
    assert_eq!(mount.submit(1, How::Read, GET), [Sent::Read(1)]);
    let answer = reply(read_tag(1), reading(b"x", 7));
    assert_eq!(mount.receive(0, &answer), []);
    assert_eq!(mount.receive(1, &answer), []);
    assert_eq!(mount.receive(2, &answer), [done(1, b"x")]);
    assert_eq!(mount.client.stats().reads, 1);
}

#[test]
fn readings_of_different_versions_do_not_match() {
    let mut mount = Mount::new();
    mount.submit(1, How::Read, GET);
    let answer = |version| reply(read_tag(1), reading(b"x", version));
    assert_eq!(mount.receive(0, &answer(7)), []);
    assert_eq!(mount.receive(1, &answer(7)), []);
    assert_eq!(mount.receive(2, &answer(8)), [], "the same bytes of another time");
    assert_eq!(mount.receive(3, &answer(7)), [done(1, b"x")]);
    let stats = mount.client.stats();
    assert_eq!((stats.outvoted, stats.mismatches), ([(ReplicaId(2), 1)].into(), [].into()));
}

#[test]
fn a_replica_that_declines_a_read_is_not_outvoted() {
    let mut mount = Mount::new();
    mount.submit(1, How::Read, GET);
    let answer = reply(read_tag(1), reading(b"x", 7));
    assert_eq!(mount.receive(2, &reply(read_tag(1), Answer::NotRead)), []);
    assert_eq!(mount.receive(0, &answer), []);
    assert_eq!(mount.receive(1, &answer), []);
    assert_eq!(mount.receive(3, &answer), [done(1, b"x")]);
    assert_eq!(mount.client.stats().outvoted, [].into());
}

#[test]
fn a_read_without_a_possible_quorum_is_ordered() {
    let mut mount = Mount::new();
    mount.submit(1, How::Read, GET);
    assert_eq!(mount.receive(0, &reply(read_tag(1), reading(b"a", 7))), []);
    assert_eq!(mount.receive(1, &reply(read_tag(1), reading(b"b", 7))), []);
    assert_eq!(mount.receive(2, &reply(read_tag(1), reading(b"c", 7))), [operation(1, GET)]);
    assert_eq!(mount.client.stats().fallbacks, 1);
    assert_eq!(mount.receive(3, &reply(read_tag(1), reading(b"a", 7))), [], "too late");
    for by in 0..2 {
        assert_eq!(mount.receive(by, &reply(ordered(1), result(b"c"))), []);
    }
    assert_eq!(mount.receive(3, &reply(ordered(1), result(b"c"))), [done(1, b"c")]);
}

/// Where others change what is read, replicas often read different states. With one of them silent,
/// each such read would otherwise take as long as one that nobody answers.
#[test]
fn a_read_of_different_states_waits_only_briefly_for_the_last_replica() {
    let mut mount = Mount::new();
    mount.submit(1, How::Read, GET);
    for (by, version) in [(0, 7), (1, 7), (2, 8)] {
        assert_eq!(mount.receive(by, &reply(read_tag(1), reading(b"x", version))), []);
    }
    assert_eq!(mount.tick(), [operation(1, GET)]);
    assert!(mount.now.mono.0 <= SECOND / 100, "after {:?}", mount.now.mono);
}

/// Where others change what is read, a replica that is asked for the full answer has only a later
/// one. No other has it either, so asking them in turn would take seconds.
#[test]
fn a_read_is_ordered_once_its_full_answer_is_outdated() {
    let mut mount = Mount::new();
    mount.submit(1, How::Read, GET);
    let Message::Reply(whole) = reply(read_tag(1), reading(b"old", 7)) else { unreachable!() };
    let without = Message::Reply(Reply { answer: None, ..whole });
    (0..3).for_each(|by| assert_eq!(mount.receive(by, &without), []));
    assert_eq!(mount.tick(), [Sent::Read(1)], "replica 3 is silent");
    let later = reply(read_tag(1), reading(b"new", 8));
    assert_eq!(mount.receive(0, &later), [operation(1, GET)]);
}

#[test]
fn a_read_that_is_not_answered_in_time_is_ordered() {
    let mut mount = Mount::new();
    mount.submit(1, How::Read, GET);
    assert_eq!(mount.tick(), [operation(1, GET)]);
    assert!(mount.now.mono.0 < SECOND, "soon: {:?}", mount.now.mono);
}

#[test]
fn a_read_that_the_replicas_refuse_is_ordered() {
    let mut mount = Mount::new();
    mount.submit(1, How::Read, b"x");
    let refusal = reply(read_tag(1), Answer::NotRead);
    assert_eq!(mount.receive(0, &refusal), []);
    assert_eq!(mount.receive(1, &refusal), []);
    assert_eq!(mount.receive(2, &refusal), [operation(1, b"x")]);
}

#[test]
fn a_guess_is_never_ordered() {
    let mut mount = Mount::new();
    assert_eq!(mount.submit(1, How::Guess, b"x"), [Sent::Read(1)]);
    let refusal = reply(read_tag(1), Answer::NotRead);
    let outputs: Vec<Sent> = (0..3).flat_map(|by| mount.receive(by, &refusal)).collect();
    assert_eq!(outputs, [Sent::Done(1, Err(Failure::NotRead))]);
    mount.submit(2, How::Guess, GET);
    assert_eq!(mount.tick(), [Sent::Done(2, Err(Failure::NotRead))]);
    assert!(mount.now.mono.0 >= SECOND / 2, "it has more time than a read");
}

#[test]
fn an_operation_past_its_deadline_still_occupies_its_slot() {
    let mut mount = Mount::new();
    let (operation_x, deadline) = (Bytes::from_static(b"x"), Mono(SECOND / 4));
    let how = How::Ordered;
    mount.input(ClientInput::Submit { ticket: 1, operation: operation_x, how, deadline });
    assert_eq!(mount.tick(), [Sent::Done(1, Err(Failure::Deadline))]);
    assert_eq!(mount.now.mono, deadline);
    let second = Body::Operation(SessionId(1), SlotIndex(1), 1, Bytes::from_static(b"y"));
    assert_eq!(mount.submit(2, How::Ordered, b"y"), [Sent::Request(second)], "another slot");
    let answer = reply(ordered(1), result(b"x"));
    assert_eq!([mount.receive(0, &answer), mount.receive(1, &answer)], [[], []], "reported once");
    let late = Sent::Event(ClientEvent::Late(Bytes::from_static(b"x")));
    assert_eq!(mount.receive(2, &answer), [late], "a late result is reported");
    assert_eq!(mount.submit(3, How::Ordered, b"z"), [operation(2, b"z")], "free again");
}

#[test]
fn a_fenced_operation_waits_for_those_that_were_given_up() {
    let mut mount = Mount::new();
    assert_eq!(mount.submit(1, How::Fenced, b"x"), [operation(1, b"x")]);
    assert_eq!(mount.input(ClientInput::Withdraw(1)), [Sent::Done(1, Err(Failure::Deadline))]);
    assert_eq!(mount.submit(2, How::Fenced, b"unlock"), []);
    assert_eq!(mount.submit(3, How::Ordered, b"y").len(), 1, "others pass it");
    let answer = reply(ordered(1), result(b"x"));
    let outputs: Vec<Sent> = (0..3).flat_map(|by| mount.receive(by, &answer)).collect();
    let late = Sent::Event(ClientEvent::Late(Bytes::from_static(b"x")));
    assert_eq!(outputs, [late, operation(2, b"unlock")]);
}

/// A client with requests in all slots but the urgent one, submitted at once with a deadline in one
/// second, and one that waits for a slot.
fn crowded() -> Mount {
    let mut mount = Mount::new();
    for ticket in 0..u64::from(SESSION_SLOTS) {
        let (operation, how) = (Bytes::from_static(b"x"), How::Ordered);
        let deadline = Mono(SECOND);
        mount.input(ClientInput::Submit { ticket, operation, how, deadline });
    }
    mount
}

#[test]
fn a_queued_operation_is_not_late_while_others_complete() {
    for served in [false, true] {
        let mut mount = crowded();
        let last = u64::from(SESSION_SLOTS - 1);
        mount.now = at(SECOND * 3 / 4);
        if served {
            // The slot goes to the queued operation, whose deadline restarts.
            let answer = reply(ordered(1), result(b"x"));
            let outputs: Vec<Sent> = (0..3).flat_map(|by| mount.receive(by, &answer)).collect();
            assert_eq!(outputs, [done(0, b"x"), operation(2, b"x")]);
        }
        mount.now = at(SECOND);
        let outputs = mount.input(ClientInput::Timeout);
        let failed = |ticket| outputs.contains(&Sent::Done(ticket, Err(Failure::Deadline)));
        assert!((1..last).all(failed), "the deadline of the sent operations has passed");
        assert_eq!(failed(last), !served);
    }
}

#[test]
fn a_withdrawn_operation_is_not_sent_or_reported_late() {
    let mut mount = crowded();
    let last = u64::from(SESSION_SLOTS - 1);
    let given_up = |ticket| [Sent::Done(ticket, Err(Failure::Deadline))];
    assert_eq!(mount.input(ClientInput::Withdraw(last)), given_up(last));
    assert_eq!(mount.input(ClientInput::Withdraw(last)), [], "once");
    assert_eq!(mount.input(ClientInput::Withdraw(0)), given_up(0));
    let answer = reply(ordered(1), result(b"x"));
    assert_eq!([mount.receive(0, &answer), mount.receive(1, &answer)], [[], []]);
    let late = Sent::Event(ClientEvent::Late(Bytes::from_static(b"x")));
    assert_eq!(mount.receive(2, &answer), [late], "its slot is free and no user waits");
}

#[test]
fn a_deadline_applies_while_the_session_is_being_opened() {
    let mut mount = Mount::fresh();
    let deadline = Mono(SECOND / 4);
    for (ticket, how) in [(1, How::Ordered), (2, How::Read)] {
        let operation = Bytes::from_static(GET);
        assert_eq!(mount.input(ClientInput::Submit { ticket, operation, how, deadline }), []);
    }
    let failed = |ticket| Sent::Done(ticket, Err(Failure::Deadline));
    assert_eq!(mount.tick(), [failed(1), failed(2)]);
}

#[test]
fn an_outdated_number_is_replaced_by_a_higher_one() {
    let mut mount = Mount::fresh();
    mount.submit(1, How::Ordered, b"x");
    let outdated = reply(Tag::Open(9), Answer::Outdated(6));
    assert_eq!([mount.receive(0, &outdated), mount.receive(1, &outdated)], [[], []]);
    assert_eq!(mount.receive(2, &outdated), [Sent::Request(Body::Open(7, 9))]);
    assert_eq!(mount.receive(3, &outdated), [], "it came late");
    let opened = reply(Tag::Open(9), Answer::Opened(SessionId(1)));
    assert_eq!([mount.receive(0, &opened), mount.receive(1, &opened)], [[], []]);
    assert_eq!(mount.receive(2, &opened), [operation(1, b"x")]);
}

#[test]
fn operations_fail_while_the_client_has_too_many_sessions() {
    let mut mount = Mount::fresh();
    mount.submit(1, How::Ordered, b"x");
    let refused = |ticket| Sent::Done(ticket, Err(Failure::TooManySessions));
    let full = reply(Tag::Open(9), Answer::TooManySessions);
    assert_eq!([mount.receive(0, &full), mount.receive(1, &full)], [[], []]);
    assert_eq!(mount.receive(2, &full), [refused(1)]);
    assert_eq!(mount.submit(2, How::Read, GET), [refused(2)]);
    assert_eq!(mount.tick(), [Sent::Request(Body::Open(2, 9))], "it tries again");
    let opened = reply(Tag::Open(9), Answer::Opened(SessionId(1)));
    assert_eq!(
        [mount.receive(0, &opened), mount.receive(1, &opened), mount.receive(2, &opened)],
        [[], [], []]
    );
    assert_eq!(mount.submit(3, How::Ordered, b"y"), [operation(1, b"y")]);
}

#[test]
fn an_idle_session_is_used_before_the_replicas_close_it() {
    let mut mount = Mount::new();
    mount.submit(1, How::Ordered, b"x");
    (0..3).for_each(|by| drop(mount.receive(by, &reply(ordered(1), result(b"x")))));
    assert_eq!(mount.tick(), [operation(2, b"")], "the user did not submit it");
    assert!(mount.now.mono.0 <= SESSION_USE_NANOS, "in time: {:?}", mount.now.mono);
    (0..3).for_each(|by| assert_eq!(mount.receive(by, &reply(ordered(2), result(b"?"))), []));
    let before = mount.now.mono.0;
    assert_eq!(mount.tick(), [operation(3, b"")], "and again");
    assert!(mount.now.mono.0 > before + SESSION_NANOS / 3, "but not continuously");
}

#[test]
fn an_idle_user_is_told_that_the_session_was_lost() {
    let mut mount = Mount::new();
    assert_eq!(mount.tick(), [operation(1, b"")]);
    let gone = reply(ordered(1), Answer::NoSession);
    assert_eq!([mount.receive(0, &gone), mount.receive(1, &gone)], [[], []]);
    let told = [
        Sent::Event(ClientEvent::SessionLost { session: SessionId(1), is_settled: true }),
        Sent::Request(Body::Open(2, 10)),
    ];
    assert_eq!(mount.receive(2, &gone), told);
}

#[test]
fn a_client_that_is_admitted_again_tries_its_session_before_its_user_does() {
    for (refusing, tries) in [(2, 0), (3, 1), (4, 1)] {
        let mut mount = Mount::new();
        let replicas = (0..refusing).map(ReplicaId);
        replicas.clone().for_each(|by| drop(mount.input(ClientInput::Refused(by))));
        let sent = Vec::from_iter(replicas.flat_map(|by| mount.input(ClientInput::Connected(by))));
        let has_sent = |number| usize::from(sent.contains(&operation(number, b"")));
        assert_eq!(has_sent(1) + has_sent(2), tries, "{refusing} refused: {sent:?}");
    }
}

#[test]
fn leaving_closes_the_session_and_ends_all_requests() {
    let close = |number| Sent::Request(Body::Close(SessionId(1), SlotIndex(0), number));
    // If the first replies are lost, a repeated request gets the answer that there is no such
    // session.
    for answer in [Answer::Closed, Answer::NoSession] {
        let mut mount = Mount::new();
        assert_eq!(mount.input(ClientInput::Leave), [close(1)]);
        assert_eq!(mount.input(ClientInput::Leave), [], "once");
        assert_eq!(mount.tick(), [close(1)], "until it is done");
        let closed = reply(ordered(1), answer);
        assert_eq!([mount.receive(0, &closed), mount.receive(1, &closed)], [[], []]);
        assert_eq!(mount.receive(2, &closed), [Sent::Left]);
        assert_eq!((mount.client.session(), mount.client.poll_timeout()), (None, None));
        let late = Sent::Done(1, Err(Failure::Deadline));
        assert_eq!(mount.submit(1, How::Ordered, b"x"), [late]);
    }
}

#[test]
fn leaving_before_the_session_is_open_closes_it_afterwards() {
    let mut mount = Mount::fresh();
    assert_eq!(mount.submit(1, How::Ordered, b"x"), []);
    let given_up = Sent::Done(1, Err(Failure::Deadline));
    assert_eq!(mount.input(ClientInput::Leave), [given_up]);
    let opened = reply(Tag::Open(9), Answer::Opened(SessionId(1)));
    assert_eq!([mount.receive(0, &opened), mount.receive(1, &opened)], [[], []]);
    let close = Sent::Request(Body::Close(SessionId(1), SlotIndex(0), 1));
    assert_eq!(mount.receive(2, &opened), [close]);
}

#[test]
fn an_operation_above_the_maximum_size_is_refused() {
    let mut mount = Mount::new();
    let operation = Bytes::from(vec![0; OPERATION_BYTES_MAX + 1]);
    let (how, deadline) = (How::Ordered, Mono(SECOND));
    assert_eq!(
        mount.input(ClientInput::Submit { ticket: 1, operation, how, deadline }),
        [Sent::Done(1, Err(Failure::TooLarge))]
    );
}

#[test]
fn a_nudge_needs_w_replicas_and_belongs_to_one_session() {
    let mut mount = Mount::new();
    let session = mount.client.session().expect("it is open");
    let about = Bytes::from_static(b"f");
    let nudge = Message::Nudge(session, about.clone());
    assert_eq!(mount.receive(0, &nudge), []);
    assert_eq!(mount.receive(0, &nudge), [], "each replica has one vote");
    assert_eq!(mount.receive(1, &Message::Nudge(session, Bytes::from_static(b"g"))), []);
    assert_eq!(mount.receive(2, &nudge), [Sent::Event(ClientEvent::Nudge(about))]);
    let other = Message::Nudge(SessionId(session.0 + 1), Bytes::from_static(b"f"));
    assert_eq!([mount.receive(0, &other), mount.receive(1, &other)], [[], []]);
}

#[test]
fn a_nudge_is_accepted_once_however_late_the_last_replicas_are() {
    let mut mount = Mount::new();
    let nudge = Message::Nudge(mount.client.session().expect("it is open"), Bytes::new());
    let accepted = [0, 1, 0, 1, 2, 3, 2, 3, 2, 3].map(|from| mount.receive(from, &nudge).len());
    assert_eq!(accepted, [0, 1, 0, 1, 0, 0, 0, 0, 0, 1]);
    let nudge = Message::Nudge(mount.client.session().expect("it is open"), "other".into());
    let accepted = [0, 0, 1, 1, 2, 2, 3, 3].map(|from| mount.receive(from, &nudge).len());
    assert_eq!(accepted, [0, 0, 1, 1, 0, 0, 0, 0], "two in a row");
}

#[test]
fn nudges_of_one_faulty_replica_are_dropped() {
    let mut mount = Mount::new();
    let session = mount.client.session().expect("it is open");
    let nudge = |about: u64| Message::Nudge(session, Bytes::copy_from_slice(&about.to_le_bytes()));
    (0..=1024).for_each(|about| assert_eq!(mount.receive(3, &nudge(about)), []));
    assert_eq!(mount.receive(0, &nudge(1)), [], "the nudge of the faulty replica was dropped");
    assert_eq!(
        mount.receive(1, &nudge(1)),
        [Sent::Event(ClientEvent::Nudge(Bytes::copy_from_slice(&[1, 0, 0, 0, 0, 0, 0, 0])))]
    );
}

#[test]
fn requests_go_to_all_replicas() {
    let mut client = Client::new(cluster(4), ClientId(1), client_signer(1), 9, at(0));
    let sent = client.poll_output();
    assert!(matches!(sent, Some(ClientOutput::Send { to: To::Replicas, .. })), "{sent:?}");
    assert!(client.poll_output().is_none());
}

/// Has three replicas accept each request after 1 ms, and the last one so many ns later. Returns
/// the first of 1000 requests that is repeated, which closes the fast path.
fn first_repeated(late: impl Fn(u64) -> u64) -> Option<u64> {
    let mut mount = Mount::new();
    (1..=1000).find(|number| {
        mount.submit(*number, How::Ordered, b"x");
        let answer = unprepared(ordered(*number), result(b"y"));
        mount.now = at(mount.now.mono.0 + 1_000_000);
        let sent: Vec<Sent> = (0..3).flat_map(|by| mount.receive(by, &answer)).collect();
        mount.now = at(mount.now.mono.0 + late(*number));
        assert_eq!(mount.receive(3, &answer), [done(*number, b"y")]);
        sent == [operation(*number, b"x")]
    })
}

#[test]
fn a_replica_that_is_always_almost_too_late_closes_the_fast_path() {
    assert_eq!(first_repeated(|_| 4_900_000), Some(4));
    assert_eq!(first_repeated(|_| 1_000_000), Some(22));
    assert_eq!(first_repeated(|_| 400_000), None, "the fast path still pays");
    assert_eq!(first_repeated(|number| u64::from(number % 20 == 0) * 4_900_000), None);
}

/// Replica 0 has fetched a cold block at once, and replica 3 lies. The link still carries the
/// request to the others.
#[test]
fn a_large_request_that_was_parked_for_a_moment_still_waits_for_a_slow_link() {
    const LARGE: &[u8] = &[b'x'; 2 * BULK_BYTES];
    for lacking in [&[3][..], &[0, 3]] {
        let mut mount = Mount::new();
        mount.submit(1, How::Ordered, LARGE);
        mount.now = at(SECOND);
        for by in lacking {
            mount.receive(*by, &Message::Lacks(ordered(1), None));
        }
        mount.now = at(50 * SECOND);
        mount.submit(2, How::Ordered, b"x");
        let answer = reply(Tag::Ordered(SessionId(1), SlotIndex(1), 1), result(b"x"));
        (0..3).for_each(|by| drop(mount.receive(by, &answer)));
        mount.now = at(70 * SECOND);
        let outputs = mount.input(ClientInput::Timeout);
        assert!(!outputs.iter().any(|it| matches!(it, Sent::Done(1, _))), "{lacking:?}");
    }
}

#[test]
fn an_optional_read_fails_as_soon_as_a_correct_replica_lacks_blocks() {
    for how in [How::Read, How::Optional] {
        let mut mount = Mount::new();
        mount.submit(1, how, b"x");
        let lacks = Message::Lacks(read_tag(1), Some(bftfs_proto::Digest([1; 32])));
        let fails = |it: &Sent| matches!(it, Sent::Done(1, Err(Failure::ContentsUnavailable)));
        let failed = [0, 1].map(|by| mount.receive(by, &lacks).iter().any(fails));
        assert_eq!(failed, [false, how == How::Optional]);
    }
}

/// Nothing is parked: the link is busy with logs.
#[test]
fn a_queued_operation_is_not_late_while_the_link_carries_logs() {
    const LOG: &[u8] = &[b'l'; 2 * BULK_BYTES];
    let mut mount = crowded();
    mount.client.set_urgent(|operation| operation.starts_with(b"l"));
    mount.submit(100, How::Ordered, LOG);
    mount.now = at(SECOND * 3 / 4);
    let answer = reply(Tag::Ordered(SessionId(1), SlotIndex(SESSION_SLOTS - 1), 1), result(b"x"));
    (0..3).for_each(|by| drop(mount.receive(by, &answer)));
    mount.now = at(SECOND);
    let late = Sent::Done(u64::from(SESSION_SLOTS - 1), Err(Failure::Deadline));
    assert!(!mount.input(ClientInput::Timeout).contains(&late));
}
