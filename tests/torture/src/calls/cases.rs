//! Read-only files in append-only directories.

use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;

use super::{Tried, finish, tried, with_suffix};
use crate::contents;

/// So short that `async_append` has several to join.
const PIECE_BYTES: usize = 500;

fn create(path: &Path, reads: bool) -> Tried<File> {
    tried("open", File::options().create_new(true).read(reads).write(true).mode(0o444).open(path))
}

fn fill(mut file: &File, id: u32) -> Tried<()> {
    contents::value(id).chunks(PIECE_BYTES).try_for_each(|it| tried("write", file.write_all(it)))
}

/// As cp(1) copies a read-only file: only the close finishes it.
pub(super) fn receipt(path: &Path, id: u32) -> Tried<()> {
    let file = create(path, false)?;
    fill(&file, id)?;
    finish(file, true)
}

/// Does all that only a grace allows.
pub(super) fn case(path: &Path, id: u32) -> Tried<()> {
    tried("mkdir", fs::create_dir(path.parent().unwrap_or(path)))?;
    let [draft, twin] = [".draft", ".twin"].map(|suffix| with_suffix(path, suffix));
    let file = create(&draft, true)?;
    tried("write", file.write_all_at(b"draft", 0))?;
    tried("ftruncate", file.set_len(1))?;
    fill(&file, id)?;
    finish(file, true)?;
    tried("link", fs::hard_link(&draft, &twin))?;
    tried("unlink", fs::remove_file(draft))?;
    tried("rename", fs::rename(twin, path))
}
