//! What the operator of a replica chooses about its store.

use std::path::{Path, PathBuf};

use anyhow::Context as _;
use bftfs_config::input::parse_bytes;
use bftfs_store::{DataOptions, Owner, disk::IdentityFile, remember_settings, system};
use clap::Args;

use crate::bucket::ColdSettings;
use crate::disk_space::fit_to_disk;

/// The options of `bftfs-node run` for the store. The default does not scrub by itself.
#[derive(Clone, Debug, Default, Args)]
pub struct Storage {
    /// How much of the store is read in a second to find damage; a number alone is in MiB. 0 does
    /// so only when `scrub` requests it
    #[arg(long, value_name = "SIZE", default_value = "16M", value_parser = parse_mebibytes)]
    scrub_rate: u64,
    /// Memory for cached metadata and contents; a number alone is in MiB [default: 256M]
    #[arg(long, value_name = "SIZE", value_parser = |text: &str| within(text, "1M", "1T"))]
    cache: Option<u64>,
    /// Size of new packs, and so of cold objects; a number alone is in MiB [default: 64M]
    #[arg(long, value_name = "SIZE", value_parser = |text: &str| within(text, "1M", "256M"))]
    pack_size: Option<u64>,
    /// Move full packs of contents to this directory, or to the S3 bucket that this file describes
    #[arg(long, value_name = "PATH")]
    cold: Option<PathBuf>,
}

fn parse_mebibytes(text: &str) -> Result<u64, String> {
    text.parse::<u32>().map(|mebibytes| u64::from(mebibytes) << 20).or_else(|_| parse_bytes(text))
}

fn within(text: &str, least: &str, most: &str) -> Result<u64, String> {
    let (bytes, allowed) = (parse_mebibytes(text)?, parse_bytes(least)?..=parse_bytes(most)?);
    if allowed.contains(&bytes) { Ok(bytes) } else { Err(format!("choose {least} to {most}")) }
}

impl Storage {
    /// Returns the options with which to open `data`, and tells its store of the bucket.
    pub(crate) fn apply(
        &self,
        options: DataOptions,
        data: &Path,
        owner: &Owner,
    ) -> anyhow::Result<DataOptions> {
        self.cold.iter().try_for_each(|settings| enable_cold(settings, data, owner))?;
        let options = DataOptions {
            scrub_bytes_per_second: self.scrub_rate,
            pack_bytes: self.pack_size.unwrap_or(options.pack_bytes),
            cold: self.cold.is_some(),
            ..self.cache.map_or(options, |bytes| options.with_caches(bytes))
        };
        Ok(fit_to_disk(options, data))
    }
}

fn enable_cold(settings: &Path, data: &Path, owner: &Owner) -> anyhow::Result<()> {
    let cold = ColdSettings::load(settings)?;
    cold.check_private(settings)?;
    // Nothing is written in a directory that is not this replica's.
    IdentityFile::read(&system::disk(data), owner)?;
    let _lock = system::disk(data).lock()?;
    let failed = || format!("cannot note the place of cold packs in {}", data.display());
    remember_settings(&system::disk(data).sub("store"), settings).with_context(failed)
}
