//! The volume without a kernel: the operations that it sends, and races between them.

use std::collections::VecDeque;
use std::process::Command;
use std::sync::mpsc::{self, Receiver};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use bftfs_fs::{Call, Ino, Operation, Response, SetAttributes, Sought, access};
use bftfs_mount::calls::{OpenHow, Policy, Requester, Volume, WriteTo};
use bftfs_mount::session::{Completion, Error, Interrupt, Mode};
use bftfs_proto::client::{ClientEvent, Failure, How};
use bytes::Bytes;

use crate::backend::{Backend, Done, direct};
use crate::double::Double;
use crate::kernel::eventually;
use crate::timing::bound;

pub(crate) const ROOT: Requester = Requester { pid: 0, uid: 0, gid: 0 };
const USER: Requester = Requester { pid: 0, uid: 7, gid: 7 };
const READ: OpenHow = OpenHow {
    mask: access::READ,
    truncate: false,
    exclusive: false,
    synced: false,
    keeps_atime: false,
    uses_pages: false,
    keeps_pages: false,
};
pub(crate) const BOTH: OpenHow = OpenHow {
    mask: access::READ | access::WRITE,
    truncate: false,
    exclusive: true,
    synced: false,
    keeps_atime: false,
    uses_pages: false,
    keeps_pages: false,
};

/// A backend that holds operations back until a test executes them.
#[derive(Clone, Debug)]
struct Held {
    double: Arc<Double>,
    queue: Arc<Mutex<Queue>>,
}

#[derive(Default)]
struct Queue {
    holding: bool,
    held: VecDeque<(Bytes, How, Done)>,
    submitted: u64,
    withdrawn: Vec<u64>,
}

impl std::fmt::Debug for Queue {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Queue").field("held", &self.held.len()).finish_non_exhaustive()
    }
}

impl Backend for Held {
    fn submit(&self, operation: Bytes, how: How, done: Done) -> u64 {
        let mut queue = self.queue.lock().expect("lock");
        queue.submitted += 1;
        let ticket = queue.submitted;
        if queue.holding {
            queue.held.push_back((operation, how, done));
        } else {
            drop(queue);
            self.double.submit(operation, how, done);
        }
        ticket
    }

    fn withdraw(&self, ticket: u64) {
        self.queue.lock().expect("lock").withdrawn.push(ticket);
    }
}

impl Held {
    fn new() -> (Self, Volume) {
        Self::in_mode(Mode::RoLookup)
    }

    fn in_mode(mode: Mode) -> (Self, Volume) {
        let held = Self { double: Arc::default(), queue: Arc::default() };
        (held.clone(), Volume::new(direct(held), mode))
    }

    fn hold(&self, holding: bool) {
        self.queue.lock().expect("lock").holding = holding;
    }

    /// The operations that are held back.
    fn asked(&self) -> Vec<Operation> {
        let queue = self.queue.lock().expect("lock");
        let decode = |(bytes, _, _): &(Bytes, How, Done)| Call::decode(bytes).expect("a call");
        queue.held.iter().map(|held| decode(held).operation).collect()
    }

    /// The operation that is held back, as soon as there is exactly one.
    fn wait_for_one(&self) -> Operation {
        let start = Instant::now();
        loop {
            if let [one] = &self.asked()[..] {
                return one.clone();
            }
            assert!(start.elapsed() < bound(Duration::from_secs(10)), "no operation was sent");
            thread::sleep(Duration::from_millis(1));
        }
    }

    fn take(&self) -> (Bytes, How, Done) {
        self.queue.lock().expect("lock").held.pop_front().expect("something is held")
    }

    /// Executes the oldest one.
    fn execute(&self) {
        let (operation, how, done) = self.take();
        self.double.submit(operation, how, done);
    }
}

type Slot<T> = Receiver<Result<T, Error>>;

/// A call, and the channel for its result.
fn slot<T: Send + 'static>() -> (Completion<T>, Slot<T>) {
    let (sender, receiver) = mpsc::channel();
    let call = Completion::new(move |result| {
        // A test that failed does not receive it.
        let _sent = sender.send(result);
    });
    (call, receiver)
}

fn wait<T>(slot: &Slot<T>) -> Result<T, Error> {
    slot.recv_timeout(bound(Duration::from_secs(10))).expect("an answer")
}

pub(crate) fn call<T: Send + 'static>(ask: impl FnOnce(Completion<T>)) -> Result<T, Error> {
    let (then, answer) = slot();
    ask(then);
    wait(&answer)
}

