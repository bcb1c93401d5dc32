//! Answers that wait behind bulk on a slow link are not asked for again and again.

use super::*;

const PIECE: &[u8] = &[7; 64 << 10];
/// The time in which the slow link brings a piece, and 1 MiB.
const PIECE_NANOS: u64 = SECOND / 10;
const MIB_NANOS: u64 = 16 * PIECE_NANOS;

/// Submits a read, for which these replicas send the digest and the size. Returns its replier.
fn announce(mount: &mut Mount, number: u64, size: u32, by: &[u32]) -> u32 {
    let (operation, deadline) = (Bytes::from_static(GET), mount.now.mono.after(20 * SECOND));
    let submit = ClientInput::Submit { ticket: number, operation, how: How::Read, deadline };
    mount.client.handle(mount.now, submit);
    let Some(ClientOutput::Send { message: Message::Read(read), .. }) = mount.client.poll_output()
    else {
        panic!("the read is not sent");
    };
    let (digest, promise) = (reading(PIECE, 7).digest(&id()), Promise::default());
    let (tag, basis) = (read_tag(number), Basis::DECIDED);
    let reply = Message::Reply(Reply { tag, basis, digest, answer: None, size, promise });
    by.iter().for_each(|by| drop(mount.receive(*by, &reply)));
    read.replier.0
}

/// A client that has read three pieces. `deliver` gives the sender of each and its time, by the
/// number of the read and its replier.
fn after_pieces(deliver: impl Fn(u64, u32) -> (u32, u64)) -> Mount {
    let mut mount = Mount::new();
    for number in 1..=3 {
        let (by, took) = deliver(number, announce(&mut mount, number, 64 << 10, &[0, 1, 2]));
        mount.now = at(mount.now.mono.0 + took);
        let answer = reply(read_tag(number), reading(PIECE, 7));
        assert_eq!(mount.receive(by, &answer), [done(number, PIECE)]);
    }
    mount
}

/// The times of the first two retries of a read of 1 MiB that these replicas announce.
fn retries(mut mount: Mount, by: &[u32]) -> [u64; 2] {
    let since = mount.now.mono.0;
    announce(&mut mount, 4, 1 << 20, by);
    [(); 2].map(|()| {
        while mount.tick().is_empty() {}
        mount.now.mono.0 - since
    })
}

#[test]
fn the_time_of_small_pieces_tells_that_of_a_large_one() {
    let [first, second] = retries(after_pieces(|_, replier| (replier, PIECE_NANOS)), &[0, 1, 2]);
    assert!((MIB_NANOS..4 * MIB_NANOS).contains(&first), "{first} ns");
    assert_eq!(second, 2 * first, "two copies take twice as long");
}

#[test]
fn a_read_whose_last_vote_is_the_bulk_is_not_ordered_before_that_can_arrive() {
    let [first, _] = retries(after_pieces(|_, replier| (replier, PIECE_NANOS)), &[1, 2]);
    assert!(first > MIB_NANOS, "{first} ns");
}

#[test]
fn half_of_the_time_until_the_deadline_is_left_for_retries() {
    let [first, _] = retries(after_pieces(|_, replier| (replier, SECOND)), &[1, 2]);
    assert_eq!(first, 10 * SECOND);
}

#[test]
fn one_replica_does_not_set_the_pace() {
    let one_is_slow = |number, replier| (replier, if number == 1 { SECOND } else { 1000 });
    let [first, _] = retries(after_pieces(one_is_slow), &[0, 1, 2]);
    assert!(first < SECOND / 10, "{first} ns");
}

#[test]
fn the_wait_for_a_replica_that_withholds_is_not_the_pace_of_the_link() {
    let another_sends = |_, replier| ((replier + 1) % 4, PIECE_NANOS);
    let [first, _] = retries(after_pieces(another_sends), &[0, 1, 2]);
    assert!(first < SECOND / 2, "{first} ns");
}
