//! A revocation ends a client's sessions and its key, whichever replica speaks for it.

use bftfs_fs::{Errno, LEVEL, LockKind, Operation, Outcome, ROOT, RegisteredClient, Rule};
use bftfs_proto::config::PIPELINE_BATCHES;
use bftfs_proto::engine::Input;
use bftfs_proto::message::{Body, Data, Message, Request};
use bftfs_proto::types::{ClientId, ReplicaId, View};
use bftfs_sim::scripted::End::{Machine, Mount};
use bftfs_sim::scripted::*;
use bytes::Bytes;

use super::rogue::{ALL, REVOKE, Rogue, is_revoked, primary};
use super::scene::{LOGGER, Scene, USER};
use super::sites::Sites;
use crate::liar::Liar;

const ADMIN: usize = 0;
const BACKUPS: &[usize] = &[1, 2, 3];

/// Where the client's key is.
#[derive(Clone, Copy, Debug)]
enum Kind {
    Registered,
    /// Only in the cluster file.
    Listed,
}

const KINDS: [Kind; 2] = [Kind::Registered, Kind::Listed];

/// Gives the client access, as `admin set` does.
fn set(kind: Kind) -> Operation {
    let key = matches!(kind, Kind::Registered).then(|| key(100 + USER).public());
    let record = RegisteredClient { name: "user".into(), key, rule: Some(Rule::default()) };
    Operation::SetClient { client: ClientId(USER), record }
}

/// A cluster that knows the client, and a plain mount of an administrator.
fn cluster(kind: Kind, level: u32) -> Net {
    let mut net = Net::at_level(4, level);
    net.mount(1);
    match kind {
        Kind::Registered => drop(net.call(ADMIN, set(kind)).unwrap()),
        Kind::Listed => {
            let (id, key) = (ClientId(USER), key(100 + USER).public());
            for at in ALL {
                net.hosts[at].known.clients.insert(id, key);
                net.step(at, Input::Client(id, key));
            }
        }
    }
    net.run(50 * MILLI);
    net
}

fn opening(net: &Net, number: u64) -> Request {
    let request = Request::new(ClientId(USER), Body::Open(number, number), ReplicaId(0));
    request.sign(&net.cluster.id, &key(100 + USER))
}

fn copy(request: Request) -> Message {
    Message::Data(Data::Request(request))
}

fn raise_level(net: &mut Net) {
    net.hosts.iter_mut().for_each(|host| host.replica.policy = None);
    (0..4).for_each(|at| net.report(at, &Operation::ReportLevel { level: LEVEL }));
}

/// The faulty primary proposes a request and relays it. Returns the backups that accept the batch.
fn accepting(net: &mut Net, liar: &mut Liar, request: &Request) -> Vec<usize> {
    let seq = liar.seq;
    liar.order(net, BACKUPS, &[request]);
    liar.say(net, BACKUPS, &copy(request.clone()));
    net.run(50 * MILLI);
    let has_voted = |at: &usize| {
        net.sent.iter().filter(|it| it.from == Machine(*at)).any(|it| {
            matches!(&it.message, Message::Prepare(votes) if votes.iter().any(|of| of.seq == seq))
        })
    };
    BACKUPS.iter().copied().filter(has_voted).collect()
}

/// The client has a lock when it is revoked. Replica 1 forwards a new request of it every 20 s, for
/// longer than a session lasts. Returns the result of another's lock after that, and after `then`.
fn lock_after(kind: Kind, level: u32, then: fn(&mut Net)) -> Outcome {
    let net = &mut cluster(kind, level);
    let (mount, rival) = (net.default_mount(USER), net.default_mount(2));
    let (own, same) = (net.open(mount, ROOT, "log"), net.open(rival, ROOT, "log"));
    net.lock(own, LockKind::Write).unwrap();
    let mut rogue = Rogue::of(net, mount);
    net.lose(move |it| [it.from, it.to].contains(&Mount(mount)));
    net.call(ADMIN, REVOKE).unwrap();
    for _ in 0..6 {
        let request = rogue.next(net, Operation::Null);
        net.say(Machine(1), Machine(0), copy(request));
        net.run(20 * SECOND);
        net.sent.clear();
    }
    then(net);
    net.lock(same, LockKind::Write)
}

#[test]
pub(crate) fn a_backup_does_not_keep_the_lock_of_a_revoked_client() {
    for kind in KINDS {
        lock_after(kind, LEVEL, |_| {}).unwrap();
    }
}

