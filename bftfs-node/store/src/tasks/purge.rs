//! Purging: on request, empties each pack that has dead bytes, and waits until no copy is left.
//!
//! With a bucket this is a duty of the mover. So no upload and no cleaning of a cold pack is under
//! way during a step, which could carry dead bytes past it. A crash only ends the purge.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::io;

use super::clean::empty;
use super::rewrite::has_room_to_empty;
use crate::blocks::append::Shared;
use crate::blocks::listing;
use crate::blocks::purge::{Leftover, PurgeReport};
use crate::bucket::{BucketCalls, BucketError, NamePage, VersionPage, tolerate};
use crate::cold::health::BucketCall;
use crate::cold::objects::ColdStore;
use crate::disk::DiskFile;
use crate::index::packs::{Pack, PackHome, Tier};
use crate::layout::object::{ObjectName, ObjectNames};
use crate::layout::pack;
use crate::runtime::{MILLI, NextStep};

const PAUSE: NextStep = NextStep::After(200 * MILLI);
/// Bounds the memory for what a server lists.
const COLD_NAMES_MAX: usize = 1024;

#[derive(Debug, Default)]
enum Stage {
    #[default]
    Idle,
    /// Until a checkpoint follows this one, and the pins from before this round have ended.
    Dying(Option<u64>, u64),
    /// The packs with dead bytes, and their lengths. The last is next.
    Emptying(Vec<(u32, u64)>),
    /// The files and objects that may be copies of dropped packs.
    Deleting(BTreeSet<u32>, BTreeSet<ObjectName>),
    /// Only now has the bucket all versions of what was deleted.
    Listing(Page),
}

/// What is listed next.
#[derive(Debug)]
enum Page {
    Folders(Option<String>),
    Versions(Option<(String, String)>),
}

#[derive(Debug, Default)]
pub(crate) struct Purger {
    stage: Stage,
    report: PurgeReport,
}

impl Purger {
    /// Empties at most one pack. `uploads` are the mover's copies of local packs.
    pub(crate) fn step(&mut self, shared: &Shared, uploads: &[ObjectName]) -> io::Result<NextStep> {
        let requested = shared.purge.lock().requested;
        if requested > self.report.requested {
            let seq = *shared.stored_seq();
            self.stage = Stage::Dying(seq, shared.index().packs.round());
            self.report = PurgeReport { requested, ..PurgeReport::default() };
        }
        let next = self.advance(shared, uploads)?;
        let published = &mut *shared.purge.lock();
        *published = PurgeReport { requested: published.requested, ..self.report.clone() };
        Ok(next)
    }

    /// Whether an upload could take dead bytes to the bucket that the next steps will remove.
    pub(super) fn defers_uploads(&self, shared: &Shared) -> bool {
        let Stage::Emptying(packs) = &self.stage else { return false };
        let is_cold = |id| shared.index().packs.of(Tier::Cold).contains_key(id);
        self.report.awaits.is_none() && packs.last().is_some_and(|(id, _)| !is_cold(id))
    }

    fn advance(&mut self, shared: &Shared, uploads: &[ObjectName]) -> io::Result<NextStep> {
        let report = &mut self.report;
        report.awaits = None;
        match &mut self.stage {
            Stage::Idle => return Ok(NextStep::Idle),
            Stage::Dying(seq, round) => {
                let is_followed = *shared.stored_seq() > *seq;
                if !is_followed || shared.index().holds.has_pin_before(*round) {
                    report.awaits = Some(Leftover::Checkpoint);
                    return Ok(PAUSE);
                }
                let packs = with_dead_bytes(shared)?;
                report.total_bytes = packs.iter().map(|(_, len)| len).sum();
                self.stage = Stage::Emptying(packs);
            }
            Stage::Emptying(packs) => {
                let Some(&(id, len)) = packs.last() else {
                    // One listing can miss a list that is renamed meanwhile.
                    let (disk, mut objects) = (&shared.disk, BTreeSet::new());
                    for names in [ObjectNames::read(disk)?, ObjectNames::read(disk)?] {
                        objects.extend(names.listed.into_iter().chain(names.loose));
                    }
                    let files = pack::ids(disk).map_err(io::Error::other)?;
                    self.stage = Stage::Deleting(files, objects);
                    return Ok(NextStep::Now);
                };
                match drop_pack(shared, id)? {
                    Some(Leftover::NoRoom) => {
                        report.awaits = Some(Leftover::NoRoom);
                        return Ok(PAUSE);
                    }
                    Some(why) => *report.left.entry(why).or_default() += 1,
                    None => {}
                }
                report.done_bytes += len;
                packs.pop();
            }
            Stage::Deleting(files, objects) => {
                let is_local = |id| shared.index().packs.of(Tier::Local).contains_key(&id);
                let exists = |id| shared.disk.exists(&pack::name(id)).unwrap_or(true);
                files.retain(|id| !is_local(*id) && exists(*id));
                objects.retain(|name| {
                    let home = shared.index().packs.get(name.id).map(|pack| pack.home.clone());
                    let is_used = matches!(home, Some(PackHome::Cold(own)) if own == *name);
                    let is_upload = uploads.contains(name) && is_local(name.id);
                    let is_there = |cold: &ColdStore| cold.has_list(*name).unwrap_or(true);
                    !is_used && !is_upload && shared.cold.as_deref().is_none_or(is_there)
                });
                let is_kept = |name| shared.cold.iter().any(|cold| cold.loose.is_kept(name));
                let kept = objects.iter().filter(|name| is_kept(**name)).count();
                report.undeleted = files.len() + objects.len() - kept;
                if report.undeleted > 0 {
                    report.awaits = Some(Leftover::Undeleted);
                    return Ok(PAUSE);
                }
                shared.disk.sync_names()?;
                report.left.extend((kept > 0).then_some((Leftover::KeepDead, kept as u64)));
                self.stage = Stage::Listing(Page::Folders(None));
            }
            Stage::Listing(page) => {
                let listed = shared.cold.as_deref().map(|cold| list(cold.calls(), page, report));
                match listed.transpose() {
                    Ok(Some(true)) => return Ok(NextStep::Now),
                    Ok(_) => {}
                    Err(why) => report.listing_error = Some(why.to_string()),
                }
                (report.finished, self.stage) = (report.requested, Stage::Idle);
            }
        }
        Ok(NextStep::Now)
    }
}

