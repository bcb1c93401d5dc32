//! A process and its system calls. Each is a future that is ready when the call returns.

use std::cell::{Cell, RefCell, RefMut};
use std::future::poll_fn;
use std::ops::Range;
use std::task::Poll;

use bftfs_file_client::{FileCall, OpenId};
use bftfs_fs::{
    Attributes, Call, Credentials, DirectoryEntry, Errno, Ino, Operation, Response, Touch, access,
};
use bytes::Bytes;

use crate::clock::MILLI;
use crate::coverage::Case;
use crate::invariants::Violation;

use super::kernel::{Command, Kernel};
use super::troubles::{Point, SECOND};

/// No call takes longer than this once the troubles are over.
const CALL_NANOS_MAX: u64 = 30 * SECOND;
/// A mortal process is killed during one call of so many, or soon after it.
const KILL_CALLS: u64 = 50;
const MASK: u8 = access::READ | access::WRITE;

/// Why a call has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Failed {
    With(Errno),
    /// It timed out, or its process or its mount was killed. It may still take effect.
    Unknown,
}

pub(super) type Returns<T = ()> = Result<T, Failed>;

/// An open file.
#[derive(Clone, Copy, Debug)]
pub(super) struct File {
    pub(super) open: OpenId,
    pub(super) ino: Ino,
    pub(super) opened_at: u64,
}

pub(super) fn call_of(operation: Operation) -> Call {
    Call { credentials: Credentials::default(), operation }
}

fn attributes(response: Response) -> Attributes {
    match response {
        Response::Attributes(found) | Response::Unnamed(found) => found,
        other => panic!("{other:?} in place of attributes"),
    }
}

/// A process with one thread.
pub(super) struct Process<'a> {
    kernel: &'a RefCell<Kernel>,
    pub(super) mount: usize,
    pub(super) id: u64,
    /// The owner of its POSIX locks.
    pub(super) owner: u64,
    is_mortal: bool,
    dies_at: Cell<u64>,
    /// Its handles, and whether they are of regular files.
    handles: RefCell<Vec<(OpenId, bool)>>,
}

impl<'a> Process<'a> {
    pub(super) fn new(kernel: &'a RefCell<Kernel>, mount: usize) -> Self {
        let (id, dies_at) = (kernel.borrow_mut().number(), Cell::new(u64::MAX));
        Self {
            kernel,
            mount,
            id,
            owner: id,
            is_mortal: false,
            dies_at,
            handles: RefCell::default(),
        }
    }

    /// One that may be killed. Linux gives it the owner number of the child before it.
    pub(super) fn child(&self) -> Self {
        Self { is_mortal: true, owner: self.id, ..Self::new(self.kernel, self.mount) }
    }

