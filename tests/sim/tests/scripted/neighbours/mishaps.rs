//! Offers and revocations beside crashes, cut links, full pools and cold blocks. Nobody is faulty.

use bftfs_fs::{Errno, LEVEL, Operation, ROOT, RegisteredClient, Response, Rule};
use bftfs_proto::Digest;
use bftfs_proto::engine::Input;
use bftfs_proto::message::Message;
use bftfs_proto::types::{ClientId, ReplicaId};
use bftfs_sim::scripted::End::{Machine, Mount};
use bftfs_sim::scripted::*;

use super::rogue::REVOKE;
use super::scene::*;
use super::sites::{AWAY, Sites};
use crate::admin::set;
use crate::cold::with_cold_file;

const LARGE: usize = 64 << 10;

fn cluster(n: u32, level: u32) -> Net {
    let mut net = Net::at_level(n, level);
    net.mount(1);
    net.run(SECOND);
    net.sent.clear();
    net
}

fn crash(net: &mut Net, id: u32) {
    net.hosts[id as usize].runs = false;
    (0..net.hosts.len()).for_each(|at| net.step(at, Input::Silent(ReplicaId(id))));
}

/// The milliseconds until a call has ended, if it does within so many seconds.
fn millis(net: &mut Net, ticket: u64, seconds: u64) -> Option<u64> {
    let began = net.nanos;
    let has_ended = net.until(seconds * SECOND, |net| net.outcomes.contains_key(&ticket));
    has_ended.then(|| (net.nanos - began) / MILLI)
}

fn view(net: &Net) -> u64 {
    net.hosts[1].replica.view().0
}

fn is_request(packet: &Packet) -> bool {
    matches!(packet.message, Message::Request(_))
}

/// Lists the user in the cluster files only.
fn list_user(net: &mut Net) {
    let (id, key) = (ClientId(USER), key(100 + USER).public());
    for at in 0..net.hosts.len() {
        net.hosts[at].known.clients.insert(id, key);
        net.step(at, Input::Client(id, key));
    }
}

fn record_user(number: Option<u32>) -> Operation {
    let key = number.map(|number| key(number).public());
    let record = RegisteredClient { name: "user".into(), key, rule: Some(Rule::default()) };
    Operation::SetClient { client: ClientId(USER), record }
}

/// Replica 3 is down. Six mounts of a client write 32 MiB each, and each other replica gets the
/// requests of two of them 50 ms late.
#[test]
fn pools_that_are_full_of_different_requests_do_not_stop_their_client() {
    let net = &mut cluster(4, 4);
    crash(net, 3);
    let mounts = [(); 6].map(|()| net.mount(2));
    net.rule(|it| match (it.from, it.to) {
        (Mount(from), Machine(to)) if is_request(it) && from % 3 == to => {
            Routing::Delay(50 * MILLI)
        }
        _ => Routing::Pass,
    });
    let operation = write(ROOT, 0, 1 << 20);
    for mount in mounts {
        (0..32).for_each(|_| _ = net.submit(mount, operation.clone()));
    }
    net.heal();
    assert!(net.until(10 * SECOND, |net| !net.outcomes.is_empty()), "no answer{}", net.summary());
}

/// The primary crashes, and a mount sends eight large requests before the links report that.
#[test]
fn the_large_requests_of_a_session_keep_their_order_when_the_primary_crashes() {
    let net = &mut cluster(4, LEVEL);
    net.hosts[0].runs = false;
    let sent: [Digest; 8] = std::array::from_fn(|_| {
        net.submit(0, write(ROOT, 0, LARGE));
        net.run(5 * MILLI);
        net.last_request(0).digest(&net.cluster.id)
    });
    crash(net, 0);
    net.run(3 * SECOND);
    let batches = net.sent.iter().filter_map(|it| match &it.message {
        Message::PrePrepare(proposal) if it.to == Machine(2) => Some(&proposal.batch.requests),
        _ => None,
    });
    assert_eq!(batches.flatten().copied().collect::<Vec<_>>(), sent);
}

/// Only the bucket of one replica is slow. A large write changes a part of a cold block, and
/// reaches that replica so much later. Returns its milliseconds, and the view.
fn cold_write(slow: usize, later: u64, down: Option<u32>) -> (Option<u64>, u64) {
    let (mut net, ino) = with_cold_file(4, MILLI);
    net.hosts[slow].bucket.0 = 30 * SECOND;
    down.into_iter().for_each(|id| crash(&mut net, id));
    net.rule(move |it| match it.to {
        Machine(to) if to == slow && is_request(it) && later > 0 => Routing::Delay(later),
        _ => Routing::Pass,
    });
    let ticket = net.submit(0, write(ino, 1, LARGE));
    (millis(&mut net, ticket, 60), view(&net))
}

