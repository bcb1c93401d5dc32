//! Bulk on the link does not hide for long that a request or answer is lost.

use bftfs_proto::message::Request;

use super::*;

/// A client whose replicas the test plays.
struct Stage {
    client: Client,
    now: u64,
    up: Vec<u32>,
    timeout: u64,
    tickets: u64,
    sent: Vec<(To, Message)>,
    failed: Vec<(u64, Failure)>,
}

fn whole(tag: Tag, bytes: usize) -> Reply {
    let data = Bytes::from(vec![7; bytes]);
    let answer =
        if matches!(tag, Tag::Read(..)) { answer_of(data) } else { Answer::Result(data.into()) };
    let size = answer.size();
    let Message::Reply(whole) = reply(tag, answer) else { unreachable!() };
    Reply { size, ..whole }
}

impl Stage {
    /// The link is known to be fast.
    fn new(n: u32) -> Self {
        let client = Client::new(cluster(n as _), ClientId(1), client_signer(1), 9, at(0));
        let mut it = Self {
            client,
            now: 0,
            up: (0..n).collect(),
            timeout: 30 * SECOND,
            tickets: 0,
            sent: vec![],
            failed: vec![],
        };
        it.input(ClientInput::Timeout);
        (0..n).for_each(|by| it.receive(by, &reply(Tag::Open(9), Answer::Opened(SessionId(1)))));
        (0..8).for_each(|_| it.other_read());
        it.sent.clear();
        it
    }

    fn input(&mut self, input: ClientInput) {
        self.client.handle(at(self.now), input);
        while let Some(output) = self.client.poll_output() {
            match output {
                ClientOutput::Send { message: Message::AskMembers(_), .. } => {}
                ClientOutput::Send {
                    message:
                        Message::Request(Request { body: Body::Operation(s, slot, n, what), .. }),
                    ..
                } if what.is_empty() => {
                    for by in self.up.clone() {
                        self.receive(by, &reply(Tag::Ordered(s, slot, n), result(b"")));
                    }
                }
                ClientOutput::Send { to, message } => self.sent.push((to, message)),
                ClientOutput::Complete { ticket, result: Err(why) } => {
                    self.failed.push((ticket, why));
                }
                _ => {}
            }
        }
    }

    fn receive(&mut self, by: u32, message: &Message) {
        self.input(ClientInput::Message(ReplicaId(by), verified(replica(by), client(1), message)));
    }

    fn submit(&mut self, how: How) -> (Tag, u32) {
        self.tickets += 1;
        let (operation, deadline) = (Bytes::from_static(GET), Mono(self.now + self.timeout));
        self.input(ClientInput::Submit { ticket: self.tickets, operation, how, deadline });
        match self.sent.pop().unwrap().1 {
            Message::Read(read) => (read_tag(read.number), read.replier.0),
            Message::Request(request) => {
                let Body::Operation(s, slot, n, _) = request.body else { unreachable!() };
                (Tag::Ordered(s, slot, n), request.replier.0)
            }
            _ => unreachable!(),
        }
    }

    fn digests(&mut self, tag: Tag, bytes: usize, except: &[u32]) {
        let vote = Reply { answer: None, ..whole(tag, bytes) };
        for by in self.up.clone().into_iter().filter(|by| !except.contains(by)) {
            self.receive(by, &Message::Reply(vote.clone()));
        }
    }

    fn deliver(&mut self, tag: Tag, bytes: usize, by: u32) {
        self.now += bytes as u64 * 8;
        self.client.note_bulk(ReplicaId(by), Mono(self.now));
        self.receive(by, &Message::Reply(whole(tag, bytes)));
    }

    /// Another program reads 32 KiB at a gigabit.
    fn other_read(&mut self) {
        let (tag, replier) = self.submit(How::Read);
        self.digests(tag, MIB / 32, &[replier]);
        self.deliver(tag, MIB / 32, if self.up.contains(&replier) { replier } else { self.up[0] });
    }

    /// Three more pieces of a read-ahead, which arrive well.
    fn read_ahead(&mut self) {
        let calls = [0; 3].map(|_| self.submit(How::Read));
        calls.iter().for_each(|(tag, by)| self.digests(*tag, MIB, &[*by]));
        for (tag, by) in calls {
            self.deliver(tag, MIB, if self.up.contains(&by) { by } else { self.up[0] });
        }
    }

    /// The milliseconds until the client sends something or fails a call.
    fn wait(&mut self, mut meanwhile: impl FnMut(&mut Self)) -> u64 {
        let start = self.now;
        while self.sent.is_empty() && self.failed.is_empty() && self.now < start + 900 * SECOND {
            self.now += 250 * MILLI;
            meanwhile(self);
            self.input(ClientInput::Timeout);
        }
        (self.now - start) / MILLI
    }

    /// A new link. The replica answers a repeated request as `answer_again` does.
    fn reconnect(&mut self, by: u32, tag: Tag) {
        self.input(ClientInput::Connected(ReplicaId(by)));
        for (_, message) in std::mem::take(&mut self.sent) {
            if matches!(message, Message::Request(it) if it.replier != ReplicaId(u32::MAX)) {
                self.deliver(tag, MIB, by);
            } else {
                self.receive(by, &Message::Reply(Reply { answer: None, ..whole(tag, MIB) }));
            }
        }
    }
}

fn junk(by: u32) -> impl Fn(&mut Stage) {
    move |it| it.client.note_bulk(ReplicaId(by), Mono(it.now))
}

