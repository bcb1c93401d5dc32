//! Replicas that lag learn what was decided, and nothing else.

use bftfs_fs::ROOT;
use bftfs_proto::message::{Data, Message};
use bftfs_proto::replica::Fault;
use bftfs_sim::scripted::End::Machine;
use bftfs_sim::scripted::*;
use bftfs_state::Source as _;

use super::put_back;
use crate::catch_up::{begin_transfer, fall_behind};
use crate::liar::Liar;

/// The primary misleads replica 3, and does not answer.
#[test]
fn a_backup_that_was_misled_needs_the_decisions_of_the_others() {
    put_back(Fault::HideDecided, |net| {
        let mount = net.mount(1);
        let mut liar = Liar::take_over(net, 0);
        let ticket = net.submit(mount, mkdir(ROOT, "a"));
        liar.propose(net, &[3], &[], false);
        liar.order(net, &[1, 2], &[&net.last_request(mount)]);
        net.until(SECOND, |net| net.outcomes.contains_key(&ticket))
    });
}

/// Replica 3 fetches a state, and a faulty one is the first to send a block.
#[test]
fn a_forged_block_is_not_kept() {
    put_back(Fault::AnyBlock, |net| {
        fall_behind(net, 130);
        let (asked, digest) = begin_transfer(net);
        net.say(asked, Machine(3), Message::Data(Data::Block(digest, "forged".into())));
        net.run(MILLI);
        net.hosts[3].blocks.get(&digest).is_none()
    });
}
