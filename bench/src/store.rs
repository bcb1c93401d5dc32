//! Write amplification: the bytes that a replica writes to disk per byte that a user writes.
//!
//! It measures one replica with durability `replicated`, so that it shows the store and not the
//! syncs of the journal. Bytes written *by the replica* are those of its system calls, while those
//! *by the disk* include other processes. *Only the flush* is the cost of causing a checkpoint,
//! which the other rows include.

use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use bftfs_dev::{Durability, MountMode, UpOptions, say};
use clap::Args;
use serde::Serialize;

use crate::bytes::{self, Bytes};
use crate::checkpoint::{self, WATCHED};
use crate::client::Client;
use crate::deployment::{Deployment, Mount};
use crate::figure::up_to;
use crate::fill::{self, CHUNK_BYTES, Noise};
use crate::free_space::FreeSpace;
use crate::report::{Report, RunPaths};
use crate::stats::Summary;
use crate::table::Table;
use crate::{interrupt, local_disk, procstat};

/// Size of a small file and of an overwrite.
const SMALL_BYTES: usize = 4096;
/// Number of small files per directory.
const DIRECTORY_FILES: usize = 100;
/// Stores that must fit on the disk while one is rewritten after files were removed.
const REWRITTEN: u64 = 3;
/// So that the journal is written, but the time of its syncs does not count.
const DURABILITY: Durability = Durability::Replicated;

/// Options of `bftfs-bench store`.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Rounds; medians are reported
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=1000))]
    rounds: u64,
    /// Number of small files, 4 KiB each
    #[arg(long, value_name = "N", default_value_t = 1000, value_parser = up_to(u32::MAX.into()))]
    small_files: usize,
    /// Size of the large file
    #[arg(long, value_name = "BYTES", default_value = "256MiB")]
    amplified_bytes: Bytes,
    /// Number of overwrites, 4 KiB each
    #[arg(long, value_name = "N", default_value_t = 2000, value_parser = up_to(u32::MAX.into()))]
    overwrites: usize,
    /// Size of the overwritten file
    #[arg(long, value_name = "BYTES", default_value = "64MiB")]
    overwritten_bytes: Bytes,
    #[command(flatten)]
    paths: RunPaths,
}

/// The result of one case.
#[derive(Debug, Serialize)]
struct Case {
    what: String,
    /// Bytes written by the user; 0 if only the flush is measured.
    user_bytes: u64,
    written: Written,
}

/// Bytes written until everything was in the store, over all rounds.
#[derive(Debug, Serialize)]
struct Written {
    /// By the replica's system calls.
    replica: Summary,
    /// By the disk, for all processes; `None` if unknown.
    disk: Option<Summary>,
}

/// Runs the measurements, prints their table and writes the report.
///
/// # Errors
/// If the replica cannot be set up or fails, there is not enough space, or the report cannot be
/// written.
pub(crate) fn run(options: &Options) -> Result<()> {
    let mut report = Report::new(&options.paths)?;
    let Options { rounds, amplified_bytes, overwritten_bytes, .. } = *options;
    for (name, bytes) in [("amplified", amplified_bytes), ("overwritten", overwritten_bytes)] {
        ensure!(bytes.0 > 0, "--{name}-bytes: must be greater than 0");
    }
    let needed = amplified_bytes.0.saturating_mul((rounds + 1) * REWRITTEN);
    FreeSpace::of(&options.paths.dir).require(needed, "this run")?;
    report.set("rounds", rounds);
    report.set("mode", MountMode::default().name());
    report.set("replicas", 1);
    report.set("durability", DURABILITY.name());
    report.set("disk", local_disk::file_system(&options.paths.dir));
    let cases = measure(options)?;
    say(table(&cases));
    report.add("amplification", cases);
    report.finish()
}

fn measure(options: &Options) -> Result<Vec<Case>> {
    let Options { rounds, small_files, amplified_bytes: large, overwrites, .. } = *options;
    let mut deployment = Deployment::start(&options.paths.dir, |defaults| UpOptions {
        replicas: 1,
        durability: DURABILITY,
        ..defaults
    })?;
    deployment.mount(Mount::on("mnt"))?;
    let (client, point) = (Client::connect(&deployment)?, deployment.point());
    let meter = Meter { deployment: &deployment, client: &client, rounds };
    // The journal creates its segments only once and then reuses them.
    eprintln!("warming up");
    write_large(&point.join("warm-up"), large, u64::MAX)?;
    checkpoint::settle(&deployment, &client)?;
    fs::remove_file(point.join("warm-up"))?;

    let flush = "only the flush".to_owned();
    let mut cases = vec![meter.case(flush, 0, &mut |_| Ok(()))?];
    let what = format!("{small_files} files of {}", Bytes(SMALL_BYTES as u64));
    let user = (small_files * SMALL_BYTES) as u64;
    cases.push(meter.case(what, user, &mut |round| write_small(point, small_files, round))?);
    let written = chunks(large) * CHUNK_BYTES as u64;
    let what = format!("a file of {}", Bytes(written));
    let mut write = |round| write_large(&point.join(format!("large-{round}")), large, round);
    cases.push(meter.case(what, written, &mut write)?);
    for round in 0..rounds {
        fs::remove_file(point.join(format!("large-{round}")))?;
    }
    let (path, overwritten) = (point.join("overwritten"), options.overwritten_bytes);
    write_large(&path, overwritten, 0)?;
    let blocks = chunks(overwritten) * (CHUNK_BYTES / SMALL_BYTES) as u64;
    let what = format!(
        "{overwrites} overwrites of {} in {}",
        Bytes(SMALL_BYTES as u64),
        Bytes(chunks(overwritten) * CHUNK_BYTES as u64)
    );
    let user = (overwrites * SMALL_BYTES) as u64;
    cases.push(meter.case(what, user, &mut |round| overwrite(&path, overwrites, blocks, round))?);
    Ok(cases)
}

