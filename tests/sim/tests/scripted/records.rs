//! A holder copies the records of its delegation.

use bftfs_fs::{Ino, Operation};
use bftfs_proto::message::{Message, Phase, Tag};
use bftfs_sim::scripted::*;
use bytes::Bytes;

#[test]
fn records_depend_on_an_undecided_log() {
    let net = &mut Net::new(4);
    let holder = net.mount(1);
    let (top, mut log) = net.work_alone(holder);
    let Operation::Log { returned, .. } = &mut log else { panic!("{log:?}") };
    returned.clear();
    net.lose(|packet| matches!(packet.message, Message::Commit(_)));
    net.call(holder, log).unwrap();
    for of in [None, Some(Ino(top.0 + 1))] {
        net.call(holder, Operation::Records { top, of, after: Bytes::new() }).unwrap();
        let reply = net.last_reply(1, holder);
        assert!(matches!(reply.tag, Tag::Read(..)), "{reply:?}");
        assert!(matches!(reply.basis.phase, Phase::Prepared(_)), "{of:?}: {reply:?}");
    }
}
