//! Scrubbing: reads all live blocks slowly, to find damage while other replicas still have intact
//! copies. Cold packs have passes, a rate and a pause of their own, because reading them may cost
//! money.
//!
//! A pass over the local packs first looks for blocks that are in no pack, and ends with an audit.

use std::collections::VecDeque;
use std::io;
use std::ops::RangeInclusive;

use bftfs_proto::types::{Mono, Now};
use bftfs_state::{Block, Digest};
use tracing::warn;

use super::audit::Audit;
use crate::blocks::append::Shared;
use crate::blocks::listing::{self, PackReader};
use crate::bucket::{is_refused, is_unavailable};
use crate::cold::backoff::Backoff;
use crate::cold::failures::Verdict;
use crate::index::packs::{PackHome, Tier};
use crate::layout::bookmark::{Bookmark, NAMES, PAUSE_SECONDS};
use crate::layout::object::LONG_WINDOW;
use crate::layout::pack::{self, BlockPlace};
use crate::runtime::{MILLI, NextStep, SECOND};
use crate::table::Entries;

/// Bytes after which a step ends.
const STEP_BYTES: u64 = 64 << 10;
/// Bytes after which the scrubber pauses to keep its rate.
const BURST_BYTES: u64 = 1 << 20;
/// Pause while too many blocks await repair.
const RETRY_NANOS: u64 = 500 * MILLI;
/// If no block is repaired for so long, a requested pass waits no more, and only counts the damage.
/// So long after its end, when its result has been read, a pass that waits has that repaired.
const PATIENCE_NANOS: u64 = 60 * SECOND;

/// Scrubs the packs of one tier.
pub(crate) struct Scrubber {
    tier: Tier,
    /// Bytes per second of automatic passes; 0 disables them.
    own_rate: u64,
    /// The packs of the next automatic pass.
    left: RangeInclusive<u32>,
    /// The number of the last request for a pass that was seen.
    request: u64,
    /// When the pass goes on, or the next automatic one begins.
    due: Mono,
    pass: Option<Pass>,
    /// The last pass has not waited for repairs.
    owes_pass: bool,
}

struct Pass {
    tier: Tier,
    /// Bytes per second; 0 is full speed.
    rate: u64,
    /// The bytes that were read since the last pause, and the end of that pause.
    burst_bytes: u64,
    burst_since: Mono,
    /// The packs that are yet to be read.
    packs: VecDeque<u32>,
    phase: Phase,
    backoff: Backoff,
    /// Since when the bucket has failed it.
    fails_since: Option<Mono>,
    /// Since when it has waited for the next repair.
    waits_since: Option<Mono>,
    has_stopped_waiting: bool,
    /// The findings that came before it began, perhaps in an earlier run.
    settles: u64,
}

enum Phase {
    FindLost(Entries),
    NextPack,
    Blocks(u32, PackReader, VecDeque<BlockPlace>),
    Audit(Audit),
}

fn write_bookmark(shared: &Shared, tier: Tier, bookmark: Bookmark) {
    bookmark.write(&shared.disk, NAMES[tier as usize], &shared.seal);
}

impl Scrubber {
    /// Goes on where the last run has stopped. Without its bookmark, a pause begins. If the clock
    /// was set back, it may have been far ahead: the local pause then ends, and the cold one begins
    /// anew.
    pub(crate) fn resume(shared: &Shared, tier: Tier, now: Now) -> Self {
        let left_nanos = |it: Bookmark| it.pause_nanos(PAUSE_SECONDS[tier as usize], now.wall);
        let found = Bookmark::read(&shared.disk, NAMES[tier as usize], &shared.seal);
        let found = found.filter(|it| tier == Tier::Local || left_nanos(*it).is_some());
        let bookmark = found.unwrap_or_else(|| Bookmark::paused(now.wall));
        let rate = shared.options.scrub_bytes_per_second;
        let own_rate = if tier == Tier::Local { rate } else { shared.cold().scrub_rate() };
        if found.is_none() && own_rate > 0 {
            write_bookmark(shared, tier, bookmark);
        }
        let left = match bookmark {
            Bookmark::Reading { next, last } => next..=last,
            Bookmark::PausedAt(_) => 0..=u32::MAX,
        };
        let due = now.mono.after(left_nanos(bookmark).unwrap_or(0));
        Self { tier, own_rate, left, request: 0, due, pass: None, owes_pass: false }
    }

