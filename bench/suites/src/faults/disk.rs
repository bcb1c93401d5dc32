//! Random sets of replicas are killed under load, sometimes all of them, and a disk fills up. Every
//! byte that was synced and acknowledged must exist afterwards.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{FileExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Result, anyhow, bail, ensure};
use bftfs_dev::harness::bytes::Bytes;
use bftfs_dev::harness::deployment::Deployment;
use bftfs_dev::harness::progress::Progress;
use bftfs_dev::harness::table::Table;
use bftfs_dev::harness::wait::Wait;
use bftfs_dev::harness::{interrupt, program};
use bftfs_dev::say;
use fastrand::Rng;
use rustix::mount::UnmountFlags;
use rustix::process::Signal;
use serde::Serialize;

use super::deploy;

/// Number of writing threads.
const WRITERS: u64 = 4;
/// Maximum size of a write.
const RECORD_MAX: u64 = 12_000;
/// Size at which a writer starts the next file.
const FILE_BYTES: u64 = 256 << 10;
/// Files kept by each writer. The oldest is compared once more and removed.
const FILES: usize = 16;
/// Interval, in kills, between comparisons of all acknowledged data. In between only the newest is
/// compared.
const FULL_COMPARISON_KILLS: u32 = 25;
/// Mount options of the small disk, which holds two journal segments and some packs.
const SMALL_DISK: &str = "size=192m,mode=0700";

/// The results.
#[derive(Debug, Serialize)]
pub(super) struct Disks {
    /// Number of times that a set of replicas was killed.
    pub kills: u32,
    /// Kills that left no replica running.
    pub all_at_once: u32,
    /// Bytes that were written, synced and acknowledged, all of which were found.
    pub acknowledged_bytes: u64,
    /// Bytes that were read for the comparisons. The mounts were not killed.
    pub compared_bytes: u64,
    /// Whether the disk of a replica was filled: the replica ended, and resumed when there was
    /// space. Needs root.
    pub filled: bool,
}

/// Kills random sets of replicas `kills` times.
pub(super) fn measure(dir: &Path, kills: u32) -> Result<Disks> {
    let deployment = deploy(dir, |defaults| defaults)?;
    let work = deployment.point().join("disks");
    fs::create_dir(&work)?;
    let writers: Vec<Writer> = (0..WRITERS).map(|id| Writer::start(&work, id)).collect();
    let progress = Progress::new(kills as usize);
    let (mut random, mut all_at_once) = (Rng::with_seed(0x5eed), 0);
    for kill in 1..=kills {
        interrupt::check()?;
        let n = deployment.cluster.replicas();
        // Every fifth time all processes die, as in a power failure.
        let set =
            if kill.is_multiple_of(5) { (1 << n) - 1 } else { 1 + random.u64(..(1 << n) - 1) };
        let victims: Vec<u32> = (0..n).filter(|id| set & (1 << id) != 0).collect();
        let label = format!("kill {kill}: replicas {victims:?}");
        progress.begin(&label);
        thread::sleep(Duration::from_millis(random.u64(..400)));
        for id in &victims {
            deployment.cluster.replica(*id)?.signal(Signal::KILL)?;
        }
        all_at_once += u32::from(victims.len() == n as usize);
        thread::sleep(Duration::from_millis(random.u64(..200)));
        for id in &victims {
            deployment.cluster.restart(*id)?;
        }
        for writer in &writers {
            let before = writer.acknowledged();
            Wait::SHORT.until("no write is acknowledged", || {
                Ok(writer.acknowledged() > before || writer.has_ended())
            })?;
            writer.compare(kill.is_multiple_of(FULL_COMPARISON_KILLS));
        }
        progress.end(&label);
    }
    let filled = fill_one(&deployment)?;
    let (mut acknowledged_bytes, mut compared_bytes) = (0, 0);
    for writer in writers {
        let (acknowledged, compared) = writer.stop()?;
        acknowledged_bytes += acknowledged;
        compared_bytes += compared;
    }
    deployment.catch_up()?;
    drop(progress);
    let title = format!("random sets of replicas are killed, {kills} times");
    let mut table = Table::new(&[&title], [""]);
    table.row(&["kills of all replicas"], [all_at_once.to_string()]);
    table.row(&["acknowledged and found"], [Bytes(acknowledged_bytes).to_string()]);
    table.row(&["compared"], [Bytes(compared_bytes).to_string()]);
    table.row(&["a disk was full"], [if filled { "yes" } else { "not tested" }.to_owned()]);
    say(table);
    Ok(Disks { kills, all_at_once, acknowledged_bytes, compared_bytes, filled })
}

