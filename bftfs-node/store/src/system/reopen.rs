//! Opening a fjall database whose files may be damaged.

use std::path::Path;
use std::{fs, io};

use xxhash_rust::xxh3::xxh3_128;

/// A file that says not to open the database again. It stays if fjall fails or ends the process.
const MARK: &str = "opening";

/// Calls `open` unless the database in `dir` is damaged or has failed before.
pub fn guarded<T>(dir: &Path, open: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    if dir.join(MARK).try_exists()? {
        return Err(io::Error::other("it has failed before"));
    }
    check_manifests(dir)?;
    forbid(dir)?;
    let opened = open()?;
    fs::remove_file(dir.join(MARK))?;
    Ok(opened)
}

/// Makes [`guarded`] refuse the database.
pub fn forbid(dir: &Path) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    fs::write(dir.join(MARK), [])
}

/// fjall 3.1 writes a checksum of each manifest, but does not check it. With a flipped bit there,
/// old entries can hide new ones without any error.
fn check_manifests(dir: &Path) -> io::Result<()> {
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