    pub(crate) fn step(&mut self, shared: &Shared, now: Now) -> io::Result<NextStep> {
        let (tier, passes) = (self.tier, shared.passes(self.tier));
        let requested = passes.report().requested;
        let rate = shared.options.scrub_bytes_per_second;
        if requested > self.request {
            // A request replaces the pass that is under way.
            self.pass = Some(Pass::begin(shared, tier, &(0..=u32::MAX), rate, now.mono)?);
            (self.request, self.due) = (requested, now.mono);
        }
        let is_resumed = self.pass.is_none() && self.left != (0..=u32::MAX);
        let resumed = if is_resumed { passes.doubt.before_pass(true) } else { 0 };
        shared.store_doubt(tier, self.pass.as_ref().map_or(resumed, |pass| pass.settles));
        if passes.doubt.is_open() && self.pass.is_none() {
            self.due = self.due.min(now.mono.after(PATIENCE_NANOS));
        }
        let pass = match &mut self.pass {
            None if self.own_rate == 0 && !self.owes_pass => return Ok(NextStep::Idle),
            _ if now.mono < self.due => return Ok(NextStep::IdleUntil(self.due)),
            None => {
                let rate = if self.owes_pass { rate } else { self.own_rate };
                self.pass.insert(Pass::begin(shared, tier, &self.left, rate, now.mono)?)
            }
            Some(pass) => pass,
        };
        let (settles, due) = (pass.settles, pass.step(shared, now.mono)?);
        passes.note_wait(due.and(pass.fails_since).map_or(0, |it| (now.mono.0 - it.0) / SECOND));
        self.due = due.unwrap_or_else(|| {
            passes.doubt.settle(settles);
            self.owes_pass = self.pass.take().is_some_and(|pass| pass.has_stopped_waiting);
            self.left = 0..=u32::MAX;
            let (bookmark, pause_nanos) = if self.owes_pass {
                (Bookmark::Reading { next: 0, last: u32::MAX }, PATIENCE_NANOS)
            } else {
                (Bookmark::paused(now.wall), PAUSE_SECONDS[tier as usize] * SECOND)
            };
            write_bookmark(shared, tier, bookmark);
            passes.finish(self.request);
            now.mono.after(pause_nanos)
        });
        Ok(NextStep::Now)
    }
}

impl Pass {
    fn begin(
        shared: &Shared,
        tier: Tier,
        ids: &RangeInclusive<u32>,
        rate: u64,
        now: Mono,
    ) -> io::Result<Self> {
        let settles = shared.passes(tier).doubt.before_pass(*ids != (0..=u32::MAX));
        let phase = match tier {
            Tier::Local => Phase::FindLost(shared.appender().entries()?),
            Tier::Cold => Phase::NextPack,
        };
        let all = &shared.index().packs;
        let chosen = all.of(tier).iter().filter(|(id, _)| ids.contains(id));
        shared.passes(tier).begin(chosen.clone().map(|(_, pack)| all.live(pack)).sum());
        let packs = chosen.map(|(id, _)| *id).collect();
        let backoff = Backoff::default();
        Ok(Self {
            tier,
            rate,
            burst_bytes: 0,
            burst_since: now,
            packs,
            phase,
            backoff,
            fails_since: None,
            waits_since: None,
            has_stopped_waiting: false,
            settles,
        })
    }

    /// Returns when to go on, or `None` at the end.
    fn step(&mut self, shared: &Shared, now: Mono) -> io::Result<Option<Mono>> {
        let end = self.burst_bytes + STEP_BYTES;
        while self.burst_bytes < end {
            if self.awaits_repairs(shared, now) {
                return Ok(Some(now.after(RETRY_NANOS)));
            }
            match self.advance(shared) {
                Err(error) if is_unavailable(&error) => {
                    if shared.options.others || !self.skip_failing(shared, &error)? {
                        self.fails_since.get_or_insert(now);
                        return Ok(Some(now.after(self.backoff.next_nanos())));
                    }
                }
                Err(error) => return Err(error),
                Ok(None) => return Ok(None),
                Ok(Some(bytes)) => self.burst_bytes += bytes,
            }
            self.backoff.reset();
            self.fails_since = None;
        }
        if self.burst_bytes >= BURST_BYTES {
            let nanos = (self.burst_bytes * SECOND).checked_div(self.rate).unwrap_or(0);
            (self.burst_bytes, self.burst_since) = (0, self.burst_since.after(nanos).max(now));
        }
        Ok(Some(self.burst_since))
    }

    /// Damage that cannot be remembered is not repaired.
    fn awaits_repairs(&mut self, shared: &Shared, now: Mono) -> bool {
        if self.has_stopped_waiting || !shared.options.others || shared.index().damaged.has_room() {
            self.waits_since = None;
            return false;
        }
        let report = shared.passes(self.tier).report();
        let end = self.waits_since.get_or_insert(now).after(PATIENCE_NANOS);
        self.has_stopped_waiting = report.requested > report.finished && now >= end;
        !self.has_stopped_waiting
    }

