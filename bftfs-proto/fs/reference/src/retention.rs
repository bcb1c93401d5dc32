//! Retained directories. Whether a file lies below one is found from its names.

use std::ops::Range;

use bftfs_fs::history::SubtreeAdmission;
use bftfs_fs::{Credentials, Errno, FileType, Ino, ROOT, Time};
use bytes::Bytes;

use super::history::has_passed;
use super::{BLOCK, Occasion, Reference, in_group, owner, when};

/// What every file has, and what matters if it is retained.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Term {
    /// The age at which it last grew or got a name. `None` for a placeholder: it was made with mode
    /// 0, and has got neither contents nor a mode since.
    pub(crate) since: Option<u64>,
    /// Its size after the last operation.
    pub(crate) size: u64,
    /// It was made read-only when it had contents, or has no name.
    pub(crate) is_frozen: bool,
    /// The retained directory below which it has lost a name.
    pub(crate) former_top: Option<u64>,
    /// The client that may still do anything to it, and until when.
    pub(crate) grace: Option<(u32, Time)>,
    /// The session that has made it in an append-only directory, and not closed it.
    pub(crate) writer: Option<u64>,
    pub(crate) is_on_hold: bool,
    /// Of a retained directory itself: whether it is append-only, and its grace in seconds.
    pub(crate) options: (bool, u64),
}

impl Reference {
    /// The retained directory that a file is, or lies or lay below.
    pub(crate) fn top(&self, ino: u64) -> Option<u64> {
        let present = self.history.periods.keys().copied().find(|top| self.leads_to(*top, ino));
        present.or_else(|| self.files.get(&ino)?.term.former_top)
    }

    pub(crate) fn leads_to(&self, from: u64, to: u64) -> bool {
        from == to || self.files[&from].names.values().any(|name| self.leads_to(name.1, to))
    }

    /// EPERM if the file is retained, the caller has no grace, and this would be wrong then.
    pub(crate) fn when_retained(&self, ino: u64, wrong: bool) -> Result<(), Errno> {
        when(Errno::EPERM, wrong && self.top(ino).is_some() && !self.has_grace(ino))
    }

    pub(crate) fn may_change_from(&self, ino: Ino, offset: u64) -> Result<(), Errno> {
        let file = self.file(ino)?;
        self.when_retained(
            ino.0,
            offset < file.size || file.term.is_frozen || self.is_finished(ino.0),
        )
    }

    pub(crate) fn may_erase(&self, ino: Ino, range: &Range<u64>) -> Result<(), Errno> {
        let overlaps = |(index, block): (&u64, &Vec<u8>)| {
            index * BLOCK < range.end && range.start < index * BLOCK + block.len() as u64
        };
        self.when_retained(ino.0, self.file(ino)?.blocks.iter().any(overlaps))
    }

    pub(crate) fn may_lose_name(&self, ino: u64, now: Time) -> Result<(), Errno> {
        when(Errno::EPERM, self.is_held(ino))?;
        let Some((top, since)) = self.top(ino).zip(self.files[&ino].term.since) else {
            return Ok(());
        };
        let period = self.history.periods[&top];
        let is_over = ino != top && has_passed(period, since, self.history.age(now));
        self.when_retained(ino, period > 0 && !is_over)
    }

    /// The mode of a file was set.
    pub(crate) fn note_mode(&mut self, ino: Ino, now: Time, was_finished: bool) {
        self.note_change(ino.0);
        let thaws = self.has_grace(ino.0) && self.stat(ino.0).nlink > 0;
        let age = self.history.age(now);
        let file = self.at(ino.0);
        file.term.since.get_or_insert(age);
        file.term.is_frozen = (file.term.is_frozen || was_finished) && !thaws;
        file.term.is_frozen |= file.stat.mode & 0o222 == 0 && file.size > 0;
    }

