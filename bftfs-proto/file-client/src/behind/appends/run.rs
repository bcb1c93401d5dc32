//! Appends that travel as one write.

use alloc::vec::Vec;

use bftfs_fs::{Call, Credentials, Ino, Operation, Time};
use bytes::Bytes;

use crate::behind::write_bytes_max;

/// About the memory that a run and its queue take besides their lists.
const RUN_BYTES: u64 = 512;

/// Consecutive writes of one user, none of which is ever cut.
#[derive(Clone, Debug)]
pub(super) struct Run {
    /// The number and the time of the first.
    pub(super) number: u64,
    pub(super) time: Time,
    /// The number of each later one, and where it begins in `data`.
    pub(super) joined: Vec<(u64, usize)>,
    pub(super) who: Credentials,
    /// With `append` it is only expected: other mounts may append too.
    pub(super) offset: u64,
    pub(super) append: bool,
    pub(super) data: Vec<u8>,
}

impl Run {
    pub(super) fn call(&self, ino: Ino) -> Call {
        let (append, data) = (self.append, Bytes::copy_from_slice(&self.data));
        let offset = if append { 0 } else { self.offset };
        let operation = Operation::Write { ino, offset, append, data };
        Call { credentials: self.who.clone(), operation }
    }

    pub(super) fn bytes(&self) -> u64 {
        let lists = size_of_val(&self.who.groups[..]) + size_of_val(&self.joined[..]);
        RUN_BYTES + (self.data.len() + lists) as u64
    }

    pub(super) fn is_continued_by(&self, next: &Self) -> bool {
        (&self.who, self.append) == (&next.who, next.append)
            && (self.append || self.offset + self.data.len() as u64 == next.offset)
            && self.data.len() + next.data.len() <= write_bytes_max(&self.who)
    }

    /// Adds a run of one write that continues it.
    pub(super) fn join(&mut self, next: Self) {
        self.joined.push((next.number, self.data.len()));
        self.data.extend(next.data);
    }

    /// Takes the later half of its writes away. `None` if it has only one.
    pub(super) fn halve(&mut self) -> Option<Self> {
        let mut later = self.joined.drain(self.joined.len() / 2..);
        let (number, start) = later.next()?;
        let joined = later.map(|(number, at)| (number, at - start)).collect();
        let (offset, data) = (self.offset + start as u64, self.data.split_off(start));
        Some(Self { number, joined, who: self.who.clone(), offset, data, ..*self })
    }
}
