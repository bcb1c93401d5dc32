//! One attempt to save lost changes in one place.
//!
//! A disk or a network file system may never answer. So only a thread that can be left behind
//! touches the place, and it asks for the contents piece by piece.

use std::fs::{DirBuilder, File, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{self, Sender};
use std::thread;
use std::time::{Duration, SystemTime};

use bftfs_file_client::Rescue;
use bftfs_fs::Attributes;
use bytes::Bytes;
use tempfile::TempDir;

use super::files::{self, Piece};
use super::{PRIVATE, RescuePlaces, durable, list};
use crate::fuse::Extent;

/// How long a place may take for one file or one piece of it.
const STEP_TIMEOUT: Duration = Duration::from_secs(20);
/// How long it may take to make everything durable, with what others have written there.
const SYNC_TIMEOUT: Duration = Duration::from_secs(300);

/// What the thread that writes says.
enum Step {
    /// It wants the next piece of the current file, or `None` at its end.
    Wants(Sender<Option<Piece>>),
    /// It has written an extent.
    Wrote,
    Syncs,
    /// If nobody receives the directory, it is removed.
    Ended(io::Result<TempDir>),
}

/// All but the contents of the files.
struct Plan {
    files: Vec<(Attributes, Option<Vec<Bytes>>)>,
    extents: Arc<[Extent]>,
    changes: String,
}

/// Writes a new directory in `place` and syncs it. After an error, it is removed.
pub(super) fn save(rescue: &Rescue, place: &Path, places: &RescuePlaces) -> io::Result<PathBuf> {
    let files = rescue.files().map(|file| (file, rescue.path(file.ino))).collect();
    let changes = list::changes(rescue, places.mountpoint());
    let pieces = |file: Attributes| rescue.contents(file.ino).map(Some).chain([None]);
    let extents = rescue.parts().flat_map(|(Attributes { ino, .. }, parts)| {
        parts.into_iter().map(move |(offset, data)| Extent { ino, handle: 0, offset, data })
    });
    let plan = Plan { files, extents: extents.collect(), changes };
    carry_out(plan, rescue.files().flat_map(pieces), place, places)
}

/// The same for pages of mapped files.
pub(super) fn save_pages(
    extents: &Arc<[Extent]>,
    place: &Path,
    places: &RescuePlaces,
) -> io::Result<PathBuf> {
    let changes = list::pages(places.mountpoint());
    let plan = Plan { files: Vec::new(), extents: Arc::clone(extents), changes };
    carry_out(plan, std::iter::empty(), place, places)
}

/// Removes a directory that [`save`] has written.
pub(super) fn remove(directory: &Path) -> io::Result<()> {
    let (directory, (tell, removed)) = (directory.to_owned(), mpsc::channel());
    let thread = thread::Builder::new().name("rescue-disk".into());
    thread.spawn(move || drop(tell.send(std::fs::remove_dir_all(directory))))?;
    removed.recv_timeout(STEP_TIMEOUT).map_err(|_| io::Error::other("it does not answer"))?
}

fn carry_out(
    plan: Plan,
    mut pieces: impl Iterator<Item = Option<Piece>>,
    place: &Path,
    places: &RescuePlaces,
) -> io::Result<PathBuf> {
    let (place, places, (tell, steps)) = (place.to_owned(), places.clone(), mpsc::channel());
    thread::Builder::new().name("rescue-disk".into()).spawn(move || {
        let written = places.check(&place).and_then(|()| write(&plan, &place, &tell));
        let _heard = tell.send(Step::Ended(written));
    })?;
    let mut timeout = STEP_TIMEOUT;
    loop {
        match steps.recv_timeout(timeout) {
            Ok(Step::Wants(writer)) => drop(writer.send(pieces.next().flatten())),
            Ok(Step::Wrote) => {}
            Ok(Step::Syncs) => timeout = SYNC_TIMEOUT,
            Ok(Step::Ended(written)) => return written.map(TempDir::keep),
            Err(_) => return Err(io::Error::other("it does not answer")),
        }
    }
}

fn write(plan: &Plan, place: &Path, tell: &Sender<Step>) -> io::Result<TempDir> {
    DirBuilder::new().recursive(true).mode(PRIVATE).create(place)?;
    let time = humantime::format_rfc3339_seconds(SystemTime::now()).to_string().replace(':', "");
    let directory = tempfile::Builder::new()
        .prefix(&format!("bftfs-{time}-"))
        .permissions(Permissions::from_mode(PRIVATE))
        .tempdir_in(place)?;
    let top = File::open(directory.path())?;
    let next_piece = || {
        let (answer, piece) = mpsc::channel();
        drop(tell.send(Step::Wants(answer)));
        piece.recv().map_err(io::Error::other)
    };
    let mut saved = Vec::new();
    for (file, names) in &plan.files {
        saved.push((*file, files::save(&top, file, names.as_deref(), next_piece)?));
    }
    let mut list = files::create(&top, &[b"changes.txt"], 0)?;
    list::write(list.try_clone()?, &plan.changes, &saved)?;
    // The same pages may have been written back twice.
    for (number, Extent { ino, offset, data, .. }) in plan.extents.iter().enumerate() {
        let (ino, length) = (ino.0, data.len());
        let name = format!("{ino}+{offset}.{number}");
        files::create(&top, &[b"inodes", name.as_bytes()], 0)?.write_all(data)?;
        writeln!(list, "\"inodes/{name}\" inode {ino}, {length} bytes at {offset}")?;
        drop(tell.send(Step::Wrote));
    }
    drop(tell.send(Step::Syncs));
    durable::sync(&top, directory.path())?;
    Ok(directory)
}
