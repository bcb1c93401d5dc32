//! Calls that list directories.

use bftfs_file_client::FileCall;
use bftfs_fs::{Ino, Touch};

use super::handles::Handle;
use super::listing::Listing;
use super::{OpenHow, Requester, Volume};
use crate::session::wire::Part;
use crate::session::{Completion, Error};

impl Volume {
    /// Opens a directory to list it, and returns its handle. A removed one can be opened, as it may
    /// be a working directory; it has no entries.
    pub fn opendir(&self, process: Requester, ino: u64, how: OpenHow, call: Completion<u64>) {
        let (ino, who) = (Ino(ino), self.credentials(process));
        let (volume, open) = (self.clone(), self.connection().new_handle());
        let asked = FileCall::OpenDirectory { open, who: who.clone(), ino };
        self.session().start(asked, call, move |call, opened: Result<(), Error>| {
            let directory = opened.map(|()| Handle::new(open, ino, who, how));
            call.finish(directory.map(|directory| volume.inner.handles.insert(directory)));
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
        let touch =
            if handle.how.keeps_atime { Touch::Never } else { self.inner.policy.touch_directories };
        let list = FileCall::List { open: handle.open, cookie, touch };
        let volume = self.clone();
        self.session().start(list, call, move |call, part: Result<Part, Error>| {
            let fetched = |part: Part| handle.directory.fetched(cookie, part.entries, part.end);
            call.finish(part.map(fetched).map_err(|error| volume.read_in(handle.ino, error)));
        });
    }

    /// Closes a directory.
    pub fn releasedir(&self, handle: u64) {
        if let Some(directory) = self.inner.handles.remove(handle) {
            self.connection()
                .step(|files, now, cache| files.close(now, directory.open, false, cache));
        }
    }
}
