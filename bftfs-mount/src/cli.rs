//! The command line.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use bftfs_config::dir_option;
use bftfs_config::input::{parse_bytes, parse_duration};
use bftfs_ops::parse_http;
use clap::parser::ValueSource;
use clap::{CommandFactory as _, FromArgMatches as _, Parser, ValueEnum};

use crate::files_in_use;
use crate::options::{CacheLevel, FurtherOptions, MountOptions, OptionsError};
use crate::session::Mode;

/// The default of `--timeout` with `-o soft`.
const SOFT_TIMEOUT: Duration = Duration::from_secs(30);

/// Mounts a bftfs cluster on a directory.
#[derive(Parser, Clone, Debug)]
#[command(name = "bftfs-mount", version = bftfs_config::VERSION)]
#[command(
    after_help = "Unmount with `umount MOUNTPOINT`, `fusermount3 -u MOUNTPOINT` or SIGTERM. \
    The process ends when it has sent all changes.\n\
    Exit status: 0 unmounted (with --daemon: mounted), 1 wrong usage, 2 system error, \
    32 the mount failed, 74 changes were lost."
)]
pub struct Cli {
    /// The cluster file: the addresses and keys of the replicas.
    #[arg(long, value_name = "FILE", default_value = "/etc/bftfs/cluster.toml")]
    pub cluster: PathBuf,
    /// This client's certificate, as `bftfs-certs` wrote it.
    #[arg(long, value_name = "FILE", default_value = "/etc/bftfs/client.crt")]
    pub cert: PathBuf,
    /// This client's private key.
    #[arg(long, value_name = "FILE", default_value = "/etc/bftfs/client.key")]
    pub key: PathBuf,
    /// How lookups and reads are carried out. `-o strictatime`, `-o relatime` and `-o noatime`
    /// select the same modes. The default is relatime.
    #[arg(long, value_enum)]
    pub mode: Option<ModeArgument>,
    /// Mount options: allow_other, default_permissions, ro, rw, dev, nodev, suid, nosuid, exec,
    /// noexec, nosymfollow, hard, soft, rdirplus, nordirplus, strictatime, relatime, noatime,
    /// nodiratime, cache=all, cache=read, cache=none, commit=TIME, sync, page_cache, snapdir=NAME,
    /// fsname=NAME, subtype=NAME, actimeo=SECONDS, write_behind, async_append, async_write,
    /// snapshot=NAME. See mount(8), mount.fuse3(8) and nfs(5). With actimeo, changes of other
    /// mounts may show that much later, until the file is opened or locked. It excludes
    /// allow_other. With write_behind, all changes in directories that only this mount uses return
    /// before the replicas have them, and are lost if it dies or stays away: it is for data that
    /// can be made again, and needs cache=all. With async_append, writes at the end of any file
    /// return before the replicas have them. With async_write, so do writes to a new file in any
    /// mode and with any cache, as they do by default. All three exclude sync. With snapshot,
    /// the mount shows that snapshot, read-only and with the inode numbers of the live files.
    /// uidmap=LOCAL:CLUSTER:COUNT and gidmap=LOCAL:CLUSTER:COUNT map a range of ids of this machine
    /// to one of the cluster, and can be repeated. Other ids show as nobody, and get no access.
    /// With nodefault_permissions, only the replicas check permissions. Paths are faster then, but
    /// capabilities, fs.protected_* and the modes of pipes, sockets and devices have no effect.
    /// The option compress sends large writes compressed, for thin links. Their sizes on the
    /// network then tell something of their contents.
    /// With log_errors, each failed call is logged with its cause; log_errors=all includes lookups
    /// of absent names. After a restore, restored=FILE replaces the cluster file with that one, but
    /// keeps this client's entry. A joint cluster also needs fingerprint=DIGITS.
    /// Root can label the mount for SELinux with context, fscontext, defcontext and rootcontext.
    #[arg(short = 'o', value_name = "OPTION,…", value_delimiter = ',')]
    pub options: Vec<String>,
    /// Memory for files in directories that only this mount uses, such as 512M; an eighth of the
    /// machine's, or of the cgroup's limit, if it is not given. With more, contents of large files
    /// are dropped, and then changes of the largest directories wait for the replicas.
    #[arg(long, value_name = "SIZE", value_parser = parse_bytes)]
    pub own_bytes: Option<u64>,
    /// Memory for cached answers of the replicas. The default is 256M, or a quarter of the
    /// machine's or of the cgroup's limit if that is less.
    #[arg(long, value_name = "SIZE", value_parser = memory)]
    #[arg(default_value_t = crate::memory::cache_bytes(), hide_default_value = true)]
    pub cache_bytes: usize,
    /// Return when the file system is mounted, and serve it in the background.
    #[arg(long)]
    pub daemon: bool,
    /// How long one request may take before it fails with ETIMEDOUT (30s, 500ms, 2min), although
    /// its change may still be made. By default calls wait until a quorum answers or their process
    /// is killed. With `-o soft` the default is 30s.
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub timeout: Option<Duration>,
    /// How long to wait for a quorum of replicas when mounting.
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = duration)]
    pub connect_timeout: Duration,
    /// The interval at which the session is renewed: a third of its lifetime.
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = duration, hide = true)]
    pub renewal: Duration,
    /// Report the mount's state and counters on this Unix socket.
    #[arg(long, value_name = "PATH")]
    pub stats_socket: Option<PathBuf>,
    /// Serve metrics, health and status over HTTP, on 127.0.0.1 if this is only a port.
    #[arg(long, value_name = "[IP:]PORT", value_parser = parse_http)]
    pub http: Option<SocketAddr>,
    /// Save lost changes in this local directory, which is made when it is needed. The default is
    /// bftfs-rescue in $XDG_STATE_HOME, or else in /var/lib for the superuser and in ~/.local/state
    /// for others.
    #[arg(long, value_name = "DIR")]
    pub rescue_dir: Option<PathBuf>,
    /// Append the log to this file instead of standard error, or with --daemon instead of syslog
    /// (RUST_LOG selects what is logged).
    #[arg(long, value_name = "FILE")]
    pub log: Option<PathBuf>,
    /// Mount nothing, but report which replicas answer, and how fast the cluster and a mount on
    /// this directory do. It takes that mount's cluster file and key, unless an option names
    /// others. Exit status 32 if the cluster does not work, or its level is too low.
    #[arg(long, conflicts_with = "daemon")]
    pub check: bool,
    /// With --check, also exit with 32 unless every replica answers. A mount works without some, so
    /// a closed port can go unnoticed.
    #[arg(long, requires = "check")]
    pub all_replicas: bool,
    /// Set by `--daemon` in the process that serves: its standard output is a pipe to the process
    /// that waits.
    #[arg(long, hide = true, conflicts_with = "daemon")]
    pub background: bool,
    /// The directory to mount on: it must exist and be empty.
    pub mountpoint: PathBuf,
}

