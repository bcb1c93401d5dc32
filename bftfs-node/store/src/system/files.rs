//! The files of Linux. Tests can make each change fail, and simulate a crash at each.

use std::fs::{self, File, TryLockError};
use std::io::{self, IoSlice, Read as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::buffer::spare_capacity;
use rustix::fs::{Advice, Mode, OFlags};
use rustix::io::{pread, pwritev, retry_on_intr};
use tracing::info;

use super::op::Op;
#[cfg(any(test, feature = "faults"))]
use super::record;
use crate::device::{Device, DeviceFile, DeviceSize, DirectoryLock, OpenMode};
use crate::error::DataError;

#[derive(Debug)]
pub(super) struct LinuxFiles;

#[derive(Debug)]
struct LinuxFile {
    path: PathBuf,
    file: File,
    mode: OpenMode,
}

impl Device for LinuxFiles {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn DeviceFile>> {
        let open = |is_new| {
            File::options().read(true).write(true).create(is_new).truncate(is_new).open(path)
        };
        let file = match mode {
            OpenMode::Read => File::open(path)?,
            OpenMode::Write => open(false)?,
            OpenMode::Create => perform(&Op::Create(path), || open(true))?,
            OpenMode::Direct => {
                #[cfg(any(test, feature = "faults"))]
                record::check_direct_open(path)?;
                let flags = OFlags::WRONLY | OFlags::DIRECT | OFlags::CLOEXEC;
                rustix::fs::open(path, flags, Mode::empty())?.into()
            }
        };
        Ok(Box::new(LinuxFile { path: path.to_owned(), file, mode }))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            if entry.file_type().is_ok_and(|kind| kind.is_file() || kind.is_symlink()) {
                names.extend(entry.file_name().into_string());
            }
        }
        Ok(names)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        path.try_exists()
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        perform(&Op::Rename(from, to), || fs::rename(from, to))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        perform(&Op::Remove(path), || fs::remove_file(path))
    }

    fn make_directory(&self, dir: &Path) -> io::Result<()> {
        fs::create_dir_all(dir)
    }

    fn sync_directory(&self, dir: &Path) -> io::Result<()> {
        perform(&Op::SyncNames(dir), || File::open(dir)?.sync_all())
    }

    fn remove_directory(&self, dir: &Path) -> io::Result<()> {
        fs::remove_dir_all(dir)
    }

    /// Locks the directory itself: a lock file in it could be removed, and the lock with it.
    fn lock(&self, dir: &Path) -> Result<DirectoryLock, DataError> {
        let file = File::open(dir).map_err(DataError::io("open", dir))?;
        match file.try_lock() {
            Ok(()) => Ok(Arc::new(file)),
            Err(TryLockError::WouldBlock) => Err(DataError::Locked(dir.to_owned())),
            Err(TryLockError::Error(source)) => Err(DataError::io("lock", dir)(source)),
        }
    }

    fn keep_out_others(&self, dir: &Path) -> Result<(), DataError> {
        super::permissions::keep_out_others(dir)
    }

    fn size(&self, dir: &Path) -> io::Result<DeviceSize> {
        let disk = rustix::fs::statvfs(dir)?;
        let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
        Ok(DeviceSize { free_bytes: bytes(disk.f_bavail), total_bytes: bytes(disk.f_blocks) })
    }

    fn boot_id(&self) -> Result<Vec<u8>, DataError> {
        let path = Path::new("/proc/sys/kernel/random/boot_id");
        Ok(fs::read_to_string(path).map_err(DataError::io("read", path))?.trim().into())
    }

    fn new_secret(&self) -> Result<[u8; 32], DataError> {
        let (path, mut secret) = (Path::new("/dev/urandom"), [0; 32]);
        let read = File::open(path).and_then(|mut file| file.read_exact(&mut secret));
        read.map(|()| secret).map_err(DataError::io("read", path))
    }

    #[cfg(any(test, feature = "faults"))]
    fn has_defect(&self, dir: &Path, defect: crate::device::StoreDefect) -> bool {
        record::has_defect(dir, defect)
    }
}

impl DeviceFile for LinuxFile {
    fn size(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn read_exact_at(&self, bytes: &mut [u8], at: u64) -> io::Result<()> {
        #[cfg(any(test, feature = "faults"))]
        record::check_read(&self.path, at, bytes.len())?;
        self.file.read_exact_at(bytes, at)
    }

    fn read_vec(&self, len: usize, at: u64) -> io::Result<Vec<u8>> {
        #[cfg(any(test, feature = "faults"))]
        record::check_read(&self.path, at, len)?;
        let mut bytes = Vec::with_capacity(len);
        while bytes.len() < len {
            let at = at + bytes.len() as u64;
            if retry_on_intr(|| pread(&self.file, spare_capacity(&mut bytes), at))? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        bytes.truncate(len);
        Ok(bytes)
    }

    fn write_parts(&self, parts: &[&[u8]], at: u64) -> io::Result<()> {
        let op = match parts {
            [pages] if self.mode == OpenMode::Direct => Op::WriteDirect(&self.path, at, pages),
            _ => Op::Write(&self.path, at, parts),
        };
        perform(&op, || {
            if let [bytes] = parts {
                return self.file.write_all_at(bytes, at);
            }
            let filled = parts.iter().filter(|part| !part.is_empty());
            let mut slices: Vec<_> = filled.map(|part| IoSlice::new(part)).collect();
            let (mut rest, mut at) = (&mut slices[..], at);
            while !rest.is_empty() {
                let written = retry_on_intr(|| pwritev(&self.file, rest, at))?;
                if written == 0 {
                    return Err(io::ErrorKind::WriteZero.into());
                }
                IoSlice::advance_slices(&mut rest, written);
                at += written as u64;
            }
            Ok(())
        })
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        perform(&Op::Truncate(&self.path, len), || self.file.set_len(len))
    }

    fn sync_data(&self) -> io::Result<()> {
        perform(&Op::Sync(&self.path), || self.file.sync_data())
    }

    fn drop_cache(&self) {
        // If this fails, a scrub may read from the cache and miss damage, but nothing is lost.
        let _ = rustix::fs::fadvise(&self.file, 0, None, Advice::DontNeed);
    }
}

/// Performs a change and adds its description to an error.
fn perform<T>(op: &Op<'_>, act: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    #[cfg(any(test, feature = "faults"))]
    let act = || record::perform(op, act);
    act().map_err(|error| io::Error::new(error.kind(), format!("cannot {op}: {error}")))
}

/// Every pack is an open file, so the limit is raised as far as the system allows.
pub(super) fn raise_file_limit() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let limit = getrlimit(Resource::Nofile);
    if limit.current < limit.maximum || limit.maximum.is_none() {
        let raised = Rlimit { current: limit.maximum, maximum: limit.maximum };
        if let Err(error) = setrlimit(Resource::Nofile, raised) {
            info!("cannot raise the limit of open files above {:?}: {error}", limit.current);
        }
    }
}
