//! A data directory in memory, written as `docs/on-disk.md` specifies, and damage to its files.

use std::fs;
use std::path::{Path, PathBuf};

use bftfs_state::Digest;
use bftfs_store::data::{self, Opened};
use bftfs_store::{DataError, DataOptions, Owner, SyncPolicy, system};
use tempfile::TempDir;

use crate::pick::Pick;

/// Size of a page of the journal, in bytes.
pub const PAGE: usize = 4096;
/// Pages of a segment. Few, so that short inputs fill several segments.
const SEGMENT_PAGES: usize = 8;
const IDENTITY: Owner = Owner { cluster: Digest([1; 32]), replica: 0 };
/// Random in real directories. Fixed here, so that runs can be repeated.
const SECRET: [u8; 32] = [2; 32];

/// The data directory of a new replica.
#[derive(Debug)]
pub struct Disk(TempDir);

impl Disk {
    /// Creates a directory with an empty journal and an empty store.
    #[must_use]
    pub fn new() -> Self {
        let memory = Path::new("/dev/shm");
        let parent = if memory.is_dir() { memory.into() } else { std::env::temp_dir() };
        let dir = TempDir::with_prefix_in("bftfs-fuzz-", parent).expect("the file can be written");
        let disk = Self(dir);
        for name in ["journal", "store"] {
            fs::create_dir(disk.0.path().join(name)).expect("the folder can be created");
        }
        let identity = [&IDENTITY.cluster.0[..], &[0], &SECRET].concat();
        disk.write("identity", &blob(b"bftfs-ID", &[0; 32], [0; 16], &identity));
        for (name, generation) in [("store/superblock.0", 0), ("store/superblock.1", 1)] {
            disk.write(name, &blob(b"bftfs-SB", &key(), tag(), &[generation, 0, 0, 0]));
        }
        // No group is durable yet, and everything is synced.
        disk.write("kept", &blob(b"bftfs-KT", &key(), tag(), &0_u64.to_le_bytes()));
        disk.write("journal/0000000000.segment", &[0; SEGMENT_PAGES * PAGE]);
        disk
    }

    /// Opens the directory as the replica does.
    ///
    /// # Errors
    /// The reason for which the replica must not use it.
    pub fn open(&self) -> Result<Opened, DataError> {
        let options = DataOptions {
            segment_bytes: (SEGMENT_PAGES * PAGE) as u64,
            journal_bytes: (32 * SEGMENT_PAGES * PAGE) as u64,
            dead_bytes: 4096,
            ..DataOptions::new(SyncPolicy::AtStop)
        };
        data::open(&system::site(self.0.path()), &IDENTITY, &options)
    }

    /// Replaces a file.
    pub fn write(&self, name: &str, bytes: &[u8]) {
        fs::write(self.0.path().join(name), bytes).expect("the file can be written");
    }

    /// Writes an identity with this payload and a valid hash, which anybody can compute.
    pub fn forge_identity(&self, payload: &[u8]) {
        self.write("identity", &blob(b"bftfs-ID", &[0; 32], [0; 16], payload));
    }

    /// Returns the files in `folder`, sorted.
    #[must_use]
    pub fn files(&self, folder: &str) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.0.path().join(folder)).expect("the folder is there");
        let mut files: Vec<_> = entries.filter_map(|e| Some(e.ok()?.path())).collect();
        files.retain(|path| path.is_file());
        files.sort();
        files
    }

    /// Damages the files in `folder` in one way.
    pub fn damage(&self, folder: &str, pick: &mut Pick<'_>) {
        let files = self.files(folder);
        let (Some(path), Some(other)) = (pick.one(&files), pick.one(&files)) else { return };
        let mut bytes = fs::read(path).expect("the file is there");
        let from = fs::read(other).expect("the file is there");
        let kind = pick.byte() % 16;
        // Most often near the start of a page, where headers are.
        let start = pick.index(bytes.len().div_ceil(PAGE).max(1)) * PAGE;
        let near = if pick.flip() { 256 } else { PAGE };
        let at = (start + pick.index(near)).min(bytes.len());
        let page = start.min(bytes.len())..(start + PAGE).min(bytes.len());
        match kind {
            0..=5 if at < bytes.len() => bytes[at] ^= 1 << (pick.byte() % 8),
            6 if at < bytes.len() => bytes[at] = pick.byte(),
            7..=8 => bytes[page].fill(0),
            // A misdirected write: a page from another place.
            9..=10 => {
                let source = pick.index(from.len().div_ceil(PAGE).max(1)) * PAGE;
                let source = from.get(source..source + page.len()).unwrap_or_default();
                bytes[page.start..page.start + source.len()].copy_from_slice(source);
            }
            11 => bytes.truncate(at),
            12 => bytes.extend(pick.bytes(PAGE)),
            13 => bytes = pick.bytes(PAGE),
            14 => return fs::remove_file(path).expect("the file is there"),
            15 => bytes = from,
            _ => {}
        }
        fs::write(path, bytes).expect("the file can be written");
    }
}

impl Default for Disk {
    fn default() -> Self {
        Self::new()
    }
}

fn key() -> [u8; 32] {
    blake3::derive_key("bftfs data directory key v1", &SECRET)
}

fn tag() -> [u8; 16] {
    let hash =
        blake3::Hasher::new_derive_key("bftfs data directory tag v1").update(&SECRET).finalize();
    *hash.as_bytes().first_chunk().expect("the tag is shorter than a hash")
}

/// A small file in the frame that the document specifies.
fn blob(magic: &[u8; 8], key: &[u8; 32], tag: [u8; 16], payload: &[u8]) -> Vec<u8> {
    let len = u32::try_from(payload.len()).expect("payloads are short");
    let mut bytes = [&magic[..], &4_u32.to_le_bytes(), &len.to_le_bytes(), &tag].concat();
    let hash = blake3::Hasher::new_keyed(key).update(&bytes).update(payload).finalize();
    bytes.extend_from_slice(hash.as_bytes());
    bytes.extend_from_slice(payload);
    bytes
}
