//! Compressed bulk: who sends it, what it counts for, and what is refused.

use bftfs_certs::Subject;
use bftfs_net::compression::{compress, expand};
use bftfs_proto::Digest;
use bftfs_proto::auth::{MAC_BYTES, Reject};
use bftfs_proto::config::{BULK_BYTES, MESSAGE_BYTES_MAX};
use bftfs_proto::engine::To;
use bftfs_proto::message::{Data, Message, Read, Tag};
use bftfs_proto::types::{ReplicaId, SessionId};

use crate::support::{self, Dir, Node, next_message};
use crate::{ALICE, R0, R1};

const BYTES: usize = 96 << 10;

fn text(bytes: usize) -> Vec<u8> {
    let line = |n: usize| format!("{n} sshd[{}]: session opened for user root\n", n * n % 9973);
    (0..).flat_map(|n| line(n).into_bytes()).take(bytes).collect()
}

fn noise(bytes: usize) -> Vec<u8> {
    let mut noise = vec![0; bytes];
    blake3::Hasher::new().finalize_xof().fill(&mut noise);
    noise
}

fn bulk(contents: Vec<u8>) -> Message {
    let (session, replier) = (SessionId(1), ReplicaId(0));
    Message::Read(Read { session, number: 1, operation: contents.into(), replier })
}

/// Sends a message to all replicas, and returns the bytes that it takes.
fn send(from: &Node, message: &Message) -> usize {
    let before = from.links.counters().total_sent().bytes;
    from.links.send(To::Replicas, message);
    usize::try_from(from.links.counters().total_sent().bytes - before).unwrap()
}

/// A compressed frame with a wrong MAC.
fn frame(parts: &[&[u8]]) -> Vec<u8> {
    [&[7; MAC_BYTES][..], &compress(parts).unwrap()[..]].concat()
}

/// Overwrites the size of the message (0) or of the block (1).
fn with_size(mut frame: Vec<u8>, field: usize, size: usize) -> Vec<u8> {
    let size = u32::try_from(size).unwrap().to_le_bytes();
    frame[MAC_BYTES + 4 * field..][..4].copy_from_slice(&size);
    frame
}

#[tokio::test]
async fn only_bulk_that_compresses_shrinks_and_at_most_eightfold() {
    let dir = Dir::new(4);
    let mut replicas = [0, 1].map(|id| Node::replica(&dir, id));
    let mut alice = Node::client(&dir, "alice");
    alice.connected(&[R0, R1]).await;
    for (contents, percent) in [
        // It is off by default.
        (text(BYTES), 100..=100),
        (text(BYTES), 13..=33),
        (noise(BYTES), 100..=100),
        ([noise(BYTES), text(BYTES)].concat(), 51..=70),
        (vec![0; BYTES], 12..=12),
        (text(BULK_BYTES / 2), 100..=100),
    ] {
        let message = bulk(contents);
        let sent = (100 * send(&alice, &message) / 2) / message.encode().len();
        assert!(percent.contains(&sent), "{sent} % is not in {percent:?}");
        for replica in &mut replicas {
            assert!(next_message(replica).await == (ALICE, message.clone()));
        }
        alice.links.enable_compression();
    }
    replicas[1].links.enable_compression();
    support::until(|| replicas[1].links.connected().contains(&R0)).await;
    let block = Message::Data(Data::Block(Digest::ZERO, text(BYTES).into()));
    assert_eq!(send(&replicas[1], &block), block.encode().len());
}

#[tokio::test]
async fn compressed_bulk_counts_in_full_and_keeps_its_place() {
    let dir = Dir::new(1);
    let mut zero = Node::replica(&dir, 0);
    let mut alice = Node::client(&dir, "alice");
    alice.connected(&[R0]).await;
    alice.links.enable_compression();
    let offer = Message::Offer(Tag::Open(1), Digest::ZERO);
    let messages = [bulk(noise(BYTES)), bulk(vec![0; BYTES]), offer];
    let sent = messages.each_ref().map(|message| send(&alice, message));
    assert!(sent[1] < BULK_BYTES, "it has the size of a small message");
    assert!(alice.links.waiting(R0) > 2 * BYTES);
    for message in messages {
        assert!(next_message(&mut zero).await == (ALICE, message));
    }
    assert!(zero.links.counters().total_received().bytes > 2 * BYTES as u64);
}

#[tokio::test]
async fn a_wrong_compressed_frame_is_counted_and_costs_its_connection() {
    let good = frame(&[&text(BYTES)]);
    let (client, replica) = (Subject::Client("alice".into()), Subject::Replica(ReplicaId(1)));
    for (subject, version, frame, counted) in [
        (&client, 7, good.clone(), "client 1: Mac"),
        (&client, 8, good.clone(), "client 1: Mac"),
        (&client, 8, with_size(good.clone(), 0, BYTES + 1), "client 1: Malformed"),
        (&client, 8, with_size(good.clone(), 0, 1 << 31), "client 1: Size"),
        (&replica, 8, good.clone(), "replica 1: Size"),
    ] {
        let dir = Dir::new(4);
        let zero = Node::replica(&dir, 0);
        let files = support::files(dir.path(), subject);
        let name = format!("bftfs/{version} {}", dir.file().id);
        let (_endpoint, quic) = support::dial_offering(&dir, &files, 0, &[&name]).await.unwrap();
        let length = (u32::try_from(frame.len()).unwrap() | (1 << 31)).to_le_bytes();
        let mut stream = quic.open_uni().await.unwrap();
        stream.write_all(&[&[1][..], &length[..], &frame[..]].concat()).await.unwrap();
        support::until(|| quic.close_reason().is_some()).await;
        let rejects: Vec<_> = zero.links.counters().rejects.into_iter().collect();
        assert_eq!(rejects, [(counted.to_owned(), 1)]);
    }
}

#[test]
fn a_message_in_parts_expands_into_a_buffer_of_its_size() {
    for bytes in [BULK_BYTES + 1, MESSAGE_BYTES_MAX] {
        let whole = text(bytes);
        let parts = [&whole[..9], &whole[9..bytes - 70], &whole[bytes - 70..]];
        let plain = Vec::from(expand(&frame(&parts)).unwrap());
        assert!(plain[..MAC_BYTES] == [7; MAC_BYTES] && plain[MAC_BYTES..] == whole[..]);
        assert_eq!(plain.capacity(), plain.len());
    }
}

#[test]
fn sizes_and_padding_are_checked() {
    let good = frame(&[&vec![0; BYTES]]);
    let padded = |bytes| [good.clone(), vec![0; bytes]].concat();
    assert!(expand(&padded(1)).is_ok());
    for (what, wrong, reject) in [
        ("no sizes", good[..MAC_BYTES + 7].to_vec(), Reject::Size),
        ("too dense", good[..good.len() - 1].to_vec(), Reject::Size),
        ("larger than plain", padded(BYTES), Reject::Size),
        ("not bulk", with_size(good.clone(), 0, BULK_BYTES), Reject::Size),
        ("too large", with_size(padded(2 * BYTES), 0, MESSAGE_BYTES_MAX + 1), Reject::Size),
        ("more than it says", with_size(good.clone(), 0, BYTES - 1), Reject::Malformed),
        ("less than it says", with_size(padded(1), 0, BYTES + 1), Reject::Malformed),
        ("a block beyond the end", with_size(good.clone(), 1, BYTES), Reject::Malformed),
        ("other padding", [good.clone(), vec![1]].concat(), Reject::Malformed),
    ] {
        assert_eq!(expand(&wrong).err(), Some(reject), "{what}");
    }
}
