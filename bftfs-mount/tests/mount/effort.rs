//! How long a test searches. The tests of several packages include this file.

/// All these rounds, or a quarter with `BFTFS_BRIEF`, which `scripts/test` sets without `--long`.
pub(crate) fn rounds(all: u32) -> u32 {
    if std::env::var_os("BFTFS_BRIEF").is_some() { all.div_ceil(4) } else { all }
}
