//! A holder that is never nudged loses its delegations, and the changes that it has not sent.

use bftfs_fs::Errno;
use bftfs_proto::message::Message;
use bftfs_sim::scripted::End::{Machine, Mount};
use bftfs_sim::scripted::*;
use bytes::Bytes;

/// The nudges of the correct replicas arrive 20 ms apart. Replica 3 sends many others in between.
#[test]
fn a_faulty_replica_does_not_displace_the_nudges_of_the_others() {
    let net = &mut Net::new(4);
    let (holder, other) = (net.mount(1), net.mount(2));
    let (top, _) = net.work_alone(holder);
    net.rule(|packet| match (packet.from, &packet.message) {
        (Machine(3), Message::Nudge(..)) => Routing::Lose,
        (Machine(at), Message::Nudge(..)) => Routing::Delay((at as u64 + 1) * 20 * MILLI),
        _ => Routing::Pass,
    });
    assert_eq!(net.call(other, mkdir(top, "other")), Err(Errno::EBUSY));
    let session = net.users[holder].host.client.session().unwrap();
    for _ in 0..8 {
        for about in 0..1100_u32 {
            let nudge = Message::Nudge(session, Bytes::copy_from_slice(&about.to_le_bytes()));
            net.say(Machine(3), Mount(holder), nudge);
        }
        net.run(10 * MILLI);
    }
    assert_eq!(net.users[holder].host.client.stats().nudges, 1);
}
