//! The limits that a correct primary keeps to and a backup enforces.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use bftfs_proto::config::{BATCH_BYTES_MAX, OPERATION_BYTES_MAX, REQUEST_HEADER_BYTES_MAX};
use bftfs_proto::engine::Record;
use bftfs_proto::message::{Batch, Body, Message, PrePrepare, Request};
use bftfs_proto::types::{Seq, SessionId, SlotIndex};
use proptest::collection::vec;
use proptest::prelude::*;

use super::support::*;

/// The first operation of client 1 in a slot of session 1, of this size.
fn sized(slot: u16, bytes: usize) -> Request {
    signed(1, Body::Operation(SessionId(1), SlotIndex(slot), 1, vec![7; bytes].into()))
}

/// Whether backup 1 accepts a batch of operations of these sizes, and whether it suspects the
/// primary.
fn judged(sizes: &[usize], bodies_last: bool) -> (bool, bool) {
    let mut node = Node::new(1);
    let requests: Vec<Request> = (0..).zip(sizes).map(|(slot, size)| sized(slot, *size)).collect();
    let batch = batch(&requests.iter().collect::<Vec<_>>());
    let mut outputs = Vec::new();
    if bodies_last {
        outputs.extend(node.receive(replica(0), &pre_prepare(1, &batch)));
    }
    requests.iter().for_each(|request| outputs.extend(node.ask(request)));
    if !bodies_last {
        outputs.extend(node.receive(replica(0), &pre_prepare(1, &batch)));
    }
    let accepted = outputs.iter().any(|out| matches!(out, Out::Append(Record::Accepted { .. })));
    let suspects =
        outputs.iter().any(|out| matches!(out, Out::Send(_, Message::Status(s), _) if s.suspects));
    (accepted, suspects)
}

#[test]
fn an_oversized_batch_is_refused_and_its_primary_suspected() {
    let half = BATCH_BYTES_MAX / 2 - REQUEST_HEADER_BYTES_MAX;
    for bodies_last in [false, true] {
        assert_eq!(judged(&[half, half], bodies_last), (true, false), "just fits");
        assert_eq!(judged(&[half, half + 1], bodies_last), (false, true), "one byte more");
        assert_eq!(judged(&[OPERATION_BYTES_MAX; 18], bodies_last), (false, true));
        assert_eq!(judged(&[OPERATION_BYTES_MAX], bodies_last), (true, false), "one fits alone");
    }
}

#[test]
fn a_batch_is_accepted_once_it_is_within_the_pipeline() {
    let mut node = Node::new(1);
    let empty = batch(&[]);
    let votes = |outputs: &[Out]| -> Vec<u64> {
        let votes = outputs.iter().filter_map(|out| match out {
            Out::Send(_, Message::Prepare(votes), _) => Some(votes),
            _ => None,
        });
        votes.flatten().map(|vote| vote.seq.0).collect()
    };
    // A primary proposes the fifth batch after executing the first.
    for seq in [6, 5, L] {
        assert_eq!(node.receive(replica(0), &pre_prepare(seq, &empty)), []);
    }
    let outputs: Vec<Out> = (1..=4).flat_map(|seq| node.propose(seq, &empty)).collect();
    assert_eq!(votes(&outputs), [1, 2, 3, 4]);
    let second = node.receive(replica(2), &prepare(2, &empty));
    assert_eq!(votes(&second), [], "the first is not prepared");
    let first = node.receive(replica(2), &prepare(1, &empty));
    assert_eq!(votes(&first), [5, 6]);
    // The votes of w others are enough: one of them is correct and has got there.
    node.receive(replica(2), &prepare(L, &empty));
    let vouched = node.receive(replica(3), &prepare(L, &empty));
    assert_eq!(votes(&vouched), [L]);
}

