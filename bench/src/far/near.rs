//! Cold reads from replicas at different distances, while the last one is correct, down or lies.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use bftfs_dev::testbed::{Isolation, Link, REPLICA_HOSTS, Testbed};

use super::Options;
use crate::clusters::{ClusterColumn, ClusterMount, Clusters};
use crate::figure::{self, Figure, compare_quantities};
use crate::fill::CHUNK_BYTES;
use crate::sequential::Sequential;
use crate::target::Backing as _;

const QUANTITIES: [&str; 2] = ["rate", "the last replica sends per byte"];

/// Returns the names of the columns, each of which has a cluster. The first is the base.
pub(super) fn cases(options: &Options) -> Vec<String> {
    let liars = options.roles.iter().map(|role| format!("relatime+{role}"));
    ["relatime+down", "relatime"].map(String::from).into_iter().chain(liars).collect()
}

/// Measures all cases on a testbed in `dir`, and prints their table.
pub(super) fn measure(options: &Options, dir: &Path) -> Result<Vec<Figure>> {
    let (delays, cases) = (&options.delays, cases(options));
    ensure!(delays.len() == REPLICA_HOSTS as usize, "--delays: give {REPLICA_HOSTS} times");
    let parse = |name: &String| {
        ClusterColumn::parse(name).with_context(|| format!("--roles: there is no column {name}"))
    };
    let columns = cases.iter().map(parse).collect::<Result<Vec<_>>>()?;
    let chunks = usize::try_from(options.large_bytes.0)?.div_ceil(CHUNK_BYTES).max(1);
    let dir = dir.join("near");
    let link = Link { rate: Some(options.rate), ..Link::default() };
    let testbed = Testbed::start_with(&dir.join("testbed"), link, Isolation::Network)?;
    let mut clusters = Clusters::on(Some(&testbed));
    let mut files = Vec::new();
    for (number, column) in columns.into_iter().enumerate() {
        eprintln!("setting up {}", column.name());
        let own = dir.join(number.to_string());
        fs::create_dir(&own)?;
        let mount = clusters.mount(column, &dir, &own)?;
        let new = mount.point().join("new");
        fs::create_dir(&new)?;
        let file = Sequential::new(&new, chunks);
        file.write()?;
        files.push((mount, file));
    }
    // The longer delay of two links counts, so that of the mounts needs none.
    for (id, &delay) in delays.iter().enumerate() {
        testbed.change_link(&format!("replica-{id}"), |link| link.delay = delay)?;
    }
    let rounds = options.rounds.into();
    let figures = compare_quantities(["read, cold"], QUANTITIES, &cases, rounds, |_, case| {
        let (mount, file) = &mut files[case];
        mount.remount()?;
        let before = sent(mount)?;
        let rate = file.read(options.limit)?;
        let after = sent(mount)?;
        Ok(vec![[rate, (after.0 - before.0) / (after.1 - before.1)]])
    })?;
    figure::print(&figures, &format!("{chunks} MiB; delays in one direction: {delays:?}."));
    Ok(figures)
}

/// Returns the bytes that the last replica has sent, and those of all that run.
fn sent(mount: &ClusterMount) -> Result<(f64, f64)> {
    let cluster = mount.replicas().context("it is a mount of bftfs")?;
    (0..REPLICA_HOSTS).try_fold((0.0, 0.0), |(_, all), id| {
        let runs = cluster.replica(id)?.pid().is_some();
        let own = if runs { cluster.counters(id)?.bytes_sent as f64 } else { 0.0 };
        Ok((own, all + own))
    })
}
