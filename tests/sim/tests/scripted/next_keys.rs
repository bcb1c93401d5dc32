//! A machine gets its next key before it knows that its epoch has ended.

use bftfs_proto::message::Message;
use bftfs_sim::scripted::End::Machine;
use bftfs_sim::scripted::*;

use super::admin::set;

/// It would count that signature, and be accused for the certificate.
#[test]
fn a_next_key_signs_no_checkpoint_of_the_former_one() {
    let net = &mut Net::new(4);
    let admin = net.mount(1);
    net.lose(|packet| matches!(packet.message, Message::Checkpoint(_)));
    net.call(admin, set(3, 3, Some(13))).unwrap();
    net.run(SECOND);
    let executed = net.hosts[3].replica.executed();
    net.sent.clear();
    net.restart(3, key(13));
    net.run(SECOND);
    assert!(executed.0 >= 128 && net.hosts[3].replica.executed() == executed);
    for packet in net.sent.iter().filter(|packet| packet.from == Machine(3)) {
        if let Message::Checkpoint(claim) = &packet.message {
            assert_eq!(net.cluster.verify_checkpoint(claim), Ok(()), "{claim:?}");
        }
    }
}
