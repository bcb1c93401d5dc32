//! One wall clock for all hosts, by libfaketime. Monotonic time is untouched.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result};
use bftfs_dev::find;
use bftfs_dev::testbed::Testbed;

const DAY_SECS: u64 = 24 * 60 * 60;
/// Each step begins at 00:15, so no midnight passes during it.
const BEGIN_SECS: u64 = 15 * 60;
/// What a step counts for periods, and what the replicas add to each: `docs/retention.md`.
const STEP_SECS: u32 = 15 * 60;
const MARGIN_SECS: u32 = 31 * 60;
/// A period ends this much before its last step does, since the work in a step takes time too.
const EARLY_SECS: u32 = 240;

pub(crate) const SETTINGS: &str =
    "FAKETIME_NO_CACHE=1 FAKETIME_DONT_FAKE_MONOTONIC=1 NO_FAKE_STAT=1 FAKE_UTIME=0";

/// A period that ends with so many steps of the clock.
pub(super) fn period(steps: u32) -> String {
    format!("{}s", steps * STEP_SECS - MARGIN_SECS - EARLY_SECS)
}

pub(super) struct Clock {
    /// It has the seconds by which the hosts are ahead of this machine.
    file: PathBuf,
    /// Today, in days since 1970.
    day: u64,
}

impl Clock {
    /// Has bftfs and date(1) read this clock on all hosts, and sets it to tomorrow.
    pub(super) fn install(testbed: &Testbed, dir: &Path) -> Result<Self> {
        let mut clock = Self { file: dir.join("clock"), day: real_secs()? / DAY_SECS };
        clock.advance(1)?;
        let (folder, library) = (dir.join("programs"), library()?);
        fs::create_dir(&folder)?;
        let programs = ["bftfs-node", "bftfs-mount", "bftfs-certs"].map(find);
        for program in programs.into_iter().chain([Ok("/bin/date".into())]) {
            let program = program?;
            let script = folder.join(program.file_name().context("no name")?);
            let [library, file, program] = [&library, &clock.file, &program].map(|it| it.display());
            let text = format!(
                "#!/bin/sh\nexport LD_PRELOAD='{library}' FAKETIME_TIMESTAMP_FILE='{file}' \
                 {SETTINGS}\nexec '{program}' \"$@\"\n"
            );
            fs::write(&script, text)?;
            fs::set_permissions(&script, fs::Permissions::from_mode(0o755))?;
        }
        for host in testbed.hosts()? {
            // The library names its semaphores by process ids, which repeat on other hosts.
            testbed.shell(&host.name, "mount -t tmpfs shm /dev/shm")?;
            testbed.install(&host.name, Some(&folder))?;
        }
        Ok(clock)
    }

    pub(super) fn advance(&mut self, days: u32) -> Result<()> {
        self.day += u64::from(days);
        let ahead = self.day * DAY_SECS + BEGIN_SECS - real_secs()?;
        let new = self.file.with_extension("new");
        fs::write(&new, format!("+{ahead}\n"))?;
        Ok(fs::rename(new, &self.file)?)
    }

    /// Today, as `2027-01-31`.
    pub(super) fn day(&self) -> String {
        let midnight = UNIX_EPOCH + Duration::from_secs(self.day * DAY_SECS);
        humantime::format_rfc3339_seconds(midnight).to_string()[..10].to_owned()
    }
}

fn real_secs() -> Result<u64> {
    Ok(SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs())
}

pub(crate) fn library() -> Result<PathBuf> {
    let folders = fs::read_dir("/usr/lib")?.flatten().map(|it| it.path());
    let mut places = folders.map(|it| it.join("faketime/libfaketimeMT.so.1"));
    places.find(|it| it.exists()).context("libfaketime is missing: apt-get install libfaketime")
}
