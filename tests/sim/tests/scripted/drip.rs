//! A Byzantine replica sends a lagging one the blocks of an old state, one every 99 ms. The lagging
//! replica still fetches the newest state from the others, and soon.

use std::collections::BTreeSet;

use bftfs_fs::{Ino, Operation, ROOT, Response};
use bftfs_proto::Digest;
use bftfs_proto::engine::Record;
use bftfs_proto::message::{Checkpoint, Data, Message, StateRoot};
use bftfs_sim::scripted::End::Machine;
use bftfs_sim::scripted::*;
use bftfs_state::{Children, Source as _, block_children};

/// The blocks in which the two states differ.
const BLOCKS: u64 = 600;
const LAGGARD: usize = 1;
const LIAR: usize = 3;

/// Gives each block of a file new contents, and lets so many checkpoints pass. Returns the last.
fn rewrite(net: &mut Net, ino: Ino, checkpoints: u64) -> (Vec<Checkpoint>, StateRoot) {
    let version = net.nanos;
    for block in 0..BLOCKS {
        let data = [version, block].map(u64::to_be_bytes).concat().repeat(40).into();
        let ticket =
            net.submit(0, Operation::Write { ino, offset: block << 15, append: false, data });
        if block % 20 == 19 {
            net.wait(ticket).unwrap().unwrap();
        }
    }
    let (reached, interval) = (net.hosts[0].replica.reached().0, net.cluster.checkpoint_interval);
    net.order_to(0, (reached / interval + checkpoints) * interval);
    let stable = net.hosts[0].records.iter().rev().find_map(|record| match record {
        Record::Stable(certificate, root) => Some((certificate.clone(), *root)),
        _ => None,
    });
    stable.filter(|(_, root)| root.seq.0 >= reached).expect("it has become stable")
}

/// The blocks of a checkpoint, each page before its children.
fn blocks_of(host: &Server, root: StateRoot) -> Vec<Digest> {
    let (mut pages, mut blocks) = (vec![root.sessions, root.service], Vec::new());
    while let Some(page) = pages.pop() {
        blocks.push(page);
        match block_children(&page, &host.blocks.get(&page).unwrap()).unwrap() {
            Children::Pages(children) => pages.extend(children),
            Children::Values(values) => blocks.extend(values),
        }
    }
    blocks
}

#[test]
fn a_slow_transfer_of_an_old_state_does_not_delay_the_newest() {
    let net = &mut Net::new(4);
    net.lose(|packet| packet.concerns(LAGGARD));
    net.mount(1);
    let (parent, name) = (ROOT, "file".into());
    let create =
        Operation::Create { parent, name, mode: 0o644, exclusive: true, mask: 0, truncate: false };
    let Ok(Response::Attributes(file)) = net.call(0, create) else { panic!() };
    let (old_claims, old) = rewrite(net, file.ino, 1);
    let (claims, newest) = rewrite(net, file.ino, 3);

    // Correct replicas no longer have the old state. All else that the laggard hears is scripted.
    let kept = BTreeSet::from_iter(blocks_of(&net.hosts[0], newest));
    net.hosts[LIAR].runs = false;
    net.lose(move |packet| match &packet.message {
        Message::Data(Data::Block(digest, _)) => !kept.contains(digest),
        _ => packet.to == Machine(LAGGARD),
    });
    let tell = |net: &mut Net, from, data| {
        net.say(Machine(from), Machine(LAGGARD), Message::Data(data));
    };

    // It learns that it lags, and the Byzantine replica is the first to offer a state.
    for claim in &claims {
        let from = Machine(claim.replica.0 as usize);
        net.say(from, Machine(LAGGARD), Message::Checkpoint(claim.clone()));
    }
    let has_begun = (0..2000).any(|_| {
        tell(net, LIAR, Data::Stable(old_claims.clone(), old));
        net.until(MILLI, |net| net.hosts[LAGGARD].replica.is_transferring())
    });
    assert!(has_begun);

    let mut dripping = blocks_of(&net.hosts[LIAR], old).into_iter();
    for millis in 0..2000 {
        if millis % 100 == 50 {
            tell(net, 0, Data::Stable(claims.clone(), newest));
        }
        // Just before the timeout, so that there is always some progress.
        if millis % 99 == 0 {
            let digest = dripping.next().expect("the old state takes a minute");
            tell(net, LIAR, Data::Block(digest, net.hosts[LIAR].blocks.get(&digest).unwrap()));
        }
        net.run(MILLI);
    }
    assert_eq!(net.hosts[LAGGARD].replica.executed(), newest.seq, "it still fetches the old state");
}
