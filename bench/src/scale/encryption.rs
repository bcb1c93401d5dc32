//! What encryption adds to a full backup, and to reads from a bucket.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use bftfs_dev::write_private;

use super::cold::{filled, filled_cold};
use super::copies::back_up_to;
use super::mock::Mock;
use super::{MOUNT, Options};
use crate::figure::{Figure, compare_quantities, timed};

/// The key of the vectors in docs/on-disk.md.
const KEY: &str = "encryption_key = 'bftfs1-352abb92023b5ed3-\
                   000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f'";

pub(super) fn measure(options: &Options) -> Result<Vec<Figure>> {
    let dir = options.paths.temporary()?;
    let cases = ["plain", "encrypted"].map(String::from);
    Ok([backups(options, dir.path(), &cases)?, reads(options, dir.path(), &cases)?]
        .into_iter()
        .flatten()
        .collect())
}

fn backups(options: &Options, dir: &Path, cases: &[String]) -> Result<Vec<Figure>> {
    let (deployment, _) = filled(options, &[])?;
    let quantities = ["CPU seconds", "stored bytes"];
    compare_quantities(["full backup"], quantities, cases, options.runs, |run, case| {
        let (name, file) = (format!("{run}-{case}"), dir.join("backup.toml"));
        write_private(&file, &format!("directory = '{name}'\n{}", ["", KEY][case]))?;
        let [_, cpu, _] = back_up_to(&deployment, &file)?;
        let bytes = size(&dir.join(&name))?;
        fs::remove_dir_all(dir.join(name))?;
        Ok(vec![[cpu, bytes as f64]])
    })
}

fn size(path: &Path) -> Result<u64> {
    if path.is_file() {
        return Ok(path.metadata()?.len());
    }
    fs::read_dir(path)?.map(|entry| size(&entry?.path())).sum()
}

fn reads(options: &Options, dir: &Path, cases: &[String]) -> Result<Vec<Figure>> {
    let (mock, settings) = Mock::start(dir.join("mock"), options.delay)?;
    let site = |encrypt| {
        let file = dir.join(format!("cold-{encrypt}.toml"));
        filled_cold(options, &file, &format!("{settings}encrypt = {encrypt}\n"))
    };
    let mut sites = [site(false)?, site(true)?];
    let quantities = ["CPU seconds", "read operations", "fetched bytes"];
    compare_quantities(["cold read"], quantities, cases, options.runs, |_, case| {
        let (deployment, file) = &mut sites[case];
        deployment.remount(MOUNT)?;
        let before = [mock.reads(), mock.read_bytes()];
        let [_, cpu] = timed(&deployment.pids(), || file.read(Duration::MAX).map(drop))?;
        Ok(vec![[cpu, (mock.reads() - before[0]) as f64, (mock.read_bytes() - before[1]) as f64]])
    })
}
