//! Finding blocks in a pack that is cut off or can be read only in part, and has no second list.
//!
//! The list is at the end, and is often lost as a whole. But a page shows where it ends, and in the
//! packs of earlier releases a leaf has the lengths of the values that follow it. Other bytes are
//! taken for full blocks of contents. As in [`rebuild`], a wrong guess only yields a block that no
//! backup needs.

use std::collections::{HashSet, VecDeque};
use std::io;
use std::ops::Range;

use bftfs_proto::contents::PIECE_BYTES;
use bftfs_state::{Digest, MAX_VALUE, page_digest, value_digest};
use bytes::Buf as _;

use super::rebuild::{BYTES_MAX, Rebuilt, rebuild};
use crate::tools::backup::folder::Folder;
use crate::tools::backup::unchecked::is_refusal;

const READ_BYTES_MAX: usize = 8 << 20;
const READ_BYTES_MIN: usize = 4096;
/// After so many reads of a pack have failed, none is split further. Each may take seconds.
const FAILURES_MAX: usize = 32;
/// Bounds the work for a forged pack.
const HASHED_BYTES_MAX: u64 = 64 * BYTES_MAX;
/// Entries at the end of a page that may be the first bytes of the next block.
const DOUBTFUL_MAX: usize = 4;

// The stored format of pages, from docs/on-disk.md.
const PAGE_BYTES_MIN: usize = 1024;
const PAGE_BYTES_MAX: usize = 4096;
const INLINE_BYTES_MAX: u16 = 512;

/// Also returns whether a part could not be read. Fails if the place refuses the file.
pub(super) fn find_blocks(folder: &Folder, name: &str) -> anyhow::Result<(Rebuilt, bool)> {
    let len = folder.size(name).ok().filter(|len| *len <= BYTES_MAX);
    let mut pack = vec![0; len.and_then(|len| len.try_into().ok()).unwrap_or(0)];
    let holes = read_around_holes(folder, name, &mut pack)?;
    let mut found = [rebuild(&pack), follow_pages(&pack)].concat();
    found.retain(|(_, at)| holes.iter().all(|hole| at.end <= hole.start || hole.end <= at.start));
    Ok((found, !holes.is_empty()))
}

fn pieces(all: Range<usize>, len: usize) -> impl Iterator<Item = Range<usize>> {
    all.clone().step_by(len).map(move |at| at..all.end.min(at + len))
}

fn read_around_holes(
    folder: &Folder,
    name: &str,
    pack: &mut [u8],
) -> io::Result<Vec<Range<usize>>> {
    let mut unread: VecDeque<_> = pieces(0..pack.len(), READ_BYTES_MAX).collect();
    let (mut holes, mut failures) = (Vec::new(), 0);
    while let Some(at) = unread.pop_front() {
        match folder.read(name, at.start as u64, at.len()) {
            Ok(bytes) => pack[at].copy_from_slice(&bytes),
            Err(why) if is_refusal(&why) => return Err(why),
            Err(_) if at.len() > READ_BYTES_MIN && failures < FAILURES_MAX => {
                failures += 1;
                unread.extend(pieces(at.clone(), at.len().next_power_of_two() / 2));
            }
            Err(_) => holes.push(at),
        }
    }
    Ok(holes)
}

fn follow_pages(pack: &[u8]) -> Rebuilt {
    let guess = |gap| pieces(gap, PIECE_BYTES).map(|at| (value_digest(&pack[at.clone()]), at));
    let (mut found, mut pages, mut values) = (Vec::new(), HashSet::new(), VecDeque::new());
    let (mut at, mut end, mut hashed) = (0, 0, 0);
    while at < pack.len() {
        let (digest, len) = if let Some((digest, len)) = values.pop_front() {
            hashed += len as u64;
            // Otherwise another pack has it.
            let is_next = |bytes| hashed <= HASHED_BYTES_MAX && value_digest(bytes) == digest;
            if !pack.get(at..at + len).is_some_and(is_next) {
                continue;
            }
            (digest, len)
        } else if let Some(page) = Page::parse(&pack[at..], at == end, &pages) {
            if pack[at] == 0 {
                values.extend(page.children.into_iter().filter(|(_, len)| *len <= MAX_VALUE));
            } else {
                pages.extend(page.children.into_iter().map(|(digest, _)| digest));
            }
            (page.digest, page.len)
        } else {
            at += 1;
            continue;
        };
        found.extend(guess(end..at).chain([(digest, at..at + len)]));
        at += len;
        end = at;
    }
    found.extend(guess(end..at));
    found
}

struct Page {
    digest: Digest,
    len: usize,
    /// Each with its weight.
    children: Vec<(Digest, usize)>,
}

impl Page {
    /// The page with which `bytes` begin: an `expected` one, or else the longest.
    fn parse(bytes: &[u8], may_be_root: bool, expected: &HashSet<Digest>) -> Option<Self> {
        let bytes = &bytes[..bytes.len().min(PAGE_BYTES_MAX)];
        let (mut rest, mut last) = (&bytes[1..], None);
        let (mut ends, mut children) = (Vec::new(), Vec::new());
        while let Some(key) = take_entry(&mut rest, &mut children).filter(|it| Some(*it) > last) {
            last = Some(key);
            let len = bytes.len() - rest.len();
            if len >= PAGE_BYTES_MIN || may_be_root && !children.is_empty() {
                ends.push(len);
            }
        }
        let hash = |len: &usize| (page_digest(&bytes[..*len]), *len);
        let longest = hash(ends.last()?);
        let mut shorter = ends.iter().rev().skip(1).take(DOUBTFUL_MAX).map(hash);
        let (digest, len) = shorter.find(|(it, _)| expected.contains(it)).unwrap_or(longest);
        Some(Self { digest, len, children })
    }
}

/// Returns its key.
fn take_entry<'a>(rest: &mut &'a [u8], children: &mut Vec<(Digest, usize)>) -> Option<&'a [u8]> {
    let (key_len, tag) = (rest.try_get_u16_le().ok()?, rest.try_get_u16_le().ok()?);
    let key = rest.split_off(..usize::from(key_len))?;
    if tag == u16::MAX {
        let digest = Digest(rest.split_off(..size_of::<Digest>())?.try_into().ok()?);
        children.push((digest, rest.try_get_u64_le().ok()?.try_into().ok()?));
    } else {
        rest.split_off(..usize::from(tag)).filter(|_| tag <= INLINE_BYTES_MAX)?;
    }
    Some(key)
}
