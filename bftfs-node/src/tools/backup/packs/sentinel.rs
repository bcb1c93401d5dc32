//! A pack that no backup needs, and that only the `prune` of an earlier release removes.
//!
//! That `prune` leaves second files behind. While this pack is there, a second file without its
//! first is a loss.

use std::io;

use bftfs_state::value_digest;

use super::files::PackFiles;
use super::list::{Kind, Place};
use super::write::PackWriter;
use crate::tools::backup::folder::Folder;
use crate::tools::backup::share::Share;
use crate::tools::backup::unchecked::is_unchecked;

const BLOCK: &[u8; LEN as usize] = b"bftfs: no earlier release has pruned here";
const LEN: u32 = 41;

pub(in crate::tools::backup) fn files() -> PackFiles {
    let list = [&value_digest(BLOCK).0[..], &LEN.to_le_bytes(), &1_u32.to_le_bytes()].concat();
    PackFiles::whole(&blake3::hash(&list).to_hex(), Kind::Contents)
}

/// Writes it if the last listing lacks it, or if it is in `share` and damaged. Returns the bytes.
pub(in crate::tools::backup) fn mend(folder: &Folder, share: Share) -> io::Result<u64> {
    let (files, digest) = (files(), value_digest(BLOCK));
    let is_damaged = || {
        let read = files.read(folder, &Place { digest, pack: 0, at: 0, len: LEN });
        let faults = files.read_list(folder, true).1.into_iter().map(|(_, why)| why);
        faults.chain(read.err()).any(|why| !is_unchecked(&why))
    };
    let mut writer = PackWriter::new(folder, 0);
    let is_lacking = !folder.has(&files.first()) || share.has(&files.hash) && is_damaged();
    if is_lacking && !folder.is_doomed(&files.first()) {
        writer.add(Kind::Contents, &digest, BLOCK)?;
    }
    Ok(writer.bytes)
}
