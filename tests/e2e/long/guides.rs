//! The [guides](crate::guides) that begin with the programs of a release.

use bftfs_dev::testbed::Link;

use super::released;
use crate::guides::follow;
use crate::joint::{EAST, NORTH, SOUTH, WEST};
use crate::testbed::with_bare_testbed;

fn follow_from_release(story: &str) {
    let old = released().expect("the release is built");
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
    follow_from_release("upgrade");
}

#[test]
fn the_level_is_raised_as_shown() {
    follow_from_release("raise");
}
