//! The mount's own system calls on its open files (decision 0066).
//!
//! No notification writes pages back without dropping them, and none lowers a size. An fsync and a
//! stat do. The mount knows no path of an open file, so a thread that *visits* one finds it in the
//! root, under a name that exists only for that thread.
//!
//! A visit can wait for the locks of the root and of the file, whose holders may wait for a check.
//! So no check waits for a visit.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bftfs_fs::ROOT;
use fuser::{
    Errno, FileAttr, FileHandle, FopenFlags, INodeNo, ReplyAttr, ReplyEntry, ReplyOpen, Request,
};
use parking_lot::Mutex;
use rustix::fs::{AtFlags, CWD, Mode, OFlags, StatxFlags, fsync, open, statx};

use super::{ALL, READ_PATIENCE, Refresher, descriptors};
use crate::fuse::{Fuse, GENERATION, convert};
use crate::session::Error;
use crate::session::refresh::Refresh;

/// The handle of each file that a visit opens. The volume knows nothing of it.
pub(in crate::fuse) const VISITOR: FileHandle = FileHandle(u64::MAX);
/// How often to stat a file whose attributes the kernel ignores, because other replies cross them.
const STATS_MAX: usize = 3;

/// The visits that are under way, by thread.
#[derive(Debug, Default)]
pub(super) struct Visits(Arc<Mutex<HashMap<u32, Visit>>>);

#[derive(Clone, Debug)]
pub(in crate::fuse) struct Visit {
    file: Arc<Refresh>,
    /// The kernel is to get the present attributes. It drops all pages if the size is new.
    is_stat: bool,
}

impl Visit {
    fn name(&self) -> String {
        format!(".bftfs-inode-{}", self.file.ino.0)
    }
}

impl Refresher {
    /// Calls `call` with a path of a file. Only for a thread that serves nothing.
    fn visit<T: Send + 'static>(
        &self,
        (file, is_stat): (&Arc<Refresh>, bool),
        call: impl FnOnce(&Path) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let visit = Visit { file: Arc::clone(file), is_stat };
        let is_open = self.volume.mapped().size(file).is_some();
        let point = self.kernel.point().filter(|_| is_open && !self.kernel.last_pages.is_ending());
        let path = point.ok_or(Error::NOENT)?.join(visit.name());
        let visits = Arc::clone(&self.visits.0);
        let result = self.kernel.own_call(move || {
            let thread = rustix::thread::gettid().as_raw_pid().cast_unsigned();
            visits.lock().insert(thread, visit);
            let result = call(&path);
            visits.lock().remove(&thread);
            result
        });
        result.unwrap_or(Err(Error::AGAIN))
    }

    /// Writes back all mappings that other mounts may use. Only for a thread that serves nothing.
    pub(in crate::fuse) fn write_mappings(&self) {
        for file in self.volume.mapped().exposed() {
            let visiting = file.visiting.lock();
            let opener = file.lock().opener;
            let (kernel, visited) = (self.kernel.clone(), Arc::clone(&file));
            let written = self.visit((&file, false), move |path| {
                if descriptors::is_leased(&kernel, visited.ino, opener) {
                    return Err(Error::AGAIN);
                }
                let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
                let descriptor = open(path, flags, Mode::empty())?;
                // After an error, even an earlier one, it has not waited for all pages.
                fsync(&descriptor).or_else(|error| {
                    visited.lock().taken_error = Some(error);
                    fsync(&descriptor)
                })
            });
            drop(visiting);
            // Perhaps the mount point is covered, or the file is leased or unreadable.
            if written.is_err() && !self.kernel.last_pages.is_ending() {
                self.drop_pages(&file, [ALL], READ_PATIENCE);
            }
        }
    }

    /// Mends the kernel's size of a file if it is in doubt. Only for a thread that serves nothing.
    pub(super) fn mend_size(&self, file: &Arc<Refresh>) -> Result<(), Error> {
        let _visiting = file.visiting.lock();
        let Some(found) = file.lock().untold_size else { return Ok(()) };
        let size = |how: AtFlags| {
            let stat = move |path: &Path| statx(CWD, path, how, StatxFlags::SIZE);
            self.visit((file, how == AtFlags::STATX_FORCE_SYNC), stat).map(|it| it.stx_size)
        };
        let mut present = found;
        for _ in 0..STATS_MAX {
            let before = self.volume.mapped().size(file).ok_or(Error::NOENT)?;
            if size(AtFlags::STATX_DONT_SYNC)? == present {
                self.volume.follow_kernel(file.ino.0, |pages| {
                    if (pages.size.cuts, pages.size.told) == (before.cuts, before.told) {
                        pages.written(present);
                    }
                });
                file.lock().untold_size.take_if(|size| *size == found);
                return Ok(());
            }
            present = size(AtFlags::STATX_FORCE_SYNC)?;
        }
        // The next tick tries again.
        file.lock().watch = None;
        Ok(())
    }
}

impl Fuse {
    fn visit_by(&self, request: &Request) -> Option<Visit> {
        self.refresher.visits.0.lock().get(&request.pid()).cloned()
    }

    /// The visit that looks for this name.
    pub(in crate::fuse) fn visit_to(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
    ) -> Option<Visit> {
        let visit = (parent.0 == ROOT.0).then(|| self.visit_by(request)).flatten();
        visit.filter(|visit| *name == *visit.name())
    }

    /// The visit that asks about this file, unless it wants the usual answer.
    pub(in crate::fuse) fn visit_of(&self, request: &Request, node: INodeNo) -> Option<Visit> {
        self.visit_by(request).filter(|visit| visit.file.ino.0 == node.0 && !visit.is_stat)
    }

    /// Attributes for the reply to a visit. The kernel will ignore them.
    fn void_attributes(&self, Visit { file, .. }: &Visit) -> Option<FileAttr> {
        let _notifying = file.notifying();
        let is_void = self.kernel.expire(INodeNo(file.ino.0));
        is_void.then(|| convert::attributes(&self.volume.ids().shown(&file.opened)))
    }

    pub(in crate::fuse) fn find_visited(&self, visit: &Visit, reply: ReplyEntry) {
        match self.void_attributes(visit) {
            Some(void) => {
                reply.entry_with_ttls(&Duration::ZERO, &Duration::ZERO, &void, GENERATION);
            }
            None => reply.error(Errno::ENOENT),
        }
    }

    pub(in crate::fuse) fn stat_visited(&self, visit: &Visit, reply: ReplyAttr) {
        match self.void_attributes(visit) {
            Some(void) => reply.attr(&Duration::ZERO, &void),
            None => reply.error(Errno::ENOENT),
        }
    }
}

pub(in crate::fuse) fn open_visited(reply: ReplyOpen) {
    let flags = FopenFlags::FOPEN_KEEP_CACHE | FopenFlags::FOPEN_DIRECT_IO;
    reply.opened(VISITOR, flags | FopenFlags::FOPEN_NOFLUSH);
}
