//! The mount point: checks it, mounts on it and unmounts it.

use std::ffi::CString;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use fuser::{MountOption, Session};
use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags};
use rustix::io::Errno;
use rustix::mount::{MountFlags, UnmountFlags};

use crate::fuse::{Fuse, own_calls};
use crate::mount_table;
use crate::options::MountOptions;
use crate::options::labels::Labels;
use crate::session::Mode;

/// Why a directory cannot be a mount point, and what to do about it.
#[derive(Debug, thiserror::Error)]
pub enum MountPointError {
    /// It does not exist.
    #[error("mount point {0} does not exist: create it first, for example with `mkdir -p {0}`")]
    Missing(String),
    /// It is another kind of file.
    #[error("mount point {0} is not a directory")]
    NotDirectory(String),
    /// It has entries, which a mount would hide.
    #[error("mount point {0} is not empty: a mount would hide its contents; choose another")]
    NotEmpty(String),
    /// Something is mounted on it.
    #[error("something is mounted on {0} already: unmount it first, for example with `umount {0}`")]
    AlreadyMounted(String),
    /// It is a FUSE mount whose process is gone.
    #[error(
        "mount point {0} is a stale mount, left behind by a process that is gone: \
         clear it with `fusermount3 -u {0}` (if it is in use, `fusermount3 -uz {0}`)"
    )]
    Stale(String),
    /// The system returned an error.
    #[error("cannot read mount point {0}: {1}")]
    System(String, Errno),
}

/// Checks that `path` is an empty directory, and returns its absolute path. It may be a mount
/// point, as under autofs and in a container, but not of FUSE: that may be this file system.
///
/// # Errors
/// Why it cannot be used.
pub fn check(path: &Path) -> Result<PathBuf, MountPointError> {
    let name = path.display().to_string();
    let attributes = rustix::fs::statx(CWD, path, AtFlags::empty(), StatxFlags::TYPE);
    let attributes = match attributes {
        Ok(attributes) => attributes,
        Err(Errno::NOENT) => return Err(MountPointError::Missing(name)),
        Err(Errno::NOTCONN) => return Err(MountPointError::Stale(name)),
        Err(Errno::NOTDIR) => return Err(MountPointError::NotDirectory(name)),
        Err(other) => return Err(MountPointError::System(name, other)),
    };
    if rustix::fs::FileType::from_raw_mode(attributes.stx_mode.into())
        != rustix::fs::FileType::Directory
    {
        return Err(MountPointError::NotDirectory(name));
    }
    let system = |error: io::Error| {
        let errno = error.raw_os_error().map_or(Errno::IO, Errno::from_raw_os_error);
        MountPointError::System(name.clone(), errno)
    };
    let absolute = path.canonicalize().map_err(system)?;
    let is_root = attributes.stx_attributes.contains(StatxAttributes::MOUNT_ROOT);
    let is_taken = is_root && mount_table::find(&absolute).is_ok();
    if is_taken || path.read_dir().map_err(system)?.next().is_some() {
        let error =
            if is_root { MountPointError::AlreadyMounted } else { MountPointError::NotEmpty };
        return Err(error(name));
    }
    Ok(absolute)
}

/// Mounts on `path` and returns the session. The first request of the kernel is answered then.
///
/// The superuser mounts with mount(2). For others fuser calls `fusermount3`.
///
/// # Errors
/// The error of the system or the message of `fusermount3`.
pub fn mount(
    path: &Path,
    options: &MountOptions,
    mode: Mode,
    serve: Fuse,
) -> io::Result<Session<Fuse>> {
    mount_labelled(path, (options, &Labels::default()), mode, serve)
}

/// The same with labels for SELinux.
pub(crate) fn mount_labelled(
    path: &Path,
    options: (&MountOptions, &Labels),
    mode: Mode,
    serve: Fuse,
) -> io::Result<Session<Fuse>> {
    own_calls::start()?;
    let kernel = serve.kernel();
    let session = open_session(path, options, mode, serve)?;
    kernel.mounted(path, session.notifier());
    Ok(session)
}

fn open_session(
    path: &Path,
    (options, labels): (&MountOptions, &Labels),
    mode: Mode,
    serve: Fuse,
) -> io::Result<Session<Fuse>> {
    let mut config = options.to_fuser(mode);
    config.mount_options.extend(labels.words().map(MountOption::CUSTOM));
    let device = match mount_directly(path, (options, labels), mode) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            return Session::new(serve, path, &config);
        }
        device => device?,
    };
    Session::from_fd(serve, device.into(), config.acl, config).inspect_err(|_| {
        // The first error is the one to report.
        let _unmounted = unmount(path);
    })
}

