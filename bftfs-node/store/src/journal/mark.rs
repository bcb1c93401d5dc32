//! The file `kept`: how much of the journal is known to be durable.
//!
//! A crash can only cut short the last group of a journal. `kept` records which groups were
//! durable, so that the loss of one of them is not mistaken for such a crash.
//!
//! With durability `replicated` the kernel decides when and in which order it writes, which is safe
//! while the machine runs. `kept` therefore also records the boot in which the directory was
//! written. After another boot it is unknown what is missing.

use std::io;

use crate::disk::{Blob, Disk, Seal};
use crate::error::DataError;
use crate::options::SyncPolicy;

const NAME: &str = "kept";
const MAGIC: [u8; 8] = *b"bftfs-KT";
/// Maximum size of a group's number and a boot id, in bytes. It keeps the file within one sector,
/// which is written atomically.
const MAX: usize = 128;

/// How much of the last process's data reached the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Last {
    /// Everything that counts.
    Synced,
    /// An unknown part, but the kernel still has the rest.
    ThisBoot,
    /// Unknown.
    Unknown,
}

/// The file `kept` of a data directory.
#[derive(Clone, Debug)]
pub(crate) struct DurableMark {
    disk: Disk,
    seal: Seal,
    durability: SyncPolicy,
    last: Last,
    /// The last group that is known to be durable.
    group: u64,
}

impl DurableMark {
    /// Creates the file, for a directory in which everything is synced.
    pub(crate) fn create(disk: &Disk, seal: &Seal) -> Result<(), DataError> {
        let disk = disk.with(SyncPolicy::Always);
        let make = || disk.create(NAME).and_then(|_| disk.sync_names());
        make().map_err(DataError::io("create a file in", disk.dir()))?;
        let (durability, last) = (SyncPolicy::Always, Last::Synced);
        Self { disk, seal: *seal, durability, last, group: 0 }.write(SyncPolicy::Always, b"")
    }

    /// Reads the file. If it is damaged, nothing is known.
    pub(crate) fn read(
        disk: &Disk,
        seal: &Seal,
        durability: SyncPolicy,
    ) -> Result<Self, DataError> {
        let disk = disk.with(SyncPolicy::Always);
        let said = match Blob::read(&disk, NAME, &MAGIC, seal, MAX) {
            Err(error) if error.is_loss() => None,
            said => Some(said?),
        };
        let said = said.as_deref().and_then(|said| said.split_first_chunk());
        let (last, group) = match said {
            Some((group, [])) => (Last::Synced, u64::from_le_bytes(*group)),
            Some((group, boot)) if boot == disk.device().boot_id()? => {
                (Last::ThisBoot, u64::from_le_bytes(*group))
            }
            Some(_) | None => (Last::Unknown, 0),
        };
        Ok(Self { disk, seal: *seal, durability, last, group })
    }

    /// The last group of the journal that is known to be durable.
    pub(crate) fn group(&self) -> u64 {
        self.group
    }

    /// Whether written data may be missing.
    pub(crate) fn is_unknown(&self) -> bool {
        self.last == Last::Unknown
    }

    /// Whether the data that was found must still be synced.
    pub(crate) fn is_doubtful(&self) -> bool {
        self.last != Last::Synced && self.durability == SyncPolicy::Always
    }

    /// Records how this process writes, and the last group that it found. Must be called before the
    /// replica votes, and after the groups it found are durable.
    pub(crate) fn start(&mut self, group: u64) -> Result<(), DataError> {
        self.group = group;
        if self.is_doubtful() {
            self.sync_all()?;
        }
        let boot = match self.durability {
            SyncPolicy::Always => Vec::new(),
            SyncPolicy::AtStop => self.disk.device().boot_id()?,
        };
        // Must be durable before the first write that is not synced.
        self.write(SyncPolicy::Always, &boot)?;
        self.last = if boot.is_empty() { Last::Synced } else { Last::ThisBoot };
        Ok(())
    }

    /// Records that all groups up to this one are durable, as far as the durability requires it.
    pub(crate) fn advance(&mut self, group: u64) -> Result<(), DataError> {
        self.group = group;
        let boot =
            if self.last == Last::Synced { Vec::new() } else { self.disk.device().boot_id()? };
        self.write(self.durability, &boot)
    }

    /// Syncs everything and records that. This process must not write afterwards.
    pub(crate) fn finish(&mut self, group: u64) -> Result<(), DataError> {
        self.group = group;
        if self.last != Last::Synced {
            self.sync_all()?;
        }
        self.write(SyncPolicy::Always, b"")
    }

    fn sync_all(&self) -> Result<(), DataError> {
        for dir in ["journal", "store"].map(|name| self.disk.sub(name)) {
            sync_files(&dir).map_err(DataError::io("sync the files in", dir.dir()))?;
        }
        Ok(())
    }

    pub(super) fn write(&self, durability: SyncPolicy, boot: &[u8]) -> Result<(), DataError> {
        let disk = self.disk.with(durability);
        let write = || -> io::Result<()> {
            let payload = [&self.group.to_le_bytes(), boot].concat();
            let bytes = Blob::encode(&MAGIC, &self.seal, &payload, MAX)?;
            let file = match disk.reopen(NAME) {
                // The file is lost. The start has already taken that into account.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    let file = disk.create(NAME)?;
                    disk.sync_names()?;
                    file
                }
                opened => opened?,
            };
            file.write(&bytes, 0)?;
            disk.sync(&file)
        };
        write().map_err(DataError::io("write", &disk.path(NAME)))
    }
}

fn sync_files(disk: &Disk) -> io::Result<()> {
    disk.list()?.iter().try_for_each(|name| disk.sync(&disk.open(name)?))?;
    disk.sync_names()
}