/// A thread that appends and syncs, and compares the acknowledged data.
#[derive(Debug)]
struct Writer {
    stop: Arc<AtomicBool>,
    /// Counts the requested comparisons. Odd: compare everything; even: only the newest files.
    wanted: Arc<AtomicU64>,
    acknowledged: Arc<AtomicU64>,
    thread: JoinHandle<Result<u64>>,
}

impl Writer {
    fn start(dir: &Path, id: u64) -> Self {
        let stop = Arc::<AtomicBool>::default();
        let (wanted, acknowledged) = <(Arc<AtomicU64>, Arc<AtomicU64>)>::default();
        let mut files =
            WriterFiles { dir: dir.to_owned(), id, next: 0, files: Vec::new(), compared: 0 };
        let (stopped, requested, total) = (stop.clone(), wanted.clone(), acknowledged.clone());
        let work = move || {
            let mut done = 0;
            while !stopped.load(Ordering::Relaxed) {
                files.append(&total)?;
                let now = requested.load(Ordering::Relaxed);
                if std::mem::replace(&mut done, now) != now {
                    files.compare(now % 2 == 1)?;
                }
            }
            files.compare(true)?;
            Ok(files.compared)
        };
        Self { stop, wanted, acknowledged, thread: thread::spawn(work) }
    }

    /// Returns the number of bytes that were acknowledged.
    fn acknowledged(&self) -> u64 {
        self.acknowledged.load(Ordering::Relaxed)
    }

    fn has_ended(&self) -> bool {
        self.thread.is_finished()
    }

    fn compare(&self, all: bool) {
        let next = self.wanted.load(Ordering::Relaxed) / 2 * 2 + 2 + u64::from(all);
        self.wanted.store(next, Ordering::Relaxed);
    }

    /// Stops the thread. Returns the numbers of acknowledged and of compared bytes.
    fn stop(self) -> Result<(u64, u64)> {
        self.stop.store(true, Ordering::Relaxed);
        let compared = self.thread.join().map_err(|_| anyhow!("a writer panicked"))??;
        Ok((self.acknowledged.load(Ordering::Relaxed), compared))
    }
}

/// The files of a writer.
struct WriterFiles {
    dir: PathBuf,
    id: u64,
    /// The number of the next file.
    next: u64,
    /// The numbers of the files, each with its acknowledged length.
    files: Vec<(u64, u64)>,
    compared: u64,
}

impl WriterFiles {
    fn path(&self, number: u64) -> PathBuf {
        self.dir.join(format!("{}-{number}", self.id))
    }

