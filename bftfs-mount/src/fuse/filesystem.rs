//! The requests of the kernel, one method for each.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::{Instant, SystemTime};

use bftfs_fs::{Attributes, Ino, masked};
use fuser::{
    AccessFlags, BsdFileFlags, CopyFileRangeFlags, Errno, FileHandle, Filesystem, FopenFlags,
    INodeNo, KernelConfig, LockOwner, OpenFlags, RenameFlags, ReplyAttr, ReplyCreate, ReplyData,
    ReplyDirectory, ReplyDirectoryPlus, ReplyEmpty, ReplyEntry, ReplyLock, ReplyLseek, ReplyOpen,
    ReplyStatfs, ReplyWrite, ReplyXattr, Request, TimeOrNow, WriteFlags,
};

use super::replies::{self, process};
use super::{Extent, FILE_FLAGS, Fuse, GENERATION, NOT_KEPT, configure, convert};
use crate::calls::{Listing, WriteTo};
use crate::session::{Backend, Error};
use crate::stats::Kind;

impl<C: Backend> Filesystem for Fuse<C> {
    fn init(&mut self, _request: &Request, config: &mut KernelConfig) -> io::Result<()> {
        configure(config, self.volume.policy());
        Ok(())
    }

    fn destroy(&mut self) {
        if let Some(ended) = self.ended.take() {
            ended();
        }
    }

    fn lookup(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let (kernel, volume) = (self.kernel.clone(), self.volume.clone());
        let answer = move |result: Result<Attributes, Errno>| match result {
            Ok(attributes) => replies::entry(&volume, reply, &attributes),
            Err(errno) => reply.error(kernel.keep_mounts(errno)),
        };
        let call = self.call(request, Kind::Lookup, answer);
        self.volume.lookup(process(request), parent.0, name.as_bytes(), call);
    }

    fn forget(&self, _request: &Request, ino: INodeNo, nlookup: u64) {
        self.volume.known().forget(Ino(ino.0), nlookup);
        self.stats.note(Kind::Forget, Instant::now(), false);
    }

    fn getattr(&self, request: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        self.volume.getattr(process(request), ino.0, self.attr(request, Kind::Getattr, reply));
    }

    fn setattr(
        &self,
        request: &Request,
        ino: INodeNo,
        mode: Option<u32>,
        uid: Option<u32>,
        gid: Option<u32>,
        size: Option<u64>,
        atime: Option<TimeOrNow>,
        mtime: Option<TimeOrNow>,
        _ctime: Option<SystemTime>,
        handle: Option<FileHandle>,
        _crtime: Option<SystemTime>,
        _chgtime: Option<SystemTime>,
        _bkuptime: Option<SystemTime>,
        _flags: Option<BsdFileFlags>,
        reply: ReplyAttr,
    ) {
        let call = self.attr(request, Kind::Setattr, reply);
        let changes = convert::changes(mode, uid, gid, size, atime, mtime);
        let (volume, who, handle) = (self.volume.clone(), process(request), handle.map(|h| h.0));
        let set = move || volume.setattr(who, ino.0, handle, changes, call);
        // Pages that a mapping changed before must be written first, or they would undo this. The
        // kernel writes nothing back while it truncates a file.
        if size.is_none() && self.volume.is_mapped(ino.0) {
            self.kernel.write_back(ino, set);
        } else {
            set();
        }
    }

    fn readlink(&self, request: &Request, ino: INodeNo, reply: ReplyData) {
        self.volume.readlink(process(request), ino.0, self.data(request, Kind::Readlink, reply));
    }

    fn mknod(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: u32,
        umask: u32,
        rdev: u32,
        reply: ReplyEntry,
    ) {
        let call = self.entry(request, Kind::Mknod, reply);
        let mode = masked(mode, umask);
        self.volume.mknod(process(request), parent.0, name.as_bytes(), mode, rdev, call);
    }

    fn mkdir(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: u32,
        umask: u32,
        reply: ReplyEntry,
    ) {
        let call = self.entry(request, Kind::Mkdir, reply);
        let mode = masked(mode, umask);
        self.volume.mkdir(process(request), parent.0, name.as_bytes(), mode, call);
    }

    fn unlink(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let call = self.empty(request, Kind::Unlink, reply);
        self.volume.unlink(process(request), parent.0, name.as_bytes(), call);
    }

    fn rmdir(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let call = self.empty(request, Kind::Rmdir, reply);
        self.volume.rmdir(process(request), parent.0, name.as_bytes(), call);
    }

