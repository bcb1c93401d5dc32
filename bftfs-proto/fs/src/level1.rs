//! The algorithms of level 1 that level 2 has replaced. They serve beside replicas of release
//! da18de4, so they never change: not their faults, nor the steps that they take in the tree.

use bytes::Bytes;

use crate::apply::execute;
use crate::attributes::{Ino, Time};
use crate::budget::charge;
use crate::errno::Errno;
use crate::operation::{Operation, Outcome};
use crate::rules::admit;
use crate::sessions::home;
use crate::state::{Delegated, Reach, Reader, Writer};

impl Reader<'_> {
    /// The next directory on the way up in a delegation. The way ends at any lower number.
    pub(crate) fn parent_at_level_1(
        &self,
        directory: Ino,
        within: Delegated,
    ) -> Result<Option<Ino>, Errno> {
        (directory >= within.top).then(|| Ok(self.directory(directory)?.parent)).transpose()
    }
}

impl Writer<'_> {
    /// The last number for a delegation of the new directory `top`. Only that gives it a range.
    pub(crate) fn take_home_at_level_1(
        &mut self,
        parent: Ino,
        top: Ino,
        is_wanted: bool,
    ) -> Option<Ino> {
        (home::find(self.tree, parent).is_none() && is_wanted).then(|| self.take_numbers(top))
    }

    /// Executes a logged operation. It takes its bytes from `spare`, if there is no other room.
    pub(crate) fn replay_at_level_1(
        &mut self,
        call: &Bytes,
        time: Time,
        spare: Option<&mut u64>,
    ) -> Outcome {
        let mut admitted = admit(self.tree, self.client, call, Operation::level)?;
        if let Some(spare) = spare {
            let rest = spare.checked_sub(charge(&admitted.call.operation, call.len()));
            *spare = rest.ok_or(Errno::ENOSPC)?;
        }
        let (last, delegation) = self.delegation_of(&mut admitted.call.operation)?;
        admitted.reach = Reach::Delegated(Delegated::numbers(delegation.top, last));
        let circumstances = self.circumstances(time);
        self.with_numbers_of((last, delegation), |fs| {
            execute(fs.tree, &circumstances, admitted, fs.nudges)
        })
    }
}
