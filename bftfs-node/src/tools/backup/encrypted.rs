//! The encryption of the files in a folder.

use std::io;
use std::ops::Range;

use bftfs_store::encryption::{ObjectKey, UNIT_BYTES, plain_len, stored_len, stored_range};
use bytes::Bytes;

use super::folder::{FolderCalls, NewFile};
use super::key::Key;

#[derive(Clone, Debug)]
pub(super) struct Cipher {
    /// `backups` or `packs`.
    pub(super) folder: &'static str,
    pub(super) key: Key,
}

impl Cipher {
    fn key_of(&self, name: &str) -> ObjectKey {
        self.key.master.object(&format!("{}/{name}", self.folder))
    }

    /// A file that was cut between two units has one more byte, which cannot be read. Otherwise the
    /// contents before the cut could pass for the list of a pack.
    pub(super) fn size_of_plaintext(stored: u64) -> u64 {
        let len = plain_len(stored);
        len + u64::from(stored_len(len) != stored)
    }

    pub(super) fn read(
        &self,
        files: &dyn FolderCalls,
        name: &str,
        wanted: Range<u64>,
    ) -> io::Result<Bytes> {
        // The cause tells a refusal from damage.
        let size = files.stored_size(name);
        let size = size.map_err(|why| why.downcast().unwrap_or_else(io::Error::other))?;
        let mut units = stored_range(&wanted, size);
        if wanted.end == Self::size_of_plaintext(size) {
            // The last unit proves that the file ends here, also if it is empty.
            units.end = size;
        }
        let len = usize::try_from(units.end - units.start).map_err(io::Error::other)?;
        let stored = files.read_stored(name, units.start, len)?;
        let plain = self.key_of(name).decrypt(units.start, &stored);
        plain.get(wanted).filter(|_| plain.is_intact()).ok_or_else(|| {
            io::Error::new(io::ErrorKind::InvalidData, "it is damaged, cut off or was altered")
        })
    }

    pub(super) fn begin(&self, stored: Box<dyn NewFile>, name: &str) -> Box<dyn NewFile> {
        let (key, random) = (self.key_of(name), self.key.random);
        Box::new(Encrypting { stored, key, random, units: 0, rest: Vec::new() })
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
