//! No batch has to read cold blocks long after its dry run, or without one.

use bftfs_fs::{Ino, Operation, ROOT, Response, Touch};
use bftfs_proto::Digest;
use bftfs_proto::client::How;
use bftfs_sim::scripted::End::Mount;
use bftfs_sim::scripted::*;

use super::cold::*;
use super::lost_blocks::{is_served_within, lose_on, overwrite, set_buckets, uses_of};

fn strict_read(ino: Ino) -> Operation {
    Operation::Read { ino, offset: 0, length: 10, touch: Touch::Always }
}

fn stored_blocks(net: &Net) -> Vec<Digest> {
    net.hosts[0].replica.tree().prefix(&[]).filter_map(|(_, value)| value.away()).collect()
}

fn checkpoints(net: &Net) -> u64 {
    net.hosts[0].replica.stable().0 / net.cluster.checkpoint_interval
}

#[test]
fn all_replicas_restart_after_they_have_lost_what_a_call_has_read() {
    for kind in 0..3 {
        let (mut net, ino) = with_cold_file(4, 20 * MILLI);
        let to = create(&mut net, "copy");
        let operation = [strict_read(ino), overwrite(ino, 1), copy(ino, to)][kind].clone();
        let blocks = stored_blocks(&net);
        net.call(0, operation).unwrap();
        chill(&net);
        net.run(40 * SECOND);
        for at in 0..4 {
            blocks.iter().for_each(|block| net.hosts[at as usize].blocks.damage(*block));
            net.restart(at as usize, key(at));
        }
        is_served_within(&mut net, 0, How::Ordered, 10 * SECOND);
    }
}

#[test]
fn a_replica_catches_up_that_has_missed_the_edit_of_a_block_which_is_lost_since() {
    let (mut net, ino) = with_cold_file(4, 20 * MILLI);
    let blocks = stored_blocks(&net);
    net.hosts[3].runs = false;
    net.call(0, overwrite(ino, 1)).unwrap();
    for host in &net.hosts {
        blocks.iter().for_each(|block| host.blocks.damage(*block));
    }
    net.call(0, Operation::Unlink { parent: ROOT, name: "cold".into(), keep: false }).unwrap();
    net.restart(3, key(3));
    assert!(net.until(40 * SECOND, |net| net.hosts[3].transfers == 1), "{}", net.summary());
    net.hosts[2].runs = false;
    is_served_within(&mut net, 0, How::Ordered, 10 * SECOND);
}

#[test]
fn a_steady_reader_causes_a_checkpoint_a_minute_and_one_after_its_last_read() {
    let (mut net, ino) = with_cold_file(4, 20 * MILLI);
    for _ in 0..20 {
        net.call(0, strict_read(ino)).unwrap();
        net.run(3 * SECOND);
    }
    assert_eq!(checkpoints(&net), 2);
    for _ in 0..15 {
        net.call(0, Operation::Null).unwrap();
        net.run(10 * SECOND);
    }
    assert_eq!(checkpoints(&net), 3);
}

#[test]
fn reads_cause_no_checkpoint_without_cold_blocks_or_of_short_blocks() {
    for (bytes, is_cold) in [(BLOCK, false), (BLOCK - 1, true)] {
        let mut net = Net::new(4);
        net.mount(1);
        let (ino, data) = (create(&mut net, "file"), contents(0, bytes).into());
        net.call(0, Operation::Write { ino, offset: 0, append: false, data }).unwrap();
        net.order_to(0, net.cluster.checkpoint_interval);
        net.call(0, strict_read(ino)).unwrap();
        if is_cold {
            chill(&net);
        }
        let reached = net.hosts[0].replica.reached();
        net.run(10 * SECOND);
        assert_eq!(net.hosts[0].replica.reached(), reached);
    }
}

/// Mount 1 has a written and an empty file in each of so many delegations. Their contents are cold
/// at the first `cold` replicas.
fn with_holder(delegations: usize, cold: usize) -> (Net, Vec<[Ino; 2]>) {
    let mut net = Net::new(4);
    net.mount(1);
    let holder = net.default_mount(2);
    let fill = |number: usize| {
        let top = net.plain(holder, mkdir(ROOT, &number.to_string()));
        let Ok(Response::Attributes(top)) = top else { panic!() };
        let [file, target] = ["file", "copy"].map(|name| net.open(holder, top.ino, name));
        let (ino, data) = (file.ino, contents(0, 4 * BLOCK).into());
        net.plain(holder, Operation::Write { ino, offset: 0, append: false, data }).unwrap();
        net.fsync(file).unwrap();
        [ino, target.ino]
    };
    let files = (0..delegations).map(fill).collect();
    net.order_to(0, net.cluster.checkpoint_interval);
    for host in &net.hosts[..cold] {
        stored_blocks(&net).into_iter().for_each(|digest| host.blocks.chill(digest));
    }
    net.run(5 * SECOND);
    (net, files)
}

#[test]
fn one_replica_cannot_make_a_holder_send_whole_blocks() {
    for cold in [1, 2] {
        let (mut net, files) = with_holder(1, cold);
        net.sent.clear();
        net.plain(1, overwrite(files[0][0], 1)).unwrap();
        net.run(2 * SECOND);
        let sent = net.sent.iter().filter(|packet| packet.from == Mount(1));
        let largest = sent.map(|packet| packet.message.encode().len()).max().unwrap();
        assert_eq!(largest > BLOCK as usize, cold == 2, "{cold}");
    }
}

mod long {
    use super::*;

    #[test]
    fn no_call_of_a_holder_stops_others_while_buckets_are_down_or_have_lost_its_file() {
        for is_lost in [false, true] {
            let (mut net, files) = with_holder(10, 4);
            if is_lost {
                lose_on(&net, 0..4);
            }
            set_buckets(&mut net, is_lost);
            for (kind, [ino, target]) in files.into_iter().enumerate() {
                let operation = uses_of(ino, target).swap_remove(kind);
                let writes =
                    matches!(operation, Operation::Write { .. } | Operation::WriteBack { .. });
                let ticket = net.begin_plain(1, operation);
                net.run(SECOND);
                is_served_within(&mut net, 0, How::Ordered, 100 * MILLI);
                assert!(!writes || net.outcomes[&ticket].is_ok(), "{kind}");
            }
            assert_eq!(net.users[1].lost, 0);
        }
    }
}