fn table(cases: &[Case]) -> Table {
    let titles = ["by the user", "by the replica", "per byte", "by the disk", "per byte"];
    let mut table = Table::new(&["written"], titles);
    for Case { what, user_bytes, written } in cases {
        let cells = [Some(written.replica), written.disk].into_iter().flat_map(|bytes| {
            let median = bytes.map(|bytes| bytes.median);
            let ratio = median.filter(|_| *user_bytes > 0).map(|it| it / *user_bytes as f64);
            [median.map(bytes::show), ratio.map(|ratio| format!("{ratio:.2}"))]
        });
        table.row(&[what], [Some(Bytes(*user_bytes).to_string())].into_iter().chain(cells));
    }
    table
}

struct Meter<'a> {
    deployment: &'a Deployment,
    client: &'a Client,
    rounds: u64,
}

impl Meter<'_> {
    /// Runs `work` in every round. Before and after it, everything is in the store.
    fn case(
        &self,
        what: String,
        user_bytes: u64,
        work: &mut dyn FnMut(u64) -> Result<()>,
    ) -> Result<Case> {
        let (mut replica, mut disk) = (Vec::new(), Vec::new());
        for round in 0..self.rounds {
            self.deployment.space().check()?;
            let before = self.written()?;
            work(round).with_context(|| what.clone())?;
            let after = self.written()?;
            let bytes = Bytes(after.0.saturating_sub(before.0));
            eprintln!("{what}, round {}: {bytes} written by the replica", round + 1);
            replica.push(bytes.0 as f64);
            disk.extend(after.1.zip(before.1).map(|(to, from)| to.saturating_sub(from) as f64));
        }
        let replica = Summary::of(&replica).expect("rounds are at least one");
        Ok(Case { what, user_bytes, written: Written { replica, disk: Summary::of(&disk) } })
    }

    /// Waits until everything is in the store and on the disk. Returns the bytes that the replica
    /// and the disk have written since they started.
    fn written(&self) -> Result<(u64, Option<u64>)> {
        checkpoint::settle(self.deployment, self.client)?;
        crate::caches::sync_disks();
        let replica = procstat::written(self.deployment.pid(WATCHED)?)?;
        Ok((replica, procstat::disk_written(self.deployment.cluster.dir())))
    }
}

fn write_small(point: &Path, files: usize, round: u64) -> Result<()> {
    let noise = Noise::new(3 + round);
    for file in 0..files {
        interrupt::check()?;
        let dir = point.join(format!("small-{round}-{}", file / DIRECTORY_FILES));
        if file % DIRECTORY_FILES == 0 {
            fs::create_dir(&dir)?;
        }
        fs::write(dir.join(file.to_string()), noise.chunk(file as u64, SMALL_BYTES))?;
    }
    Ok(())
}

fn chunks(bytes: Bytes) -> u64 {
    bytes.0.div_ceil(CHUNK_BYTES as u64)
}

fn write_large(path: &Path, bytes: Bytes, round: u64) -> Result<()> {
    let (noise, mut chunk) = (Noise::new(fill::mix(round)), vec![0; CHUNK_BYTES]);
    let mut file = File::create_new(path)?;
    for number in 0..chunks(bytes) {
        interrupt::check()?;
        noise.fill(number, &mut chunk);
        file.write_all(&chunk)?;
    }
    file.sync_all()?;
    Ok(())
}

/// Overwrites random blocks of the first `blocks` ones.
fn overwrite(path: &Path, count: usize, blocks: u64, round: u64) -> Result<()> {
    let (noise, file) = (Noise::new(3), File::options().write(true).open(path)?);
    for number in 0..count as u64 {
        interrupt::check()?;
        let number = fill::mix(round) ^ number;
        let block = fill::mix(number) % blocks;
        file.write_all_at(&noise.chunk(number, SMALL_BYTES), block * SMALL_BYTES as u64)?;
    }
    file.sync_all()?;
    Ok(())
}
