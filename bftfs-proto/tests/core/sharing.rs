//! Large messages share memory with their frames, and mean the same as if they were copied.

use bftfs_proto::Digest;
use bftfs_proto::auth::Reject;
use bftfs_proto::config::{BULK_BYTES, SIGNED_DEPTH_MAX};
use bftfs_proto::frame::{self, Messages};
use bftfs_proto::message::{Answer, Body, Data, Message, Read, Request, Tag};
use bftfs_proto::types::{ClientId, Object, Principal, ReplicaId, SessionId, SlotIndex, Wall};
use bytes::Bytes;
use proptest::prelude::*;
use proptest::sample::Index;

use super::support::{client, link, replica, reply};

const SESSION: SessionId = SessionId(u64::MAX);
/// So many of [`messages`], from the first on, can share their frame.
const SHARING: usize = 5;

fn payload(length: usize) -> Bytes {
    (0..=250).cycle().take(length).collect()
}

/// Each kind of message with a string of bytes, and its sender.
fn messages(payload: &Bytes) -> [(Principal, Message); 8] {
    let (tag, replier) = (Tag::Read(SESSION, 1), ReplicaId(0));
    let body = Body::Operation(SESSION, SlotIndex(0), u64::MAX, payload.clone());
    let mut request = Request::new(ClientId(1), body, replier);
    request.siblings = vec![Digest::ZERO; SIGNED_DEPTH_MAX];
    let reading = |objects| Answer::Read(payload.clone().into(), Wall(1), vec![Object(1); objects]);
    let read = Read { session: SESSION, number: 1, operation: payload.clone(), replier };
    [
        (client(1), Message::Request(request.clone())),
        (replica(0), Message::Data(Data::Request(request))),
        (replica(0), Message::Data(Data::Block(Digest::ZERO, payload.clone()))),
        (replica(0), reply(tag, Answer::Result(payload.clone().into()))),
        (replica(0), reply(tag, reading(2))),
        (replica(0), reply(tag, reading(1000))),
        (client(1), Message::Read(read)),
        (replica(0), Message::Nudge(SESSION, payload.clone())),
    ]
}

fn all(messages: Messages<'_>) -> Vec<Result<(Message, usize), Reject>> {
    messages.map(|next| next.map(|(message, bytes)| (message.into_inner(), bytes))).collect()
}

/// Checks that both ways to open a frame agree. Returns whether its messages keep it in memory.
fn keeps_frame(from: Principal, encoded: &[u8]) -> bool {
    let key = link(from, replica(1));
    let frame = Bytes::from(key.seal(encoded));
    let shared = frame::open_shared(&key, from, &frame).map(all);
    assert_eq!(shared, frame::open(&key, from, &frame).map(all));
    !frame.is_unique()
}

#[test]
fn only_a_payload_that_is_nearly_all_of_a_large_frame_keeps_it() {
    let filler = Message::AskMembers(1).encode().repeat(BULK_BYTES);
    for length in [100, BULK_BYTES + 1] {
        for (kind, (from, message)) in messages(&payload(length)).into_iter().enumerate() {
            let encoded = &message.encode()[..];
            assert_eq!(keeps_frame(from, encoded), kind < SHARING && length > BULK_BYTES, "{kind}");
            for padded in [[encoded, &filler], [&filler, encoded], [encoded, encoded]] {
                assert!(!keeps_frame(from, &padded.concat()), "{kind}");
            }
        }
    }
}

#[test]
fn a_large_request_is_encoded_around_its_operation() {
    for payload in [0, BULK_BYTES, BULK_BYTES + 1].map(payload) {
        for (kind, (_, message)) in messages(&payload).into_iter().enumerate() {
            let (first, rest) = message.encode_in_parts();
            let is_shared = rest.iter().any(|part| part.as_ptr() == payload.as_ptr());
            assert_eq!(is_shared, kind < 2 && payload.len() > BULK_BYTES);
            assert_eq!([first.to_vec(), rest.concat()].concat(), message.encode());
        }
    }
}

proptest! {
    #[test]
    fn a_damaged_frame_means_the_same_shared_as_copied(
        kind in any::<Index>(),
        length in BULK_BYTES - 300..BULK_BYTES + 900,
        changes in prop::collection::vec((0..64_usize, 1..250_usize, any::<u8>()), 1..4),
    ) {
        let (from, message) = kind.get(&messages(&payload(length))).clone();
        let whole = message.encode();
        // The structure is at both ends.
        for (front, back, byte) in changes {
            for at in [front % 4, front, whole.len() - back] {
                prop_assert!(!keeps_frame(from, &whole[..at]), "a truncated message is refused");
                for rest in [at, at + 1] {
                    keeps_frame(from, &[&whole[..at], &[byte], &whole[rest..]].concat());
                }
            }
        }
    }
}
