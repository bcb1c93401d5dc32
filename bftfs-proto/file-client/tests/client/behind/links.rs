//! A mount acknowledges what its link carries, and calls wait as long as the replicas answer.

use std::collections::VecDeque;

use bftfs_fs::{Call, Ino, Operation, Outcome, RETURN_NANOS_MAX, ROOT, Response, decode_outcome};
use bftfs_proto::client::Failure;
use bftfs_proto::config::BULK_BYTES;

use crate::harness::{create, mkdir, name, root, write};
use crate::rig::{ALL, Rig, SECOND};

/// Bytes a second that a link of 1 Mbit/s carries to each of four replicas.
const MBIT: u64 = 1_000_000 / 8 / 4;
const TICK: u64 = SECOND / 200;

/// A mount with a file in a delegated directory, behind a link that small requests pass at once.
struct Link {
    rig: Rig,
    file: Ino,
    /// Bytes a second; 0 if nothing passes.
    rate: u64,
    /// Large requests, with the bytes of each that are left.
    queue: VecDeque<(usize, u64)>,
    small: Vec<usize>,
    /// The first request that has not reached the link.
    next: usize,
    /// Bytes of writes that have returned.
    acknowledged: u64,
    /// Bytes of all requests.
    sent: u64,
}

impl Link {
    fn new(rate: u64) -> Self {
        let mut rig = Rig::with_memory(1, u64::MAX);
        let top = rig.ino(0, mkdir(ROOT, "top", 0o755));
        let file = rig.ino(0, create(top, "file", 0o644));
        assert_eq!(rig.flush(0, file), Ok(Response::Done));
        rig.hold(ALL);
        rig.host.checked = false;
        let (queue, small, next) = (VecDeque::new(), Vec::new(), rig.requests.len());
        Self { rig, file, rate, queue, small, next, acknowledged: 0, sent: 0 }
    }

    fn tick(&mut self) {
        self.rig.now += TICK;
        for request in self.next..self.rig.requests.len() {
            let bytes = self.rig.requests[request].encoded.len();
            (self.sent, self.next) = (self.sent + bytes as u64, request + 1);
            match bytes {
                0..=BULK_BYTES => self.small.push(request),
                _ => self.queue.push_back((request, bytes as u64)),
            }
        }
        let mut arrived = if self.rate > 0 { std::mem::take(&mut self.small) } else { Vec::new() };
        let mut bytes = self.rate * TICK / SECOND;
        while let Some((request, left)) = self.queue.pop_front_if(|it| it.1 <= bytes) {
            bytes -= left;
            arrived.push(request);
        }
        self.queue.front_mut().into_iter().for_each(|(_, left)| *left -= bytes);
        arrived.into_iter().for_each(|request| self.rig.deliver(request));
        self.rig.settle();
    }

    fn begin(&mut self, operation: Operation) -> u64 {
        self.rig.begin(0, operation)
    }

    /// Makes a file that is not delegated.
    fn outside(&mut self) -> Ino {
        self.rig.host.make(create(ROOT, "outside", 0o644)).ino
    }

    fn end(&mut self, ticket: u64) -> Result<Outcome, Failure> {
        loop {
            if let Some(result) = self.rig.result(ticket) {
                return result;
            }
            self.tick();
        }
    }

    /// Writes for so long. Returns the most bytes that were acknowledged and not at the replicas.
    fn write(&mut self, bytes: usize, nanos: u64) -> u64 {
        let (end, mut most) = (self.rig.now + nanos, 0);
        while self.rig.now < end {
            let ticket = self.begin(write(self.file, 0, vec![7; bytes]));
            assert!(self.end(ticket).unwrap().is_ok());
            self.acknowledged += bytes as u64;
            most = most.max(self.rig.files(0).status().unsent_bytes);
        }
        most
    }
}

#[test]
fn a_mount_acknowledges_what_its_link_carries_in_about_a_second_and_keeps_the_link_busy() {
    for (mbit, bytes) in
        [(1, 4 << 10), (1, 1 << 20), (20, 128 << 10), (50, 1 << 20), (200, 64 << 10)]
    {
        let mut link = Link::new(mbit * MBIT);
        let (most, took) = (link.write(bytes, 20 * SECOND), link.rig.now);
        assert!(most <= link.rate * 2, "{mbit} Mbit/s, writes of {bytes}: {most} bytes unsent");
        let carried = link.rate * took / SECOND;
        assert!(link.acknowledged >= carried * 3 / 4, "{mbit} Mbit/s, writes of {bytes}");
        assert_eq!(link.rig.mounts[0].lost, 0);
    }
}

#[test]
fn a_mount_begins_small_and_again_after_a_pause() {
    let mut link = Link::new(MBIT);
    assert!(link.write(1024, SECOND / 2) <= 32 << 10);
    link.rate = 400 * MBIT;
    assert!(link.write(64 << 10, 2 * SECOND) > 4 << 20);
    (0..3 * SECOND / TICK).for_each(|_| link.tick());
    link.rate = MBIT;
    assert!(link.write(1024, SECOND / 2) <= 32 << 10);
}

