//! The effect of each operation on the model.

use bftfs_fs::{
    Effect, Errno, FileType, Ino, Operation, Outcome, Response, SetAttributes, SetTime, Statistics,
    Time, Touch,
};
use bytes::Bytes;

use super::{File, Occasion, Reference, in_group, may, owner, readable, strip_privileges, when};

impl Reference {
    /// Executes an operation.
    ///
    /// The model has neither limits on the size of calls nor a registry of clients. Its snapshots
    /// take no room, and it has no schedules. Every client may be root, so whatever uses an open
    /// file is allowed.
    pub fn perform(&mut self, at: Occasion<'_>, operation: &Operation) -> Outcome {
        self.caller.1 = at.session;
        self.end_graces(at.now);
        let outcome = self.charged(operation, |model| model.dispatch(at, operation));
        self.note_authors(at, operation);
        self.note_growth(at.now);
        outcome
    }

    #[expect(clippy::too_many_lines, reason = "a table: one arm for each operation")]
    fn dispatch(&mut self, at: Occasion<'_>, operation: &Operation) -> Outcome {
        let who = at.who;
        match operation {
            Operation::Null => Ok(Response::Done),
            Operation::Lookup { parent, name } => {
                self.reply(self.find(who, *parent, name)?.ok_or(Errno::ENOENT)?)
            }
            Operation::Getattr { ino } => self.file(*ino).and_then(|_| self.reply(ino.0)),
            Operation::Access { ino, mask } => {
                when(Errno::EINVAL, *mask > 7)?;
                may(who, self.file(*ino)?, *mask).map(|()| Response::Done)
            }
            Operation::Readlink { ino, touch } => self.readlink(at, *ino, *touch),
            Operation::Read { ino, offset, length, touch } => {
                self.read(at, *ino, (*offset, *length), *touch)
            }
            Operation::Readdir { ino, cookie, bytes_max, plus, touch } => {
                self.readdir(at, *ino, (*cookie, *bytes_max, *plus), *touch)
            }
            Operation::Statfs => Ok(self.statfs()),
            Operation::Open { ino, mask, truncate } => self.open(at, *ino, *mask, *truncate),
            Operation::Setattr { ino, set, open } => {
                self.check_disks(!matches!(set.size, None | Some(0)))?;
                self.setattr(at, *ino, set, *open)
            }
            Operation::Create { parent, name, mode, exclusive, mask, truncate } => {
                match self.find(who, *parent, name)? {
                    Some(_) if *exclusive => Err(Errno::EEXIST),
                    Some(ino) => self.create_existing(at, ino, *mask, *truncate),
                    None => {
                        self.find_free(who, *parent, name)?;
                        self.may_open_new(parent.0, *mask)?;
                        self.make(at, (*parent, name), (FileType::Regular, *mode, 0), b"")
                    }
                }
            }
            Operation::Mknod { parent, name, kind, mode, rdev } => {
                self.mknod(at, (*parent, name), (*kind, *mode, *rdev))
            }
            Operation::Mkdir { parent, name, mode } => {
                self.make(at, (*parent, name), (FileType::Directory, *mode, 0), b"")
            }
            Operation::Symlink { parent, name, target } => {
                when(Errno::ENOENT, target.is_empty())?;
                when(Errno::ENAMETOOLONG, target.len() > 4095)?;
                when(Errno::EINVAL, target.contains(&0))?;
                self.make(at, (*parent, name), (FileType::Symlink, 0o777, 0), target)
            }
            Operation::Link { ino, parent, name } => self.link(at, *ino, *parent, name),
            Operation::Unlink { parent, name, keep } => {
                self.remove(at, *parent, name, false, *keep)
            }
            Operation::Rmdir { parent, name, keep } => self.remove(at, *parent, name, true, *keep),
            Operation::Rename { parent, name, new_parent, new_name, mode, keep } => {
                self.rename(at, (*parent, name), (*new_parent, new_name), *mode, *keep)
            }
            Operation::Write { ino, offset, append, data } => {
                self.check_disks(!data.is_empty())?;
                self.write(at, *ino, (!append).then_some(*offset), data)
            }
            Operation::Release { inos } => Ok(self.release(at, inos)),
            Operation::Setxattr { ino, name, value, mode } => {
                self.check_disks(true)?;
                self.setxattr(at, *ino, (name, value), *mode)
            }
            Operation::Getxattr { ino, name } => self.getxattr(who, *ino, name),
            Operation::Listxattr { ino } => self.listxattr(who, *ino),
            Operation::Removexattr { ino, name } => self.removexattr(at, *ino, name),
            Operation::Seek { ino, offset, sought } => self.seek(*ino, *offset, *sought),
            Operation::Allocate { ino, offset, length, how } => {
                self.check_disks(true)?;
                self.allocate(at, *ino, (*offset, *length), *how)
            }
            Operation::Copy { ino, offset, target, target_offset, length, touch } => {
                self.check_disks(true)?;
                self.copy(at, (*ino, *offset), (*target, *target_offset), *length, *touch)
            }
            Operation::SetLock { ino, lock, wait } => self.set_lock(at, *ino, lock, *wait),
            Operation::GetLock { ino, lock } => self.get_lock(at, *ino, lock),
            Operation::CancelLock { ino, lock } => self.cancel_lock(at, *ino, lock),
            Operation::ReleaseLocks { ino, owner } => Ok(self.release_locks(at, *ino, *owner)),
            Operation::Subscribe { seen } => Ok(self.subscribe(at, *seen)),
            Operation::Hold { inos } => Ok(self.hold(at, inos)),
            Operation::WriteBack { ino, offset, runs, data } => {
                self.check_disks(!data.is_empty())?;
                self.write_back(at, *ino, *offset, runs, data)
            }
            Operation::At { .. } => self.read_at(at, operation),
            Operation::Snapshots { ino, name } => self.snapshots_of(who, *ino, name.as_ref()),
            Operation::RetainedTop { ino } => Ok(Response::RetainedTop(self.top(ino.0))),
            Operation::ChangeHistory(change) => self.change_history(at, change),
            Operation::ReportHistory { .. } => Ok(self.report_history(at.now)),
            Operation::SetClient { .. }
            | Operation::ListHistory
            | Operation::AskHistory(_)
            | Operation::Gather
            | Operation::WithdrawRequest { .. }
            | Operation::Gathered { .. }
            | Operation::RevokeClient { .. }
            | Operation::ListClients { .. }
            | Operation::SetReplica { .. }
            | Operation::ListReplicas
            | Operation::ReportVoting
            | Operation::SetApprovals { .. }
            | Operation::ListRequests
            | Operation::Guard
            | Operation::AdminLog { .. }
            | Operation::Withdraw
            | Operation::RaiseLevel { .. }
            | Operation::Budget
            | Operation::SetLockOf { .. }
            | Operation::GetLockOf { .. }
            | Operation::CancelLockOf { .. }
            | Operation::DoubtLocks { .. }
            | Operation::ConfirmLocks { .. }
            | Operation::TakeCustody { .. }
            | Operation::ReclaimLocks { .. }
            | Operation::ReturnCustody { .. }
            | Operation::Tmpfile { .. }
            | Operation::Accessed { .. }
            | Operation::SetCapacity { .. }
            | Operation::ReportDisk { .. }
            | Operation::ReportLevel { .. }
            | Operation::MkdirDelegated { .. }
            | Operation::CreateDelegated { .. }
            | Operation::Log { .. }
            | Operation::LaneLog { .. }
            | Operation::IfUnchanged { .. }
            | Operation::Holds { .. }
            | Operation::ReclaimGrant { .. }
            | Operation::Reclaim { .. }
            | Operation::Delegate { .. }
            | Operation::Redelegate { .. }
            | Operation::RedelegateRanges { .. }
            | Operation::Blocks { .. }
            | Operation::FullBlocks { .. }
            | Operation::Records { .. } => panic!("the model has no {}", operation.name()),
        }
    }

