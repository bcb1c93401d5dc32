//! One replica is far, thin or not reached by a mount. Nobody is faulty, and the others are a
//! quorum. So it must not cost much more than if it were off.

use std::ops::Range;

use bftfs_fs::ROOT;
use bftfs_sim::scripted::End::Mount;
use bftfs_sim::scripted::*;

use super::scene::*;
use super::sites::{AWAY, Sites};

const WRITER: usize = 1;
const WRITERS: Range<usize> = WRITER..WRITER + 1;
const SIZES: [usize; 3] = [20 << 10, 128 << 10, 1 << 20];
const WRITES: u64 = 16;

/// A mount at a site of its own, and a file for it.
fn writer(sites: Sites) -> (Scene, bftfs_fs::Ino) {
    let mut scene = Scene::new(false);
    let file = scene.net.make_file(LOGGER, ROOT, "data");
    assert_eq!(scene.net.mount(USER), WRITER);
    scene.spread(sites, &[2, AWAY]);
    (scene, file)
}

/// Compares writes of each size with those while replica `id` is off. Afterwards it catches up, and
/// no client is blamed.
#[track_caller]
fn compare(id: u32, sites: fn() -> Sites, is_cut: fn(&Packet) -> bool) {
    let times = SIZES.map(|bytes| {
        [true, false].map(|runs| {
            let (mut scene, file) = writer(sites());
            let write = write(file, 0, bytes);
            scene.is_cut = is_cut;
            if !runs {
                scene.stop(id);
            }
            scene.micros(WRITERS, &write, 1, 1);
            let mean = scene.micros(WRITERS, &write, WRITES, 1);
            if runs {
                assert_catches_up(&mut scene, id as usize);
            }
            mean
        })
    });
    assert!(times.iter().all(|[with, without]| 2 * with <= 3 * without), "{times:?} µs");
}

#[track_caller]
fn assert_catches_up(scene: &mut Scene, at: usize) {
    let (goal, began) = (scene.net.hosts[1].replica.status().last_executed, scene.net.nanos);
    while scene.net.hosts[at].replica.status().last_executed < goal {
        assert!(scene.net.nanos < began + 120 * SECOND, "it stays behind{}", scene.net.summary());
        scene.run(100 * MILLI);
    }
    for status in scene.net.hosts.iter().map(|host| host.replica.status()) {
        assert!(status.view == 0 && status.delaying_clients.is_empty(), "{status:?}");
    }
}

fn is_between_writer_and(id: usize, packet: &Packet) -> bool {
    packet.concerns(id) && [packet.from, packet.to].contains(&Mount(WRITER))
}

#[test]
fn a_far_backup_does_not_set_the_pace() {
    compare(3, || Sites::new(4, 10_000).with_far(3, 80), |_| false);
}

#[cfg(feature = "faults")]
#[test]
#[should_panic(expected = "µs")]
fn control_the_primary_waits_for_all_offers() {
    FAULT.set(Some(bftfs_proto::replica::Fault::AllOffers));
    compare(3, || Sites::new(4, 10_000).with_far(3, 80), |_| false);
}

#[test]
fn a_backup_behind_a_thin_link_does_not_set_the_pace() {
    let thin = || {
        let mut sites = Sites::new(4, 10_000);
        (sites.thin, sites.megabits[3]) = (Some(3), 10);
        sites
    };
    compare(3, thin, |_| false);
}

#[test]
fn a_backup_that_the_mount_cannot_reach_does_not_set_the_pace() {
    compare(3, || Sites::new(4, 10_000), |it| is_between_writer_and(3, it));
}

#[test]
fn a_primary_that_the_mount_cannot_reach_does_not_set_the_pace() {
    compare(0, || Sites::new(20, 10_000), |it| is_between_writer_and(0, it));
}

#[test]
fn a_write_of_20_kib_costs_what_one_of_12_kib_does() {
    let [small, larger] = [12, 20].map(|kib| {
        let (mut scene, file) = writer(Sites::new(20, 1000));
        scene.micros(WRITERS, &write(file, 0, kib << 10), 4 * WRITES, 1)
    });
    assert!(100 * larger <= 115 * small, "{larger} and {small} µs");
}
