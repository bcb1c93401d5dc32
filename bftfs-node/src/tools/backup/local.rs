//! Backups in a directory of this machine, under flock(2).

use std::ffi::OsString;
use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf, absolute};
use std::sync::Arc;

use anyhow::{Context as _, bail, ensure};
use bftfs_store::bucket::Stamp;
use bftfs_store::disk::{Disk, DiskFile};
use bftfs_store::system;
use bytes::Bytes;

use super::folder::{Access, Folder, FolderCalls, Folders, NewFile, Place};

/// The name of a file until it is complete and durable.
const UNFINISHED: &str = "unfinished";

#[derive(Debug)]
pub(super) struct Local(pub(super) PathBuf);

impl Place for Local {
    fn shown(&self) -> String {
        self.0.display().to_string()
    }

    fn addresses(&self) -> Vec<OsString> {
        let written = absolute(&self.0).map(|path| PathBuf::from_iter(path.components()));
        [written, self.0.canonicalize()].into_iter().flatten().map(OsString::from).collect()
    }

    fn directory(&self) -> Option<&Path> {
        Some(&self.0)
    }

    fn names(&self, folder: &str) -> anyhow::Result<Vec<String>> {
        let path = self.0.join(folder);
        match fs::metadata(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            Err(error) => bail!("cannot read {}: {error}", self.shown()),
            Ok(_) => system::disk(&path).names(),
        }
    }

    fn touch(&self, folder: &str, name: &str) -> anyhow::Result<()> {
        let disk = system::disk(&self.0.join(folder));
        disk.make()?;
        let made = disk.create(name).and_then(|_| disk.sync_names());
        made.with_context(|| format!("cannot write {}", disk.shown(name)))
    }

    fn open(&self, below: &str, access: Access) -> anyhow::Result<Folders> {
        let path = below.strip_suffix('/').map_or_else(|| self.0.clone(), |it| self.0.join(it));
        let [packs, backups] = ["packs", "backups"].map(|name| system::disk(&path.join(name)));
        if access == Access::Create {
            packs.make()?;
            backups.make()?;
        }
        let shown = self.0.display();
        match fs::metadata(backups.dir()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => bail!(
                "{shown} is not a directory of backups: name one that `bftfs-node backup --to` has \
                 written, or a file of settings with its `directory` and `encryption_key`"
            ),
            Err(error) => bail!("cannot read {shown}: {error}"),
            Ok(_) => {}
        }
        let lock = lock(&self.0, access).with_context(|| format!("cannot lock {shown}"))?;
        Ok(Folders {
            shown: shown.to_string(),
            identity: path.canonicalize().unwrap_or_else(|_| path.clone()).into(),
            backups: Folder::plain(backups),
            packs: Folder::plain(packs),
            _lock: Box::new(lock),
        })
    }
}

/// NFS locks only files, and exclusively only those that are open for writing.
fn lock(dir: &Path, access: Access) -> io::Result<Option<File>> {
    let writes = matches!(access, Access::Change | Access::Create);
    let (path, mut options) = (dir.join("lock"), File::options());
    // Opening a named pipe would wait for ever.
    if fs::symlink_metadata(&path).is_ok_and(|found| !found.is_file()) {
        return Err(io::Error::other(format!("{} is not a regular file", path.display())));
    }
    let file = match options.read(true).write(writes).create(writes).open(path) {
        // A copy, which no command has changed.
        Err(error) if error.kind() == io::ErrorKind::NotFound && !writes => return Ok(None),
        opened => opened?,
    };
    match if writes { file.try_lock() } else { file.try_lock_shared() } {
        Ok(()) => {}
        Err(TryLockError::Error(error)) => return Err(error),
        Err(TryLockError::WouldBlock) => {
            eprintln!("waiting for another command that uses {}", dir.display());
            if writes { file.lock() } else { file.lock_shared() }?;
        }
    }
    Ok(Some(file))
}

impl FolderCalls for Disk {
    fn shown(&self, name: &str) -> String {
        self.path(name).display().to_string()
    }

    fn names(&self) -> anyhow::Result<Vec<String>> {
        let list = || -> io::Result<Vec<_>> { fs::read_dir(self.dir())?.collect() };
        let entries = list().with_context(|| format!("cannot list {}", self.dir().display()))?;
        let names = entries.iter().filter_map(|entry| entry.file_name().into_string().ok());
        let mut names: Vec<String> = names.collect();
        names.sort();
        Ok(names)
    }

    fn stamp(&self, name: &str) -> Option<Stamp> {
        fs::metadata(self.path(name)).ok().map(|it| (it.len(), it.ctime(), it.ctime_nsec()))
    }

    fn has(&self, name: &str) -> bool {
        !fs::symlink_metadata(self.path(name)).is_err_and(|it| it.kind() == io::ErrorKind::NotFound)
    }

    fn stored_size(&self, name: &str) -> anyhow::Result<u64> {
        let found = fs::metadata(self.path(name))?;
        ensure!(found.is_file(), "it is not a regular file");
        Ok(found.len())
    }

    fn read_stored(&self, name: &str, at: u64, len: usize) -> io::Result<Bytes> {
        Ok(self.open(name)?.read_vec(len, at)?.into())
    }

    fn begin_stored(self: Arc<Self>) -> io::Result<Box<dyn NewFile>> {
        self.remove_unfinished()?;
        Ok(Box::new(Unfinished { file: self.create(UNFINISHED)?, disk: self, len: 0 }))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        Self::remove(self, name)
    }

    fn remove_unfinished(&self) -> io::Result<()> {
        match fs::symlink_metadata(self.path(UNFINISHED)) {
            Ok(_) => self.remove(UNFINISHED),
            Err(_) => Ok(()),
        }
    }

    fn sync_names(&self) -> io::Result<()> {
        Self::sync_names(self)
    }
}

#[derive(Debug)]
struct Unfinished {
    disk: Arc<Disk>,
    file: DiskFile,
    len: u64,
}

impl NewFile for Unfinished {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write(bytes, self.len)?;
        self.len += bytes.len() as u64;
        Ok(())
    }

    fn finish(self: Box<Self>, name: &str) -> io::Result<()> {
        self.disk.sync(&self.file)?;
        self.disk.rename(UNFINISHED, name)
    }
}
