//! `bftfs-sync`, which waits until the replicas have what mounts have acknowledged. It is this
//! program under another name. The umount helper waits in the same way.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use clap::Parser;
use rustix::io::Errno;

use crate::cli::duration;
use crate::control::{self, News};
use crate::mount_table::{self, Mounted};
use crate::mountpoint;
use crate::run::{EXIT_LOST, EXIT_SYSTEM, EXIT_USAGE};

/// The name under which this program is that command.
pub const NAME: &str = "bftfs-sync";
/// Exit status if it is not known that the replicas have everything (`EX_TEMPFAIL`).
const EXIT_UNSURE: u8 = 75;
/// Exit status of `--fsync` if the path does not lead to the mount. No error has this number.
const EXIT_HIDDEN: u8 = 254;

/// A process that says nothing for so long is stopped or hangs.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// How long a process may take to notice that its last mount point is gone.
const NOTICE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long an fsync may take. It shows no progress.
const FSYNC_TIMEOUT: Duration = Duration::from_secs(60);
/// The pause between two looks whether that is over.
const FSYNC_PAUSE: Duration = Duration::from_millis(10);

/// Waits until the replicas have all changes that bftfs mounts have acknowledged.
#[derive(Parser, Debug)]
#[command(name = NAME, version)]
#[command(after_help = "On most kernels, sync(1) without a file does not reach FUSE mounts.\n\
    Exit status: 0 the replicas have everything, 1 wrong usage, 2 system error, 74 a mount has \
    lost changes since it began, 75 a mount or its replicas did not answer in time.")]
pub struct SyncCli {
    /// Give up after this time (20s, 2min), also if changes are still being sent.
    #[arg(long, value_name = "TIME", value_parser = duration)]
    within: Option<Duration>,
    /// Only fsync this directory, and exit with the number of the error.
    #[arg(long, hide = true)]
    fsync: Option<PathBuf>,
    /// The device number that it must have.
    #[arg(long, hide = true)]
    device: Option<String>,
    /// The mounts. Without any, all of this user; for the superuser, those of all users.
    #[arg(value_name = "MOUNTPOINT")]
    mountpoints: Vec<PathBuf>,
}

impl SyncCli {
    /// Syncs the mounts side by side, and returns the exit status.
    pub fn run(self) -> ExitCode {
        if let Some(directory) = &self.fsync {
            if self.device.is_some_and(|device| !mountpoint::leads_to(directory, &device)) {
                return EXIT_HIDDEN.into();
            }
            let error = File::open(directory).and_then(|directory| directory.sync_all()).err();
            let number = error.map_or(Some(0), |error| error.raw_os_error()?.try_into().ok());
            return number.unwrap_or(u8::MAX).into();
        }
        let mounts = match self.mounts() {
            Ok(mounts) => mounts,
            Err(status) => return status.into(),
        };
        let end = self.within.map(|within| Instant::now() + within);
        let unlisted = self.mountpoints.is_empty().then(|| control::connect_unlisted(&mounts));
        let statuses: Vec<u8> = thread::scope(|scope| {
            let wait = |mounted| scope.spawn(move || Wait::begin(mounted, end).report());
            let hear = |(name, process): (PathBuf, UnixStream)| {
                scope.spawn(move || Wait::hear(&name, Some(process), end).report())
            };
            let unlisted = unlisted.into_iter().flatten().map(hear);
            let waits: Vec<_> = mounts.iter().map(wait).chain(unlisted).collect();
            waits.into_iter().map(|wait| wait.join().unwrap_or(EXIT_SYSTEM)).collect()
        });
        let worst = statuses.iter().copied().max_by_key(|status| (*status == EXIT_LOST, *status));
        worst.unwrap_or(0).into()
    }

    /// Says why if they cannot be found, and returns the exit status.
    fn mounts(&self) -> Result<Vec<Mounted>, u8> {
        if self.mountpoints.is_empty() {
            let all = mount_table::all().inspect_err(|error| say(Path::new("/proc"), error));
            let (mut all, user) = (all.map_err(|_| EXIT_SYSTEM)?, rustix::process::geteuid());
            all.retain(|it| it.is_bftfs && (user.is_root() || user.as_raw() == it.uid));
            all.sort_by(|one, other| one.device.cmp(&other.device));
            all.dedup_by(|one, other| one.device == other.device);
            return Ok(all);
        }
        let one =
            |point: &PathBuf| mount_table::resolve(point).inspect_err(|error| say(point, error));
        self.mountpoints.iter().map(one).collect::<Result<_, _>>().map_err(|_| EXIT_USAGE)
    }
}

/// Tells the user about a mount.
pub(crate) fn say(point: &Path, text: impl std::fmt::Display) {
    // Without a terminal, the exit status is enough.
    let _said = writeln!(io::stderr(), "bftfs: {point:?}: {text}");
}

/// What is known of the changes of a mount.
#[derive(Debug)]
pub(crate) struct Wait<'a> {
    /// What messages call the mount.
    name: &'a Path,
    end: Option<Instant>,
    /// The connection to its process, while that answers.
    process: Option<BufReader<UnixStream>>,
    lost: Option<String>,
    /// Why the replicas may lack changes.
    doubt: Option<String>,
    /// Its process is gone: no wait can help.
    pub(crate) is_dead: bool,
}

