//! A mount in this process. It is unmounted when it is dropped, also if a test panics.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use bftfs_file_client::BehindSettings;
use bftfs_fs::{Call, Credentials, Ino, Operation, ROOT, Response};
use bftfs_mount::calls::Volume;
use bftfs_mount::fuse::Fuse;
use bftfs_mount::mountpoint;
use bftfs_mount::options::MountOptions;
use bftfs_mount::session::{Connection, Mode};
use bftfs_mount::stats::Stats;
use bftfs_proto::client::{ClientEvent, How};
use tempfile::TempDir;

use crate::backend::Driver;
use crate::double::{Double, Session};
use crate::setting::Setting;

const SECOND_NANOS: u64 = 1_000_000_000;
const DAY_NANOS: u64 = 86_400 * SECOND_NANOS;
/// The directory in which tests work with the default options.
const WORK: &str = "work";
/// Time to return all delegations.
const LEAVING: Duration = Duration::from_secs(60);

/// The memory for contents with `actimeo`.
pub(crate) const KEPT_BYTES: usize = 256 << 10;

/// A mounted test double.
#[derive(Debug)]
pub(crate) struct Mounted {
    point: TempDir,
    /// Where the test works.
    path: PathBuf,
    /// That directory, if it is delegated again and again, and the number of paths made in it.
    existing: Option<(Ino, AtomicU32)>,
    session: Option<JoinHandle<io::Result<()>>>,
    pub(crate) behind: Connection,
    pub(crate) stats: Arc<Stats>,
    pub(crate) volume: Volume,
    pub(crate) replicas: Session,
}

/// Whether this machine has FUSE. Without it tests fail, unless `BFTFS_SKIP_FUSE` is set.
pub(crate) fn has_fuse() -> bool {
    if Path::new("/dev/fuse").exists() {
        return true;
    }
    let skip = std::env::var_os("BFTFS_SKIP_FUSE").is_some_and(|value| value == "1");
    assert!(skip, "/dev/fuse is missing: load FUSE (modprobe fuse) or set BFTFS_SKIP_FUSE=1");
    eprintln!("skipped: no /dev/fuse, and BFTFS_SKIP_FUSE=1");
    false
}

/// Ends a test that is skipped, as [`has_fuse`] decides.
macro_rules! need_fuse {
    () => {
        if !$crate::mounted::has_fuse() {
            return;
        }
    };
}

pub(crate) use need_fuse;

/// A new session of `double`. It delegates if it has a time after which it sends changes.
fn connect(
    double: &Double,
    commit_nanos: Option<u64>,
    write_behind: bool,
) -> (Connection, Session) {
    let double = double.clone();
    let replicas = double.session();
    let settings = BehindSettings {
        delegates: commit_nanos.is_some(),
        write_behind,
        commit_nanos: commit_nanos.unwrap_or(DAY_NANOS),
        patience_nanos: DAY_NANOS,
        bytes_max: 1 << 30,
    };
    let driver = Driver::start(double, settings);
    let behind = driver.connection();
    replicas.listen(Box::new(move |event| driver.tell(event)));
    (behind, replicas)
}

/// Has an operation ordered. `None` if it fails.
fn order(behind: &Connection, operation: Operation) -> Option<Response> {
    behind.call(Call { credentials: Credentials::default(), operation }, How::Ordered).ok()?.ok()
}

/// Makes the directory for the test, unless an earlier mount has.
fn make_work(behind: &Connection) -> Option<Ino> {
    match order(behind, Operation::Mkdir { parent: ROOT, name: WORK.into(), mode: 0o755 })? {
        Response::Attributes(made) => Some(made.ino),
        other => panic!("mkdir returns {other:?}"),
    }
}

impl Mounted {
    /// Mounts a session of `double` on a new directory, as its [`Setting`] says.
    pub(crate) fn new(double: &Double, mode: Mode) -> Self {
        Self::with_option(double, mode, "rw")
    }

    /// The same with more mount options.
    pub(crate) fn with_option(double: &Double, mode: Mode, option: &str) -> Self {
        let (setting, options) = (double.setting, ["dev", "suid", option, double.setting.option()]);
        if setting == Setting::Uncached {
            return Self::serve(double, mode, &options, None);
        }
        let mut mount = Self::serve(double, setting.mode(mode), &options, Some(SECOND_NANOS));
        mount.path.push(WORK);
        let made = if setting.is_existing() {
            let (earlier, _) = connect(double, Some(SECOND_NANOS), false);
            let made = make_work(&earlier);
            assert!(earlier.leave(LEAVING));
            made.inspect(|work| mount.ask_for(*work));
            mount.existing = made.map(|work| (work, AtomicU32::new(0)));
            made
        } else {
            make_work(&mount.behind)
        };
        assert!(
            made.is_none_or(|work| mount.behind.files(|files| files.owns(work))),
            "the first mount has the delegation"
        );
        mount
    }

