//! The requests of the kernel, one method for each.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::Instant;

use bftfs_fs::{Attributes, Ino, LockClass};
use fuser::{
    AccessFlags, CopyFileRangeFlags, Errno, FallocateFlags, FileHandle, FileType, Filesystem,
    FopenFlags, INodeNo, KernelConfig, LockOwner, LockType, Mode, OpenFlags, Owner, RenameFlags,
    ReplyAttr, ReplyCopyFileRange, ReplyCreate, ReplyData, ReplyDirectory, ReplyEmpty, ReplyEntry,
    ReplyLock, ReplyLseek, ReplyOpen, ReplyStatfs, ReplyStatx, ReplyWrite, ReplyXattr, Request,
    RequestId, SecurityContext, SetAttr, StatxMask, Whence, WriteFlags, XattrFlags,
};

use super::asked::Asked;
use super::indexes::is_index;
use super::page_cache::PageCache;
use super::refresh::{VISITOR, open_visited};
use super::replies::{self, number, place, process};
use super::{Fuse, configure, convert};
use crate::calls::{Listing, Node, OpenHow};
use crate::ids::is_acl;
use crate::session::Error;
use crate::stats::Kind;

impl Filesystem for Fuse {
    fn init(&mut self, _request: &Request, config: &mut KernelConfig) -> io::Result<()> {
        configure(config, self.volume.policy(), self.snapshots.keep_all());
        self.page_cache = PageCache::negotiate(config, self.volume.policy());
        Ok(())
    }

    fn destroy(&self) {
        self.kernel.snapshots.end();
        let ended = self.ended.lock().take();
        ended.into_iter().for_each(|ended| ended());
    }

    fn interrupt(&self, _request: &Request, interrupted: RequestId) -> Result<(), Errno> {
        self.interrupts.raise(interrupted);
        Ok(())
    }

    fn lookup(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        if let Some(visit) = self.visit_to(request, parent, name) {
            return self.find_visited(&visit, reply);
        }
        let request = &Asked::named(request, parent, name);
        let (kernel, volume) = (self.kernel.clone(), self.volume.clone());
        let indexes = is_index(name.as_bytes()).then(|| self.indexes.clone());
        let (place, asked) = (place(parent, name), Instant::now());
        let (sought, lifetime) = (place.clone(), self.snapshots.name_lifetime(&place));
        let answer = move |result: Result<Attributes, Errno>| match result {
            Ok(attributes) => {
                indexes.inspect(|indexes| indexes.found(attributes.ino));
                replies::entry(&volume, reply, (place, lifetime), &attributes, asked);
            }
            Err(errno) => {
                if errno.code() == Errno::ENOENT.code() {
                    volume.attribute_cache().removed(&place);
                }
                reply.error(kernel.keep_mounts(volume.known(), &place, errno));
            }
        };
        let call = self.sizing(self.call(request, Kind::Lookup, answer));
        let call = self.keeping_mounts(process(request), sought, asked, call);
        self.volume.resolve(process(request), number(parent), name.as_bytes(), call);
    }

    fn forget(&self, _request: &Request, ino: INodeNo, nlookup: u64) {
        self.volume.known().forget(Node(ino.0), nlookup);
        self.volume.attribute_cache().forget(Ino(number(ino)), nlookup);
        if let Some(mut paths) = self.volume.paths() {
            paths.forget(Ino(number(ino)), nlookup);
        }
        self.indexes.forget(Ino(ino.0), nlookup);
        self.stats.note(Kind::Forget, Instant::now(), false);
    }

    fn getattr(&self, request: &Request, ino: INodeNo, of: Option<FileHandle>, reply: ReplyAttr) {
        if let Some(visit) = self.visit_of(request, ino) {
            return self.stat_visited(&visit, reply);
        }
        let request = &Asked::of(request, ino, of);
        let covered = self.snapshots.covering(process(request), ino);
        let call = |asked| {
            let call =
                self.stating(ino, self.attr(request, Kind::Getattr, (asked, covered), reply));
            match of {
                Some(FileHandle(handle)) => self.snapshots.before_read((ino, handle), call),
                None => call,
            }
        };
        // A read from the page cache asks for nothing else.
        if of.is_some_and(|handle| self.volume.has_unusable_pages(handle.0)) {
            return call(Instant::now()).finish(Err(Error::IO));
        }
        self.stat(process(request), ino, call);
    }