/// Notes the cold names or versions on a page, and turns it. Returns whether there is another.
fn list(
    bucket: &dyn BucketCalls,
    page: &mut Page,
    report: &mut PurgeReport,
) -> Result<bool, BucketError> {
    let is_cold_name = |it: &&str| it.len() == 32 && it.bytes().all(|it| it.is_ascii_hexdigit());
    if report.cold_names.len() + report.versions.len() > COLD_NAMES_MAX {
        return Err(BucketError::unavailable("the bucket has too many cold names"));
    }
    report.pages += 1;
    match page {
        Page::Folders(from) => {
            let NamePage { objects, next } = bucket.list_folders(from.take())?;
            let names = objects.iter().map(|it| it.0.as_str()).filter(is_cold_name);
            report.cold_names.extend(names.map(String::from));
            *page = if next.is_some() { Page::Folders(next) } else { Page::Versions(None) };
            Ok(true)
        }
        Page::Versions(from) => {
            let VersionPage { names, next } = bucket.list_versions(from.take())?;
            for name in names.iter().filter_map(|it| it.split('/').next()).filter(is_cold_name) {
                *report.versions.entry(name.into()).or_default() += 1;
            }
            *from = next;
            Ok(from.is_some())
        }
    }
}

/// Closes the open packs. Those that need no room come first, then the local ones, the emptiest
/// first.
fn with_dead_bytes(shared: &Shared) -> io::Result<Vec<(u32, u64)>> {
    let mut appender = shared.appender();
    appender.finish_packs()?;
    let index = shared.index();
    let all = index.packs.all().map(|(id, pack)| (*id, index.packs.live(pack), pack.clone()));
    let mut packs = Vec::from_iter(all);
    drop((index, appender));
    packs.retain(|(_, live, Pack { home, sizes, .. })| {
        // A crash leaves bytes behind the valid length.
        let has_tail = |file: &DiskFile| file.size().map_or(true, |size| size > sizes.len);
        *live < sizes.len || matches!(home, PackHome::Local(file) if has_tail(file))
    });
    let is_cold = |pack: &Pack| matches!(pack.home, PackHome::Cold(_));
    packs.sort_by_key(|(_, live, pack)| Reverse((*live > 0, is_cold(pack), *live)));
    Ok(packs.into_iter().map(|(id, _, pack)| (id, pack.sizes.len)).collect())
}

/// Empties a pack, or says why it stays.
fn drop_pack(shared: &Shared, id: u32) -> io::Result<Option<Leftover>> {
    let index = shared.index();
    let Some(pack) = index.packs.get(id).cloned() else { return Ok(None) };
    let (live, demand) = (index.packs.live(&pack), index.space.demand());
    // The only repair of a single replica is to put the whole of a short pack back.
    let awaits_repair = !shared.options.others && pack.sizes.missing > 0 && live > 0;
    let may_go = index.may_remove(id) && !index.damaged.blocks_pack(id) && !awaits_repair;
    drop(index);
    if may_go {
        let needed = demand.needed_bytes.saturating_add(shared.options.headroom());
        if live > 0 && !has_room_to_empty(shared, &pack, needed) {
            return Ok(Some(Leftover::NoRoom));
        }
        let move_all = || {
            let blocks = shared.with_unlisted(id, &pack, listing::list(shared, id, &pack)?)?;
            empty(shared, id, &pack, &blocks, &mut { u64::MAX }).map(|()| true)
        };
        let is_down =
            matches!(pack.home, PackHome::Cold(_)) && shared.cold().fails(BucketCall::Get);
        if live > 0 && is_down || !tolerate(move_all())? {
            return Ok(Some(Leftover::Bucket));
        }
    }
    let index = shared.index();
    Ok(index.packs.get(id).map(|_| match index.counts.are_known() {
        _ if index.is_transferring() => Leftover::Transfer,
        true if !awaits_repair && !index.damaged.blocks_pack(id) => Leftover::Backup,
        true | false => Leftover::Damaged,
    }))
}
