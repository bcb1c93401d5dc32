//! fjall 3.1 writes a checksum of each manifest, but does not check it. With a flipped bit there,
//! old entries can hide new ones without any error.

use std::path::Path;
use std::{fs, io};

use xxhash_rust::xxh3::xxh3_128;

/// Checks the manifests of the database in `dir`, before it is opened.
pub(crate) fn check(dir: &Path) -> io::Result<()> {
    for keyspace in fs::read_dir(dir.join("keyspaces"))? {
        let keyspace = keyspace?.path();
        let damaged = || io::Error::other(format!("{} is damaged", keyspace.display()));
        let current = fs::read(keyspace.join("current"))?;
        let (version, checksum) = current.split_first_chunk().ok_or_else(damaged)?;
        let manifest = fs::read(keyspace.join(format!("v{}", u64::from_le_bytes(*version))))?;
        if !checksum.starts_with(&xxh3_128(&manifest).to_le_bytes()) {
            return Err(damaged());
        }
    }
    Ok(())
}
