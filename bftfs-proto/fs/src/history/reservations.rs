//! Reservations: prepaid room of one client in one retained directory (decision 0048).
//!
//! 1. A change with a *payer* asks only whether that reservation suffices.
//! 2. All other changes, and the holders, count what is left of all reservations as used.
//! 3. A payer is charged what its change has added, before any garbage is removed. So spending
//!    takes nothing from others, except for one operation that overdraws.
//! 4. A new file stays delegated only while its payer has the room of each holder that it pays for.
//!    Its log may take that room and no more. With less, the room is not renewed (`replay.rs`).

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::array;

use bftfs_proto::types::{ClientId, SessionId};
use bftfs_state::Tree;

use super::{Balance, Reservation, kept_bytes, keys, retention};
use crate::attributes::{Ino, Statistics};
use crate::errno::Errno;
use crate::layout::{self, Inode, Superblock};
use crate::level::{Feature, has};
use crate::operation::{Operation, Outcome, Response};
use crate::sessions::delegation::{Delegation, UNSENT_BYTES_MAX, unsent_bytes};
use crate::state::{Reader, Writer};

/// Maximum number of reservations. One answer has room for all.
pub const RESERVATIONS_MAX: usize = 1024;
/// The largest part of a reservation.
pub const BALANCE_MAX: i64 = 1 << 52;
const _: () = assert!(BALANCE_MAX.unsigned_abs().checked_mul(RESERVATIONS_MAX as u64).is_some());
/// The bytes of a holder's room for each byte of memory that its payer must have.
const BYTES_PER_MEMORY: u64 = 256;

impl Balance {
    /// Its parts, with 0 for those that are overdrawn.
    pub(crate) fn credit(self) -> [u64; 3] {
        self.parts().map(|part| part.try_into().unwrap_or(0))
    }

    /// Whether administrators can set it.
    pub(crate) fn is_valid(self) -> bool {
        self.parts().iter().all(|part| (0..=BALANCE_MAX).contains(part))
    }

    /// Whether it can pay for so many bytes that holders have not sent.
    fn covers_unsent(self, bytes: u64) -> bool {
        let [bytes_left, _, memory_left] = self.credit();
        bytes <= bytes_left && bytes / BYTES_PER_MEMORY <= memory_left
    }

    /// Rule 1. What a change takes of the memory is known only afterwards.
    pub(crate) fn covers(self, bytes: u64, inodes: u64) -> bool {
        let [bytes_left, inodes_left, memory_left] = self.credit();
        bytes <= bytes_left && inodes <= inodes_left && memory_left > 0
    }
}

/// All reservations, by directory and client.
#[must_use]
pub fn reservations(tree: &Tree) -> Vec<Reservation> {
    tree.prefix(keys::RESERVED).skip(1).map(|(_, record)| layout::decode(record)).collect()
}

/// The bytes, inodes and memory that are left of all reservations.
pub(crate) fn reserved(tree: &Tree) -> [u64; 3] {
    tree.uncounted(|| layout::load(tree, keys::RESERVED)).unwrap_or_default()
}

/// Makes, changes or removes a reservation that had this credit. The sums exist while any does.
fn replace(tree: &mut Tree, key: &[u8], old: [u64; 3], new: Option<Reservation>) {
    let (sums, credit) = (reserved(tree), new.map(|it| it.left.credit()).unwrap_or_default());
    let sums: [u64; 3] = array::from_fn(|part| sums[part] - old[part] + credit[part]);
    layout::store(tree, keys::RESERVED, &sums);
    if let Some(new) = new {
        layout::store(tree, key, &new);
    } else if tree.remove(key) && tree.prefix(keys::RESERVED).nth(1).is_none() {
        tree.remove(keys::RESERVED);
    }
}

/// Removes some of the reservations.
pub(crate) fn cancel(tree: &mut Tree, which: impl Fn(&Reservation) -> bool) {
    tree.change_uncounted(|tree| {
        for old in reservations(tree).into_iter().filter(which) {
            replace(tree, &keys::reservation(old.top, old.client), old.left.credit(), None);
        }
    });
}