#[test]
fn a_flush_outlasts_its_patience_while_a_link_that_slowed_fiftyfold_carries_the_log() {
    let mut link = Link::new(50 * MBIT);
    link.write(1 << 20, 5 * SECOND);
    link.rate = MBIT;
    let (began, ticket) = (link.rig.now, link.rig.begin_flush(0, ROOT));
    assert_eq!(link.end(ticket), Ok(Ok(Response::Done)));
    let took = link.rig.now - began;
    assert!((30 * SECOND..RETURN_NANOS_MAX / 2).contains(&took), "{took} ns");
}

#[test]
fn without_a_quorum_every_call_that_waits_for_the_log_fails_in_time() {
    let mut link = Link::new(0);
    let file = link.file;
    let (began, large) = (link.rig.now, write(file, 0, vec![7; 100_000]));
    let tickets = [
        link.begin(large.clone()),
        link.begin(large),
        link.rig.begin_flush(0, file),
        link.begin(create(ROOT, "elsewhere", 0o644)),
        link.begin(Operation::Statfs),
        link.begin(crate::harness::rmdir(ROOT, "top")),
    ];
    assert_eq!(tickets.map(|ticket| link.end(ticket)), [const { Err(Failure::Deadline) }; 6]);
    assert!((30 * SECOND..31 * SECOND).contains(&(link.rig.now - began)));
    // What was executed is still sent, and nothing else.
    link.rate = 100 * MBIT;
    let ticket = link.rig.begin_flush(0, file);
    assert_eq!(link.end(ticket), Ok(Ok(Response::Done)));
    assert_eq!((link.rig.host.names(ROOT).len(), link.sent / 100_000), (1, 1));
}

#[test]
fn a_call_that_is_withdrawn_while_it_waits_is_not_executed() {
    let mut link = Link::new(MBIT);
    link.begin(write(link.file, 0, "text"));
    let ticket = link.begin(create(ROOT, "elsewhere", 0o644));
    link.rig.step(0, |client, _, _| client.withdraw(ticket));
    assert_eq!(link.end(ticket), Err(Failure::Deadline));
    (0..SECOND / TICK).for_each(|_| link.tick());
    assert_eq!((link.rig.unsent(0), link.rig.host.names(ROOT).len()), (0, 1));
}

#[test]
fn small_changes_are_sent_once() {
    let mut link = Link::new(1000 * MBIT);
    let (top, mut bytes) = (Ino(link.file.0 - 1), 0);
    for at in 0..10_000 {
        let operation = create(top, &format!("{at:0100}"), 0o644);
        bytes += Call { credentials: root(), operation: operation.clone() }.encode().len() as u64;
        let ticket = link.begin(operation);
        link.end(ticket).unwrap().unwrap();
    }
    let ticket = link.rig.begin_flush(0, ROOT);
    link.end(ticket).unwrap().unwrap();
    assert!(link.sent < bytes * 5 / 4, "{} bytes for {bytes}", link.sent);
}

#[test]
fn writes_that_come_at_once_wait_as_long_as_the_link_carries_those_before_them() {
    for is_delegated in [true, false] {
        let mut link = Link::new(MBIT);
        let file = if is_delegated { link.file } else { link.outside() };
        let tickets: Vec<_> =
            (0..128).map(|_| link.begin(write(file, 0, vec![7; 1 << 16]))).collect();
        for ticket in tickets {
            assert!(link.end(ticket).is_ok(), "delegated: {is_delegated}, write {ticket}");
        }
        assert!(link.rig.now > 250 * SECOND);
    }
}

#[test]
fn a_log_does_not_queue_behind_many_large_writes_to_other_files() {
    let mut link = Link::new(4 * MBIT);
    let outside = link.outside();
    link.begin(write(link.file, 0, "first"));
    (0..32).for_each(|_| _ = link.begin(write(outside, 0, vec![7; 1_000_000])));
    link.tick();
    (0..2).for_each(|_| _ = link.begin(write(link.file, 0, vec![7; BULK_BYTES + 1])));
    let (began, ticket) = (link.rig.now, link.rig.begin_flush(0, ROOT));
    assert_eq!(link.end(ticket), Ok(Ok(Response::Done)));
    assert!(link.rig.now - began < 20 * SECOND, "two of them take 16 s");
}

#[test]
fn the_result_of_a_change_that_was_executed_and_timed_out_comes_late() {
    let mut link = Link::new(0);
    let (outside, top) = (link.outside(), Ino(link.file.0 - 1));
    link.begin(write(outside, 0, vec![7; 1_000_000]));
    let ticket = link.begin(Operation::Unlink { parent: top, name: name("file"), keep: true });
    assert_eq!(link.end(ticket), Err(Failure::Deadline));
    let late: Vec<_> = link.rig.mounts[0].late.iter().map(decode_outcome).collect();
    assert_eq!(late, [Ok(Ok(Response::Removed { kept: Some(link.file) }))]);
}