    /// Passes what a single replica cannot read of an object, and returns whether it did. Those
    /// blocks are counted but not marked, since execution must go on waiting for them.
    fn skip_failing(&mut self, shared: &Shared, error: &io::Error) -> io::Result<bool> {
        let (passes, fails) =
            (shared.passes(self.tier), |id: &u32| shared.cold().keeps_failing(*id));
        match &mut self.phase {
            Phase::Blocks(id, _, blocks) if let verdict @ Some(_) = fails(id) => {
                let window = blocks[0].at / LONG_WINDOW;
                let unread = blocks.iter().take_while(|it| it.at / LONG_WINDOW == window).count();
                for block in blocks.drain(..unread) {
                    if shared.is_in_use(*id, &block)? {
                        passes.count(pack::size(block.len), verdict);
                    }
                }
            }
            // Its list is damaged too.
            Phase::NextPack if let verdict @ Some(_) = self.packs.front().and_then(fails) => {
                self.packs.pop_front();
                passes.count(0, verdict);
            }
            _ => return Ok(false),
        }
        warn!("scrubbing passes an object that keeps failing: {error}");
        Ok(true)
    }

    /// Checks one entry or block. Returns the bytes that were read, or `None` at the end. After a
    /// failure of the bucket, the next call tries the same again, until the prober finds that
    /// the object is bad.
    fn advance(&mut self, shared: &Shared) -> io::Result<Option<u64>> {
        let passes = shared.passes(self.tier);
        match &mut self.phase {
            Phase::FindLost(entries) => match entries.next().transpose()? {
                Some((digest, entry)) if shared.index().is_lost(&entry) => {
                    let is_lost = shared.read(&digest).is_err_and(|it| !is_unavailable(&it));
                    passes.count(0, is_lost.then_some(Verdict::Damaged));
                }
                Some(_) => {}
                None => self.phase = Phase::NextPack,
            },
            Phase::NextPack => match self.packs.front().zip(self.packs.back()) {
                Some((&next, &last)) => {
                    write_bookmark(shared, self.tier, Bookmark::Reading { next, last });
                    self.phase = open_pack(shared, self.tier, next)?;
                    self.packs.pop_front();
                }
                None if self.tier == Tier::Local => self.phase = Phase::Audit(Audit::new(shared)?),
                None => return Ok(None),
            },
            Phase::Blocks(id, reader, blocks) => match blocks.front() {
                Some(block) if shared.is_in_use(*id, block)? => {
                    let bytes = pack::size(block.len);
                    passes.count(bytes, check_block(shared, *id, reader, block)?);
                    blocks.pop_front();
                    return Ok(Some(bytes));
                }
                Some(_) => drop(blocks.pop_front()),
                None => self.phase = Phase::NextPack,
            },
            Phase::Audit(audit) => {
                let read = audit.advance()?;
                let is_wrong = read.is_none() && audit.conclude(shared);
                passes.count(0, is_wrong.then_some(Verdict::Damaged));
                return Ok(read);
            }
        }
        Ok(Some(size_of::<Digest>() as u64))
    }
}

fn open_pack(shared: &Shared, tier: Tier, id: u32) -> io::Result<Phase> {
    // A pack that is being filled has no list yet, and damage would hide its headers.
    let open = shared.appender().blocks_of(id);
    // The pack may have been cleaned or moved since the pass began.
    let pack = shared.index().packs.of(tier).get(&id).cloned();
    let Some(pack) = pack else { return Ok(Phase::NextPack) };
    if let PackHome::Local(file) = &pack.home {
        file.drop_cache();
    }
    let known = listing::mend_list(shared, id).or(open);
    let blocks = known.map_or_else(|| listing::list(shared, id, &pack), Ok)?;
    Ok(Phase::Blocks(id, PackReader::new(&pack), shared.with_unlisted(id, &pack, blocks)?.into()))
}

/// Returns what is wrong with a block or its header, and has it repaired then.
fn check_block(
    shared: &Shared,
    id: u32,
    reader: &mut PackReader,
    block: &BlockPlace,
) -> io::Result<Option<Verdict>> {
    let read = reader.read(shared, block);
    let verdict =
        if read.as_ref().is_err_and(is_refused) { Verdict::Refused } else { Verdict::Damaged };
    let is_intact = read.is_ok() && reader.has_header(block);
    let is_damaged = !is_intact && shared.is_in_use(id, block)?;
    match read {
        Err(error) if is_unavailable(&error) => return Err(error),
        // If the pack lost its list, the block could not be found.
        Ok(bytes) if is_damaged => {
            shared.index().queue.push_block(&Block { digest: block.digest, bytes }, true);
            shared.queued.ring();
        }
        Ok(_) => shared.index().damaged.mend(&block.digest),
        Err(error) if is_damaged => shared.mark_unread(block.digest, &error),
        Err(_) => {}
    }
    Ok(is_damaged.then_some(verdict))
}
