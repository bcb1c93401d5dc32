//! Who has added each byte of a retained file, and when (decision 0047).
//!
//! The last run of a file ends at its size, so most appends write no record. The record of that run
//! counts the earlier ones, so one change replaces all, and no read has to search.

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::retention::permit;
use super::{AuthorRun, keys, snapshots};
use crate::attributes::{FileType, Ino};
use crate::errno::Errno;
use crate::layout::{self, Dentry, Inode, REMOVED_BLOCKS_MAX};
use crate::level::{Feature, has};
use crate::operation::{Outcome, Response};
use crate::state::{Reader, Writer};

/// How long the appends of one author join a run, in seconds.
const RUN_SECS_MAX: u64 = 60;
/// Maximum number of runs in one answer.
pub const AUTHOR_RUNS_PAGE: usize = 1024;

/// The last run of a file. Its `end` is not kept up to date.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct LastRun {
    /// How many come before it. Records with higher numbers mean nothing.
    pub(crate) earlier: u64,
    pub(crate) run: AuthorRun,
}

impl AuthorRun {
    /// Whether the bytes of `next` belong to this run. The time can go back in a restore.
    fn takes(&self, next: &Self) -> bool {
        // A rewrite may extend its file.
        let nanos = if self.is_made { 1 } else { RUN_SECS_MAX * 1_000_000_000 };
        let passed = next.time.to_wall().0.checked_sub(self.time.to_wall().0);
        (self.client, self.key, self.uid) == (next.client, next.key, next.uid)
            && passed.is_some_and(|passed| passed < nanos)
    }
}

impl Reader<'_> {
    fn last_run(&self, ino: Ino) -> Option<LastRun> {
        self.tree.uncounted(|| self.entry(&keys::run(ino, 0)).map(layout::decode))
    }

    /// Whether a file, which may be gone, has records of runs.
    pub(crate) fn has_runs(&self, ino: Ino) -> bool {
        self.tree.uncounted(|| self.tree.prefix(&keys::runs(ino)).next().is_some())
    }

    fn records_authors(&self, ino: Ino) -> bool {
        self.retained(ino).is_some() && has(self.tree, Feature::Authors)
    }

    /// [`super::HistoryQuestion::Authors`].
    pub(super) fn authors(&self, ino: Ino, snapshot: Option<u64>, skip: u64) -> Outcome {
        let at = snapshot.map(|it| snapshots::open(self.tree, it, self.rule)).transpose()?;
        let reader = Reader { at, ..self.anywhere() };
        let inode = reader.inode(ino)?;
        let Some(LastRun { earlier, run }) = reader.last_run(ino) else {
            return Ok(Response::Authors(Vec::new()));
        };
        let end = if inode.kind == FileType::Regular { inode.size } else { 0 };
        let runs = (skip..=earlier).take(AUTHOR_RUNS_PAGE).map(|before| {
            if before == earlier {
                return Ok(AuthorRun { end, ..run });
            }
            // Only a forged archive lacks one.
            reader.entry(&keys::run(ino, before + 1)).map(layout::decode).ok_or(Errno::EIO)
        });
        runs.collect::<Result<_, _>>().map(Response::Authors)
    }

    /// EPERM for a file from `O_TMPFILE` of another session in a retained directory: its bytes will
    /// count as those of the client that links it.
    pub(super) fn check_sole_author(&self, ino: Ino, inode: &Inode) -> Result<(), Errno> {
        let is_own = || self.tree.contains(&layout::orphan_key(self.session, ino));
        permit(!inode.is_temporary() || !self.records_authors(inode.parent) || is_own())
    }

    /// A file that grows without storing a byte may still get a run.
    pub(super) fn check_room_for_run(&self, ino: Ino, grows_empty: bool) -> Result<(), Errno> {
        if grows_empty && self.records_authors(ino) { self.check_room(1, 0) } else { Ok(()) }
    }
}

impl Writer<'_> {
    fn new_run(&self, start: u64, is_made: bool) -> AuthorRun {
        let (client, uid, time) = (self.client, self.who.uid, self.agreed_time());
        let key = self.reader().registered_key(client);
        AuthorRun { start, end: start, is_made, client, key, uid, time }
    }

    /// A file of this size grows.
    pub(super) fn note_growth(&mut self, ino: Ino, size: u64) {
        if !self.reader().records_authors(ino) {
            return;
        }
        let (run, mut earlier) = (self.new_run(size, false), 0);
        if let Some(last) = self.reader().last_run(ino) {
            if last.run.takes(&run) {
                return;
            }
            earlier = last.earlier + 1;
            let (key, ended) = (keys::run(ino, earlier), AuthorRun { end: size, ..last.run });
            // A snapshot reads only the runs that it counts, so it needs no record of an absence.
            // A record that a rewrite has left here may still be counted by one.
            if has(self.tree, Feature::CountedRuns) && !self.tree.contains(&key) {
                layout::store(self.tree, &key, &ended);
            } else {
                self.set_record(&key, &ended);
            }
        }
        self.set_record(&keys::run(ino, 0), &LastRun { earlier, run });
    }

    /// A file is about to change from this offset on.
    pub(crate) fn note_rewrite(&mut self, ino: Ino, inode: &Inode, offset: u64) {
        if offset < inode.size {
            self.remake_in_grace(ino);
        }
    }

    /// As [`Self::note_made`], if this client has a grace. A link and an unlink are a rename then.
    pub(crate) fn remake_in_grace(&mut self, ino: Ino) {
        if self.reach.has_retention() && self.reader().is_in_grace(ino) {
            self.note_made(ino);
        }
    }

    /// Gives a retained file, and all below it, one run of now in place of all others. A directory
    /// was made or renamed, so it has few names. Records that are too many to remove here are
    /// overwritten by later runs, or go with their file.
    pub(crate) fn note_made(&mut self, ino: Ino) {
        if !self.reader().records_authors(ino) {
            return;
        }
        let made = LastRun { earlier: 0, run: self.new_run(0, true) };
        let (mut left, mut removals) = (Vec::from([ino]), REMOVED_BLOCKS_MAX as u64);
        while let Some(ino) = left.pop() {
            let replaced = self.reader().last_run(ino).map_or(0, |it| it.earlier.min(removals));
            removals -= replaced;
            (1..=replaced).for_each(|number| self.unset(&keys::run(ino, number)));
            self.set_record(&keys::run(ino, 0), &made);
            self.tree.uncounted(|| {
                let names = self.tree.prefix(&layout::dentry_key(ino, b""));
                left.extend(names.map(|(_, dentry)| layout::decode::<Dentry>(dentry).ino));
            });
        }
    }
}
