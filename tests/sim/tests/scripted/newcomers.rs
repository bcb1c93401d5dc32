//! A new machine, which does not know yet that its replica had another key, and lacks the state.

use bftfs_fs::{Operation, ROOT};
use bftfs_proto::engine::Input;
use bftfs_proto::message::{Data, Message};
use bftfs_proto::types::ReplicaId;
use bftfs_sim::scripted::End::Machine;
use bftfs_sim::scripted::*;

use super::admin::{recovered, set};

/// Replica 2 is down, so the old machine of replica 3 signs a change of the view after batch `seq`,
/// and any checkpoint before. So many `messages` of replica 1 bear these signatures. They reach the
/// successor before the proof of the change does.
fn accuses_nobody(seq: u64, messages: usize) {
    let net = &mut Net::new(4);
    let admin = net.mount(1);
    net.hosts[2].runs = false;
    net.order_to(admin, seq);
    [0, 3].into_iter().for_each(|at| net.step(at, Input::Rotate));
    net.run(MILLI);
    let old = net.sent.iter().filter(|packet| (packet.from, packet.to) == (Machine(1), Machine(0)));
    let old = old.map(|packet| packet.message.clone()).filter(|message| match message {
        Message::ViewChange(it) => it.certificate.iter().any(|by| by.replica == ReplicaId(3)),
        Message::NewView(it) => it.changes.iter().any(|by| by.replica == ReplicaId(3)),
        _ => false,
    });
    let mut old: Vec<Message> = old.collect();
    old.dedup();
    assert_eq!(old.len(), messages);
    net.call(admin, set(3, 3, Some(13))).unwrap();
    assert!(net.until(10 * SECOND, |net| net.hosts[1].replica.members().generation == 1));
    let new = net.start(3, key(13), recovered());
    net.lose(move |packet| packet.to == Machine(new));
    old.into_iter().for_each(|message| net.say(Machine(1), Machine(new), message));
    net.run(MILLI);
    assert_eq!(net.accused, []);
    let refused = net.hosts[new].replica.status().rejects;
    assert_eq!(refused, [("Stale".to_owned(), messages as u64)].into(), "it cannot judge them");
}

#[test]
fn a_new_machine_accuses_nobody_for_a_view_change_of_its_predecessor() {
    accuses_nobody(1, 1);
}

#[test]
fn a_new_machine_accuses_nobody_for_a_checkpoint_of_its_predecessor() {
    accuses_nobody(128, 2);
}

/// Nothing is decided until the new machine has the state, whoever is the primary. Each view that
/// is tried meanwhile doubles the time that the silent replica can waste as primary afterwards.
#[test]
fn the_view_timeout_does_not_grow_while_a_quorum_waits_for_a_state() {
    for seconds in [4, 8, 16, 32] {
        let net = &mut Net::new(4);
        let admin = net.mount(1);
        for number in 0..60 {
            let (name, target) = (number.to_string().into(), format!("{number:4000}").into());
            net.call(admin, Operation::Symlink { parent: ROOT, name, target }).unwrap();
        }
        net.call(admin, set(3, 3, Some(13))).unwrap();
        assert!(net.until(10 * SECOND, |net| net.hosts[1].replica.members().generation == 1));
        net.hosts[0].runs = false;
        let new = net.start(3, key(13), Vec::new());
        let is_block = move |packet: &Packet| {
            packet.to == Machine(new) && matches!(packet.message, Message::Data(Data::Block(..)))
        };
        net.lose(is_block);
        let ticket = net.submit(admin, mkdir(ROOT, "waits"));
        for _ in 0..seconds {
            net.run(SECOND);
            let block = net.last(|packet| is_block(packet).then(|| packet.clone())).unwrap();
            net.say(block.from, block.to, block.message);
        }
        assert!(net.hosts[new].replica.is_transferring());
        net.heal();
        assert!(net.until(5 * SECOND, |net| net.hosts[new].transfers == 1));
        let is_answered = net.until(4 * SECOND, |net| net.outcomes.contains_key(&ticket));
        assert!(is_answered, "after a transfer of {seconds} s{}", net.summary());
        let millis = net.hosts[1].replica.status().view_timeout_ms;
        assert!(millis <= 2000, "after a transfer of {seconds} s{}", net.summary());
    }
}
