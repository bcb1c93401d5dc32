//! Keeping one backup of each day, week or month.

use std::time::{Duration, UNIX_EPOCH};

use bftfs_proto::types::Wall;
use clap::value_parser;

const DAY_SECS: u64 = 24 * 3600;
/// The days from a Monday to 1 January 1970.
const EPOCH_WEEKDAY: u64 = 3;

/// The options count independently, so one backup may be that of its day, week and month.
#[derive(Clone, Debug, Default, clap::Args)]
pub(super) struct Calendar {
    /// Keep the newest backup of each of the last N days (UTC) that have one, and remove those that
    /// no option keeps
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..))]
    pub(super) keep_daily: Option<u32>,
    /// The same for weeks, which begin on Monday
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..))]
    pub(super) keep_weekly: Option<u32>,
    /// The same for months
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..))]
    pub(super) keep_monthly: Option<u32>,
}

impl Calendar {
    /// Returns a function that takes the times of all backups, the newest first, and says whether
    /// each is kept. Without any option it returns `None`.
    pub(super) fn chooser(&self) -> impl FnMut(Wall) -> Option<bool> {
        let counts = [self.keep_daily, self.keep_weekly, self.keep_monthly];
        let mut rules = counts.map(|count| count.map(|left| (left, None)));
        move |time| {
            let verdicts = rules.iter_mut().zip(periods(time)).filter_map(|(rule, period)| {
                let (left, last) = rule.as_mut()?;
                let keeps = *left > 0 && last.replace(period) != Some(period);
                *left -= u32::from(keeps);
                Some(keeps)
            });
            verdicts.max()
        }
    }
}

/// Numbers that tell the day, the week and the month of a time from all others.
fn periods(time: Wall) -> [u64; 3] {
    let since_epoch = Duration::from_nanos(time.0);
    let day = since_epoch.as_secs() / DAY_SECS;
    let date = humantime::format_rfc3339_seconds(UNIX_EPOCH + since_epoch).to_string();
    let month = date[.."YYYY-MM".len()].replace('-', "").parse().expect("these are digits");
    [day, (day + EPOCH_WEEKDAY) / 7, month]
}