#[test]
fn a_replica_that_parks_a_request_after_its_offers_asks_for_the_blocks() {
    let all = [(0, None), (0, Some(3)), (2, Some(3))]
        .map(|(slow, down)| [0, 10 * MILLI].map(|later| cold_write(slow, later, down)));
    let is_prompt = |(waited, view): &(Option<u64>, u64)| waited.unwrap() < 500 && *view == 0;
    assert!(all.iter().flatten().all(is_prompt), "{all:?}");
}

/// The user's first key is recorded. The primary executes that last, and has proposed a request of
/// the user by then, which all replicas have.
#[test]
fn the_first_key_of_a_client_that_was_admitted_again_deposes_no_primary() {
    let net = &mut cluster(4, LEVEL);
    list_user(net);
    net.call(0, REVOKE).unwrap();
    net.call(0, record_user(None)).unwrap();
    (0..4).for_each(|_| drop(net.call(0, Operation::Null).unwrap()));
    let mount = net.mount(USER);
    net.call(mount, Operation::Null).unwrap();
    net.run(SECOND);
    net.rule(move |it| match (it.from, it.to) {
        (Machine(_), Machine(0)) => Routing::Delay(30 * MILLI),
        (Mount(from), Machine(0)) if from == mount => Routing::Delay(10 * MILLI),
        _ => Routing::Pass,
    });
    // So the key does not take the fast path, on which the primary executes first.
    (0..2).for_each(|_| _ = net.submit(0, Operation::Null));
    net.submit(0, record_user(Some(204)));
    net.submit(mount, Operation::Null);
    net.run(50 * MILLI);
    net.lose(move |it| it.from == Mount(mount));
    net.call(0, Operation::Null).unwrap();
    net.run(3 * SECOND);
    assert_eq!(view(net), 0);
}

/// A laptop keeps 32 large writes under way, and one replica does not get them.
fn beside_a_laptop(down: Option<u32>, is_cut: fn(&Packet) -> bool) {
    let mut scene = Scene::new(false);
    let file = scene.net.make_file(LOGGER, ROOT, "data");
    let laptop = scene.net.mount(USER);
    scene.spread(Sites::new(20, 20), &[2, AWAY]);
    scene.is_cut = is_cut;
    down.into_iter().for_each(|id| scene.stop(id));
    let ended =
        scene.beside(30, 32, |net, at| net.submit(laptop, write(file, (at % 8) << 20, 1 << 20)));
    let figures = scene.figures();
    assert!(figures.longest < 500 && figures.views == 0 && ended > 8, "{figures:?}, {ended} MiB");
}

#[test]
fn a_laptop_without_a_link_to_the_primary_holds_up_no_logger() {
    beside_a_laptop(None, |it| it.concerns(0) && [it.from, it.to].contains(&Mount(1)));
}

#[test]
fn a_laptop_without_a_link_to_a_backup_holds_up_no_logger() {
    beside_a_laptop(None, |it| it.concerns(3) && [it.from, it.to].contains(&Mount(1)));
}

#[test]
fn large_requests_are_served_around_a_revocation_in_clusters_of_any_size() {
    for (n, down) in [(1, &[][..]), (4, &[0]), (7, &[0, 6])] {
        let net = &mut cluster(n, LEVEL);
        list_user(net);
        let mount = net.mount(USER);
        let (top, _) = net.work_alone(mount);
        down.iter().for_each(|id| crash(net, *id));
        assert_eq!(net.call(mount, write(ROOT, 0, LARGE)), Err(Errno::EISDIR));
        let revocation = net.submit(0, REVOKE);
        net.submit(mount, write(ROOT, 0, LARGE));
        net.wait(revocation).unwrap().unwrap();
        assert_eq!(net.call(0, lookup(top, "new")), Err(Errno::ENOENT));
        net.call(0, record_user(None)).unwrap();
        net.submit(mount, Operation::Null);
        net.run(5 * SECOND);
        assert_eq!(net.call(mount, write(ROOT, 0, LARGE)), Err(Errno::EISDIR), "{n}");
        assert_eq!(net.accused, []);
    }
}

