//! `backup extract --list`. Entries are printed as they are found: there may be millions.

use std::fmt;
use std::io::{self, BufWriter, Write};
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::ensure;
use bftfs_fs::history::SnapshotInfo;
use bftfs_fs::{Attributes, FileType, Time};
use serde::Serialize;
use serde_json::json;

use super::files::Files;
use super::walk::{Step, Walk};
use crate::tools::text::shown;

/// The first second of the year 10000.
const SECONDS_MAX: u64 = 253_402_300_800;

#[derive(Serialize)]
struct Listed {
    path: String,
    kind: &'static str,
    /// In octal.
    mode: String,
    uid: u32,
    gid: u32,
    /// Bytes, or the names in a directory.
    size: u64,
    mtime: String,
    /// Of a symbolic link.
    target: Option<String>,
}

/// Prints the snapshots, and the file at a path or the names in it.
pub(in crate::tools::backup) fn list(
    files: &Files,
    path: &Path,
    recursive: bool,
    json: bool,
) -> anyhow::Result<()> {
    let mut walk = Walk::new(files, path, true)?;
    let mut out = BufWriter::new(io::stdout().lock());
    let snapshots =
        files.snapshots().inspect_err(|why| eprintln!("snapshots: NOT LISTED: {why:#}"));
    print_head(&mut out, files, snapshots.as_deref().unwrap_or_default(), json)?;
    let (mut separator, mut is_whole) = ("", snapshots.is_ok());
    while let Some(step) = walk.next() {
        let listed = match step {
            Ok(Step::Finished(_)) => continue,
            Ok(Step::Directory(entry)) if recursive => {
                let file = entry.file;
                walk.enter(entry, |_| Ok(())).and_then(|()| Listed::of(files, &walk.path, &file))
            }
            Ok(Step::Directory(it) | Step::File(it)) => Listed::of(files, &walk.path, &it.file),
            Err(error) => Err(error),
        };
        match listed {
            Ok(listed) if json => {
                write!(out, "{separator}{}", serde_json::to_string(&listed)?)?;
                separator = ",";
            }
            Ok(listed) => writeln!(out, "{listed}")?,
            Err(error) => {
                eprintln!("{}: NOT LISTED: {error:#}", walk.path);
                is_whole = false;
            }
        }
    }
    if json {
        writeln!(out, "]}}")?;
    }
    out.flush()?;
    ensure!(is_whole, "the list lacks what is named above: try another backup, with --backup");
    Ok(())
}

fn print_head(
    out: &mut impl Write,
    files: &Files,
    snapshots: &[SnapshotInfo],
    json: bool,
) -> io::Result<()> {
    if json {
        let all = snapshots.iter().map(|it| json!({ "name": it.name, "time": date(it.time) }));
        let (backup, all) = (json!(files.backup), all.collect::<serde_json::Value>());
        let read = json!(files.snapshot.as_ref().map(|it| &it.name));
        return write!(
            out,
            r#"{{"backup":{backup},"snapshot":{read},"snapshots":{all},"entries":["#
        );
    }
    writeln!(out, "{}", files.title())?;
    for snapshot in snapshots.iter().filter(|_| files.snapshot.is_none()) {
        writeln!(out, "snapshot  {} {}", date(snapshot.time), snapshot.name)?;
    }
    Ok(())
}

/// RFC 3339. Before 1970 and after 9999, `@` and the seconds, as date(1) takes them.
fn date(time: Time) -> String {
    match u64::try_from(time.sec) {
        Ok(seconds @ ..SECONDS_MAX) => {
            humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(seconds)).to_string()
        }
        _ => format!("@{}", time.sec),
    }
}

impl Listed {
    fn of(files: &Files, path: &str, file: &Attributes) -> anyhow::Result<Self> {
        let &Attributes { ino, kind, mode, uid, gid, size, mtime, .. } = file;
        let target = (kind == FileType::Symlink).then(|| files.link_target(ino)).transpose()?;
        let kind = match kind {
            FileType::Regular => "file",
            FileType::Directory => "directory",
            FileType::Symlink => "symlink",
            FileType::Fifo => "fifo",
            FileType::Socket => "socket",
            FileType::CharDevice | FileType::BlockDevice => "device",
        };
        let (path, mode, mtime) = (path.to_owned(), format!("{mode:04o}"), date(mtime));
        Ok(Self { path, kind, mode, uid, gid, size, mtime, target: target.as_deref().map(shown) })
    }
}

impl fmt::Display for Listed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { path, kind, mode, uid, gid, size, mtime, target } = self;
        write!(f, "{kind:<9} {mtime:<20} {mode} {uid:>5}:{gid:<5} {size:>12} {path}")?;
        target.iter().try_for_each(|target| write!(f, " -> {target}"))
    }
}