#[test]
fn the_rise_to_level_5_ends_the_locks_of_those_who_were_revoked_before() {
    lock_after(Kind::Listed, 4, raise_level).unwrap();
}

/// Replicas of 0.4.0 keep the session, so all have to.
#[test]
fn control_the_cluster_stays_at_level_4() {
    assert_eq!(lock_after(Kind::Listed, 4, |_| {}), Err(Errno::EAGAIN));
}

/// Sites are 20 ms apart, with uplinks of 100 Mbit/s. Replica 1 sends the primary 4 MiB a second in
/// the sessions that the client had, and asks for new ones.
#[test]
fn a_backup_holds_up_no_logger_with_the_key_of_a_revoked_client() {
    let scene = &mut Scene::new(true);
    let rogues = [(); 8].map(|()| Rogue::new(&mut scene.net));
    scene.net.plain(LOGGER, REVOKE).unwrap();
    scene.spread(Sites::new(20, 100), &[2]);
    scene.is_cut = |it| [it.from, it.to].iter().any(|end| matches!(end, Mount(1..)));
    let data = Bytes::from(vec![0; 1 << 20]);
    let opened = scene.net.hosts[2].replica.sessions_opened();
    for (slot, rogue) in (0..32).zip(rogues.iter().cycle()) {
        let net = &mut scene.net;
        let large = rogue.unsigned(slot, 1, data.clone()).sign(&net.cluster.id, &key(100 + USER));
        for request in [large, opening(net, 1000 + u64::from(slot))] {
            net.say(Machine(1), Machine(primary(net)), copy(request));
        }
        scene.run(SECOND / 4);
    }
    let figures = scene.figures();
    assert!(figures.longest < 200 && figures.views == 0, "{figures:?}");
    assert_eq!(scene.net.hosts[2].replica.sessions_opened(), opened);
}

/// A correct primary may have proposed the batches below the barrier before it knew.
#[test]
fn requests_that_only_the_primary_has_are_ordered_up_to_the_barrier_and_open_no_session() {
    for kind in KINDS {
        let net = &mut cluster(kind, LEVEL);
        let liar = &mut Liar::take_over(net, 0);
        let opened = net.hosts[1].replica.sessions_opened();
        net.submit(ADMIN, REVOKE);
        liar.order(net, BACKUPS, &[&net.last_request(ADMIN)]);
        net.run(50 * MILLI);
        assert!(is_revoked(net), "the setup");
        for number in 1..PIPELINE_BATCHES {
            assert_eq!(accepting(net, liar, &opening(net, number)), BACKUPS, "{kind:?}");
        }
        assert_eq!(accepting(net, liar, &opening(net, 10)), [0; 0], "{kind:?}");
        assert_eq!(net.hosts[1].replica.sessions_opened(), opened);
    }
}

/// The backups have the request from the client's own link. They get all proposals at once.
#[test]
fn a_request_in_the_pool_does_not_pass_the_barrier() {
    let net = &mut cluster(Kind::Listed, LEVEL);
    let mount = net.mount(USER);
    let liar = &mut Liar::take_over(net, 0);
    let kept = opening(net, 10);
    BACKUPS
        .iter()
        .for_each(|at| net.say(Mount(mount), Machine(*at), Message::Request(kept.clone())));
    net.submit(ADMIN, REVOKE);
    liar.order(net, BACKUPS, &[&net.last_request(ADMIN)]);
    (1..PIPELINE_BATCHES).for_each(|_| liar.order(net, BACKUPS, &[]));
    assert_eq!(accepting(net, liar, &kept), [0; 0]);
    assert!(is_revoked(net), "the setup");
}

/// Only the backups have its requests: one from before the revocation, and one that a link delivers
/// after it.
#[test]
fn the_revocation_of_a_busy_client_deposes_no_primary_and_accuses_nobody() {
    let net = &mut cluster(Kind::Listed, LEVEL);
    let mount = net.mount(USER);
    net.lose(|it| it.to == Machine(0) && matches!(it.message, Message::Data(_)));
    let send = |net: &mut Net, number| {
        let request = Message::Request(opening(net, number));
        BACKUPS.iter().for_each(|at| net.say(Mount(mount), Machine(*at), request.clone()));
        net.run(100 * MILLI);
    };
    send(net, 10);
    net.call(ADMIN, REVOKE).unwrap();
    net.run(50 * MILLI);
    send(net, 11);
    net.run(5 * SECOND);
    for host in &net.hosts {
        let (status, pending) = (host.replica.status(), host.replica.sizes().pending);
        assert!(status.suspicions.is_empty() && pending == 0, "{pending}{}", net.summary());
        let rejects = status.rejects_by.get(&format!("client {USER}"));
        assert!(rejects.is_none_or(|it| !it.contains_key("Signature")), "{rejects:?}");
    }
}