impl<'a> Wait<'a> {
    /// Waits while the mount sends, but not beyond `end`, and shows how far it is.
    pub(crate) fn begin(mounted: &'a Mounted, end: Option<Instant>) -> Self {
        let process = control::connect(mounted);
        let is_reached = process.is_some();
        let mut wait = Self::hear(&mounted.point, process, end);
        if !is_reached {
            wait.fsync(mounted);
        }
        wait
    }

    fn hear(name: &'a Path, process: Option<UnixStream>, end: Option<Instant>) -> Self {
        let process = process.map(BufReader::new);
        let mut wait = Self { name, end, process, lost: None, doubt: None, is_dead: false };
        if wait.process.is_some() {
            wait.listen();
        }
        wait
    }

    /// After an unmount, waits for the process to end. If it is mounted elsewhere too, waits for
    /// what programs changed during the first wait.
    pub(crate) fn follow(&mut self, mounted: &Mounted) {
        if self.next(NOTICE_TIMEOUT) != Ok(News::Ending) {
            if self.process.is_none() || self.doubt.is_some() {
                return;
            }
            // If it does not listen any more, it is about to say that it ends.
            if let Some(again) = control::connect(mounted) {
                self.process = Some(BufReader::new(again));
            }
        }
        self.listen();
    }

    /// Says what went wrong, and returns the exit status.
    pub(crate) fn report(self) -> u8 {
        self.doubt.iter().chain(&self.lost).for_each(|text| say(self.name, text));
        match (self.lost, self.doubt) {
            (Some(_), _) => EXIT_LOST,
            (None, Some(_)) => EXIT_UNSURE,
            (None, None) => 0,
        }
    }

    fn listen(&mut self) {
        self.doubt = loop {
            match self.next(SILENCE_MAX) {
                Ok(News::Waiting(left)) => say(self.name, left),
                Ok(News::Ending) => {}
                Ok(News::Lost(loss)) => self.lost = Some(loss),
                Ok(News::Stalled(why)) => break Some(why),
                Ok(News::Done) => break None,
                Err(why) => {
                    self.process = None;
                    break Some(format!("{why}; the replicas may lack its last changes"));
                }
            }
        };
    }

    fn next(&mut self, silence: Duration) -> Result<News, &'static str> {
        loop {
            let patience = self.patience(silence);
            let late = if patience < silence { "the time is up" } else { "it does not answer" };
            let process = self.process.as_mut().ok_or("its process cannot be reached")?;
            // A time of zero is refused.
            process.get_ref().set_read_timeout(Some(patience)).map_err(|_| late)?;
            let mut line = String::new();
            match process.read_line(&mut line) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Err(late),
                Ok(0) | Err(_) => return Err("its process has ended"),
                Ok(_) => {}
            }
            if let Some(news) = News::parse(&line) {
                return Ok(news);
            }
        }
    }

    fn patience(&self, most: Duration) -> Duration {
        self.end.map_or(most, |end| end.saturating_duration_since(Instant::now()).min(most))
    }

    /// For a process of an older release or in another network namespace, and for a dead one.
    fn fsync(&mut self, mounted: &Mounted) {
        match fsync_as_owner(mounted, self.patience(FSYNC_TIMEOUT)) {
            Ok(()) => {}
            Err(error) => match Errno::from_io_error(&error) {
                Some(Errno::IO) => self.lost = Some("lost changes; see its log".to_owned()),
                Some(Errno::NOTCONN | Errno::CONNABORTED) => {
                    self.is_dead = true;
                    self.doubt = Some("its process is gone, with what it had not sent".to_owned());
                }
                _ => self.doubt = Some(format!("cannot sync it: {error}")),
            },
        }
    }
}

/// Syncs in a process of its own. That can be left behind if it hangs, and can be of the only user
/// whom the kernel admits to the mount.
fn fsync_as_owner(mounted: &Mounted, patience: Duration) -> io::Result<()> {
    let mut command = Command::new("/proc/self/exe");
    command.arg0(NAME).arg("--fsync").arg(&mounted.point).env_clear();
    command.arg("--device").arg(&mounted.device);
    if rustix::process::geteuid().is_root() {
        command.uid(mounted.uid).gid(mounted.gid);
    }
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    let (mut child, began) = (command.spawn()?, Instant::now());
    while began.elapsed() < patience {
        match child.try_wait()?.map(|status| status.code()) {
            None => thread::sleep(FSYNC_PAUSE),
            Some(Some(0)) => return Ok(()),
            Some(Some(status)) if status == i32::from(EXIT_HIDDEN) => {
                return Err(io::Error::other("its path does not lead to it"));
            }
            Some(Some(number)) => return Err(io::Error::from_raw_os_error(number)),
            Some(None) => return Err(io::ErrorKind::Interrupted.into()),
        }
    }
    child.kill()?;
    Err(io::ErrorKind::TimedOut.into())
}