    fn statx(
        &self,
        request: &Request,
        ino: INodeNo,
        _handle: Option<FileHandle>,
        _mask: StatxMask,
        reply: ReplyStatx,
    ) {
        let request = &Asked::of(request, ino, None);
        let covered = self.snapshots.covering(process(request), ino);
        let call = |asked| self.stating(ino, self.statx_of(request, (asked, covered), reply));
        self.stat(process(request), ino, call);
    }

    fn setattr(
        &self,
        request: &Request,
        ino: INodeNo,
        changes: SetAttr,
        handle: Option<FileHandle>,
        _kill_suid_gid: bool,
        reply: ReplyAttr,
    ) {
        let request = &Asked::of(request, ino, handle);
        let call = self.attr(request, Kind::Setattr, (Instant::now(), None), reply);
        let (size, changes) = (changes.size, convert::changes(&changes));
        let call = self.changing([ino], call);
        let call = if size.is_some() {
            self.extending(|it| it.ino, true, call)
        } else {
            self.sizing(call)
        };
        let Some(changes) = self.volume.ids().stored(changes) else {
            return call.finish(Err(Error::INVAL));
        };
        let (volume, who, handle) = (self.volume.clone(), process(request), handle.map(|h| h.0));
        if handle.is_none() && !volume.ids().has(who.uid, who.gid) {
            return call.finish(Err(Error::ACCESS));
        }
        // fchmod(2) and futimens(2) have no handle either.
        let is_by_name = self.volume.attribute_cache().is_on()
            && handle.is_none()
            && (size.is_some() || !self.volume.mapped().is_open(Ino(ino.0)));
        let set = move |call| volume.setattr(who, number(ino), handle, changes, call);
        // The kernel writes nothing back while it truncates a file.
        if size.is_none() && self.volume.must_follow_pages(who, Ino(ino.0), &changes) {
            self.after_drop(ino, move || set(call));
        } else if is_by_name {
            self.set_by_name(who, ino, call, set);
        } else {
            set(call);
        }
    }

    fn readlink(&self, request: &Request, ino: INodeNo, reply: ReplyData) {
        let request = &Asked::of(request, ino, None);
        let call = self.touching(ino, self.data(request, Kind::Readlink, reply));
        self.volume.readlink(process(request), number(ino), call);
    }

    fn mknod(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        kind: FileType,
        mode: Mode,
        umask: Mode,
        rdev: u32,
        _owner: Owner,
        _labels: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let request = &Asked::named(request, parent, name);
        let call = self.entry(request, Kind::Mknod, place(parent, name), reply);
        let node = (convert::kind(kind), convert::mode(mode, umask));
        self.volume.mknod(process(request), number(parent), name.as_bytes(), node, rdev, call);
    }

    fn mkdir(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        umask: Mode,
        _owner: Owner,
        _labels: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let request = &Asked::named(request, parent, name);
        let call = self.entry(request, Kind::Mkdir, place(parent, name), reply);
        let mode = convert::mode(mode, umask);
        self.volume.mkdir(process(request), number(parent), name.as_bytes(), mode, call);
    }

    fn unlink(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let request = &Asked::named(request, parent, name);
        let call = self.removing(parent, name, self.empty(request, Kind::Unlink, reply));
        self.volume.unlink(process(request), number(parent), name.as_bytes(), call);
    }

    fn rmdir(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let request = &Asked::named(request, parent, name);
        let call = self.removing(parent, name, self.empty(request, Kind::Rmdir, reply));
        self.volume.rmdir(process(request), number(parent), name.as_bytes(), call);
    }

    fn symlink(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        target: &Path,
        _owner: Owner,
        _labels: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let request = &Asked::named(request, parent, name);
        let call = self.entry(request, Kind::Symlink, place(parent, name), reply);
        let target = target.as_os_str().as_bytes();
        self.volume.symlink(process(request), number(parent), name.as_bytes(), target, call);
    }

