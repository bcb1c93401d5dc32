//! What a large file costs in this release and in an earlier one.
//!
//! `scripts/micro --old DIR` writes, syncs and reads one file of random bytes. Each round has new
//! clusters, while a peer keeps its servers. A write's rate ends with its fsync, and its costs with
//! the next checkpoint. The read follows that. A cold one has a fresh mount and empty kernel
//! caches, but the servers keep their own. With `--read-on`, no cache is dropped. CPU time is that
//! of the servers and the mount, without the kernel's own threads.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result};
use bftfs_dev::UpOptions;
use clap::{Args, ValueEnum};
use serde_json::json;

use super::Options;
use crate::checkpoint;
use crate::client::Client;
use crate::clusters::REPLICAS;
use crate::deployment::{Deployment, Mount};
use crate::figure::{self, interleave, ratios};
use crate::fill::CHUNK_BYTES;
use crate::free_space::FreeSpace;
use crate::peers::{PeerMount, Peers};
use crate::report::Report;
use crate::sequential::Sequential;
use crate::target::Backing as _;
use crate::{caches, local_disk, procstat};

/// Peers have only the first two.
const QUANTITIES: [&str; 6] = [
    "rate",
    "CPU seconds",
    "a replica's peak bytes",
    "the mount's peak bytes",
    "replicas read per byte",
    "replicas write per byte",
];

