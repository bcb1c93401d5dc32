//! A directory of backups, and the small file that makes each backup.

use std::io;
use std::path::Path;

use anyhow::{Context as _, ensure};
use bftfs_node_server::certified::Certified;
use bftfs_proto::codec;

use super::folder::{Access, Folders};
use super::packs::{PACK_BYTES, PackWriter, Packs};
use super::summary::{Summary, name_of};
use super::{address, local, remote};

const MAGIC: [u8; 8] = *b"bftfs-BK";
const VERSION: u32 = 1;
/// Maximum size of the file of a backup: enough for 40,000 changes of the largest cluster.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// An open and locked directory of backups.
#[derive(Debug)]
pub(super) struct Directory {
    pub(super) folders: Folders,
    /// Size in bytes at which a new pack is full.
    pub(super) pack_bytes: u64,
}

impl Directory {
    /// `path` is a directory, or a file with the settings of a bucket. Waits for commands that
    /// cannot run at the same time.
    pub(super) fn open(path: &Path, access: Access) -> anyhow::Result<Self> {
        let folders = if path.is_file() {
            remote::open(path, access)?
        } else {
            address::check(path)?;
            local::open(path, access)?
        };
        Ok(Self { folders, pack_bytes: PACK_BYTES })
    }

    /// Replaces the outcome of reads after an outage, which must not pass for damage.
    pub(super) fn if_reachable<T>(&self, outcome: anyhow::Result<T>) -> anyhow::Result<T> {
        self.folders.packs.check_reachable()?;
        outcome
    }

    /// The names of the backups, the oldest first.
    pub(super) fn names(&self) -> anyhow::Result<Vec<String>> {
        let with_seq = |name: String| {
            let (time, seq) = name.split_once('-')?;
            let is_time = time.bytes().all(|byte| b"0123456789TZ".contains(&byte));
            Some((seq.parse::<u64>().ok().filter(|_| is_time)?, name))
        };
        let mut names: Vec<_> =
            self.folders.backups.names()?.into_iter().filter_map(with_seq).collect();
        names.sort();
        Ok(names.into_iter().map(|(_, name)| name).collect())
    }

    /// The backup of this name, or else the newest one.
    pub(super) fn find(&self, name: Option<&str>) -> anyhow::Result<String> {
        let (mut names, path) = (self.names()?, &self.folders.shown);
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
            let len = self.folders.backups.size(name)?;
            ensure!(len <= FILE_BYTES_MAX, "it is too long");
            let backup = decode(&self.folders.backups.read(name, 0, usize::try_from(len)?)?)?;
            // Otherwise an old backup could pass for a new one.
            ensure!(name_of(&backup) == name, "it was renamed from {}", name_of(&backup));
            Ok(backup)
        };
        read().with_context(|| format!("{} cannot be used", self.folders.backups.shown(name)))
    }

    /// The backups whose files can be read, and why the others cannot.
    pub(super) fn summaries(&self) -> anyhow::Result<(Vec<Summary>, Vec<String>)> {
        let (mut backups, mut damages) = (Vec::new(), Vec::new());
        for name in self.names()? {
            match self.read(&name) {
                Ok(backup) => backups.push(Summary::of(&backup)),
                Err(error) => damages.push((name, format!("{error:#}"))),
            }
        }
        if !damages.is_empty() {
            // In a bucket, no lock keeps `prune` away.
            let left = self.names()?;
            damages.retain(|(name, _)| left.contains(name));
        }
        self.if_reachable(Ok((backups, damages.into_iter().map(|(_, why)| why).collect())))
    }

    /// Makes a backup of blocks that are in the packs.
    pub(super) fn add(&self, backup: &Certified) -> io::Result<u64> {
        // Also the names of packs that a killed command has written.
        self.folders.packs.confirm_names()?;
        let (mut file, bytes) = (self.folders.backups.clone().begin()?, encode(backup));
        file.append(&bytes)?;
        file.finish(&name_of(backup))?;
        self.folders.backups.sync_names()?;
        Ok(bytes.len() as u64)
    }

    /// Removes backups, durably, but not their blocks.
    pub(super) fn remove(&self, names: &[String]) -> io::Result<()> {
        names.iter().try_for_each(|name| self.folders.backups.remove(name))?;
        self.folders.backups.sync_names()
    }

    /// Reads the lists of all packs.
    pub(super) fn packs(&self) -> anyhow::Result<Packs> {
        Packs::open(&self.folders.packs)
    }

    pub(super) fn writer(&self) -> PackWriter {
        PackWriter::new(&self.folders.packs, self.pack_bytes)
    }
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