    fn symlink(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        target: &Path,
        reply: ReplyEntry,
    ) {
        let call = self.entry(request, Kind::Symlink, reply);
        let target = target.as_os_str().as_bytes();
        self.volume.symlink(process(request), parent.0, name.as_bytes(), target, call);
    }

    fn rename(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        new_parent: INodeNo,
        new_name: &OsStr,
        flags: RenameFlags,
        reply: ReplyEmpty,
    ) {
        let call = self.empty(request, Kind::Rename, reply);
        let from = (parent.0, name.as_bytes());
        let to = (new_parent.0, new_name.as_bytes());
        self.volume.rename(process(request), from, to, flags.bits(), call);
    }

    fn link(
        &self,
        request: &Request,
        ino: INodeNo,
        new_parent: INodeNo,
        new_name: &OsStr,
        reply: ReplyEntry,
    ) {
        let call = self.entry(request, Kind::Link, reply);
        self.volume.link(process(request), ino.0, new_parent.0, new_name.as_bytes(), call);
    }

    fn open(&self, request: &Request, ino: INodeNo, flags: OpenFlags, reply: ReplyOpen) {
        let volume = self.volume.clone();
        let call = self
            .opened(request, Kind::Open, FILE_FLAGS, reply)
            .if_killed(move |handle| volume.release(handle));
        self.volume.open(process(request), ino.0, convert::open_how(flags), call);
    }

    fn create(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: u32,
        umask: u32,
        flags: i32,
        reply: ReplyCreate,
    ) {
        let reply = move |result: Result<(Attributes, u64), _>| match result {
            Ok((attributes, handle)) => {
                let attributes = convert::attributes(&attributes);
                reply.created(&NOT_KEPT, &attributes, GENERATION, FileHandle(handle), FILE_FLAGS);
            }
            Err(errno) => reply.error(errno),
        };
        let volume = self.volume.clone();
        let call = self
            .call(request, Kind::Create, reply)
            .if_killed(move |(_, handle)| volume.release(handle));
        let how = convert::open_how(OpenFlags(flags));
        let mode = masked(mode, umask);
        self.volume.create(process(request), parent.0, name.as_bytes(), mode, how, call);
    }

    fn read(
        &self,
        request: &Request,
        _ino: INodeNo,
        handle: FileHandle,
        offset: u64,
        size: u32,
        _flags: OpenFlags,
        owner: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let call = self.data(request, Kind::Read, reply);
        // A read for the page cache has no lock owner.
        if owner.is_some() {
            self.volume.read(handle.0, offset, size, call);
        } else {
            self.volume.read_pages(handle.0, offset, size, call);
        }
    }

    fn write(
        &self,
        request: &Request,
        ino: INodeNo,
        handle: FileHandle,
        offset: u64,
        data: &[u8],
        write_flags: WriteFlags,
        flags: OpenFlags,
        _owner: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let to = convert::write_to(offset, flags, write_flags);
        let mut started = None;
        if matches!(to, WriteTo::Mapping(_)) {
            let extent = Extent { ino: Ino(ino.0), handle: handle.0, offset, data: data.to_vec() };
            let Some(ticket) = self.kernel.last_pages.write_starts(extent) else {
                return reply.error(Errno::ENOTCONN);
            };
            started = Some((self.kernel.last_pages.clone(), ticket));
        }
        let (volume, who) = (self.volume.clone(), process(request));
        let call = self.call(request, Kind::Write, move |result: Result<u32, _>| {
            if let Some((last_pages, ticket)) = started {
                last_pages.write_ends(ticket, result.is_ok());
            }
            match result {
                Ok(written) => {
                    volume.follow_kernel(ino.0, |pages| pages.written(offset + u64::from(written)));
                    reply.written(written);
                }
                Err(errno) => {
                    volume.write_failed(handle.0, who);
                    reply.error(errno);
                }
            }
        });
        if convert::is_synced(flags) {
            self.volume.write_synced(handle.0, to, data, call);
        } else {
            self.volume.write(handle.0, to, data, call);
        }
    }

    fn flush(
        &self,
        request: &Request,
        ino: INodeNo,
        handle: FileHandle,
        owner: LockOwner,
        reply: ReplyEmpty,
    ) {
        // Closing a file sends no data. It releases the locks of the process, and reports losses.
        // At the end, locks cover the last pages until the session is closed.
        let call = self.empty(request, Kind::Flush, reply);
        if !self.kernel.last_pages.is_ending() {
            self.volume.flush(ino.0, handle.0, owner.0, call);
        }
    }

