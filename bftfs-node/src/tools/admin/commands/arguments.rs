//! What administrators type for snapshots and retention. It is checked before anything is sent.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::process;

use anyhow::{Context as _, anyhow, ensure};
use bftfs_fs::history::{
    EVERY_SECS_MAX, EVERY_SECS_MIN, GRACE_SECS_MAX, SCHEDULE_NAME_BYTES_MAX,
    SNAPSHOT_NAME_BYTES_MAX, is_scheduled_name, is_snapshot_name,
};
use bftfs_node_server::period::HistoryPeriod;
use bytes::Bytes;
use clap::builder::{OsStringValueParser, TypedValueParser as _};
use clap::{Args, Subcommand};

use super::diff::Diff;
use super::rule::parse_id;

#[derive(Subcommand)]
pub(super) enum Command {
    /// Take a snapshot of the whole file system
    ///
    /// Mounts send their changes first. They show it as .snapshots/NAME in every directory.
    Take {
        /// Its name: letters, digits and -_.:+
        #[arg(value_parser = snapshot_name)]
        name: String,
        /// How long it stays, such as 12h or 6months, or `forever`. For more than 30d it needs the
        /// approvals, and is taken with the last of them
        #[arg(long, value_name = "PERIOD", default_value = "30d", value_parser = keep)]
        keep: HistoryPeriod,
        /// Do not wait for mounts. The snapshot still has all that was fsynced
        #[arg(long)]
        no_wait: bool,
    },
    /// List the snapshots with their bytes, oldest first, and the schedules
    List,
    /// List the names that differ between two snapshots
    ///
    /// They were added (+), removed (-) or changed (M).
    Diff(Diff),
    /// Remove snapshots before they expire
    ///
    /// This needs the approvals.
    Remove {
        /// Their names
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
    },
    /// Have a snapshot taken now and regularly, or change a schedule
    ///
    /// This needs the approvals.
    Schedule {
        /// Its name. Its snapshots are called like NAME-2027-01-31T1200Z
        #[arg(value_parser = |text: &str| name_within(text, SCHEDULE_NAME_BYTES_MAX))]
        name: String,
        /// The interval, such as 15min, 1h or 1d. Snapshots are due at its multiples in UTC
        #[arg(long, value_name = "PERIOD", value_parser = interval)]
        every: HistoryPeriod,
        /// How long each new snapshot stays, such as 2d, 8w or 1y
        #[arg(long, value_name = "PERIOD", value_parser = keep)]
        keep: HistoryPeriod,
    },
    /// End a schedule
    ///
    /// Its snapshots stay until they expire. This needs the approvals.
    Unschedule {
        /// Its name
        name: String,
    },
}

#[derive(Args)]
pub(super) struct Retain {
    /// Its name in the root of the file system, such as audit or /audit
    #[arg(value_parser = OsStringValueParser::new().try_map(|path| name_in_root(&path)))]
    pub(super) name: Bytes,
    /// How long a name stays after its file has last grown, such as 90days or "7 years", or
    /// `forever`. A month has 31 days and a year 366. With 0, all can be removed at once
    #[arg(long = "for", value_name = "PERIOD")]
    pub(super) period: HistoryPeriod,
    /// The owner of a new directory, as numbers or as names of this machine; by default root
    #[arg(long, value_name = "USER:GROUP", value_parser = owner)]
    pub(super) owner: Option<(u32, u32)>,
    /// Outside the grace of a file, also refuse O_RDWR, appends to a read-only file that its maker
    /// has closed, and more than 1 GiB of holes [default: true for a new directory, and otherwise
    /// unchanged]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true")]
    pub(super) append_only: Option<bool>,
    /// How long the client that has made a file may still rewrite, rename and remove it, such as
    /// 10min; 0 for not at all. Not for logs. If not given, it stays unchanged
    #[arg(long, value_name = "TIME", value_parser = grace)]
    pub(super) grace: Option<HistoryPeriod>,
}