    /// A mount with the default options. It has a delegated directory `new`. Time alone sends no
    /// change, so a test can tell what a call has sent.
    pub(crate) fn by_default(double: &Double) -> (Self, Connection) {
        Self::delegating(double, "")
    }

    /// The same with `-o write_behind`, so that the end of a delegation loses changes.
    pub(crate) fn writing_behind(double: &Double) -> (Self, Connection) {
        Self::delegating(double, "write_behind")
    }

    /// The same with any mount option.
    pub(crate) fn delegating(double: &Double, option: &str) -> (Self, Connection) {
        let mount = Self::serve(double, Mode::Relatime, &[option], Some(DAY_NANOS));
        std::fs::create_dir(mount.at("new")).expect("mkdir");
        let behind = mount.behind.clone();
        assert_eq!(behind.status().delegations, 1);
        (mount, behind)
    }

    fn serve(double: &Double, mode: Mode, options: &[&str], commit_nanos: Option<u64>) -> Self {
        let options: Vec<_> = options.iter().flat_map(|option| option.split(',')).collect();
        let seconds = options.iter().find_map(|option| option.strip_prefix("actimeo="));
        let actimeo = Duration::from_secs_f64(seconds.unwrap_or("0").parse().expect("seconds"));
        let write_behind = options.contains(&"write_behind");
        let options =
            MountOptions::parse([&["allow_other"], &options[..]].concat()).expect("options");
        let (behind, replicas) = connect(double, commit_nanos, write_behind);
        let volume =
            Volume::with_actimeo(behind.clone(), options.policy(mode), actimeo, KEPT_BYTES);
        let (point, stats) = (tempfile::tempdir().expect("a directory"), Arc::<Stats>::default());
        let fuse = Fuse::new(volume.clone(), Arc::clone(&stats), || {});
        if commit_nanos == Some(DAY_NANOS) {
            fuse.stop_ticks();
        }
        let session = mountpoint::mount(point.path(), &options, mode, fuse).expect("mounts");
        let (session, path) = (Some(thread::spawn(move || session.run())), point.path().to_owned());
        Self { point, path, existing: None, session, behind, stats, volume, replicas }
    }

    /// Has the mount ask for the delegation of a directory, as after some changes in it.
    fn ask_for(&self, ino: Ino) {
        // Twice as many as it takes: they may fall into two seconds.
        for _ in 0..8 {
            order(&self.behind, Operation::Access { ino, mask: 0 });
        }
    }

    /// The mount point.
    pub(crate) fn point(&self) -> &Path {
        self.point.path()
    }

    /// The directory in which the test works.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// A path in that directory. An existing one is delegated anew first, later only now and then.
    pub(crate) fn at(&self, name: &str) -> PathBuf {
        if let Some((work, paths)) = &self.existing {
            let paths = paths.fetch_add(1, Ordering::Relaxed);
            let is_due = paths < 16 || paths.is_power_of_two();
            if is_due && self.behind.files(|files| files.owns(*work)) && self.replicas.is_served() {
                let event = &ClientEvent::Nudge(work.0.to_le_bytes().to_vec().into());
                self.behind.step(|files, now, cache| files.handle(now, event, cache));
                self.ask_for(*work);
            }
        }
        self.path.join(name)
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        mountpoint::unmount(self.point()).expect("unmounts");
        let ended = self.session.take().expect("session").join().expect("no panic");
        // The kernel says so if a request is taken at the moment of the unmount.
        let unmounted = |error: &io::Error| error.kind() == io::ErrorKind::ConnectionAborted;
        if !thread::panicking() && !ended.as_ref().is_err_and(unmounted) {
            ended.expect("the session ends without an error");
        }
        if !thread::panicking() && self.replicas.is_served() {
            assert!(self.behind.leave(LEAVING), "it returns its delegations");
            let is_in_a_setting = self.path != self.point();
            assert!(!is_in_a_setting || self.behind.status().lost == 0, "it has lost nothing");
        }
    }
}