    fn getlk(
        &self,
        request: &Request,
        _ino: INodeNo,
        handle: FileHandle,
        owner: LockOwner,
        start: u64,
        end: u64,
        kind: i32,
        pid: u32,
        reply: ReplyLock,
    ) {
        let call = self.call(request, Kind::Getlk, move |result| match result {
            Ok(found) => convert::conflict(reply, found),
            Err(errno) => reply.error(errno),
        });
        match convert::lock(owner, (start, end), kind, pid) {
            Some(lock) => self.volume.get_lock(handle.0, lock, call),
            None => call.finish(Err(Error::INVAL)),
        }
    }

    fn setlk(
        &self,
        request: &Request,
        _ino: INodeNo,
        handle: FileHandle,
        owner: LockOwner,
        start: u64,
        end: u64,
        kind: i32,
        pid: u32,
        wait: bool,
        reply: ReplyEmpty,
    ) {
        let call = self.empty(request, Kind::Setlk, reply);
        match convert::lock(owner, (start, end), kind, pid) {
            Some(_) if self.kernel.last_pages.is_ending() => {}
            Some(lock) => self.volume.set_lock(process(request), handle.0, lock, wait, call),
            None => call.finish(Err(Error::INVAL)),
        }
    }

    fn release(
        &self,
        request: &Request,
        _ino: INodeNo,
        handle: FileHandle,
        _flags: OpenFlags,
        _owner: Option<LockOwner>,
        _flush: bool,
        reply: ReplyEmpty,
    ) {
        // The last pages are written through it.
        if !self.kernel.last_pages.is_ending() {
            self.volume.release(handle.0);
        }
        self.empty(request, Kind::Release, reply).finish(Ok(()));
    }

    fn fsync(
        &self,
        request: &Request,
        _ino: INodeNo,
        handle: FileHandle,
        _data_only: bool,
        reply: ReplyEmpty,
    ) {
        self.volume.fsync(handle.0, self.empty(request, Kind::Fsync, reply));
    }

    fn opendir(&self, request: &Request, ino: INodeNo, _flags: OpenFlags, reply: ReplyOpen) {
        let volume = self.volume.clone();
        let call = self
            .opened(request, Kind::Opendir, FopenFlags::empty(), reply)
            .if_killed(move |handle| volume.releasedir(handle));
        self.volume.opendir(process(request), ino.0, call);
    }

    fn readdir(
        &self,
        request: &Request,
        _ino: INodeNo,
        handle: FileHandle,
        offset: u64,
        mut reply: ReplyDirectory,
    ) {
        let call =
            self.call(request, Kind::Readdir, move |result: Result<Listing, _>| match result {
                Ok(listing) => {
                    convert::fill(&mut reply, listing.entries());
                    reply.ok();
                }
                Err(errno) => reply.error(errno),
            });
        self.volume.readdir(handle.0, offset, call);
    }

    fn readdirplus(
        &self,
        request: &Request,
        _ino: INodeNo,
        handle: FileHandle,
        offset: u64,
        mut reply: ReplyDirectoryPlus,
    ) {
        let call =
            self.call(request, Kind::Readdirplus, move |result: Result<Listing, _>| match result {
                Ok(listing) => {
                    convert::fill_plus(&mut reply, listing.entries());
                    reply.ok();
                }
                Err(errno) => reply.error(errno),
            });
        self.volume.readdir(handle.0, offset, call);
    }

    fn releasedir(
        &self,
        request: &Request,
        _ino: INodeNo,
        handle: FileHandle,
        _flags: OpenFlags,
        reply: ReplyEmpty,
    ) {
        self.volume.releasedir(handle.0);
        self.empty(request, Kind::Releasedir, reply).finish(Ok(()));
    }

    fn fsyncdir(
        &self,
        request: &Request,
        _ino: INodeNo,
        handle: FileHandle,
        _data_only: bool,
        reply: ReplyEmpty,
    ) {
        self.volume.fsync(handle.0, self.empty(request, Kind::Fsyncdir, reply));
    }

    fn statfs(&self, request: &Request, _ino: INodeNo, reply: ReplyStatfs) {
        let call = self.call(request, Kind::Statfs, move |result| match result {
            Ok(capacity) => convert::statfs(reply, &capacity),
            Err(errno) => reply.error(errno),
        });
        self.volume.statfs(process(request), call);
    }

