//! The former data that a restore has left in a data directory.

use std::fs;
use std::path::Path;

/// How the name of such a directory begins.
const ASIDE: &str = "before-restore-";

/// How many restores have left former data in this directory, if it is a replica's and readable.
pub(super) fn count_aside(data: &Path) -> Option<u64> {
    let names: Vec<_> = fs::read_dir(data).ok()?.flatten().map(|it| it.file_name()).collect();
    let aside = names.iter().filter(|name| name.as_encoded_bytes().starts_with(ASIDE.as_bytes()));
    names.contains(&"identity".into()).then(|| aside.count() as u64)
}
