//! Backups without the feature `cold`: the settings of a bucket are refused.

use std::path::Path;

use anyhow::anyhow;

use super::folder::{Access, Place};

fn refusal(settings: &Path) -> anyhow::Error {
    anyhow!(
        "{} is a file, and this reduced build of bftfs-node opens no bucket and reads no key: \
         install the package, or build it with `cargo build --release`",
        settings.display()
    )
}

pub(super) fn load(settings: &Path, _: Access) -> anyhow::Result<(Box<dyn Place>, Option<String>)> {
    Err(refusal(settings))
}

pub(super) fn unlock(settings: &Path, _: &[String]) -> anyhow::Result<Vec<String>> {
    Err(refusal(settings))
}
