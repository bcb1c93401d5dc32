//! A folder whose files are encrypted. Its callers see only plaintext, and its offsets and sizes.

use std::io;
use std::sync::Arc;

use bftfs_store::bucket::Stamp;
use bftfs_store::encryption::{ObjectKey, UNIT_BYTES, plain_len, stored_len, stored_range};
use bytes::Bytes;

use super::folder::{Folder, FolderCalls, NewFile};
use super::key::Key;

#[derive(Debug)]
pub(super) struct EncryptedFolder {
    pub(super) stored: Folder,
    /// `backups` or `packs`.
    pub(super) name: &'static str,
    pub(super) key: Key,
}

impl EncryptedFolder {
    fn key_of(&self, name: &str) -> ObjectKey {
        self.key.master.object(&format!("{}/{name}", self.name))
    }
}

/// A file that was cut between two units has one more byte, which cannot be read. Otherwise the
/// contents before the cut could pass for the list of a pack.
fn size_of_plaintext(stored: u64) -> u64 {
    let len = plain_len(stored);
    len + u64::from(stored_len(len) != stored)
}

impl FolderCalls for EncryptedFolder {
    fn key(&self) -> Option<&Key> {
        Some(&self.key)
    }

    fn size(&self, name: &str) -> anyhow::Result<u64> {
        self.stored.size(name).map(size_of_plaintext)
    }

    fn read(&self, name: &str, at: u64, len: usize) -> io::Result<Bytes> {
        // The cause tells a refusal from damage.
        let size = self.stored.size(name);
        let size = size.map_err(|why| why.downcast().unwrap_or_else(io::Error::other))?;
        let wanted = at..at + len as u64;
        let mut units = stored_range(&wanted, size);
        if wanted.end == size_of_plaintext(size) {
            // The last unit proves that the file ends here, also if it is empty.
            units.end = size;
        }
        let len = usize::try_from(units.end - units.start).map_err(io::Error::other)?;
        let stored = self.stored.read(name, units.start, len)?;
        let plain = self.key_of(name).decrypt(units.start, &stored);
        plain.get(wanted).filter(|_| plain.is_intact()).ok_or_else(|| {
            io::Error::new(io::ErrorKind::InvalidData, "it is damaged, cut off or was altered")
        })
    }

    fn begin(self: Arc<Self>, name: Option<&str>) -> io::Result<Box<dyn NewFile>> {
        let key = self.key_of(name.expect("the name of an encrypted pack is chosen first"));
        let (stored, random) = (self.stored.clone().begin(name)?, self.key.random);
        Ok(Box::new(Encrypting { stored, key, random, units: 0, rest: Vec::new() }))
    }

    fn shown(&self, name: &str) -> String {
        self.stored.shown(name)
    }

    fn names(&self) -> anyhow::Result<Vec<String>> {
        self.stored.names()
    }

    fn stamp(&self, name: &str) -> Option<Stamp> {
        self.stored.stamp(name)
    }

    fn has(&self, name: &str) -> bool {
        self.stored.has(name)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.stored.remove(name)
    }

    fn remove_pack(&self, pack: &str, files: &[String]) -> io::Result<()> {
        self.stored.remove_pack(pack, files)
    }

    fn remove_unfinished(&self) -> io::Result<()> {
        self.stored.remove_unfinished()
    }

    fn sync_names(&self) -> io::Result<()> {
        self.stored.sync_names()
    }

    fn confirm_names(&self) -> io::Result<()> {
        self.stored.confirm_names()
    }

    fn is_doomed(&self, name: &str) -> bool {
        self.stored.is_doomed(name)
    }

    fn check_reachable(&self) -> io::Result<()> {
        self.stored.check_reachable()
    }

    fn is_remote(&self) -> bool {
        self.stored.is_remote()
    }
}

#[derive(Debug)]
struct Encrypting {
    stored: Box<dyn NewFile>,
    key: ObjectKey,
    random: fn(&mut [u8]),
    /// The number of units that are written.
    units: u64,
    /// The beginning of the next one.
    rest: Vec<u8>,
}

impl Encrypting {
    fn write(&mut self, units: &[&[u8]]) -> io::Result<()> {
        let first = self.units;
        self.units += units.len() as u64;
        let fill = |nonces: &mut [u8]| {
            (self.random)(nonces);
            io::Result::Ok(())
        };
        self.stored.append(&self.key.encrypt_units(first, units, fill)?)
    }
}

impl NewFile for Encrypting {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        let (head, bytes) = bytes.split_at(bytes.len().min(UNIT_BYTES - self.rest.len()));
        self.rest.extend(head);
        if self.rest.len() < UNIT_BYTES {
            return Ok(());
        }
        let (whole, rest) = bytes.as_chunks::<UNIT_BYTES>();
        let first = std::mem::replace(&mut self.rest, rest.to_vec());
        let units = [&first[..]].into_iter().chain(whole.iter().map(|unit| &unit[..]));
        self.write(&Vec::from_iter(units))
    }

    fn finish(mut self: Box<Self>, name: &str) -> io::Result<()> {
        let last = std::mem::take(&mut self.rest);
        self.write(&[&last])?;
        self.stored.finish(name)
    }
}
