//! Damage seldom comes alone. A finding puts all packs of its tier in doubt, also after its repair
//! and after a restart, until a whole pass of scrubbing has found nothing new.

use std::sync::atomic::Ordering::SeqCst;

use tracing::warn;

use super::map::BlockMap;
use crate::index::packs::Tier;

/// The empty files that keep the doubt about the local packs and about the cold ones.
const NAMES: [&str; 2] = ["scrub.doubt", "scrub-cold.doubt"];

impl BlockMap {
    /// Nobody relies on the copy of a single replica in order to destroy another.
    pub(super) fn raise_doubt(&self, tier: Tier) {
        if self.options.others {
            self.passes(tier).doubt.findings.fetch_add(1, SeqCst);
            self.passes(tier).requested.ring();
        }
    }

    /// At a start. Damage that no file places, as after an earlier release, may be in either tier.
    pub(super) fn recall_doubts(&self, had_damage: bool) {
        let files = NAMES.map(|name| self.disk.exists(name).unwrap_or(true));
        for (tier, has_file) in [Tier::Local, Tier::Cold].into_iter().zip(files) {
            self.passes(tier).doubt.has_file.store(has_file, SeqCst);
            if has_file || had_damage && files == [false; 2] {
                self.raise_doubt(tier);
            }
        }
    }

    /// Updates the file. It stays while blocks await repair, because a restart forgets those.
    pub(crate) fn store_doubt(&self, tier: Tier) {
        let (doubt, name) = (&self.passes(tier).doubt, NAMES[tier as usize]);
        let had_file = doubt.has_file.load(SeqCst);
        let needs_file = doubt.is_open() || had_file && !self.index().damaged.is_empty();
        doubt.has_file.store(needs_file, SeqCst);
        let stored = match (had_file, needs_file) {
            (false, true) => self.disk.create(name).and_then(|_| self.disk.sync_names()),
            (true, false) => self.disk.remove(name),
            _ => Ok(()),
        };
        if let Err(error) = stored {
            warn!("run `bftfs-node scrub` after the next start: {error}");
        }
    }
}