    pub(crate) fn seal(&mut self, at: Occasion<'_>, ino: u64, value: &[u8]) -> Result<(), Errno> {
        let (file, age) = (&self.files[&ino], self.history.age(at.now));
        let Time { sec, nsec } = file.stat.ctime;
        when(Errno::EINVAL, !value.starts_with(b"sealed "))?;
        when(Errno::ENODATA, value != format!("sealed ctime={sec}.{nsec:09}").as_bytes())?;
        let (period, since) = (self.history.periods[&self.top(ino).unwrap()], file.term.since);
        let ends = period == 0 || has_passed(period, since.unwrap_or(age), age + 600);
        when(Errno::ERANGE, ends && file.names.is_empty())?;
        let is_regular = file.stat.kind == FileType::Regular;
        if file.term.grace.is_some() || is_regular && !file.term.is_frozen {
            when(Errno::EPERM, !owner(at.who, file))?;
            let may_keep_sgid = at.who.uid == 0 || in_group(at.who, file.stat.gid);
            let file = self.at(ino);
            if is_regular {
                file.stat.mode &= if may_keep_sgid { !0o222 } else { !0o2222 };
            }
            file.stat.ctime = at.now;
            file.term.since.get_or_insert(age);
            (file.term.grace, file.term.writer, file.term.is_frozen) = (None, None, is_regular);
        }
        Ok(())
    }

    /// Makes the subtree of a new client. The model has no clients.
    pub(crate) fn make_subtree(
        &mut self,
        at: Occasion<'_>,
        new: &SubtreeAdmission,
    ) -> Result<(), Errno> {
        let (who, mut after) = (&Credentials::default(), self.clone());
        let (mut last, mut is_new) = (ROOT.0, false);
        for name in new.path.split(|byte| *byte == b'/').map(Bytes::copy_from_slice) {
            let is_own = [0, new.owner.0].contains(&after.stat(last).uid);
            let is_approved = last == ROOT.0 || self.history.periods.contains_key(&last);
            when(Errno::EACCES, !is_own && !is_approved)?;
            is_new = after.find(who, Ino(last), &name)?.is_none();
            if is_new {
                let directory = (FileType::Directory, 0o755, 0);
                after.make(Occasion { who, ..at }, (Ino(last), &name), directory, b"")?;
            }
            last = after.find(who, Ino(last), &name)?.unwrap();
            after.at(last).term.grace.take_if(|_| is_new);
        }
        when(Errno::EEXIST, !is_new && !self.history.periods.contains_key(&last))?;
        when(Errno::ENODATA, after.top(last).is_some() != new.is_retained)?;
        if is_new {
            let stat = &mut after.at(last).stat;
            (stat.uid, stat.gid) = new.owner;
        }
        *self = after;
        Ok(())
    }

    /// Begins the periods of files that have grown anew.
    pub(crate) fn note_growth(&mut self, now: Time) {
        for file in self.files.values_mut() {
            if file.size > std::mem::replace(&mut file.term.size, file.size) {
                file.term.since = Some(self.history.age(now));
                file.term.grace.take_if(|grace| grace.0 != self.caller.0);
            }
        }
    }

    pub(crate) fn retain(
        &mut self,
        at: Occasion<'_>,
        name: &Bytes,
        period_secs: u64,
        owner: Option<(u32, u32)>,
    ) -> Result<u64, Errno> {
        let who = &Credentials::default();
        let is_new = self.find(who, ROOT, name)?.and_then(|old| self.top(old)).is_none();
        if is_new {
            when(Errno::ERANGE, self.history.periods.len() == 256)?;
            self.make(Occasion { who, ..at }, (ROOT, name), (FileType::Directory, 0o755, 0), b"")?;
            self.numbers.return_range();
        }
        let top = self.find(who, ROOT, name)?.unwrap();
        let stat = &mut self.at(top).stat;
        if is_new {
            (stat.uid, stat.gid) = owner.unwrap_or((0, 0));
        }
        when(Errno::EINVAL, owner.is_some_and(|owner| owner != (stat.uid, stat.gid)))?;
        self.history.periods.insert(top, period_secs);
        Ok(top)
    }
}
