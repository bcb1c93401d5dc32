//! Cleaning: moves live blocks out of mostly dead packs, a limited amount at a time.
//!
//! The writer of checkpoints cleans the local packs, and the mover the cold ones. `index/rules.rs`
//! follows a pack from here to its deletion.

use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::Ordering;

use crate::blocks::append::Shared;
use crate::blocks::listing::{self, PackReader};
use crate::cold::health::BucketCall;
use crate::index::packs::{Pack, PackHome, Tier};
use crate::layout::pack::{self, BlockPlace};
use crate::table::IndexEntry;

/// Blocks that are visited at a time, in addition to one for each `BYTES_PER_BLOCK` of the budget.
const VISITED_BLOCKS: u64 = 1 << 15;
const BYTES_PER_BLOCK: u64 = 1 << 10;
/// A local pack is nearly empty if less than this part of it is live. Logs leave such packs: each
/// checkpoint has their last blocks again, a little longer.
const NEARLY_EMPTY_PART: u64 = 4;
/// Those are cleaned already while more than this part of the live bytes is dead. With less, they
/// may as well wait until more of their blocks have died.
const SPARE_PART: u64 = 8;

/// Moves blocks until `budget` bytes are moved or the packs are dense enough, and drops the packs
/// that became empty.
pub(crate) fn clean(shared: &Shared, tier: Tier, mut budget: u64) -> io::Result<()> {
    let mut visits = VISITED_BLOCKS + budget / BYTES_PER_BLOCK;
    let (total, live) = shared.index().packs.bytes(tier);
    let may_be_full = tier == Tier::Cold && shared.cold().fails(BucketCall::Put);
    let tolerated = if may_be_full { 0 } else { 2 * live + shared.options.dead_bytes };
    let mut excess = total.saturating_sub(tolerated);
    let spare = live / SPARE_PART + shared.options.dead_bytes;
    let mut waste = if tier == Tier::Local { total.saturating_sub(live + spare) } else { 0 };
    // That can wait, so a large removal does not hurry it: a full disk has no room for many copies.
    let kept_budget = budget.saturating_sub(shared.options.clean_bytes);
    // An object that fails in part would hold up every read that comes near that part.
    let bad = if tier == Tier::Cold { shared.cold().bad_packs() } else { BTreeSet::new() };
    let must_go = |id, pack: &Pack| bad.contains(&id) || is_mixed(shared, pack);
    for (live, id) in candidates(shared, tier, must_go) {
        let Some(pack) = shared.index().packs.of(tier).get(&id).cloned() else { continue };
        // On a full disk, packs that go cold must make room first.
        if shared.options.cold
            && !shared.disk.has_free(live.min(budget) + 2 * shared.options.write_bytes())
        {
            budget = 0;
        }
        let is_due = excess > 0 || must_go(id, &pack);
        let is_waste =
            |live| waste > 0 && budget > kept_budget && NEARLY_EMPTY_PART * live < pack.sizes.len;
        let is_worth = live == 0 || budget > 0 && (is_due || is_waste(live));
        if visits == 0 || !is_worth {
            continue;
        }
        let blocks = shared.with_unlisted(id, &pack, listing::list(shared, id, &pack)?)?;
        let pinned = blocks.iter().filter(|block| shared.index().holds.is_pinned(&block.digest));
        let pinned: u64 = pinned.map(|block| pack::size(block.len)).sum();
        let is_sparse = 2 * (live + pinned) < pack.sizes.len;
        let stays_worth = is_sparse && (live == 0 || is_due || is_waste(live + pinned));
        let dead = pack.sizes.len.saturating_sub(live);
        (excess, waste) = (excess.saturating_sub(dead), waste.saturating_sub(dead));
        // Its blocks are not dead, but wait for their checkpoint.
        if pinned > 0 && !stays_worth {
            continue;
        }
        visits = visits.saturating_sub(blocks.len() as u64);
        empty(shared, id, &pack, &blocks, &mut budget)?;
    }
    Ok(())
}

/// Whether a pack has many contents that cannot go cold, because of its other blocks.
fn is_mixed(shared: &Shared, pack: &Pack) -> bool {
    let (sizes, is_local) = (pack.sizes, matches!(pack.home, PackHome::Local(_)));
    shared.options.cold && is_local && !sizes.has_only_contents() && 4 * sizes.contents > sizes.len
}

/// Returns the packs that must go or are less than half live, the emptiest first.
fn candidates(
    shared: &Shared,
    tier: Tier,
    must_go: impl Fn(u32, &Pack) -> bool,
) -> Vec<(u64, u32)> {
    let index = shared.index();
    let full = index.packs.of(tier).iter().filter(|(id, pack)| pack.full && index.may_remove(**id));
    // The only repair of a single replica is to put the whole of a short pack back.
    let awaits_repair = !shared.options.others && !index.damaged.is_empty();
    let full = full.filter(|(_, pack)| !awaits_repair || pack.sizes.missing == 0);
    let sparse =
        full.filter(|(id, _)| !index.damaged.blocks_pack(**id)).filter_map(|(id, pack)| {
            let live = index.packs.live(pack);
            (live == 0 || 2 * live < pack.sizes.len || must_go(*id, pack)).then_some((live, *id))
        });
    let mut sparse: Vec<_> = sparse.collect();
    drop(index);
    sparse.sort_unstable();
    sparse
}

/// Appends the needed blocks of a pack to the current one, and forgets the others. Damaged blocks
/// stay, and their pack with them, until they are repaired.
pub(super) fn empty(
    shared: &Shared,
    id: u32,
    pack: &Pack,
    blocks: &[BlockPlace],
    budget: &mut u64,
) -> io::Result<()> {
    let (mut reader, mut damaged) = (PackReader::new(pack), None);
    for block in blocks {
        let (stays, is_held) = shared.appender().update(block.digest, |entry, index| {
            let is_here = (entry.pack, entry.at) == (id, block.at);
            let is_held = !index.may_remove(id);
            let stays = index.is_needed(&block.digest, entry) || is_held;
            if is_here && !stays {
                *entry = IndexEntry::default();
            }
            (is_here && stays, is_held)
        })?;
        if !stays {
            continue;
        }
        if *budget == 0 || is_held {
            return shared.appender().flush();
        }
        if shared.index().damaged.contains(&block.digest) {
            damaged = Some(block.digest);
            continue;
        }
        match reader.read(shared, block) {
            Ok(bytes) => {
                shared.appender().append(&block.digest, bytes)?;
                *budget = budget.saturating_sub(pack::size(block.len));
                shared.moved_bytes.fetch_add(pack::size(block.len), Ordering::Relaxed);
            }
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                shared.mark_unread(block.digest, &error);
                damaged = Some(block.digest);
            }
            Err(error) => return Err(error),
        }
    }
    let mut appender = shared.appender();
    appender.flush()?;
    match damaged {
        Some(digest) => shared.index().damaged.block_pack(id, digest),
        None => shared.index().drop_if_dead(id),
    }
    Ok(())
}
