//! `backup extract --to`. A file that cannot be read or written does not keep the others back.

use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use anyhow::{Context as _, ensure};
use bftfs_fs::{Attributes, FileType, Ino};
use indicatif::{HumanBytes, ProgressBar};
use serde::Serialize;

use super::attributes;
use super::files::Files;
use super::target::Target;
use super::walk::{Entry, Step, Walk};
use crate::tools::backup::summary::Summary;
use crate::tools::progress::progress_bar;
use crate::tools::scratch::Scratch;

/// What was extracted. Standard error names all that `left_out` and `failed` count.
#[derive(Default, Serialize)]
struct Counts {
    /// Names of all that is no directory.
    files: u64,
    directories: u64,
    /// Contents that were written, without holes.
    bytes: u64,
    /// Devices, sockets and attributes.
    left_out: u64,
    failed: u64,
}

#[derive(Serialize)]
struct Extracted<'a> {
    backup: &'a Summary,
    snapshot: Option<&'a str>,
    #[serde(flatten)]
    counts: &'a Counts,
}

/// Writes the file or tree at a path into a directory, and prints what came of it.
pub(in crate::tools::backup) fn write(
    files: &Files,
    path: &Path,
    to: &Path,
    json: bool,
) -> anyhow::Result<()> {
    let walk = || Walk::new(files, path, false);
    let tops = walk()?.flatten();
    let tops = tops.map(|(Step::File(it) | Step::Directory(it) | Step::Finished(it))| it);
    let target = Target::open(to, tops);
    let to = to.display();
    let target = target.with_context(|| format!("cannot extract to {to}"))?;
    let bar = progress_bar("extracting");
    if !bar.is_hidden() {
        bar.set_length(estimate_bytes(walk()?));
    }
    let (walk, linked, counts) = (walk()?, Scratch::new(), Counts::default());
    let (counts, is_full) = Writing { files, walk, target: &target, bar, linked, counts }.run()?;
    target.close()?;
    if json {
        let snapshot = files.snapshot.as_ref().map(|it| it.name.as_str());
        let report = Extracted { backup: &files.backup, snapshot, counts: &counts };
        println!("{}", serde_json::to_string(&report)?);
    } else {
        println!("from {} to {to}", files.title());
        let Counts { files, directories, bytes, left_out, failed } = counts;
        println!(
            "files: {files}; directories: {directories}; written: {}; left out: {left_out}; \
             failed: {failed}",
            HumanBytes(bytes)
        );
    }
    files.check_reachable().with_context(|| format!("{to} has only some of the files"))?;
    ensure!(!is_full, "{to} is full, and has only some of the files: extract them elsewhere");
    ensure!(counts.failed == 0, "{to} lacks what is named above. The other files are whole");
    Ok(())
}

/// About the size of all contents, without holes.
fn estimate_bytes(mut walk: Walk<'_>) -> u64 {
    let (mut bytes, mut linked) = (0_u64, Scratch::new());
    let mut is_new = |ino: Ino| linked.insert(&ino.0.to_be_bytes()).unwrap_or(true);
    while let Some(step) = walk.next() {
        match step {
            Ok(Step::File(Entry { file, .. })) if file.nlink == 1 || is_new(file.ino) => {
                bytes = bytes.saturating_add(file.size.min(file.blocks.saturating_mul(512)));
            }
            // Errors come again when the files are written.
            Ok(Step::Directory(entry)) => drop(walk.enter(entry, |_| Ok(()))),
            _ => {}
        }
    }
    bytes
}

struct Writing<'a> {
    files: &'a Files,
    walk: Walk<'a>,
    target: &'a Target,
    bar: ProgressBar,
    /// Files that stay in the stage, each with the number of its names that were not met yet.
    linked: Scratch<Option<(Ino, u32)>>,
    counts: Counts,
}

