//! Removing backups, and the blocks that no other one needs.
//!
//! A backup goes before its blocks, and a pack only after its live blocks are durable in another.
//! So every backup that is there is whole, wherever this is interrupted.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use bftfs_node_server::certified::Certified;
use bftfs_state::Digest;
use serde::Serialize;

use super::age::Age;
use super::calendar::Calendar;
use super::directory::Directory;
use super::packs::{Packs, Place};
use crate::tools::progress::progress_bar;
use crate::tools::scratch::{Scratch, ScratchError};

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
    #[command(flatten)]
    pub(super) calendar: Calendar,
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
    let mut unread = Vec::new();
    for (name, _) in &packs.unusable {
        unread.extend((policy.compact && !packs.is_rebuilt(name)?).then_some(name.as_str()));
    }
    let mut live = Live { blocks: Scratch::new(), chosen: Scratch::new(), unread };
    let (mut kept, mut newest, mut by_date) = (Vec::new(), None, policy.calendar.chooser());
    for (place, name) in (0..).zip(rest.into_iter().rev()) {
        let broken = || format!("backup {name}: {BROKEN}");
        let Certified { cluster, root, .. } =
            dir.if_reachable(dir.read(&name).with_context(broken))?;
        let (id, time) = *newest.get_or_insert((cluster, root.time));
        let age = Duration::from_nanos(time.0.saturating_sub(root.time.0));
        let by_count = policy.keep.map(|keep| place < keep);
        let by_age = policy.keep_within.as_ref().map(|within| age <= within.duration);
        let keeps = by_count.max(by_age).max(by_date(root.time));
        // Backups are ordered by their batches, and each id counts those anew.
        ensure!(
            cluster == id || keeps.is_none(),
            "nothing was removed, because backup {name} is of another cluster than the last one \
             in `bftfs-node backup list`: name the backups to remove"
        );
        if keeps.unwrap_or(true) {
            match live.keep(&packs, root.service) {
                Err(error) if error.is::<ScratchError>() => return Err(error),
                other => dir.if_reachable(other.with_context(broken))?,
            }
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

/// The blocks that stay.
struct Live<'a> {
    blocks: Scratch<()>,
    /// Of several copies, the place of an intact one. If there is none, all stay.
    chosen: Scratch<(usize, u64, u32)>,
    /// Packs that go although nobody knows their blocks. They may have the only intact copy of one.
    unread: Vec<&'a str>,
}

/// How much of a pack stays.
struct Use {
    pack: usize,
    live_bytes: u64,
    dead_bytes: u64,
}

impl Live<'_> {
    /// Adds the blocks of a backup. One that lacks a block must not displace a whole one, and the
    /// block may be in a pack that only seems unusable.
    fn keep(&mut self, packs: &Packs, root: Digest) -> anyhow::Result<()> {
        for digest in packs.blocks_of(root, &mut self.blocks) {
            let digest = digest?;
            let mut copies = packs.copies(&digest)?;
            copies.sort_by_key(|place| packs.folder.is_doomed(&packs.names[place.pack]));
            ensure!(!copies.is_empty(), packs.missing(&digest));
            if !self.unread.is_empty() || packs.has_holes {
                packs.read(&digest)?;
            }
            if copies.len() > 1
                && let Some(intact) = copies.iter().find(|place| packs.read_at(place).is_ok())
            {
                self.chosen.set(&digest.0, &(intact.pack, intact.at, intact.len))?;
            }
        }
        Ok(())
    }

    fn has(&self, Place { digest, pack, at, len }: Place) -> Result<bool, ScratchError> {
        Ok(self.blocks.get(&digest.0)?.is_some()
            && self.chosen.get(&digest.0)?.is_none_or(|chosen| chosen == (pack, at, len)))
    }

    /// The packs with too many dead bytes or a damaged list, and those that may vanish.
    fn sparse(&self, packs: &Packs, compact: bool) -> anyhow::Result<Vec<Use>> {
        let mut sparse = Vec::new();
        for pack in 0..packs.names.len() {
            let (mut live_bytes, mut dead_bytes) = (0, 0);
            for place in packs.list(pack)? {
                let sum = if self.has(place)? { &mut live_bytes } else { &mut dead_bytes };
                *sum += u64::from(place.len);
            }
            let tolerated = if compact { 0 } else { (live_bytes + dead_bytes) / DEAD_PART };
            let name = &packs.names[pack];
            let goes =
                dead_bytes > tolerated || packs.is_rebuilt(name)? || packs.folder.is_doomed(name);
            sparse.extend(goes.then_some(Use { pack, live_bytes, dead_bytes }));
        }
        Ok(sparse)
    }
}

/// Removes dead blocks and returns their size.
fn sweep(dir: &Directory, packs: &Packs, live: &Live<'_>, compact: bool) -> anyhow::Result<u64> {
    let folder = &packs.folder;
    // The copy that stays may be in a pack of a killed command.
    folder.sync_names()?;
    folder.remove_unfinished()?;
    live.unread.iter().try_for_each(|name| folder.remove(name))?;
    let mut sparse = live.sparse(packs, compact)?;
    // Those without live blocks go first: the disk may be full.
    sparse.sort_by_key(|of| of.live_bytes);
    let bar = progress_bar("compacting");
    bar.set_length(sparse.iter().map(|of| of.live_bytes).sum());
    let (mut writer, mut emptied, mut moved) = (dir.writer(), Vec::new(), 0);
    for (done, of) in (1..).zip(&sparse) {
        for place in &packs.list(of.pack)? {
            if !live.has(*place)? {
                continue;
            }
            let damaged = "a backup that is kept is damaged: run `bftfs-node backup verify`";
            writer.add(&place.digest, &dir.if_reachable(packs.read_at(place).context(damaged))?)?;
            bar.inc(place.len.into());
        }
        emptied.push(&packs.names[of.pack]);
        moved += of.live_bytes;
        if moved == 0 || moved >= dir.pack_bytes || done == sparse.len() {
            writer.finish()?;
            folder.sync_names()?;
            // A new pack with the same blocks as an old one has taken its place.
            emptied.retain(|name| !writer.names.contains(name));
            emptied.drain(..).try_for_each(|name| folder.remove(name))?;
            moved = 0;
        }
    }
    Ok(sparse.iter().map(|of| of.dead_bytes).sum())
}
