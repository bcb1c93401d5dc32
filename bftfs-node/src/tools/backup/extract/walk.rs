//! Finding a path in a backup, and going through all below it. Trees may have any depth.

use std::iter;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use anyhow::{anyhow, ensure};
use bftfs_fs::{Attributes, FileType, Ino, ROOT};
use bytes::Bytes;

use super::files::Files;
use super::names::{Named, Names, lookup, names};
use crate::tools::scratch::Scratch;
use crate::tools::text::shown;

/// A file, with a name that leads nowhere but into its directory.
pub(super) struct Entry {
    pub(super) name: Bytes,
    pub(super) file: Attributes,
}

pub(super) enum Step {
    /// Anything but a directory.
    File(Entry),
    /// Its names follow only after [`Walk::enter`].
    Directory(Entry),
    /// A directory that was entered has no more names.
    Finished(Entry),
}

struct Level {
    /// `None` for the names with which the walk begins.
    directory: Option<Entry>,
    /// Where its names are looked up.
    ino: Ino,
    rest: Names,
    /// The length of the directory's path.
    path_len: usize,
}

/// Goes through files depth first, in the order of their names.
pub(super) struct Walk<'a> {
    files: &'a Files,
    levels: Vec<Level>,
    entered: Scratch<()>,
    /// The path of the last step, as it is [`shown`].
    pub(super) path: String,
}

impl<'a> Walk<'a> {
    /// Begins with the file at a path. Of the root, and with `inside` of any directory, it begins
    /// with the names in it instead.
    pub(super) fn new(files: &'a Files, wanted: &Path, inside: bool) -> anyhow::Result<Self> {
        let (mut file, mut path, mut last) = (files.attributes(ROOT)?, String::new(), None);
        let parts = wanted.as_os_str().as_bytes().split(|byte| *byte == b'/');
        for name in parts.filter(|name| !matches!(*name, b"" | b".")) {
            ensure!(name != b"..", "give the path from the root of the file system, without `..`");
            ensure!(
                file.kind != FileType::Symlink,
                "{path} is a symbolic link, which is not followed: --list shows where it leads"
            );
            // A real entry of this name may be a client's fake of a snapshot.
            ensure!(
                name != b".snapshots",
                "no path leads through .snapshots: name a snapshot with --snapshot"
            );
            let advice = "Paths begin at the root of the file system: see --list";
            let (name, path_len) = (Bytes::copy_from_slice(name), path.len());
            path.extend(["/", &shown(&name)]);
            file = lookup(files, file.ino, &name).map_err(|why| {
                anyhow!("cannot find {path} in {}: {why}. {advice}", files.title())
            })?;
            last = Some((name, path_len));
        }
        let only = last.filter(|_| !inside || file.kind != FileType::Directory);
        let (rest, path_len) = match only {
            Some((name, path_len)) => {
                let found = Box::new(iter::once(Ok((name, Some(file.ino)))));
                (Names { found, loss: None }, path_len)
            }
            None => (names(files, file.ino)?, path.len()),
        };
        let levels = vec![Level { directory: None, ino: file.ino, rest, path_len }];
        Ok(Self { files, levels, entered: Scratch::new(), path })
    }

    /// Goes on in the directory of the last step, if `prepare` succeeds.
    pub(super) fn enter(
        &mut self,
        directory: Entry,
        prepare: impl FnOnce(Ino) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let ino = directory.file.ino;
        let is_new = ino != ROOT && self.entered.insert(&ino.0.to_be_bytes())?;
        ensure!(is_new, "this directory has two names, which no cluster allows");
        let rest = names(self.files, ino)?;
        prepare(ino)?;
        self.levels.push(Level {
            directory: Some(directory),
            ino,
            rest,
            path_len: self.path.len(),
        });
        Ok(())
    }

    /// The entered directory that has the name of the last step.
    pub(super) fn parent(&self) -> Option<Ino> {
        Some(self.levels.last()?.directory.as_ref()?.file.ino)
    }

    /// Only finishes the directories that were entered.
    pub(super) fn stop(&mut self) {
        self.levels.iter_mut().for_each(|level| level.rest.found = Box::new(iter::empty()));
    }

    fn step(&self, parent: Ino, (name, ino): Named) -> anyhow::Result<Step> {
        let is_special = matches!(&name[..], b"" | b"." | b"..");
        let is_name = !is_special && !name.iter().any(|byte| matches!(byte, 0 | b'/'));
        ensure!(is_name, "no cluster allows the name \"{}\"", shown(&name));
        let file = match ino {
            Some(ino) => self.files.attributes(ino)?,
            None => self.files.lookup(parent, name.clone())?,
        };
        let entry = Entry { name, file };
        let is_directory = entry.file.kind == FileType::Directory;
        Ok(if is_directory { Step::Directory(entry) } else { Step::File(entry) })
    }
}

impl Iterator for Walk<'_> {
    /// An error is about one name: the walk can go on.
    type Item = anyhow::Result<Step>;

    fn next(&mut self) -> Option<Self::Item> {
        let level = self.levels.last_mut()?;
        self.path.truncate(level.path_len);
        if let Some(loss) = level.rest.loss.take() {
            self.path.push('/');
            return Some(Err(loss));
        }
        let parent = level.ino;
        let (name, ino) = match level.rest.found.next() {
            Some(Ok(next)) => next,
            Some(Err(error)) => return Some(Err(error.into())),
            None => return Some(Ok(Step::Finished(self.levels.pop()?.directory?))),
        };
        self.path.extend(["/", &shown(&name)]);
        Some(self.step(parent, (name, ino)))
    }
}
