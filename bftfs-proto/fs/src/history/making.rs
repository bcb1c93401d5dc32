//! What the maker of a retained file may do and nobody else (decision 0044).
//!
//! The end of a grace is fixed when the file is made, and nothing writes a later one. It is in
//! agreed time: the age stands still during an outage, which would prolong it.

use alloc::vec::Vec;

use bftfs_proto::types::{ClientId, SessionId};
use serde::{Deserialize, Serialize};

use super::terms::Terms;
use super::{Head, age, keys};
use crate::attributes::{FileType, Ino, Time};
use crate::layout::{self, Dentry};
use crate::operation::OPERATION_STEPS_MAX;
use crate::state::{Reader, Writer};

/// Maximum number of names below a retained directory that is renamed.
const MOVED_MAX: usize = 4096;

/// How long a maker can complete a file after it has lost the delegation: a week.
const INTERRUPTED_SECS_MAX: u64 = 7 * 24 * 3600;

/// The record of a file that was made under [`Terms`], while it gives any right.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Making {
    /// The [`Terms::turn`] in which it was made, or last moved within its grace.
    turn: u64,
    /// Who may extend it without a write bit, in an append-only directory.
    session: Option<SessionId>,
    /// Who may change, rename and remove it, and until when.
    grace: Option<(ClientId, Time)>,
}

impl Reader<'_> {
    fn stored_making(&self, ino: Ino) -> Option<Making> {
        self.tree.uncounted(|| layout::load(self.tree, &keys::making(ino)))
    }

    /// The record and the retained directory of a file, unless it was made before a restore.
    fn making(&self, ino: Ino) -> Option<(Making, Ino)> {
        let making = self.stored_making(ino)?;
        let top = self.retained_top(ino)?;
        (making.turn >= Terms::of(self.tree, top).restored).then_some((making, top))
    }

    pub(super) fn making_session(&self, ino: Ino) -> Option<SessionId> {
        let lasts = |it: &SessionId| self.tree.uncounted(|| self.tree.contains(&keys::maker(*it)));
        self.making(ino)?.0.session.filter(lasts)
    }

    /// The client that may still complete a file, because it may have unsent writes.
    pub(super) fn interrupted_maker(&self, ino: Ino) -> Option<ClientId> {
        let load = || layout::load(self.tree, &keys::interrupted(ino));
        let (client, deadline): (_, u64) = self.tree.uncounted(load)?;
        let is_unfinished = self.making(ino)?.0.session.is_some();
        (is_unfinished && Head::of(self.tree)?.age.secs < deadline).then_some(client)
    }

    /// The grace that a file was made with, before it has a name.
    pub(super) fn stored_grace(&self, ino: Ino) -> Option<(ClientId, Time)> {
        self.stored_making(ino)?.grace
    }

    /// The client and the end of a grace that nothing has cut short. It may have passed.
    pub(super) fn grace(&self, ino: Ino) -> Option<(ClientId, Time)> {
        let (making, top) = self.making(ino)?;
        making.grace.filter(|_| !self.was_held_since(ino, top, making.turn))
    }

    /// Whether this client is exempt from the retention of a file now.
    pub(super) fn is_in_grace(&self, ino: Ino) -> bool {
        let both = self.grace(ino).zip(self.order);
        both.is_some_and(|((maker, until), (client, now))| maker == client && now < until)
    }

    /// The same for a file and all below it. False if that is too much to look at.
    pub(super) fn is_all_in_grace(&self, ino: Ino) -> bool {
        let (began, mut left, mut seen) = (self.tree.steps(), Vec::from([ino]), 0);
        while let Some(ino) = left.pop() {
            if !self.is_in_grace(ino) {
                return false;
            }
            for (_, dentry) in self.tree.prefix(&layout::dentry_key(ino, b"")).take(MOVED_MAX + 1) {
                left.push(layout::decode::<Dentry>(dentry).ino);
                seen += 1;
            }
            if seen > MOVED_MAX || self.tree.steps() - began > OPERATION_STEPS_MAX / 4 {
                return false;
            }
        }
        true
    }
}

