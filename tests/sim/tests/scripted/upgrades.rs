//! A cluster of an old level is upgraded with a pause: all replicas stop, each where it happens to
//! be, and start with today's program. Its primary is Byzantine, and never reports the new level.

use bftfs_fs::{LEVEL, Operation, ROOT, Response, Touch};
use bftfs_proto::level::LEVEL_MIN;
use bftfs_proto::types::{Principal, ReplicaId};
use bftfs_sim::scripted::*;

use super::liar::Liar;

const CORRECT: [usize; 3] = [1, 2, 3];

/// Makes a file that contains its name.
fn make(net: &mut Net, mount: usize, name: &'static str) {
    let (parent, mode, exclusive, truncate) = (ROOT, 0o644, true, false);
    let create =
        Operation::Create { parent, name: name.into(), mode, exclusive, mask: 0, truncate };
    let Ok(Response::Attributes(file)) = net.call(mount, create) else { panic!("{name}") };
    let write = Operation::Write { ino: file.ino, offset: 0, append: false, data: name.into() };
    net.call(mount, write).unwrap();
}

fn check(net: &mut Net, mount: usize, name: &'static str) {
    let found = net.call(mount, lookup(ROOT, name));
    let Ok(Response::Attributes(file)) = found else { panic!("{name} is lost: {found:?}") };
    let read = Operation::Read { ino: file.ino, offset: 0, length: 100, touch: Touch::Never };
    assert_eq!(net.call(mount, read), Ok(Response::Data(name.as_bytes().to_vec().into())));
}

/// Replica 3 stops before the first checkpoint. After that, replica 2 stops when it has answered
/// for "last", and replica 1 one batch later. Returns the liar, and the call in that batch.
fn stop_apart(net: &mut Net, mount: usize) -> (Liar, u64) {
    make(net, mount, "early");
    net.hosts[3].runs = false;
    make(net, mount, "stored");
    net.order_to(mount, net.cluster.checkpoint_interval);
    make(net, mount, "journalled");

    let mut liar = Liar::take_over(net, 0);
    let last = net.submit(mount, mkdir(ROOT, "last"));
    liar.order(net, &[1, 2], &[&net.last_request(mount)]);
    net.run(10 * MILLI);
    liar.echo(net, 1, mount);
    assert!(matches!(net.wait(last), Some(Ok(_))));

    let open = net.submit(mount, mkdir(ROOT, "open"));
    let vote = liar.propose(net, &[1, 2], &[&net.last_request(mount)], false);
    liar.vote(net, &[1], &[vote]);
    net.run(10 * MILLI);
    let reached = CORRECT.map(|at| net.hosts[at].replica.reached());
    assert!(reached[0] > reached[1] && reached[1] > reached[2], "{reached:?}");
    CORRECT.into_iter().for_each(|at| net.hosts[at].runs = false);
    (liar, open)
}

#[test]
fn a_cluster_of_each_old_level_keeps_its_changes_and_reaches_the_present_one() {
    for level in LEVEL_MIN..LEVEL {
        let net = &mut Net::at_level(4, level);
        let admin = net.mount(1);
        let (mut liar, open) = stop_apart(net, admin);
        net.run(10 * SECOND);

        net.level = LEVEL;
        (1..4).for_each(|id| net.restart(id as usize, key(id)));
        // The liar offers the laggard an empty batch in place of "last", and denies all its votes.
        liar.seq.0 -= 1;
        liar.order(net, &[3], &[]);
        liar.leave(net, &CORRECT, 1, &[]);
        assert!(matches!(net.wait(open), Some(Ok(_))), "level {level}{}", net.summary());
        net.run(5 * SECOND);
        assert_eq!(CORRECT.map(|at| net.hosts[at].replica.level()), [level; 3]);

        let raised = net.call(admin, Operation::RaiseLevel { level: LEVEL });
        assert_eq!(raised, Ok(Response::Level { agreed: LEVEL, below: vec![ReplicaId(0)] }));
        make(net, admin, "new");
        let reader = net.mount(2);
        for name in ["early", "stored", "journalled", "new"] {
            check(net, reader, name);
        }
        for name in ["last", "open"] {
            net.call(reader, lookup(ROOT, name)).expect(name);
        }

        net.run(SECOND);
        let ends = CORRECT.map(|at| {
            let replica = &net.hosts[at].replica;
            (replica.level(), replica.executed(), replica.digest_from_scratch())
        });
        assert_eq!(ends, [(LEVEL, ends[0].1, ends[0].2); 3], "from level {level}");
        assert!(net.accused.iter().all(|whom| *whom == Principal::Replica(ReplicaId(0))));
    }
}
