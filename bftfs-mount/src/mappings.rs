//! At the end of a mount: fetches from the kernel what shared mappings have changed, and writes it.

use std::sync::mpsc::{self, Receiver, RecvTimeoutError};

use fuser::INodeNo;

use crate::backlog::{Backlog, TICK};
use crate::calls::{Volume, WriteTo};
use crate::fuse::{Extent, Kernel};
use crate::session::{Completion, Error};

/// The last write-back of all mapped files.
#[derive(Debug)]
pub(crate) struct Mappings<'a> {
    kernel: &'a Kernel,
    /// Its senders are dropped when the kernel has written back their files.
    fetching: Receiver<()>,
    failed: Vec<Extent>,
}

impl<'a> Mappings<'a> {
    /// Has the kernel write back. A program that uses such a mapping afterwards gets SIGBUS.
    pub(crate) fn fetch(volume: &Volume, kernel: &'a Kernel) -> Self {
        let (busy, fetching) = mpsc::channel();
        kernel.last_pages.begin();
        for ino in volume.mapped().all() {
            let busy = busy.clone();
            kernel.write_back(INodeNo(ino.0), move || drop(busy));
        }
        kernel.snapshots.drop_all(busy);
        Self { kernel, fetching, failed: Vec::new() }
    }

    /// Writes the pages, until a write takes longer than `backlog` waits. `goes_on` is asked before
    /// each write and every [`TICK`].
    pub(crate) fn write(
        &mut self,
        volume: &Volume,
        backlog: &Backlog,
        mut goes_on: impl FnMut() -> bool,
    ) {
        let mut lasts = backlog.begin_wait();
        wait(&self.fetching, || goes_on() && lasts());
        while let Some(extent) = self.kernel.last_pages.take() {
            let (done, written) = mpsc::channel();
            if goes_on() {
                let call = Completion::new(move |result| {
                    let _heard = done.send(result);
                });
                volume.write(extent.handle, WriteTo::Mapping(extent.offset), &extent.data, call);
            } else {
                drop(done);
            }
            let mut lasts = backlog.begin_wait();
            let result = wait(&written, || goes_on() && lasts()).unwrap_or(Err(Error::TIMEDOUT));
            // After a loss, such a write does not tell that it has failed.
            if result.is_err() || volume.connection().files(|files| files.losses(extent.ino)) > 0 {
                self.failed.push(extent);
            }
            if result == Err(Error::TIMEDOUT) {
                return;
            }
        }
    }

    /// Returns the pages that were not written. Call it when the session is closed: then no call
    /// that the kernel waits for is left without an answer.
    pub(crate) fn unwritten(mut self) -> Vec<Extent> {
        wait(&self.fetching, || true);
        self.failed.extend(self.kernel.last_pages.take_rest());
        self.failed
    }
}

fn wait<T>(answer: &Receiver<T>, mut goes_on: impl FnMut() -> bool) -> Option<T> {
    loop {
        match answer.recv_timeout(TICK) {
            Err(RecvTimeoutError::Timeout) if goes_on() => {}
            other => return other.ok(),
        }
    }
}
