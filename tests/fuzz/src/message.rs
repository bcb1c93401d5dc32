//! Messages from a link and records from a disk, as arbitrary bytes.

use bftfs_proto::auth::{MAC_BYTES, Reject};
use bftfs_proto::codec;
use bftfs_proto::config::BULK_BYTES;
use bftfs_proto::engine::Record;
use bftfs_proto::frame::{Messages, Verified, open, open_shared, verify};
use bftfs_proto::message::{Data, Message};
use bftfs_proto::types::Principal;
use bytes::Bytes;

use crate::cast::{self, client, client_signer, replica, replica_signer};

const TO: Principal = replica(1);

/// Decodes any bytes as the message of a replica, as that of a client, and as a record.
pub fn run(data: &[u8]) {
    for from in [replica(0), client(1)] {
        receive(from, data);
        receive_several(from, data);
        receive_shared(from, data);
        inflated(data).for_each(|large| receive_shared(from, &large));
    }
    if let Ok(record) = codec::decode::<Record>(data) {
        let again = codec::encode(&record);
        assert!(again.len() <= data.len(), "the canonical encoding is the shortest");
        assert_eq!(codec::decode(&again), Ok(record), "a record has one meaning");
    }
}

/// With a valid MAC a message is accepted if it decodes and its sender may send it. With any other
/// MAC it is always refused.
fn receive(from: Principal, encoded: &[u8]) {
    let key = cast::link(from, TO);
    let frame = key.seal(encoded);
    let used = verify(&key, from, &frame).map(Verified::into_inner);
    match codec::decode::<Message>(encoded) {
        Ok(message) => {
            let allowed = message.check(from).map(|()| message.clone());
            assert_eq!(used, allowed, "a message is accepted if its sender may send it");
            use_message(from, &message, encoded.len());
        }
        Err(_) => assert_eq!(used, Err(Reject::Malformed)),
    }
    let other = cast::link(TO, from);
    assert_eq!(
        verify(&other, from, &frame).err(),
        Some(Reject::Mac),
        "a reflected message is refused"
    );
    let cut = verify(&key, from, &frame[..frame.len() - 1]).err();
    let expected = if frame.len() == MAC_BYTES { Reject::Size } else { Reject::Mac };
    assert_eq!(cut, Some(expected));
}

/// Each message of a shared frame is accepted as it would be alone, and none after a wrong one.
fn receive_several(from: Principal, mut encoded: &[u8]) {
    let key = cast::link(from, TO);
    let frame = key.seal(encoded);
    let Ok(mut messages) = open(&key, from, &frame) else { return };
    while let Some(next) = messages.next() {
        let Ok((message, bytes)) = next else { return assert!(messages.next().is_none()) };
        let (own, rest) = encoded.split_at(bytes);
        assert_eq!(verify(&key, from, &key.seal(own)).as_deref(), Ok(&*message));
        encoded = rest;
    }
    assert!(encoded.is_empty(), "no byte is ignored");
}

/// A frame means the same whether its messages share it or copy from it.
fn receive_shared(from: Principal, encoded: &[u8]) {
    let key = cast::link(from, TO);
    let frame = Bytes::from(key.seal(encoded));
    let all = |messages: Messages<'_>| -> Vec<_> {
        messages.map(|next| next.map(|(message, bytes)| (message.into_inner(), bytes))).collect()
    };
    let shared = open_shared(&key, from, &frame).map(all);
    assert_eq!(shared, open(&key, from, &frame).map(all));
    assert!(frame.is_unique() || matches!(shared.as_deref(), Ok([Ok(_)])), "only one shares it");
}

/// Inputs are too short to be shared. This takes an early byte for the length of a string, and
/// makes that string long: wherever that leaves a message, and in one place in any case.
fn inflated(data: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    /// The strings of messages begin within about so many bytes.
    const HEAD_BYTES: usize = 64;
    let longer = |at: usize, by: usize| {
        let length = codec::encode(&(usize::from(data[at]) + by));
        [&data[..at], &length, &vec![0xff; by], &data[at + 1..]].concat()
    };
    let is_message = codec::decode::<Message>(data).is_ok();
    let is_length = move |at| is_message && codec::decode::<Message>(&longer(at, 200)).is_ok();
    let chosen = data.last().map(|last| usize::from(*last) % HEAD_BYTES);
    let places =
        (0..data.len().min(HEAD_BYTES)).filter(move |at| Some(*at) == chosen || is_length(*at));
    places.map(move |at| longer(at, BULK_BYTES))
}

/// An accepted message must survive forwarding unchanged, and must have no valid signature that
/// nobody made.
fn use_message(from: Principal, message: &Message, bytes: usize) {
    let again = message.encode();
    assert!(again.len() <= bytes, "the canonical encoding is the shortest");
    assert_eq!(codec::decode(&again).as_ref(), Ok(message), "a message has one meaning");
    let (cluster, key) = (cast::cluster(4), replica_signer(0).public());
    let (c, key) = (&cluster.id, &key);
    let cluster = &cast::cluster(4);
    match message {
        Message::Request(request) | Message::Data(Data::Request(request)) => {
            let key = client_signer(1).public();
            // The corpus contains valid signatures only for other clusters.
            assert!(key.verify(&request.digest(c), &request.signature).is_err());
            let _ = request.tag();
        }
        Message::Reply(reply) => {
            let _ = reply.answer.as_ref().map(|answer| answer.digest(c));
        }
        Message::PrePrepare(said) => {
            let _ = said.batch.digest(c);
        }
        Message::Data(Data::Batch(batch)) => {
            let _ = batch.digest(c);
        }
        Message::Checkpoint(claim) => assert!(claim.verify(cluster, key).is_err()),
        Message::Data(Data::Stable(claims, root)) => {
            let _ = root.digest(c);
            assert!(claims.iter().all(|claim| claim.verify(cluster, key).is_err()));
        }
        Message::ViewChange(change) => assert!(change.verify(cluster, key).is_err()),
        Message::NewView(new_view) => assert!(new_view.verify(cluster, key).is_err()),
        Message::Members(steps) => {
            assert!(steps.iter().all(|step| step.check(cluster, &cluster.replicas).is_err()));
        }
        Message::Read(_)
        | Message::Ask(_)
        | Message::Prepare(_)
        | Message::Commit(_)
        | Message::Status(_)
        | Message::Decided(_)
        | Message::Fetch(_)
        | Message::Data(Data::Block(..) | Data::Lost(_))
        | Message::Offer(..)
        | Message::Offers(_)
        | Message::AskCondition
        | Message::Condition(_)
        | Message::Scrub(_)
        | Message::ScrubProgress(_)
        | Message::Introduction { .. }
        | Message::Vitals { .. }
        | Message::Lacks(..)
        | Message::Want(_)
        | Message::Renew(..)
        | Message::Renewed(..)
        | Message::Recall(..)
        | Message::Dropped(..)
        | Message::Complaint(_)
        | Message::AskMembers(_)
        | Message::Nudge(..) => {}
    }
    let may_say = |who| message.check(who).is_ok();
    let both = matches!(message, Message::AskMembers(_) | Message::Offers(_))
        || !may_say(from)
        || !may_say(other(from));
    assert!(both, "only one kind of principal may send it");
}

fn other(from: Principal) -> Principal {
    match from {
        Principal::Replica(_) => client(1),
        Principal::Client(_) => replica(0),
    }
}