    fn rename(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        new_parent: INodeNo,
        new_name: &OsStr,
        flags: RenameFlags,
        _owner: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        let request = &Asked::named(request, parent, name).to(new_parent, new_name);
        let places = [place(parent, name), place(new_parent, new_name)];
        let call = self.renamed(request, places.clone(), flags, reply);
        self.move_name(process(request), places, flags, call);
    }

    fn link(
        &self,
        request: &Request,
        ino: INodeNo,
        new_parent: INodeNo,
        new_name: &OsStr,
        reply: ReplyEntry,
    ) {
        let request = &Asked::of(request, ino, None).to(new_parent, new_name);
        let call = self.entry(request, Kind::Link, place(new_parent, new_name), reply);
        self.link_file(process(request), ino, place(new_parent, new_name), call);
    }

    fn open(&self, request: &Request, ino: INodeNo, flags: OpenFlags, _: bool, reply: ReplyOpen) {
        if self.visit_of(request, ino).is_some() {
            return open_visited(reply);
        }
        let request = &Asked::of(request, ino, None);
        let how = self.page_cache.open(self.indexes.contains(Ino(ino.0)), flags);
        let keeps_pages = !how.truncate && self.volume.is_mapped(ino.0);
        self.open_file(request, ino, (OpenHow { keeps_pages, ..how }, flags), reply);
    }

    fn create(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        umask: Mode,
        flags: OpenFlags,
        _kill_suid_gid: bool,
        _owner: Owner,
        _labels: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let request = &Asked::named(request, parent, name);
        let is_index = is_index(name.as_bytes());
        let (mode, how) = (convert::mode(mode, umask), self.page_cache.open(is_index, flags));
        let kind = (Kind::Create, Some(place(parent, name)));
        let call = self.created(request, kind, (how, is_index), reply);
        let call = self.extending(|(made, _)| made.ino, false, self.changing([parent], call));
        self.volume.create(process(request), number(parent), name.as_bytes(), mode, how, call);
    }

    fn tmpfile(
        &self,
        request: &Request,
        parent: INodeNo,
        mode: Mode,
        umask: Mode,
        flags: OpenFlags,
        _kill_suid_gid: bool,
        _owner: Owner,
        _labels: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let request = &Asked::of(request, parent, None);
        let (mode, how) = (convert::mode(mode, umask), self.page_cache.open(false, flags));
        let call = self.created(request, (Kind::Tmpfile, None), (how, false), reply);
        self.volume.tmpfile(process(request), number(parent), mode, how, call);
    }

    fn read(
        &self,
        request: &Request,
        ino: INodeNo,
        handle: FileHandle,
        offset: u64,
        size: u32,
        flags: OpenFlags,
        owner: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let request = &Asked::of(request, ino, Some(handle));
        // A read for the page cache has no lock owner.
        if owner.is_none() {
            self.make_room();
        }
        self.read_file(request, (ino, handle), (offset, size), (flags, owner.is_none()), reply);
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
        let request = &Asked::of(request, ino, Some(handle));
        self.write_file(request, (ino, handle, offset), data, (write_flags, flags), reply);
    }

    fn flush(
        &self,
        request: &Request,
        ino: INodeNo,
        handle: FileHandle,
        owner: LockOwner,
        reply: ReplyEmpty,
    ) {
        if handle == VISITOR {
            return reply.ok();
        }
        self.flush_file(&Asked::of(request, ino, Some(handle)), (ino, handle), owner.0, reply);
    }

    fn getlk(
        &self,
        request: &Request,
        ino: INodeNo,
        handle: FileHandle,
        owner: LockOwner,
        start: u64,
        end: u64,
        kind: LockType,
        reply: ReplyLock,
    ) {
        let request = &Asked::of(request, ino, Some(handle));
        let call = self.call(request, Kind::Getlk, move |result| match result {
            Ok(found) => convert::conflict(reply, found),
            Err(errno) => reply.error(errno),
        });
        let (volume, lock) = (self.volume.clone(), convert::lock(owner, (start, end), kind, 0));
        self.after_unlocks(ino, move || volume.get_lock(handle.0, lock, call));
    }

