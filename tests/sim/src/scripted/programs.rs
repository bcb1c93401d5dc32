//! Mounts with a file client and the default options, and the calls of their programs.

use bftfs_file_client::{BehindSettings, FileCall, OpenId};
use bftfs_fs::{Call, Credentials, Ino, Lock, LockClass, LockKind, Operation, Outcome, Response};
use bytes::Bytes;

use super::{MILLI, Net, SECOND, key};

/// An open file.
#[derive(Clone, Copy, Debug)]
pub struct Descriptor {
    mount: usize,
    open: OpenId,
    /// Its inode.
    pub ino: Ino,
}

/// The call of a program that runs as root.
pub fn as_root(operation: Operation) -> Call {
    Call { credentials: Credentials::default(), operation }
}

/// That call as a request has it.
pub fn encode(operation: Operation) -> Bytes {
    as_root(operation).encode()
}

/// Makes a directory with mode 755.
pub fn mkdir(parent: Ino, name: &str) -> Operation {
    Operation::Mkdir { parent, name: Bytes::copy_from_slice(name.as_bytes()), mode: 0o755 }
}

/// Looks for a name.
pub fn lookup(parent: Ino, name: &str) -> Operation {
    Operation::Lookup { parent, name: Bytes::copy_from_slice(name.as_bytes()) }
}

impl Net {
    /// Starts a mount that caches, has delegations, and renews its session every 30 s.
    pub fn default_mount(&mut self, client: u32) -> usize {
        let (commit_nanos, patience_nanos, bytes_max) = (SECOND, u64::MAX, 1 << 24);
        let settings = BehindSettings {
            delegates: true,
            write_behind: false,
            commit_nanos,
            patience_nanos,
            bytes_max,
        };
        let at = self.add_user(client, key(100 + client), true, Some(settings));
        self.run(50 * MILLI);
        self.perform(at, FileCall::Renew { interval_nanos: 30 * SECOND }).unwrap();
        at
    }

    #[track_caller]
    fn perform(&mut self, mount: usize, call: FileCall) -> Outcome {
        let ticket = self.begin(mount, call);
        self.wait(ticket).expect("an answer")
    }

    /// Like [`Self::submit`], through the file client.
    pub fn begin_plain(&mut self, mount: usize, operation: Operation) -> u64 {
        self.begin(mount, FileCall::Plain(as_root(operation)))
    }

    /// Like [`Self::call`], through the file client.
    #[track_caller]
    pub fn plain(&mut self, mount: usize, operation: Operation) -> Outcome {
        self.perform(mount, FileCall::Plain(as_root(operation)))
    }

    /// Opens a file, which is made if necessary.
    #[track_caller]
    pub fn open(&mut self, mount: usize, parent: Ino, name: &'static str) -> Descriptor {
        let (name, exclusive, truncate) = (name.into(), false, false);
        let create = Operation::Create { parent, name, mode: 0o644, exclusive, mask: 6, truncate };
        let (open, call) = (OpenId(self.counter), as_root(create));
        match self.perform(mount, FileCall::Open { open, call, writes: true }) {
            Ok(Response::Attributes(found)) => Descriptor { mount, open, ino: found.ino },
            other => panic!("{other:?}"),
        }
    }

    /// Makes a file that is neither open nor delegated, for calls that go past the file client.
    #[track_caller]
    pub fn make_file(&mut self, mount: usize, parent: Ino, name: &'static str) -> Ino {
        let (name, exclusive, truncate) = (name.into(), false, false);
        let create = Operation::Create { parent, name, mode: 0o644, exclusive, mask: 0, truncate };
        match self.plain(mount, create) {
            Ok(Response::Attributes(found)) => found.ino,
            other => panic!("{other:?}"),
        }
    }

    /// write(2) with O_APPEND.
    #[track_caller]
    pub fn append(&mut self, Descriptor { mount, open, ino }: Descriptor, text: &'static str) {
        let parts = vec![Operation::Write { ino, offset: 0, append: true, data: text.into() }];
        self.perform(mount, FileCall::Change { open, parts, synced: false }).unwrap();
    }

    /// fsync(2).
    #[track_caller]
    pub fn fsync(&mut self, file: Descriptor) -> Outcome {
        self.perform(file.mount, FileCall::Sync(file.open))
    }

    /// close(2) of a descriptor that has a duplicate.
    #[track_caller]
    pub fn close(&mut self, Descriptor { mount, open, .. }: Descriptor) {
        self.perform(mount, FileCall::Flush { open, owner: 1 }).unwrap();
    }

    /// F_SETLK of the first byte.
    #[track_caller]
    pub fn lock(&mut self, Descriptor { mount, open, .. }: Descriptor, kind: LockKind) -> Outcome {
        let lock = Lock { start: 0, end: 0, kind, owner: 1, pid: 1 };
        self.perform(mount, FileCall::Lock { open, lock, class: LockClass::Fcntl, wait: false })
    }
}
