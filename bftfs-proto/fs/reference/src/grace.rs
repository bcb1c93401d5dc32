//! Grace, holds and append-only directories. Before each operation, all files are searched for
//! graces that are over, and those are deleted. The model has no limits on holds or renames.

use bftfs_fs::{Credentials, Errno, FileType, Ino, ROOT, Time};
use bytes::Bytes;

use super::{Occasion, Reference, when};

impl Reference {
    /// Whether the retained directory of a file is append-only, and its grace in seconds.
    fn options(&self, ino: u64) -> (bool, u64) {
        let top = self.top(ino).filter(|top| self.history.periods.contains_key(top));
        top.map_or((false, 0), |top| self.files[&top].term.options)
    }

    pub(crate) fn set_options(&mut self, top: u64, new: (Option<bool>, Option<u64>), now: Time) {
        let (old, top) = (self.options(top), self.at(top));
        top.term.options = (new.0.unwrap_or(old.0), new.1.unwrap_or(old.1));
        if top.term.options != old {
            top.stat.ctime = now;
        }
    }

    pub(crate) fn note_maker(&mut self, ino: u64, now: Time) {
        let ((is_append_only, secs), (client, session)) = (self.options(ino), self.caller);
        let until = Time { sec: now.sec.saturating_add_unsigned(secs), ..now };
        self.at(ino).term.grace = (secs > 0).then_some((client, until));
        self.at(ino).term.writer = is_append_only.then_some(session);
    }

    pub(crate) fn has_grace(&self, ino: u64) -> bool {
        self.files[&ino].term.grace.is_some_and(|grace| grace.0 == self.caller.0)
    }

    /// The caller changes a file, which ends the grace of any other.
    pub(crate) fn note_change(&mut self, ino: u64) {
        if !self.has_grace(ino) {
            self.at(ino).term.grace = None;
        }
    }

    pub(crate) fn end_graces(&mut self, now: Time) {
        let graces = self.files.iter().filter_map(|(ino, it)| Some((*ino, it.term.grace?.1)));
        for (ino, until) in graces.collect::<Vec<_>>() {
            if until <= now || self.is_held(ino) {
                self.at(ino).term.grace = None;
            }
        }
    }

    /// The files go to a new cluster, in which nobody has made them.
    pub fn forget_makers(&mut self) {
        self.files.values_mut().for_each(|it| (it.term.grace, it.term.writer) = (None, None));
    }

    pub(crate) fn is_held(&self, ino: u64) -> bool {
        self.files.iter().any(|(above, file)| file.term.is_on_hold && self.leads_to(*above, ino))
    }

    /// Whether the caller cannot extend a file because it has no write bit.
    pub(crate) fn is_finished(&self, ino: u64) -> bool {
        let file = &self.files[&ino];
        file.stat.mode & 0o222 == 0
            && file.term.writer != Some(self.caller.1)
            && self.options(ino).0
    }

    /// Whether a file stays frozen whatever mode it gets.
    pub(crate) fn is_final(&self, ino: u64) -> bool {
        let file = &self.files[&ino];
        file.size > 0 && file.stat.mode & 0o222 == 0 && self.options(ino).0
    }

    pub(crate) fn may_link(&self, ino: u64, dir: u64) -> Result<(), Errno> {
        when(Errno::EPERM, self.top(ino) != self.top(dir))?;
        let mut held = self.files.iter().filter(|(_, it)| it.term.is_on_hold).map(|(it, _)| *it);
        self.when_retained(ino, held.any(|it| self.leads_to(it, dir) && !self.leads_to(it, ino)))
    }

    pub(crate) fn may_move(&self, ino: u64, to: u64) -> Result<(), Errno> {
        when(Errno::EPERM, self.top(ino) != self.top(to))?;
        self.when_retained(ino, true)?;
        self.files[&ino].names.values().try_for_each(|below| self.may_move(below.1, to))
    }

    pub(crate) fn may_open(&self, ino: Ino, mask: u8) -> Result<(), Errno> {
        if mask & 2 == 0 || self.file(ino)?.stat.kind != FileType::Regular {
            return Ok(());
        }
        self.may_change_from(ino, u64::MAX)?;
        self.when_retained(ino.0, mask & 4 != 0 && self.options(ino.0).0)
    }

    pub(crate) fn may_open_new(&self, dir: u64, mask: u8) -> Result<(), Errno> {
        let (is_append_only, grace) = self.options(dir);
        when(Errno::EPERM, is_append_only && mask & 6 == 6 && (grace == 0 || self.is_held(dir)))
    }

    /// Whether a file may get this size while it stores so many bytes.
    pub(crate) fn may_become(&self, ino: Ino, size: u64, held: u64) -> Result<(), Errno> {
        let file = self.file(ino)?;
        let (before, after) = (file.size.saturating_sub(file.held()), size.saturating_sub(held));
        self.when_retained(ino.0, after > before && after > 1 << 30 && self.options(ino.0).0)?;
        self.room((size > file.size && self.top(ino.0).is_some()).into(), 0)
    }

    /// The directory, the last name and the file of a path.
    pub(crate) fn follow(&self, path: &Bytes) -> Result<(u64, Bytes, u64), Errno> {
        let mut place = (0, Bytes::new(), ROOT.0);
        for name in path.split(|byte| *byte == b'/').map(Bytes::copy_from_slice) {
            let found = self.find(&Credentials::default(), Ino(place.2), &name);
            let is_retained = found.is_ok_and(|it| it.and_then(|it| self.top(it)).is_some());
            when(Errno::EINVAL, place.2 == ROOT.0 && !is_retained)?;
            place = (place.2, name, found?.ok_or(Errno::ENOENT)?);
        }
        Ok(place)
    }

    pub(crate) fn set_hold(&mut self, path: &Bytes, holds: bool) -> Result<(), Errno> {
        let term = &mut self.at(self.follow(path)?.2).term;
        when(Errno::ENODATA, !holds && !term.is_on_hold)?;
        term.is_on_hold = holds;
        Ok(())
    }

    pub(crate) fn close_path(&mut self, path: &Bytes) -> Result<(), Errno> {
        let closed = self.follow(path)?.2;
        let below = self.files.keys().copied().filter(|it| self.leads_to(closed, *it));
        below.collect::<Vec<_>>().into_iter().for_each(|it| self.at(it).term.grace = None);
        Ok(())
    }

    pub(crate) fn erase(
        &mut self,
        at: Occasion<'_>,
        path: &Bytes,
        meant: Ino,
    ) -> Result<(), Errno> {
        let (dir, name, ino) = self.follow(path)?;
        when(Errno::ESTALE, ino != meant.0)?;
        when(Errno::EISDIR, dir == ROOT.0)?;
        when(Errno::ENOTEMPTY, !self.files[&ino].names.is_empty())?;
        when(Errno::EPERM, self.is_held(ino))?;
        self.take_name(at.now, dir, &name);
        self.settle(at, ino, false).map(drop)
    }
}
