//! What replicas keep of a session that has expired.

use bftfs_proto::codec;
use bftfs_proto::expired::{EXPIRED_SESSIONS_MAX, ExpiredSession, LastRequest};
use bftfs_proto::message::{Answer, Body, Message, Read, Request};
use bftfs_proto::types::{ReplicaId, SessionId, SlotIndex};
use bytes::Bytes;

use super::support::*;

const SECOND: u64 = 1_000_000_000;

/// A backup whose sessions expire after two seconds.
struct Backup(Node, u64);

impl Backup {
    fn new() -> Self {
        let mut cluster = cluster(4);
        cluster.session_nanos = 2 * SECOND;
        Self(Node::begin(1, cluster, Vec::new(), at(0)).0, 0)
    }

    fn order(&mut self, requests: &[&Request]) {
        self.1 += 1;
        self.0.order_on(self.1, requests);
    }

    fn idle(&mut self) {
        for _ in 0..4 {
            self.0.now = at(self.0.now.mono.0 + SECOND);
            self.order(&[]);
        }
    }

    fn inquire(&mut self, by: u32, session: u64) -> Option<Answer> {
        let (session, operation) = (SessionId(session), Bytes::new());
        let read = Read { session, number: 1, operation, replier: ReplicaId(1) };
        answers(&self.0.receive(client(by), &Message::Read(read))).pop()?.1
    }
}

fn request(slot: u16, number: u64, text: &[u8]) -> Request {
    signed(1, Body::Operation(SessionId(1), SlotIndex(slot), number, text.to_vec().into()))
}

fn record(requests: &[(u16, u64, Option<&'static str>)]) -> Option<Answer> {
    let last = |&(slot, number, result): &(u16, u64, Option<&'static str>)| LastRequest {
        slot: SlotIndex(slot),
        number,
        result: result.map(Bytes::from),
    };
    let record: ExpiredSession = requests.iter().map(last).collect();
    Some(Answer::Result(Bytes::from(codec::encode(&record)).into()))
}

#[test]
fn the_record_has_the_lasting_results_that_are_small() {
    let mut backup = Backup::new();
    backup.order(&[&open(1, 9)]);
    backup.order(&[&request(0, 1, RAISE)]);
    backup.order(&[&request(0, 2, b"x"), &request(1, 1, b"fleeting")]);
    backup.order(&[&request(2, 1, &[b'y'; 300])]);
    assert_eq!(backup.inquire(1, 1), Some(Answer::NotRead), "it lives, so this is a plain read");
    backup.idle();
    assert_eq!(backup.inquire(1, 1), record(&[(0, 2, Some("x")), (2, 1, None)]));
    assert_eq!(backup.inquire(2, 1), Some(Answer::NoSession), "it is another client's");
    let repeated = answers(&backup.0.ask(&request(0, 2, b"x")));
    assert_eq!(repeated[0].1, Some(Answer::NoSession), "mounts of 0.5.0 know no other answer");
}

#[test]
fn there_is_no_record_below_level_6_or_of_a_session_that_was_closed() {
    let mut backup = Backup::new();
    backup.order(&[&open(1, 9)]);
    backup.order(&[&request(0, 1, b"x")]);
    backup.idle();
    assert_eq!(backup.inquire(1, 1), Some(Answer::NoSession));

    let mut backup = Backup::new();
    backup.order(&[&open(1, 9)]);
    backup.order(&[&request(0, 1, RAISE)]);
    backup.order(&[&signed(1, Body::Close(SessionId(1), SlotIndex(0), 2))]);
    assert_eq!(backup.inquire(1, 1), Some(Answer::NoSession));
}

#[test]
fn a_client_has_the_records_of_the_sessions_that_expired_last() {
    let mut backup = Backup::new();
    backup.order(&[&open(1, 9)]);
    backup.order(&[&request(0, 1, RAISE)]);
    backup.idle();
    let last = EXPIRED_SESSIONS_MAX as u64 + 1;
    for number in 2..=last {
        assert_eq!(backup.inquire(1, 1), record(&[(0, 1, Some(""))]), "{number}");
        backup.order(&[&signed(1, Body::Open(100 + number, number))]);
        backup.idle();
    }
    assert_eq!(backup.inquire(1, 1), Some(Answer::NoSession));
    assert_eq!([backup.inquire(1, 2), backup.inquire(1, last)], [record(&[]), record(&[])]);
}

/// The file system then gives no lock of that session back: see its tests in `reclaims.rs`.
#[test]
fn a_new_key_of_its_client_voids_the_record_and_that_of_the_service() {
    let mut backup = Backup::new();
    backup.order(&[&open(1, 9)]);
    backup.order(&[&request(0, 1, RAISE)]);
    backup.idle();
    backup.order(&[&open(2, 9)]);
    let mut by_other = |number, text: &'static [u8]| {
        let asked = signed(2, Body::Operation(SessionId(2), SlotIndex(0), number, text.into()));
        backup.order(&[&asked]);
        (answers(&backup.0.ask(&asked))[0].1.clone(), backup.inquire(1, 1))
    };
    assert_eq!(by_other(1, FORGOTTEN), (Some(result(b"")), record(&[(0, 1, Some(""))])));
    by_other(2, NEW_KEY);
    assert_eq!(by_other(3, FORGOTTEN), (Some(result(b"1")), Some(Answer::NoSession)));
}
