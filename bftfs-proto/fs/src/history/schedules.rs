//! Schedules. Their snapshots expire by age, never by count or for room.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bftfs_proto::types::Wall;
use bftfs_state::Tree;

use super::age::{MARGIN_SECS, secs};
use super::{SNAPSHOT_NAME_BYTES_MAX, Schedule, is_snapshot_name, keys, snapshots};
use crate::errno::Errno;
use crate::layout;
use crate::level::{Feature, has};
use crate::operation::{Operation, Outcome, Response};
use crate::state::Writer;

/// The most [`places`] that all schedules together may need.
pub const PLACES_MAX: u64 = 512;
/// The same at level 3.
pub const SCHEDULED_MAX: u64 = 192;
/// With so many of their snapshots, schedules wait. Outages and former schedules leave more than
/// were planned.
pub(crate) const TAKEN_MAX: usize = 1024;
/// The same at level 3.
const TAKEN_AT_LEVEL_3: usize = 448;
/// The shortest interval of a schedule. Names tell the minute.
pub const EVERY_SECS_MIN: u64 = 60;
/// The longest one: ten years.
pub const EVERY_SECS_MAX: u64 = 3660 * 24 * 3600;
/// A schedule is late this long after a snapshot was due.
pub const LATE_SECS: u64 = 10 * 60;
/// What follows the name of a schedule, with 0 for any digit.
const SUFFIX: &[u8; 17] = b"-0000-00-00T0000Z";
/// Maximum length of the name of a schedule.
pub const SCHEDULE_NAME_BYTES_MAX: usize = SNAPSHOT_NAME_BYTES_MAX - SUFFIX.len();

/// Whether a name ends like those that schedules give.
#[must_use]
pub fn is_scheduled_name(name: &str) -> bool {
    let form = |byte: u8| if byte.is_ascii_digit() { b'0' } else { byte };
    name.as_bytes().last_chunk().is_some_and(|end: &[u8; 17]| end.map(form) == *SUFFIX)
}

/// The most snapshots that such a schedule has at once.
#[must_use]
pub fn places(every_secs: u64, keep_secs: u64) -> u64 {
    keep_secs.saturating_add(MARGIN_SECS).div_ceil(every_secs.max(1)).saturating_add(1)
}

impl Schedule {
    /// Whether it is late by this clock. It also is if the agreed time has run ahead, because that
    /// then stands still.
    #[must_use]
    pub fn is_late(&self, now: Wall) -> bool {
        let now = secs(now);
        now > self.due_secs.saturating_add(LATE_SECS) || self.is_ahead_of(now + LATE_SECS)
    }

    fn is_ahead_of(&self, now: u64) -> bool {
        self.due_secs.saturating_sub(self.every_secs) > now
    }

    pub(crate) fn is_valid(&self) -> bool {
        is_snapshot_name(&self.name)
            && self.name.len() <= SCHEDULE_NAME_BYTES_MAX
            && (EVERY_SECS_MIN..=EVERY_SECS_MAX).contains(&self.every_secs)
            && self.keep_secs > 0
    }
}

/// The name of a schedule's snapshot at this time, in UTC.
fn name_at(schedule: &str, secs: u64) -> String {
    format!("{schedule}-{}T{:02}{:02}Z", day_at(secs), secs / 3600 % 24, secs / 60 % 60)
}

/// The day of a time in UTC, like 2027-01-31.
pub(super) fn day_at(secs: u64) -> String {
    let (mut year, mut month, mut day) = (1970_u64, 1, secs / 86_400);
    loop {
        let days = match month {
            2 => 28 + u64::from(year % 4 == 0 && (year % 100 != 0 || year % 400 == 0)),
            4 | 6 | 9 | 11 => 30,
            _ => 31,
        };
        let Some(rest) = day.checked_sub(days) else { break };
        (year, month, day) = (year + month / 12, month % 12 + 1, rest);
    }
    format!("{year}-{month:02}-{:02}", day + 1)
}

