//! Checks the authors of retained files.

use alloc::format;

use bftfs_state::TreeEntry;

use super::Tables;
use super::view::{View, decoded};
use crate::attributes::Ino;
use crate::history::authors::LastRun;
use crate::history::{AuthorRun, keys};
use crate::layout::{self, Garbage, table};

pub(super) fn read(key: &[u8], entry: TreeEntry<'_>) -> Option<()> {
    let run = match layout::split_two(key)?.1 {
        0 => decoded::<LastRun>(entry)?.run,
        _ => decoded(entry)?,
    };
    let is_placed = run.start <= run.end && (run.start == 0 || !run.is_made);
    (is_placed && run.time.nsec < 1_000_000_000).then_some(())
}

/// Where the last run of a file starts, if each of the others ends where the next one starts.
fn last_start(view: &View<'_>, ino: Ino) -> Option<u64> {
    let LastRun { earlier, run } = view.get(&keys::run(ino, 0))?;
    (1..=earlier).try_rfold(run, |next, number| {
        view.get::<AuthorRun>(&keys::run(ino, number))
            .filter(|run| run.end == next.start && !next.is_made)
    })?;
    Some(run.start)
}

impl Tables {
    /// Runs lie within a retained file without a gap, or are garbage.
    pub(super) fn check_authors(&mut self, view: &View<'_>) {
        for ino in view.owners(table::AUTHORS) {
            self.last_number = self.last_number.max(Some(ino.0));
            let is_garbage = view.is_garbage(Garbage::Xattrs(ino));
            let is_sound = view.inode(ino).map_or(is_garbage, |inode| {
                !is_garbage
                    && view.size(&keys::retained(ino)).is_some()
                    && last_start(view, ino).is_some_and(|start| start <= inode.size)
            });
            self.require(is_sound, || format!("the authors of file {ino} do not match it"));
        }
    }
}
