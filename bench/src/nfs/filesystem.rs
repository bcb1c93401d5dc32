//! The FUSE callbacks.

use std::ffi::OsStr;
use std::io;
use std::path::Path;

use fuser::{
    Errno, FileHandle, Filesystem, FopenFlags, INodeNo, InitFlags, KernelConfig, LockOwner, Mode,
    OpenFlags, Owner, RenameFlags, ReplyAttr, ReplyCreate, ReplyData, ReplyDirectory, ReplyEmpty,
    ReplyEntry, ReplyOpen, ReplyStatfs, ReplyWrite, Request, SecurityContext, SetAttr, WriteFlags,
};
use nfs3_client::nfs3_types::nfs3::{
    FSSTAT3args, LINK3args, Nfs3Option, READLINK3args, REMOVE3args, RENAME3args, RMDIR3args, sattr3,
};
use parking_lot::Mutex;
use rustix::fs::OFlags;

use super::convert;
use super::export::{Export, entry_of};
use crate::fuse::{
    Handles, Listing, reply_attr, reply_created, reply_empty, reply_entry, reply_listing,
};

/// The same flags as in `bftfs-mount`.
const FILE_FLAGS: FopenFlags =
    FopenFlags::FOPEN_DIRECT_IO.union(FopenFlags::FOPEN_PARALLEL_DIRECT_WRITES);

/// An NFS export as a FUSE file system.
#[derive(Debug)]
pub(super) struct Nfs {
    export: Export,
    dirs: Handles<Mutex<Listing>>,
}

impl Nfs {
    /// Serves `export`.
    pub(super) fn new(export: Export) -> Self {
        Self { export, dirs: Handles::default() }
    }
}

impl Filesystem for Nfs {
    fn init(&mut self, _req: &Request, config: &mut KernelConfig) -> io::Result<()> {
        let wanted = InitFlags::FUSE_DIRECT_IO_ALLOW_MMAP
            | InitFlags::FUSE_ASYNC_DIO
            | InitFlags::FUSE_ATOMIC_O_TRUNC
            | InitFlags::FUSE_PARALLEL_DIROPS;
        config.add_capabilities(wanted).map_err(|missing| {
            let message = format!("the kernel's FUSE lacks {missing:?}");
            io::Error::new(io::ErrorKind::Unsupported, message)
        })
    }

    fn lookup(&self, _req: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        reply_entry(reply, self.export.find(parent, name));
    }

    fn forget(&self, _req: &Request, ino: INodeNo, nlookup: u64) {
        self.export.nodes.forget(ino, nlookup);
    }

    fn getattr(&self, _req: &Request, ino: INodeNo, _fh: Option<FileHandle>, reply: ReplyAttr) {
        let stat = self.export.nodes.node(ino).and_then(|node| self.export.stat(node.handle()));
        reply_attr(reply, stat.map(|stat| self.export.attributes(&stat)));
    }

    fn setattr(
        &self,
        _req: &Request,
        ino: INodeNo,
        changes: SetAttr,
        _fh: Option<FileHandle>,
        _kill_suid_gid: bool,
        reply: ReplyAttr,
    ) {
        let SetAttr { mode, uid, gid, size, atime, mtime, .. } = changes;
        let change = sattr3 {
            mode: convert::option(mode.map(|mode| mode.bits().into())),
            uid: convert::option(uid),
            gid: convert::option(gid),
            size: convert::option(size),
            atime: convert::atime(atime),
            mtime: convert::mtime(mtime),
        };
        reply_attr(reply, self.export.change(ino, change));
    }

    fn readlink(&self, _req: &Request, ino: INodeNo, reply: ReplyData) {
        let target = self.export.nodes.node(ino).and_then(|node| {
            let args = READLINK3args { symlink: node.handle() };
            self.export.pool.call(async |nfs| nfs.readlink(&args).await)
        });
        match target {
            Ok(target) => reply.data(target.data.as_ref()),
            Err(error) => reply.error(error),
        }
    }

    fn mkdir(
        &self,
        _req: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        _umask: Mode,
        owner: Owner,
        _labels: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let begin = convert::fresh(mode.bits().into(), owner.uid, owner.gid);
        reply_entry(reply, self.export.make_dir((parent, name), begin));
    }

    fn unlink(&self, _req: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let removed = self.export.nodes.node(parent).and_then(|dir| {
            let args = REMOVE3args { object: entry_of(&dir, name) };
            self.export.pool.call(async |nfs| nfs.remove(&args).await)
        });
        reply_empty(reply, removed.map(drop));
    }

    fn rmdir(&self, _req: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let removed = self.export.nodes.node(parent).and_then(|dir| {
            let args = RMDIR3args { object: entry_of(&dir, name) };
            self.export.pool.call(async |nfs| nfs.rmdir(&args).await)
        });
        reply_empty(reply, removed.map(drop));
    }

    fn symlink(
        &self,
        _req: &Request,
        parent: INodeNo,
        link_name: &OsStr,
        target: &Path,
        owner: Owner,
        _labels: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let begin = convert::fresh(0o777, owner.uid, owner.gid);
        reply_entry(reply, self.export.make_link((parent, link_name), target, begin));
    }

