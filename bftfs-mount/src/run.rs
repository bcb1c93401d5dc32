//! Runs the command: from its arguments to the end of the mount.

use std::fs::File;
use std::path::{PathBuf, absolute};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail};
use bftfs_client::{ClientHandle, ClientSettings, await_level};
use bftfs_config::text::plain;
use bftfs_config::{ClusterFile, Durability, Identity};
use bftfs_file_client::BehindSettings;
use bftfs_fs::{Call, Credentials, Errno, Operation, Response};
use bftfs_net::clock::nanos;
use bftfs_ops::Desk;
use bftfs_proto::client;
use bftfs_proto::config::SESSION_NANOS;
use tracing::{error, info, warn};

use crate::backlog::Backlog;
use crate::calls::{Requester, Volume};
use crate::cli::Cli;
use crate::control::{Control, Followers};
use crate::ending::Ending;
use crate::fuse::{Fuse, Kernel};
use crate::ids::IdMap;
use crate::mappings::Mappings;
use crate::ops::{MountFacts, OperatedMount};
use crate::options::labels::Labels;
use crate::options::{CacheLevel, FurtherOptions, MountOptions};
use crate::rescue::{RescuePlaces, Rescuer};
use crate::serve::Watch;
use crate::session::{Completion, Connection, Error, Mode};
use crate::stats::Stats;
use crate::stopping::Stopping;
use crate::{daemon, files_in_use, log, memory, mount_table, mountpoint, request_timeout};

/// Exit status for wrong usage (mount(8)).
pub const EXIT_USAGE: u8 = 1;
/// Exit status for system errors: files, keys, threads (mount(8)).
pub const EXIT_SYSTEM: u8 = 2;
/// Exit status if only the mount itself failed (mount(8)).
pub const EXIT_MOUNT: u8 = 32;
/// Exit status of a mount that has lost changes (`EX_IOERR` of sysexits.h).
pub const EXIT_LOST: u8 = 74;

/// How often the wait for a quorum looks whether the replicas refuse this client.
const REFUSAL_PAUSE: Duration = Duration::from_millis(100);
/// How long an unmount waits for calls without an answer.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// The root directory.
const ROOT: u64 = bftfs_fs::ROOT.0;

/// Why the command failed, and its exit status.
#[derive(Debug)]
pub struct MountError {
    /// One of the `EXIT_` constants.
    pub status: u8,
    /// The reason, for the user.
    pub error: anyhow::Error,
}

trait OrStatus<T> {
    fn or_status(self, status: u8) -> Result<T, MountError>;
}

impl<T, E: Into<anyhow::Error>> OrStatus<T> for Result<T, E> {
    fn or_status(self, status: u8) -> Result<T, MountError> {
        self.map_err(|error| MountError { status, error: error.into() })
    }
}

