//! A client that answers recalls slowly.

use bftfs_fs::{Errno, ROOT, Response};
use bftfs_proto::message::Message;
use bftfs_sim::scripted::End::Mount;
use bftfs_sim::scripted::*;

/// It has its promises before it makes anybody wait, and takes 400 ms for each recall.
#[test]
fn a_slow_client_with_many_promises_makes_others_wait_for_only_a_part_of_the_time() {
    let net = &mut Net::new(4);
    let (writer, slow) = (net.mount(1), net.mount_with(2, key(102), true));
    let mut make = |name: u32| match net.call(writer, mkdir(ROOT, &name.to_string())) {
        Ok(Response::Attributes(attributes)) => attributes.ino,
        other => panic!("{other:?}"),
    };
    let directories: Vec<_> = (0..40).map(&mut make).collect();
    for directory in &directories {
        assert_eq!(net.call(slow, lookup(*directory, "a")), Err(Errno::ENOENT));
    }
    net.rule(move |packet| match packet.message {
        Message::Dropped(..) if packet.from == Mount(slow) => Routing::Delay(400 * MILLI),
        _ => Routing::Pass,
    });
    let began = net.nanos;
    directories.iter().for_each(|directory| drop(net.call(writer, mkdir(*directory, "a"))));
    assert!(net.nanos - began < 3 * SECOND, "40 calls took {} ms", (net.nanos - began) / MILLI);
}
