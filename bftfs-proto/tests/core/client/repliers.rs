//! Who sends the large answers of a sequential read, in virtual time.

mod losses;

use std::collections::{BTreeSet, VecDeque};

use bftfs_proto::types::Wall;

use super::*;

const MILLI: u64 = SECOND / 1000;
const MIB: usize = 1 << 20;
/// Rates in bytes a millisecond.
const GIGABIT: usize = 125_000;
const MEGABIT: usize = 125;
/// A buffer that holds four seconds at a megabit.
const BLOATED: usize = MIB / 2;

/// How a replica sends full answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sends {
    Well,
    WrongBytes,
    AtRate(usize),
    /// Not even digests.
    Nothing,
}

struct Sender {
    round_trip: u64,
    sends: Sends,
    /// The reads that it answers, each with the time at which the reply begins to arrive.
    digests: VecDeque<(u64, u64)>,
    answers: VecDeque<(u64, u64)>,
    /// The bytes of the first answer that have arrived.
    arrived: usize,
}

/// A program that reads pieces in order, over a link that the replicas share equally.
struct Reader {
    mount: Mount,
    senders: [Sender; 4],
    rate: usize,
    /// The bytes that can queue at the link. Later replies wait behind them.
    buffer: usize,
    /// When the link drops to a megabit.
    slows_at: u64,
    piece: Bytes,
    digest_only: Reply,
    asked: u64,
    open: BTreeSet<u64>,
}

impl Reader {
    /// The round trip to replica 0 takes so many milliseconds, and that to the others 40.
    fn new(first: u64, rate: usize, piece_bytes: usize) -> Self {
        let senders = [first, 40, 40, 40].map(|millis| Sender {
            round_trip: millis * MILLI,
            sends: Sends::Well,
            digests: VecDeque::new(),
            answers: VecDeque::new(),
            arrived: 0,
        });
        let piece = Bytes::from(vec![7; piece_bytes]);
        let size = answer_of(piece.clone()).size();
        let Message::Reply(whole) = reply(read_tag(0), answer_of(piece.clone())) else {
            unreachable!()
        };
        let digest_only = Reply { answer: None, size, ..whole };
        let (mount, open, slows_at) = (Mount::new(), BTreeSet::new(), u64::MAX);
        Self { mount, senders, rate, buffer: 0, slows_at, piece, digest_only, asked: 0, open }
    }

    /// Goes on with pieces of another size.
    fn with_pieces_of(self, bytes: usize) -> Self {
        let Self { piece, digest_only, .. } = Self::new(0, 0, bytes);
        Self { piece, digest_only, ..self }
    }

    /// Reads up to this piece, with a read-ahead that grows to `ahead` pieces. Returns the time.
    fn read_to(&mut self, last: u64, ahead: u64) -> u64 {
        while self.asked < last || !self.open.is_empty() {
            let used = self.open.first().map_or(self.asked, |first| first - 1);
            for ticket in self.asked + 1..=last.min(used + ahead.min(used + 2)) {
                self.asked = ticket;
                self.open.insert(ticket);
                let (operation, how) = (Bytes::from_static(GET), How::Read);
                let deadline = self.mount.now.mono.after(30 * SECOND);
                self.input(ClientInput::Submit { ticket, operation, how, deadline });
            }
            self.pass_a_millisecond();
        }
        self.mount.now.mono.0
    }

    fn pass_a_millisecond(&mut self) {
        let now = self.mount.now.mono.0 + MILLI;
        self.mount.now = at(now);
        if now >= self.slows_at {
            self.rate = MEGABIT;
        }
        let is_busy = |it: &Sender| it.answers.front().is_some_and(|(from, _)| *from < now);
        let shares = |it: &&Sender| is_busy(it) && !matches!(it.sends, Sends::AtRate(_));
        let share = self.rate / self.senders.iter().filter(shares).count().max(1);
        let mut replies = Vec::new();
        for (by, sender) in (0..).zip(&mut self.senders) {
            while let Some((_, number)) = sender.digests.pop_front_if(|(at, _)| *at <= now) {
                replies.push((by, number, None));
            }
            let rate = if let Sends::AtRate(rate) = sender.sends { rate } else { share };
            if is_busy(sender) && rate > 0 {
                sender.arrived += rate;
                self.mount.client.note_bulk(ReplicaId(by), Mono(now));
            }
            if sender.arrived >= self.piece.len() {
                sender.arrived = 0;
                let bytes = self.piece.slice(usize::from(sender.sends == Sends::WrongBytes)..);
                replies.push((by, sender.answers.pop_front().unwrap().1, Some(answer_of(bytes))));
            }
        }
        for (by, number, answer) in replies {
            let reply = Reply { tag: read_tag(number), answer, ..self.digest_only.clone() };
            let message = verified(replica(by), client(1), &Message::Reply(reply));
            self.input(ClientInput::Message(ReplicaId(by), message));
        }
        self.input(ClientInput::Timeout);
    }

