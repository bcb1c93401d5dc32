//! Completions of calls that reply to the kernel.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::time::{Duration, Instant};

use bftfs_fs::Attributes;
use bytes::Bytes;
use fuser::{
    Errno, FileAttr, FileHandle, INodeNo, RenameFlags, ReplyAttr, ReplyCreate, ReplyData,
    ReplyEmpty, ReplyEntry, ReplyStatx, ReplyXattr, Request,
};

use super::asked::Asked;
use super::interrupts::is_repeatable;
use super::snapshots::Covered;
use super::{Fuse, GENERATION, convert, page_cache};
use crate::calls::{Node, OpenHow, Place, Requester, Volume};
use crate::session::{Completion, Error};
use crate::stats::Kind;

/// The process that sent a request.
pub(super) fn process(request: &Request) -> Requester {
    // Only idmapped mounts have requests without a user.
    let [uid, gid] = [request.uid(), request.gid()].map(|id| id.unwrap_or(u32::MAX));
    Requester { pid: request.pid(), uid, gid }
}

/// Whether a call needs no rights, or has those of whoever opened its file. `setattr` does so only
/// with a handle, and refuses the rest itself.
fn is_for_anybody(kind: Kind) -> bool {
    matches!(
        kind,
        Kind::Getattr
            | Kind::Setattr
            | Kind::Read
            | Kind::Write
            | Kind::Flush
            | Kind::Release
            | Kind::Fsync
            | Kind::Readdir
            | Kind::Releasedir
            | Kind::Fsyncdir
            | Kind::Lseek
            | Kind::Fallocate
            | Kind::CopyFileRange
            | Kind::Getlk
            | Kind::Setlk
    )
}

/// The inode number of a node that may be a directory. For other files they are the same.
pub(super) fn number(node: INodeNo) -> u64 {
    Node(node.0).ino().0
}

pub(super) fn place(parent: INodeNo, name: &OsStr) -> Place {
    (Node(parent.0), Bytes::copy_from_slice(name.as_bytes()))
}

/// Tells the kernel what a name stands for. It may keep the name at least for `lifetime`.
pub(super) fn entry(
    volume: &Volume,
    reply: ReplyEntry,
    (place, lifetime): (Place, Duration),
    attributes: &Attributes,
    asked: Instant,
) {
    volume.mapped().told(attributes, false, asked);
    if let Some(mut paths) = volume.paths() {
        paths.found(attributes.ino, Some(&place));
    }
    let of_name = volume.attribute_cache().named(&place, attributes, asked).max(lifetime);
    // fuser takes the node from the attributes. If it is not their number, stat(2) asks again.
    let ino = INodeNo(volume.node(place, attributes).0);
    let is_exact = ino.0 == attributes.ino.0;
    let of_attributes =
        if is_exact { volume.attribute_cache().told(attributes, asked) } else { Duration::ZERO };
    let attributes = FileAttr { ino, ..convert::attributes(&volume.ids().shown(attributes)) };
    reply.entry_with_ttls(&of_attributes, &of_name, &attributes, GENERATION);
}

