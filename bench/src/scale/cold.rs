//! Clusters whose replicas keep their contents on Garage or on a mock, beside one with local packs.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bftfs_dev::{BucketFault, Durability, Garage, write_private};

use super::mock::Mock;
use super::{MOUNT, Options};
use crate::checkpoint;
use crate::client::Client;
use crate::deployment::{Deployment, Mount};
use crate::figure::{Figure, compare_quantities};
use crate::procstat;
use crate::sequential::Sequential;

const REPLICAS: u32 = 4;
/// The contents are so many times as large as the local packs, and as the caches.
const OVERSIZE: usize = 8;
/// With less, the packs that are not full take too large a part.
const MEBIBYTES_MIN: usize = 32;
const TIMEOUT: Duration = Duration::from_hours(1);
/// Between two small writes, so that they leave the processors to the read.
const PAUSE: Duration = Duration::from_millis(20);

pub(super) fn measure(options: &Options) -> Result<Vec<Figure>> {
    let size = options.cold_contents;
    let dir = options.paths.temporary()?;
    let garage = Garage::start(&dir.path().join("garage"))?;
    let proxy = garage.proxy()?;
    let (mock, mock_settings) = Mock::start(dir.path().join("mock"), options.delay)?;
    let mut sites = vec![filled_small(options, &[])?];
    for settings in [garage.settings(&proxy)?, mock_settings] {
        let file = dir.path().join(format!("cold-{}.toml", sites.len()));
        sites.push(filled_cold(options, &file, &format!("{settings}encrypt = false\n"))?);
    }
    proxy.set(Some(BucketFault::Delay(options.delay)));

    let far = |name| format!("{name} at {:?}", options.delay);
    let cases = ["local packs".to_owned(), far("bucket"), far("mock")];
    let quantities = ["rate", "mean fsync seconds", "from the bucket per byte", "CPU seconds"];
    let sent = |case: usize| [0, proxy.read_bytes(), mock.read_bytes()][case];
    compare_quantities(["sequential read"], quantities, &cases, options.runs, |_, case| {
        let (deployment, file) = &mut sites[case];
        deployment.remount(MOUNT)?;
        let pids = deployment.pids();
        let (before, cpu) = (sent(case), procstat::cpu_time(&pids)?);
        let (rate, fsync) = read_beside_fsyncs(deployment, file)?;
        let cpu = procstat::cpu_time(&pids)?.saturating_sub(cpu).as_secs_f64();
        Ok(vec![[rate, fsync, (sent(case) - before) as f64 / (size << 20) as f64, cpu]])
    })
}

/// A cluster whose contents are in the bucket with these settings, which go into `file`.
pub(super) fn filled_cold(
    options: &Options,
    file: &Path,
    settings: &str,
) -> Result<(Deployment, Sequential)> {
    write_private(file, &format!("{settings}scrub_rate = 0"))?;
    let site = filled_small(options, &[&format!("--cold={}", file.display())])?;
    wait_until_cold(&site.0, ((options.cold_contents as u64) << 20) / OVERSIZE as u64)?;
    Ok(site)
}

/// A cluster with small caches and packs.
fn filled_small(options: &Options, flags: &[&str]) -> Result<(Deployment, Sequential)> {
    let size = options.cold_contents;
    ensure!(size >= MEBIBYTES_MIN, "--cold-contents must be at least {MEBIBYTES_MIN}");
    let cache = format!("--cache={}", (size / OVERSIZE).min(128));
    let packs = format!("--pack-size={}", (size / MEBIBYTES_MIN).min(64));
    filled(options, &[&[&cache[..], &packs], flags].concat())
}

pub(super) fn filled(options: &Options, flags: &[&str]) -> Result<(Deployment, Sequential)> {
    let mut deployment = options.start(REPLICAS, Durability::Sync)?;
    let bytes = (options.cold_contents as u64) << 20;
    deployment.space().require(2 * u64::from(REPLICAS) * bytes, "the contents")?;
    deployment.restart_with(flags)?;
    let dir = deployment.mount(MOUNT)?.join("large");
    fs::create_dir(&dir)?;
    let file = Sequential::new(&dir, options.cold_contents);
    file.write()?;
    deployment.unmount()?;
    checkpoint::settle(&deployment, &Client::connect(&deployment)?)?;
    Ok((deployment, file))
}

/// Makes checkpoints until no replica has more than `local_bytes` of packs on its disk.
fn wait_until_cold(deployment: &Deployment, local_bytes: u64) -> Result<()> {
    let (cluster, client, start) =
        (&deployment.cluster, Client::connect(deployment)?, Instant::now());
    for id in 0..REPLICAS {
        loop {
            let files = fs::read_dir(cluster.data_dir(id).join("store"))?.flatten();
            let bytes: u64 = files.filter_map(|file| Some(file.metadata().ok()?.len())).sum();
            let cold = cluster.counters(id)?.cold()?;
            if bytes <= local_bytes && cold.waiting_bytes == 0 {
                break;
            }
            let goes_on = cold.problem.is_none() && start.elapsed() < TIMEOUT;
            ensure!(goes_on, "replica {id} keeps {bytes} bytes on its disk: {cold:?}");
            checkpoint::settle(deployment, &client)?;
        }
    }
    Ok(())
}

/// Returns the rate of the read, and the mean time of another mount's 4 KiB with fsync meanwhile.
fn read_beside_fsyncs(deployment: &Deployment, file: &Sequential) -> Result<(f64, f64)> {
    let other = deployment.mount_apart(Mount::on("other"))?;
    let small = File::create(other.point().join("small"))?;
    small.sync_all()?;
    thread::scope(|scope| {
        let read = scope.spawn(|| file.read(Duration::MAX));
        let (mut count, mut waited) = (0_u32, Duration::ZERO);
        while count == 0 || !read.is_finished() {
            let start = Instant::now();
            small.write_all_at(&count.to_le_bytes().repeat(1024), 0)?;
            small.sync_all()?;
            (count, waited) = (count + 1, waited + start.elapsed());
            thread::sleep(PAUSE);
        }
        Ok((read.join().expect("it does not panic")?, (waited / count).as_secs_f64()))
    })
}
