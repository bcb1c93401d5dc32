//! A tree whose inode numbers 0.2.0 has used up, with a mount of each release.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use bftfs_client::{Cause, Errno, Files, Operation};
use bftfs_dev::{MountGuard, MountMode, MountRequest, wait_until};
use bftfs_proto::level::LEVEL;
use bytes::Bytes;

use super::{PATIENCE, RELEASE_0_2_0, field, released, upgrade};
use crate::admin::admin;
use crate::lab::{Lab, with_options};
use crate::library::connect;

/// So many losses use up the numbers of a tree.
const LOSSES: u32 = 16;
/// No change goes through the replicas here, so only a grant has caches drop its files.
const QUIET: &str = "top/quiet";
const BUSY: &str = "top/busy";

#[test]
fn a_tree_that_0_2_0_has_used_up_is_delegated_again_and_no_retained_one_is() {
    let programs = released(RELEASE_0_2_0).expect("the release is built");
    with_options(
        |options| options.programs = Some(programs.clone()),
        |lab| {
            use_up(&connect(lab)?)?;
            let request = MountRequest::new(&lab.directory("old")?, MountMode::Relatime);
            let request = MountRequest { programs: Some(programs.clone()), ..request };
            let old = lab.cluster.mount(&request)?;
            (0..4).try_for_each(|id| upgrade(lab, id))?;
            ensure!(wait_until(PATIENCE, || field(lab, 0, "agreed_level") == LEVEL));
            let new = lab.mount_with("new", MountMode::Relatime, &["-o", "commit=3600"])?;

            // The first round caches files that have no home, the second those of both ranges.
            for texts in [["0", "1"], ["1", "2"]] {
                change_what_is_cached(&old, &new, texts)?;
            }
            (0..8).try_for_each(|_| commit(&old.point().join(BUSY)))?;
            ensure!(count(&old, "behind", "local")? == 0, "0.2.0 knows no later range");
            fill_retained(lab, [&old, &new])?;
            ensure!(count(&new, "behind", "lost")? == 0, "changes were lost");
            Ok(())
        },
    );
}

fn count(mount: &MountGuard, part: &str, name: &str) -> Result<u64> {
    let number = mount.counters()?.other[part][name].as_u64();
    number.with_context(|| format!("the status has no {part}.{name}"))
}

fn is_refused(files: &Files, grant: Operation) -> bool {
    files.ask(grant) == Err(Cause::Refused(Errno::EOPNOTSUPP))
}

/// Makes the tree, and uses up its numbers as holders do that lose their changes.
fn use_up(files: &Files) -> Result<()> {
    ["top", QUIET, BUSY].into_iter().try_for_each(|path| files.create_dir(path))?;
    for name in ["database", "0"] {
        files.write(Path::new(QUIET).join(name), "0")?;
    }
    let top = files.metadata("top")?.ino;
    let grant = || Operation::Redelegate { ino: top, files_max: 99 };
    let mut after_top = top;
    after_top.0 += 1;
    for _ in 0..LOSSES {
        files.ask(grant())?;
        let (entries, returned) = (Vec::new(), vec![after_top]);
        files.ask(Operation::Log { first: 0, entries, returned, data: Bytes::new() })?;
    }
    ensure!(is_refused(files, grant()), "the tree is not used up");
    Ok(())
}

fn commit(directory: &Path) -> std::io::Result<()> {
    let journal = directory.join("journal");
    fs::write(&journal, "text")?;
    fs::remove_file(journal)
}

/// Checks that the database has this text, and that the only other file has it as its name.
fn shows(mount: &MountGuard, text: &str) -> Result<()> {
    let quiet = mount.point().join(QUIET);
    for name in ["database", text] {
        let found = fs::read_to_string(quiet.join(name))?;
        ensure!(found == text, "{name} has {found:?}, not {text:?}");
    }
    for name in ["0", "1", "2"] {
        ensure!(quiet.join(name).try_exists()? == (name == text), "{name} is stale");
    }
    ensure!(fs::read_dir(quiet)?.count() == 2, "the listing is stale");
    Ok(())
}

fn change_what_is_cached(old: &MountGuard, new: &MountGuard, [from, to]: [&str; 2]) -> Result<()> {
    shows(old, from)?;
    let is_cached = || -> Result<bool> {
        let misses = count(old, "cache", "misses")?;
        shows(old, from)?;
        Ok(count(old, "cache", "misses")? == misses)
    };
    ensure!(wait_until(PATIENCE, || is_cached().unwrap_or(false)), "0.2.0 does not cache them");

    let is_delegated = || -> Result<bool> {
        (0..2).try_for_each(|_| commit(&new.point().join(BUSY)))?;
        Ok(count(new, "behind", "unsent")? >= 12)
    };
    ensure!(wait_until(PATIENCE, || is_delegated().unwrap_or(false)), "it is not delegated");
    let quiet = new.point().join(QUIET);
    fs::remove_file(quiet.join(from))?;
    ["database", to].into_iter().try_for_each(|name| fs::write(quiet.join(name), to))?;
    ensure!(count(new, "behind", "unsent")? > 0, "the replicas have the changes already");
    shows(old, to)
}

fn fill_retained(lab: &Lab, mounts: [&MountGuard; 2]) -> Result<()> {
    admin(lab, &["retain", "audit", "--for", "7y"])?;
    let files = connect(lab)?;
    for (mount, directory) in mounts.into_iter().zip(["audit/old", "audit/new"]) {
        let local = count(mount, "behind", "local")?;
        fs::create_dir(mount.point().join(directory))?;
        for at in 0..16 {
            fs::write(mount.point().join(format!("{directory}/{at}")), "text")?;
        }
        ensure!(count(mount, "behind", "local")? == local, "{directory} was delegated");
        // A mount pauses after a refusal, so it may not have asked.
        for path in ["audit", directory, &format!("{directory}/15")] {
            let (ino, files_max) = (files.metadata(path)?.ino, 99);
            let grants = [
                Operation::Delegate { ino },
                Operation::Redelegate { ino, files_max },
                Operation::RedelegateRanges { ino, files_max },
            ];
            ensure!(grants.into_iter().all(|grant| is_refused(&files, grant)), "{path} is granted");
        }
    }
    Ok(())
}
