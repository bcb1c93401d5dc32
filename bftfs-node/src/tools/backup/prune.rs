//! Removing backups, and the blocks that no other one needs.
//!
//! A backup goes before its blocks. So every backup that is there is whole, wherever this is
//! interrupted.

mod dates;
mod sweep;

use std::time::{Duration, SystemTime};

use anyhow::{Context as _, anyhow, bail, ensure};
use bftfs_config::input::TimeKind;
use serde::Serialize;

use self::dates::{Candidate, dated_ahead, keep_both_histories};
use self::sweep::Live;
use super::calendar::Calendar;
use super::directory::Directory;
use super::packs::Purpose;
use super::unchecked::is_unchecked;
use crate::tools::progress::progress_count;
use crate::tools::scratch::ScratchError;

/// What to remove.
#[derive(Clone, Debug, Default, clap::Args)]
pub(super) struct Policy {
    /// Remove these backups
    #[arg(value_name = "NAME")]
    pub(super) names: Vec<String>,
    /// Keep the newest N backups, and remove those that no option keeps
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(super) keep: Option<u32>,
    /// Keep the backups that are at most so much older than the newest one, such as 30d or 6months,
    /// and remove those that no option keeps
    #[arg(long, value_name = "TIME", value_parser = |text: &str| TimeKind::Period.parse(text))]
    pub(super) keep_within: Option<Duration>,
    #[command(flatten)]
    pub(super) calendar: Calendar,
    /// Leave no block that no backup needs, and no pack that cannot be used [default: a fifth of
    /// each pack may be such blocks]
    #[arg(long)]
    pub(super) compact: bool,
    /// Only say which backups would be removed
    #[arg(long)]
    pub(super) dry_run: bool,
}

/// What was removed.
#[derive(Debug, Serialize)]
pub(super) struct Pruned {
    pub(super) removed: Vec<String>,
    pub(super) kept: Vec<String>,
    pub(super) freed_bytes: u64,
    /// Why more was kept than the options say.
    pub(super) warnings: Vec<String>,
}

pub(super) fn prune(dir: &Directory, policy: &Policy) -> anyhow::Result<Pruned> {
    let named = policy.names.iter().map(|name| dir.find(Some(name)));
    let mut removed = named.collect::<anyhow::Result<Vec<_>>>()?;
    let names = dir.names()?;
    let packs = dir.packs(Purpose::Prune).map_err(|why| match why.downcast::<ScratchError>() {
        Ok(why) => anyhow!("nothing was removed: {why}"),
        Err(why) => why,
    })?;
    let (mut leftovers, mut candidates) = (dir.leftovers(&names, Some(&packs))?.pruned, Vec::new());
    // What may be left of the last backup goes only if it is named.
    leftovers.retain(|name| Some(name) != names.last());
    for name in names.iter().filter(|name| !leftovers.contains(name)) {
        let is_named = removed.contains(name);
        match dir.if_reachable(Ok(dir.read(name)))? {
            Ok(backup) => candidates.push(Candidate::new(name.clone(), &backup, is_named)),
            Err(_) if is_named => {}
            Err(why) => return Err(refusal(name, why)),
        }
    }
    removed.extend(leftovers);
    let mut warnings = choose(&mut candidates, policy)?;
    if candidates.iter().any(|backup| !backup.is_kept && !backup.is_named) {
        dir.check_sees_newest().context("nothing was removed")?;
    }
    let mut live = Live::new(&packs, policy.compact);
    for Candidate { name, root, .. } in candidates.iter().rev().filter(|it| it.is_kept) {
        dir.if_reachable(live.keep(*root).map_err(|why| refusal(name, why)))?;
    }
    if !policy.dry_run {
        read_successors(dir, &mut live, &candidates)?;
    }
    let mut kept = Vec::new();
    for Candidate { name, is_kept, .. } in candidates {
        if is_kept { &mut kept } else { &mut removed }.push(name);
    }
    removed.sort();
    removed.dedup();
    let mut freed_bytes = 0;
    if !policy.dry_run {
        let sparse = live.sparse()?;
        // The sweep would take the blocks of a backup that the first listing has left out.
        ensure!(
            dir.names()? == names,
            "nothing was removed, because two listings of {} show different backups: run the \
             command again, and check the server if this happens again",
            dir.folders.shown
        );
        dir.remove(&removed)?;
        freed_bytes = live.sweep(dir, &sparse)?;
    }
    let refusals = packs.all.iter().filter_map(|pack| pack.refusal());
    warnings.extend(refusals.map(|why| format!("a pack stays as it is, because {why}")));
    Ok(Pruned { removed, kept, freed_bytes, warnings })
}

/// Reads what the next backup that stays adds to each one that goes. If that one can be restored,
/// so can its successor. The oldest backup is first.
fn read_successors(dir: &Directory, live: &mut Live<'_>, all: &[Candidate]) -> anyhow::Result<()> {
    let bar = progress_count("checking");
    for run in all.split_inclusive(|backup| backup.is_kept) {
        let Some((kept, gone)) = run.split_last().filter(|(last, _)| last.is_kept) else { break };
        let read = gone.iter().try_for_each(|gone| live.read_added(gone.root, kept.root, &bar));
        dir.if_reachable(read.map_err(|why| refusal(&kept.name, why)))?;
    }
    Ok(())
}

/// The error for a backup that cannot be read whole.
fn refusal(name: &str, why: anyhow::Error) -> anyhow::Error {
    let cause = match &why {
        why if why.is::<ScratchError>() => "",
        why if is_unchecked(why) => ", because this backup cannot be checked. It may be intact",
        _ => {
            ", because this backup is not whole. `bftfs-node backup --recheck` brings back what \
             the cluster still has. If that does not help, name it to have it removed"
        }
    };
    why.context(format!("backup {name}: nothing was removed{cause}"))
}

/// Decides which backups are kept, and returns warnings. The oldest backup is first.
fn choose(all: &mut [Candidate], policy: &Policy) -> anyhow::Result<Vec<String>> {
    let (mut newest, mut by_date) = (None, policy.calendar.chooser());
    for (place, backup) in (0..).zip(all.iter_mut().rev().filter(|it| !it.is_named)) {
        let (id, time) = *newest.get_or_insert((backup.cluster, backup.time));
        let age = Duration::from_nanos(time.0.saturating_sub(backup.time.0));
        let by_count = policy.keep.map(|keep| place < keep);
        let by_age = policy.keep_within.map(|within| age <= within);
        let keeps = by_count.max(by_age).max(by_date(backup.time));
        ensure!(
            backup.cluster == id || keeps.is_none(),
            "nothing was removed, because backup {} is of another cluster than the last one in \
             `bftfs-node backup list`: name the backups to remove",
            backup.name
        );
        backup.is_kept = keeps.unwrap_or(true);
    }
    let ahead = dated_ahead(all, SystemTime::now());
    if let Some(why) = &ahead {
        if policy.names.is_empty() && all.iter().any(|backup| !backup.is_kept) {
            bail!("nothing was removed, because {why}");
        }
        for backup in &mut *all {
            backup.is_kept = !backup.is_named;
        }
    }
    Ok(keep_both_histories(all).into_iter().chain(ahead).collect())
}
