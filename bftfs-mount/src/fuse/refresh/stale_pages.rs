//! Which pages of a writable mapping have to go after another mount's change.
//!
//! The buffer of a read may be such a page. If the kernel drops it before the reply, the bytes go
//! nowhere. No request names its buffer, and the page is pinned before the request is sent, so no
//! moment is safe. The newest pages therefore stay if the replicas still have their bytes.

use std::ops::Range;
use std::sync::mpsc;
use std::time::Duration;

use bftfs_fs::{Call, Operation, READ_BYTES_MAX, Response, Touch};
use bftfs_proto::client::How;
use bytes::Bytes;

use super::Refresher;
use crate::session::pages::{PAGE, is_same_page};
use crate::session::refresh::Refresh;

/// The most bytes of a file that a check reads again, so that they can stay.
const COMPARED_BYTES_MAX: usize = 256 << 10;
/// The same if programs have read from the mount within [`READING_TIME`].
const COMPARED_BYTES_READING_MAX: usize = 4 << 20;
const READING_TIME: Duration = Duration::from_secs(10);

impl Refresher {
    /// The bytes that the kernel has to drop. It waits for the replicas.
    pub(super) fn stale_pages(&self, file: &Refresh) -> Vec<Range<u64>> {
        let mapped = self.volume.mapped();
        let is_read = mapped.reads.began_within(READING_TIME);
        let count = if is_read { COMPARED_BYTES_READING_MAX } else { COMPARED_BYTES_MAX } / PAGE;
        // Earlier fills may bring old bytes. Later ones are current.
        file.transfers.wait();
        let resident = mapped.with_pages(file.ino, |pages| pages.resident(count));
        let (newest, mut stale) = resident.unwrap_or_default();
        // The replicas must have what was written back of these pages.
        file.transfers.wait();
        let numbers: Vec<_> = newest.iter().map(|(page, _)| *page).collect();
        let present = self.read_pages(file, &numbers);
        mapped.with_pages(file.ino, |pages| {
            for ((page, before), now) in newest.iter().zip(present) {
                // A write-back may have come before the read, or after it.
                if !now.is_some_and(|now| is_same_page(before, &now) || pages.has(*page, &now)) {
                    stale.push(*page);
                }
            }
            pages.dropped(&stale);
        });
        stale.sort_unstable();
        stale.chunk_by(|page, next| page + 1 == *next).map(bytes_of).collect()
    }

    /// What the replicas have in these pages, whose numbers ascend.
    fn read_pages(&self, file: &Refresh, pages: &[u64]) -> Vec<Option<Bytes>> {
        let runs = pages.chunk_by(|page, next| page + 1 == *next);
        let ask = |run: &[u64]| {
            let (done, answer) = mpsc::channel();
            let (offset, touch) = (bytes_of(run).start, Touch::Never);
            let length = u32::try_from(run.len() * PAGE).expect("it fits a read");
            let operation = Operation::Read { ino: file.ino, offset, length, touch };
            let call = Call { credentials: file.lock().who.clone(), operation };
            self.volume.connection().submit(call, How::Read, move |outcome| {
                if let Ok(Ok(Response::Data(data))) = outcome {
                    let _heard = done.send(data.to_bytes());
                }
            });
            (run.len(), answer)
        };
        let asked: Vec<_> =
            runs.flat_map(|run| run.chunks(READ_BYTES_MAX as usize / PAGE)).map(ask).collect();
        let mut present = Vec::new();
        for (count, answer) in asked {
            let mut data = answer.recv().ok();
            present.extend((0..count).map(|_| data.as_mut().map(next_page)));
        }
        present
    }
}

fn next_page(data: &mut Bytes) -> Bytes {
    data.split_to(data.len().min(PAGE))
}

/// The bytes of some adjacent pages.
fn bytes_of(run: &[u64]) -> Range<u64> {
    run[0] * PAGE as u64..(run[0] + run.len() as u64) * PAGE as u64
}
