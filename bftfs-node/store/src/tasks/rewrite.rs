//! Empties the plain cold packs of a store that encrypts (C9), as cleaning does. Their blocks go
//! cold again in new packs, so a crash needs no record of how far this has come.

use std::io;

use bftfs_proto::types::Mono;

use super::clean::empty;
use crate::blocks::append::Shared;
use crate::blocks::listing;
use crate::cold::health::BucketCall;
use crate::cold::report::ColdEncryption;
use crate::index::packs::{Pack, PackHome, Tier};
use crate::runtime::SECOND;

/// The pause after a pass doubles up to this, until a pack can be emptied again.
const PAUSE_NANOS_MAX: u64 = 3600 * SECOND;

/// Visits the packs in passes, so that one which cannot be read holds up no other.
#[derive(Debug, Default)]
pub(super) struct Rewriter {
    next_pack: u32,
    due: Mono,
    pause_nanos: u64,
}

impl Rewriter {
    /// Empties at most one pack, and leaves `needed_bytes` free. Returns whether it has tried.
    pub(super) fn step(
        &mut self,
        shared: &Shared,
        needed_bytes: u64,
        now: Mono,
    ) -> io::Result<bool> {
        let encrypts = shared.options.cold && shared.encryption() == ColdEncryption::On;
        if !encrypts || now < self.due || shared.cold().fails(BucketCall::Put) {
            return Ok(false);
        }
        let index = shared.index();
        let next = index.packs.of(Tier::Cold).range(self.next_pack..).find(|(id, pack)| {
            let is_plain = matches!(pack.home, PackHome::Cold(name) if !name.is_encrypted);
            is_plain && index.may_remove(**id) && !index.damaged.blocks_pack(**id)
        });
        let Some((id, pack)) = next.map(|(id, pack)| (*id, pack.clone())) else {
            self.pause_nanos = (2 * self.pause_nanos).clamp(SECOND, PAUSE_NANOS_MAX);
            (self.next_pack, self.due) = (0, now.after(self.pause_nanos));
            return Ok(false);
        };
        drop(index);
        if !has_room_to_empty(shared, &pack, needed_bytes) {
            return Ok(false);
        }
        self.next_pack = id.saturating_add(1);
        let blocks = shared.with_unlisted(id, &pack, listing::list(shared, id, &pack)?)?;
        empty(shared, id, &pack, &blocks, &mut { u64::MAX })?;
        if shared.index().packs.get(id).is_none() {
            self.pause_nanos = 0;
        }
        Ok(true)
    }
}

/// Whether `needed_bytes` stay free. What waits to go cold takes at most half of the spare room.
pub(super) fn has_room_to_empty(shared: &Shared, pack: &Pack, needed_bytes: u64) -> bool {
    let (index, is_cold) = (shared.index(), matches!(pack.home, PackHome::Cold(_)));
    let local = index.packs.of(Tier::Local).values().map(|Pack { sizes, .. }| sizes);
    let waiting = local.filter(|it| is_cold && it.has_only_contents());
    let waiting: u64 = waiting.map(|it| it.referenced).sum();
    drop(index);
    shared.disk.has_free(needed_bytes.saturating_add(waiting + pack.sizes.len))
}
