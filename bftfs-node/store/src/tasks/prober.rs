//! The task that finds out what a bucket has lost, long before a scrub would. It only reads.

use std::io;

use bftfs_proto::types::Mono;

use crate::blocks::append::Shared;
use crate::blocks::listing::{self, PackReader};
use crate::bucket::{BucketError, is_unavailable, tolerate};
use crate::cold::failures::Verdict;
use crate::cold::health::BucketCall;
use crate::index::packs::{PackHome, Tier};
use crate::layout::object::ObjectName;
use crate::runtime::{NextStep, SECOND};

const PAUSE_NANOS: u64 = 2 * SECOND;
/// Interval at which a byte of the next object is read.
const PROBE_NANOS: u64 = 10 * SECOND;

#[derive(Debug, Default)]
pub(crate) struct Prober {
    next_probe: Mono,
    next_pack: u32,
}

impl Prober {
    /// # Errors
    /// If the local disk fails.
    pub(crate) fn step(&mut self, shared: &Shared, now: Mono) -> io::Result<NextStep> {
        if self.next_probe <= now {
            shared.cold().set_problem(BucketCall::Probe, self.probe(shared));
            self.next_probe = now.after(PROBE_NANOS);
        }
        shared.cold().reread(now);
        shared.cold().forget_bad(|id| shared.index().packs.get(id).is_none());
        let busy = tolerate(check_suspect(shared))?;
        Ok(if busy { NextStep::Now } else { NextStep::After(PAUSE_NANOS) })
    }

    /// Describes the loss of an object. Other failures show in the status by themselves.
    fn probe(&mut self, shared: &Shared) -> Option<String> {
        let cold = shared.cold();
        let Some(name) = self.next_object(shared) else {
            cold.answers();
            return None;
        };
        let Err(BucketError::Lost(why)) = cold.get_stored(name, 0..1) else { return None };
        cold.suspect(name.id);
        // It may have been deleted meanwhile.
        shared.index().packs.get(name.id).map(|_| {
            format!("{why}; if `--cold` names the right place and prefix, run `bftfs-node scrub`")
        })
    }

    /// The objects with live blocks take turns.
    fn next_object(&mut self, shared: &Shared) -> Option<ObjectName> {
        let packs = &shared.index().packs;
        let cold = packs.of(Tier::Cold);
        let mut in_turn = cold.range(self.next_pack..).chain(cold.range(..self.next_pack));
        let name = in_turn.find_map(|(_, pack)| match pack.home {
            PackHome::Cold(name) if packs.live(pack) > 0 => Some(name),
            PackHome::Cold(_) | PackHome::Local(_) => None,
        })?;
        self.next_pack = name.id.wrapping_add(1);
        Some(name)
    }
}

/// Has all damaged blocks of one pack repaired, before they are asked for.
fn check_suspect(shared: &Shared) -> io::Result<bool> {
    if shared.index().damaged.is_full() {
        return Ok(false);
    }
    let Some(id) = shared.cold().take_suspect() else { return Ok(false) };
    check_pack(shared, id).inspect_err(|_| shared.cold().suspect(id))
}

fn check_pack(shared: &Shared, id: u32) -> io::Result<bool> {
    let Some(pack) = shared.index().packs.of(Tier::Cold).get(&id).cloned() else { return Ok(true) };
    let mut reader = PackReader::new(&pack);
    let is_damaged = shared.cold().keeps_failing(id) == Some(Verdict::Damaged);
    for block in listing::list(shared, id, &pack)? {
        let was_refused = is_damaged && shared.index().damaged.is_refused(&block.digest);
        let is_known = !was_refused && shared.index().damaged.contains(&block.digest);
        if is_known || !shared.is_in_use(id, &block)? {
            continue;
        }
        match reader.read(shared, &block) {
            Err(error) if is_unavailable(&error) => return Err(error),
            Err(error) if shared.is_in_use(id, &block)? => {
                shared.mark_unread(block.digest, &error);
            }
            Ok(_) | Err(_) => {}
        }
    }
    Ok(true)
}
