//! Calls that list directories.

use bftfs_fs::{Attributes, Credentials, Ino, Operation, Touch, access};

use super::handles::Handle;
use super::listing::Listing;
use super::scan::Step;
use super::{OpenHow, Requester, Volume, in_removed};
use crate::session::wire::Part;
use crate::session::{Backend, Completion, Error};

/// The size of a part of a directory, as FUSE counts it: about 1,500 entries without attributes or
/// 400 with them.
pub(super) const LISTING_BYTES: u32 = 64 << 10;
const OWNER_READS: u16 = 0o400;

impl<C: Backend> Volume<C> {
    /// Opens a directory to list it, and returns its handle. A removed one can be opened, as it may
    /// be a working directory; it has no entries.
    pub fn opendir(&self, process: Requester, ino: u64, how: OpenHow, call: Completion<u64>) {
        let (ino, who) = (Ino(ino), self.credentials(process));
        let (volume, opener) = (self.clone(), who.clone());
        let opened = move |call: Completion<_>, found: Result<(), Error>| {
            let found = if found == Err(Error::STALE) { Ok(()) } else { found };
            let losses = volume.client().losses(ino);
            let directory = found.map(|()| Handle::directory(ino, opener, how, losses));
            call.finish(directory.map(|directory| volume.inner.handles.insert(directory)));
        };
        if !self.inner.policy.caches || self.client().owns(ino) {
            return self.check_listing(who, ino, call, opened);
        }
        // A listing leaves the first part in the cache, where readdir finds it for as long as it is
        // true. It needs the same right, except that the owner always has it.
        let list = self.list(&who, (ino, 0), Touch::Never);
        let (volume, request) = (self.clone(), self.client().prepare(who.clone(), list, call));
        self.client().send_and_tell(request, move |call, part: Result<Part, Error>, has_waited| {
            if let Ok(part) = &part {
                let this = part.entries.first().and_then(|this| this.attributes);
                if this.is_none_or(|this| this.mode & OWNER_READS == 0) {
                    return volume.check_listing(who, ino, call, opened);
                }
                volume.follow_scan(&who, Step::Listed(ino, &part.entries));
                volume.follow_scan(&who, Step::OpenedDirectory(ino, has_waited));
            }
            opened(call, part.map(drop));
        });
    }

    fn check_listing(
        &self,
        who: Credentials,
        ino: Ino,
        call: Completion<u64>,
        next: impl FnOnce(Completion<u64>, Result<(), Error>) + Send + 'static,
    ) {
        let open = Operation::Open { ino, mask: access::READ, truncate: false };
        self.client().ask(who, open, call, |call, found: Result<Attributes, Error>| {
            next(call, found.map(drop));
        });
    }

    /// Returns the entries of an open directory after the one with `cookie`; 0 starts from the
    /// beginning.
    pub fn readdir(&self, handle: u64, cookie: u64, call: Completion<Listing>) {
        let handle = match self.inner.handles.get(handle) {
            Ok(handle) => handle,
            Err(error) => return call.finish(Err(error)),
        };
        if let Some(listing) = handle.directory.after(cookie) {
            return call.finish(Ok(listing));
        }
        let (ino, touch) = (handle.ino, self.inner.policy.touch_directories);
        let touch = if handle.keeps_atime { Touch::Never } else { touch };
        self.touch_later(ino, &handle.who, touch, |touch| list_itself(ino, touch));
        let operation = self.list(&handle.who, (ino, cookie), touch);
        let volume = self.clone();
        self.client().ask(
            handle.who.clone(),
            operation,
            call,
            move |call, part: Result<Part, Error>| {
                if let Some(part) = part.as_ref().ok().filter(|_| cookie > 0) {
                    volume.follow_scan(&handle.who, Step::Listed(ino, &part.entries));
                }
                let fetched = |part: Part| handle.directory.fetched(cookie, part.entries, part.end);
                call.finish(part.map(fetched).map_err(in_removed));
            },
        );
    }

    /// The operation that lists a part of a directory. A mount that caches also asks for the
    /// attributes: programs that list a directory often look at its files next.
    fn list(&self, who: &Credentials, (ino, cookie): (Ino, u64), touch: Touch) -> Operation {
        let touch = self.inner.policy.at_once(touch);
        let list = |plus| Operation::Readdir { ino, cookie, bytes_max: LISTING_BYTES, plus, touch };
        list(self.inner.policy.caches && !self.client().knows(who, &list(false)))
    }

    /// Closes a directory.
    pub fn releasedir(&self, handle: u64) {
        self.inner.handles.remove(handle);
    }
}

/// Lists only the entry for the directory itself.
fn list_itself(ino: Ino, touch: Touch) -> Operation {
    Operation::Readdir { ino, cookie: 0, bytes_max: 32, plus: false, touch }
}
