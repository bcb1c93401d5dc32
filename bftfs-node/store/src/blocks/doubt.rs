//! Damage seldom comes alone. A finding puts all packs of its tier in doubt, also after its repair
//! and after a restart, until a whole pass of scrubbing has found nothing new.

use std::sync::atomic::Ordering::SeqCst;

use tracing::warn;

use super::map::BlockMap;
use crate::index::packs::Tier;

/// The files that keep the doubt about the local packs and about the cold ones. They have one byte
/// while the pass in the bookmark would end it, and otherwise none.
const NAMES: [&str; 2] = ["scrub.doubt", "scrub-cold.doubt"];

impl BlockMap {
    /// Nobody relies on the copy of a single replica in order to destroy another.
    pub(super) fn raise_doubt(&self, tier: Tier) {
        if self.options.others {
            self.passes(tier).doubt.findings.fetch_add(1, SeqCst);
            self.passes(tier).requested.ring();
        }
    }

    /// At a start. Damage that has awaited repair may be in either tier.
    pub(super) fn recall_doubts(&self, had_damage: bool) {
        for tier in [Tier::Local, Tier::Cold] {
            let (doubt, name) = (&self.passes(tier).doubt, NAMES[tier as usize]);
            let has_byte = || self.disk.open(name).and_then(|it| it.size()).is_ok_and(|it| it > 0);
            let file = self.disk.exists(name).unwrap_or(true).then(has_byte);
            *doubt.file.lock() = file;
            if file.is_some() || had_damage {
                self.raise_doubt(tier);
            }
            doubt.before_bookmark.store((file == Some(true) && !had_damage).into(), SeqCst);
        }
    }

    /// Updates the file. It stays while blocks await repair, because a restart forgets those. The
    /// pass under way `settles` so many findings.
    pub(crate) fn store_doubt(&self, tier: Tier, settles: u64) {
        let (doubt, name) = (&self.passes(tier).doubt, NAMES[tier as usize]);
        let file = *doubt.file.lock();
        if file.is_none() && !doubt.is_open() {
            return;
        }
        let is_repaired = self.index().damaged.is_empty();
        let wanted =
            (doubt.is_open() || !is_repaired).then(|| is_repaired && settles == doubt.findings());
        let write = |has_byte: bool| {
            let file = self.disk.create(name)?;
            file.write(&[1][..has_byte.into()], 0)?;
            self.disk.sync(&file).and_then(|()| self.disk.sync_names())
        };
        match (wanted != file).then(|| wanted.map_or_else(|| self.disk.remove(name), write)) {
            Some(Ok(())) => *doubt.file.lock() = wanted,
            Some(Err(why)) if !doubt.has_warned.swap(true, SeqCst) => {
                warn!("run `bftfs-node scrub` after the next start: {why}");
            }
            Some(Err(_)) | None => {}
        }
    }
}