#[test]
fn a_read_that_its_replier_dropped_is_retried_while_one_is_down() {
    let mut it = Stage::new(4);
    let (tag, replier) = it.submit(How::Read);
    it.up.retain(|id| *id != (replier + 1) % 4);
    it.digests(tag, MIB, &[replier]);
    it.read_ahead();
    let took = it.wait(Stage::other_read);
    assert!(took < 3000, "{took} ms, {:?}", it.failed);
}

#[test]
fn a_single_replica_is_asked_for_an_answer_that_later_ones_have_passed() {
    let mut it = Stage::new(1);
    let tags = [0; 4].map(|_| it.submit(How::Ordered).0);
    for tag in tags {
        it.digests(tag, MIB, &[]);
    }
    let took = it.wait(Stage::other_read);
    assert!(took < 3000, "{took} ms, {:?}", it.failed);
}

#[test]
fn a_reconnect_after_the_last_ask_brings_the_answer() {
    let mut it = Stage::new(4);
    let (tag, replier) = it.submit(How::Ordered);
    it.digests(tag, MIB, &[replier]);
    for _ in 0..4 {
        it.wait(|_| {});
        it.sent.clear();
    }
    let outage = it.now / MILLI;
    (0..4).for_each(|by| it.reconnect(by, tag));
    it.wait(|_| {});
    assert_eq!(it.failed, [], "after an outage of {outage} ms");
}

#[test]
fn junk_delays_a_lost_request_by_eight_seconds_at_most() {
    let took = [30, 86_400].map(|timeout| {
        let mut it = Stage { timeout: timeout * SECOND, ..Stage::new(4) };
        let reads = [0; 4].map(|_| it.submit(How::Read));
        it.submit(How::Ordered);
        reads.iter().for_each(|(tag, by)| it.digests(*tag, MIB, &[*by]));
        reads.iter().for_each(|(tag, by)| it.deliver(*tag, MIB, *by));
        it.up.clear();
        it.wait(junk(3))
    });
    assert!(took.iter().all(|took| *took <= 8500), "{took:?} ms");
}

#[test]
fn junk_does_not_hold_a_read_whose_answer_is_here() {
    let mut it = Stage::new(4);
    let (tag, replier) = it.submit(How::Read);
    let (faulty, stale) = ((replier + 1) % 4, (replier + 2) % 4);
    it.digests(tag, MIB, &[replier, faulty, stale]);
    it.deliver(tag, MIB, replier);
    let took = it.wait(junk(faulty));
    assert!(took <= 8500, "{took} ms");
}

#[test]
fn a_queued_call_waits_while_large_replies_arrive() {
    let mut it = Stage::new(4);
    let calls: Vec<_> = (1..SESSION_SLOTS).map(|_| it.submit(How::Ordered)).collect();
    let vote = Reply { answer: None, ..whole(calls[0].0, MIB) };
    for (tag, replier) in calls {
        (0..4)
            .filter(|by| *by != replier)
            .for_each(|by| it.receive(by, &Message::Reply(Reply { tag, ..vote.clone() })));
    }
    let (operation, deadline) = (Bytes::from_static(GET), Mono(it.now + it.timeout));
    it.input(ClientInput::Submit { ticket: 999, operation, how: How::Ordered, deadline });
    // Four senders share a megabit, so the first MiB takes 33 s.
    while it.now < 33 * SECOND {
        it.now += 250 * MILLI;
        (0..4).for_each(|by| junk(by)(&mut it));
        it.input(ClientInput::Timeout);
    }
    assert_eq!(it.failed.len(), 0, "{:?}", it.failed.last());
}

#[test]
fn a_single_replica_is_waited_for_while_its_bytes_arrive() {
    let mut it = Stage::new(1);
    it.submit(How::Read);
    assert_eq!(it.wait(junk(0)), 180_000);
    assert_eq!((it.sent.len(), it.failed), (0, vec![(it.tickets, Failure::Deadline)]));
}

#[test]
fn only_beside_bulk_does_a_repetition_name_no_replier() {
    for has_bulk in [false, true] {
        let mut it = Stage::new(4);
        it.submit(How::Ordered);
        it.wait(|it| {
            if has_bulk {
                it.other_read();
            }
        });
        let [(_, Message::Request(again))] = &it.sent[..] else { panic!("{:?}", it.sent) };
        assert_eq!(again.replier == ReplicaId(u32::MAX), has_bulk);
    }
}

/// The seconds until a call fails that waits for a slot, while nothing is ordered.
fn queued_call_fails_after(up: &[u32]) -> u64 {
    let mut it = Stage { up: up.into(), ..Stage::new(4) };
    (1..SESSION_SLOTS).for_each(|_| _ = it.submit(How::Ordered));
    let (operation, deadline) = (Bytes::from_static(GET), Mono(it.now + it.timeout));
    it.input(ClientInput::Submit { ticket: 0, operation, how: How::Ordered, deadline });
    while !it.failed.iter().any(|it| it.0 == 0) && it.now < 600 * SECOND {
        it.now += SECOND;
        let (tag, by) = it.submit(How::Read);
        it.digests(tag, MIB / 32, &[by]);
        if up.len() == 4 {
            it.input(ClientInput::Timeout);
        }
        if up.contains(&by) {
            it.deliver(tag, MIB / 32, by);
        }
        it.input(ClientInput::Timeout);
    }
    it.now / SECOND
}

#[test]
fn later_reads_do_not_keep_a_queued_call_from_failing() {
    let took = [&[0, 1][..], &[0, 1, 2, 3]].map(queued_call_fails_after);
    assert!(took.iter().all(|took| *took < 200), "{took:?} s");
}
