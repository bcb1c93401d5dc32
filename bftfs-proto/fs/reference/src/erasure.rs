//! Erasure, all at once. Snapshots keep their copies of an erased file, and refuse to show them.

use std::collections::BTreeMap;

use bftfs_fs::{Credentials, Errno, Ino, Operation, Outcome, Response, Time};
use bytes::Bytes;

use super::{File, Occasion, Reference, when};

/// In place of the number of a snapshot.
const LIVE: u64 = u64::MAX;

impl Reference {
    pub(crate) fn erase_all(
        &mut self,
        at: Occasion<'_>,
        path: &Bytes,
        (asked, is_forced): (Time, bool),
    ) -> Result<(), Errno> {
        let Some(slash) = path.iter().rposition(|byte| *byte == b'/') else {
            return self.follow(path).and(Err(Errno::EISDIR));
        };
        let (dir, name) = (self.follow(&path.slice(..slash))?.2, path.slice(slash + 1..));
        let live = self.find(&Credentials::default(), Ino(dir), &name)?;
        when(Errno::EINVAL, asked > at.now)?;
        when(Errno::ESTALE, self.files[&dir].made() > asked)?;
        when(Errno::ENOENT, self.all_names(dir, LIVE).iter().all(|it| it.1 != name))?;
        when(Errno::EPERM, self.is_held(live.unwrap_or(dir)))?;
        self.erase_in(at, (dir, Some(&name), LIVE), (asked, is_forced));
        Ok(())
    }

    pub(crate) fn note_unlink(&mut self, ino: u64, now: Time) {
        if self.files[&ino].is_dir() || !self.has_grace(ino) {
            self.history.unlinked.insert(ino, now);
        }
    }

    /// The names that a directory had up to a snapshot, each with its last snapshot and file.
    fn all_names(&self, dir: u64, until: u64) -> Vec<(u64, Bytes, File)> {
        let mut all = BTreeMap::new();
        let past = self.history.snapshots.iter().map(|(number, it)| (*number, &*it.files));
        for (number, files) in past.chain([(LIVE, &self.files)]).filter(|it| it.0 <= until) {
            for (cookie, (name, ino)) in files.get(&dir).iter().flat_map(|it| &it.names) {
                all.insert(*cookie, (number, name.clone(), files[ino].clone()));
            }
        }
        all.into_values().collect()
    }

    fn erase_in(
        &mut self,
        at: Occasion<'_>,
        (dir, only, until): (u64, Option<&Bytes>, u64),
        (asked, is_forced): (Time, bool),
    ) {
        let is_named =
            |model: &Self, ino| model.files.contains_key(&ino) && model.stat(ino).nlink > 0;
        for (number, name, file) in self.all_names(dir, until) {
            let (ino, is_live) = (file.stat.ino.0, number == LIVE);
            let ctime = file.stat.ctime;
            let changed = *self.history.former_ctimes.get(&(ino, ctime)).unwrap_or(&ctime);
            let is_later = file.made() > asked
                || self.history.unlinked.get(&ino) > Some(&asked)
                || changed > asked && !is_forced && !file.is_dir();
            if only.is_some_and(|only| *only != name) || is_later || self.is_held(ino) {
                continue;
            }
            if file.is_dir() && (is_live || !is_named(self, ino)) {
                self.erase_in(at, (ino, None, number), (asked, is_forced));
            }
            if is_live && self.files[&ino].names.is_empty() {
                self.history.former_ctimes.entry((ino, at.now)).or_insert(changed);
                self.take_name(at.now, dir, &name);
                if self.stat(ino).nlink > 0 || file.is_dir() {
                    self.settle(at, ino, false).unwrap();
                } else {
                    self.history.periods.remove(&ino);
                    self.bury();
                }
            }
            if !is_named(self, ino) {
                self.history.erased.insert(ino);
                self.locks.release(|file, _| file == ino);
            }
        }
    }

    /// What a snapshot answers in place of `outcome`, which its copy of the files has given.
    pub(crate) fn without_erased(
        &self,
        copy: &Self,
        read: &Operation,
        outcome: Outcome,
    ) -> Outcome {
        let is_erased = |ino: &Ino| self.history.erased.contains(&ino.0);
        if !matches!(outcome, Ok(_) | Err(Errno::ENXIO)) {
            return outcome;
        }
        if let Operation::Read { ino, .. }
        | Operation::Seek { ino, .. }
        | Operation::Open { ino, .. }
        | Operation::Readlink { ino, .. } = read
        {
            when(Errno::EIO, is_erased(ino) && !copy.files[&ino.0].is_dir())?;
        } else if let Operation::Getxattr { ino, name } = read {
            when(Errno::ENODATA, is_erased(ino) && !name.starts_with(b"system."))?;
        } else if let (Operation::Listxattr { ino }, Ok(Response::Data(list))) = (read, &outcome)
            && is_erased(ino)
        {
            let list = list.to_bytes();
            let acls = list.split_inclusive(|it| *it == 0).filter(|it| it.starts_with(b"system."));
            return Ok(Response::Data(acls.collect::<Vec<_>>().concat().into()));
        }
        outcome
    }
}