    fn input(&mut self, input: ClientInput) {
        self.mount.client.handle(self.mount.now, input);
        while let Some(output) = self.mount.client.poll_output() {
            match output {
                ClientOutput::Send { to, message: Message::Read(read) } => {
                    for id in 0..4 {
                        let leaves = self.mount.now.mono.0 + self.queueing();
                        let sender = &mut self.senders[id as usize];
                        let reply = (leaves + sender.round_trip, read.number);
                        if sender.sends == Sends::Nothing {
                            continue;
                        }
                        if id == read.replier.0 {
                            sender.answers.push_back(reply);
                        } else if to == To::Replicas {
                            sender.digests.push_back(reply);
                        }
                    }
                }
                ClientOutput::Complete { ticket, result } => {
                    assert!(result.is_ok_and(|bytes| bytes == self.piece), "piece {ticket}");
                    self.open.remove(&ticket);
                }
                // The session is kept alive.
                ClientOutput::Send { message: Message::Request(request), .. } => {
                    let Body::Operation(_, _, number, what) = request.body else { unreachable!() };
                    assert!(what.is_empty(), "no read is ordered");
                    for by in 0..3 {
                        let answer = reply(ordered(number), result(b""));
                        let message = verified(replica(by), client(1), &answer);
                        self.input(ClientInput::Message(ReplicaId(by), message));
                    }
                }
                other => panic!("no read is ordered: {other:?}"),
            }
        }
    }

    /// How long a new reply waits at the link.
    fn queueing(&self) -> u64 {
        let left = self.senders.iter().map(|it| it.answers.len() * self.piece.len() - it.arrived);
        (left.sum::<usize>().min(self.buffer) / self.rate) as u64 * MILLI
    }

    /// The pieces that were accepted from each replica.
    fn sent(&self) -> [u64; 4] {
        let senders = self.mount.client.senders();
        [0, 1, 2, 3].map(|id| senders.get(&ReplicaId(id)).unwrap_or(&0) / self.piece.len() as u64)
    }
}

fn answer_of(bytes: Bytes) -> Answer {
    Answer::Read(bytes.into(), Wall(1), Vec::new())
}

#[test]
fn the_near_replica_sends_nine_tenths() {
    let mut reader = Reader::new(2, GIGABIT, MIB);
    reader.read_to(100, 16);
    let sent = reader.sent();
    assert!(sent[0] >= 90 && sent.iter().sum::<u64>() == 100, "{sent:?}");
    assert_eq!(reader.mount.client.stats().retries, 0);
}

#[test]
fn equal_replicas_take_turns() {
    let mut reader = Reader::new(40, GIGABIT, MIB / 16);
    reader.read_to(40, 1);
    assert_eq!(reader.sent(), [10; 4]);
}

#[test]
fn wrong_bytes_cost_a_round_trip_and_their_sender_its_place_for_a_while() {
    let mut reader = Reader::new(2, GIGABIT, MIB / 16);
    let before = reader.read_to(2, 1);
    reader.senders[0].sends = Sends::WrongBytes;
    assert_eq!(reader.read_to(3, 1) - before, 81 * MILLI);
    reader.read_to(20, 1);
    assert_eq!((reader.sent()[0], reader.mount.client.stats().retries), (0, 1));
    reader.senders[0].sends = Sends::Well;
    reader.read_to(50, 1);
    assert!(reader.sent()[0] >= 20, "{:?}", reader.sent());
}

#[test]
fn at_a_megabit_no_read_is_repeated() {
    for (piece_bytes, pieces) in [(MIB / 16, 40), (MIB, 3)] {
        let mut reader = Reader::new(40, MEGABIT, piece_bytes);
        reader.read_to(pieces, 3);
        assert_eq!(reader.mount.client.stats().retries, 0, "pieces of {piece_bytes} bytes");
    }
}

#[test]
fn a_link_that_drops_to_a_megabit_costs_one_repetition() {
    for first in [2, 40] {
        let mut reader = Reader::new(first, GIGABIT, MIB);
        reader.read_to(16, 1);
        reader.rate = MEGABIT;
        reader.read_to(20, 1);
        assert_eq!(reader.mount.client.stats().retries, 1, "{first} ms");
    }
}

