//! All clients and replicas are correct. The logger is at the site of replica 2.

use bftfs_fs::{ROOT, Response};
use bftfs_sim::scripted::*;

use super::scene::*;
use super::sites::{AWAY, Sites};

/// At each of these sites, a program writes a large file in a new directory.
fn copies(sites: Sites, homes: &[usize], seconds: u64) {
    let (mut scene, megabits) = (Scene::new(false), sites.megabits[0]);
    // While a replica is left out, a line cannot take the fast path.
    let median = (2 * sites.trips[0][1] + 10).max(250);
    let start = |home: &usize| {
        let mount = scene.net.default_mount(USER);
        let made = scene.net.plain(mount, mkdir(ROOT, &home.to_string()));
        let Ok(Response::Attributes(own)) = made else { panic!("{made:?}") };
        (mount, scene.net.open(mount, own.ino, "data").ino, None)
    };
    let (mut writers, mut begun) = (homes.iter().map(start).collect::<Vec<_>>(), 0);
    scene.spread(sites, &[&[2], homes].concat());
    for _ in 0..100 * seconds {
        for (mount, file, ticket) in &mut writers {
            if ticket.is_none_or(|it| scene.net.outcomes.remove(&it).map(Result::unwrap).is_some())
            {
                let next = write(*file, (begun % 8) << 20, 1 << 20);
                (*ticket, begun) = (Some(scene.net.begin_plain(*mount, next)), begun + 1);
            }
        }
        scene.run(10 * MILLI);
    }
    let (figures, copied) = (scene.figures(), scene.copied_bytes() >> 20);
    let all = format!("{figures:?}, {begun} MiB written, {copied} MiB between replicas");
    assert!(figures.median < median && figures.longest < 500 && figures.views == 0, "{all}");
    // An uplink carries each byte three or four times.
    assert!(
        2 * copied <= begun && begun >= homes.len() as u64 * seconds * megabits / 8 / 5,
        "{all}"
    );
}

fn uneven(trip: u64, megabits: u64) -> Sites {
    let mut sites = Sites::new(trip, megabits);
    sites.unevenness = 8;
    sites
}

#[test]
fn copies_at_all_sites_do_not_hold_up_a_logger() {
    copies(Sites::new(20, 20), &[0, 1, 2, 3], 40);
}

#[test]
fn copies_that_share_their_uplinks_unevenly_do_not_hold_up_a_logger() {
    copies(uneven(20, 20), &[0, 1, 2, 3], 60);
}

#[cfg(feature = "faults")]
#[test]
#[should_panic(expected = "MiB between replicas")]
fn control_the_primary_waits_for_no_offers() {
    FAULT.set(Some(bftfs_proto::replica::Fault::NoOffers));
    copies(Sites::new(20, 20), &[0, 1, 2, 3], 15);
}

#[test]
fn a_copy_at_the_site_of_the_primary_does_not_hold_up_a_logger() {
    copies(uneven(20, 20), &[0], 60);
}

#[test]
fn a_copy_at_a_site_without_a_replica_does_not_hold_up_a_logger() {
    copies(uneven(20, 20), &[AWAY], 60);
}

/// A laptop has one small write ordered after the other.
#[test]
fn a_lossy_laptop_does_not_hold_up_a_logger_while_a_backup_is_down() {
    let (mut scene, mut sites) = (Scene::new(false), Sites::new(20, 100).with_far(AWAY, 150));
    let laptop = scene.net.default_mount(USER);
    let file = scene.net.make_file(laptop, ROOT, "data");
    sites.lost_percent = 10;
    scene.spread(sites, &[2, AWAY]);
    scene.run(2 * SECOND);
    scene.stop(3);
    scene.beside(120, 1, |net, _| net.begin_plain(laptop, write(file, 0, 100)));
    let figures = scene.figures();
    assert!(figures.longest < 500 && figures.views == 0, "{figures:?}");
}

mod long {
    use super::*;

    #[test]
    fn copies_on_faster_and_longer_links_do_not_hold_up_a_logger() {
        for (trip, megabits) in [(20, 100), (80, 20), (150, 50)] {
            copies(uneven(trip, megabits), &[0, 1, 2, 3], 60);
        }
    }
}
