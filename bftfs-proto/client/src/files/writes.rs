//! Writes that take several operations.
//!
//! The replicas execute the requests that are under way in any order, and a write beyond the end of
//! a file leaves a hole, which a retained file can never fill. So a part is sent beside earlier
//! ones only if an answer has shown that the file reaches up to it. For a new file that is
//! [large](super::OpenOptions::large), the file client gives that answer itself, and sends the
//! parts in its log, which the replicas execute in order.

use std::collections::VecDeque;
use std::time::Duration;

use bftfs_file_client::{FileCall, write_bytes_max};
use bftfs_fs::{Ino, Operation, Response};
use bytes::Bytes;

use super::session::policy;
use super::{Cause, Files};

/// The most parts of one write that are under way: as many as a mount has logs.
const PARTS_MAX: usize = 8;

impl Files {
    /// Writes all of `data`, each part by its `call`. Returns the offset after it.
    pub(super) fn write_parts(
        &self,
        (ino, offset, append): (Ino, u64, bool),
        data: &[u8],
        call: impl Fn(Operation) -> FileCall,
    ) -> Result<u64, Cause> {
        self.session.await_late_parts()?;
        let bytes = write_bytes_max(&self.who);
        let parts = data.chunks(bytes).zip((offset..).step_by(bytes));
        let size = send_parts(parts, append, |part, offset| {
            let write =
                Operation::Write { ino, offset, append, data: Bytes::copy_from_slice(part) };
            let started = self.session.start(call(write), policy());
            move || match started.wait(Duration::MAX)? {
                Response::Written { attributes, .. } => Ok(attributes.size),
                _ => Err(Cause::Unexpected),
            }
        })?;
        Ok(size.filter(|_| append).unwrap_or(offset + data.len() as u64))
    }
}

/// Has `start` send each part to its offset. That gives a way to wait for the size which the part
/// leaves. Returns the last of these, or the first error, when nothing is under way any more.
fn send_parts<P, W: FnOnce() -> Result<u64, Cause>>(
    parts: impl Iterator<Item = (P, u64)>,
    append: bool,
    mut start: impl FnMut(P, u64) -> W,
) -> Result<Option<u64>, Cause> {
    let (mut sent, mut size) = (VecDeque::<W>::new(), Ok(None));
    for (part, offset) in parts {
        while let Ok(known) = size
            && (append || known.is_none_or(|known| known < offset) || sent.len() == PARTS_MAX)
            && let Some(wait) = sent.pop_front()
        {
            size = wait().map(Some);
        }
        if size.is_err() {
            break;
        }
        sent.push_back(start(part, offset));
    }
    for wait in sent {
        let left = wait().map(Some);
        size = size.and(left);
    }
    size
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};

    use bftfs_fs::Errno;

    use super::*;

    /// Writes 20 parts of one byte to a file of this size, of which the one at `refused` fails.
    /// Returns the result, and for each part that was sent how many were under way then.
    fn write(size: u64, append: bool, refused: u64) -> (Result<Option<u64>, Cause>, Vec<usize>) {
        let (size, open, counts) = (&Cell::new(size), &Cell::new(0), RefCell::new(Vec::new()));
        let result = send_parts((0..20).map(|offset| ((), offset)), append, |(), offset| {
            assert!(offset <= size.get(), "it could overtake the others, and leave a hole");
            open.update(|open| open + 1);
            counts.borrow_mut().push(open.get());
            move || {
                open.update(|open| open - 1);
                if offset == refused {
                    return Err(Errno::ENOSPC.into());
                }
                size.update(|size| if append { size + 1 } else { size.max(offset + 1) });
                Ok(size.get())
            }
        });
        assert_eq!(open.get(), 0, "none outlasts the call");
        (result, counts.into_inner())
    }

    #[test]
    fn parts_are_under_way_together_only_within_the_file() {
        assert_eq!(write(0, false, 99), (Ok(Some(20)), vec![1; 20]));
        assert_eq!(write(50, true, 99), (Ok(Some(70)), vec![1; 20]));
        let counts = [1, 1, 2, 3, 4, 5, 6, 7, 8, 8, 8, 8, 8, 1, 1, 1, 1, 1, 1, 1];
        assert_eq!(write(12, false, 99), (Ok(Some(20)), counts.into()));
    }

    #[test]
    fn no_part_is_sent_after_an_error() {
        let sent = |size, refused| {
            let (result, counts) = write(size, false, refused);
            assert_eq!(result, Err(Errno::ENOSPC.into()));
            counts.len()
        };
        assert_eq!([sent(0, 3), sent(50, 3), sent(50, 18)], [4, 3 + PARTS_MAX, 20]);
    }
}