fn create(volume: &Volume, name: &[u8]) -> (u64, u64) {
    let (attributes, handle) =
        call(|then| volume.create(ROOT, 1, name, 0o644, BOTH, then)).expect("create");
    (attributes.ino.0, handle)
}

#[test]
fn an_open_during_an_unlink_gets_a_usable_file_or_none() {
    let (held, volume) = Held::new();
    let (ino, handle) = create(&volume, b"f");
    volume.release(handle);

    held.hold(true);
    let (then, removed) = slot();
    volume.unlink(ROOT, 1, b"f", then);
    assert!(matches!(held.asked()[..], [Operation::Unlink { keep: false, .. }]));
    let (then, opened) = slot();
    volume.open(ROOT, ino, READ, then);
    assert_eq!(held.asked().len(), 1, "the open waits: the file may be removed");
    held.hold(false);
    held.execute();
    assert_eq!(wait(&removed), Ok(()));
    assert_eq!(wait(&opened), Err(Error::STALE));
    assert_eq!(volume.session().open_files(), 0);
}

#[test]
fn an_unlink_during_an_open_keeps_the_file_until_it_is_closed() {
    let (held, volume) = Held::new();
    let (ino, handle) = create(&volume, b"f");
    volume.release(handle);

    held.hold(true);
    let (then, opened) = slot();
    volume.open(ROOT, ino, READ, then);
    let (then, removed) = slot();
    volume.unlink(ROOT, 1, b"f", then);
    assert!(matches!(
        held.asked()[..],
        [Operation::Open { .. }, Operation::Unlink { keep: true, .. }]
    ));
    held.hold(false);
    held.execute();
    let handle = wait(&opened).expect("open");
    held.execute();
    assert_eq!(wait(&removed), Ok(()));
    assert_eq!(call(|then| volume.read(handle, 0, 10, then)), Ok(Bytes::new()));
    held.hold(true);
    volume.release(handle);
    assert!(matches!(&held.asked()[..], [Operation::Release { inos }] if inos.len() == 1));
    held.hold(false);
    held.execute();
    let gone = call(|then| volume.getattr(ROOT, ino, then));
    assert_eq!(gone.map(|_| ()), Err(Error::STALE));
}

#[test]
fn unused_orphans_are_released_together() {
    let (held, volume) = Held::new();
    let (_, _open) = create(&volume, b"open");
    for name in [b"a", b"b", b"c"] {
        let (_, handle) = create(&volume, name);
        volume.release(handle);
    }
    held.hold(true);
    let removed = [b"a", b"b", b"c"].map(|name| {
        let (then, removed) = slot();
        volume.unlink(ROOT, 1, name, then);
        removed
    });
    for removed in &removed {
        held.execute();
        assert_eq!(wait(removed), Ok(()));
    }
    for count in [1, 2] {
        let releases = held.wait_for_one();
        assert!(matches!(&releases, Operation::Release { inos } if inos.len() == count));
        held.execute();
    }
}

/// Makes a file with `O_TMPFILE` and names it. Returns its number and its handle.
fn publish(volume: &Volume, name: &[u8]) -> (u64, u64) {
    let (made, handle) = call(|then| volume.tmpfile(ROOT, 1, 0o644, BOTH, then)).expect("tmpfile");
    call(|then| volume.link(ROOT, made.ino.0, 1, name, then)).expect("link");
    (made.ino.0, handle)
}

#[test]
fn a_release_that_waits_spares_a_file_that_was_opened_again() {
    let (held, volume) = Held::new();
    let [(_, first), (ino, second)] = [b"a", b"b"].map(|name| publish(&volume, name));
    held.hold(true);
    volume.release(first);
    volume.release(second);
    held.hold(false);
    let handle = call(|then| volume.open(ROOT, ino, READ, then)).expect("open");
    call(|then| volume.unlink(ROOT, 1, b"b", then)).expect("unlink");
    held.execute();
    call(|then| volume.statfs(ROOT, then)).expect("it waits for the releases");
    assert_eq!(call(|then| volume.read(handle, 0, 1, then)), Ok(Bytes::new()));
    volume.release(handle);
    eventually("it is gone", || call(|then| volume.getattr(ROOT, ino, then)).is_err());
}

