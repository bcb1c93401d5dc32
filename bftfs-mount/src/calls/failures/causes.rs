//! Why a call has failed. Where the mount cannot tell causes apart, it names them all or none.

use std::sync::mpsc;
use std::time::Duration;

use bftfs_file_client::OpenId;
use bftfs_fs::{Call, Errno, Operation, Outcome, ROOT, Response, Statistics};
use bftfs_proto::client::{Failure, How};

use super::{Attempt, Failed};
use crate::calls::Volume;
use crate::session::{Connection, Error};
use crate::stats::Kind;

/// A later answer says too little about the time of the failure.
const PATIENCE: Duration = Duration::from_secs(5);
/// `S_ISVTX` of inode(7).
const STICKY: u16 = 0o1000;
const RETENTION: &str = "retention forbids it";

impl Failed {
    /// The cause, if the mount knows it without asking.
    pub(super) fn known_cause(&self, volume: &Volume, failure: Option<Failure>) -> Option<String> {
        let (Attempt { process, handle, .. }, connection) = (&self.attempt, volume.connection());
        let is_past = |ino: &_| volume.is_past(*ino);
        let cause = match (self.error, failure) {
            (Error::IO | Error::ACCESS | Error::USERS, Some(why)) => return Some(why.to_string()),
            (Error::TIMEDOUT, _) => {
                "no quorum answered in time, or another mount did not return a delegation"
            }
            (Error::ACCESS, _)
                if handle.is_none() && !volume.ids().has(process.uid, process.gid) =>
            {
                "uidmap or gidmap lacks the caller"
            }
            (Error::ROFS, _) if self.inos.iter().any(is_past) => "snapshots are read-only",
            (Error::ROFS, _) => "the client's rule is read-only",
            (Error::NOMEM, _) => "too many requests wait",
            (Error::IO, _) => self.loss(connection)?,
            _ => return None,
        };
        Some(cause.to_owned())
    }

    /// What is behind an EIO that a quorum or the file client has given.
    fn loss(&self, connection: &Connection) -> Option<&'static str> {
        let Attempt { kind, handle, .. } = self.attempt;
        let has_lost = self.inos.iter().any(|ino| connection.files(|files| files.losses(*ino)) > 0);
        let has_lost_locks =
            handle.is_some_and(|it| connection.files(|files| files.has_lost_locks(OpenId(it))));
        match kind {
            Kind::Fsync | Kind::Fsyncdir | Kind::Flush => {
                has_lost.then_some("changes of this file were lost")
            }
            _ if has_lost_locks => Some("the file's locks were lost: open it again"),
            _ if connection.files(|files| files.is_stopped(self.who.uid)) => {
                Some("a process of this user has lost an exclusive lock: end that process")
            }
            Kind::Read | Kind::Write if has_lost => {
                Some("changes or contents of this file were lost")
            }
            Kind::Read if connection.files(|files| files.losses(ROOT)) == 0 => {
                Some("these contents were lost")
            }
            _ => None,
        }
    }

    /// Asks the replicas for the cause of EPERM or ENOSPC, and waits.
    pub(super) fn ask_cause(&self, connection: &Connection) -> Option<String> {
        if self.error == Error::PERM { self.refusal(connection) } else { self.shortage(connection) }
    }

    fn refusal(&self, connection: &Connection) -> Option<String> {
        // The question would end a delegation.
        for ino in self.inos.iter().map(|ino| {
            if connection.files(|files| files.owns_unretained(*ino)) { ROOT } else { *ino }
        }) {
            match self.ask(connection, Operation::RetainedTop { ino })? {
                Err(Errno::EPERM) => {
                    let (uid, gid) = (self.who.uid, self.who.gid);
                    return Some(format!("the client's rule does not let it act as {uid}:{gid}"));
                }
                Ok(Response::RetainedTop(Some(_))) => return self.retention(connection),
                _ => {}
            }
        }
        None
    }

    /// The usual rules give EPERM in a retained directory too.
    fn retention(&self, connection: &Connection) -> Option<String> {
        let is_plain = |&(ino, _): &(_, _)| {
            let found = self.ask(connection, Operation::Getattr { ino });
            matches!(found, Some(Ok(Response::Attributes(it))) if it.mode & STICKY == 0)
        };
        let other = match self.attempt.kind {
            Kind::Unlink | Kind::Rmdir | Kind::Rename => {
                if self.attempt.files.iter().all(is_plain) { "" } else { ", or a sticky bit does" }
            }
            Kind::Open | Kind::Create | Kind::Write | Kind::Fallocate | Kind::CopyFileRange => "",
            Kind::Setattr | Kind::Link => ", or only the owner or root may do it",
            _ => return None,
        };
        Some(format!("{RETENTION}{other}"))
    }

    fn shortage(&self, connection: &Connection) -> Option<String> {
        let Ok(Response::Statistics(found)) = self.ask(connection, Operation::Statfs)? else {
            return None;
        };
        let Statistics { used_bytes, capacity_bytes, used_inodes, capacity_inodes, .. } = found;
        let own = if self.attempt.kind == Kind::Setxattr { "the file's attributes, " } else { "" };
        Some(format!(
            "no room in {own}the quota, a reservation, the metadata or the disks (df shows \
             {used_bytes} of {capacity_bytes} bytes and {used_inodes} of {capacity_inodes} files \
             as used)"
        ))
    }

    fn ask(&self, connection: &Connection, operation: Operation) -> Option<Outcome> {
        let left = PATIENCE.checked_sub(self.at.elapsed())?;
        let (done, answer) = mpsc::channel();
        let call = Call { credentials: self.who.clone(), operation };
        let ticket = connection.submit(call, How::Read, move |result| drop(done.send(result)));
        answer.recv_timeout(left).inspect_err(|_| connection.withdraw(ticket)).ok()?.ok()
    }
}
