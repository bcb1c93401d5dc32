//! Finding the blocks that backups need, and removing the others.
//!
//! A pack goes only after its live blocks are durable in another. One that the place has refused
//! never goes, and never counts as a copy.

use anyhow::Context as _;
use bftfs_state::{Difference, Digest, Met, Side};
use indicatif::ProgressBar;
use serde::{Deserialize, Serialize};

use crate::tools::backup::changes::{net, with_kinds};
use crate::tools::backup::directory::Directory;
use crate::tools::backup::packs::{Kind, PACK_BYTES, Pack, Packs, Place, sentinel};
use crate::tools::backup::unchecked::is_unchecked;
use crate::tools::progress::progress_bar;
use crate::tools::scratch::Scratch;

/// A pack is written anew when more than one in so many of its bytes are dead.
const DEAD_PART: u64 = 5;
/// Fewer dead bytes between live ones are read rather than skipped.
const GAP_BYTES_MIN: u64 = 64 << 10;

/// The blocks that stay.
pub(super) struct Live<'a> {
    packs: &'a Packs,
    compact: bool,
    blocks: Scratch<Needed>,
    /// Their size in each pack.
    bytes: Vec<u64>,
    /// A pack goes although not all its blocks are known. It may have the only intact copy of one.
    loses_unknown: bool,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
struct Needed {
    kind: Kind,
    /// Of several places, the pack and the offset of one that suffices. Without it, all stay.
    chosen: Option<(usize, u64)>,
    /// An intact copy was read.
    is_read: bool,
}

impl Needed {
    fn stays_at(self, place: &Place) -> bool {
        self.chosen.is_none_or(|chosen| chosen == (place.pack, place.at))
    }
}

impl<'a> Live<'a> {
    pub(super) fn new(packs: &'a Packs, compact: bool) -> Self {
        let is_lost = |pack| is_unknown(pack) && pack.refusal().is_none();
        // A search for blocks may have missed some, or the listing may have cut the file.
        let was_searched = |pack: &Pack| pack.size.is_none() && pack.bytes > 0;
        let loses_unknown = packs.has_holes
            || packs.all.iter().any(|pack| was_searched(pack) || compact && is_lost(pack));
        let (blocks, bytes) = (Scratch::bounded(), vec![0; packs.all.len()]);
        Self { packs, compact, blocks, bytes, loses_unknown }
    }

    /// Adds the blocks of a backup. One that lacks a block must not displace a whole one.
    pub(super) fn keep(&mut self, root: Digest) -> anyhow::Result<()> {
        let packs = self.packs;
        packs.walk(root, |digest, kind| {
            // The same bytes can be contents and metadata.
            let before = self.blocks.get(&digest.0)?;
            if before.is_some_and(|before| before.kind >= kind) {
                return Ok(false);
            }
            let places = packs.places(&digest)?;
            let is_doubtful = places.iter().any(|it| packs.all[it.pack].is_doubtful());
            let is_read = self.loses_unknown || is_doubtful || places.is_empty();
            if is_read {
                packs.read(&digest)?;
            }
            let needed = Needed { kind, chosen: self.choose(kind, places.clone()), is_read };
            for place in &places {
                let bytes = |it: Needed| if it.stays_at(place) { place.len.into() } else { 0_u64 };
                self.bytes[place.pack] += bytes(needed);
                self.bytes[place.pack] -= before.map_or(0, bytes);
            }
            self.blocks.set(&digest.0, &needed)?;
            Ok(true)
        })
    }

    /// Reads the values that a backup which is [kept](Self::keep) has, and another one lacks.
    pub(super) fn read_added(
        &mut self,
        other: Digest,
        kept: Digest,
        bar: &ProgressBar,
    ) -> anyhow::Result<()> {
        let packs = self.packs;
        // The other backup may be damaged. What is below a page that it has lost counts as added.
        let blocks = Difference::new(Some(other), Some(kept), |page| packs.read(page).ok())
            .filter(|block| block.side == Side::New || !matches!(block.met, Met::Unreadable(_)));
        for (block, _) in net(with_kinds(blocks)) {
            let len = match (block.side, block.met) {
                (Side::Old, _) | (_, Met::Page { .. }) => continue,
                (_, Met::Unreadable(why)) => return packs.read(&block.digest).and(Err(why.into())),
                (_, Met::Value { len }) => len,
            };
            if let Some(needed) = self.blocks.get(&block.digest.0)?.filter(|it| !it.is_read) {
                packs.read(&block.digest)?;
                self.blocks.set(&block.digest.0, &Needed { is_read: true, ..needed })?;
                bar.inc(len);
            }
        }
        Ok(())
    }

    fn choose(&self, kind: Kind, mut places: Vec<Place>) -> Option<(usize, u64)> {
        let packs = self.packs;
        if places.len() < 2 {
            return None;
        }
        let has_two = kind == Kind::Metadata && packs.all[places[0].pack].kind == kind;
        places.sort_by_key(|place| self.must_go(&packs.all[place.pack]));
        let found = places.into_iter().find(|place| {
            packs.all[place.pack].refusal().is_none()
                && if has_two {
                    packs.has_two_intact_files(place.pack)
                } else {
                    packs.read_at(place).is_ok()
                }
        });
        found.map(|place| (place.pack, place.at))
    }