/// Mounts the cluster and serves it until the mount ends.
///
/// # Errors
/// The reason and the exit status.
pub fn run(cli: Cli) -> Result<(), MountError> {
    let (mode, options, further) = cli.settle_all().or_status(EXIT_USAGE)?;
    if options.sync && (further.async_append || further.async_write) {
        let option = if further.async_append { "async_append" } else { "async_write" };
        let error = anyhow!("-o {option} contradicts -o sync and -o dirsync: give only one");
        return Err(MountError { status: EXIT_USAGE, error });
    }
    let (uid, gid) = (rustix::process::geteuid().as_raw(), rustix::process::getegid().as_raw());
    let ids = IdMap::parse(&cli.options, uid, gid).or_status(EXIT_USAGE)?;
    let cli = with_absolute_paths(cli).or_status(EXIT_SYSTEM)?;
    let _log = log::start(cli.log.as_deref(), cli.background).or_status(EXIT_SYSTEM)?;
    follow_restore(&cli, &further)?;
    if cli.background {
        let left = std::env::set_current_dir("/").context("cannot leave the working directory");
        left.or_status(EXIT_SYSTEM)?;
    }
    let mountpoint = mountpoint::check(&cli.mountpoint).or_status(EXIT_MOUNT)?;
    let places = RescuePlaces::new(cli.rescue_dir.as_deref(), &mountpoint);
    if let Some(chosen) = &cli.rescue_dir {
        let wrong = |why| anyhow!("--rescue-dir {}: {why}; choose a local one", chosen.display());
        places.check(chosen).map_err(wrong).or_status(EXIT_USAGE)?;
    }
    let rescuer = Rescuer::start(places).context("cannot start a thread").or_status(EXIT_SYSTEM)?;
    let cluster = ClusterFile::load(&cli.cluster).or_status(EXIT_SYSTEM)?;
    let (caching, timeout) = (options.caching(mode), cli.request_timeout(&further));
    let behind = behind(&cli, (&options, &further), caching);
    let settings = ClientSettings {
        timeout: timeout.unwrap_or(Duration::MAX),
        cache_bytes: (caching != CacheLevel::None).then_some(cli.cache_bytes),
        behind,
        compresses: further.compress,
    };
    let client = ClientHandle::spawn_with(&cli.cluster, &cli.cert, &cli.key, settings);
    let client = client.or_status(EXIT_SYSTEM)?;
    let connection = client.connection();
    connection.files(|files| {
        if let Some(directory) = further.snapshot_directory() {
            files.show_snapshots(directory);
        }
        if further.async_append {
            files.enable_async_append();
        }
        if further.async_write {
            files.enable_async_write();
        }
    });
    let policy = options.policy(mode).with_cache_bytes(cli.cache_bytes);
    let volume =
        Volume::with_ids(connection.clone(), policy, (further.actimeo, cli.cache_bytes), ids);
    let backlog = Arc::new(Backlog::new(connection, rescuer, timeout));
    let (stats, followers) = Default::default();
    let mount =
        Mount { mode, options, mountpoint, cluster, client, backlog, volume, stats, followers };
    let (desk, watch, stopping) = mount.prepare(&cli, &further).inspect_err(|_| mount.close())?;
    let (kernel, control, files) =
        mount.begin(&cli, &further, &watch).inspect_err(|_| mount.close())?;
    let served = watch.wait(&mount.mountpoint).or_status(EXIT_SYSTEM);
    let last_control = Control::open_ending(Arc::clone(&mount.backlog), mount.followers.clone());
    // The next mount may want the same sockets.
    drop((desk, control, files));
    let cleared = mount.clear(&watch);
    let left = mount.leave(&watch, &stopping, &kernel);
    drop(last_control);
    left.and(served).and(cleared).inspect_err(|failure| {
        // The caller prints it on standard error.
        if cli.background || cli.log.is_some() {
            error!("{:#}", failure.error);
        }
    })
}

/// Installs the cluster file of `-o restored`.
fn follow_restore(cli: &Cli, further: &FurtherOptions) -> Result<(), MountError> {
    match [further.restored.as_deref(), further.fingerprint.as_deref()] {
        [None, None] => Ok(()),
        [None, Some(_)] => Err(anyhow!("-o fingerprint is that of -o restored=FILE: give both"))
            .or_status(EXIT_USAGE),
        [Some(file), fingerprint] => {
            let is_new = bftfs_certs::follow(&cli.cluster, &cli.cert, file.as_ref(), fingerprint);
            if is_new.context("-o restored").or_status(EXIT_SYSTEM)? {
                info!("{} is now that of the restored cluster", cli.cluster.display());
            }
            Ok(())
        }
    }
}

/// A mount and its parts.
struct Mount {
    mode: Mode,
    options: MountOptions,
    mountpoint: PathBuf,
    cluster: ClusterFile,
    client: ClientHandle,
    backlog: Arc<Backlog>,
    volume: Volume,
    stats: Arc<Stats>,
    followers: Followers,
}

/// How changes are sent later, if they are.
fn behind(
    cli: &Cli,
    (options, further): (&MountOptions, &FurtherOptions),
    caching: CacheLevel,
) -> BehindSettings {
    BehindSettings {
        delegates: caching == CacheLevel::All,
        write_behind: further.write_behind,
        commit_nanos: nanos(options.commit),
        patience_nanos: cli.request_timeout(further).map_or(u64::MAX, nanos),
        bytes_max: cli.own_bytes.unwrap_or_else(memory::own_bytes),
    }
}

