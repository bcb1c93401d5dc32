//! A request of the kernel with the files that it names, for the log of failed calls.

use std::ffi::OsStr;
use std::ops::Deref;
use std::os::unix::ffi::OsStrExt as _;

use bftfs_fs::Ino;
use bytes::Bytes;
use fuser::{FileHandle, INodeNo, Request};

use super::replies::{number, process};
use crate::calls::Attempt;
use crate::stats::Kind;

/// It only borrows, so that a mount without that log copies nothing.
pub(super) struct Asked<'a> {
    request: &'a Request,
    file: (INodeNo, Option<&'a OsStr>),
    target: Option<(INodeNo, &'a OsStr)>,
    handle: Option<FileHandle>,
}

impl<'a> Asked<'a> {
    pub(super) fn of(request: &'a Request, ino: INodeNo, handle: Option<FileHandle>) -> Self {
        Self { request, file: (ino, None), target: None, handle }
    }

    pub(super) fn named(request: &'a Request, parent: INodeNo, name: &'a OsStr) -> Self {
        Self { request, file: (parent, Some(name)), target: None, handle: None }
    }

    /// With the new name of a rename or link.
    pub(super) fn to(self, parent: INodeNo, name: &'a OsStr) -> Self {
        Self { target: Some((parent, name)), ..self }
    }

    pub(super) fn attempt(&self, kind: Kind) -> Attempt {
        let target = self.target.map(|(parent, name)| (parent, Some(name)));
        let files = [self.file].into_iter().chain(target).map(|(node, name)| {
            (Ino(number(node)), name.map(|name| Bytes::copy_from_slice(name.as_bytes())))
        });
        let handle = self.handle.map(|handle| handle.0);
        Attempt { kind, process: process(self.request), files: files.collect(), handle }
    }
}

impl Deref for Asked<'_> {
    type Target = Request;

    fn deref(&self) -> &Request {
        self.request
    }
}