/// Replica 1 has executed the changes, replica 2 starts from a later checkpoint, and replica 3
/// fetches one. Returns those that accept a request of the client then.
fn accepting_after(changes: fn(&mut Net)) -> Vec<usize> {
    let net = &mut cluster(Kind::Listed, LEVEL);
    net.lose(|it| it.concerns(3));
    changes(net);
    net.order_to(ADMIN, 384);
    net.heal();
    net.restart(2, key(2));
    net.run(5 * SECOND);
    net.call(ADMIN, Operation::Null).unwrap();
    assert_eq!((net.hosts[3].transfers, primary(net)), (1, 0), "the setup");
    let liar = &mut Liar::take_over(net, 0);
    accepting(net, liar, &opening(net, 10))
}

#[test]
fn a_revocation_outlasts_a_restart_and_comes_with_a_fetched_state() {
    assert_eq!(accepting_after(|net| drop(net.call(ADMIN, REVOKE).unwrap())), [0; 0]);
}

#[test]
fn control_the_client_is_admitted_again() {
    let changes = |net: &mut Net| {
        net.call(ADMIN, REVOKE).unwrap();
        net.call(ADMIN, set(Kind::Listed)).unwrap();
    };
    assert_eq!(accepting_after(changes), BACKUPS);
}

#[test]
fn a_key_that_was_revoked_below_level_5_ends_with_the_rise() {
    let net = &mut cluster(Kind::Registered, 4);
    net.call(ADMIN, REVOKE).unwrap();
    raise_level(net);
    (0..PIPELINE_BATCHES).for_each(|_| drop(net.call(ADMIN, Operation::Null).unwrap()));
    let liar = &mut Liar::take_over(net, 0);
    assert_eq!(accepting(net, liar, &opening(net, 10)), [0; 0]);
}

/// Only replica 3 has executed it. Without the faulty primary, each quorum needs that replica.
#[test]
fn a_revocation_that_is_undone_ends_nothing() {
    let net = &mut cluster(Kind::Listed, LEVEL);
    let mount = net.mount(USER);
    let session = net.users[mount].host.client.session();
    let liar = &mut Liar::take_over(net, 0);
    net.lose(|it| it.from == Mount(ADMIN) || matches!(it.message, Message::Data(_)));
    net.submit(ADMIN, REVOKE);
    let revocation = net.last_request(ADMIN);
    net.say(Mount(ADMIN), Machine(3), Message::Request(revocation.clone()));
    liar.propose(net, &[3], &[&revocation], true);
    net.run(MILLI);
    assert_eq!(net.hosts[3].replica.reached(), liar.seq, "the setup");
    liar.leave(net, BACKUPS, 1, &[]);
    net.call(mount, mkdir(ROOT, "a")).unwrap();
    assert_eq!(net.users[mount].host.client.session(), session);
    net.run(50 * MILLI);
    let held = net.hosts[3].replica.sizes().bodies;
    net.say(Mount(mount), Machine(3), Message::Request(opening(net, 10)));
    net.run(MILLI);
    assert_eq!(net.hosts[3].replica.sizes().bodies, held + 1, "it refuses the client");
}

#[test]
fn a_client_that_is_admitted_again_is_served_in_a_new_session() {
    for kind in KINDS {
        let net = &mut cluster(kind, LEVEL);
        let mount = net.mount(USER);
        let session = net.users[mount].host.client.session();
        net.call(ADMIN, REVOKE).unwrap();
        net.run(SECOND);
        net.call(ADMIN, set(kind)).unwrap();
        // The mount learns from this that its session has ended.
        net.submit(mount, Operation::Null);
        net.run(SECOND);
        net.call(mount, mkdir(ROOT, "a")).unwrap();
        assert_ne!(net.users[mount].host.client.session(), session, "{kind:?}");
        assert_eq!(net.hosts[2].replica.view(), View(0));
    }
}
