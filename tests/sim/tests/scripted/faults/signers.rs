//! A faulty replica has helped to certify the end of an epoch, and falls silent. The others depend
//! on the one correct replica that has the proof, or that can get to the state.

use bftfs_fs::ROOT;
use bftfs_proto::message::Message;
use bftfs_proto::replica::Fault;
use bftfs_proto::types::Seq;
use bftfs_sim::scripted::End::Machine;
use bftfs_sim::scripted::*;
use bftfs_state_memory::Memory;

use super::put_back;
use crate::admin::set;

/// The checkpoint with which a change in one of the first batches takes effect.
const END: Seq = Seq(384);

/// Runs a script with `n` replicas and an administrator. Only with the `fault` does the cluster
/// stand still afterwards.
fn stops_only_with(fault: Fault, n: u8, script: impl Fn(&mut Net, usize)) {
    put_back(fault, |net| {
        *net = Net::new(n.into());
        let admin = net.mount(1);
        script(net, admin);
        net.heal();
        let ticket = net.submit(admin, mkdir(ROOT, "a"));
        let goes_on = net.until(15 * SECOND, |net| net.outcomes.contains_key(&ticket));
        assert_eq!(net.accused, []);
        goes_on
    });
}

/// The last replica lags, and is replaced or removed. Replica 2 is faulty: it keeps its CHECKPOINT,
/// and shows the proof only to that one, which therefore never signs.
#[test]
fn a_replica_that_leaves_shows_a_proof_whose_state_it_lacks() {
    for (n, new) in [(4, Some(13)), (5, None)] {
        stops_only_with(Fault::HideProof, n, |net, admin| {
            let (id, last) = (u32::from(n) - 1, usize::from(n) - 1);
            net.rule(move |packet| match (packet.from, &packet.message) {
                _ if packet.to == Machine(last) => Routing::Lose,
                (Machine(2), Message::Checkpoint(claim)) if claim.seq == END => Routing::Lose,
                (Machine(2), Message::ViewChange(_) | Message::Members(_)) => Routing::Lose,
                _ => Routing::Pass,
            });
            net.call(admin, set(id, id, new)).unwrap();
            assert!(net.until(10 * SECOND, |net| net.hosts[2].replica.members().generation == 1));
            net.hosts[2].runs = false;
            let proof = Message::Members(net.hosts[2].replica.successions());
            // Its own links have dropped the former key. It keeps others that have not.
            let links = net.start(2, key(2), Vec::new());
            net.hosts[links].runs = false;
            net.say(Machine(links), Machine(last), proof);
            net.run(MILLI);
            let leaver = &net.hosts[last].replica;
            assert!(leaver.is_replaced() && leaver.executed() < END);
            assert_eq!(net.hosts[0].replica.members().generation, 0);
            new.into_iter().for_each(|new| _ = net.start(id, key(new), Vec::new()));
        });
    }
}

/// Replica 2 fetches state 256. While replica 1 is cut off, it signs the end of the epoch with
/// replica 3, which leaves, and replica 0, which is faulty. It crashes before it has stored either.
#[test]
fn a_signer_that_has_lost_a_fetched_state_gets_to_its_checkpoint_again() {
    stops_only_with(Fault::ForgetSigned, 4, |net, admin| {
        let up_to_256 = |away: Option<usize>| {
            move |packet: &Packet| match &packet.message {
                _ if Some(packet.to) == away.map(Machine) => Routing::Lose,
                Message::PrePrepare(proposal) if proposal.seq > Seq(256) => Routing::Lose,
                _ => Routing::Pass,
            }
        };
        net.rule(up_to_256(Some(2)));
        net.call(admin, set(3, 3, Some(13))).unwrap();
        assert!(net.until(10 * SECOND, |net| net.hosts[1].replica.stable() == Seq(256)));
        net.hosts[2].stores = false;
        net.rule(up_to_256(None));
        assert!(net.until(5 * SECOND, |net| net.hosts[2].transfers == 1));
        net.lose(|packet| packet.to == Machine(1));
        let have_ended = |net: &Net| (2..4).all(|at| net.hosts[at].replica.stable() == END);
        assert!(net.until(10 * SECOND, have_ended), "{}", net.summary());
        net.hosts[0].runs = false;
        net.hosts[2].blocks = Memory::new();
        net.restart(2, key(2));
        assert_eq!([1, 2].map(|at| net.hosts[at].replica.executed()), [Seq(256), Seq(0)]);
        net.start(3, key(13), Vec::new());
    });
}
