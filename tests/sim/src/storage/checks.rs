//! Checkers that look at a disk and its bucket. They read the files by `docs/on-disk.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::iter;
use std::path::{Path, PathBuf};

use bftfs_proto::{Digest, codec};
use bftfs_state::{Difference, Differing, Met, Source as _};
use bftfs_store::data::Opened;
use bftfs_store::{LoadedCheckpoint, Reader, StoreBlocks};

use super::bucket::SimBucket;
use super::device::SimDevice;
use crate::invariants::Violation;

/// Its generation, its checkpoints, and the lengths of its packs.
type Superblock = (u64, [Option<LoadedCheckpoint>; 2], BTreeMap<u32, u64>);

/// All blocks of these trees, each as often as it is referred to.
pub(super) fn walk(reader: &Reader, roots: &[Digest]) -> Vec<Differing> {
    let read = |page: &Digest| reader.get(page).ok().flatten();
    roots.iter().flat_map(|root| Difference::new(None, Some(*root), read)).collect()
}

/// The blocks in a pack, each with its offset.
pub(super) fn blocks_in(pack: &[u8]) -> Vec<(Digest, usize)> {
    let mut next = 0;
    let blocks = iter::from_fn(|| {
        let (header, at) = (pack.get(next..next + 48)?, next + 48);
        next = at + u32::from_le_bytes(*header[4..].first_chunk()?) as usize;
        (next <= pack.len() && next > at).then_some((Digest(*header[8..].first_chunk()?), at))
    });
    blocks.collect()
}

pub(super) fn local_blocks(device: &SimDevice) -> BTreeSet<Digest> {
    let files = device.files();
    let blocks =
        files.find(".pack").into_iter().flat_map(|path| files.with(&path, |it| blocks_in(it)));
    blocks.map(|(digest, _)| digest).collect()
}

fn superblocks(device: &SimDevice) -> Vec<Superblock> {
    let decode = |bytes: &mut [u8]| {
        let len = u32::from_le_bytes(*bytes.get(12..)?.first_chunk()?) as usize;
        codec::decode(bytes.get(64..64 + len)?).ok()
    };
    let files = device.files();
    files.find("store/superblock").iter().filter_map(|path| files.with(path, decode)).collect()
}

pub(super) fn generation(device: &SimDevice) -> u64 {
    superblocks(device).iter().map(|(generation, ..)| *generation).max().unwrap_or(0)
}

/// I53 (blocks): each block of a stored checkpoint is in the store, or is reported as damaged.
/// A store to which no harm was done reports none.
pub(super) fn is_whole(
    reader: &Reader,
    blocks: &StoreBlocks,
    roots: &[Digest],
    is_harmed: bool,
) -> Result<(), Violation> {
    for Differing { digest, met, .. } in walk(reader, roots) {
        let is_there = !matches!(met, Met::Unreadable(_)) && blocks.has(&digest);
        if !is_there && (!is_harmed || matches!(reader.get(&digest), Ok(None))) {
            return Err(format!("I53: block {digest} of a stored checkpoint is gone"));
        }
    }
    let report = blocks.report();
    let found = report.contents.damaged as u64 + report.contents.repaired + report.scrub.damaged;
    if found > 0 && !is_harmed {
        return Err(format!("I53: an unharmed store has found damage: {report:?}"));
    }
    Ok(())
}

/// I53 (packs): a start finds the packs of either superblock, and the object of each list.
pub(super) fn has_all_packs(device: &SimDevice, bucket: &SimBucket) -> Result<(), Violation> {
    let listed = superblocks(device).into_iter().flat_map(|(.., packs)| packs.into_keys());
    let mut needed: Vec<PathBuf> = listed.map(|id| format!("{id:010}").into()).collect();
    let (files, server) = (device.files(), bucket.server());
    needed.extend(
        files.find("/cold/").into_iter().filter(|it| it.extension() == Some("list".as_ref())),
    );
    let packs = files.find(".pack");
    let copies = packs.iter().map(PathBuf::as_path).chain(server.objects.keys().map(Path::new));
    let stems: BTreeSet<_> = copies.map(Path::file_stem).collect();
    let missing = needed.iter().find(|path| !stems.contains(&path.file_stem()));
    missing.map_or(Ok(()), |path| Err(format!("I53: pack {} is gone", path.display())))
}

/// I54 (counts): the references in the index equal a recount.
pub(super) fn counts(Opened { store, checkpoint, .. }: &Opened) -> Result<(), Violation> {
    let mut expected = BTreeMap::<Digest, u64>::new();
    for block in checkpoint.iter().flat_map(|it| walk(&store.reader(), &it.roots)) {
        *expected.entry(block.digest).or_default() += 1;
    }
    for found in store.entries().map_err(|error| error.to_string())? {
        let (digest, entry) = found.map_err(|error| error.to_string())?;
        let references = expected.remove(&digest).unwrap_or(0);
        if entry.references != references {
            return Err(format!("I54: block {digest} has {references} references, not {entry:?}"));
        }
    }
    expected.keys().next().map_or(Ok(()), |block| Err(format!("I54: block {block} is not counted")))
}

/// I54 (leaks): each object has a list, by which it will be deleted.
pub(super) fn leaks_no_object(device: &SimDevice, bucket: &SimBucket) -> Result<(), Violation> {
    let lists = device.files().find("/cold/");
    let stems: BTreeSet<_> = lists.iter().map(|list| list.file_stem()).collect();
    match bucket.server().objects.keys().find(|it| !stems.contains(&Path::new(it).file_stem())) {
        Some(object) => Err(format!("I54: no list names the object {object}")),
        None => Ok(()),
    }
}

/// Part of I56. A process may keep what it has found until it has written a superblock.
pub(super) fn keeps_no_obsolete_pack(
    device: &SimDevice,
    found_generation: u64,
) -> Result<(), Violation> {
    let lists: Vec<_> = superblocks(device).into_iter().map(|it| it.2).collect();
    let packs = device.files().find(".pack");
    let mut ids = packs.iter().filter_map(|path| path.file_stem()?.to_str()?.parse().ok());
    // Both must have left it out. One that lists no later pack may be older than the pack.
    let is_left_out =
        |id: &u32| lists.iter().all(|it| it.range(id..).next().is_some_and(|(next, _)| next > id));
    match ids.find(|id| !lists.is_empty() && is_left_out(id)) {
        Some(id) if generation(device) > found_generation => Err(format!(
            "I56: a replica stops for room, but keeps pack {id}, which no superblock has"
        )),
        _ => Ok(()),
    }
}