pub(super) fn all(tree: &Tree) -> impl Iterator<Item = Schedule> {
    tree.prefix(keys::SCHEDULES).map(|(_, schedule)| layout::decode(schedule))
}

/// The names of the snapshots that schedules have taken.
fn taken(tree: &Tree) -> Vec<String> {
    snapshots::all(tree).filter(|taken| taken.by.is_none()).map(|taken| taken.name).collect()
}

fn taken_max(tree: &Tree) -> usize {
    if has(tree, Feature::MorePlaces) { TAKEN_MAX } else { TAKEN_AT_LEVEL_3 }
}

pub(super) fn is_due(tree: &Tree, now: Wall) -> bool {
    all(tree).any(|schedule| schedule.due_secs <= secs(now)) && taken(tree).len() < taken_max(tree)
}

impl Writer<'_> {
    pub(super) fn schedule(
        &mut self,
        name: &str,
        (every_secs, keep_secs): (u64, u64),
        request: &Operation,
    ) -> Outcome {
        let due_secs = secs(self.now.to_wall());
        let new = Schedule { name: name.into(), every_secs, keep_secs, due_secs };
        if !new.is_valid() {
            return Err(Errno::EINVAL);
        }
        if all(self.tree).any(|old| Schedule { due_secs, ..old } == new) {
            return Ok(Response::Done);
        }
        let others = all(self.tree).filter(|other| other.name != name);
        let others = others.map(|other| places(other.every_secs, other.keep_secs));
        let most = if has(self.tree, Feature::MorePlaces) { PLACES_MAX } else { SCHEDULED_MAX };
        if others.fold(places(every_secs, keep_secs), u64::saturating_add) > most {
            return Err(Errno::ERANGE);
        }
        if let Some(answer) = self.ask(request)? {
            return Ok(answer);
        }
        self.begin_history();
        layout::store(self.tree, &keys::schedule(name), &new);
        Ok(Response::Done)
    }

    pub(super) fn unschedule(&mut self, name: &str, request: &Operation) -> Outcome {
        if !all(self.tree).any(|schedule| schedule.name == name) {
            return Err(Errno::ENOENT);
        }
        if let Some(answer) = self.ask(request)? {
            return Ok(answer);
        }
        self.tree.remove(&keys::schedule(name));
        self.end_history();
        Ok(Response::Done)
    }

    /// Takes one snapshot for each schedule that is due, however many it has missed.
    pub(super) fn take_scheduled(&mut self) -> Result<(), Errno> {
        let (now, taken) = (secs(self.now.to_wall()), taken(self.tree));
        // A restored state may come from a cluster whose time had run ahead.
        let due = all(self.tree).filter(|it| it.due_secs <= now || it.is_ahead_of(now));
        let free = taken_max(self.tree).saturating_sub(taken.len());
        for mut schedule in due.take(free).collect::<Vec<_>>() {
            let name = name_at(&schedule.name, now);
            if !taken.contains(&name) {
                self.reader().check_room_for_snapshot()?;
                self.add_snapshot(name, schedule.keep_secs, None);
            }
            schedule.due_secs = (now + 1).next_multiple_of(schedule.every_secs);
            layout::store(self.tree, &keys::schedule(&schedule.name), &schedule);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_tell_the_minute_in_utc() {
        let known = [
            (0, "h-1970-01-01T0000Z"),
            (951_868_799, "h-2000-02-29T2359Z"),
            (1_798_761_599, "h-2026-12-31T2359Z"),
            (4_107_542_400, "h-2100-03-01T0000Z"),
        ];
        for (secs, name) in known {
            assert_eq!(name_at("h", secs), name);
            assert!(is_scheduled_name(name) && is_snapshot_name(name));
        }
        assert!(!is_scheduled_name("h-2026-12-31"));
    }
}