    /// Answers an operation without ordering; `None` if it has to be ordered.
    pub fn query(&mut self, at: Occasion<'_>, operation: &Operation) -> Option<Outcome> {
        let changes = match operation.effect() {
            Effect::Reads => false,
            Effect::ReadsAndMayTouch => matches!(
                operation,
                Operation::Read { ino, length: 1.., .. }
                | Operation::Readlink { ino, .. }
                | Operation::Readdir { ino, .. } if self.is_due(*ino, at.now)
            ),
            Effect::Changes => true,
        };
        (!changes).then(|| self.perform(at, operation))
    }

    /// ENOSPC if the operation stores contents while disks are nearly full.
    fn check_disks(&self, stores: bool) -> Result<(), Errno> {
        when(Errno::ENOSPC, self.scarce && stores)
    }

    fn statfs(&self) -> Response {
        let (bytes, inodes) = self.reserved_for_others();
        Response::Statistics(Statistics {
            capacity_bytes: self.bytes_max,
            used_bytes: self.used() + bytes,
            capacity_inodes: self.inodes_max,
            used_inodes: self.files.len() as u64 + inodes,
            block_bytes: 32768,
            name_bytes_max: 255,
        })
    }

    fn readlink(&mut self, at: Occasion<'_>, ino: Ino, touch: Touch) -> Outcome {
        let target = self.file(ino)?.target.clone();
        when(Errno::EINVAL, target.is_empty())?;
        self.touch(ino, at.now, touch);
        Ok(Response::Target(target))
    }

