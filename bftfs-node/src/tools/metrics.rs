//! Files for the textfile collector of Prometheus, which tell when a job last succeeded.

use std::fs::{self, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

/// Sets the job's time for these labels, which come with their braces, and keeps that of others.
/// A job that has failed has no `seconds`: it keeps its last time, or gets 0.
///
/// Replaces the file atomically. The collector runs as another user.
pub(super) fn write(path: &Path, job: &str, labels: &str, seconds: Option<u64>) -> io::Result<()> {
    let (name, new) = (format!("bftfs_{job}_timestamp_seconds"), path.with_added_extension("new"));
    let (old, own) = (fs::read_to_string(path).unwrap_or_default(), format!("{name}{labels} "));
    let seconds =
        seconds.or_else(|| old.lines().find_map(|it| it.strip_prefix(&own)?.parse().ok()));
    let mut file = bftfs_config::nofollow::create(&new, 0o644)?;
    writeln!(file, "# HELP {name} The time of the last {job}\n# TYPE {name} gauge")?;
    let mut others = old.lines().filter(|it| it.starts_with(&name) && !it.starts_with(&own));
    others.try_for_each(|line| writeln!(file, "{line}"))?;
    writeln!(file, "{own}{}", seconds.unwrap_or(0))?;
    file.set_permissions(Permissions::from_mode(0o644))?;
    fs::rename(new, path)
}
