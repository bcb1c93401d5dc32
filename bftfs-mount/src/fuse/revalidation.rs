//! Requests that use, check or outdate what is kept with `-o actimeo` (decision 0020).
//!
//! The mount never has the kernel drop a name, which would wait for other calls. It answers with
//! ESTALE instead: then the kernel looks up the whole path again, and repeats the call once.

use std::ffi::OsStr;
use std::sync::Arc;
use std::time::Instant;

use bftfs_fs::{Attributes, Ino, Touch};
use bytes::Bytes;
use fuser::{FileHandle, INodeNo, OpenFlags, RenameFlags, ReplyData, ReplyOpen};

use super::asked::Asked;
use super::replies::{number, place, process};
use super::snapshots::Fill;
use super::{Fuse, convert, page_cache};
use crate::calls::{OpenHow, Place, ReadHow, Requester};
use crate::session::{Completion, Error};
use crate::stats::Kind;

impl Fuse {
    /// A call that changes these files, perhaps even if it fails. The kernel drops only some of
    /// their attributes by itself, and would keep those of a reply that is under way.
    pub(super) fn changing<T: 'static, const N: usize>(
        &self,
        nodes: [INodeNo; N],
        call: Completion<T>,
    ) -> Completion<T> {
        if !self.volume.attribute_cache().is_on() {
            return call;
        }
        let (volume, kernel) = (self.volume.clone(), self.kernel.clone());
        call.map(move |result| {
            for node in nodes {
                volume.attribute_cache().changed(Ino(number(node)));
                kernel.expire(node);
            }
            result
        })
    }

    /// A call that removes or moves a name in these directories.
    fn unlinking<const N: usize>(
        &self,
        parents: [INodeNo; N],
        call: Completion<()>,
    ) -> Completion<()> {
        if !self.volume.attribute_cache().is_on() {
            return call;
        }
        let volume = self.volume.clone();
        self.changing(parents, call).map(move |result| {
            volume.attribute_cache().unlinked();
            result
        })
    }

    /// A call that removes this name.
    pub(super) fn removing(
        &self,
        parent: INodeNo,
        name: &OsStr,
        call: Completion<()>,
    ) -> Completion<()> {
        if !self.volume.attribute_cache().is_on() {
            return call;
        }
        let (volume, place) = (self.volume.clone(), place(parent, name));
        self.unlinking([parent], call)
            .map(move |result| result.inspect(|()| volume.attribute_cache().removed(&place)))
    }

    /// The kernel gives the new name to the file that it keeps under the old one, whichever the
    /// replicas move. So the name is confirmed first, and checked afterwards.
    pub(super) fn move_name(
        &self,
        who: Requester,
        [from, to]: [Place; 2],
        flags: RenameFlags,
        call: Completion<()>,
    ) {
        let call = self.unlinking([from.0, to.0].map(|parent| INodeNo(parent.0)), call);
        let back = flags.contains(RenameFlags::RENAME_EXCHANGE).then(|| to.clone());
        let volume = self.volume.clone();
        self.volume.confirm(who, Some(from.clone()), call, move |call| {
            volume.clone().confirm(who, back, call, move |call| {
                let mut call = volume.moving(who, &from, &to, call);
                if flags.contains(RenameFlags::RENAME_EXCHANGE) {
                    call = volume.moving(who, &to, &from, call);
                }
                let [from, to] = [&from, &to].map(|(parent, name)| (parent.ino().0, &name[..]));
                volume.rename(who, from, to, flags.bits(), call);
            });
        });
    }

    /// A call that may update atime.
    pub(super) fn touching<T: 'static>(&self, node: INodeNo, call: Completion<T>) -> Completion<T> {
        if self.volume.policy().touch == Touch::Never || !self.volume.attribute_cache().has_copies()
        {
            return call;
        }
        let volume = self.volume.clone();
        call.map(move |result| {
            result.inspect(|_| volume.attribute_cache().touched(Ino(number(node))))
        })
    }

    /// A call after which a program expects the names that other mounts have made.
    pub(super) fn revealing<T: 'static>(&self, call: Completion<T>) -> Completion<T> {
        if !self.volume.attribute_cache().has_copies() {
            return call;
        }
        let volume = self.volume.clone();
        call.map(move |result| result.inspect(|_| volume.attribute_cache().void_absent()))
    }

    /// Also returns whether the kernel would repeat the call after ESTALE.
    fn trying<T: 'static>(
        &self,
        who: Requester,
        ino: Ino,
        call: Completion<T>,
    ) -> (Completion<T>, bool) {
        if !self.volume.attribute_cache().first_try(who, ino) {
            return (call, false);
        }
        let volume = self.volume.clone();
        let call = call.map(move |result| {
            if matches!(result, Err(Error::STALE)) {
                // The next call without a number may be another thread's, by the same kept name.
                // But one through `/proc/self/fd` has to pass.
                if who.pid != 0 || volume.mapped().is_open(ino) {
                    volume.attribute_cache().refused(who, Some(ino));
                } else {
                    volume.attribute_cache().expect(ino);
                }
            }
            result
        });
        (call, true)
    }

    /// Goes on with a change of attributes by name, unless that is untrue.
    pub(super) fn set_by_name(
        &self,
        who: Requester,
        node: INodeNo,
        call: Completion<Attributes>,
        set: impl FnOnce(Completion<Attributes>) + Send + 'static,
    ) {
        match self.trying(who, Ino(number(node)), call) {
            (call, false) => set(call),
            first => self.examine(who, node, first, set),
        }
    }

    /// Gives a file another name, unless the call came by an untrue one.
    pub(super) fn link_file(
        &self,
        who: Requester,
        node: INodeNo,
        (parent, name): Place,
        call: Completion<Attributes>,
    ) {
        let (volume, call) = (self.volume.clone(), self.changing([node], call));
        let link = move |call| volume.link(who, number(node), parent.ino().0, &name, call);
        self.set_by_name(who, node, call, link);
    }

    /// Answers with the attributes that the mount keeps, or else with the present ones. `call` is
    /// told when they were asked for.
    pub(super) fn stat(
        &self,
        who: Requester,
        node: INodeNo,
        call: impl FnOnce(Instant) -> Completion<Attributes>,
    ) {
        match self.volume.attribute_cache().untold(Ino(number(node))) {
            Some((attributes, asked)) => call(asked).finish(Ok(attributes)),
            None => self.volume.getattr_for_kernel(who, Ino(number(node)), call(Instant::now())),
        }
    }

    /// Fetches the attributes of a file, and goes on unless a first try finds a name untrue.
    fn examine<T: 'static>(
        &self,
        who: Requester,
        node: INodeNo,
        (call, is_first): (Completion<T>, bool),
        next: impl FnOnce(Completion<T>) + Send + 'static,
    ) {
        let (volume, kernel, asked) = (self.volume.clone(), self.kernel.clone(), Instant::now());
        let judge = Completion::new(move |found: Result<Attributes, Error>| match found {
            Ok(found) if is_first && volume.attribute_cache().has_untrue_name(&found) => {
                call.finish(Err(Error::STALE));
            }
            Ok(found) => {
                volume.attribute_cache().opened(&found, asked, || _ = kernel.expire(node));
                next(call);
            }
            Err(error) => call.finish(Err(error)),
        });
        self.volume.getattr(who, number(node), judge);
    }

    pub(super) fn open_directory(
        &self,
        who: Requester,
        node: INodeNo,
        how: OpenHow,
        call: Completion<u64>,
    ) {
        let volume = self.volume.clone();
        let open = move |call| volume.opendir(who, number(node), how, call);
        if self.volume.attribute_cache().is_on() {
            self.examine(who, node, self.trying(who, Ino(number(node)), call), open);
        } else {
            open(call);
        }
    }

    pub(super) fn open_file(
        &self,
        request: &Asked<'_>,
        node: INodeNo,
        (how, flags): (OpenHow, OpenFlags),
        reply: ReplyOpen,
    ) {
        let (volume, who) = (self.volume.clone(), process(request));
        let snapshots = self.snapshots.keep(node).then(|| Arc::clone(&self.snapshots));
        let told = move |handle| match snapshots {
            Some(it) => it.opened((node, handle), how, convert::may_use_pages(flags)),
            None => page_cache::flags(how),
        };
        let reply = move |result: Result<(Attributes, u64), _>| match result {
            Ok((_, handle)) => reply.opened(FileHandle(handle), told(handle)),
            Err(errno) => reply.error(errno),
        };
        let call = self
            .call(request, Kind::Open, reply)
            .if_killed(move |(_, handle)| volume.release(handle));
        let call = self.extending(|(found, _)| found.ino, false, call);
        let call = self.reopening(node, how, self.heeding_unseen(request, !how.truncate, call));
        let volume = self.volume.clone();
        let open = move |call| volume.open_as(who, number(node), how, call, |opened| opened);
        if !self.volume.attribute_cache().is_on() {
            return open(call);
        }
        let (call, is_first) = self.trying(who, Ino(node.0), call);
        let (volume, kernel, asked) = (self.volume.clone(), self.kernel.clone(), Instant::now());
        let call = call.map(move |result| {
            let (found, handle) = result.map_err(|error| match error {
                // The file may be lost or replaced. Threads without a number share one mark, so a
                // refusal could stay ESTALE for them.
                Error::IO if is_first => Error::STALE,
                Error::ACCESS if is_first && who.pid != 0 => Error::STALE,
                error => error,
            })?;
            let cache = volume.attribute_cache();
            if how.truncate {
                cache.resized(&found);
                cache.told(&found, asked);
            } else if is_first
                && (cache.has_untrue_name(&found) || !cache.knows_size(&found, asked))
            {
                // Only a lookup tells the kernel the size, at which mappings and splice end.
                volume.release(handle);
                return Err(Error::STALE);
            } else {
                cache.opened(&found, asked, || _ = kernel.expire(node));
            }
            Ok((found, handle))
        });
        let call = if how.truncate { self.changing([node], call) } else { call };
        if !(how.truncate && is_first) {
            return open(call);
        }
        // A file that was renamed or replaced has to keep its contents. An open does not say by
        // which name it came, and only a thread with a number is sure to get through a repetition.
        let ino = Ino(node.0);
        match (&self.volume.attribute_cache().some_places(ino)[..], who.pid) {
            ([], _) | (_, 0) => self.examine(who, node, (call, is_first), open),
            ([place], _) => self.volume.confirm_file(who, (ino, place.clone()), call, open),
            _ => call.finish(Err(Error::STALE)),
        }
    }

    /// Reads from the contents that the mount keeps, or else from the file client.
    pub(super) fn read_file(
        &self,
        request: &Asked<'_>,
        (node, FileHandle(handle)): (INodeNo, FileHandle),
        (offset, length): (u64, u32),
        (flags, is_for_pages): (OpenFlags, bool),
        reply: ReplyData,
    ) {
        let how = ReadHow { is_for_pages, keeps_atime: convert::keeps_atime(flags) };
        let (cache, ino) = (self.volume.attribute_cache(), Ino(node.0));
        let call =
            self.heeding_unseen(request, !is_for_pages, self.reading(request, is_for_pages, reply));
        if !is_for_pages && !convert::is_direct(flags) {
            if let Some(contents) = cache.contents(ino) {
                return call.finish(Ok(part(&contents, offset, length)));
            }
            // A program that begins elsewhere may follow a file that keeps changing.
            if let Some(whole) = cache.whole_read(ino).filter(|_| offset == 0) {
                let (volume, asked) = (self.volume.clone(), Instant::now());
                let call = self.touching(node, call).map(move |result| {
                    let contents = result?;
                    volume.attribute_cache().fetched(ino, &contents, asked);
                    Ok(part(&contents, 0, length))
                });
                return self.volume.read_as(handle, (0, whole.max(length)), how, call);
            }
        }
        if is_for_pages && self.snapshots.keep(node) {
            return self.snapshots.fill(Fill { node, handle, range: (offset, length), how }, call);
        }
        self.volume.read_as(handle, (offset, length), how, self.touching(node, call));
    }
}

fn part(contents: &Bytes, offset: u64, length: u32) -> Bytes {
    let start = usize::try_from(offset).unwrap_or(usize::MAX).min(contents.len());
    contents.slice(start..contents.len().min(start + length as usize))
}