#[test]
fn an_open_waits_for_a_release_of_its_file_that_an_unlink_could_overtake() {
    let (held, volume) = Held::new();
    let (ino, handle) = publish(&volume, b"f");
    held.hold(true);
    volume.release(handle);
    let (then, opened) = slot();
    volume.open(ROOT, ino, READ, then);
    assert!(matches!(held.asked()[..], [Operation::Release { .. }]));
    held.hold(false);
    held.execute();
    assert!(wait(&opened).is_ok());
}

/// Has the operation that is held back time out, and opens a file. The replicas execute the
/// operation as late as they can: before a fence, or else after the open and what `follows` it.
fn open_after_timeout<T: Send + 'static>(
    held: &Held,
    open: impl FnOnce(Completion<T>),
    follows: impl FnOnce(),
) -> Result<T, Error> {
    let (operation, how, done) = held.take();
    done(Err(Failure::Deadline));
    let execute_late = || held.double.submit(operation.clone(), how, Box::new(drop));
    let (then, opened) = slot();
    open(then);
    held.hold(false);
    let is_fenced = held.queue.lock().expect("lock").held.iter().any(|it| it.1 == How::Fenced);
    if is_fenced {
        execute_late();
    }
    while !held.asked().is_empty() {
        held.execute();
    }
    let handle = wait(&opened)?;
    follows();
    if !is_fenced {
        execute_late();
    }
    Ok(handle)
}

#[test]
fn a_release_that_timed_out_frees_no_file_that_is_opened_later() {
    let (held, volume) = Held::new();
    let (ino, handle) = publish(&volume, b"f");
    held.hold(true);
    volume.release(handle);
    let unlink = || call(|then| volume.unlink(ROOT, 1, b"f", then)).expect("unlink");
    let open = |then| volume.open(ROOT, ino, READ, then);
    let handle = open_after_timeout(&held, open, unlink).expect("open");
    assert_eq!(call(|then| volume.read(handle, 0, 1, then)), Ok(Bytes::new()));
    held.hold(true);
    volume.open(ROOT, ino, READ, slot().0);
    assert!(matches!(held.asked()[..], [Operation::Open { .. }]), "one fence is enough");
}

#[test]
fn an_unlink_that_timed_out_frees_no_file_that_is_opened_later() {
    let (held, volume) = Held::new();
    let (ino, handle) = create(&volume, b"f");
    volume.release(handle);
    held.hold(true);
    volume.unlink(ROOT, 1, b"f", slot().0);
    let open = |then| volume.open(ROOT, ino, READ, then);
    assert_eq!(open_after_timeout(&held, open, || ()), Err(Error::STALE));
}

#[test]
fn a_rename_that_timed_out_frees_no_file_that_is_created_later() {
    let (held, volume) = Held::new();
    volume.release(create(&volume, b"a").1);
    held.hold(true);
    volume.rename(ROOT, (1, b"a"), (1, b"b"), 0, slot().0);
    let open = |then| volume.create(ROOT, 1, b"b", 0o644, READ, then);
    let (_, handle) = open_after_timeout(&held, open, || ()).expect("create");
    assert_eq!(call(|then| volume.read(handle, 0, 1, then)), Ok(Bytes::new()));
}

#[test]
fn a_file_gets_no_name_that_an_unlink_without_an_answer_may_still_take() {
    for (failure, renames) in [(Failure::Deadline, true), (Failure::Refused, false)] {
        let (held, volume) = Held::new();
        let (ino, handle) = create(&volume, b"x");
        volume.release(handle);
        held.hold(true);
        volume.unlink(ROOT, 1, b"y", slot().0);
        (held.take().2)(Err(failure));
        if renames {
            volume.rename(ROOT, (1, b"x"), (1, b"y"), 0, slot().0);
        } else {
            volume.link(ROOT, ino, 1, b"y", slot().0);
        }
        assert_eq!(held.asked(), [Operation::Null], "{failure}");
        assert_eq!(held.take().1, How::Fenced);
    }
}

#[test]
fn an_open_fails_if_its_fence_does() {
    let (held, volume) = Held::new();
    let (ino, handle) = create(&volume, b"f");
    volume.release(handle);
    held.hold(true);
    volume.unlink(ROOT, 1, b"f", slot().0);
    let (then, opened) = slot();
    volume.open(ROOT, ino, READ, then);
    (held.take().2)(Err(Failure::Deadline));
    assert_eq!(held.asked(), [Operation::Null]);
    (held.take().2)(Err(Failure::Deadline));
    assert_eq!((wait(&opened), volume.session().open_files()), (Err(Error::TIMEDOUT), 0));
}

