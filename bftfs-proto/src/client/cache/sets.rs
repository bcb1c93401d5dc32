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

    /// An operation with this scope is sent. See [`crate::caching::Caching::kept_sets`].
    pub(super) fn change_starts(&mut self, scope: &Scope, kept: impl FnOnce() -> Vec<Object>) {
        match scope {
            _ if self.members >= MEMBERS_MAX || self.all.is_empty() => *self = Self::default(),
            Scope::Objects(within) => self.add(within),
            Scope::Everything => {
                let kept = kept();
                self.all.retain(|set, _| kept.contains(set));
                self.members = self.all.values().map(|(_, it)| SET_MEMBERS + it.len()).sum();
                self.add(&kept);
            }
        }
    }

    /// Each of these objects may be added to each set among them.
    fn add(&mut self, objects: &[Object]) {
        for set in objects {
            let Some((_, members)) = self.all.get_mut(set) else { continue };
            self.members += objects.iter().filter(|it| members.insert(**it)).count();
        }
    }

    /// The watch of a set to which this session has not added `member`.
    pub(super) fn without(&self, set: Object, member: Object) -> Option<&ChangeWatch> {
        let (watch, members) = self.all.get(&set)?;
        (!members.contains(&member)).then_some(watch)
    }
}