    /// Returns the contents of a file from `at` on, which occur nowhere else.
    fn contents(&self, number: u64, at: u64, len: u64) -> Vec<u8> {
        let word =
            |at: u64| (at ^ (number << 24) ^ (self.id << 60)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        (at..at + len).map(|at| word(at / 8).to_le_bytes()[(at % 8) as usize]).collect()
    }

    /// Appends a record and syncs it. After a failure nothing is counted and the next file is
    /// started.
    fn append(&mut self, acknowledged: &AtomicU64) -> Result<()> {
        let (number, at) = match self.files.last() {
            Some(&(number, len)) if len < FILE_BYTES && number + 1 == self.next => (number, len),
            _ => (self.start_file()?, 0),
        };
        let len = 1 + number.wrapping_add(at).wrapping_mul(7919) % RECORD_MAX;
        let bytes = self.contents(number, at, len);
        let write = || -> io::Result<()> {
            let mut file = File::options().append(true).create(true).open(self.path(number))?;
            file.write_all(&bytes)?;
            file.sync_all()
        };
        if write().is_ok() {
            if let Some((_, safe)) = self.files.last_mut() {
                *safe += len;
            }
            acknowledged.fetch_add(len, Ordering::Relaxed);
        } else {
            // An unknown part of the record may exist; everything before it does.
            self.next += 1;
        }
        Ok(())
    }

    fn start_file(&mut self) -> Result<u64> {
        if self.files.len() >= FILES {
            let (number, safe) = self.files.remove(0);
            self.compare_file(number, safe)?;
            // The removal may have been executed although it failed.
            let _ = fs::remove_file(self.path(number));
        }
        let number = self.next;
        self.next += 1;
        self.files.push((number, 0));
        Ok(number)
    }

    fn compare(&mut self, all: bool) -> Result<()> {
        let first = if all { 0 } else { self.files.len().saturating_sub(2) };
        for at in first..self.files.len() {
            let (number, safe) = self.files[at];
            self.compare_file(number, safe)?;
        }
        Ok(())
    }

    fn compare_file(&mut self, number: u64, safe: u64) -> Result<()> {
        if safe == 0 {
            return Ok(());
        }
        let path = self.path(number);
        let mut found = vec![0; usize::try_from(safe)?];
        Wait::SHORT.until(&format!("{} cannot be read", path.display()), || {
            match File::open(&path).and_then(|file| file.read_exact_at(&mut found, 0)) {
                // These are definite answers, not a missing quorum.
                Err(error)
                    if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::UnexpectedEof) =>
                {
                    bail!("{}: {error}, but {safe} bytes were acknowledged", path.display())
                }
                read => Ok(read.is_ok()),
            }
        })?;
        let wrong = found.iter().zip(self.contents(number, 0, safe)).position(|(a, b)| *a != b);
        ensure!(wrong.is_none(), "{} is wrong at byte {wrong:?} of {safe}", path.display());
        self.compared += safe;
        Ok(())
    }
}

/// Fills the disk of one replica, which must end, and resume when there is space. Returns false
/// without root.
fn fill_one(deployment: &Deployment) -> Result<bool> {
    if !rustix::process::geteuid().is_root() {
        eprintln!("skipped: filling a disk needs root, to mount a small one");
        return Ok(false);
    }
    const ID: u32 = 3;
    let (data, aside) =
        (deployment.cluster.data_dir(ID), deployment.cluster.replica_dir(ID).join("aside"));
    deployment.cluster.kill(ID)?;
    fs::rename(&data, &aside)?;
    fs::create_dir(&data)?;
    let small = SmallDisk::mount(&data)?;
    program::run(Command::new("cp").arg("-a").arg(aside.join(".")).arg(&data))?;
    fs::set_permissions(&data, fs::Permissions::from_mode(0o700))?;
    deployment.cluster.restart(ID)?;
    let filler = data.join("filler");
    let fill = || io::copy(&mut io::repeat(1), &mut File::create(&filler)?);
    ensure!(fill().is_err(), "the small disk did not fill up");
    Wait::SHORT
        .until("the replica with a full disk runs on", || Ok(deployment.pid(ID).is_err()))?;
    fs::remove_file(filler)?;
    deployment.cluster.restart(ID)?;
    deployment.catch_up()?;
    // Copy the data back, so that nothing remains mounted.
    deployment.cluster.replica(ID)?.stop()?;
    fs::remove_dir_all(&aside)?;
    program::run(Command::new("cp").arg("-a").arg(&data).arg(&aside))?;
    drop(small);
    fs::remove_dir(&data)?;
    fs::rename(&aside, &data)?;
    deployment.cluster.restart(ID)?;
    Ok(true)
}

/// A tmpfs; dropping it unmounts.
struct SmallDisk(PathBuf);

impl SmallDisk {
    fn mount(point: &Path) -> Result<Self> {
        program::run(
            Command::new("mount").args(["-t", "tmpfs", "-o", SMALL_DISK, "bftfs-bench"]).arg(point),
        )?;
        Ok(Self(point.to_owned()))
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        if let Err(error) = rustix::mount::unmount(&self.0, UnmountFlags::DETACH) {
            eprintln!("cannot unmount {}: {error}", self.0.display());
        }
    }
}
