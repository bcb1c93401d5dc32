//! `bftfs-node copy-pack`: an object of a bucket becomes a pack on the local disk again.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, anyhow};
use bftfs_node_server::site::open_bucket;
use bftfs_store::disk::{IdentityFile, Seal};
use bftfs_store::{DataError, copy_pack, system};
use clap::Args;

use super::owner::as_owner;

/// An object, and where its pack goes.
#[derive(Args)]
pub(crate) struct CopyPack {
    /// The object's name, from the cold name on: COLD-NAME/NUMBER-….pack
    object: String,
    /// As for `run`: the directory that has the object, or the settings of its bucket
    #[arg(long, value_name = "PATH")]
    cold: PathBuf,
    /// The file `identity` of the data directory that uploaded the object, or a copy of it
    #[arg(long, value_name = "FILE", default_value = "/var/lib/bftfs/identity")]
    identity: PathBuf,
    /// The pack to create
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
}

/// The keys in a copy of `identity`.
pub(crate) fn saved_seal(file: &Path) -> anyhow::Result<Seal> {
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    let read = IdentityFile::read_copy(&system::disk(file.parent().unwrap_or(file)), &name);
    let why = || format!("{} is no intact copy of a data directory's `identity`", file.display());
    match read {
        Err(error @ DataError::Io { .. }) => Err(anyhow!("the secret is missing: {error}")),
        read => read.ok().map(|identity| identity.seal()).with_context(why),
    }
}

pub(crate) fn run(CopyPack { object, cold, identity, out }: &CopyPack) -> anyhow::Result<ExitCode> {
    let (seal, bucket) = (saved_seal(identity)?, open_bucket(cold)?.objects);
    let path = std::path::absolute(out)?;
    let dir = path.parent().unwrap_or(&path);
    let mut file = as_owner(dir, || File::create_new(out))
        .with_context(|| format!("cannot create {}", out.display()))?;
    let copied = copy_pack(&*bucket, object, &seal, &mut file);
    let copied = copied.and_then(|lost| file.sync_all().map(|()| lost));
    if copied.is_err() {
        as_owner(dir, || fs::remove_file(out))?;
    }
    let lost = copied.with_context(|| format!("cannot copy {object}"))?;
    if lost > 0 {
        eprintln!("{} lacks {lost} blocks, which are damaged in the bucket", out.display());
    }
    Ok(ExitCode::from(if lost > 0 { 3 } else { 0 }))
}