    fn read(
        &mut self,
        at: Occasion<'_>,
        ino: Ino,
        (offset, length): (u64, u32),
        touch: Touch,
    ) -> Outcome {
        let file = self.file(ino)?;
        readable(file)?;
        let end = file.size.min(offset.saturating_add(u64::from(length)));
        let data: Vec<u8> = (offset..end).map(|offset| file.byte(offset)).collect();
        let touch = if length > 0 { touch } else { Touch::Never };
        self.touch(ino, at.now, touch);
        Ok(Response::Data(data.into()))
    }

    fn readdir(
        &mut self,
        at: Occasion<'_>,
        ino: Ino,
        (cookie, bytes_max, plus): (u64, u32, bool),
        touch: Touch,
    ) -> Outcome {
        let file = self.file(ino)?;
        when(Errno::ENOTDIR, !file.is_dir())?;
        when(Errno::EACCES, !owner(at.who, file) && may(at.who, file, 4).is_err())?;
        let searches = may(at.who, file, 1).is_ok();
        let entries = self.entries(ino.0, cookie, bytes_max, (plus, searches))?;
        self.touch(ino, at.now, touch);
        Ok(entries)
    }

    fn mknod(
        &mut self,
        at: Occasion<'_>,
        place: (Ino, &Bytes),
        (kind, mode, rdev): (FileType, u32, u32),
    ) -> Outcome {
        let device = matches!(kind, FileType::CharDevice | FileType::BlockDevice);
        when(Errno::EINVAL, kind == FileType::Symlink)?;
        let whiteout = kind == FileType::CharDevice && rdev == 0;
        let only_root = device && at.who.uid != 0 && !whiteout;
        when(Errno::EPERM, kind == FileType::Directory || only_root)?;
        self.make(at, place, (kind, mode, if device { rdev } else { 0 }), b"")
    }

    fn release(&mut self, at: Occasion<'_>, inos: &[Ino]) -> Response {
        for ino in inos {
            self.kept.remove(&(at.session, ino.0));
            if let Some(file) = self.files.get_mut(&ino.0) {
                file.term.writer.take_if(|writer| *writer == at.session);
            }
        }
        self.bury();
        Response::Done
    }

    fn create_existing(&mut self, at: Occasion<'_>, ino: u64, mask: u8, truncate: bool) -> Outcome {
        match self.files[&ino].stat.kind {
            FileType::Regular => self.open(at, Ino(ino), mask, truncate),
            FileType::Directory => Err(Errno::EISDIR),
            _ => Err(Errno::ESTALE),
        }
    }

    fn remove(
        &mut self,
        at: Occasion<'_>,
        dir: Ino,
        name: &Bytes,
        directory: bool,
        keep: bool,
    ) -> Outcome {
        let ino = self.find(at.who, dir, name)?.ok_or(Errno::ENOENT)?;
        self.removable(at.who, dir, ino)?;
        let file = &self.files[&ino];
        when(Errno::EISDIR, !directory && file.is_dir())?;
        when(Errno::ENOTDIR, directory && !file.is_dir())?;
        when(Errno::ENOTEMPTY, !file.names.is_empty())?;
        self.may_lose_name(ino, at.now)?;
        self.note_unlink(ino, at.now);
        self.take_name(at.now, dir.0, name);
        self.settle(at, ino, keep)
    }

    pub(crate) fn touch(&mut self, ino: Ino, now: Time, touch: Touch) {
        if touch == Touch::Always || touch == Touch::Relative && self.is_due(ino, now) {
            self.at(ino.0).stat.atime = now;
        }
    }

    /// Whether relatime updates atime: the file was not read since it changed, or not for a day.
    fn is_due(&self, ino: Ino, now: Time) -> bool {
        self.file(ino).is_ok_and(|File { stat, .. }| {
            let changed = stat.mtime >= stat.atime || stat.ctime >= stat.atime;
            changed || i128::from(now.sec) - i128::from(stat.atime.sec) >= 86400
        })
    }

    fn open(&mut self, at: Occasion<'_>, ino: Ino, mask: u8, truncate: bool) -> Outcome {
        let file = self.file(ino)?;
        let mask = if truncate { mask | 2 } else { mask };
        when(Errno::EISDIR, file.is_dir() && mask & 2 != 0)?;
        when(Errno::EINVAL, truncate && file.stat.kind != FileType::Regular || mask > 7)?;
        may(at.who, file, mask)?;
        self.may_open(ino, mask)?;
        if truncate {
            self.cut(at, ino, 0)?;
            self.at(ino.0).stat.ctime = at.now;
        }
        self.reply(ino.0)
    }

    fn cut(&mut self, at: Occasion<'_>, ino: Ino, size: u64) -> Result<(), Errno> {
        if size != self.file(ino)?.size {
            self.may_change_from(ino, size)?;
            self.may_become(ino, size, self.file(ino)?.held())?;
        }
        let file = self.at(ino.0);
        file.resize(size);
        file.stat.mtime = at.now;
        file.lose_capability();
        if at.who.uid != 0 {
            strip_privileges(at.who, &mut file.stat);
        }
        Ok(())
    }

