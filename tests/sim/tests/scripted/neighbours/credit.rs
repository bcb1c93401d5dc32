//! Deep queues of small requests, which the primary proposes on credit. No client is faulty.

use bftfs_fs::{Ino, Operation, ROOT, RegisteredClient, Rule};
use bftfs_proto::message::{Batch, Message, PrePrepare};
use bftfs_proto::types::{ClientId, Seq, View};
use bftfs_sim::scripted::End::{Machine, Mount};
use bftfs_sim::scripted::*;

use super::rogue::FIRST;
use super::scene::*;
use super::sites::{AWAY, Sites};

/// The primary gives each backup another batch of a mount's small writes, and stops.
#[test]
fn batches_of_an_earlier_view_use_no_credit() {
    let scene = &mut Scene::new(true);
    let net = &mut scene.net;
    let (mounts, admin) = ([(); 2].map(|()| net.mount(2)), net.mount(3));
    net.run(200 * MILLI);
    let executed = net.hosts[1].replica.status().last_executed;
    net.hosts[0].runs = false;
    for (mount, seq) in mounts.into_iter().zip(executed + 1..) {
        let mut requests = Vec::new();
        for _ in 0..60 {
            net.submit(mount, write(scene.log, 0, 15 << 10));
            requests.push(net.last_request(mount).digest(&net.cluster.id));
        }
        net.run(MILLI);
        for to in 1..4 {
            requests.rotate_left(1);
            let batch = Batch { requests: requests.clone(), time: net.now().wall };
            let proposal = PrePrepare { view: View(0), seq: Seq(seq), batch, fast: false };
            net.say(Machine(0), Machine(to), Message::PrePrepare(proposal));
        }
    }
    net.run(MILLI);
    let ticket = net.submit(admin, Operation::Null);
    let is_answered = net.until(5 * SECOND, |net| net.outcomes.contains_key(&ticket));
    assert!(is_answered, "{}", net.summary());
}

/// So many mounts of as many clients, away from the replicas. The first has the place 1.
fn writers(sites: Sites, count: u32) -> (Scene, Ino) {
    let mut scene = Scene::new(false);
    let file = scene.net.make_file(LOGGER, ROOT, "data");
    for id in FIRST..FIRST + count {
        let (name, key) = (format!("user{id}"), Some(key(100 + id).public()));
        let record = RegisteredClient { name, key, rule: Some(Rule::default()) };
        scene.net.plain(LOGGER, Operation::SetClient { client: ClientId(id), record }).unwrap();
    }
    scene.net.run(3 * SECOND);
    (FIRST..FIRST + count).for_each(|id| _ = scene.net.mount(id));
    scene.spread(sites, &[vec![1], vec![AWAY; count as usize]].concat());
    (scene, file)
}

/// Compares writes with those while replica `id` is off, which the mount does not reach. Each case
/// is the size in KiB, the number of writes, and how many are under way.
#[track_caller]
fn compare(id: u32, sites: fn() -> Sites, cases: &[(usize, u64, usize)]) {
    let times = Vec::from_iter(cases.iter().map(|&(kib, count, depth)| {
        [true, false].map(|runs| {
            let (mut scene, file) = writers(sites(), 1);
            let write = write(file, 0, kib << 10);
            scene.is_cut = match id {
                0 => |it| it.concerns(0) && [it.from, it.to].contains(&Mount(1)),
                _ => |it| it.concerns(3) && [it.from, it.to].contains(&Mount(1)),
            };
            if !runs {
                scene.stop(id);
            }
            scene.micros(1..2, &write, count / 2, depth);
            scene.micros(1..2, &write, count, depth)
        })
    }));
    assert!(times.iter().all(|[with, without]| *with <= 3 * without), "{times:?} µs");
}

#[test]
fn an_unreached_backup_that_votes_before_a_far_one_costs_no_credit() {
    compare(3, || Sites::new(2, 10_000).with_far(1, 60).with_far(2, 60), &[(8, 48, 8)]);
    compare(3, || Sites::new(2, 10_000).with_far(1, 60), &[(4, 96, 16)]);
}

#[test]
fn an_unreached_primary_does_not_slow_deep_queues() {
    compare(0, || Sites::new(40, 10_000), &[(15, 360, 60), (256, 96, 32)]);
    compare(0, || Sites::new(2, 10_000), &[(1, 200, 1), (15, 360, 60), (15, 200, 8), (40, 200, 8)]);
}

/// Those of 17 KiB are offered, and need no credit.
#[test]
fn small_writes_of_many_mounts_fill_a_long_link() {
    let [small, offered] = [15, 17].map(|kib| {
        let (mut scene, file) = writers(Sites::new(80, 100_000), 8);
        let write = write(file, 0, kib << 10);
        scene.micros(1..9, &write, 60, 60);
        scene.micros(1..9, &write, 120, 60)
    });
    assert!(small <= 2 * offered, "{small} µs for 15 KiB, {offered} µs for 17 KiB");
}

/// The mount is at the site of the primary, which so has each request long before the backups.
#[test]
fn small_writes_over_a_thin_uplink_hold_up_no_logger() {
    for (kib, depth) in [(60, 1), (15, 8), (60, 8)] {
        let mut scene = Scene::new(false);
        let file = scene.net.make_file(LOGGER, ROOT, "data");
        let mount = scene.net.mount(USER);
        scene.spread(Sites::new(20, 20), &[2, 0]);
        let ended = scene.beside(10, depth, |net, _| net.submit(mount, write(file, 0, kib << 10)));
        let (figures, copied) = (scene.figures(), scene.copied_bytes() >> 10);
        let all = format!("{depth} of {kib} KiB: {figures:?}, {ended} writes, {copied} KiB copied");
        assert!(figures.median < 150 && figures.longest < 500 && figures.views == 0, "{all}");
        assert!(ended * kib as u64 > 3000, "{all}");
    }
}
