//! Small files that are written as a whole and verified when they are read.

use std::io;

use super::files::Disk;
use super::seal::Seal;
use crate::error::DataError;
use crate::format::BASE_FORMAT;

const HEADER: usize = 64;

/// The frame of a small file: magic, format: u32, payload length: u32, tag: 16 bytes, hash: 32
/// bytes, payload. The hash covers everything else.
pub(crate) struct Blob;

impl Blob {
    /// The tag that a file claims to have.
    pub(crate) fn unverified_tag(disk: &Disk, name: &str) -> io::Result<[u8; 16]> {
        let mut tag = [0; 16];
        disk.open(name)?.read_exact_at(&mut tag, 16)?;
        Ok(tag)
    }

    /// Returns the bytes of a file with this payload.
    pub(crate) fn encode(
        magic: &[u8; 8],
        seal: &Seal,
        payload: &[u8],
        max: usize,
    ) -> io::Result<Vec<u8>> {
        Self::encode_as(BASE_FORMAT, magic, seal, payload, max)
    }

    /// Like [`Self::encode`], with any format.
    pub(crate) fn encode_as(
        format: u32,
        magic: &[u8; 8],
        seal: &Seal,
        payload: &[u8],
        max: usize,
    ) -> io::Result<Vec<u8>> {
        let len = u32::try_from(payload.len()).ok().filter(|&len| len as usize <= max);
        let len = len.ok_or_else(|| io::Error::other("the contents are too long"))?;
        let mut bytes = Vec::with_capacity(HEADER + payload.len());
        bytes.extend_from_slice(magic);
        bytes.extend_from_slice(&format.to_le_bytes());
        bytes.extend_from_slice(&len.to_le_bytes());
        bytes.extend_from_slice(&seal.tag);
        let hash = hash(&bytes, payload, seal);
        bytes.extend_from_slice(&hash);
        bytes.extend_from_slice(payload);
        Ok(bytes)
    }

    /// Reads the payload, of at most `max` bytes.
    ///
    /// All formats share this frame, so [`DataError::Format`] is returned only for an intact file,
    /// and [`DataError::Damaged`] means a wrong length or hash.
    pub(crate) fn read(
        disk: &Disk,
        name: &str,
        magic: &[u8; 8],
        seal: &Seal,
        max: usize,
    ) -> Result<Vec<u8>, DataError> {
        let path = &disk.path(name);
        let read = || -> io::Result<Vec<u8>> {
            let file = disk.open(name)?;
            let len = file.size()?.min((HEADER + max) as u64);
            let mut bytes = vec![0; usize::try_from(len).map_err(io::Error::other)?];
            file.read_exact_at(&mut bytes, 0)?;
            Ok(bytes)
        };
        let bytes = read().map_err(DataError::io("read", path))?;
        let Some((header, rest)) = bytes.split_first_chunk::<HEADER>() else {
            return Err(DataError::damaged(path, "it is too short"));
        };
        if header[..8] != *magic {
            return Err(DataError::damaged(path, "it does not start with the right magic number"));
        }
        if header[16..32] != seal.tag {
            return Err(DataError::damaged(path, "it comes from another data directory"));
        }
        let payload = rest.get(..u32_at(header, 12) as usize);
        let payload = payload
            .filter(|payload| hash(&header[..32], payload, seal) == header[32..64])
            .ok_or_else(|| DataError::damaged(path, "its hash does not match"))?;
        match u32_at(header, 8) {
            found if found == seal.format => Ok(payload.to_vec()),
            found => Err(DataError::Format { path: path.to_owned(), found }),
        }
    }
}

fn u32_at(bytes: &[u8; HEADER], at: usize) -> u32 {
    u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]])
}

fn hash(header: &[u8], payload: &[u8], seal: &Seal) -> [u8; 32] {
    *blake3::Hasher::new_keyed(&seal.key).update(header).update(payload).finalize().as_bytes()
}