#[test]
fn a_failed_release_is_repeated() {
    let (held, volume) = Held::new();
    let (_, _open) = create(&volume, b"open");
    let (ino, handle) = create(&volume, b"a");
    assert_eq!(call(|then| volume.unlink(ROOT, 1, b"a", then)), Ok(()));
    held.hold(true);
    volume.release(handle);
    for failure in [Failure::Deadline, Failure::Refused, Failure::ResultLost] {
        assert!(matches!(held.wait_for_one(), Operation::Release { inos } if inos == [Ino(ino)]));
        (held.take().2)(Err(failure));
    }
    held.wait_for_one();
    held.hold(false);
    held.execute();
    eventually("it is gone", || call(|then| volume.getattr(ROOT, ino, then)).is_err());
}

#[test]
fn orphans_of_an_unlink_that_timed_out_are_released() {
    let (held, volume) = Held::new();
    let (_, open) = create(&volume, b"open");
    for (name, is_open) in [(b"a".as_slice(), false), (b"open", true)] {
        // The second time, this also sends the fence that follows a timeout.
        volume.release(create(&volume, b"a").1);
        held.hold(true);
        let (then, removed) = slot();
        volume.unlink(ROOT, 1, name, then);
        let (operation, how, done) = held.take();
        done(Err(Failure::Deadline));
        assert_eq!(wait(&removed), Err(Error::TIMEDOUT));
        // The replicas execute it all the same, and report that later.
        let hears = volume.clone();
        let late = move |result: Result<Bytes, _>| {
            let event = ClientEvent::Late(result.expect("done"));
            hears.connection().step(|files, now, cache| files.handle(now, &event, cache));
        };
        held.double.submit(operation, how, Box::new(late));
        if is_open {
            thread::sleep(Duration::from_millis(50));
            assert_eq!(held.asked(), [], "not before the file is closed");
            volume.release(open);
        }
        assert!(matches!(held.wait_for_one(), Operation::Release { inos } if inos.len() == 1));
        held.hold(false);
        held.execute();
    }
}

/// Otherwise each stat of a user other than root would read `/proc`, for the root of the mount.
#[test]
fn a_cached_lookup_fetches_the_attributes_of_its_directory_once() {
    let (held, volume) = Held::new();
    create(&volume, b"f");
    let policy = Policy { caches: true, ..Mode::RoLookup.into() };
    let volume = Volume::new(direct(KnowsNames(held.clone())), policy);
    held.hold(true);
    (0..4).for_each(|_| volume.lookup(USER, 1, b"f", slot().0));
    let queue = held.queue.lock().expect("lock");
    let guesses = queue.held.iter().filter(|(_, how, _)| *how == How::Guess);
    let guessed: Vec<_> =
        guesses.map(|it| Call::decode(&it.0).expect("a call").operation).collect();
    assert_eq!(guessed, [Operation::Open { ino: Ino(1), mask: 0, truncate: false }]);
}

/// A backend that claims to have all lookups in its cache.
#[derive(Debug)]
struct KnowsNames(Held);

impl Backend for KnowsNames {
    fn lookup(&self, key: &Bytes) -> Option<Bytes> {
        matches!(Call::decode(key).ok()?.operation, Operation::Lookup { .. }).then(Bytes::new)
    }

    fn submit(&self, operation: Bytes, how: How, done: Done) -> u64 {
        self.0.submit(operation, how, done)
    }

    fn withdraw(&self, ticket: u64) {
        self.0.withdraw(ticket);
    }
}

#[test]
fn a_sync_waits_for_writes_in_progress() {
    let (held, volume) = Held::new();
    let (_, handle) = create(&volume, b"f");
    held.hold(true);
    let (then, written) = slot();
    volume.write(handle, WriteTo::Offset(0), b"data", then);
    let (then, synced) = slot();
    volume.fsync(handle, then);
    assert!(synced.recv_timeout(Duration::from_millis(20)).is_err(), "not yet");
    held.hold(false);
    held.execute();
    assert_eq!(wait(&written), Ok(4));
    assert_eq!(wait(&synced), Ok(()));
    assert_eq!(call(|then| volume.fsync(handle, then)), Ok(()));
}