    fn setattr(&mut self, at: Occasion<'_>, ino: Ino, set: &SetAttributes, open: bool) -> Outcome {
        let file = self.file(ino)?;
        let stat = file.stat;
        let owns = owner(at.who, file);
        let root = at.who.uid == 0;
        let odd = |time| matches!(time, Some(SetTime::At(time)) if time.nsec >= 1_000_000_000);
        when(Errno::EINVAL, odd(set.atime) || odd(set.mtime))?;
        if let Some(size) = set.size {
            readable(file)?;
            when(Errno::EFBIG, size > i64::MAX as u64)?;
        }
        when(Errno::EPERM, set.mode.is_some() && !owns)?;
        let same = set.uid == Some(stat.uid) && owns;
        when(Errno::EPERM, set.uid.is_some() && !root && !same)?;
        if let Some(gid) = set.gid {
            let may = root || owns && (gid == stat.gid || in_group(at.who, gid));
            when(Errno::EPERM, !may)?;
        }
        if set.size.is_some() && !open {
            may(at.who, file, 2)?;
        }
        let implied = set.atime.is_none() && set.mtime == Some(SetTime::Now) && set.size.is_some();
        if (set.atime, set.mtime) == (Some(SetTime::Now), Some(SetTime::Now)) && !owns {
            may(at.who, file, 2)?;
        } else if !implied {
            when(Errno::EPERM, !owns && (set.atime.is_some() || set.mtime.is_some()))?;
        }

        let was_finished = self.is_final(ino.0);
        let nothing = *set == SetAttributes::default();
        if nothing && !owns && may(at.who, file, 2).is_err() {
            let mut after = stat;
            strip_privileges(at.who, &mut after);
            when(Errno::EPERM, stat.kind != FileType::Directory && after.mode != stat.mode)?;
            return self.reply(ino.0);
        }

        if let Some(size) = set.size {
            self.cut(at, ino, size)?;
        }
        let chown = set.uid.is_some() || set.gid.is_some() || nothing;
        if chown {
            self.at(ino.0).lose_capability();
        }
        let stat = &mut self.at(ino.0).stat;
        if chown && stat.kind != FileType::Directory {
            strip_privileges(at.who, stat);
        }
        stat.uid = set.uid.unwrap_or(stat.uid);
        stat.gid = set.gid.unwrap_or(stat.gid);
        if let Some(mode) = set.mode {
            let drop = if root || in_group(at.who, stat.gid) { 0 } else { 0o2000 };
            stat.mode = u16::try_from(mode % 0o10000).unwrap() & !drop;
        }
        for (time, set) in [(&mut stat.atime, set.atime), (&mut stat.mtime, set.mtime)] {
            match set {
                Some(SetTime::Now) => *time = at.now,
                Some(SetTime::At(at)) => *time = at,
                None => {}
            }
        }
        stat.ctime = at.now;
        if set.mode.is_some() {
            self.note_mode(ino, at.now, was_finished);
        }
        self.reply(ino.0)
    }

    fn link(&mut self, at: Occasion<'_>, ino: Ino, dir: Ino, name: &Bytes) -> Outcome {
        let is_dir = self.file(ino)?.is_dir();
        self.find_free(at.who, dir, name)?;
        when(Errno::EPERM, is_dir)?;
        when(Errno::ENOENT, self.stat(ino.0).nlink == 0)?;
        self.may_link(ino.0, dir.0)?;
        self.room(64 + name.len() as u64, 0)?;
        self.add_name(at.now, dir.0, name, ino.0);
        self.at(ino.0).stat.ctime = at.now;
        self.reply(ino.0)
    }

    fn write(&mut self, at: Occasion<'_>, ino: Ino, offset: Option<u64>, data: &Bytes) -> Outcome {
        let file = self.file(ino)?;
        readable(file)?;
        let offset = offset.unwrap_or(file.size);
        let end = u128::from(offset) + data.len() as u128;
        when(Errno::EFBIG, end > i64::MAX as u128)?;
        if !data.is_empty() {
            self.may_change_from(ino, offset)?;
            let mut after = file.clone();
            after.write(offset, data);
            let after_held = after.held();
            self.may_become(ino, after.size, after_held)?;
            self.room(after_held - file.held(), 0)?;
            if at.who.uid != 0 {
                strip_privileges(at.who, &mut after.stat);
            }
            after.lose_capability();
            (after.stat.mtime, after.stat.ctime) = (at.now, at.now);
            self.files.insert(ino.0, after);
        }
        let count = u32::try_from(data.len()).unwrap();
        Ok(Response::Written { count, attributes: self.stat(ino.0) })
    }
}
