//! What programs saw. They make directories and look for them, and remove none. Such a history is
//! linearizable if each name is made once, is not found before somebody tries to make it, and is
//! not missed by a call that begins after another has seen it.

use std::collections::BTreeMap;

use bftfs_fs::{Errno, Ino, Operation, Outcome, ROOT, Response};
use bytes::Bytes;

/// The directories below the root in which programs work.
const PARENTS_MAX: usize = 2;

/// A directory, and the number of a name in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Name(pub(crate) Ino, pub(crate) u32);

impl Name {
    pub(crate) fn mkdir(self) -> Operation {
        Operation::Mkdir { parent: self.0, name: self.text(), mode: 0o755 }
    }

    pub(crate) fn lookup(self) -> Operation {
        Operation::Lookup { parent: self.0, name: self.text() }
    }

    fn text(self) -> Bytes {
        self.1.to_string().into()
    }

    fn of(operation: &Operation) -> Option<Self> {
        let (Operation::Mkdir { parent, name, .. } | Operation::Lookup { parent, name }) =
            operation
        else {
            return None;
        };
        Some(Self(*parent, str::from_utf8(name).ok()?.parse().ok()?))
    }
}

/// What was known when a call began.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Begun {
    was_seen: bool,
}

#[derive(Debug, Default)]
struct Facts {
    tried: u32,
    is_made: bool,
    is_seen: bool,
    ino: Option<Ino>,
}

#[derive(Debug, Default)]
pub(crate) struct Names {
    facts: BTreeMap<Name, Facts>,
    parents: Vec<Ino>,
    /// Names that were seen for the first time.
    news: Vec<Name>,
    /// Changes below the root may have been lost with a delegation.
    may_be_lost: bool,
}

impl Names {
    /// The root, and some directories in it.
    pub(crate) fn parents(&self) -> Vec<Ino> {
        [ROOT].into_iter().chain(self.parents.iter().copied()).collect()
    }

    /// The first name in a directory that nobody has tried to make.
    pub(crate) fn next(&self, parent: Ino) -> Name {
        let last = self.facts.range(Name(parent, 0)..=Name(parent, u32::MAX)).next_back();
        Name(parent, last.map_or(0, |(name, _)| name.1 + 1))
    }

    pub(crate) fn take_news(&mut self) -> Option<Name> {
        self.news.pop()
    }

    pub(crate) fn excuse_losses(&mut self) {
        self.may_be_lost = true;
    }

    pub(crate) fn begin(&mut self, operation: &Operation) -> Begun {
        let name = Name::of(operation);
        if let (Some(name), Operation::Mkdir { .. }) = (name, operation) {
            self.facts.entry(name).or_default().tried += 1;
        }
        Begun { was_seen: name.and_then(|name| self.facts.get(&name)).is_some_and(|of| of.is_seen) }
    }

    /// Judges the outcome of a call.
    pub(crate) fn end(
        &mut self,
        operation: &Operation,
        begun: Begun,
        outcome: &Outcome,
    ) -> Result<(), String> {
        let Some(name) = Name::of(operation).filter(|of| of.0 == ROOT || !self.may_be_lost) else {
            return Ok(());
        };
        let wrong = |why| Err(format!("linearizability: {why}"));
        let makes = matches!(operation, Operation::Mkdir { .. });
        let ino = match (makes, outcome) {
            (_, Ok(Response::Attributes(attributes))) => Some(attributes.ino),
            (true, Err(Errno::EEXIST)) => None,
            (false, Err(Errno::ENOENT)) if begun.was_seen => return wrong("a name is missed"),
            (false, Err(Errno::ENOENT)) => return Ok(()),
            _ => return wrong("no such call has this outcome"),
        };
        let others = u32::from(makes && ino.is_none());
        let Some(facts) = self.facts.get_mut(&name).filter(|facts| facts.tried > others) else {
            return wrong("a name is found that nobody made");
        };
        if makes && ino.is_some() && (begun.was_seen || std::mem::replace(&mut facts.is_made, true))
        {
            return wrong("a name is made twice");
        }
        if ino.is_some_and(|ino| *facts.ino.get_or_insert(ino) != ino) {
            return wrong("a name has two inodes");
        }
        if !std::mem::replace(&mut facts.is_seen, true) {
            self.news.push(name);
            let is_wanted = name.0 == ROOT && self.parents.len() < PARENTS_MAX;
            self.parents.extend(ino.filter(|_| is_wanted));
        }
        Ok(())
    }
}