    fn access(&self, request: &Request, ino: INodeNo, mask: AccessFlags, reply: ReplyEmpty) {
        let call = self.empty(request, Kind::Access, reply);
        self.volume.access(process(request), ino.0, convert::mask(mask), call);
    }

    fn setxattr(
        &self,
        request: &Request,
        ino: INodeNo,
        name: &OsStr,
        value: &[u8],
        flags: i32,
        _position: u32,
        reply: ReplyEmpty,
    ) {
        let call = self.empty(request, Kind::Setxattr, reply);
        match convert::xattr_mode(flags) {
            Ok(mode) => {
                let name = name.as_bytes();
                self.volume.setxattr(process(request), ino.0, name, value, mode, call);
            }
            Err(error) => call.finish(Err(error)),
        }
    }

    fn getxattr(
        &self,
        request: &Request,
        ino: INodeNo,
        name: &OsStr,
        size: u32,
        reply: ReplyXattr,
    ) {
        let call = self.xattr(request, Kind::Getxattr, size, reply);
        self.volume.getxattr(process(request), ino.0, name.as_bytes(), call);
    }

    fn listxattr(&self, request: &Request, ino: INodeNo, size: u32, reply: ReplyXattr) {
        let call = self.xattr(request, Kind::Listxattr, size, reply);
        self.volume.listxattr(process(request), ino.0, call);
    }

    fn removexattr(&self, request: &Request, ino: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let call = self.empty(request, Kind::Removexattr, reply);
        self.volume.removexattr(process(request), ino.0, name.as_bytes(), call);
    }

    fn lseek(
        &self,
        request: &Request,
        _ino: INodeNo,
        handle: FileHandle,
        offset: i64,
        whence: i32,
        reply: ReplyLseek,
    ) {
        let call = self.call(request, Kind::Lseek, move |result: Result<u64, _>| match result {
            Ok(found) => reply.offset(i64::try_from(found).unwrap_or(i64::MAX)),
            Err(errno) => reply.error(errno),
        });
        match convert::seek(offset, whence) {
            Ok((offset, sought)) => self.volume.seek(handle.0, offset, sought, call),
            Err(error) => call.finish(Err(error)),
        }
    }

    fn fallocate(
        &self,
        request: &Request,
        ino: INodeNo,
        handle: FileHandle,
        offset: u64,
        length: u64,
        mode: i32,
        reply: ReplyEmpty,
    ) {
        let (volume, how) = (self.volume.clone(), convert::allocation(mode));
        let call = self.call(request, Kind::Fallocate, move |result| match result {
            Ok(()) => {
                if let Ok(how) = how {
                    let range = offset..offset.saturating_add(length);
                    volume.follow_kernel(ino.0, |pages| pages.allocated(range, how));
                }
                reply.ok();
            }
            Err(errno) => reply.error(errno),
        });
        match how {
            Ok(how) => self.volume.allocate(handle.0, offset, length, how, call),
            Err(error) => call.finish(Err(error)),
        }
    }

    fn copy_file_range(
        &self,
        request: &Request,
        ino_in: INodeNo,
        handle_in: FileHandle,
        offset_in: u64,
        ino_out: INodeNo,
        handle_out: FileHandle,
        offset_out: u64,
        length: u64,
        flags: CopyFileRangeFlags,
        reply: ReplyWrite,
    ) {
        let (volume, kernel) = (self.volume.clone(), self.kernel.clone());
        let call =
            self.call(request, Kind::CopyFileRange, move |result: Result<u32, _>| match result {
                Ok(written) => {
                    let end = offset_out + u64::from(written);
                    volume.follow_kernel(ino_out.0, |pages| pages.written(end));
                    reply.written(written);
                }
                // The kernel copies by itself, from pages that may be old. Those of a mapping stay:
                // a read into one may be under way.
                Err(errno)
                    if errno.code() == Errno::EXDEV.code() && !volume.is_mapped(ino_in.0) =>
                {
                    kernel.write_back(ino_in, move || reply.error(errno));
                }
                Err(errno) => reply.error(errno),
            });
        if flags.bits() != 0 {
            return call.finish(Err(Error::INVAL));
        }
        let (from, to) = ((handle_in.0, offset_in), (handle_out.0, offset_out));
        self.volume.copy(from, to, length, call);
    }
}
