//! The [guides](crate::guides) that need a bucket.

use bftfs_dev::Garage;
use bftfs_dev::testbed::Link;

use crate::guides::follow;
use crate::joint::{EAST, NORTH, SOUTH, WEST};
use crate::testbed::with_bare_testbed;

/// Each replica's host finds the settings of the bucket in `/etc/garage.toml`.
fn follow_with_bucket(story: &str) {
    with_bare_testbed(Link::default(), |testbed, dir| {
        let (garage, mut proxies) = (Garage::start(&dir.join("garage"))?, Vec::new());
        for host in [EAST, NORTH, SOUTH, WEST] {
            let proxy = garage.proxy_on(testbed.host(host)?.listen(0)?)?;
            let settings = garage.settings(&proxy)?;
            testbed.shell(host, &format!("cat >/etc/garage.toml <<'END'\n{settings}END"))?;
            proxies.push(proxy);
        }
        testbed.deploy()?;
        follow(testbed, story)
    });
}

#[test]
fn cold_packs_go_as_shown() {
    follow_with_bucket("cold");
}

#[test]
fn backups_in_a_bucket_go_as_shown() {
    follow_with_bucket("bucket");
}