    /// Whether a pack lacks a file or an intact end, or may vanish.
    fn must_go(&self, pack: &Pack) -> bool {
        let is_flawed = match pack.kind {
            Kind::Contents => pack.is_doubtful(),
            Kind::Metadata => !pack.faults.is_empty() || pack.files.with_blocks().count() < 2,
        };
        is_flawed || self.packs.folder.is_doomed(&pack.files.first())
    }

    /// The packs that go. Those without live blocks are first: the disk may be full.
    pub(super) fn sparse(&self) -> anyhow::Result<Vec<usize>> {
        let sentinel = sentinel::files().hash;
        let goes = |&number: &usize| {
            let (pack, live) = (&self.packs.all[number], self.bytes[number]);
            if is_unknown(pack) {
                return self.compact;
            }
            let tolerated = if self.compact { 0 } else { pack.bytes / DEAD_PART };
            let is_checked = self.compact && pack.kind == Kind::Metadata;
            pack.bytes - live > tolerated && pack.files.hash != sentinel
                || self.must_go(pack)
                || is_checked && !self.packs.has_two_intact_files(number)
        };
        let mut sparse: Vec<_> = (0..self.bytes.len()).filter(goes).collect();
        self.packs.folder.check_reachable()?;
        sparse.sort_by_key(|number| self.bytes[*number]);
        Ok(sparse)
    }

    /// Removes the `sparse` packs, and returns the size of their dead blocks. A pack with a live
    /// block that cannot be read stays, and gives an error at the end.
    pub(super) fn sweep(&self, dir: &Directory, sparse: &[usize]) -> anyhow::Result<u64> {
        let Packs { folder, all, .. } = self.packs;
        // The copy that stays may be in a pack of a killed command.
        folder.sync_names()?;
        folder.remove_unfinished()?;
        let bar = progress_bar("compacting");
        bar.set_length(sparse.iter().map(|number| self.bytes[*number]).sum());
        let (mut writer, mut emptied, mut moved) = (dir.writer(), Vec::new(), 0);
        let (mut freed, mut failure) = (0, None);
        let refused = all.iter().filter(|pack| pack.refusal().is_some());
        writer.refused.extend(refused.map(|pack| pack.files.hash.clone()));
        for (done, &number) in (1..).zip(sparse) {
            let (pack, live) = (&all[number], self.bytes[number]);
            let mut is_moved = true;
            for (places, kinds) in self.live_spans(number)? {
                match self.packs.read_span(&places) {
                    Ok(blocks) => {
                        for ((place, kind), bytes) in places.iter().zip(kinds).zip(blocks) {
                            writer.add(kind, &place.digest, &bytes)?;
                        }
                    }
                    Err(why) => (is_moved, failure) = (false, Some(dir.if_reachable(Ok(why))?)),
                }
            }
            if is_moved && pack.refusal().is_none() {
                emptied.push(&pack.files);
                (moved, freed) = (moved + live, freed + pack.bytes - live);
            }
            bar.inc(live);
            if moved == 0 || moved >= dir.pack_bytes || done == sparse.len() {
                writer.finish()?;
                folder.sync_names()?;
                // A new pack with the same blocks as an old one has taken its place.
                emptied.retain(|files| !writer.hashes.values().any(|hash| *hash == files.hash));
                emptied.drain(..).try_for_each(|files| files.remove(folder))?;
                moved = 0;
            }
        }
        for (number, pack) in all.iter().enumerate().filter(|(_, it)| !it.faults.is_empty()) {
            if !sparse.contains(&number) && !pack.is_doubtful() && pack.refusal().is_none() {
                writer.mend(&pack.files, false)?;
            }
        }
        folder.sync_names()?;
        let Some(why) = failure else { return Ok(freed) };
        let verdict = if is_unchecked(&why) { "cannot be checked" } else { "is damaged" };
        Err(why).context(format!("a backup that is kept {verdict}: run `bftfs-node backup verify`"))
    }

    /// The live blocks of a pack that goes, in spans to be read at once. Only the largest gap is
    /// worth a request, and the size of a span is bounded.
    fn live_spans(&self, number: usize) -> anyhow::Result<Vec<(Vec<Place>, Vec<Kind>)>> {
        let (mut live, mut spans) = (Vec::new(), Vec::<(Vec<Place>, _)>::new());
        if self.bytes[number] > 0 && self.packs.all[number].refusal().is_none() {
            for place in self.packs.list(number)? {
                let needed = self.blocks.get(&place.digest.0)?.filter(|it| it.stays_at(&place));
                live.extend(needed.map(|needed| (place, needed.kind)));
            }
        }
        let gaps = live.array_windows().map(|[(before, _), (after, _)]| {
            (after.at.saturating_sub(before.at + u64::from(before.len)), after.at)
        });
        let split = gaps.max().filter(|(gap, _)| *gap >= GAP_BYTES_MIN).map(|(_, at)| at);
        for (place, kind) in live {
            let continues = |span: &&mut (Vec<Place>, Vec<Kind>)| {
                Some(place.at) != split && place.at < span.0[0].at + PACK_BYTES
            };
            match spans.last_mut().filter(continues) {
                Some(span) => span.extend([(place, kind)]),
                None => spans.push((vec![place], vec![kind])),
            }
        }
        Ok(spans)
    }
}

/// Whether a pack has a file in which no block was found.
fn is_unknown(pack: &Pack) -> bool {
    pack.size.is_none() && pack.bytes == 0 && !pack.files.lacks_blocks()
}
