//! The [guides](crate::guides) that begin with the programs of a release.

use bftfs_dev::testbed::Link;

use super::{RELEASE_0_3_0, RELEASE_0_4_0, released};
use crate::guides::follow;
use crate::joint::{EAST, NORTH, SOUTH, WEST};
use crate::testbed::with_bare_testbed;

fn follow_from(commit: &str, story: &str) {
    let old = released(commit).expect("the release is built");
    with_bare_testbed(Link::default(), |testbed, _| {
        for host in [EAST, NORTH, SOUTH, WEST, "alice", "bob"] {
            testbed.install(host, Some(&old))?;
        }
        testbed.deploy()?;
        follow(testbed, story)
    });
}

#[test]
fn the_upgrade_goes_as_shown() {
    follow_from(RELEASE_0_4_0, "upgrade");
}

#[test]
fn the_level_is_raised_as_shown() {
    follow_from(RELEASE_0_4_0, "raise");
}

#[test]
fn the_programs_of_0_3_0_have_the_limits_that_are_described() {
    follow_from(RELEASE_0_3_0, "0.3.0");
}