impl Mount {
    /// Connects the parts, and waits for the replicas.
    fn prepare(
        &self,
        cli: &Cli,
        further: &FurtherOptions,
    ) -> Result<(Desk, Watch, Arc<Stopping>), MountError> {
        let rescuer = self.backlog.rescuer.clone();
        self.backlog.connection.rescue_with(move |rescue| rescuer.save(rescue));
        reach(&self.client, &self.volume, cli.connect_timeout).or_status(EXIT_MOUNT)?;
        await_level(&self.backlog.connection, cli.connect_timeout).or_status(EXIT_MOUNT)?;
        if let Some(name) = further.snapshot.as_deref() {
            show_snapshot(&self.backlog.connection, self.volume.ids(), name, cli.connect_timeout)
                .or_status(EXIT_MOUNT)?;
        }
        if let Some(which) = further.log_errors {
            self.volume
                .log_errors(which)
                .context("cannot start a thread")
                .or_status(EXIT_SYSTEM)?;
        }
        self.backlog.connection.watch_quorum();
        keep_session(&self.volume, cli.renewal, cli.connect_timeout);
        let desk = self.open_desk(cli).or_status(EXIT_SYSTEM)?;
        let watch = Watch::start().or_status(EXIT_SYSTEM)?;
        let stopping = Stopping::start(self.backlog.clone(), watch.signalled.clone());
        Ok((desk, watch, stopping.context("cannot start a thread").or_status(EXIT_SYSTEM)?))
    }

    /// Mounts, and says so.
    fn begin(
        &self,
        cli: &Cli,
        further: &FurtherOptions,
        watch: &Watch,
    ) -> Result<(Kernel, Option<Control>, Option<File>), MountError> {
        let kernel = self.start(&further.labels, watch).or_status(EXIT_MOUNT)?;
        let mut files = None;
        let control = mount_table::find(&self.mountpoint).and_then(|mounted| {
            watch.mounted(mounted.device.clone());
            // If this fails, `--check` says that it does not know them.
            files = files_in_use::publish(&mounted, [&cli.cluster, &cli.cert, &cli.key]).ok();
            Control::open(&mounted, Arc::clone(&self.backlog), self.followers.clone())
        });
        if let Err(why) = &control {
            warn!("umount and bftfs-sync will show no progress: cannot open their socket: {why}");
        }
        self.announce(further.write_behind);
        // If nobody waits any more, the mount ends in the usual way: it may have changes already.
        if cli.background
            && let Err(why) = daemon::notify_ready()
        {
            error!("{why:#}");
            self.unmount();
        }
        Ok((kernel, control.ok(), files))
    }

    /// Fails if the mount has ended without an unmount.
    fn clear(&self, watch: &Watch) -> Result<(), MountError> {
        let broken = watch.clear_stale(&self.mountpoint);
        info!("{} is unmounted", self.mountpoint.display());
        if broken {
            let other = request_timeout::warning().map(|warning| format!(". Besides, {warning}"));
            let error = anyhow!(
                "the connection to the kernel was aborted (umount -f), or its thread failed; the \
                 mount was cleared{}",
                other.unwrap_or_default()
            );
            return Err(MountError { status: EXIT_SYSTEM, error });
        }
        Ok(())
    }

    /// Mounts, and serves on a thread of its own. The first request of the kernel is answered when
    /// this returns.
    fn start(&self, labels: &Labels, watch: &Watch) -> anyhow::Result<Kernel> {
        let stats = Arc::clone(&self.stats);
        let fuse = Fuse::new(self.volume.clone(), stats, watch.ended());
        let kernel = fuse.kernel();
        kernel.last_pages.heed(Arc::clone(&watch.signalled));
        kernel.last_pages.save_with(Arc::clone(&self.backlog));
        let hint = if labels.words().next().is_some() {
            "a label needs root, and SELinux with a policy that has it"
        } else if rustix::process::geteuid().is_root() {
            "is /dev/fuse there? (modprobe fuse)"
        } else {
            "may this user open /dev/fuse, is fusermount3 installed, and for allow_other \
             user_allow_other set in /etc/fuse.conf?"
        };
        let options = (&self.options, labels);
        let session = mountpoint::mount_labelled(&self.mountpoint, options, self.mode, fuse)
            .with_context(|| format!("cannot mount on {}; {hint}", self.mountpoint.display()))?;
        let serving = session.spawn().context("cannot start the thread that serves the kernel")?;
        // When dropped, it would unmount whatever is mounted there at that time.
        std::mem::forget(serving);
        Ok(kernel)
    }

    fn unmount(&self) {
        if let Err(error) = mountpoint::unmount(&self.mountpoint) {
            warn!("cannot unmount {}: {error}", self.mountpoint.display());
        }
    }