/// The values of `--mode`.
#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub enum ModeArgument {
    /// Lookups and reads are ordered with all other operations; reads update atime as POSIX says.
    Strict,
    /// A quorum answers lookups and reads without ordering. The first read after a change and one
    /// read a day update atime, as on Linux.
    Relatime,
    /// A quorum answers lookups and reads without ordering; atime is never updated.
    RoLookup,
}

impl From<ModeArgument> for Mode {
    fn from(argument: ModeArgument) -> Self {
        match argument {
            ModeArgument::Strict => Self::Strict,
            ModeArgument::Relatime => Self::Relatime,
            ModeArgument::RoLookup => Self::RoLookup,
        }
    }
}

/// An error in a command line that clap accepted.
#[derive(Debug, thiserror::Error)]
pub enum UsageError {
    /// An option after `-o` is wrong.
    #[error(transparent)]
    Option(#[from] OptionsError),
    /// `--mode` and `-o` select different modes.
    #[error("--mode {0} and -o {1} contradict each other: give one of them")]
    TwoModes(Mode, &'static str),
    /// A cache in a mode that orders every read.
    #[error("-o cache has no effect in the mode strict, which orders every read: leave it out")]
    StrictCache,
    /// `write_behind` beside this, with which a mount gets no delegations.
    #[error("-o write_behind needs delegations, which {0} rules out: give only one of them")]
    NoDelegations(&'static str),
    /// `actimeo` on a mount for several users.
    #[error(
        "-o actimeo cannot be used with allow_other: names that the kernel keeps for one user \
         would let others through directories that they may not search. Leave out one of them, or \
         give each user a mount"
    )]
    SharedNames,
}

impl Cli {
    /// Parses `-o` and determines the mode.
    ///
    /// # Errors
    /// Unknown or contradicting options.
    pub fn settle(&self) -> Result<(Mode, MountOptions), UsageError> {
        self.settle_all().map(|(mode, options, _)| (mode, options))
    }

    pub(crate) fn settle_all(&self) -> Result<(Mode, MountOptions, FurtherOptions), UsageError> {
        let (options, further) = MountOptions::parse_all(self.options.iter().map(String::as_str))?;
        let asked = self.mode.map(Mode::from);
        if let (Some(mode), Some(other)) = (asked, options.mode)
            && mode != other
        {
            return Err(UsageError::TwoModes(mode, other.option()));
        }
        let mode = asked.or(options.mode).unwrap_or_default();
        if mode == Mode::Strict
            && let Some(CacheLevel::Read | CacheLevel::All) = options.cache
        {
            return Err(UsageError::StrictCache);
        }
        if options.allow_other && !further.actimeo.is_zero() {
            return Err(UsageError::SharedNames);
        }
        let obstacle = match options.cache {
            _ if mode == Mode::Strict => Some("the mode strict"),
            _ if options.sync => Some("-o sync or -o dirsync"),
            Some(CacheLevel::None) => Some("-o cache=none"),
            Some(CacheLevel::Read) => Some("-o cache=read"),
            Some(CacheLevel::All) | None => None,
        };
        match obstacle.filter(|_| further.write_behind) {
            Some(obstacle) => Err(UsageError::NoDelegations(obstacle)),
            None => Ok((mode, options, further)),
        }
    }