fn mount_directly(
    path: &Path,
    (options, labels): (&MountOptions, &Labels),
    mode: Mode,
) -> io::Result<File> {
    let device = OpenOptions::new().read(true).write(true).open("/dev/fuse")?;
    let (uid, gid) = (rustix::process::getuid().as_raw(), rustix::process::getgid().as_raw());
    let data = options.data(device.as_raw_fd(), uid, gid);
    let data = CString::new(labels.words().fold(data, |data, word| data + "," + &word))?;
    let kind = format!("fuse.{}", options.subtype);
    let flags = options.flags(mode);
    rustix::mount::mount(&options.fsname, path, kind, flags, Some(data.as_c_str()))?;
    Ok(device)
}

/// Gives the mount on `path` these flags. If it becomes read-only, this waits until the replicas
/// have its changes.
///
/// # Errors
/// The error of the system.
pub fn remount(path: &Path, flags: MountFlags) -> io::Result<()> {
    rustix::mount::mount_remount(path, flags, "")?;
    if !flags.contains(MountFlags::RDONLY) {
        return Ok(());
    }
    match File::open(path) {
        // The superuser may not use the mount of another user.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
        root => root?.sync_all(),
    }
}

/// The result of an unmount.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unmounted {
    /// It was not in use.
    Cleanly,
    /// It was in use: it has no path any more, and ends when the last file is closed.
    Lazily,
}

/// Unmounts `path`, lazily if it is in use. Unprivileged users do so with `fusermount3`.
///
/// # Errors
/// The error of the system or the message of `fusermount3`.
pub fn unmount(path: &Path) -> io::Result<Unmounted> {
    match rustix::mount::unmount(path, UnmountFlags::empty()) {
        Ok(()) => Ok(Unmounted::Cleanly),
        Err(Errno::BUSY) => {
            rustix::mount::unmount(path, UnmountFlags::DETACH)?;
            Ok(Unmounted::Lazily)
        }
        Err(Errno::PERM) => fusermount(path),
        Err(other) => Err(other.into()),
    }
}

/// Whether `path` is in the file system with this device number (`MAJOR:MINOR`), which is not
/// asked. It is not if another mount hides that.
pub(crate) fn leads_to(path: &Path, device: &str) -> bool {
    let flags = AtFlags::STATX_DONT_SYNC | AtFlags::NO_AUTOMOUNT;
    let seen = rustix::fs::statx(CWD, path, flags, StatxFlags::empty());
    seen.is_ok_and(|seen| format!("{}:{}", seen.stx_dev_major, seen.stx_dev_minor) == device)
}

/// Unmounts `path` if its process is gone. True if it was unmounted.
#[must_use]
pub fn clear_stale(path: &Path) -> bool {
    let seen = rustix::fs::statx(CWD, path, AtFlags::empty(), StatxFlags::TYPE);
    matches!(seen, Err(Errno::NOTCONN)) && unmount(path).is_ok()
}

fn fusermount(path: &Path) -> io::Result<Unmounted> {
    let run = |flags: &str| {
        Command::new("fusermount3").arg(flags).arg("--").arg(path).stdin(Stdio::null()).output()
    };
    if run("-u")?.status.success() {
        return Ok(Unmounted::Cleanly);
    }
    let lazily = run("-uz")?;
    if lazily.status.success() {
        return Ok(Unmounted::Lazily);
    }
    Err(io::Error::other(String::from_utf8_lossy(&lazily.stderr).trim().to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_empty_directory_is_accepted() {
        let root = tempfile::tempdir().expect("temporary directory");
        let empty = root.path().join("empty");
        std::fs::create_dir(&empty).expect("mkdir");
        let file = root.path().join("file");
        std::fs::write(&file, b"x").expect("write");

        assert_eq!(check(&empty).expect("empty"), empty.canonicalize().expect("path"));
        assert!(matches!(check(root.path()), Err(MountPointError::NotEmpty(_))));
        assert!(matches!(check(&file), Err(MountPointError::NotDirectory(_))));
        assert!(matches!(check(&file.join("x")), Err(MountPointError::NotDirectory(_))));
        let missing = check(&root.path().join("none")).expect_err("missing");
        assert!(missing.to_string().contains("mkdir -p"), "{missing}");
        assert!(matches!(check(Path::new("/proc")), Err(MountPointError::AlreadyMounted(_))));
    }
}
