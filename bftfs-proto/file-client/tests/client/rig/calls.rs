//! Short forms of the calls of programs, and of looks at the replicas.

use bftfs_file_client::{FileCall, OpenId};
use bftfs_fs::{
    Attributes, Call, Credentials, Errno, Ino, Lock, LockClass, LockKind, Operation, Outcome, ROOT,
    Response, SetAttributes, Touch,
};
use bftfs_proto::client::Failure;

use super::{Rig, SECOND};

pub(crate) const DONE: Outcome = Ok(Response::Done);
pub(crate) const EIO: Outcome = Err(Errno::EIO);
pub(crate) const EAGAIN: Outcome = Err(Errno::EAGAIN);
pub(crate) const TIMED_OUT: Option<Result<Outcome, Failure>> = Some(Err(Failure::Deadline));

pub(crate) const INTERVAL: u64 = 30 * SECOND;
pub(crate) const RENEW: FileCall = FileCall::Renew { interval_nanos: INTERVAL };

/// An open file of the client `at`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct File {
    pub(crate) at: usize,
    pub(crate) open: OpenId,
    pub(crate) ino: Ino,
}

impl File {
    pub(crate) fn read(self, offset: u64, length: u32, touch: Touch) -> FileCall {
        FileCall::Read { open: self.open, offset, length, touch }
    }

    pub(crate) fn change(self, parts: impl Into<Vec<Operation>>) -> FileCall {
        FileCall::Change { open: self.open, parts: parts.into(), synced: false }
    }

    pub(crate) fn write(self, text: &'static str) -> FileCall {
        self.change([write(self.ino, 0, text)])
    }

    pub(crate) fn sync(self) -> FileCall {
        FileCall::Sync(self.open)
    }

    pub(crate) fn flush(self, owner: u64) -> FileCall {
        FileCall::Flush { open: self.open, owner }
    }

    pub(crate) fn set_lock(self, lock: Lock, wait: bool) -> FileCall {
        FileCall::Lock { open: self.open, lock, class: LockClass::Fcntl, wait }
    }

    /// Locks the first byte.
    pub(crate) fn lock(self, owner: u64) -> FileCall {
        self.set_lock(byte(0, owner), false)
    }

    pub(crate) fn wait(self, owner: u64) -> FileCall {
        self.set_lock(byte(0, owner), true)
    }

    pub(crate) fn unlock(self, owner: u64) -> FileCall {
        self.set_lock(Lock { kind: LockKind::Unlock, ..byte(0, owner) }, false)
    }
}

/// A write lock of one byte.
pub(crate) fn byte(at: u64, owner: u64) -> Lock {
    Lock { start: at, end: at, kind: LockKind::Write, owner, pid: 1 }
}

pub(crate) fn shared(lock: Lock) -> Lock {
    Lock { kind: LockKind::Read, ..lock }
}

pub(crate) fn as_root(operation: Operation) -> Call {
    Call { credentials: Credentials::default(), operation }
}

pub(crate) fn plain(operation: Operation) -> FileCall {
    FileCall::Plain(as_root(operation))
}

pub(crate) fn stat(ino: Ino) -> FileCall {
    FileCall::Stat { who: Credentials::default(), ino }
}

pub(crate) fn lookup(name: &'static str) -> FileCall {
    plain(Operation::Lookup { parent: ROOT, name: name.into() })
}

pub(crate) fn unlink(name: &'static str) -> FileCall {
    let call = as_root(Operation::Unlink { parent: ROOT, name: name.into(), keep: false });
    FileCall::Remove { call, is_sought: false }
}

pub(crate) fn create(parent: Ino, name: &str) -> Operation {
    let name = name.to_owned().into();
    Operation::Create { parent, name, mode: 0o644, exclusive: false, mask: 6, truncate: false }
}

pub(crate) fn open(ino: Ino) -> Operation {
    Operation::Open { ino, mask: 6, truncate: false }
}

pub(crate) fn write(ino: Ino, offset: u64, text: &'static str) -> Operation {
    Operation::Write { ino, offset, append: false, data: text.into() }
}

pub(crate) fn truncate(ino: Ino, size: u64) -> Operation {
    let set = SetAttributes { size: Some(size), ..SetAttributes::default() };
    Operation::Setattr { ino, set, open: true }
}

#[track_caller]
pub(crate) fn attributes(outcome: Outcome) -> Attributes {
    match outcome {
        Ok(Response::Attributes(found) | Response::Unnamed(found)) => found,
        other => panic!("{other:?}"),
    }
}

impl Rig {
    /// Starts to open a file for writing. The ticket is also the number of the handle.
    pub(crate) fn start_open(&mut self, at: usize, operation: Operation) -> u64 {
        let (open, call) = (OpenId(self.numbers + 1), as_root(operation));
        self.start(at, FileCall::Open { open, call, writes: true })
    }

    #[track_caller]
    pub(crate) fn opened(&self, at: usize, ticket: u64) -> File {
        File { at, open: OpenId(ticket), ino: attributes(self.outcome(ticket)).ino }
    }

    #[track_caller]
    pub(crate) fn open(&mut self, at: usize, ino: Ino) -> File {
        let ticket = self.start_open(at, open(ino));
        self.opened(at, ticket)
    }

    #[track_caller]
    pub(crate) fn create(&mut self, at: usize, parent: Ino, name: &str) -> File {
        let ticket = self.start_open(at, create(parent, name));
        self.opened(at, ticket)
    }

    pub(crate) fn close(&mut self, file: File) {
        self.step(file.at, |client, now, cache| client.close(now, file.open, false, cache));
    }

    /// Makes a file in the root, of which no client knows.
    pub(crate) fn make(&mut self, name: &str) -> Ino {
        attributes(self.outside(create(ROOT, name))).ino
    }

    pub(crate) fn exists(&mut self, ino: Ino) -> bool {
        self.outside(Operation::Getattr { ino }) != Err(Errno::ESTALE)
    }

    pub(crate) fn contents(&mut self, ino: Ino) -> bytes::Bytes {
        match self.outside(Operation::Read { ino, offset: 0, length: 100, touch: Touch::Never }) {
            Ok(Response::Data(data)) => data.to_bytes(),
            other => panic!("{other:?}"),
        }
    }

    /// Whether anybody has a lock of the first byte.
    pub(crate) fn is_locked(&mut self, ino: Ino) -> bool {
        let question = Operation::GetLockOf { ino, lock: byte(0, 0), class: LockClass::Fcntl };
        self.outside(question).unwrap() != Response::Conflict(None)
    }
}