    fn announce(&self, write_behind: bool) {
        bftfs_ops::notify_ready(&format!("{} on {}", self.cluster.name, self.mountpoint.display()));
        info!(
            "cluster {} is mounted on {}; mode {}: {}",
            self.cluster.name,
            self.mountpoint.display(),
            self.mode,
            self.mode.description()
        );
        if let Some(warning) = request_timeout::warning() {
            warn!("{warning}");
        }
        let delegates = self.options.caching(self.mode) == CacheLevel::All;
        let sends_later = delegates || self.volume.session().has_async_writes();
        let commit = sends_later.then_some(self.options.commit);
        let which = sent_writes(commit, delegates && write_behind);
        match self.cluster.durability {
            Durability::Sync => info!("durability sync: {which} are on the disks of a quorum"),
            Durability::Replicated => warn!(
                "durability replicated: {which} are only in the memory of a quorum; they are lost \
                 if all its replicas stop at once, also after fsync"
            ),
        }
    }

    /// Serves the operator where the command line says.
    fn open_desk(&self, cli: &Cli) -> anyhow::Result<Desk> {
        let mount = OperatedMount {
            facts: MountFacts {
                cluster: self.cluster.name.clone(),
                mountpoint: plain(self.mountpoint.as_os_str().as_encoded_bytes()),
                mode: self.mode.to_string(),
                durability: self.cluster.durability.name(),
            },
            identity: Identity::load(&cli.cert, &cli.key)?,
            is_joint: self.cluster.is_joint(),
            client: self.client.clone(),
            volume: self.volume.clone(),
            connection: self.backlog.connection.clone(),
            rescuer: self.backlog.rescuer.clone(),
            stats: Arc::clone(&self.stats),
        };
        Ok(Desk::open(mount, cli.stats_socket.as_deref(), cli.http)?)
    }

    /// Waits for the last answers, sends or saves what is left, and closes the session. Fails if
    /// the mount has ever lost changes.
    fn leave(&self, watch: &Watch, stopping: &Stopping, kernel: &Kernel) -> Result<(), MountError> {
        let mut ending = Ending::begin(&self.backlog, watch, stopping, &self.followers);
        let mut mappings = Mappings::fetch(&self.volume, kernel);
        ending.write(&mut mappings, &self.volume);
        if !self.volume.session().wait_idle(IDLE_TIMEOUT) {
            warn!("some requests were not answered before the session was closed");
        }
        ending.send();
        self.close();
        self.backlog.rescuer.save_pages(mappings.unwritten());
        ending.save();
        let lost = |loss| anyhow!("the mount on {} has {loss}", self.mountpoint.display());
        ending.finish().map(lost).map_or(Ok(()), Err).or_status(EXIT_LOST)
    }

    /// Closes the session. The replicas then release the locks and orphans of this mount at once.
    fn close(&self) {
        if !self.client.close() {
            warn!(
                "cannot close the session: the replicas keep its locks, and unlinked files that it \
                 had open, for {} s more",
                SESSION_NANOS / 1_000_000_000
            );
        }
    }
}

/// Says which changes a quorum has. A mount that sends some later does so after `commit`.
fn sent_writes(commit: Option<Duration>, write_behind: bool) -> String {
    match commit.map(|commit| commit.as_secs_f64()) {
        None => "acknowledged writes".to_owned(),
        Some(seconds) if write_behind => format!(
            "with -o write_behind, changes may be in the memory of this mount alone until an \
             fsync, or for about {seconds} s; then they"
        ),
        Some(seconds) => format!(
            "writes to open files may be in the memory of this mount alone until a close or an \
             fsync, or for about {seconds} s; then they, like all other acknowledged changes,"
        ),
    }
}

