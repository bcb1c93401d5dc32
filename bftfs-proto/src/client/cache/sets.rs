//! What is absent from sets that this session has made or listed whole (decision 0016).
//!
//! While the watch of such a set is unbroken, no other session has added to it. So it has only its
//! first members, and those in the scope of this session's operations, whatever became of these.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use crate::caching::Scope;
use crate::types::Object;

use super::ChangeWatch;

/// Members of all sets, in about 2 MB. With more, all sets are forgotten.
const MEMBERS_MAX: usize = 1 << 17;
/// A set takes as much memory as so many members.
const SET_MEMBERS: usize = 32;

/// The sets by their objects, each with its watch and what may be in it.
#[derive(Debug, Default)]
pub(super) struct Sets {
    all: BTreeMap<Object, (ChangeWatch, BTreeSet<Object>)>,
    members: usize,
}

impl Sets {
    /// The set had these members when the watch began, and this session has added none since.
    pub(super) fn insert(&mut self, set: Object, watch: ChangeWatch, members: Vec<Object>) {
        if self.members >= MEMBERS_MAX {
            *self = Self::default();
        }
        self.members += SET_MEMBERS + members.len();
        self.all.insert(set, (watch, members.into_iter().collect()));
    }

    /// An operation with this scope is sent.
    pub(super) fn change_starts(&mut self, scope: &Scope) {
        match scope {
            Scope::Objects(within) if self.members < MEMBERS_MAX => {
                for set in within {
                    let Some((_, members)) = self.all.get_mut(set) else { continue };
                    self.members += within.iter().filter(|it| members.insert(**it)).count();
                }
            }
            Scope::Objects(_) | Scope::Everything => *self = Self::default(),
        }
    }

    /// The watch of a set to which this session has not added `member`.
    pub(super) fn without(&self, set: Object, member: Object) -> Option<&ChangeWatch> {
        let (watch, members) = self.all.get(&set)?;
        (!members.contains(&member)).then_some(watch)
    }
}
