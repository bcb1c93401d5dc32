//! Keys that mark data as written by this replica into this directory.

use std::fmt;

use crate::encryption::MasterKey;
use crate::format::BASE_FORMAT;

/// Derived from the directory's secret.
#[derive(Clone, Copy)]
pub struct Seal {
    /// Hashes groups and superblocks. Clients do not know it, so they cannot forge either.
    pub key: [u8; 32],
    /// Distinguishes files of another directory from damaged ones.
    pub tag: [u8; 16],
    /// The format that small files must have when they are read.
    pub format: u32,
    /// The secret itself.
    pub secret: [u8; 32],
    /// The directory has the format that says so: it uploads no cold pack in plain.
    pub encrypts: bool,
}

impl fmt::Debug for Seal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Seal").field("tag", &self.tag).finish_non_exhaustive()
    }
}

impl Seal {
    /// For `identity` itself, which contains the secret.
    pub(crate) const OPEN: Self =
        Self { key: [0; 32], tag: [0; 16], format: BASE_FORMAT, secret: [0; 32], encrypts: false };

    /// Derives the keys.
    pub fn new(secret: &[u8; 32]) -> Self {
        let mut tag = [0; 16];
        blake3::Hasher::new_derive_key("bftfs data directory tag v1")
            .update(secret)
            .finalize_xof()
            .fill(&mut tag);
        Self {
            key: blake3::derive_key("bftfs data directory key v1", secret),
            tag,
            format: BASE_FORMAT,
            secret: *secret,
            encrypts: false,
        }
    }

    /// The name below which the directory keeps its objects.
    pub fn cold_name(&self) -> String {
        tag_name(self.tag)
    }

    pub(crate) fn master_key(&self) -> MasterKey {
        MasterKey::new(&self.secret)
    }
}

pub(crate) fn tag_name(tag: [u8; 16]) -> String {
    format!("{:032x}", u128::from_be_bytes(tag))
}
