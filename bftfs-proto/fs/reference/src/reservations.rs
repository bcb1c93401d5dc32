//! Reservations of bytes and inodes. The model counts no memory, so each must have plenty of it.

use std::collections::BTreeMap;

use bftfs_fs::history::Balance;
use bftfs_fs::{Credentials, Errno, Operation, Outcome, ROOT};
use bytes::Bytes;

use super::{Reference, when};

/// A retained directory, and a client or all others.
type Payer = (u64, Option<u32>);

#[derive(Clone, Debug, Default)]
pub(crate) struct Reservations {
    left: BTreeMap<Payer, (u64, u64)>,
    /// That of the present operation.
    payer: Option<Payer>,
}

impl Reference {
    /// The bytes and inodes that each reservation has left.
    #[must_use]
    pub fn reservations(&self) -> &BTreeMap<Payer, (u64, u64)> {
        &self.reservations.left
    }

    /// The bytes and inodes that the present operation may take, and whether it lacks memory.
    pub(crate) fn free(&self) -> ((u64, u64), bool) {
        let Reservations { left, payer } = &self.reservations;
        let unused = (self.bytes_max - self.used(), self.inodes_max - self.files.len() as u64);
        let shared = left.values().fold(unused, |free, left| (free.0 - left.0, free.1 - left.1));
        payer.map_or((shared, self.full), |payer| (left[&payer], false))
    }

    /// The bytes and inodes of the reservations that never pay for the caller.
    pub(crate) fn reserved_for_others(&self) -> (u64, u64) {
        let (left, me) = (&self.reservations.left, Some(self.caller.0));
        let others = left.iter().filter(|((top, client), _)| match client {
            None => left.contains_key(&(*top, me)),
            client => *client != me,
        });
        others.fold((0, 0), |sum, (_, left)| (sum.0 + left.0, sum.1 + left.1))
    }

    fn payer(&self, operation: &Operation) -> Option<Payer> {
        let (Operation::Create { parent: ino, .. }
        | Operation::Mknod { parent: ino, .. }
        | Operation::Mkdir { parent: ino, .. }
        | Operation::Symlink { parent: ino, .. }
        | Operation::Link { parent: ino, .. }
        | Operation::Rename { new_parent: ino, .. }
        | Operation::Setattr { ino, .. }
        | Operation::Write { ino, .. }
        | Operation::WriteBack { ino, .. }
        | Operation::Setxattr { ino, .. }
        | Operation::Allocate { ino, .. }
        | Operation::Copy { target: ino, .. }) = operation
        else {
            return None;
        };
        self.reservations.left.keys().copied().rfind(|(top, client)| {
            self.top(ino.0) == Some(*top) && client.is_none_or(|client| client == self.caller.0)
        })
    }

    pub(crate) fn charged(
        &mut self,
        operation: &Operation,
        change: impl FnOnce(&mut Self) -> Outcome,
    ) -> Outcome {
        self.reservations.payer = self.payer(operation);
        let before = self.reservations.payer.map(|payer| (payer, self.used(), self.files.len()));
        let outcome = change(self);
        if let Some((payer, bytes, inodes)) = before {
            let added =
                (self.used().saturating_sub(bytes), self.files.len().saturating_sub(inodes));
            let left = self.reservations.left.get_mut(&payer).unwrap();
            *left = (left.0 - added.0, left.1 - added.1 as u64);
        }
        self.reservations.left.retain(|(top, _), _| self.history.periods.contains_key(top));
        outcome
    }

    pub(crate) fn reserve(
        &mut self,
        name: &Bytes,
        client: Option<u32>,
        balance: Option<Balance>,
    ) -> Result<(), Errno> {
        let top = self.find(&Credentials::default(), ROOT, name)?.and_then(|it| self.top(it));
        let payer = (top.ok_or(Errno::ENOENT)?, client);
        let Some(balance) = balance else {
            return when(Errno::ENODATA, self.reservations.left.remove(&payer).is_none());
        };
        when(Errno::EINVAL, balance.parts().iter().any(|part| !(0..=1 << 52).contains(part)))?;
        let old = self.reservations.left.get(&payer).copied().unwrap_or_default();
        let new = (balance.bytes.unsigned_abs(), balance.inodes.unsigned_abs());
        self.room(new.0.saturating_sub(old.0), new.1.saturating_sub(old.1))?;
        self.reservations.left.insert(payer, new);
        Ok(())
    }
}
