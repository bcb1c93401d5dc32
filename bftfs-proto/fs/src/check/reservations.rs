//! Checks reservations.

use core::array;

use bftfs_state::TreeEntry;

use super::Tables;
use super::view::{View, decoded};
use crate::history::{RESERVATIONS_MAX, Reservation, keys};

pub(super) fn read(key: &[u8], entry: TreeEntry<'_>) -> Option<()> {
    if key == keys::RESERVED {
        decoded::<[u64; 3]>(entry).map(drop)
    } else {
        reservation(key, entry).map(drop)
    }
}

fn reservation(key: &[u8], entry: TreeEntry<'_>) -> Option<Reservation> {
    decoded(entry).filter(|&Reservation { top, client, set, left }| {
        key == keys::reservation(top, client)
            && set.is_valid()
            && left.parts().into_iter().zip(set.parts()).all(|(left, set)| left <= set)
    })
}

impl Tables {
    /// Each is in a retained directory, and the sums are theirs.
    pub(super) fn check_reservations(&mut self, view: &View<'_>) {
        let (mut count, mut sums) = (0, [0_u64; 3]);
        for Reservation { top, left, .. } in view.scan(keys::RESERVED, reservation) {
            self.require(view.size(&keys::top(top)).is_some(), || {
                "a reservation has no retained directory".into()
            });
            count += 1;
            sums = array::from_fn(|part| sums[part].saturating_add(left.credit()[part]));
        }
        let is_summed = view.get(keys::RESERVED) == (count > 0).then_some(sums);
        self.require(is_summed && count <= RESERVATIONS_MAX, || {
            "the reservations are too many, or do not have their sums".into()
        });
    }
}