    pub(super) fn kernel(&self) -> RefMut<'a, Kernel> {
        self.kernel.borrow_mut()
    }

    pub(super) fn now(&self) -> u64 {
        self.kernel().now
    }

    pub(super) fn number(&self) -> u64 {
        self.kernel().number()
    }

    pub(super) fn draw(&self, range: Range<u64>) -> u64 {
        self.kernel().rng.u64(range)
    }

    pub(super) fn one_in(&self, n: u64) -> bool {
        self.draw(0..n) == 0
    }

    pub(super) fn pick<T: Copy>(&self, among: &[T]) -> T {
        among[self.kernel().rng.usize(..among.len())]
    }

    /// No time, about a round trip, or many.
    pub(super) fn moment(&self) -> u64 {
        self.draw(0..self.pick(&[1, 3 * MILLI, 30 * MILLI, 300 * MILLI]))
    }

    pub(super) fn note(&self, case: Case, is_reached: bool) {
        self.kernel().cases.extend(is_reached.then_some(case));
    }

    pub(super) fn require(&self, holds: bool, violation: impl FnOnce() -> Violation) {
        if !holds {
            let violation = format!("{} (mount {})", violation(), self.mount);
            self.kernel().fail(violation);
        }
    }

    /// Whether no trouble can have held up a call since then.
    pub(super) fn is_calm_since(&self, then: u64) -> bool {
        self.kernel().troubles.calm_at() <= then
    }

    /// Waits for a condition, but not beyond a time. Returns whether it holds.
    pub(super) async fn until(&self, end: u64, holds: impl Fn(&Kernel) -> bool) -> bool {
        poll_fn(|_| {
            let mut kernel = self.kernel();
            let holds = holds(&kernel);
            if holds || end <= kernel.now {
                return Poll::Ready(holds);
            }
            kernel.wake_at = kernel.wake_at.min(end);
            Poll::Pending
        })
        .await
    }

    pub(super) async fn sleep(&self, nanos: u64) {
        self.until(self.dies_at.get().min(self.now() + nanos), |_| false).await;
    }

    /// Lets an outage begin here. Returns how long it lasts, if one does.
    pub(super) fn tempt(&self, point: Point) -> Option<u64> {
        let (now, mut kernel) = (self.now(), self.kernel());
        let moment = (now, kernel.last_number);
        let end = kernel.troubles.reach(moment, self.mount, point)?;
        // Otherwise only packets were lost, and new requests overtake those that are repeated.
        if kernel.rng.bool() {
            kernel.delay(end, self.mount, Command::Reconnect);
        }
        if let Some(at) = kernel.troubles.outage.as_ref().and_then(|outage| outage.dies_at) {
            kernel.delay(at, self.mount, Command::Kill);
        }
        // The programs that wait for an outage.
        kernel.wake_at = now;
        Some(end - now)
    }

    pub(super) async fn call(&self, call: FileCall) -> Returns<Response> {
        self.call_until(call, u64::MAX).await
    }

    /// Makes a call, which a signal cancels at that time.
    pub(super) async fn call_until(&self, call: FileCall, signal_at: u64) -> Returns<Response> {
        if self.dies_at.get() <= self.now() {
            return Err(Failed::Unknown);
        }
        if self.is_mortal && self.one_in(KILL_CALLS) {
            self.dies_at.set(self.dies_at.get().min(self.now() + self.moment()));
        }
        self.enter(call, signal_at.min(self.dies_at.get())).await
    }

    /// I13 and I39: every call returns, and a cancelled wait for a lock within a second. I28: none
    /// fails for want of an answer or with EIO before the first trouble.
    async fn enter(&self, mut call: FileCall, cancel_at: u64) -> Returns<Response> {
        if let FileCall::Plain(call)
        | FileCall::Resolve(call)
        | FileCall::Open { call, .. }
        | FileCall::Remove { call, .. }
        | FileCall::Initialize { call, .. } = &mut call
        {
            call.credentials.uid = call.credentials.uid.max(self.kernel().uid);
        }
        let (ticket, began) = (self.number(), self.now());
        let waits = matches!(call, FileCall::Lock { wait: true, .. });
        let policy = self.kernel().mounts[self.mount].plan.policy;
        self.kernel().calls.insert(ticket, None);
        self.kernel().commands.push_back((self.mount, Command::Start(ticket, call, policy)));
        let has_returned =
            |kernel: &Kernel| kernel.calls[&ticket].is_some() || kernel.mounts[self.mount].is_dead;
        let limit = || self.kernel().troubles.calm_at().max(began) + CALL_NANOS_MAX;
        let mut signal = Some(cancel_at);
        while !self.until(limit().min(signal.unwrap_or(u64::MAX)), has_returned).await {
            if signal.take_if(|at| *at <= self.now()).is_some() {
                self.kernel().commands.push_back((self.mount, Command::Cancel(ticket)));
                self.note(Case::Killed, self.dies_at.get() <= self.now());
            } else if limit() <= self.now() {
                let name = if waits { "I39" } else { "I13" };
                self.require(false, || format!("{name}: call {ticket} does not return"));
                return std::future::pending().await;
            }
        }
        // The clock of the mount may be slow.
        let is_late = waits && self.now().saturating_sub(cancel_at) > SECOND + SECOND / 20;
        self.require(!is_late, || format!("I39: wait {ticket} has outlasted its signal"));
        let Some(result) = self.kernel().calls.remove(&ticket).flatten() else {
            return Err(Failed::Unknown);
        };
        let is_harmed = matches!(result, Err(_) | Ok(Err(Errno::EIO))) && signal.is_some();
        self.require(!is_harmed || !self.is_calm_since(0), || {
            format!("I28: call {ticket} gives {result:?} without any trouble")
        });
        result.map_err(|_| Failed::Unknown)?.map_err(Failed::With)
    }

    pub(super) async fn plain(&self, operation: Operation) -> Returns<Response> {
        self.call(FileCall::Plain(call_of(operation))).await
    }

    pub(super) async fn mkdir(&self, parent: Ino, name: Bytes) -> Returns<Ino> {
        Ok(attributes(self.plain(Operation::Mkdir { parent, name, mode: 0o777 }).await?).ino)
    }

    pub(super) async fn lookup(&self, parent: Ino, name: Bytes) -> Returns<Ino> {
        let lookup = FileCall::Resolve(call_of(Operation::Lookup { parent, name }));
        Ok(attributes(self.call(lookup).await?).ino)
    }

    pub(super) async fn stat(&self, ino: Ino) -> Returns<Attributes> {
        self.call(FileCall::Stat { who: Credentials::default(), ino }).await.map(attributes)
    }

    pub(super) async fn remove(&self, operation: Operation) -> Returns {
        let is_sought = self.one_in(8);
        self.call(FileCall::Remove { call: call_of(operation), is_sought }).await.map(drop)
    }

    async fn open_by(&self, operation: Operation, writes: bool) -> Returns<File> {
        let (open, opened_at) = (OpenId(self.number()), self.now());
        let opened = self.call(FileCall::Open { open, call: call_of(operation), writes }).await?;
        self.handles.borrow_mut().push((open, true));
        Ok(File { open, ino: attributes(opened).ino, opened_at })
    }

    pub(super) async fn open(&self, ino: Ino, writes: bool) -> Returns<File> {
        let mask = if writes { MASK } else { access::READ };
        self.open_by(Operation::Open { ino, mask, truncate: false }, writes).await
    }

    pub(super) async fn create(&self, parent: Ino, name: Bytes) -> Returns<File> {
        let (mode, exclusive, truncate) = (0o666, true, false);
        let create = Operation::Create { parent, name, mode, exclusive, mask: MASK, truncate };
        self.open_by(create, true).await
    }

    pub(super) async fn tmpfile(&self, parent: Ino) -> Returns<File> {
        self.open_by(Operation::Tmpfile { parent, mode: 0o666 }, true).await
    }

    /// A name that no other file has.
    pub(super) fn new_name(&self) -> Bytes {
        self.number().to_string().into()
    }

    /// Reads records: files consist of numbers of eight bytes.
    pub(super) async fn read(
        &self,
        file: File,
        part: Range<u32>,
        touch: Touch,
    ) -> Returns<Vec<u64>> {
        let (offset, length) = (u64::from(part.start) * 8, (part.end - part.start) * 8);
        let read = self.call(FileCall::Read { open: file.open, offset, length, touch }).await?;
        let Response::Data(data) = read else { panic!("{read:?} in place of contents") };
        Ok(data.to_bytes().as_chunks().0.iter().map(|record| u64::from_le_bytes(*record)).collect())
    }

    /// Opens a file, and reads all its records.
    pub(super) async fn contents(&self, ino: Ino) -> Returns<Vec<u64>> {
        let file = self.open(ino, false).await?;
        let records = self.read(file, 0..4096, Touch::Never).await;
        self.close(file.open).await;
        records
    }

    /// Writes the record with this index, or appends it.
    pub(super) async fn write(
        &self,
        file: File,
        at: Option<u32>,
        record: u64,
        synced: bool,
    ) -> Returns {
        let data = Bytes::copy_from_slice(&record.to_le_bytes());
        let (offset, append) = (u64::from(at.unwrap_or(0)) * 8, at.is_none());
        let parts = vec![Operation::Write { ino: file.ino, offset, append, data }];
        self.call(FileCall::Change { open: file.open, parts, synced }).await.map(drop)
    }

    pub(super) async fn sync(&self, file: File) -> Returns {
        self.call(FileCall::Sync(file.open)).await.map(drop)
    }

    /// The entries of a directory, without `.` and `..`.
    pub(super) async fn list(&self, ino: Ino) -> Returns<Vec<DirectoryEntry>> {
        let (open, who) = (OpenId(self.number()), Credentials::default());
        self.call(FileCall::OpenDirectory { open, who, ino }).await?;
        self.handles.borrow_mut().push((open, false));
        let mut all: Vec<DirectoryEntry> = Vec::new();
        loop {
            let cookie = all.last().map_or(0, |last| last.cookie);
            let part = self.call(FileCall::List { open, cookie, touch: Touch::Never }).await?;
            let Response::Entries { entries, end } = part else { panic!("{part:?} is no listing") };
            all.extend(entries);
            if end {
                break;
            }
        }
        self.close(open).await;
        all.retain(|entry| !entry.name.starts_with(b"."));
        Ok(all)
    }

    /// Closes the last descriptor of a handle. As close(2) does, even if that reports an error.
    pub(super) async fn close(&self, open: OpenId) {
        if self.handles.borrow().contains(&(open, true)) {
            let _reported = self.enter(FileCall::Flush { open, owner: self.owner }, u64::MAX).await;
        }
        self.release(open);
    }

    /// What Linux does after the close of the last descriptor has returned.
    pub(super) fn release(&self, open: OpenId) {
        self.handles.borrow_mut().retain(|(other, _)| *other != open);
        let at = self.now() + if self.one_in(2) { self.moment() } else { 0 };
        let close = Command::Close(open, self.one_in(8));
        self.kernel().delay(at, self.mount, close);
    }

    /// Closes all that is open.
    pub(super) async fn exit(&self) {
        let handles = self.handles.borrow().clone();
        for (open, _) in handles {
            self.close(open).await;
        }
    }
}