    /// How long a request waits for a quorum, if it has a deadline.
    pub(crate) fn request_timeout(&self, further: &FurtherOptions) -> Option<Duration> {
        self.timeout.or_else(|| further.soft.then_some(SOFT_TIMEOUT))
    }
}

/// The command line of the program: that of [`Cli`], and `--dir`.
#[must_use]
pub fn command() -> clap::Command {
    dir_option::add(Cli::command())
}

/// Parses the program's [`command`] line. Files that it does not name are taken from `--dir`, from
/// the mount that `--check` looks at, from `BFTFS_DIR`, or from /etc/bftfs.
///
/// # Errors
/// Wrong usage, or a request for help.
pub fn parse_arguments(arguments: &[OsString]) -> Result<Cli, clap::Error> {
    let matches = dir_option::matches(command(), arguments, |dir, file| dir.join(file))?;
    let mut cli = Cli::from_arg_matches(&matches)?;
    let is_given = |id| matches.value_source(id) == Some(ValueSource::CommandLine);
    if cli.check && !["cluster", "cert", "key", dir_option::ID].into_iter().any(is_given) {
        match files_in_use::find(&cli.mountpoint) {
            Ok(Some(files)) => [cli.cluster, cli.cert, cli.key] = files,
            Ok(None) => {}
            Err(why) => bftfs_ops::log::complain(&format!(
                "bftfs-mount: cannot tell which files the mount on {:?} uses: {why}. This checks \
                 {:?}; --dir names others",
                cli.mountpoint, cli.cluster
            )),
        }
    }
    Ok(cli)
}

fn memory(text: &str) -> Result<usize, String> {
    parse_bytes(text).map(|bytes| usize::try_from(bytes).unwrap_or(usize::MAX))
}

pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    let duration = parse_duration(text)?;
    if duration.is_zero() || duration > Duration::from_secs(24 * 3600) {
        return Err("it must be between 1ns and 24h".to_owned());
    }
    Ok(duration)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(extra: &[&str]) -> Cli {
        let fixed =
            ["bftfs-mount", "--cluster", "c.toml", "--cert", "a.crt", "--key", "a.key", "/mnt"];
        Cli::try_parse_from(fixed.iter().chain(extra)).expect("parses")
    }

    #[test]
    fn the_mode_comes_from_one_option_or_two_that_agree() {
        let settle = |extra: &[&str]| parse(extra).settle().map(|(mode, _)| mode);
        assert_eq!(settle(&["--mode", "strict"]).expect("mode"), Mode::Strict);
        assert_eq!(settle(&["-o", "ro,noatime"]).expect("mode"), Mode::RoLookup);
        assert_eq!(settle(&["--mode", "ro-lookup", "-o", "noatime"]).expect("m"), Mode::RoLookup);
        assert_eq!(settle(&["--mode", "relatime"]).expect("mode"), Mode::Relatime);
        assert_eq!(settle(&["-o", "ro"]).expect("mode"), Mode::Relatime, "as on Linux");
        let both = settle(&["--mode", "strict", "-o", "noatime"]).expect_err("contradiction");
        assert!(both.to_string().contains("--mode strict and -o noatime"), "{both}");
        let cached = settle(&["--mode", "strict", "-o", "cache=read"]).expect_err("no effect");
        assert!(cached.to_string().contains("cache has no effect"), "{cached}");
    }

    #[test]
    fn requests_have_a_deadline_only_with_soft_or_a_timeout() {
        for (line, seconds) in [
            ("-o rw", None),
            ("-o ro,hard", None),
            ("-o soft", Some(30)),
            ("-o soft,hard", None),
            ("-o hard -o soft", Some(30)),
            ("--timeout 45", Some(45)),
            ("--timeout 5 -o hard", Some(5)),
            ("-o soft --timeout 2min", Some(120)),
        ] {
            let cli = parse(&Vec::from_iter(line.split(' ')));
            let (_, _, further) = cli.settle_all().expect("options");
            assert_eq!(cli.request_timeout(&further), seconds.map(Duration::from_secs), "{line}");
        }
    }

    #[test]
    fn times_have_units_and_bounds() {
        assert_eq!(parse(&["--timeout", "1500ms"]).timeout, Some(Duration::from_millis(1500)));
        for wrong in ["0s", "2days", "soon"] {
            assert!(duration(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn sizes_may_have_units() {
        let cli = parse(&["--cache-bytes", "512M", "--own-bytes", "1000"]);
        assert_eq!((cli.cache_bytes, cli.own_bytes), (512 << 20, Some(1000)));
        assert_eq!(parse(&[]).cache_bytes, crate::memory::cache_bytes());
    }
}
