//! The pages of shared mappings that the replicas refuse, or that are left when a mount ends.
//!
//! At the end, a thread that has the kernel write back cannot be killed until those writes are
//! answered, and the process would never end. So they do not wait for the replicas: their pages are
//! kept here, and they fail at once, because no msync may take them for written.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::{Arc, OnceLock};

use bftfs_fs::Ino;
use parking_lot::Mutex;

use super::WRITE_BYTES_MAX;

/// Adjacent pages of a file, as the kernel wrote them back.
#[derive(Clone, Debug)]
pub(crate) struct Extent {
    pub(crate) ino: Ino,
    pub(crate) handle: u64,
    pub(crate) offset: u64,
    pub(crate) data: Vec<u8>,
}

impl Extent {
    /// Takes over the bytes that a later write-back has for the same pages.
    fn update(&mut self, later: &Self) {
        let rest = |of: &Self, from: &Self| usize::try_from(from.offset.saturating_sub(of.offset));
        if let (true, Ok(here), Ok(there)) =
            (self.ino == later.ino, rest(self, later), rest(later, self))
        {
            let new = later.data.iter().skip(there);
            self.data.iter_mut().skip(here).zip(new).for_each(|(old, new)| *old = *new);
        }
    }
}

/// Where lost pages go.
pub(crate) trait PageSink: fmt::Debug + Send + Sync + 'static {
    /// Counts these pages as lost, and has them saved.
    fn lose_pages(&self, extents: Vec<Extent>);
}

/// What the kernel has written back and the mount has not written. Clones share everything.
#[derive(Clone, Debug, Default)]
pub(crate) struct LastPages {
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    is_ending: bool,
    /// Set by the first signal.
    signalled: Arc<OnceLock<()>>,
    /// Takes the pages that are refused before that.
    backlog: Option<Arc<dyn PageSink>>,
    last_ticket: u64,
    /// Write-backs from before the end that are under way, or have failed since it was asked for.
    started: BTreeMap<u64, Extent>,
    kept: VecDeque<Extent>,
}

impl LastPages {
    /// Once `signalled` is set, the pages of write-backs that fail are kept.
    pub(crate) fn heed(&self, signalled: Arc<OnceLock<()>>) {
        self.state.lock().signalled = signalled;
    }

    /// Until then, they are lost to `backlog`.
    pub(crate) fn save_with(&self, backlog: Arc<impl PageSink>) {
        self.state.lock().backlog = Some(backlog);
    }

    /// From now on, pages are kept, calls fail, and files stay open and locked.
    pub(crate) fn begin(&self) {
        self.state.lock().is_ending = true;
    }

    pub(super) fn is_ending(&self) -> bool {
        self.state.lock().is_ending
    }

    /// The kernel writes back. Returns a ticket for the write, or `None` if the pages are kept.
    pub(super) fn write_starts(&self, new: Extent) -> Option<u64> {
        let state = &mut *self.state.lock();
        state.started.values_mut().for_each(|older| older.update(&new));
        if !state.is_ending {
            state.last_ticket += 1;
            state.started.insert(state.last_ticket, new);
            return Some(state.last_ticket);
        }
        // They come one by one.
        match state.kept.back_mut() {
            Some(last)
                if (last.handle, last.offset + last.data.len() as u64)
                    == (new.handle, new.offset)
                    && last.data.len() + new.data.len() <= WRITE_BYTES_MAX as usize =>
            {
                last.data.extend(new.data);
            }
            _ => state.kept.push_back(new),
        }
        None
    }

    pub(super) fn write_ends(
        &self,
        ticket: u64,
        is_refused: bool,
        is_written: impl FnOnce() -> bool,
    ) {
        let state = self.state.lock();
        let keeps = state.is_ending || state.signalled.get().is_some();
        drop(state);
        if !keeps || is_written() {
            let state = &mut *self.state.lock();
            let refused = state.started.remove(&ticket).filter(|_| is_refused);
            if let (Some(extent), Some(backlog)) = (refused, &state.backlog) {
                backlog.lose_pages(vec![extent]);
            }
        }
    }

    /// Takes the oldest pages that were kept.
    pub(crate) fn take(&self) -> Option<Extent> {
        self.state.lock().kept.pop_front()
    }

    /// Takes all that is not known to be written, once the mount is ending.
    pub(crate) fn take_rest(&self) -> Vec<Extent> {
        let state = &mut *self.state.lock();
        if !state.is_ending {
            return Vec::new();
        }
        std::mem::take(&mut state.started).into_values().chain(state.kept.drain(..)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_that_have_failed_are_saved_as_they_were_last_written_back() {
        let pages = LastPages::default();
        pages.heed(Arc::new(OnceLock::from(())));
        for (ino, offset, data) in [(2, 4, "older"), (2, 2, "ABC"), (2, 8, "YZ"), (3, 5, "x")] {
            let extent = Extent { ino: Ino(ino), handle: 1, offset, data: data.into() };
            let ticket = pages.write_starts(extent).expect("it is not ending");
            pages.write_ends(ticket, data == "older", || data != "older");
        }
        pages.begin();
        let saved: Vec<_> = pages.take_rest().into_iter().map(|extent| extent.data).collect();
        assert_eq!(saved, [b"CldeY"]);
    }
}