impl Fuse {
    /// Begins a call and passes its result to `reply`.
    pub(super) fn call<T: 'static>(
        &self,
        request: &Asked<'_>,
        kind: Kind,
        reply: impl FnOnce(Result<T, Errno>) + Send + 'static,
    ) -> Completion<T> {
        let keeper =
            self.volume.attribute_cache().is_on().then(|| (self.volume.clone(), process(request)));
        let reply = move |result: Result<T, Error>| {
            if let Some((volume, who)) = keeper
                && matches!(result, Err(Error::STALE))
            {
                volume.attribute_cache().refused(who, None);
            }
            reply(result.map_err(convert::errno));
        };
        let mut call = Completion::new(reply).measured(&self.stats, kind);
        if self.volume.logs_errors() {
            let (volume, attempt) = (self.volume.clone(), request.attempt(kind));
            call =
                call.if_failed(move |error, failure| volume.log_failure(attempt, error, failure));
        }
        // The last pages of mappings would undo what it changes.
        if self.kernel.last_pages.is_ending() {
            call.refuse(Error::NOTCONN);
        }
        let who = process(request);
        if !self.volume.ids().has(who.uid, who.gid) && !is_for_anybody(kind) {
            call.refuse(Error::ACCESS);
        }
        self.volume.begin(who, self.heeding_unseen(request, is_repeatable(kind), call))
    }

    pub(super) fn entry(
        &self,
        request: &Asked<'_>,
        kind: Kind,
        place: Place,
        reply: ReplyEntry,
    ) -> Completion<Attributes> {
        let (volume, Node(parent), asked) = (self.volume.clone(), place.0, Instant::now());
        let call = self.call(request, kind, move |result| match result {
            Ok(attributes) => entry(&volume, reply, (place, Duration::ZERO), &attributes, asked),
            Err(errno) => reply.error(errno),
        });
        self.changing([INodeNo(parent)], call)
    }

    /// The kernel moves the directories that it has in these places now, whatever the replicas
    /// move.
    pub(super) fn renamed(
        &self,
        request: &Asked<'_>,
        [from, to]: [Place; 2],
        flags: RenameFlags,
        reply: ReplyEmpty,
    ) -> Completion<()> {
        let (volume, known) = (self.volume.clone(), self.volume.known());
        let exchanges = flags.contains(RenameFlags::RENAME_EXCHANGE);
        let back = known.at(&to).filter(|_| exchanges);
        let moves = [known.at(&from).zip(Some(to.clone())), back.zip(Some(from.clone()))];
        self.call(request, Kind::Rename, move |result| match result {
            Ok(()) => {
                moves.into_iter().flatten().for_each(|(node, to)| volume.known().moved(node, to));
                volume.known().renamed(&from, &to, exchanges);
                volume.attribute_cache().renamed(&from, &to, exchanges);
                if let Some(mut paths) = volume.paths() {
                    paths.renamed(&from, &to, exchanges);
                }
                reply.ok();
            }
            Err(errno) => reply.error(errno),
        })
    }

    pub(super) fn attr(
        &self,
        request: &Asked<'_>,
        kind: Kind,
        (asked, covered): (Instant, Option<Covered>),
        reply: ReplyAttr,
    ) -> Completion<Attributes> {
        let volume = self.volume.clone();
        self.call(request, kind, move |result: Result<Attributes, _>| match result {
            Ok(attributes) => {
                volume.mapped().told(&attributes, matches!(kind, Kind::Setattr), asked);
                if matches!(kind, Kind::Setattr) {
                    volume.attribute_cache().resized(&attributes);
                }
                volume.known().seen(&attributes);
                let lifetime = volume.attribute_cache().told(&attributes, asked);
                let lifetime = covered.map_or(lifetime, Covered::tell);
                reply.attr(&lifetime, &convert::attributes(&volume.ids().shown(&attributes)));
            }
            Err(errno) => reply.error(errno),
        })
    }

    pub(super) fn empty(
        &self,
        request: &Asked<'_>,
        kind: Kind,
        reply: ReplyEmpty,
    ) -> Completion<()> {
        self.call(request, kind, move |result| match result {
            Ok(()) => reply.ok(),
            Err(errno) => reply.error(errno),
        })
    }

    pub(super) fn data(
        &self,
        request: &Asked<'_>,
        kind: Kind,
        reply: ReplyData,
    ) -> Completion<Bytes> {
        self.call(request, kind, move |result: Result<Bytes, _>| match result {
            Ok(data) => reply.data(&data),
            Err(errno) => reply.error(errno),
        })
    }

    pub(super) fn created(
        &self,
        request: &Asked<'_>,
        (kind, place): (Kind, Option<Place>),
        (how, is_index): (OpenHow, bool),
        reply: ReplyCreate,
    ) -> Completion<(Attributes, u64)> {
        let (indexes, volume, asked) = (self.indexes.clone(), self.volume.clone(), Instant::now());
        let reply = move |result: Result<(Attributes, u64), _>| match result {
            Ok((made, handle)) => {
                if is_index {
                    indexes.found(made.ino);
                }
                if let Some(mut paths) = volume.paths() {
                    paths.found(made.ino, place.as_ref());
                }
                let (name, rest) = volume.attribute_cache().created(place.as_ref(), &made, asked);
                volume.known().created(made.ino, place);
                let (made, flags) =
                    (convert::attributes(&volume.ids().shown(&made)), page_cache::flags(how));
                reply.created_with_ttls(&rest, &name, &made, GENERATION, FileHandle(handle), flags);
            }
            Err(errno) => reply.error(errno),
        };
        let volume = self.volume.clone();
        self.call(request, kind, reply).if_killed(move |(_, handle)| volume.release(handle))
    }

    pub(super) fn statx_of(
        &self,
        request: &Asked<'_>,
        (asked, covered): (Instant, Option<Covered>),
        reply: ReplyStatx,
    ) -> Completion<Attributes> {
        let volume = self.volume.clone();
        self.call(request, Kind::Getattr, move |result: Result<Attributes, _>| match result {
            Ok(attributes) => {
                volume.mapped().told(&attributes, false, asked);
                volume.known().seen(&attributes);
                let lifetime = volume.attribute_cache().told(&attributes, asked);
                reply.statx(
                    &covered.map_or(lifetime, Covered::tell),
                    &convert::statx(&volume.ids().shown(&attributes)),
                );
            }
            Err(errno) => reply.error(errno),
        })
    }

    pub(super) fn xattr(
        &self,
        request: &Asked<'_>,
        (kind, is_acl): (Kind, bool),
        room: u32,
        reply: ReplyXattr,
    ) -> Completion<Bytes> {
        let volume = self.volume.clone();
        self.call(request, kind, move |result: Result<Bytes, _>| match result {
            Ok(acl) if is_acl => convert::xattr(reply, room, &volume.ids().shown_acl(&acl)),
            Ok(bytes) => convert::xattr(reply, room, &bytes),
            Err(errno) => reply.error(errno),
        })
    }
}
