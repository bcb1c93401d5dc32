//! Reading the contents in a share of the old packs, and copying the damaged blocks again.
//!
//! Metadata has two files, which [`Catalog::follow_packs`] mends from each other.

use anyhow::ensure;
use bftfs_state::Digest;
use serde::Serialize;
use tracing::warn;

use super::{Catalog, Entry, Outdated, Record};
use crate::tools::backup::packs::{Kind, PackFiles};
use crate::tools::progress::progress_packs;

/// A number that no pack has.
const NOWHERE: usize = usize::MAX;

/// What a backup has found in the old packs.
#[derive(Debug, Default, Serialize)]
pub(in crate::tools::backup) struct Rechecked {
    /// The size of the contents that were read.
    pub(in crate::tools::backup) rechecked_bytes: u64,
    /// Blocks that could not be read, and were copied again.
    pub(in crate::tools::backup) repaired_blocks: u64,
    /// Others that could not be read. Only earlier backups can need them.
    pub(in crate::tools::backup) lost_blocks: u64,
}

impl Catalog {
    /// The new tree must be counted. `copy` is as in [`Self::add`].
    pub(in crate::tools::backup) fn recheck(
        &mut self,
        mut copy: impl FnMut(&Digest) -> anyhow::Result<(usize, u64)>,
    ) -> anyhow::Result<Rechecked> {
        let due = self.head.packs.iter().filter(|(_, pack)| {
            pack.kind == Kind::Contents && pack.stamps.is_some() && self.share.has(&pack.hash)
        });
        let due = Vec::from_iter(due.map(|(number, pack)| (*number, pack.files())));
        let mut found = Rechecked::default();
        for (number, files) in progress_packs("rechecking", due.len()).wrap_iter(due.into_iter()) {
            self.recheck_pack(number, &files, &mut copy, &mut found)?;
        }
        Ok(found)
    }

    fn recheck_pack(
        &mut self,
        number: usize,
        files: &PackFiles,
        copy: &mut impl FnMut(&Digest) -> anyhow::Result<(usize, u64)>,
        found: &mut Rechecked,
    ) -> anyhow::Result<()> {
        let (list, _) = files.read_list(&self.folder, false);
        ensure!(list.is_some(), Outdated("the list of a pack has decayed"));
        let mut failure = None;
        for place in list.iter().flat_map(|list| list.places(number)) {
            // Another pack may have taken its place.
            let entry = self.entry(&place.digest)?;
            let Some(entry) = entry.filter(|it| (it.pack, it.at) == (number, place.at)) else {
                continue;
            };
            found.rechecked_bytes += u64::from(place.len);
            let Err(why) = files.read(&self.folder, &place) else { continue };
            self.folder.check_reachable()?;
            failure.get_or_insert(why);
            let entry = if entry.count > 0 {
                let (new, at) = copy(&place.digest)?;
                found.repaired_blocks += 1;
                self.relocate(Some(entry), (self.head.next + new, at, entry.len), Kind::Contents)
            } else {
                // No later backup may rely on it.
                self.head.packs.entry(number).and_modify(|pack| pack.entries -= 1);
                found.lost_blocks += 1;
                Entry { pack: NOWHERE, ..entry }
            };
            self.records.set(&place.digest.0, &Record::Block(entry))?;
        }
        if let Some(why) = failure {
            warn!(
                "{why:#}. This backup does without the blocks that cannot be read there. For the \
                 earlier ones, run `bftfs-node backup verify`"
            );
        }
        Ok(())
    }
}