/// What is in use, and whether the files alone exceed the quota.
fn used(tree: &Tree) -> ([u64; 3], bool) {
    let Superblock { capacity_bytes, capacity_inodes, used_bytes, used_inodes, .. } =
        tree.uncounted(|| Superblock::of(tree));
    let is_over = used_bytes > capacity_bytes || used_inodes > capacity_inodes;
    ([used_bytes.saturating_add(kept_bytes(tree)), used_inodes, tree.memory()], is_over)
}

impl Reader<'_> {
    fn payer(&self, client: ClientId, file: Option<Ino>) -> Option<Reservation> {
        let may_pay = |_: &_| self.reach.has_retention() && self.tree.contains(keys::RESERVED);
        let ino = file.filter(may_pay)?;
        // A file from `O_TMPFILE` is not retained yet, and its directory may be gone.
        let top = self.retained_top(self.rule.subtree.unwrap_or(ino)).or_else(|| {
            let inode: Inode = layout::load(self.tree, &layout::inode_key(ino))?;
            self.retained_top(if inode.is_temporary() { inode.parent } else { ino })
        })?;
        self.reservation_of(client, top)
    }

    fn reservation_of(&self, client: ClientId, top: Ino) -> Option<Reservation> {
        let of = |client| layout::load(self.tree, &keys::reservation(top, client));
        of(Some(client)).or_else(|| of(None))
    }

    /// Rule 4: the delegated files of a payer that lacks the room of their holders and `another`.
    fn unfunded_files(
        &self,
        payer: &Reservation,
        another: Option<SessionId>,
    ) -> Option<Vec<Delegation>> {
        let most = unsent_bytes(self.tree) + another.map_or(0, |_| UNSENT_BYTES_MAX);
        if payer.left.covers_unsent(most) {
            return None;
        }
        let mut files = self.delegated_files(Some(payer.top));
        files.retain(|file| {
            let client = layout::load(self.tree, &layout::holder_client_key(file.session));
            let own = client.and_then(|client| self.reservation_of(client, payer.top));
            own.is_some_and(|own| own.client == payer.client)
        });
        let holders: BTreeSet<_> = files.iter().map(|file| file.session).chain(another).collect();
        (!payer.left.covers_unsent(holders.len() as u64 * UNSENT_BYTES_MAX)).then_some(files)
    }

    /// Whether rule 4 lets this session of a client hold a file.
    pub(crate) fn can_pay_for_log(&self, client: ClientId, ino: Ino) -> bool {
        self.tree.uncounted(|| {
            let payer = self.retained_top(ino).and_then(|top| self.reservation_of(client, top));
            payer.is_none_or(|payer| self.unfunded_files(&payer, Some(self.session)).is_none())
        })
    }

    /// The same for all files that it holds.
    pub(crate) fn can_pay_for_files(&self, client: ClientId) -> bool {
        let can_pay = || {
            let own =
                self.delegated_files(None).into_iter().filter(|it| it.session == self.session);
            let tops: BTreeSet<_> = own.filter_map(|file| self.retained_top(file.top)).collect();
            tops.into_iter().all(|top| self.can_pay_for_log(client, top))
        };
        self.tree.uncounted(|| !self.tree.contains(keys::RESERVED) || can_pay())
    }

    /// Makes the statistics of the whole file system show the room that this client has.
    pub(crate) fn show_room(&self, client: ClientId, shown: &mut Statistics) {
        let top = self.rule.subtree.and_then(|ino| self.retained_top(ino));
        let mut taken = [0; 3];
        if let Some(Reservation { set, left, .. }) =
            top.and_then(|top| self.reservation_of(client, top))
        {
            let is_usable = left.is_valid() && left.covers(0, 0);
            let (set, left) = (set.credit(), if is_usable { left.credit() } else { [0; 3] });
            [shown.capacity_bytes, shown.capacity_inodes, _] = set;
            (shown.used_bytes, shown.used_inodes) = (0, 0);
            taken = array::from_fn(|part| set[part].saturating_sub(left[part]));
        } else {
            for it in reservations(self.tree) {
                let is_outside = |root| !self.anywhere().is_within(it.top, root);
                if self.rule.subtree.is_some_and(is_outside)
                    || self.reservation_of(client, it.top).is_none_or(|own| own.client != it.client)
                {
                    taken = array::from_fn(|part| taken[part] + it.left.credit()[part]);
                }
            }
        }
        shown.used_bytes += taken[0].min(shown.capacity_bytes.saturating_sub(shown.used_bytes));
        shown.used_inodes += taken[1].min(shown.capacity_inodes.saturating_sub(shown.used_inodes));
    }
}

