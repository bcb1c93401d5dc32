//! Calls that wait until the replicas have the changes, and what that means for mapped pages.

use bftfs_file_client::{FileCall, OpenId};
use bftfs_fs::{Ino, Operation};

use super::Volume;
use super::handles::Handle;
use crate::session::Completion;
use crate::session::wire::Answer;

impl Volume {
    /// Finishes `call` once every write to the file that has started is answered, and everything
    /// that the mount has acknowledged is at the replicas.
    pub fn fsync(&self, handle: u64, call: Completion<()>) {
        match self.inner.handles.get(handle) {
            Ok(file) => self.start_synced(file.ino, FileCall::Sync(OpenId(handle)), call),
            Err(error) => call.finish(Err(error)),
        }
    }

    /// Finishes `call` once the replicas have all that the mount has acknowledged.
    pub fn syncfs(&self, call: Completion<()>) {
        self.session().sync_all(call);
    }

    /// Changes an open file, and finishes `call` with the answer.
    pub(super) fn change<T: Answer>(
        &self,
        file: &Handle,
        parts: Vec<Operation>,
        synced: bool,
        call: Completion<T>,
    ) {
        let change = FileCall::Change { open: file.open, parts, synced };
        if synced {
            self.start_synced(file.ino, change, call);
        } else {
            self.session().start(change, call, Completion::finish);
        }
    }

    /// After such a call, no loss concerns the pages that were written back before it.
    fn start_synced<T: Answer>(&self, ino: Ino, asked: FileCall, call: Completion<T>) {
        let written = self.mapped().with_pages(ino, |pages| pages.write_backs());
        let volume = self.clone();
        self.session().start(asked, call, move |call, answer| {
            if let (Ok(_), Some(written @ 1..)) = (&answer, written) {
                let losses = volume.connection().files(|files| files.losses(ino));
                volume.mapped().with_pages(ino, |pages| pages.synced(written, losses));
            }
            call.finish(answer);
        });
    }
}
