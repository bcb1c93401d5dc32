//! From paths to files, as `path_resolution(7)` says.

use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use bftfs_fs::{Attributes, Errno, FileType, Ino, Operation, ROOT, Response, access};
use bytes::Bytes;

use super::{Cause, Files, TOUCH};

/// The most symbolic links that one path leads through, as on Linux.
const LINKS_MAX: u32 = 40;
/// The longest path, in bytes, as on Linux.
const PATH_BYTES_MAX: usize = 4095;

/// A directory, and a name in it.
type Name = (Ino, Bytes);

pub(super) fn is_dots(name: &[u8]) -> bool {
    name == b"." || name == b".."
}

/// Where a path leads, without its last name being looked up.
pub(super) struct Place {
    directory: Ino,
    /// `None` for the directory itself: the path is the root, or ends in `.` or `..`.
    name: Option<Bytes>,
    /// A slash follows the name, so it must be that of a directory.
    pub(super) is_slashed: bool,
}

impl Place {
    /// The directory and the name in it, or else this error.
    pub(super) fn named(self, errno: Errno) -> Result<Name, Cause> {
        Ok((self.directory, self.name.ok_or(errno)?))
    }
}

/// The resolution of one path.
struct Walk<'a> {
    files: &'a Files,
    /// The directories from the root, which is not among them, down to the present one.
    way: Vec<Ino>,
    links: u32,
}

impl Files {
    /// The place of the last name of a path, even if that is a symbolic link.
    pub(super) fn place(&self, path: &Path) -> Result<Place, Cause> {
        Walk::new(self).place(path.as_os_str().as_bytes())
    }

    /// The directory and name of the file that a path leads to, or would if it were created, and
    /// that file if it exists. EINVAL for a pipe, a socket or a device.
    pub(super) fn place_of_file(&self, path: &Path) -> Result<(Name, Option<Attributes>), Cause> {
        let mut walk = Walk::new(self);
        let place = walk.place(path.as_os_str().as_bytes())?;
        let (place, found) = walk.follow(place, Self::look_up)?;
        if found.is_some_and(|it| !matches!(it.kind, FileType::Regular | FileType::Directory)) {
            return Err(Errno::EINVAL.into());
        }
        if place.is_slashed {
            return Err(Errno::EISDIR.into());
        }
        Ok((place.named(Errno::EISDIR)?, found))
    }

    /// The directory and a name that has to be free. A symbolic link there is not followed.
    pub(super) fn place_of_new_file(&self, path: &Path) -> Result<Name, Cause> {
        let place = self.place(path)?;
        if place.is_slashed { Err(Errno::EISDIR.into()) } else { place.named(Errno::EEXIST) }
    }

    /// The file that a path leads to.
    pub(super) fn find(&self, path: &Path) -> Result<Attributes, Cause> {
        let mut walk = Walk::new(self);
        let place = walk.place(path.as_os_str().as_bytes())?;
        let (place, found) = walk.follow(place, Self::look_up)?;
        let found = match place.name {
            Some(_) => found.ok_or(Errno::ENOENT)?,
            None => self.attributes(Operation::Getattr { ino: place.directory })?,
        };
        let fits = !place.is_slashed || found.kind == FileType::Directory;
        if fits { Ok(found) } else { Err(Errno::ENOTDIR.into()) }
    }
}

impl<'a> Walk<'a> {
    fn new(files: &'a Files) -> Self {
        Self { files, way: Vec::new(), links: 0 }
    }

    fn here(&self) -> Ino {
        self.way.last().copied().unwrap_or(ROOT)
    }

    /// Goes to the directory that has the last name of a path.
    fn place(&mut self, path: &[u8]) -> Result<Place, Cause> {
        match path {
            [] => return Err(Errno::ENOENT.into()),
            _ if path.len() > PATH_BYTES_MAX => return Err(Errno::ENAMETOOLONG.into()),
            [b'/', ..] => self.way.clear(),
            _ => {}
        }
        let mut names = path.split(|byte| *byte == b'/').filter(|name| !name.is_empty()).peekable();
        while let Some(name) = names.next() {
            let (directory, is_slashed) = (self.here(), path.ends_with(b"/"));
            if is_dots(name) {
                self.files.ask(Operation::Access { ino: directory, mask: access::EXECUTE })?;
                self.way.pop_if(|_| name == b"..");
                continue;
            }
            let place = Place { directory, name: Some(Bytes::copy_from_slice(name)), is_slashed };
            if names.peek().is_none() {
                return Ok(place);
            }
            self.enter(place)?;
        }
        Ok(Place { directory: self.here(), name: None, is_slashed: false })
    }

    fn enter(&mut self, place: Place) -> Result<(), Cause> {
        let (place, found) = self.follow(place, Files::resolve)?;
        if place.name.is_some() {
            let found = found.ok_or(Errno::ENOENT)?;
            if found.kind != FileType::Directory {
                return Err(Errno::ENOTDIR.into());
            }
            self.way.push(found.ino);
        }
        Ok(())
    }

    /// Follows symbolic links. Returns the place where they end, and the file with its name.
    fn follow(
        &mut self,
        mut place: Place,
        look_up: fn(&Files, Ino, &Bytes) -> Result<Attributes, Cause>,
    ) -> Result<(Place, Option<Attributes>), Cause> {
        loop {
            let Some(name) = &place.name else { return Ok((place, None)) };
            let ino = match look_up(self.files, place.directory, name) {
                Ok(found) if found.kind == FileType::Symlink => found.ino,
                Ok(found) => return Ok((place, Some(found))),
                Err(Cause::Refused(Errno::ENOENT)) => return Ok((place, None)),
                Err(cause) => return Err(cause),
            };
            self.links += 1;
            if self.links > LINKS_MAX {
                return Err(Errno::ELOOP.into());
            }
            match self.files.ask(Operation::Readlink { ino, touch: TOUCH }) {
                Ok(Response::Target(target)) => {
                    let next = self.place(&target)?;
                    place = Place { is_slashed: place.is_slashed || next.is_slashed, ..next };
                }
                Ok(_) => return Err(Cause::Unexpected),
                // It was replaced after its lookup.
                Err(Cause::Refused(Errno::ESTALE)) => {}
                Err(cause) => return Err(cause),
            }
        }
    }
}
