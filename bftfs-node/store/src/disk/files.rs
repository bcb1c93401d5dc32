//! A directory of a [`Device`], and its open files.

use std::io;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::device::{Device, DeviceFile, DirectoryLock, OpenMode, StoreDefect};
use crate::error::DataError;
use crate::options::SyncPolicy;

/// The largest unit that a disk writes atomically, in bytes.
pub const SECTOR: usize = 512;

/// A directory whose files can be changed.
#[derive(Clone, Debug)]
pub struct Disk {
    device: Arc<dyn Device>,
    dir: Arc<Path>,
    durability: SyncPolicy,
}

/// An open file of a [`Disk`].
#[derive(Debug)]
pub struct DiskFile {
    path: PathBuf,
    file: Box<dyn DeviceFile>,
}

impl Deref for DiskFile {
    type Target = dyn DeviceFile;

    fn deref(&self) -> &Self::Target {
        &*self.file
    }
}

impl DiskFile {
    /// Where it was opened.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Writes at the offset `at`.
    pub fn write(&self, bytes: &[u8], at: u64) -> io::Result<()> {
        self.write_parts(&[bytes], at)
    }

    /// Fills unreadable sectors with zeros. The caller must verify the data.
    pub(crate) fn read_lossy(&self, bytes: &mut [u8], at: u64) {
        if self.read_exact_at(bytes, at).is_ok() {
            return;
        }
        for (sector, at) in bytes.chunks_mut(SECTOR).zip((at..).step_by(SECTOR)) {
            if self.read_exact_at(sector, at).is_err() {
                sector.fill(0);
            }
        }
    }

    /// Reads the whole file, with zeros for unreadable sectors.
    pub fn read_all(&self) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; usize::try_from(self.size()?).map_err(io::Error::other)?];
        self.read_lossy(&mut bytes, 0);
        Ok(bytes)
    }
}

impl Disk {
    /// A directory with [`SyncPolicy::Always`].
    pub fn new(device: Arc<dyn Device>, dir: &Path) -> Self {
        Self { device, dir: dir.into(), durability: SyncPolicy::Always }
    }

    pub(crate) fn with(&self, durability: SyncPolicy) -> Self {
        Self { durability, ..self.clone() }
    }

    /// A subdirectory.
    #[must_use]
    pub fn sub(&self, name: &str) -> Self {
        Self { dir: self.path(name).into(), ..self.clone() }
    }

    pub(crate) fn device(&self) -> &dyn Device {
        &*self.device
    }

    pub(crate) fn is_synced(&self) -> bool {
        self.durability == SyncPolicy::Always
    }

    /// Always false outside of tests.
    pub(crate) fn has_defect(&self, defect: StoreDefect) -> bool {
        cfg!(any(test, feature = "faults")) && self.device.has_defect(&self.dir, defect)
    }

    /// The path of the directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The path of a file in it.
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    /// Creates the directory and its missing parents, and makes their names durable.
    pub fn make(&self) -> Result<(), DataError> {
        let (device, dir) = (&self.device, self.dir());
        let parent = dir.parent().filter(|parent| !parent.as_os_str().is_empty());
        let parent = Self::new(device.clone(), parent.unwrap_or_else(|| Path::new(".")));
        if !device.exists(dir).map_err(DataError::io("examine", dir))? {
            parent.make()?;
            device.make_directory(dir).map_err(DataError::io("create the directory", dir))?;
        }
        match parent.sync_names() {
            // A parent that this user cannot read was not created here.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
            synced => synced.map_err(DataError::io("create the directory", dir)),
        }
    }

    /// Locks the directory against other processes.
    pub fn lock(&self) -> Result<DirectoryLock, DataError> {
        self.device.lock(&self.dir)
    }

    pub(crate) fn list(&self) -> io::Result<Vec<String>> {
        self.device.list(&self.dir)
    }

    pub(crate) fn exists(&self, name: &str) -> io::Result<bool> {
        self.device.exists(&self.path(name))
    }

    /// Whether the disk has so many free bytes. If that is unknown, the next write tells.
    pub(crate) fn has_free(&self, bytes: u64) -> bool {
        !self.device.size(&self.dir).is_ok_and(|size| size.free_bytes < bytes)
    }

    fn open_as(&self, name: &str, mode: OpenMode) -> io::Result<DiskFile> {
        let path = self.path(name);
        Ok(DiskFile { file: self.device.open(&path, mode)?, path })
    }

    /// Opens a file for reading.
    pub fn open(&self, name: &str) -> io::Result<DiskFile> {
        self.open_as(name, OpenMode::Read)
    }

    /// Opens an existing file for reading and writing.
    pub fn reopen(&self, name: &str) -> io::Result<DiskFile> {
        self.open_as(name, OpenMode::Write)
    }

    /// Creates an empty file, or truncates an existing one.
    pub fn create(&self, name: &str) -> io::Result<DiskFile> {
        self.open_as(name, OpenMode::Create)
    }

    /// Makes a file's contents durable; does nothing with [`SyncPolicy::AtStop`].
    ///
    /// After a failure the state of the disk is unknown: the kernel may mark pages as clean that
    /// were never written. This process must therefore not write anything that depends on the file.
    pub fn sync(&self, file: &DiskFile) -> io::Result<()> {
        if self.is_synced() { file.sync_data() } else { Ok(()) }
    }

    /// Makes the names in the directory durable; does nothing with [`SyncPolicy::AtStop`].
    pub fn sync_names(&self) -> io::Result<()> {
        if self.is_synced() { self.device.sync_directory(&self.dir) } else { Ok(()) }
    }

    /// Writes a small file again with its present contents. After a failed sync the page cache can
    /// hold data that the disk lacks, marked as clean.
    pub(crate) fn rewrite(&self, name: &str) -> io::Result<()> {
        let file = self.reopen(name)?;
        let len = usize::try_from(file.size()?).map_err(io::Error::other)?;
        file.write(&file.read_vec(len, 0)?, 0)?;
        self.sync(&file)
    }

    /// Renames a file or a subdirectory.
    pub fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.device.rename(&self.path(from), &self.path(to))
    }

    /// Removes a file.
    pub fn remove(&self, name: &str) -> io::Result<()> {
        self.device.remove(&self.path(name))
    }
}
