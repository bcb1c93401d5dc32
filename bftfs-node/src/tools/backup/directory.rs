//! A directory of backups: its lock, and the small file that makes each backup.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use bftfs_proto::codec;
use bftfs_store::disk::Disk;
use bftfs_store::system;

use super::packs::{PACK_BYTES, PackWriter, Packs, UNFINISHED, begin_file, file_names, open_file};
use super::summary::name_of;
use crate::certified::Certified;

const MAGIC: [u8; 8] = *b"bftfs-BK";
const VERSION: u32 = 1;
/// Maximum size of the file of a backup: enough for 40,000 changes of the largest cluster.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// What a command does with a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Access {
    Read,
    Change,
    /// Like `Change`, and creates it if necessary.
    Create,
}

/// An open and locked directory of backups.
#[derive(Debug)]
pub(super) struct Directory {
    pub(super) path: PathBuf,
    /// Size in bytes at which a new pack is full.
    pub(super) pack_bytes: u64,
    backups: Disk,
    pub(super) packs: Disk,
    _lock: Option<File>,
}

impl Directory {
    /// Waits for commands that cannot run at the same time.
    pub(super) fn open(path: &Path, access: Access) -> anyhow::Result<Self> {
        let [packs, backups] = ["packs", "backups"].map(|name| system::disk(&path.join(name)));
        if access == Access::Create {
            packs.make()?;
            backups.make()?;
        }
        let shown = path.display();
        match fs::metadata(backups.dir()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => bail!(
                "{shown} is not a directory of backups: name one that `bftfs-node backup --to` has \
                 written"
            ),
            Err(error) if error.kind() == io::ErrorKind::NotADirectory => bail!(
                "{shown} is a file, not a directory of backups. An archive of `bftfs-node export` \
                 is not signed: only `bftfs-node format --import` takes it"
            ),
            Err(error) => bail!("cannot read {shown}: {error}"),
            Ok(_) => {}
        }
        let _lock = lock(path, access).with_context(|| format!("cannot lock {shown}"))?;
        Ok(Self { path: path.to_owned(), pack_bytes: PACK_BYTES, backups, packs, _lock })
    }

    /// The names of the backups, the oldest first.
    pub(super) fn names(&self) -> anyhow::Result<Vec<String>> {
        let with_seq = |name: String| {
            let (time, seq) = name.split_once('-')?;
            let is_time = time.bytes().all(|byte| b"0123456789TZ".contains(&byte));
            Some((seq.parse::<u64>().ok().filter(|_| is_time)?, name))
        };
        let mut names: Vec<_> =
            file_names(&self.backups)?.into_iter().filter_map(with_seq).collect();
        names.sort();
        Ok(names.into_iter().map(|(_, name)| name).collect())
    }

    /// The backup of this name, or else the newest one.
    pub(super) fn find(&self, name: Option<&str>) -> anyhow::Result<String> {
        let (mut names, path) = (self.names()?, self.path.display());
        let Some(name) = name else {
            return names.pop().with_context(|| format!("there is no backup in {path}"));
        };
        let found = names.into_iter().find(|other| other == name);
        found.with_context(|| {
            format!("there is no backup {name:?} in {path}: see `bftfs-node backup list`")
        })
    }

    /// Reads the file of a backup. Its signatures are not checked.
    pub(super) fn read(&self, name: &str) -> anyhow::Result<Certified> {
        let read = || {
            let (file, len) = open_file(&self.backups, name)?;
            ensure!(len <= FILE_BYTES_MAX, "it is too long");
            let mut bytes = vec![0; usize::try_from(len)?];
            file.read_exact_at(&mut bytes, 0)?;
            let backup = decode(&bytes)?;
            // Otherwise an old backup could pass for a new one.
            ensure!(name_of(&backup) == name, "it was renamed from {}", name_of(&backup));
            Ok(backup)
        };
        read().with_context(|| format!("{} cannot be used", self.backups.path(name).display()))
    }

    /// Makes a backup of blocks that are in the packs.
    pub(super) fn add(&self, backup: &Certified) -> io::Result<u64> {
        // Also the names of packs that a killed command has written.
        self.packs.sync_names()?;
        let (file, bytes) = (begin_file(&self.backups)?, encode(backup));
        file.write(&bytes, 0)?;
        self.backups.sync(&file)?;
        self.backups.rename(UNFINISHED, &name_of(backup))?;
        self.backups.sync_names()?;
        Ok(bytes.len() as u64)
    }

    /// Removes backups, durably, but not their blocks.
    pub(super) fn remove(&self, names: &[String]) -> io::Result<()> {
        names.iter().try_for_each(|name| self.backups.remove(name))?;
        self.backups.sync_names()
    }

    /// Reads the lists of all packs.
    pub(super) fn packs(&self) -> anyhow::Result<Packs> {
        Packs::open(&self.packs)
    }

    pub(super) fn writer(&self) -> PackWriter {
        PackWriter::new(&self.packs, self.pack_bytes)
    }
}

/// NFS locks only files, and exclusively only those that are open for writing.
fn lock(dir: &Path, access: Access) -> io::Result<Option<File>> {
    let writes = access != Access::Read;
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

pub(super) fn encode(backup: &Certified) -> Vec<u8> {
    let mut bytes = [&MAGIC[..], &VERSION.to_le_bytes(), &codec::encode(backup)].concat();
    bytes.extend_from_slice(blake3::hash(&bytes).as_bytes());
    bytes
}

fn decode(bytes: &[u8]) -> anyhow::Result<Certified> {
    let (hashed, hash) = bytes.split_last_chunk::<32>().context("it is truncated")?;
    ensure!(blake3::hash(hashed) == *hash, "it is damaged: its hash does not match");
    let rest = hashed.strip_prefix(&MAGIC).and_then(<[u8]>::split_first_chunk);
    let (version, payload) = rest.context("it is not the file of a backup")?;
    let version = u32::from_le_bytes(*version);
    ensure!(
        version == VERSION,
        "it has format {version}, and this program knows format {VERSION}: use a later one"
    );
    codec::decode(payload).context("it is malformed")
}