impl Writer<'_> {
    fn save_making(&mut self, ino: Ino, making: Making) {
        if making.session.is_some() || making.grace.is_some() {
            layout::store(self.tree, &keys::making(ino), &making);
        } else {
            self.tree.remove(&keys::making(ino));
        }
    }

    /// A file is made in `parent`. One from `O_TMPFILE` may get its name under other terms.
    pub(crate) fn begin_grace(&mut self, ino: Ino, parent: Ino) {
        let Some(top) = self.reader().retained_top(parent) else { return };
        let terms = Terms::of(self.tree, top);
        if let Some(until) = terms.grace_from(self.now) {
            let grace = Some((self.client, until));
            self.save_making(ino, Making { turn: terms.turn, session: None, grace });
        }
    }

    /// A file is about to get another name. Holds that were released there have never covered it,
    /// and must not end its grace. The caller has checked all below it for that grace.
    pub(crate) fn carry_grace(&mut self, ino: Ino) {
        let Some(top) = self.reader().retained_top(ino) else { return };
        let Terms { turn, restored, .. } = Terms::of(self.tree, top);
        let mut left =
            Vec::from_iter((turn > restored && self.reader().is_in_grace(ino)).then_some(ino));
        while let Some(ino) = left.pop() {
            if let Some(making) = self.reader().stored_making(ino).filter(|it| it.turn < turn) {
                self.save_making(ino, Making { turn, ..making });
            }
            let names = layout::dentry_key(ino, b"");
            left.extend(self.tree.prefix(&names).map(|(_, it)| layout::decode::<Dentry>(it).ino));
        }
    }

    /// A file has got its first name below `top`.
    pub(super) fn begin_making(&mut self, ino: Ino, top: Ino) {
        let terms = Terms::of(self.tree, top);
        if terms != Terms::default() {
            let inode = self.reader().inode(ino).expect("the inode was seen by this operation");
            let may_finish = terms.options.is_append_only && inode.kind == FileType::Regular;
            let session = may_finish.then_some(self.session);
            if may_finish && !self.tree.contains(&keys::maker(self.session)) {
                self.tree.insert(&keys::maker(self.session), Vec::new());
            }
            let grace = self.reader().stored_grace(ino);
            self.save_making(ino, Making { turn: terms.turn, session, grace });
        }
    }

    /// This client changes a file. Unless that is within its own grace, no grace is left: the
    /// maker could undo the change, and a name that is removed may be the one that was held.
    pub(crate) fn end_grace_of_others(&mut self, ino: Ino) {
        if let Some(making @ Making { grace: Some(_), .. }) = self.reader().stored_making(ino)
            && !self.reader().is_in_grace(ino)
        {
            self.save_making(ino, Making { grace: None, ..making });
        }
    }

    /// This session loses the delegation of a file. The end of the session would finish that.
    pub(crate) fn interrupt_making(&mut self, ino: Ino) {
        if self.reader().stored_making(ino).is_some_and(|it| it.session == Some(self.session))
            && let Some(client) = layout::load(self.tree, &layout::holder_client_key(self.session))
        {
            let record: (ClientId, _) = (client, age::deadline(self.age(), INTERRUPTED_SECS_MAX));
            layout::store(self.tree, &keys::interrupted(ino), &record);
        }
    }

    /// This session sends changes of a file again. It takes the place of the one that made it.
    pub(crate) fn resume_making(&mut self, ino: Ino) {
        if self.reader().interrupted_maker(ino) == Some(self.client)
            && let Some(making) = self.reader().stored_making(ino)
        {
            self.tree.insert(&keys::maker(self.session), Vec::new());
            self.save_making(ino, Making { session: Some(self.session), ..making });
        }
    }

    /// Its maker has no more rights to a file than others.
    pub(crate) fn end_making(&mut self, ino: Ino) {
        self.tree.remove(&keys::making(ino));
        self.tree.change_uncounted(|tree| _ = tree.remove(&keys::interrupted(ino)));
    }

    /// This session has ended.
    pub(crate) fn finish_all(&mut self) {
        let key = keys::maker(self.session);
        if self.tree.uncounted(|| self.tree.contains(&key)) {
            self.tree.remove(&key);
        }
    }

    /// This session has closed a file.
    pub(crate) fn finish(&mut self, ino: Ino) {
        if let Some((making, _)) = self.reader().making(ino)
            && (making.session == Some(self.session)
                || self.reader().interrupted_maker(ino) == Some(self.client))
        {
            self.tree.change_uncounted(|tree| _ = tree.remove(&keys::interrupted(ino)));
            self.save_making(ino, Making { session: None, ..making });
        }
    }
}