/// Each replica in turn crashes or restarts while a holder sends large logs.
#[test]
fn a_holder_loses_nothing_when_a_replica_crashes_or_restarts() {
    for (id, restarts) in [(0, false), (0, true), (2, false), (2, true)] {
        let net = &mut cluster(4, LEVEL);
        let holder = net.default_mount(2);
        let Ok(Response::Attributes(top)) = net.plain(holder, mkdir(ROOT, "top")) else { panic!() };
        let file = net.open(holder, top.ino, "data");
        for at in 0..16 {
            net.plain(holder, write(file.ino, at << 19, 1 << 19)).unwrap();
            if at == 6 && restarts {
                net.restart(id as usize, key(id));
                (0..4).for_each(|to| net.step(to, Input::Connected(ReplicaId(id))));
            } else if at == 6 {
                net.hosts[id as usize].runs = false;
            }
        }
        net.fsync(file).unwrap();
        let found = net.call(0, lookup(top.ino, "data"));
        let found = found.or_else(|_| {
            net.run(SECOND);
            net.call(0, lookup(top.ino, "data"))
        });
        let Ok(Response::Attributes(found)) = found else { panic!("{found:?}") };
        assert_eq!((found.size, net.users[holder].lost), (8 << 20, 0));
    }
}

#[test]
fn a_laptop_holds_up_no_logger_while_a_backup_is_down() {
    beside_a_laptop(Some(3), |_| false);
}

/// A holder writes 4 MiB between the crash of the primary and its report.
#[test]
fn a_holder_sends_its_logs_once_when_the_primary_crashes() {
    let net = &mut cluster(4, LEVEL);
    let holder = net.default_mount(2);
    let Ok(Response::Attributes(top)) = net.plain(holder, mkdir(ROOT, "top")) else { panic!() };
    let file = net.open(holder, top.ino, "data");
    // The holder learns how fast its link is.
    (0..16).for_each(|at| drop(net.plain(holder, write(file.ino, at << 19, 1 << 19)).unwrap()));
    net.fsync(file).unwrap();
    net.sent.clear();
    net.hosts[0].runs = false;
    for at in 16..24 {
        net.begin_plain(holder, write(file.ino, at << 19, 1 << 19));
        net.run(5 * MILLI);
    }
    crash(net, 0);
    net.fsync(file).unwrap();
    let sizes = net.sent.iter().filter_map(|it| match &it.message {
        Message::Request(request) if it.to == Machine(1) => Some(request.bytes()),
        _ => None,
    });
    let kib = sizes.sum::<usize>() >> 10;
    assert!(kib < 4200, "{kib} KiB");
}

/// Replica 3 has fetched a state, and every quorum needs it.
#[test]
fn a_large_request_is_served_by_a_replica_that_was_far_behind() {
    let net = &mut cluster(4, LEVEL);
    list_user(net);
    net.call(0, REVOKE).unwrap();
    net.run(SECOND);
    net.lose(|it| it.concerns(3));
    net.call(0, record_user(None)).unwrap();
    net.order_to(0, 384);
    let mount = net.mount(USER);
    crash(net, 2);
    net.heal();
    let ticket = net.submit(mount, write(ROOT, 0, LARGE));
    let waited = millis(net, ticket, 30);
    assert!(waited.is_some_and(|it| it < 5000), "{waited:?} ms{}", net.summary());
    assert_eq!(net.hosts[3].transfers, 1, "the setup");
}

#[test]
fn a_large_request_outlasts_the_end_of_an_epoch() {
    let net = &mut cluster(5, LEVEL);
    crash(net, 3);
    net.call(0, set(4, 4, None)).unwrap();
    while net.hosts[1].replica.members().generation == 0 {
        assert_eq!(net.call(0, write(ROOT, 0, LARGE)), Err(Errno::EISDIR));
    }
    assert_eq!(net.call(0, write(ROOT, 0, LARGE)), Err(Errno::EISDIR));
}

mod long {
    use super::*;

    /// Replica 3 is down. Twelve mounts of a client write 32 MiB each. Each other replica is near
    /// four of them, and gets the requests of the rest 50 ms later.
    #[test]
    fn pools_that_have_no_request_in_common_do_not_stop_their_client() {
        let net = &mut cluster(4, LEVEL);
        crash(net, 3);
        let mounts = [(); 12].map(|()| net.mount(2));
        net.rule(|it| match (it.from, it.to, &it.message) {
            (Mount(from), Machine(to), Message::Request(_)) if from % 3 != to => {
                Routing::Delay(50 * MILLI)
            }
            _ => Routing::Pass,
        });
        let operation = write(ROOT, 0, 1 << 20);
        for mount in mounts {
            (0..32).for_each(|_| _ = net.submit(mount, operation.clone()));
        }
        net.heal();
        assert!(
            net.until(10 * SECOND, |net| !net.outcomes.is_empty()),
            "no answer{}",
            net.summary()
        );
    }
}