    fn setlk(
        &self,
        request: &Request,
        ino: INodeNo,
        handle: FileHandle,
        owner: LockOwner,
        start: u64,
        end: u64,
        kind: LockType,
        pid: u32,
        wait: bool,
        reply: ReplyEmpty,
    ) {
        let request = &Asked::of(request, ino, Some(handle));
        let lock = convert::lock(owner, (start, end), kind, pid);
        self.set_lock(request, (ino, handle), (lock, LockClass::Fcntl), wait, reply);
    }

    fn flock(
        &self,
        request: &Request,
        ino: INodeNo,
        handle: FileHandle,
        owner: LockOwner,
        kind: LockType,
        pid: u32,
        wait: bool,
        reply: ReplyEmpty,
    ) {
        let request = &Asked::of(request, ino, Some(handle));
        let lock = convert::lock(owner, (0, i64::MAX.cast_unsigned()), kind, pid);
        self.set_lock(request, (ino, handle), (lock, LockClass::Flock), wait, reply);
    }

    fn release(
        &self,
        request: &Request,
        ino: INodeNo,
        handle: FileHandle,
        _flags: OpenFlags,
        _owner: Option<LockOwner>,
        _flush: bool,
        reply: ReplyEmpty,
    ) {
        if handle == VISITOR {
            return reply.ok();
        }
        let request = &Asked::of(request, ino, Some(handle));
        self.release_file(ino, handle);
        self.empty(request, Kind::Release, reply).finish(Ok(()));
    }

    fn fsync(
        &self,
        request: &Request,
        ino: INodeNo,
        handle: FileHandle,
        _data_only: bool,
        reply: ReplyEmpty,
    ) {
        if handle == VISITOR {
            return reply.ok();
        }
        let request = &Asked::of(request, ino, Some(handle));
        self.volume.fsync(handle.0, self.empty(request, Kind::Fsync, reply));
    }

    fn opendir(&self, request: &Request, ino: INodeNo, flags: OpenFlags, reply: ReplyOpen) {
        let request = &Asked::of(request, ino, None);
        let volume = self.volume.clone();
        let opened = move |result| match result {
            Ok(handle) => {
                volume.known().opened(Node(ino.0));
                reply.opened(FileHandle(handle), FopenFlags::empty());
            }
            Err(errno) => reply.error(errno),
        };
        let volume = self.volume.clone();
        let call = self
            .call(request, Kind::Opendir, opened)
            .if_killed(move |handle| volume.releasedir(handle));
        self.open_directory(process(request), ino, convert::open_how(flags), call);
    }

    fn readdir(
        &self,
        request: &Request,
        ino: INodeNo,
        handle: FileHandle,
        offset: u64,
        mut reply: ReplyDirectory,
    ) {
        let request = &Asked::of(request, ino, Some(handle));
        let call =
            self.call(request, Kind::Readdir, move |result: Result<Listing, _>| match result {
                Ok(listing) => {
                    convert::fill(&mut reply, listing.entries());
                    reply.ok();
                }
                Err(errno) => reply.error(errno),
            });
        self.volume.readdir(handle.0, offset, self.revealing(self.touching(ino, call)));
    }

    fn releasedir(
        &self,
        request: &Request,
        ino: INodeNo,
        handle: FileHandle,
        _flags: OpenFlags,
        reply: ReplyEmpty,
    ) {
        let request = &Asked::of(request, ino, Some(handle));
        self.volume.known().closed(Node(ino.0));
        self.volume.releasedir(handle.0);
        self.empty(request, Kind::Releasedir, reply).finish(Ok(()));
    }

    fn fsyncdir(
        &self,
        request: &Request,
        ino: INodeNo,
        handle: FileHandle,
        _data_only: bool,
        reply: ReplyEmpty,
    ) {
        let request = &Asked::of(request, ino, Some(handle));
        self.volume.fsync(handle.0, self.empty(request, Kind::Fsyncdir, reply));
    }

    fn syncfs(&self, request: &Request, ino: INodeNo, reply: ReplyEmpty) {
        let request = &Asked::of(request, ino, None);
        self.volume.syncfs(self.empty(request, Kind::Fsyncdir, reply));
    }