    fn rename(
        &self,
        _req: &Request,
        parent: INodeNo,
        name: &OsStr,
        newparent: INodeNo,
        newname: &OsStr,
        flags: RenameFlags,
        _owner: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        if !flags.is_empty() {
            return reply.error(Errno::EINVAL);
        }
        let renamed = self.export.nodes.node(parent).and_then(|from| {
            let to = self.export.nodes.node(newparent)?;
            let args = RENAME3args { from: entry_of(&from, name), to: entry_of(&to, newname) };
            self.export.pool.call(async |nfs| nfs.rename(&args).await)
        });
        reply_empty(reply, renamed.map(drop));
    }

    fn link(
        &self,
        _req: &Request,
        ino: INodeNo,
        newparent: INodeNo,
        newname: &OsStr,
        reply: ReplyEntry,
    ) {
        let linked = self.export.nodes.node(ino).and_then(|node| {
            let dir = self.export.nodes.node(newparent)?;
            let args = LINK3args { file: node.handle(), link: entry_of(&dir, newname) };
            let linked = self.export.pool.call(async |nfs| nfs.link(&args).await)?;
            self.export.add_reference(node.handle(), linked.file_attributes)
        });
        reply_entry(reply, linked);
    }

    fn open(&self, _req: &Request, ino: INodeNo, flags: OpenFlags, _: bool, reply: ReplyOpen) {
        let truncated = match OFlags::from_bits_truncate(flags.0.cast_unsigned()) {
            flags if flags.contains(OFlags::TRUNC) => {
                let size = Nfs3Option::Some(0);
                self.export.change(ino, sattr3 { size, ..sattr3::default() }).map(drop)
            }
            _ => Ok(()),
        };
        match truncated {
            Ok(()) => reply.opened(FileHandle(0), FILE_FLAGS),
            Err(error) => reply.error(error),
        }
    }

    fn create(
        &self,
        _req: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        _umask: Mode,
        flags: OpenFlags,
        _kill_suid_gid: bool,
        owner: Owner,
        _labels: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let begin = convert::fresh(mode.bits().into(), owner.uid, owner.gid);
        let made = self.export.create_file((parent, name), begin, flags.0);
        reply_created(reply, made.map(|made| (made, FileHandle(0))), FILE_FLAGS);
    }

    fn read(
        &self,
        _req: &Request,
        ino: INodeNo,
        _fh: FileHandle,
        offset: u64,
        size: u32,
        _flags: OpenFlags,
        _lock_owner: Option<LockOwner>,
        reply: ReplyData,
    ) {
        match self.export.read_all(ino, offset, size) {
            Ok(data) => reply.data(&data),
            Err(error) => reply.error(error),
        }
    }

    fn write(
        &self,
        _req: &Request,
        ino: INodeNo,
        _fh: FileHandle,
        offset: u64,
        data: &[u8],
        _write_flags: WriteFlags,
        _flags: OpenFlags,
        _lock_owner: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let count = u32::try_from(data.len()).map_err(|_| Errno::EINVAL);
        match count.and_then(|count| self.export.write_all(ino, offset, data).map(|()| count)) {
            Ok(count) => reply.written(count),
            Err(error) => reply.error(error),
        }
    }

    fn flush(
        &self,
        _req: &Request,
        _ino: INodeNo,
        _fh: FileHandle,
        _lock_owner: LockOwner,
        reply: ReplyEmpty,
    ) {
        reply.ok();
    }

    /// Each write was on the disk when it returned.
    fn fsync(
        &self,
        _req: &Request,
        _ino: INodeNo,
        _fh: FileHandle,
        _datasync: bool,
        reply: ReplyEmpty,
    ) {
        reply.ok();
    }

    fn opendir(&self, _req: &Request, ino: INodeNo, _flags: OpenFlags, reply: ReplyOpen) {
        match self.export.nodes.node(ino) {
            Ok(_) => reply.opened(self.dirs.open(Mutex::default()), FopenFlags::empty()),
            Err(error) => reply.error(error),
        }
    }

    fn readdir(
        &self,
        _req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        reply: ReplyDirectory,
    ) {
        match self.dirs.get(fh) {
            Ok(dir) => reply_listing(reply, &dir, offset, || self.export.list(ino)),
            Err(_) => reply.error(Errno::EBADF),
        }
    }

    fn releasedir(
        &self,
        _req: &Request,
        _ino: INodeNo,
        fh: FileHandle,
        _flags: OpenFlags,
        reply: ReplyEmpty,
    ) {
        self.dirs.close(fh);
        reply.ok();
    }

    /// Does nothing: NFS answers a change of a directory only after it is on the server's disk.
    fn fsyncdir(
        &self,
        _req: &Request,
        _ino: INodeNo,
        _fh: FileHandle,
        _datasync: bool,
        reply: ReplyEmpty,
    ) {
        reply.ok();
    }

    fn statfs(&self, _req: &Request, ino: INodeNo, reply: ReplyStatfs) {
        const BLOCK: u64 = 4096;
        let stat = self.export.nodes.node(ino).and_then(|node| {
            let args = FSSTAT3args { fsroot: node.handle() };
            self.export.pool.call(async |nfs| nfs.fsstat(&args).await)
        });
        match stat {
            Ok(stat) => reply.statfs(
                stat.tbytes / BLOCK,
                stat.fbytes / BLOCK,
                stat.abytes / BLOCK,
                stat.tfiles,
                stat.ffiles,
                4096,
                255,
                4096,
            ),
            Err(error) => reply.error(error),
        }
    }
}