/// Waits until a quorum is connected and has answered a request.
fn reach(client: &ClientHandle, volume: &Volume, timeout: Duration) -> anyhow::Result<()> {
    let began = Instant::now();
    let readiness = loop {
        let left = timeout.saturating_sub(began.elapsed());
        let readiness = client.ready(left.min(REFUSAL_PAUSE));
        if readiness.is_ready() {
            break readiness;
        }
        if readiness.is_revoked() {
            bail!(
                "{}: an administrator has revoked this client or replaced its key, and has to \
                 admit it again",
                std::io::Error::from(rustix::io::Errno::ACCESS)
            );
        }
        if left <= REFUSAL_PAUSE {
            bail!("no quorum within {timeout:?}: {readiness}");
        }
    };
    let (answer, answered) = mpsc::channel();
    let this = Requester {
        pid: 0,
        uid: rustix::process::geteuid().as_raw(),
        gid: rustix::process::getegid().as_raw(),
    };
    let call = Completion::new(move |result| {
        // After the timeout the receiver is gone.
        let _sent = answer.send(result);
    });
    volume.getattr(this, ROOT, call);
    match answered.recv_timeout(timeout) {
        Ok(Ok(_)) => Ok(()),
        Err(_) | Ok(Err(Error::TIMEDOUT))
            if let now = client.ready(Duration::ZERO)
                && !now.is_ready() =>
        {
            bail!("cannot read the root directory: {now}")
        }
        Ok(Err(Error::USERS)) => Err(client::Failure::TooManySessions.into()),
        Ok(Err(error @ Error::PERM)) => bail!(
            "cannot read the root directory: {error}. This client may not act as the user or group \
             that mounts: map them with `uidmap` and `gidmap`. For root, an administrator can \
             instead use `admin set --squash`"
        ),
        Ok(Err(error)) => Err(anyhow!(error).context("cannot read the root directory")),
        Err(_) => bail!("{readiness}, but no quorum of equal answers within {timeout:?}"),
    }
}

/// Puts the snapshot with this name in place of the live files.
fn show_snapshot(
    connection: &Connection,
    ids: &IdMap,
    name: &str,
    timeout: Duration,
) -> anyhow::Result<()> {
    let (uid, gid) = (rustix::process::geteuid().as_raw(), rustix::process::getegid().as_raw());
    let (uid, gid) = (ids.users.of_caller(uid), ids.groups.of_caller(gid));
    let credentials = Credentials { uid, gid, groups: Vec::new() };
    let operation =
        Operation::Snapshots { ino: bftfs_fs::ROOT, name: Some(name.to_owned().into()) };
    let failed = || format!("cannot look for the snapshot {name:?}");
    let answer = connection.ask_within(Call { credentials, operation }, timeout);
    let found = match answer.with_context(failed)? {
        Ok(Response::Snapshots(list)) => list.first().map(|(number, _)| *number),
        Ok(_) | Err(Errno::ENOENT) => None,
        Err(errno) => bail!("{}: {errno}", failed()),
    };
    let Some(number) = found else {
        bail!(
            "this client sees no snapshot {name:?}: `ls .snapshots` in the root of an ordinary \
             mount lists those that it does"
        );
    };
    connection.files(|files| files.show_only_snapshot(number));
    Ok(())
}

/// Renews the session from now on. The first renewal comes before any file can be open. If the
/// replicas do not answer it in time, the mount starts all the same, and the renewal is repeated.
fn keep_session(volume: &Volume, interval: Duration, timeout: Duration) {
    let (answer, answered) = mpsc::channel();
    let first = Completion::new(move |result| {
        // After the timeout the receiver is gone.
        let _sent = answer.send(result);
    });
    volume.session().keep(interval, first);
    // An error is in the log.
    let _answer = answered.recv_timeout(timeout);
}

/// Makes all paths absolute: a process in the background has another working directory.
fn with_absolute_paths(cli: Cli) -> anyhow::Result<Cli> {
    let full = |path: PathBuf| {
        absolute(&path).with_context(|| format!("cannot use the path {}", path.display()))
    };
    Ok(Cli {
        cluster: full(cli.cluster)?,
        cert: full(cli.cert)?,
        key: full(cli.key)?,
        stats_socket: cli.stats_socket.map(full).transpose()?,
        rescue_dir: cli.rescue_dir.map(full).transpose()?,
        log: cli.log.map(full).transpose()?,
        mountpoint: full(cli.mountpoint)?,
        ..cli
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_mount_that_sends_at_once_says_that_a_quorum_has_acknowledged_writes() {
        assert_eq!(sent_writes(None, false), "acknowledged writes");
        let [default, behind] =
            [false, true].map(|it| sent_writes(Some(Duration::from_secs(5)), it));
        assert!(default.contains("until a close or an fsync, or for about 5 s"), "{default}");
        assert!(behind.contains("until an fsync, or for about 5 s"), "{behind}");
    }
}
