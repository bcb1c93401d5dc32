//! Replies from which the kernel or a program learns the size of an open file.

use std::cmp::Ordering;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bftfs_fs::{Attributes, Ino};
use fuser::INodeNo;

use super::READ_PATIENCE;
use crate::fuse::Fuse;
use crate::session::Completion;

/// How long a reply waits for a check if the kernel may keep a page locked until then, as during a
/// truncation or a write through the page cache.
const LOCKED_PATIENCE: Duration = Duration::from_millis(500);
/// The same for other replies. Asynchronous writes can keep the kernel from sending a write-back.
const PATIENCE: Duration = Duration::from_secs(10);

impl Fuse {
    /// A call after which a program may store beyond the kernel's former end of a file. It waits
    /// while a check raises that size, which would overwrite the store.
    pub(in crate::fuse) fn extending<T: Send + 'static>(
        &self,
        file: impl FnOnce(&T) -> Ino + Send + 'static,
        locks_pages: bool,
        call: Completion<T>,
    ) -> Completion<T> {
        let refresher = Arc::clone(&self.refresher);
        call.then(move |call, result| {
            let ino = result.as_ref().ok().map(file);
            let Some(file) = ino.and_then(|ino| refresher.volume.mapped().refresh(ino)) else {
                return call.finish(result);
            };
            if let Some(_steady) = file.growing.try_read() {
                return call.finish(result);
            }
            refresher.kernel.aside(move |_| {
                let patience = if locks_pages { LOCKED_PATIENCE } else { PATIENCE };
                let _steady = file.growing.try_read_for(patience);
                call.finish(result);
            });
        })
    }

    /// A call for attributes. The kernel drops all pages if these have a new size. So a check
    /// raises the size of a mapped file first, and a lower size waits for the reads under way.
    pub(in crate::fuse) fn sizing(&self, call: Completion<Attributes>) -> Completion<Attributes> {
        let call = self.extending(|found: &Attributes| found.ino, false, call);
        if !self.volume.mapped().is_exposed() {
            return call;
        }
        let refresher = Arc::clone(&self.refresher);
        call.then(move |call, result| {
            let mapped = refresher.volume.mapped();
            match result.ok().and_then(|found| mapped.compare_size(&found)) {
                Some((Ordering::Greater, file)) => refresher.finish_after_check(file, call, result),
                Some((Ordering::Less, _)) if mapped.reads.are_under_way() => {
                    let reads = Arc::clone(&mapped.reads);
                    refresher.kernel.aside(move |_| {
                        reads.wait_for_pause(READ_PATIENCE);
                        call.finish(result);
                    });
                }
                _ => call.finish(result),
            }
        })
    }

    /// The same for a GETATTR. A check tells the kernel the news if its pages are old, or if it
    /// ignores the reply because a notification has come in between. No check lowers its size.
    pub(in crate::fuse) fn stating(
        &self,
        node: INodeNo,
        call: Completion<Attributes>,
    ) -> Completion<Attributes> {
        let Some(file) = self.volume.mapped().refresh(Ino(node.0)) else { return call };
        let (refresher, asked) = (Arc::clone(&self.refresher), Instant::now());
        self.volume.follow_kernel(node.0, |pages| pages.size.asked = Some(asked));
        self.sizing(call).then(move |call, result| {
            let known = refresher.volume.mapped().size(&file);
            let needs_check = known.zip(result.ok()).is_some_and(|(known, now)| {
                let state = file.lock();
                state.has_crossed(asked) && known.floor <= now.size
                    || state.has_pages_before(Some(&now)) && known.likely() == now.size
            });
            if needs_check {
                refresher.finish_after_check(file, call, result);
            } else {
                call.finish(result);
            }
        })
    }
}
