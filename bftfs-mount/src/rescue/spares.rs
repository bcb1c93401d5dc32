//! Copies of changes that are not lost yet, made because the process may be killed.

use std::path::PathBuf;

use bftfs_file_client::Rescue;
use bftfs_fs::{Call, Ino, Time};
use tracing::{info, warn};

use super::{RescuePlaces, attempt, list};

/// The copy of one delegated directory's changes.
#[derive(Debug)]
struct Spare {
    top: Ino,
    changes: Vec<(Time, Call)>,
    directory: PathBuf,
}

impl Spare {
    fn is_of(&self, rescue: &Rescue) -> bool {
        self.top == rescue.directory().1 && rescue.changes().eq(self.changes.iter().cloned())
    }
}

/// All that are on a disk.
#[derive(Debug, Default)]
pub(super) struct Spares(Vec<Spare>);

impl Spares {
    /// If there is a copy of exactly these changes, it stays for good. Returns its directory.
    pub(super) fn take(&mut self, lost: &Rescue) -> Option<PathBuf> {
        let at = self.0.iter().position(|spare| spare.is_of(lost))?;
        Some(self.0.swap_remove(at).directory)
    }

    /// Copies these changes, unless that was done. False if one found no place.
    pub(super) fn add(&mut self, unconfirmed: &[Rescue], places: &RescuePlaces) -> bool {
        let mut is_complete = true;
        for rescue in unconfirmed {
            if self.0.iter().any(|spare| spare.is_of(rescue)) {
                continue;
            }
            let save = |place: &PathBuf| {
                let failed = |why: &_| warn!("cannot save lost changes in {place:?}: {why}");
                attempt::save(rescue, place, places).inspect_err(failed).ok()
            };
            let Some(directory) = places.all().iter().find_map(save) else {
                is_complete = false;
                continue;
            };
            let (_, top) = rescue.directory();
            warn!(
                "the replicas have not confirmed the changes of {}; in case this process is \
                 killed, they are copied to {directory:?}",
                list::subject(rescue)
            );
            self.0.push(Spare { top, changes: rescue.changes().collect(), directory });
        }
        is_complete
    }

    /// Removes all copies but those of these changes.
    pub(super) fn retain(&mut self, unconfirmed: &[Rescue]) {
        let is_outdated = |spare: &mut Spare| !unconfirmed.iter().any(|it| spare.is_of(it));
        for Spare { directory, .. } in self.0.extract_if(.., is_outdated) {
            match attempt::remove(&directory) {
                Ok(()) => info!("the copy {directory:?} is no longer needed, and was removed"),
                Err(why) => warn!("cannot remove {directory:?}, which is no longer needed: {why}"),
            }
        }
    }
}
