//! Reads the snapshots, retained directories, reservations and authors.

use anyhow::{bail, ensure};
use bftfs_fs::history::{
    AUTHOR_RUNS_PAGE, AuthorRun, History, HistoryQuestion, Reservation, Retention,
};
use bftfs_fs::{Errno, Ino, Operation, Outcome, Response};
use bytes::Bytes;

use super::{NO_ADMINISTRATOR, Session, TOO_EARLY};

impl Session {
    pub(crate) fn history(&self) -> anyhow::Result<History> {
        match self.send(Operation::ListHistory)? {
            Ok(Response::History(history)) => Ok(history),
            Err(Errno::EOPNOTSUPP) => bail!(TOO_EARLY),
            Err(Errno::EPERM) => bail!(NO_ADMINISTRATOR),
            Err(errno) => bail!("cannot list the snapshots and retained directories: {errno}"),
            Ok(_) => bail!("the replicas sent an unexpected reply"),
        }
    }

    /// The options and holds; `None` below level 4.
    pub(crate) fn retention(&self) -> anyhow::Result<Option<Retention>> {
        match self.send(Operation::AskHistory(HistoryQuestion::Retention))? {
            Ok(Response::Retention(retention)) => Ok(Some(retention)),
            Err(Errno::EOPNOTSUPP) => Ok(None),
            Err(errno) => bail!("cannot list the options and holds: {errno}"),
            Ok(_) => bail!("the replicas sent an unexpected reply"),
        }
    }

    /// The file with this path in a retained directory, if it can be found.
    pub(crate) fn inode(&self, path: &Bytes) -> Option<Ino> {
        let found = self.send(Operation::AskHistory(HistoryQuestion::Find { path: path.clone() }));
        if let Ok(Ok(Response::Attributes(file))) = found { Some(file.ino) } else { None }
    }

    pub(crate) fn reservations(&self) -> anyhow::Result<Vec<Reservation>> {
        match self.send(Operation::AskHistory(HistoryQuestion::Reservations))? {
            Ok(Response::Reservations(all)) => Ok(all),
            Err(Errno::EOPNOTSUPP) => Ok(Vec::new()),
            Err(errno) => bail!("cannot list the reservations: {errno}"),
            Ok(_) => bail!("the replicas sent an unexpected reply"),
        }
    }

    /// The bytes, inodes and memory that are left of all reservations. They only serve as advice,
    /// so a failure to read them, as from replicas of earlier releases, counts as none.
    pub(crate) fn reserved(&self) -> [u64; 3] {
        let all = self.reservations().unwrap_or_default();
        std::array::from_fn(|part| {
            all.iter().map(|it| it.left.parts()[part].max(0).unsigned_abs()).sum()
        })
    }

    /// Calls `each` with the runs of a file in the order of their offsets: of the live file, or in
    /// the snapshot with this number. There are none if it is not retained, or below level 4.
    pub(crate) fn for_each_run(
        &self,
        ino: Ino,
        snapshot: Option<u64>,
        mut each: impl FnMut(&AuthorRun) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let (mut skip, mut last) = (0, None::<AuthorRun>);
        loop {
            let question = HistoryQuestion::Authors { ino, snapshot, skip };
            let mut runs = match self.send(Operation::AskHistory(question))? {
                Ok(Response::Authors(runs)) => runs,
                Err(Errno::EOPNOTSUPP) => return Ok(()),
                Err(Errno::ESTALE) => bail!("the file or its snapshot was removed meanwhile"),
                Err(errno) => bail!("the replicas refuse to name its authors: {errno}"),
                Ok(_) => bail!("the replicas sent an unexpected reply"),
            };
            ensure!(
                last.is_none_or(|last| runs.first().is_some_and(|it| it.time == last.time)),
                "the file was rewritten meanwhile: repeat this, or use a snapshot"
            );
            // The next page begins with the last run of this one, which may still grow.
            last = if runs.len() == AUTHOR_RUNS_PAGE { runs.pop() } else { None };
            runs.iter().try_for_each(&mut each)?;
            skip += runs.len() as u64;
            if last.is_none() {
                return Ok(());
            }
        }
    }

    pub(crate) fn read_in(
        &self,
        snapshot: Option<u64>,
        read: Operation,
    ) -> anyhow::Result<Outcome> {
        self.send(match snapshot {
            Some(number) => read.at(number).expect("it only reads"),
            None => read,
        })
    }
}
