//! A program that keeps writing, too slowly to fill the quota itself. No change hides an earlier
//! one, so the loss of any shows in the end.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bftfs_dev::MountGuard;

use super::wait_for;

const DIRECTORY: &str = "work";
const FILE: &str = "table";
/// The file begins with so many zeros, which all snapshots have.
const TABLE_BYTES: usize = 128 << 10;
/// The distance between two overwritten bytes. It is odd, so none comes twice.
const STRIDE_BYTES: usize = 40_001;
/// Shorter than the pause after which a mount sends its log.
const PAUSE: Duration = Duration::from_millis(50);

/// See the module. Dropping it ends the program.
pub(super) struct Bystander<'a> {
    mount: &'a MountGuard,
    was_refused: Arc<AtomicBool>,
    running: Sender<()>,
    thread: JoinHandle<Result<Acknowledged>>,
}

/// What the directory has to hold.
pub(super) struct Acknowledged {
    names: BTreeSet<OsString>,
    contents: Vec<u8>,
}

impl<'a> Bystander<'a> {
    pub(super) fn start(mount: &'a MountGuard) -> Result<Self> {
        let dir = mount.point().join(DIRECTORY);
        fs::create_dir(&dir)?;
        fs::write(dir.join(FILE), vec![0; TABLE_BYTES])?;
        let ((running, stopped), was_refused) = (mpsc::channel(), Arc::<AtomicBool>::default());
        let refused = Arc::clone(&was_refused);
        let thread = thread::spawn(move || {
            work(&dir, &stopped, &refused).inspect_err(|error| eprintln!("bystander: {error:#}"))
        });
        Ok(Self { mount, was_refused, running, thread })
    }

    /// Waits until the mount has acknowledged changes that it has not sent.
    pub(super) fn writes_behind(&self) -> Result<()> {
        wait_for("unsent changes", || Ok(count(self.mount, "unsent")? > 0))
    }

    /// Waits until the program was told that the file system is full.
    pub(super) fn is_refused(&self) -> Result<()> {
        wait_for("ENOSPC", || Ok(self.was_refused.load(Ordering::Relaxed)))
    }

    pub(super) fn stop(self) -> Result<Acknowledged> {
        drop(self.running);
        let acknowledged = self.thread.join().expect("it does not panic")?;
        ensure!(count(self.mount, "lost")? == 0, "the mount has lost changes");
        Ok(acknowledged)
    }
}

fn count(mount: &MountGuard, name: &str) -> Result<u64> {
    mount.counters()?.other["behind"][name].as_u64().context("a number in its status")
}

/// Each round makes a file, overwrites a byte and appends one. The writes come last, so that they
/// are unsent during the pause. ENOSPC is the only excuse.
fn work(dir: &Path, stopped: &Receiver<()>, was_refused: &AtomicBool) -> Result<Acknowledged> {
    let is_done = |outcome: io::Result<()>| match outcome {
        Err(error) if error.kind() == ErrorKind::StorageFull => {
            was_refused.store(true, Ordering::Relaxed);
            Ok(false)
        }
        outcome => outcome.map(|()| true),
    };
    let file = File::options().write(true).open(dir.join(FILE))?;
    let (mut names, mut contents) = (BTreeSet::from([FILE.into()]), vec![0; TABLE_BYTES]);
    for round in (0..).take_while(|_| stopped.recv_timeout(PAUSE) == Err(RecvTimeoutError::Timeout))
    {
        let name = round.to_string();
        if is_done(File::create_new(dir.join(&name)).map(drop)).context("create")? {
            names.insert(name.into());
        }
        for offset in [round * STRIDE_BYTES % TABLE_BYTES, contents.len()] {
            if is_done(file.write_all_at(&[1], offset as u64)).context("write")? {
                contents.resize(contents.len().max(offset + 1), 0);
                contents[offset] = 1;
            }
        }
    }
    file.sync_all().context("fsync")?;
    Ok(Acknowledged { names, contents })
}

impl Acknowledged {
    /// Checks that the mount on `root` shows exactly this.
    pub(super) fn verify(&self, root: &Path) -> Result<()> {
        let dir = root.join(DIRECTORY);
        let names = fs::read_dir(&dir)?.map(|entry| Ok(entry?.file_name()));
        assert_eq!(names.collect::<Result<BTreeSet<_>>>()?, self.names);
        ensure!(fs::read(dir.join(FILE))? == self.contents, "{FILE} is not what was acknowledged");
        Ok(())
    }
}