#[test]
fn digests_that_queue_behind_the_answer_are_waited_for() {
    let mut reader = Reader { buffer: BLOATED, ..Reader::new(40, MEGABIT, MIB) };
    reader.read_to(8, 1);
    assert_eq!(reader.mount.client.stats().retries, 0);
}

#[test]
fn a_second_copy_that_queues_behind_the_first_brings_no_third() {
    for (first, fast) in [(2, 16), (40, 16), (40, 17), (40, 18), (40, 19)] {
        let mut reader = Reader { buffer: BLOATED, ..Reader::new(first, GIGABIT, MIB) };
        reader.slows_at = reader.read_to(fast, 1);
        reader.read_to(fast + 4, 1);
        assert_eq!(reader.mount.client.stats().retries, 1, "{first} ms, after {fast} pieces");
    }
}

#[test]
fn a_full_read_ahead_outlasts_its_deadline_when_the_link_drops() {
    for (first, repeated) in [(2, 2), (40, 0)] {
        let reader = Reader::new(first, GIGABIT, MIB);
        let mut reader = Reader { buffer: BLOATED, slows_at: 400 * MILLI, ..reader };
        let took = reader.read_to(56, 16);
        assert!(took > 100 * SECOND, "{took} ns");
        assert_eq!(reader.mount.client.stats().retries, repeated, "{first} ms");
    }
}

#[test]
fn a_replier_whose_vote_is_needed_is_waited_for_when_the_link_drops() {
    let mut reader = Reader::new(2, GIGABIT, MIB);
    reader.slows_at = reader.read_to(16, 1);
    reader.senders[3].sends = Sends::Nothing;
    reader.read_to(17, 1);
    assert_eq!(reader.mount.client.stats().retries, 0);
}

#[test]
fn a_first_answer_that_trickles_does_not_make_the_read_fail() {
    let mut reader = Reader::new(40, GIGABIT, MIB);
    reader.senders[2].sends = Sends::AtRate(1);
    reader.read_to(1, 1);
    assert_eq!((reader.sent(), reader.mount.client.stats().retries), ([0, 0, 0, 1], 1));
}

#[test]
fn one_small_piece_of_another_replica_exposes_one_that_trickles() {
    let mut reader = Reader::new(40, GIGABIT, MIB / 16);
    let before = reader.read_to(1, 1);
    let mut reader = reader.with_pieces_of(MIB);
    reader.senders[3].sends = Sends::AtRate(1);
    let took = reader.read_to(2, 1) - before;
    assert!(took < 3 * SECOND && reader.mount.client.stats().retries == 1, "{took} ns");
}

#[test]
fn small_files_do_not_earn_a_replica_all_of_the_first_bulk() {
    let mut reader = Reader::new(2, GIGABIT, 4096);
    let before = reader.read_to(8, 1);
    let mut reader = reader.with_pieces_of(MIB / 16);
    reader.senders[0].sends = Sends::AtRate(1);
    let took = reader.read_to(16, 3) - before;
    assert!(took < SECOND, "{took} ns");
}

#[test]
fn a_loop_of_four_calls_does_not_leave_all_bulk_to_one_that_trickles() {
    let mut reader = Reader::new(40, GIGABIT, 1);
    reader.senders[2].sends = Sends::AtRate(30);
    for call in 0..24 {
        reader = reader.with_pieces_of(if call % 4 == 0 { MIB / 16 } else { 1 });
        reader.read_to(call + 1, 1);
    }
    assert_eq!(reader.with_pieces_of(MIB / 16).sent()[2], 1);
}

#[test]
fn a_vote_that_is_taken_back_does_not_order_a_read_whose_answer_is_arriving() {
    let mut mount = Mount::new();
    mount.submit(1, How::Read, GET);
    let Reader { piece, digest_only, .. } = Reader::new(0, 0, MIB / 16);
    let vote = Message::Reply(Reply { tag: read_tag(1), ..digest_only });
    for by in [0, 1, 3] {
        assert_eq!(mount.receive(by, &vote), []);
    }
    assert_eq!(mount.receive(0, &reply(read_tag(1), reading(b"lie", 7))), []);
    let whole = reply(read_tag(1), answer_of(piece.clone()));
    assert_eq!(mount.receive(2, &whole), [Sent::Done(1, Ok(piece))]);
}

#[test]
fn at_a_megabit_no_read_from_a_near_replica_is_repeated() {
    let retries = [(MIB / 16, 80), (MIB / 8, 80), (MIB, 8)].map(|(piece_bytes, pieces)| {
        let mut reader = Reader::new(2, MEGABIT, piece_bytes);
        reader.read_to(pieces, if piece_bytes == MIB { 2 } else { 3 });
        reader.mount.client.stats().retries
    });
    assert_eq!(retries, [0; 3]);
}

