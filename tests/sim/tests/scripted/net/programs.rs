//! Mounts with a file client and the default options, and the calls of their programs.

use bftfs_fs::behind::BehindSettings;
use bftfs_fs::client::{FileCall, FileClient, OpenId, ReadPolicy};
use bftfs_fs::{Call, Credentials, Ino, Lock, LockClass, LockKind, Operation, Outcome, Response};

use super::{Net, SECOND, key};

/// An open file.
#[derive(Clone, Copy)]
pub(crate) struct File {
    mount: usize,
    open: OpenId,
    pub(crate) ino: Ino,
}

fn as_root(operation: Operation) -> Call {
    Call { credentials: Credentials::default(), operation }
}

impl Net {
    /// Starts a mount that caches, writes behind, and renews its session every 30 s.
    pub(crate) fn default_mount(&mut self, client: u32) -> usize {
        let (commit_nanos, patience_nanos, bytes_max) = (SECOND, 30 * SECOND, 1 << 24);
        let settings = BehindSettings { delegates: true, commit_nanos, patience_nanos, bytes_max };
        let at = self.add_user(client, key(100 + client), true, Some(FileClient::new(settings)));
        self.perform(at, FileCall::Renew { interval_nanos: 30 * SECOND }).unwrap();
        at
    }

    pub(super) fn wake_files(&mut self, at: usize) {
        let now = self.now();
        self.users[at].host.wake_files(now);
        self.drain(at);
    }

    fn begin(&mut self, mount: usize, call: FileCall) -> u64 {
        self.counter += 1;
        let (now, ticket, mut policy) = (self.now(), self.counter, ReadPolicy::default());
        policy.caches = true;
        let host = &mut self.users[mount].host;
        host.with_files(now, |files, cache| files.start(now, ticket, (call, policy), cache));
        self.drain(mount);
        ticket
    }

    #[track_caller]
    fn perform(&mut self, mount: usize, call: FileCall) -> Outcome {
        let ticket = self.begin(mount, call);
        self.wait(ticket).expect("an answer")
    }

    /// Like [`Self::submit`], through the file client.
    pub(crate) fn begin_plain(&mut self, mount: usize, operation: Operation) -> u64 {
        self.begin(mount, FileCall::Plain(as_root(operation)))
    }

    /// Like [`Self::call`], through the file client.
    #[track_caller]
    pub(crate) fn plain(&mut self, mount: usize, operation: Operation) -> Outcome {
        self.perform(mount, FileCall::Plain(as_root(operation)))
    }

    /// Opens a file, which is made if necessary.
    #[track_caller]
    pub(crate) fn open(&mut self, mount: usize, parent: Ino, name: &'static str) -> File {
        let (name, exclusive, truncate) = (name.into(), false, false);
        let create = Operation::Create { parent, name, mode: 0o644, exclusive, mask: 6, truncate };
        let (open, call) = (OpenId(self.counter), as_root(create));
        match self.perform(mount, FileCall::Open { open, call, writes: true }) {
            Ok(Response::Attributes(found)) => File { mount, open, ino: found.ino },
            other => panic!("{other:?}"),
        }
    }

    #[track_caller]
    pub(crate) fn append(&mut self, File { mount, open, ino }: File, text: &'static str) {
        let parts = vec![Operation::Write { ino, offset: 0, append: true, data: text.into() }];
        self.perform(mount, FileCall::Change { open, parts, synced: false }).unwrap();
    }

    #[track_caller]
    pub(crate) fn fsync(&mut self, file: File) -> Outcome {
        self.perform(file.mount, FileCall::Sync(file.open))
    }

    /// F_SETLK of the first byte.
    #[track_caller]
    pub(crate) fn lock(&mut self, File { mount, open, .. }: File, kind: LockKind) -> Outcome {
        let lock = Lock { start: 0, end: 0, kind, owner: 1, pid: 1 };
        self.perform(mount, FileCall::Lock { open, lock, class: LockClass::Fcntl, wait: false })
    }
}