impl Writing<'_> {
    /// Also returns whether it has stopped for lack of space.
    fn run(mut self) -> anyhow::Result<(Counts, bool)> {
        let mut is_full = false;
        while let Some(step) = self.walk.next() {
            let Err(error) = step.and_then(|step| self.take(step)) else { continue };
            self.fail(&error);
            let kind = error.downcast_ref().map(io::Error::kind);
            if matches!(kind, Some(ErrorKind::StorageFull | ErrorKind::QuotaExceeded)) {
                is_full = true;
            }
            if is_full || self.files.check_reachable().is_err() {
                self.walk.stop();
            }
        }
        for left in self.linked.into_values()? {
            if let Some((ino, _)) = left? {
                self.target.discard(ino);
            }
        }
        Ok((self.counts, is_full))
    }

    fn take(&mut self, step: Step) -> anyhow::Result<()> {
        let target = self.target;
        match step {
            Step::Directory(entry) => self.walk.enter(entry, |ino| Ok(target.make_directory(ino)?)),
            Step::Finished(entry) => self.finish_directory(&entry),
            Step::File(entry) => self.file(&entry).inspect_err(|_| target.discard(entry.file.ino)),
        }
    }

    fn fail(&mut self, error: &anyhow::Error) {
        self.bar.suspend(|| eprintln!("{}: NOT EXTRACTED: {error:#}", self.walk.path));
        self.counts.failed += 1;
    }

    fn leave_out(&mut self, all: impl IntoIterator<Item = String>) {
        for what in all {
            self.bar.suspend(|| eprintln!("{}: left out {what}", self.walk.path));
            self.counts.left_out += 1;
        }
    }

    /// Its attributes come last: only a directory that may be written can be moved.
    fn finish_directory(&mut self, entry: &Entry) -> anyhow::Result<()> {
        let (local, parent) = (self.target.open_staged(entry.file.ino)?, self.walk.parent());
        if parent.is_none() {
            self.target.sync()?;
        }
        self.target.rename(parent, entry)?;
        self.counts.directories += 1;
        let attributes::Found { file, xattrs, losses } = attributes::read(self.files, &entry.file)?;
        self.leave_out(attributes::set(&local, &file, &xattrs));
        losses.iter().for_each(|why| self.fail(why));
        Ok(())
    }

    fn file(&mut self, entry: &Entry) -> anyhow::Result<()> {
        let (file, parent) = (&entry.file, self.walk.parent());
        let key = file.ino.0.to_be_bytes();
        let names = match self.linked.get(&key)?.flatten() {
            Some((_, names)) => self.linked.set(&key, &None).map(|()| names)?,
            None if self.make(file)? => file.nlink,
            None => return Ok(()),
        };
        if names <= 1 {
            self.target.rename(parent, entry)?;
        } else if let Err(error) = self.target.link(parent, entry) {
            // The next name gets a copy.
            self.target.rename(parent, entry)?;
            self.leave_out([format!("the hard link to its other names: {error}")]);
        } else {
            self.linked.set(&key, &Some((file.ino, names - 1)))?;
        }
        self.counts.files += 1;
        Ok(())
    }

    /// Makes a whole file in the stage. Returns false if it is left out.
    fn make(&mut self, file: &Attributes) -> anyhow::Result<bool> {
        let (files, target, ino) = (self.files, self.target, file.ino);
        let attributes::Found { ref file, xattrs, losses } = attributes::read(files, file)?;
        match file.kind {
            FileType::Regular => {
                let local = target.make_file(ino)?;
                local.set_len(file.size)?;
                files.read(file, |offset, bytes| {
                    local.write_all_at(bytes, offset)?;
                    self.counts.bytes += bytes.len() as u64;
                    self.bar.set_position(self.counts.bytes);
                    Ok(())
                })?;
                self.leave_out(attributes::set(&local, file, &xattrs));
                if self.walk.parent().is_none() {
                    local.sync_all()?;
                }
            }
            FileType::Symlink => {
                target.make_symlink(ino, &files.link_target(ino)?)?;
                self.leave_out(attributes::set_of_symlink(&target.stage, file, &xattrs));
            }
            FileType::Fifo => {
                self.leave_out(attributes::set(&target.make_fifo(ino)?, file, &xattrs));
            }
            other => {
                let what = if other == FileType::Socket { "the socket" } else { "the device" };
                self.leave_out([what.to_owned()]);
                return Ok(false);
            }
        }
        losses.iter().for_each(|why| self.fail(why));
        Ok(true)
    }
}