impl Writer<'_> {
    /// Makes a change, and charges it to the payer of this file if it has one.
    pub(crate) fn charged(
        &mut self,
        file: Option<Ino>,
        change: impl FnOnce(&mut Self) -> Outcome,
    ) -> Outcome {
        let Some(payer) = self.tree.uncounted(|| self.reader().payer(self.client, file)) else {
            return change(self);
        };
        let Reservation { top, client, set, left: old } = payer;
        if self.reach.is_shared() {
            // Some changes ask for no room, and still take a little.
            if old.parts().iter().any(|part| *part < 0) {
                return Err(Errno::ENOSPC);
            }
            let reader = self.reader();
            let files = self.tree.uncounted(|| reader.unfunded_files(&payer, None));
            reader.refuse_for(&files.unwrap_or_default())?;
        }
        let (before, _) = used(self.tree);
        self.balance = Some(old);
        let outcome = change(self);
        self.balance = None;
        let (after, is_over) = used(self.tree);
        let [bytes, inodes, memory_bytes] =
            array::from_fn(|part| after[part].wrapping_sub(before[part]).cast_signed());
        let left = Balance {
            // What a truncation seems to free may go to a snapshot in later operations.
            bytes: old.bytes - bytes.max(0),
            inodes: old.inodes - inodes.max(0),
            // Records grow and shrink with the numbers in them, which must not add up.
            memory_bytes: (old.memory_bytes - memory_bytes).min(set.memory_bytes),
        };
        if left != old {
            let (key, new) = (keys::reservation(top, client), Reservation { left, ..payer });
            self.tree.change_uncounted(|tree| replace(tree, &key, old.credit(), Some(new)));
        }
        if is_over {
            // Holders may have taken more than there was.
            self.set_quota(None, None);
        }
        outcome
    }

    /// [`super::HistoryChange::Reserve`].
    pub(super) fn reserve(
        &mut self,
        name: &[u8],
        client: Option<ClientId>,
        balance: Option<Balance>,
        request: &Operation,
    ) -> Outcome {
        let top = retention::all(self.tree).find(|top| top.name == name).map(|top| top.ino);
        // Its directory may be approved together with it.
        let may_wait = || has(self.tree, Feature::EarlyReservations) && balance.is_some();
        if top.is_none() && (!may_wait() || self.is_last_request(request)) {
            return Err(Errno::ENOENT);
        }
        let key = |top| keys::reservation(top, client);
        let old = top.and_then(|top| layout::load::<Reservation>(self.tree, &key(top)));
        let credit = old.map(|old| old.left.credit()).unwrap_or_default();
        if let Some(balance) = balance {
            if !balance.is_valid() || client.is_some_and(|id| id.as_replica().is_some()) {
                return Err(Errno::EINVAL);
            }
            if old.is_none() && reservations(self.tree).len() >= RESERVATIONS_MAX {
                return Err(Errno::ERANGE);
            }
            let [bytes, inodes, memory_bytes] =
                array::from_fn(|part| balance.credit()[part].saturating_sub(credit[part]));
            if memory_bytes > 0 && !self.reader().has_shared_memory(memory_bytes) {
                return Err(Errno::ENOSPC);
            }
            self.reader().check_room(bytes, inodes)?;
        } else if old.is_none() {
            return Err(Errno::ENODATA);
        }
        if top.is_some() {
            self.await_files(top)?;
        }
        if let Some(answer) = self.ask(request)? {
            return Ok(answer);
        }
        let top = top.expect("the last request has a directory");
        let new = balance.map(|set| Reservation { top, client, set, left: set });
        replace(self.tree, &key(top), credit, new);
        Ok(Response::Done)
    }
}
