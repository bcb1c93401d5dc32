//! Counts the objects below a store's tag that it does not know, and removes them on request (C8).
//!
//! They are left by a data directory that went back in time, or lost a list. So they may be the
//! last copies of something. This is a duty of the mover, so that no upload takes a name between a
//! look and a deletion.

use std::io;

use bftfs_proto::types::Mono;
use tracing::{info, warn};

use crate::blocks::append::Shared;
use crate::bucket::{BucketError, NamePage, is_unavailable};
use crate::cold::backoff::Backoff;
use crate::cold::report::UnknownReport;
use crate::index::packs::{PackHome, Tier};
use crate::layout::object::ObjectName;
use crate::runtime::SECOND;

/// The time from one listing to the next.
const PAUSE_NANOS: u64 = 24 * 3600 * SECOND;
/// A listing ends after so many failures in a row, which take about five minutes.
const FAILURES_MAX: u32 = 32;

#[derive(Debug, Default)]
pub(super) struct UnknownSearch {
    due: Mono,
    /// The number of the last request for a removal that was seen.
    request: u64,
    /// The number of the last purge before this listing began.
    purge: u64,
    listing: Listing,
}

#[derive(Debug, Default)]
struct Listing {
    removes: bool,
    /// A purge waits for it, so a refusal ends it at once.
    is_awaited: bool,
    /// What is left of the last page; `None` before the first.
    page: Option<NamePage>,
    /// The unknown objects so far.
    found: u64,
    failures: u32,
    backoff: Backoff,
}

impl UnknownSearch {
    /// Returns whether it has removed something.
    pub(super) fn step(&mut self, shared: &Shared, now: Mono) -> bool {
        let request = shared.cold().unknown.lock().requested;
        if request > self.request {
            let listing = Listing { removes: true, ..Listing::default() };
            *self = Self { due: now, request, listing, ..*self };
        }
        let purge = shared.purge.lock().requested;
        if purge > self.purge && !self.listing.removes {
            (self.due, self.purge, self.listing) =
                (now, purge, Listing { is_awaited: true, ..Listing::default() });
        }
        if now < self.due {
            return false;
        }
        let (before, listing) = (self.listing.found, &mut self.listing);
        match listing.advance(shared) {
            Ok(false) => (listing.failures, listing.backoff) = Default::default(),
            Err(error) if listing.is_awaited && is_refusal(&error) => {
                self.finish(shared, now, Some(error.to_string()));
            }
            Err(error) if is_unavailable(&error) && listing.failures < FAILURES_MAX => {
                listing.failures += 1;
                self.due = now.after(listing.backoff.next_nanos());
            }
            ended => self.finish(shared, now, ended.err().map(|error| error.to_string())),
        }
        self.listing.removes && self.listing.found > before
    }

    fn finish(&mut self, shared: &Shared, now: Mono, error: Option<String>) {
        let Listing { removes, found, .. } = std::mem::take(&mut self.listing);
        let report = &mut *shared.cold().unknown.lock();
        let removed = if removes { found } else { 0 };
        let objects = if error.is_some() { report.objects.max(found) } else { found } - removed;
        if let Some(why) = &error {
            warn!("the search for unknown objects has stopped: {why}");
        } else if objects > 0 {
            warn!("{objects} objects in the bucket are unknown: see `bftfs-node scrub --help`");
        }
        let (finished, purge) = (self.request, self.purge);
        *report = UnknownReport { objects, removed, error, finished, purge, ..*report };
        self.due = now.after(PAUSE_NANOS);
    }
}

impl Listing {
    /// Gets at most one page, and deletes at most one object. Returns true at the end.
    fn advance(&mut self, shared: &Shared) -> io::Result<bool> {
        let page = match &mut self.page {
            Some(page) if !page.objects.is_empty() || page.next.is_none() => page,
            used => {
                let from = used.as_ref().and_then(|page| page.next.clone());
                let page = shared.cold().list_page(from)?;
                shared.cold().unknown.lock().pages += 1;
                used.insert(page)
            }
        };
        let mut has_deleted = false;
        while let Some((file, _)) = page.objects.last().filter(|_| !has_deleted) {
            if is_unknown(shared, file)? {
                if self.removes {
                    require_clean_scrub(shared)?;
                    shared.cold().delete_unknown(file)?;
                    info!("the unknown object {file} is removed");
                    has_deleted = true;
                }
                self.found += 1;
            }
            page.objects.pop();
        }
        Ok(page.objects.is_empty() && page.next.is_none())
    }
}

/// Whether the bucket would say the same again, as to a key that may not list.
fn is_refusal(error: &io::Error) -> bool {
    let why = error.get_ref().and_then(|it| it.downcast_ref());
    matches!(why, Some(BucketError::Refused(_) | BucketError::Lost(_)))
}

/// A name that no replica would give is somebody else's business.
fn is_unknown(shared: &Shared, file: &str) -> io::Result<bool> {
    let Some(name) = ObjectName::parse_pack(file) else { return Ok(false) };
    let home = shared.index().packs.get(name.id).map(|pack| pack.home.clone());
    let is_in_use = matches!(home, Some(PackHome::Cold(own)) if own == name);
    Ok(!is_in_use && !shared.cold().has_list(name)?)
}

fn require_clean_scrub(shared: &Shared) -> io::Result<()> {
    let passes = [Tier::Local, Tier::Cold].map(|tier| shared.passes(tier).report());
    let is_clean = passes.iter().all(|it| it.finished >= it.requested.max(1) && it.damaged == 0);
    let index = shared.index();
    let is_whole = index.damaged.is_empty() && index.counts.are_known() && !index.is_transferring();
    let why = "no scrub has shown that the store is whole: try again after repairs and transfers";
    if is_clean && is_whole { Ok(()) } else { Err(io::Error::other(why)) }
}