/// Whether backup 1 suspects a primary that lets each request wait for this long. With `far`, the
/// primary proposes an empty batch at the end of the window before each request.
fn suspects_after_waits_of(nanos: u64, far: bool) -> bool {
    let mut node = Node::new(1);
    node.now = at(3_000_000_000);
    let mut ahead: Option<(u64, Batch)> = None;
    let mut seq = 0;
    for nonce in 1..60 {
        let last = node.replica.stable().0 + L;
        if far && ahead.is_none() {
            let nothing = Batch { requests: vec![], time: node.now.wall };
            node.propose(last, &nothing);
            ahead = Some((last, nothing));
        }
        let request = open(1, nonce);
        node.ask(&request);
        let until = node.now.mono.0 + nanos;
        while node.replica.poll_timeout().is_some_and(|due| due.0 < until) {
            let outputs = node.tick();
            let suspects = |o: &Out| matches!(o, Out::Send(_, Message::Status(s), _) if s.suspects);
            if outputs.iter().any(suspects) {
                return true;
            }
        }
        node.now = at(until);
        seq += 1;
        node.order_on(seq, &[&request]);
        if let Some((_, nothing)) = ahead.take_if(|(at, _)| *at == seq + 1) {
            seq += 1;
            node.decide_on(seq, &nothing);
        }
        assert_eq!(node.replica.executed(), Seq(seq));
    }
    false
}

#[test]
fn empty_batches_do_not_hide_a_slow_primary() {
    for far in [false, true] {
        assert!(!suspects_after_waits_of(10_000_000, far), "fast enough");
        assert!(suspects_after_waits_of(200_000_000, far), "far ahead: {far}");
    }
}

/// The words in backticks.
fn quoted(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2)
}

#[test]
fn the_table_of_limits_is_complete() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let read = |path: PathBuf| std::fs::read_to_string(&path).expect("a file of the repository");
    let config = read(root.join("src/config.rs"));
    let limits = config.lines().filter_map(|line| {
        line.strip_prefix("pub const ").or_else(|| line.strip_prefix("pub(crate) const "))
    });
    let limits: BTreeSet<&str> = limits.filter_map(|line| Some(line.split_once(':')?.0)).collect();

    let comment = config.split("\n\n").next().expect("the module has a comment");
    let cells = comment.split("//! - ").skip(1).filter_map(|item| item.split_once(':'));
    let (named, checks): (Vec<&str>, Vec<&str>) = cells.unzip();
    let named: BTreeSet<&str> = named.into_iter().flat_map(quoted).collect();
    assert_eq!(named, limits, "the comment of config.rs names all its limits");

    let sources = ["frame", "message", "replica"].map(|file| root.join(format!("src/{file}.rs")));
    let parts = std::fs::read_dir(root.join("src/replica")).expect("it is there");
    let parts = parts.map(|entry| entry.expect("it can be read").path()).filter(|p| p.is_file());
    let code: String = sources.into_iter().chain(parts).map(read).collect();
    for check in checks.into_iter().flat_map(quoted) {
        assert!(code.contains(&format!("fn {check}(")), "there is no function {check}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 32, ..ProptestConfig::default() })]

    /// Backups accept everything that a correct primary proposes, whatever the load.
    #[test]
    fn proposals_are_within_the_limits(
        sizes in vec(prop_oneof![0..2000_usize, 0..=OPERATION_BYTES_MAX], 1..24),
    ) {
        let (mut primary, mut backup) = (Node::new(0), Node::new(1));
        let mut proposed: Vec<PrePrepare> = Vec::new();
        let mut note = |outputs: Vec<Out>| {
            for out in outputs {
                if let Out::Send(_, Message::PrePrepare(proposal), _) = out {
                    proposed.push(proposal);
                }
            }
        };
        // The pipeline is full, so the other requests are collected.
        let requests = (0..).zip(&sizes).map(|(slot, size)| sized(slot, *size));
        let requests: Vec<Request> = (0..4).map(|nonce| open(2, nonce)).chain(requests).collect();
        for request in &requests {
            note(primary.ask(request));
            for out in backup.ask(request) {
                if let Out::Send(_, offers @ Message::Offers(_), _) = out {
                    (1..4).for_each(|by| note(primary.receive(replica(by), &offers)));
                }
            }
        }
        for seq in 1..=3 {
            let first = batch(&[&requests[seq - 1]]);
            let seq = seq as u64;
            for (from, vote) in [
                (1, prepare(seq, &first)),
                (2, prepare(seq, &first)),
                (1, commit(seq, &first)),
                (2, commit(seq, &first)),
            ] {
                note(primary.receive(replica(from), &vote));
            }
        }
        prop_assert!(proposed.len() > 4);
        for proposal in proposed {
            backup.receive(replica(0), &Message::PrePrepare(proposal));
        }
        prop_assert_eq!(backup.rejects(), []);
    }
}
