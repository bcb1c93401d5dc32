//! Arguments that are meant for another machine, but are valid names of local directories.

use std::path::Path;

use anyhow::{bail, ensure};

/// Refuses such a path.
pub(super) fn check(path: &Path) -> anyhow::Result<()> {
    let shown = path.to_string_lossy();
    // Docker makes a directory in place of a file that it should mount and does not find.
    ensure!(
        !shown.ends_with(".toml") || path.join("backups").exists(),
        "cannot find the file {shown}: name a file of settings, or a directory of another name"
    );
    let Some(advice) = advice(&shown) else { return Ok(()) };
    bail!(
        "{shown} would be a directory on this machine. {advice}. For that directory, write \
         ./{shown}"
    )
}

fn advice(path: &str) -> Option<&'static str> {
    let (head, _) = path.split_at(path.find('/').unwrap_or(path.len()));
    if head.ends_with(':') && path[head.len()..].starts_with("//") {
        Some(
            "For an S3 bucket, name a file such as /etc/bftfs/backup.toml that sets `endpoint`, \
             `bucket`, `access_key` and `secret_key`",
        )
    } else if head.split_once('@').is_some_and(|(_, host)| host.contains(':')) {
        Some("For another host, mount its directory, as with NFS, and name the mount point")
    } else {
        None
    }
}
