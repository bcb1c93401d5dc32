//! Removing backups, and the blocks that no other one needs.
//!
//! A backup goes before its blocks, and a pack only after its live blocks are durable in another.
//! So every backup that is there is whole, wherever this is interrupted.

use std::collections::HashSet;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use bftfs_state::Digest;
use serde::Serialize;

use super::age::Age;
use super::directory::Directory;
use super::packs::{Packs, Place, blocks_of, remove_unfinished};
use crate::certified::Certified;
use crate::tools::progress_bar;

/// A pack is written anew when more than one in so many of its bytes are dead.
const DEAD_PART: u64 = 5;

const BROKEN: &str = "nothing was removed, because this backup is not whole. Bring back what it \
                      lacks, or name it to have it removed";

/// What to remove.
#[derive(Clone, Debug, Default, clap::Args)]
pub(super) struct Policy {
    /// Remove these backups
    #[arg(value_name = "NAME")]
    pub(super) names: Vec<String>,
    /// Keep the newest N backups, and remove those that no option keeps
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(super) keep: Option<u32>,
    /// Keep the backups that are at most so much older than the newest one, such as 30d or 6months,
    /// and remove those that no option keeps. The unit m means minutes
    #[arg(long, value_name = "TIME")]
    pub(super) keep_within: Option<Age>,
    /// Leave no block that no backup needs, and no pack that cannot be used [default: a fifth of
    /// each pack may be such blocks]
    #[arg(long)]
    pub(super) compact: bool,
    /// Only say which backups would be removed
    #[arg(long)]
    pub(super) dry_run: bool,
}

/// What was removed.
#[derive(Debug, Serialize)]
pub(super) struct Pruned {
    pub(super) removed: Vec<String>,
    pub(super) kept: Vec<String>,
    pub(super) freed_bytes: u64,
}

pub(super) fn prune(dir: &Directory, policy: &Policy) -> anyhow::Result<Pruned> {
    let named = policy.names.iter().map(|name| dir.find(Some(name)));
    let mut removed = named.collect::<anyhow::Result<Vec<_>>>()?;
    let mut rest = dir.names()?;
    rest.retain(|name| !removed.contains(name));
    let packs = dir.packs()?;
    let (mut kept, mut live, mut newest) = (Vec::new(), HashSet::new(), None);
    for (place, name) in (0..).zip(rest.into_iter().rev()) {
        let broken = || format!("backup {name}: {BROKEN}");
        let Certified { cluster, root, .. } = dir.read(&name).with_context(broken)?;
        let (id, time) = *newest.get_or_insert((cluster, root.time));
        // Backups are ordered by their batches, and each id counts those anew.
        ensure!(
            cluster == id || policy.keep.is_none() && policy.keep_within.is_none(),
            "nothing was removed, because backup {name} is of another cluster than the last one \
             in `bftfs-node backup list`: name the backups to remove"
        );
        let age = Duration::from_nanos(time.0.saturating_sub(root.time.0));
        let by_count = policy.keep.map(|keep| place < keep);
        let by_age = policy.keep_within.as_ref().map(|within| age <= within.duration);
        if by_count.into_iter().chain(by_age).max().unwrap_or(true) {
            keep_blocks(&packs, root.service, &mut live).with_context(broken)?;
            kept.push(name);
        } else {
            removed.push(name);
        }
    }
    kept.reverse();
    removed.sort();
    removed.dedup();
    if policy.dry_run {
        return Ok(Pruned { removed, kept, freed_bytes: 0 });
    }
    dir.remove(&removed)?;
    let freed_bytes = sweep(dir, &packs, &live, policy.compact)?;
    Ok(Pruned { removed, kept, freed_bytes })
}

/// Adds the blocks of a backup to `live`. One that lacks a block must not displace a whole one, and
/// the block may be in a pack that only seems unusable.
fn keep_blocks(packs: &Packs, root: Digest, live: &mut HashSet<Digest>) -> anyhow::Result<()> {
    let blocks = blocks_of(root, live, |page| packs.read(page))?;
    let missing = blocks.iter().find(|digest| packs.copies(digest).is_empty());
    missing.map_or(Ok(()), |digest| Err(packs.missing(digest)))
}

/// The blocks of a pack.
#[derive(Default)]
struct Use {
    live: Vec<Place>,
    live_bytes: u64,
    dead_bytes: u64,
}

/// Of several copies of a block, an intact one is live. If there is none, all stay.
fn uses(packs: &Packs, live: &HashSet<Digest>) -> Vec<Use> {
    let mut uses: Vec<Use> = packs.names.iter().map(|_| Use::default()).collect();
    for copies in packs.places.chunk_by(|a, b| a.digest == b.digest) {
        let is_needed = live.contains(&copies[0].digest);
        let mut candidates = copies.iter().filter(|_| is_needed && copies.len() > 1);
        let chosen = candidates.find(|place| packs.read_at(place).is_ok());
        for place in copies {
            let of_pack = &mut uses[place.pack];
            if is_needed && chosen.is_none_or(|chosen| chosen == place) {
                of_pack.live.push(*place);
                of_pack.live_bytes += u64::from(place.len);
            } else {
                of_pack.dead_bytes += u64::from(place.len);
            }
        }
    }
    uses
}

/// Removes dead blocks and returns their size.
fn sweep(
    dir: &Directory,
    packs: &Packs,
    live: &HashSet<Digest>,
    compact: bool,
) -> anyhow::Result<u64> {
    let disk = &packs.disk;
    // The copy that stays may be in a pack of a killed command.
    disk.sync_names()?;
    remove_unfinished(disk)?;
    if compact {
        packs.unusable.iter().try_for_each(|(name, _)| disk.remove(name))?;
    }
    let is_sparse = |(_, of): &(&String, Use)| {
        let tolerated = if compact { 0 } else { (of.live_bytes + of.dead_bytes) / DEAD_PART };
        of.dead_bytes > tolerated
    };
    let mut sparse: Vec<_> = packs.names.iter().zip(uses(packs, live)).filter(is_sparse).collect();
    // Those without live blocks go first: the disk may be full.
    sparse.sort_by_key(|(_, of)| of.live_bytes);
    let bar = progress_bar("compacting");
    bar.set_length(sparse.iter().map(|(_, of)| of.live_bytes).sum());
    let (mut writer, mut emptied, mut moved) = (dir.writer(), Vec::new(), 0);
    for (done, (name, of)) in (1..).zip(&sparse) {
        let mut places = of.live.clone();
        places.sort_unstable_by_key(|place| place.at);
        for place in &places {
            let damaged = "a backup that is kept is damaged: run `bftfs-node backup verify`";
            writer.add(&place.digest, &packs.read_at(place).context(damaged)?)?;
            bar.inc(place.len.into());
        }
        emptied.push(*name);
        moved += of.live_bytes;
        if moved == 0 || moved >= dir.pack_bytes || done == sparse.len() {
            writer.finish()?;
            disk.sync_names()?;
            // A new pack with the same blocks as an old one has taken its place.
            emptied.retain(|name| !writer.names.contains(name));
            emptied.drain(..).try_for_each(|name| disk.remove(name))?;
            moved = 0;
        }
    }
    Ok(sparse.iter().map(|(_, of)| of.dead_bytes).sum())
}
