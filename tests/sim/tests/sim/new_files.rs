//! An exhaustive model of the delegation of one new file (decision 0076). It lies in an append-only
//! directory and has no write bit. Its maker appends two records, and another mount reads it.
//!
//! - A read has all records whose writes have returned, unless the maker's session was revoked or
//!   has expired.
//! - No record whose write has returned is refused, unless the file was changed after that end.
//! - A record is stored once, and in its place.
//!
//! The replicas are one correct server, and leases are exact (`caches.rs`). Logs and their answers
//! take any time. Times, authors and the sizes of reservations are left out.

use std::collections::HashSet;

const RECORDS: u8 = 2;

/// A rule that is left out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Broken {
    Nothing,
    /// The replicas let others read a delegated file.
    NoRecall,
    /// The holder returns the file before its log.
    ReturnsFirst,
    /// It goes on writing behind after it has sent the return.
    WritesAfterReturn,
    /// It acknowledges a write after a chmod that freezes the file.
    IgnoresFreeze,
    /// New terms, or a smaller reservation, do not wait for the file.
    TermsAtOnce,
    /// The end of the session finishes the file for its own writes too.
    NoResumption,
    /// The holder sends again what the replicas have executed.
    ResendsAll,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Holder {
    #[default]
    Holds,
    Returns,
    /// It has learned that the delegation has ended, and sends the rest again.
    Resends,
    /// Each write waits.
    Direct,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[expect(clippy::struct_excessive_bools, reason = "the bits of a state")]
struct State {
    holder: Holder,
    /// The records whose writes have returned, and those that the holder knows to be stored.
    returned: u8,
    confirmed: u8,
    /// A chmod follows so many records in the log.
    frozen_after: Option<u8>,
    /// The log under way: up to which record it goes, and whether it returns the file.
    log: Option<(u8, bool)>,
    /// The answer under way: the stored records, and whether the delegation stands.
    answer: Option<(u8, bool)>,
    stored: u8,
    has_ended: bool,
    is_revoked: bool,
    has_expired: bool,
    /// The terms refuse further records.
    is_barred: bool,
    /// That happened while the mount could not know that its delegation had ended.
    is_excused: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Harm {
    Stale,
    Lost,
    Twice,
}

impl State {
    /// The replicas execute a change that was acknowledged.
    fn store(&mut self, end: u8, is_finished: bool) -> Result<(), Harm> {
        let is_frozen = self.frozen_after.is_some_and(|after| after < end);
        if end <= self.stored {
            Ok(())
        } else if self.is_barred || is_frozen || is_finished {
            if self.is_excused { Ok(()) } else { Err(Harm::Lost) }
        } else {
            self.stored = end;
            Ok(())
        }
    }

    fn of_holder(self, broken: Broken, next: &mut Vec<Self>) -> Result<(), Harm> {
        let is_behind = self.holder == Holder::Holds && !self.has_ended
            || self.holder == Holder::Returns && broken == Broken::WritesAfterReturn;
        let is_sure = self.frozen_after.is_none() || broken == Broken::IgnoresFreeze;
        if self.returned < RECORDS && is_behind && is_sure {
            next.push(Self { returned: self.returned + 1, ..self });
        }
        if self.holder == Holder::Holds {
            next.push(Self { frozen_after: self.frozen_after.or(Some(self.returned)), ..self });
            // At a close or a recall, when it is idle, or for a call that it cannot predict.
            next.push(Self { holder: Holder::Returns, ..self });
        }
        let is_idle = self.log.is_none() && self.answer.is_none();
        if is_idle && matches!(self.holder, Holder::Holds | Holder::Returns) {
            let returns = self.holder == Holder::Returns;
            let is_early = returns && broken == Broken::ReturnsFirst;
            let end = if is_early { self.confirmed } else { self.returned };
            next.push(Self { log: Some((end, returns)), ..self });
        }
        if let Some((stored, stands)) = self.answer {
            let holder = match (stands, self.is_revoked) {
                (true, _) => self.holder,
                (false, true) => Holder::Resends,
                (false, false) => Holder::Direct,
            };
            let confirmed = if broken == Broken::ResendsAll { 0 } else { stored };
            next.push(Self { holder, confirmed, answer: None, ..self });
        }
        if self.holder == Holder::Resends {
            if self.confirmed < self.stored {
                return Err(Harm::Twice);
            }
            let mut after = Self { holder: Holder::Direct, ..self };
            after.store(self.returned, self.has_expired && broken == Broken::NoResumption)?;
            next.push(after);
        }
        let lacks = self.holder == Holder::Direct && self.stored < self.returned;
        if lacks && !self.is_excused { Err(Harm::Lost) } else { Ok(()) }
    }

    fn of_replicas(self, broken: Broken, next: &mut Vec<Self>) -> Result<(), Harm> {
        if let Some((end, returns)) = self.log {
            let mut after = Self { log: None, ..self };
            if !self.has_ended {
                after.store(end, false)?;
                after.has_ended = returns;
            }
            next.push(Self { answer: Some((after.stored, !after.has_ended)), ..after });
        }
        if !self.has_ended || self.is_revoked {
            let revoked = Self { has_ended: true, is_revoked: true, ..self };
            next.extend([revoked, Self { has_expired: true, ..revoked }]);
        }
        if self.has_ended || broken == Broken::TermsAtOnce {
            next.push(Self { is_barred: true, is_excused: self.is_revoked, ..self });
        }
        let is_read = self.has_ended || broken == Broken::NoRecall;
        let is_stale = is_read && self.stored < self.returned && !self.is_revoked;
        if is_stale { Err(Harm::Stale) } else { Ok(()) }
    }
}

/// The number of states, or what goes wrong.
fn explore(broken: Broken) -> Result<usize, Harm> {
    let (mut seen, mut left) = (HashSet::new(), vec![State::default()]);
    while let Some(state) = left.pop() {
        if seen.insert(state) {
            state.of_replicas(broken, &mut left)?;
            state.of_holder(broken, &mut left)?;
        }
    }
    Ok(seen.len())
}

#[test]
fn no_read_is_stale_and_no_write_is_lost_or_repeated() {
    let states = explore(Broken::Nothing);
    assert!(states.is_ok_and(|states| states > 500), "{states:?}");
}

#[test]
fn the_model_notices_each_rule_of_new_files_that_is_left_out() {
    for (broken, harm) in [
        (Broken::NoRecall, Harm::Stale),
        (Broken::ReturnsFirst, Harm::Stale),
        (Broken::WritesAfterReturn, Harm::Stale),
        (Broken::IgnoresFreeze, Harm::Lost),
        (Broken::TermsAtOnce, Harm::Lost),
        (Broken::NoResumption, Harm::Lost),
        (Broken::ResendsAll, Harm::Twice),
    ] {
        assert_eq!(explore(broken), Err(harm), "{broken:?}");
    }
}
