//! The two files of a pack. No one of them has anything but contents that the other lacks.

use std::io;

use anyhow::{Context as _, anyhow, ensure};
use bftfs_state::is_block;
use bytes::Bytes;

use super::list::{DAMAGED, Kind, List, Place};
use crate::tools::backup::folder::Folder;
use crate::tools::backup::unchecked::any_copy;

/// The only file that earlier releases know.
const PACK: &str = ".pack";
/// The same bytes again, for metadata.
const COPY: &str = ".copy";
/// The list again, for contents. Without it, a pack that loses its end loses all its blocks.
const LIST: &str = ".list";
/// A smaller file is cheaper to fetch whole than with a request for each part.
const SMALL_BYTES: usize = 1 << 20;

/// A file that cannot be used, and why.
pub(in crate::tools::backup) type Fault = (String, anyhow::Error);

/// The files that a pack has.
#[derive(Clone, Debug)]
pub(in crate::tools::backup) struct PackFiles {
    pub(in crate::tools::backup) hash: String,
    /// In the order in which they are asked for the list.
    pub(in crate::tools::backup) names: Vec<String>,
}

impl PackFiles {
    /// All packs of a folder.
    pub(in crate::tools::backup) fn all(folder: &Folder) -> anyhow::Result<Vec<Self>> {
        let names = folder.names()?;
        let packs = names.chunk_by(|a, b| a.get(..64) == b.get(..64)).filter_map(|alike| {
            let hash = alike[0].get(..64).filter(|it| it.bytes().all(|b| b.is_ascii_hexdigit()))?;
            let names = [LIST, PACK, COPY].map(|suffix| format!("{hash}{suffix}"));
            let names: Vec<_> = names.into_iter().filter(|name| alike.contains(name)).collect();
            (!names.is_empty()).then(|| Self { hash: hash.to_owned(), names })
        });
        Ok(packs.collect())
    }

    /// Those that a pack should have.
    pub(in crate::tools::backup) fn whole(hash: &str, kind: Kind) -> Self {
        let suffixes = if kind == Kind::Metadata { [PACK, COPY] } else { [LIST, PACK] };
        Self { hash: hash.to_owned(), names: suffixes.map(|it| format!("{hash}{it}")).into() }
    }

    /// The name of the file that earlier releases know. It may be missing.
    pub(in crate::tools::backup) fn first(&self) -> String {
        format!("{}{PACK}", self.hash)
    }

    /// Removes them. The one that earlier releases can remove is the last.
    pub(in crate::tools::backup) fn remove(&self, folder: &Folder) -> io::Result<()> {
        let mut names = self.names.clone();
        names.sort_by_key(|name| name.ends_with(PACK));
        folder.remove_pack(&self.first(), &names)
    }

    /// Whether the file is there that earlier releases know.
    pub(in crate::tools::backup) fn has_first(&self) -> bool {
        self.names.iter().any(|name| name.ends_with(PACK))
    }

    /// Whether only the list is left.
    pub(in crate::tools::backup) fn lacks_blocks(&self) -> bool {
        self.with_blocks().next().is_none()
    }

    /// Those that have blocks.
    pub(in crate::tools::backup) fn with_blocks(&self) -> impl Iterator<Item = &str> {
        self.names.iter().map(String::as_str).filter(|name| has_blocks(name))
    }

    /// Reads the list from the first file that has it. Of the others, it checks the sizes, and if
    /// `is_thorough` their lists.
    pub(in crate::tools::backup) fn read_list(
        &self,
        folder: &Folder,
        is_thorough: bool,
    ) -> (Option<List>, Vec<Fault>) {
        let (mut found, mut faults) = (None, Vec::new());
        // A command that checks the lists also needs all metadata, and a bucket's folder keeps it.
        if let [first, _] = self.with_blocks().collect::<Vec<_>>()[..]
            && let Ok(Ok(size @ ..SMALL_BYTES)) = folder.size(first).map(usize::try_from)
            && is_thorough
            && folder.is_remote()
        {
            let _fails_again_below = folder.read(first, 0, size);
        }
        for name in &self.names {
            let read = if has_blocks(name) { List::read_end } else { List::read_alone };
            let outcome = match &found {
                Some(list) => check_end(folder, name, list, is_thorough),
                None => read(folder, name).map(|list| found = Some(list)),
            };
            let unusable = || format!("{} cannot be used", folder.shown(name));
            faults.extend(outcome.with_context(unusable).err().map(|why| (name.clone(), why)));
        }
        if found.is_none() && folder.key().is_some() {
            found = List::join(folder, &self.names, &format!("{}{LIST}", self.hash));
        }
        (found, faults)
    }

    /// Checks all lists, and with `recheck` the blocks in both files of a pack of metadata.
    pub(in crate::tools::backup) fn check(
        &self,
        folder: &Folder,
        recheck: bool,
    ) -> (Option<List>, Vec<Fault>) {
        let (list, mut faults) = self.read_list(folder, true);
        if let Some(list) = list.as_ref().filter(|it| recheck && it.kind() == Kind::Metadata) {
            let read = |name| read_whole(folder, name, list.pack_bytes()).err();
            faults.extend(self.with_blocks().filter_map(|it| Some((it.to_owned(), read(it)?))));
        }
        (list, faults)
    }

    /// Reads a block from the first file in which it is intact.
    pub(in crate::tools::backup) fn read(
        &self,
        folder: &Folder,
        place: &Place,
    ) -> anyhow::Result<Bytes> {
        any_copy(self.with_blocks(), |name| read_block(folder, name, place)).map_err(|why| {
            why.unwrap_or_else(|| anyhow!("{} is missing", folder.shown(&self.first())))
        })
    }
}

pub(super) fn has_blocks(name: &str) -> bool {
    name.strip_suffix(LIST).is_none()
}

fn check_end(folder: &Folder, name: &str, list: &List, is_thorough: bool) -> anyhow::Result<()> {
    ensure!(folder.size(name)? == list.pack_bytes(), DAMAGED);
    let read = || folder.read(name, list.blocks_bytes, list.bytes.len());
    ensure!(!is_thorough || read()? == list.bytes, DAMAGED);
    Ok(())
}

/// Reads a block in the file of this name, and verifies it.
pub(in crate::tools::backup) fn read_block(
    folder: &Folder,
    name: &str,
    place: &Place,
) -> anyhow::Result<Bytes> {
    let read = folder.read(name, place.at, place.len as usize);
    let which = || format!("block {} in {}", place.digest, folder.shown(name));
    let bytes = read.with_context(|| format!("{} cannot be read", which()))?;
    ensure!(is_block(&place.digest, &bytes), "{} is damaged or was altered", which());
    Ok(bytes)
}

/// Reads a whole file of metadata at once, and returns its blocks if all are intact.
pub(in crate::tools::backup) fn read_whole(
    folder: &Folder,
    name: &str,
    size: u64,
) -> anyhow::Result<Vec<(Place, Bytes)>> {
    let bytes = folder.read(name, 0, size.try_into()?)?;
    // A bucket's folder still has these bytes.
    let list = List::read_end(folder, name)?;
    ensure!(list.pack_bytes() == size, DAMAGED);
    let blocks = list.places(0).map(|place| {
        let at = usize::try_from(place.at)?;
        let block = bytes.slice(at..at + place.len as usize);
        ensure!(is_block(&place.digest, &block), "{} is damaged", folder.shown(name));
        Ok((place, block))
    });
    blocks.collect()
}
