//! Keys that mark data as written by this replica into this directory.

use crate::format::BASE_FORMAT;

/// Derived from the directory's secret.
#[derive(Clone, Copy, Debug)]
pub struct Seal {
    /// Hashes groups and superblocks. Clients do not know it, so they cannot forge either.
    pub key: [u8; 32],
    /// Distinguishes files of another directory from damaged ones.
    pub tag: [u8; 16],
    /// The format that small files must have when they are read.
    pub format: u32,
}

impl Seal {
    /// For `identity` itself, which contains the secret.
    pub(crate) const OPEN: Self = Self { key: [0; 32], tag: [0; 16], format: BASE_FORMAT };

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
        }
    }
}