#[test]
fn failures_of_the_cluster_are_errors_of_calls() {
    let (held, volume) = Held::new();
    held.hold(true);
    for (failure, error) in [
        (Failure::SessionLost, Error::IO),
        (Failure::ResultLost, Error::IO),
        // The last, because a fence follows it.
        (Failure::Deadline, Error::TIMEDOUT),
    ] {
        let (then, answer) = slot();
        volume.mkdir(ROOT, 1, b"d", 0o755, then);
        let (_, how, done) = held.take();
        assert_eq!(how, How::Ordered);
        done(Err(failure));
        assert_eq!(wait(&answer).map(|_| ()), Err(error));
    }
    let (then, answer) = slot();
    volume.getattr(ROOT, 1, then);
    (held.take().2)(Ok(Bytes::from_static(b"\xff\xff\xff")));
    assert_eq!(wait(&answer).map(|_| ()), Err(Error::IO), "the answer cannot be decoded");
    assert!(volume.session().wait_idle(Duration::ZERO));
}

#[test]
fn a_read_whose_answer_is_forgotten_is_sent_once_more() {
    for mode in [Mode::RoLookup, Mode::Strict] {
        let (held, volume) = Held::in_mode(mode);
        let (_, handle) = create(&volume, b"f");
        call(|then| volume.write(handle, WriteTo::End, b"text", then)).expect("write");
        held.hold(true);
        let read_with_losses = |losses| {
            let (then, answer) = slot();
            volume.read(handle, 0, 10, then);
            (0..losses).for_each(|_| (held.take().2)(Err(Failure::ResultLost)));
            answer
        };
        assert_eq!(wait(&read_with_losses(2)), Err(Error::IO));
        let answer = read_with_losses(1);
        held.execute();
        assert_eq!(wait(&answer), Ok(Bytes::from_static(b"text")));
    }
}

#[test]
fn an_open_file_has_the_rights_of_the_user_who_opened_it() {
    let (_, volume) = Held::new();
    let (ino, handle) = create(&volume, b"f");
    let cut = SetAttributes { size: Some(3), ..SetAttributes::default() };
    let refused = call(|then| volume.setattr(USER, ino, None, cut, then));
    assert_eq!(refused.map(|_| ()), Err(Error::ACCESS));
    let through = call(|then| volume.setattr(USER, ino, Some(handle), cut, then));
    assert_eq!(through.expect("ftruncate").size, 3);
    assert_eq!(call(|then| volume.open(USER, ino, BOTH, then)), Err(Error::ACCESS));
    assert!(call(|then| volume.open(USER, ino, READ, then)).is_ok());
}

#[test]
fn a_copy_between_files_of_two_users_is_left_to_the_kernel() {
    let (_, volume) = Held::new();
    let (ino, handle) = create(&volume, b"f");
    let theirs = call(|then| volume.open(USER, ino, READ, then)).expect("open");
    let copied = call(|then| volume.copy((theirs, 0), (handle, 0), 1, then));
    assert_eq!(copied, Err(Error::XDEV));
}

#[test]
fn a_call_in_steps_fails_if_the_cluster_makes_no_progress() {
    let (held, volume) = Held::new();
    let (_, handle) = create(&volume, b"f");
    held.hold(true);
    let (then, found) = slot();
    volume.seek(handle, 5, Sought::Hole, then);
    let reached = |offset| Ok(bftfs_fs::encode_outcome(&Ok(Response::Reached(offset))));
    (held.take().2)(reached(9));
    assert!(matches!(held.asked()[..], [Operation::Seek { offset: 9, .. }]));
    assert!(!volume.session().wait_idle(Duration::ZERO), "the call keeps its permit");
    (held.take().2)(reached(9));
    assert_eq!(wait(&found), Err(Error::IO));
    assert!(volume.session().wait_idle(bound(Duration::from_secs(1))));
}

#[test]
fn unknown_handles_and_invalid_arguments_are_refused() {
    let (_, volume) = Held::new();
    assert_eq!(call(|then| volume.read(99, 0, 1, then)), Err(Error::BADF));
    assert_eq!(call(|then| volume.write(99, WriteTo::End, b"x", then)), Err(Error::BADF));
    assert_eq!(call(|then| volume.readdir(99, 0, then)), Err(Error::BADF));
    assert_eq!(call(|then| volume.fsync(99, then)), Err(Error::BADF));
    let odd = call(|then| volume.rename(ROOT, (1, b"a"), (1, b"b"), 8, then));
    assert_eq!(odd, Err(Error::INVAL));
    volume.release(99);
    volume.releasedir(99);
}