    fn statfs(&self, request: &Request, ino: INodeNo, reply: ReplyStatfs) {
        let request = &Asked::of(request, ino, None);
        let call = self.call(request, Kind::Statfs, move |result| match result {
            Ok(capacity) => convert::statfs(reply, &capacity),
            Err(errno) => reply.error(errno),
        });
        self.volume.statfs(process(request), call);
    }

    fn access(&self, request: &Request, ino: INodeNo, mask: AccessFlags, reply: ReplyEmpty) {
        let request = &Asked::of(request, ino, None);
        let call = self.empty(request, Kind::Access, reply);
        self.volume.access(process(request), number(ino), convert::mask(mask), call);
    }

    fn setxattr(
        &self,
        request: &Request,
        ino: INodeNo,
        name: &OsStr,
        value: &[u8],
        flags: XattrFlags,
        _position: u32,
        _kill_sgid: bool,
        reply: ReplyEmpty,
    ) {
        let request = &Asked::of(request, ino, None);
        let call = self.changing([ino], self.empty(request, Kind::Setxattr, reply));
        let acl = is_acl(name.as_bytes()).then(|| self.volume.ids().stored_acl(value));
        let Some(value) = acl.as_ref().map_or(Some(value), Option::as_deref) else {
            return call.finish(Err(Error::INVAL));
        };
        match convert::xattr_mode(flags) {
            Ok(mode) => {
                let name = name.as_bytes();
                self.volume.setxattr(process(request), number(ino), name, value, mode, call);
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
        let request = &Asked::of(request, ino, None);
        let call = self.xattr(request, (Kind::Getxattr, is_acl(name.as_bytes())), size, reply);
        if is_acl(name.as_bytes()) {
            return self.volume.acl(process(request), Ino(number(ino)), name.as_bytes(), call);
        }
        self.volume.getxattr(process(request), number(ino), name.as_bytes(), call);
    }

    fn listxattr(&self, request: &Request, ino: INodeNo, size: u32, reply: ReplyXattr) {
        let request = &Asked::of(request, ino, None);
        let call = self.xattr(request, (Kind::Listxattr, false), size, reply);
        self.volume.listxattr(process(request), number(ino), call);
    }

    fn removexattr(&self, request: &Request, ino: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let request = &Asked::of(request, ino, None);
        let call = self.changing([ino], self.empty(request, Kind::Removexattr, reply));
        self.volume.removexattr(process(request), number(ino), name.as_bytes(), call);
    }

    fn lseek(
        &self,
        request: &Request,
        ino: INodeNo,
        handle: FileHandle,
        offset: u64,
        whence: Whence,
        reply: ReplyLseek,
    ) {
        let request = &Asked::of(request, ino, Some(handle));
        let call = self.call(request, Kind::Lseek, move |result: Result<u64, _>| match result {
            Ok(found) => reply.offset(found.min(i64::MAX.cast_unsigned())),
            Err(errno) => reply.error(errno),
        });
        self.volume.seek(handle.0, offset, convert::sought(whence), call);
    }

    fn fallocate(
        &self,
        request: &Request,
        ino: INodeNo,
        handle: FileHandle,
        offset: u64,
        length: u64,
        mode: FallocateFlags,
        reply: ReplyEmpty,
    ) {
        let request = &Asked::of(request, ino, Some(handle));
        let how = convert::allocation(mode);
        let call = self.allocated(request, ino, offset..offset.saturating_add(length), how, reply);
        let call = self.extending(move |()| Ino(ino.0), false, call);
        match how {
            Ok(how) => {
                self.volume.allocate(handle.0, offset, length, how, self.changing([ino], call));
            }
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
        reply: ReplyCopyFileRange,
    ) {
        let request = &Asked::of(request, ino_out, Some(handle_out));
        let call = self.copied(request, ino_in, (ino_out, offset_out), reply);
        let call = self.extending(move |_| Ino(ino_out.0), false, call);
        if flags.bits() != 0 {
            return call.finish(Err(Error::INVAL));
        }
        let (from, to) = ((handle_in.0, offset_in), (handle_out.0, offset_out));
        self.volume.copy(from, to, length, self.touching(ino_in, self.changing([ino_out], call)));
    }
}