mod long {
    use super::*;

    #[test]
    fn at_a_megabit_reads_get_past_a_faulty_replica() {
        for (who, sends) in [(3, Sends::Nothing), (0, Sends::AtRate(1)), (0, Sends::WrongBytes)] {
            for (fast, ahead) in [(0, 2), (16, 16)] {
                let mut reader = Reader { buffer: BLOATED, ..Reader::new(2, GIGABIT, MIB) };
                reader.slows_at = reader.read_to(fast, 1);
                (reader.rate, reader.senders[who].sends) = (MEGABIT, sends);
                reader.read_to(fast + 16, ahead);
                assert_eq!(reader.sent().iter().sum::<u64>(), fast + 16);
            }
        }
    }

    #[test]
    fn a_faulty_near_replica_leaves_half_of_the_rate() {
        let without = Reader::new(40, GIGABIT, MIB).read_to(128, 16);
        let link = (128 * MIB / GIGABIT) as u64 * MILLI;
        assert!(7 * without <= 10 * link, "{without} ns on a link that needs {link}");
        let slowly = [0, 1000, 20_000, 55_000].map(Sends::AtRate);
        let mut late = Vec::new();
        for sends in slowly.into_iter().chain([Sends::WrongBytes]) {
            for good in [0, 64] {
                let mut reader = Reader::new(2, GIGABIT, MIB);
                reader.read_to(good, 16);
                reader.senders[0].sends = sends;
                let took = reader.read_to(128, 16);
                late.extend((took > 2 * without).then_some((sends, good, took)));
            }
        }
        assert_eq!(late, [], "{without} ns without it");
    }
}

#[test]
fn an_outage_does_not_make_the_link_look_slow() {
    let mut mount = Mount::new();
    let requests: Vec<_> = (1..=8).flat_map(|n| mount.submit(n, How::Ordered, b"x")).collect();
    assert_eq!(requests.len(), 8);
    mount.now = at(4 * SECOND);
    assert_eq!(mount.input(ClientInput::Timeout), requests, "they were lost");
    let answer = Answer::Result(vec![7; 36 << 10].into());
    for request in &requests {
        let Sent::Request(Body::Operation(session, slot, n, _)) = request else { unreachable!() };
        let tag = Tag::Ordered(*session, *slot, *n);
        let Message::Reply(vote) = unprepared(tag, answer.clone()) else { unreachable!() };
        let vote = Message::Reply(Reply { size: answer.size(), ..vote });
        (0..3).for_each(|by| assert_eq!(mount.receive(by, &vote), []));
    }
    mount.now = at(4 * SECOND + 40 * MILLI);
    assert_eq!(mount.input(ClientInput::Timeout), requests, "replica 3 is silent");
}

#[test]
fn a_slow_link_is_measured_by_requests_that_have_left_the_fast_path() {
    let answer = Answer::Result(vec![7; 36 << 10].into());
    let announce = |mount: &mut Mount, ticket| {
        let [Sent::Request(Body::Operation(session, slot, n, _))] =
            mount.submit(ticket, How::Ordered, b"x")[..]
        else {
            unreachable!()
        };
        let tag = Tag::Ordered(session, slot, n);
        let Message::Reply(vote) = unprepared(tag, answer.clone()) else { unreachable!() };
        let vote = Message::Reply(Reply { size: answer.size(), answer: None, ..vote });
        (0..3).for_each(|by| assert_eq!(mount.receive(by, &vote), []));
        tag
    };
    let mut mount = Mount::new();
    let tags: Vec<_> = (1..=8).map(|ticket| announce(&mut mount, ticket)).collect();
    mount.now = at(40 * MILLI);
    assert_eq!(mount.input(ClientInput::Timeout).len(), 8, "the last vote is missing");
    for tenth in 1..=40 {
        mount.now = at(tenth * SECOND / 10);
        (0..4).for_each(|by| mount.client.note_bulk(ReplicaId(by), mount.now.mono));
        assert_eq!(mount.input(ClientInput::Timeout), []);
    }
    for tag in tags {
        (0..4).for_each(|by| drop(mount.receive(by, &unprepared(tag, answer.clone()))));
    }
    // By now, only the measurements tell of the link.
    mount.now = at(9 * SECOND);
    announce(&mut mount, 9);
    mount.now = at(9 * SECOND + 40 * MILLI);
    assert_eq!(mount.input(ClientInput::Timeout), [], "it comes with the answer");
}