#[test]
fn a_listing_is_read_ahead_and_read_again_after_a_rewind() {
    for mode in [Mode::Strict, Mode::RoLookup] {
        let double = Double::default();
        let volume = Volume::new(direct(double.clone()), mode);
        for i in 0..3000 {
            let name = format!("{i:016}");
            let file = (bftfs_fs::FileType::Regular, 0o644);
            call(|then| volume.mknod(ROOT, 1, name.as_bytes(), file, 0, then)).expect("mknod");
        }
        let handle =
            call(|then| volume.opendir(ROOT, 1, OpenHow::default(), then)).expect("opendir");
        let all = || {
            let (mut seen, mut cookie) = (Vec::new(), 0);
            loop {
                let part = call(|then| volume.readdir(handle, cookie, then)).expect("readdir");
                // The buffer of the kernel holds fewer entries than were fetched.
                let Some(last) = part.entries().iter().take(100).last() else { return seen };
                cookie = last.cookie;
                seen.extend(part.entries().iter().take(100).map(|entry| entry.name.clone()));
            }
        };
        let before = double.counts();
        assert_eq!(all().len(), 3002);
        let after = double.counts();
        let spent = (after.0 - before.0) + (after.1 - before.1);
        assert!(spent <= 3, "{mode}: {spent} operations for one listing");
        call(|then| volume.mkdir(ROOT, 1, b"new", 0o755, then)).expect("mkdir");
        assert_eq!(all().len(), 3003, "a rewind shows new entries");
        volume.releasedir(handle);
    }
}

#[test]
fn only_requests_of_killed_calls_are_withdrawn() {
    let (held, volume) = Held::new();
    held.hold(true);
    let mut child = Command::new("sleep").arg("1000").spawn().expect("sleep runs");
    let killed = Requester { pid: child.id(), uid: 0, gid: 0 };
    let lives = Requester { pid: std::process::id(), uid: 0, gid: 0 };
    let answers = [(killed, b"a"), (lives, b"b")].map(|(process, name)| {
        let (then, answer) = slot();
        let then = volume.begin(process, then);
        volume.mkdir(process, 1, name, 0o755, then);
        answer
    });
    assert!(answers[0].recv_timeout(Duration::from_millis(50)).is_err(), "there is no answer yet");
    child.kill().expect("killed");
    let answer = answers[0].recv_timeout(bound(Duration::from_secs(10))).expect("an answer");
    child.wait().expect("reaped");
    assert_eq!(answer.map(|_| ()), Err(Error::INTR));
    eventually("it is withdrawn", || held.queue.lock().expect("lock").withdrawn == [1]);
    held.hold(false);
    (0..2).for_each(|_| held.execute());
    assert!(wait(&answers[1]).is_ok());
}

#[test]
fn the_call_of_a_thread_that_cannot_be_seen_ends_only_after_a_signal() {
    let (held, volume) = Held::new();
    held.hold(true);
    let [(_, calm), (signal, signalled)] = [(); 2].map(|()| {
        let (signal, (then, answer)) = (Interrupt::default(), slot());
        volume.session().end_after(&signal, Duration::ZERO, &then);
        volume.statfs(ROOT, then);
        (signal, answer)
    });
    signal.raise();
    assert_eq!(wait(&signalled).map(drop), Err(Error::INTR));
    assert_eq!(held.queue.lock().expect("lock").withdrawn, [2]);
    held.execute();
    assert!(wait(&calm).is_ok());
}

#[test]
fn nothing_is_sent_for_a_call_after_its_process_was_killed() {
    let (held, volume) = Held::new();
    let (_, handle) = create(&volume, b"f");
    held.hold(true);
    let mut child = Command::new("sleep").arg("1000").spawn().expect("sleep runs");
    let (then, answer) = slot();
    let then = volume.begin(Requester { pid: child.id(), uid: 0, gid: 0 }, then);
    child.kill().expect("killed");
    assert_eq!(answer.recv_timeout(bound(Duration::from_secs(10))), Ok(Err(Error::INTR)));
    child.wait().expect("reaped");
    volume.write(handle, WriteTo::Offset(0), b"data", then);
    assert_eq!(held.asked(), []);
}

#[test]
fn the_session_is_renewed_periodically() {
    let (held, volume) = Held::new();
    let before = held.double.counts().0;
    volume.session().keep(Duration::from_millis(5), Completion::new(drop));
    let end = Instant::now() + bound(Duration::from_secs(10));
    while held.double.counts().0 < before + 3 {
        assert!(Instant::now() < end, "an idle session is renewed");
        thread::sleep(Duration::from_millis(1));
    }
}
