//! Calls that take very many operations, each of which is answered at once, as in a delegated
//! directory.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, mpsc};

use bftfs_client::Connection;
use bftfs_file_client::{BehindSettings, FileClient};
use bftfs_fs::{
    Allocation, Attributes, Call, Credentials, Ino, Operation, Response, SetAttributes, Sought,
    access, encode_outcome,
};
use bftfs_mount::calls::{OpenHow, Requester, Volume};
use bftfs_mount::session::{Completion, Error, Mode};
use bftfs_proto::client::How;
use bytes::Bytes;

use crate::backend::{Backend, Done, Driver, direct};
use crate::double::Double;

const ROOT: Requester = Requester { pid: 0, uid: 0, gid: 0 };
/// The size of the file. No stack has room for a frame for each of its bytes.
const SIZE: u64 = 100_000;

/// One file, of which each operation handles one byte.
struct Bytewise {
    file: Attributes,
    size: AtomicU64,
    /// The operations so far, and after how many the file loses changes.
    steps: AtomicU64,
    lost_after: u64,
    connection: Arc<OnceLock<Connection>>,
}

impl Bytewise {
    /// Has a change of the file's number acknowledged in a delegation, and given up.
    fn lose(&self, then: impl FnOnce() + Send + 'static) {
        let connection = self.connection.get().expect("it is connected").clone();
        let call = |operation| Call { credentials: Credentials::default(), operation };
        let mkdir = call(Operation::Mkdir { parent: Ino(1), name: "d".into(), mode: 0o755 });
        let set = SetAttributes { mode: Some(0o700), ..SetAttributes::default() };
        let chmod = call(Operation::Setattr { ino: self.file.ino, set, open: false });
        connection.clone().submit(mkdir, How::Ordered, move |_| {
            connection.submit(chmod, How::Ordered, drop);
            connection.step(FileClient::abandon);
            assert_eq!(connection.status().lost, 1);
            then();
        });
    }
}

impl Backend for Bytewise {
    /// Every delegation stands.
    fn lookup(&self, _: &Bytes) -> Option<Bytes> {
        Some(encode_outcome(&Ok(Response::Done)))
    }

    fn submit(&self, operation: Bytes, _: How, done: Done) -> u64 {
        let operation = Call::decode(&operation).expect("a call").operation;
        let response = if let Operation::Seek { offset, .. } | Operation::Allocate { offset, .. } =
            operation
        {
            if offset < SIZE { Response::Reached(offset + 1) } else { Response::Found(offset) }
        } else if operation == Operation::Budget {
            Response::Budget { bytes: 1 << 20, changes: 9, time: self.file.ctime }
        } else if let Operation::MkdirDelegated { .. } = operation {
            Response::Delegated { attributes: self.file, last: Ino(1 << 20) }
        } else {
            let cut = u64::from(matches!(operation, Operation::Setattr { .. }));
            let size = self.size.fetch_sub(cut, Ordering::SeqCst) - cut;
            Response::Attributes(Attributes { size, ..self.file })
        };
        let answer = move || done(Ok(encode_outcome(&Ok(response))));
        if self.steps.fetch_add(1, Ordering::SeqCst) == self.lost_after {
            self.lose(answer);
        } else {
            answer();
        }
        0
    }
}

fn call<T: Send + 'static>(begin: impl FnOnce(Completion<T>)) -> Result<T, Error> {
    let (sender, receiver) = mpsc::channel();
    begin(Completion::new(move |result| sender.send(result).expect("the test waits")));
    receiver.recv().expect("the call ends")
}

/// The file, open: its volume, number and handle.
fn open(lost_after: u64) -> (Volume, u64, u64) {
    let real = Volume::new(direct(Double::default()), Mode::RoLookup);
    let file =
        call(|then| real.mknod(ROOT, 1, b"f", (bftfs_fs::FileType::Regular, 0o644), 0, then))
            .expect("mknod");
    let (size, steps, shared) = (SIZE.into(), 0.into(), Arc::<OnceLock<_>>::default());
    let bytewise = Bytewise { file, size, steps, lost_after, connection: Arc::clone(&shared) };
    let (commit_nanos, bytes_max) = (1 << 50, u64::MAX);
    let settings = BehindSettings {
        delegates: true,
        write_behind: true,
        commit_nanos,
        bytes_max,
        ..BehindSettings::direct(commit_nanos)
    };
    let connection = shared.get_or_init(|| Driver::start(bytewise, settings).connection());
    let volume = Volume::new(connection.clone(), Mode::RoLookup);
    let how = OpenHow { mask: access::READ | access::WRITE, ..OpenHow::default() };
    let handle = call(|then| volume.open(ROOT, file.ino.0, how, then)).expect("open");
    (volume, file.ino.0, handle)
}

fn punch(volume: &Volume, handle: u64) -> Result<(), Error> {
    call(|then| volume.allocate(handle, 0, SIZE, Allocation::Punch, then))
}

fn cut(volume: &Volume, ino: u64, handle: u64) -> Result<u64, Error> {
    let set = SetAttributes { size: Some(1), ..SetAttributes::default() };
    call(|then| volume.setattr(ROOT, ino, Some(handle), set, then)).map(|cut| cut.size)
}

#[test]
fn the_stack_does_not_grow_with_the_steps_of_a_call() {
    let (volume, ino, handle) = open(u64::MAX);
    assert_eq!(call(|then| volume.seek(handle, 0, Sought::Hole, then)), Ok(SIZE));
    assert_eq!(punch(&volume, handle), Ok(()));
    assert_eq!(cut(&volume, ino, handle), Ok(1));
}

#[test]
fn a_call_ends_if_its_first_steps_are_lost() {
    // Before the mount asks for the file's directory: no mkdir can give its number then.
    let (volume, _, handle) = open(3);
    assert_eq!(punch(&volume, handle), Err(Error::IO));
    let (volume, ino, handle) = open(3);
    assert_eq!(cut(&volume, ino, handle), Err(Error::IO));
}