/// The options that go with `--old`.
#[derive(Clone, Copy, Debug, Args)]
pub(super) struct Variant {
    /// With --old: read the file on this mount and drop no cache, in place of the cold read
    #[arg(long, value_name = "MOUNT", requires = "old", conflicts_with = "peers")]
    read_on: Option<Reader>,
    /// With --old: also measure -o compress. The contents do not compress
    #[arg(long, requires = "old")]
    compress: bool,
    /// With --old: use a private loopback interface with this MTU. Needs root
    #[arg(long, value_name = "BYTES", requires = "old")]
    #[arg(value_parser = clap::value_parser!(u16).range(1280..))]
    mtu: Option<u16>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Reader {
    /// The mount that wrote it
    Writer,
    /// A second mount. Replicas cache only a quarter of the file, so that they read their packs
    Other,
}

/// Measures a file of `mebibytes` with the programs in `old` and with our own, and reports that.
pub(super) fn run(
    old: &Path,
    mebibytes: usize,
    rounds: usize,
    options: &Options,
    mut report: Report<'_>,
) -> Result<()> {
    let (Variant { read_on, compress, mtu }, paths) = (options.variant, &options.chosen.paths);
    let bytes = (mebibytes * CHUNK_BYTES) as u64;
    FreeSpace::of(&paths.dir).require(2 * u64::from(REPLICAS) * bytes, "--mebibytes")?;
    let mut own = vec![("old", Some(old), None), ("new", None, None)];
    own.extend(compress.then_some(("compress", None, Some("-ocompress"))));
    let mut cases = Vec::from_iter(own.iter().map(|&(name, ..)| name.to_owned()));
    let wanted = options.chosen.network_peers().context("--old takes only peers with servers")?;
    let dir = paths.temporary()?;
    let (peers, mut mounts) = (Peers::prepare(&wanted, dir.path()), Vec::new());
    mtu.map_or(Ok(()), |mtu| peers.set_mtu(mtu)).context("--mtu")?;
    for peer in wanted {
        let parent = dir.path().join(peer.name());
        fs::create_dir(&parent)?;
        mounts.push(peers.mount(peer, &parent).with_context(|| peer.name())?.0);
        cases.push(peer.name().to_owned());
    }
    let (read, caches) = match read_on {
        None if caches::drop_kernel_caches() => ("read, cold", "dropped"),
        None => ("read, cold", "kept: dropping needs root"),
        Some(Reader::Writer) => ("read, same mount", "kept"),
        Some(Reader::Other) => ("read, second mount", "kept"),
    };
    let steps = ["write, fsync", read];
    let runs = interleave(&steps.join(", "), &cases, rounds, |round, case| {
        let turn = match own.get(case) {
            Some(&(_, programs, option)) => {
                // A new cluster has no memory and no garbage from the round before.
                let programs = programs.map(Path::to_owned);
                let deployment = Deployment::start(&paths.dir, |it| UpOptions { programs, ..it })?;
                let mount = Mount { arguments: option.as_slice(), ..Mount::on("mnt") };
                on_cluster(deployment, mount, mebibytes, read_on)?
            }
            None => on_peer(&mut mounts[case - own.len()], mebibytes)?,
        };
        let shown =
            turn.each_ref().map(|it| format!("{:.1} MB/s, CPU {:.2} s", it[0] / 1e6, it[1]));
        eprintln!("round {}/{rounds} {}: {}", round + 1, cases[case], shown.join("; "));
        Ok(turn.into())
    })?;
    let ours = (1..own.len()).map(|case| (&QUANTITIES[..], [case - 1, case]));
    let all = ours.chain((own.len()..cases.len()).map(|peer| (&QUANTITIES[..2], [peer, 1])));
    let figures = all.flat_map(|(known, sides)| ratios(&steps, known, &cases, sides, &runs));
    let disk = local_disk::file_system(&paths.dir);
    let link = mtu.map(|mtu| format!(" The MTU is {mtu}.")).unwrap_or_default();
    let notes = format!(
        "{mebibytes} MiB, {rounds} rounds, {REPLICAS} replicas that share one {disk}.{link}\n\
         The costs of a write include the next checkpoint. The kernel's caches were {caches}."
    );
    let options = json!({
        "old": old, "mebibytes": mebibytes, "rounds": rounds, "disk": disk, "caches": caches,
        "mtu": mtu,
    });
    report.add("options", options);
    figure::finish(report, &Vec::from_iter(figures), &notes)
}

/// Returns the [`QUANTITIES`] of the write and of the read.
fn on_cluster(
    mut deployment: Deployment,
    mount: Mount<'_>,
    mebibytes: usize,
    reader: Option<Reader>,
) -> Result<[Vec<f64>; 2]> {
    if let Some(Reader::Other) = reader {
        deployment.restart_with(&[&format!("--cache={}", mebibytes.div_ceil(4))])?;
    }
    let (dir, bytes) = (deployment.mount(mount)?.join("new"), (mebibytes * CHUNK_BYTES) as u64);
    fs::create_dir(&dir)?;
    let file = Sequential::new(&dir, mebibytes);
    let write = measure(&deployment.pids(), bytes, || {
        let rate = file.write()?;
        checkpoint::settle(&deployment, &Client::connect_as(&deployment, "admin")?).map(|()| rate)
    })?;
    if reader.is_none() {
        deployment.remount(mount)?;
        caches::drop_kernel_caches();
    }
    let read = if let Some(Reader::Other) = reader {
        let (other, mut pids) =
            (deployment.mount_apart(Mount { name: "other", ..mount })?, deployment.cluster.pids());
        pids.extend(other.process().pid());
        measure(&pids, bytes, || file.seen_in(&other.point().join("new")).read(Duration::MAX))?
    } else {
        measure(&deployment.pids(), bytes, || file.read(Duration::MAX))?
    };
    Ok([write.into(), read.into()])
}

/// Returns rate and CPU time of the write and of a cold read.
fn on_peer(mount: &mut PeerMount, mebibytes: usize) -> Result<[Vec<f64>; 2]> {
    let costs = |pids: &[u32], work: &dyn Fn() -> Result<f64>| -> Result<Vec<f64>> {
        // Servers have helpers that end at any time, which are left out.
        let cpu = |&pid: &u32| procstat::cpu_time(&[pid]).ok();
        let (before, rate) = (Vec::from_iter(pids.iter().map(cpu)), work()?);
        let used =
            pids.iter().zip(before).filter_map(|(pid, before)| cpu(pid)?.checked_sub(before?));
        Ok(vec![rate, used.sum::<Duration>().as_secs_f64()])
    };
    let dir = tempfile::tempdir_in(mount.point())?;
    let file = Sequential::new(dir.path(), mebibytes);
    let write = costs(&mount.pids(), &|| file.write())?;
    mount.remount()?;
    caches::drop_kernel_caches();
    Ok([write, costs(&mount.pids(), &|| file.read(Duration::MAX))?])
}

/// Returns the [`QUANTITIES`] of `work`, which moves `bytes` and returns its rate. The last of
/// `pids` is the mount.
fn measure(pids: &[u32], bytes: u64, work: impl FnOnce() -> Result<f64>) -> Result<[f64; 6]> {
    let all = pids.split_last().filter(|(_, replicas)| replicas.len() == REPLICAS as usize);
    let (&mount, replicas) = all.context("a replica or the mount has ended")?;
    let per_byte = |count: fn(u32) -> Result<u64>| -> Result<f64> {
        replicas.iter().map(|&pid| Ok(count(pid)? as f64 / bytes as f64)).sum()
    };
    let peak = |pid| procstat::memory(pid).map(|(_, peak)| peak as f64);
    pids.iter().copied().try_for_each(procstat::reset_peak)?;
    let (read, written) = (per_byte(procstat::read)?, per_byte(procstat::written)?);
    let cpu = procstat::cpu_time(pids)?;
    Ok([
        work()?,
        procstat::cpu_time(pids)?.saturating_sub(cpu).as_secs_f64(),
        replicas.iter().try_fold(0.0, |most, &pid| peak(pid).map(|peak| peak.max(most)))?,
        peak(mount)?,
        per_byte(procstat::read)? - read,
        per_byte(procstat::written)? - written,
    ])
}
