//! A batch that some replicas have accepted or executed, and that the next view does not choose.

use bftfs_fs::{Operation, ROOT, registry};
use bftfs_proto::config::CHECKPOINT_INTERVAL_SEQS;
use bftfs_proto::message::{Data, Message};
use bftfs_proto::replica::Fault;
use bftfs_proto::types::{ClientId, View};
use bftfs_sim::scripted::End::Machine;
use bftfs_sim::scripted::*;

use super::put_back;
use crate::liar::Liar;

/// The faulty primary shows a request to replicas 1 and 2, for number `seq`. Their votes are lost.
/// Returns its ticket.
fn accept_twice(net: &mut Net, seq: u64, operation: Operation, fast: bool) -> (Liar, u64) {
    let mount = net.mount(1);
    net.order_to(mount, seq - 1);
    let mut liar = Liar::take_over(net, 0);
    net.lose(|packet| match packet.message {
        Message::Prepare(_) => true,
        _ => packet.is_between_machines() && packet.from == Machine(2),
    });
    let ticket = net.submit(mount, operation);
    liar.propose(net, &[1, 2], &[&net.last_request(mount)], fast);
    net.run(MILLI);
    assert_eq!(net.hosts[1].replica.reached().0, seq - u64::from(!fast));
    (liar, ticket)
}

/// View 1 begins without a word of replica 2, so that the number of the liar's proposal is free.
/// Then nothing is lost any more.
pub(super) fn begin_without_it(net: &mut Net, liar: &Liar) {
    let others: Vec<usize> = (1..net.hosts.len()).collect();
    liar.leave(net, &others, 1, &[]);
    net.run(2 * MILLI);
    let chosen = net.last(|packet| match &packet.message {
        Message::NewView(begun) => Some((begun.view, begun.stable.0 + begun.chosen.len() as u64)),
        _ => None,
    });
    assert_eq!(chosen, Some((View(1), liar.seq.0 - 1)), "{}", net.summary());
    net.heal();
}

/// Whether the request of the batch is served in view 1, without a backup that forwards it.
fn is_served(net: &mut Net, fast: bool) -> bool {
    let (liar, ticket) = accept_twice(net, 2, mkdir(ROOT, "a"), fast);
    begin_without_it(net, &liar);
    assert_eq!(net.hosts[1].replica.undone(), u64::from(fast));
    net.lose(|packet| matches!(packet.message, Message::Data(Data::Request(_))));
    net.until(5 * SECOND, |net| net.outcomes.contains_key(&ticket))
        && net.hosts[1].replica.view() == View(1)
}

#[test]
fn a_request_of_an_undone_batch_is_proposed_again() {
    put_back(Fault::LoseUndone, |net| is_served(net, true));
}

#[test]
fn a_request_that_the_last_view_only_ordered_is_proposed_again() {
    put_back(Fault::LoseRequests, |net| is_served(net, false));
}

/// Otherwise correct replicas sign two states for one number.
#[test]
fn a_checkpoint_is_signed_only_when_it_is_decided() {
    put_back(Fault::EarlyCheckpoint, |net| {
        let (liar, _) = accept_twice(net, CHECKPOINT_INTERVAL_SEQS, mkdir(ROOT, "a"), true);
        begin_without_it(net, &liar);
        net.run(SECOND);
        assert_eq!(net.hosts[1].replica.undone(), 1);
        assert_eq!(net.hosts[3].replica.executed().0, CHECKPOINT_INTERVAL_SEQS);
        net.accused.is_empty()
    });
}

/// The links of a node follow the registry in this tree.
#[test]
fn links_see_no_revocation_that_is_undone() {
    put_back(Fault::ShowUndecided, |net| {
        let client = ClientId(3);
        let (liar, _) = accept_twice(net, 2, Operation::RevokeClient { client }, true);
        let seen = registry::client(net.hosts[1].replica.tree(), client);
        begin_without_it(net, &liar);
        assert_eq!(net.hosts[1].replica.undone(), 1);
        seen.is_none_or(|seen| seen.rule.is_some())
    });
}
