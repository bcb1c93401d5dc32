//! The guides, from their own text. A story in `guides/` names their sections (`@ PAGE HEADING`),
//! and stages between them what happens to the reader, such as the loss of a disk.
//!
//! `routine` is in the default run, and the others are long tests. A shell function stands in for
//! systemctl, and all commands run as root. The `sh` blocks of `docs/deploy.md` that name hosts
//! found the cluster; other `sh` blocks of the guides only have their options checked.
//!
//! The stories `cold` and `bucket` need Garage and curl, and run in the step `cold-packs` with
//! `--long`. `upgrade` and `raise` begin with the programs of 0.5.0, and a shell function stands in
//! for apt-get. They compare the version too, so a new release must update `docs/upgrading.md`. The
//! story `0905bbe` begins with the data of that release.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use bftfs_dev::testbed::{Link, Testbed};

use crate::console::{Reader, Step, block, page, steps};
use crate::joint::{EAST, NORTH, SOUTH, WEST};
use crate::testbed::with_testbed;

const STORIES: [&str; 9] =
    ["routine", "recovery", "replicas", "owner", "cold", "bucket", "upgrade", "raise", "0905bbe"];

fn read(name: &str) -> Result<String> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("guides");
    Ok(fs::read_to_string(dir.join(name))?)
}

/// The headings of a page with their steps.
fn sections(name: &str) -> Result<Vec<(String, Vec<Step>)>> {
    let section = |text: &str| {
        let heading = text.lines().next().unwrap_or_default().trim_start_matches(['#', ' ']);
        (format!("{name} {heading}"), steps(text))
    };
    Ok(page(name)?.split("\n##").map(section).filter(|it| !it.1.is_empty()).collect())
}

fn hosts(machine: &str) -> Vec<&str> {
    match machine {
        "each" => vec![EAST, NORTH, SOUTH, WEST],
        "east" => vec![EAST],
        "north" => vec![NORTH],
        "south" => vec![SOUTH],
        "west" => vec![WEST],
        "new" => vec!["spare-0"],
        "centre" | "owner" => vec!["spare-1"],
        user => vec![user],
    }
}

pub(crate) fn follow(testbed: &Testbed, story: &str) -> Result<()> {
    let (mut reader, prelude) = (Reader::default(), read("prelude.sh")?);
    for (at, part) in read(story)?.split("\n@ ").enumerate() {
        let mut all = Vec::new();
        if at > 0 {
            let title = part.lines().next().unwrap_or_default();
            let (name, _) = title.split_once(' ').context("no heading")?;
            let section = sections(name)?.into_iter().find(|it| it.0 == title);
            all = section.with_context(|| format!("no commands in {title}"))?.1;
            eprintln!("@ {title}");
        }
        for step in all.into_iter().chain(block(part)) {
            for host in hosts(&step.machine) {
                let mut bash = testbed.command(host, "bash")?;
                bash.env("CHECKOUT", concat!(env!("CARGO_MANIFEST_DIR"), "/../.."));
                reader.enter(&step, bash, &prelude)?;
            }
        }
    }
    reader.finish()
}

#[test]
fn every_block_that_names_a_machine_is_in_a_story() -> Result<()> {
    let stories = STORIES.into_iter().map(read).collect::<Result<String>>()?;
    for entry in fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs"))? {
        let path = entry?.path();
        let name = path.file_name().context("no name")?.to_string_lossy();
        // The module `audit` runs that page.
        if path.extension().is_some_and(|it| it == "md") && name != "receipts.md" {
            for (title, _) in sections(&name)? {
                ensure!(stories.contains(&format!("@ {title}\n")), "no story has {title}");
            }
        }
    }
    Ok(())
}

#[test]
fn routine_tasks_go_as_shown() {
    with_testbed(Link::default(), |testbed| follow(testbed, "routine"));
}

mod long {
    use super::{Link, follow, with_testbed};
    use crate::testbed::with_bare_testbed;

    #[test]
    fn recoveries_go_as_shown() {
        with_testbed(Link::default(), |testbed| follow(testbed, "recovery"));
    }

    #[test]
    fn replicas_change_as_shown() {
        with_testbed(Link::default(), |testbed| follow(testbed, "replicas"));
    }

    #[test]
    fn the_tasks_of_one_owner_go_as_shown() {
        with_bare_testbed(Link::default(), |testbed, _| follow(testbed, "owner"));
    }

    #[test]
    fn the_data_of_0905bbe_moves_as_shown() {
        with_bare_testbed(Link::default(), |testbed, _| follow(testbed, "0905bbe"));
    }
}