#[derive(Args)]
pub(super) struct RetainedPath {
    /// Its path without the mount point, such as /audit/cases/17. No symbolic link is followed
    #[arg(value_parser = OsStringValueParser::new().try_map(|path| path_from_root(&path)))]
    pub(super) path: Bytes,
}

fn grace(text: &str) -> anyhow::Result<HistoryPeriod> {
    let period: HistoryPeriod = text.parse()?;
    ensure!(period.0 <= GRACE_SECS_MAX, "the longest grace is {}", HistoryPeriod(GRACE_SECS_MAX));
    Ok(period)
}

fn path_from_root(path: &OsStr) -> anyhow::Result<Bytes> {
    let names = path.as_bytes().split(|&byte| byte == b'/');
    let names: Vec<_> = names.filter(|name| !matches!(*name, b"" | b".")).collect();
    ensure!(
        !names.is_empty() && !names.contains(&&b".."[..]),
        "give a path from the root of the file system, without `..`, like /audit/cases/17"
    );
    Ok(names.join(&b'/').into())
}

fn name_within(text: &str, most: usize) -> anyhow::Result<String> {
    ensure!(text.len() <= most, "this name can have at most {most} characters");
    ensure!(
        is_snapshot_name(text),
        "a name begins with an ASCII letter or digit, and has only those and -_.:+"
    );
    Ok(text.to_owned())
}

fn snapshot_name(text: &str) -> anyhow::Result<String> {
    ensure!(!is_scheduled_name(text), "only schedules give names that end so: choose another");
    name_within(text, SNAPSHOT_NAME_BYTES_MAX)
}

fn keep(text: &str) -> anyhow::Result<HistoryPeriod> {
    let period: HistoryPeriod = text.parse()?;
    ensure!(period.0 > 0, "a snapshot must stay for some time, like 1h or 30d");
    Ok(period)
}

fn interval(text: &str) -> anyhow::Result<HistoryPeriod> {
    let (period, least, most) = (
        text.parse::<HistoryPeriod>()?,
        HistoryPeriod(EVERY_SECS_MIN),
        HistoryPeriod(EVERY_SECS_MAX),
    );
    ensure!((least.0..=most.0).contains(&period.0), "the interval must be from {least} to {most}");
    Ok(period)
}

pub(super) fn name_in_root(path: &OsStr) -> anyhow::Result<Bytes> {
    let mut parts = path.as_bytes().split(|&byte| byte == b'/').filter(|part| !part.is_empty());
    let name = parts.next().filter(|name| !matches!(*name, b"." | b".."));
    ensure!(
        parts.next().is_none(),
        "a retained directory lies directly in the root of the file system: give one name, like \
         /audit, without the mount point. For another place, make a symbolic link to it"
    );
    name.map(Bytes::copy_from_slice).context("name a directory below the root, like /audit")
}

fn owner(text: &str) -> anyhow::Result<(u32, u32)> {
    let both = text.split_once(':').filter(|(user, group)| !user.is_empty() && !group.is_empty());
    let (user, group) = both.context("give a user and a group, like syslog:adm or 104:4")?;
    Ok((id("user", "passwd", user)?, id("group", "group", group)?))
}

/// The number of a user or group. getent(1) also knows those of a directory service.
fn id(kind: &str, database: &str, name: &str) -> anyhow::Result<u32> {
    if name.trim_start_matches([' ', '+', '-']).bytes().all(|byte| byte.is_ascii_digit()) {
        // For chown(2), the last number means nobody.
        let id = parse_id(name).filter(|&id| id != u32::MAX);
        return id.with_context(|| {
            format!("the number of a {kind} is from 0 to {}, without leading zeros", u32::MAX - 1)
        });
    }
    let found = process::Command::new("getent").args(["--", database, name]).output();
    let found = found.map_err(|error| anyhow!("cannot run getent ({error}): give numbers"))?;
    let id =
        String::from_utf8_lossy(&found.stdout).split(':').nth(2).and_then(|id| id.parse().ok());
    id.with_context(|| format!("this machine knows no {kind} {name:?}: give its number"))
}
