//! What a replica reports is ordered, although no other replica waits for it.

use bftfs_proto::message::{Data, Message, Status};
use bftfs_sim::scripted::End::Machine;
use bftfs_sim::scripted::*;

use super::admin::{awaited, set};

/// Without that report no other replica can be changed, so a faulty primary would stay for good.
#[test]
pub(crate) fn a_primary_that_ignores_the_report_of_a_successor_is_replaced() {
    let net = &mut Net::new(4);
    let admin = net.mount(1);
    net.hosts[3].runs = false;
    net.start(3, key(13), Vec::new());
    net.lose(|packet| {
        packet.to == Machine(0) && matches!(packet.message, Message::Data(Data::Request(_)))
    });
    net.call(admin, set(3, 3, Some(13))).unwrap();
    assert!(net.until(10 * SECOND, |net| net.hosts[1].replica.members().generation == 1));
    assert_eq!(net.hosts[1].replica.status().primary, 0, "the script has it lead the next epoch");
    net.run(10 * SECOND);
    assert_eq!(awaited(net, admin), None, "{}", net.summary());
}

#[test]
fn a_successor_that_has_left_the_view_alone_reports_that_it_votes() {
    let net = &mut Net::new(4);
    let admin = net.mount(1);
    net.hosts[3].runs = false;
    let new = net.start(3, key(13), Vec::new());
    net.lose(move |packet| {
        packet.to == Machine(new) && matches!(packet.message, Message::NewView(_))
    });
    net.call(admin, set(3, 3, Some(13))).unwrap();
    assert!(net.until(10 * SECOND, |net| net.hosts[new].replica.status().suspects));
    // Replica 2 is faulty, and tells it alone that it suspects the primary, too.
    let status = net.last(|packet| match &packet.message {
        Message::Status(status) if packet.from == Machine(2) => Some(status.clone()),
        _ => None,
    });
    let status = Status { suspects: true, ..status.unwrap() };
    net.say(Machine(2), Machine(new), Message::Status(status));
    net.run(10 * SECOND);
    assert!(net.hosts[new].replica.view() > net.hosts[1].replica.view(), "{}", net.summary());
    assert_eq!(awaited(net, admin), None, "{}", net.summary());
}
