//! Locks as processes see them, on two mounts of one cluster.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::time::{Duration, Instant};

use bftfs_fs::{Lock, LockClass, LockKind, access};
use bftfs_mount::calls::{OpenHow, Requester};
use bftfs_mount::session::{Error, Interrupt, Mode};
use bftfs_mount::stats::Kind;
use bftfs_proto::client::Failure;
use rustix::process::Signal;

use crate::double::Double;
use crate::kernel::eventually;
use crate::locker::Locker;
use crate::mounted::{Mounted, need_fuse};
use crate::setting::{Setting, in_every_setting};
use crate::timing::bound;
use crate::volume::call;

in_every_setting! {
    every_kind_of_lock_excludes_processes_on_this_and_other_mounts,
    ranges_are_locked_separately_and_conflicting_locks_are_reported,
    a_waiting_call_gets_the_lock_as_soon_as_it_is_released,
    a_posix_lock_is_released_when_its_process_closes_any_descriptor_of_the_file,
    locks_of_open_files_are_released_with_the_last_descriptor,
    a_killed_process_leaves_no_lock_and_no_wait,
    a_signal_ends_or_restarts_the_wait_as_its_handler_says,
    a_signal_ends_a_wait_that_has_no_answer_yet,
    deadlocks_are_reported,
    files_that_had_locks_fail_after_the_session_was_lost,
    a_wait_survives_an_outage_and_can_be_killed_during_it,
    a_failed_unlock_is_repeated_when_the_replicas_are_back,
    an_overdue_unlock_does_not_release_a_new_lock,
    counting_under_locks_loses_nothing,
    files_without_locks_cost_no_lock_operations,
}

const BRIEFLY: Duration = Duration::from_millis(150);
/// The longest time until a signal ends a wait.
const SOON: Duration = Duration::from_secs(5);

const EINTR: &str = "error 4";
const EIO: &str = "error 5";
const EAGAIN: &str = "error 11";
const EDEADLK: &str = "error 35";

/// Two mounts of one cluster, with a file.
struct Two {
    double: Double,
    here: Mounted,
    there: Mounted,
}

impl Two {
    fn mount(setting: Setting) -> Self {
        Self::of(setting.double())
    }

    fn of(double: Double) -> Self {
        let here = Mounted::new(&double, Mode::Strict);
        let there = Mounted::new(&double, Mode::RoLookup);
        fs::write(here.at("f"), b"contents").expect("write");
        Self { double, here, there }
    }

    fn here(&self) -> Locker {
        Locker::with(&self.here.at("f"))
    }

    fn there(&self) -> Locker {
        Locker::with(&self.there.at("f"))
    }
}

/// The ways to lock the whole file: take the lock, wait for it, release it.
const WHOLE: [[&str; 3]; 3] = [
    ["set 3 w 0 0", "wait 3 w 0 0", "set 3 u 0 0"],
    ["ofd-set 3 w 0 0", "ofd-wait 3 w 0 0", "ofd-set 3 u 0 0"],
    ["flock 3 6", "flock 3 2", "flock 3 8"],
];

fn every_kind_of_lock_excludes_processes_on_this_and_other_mounts(setting: Setting) {
    let two = Two::mount(setting);
    for [take, _, release] in WHOLE {
        let (mut holder, mut neighbour, mut other) = (two.here(), two.here(), two.there());
        assert_eq!(holder.ask(take), "ok", "{take}");
        for [try_to, _, undo] in WHOLE {
            let is_same_class = take.starts_with("flock") == try_to.starts_with("flock");
            for locker in [&mut neighbour, &mut other] {
                let expected = if is_same_class { EAGAIN } else { "ok" };
                assert_eq!(locker.ask(try_to), expected, "{take} against {try_to}");
                assert_eq!(locker.ask(undo), "ok");
            }
        }
        assert_eq!(holder.ask(take), "ok", "locks of one owner do not conflict");
        assert_eq!(holder.ask(release), "ok");
        assert_eq!(other.ask(take), "ok");
        assert_eq!(holder.ask(take), EAGAIN);
        assert_eq!(other.ask(release), "ok");
    }
}

#[test]
fn a_signal_ends_the_wait_of_a_process_that_the_mount_cannot_see() {
    need_fuse!();
    let two = Two::mount(Setting::New);
    let mut holder = two.here();
    assert_eq!(holder.ask("flock 3 6"), "ok");
    let volume = &two.here.volume;
    let nobody = Requester { pid: 0, uid: 0, gid: 0 };
    let ino = fs::metadata(two.here.at("f")).expect("stat").ino();
    let how = OpenHow { mask: access::READ, ..OpenHow::default() };
    let handle = call(|then| volume.open(nobody, ino, how, then)).expect("open");
    let lock = Lock { start: 0, end: u64::MAX / 2, kind: LockKind::Write, owner: 1, pid: 0 };
    // It comes once, perhaps before the replicas have said that the call has to wait.
    let interrupt = Interrupt::default();
    interrupt.raise();
    let waited =
        call(|then| volume.set_lock(handle, (lock, LockClass::Flock), Some(interrupt), then));
    assert_eq!(waited, Err(Error::INTR));
    assert_eq!(holder.ask("flock 3 8"), "ok");
    assert_eq!(two.there().ask("flock 3 6"), "ok", "it has left no wait");
}

fn ranges_are_locked_separately_and_conflicting_locks_are_reported(setting: Setting) {
    let two = Two::mount(setting);
    let (mut one, mut neighbour, mut other) = (two.here(), two.here(), two.there());
    assert_eq!(one.ask("set 3 w 10 10"), "ok");
    assert_eq!(one.ask("set 3 r 15 2"), "ok");
    assert_eq!(other.ask("set 3 w 20 0"), "ok", "ranges are separate");
    assert_eq!(other.ask("set 3 r 15 2"), "ok", "read locks are shared");
    assert_eq!(other.ask("set 3 w 15 1"), EAGAIN);
    assert_eq!(neighbour.ask("get 3 w 0 100"), format!("ok w 10 5 {}", one.pid()));
    assert_eq!(
        other.ask("get 3 r 0 100"),
        "ok w 10 5 0",
        "processes of other mounts have no number"
    );
    assert_eq!(other.ask("get 3 r 15 2"), "ok free");
    assert_eq!(neighbour.ask("get 3 r 17 1"), format!("ok w 17 3 {}", one.pid()));
    assert_eq!(neighbour.ask("get 3 w 30 1"), "ok w 20 0 0", "to the end of the file");
    assert_eq!(one.ask("set 3 u 0 0"), "ok");
    assert_eq!(neighbour.ask("set 3 w 0 15"), "ok");
}

fn a_waiting_call_gets_the_lock_as_soon_as_it_is_released(setting: Setting) {
    let two = Two::mount(setting);
    for [take, wait, release] in WHOLE {
        let (mut holder, mut waiter) = (two.here(), two.there());
        assert_eq!(holder.ask(take), "ok");
        waiter.begin(wait);
        assert_eq!(waiter.answer_within(BRIEFLY), None, "{wait}");
        assert_eq!(holder.ask(release), "ok");
        assert_eq!(waiter.answer(), "ok");
        assert_eq!(holder.ask(take), EAGAIN);
    }
}

fn a_posix_lock_is_released_when_its_process_closes_any_descriptor_of_the_file(setting: Setting) {
    let two = Two::mount(setting);
    let (mut one, mut other) = (two.here(), two.there());
    let again = format!("open {}", two.here.at("f").display());
    for by in [again.as_str(), "dup 3"] {
        assert_eq!(one.ask("set 3 w 0 0"), "ok");
        assert_eq!(one.ask("fork-and-close 3"), "ok", "another process has other locks");
        assert_eq!(other.ask("set 3 w 0 0"), EAGAIN);
        assert_eq!(one.ask(by), "ok 4");
        assert_eq!(one.ask("close 4"), "ok");
        assert_eq!(other.ask("set 3 w 0 0"), "ok", "before the close returns");
        assert_eq!(one.ask("set 3 w 0 0"), EAGAIN);
        assert_eq!(other.ask("set 3 u 0 0"), "ok");
    }
}

fn locks_of_open_files_are_released_with_the_last_descriptor(setting: Setting) {
    let two = Two::mount(setting);
    for [take, wait, _] in &WHOLE[1..] {
        let (mut one, mut other) = (two.here(), two.there());
        assert_eq!(one.ask(take), "ok");
        assert_eq!(one.ask("dup 3"), "ok 4");
        assert_eq!(one.ask("close 3"), "ok");
        assert_eq!(one.ask(&format!("open {}", two.here.at("f").display())), "ok 3");
        assert_eq!(one.ask("fork-and-close 4"), "ok");
        assert_eq!(one.ask(take), EAGAIN, "it is another open file");
        assert_eq!(one.ask("close 3"), "ok");
        assert_eq!(other.ask(take), EAGAIN);
        assert_eq!(one.ask("close 4"), "ok");
        assert_eq!(other.ask(wait), "ok", "soon after the close");
    }
}

fn a_killed_process_leaves_no_lock_and_no_wait(setting: Setting) {
    let two = Two::mount(setting);
    for [take, wait, _] in WHOLE {
        let (mut holder, mut waiter, mut last) = (two.here(), two.there(), two.there());
        assert_eq!(holder.ask(take), "ok");
        waiter.begin(wait);
        assert_eq!(waiter.answer_within(BRIEFLY), None);
        last.begin(wait);
        let start = Instant::now();
        waiter.kill();
        assert!(start.elapsed() < bound(SOON), "{wait} can be killed");
        assert_eq!(last.answer_within(BRIEFLY), None);
        holder.kill();
        assert_eq!(last.answer(), "ok", "killed processes get no lock");
    }
}

fn a_signal_ends_or_restarts_the_wait_as_its_handler_says(setting: Setting) {
    let two = Two::mount(setting);
    let (mut holder, mut waiter, mut third) = (two.here(), two.there(), two.here());
    assert_eq!(holder.ask("set 3 w 0 0"), "ok");
    waiter.begin("wait 3 w 0 0");
    assert_eq!(waiter.answer_within(BRIEFLY), None);
    // Ignored by default.
    waiter.send(Signal::WINCH);
    waiter.send(Signal::USR2);
    assert_eq!(waiter.answer_within(2 * BRIEFLY), None, "SA_RESTART: it keeps waiting");
    waiter.send(Signal::USR1);
    assert_eq!(waiter.answer_within(bound(SOON)).as_deref(), Some(EINTR));
    assert_eq!(holder.ask("set 3 u 0 0"), "ok");
    assert_eq!(third.ask("set 3 w 0 0"), "ok", "the interrupted call left no lock");
    waiter.tell("wait 3 w 0 0");
    waiter.send(Signal::USR2);
    assert_eq!(waiter.answer_within(2 * BRIEFLY), None);
    assert_eq!(third.ask("set 3 u 0 0"), "ok");
    assert_eq!(waiter.answer(), "ok");
}

fn a_signal_ends_a_wait_that_has_no_answer_yet(setting: Setting) {
    let two = Two::mount(setting);
    let mut waiter = two.there();
    assert_eq!(waiter.ask("set 3 w 0 0"), "ok");
    two.double.set_dead(true);
    assert_eq!(waiter.ask("set 3 u 0 0"), "error 110");
    two.double.set_silent(true);
    // The second one is not even sent, because its owner's unlock is overdue.
    let answers = ["flock 3 2", "wait 3 w 0 0"].map(|wait| {
        waiter.begin(wait);
        waiter.answer_within(BRIEFLY).or_else(|| {
            waiter.send(Signal::USR1);
            waiter.answer_within(bound(SOON))
        })
    });
    two.double.set_dead(false);
    two.double.set_silent(false);
    assert_eq!(answers.each_ref().map(Option::as_deref), [Some(EINTR); 2]);
}

#[test]
fn a_wait_that_ends_with_an_error_gets_no_lock() {
    need_fuse!();
    // At this level, a chmod takes the rights of an open file.
    let two = Two::of(Double::at_level(5).in_setting(Setting::Uncached));
    let mut holder = two.here();
    assert_eq!(holder.ask("flock 3 6"), "ok");
    let (volume, user) = (&two.there.volume, Requester { pid: 0, uid: 7, gid: 7 });
    let ino = fs::metadata(two.here.at("f")).expect("stat").ino();
    let how = OpenHow { mask: access::READ, ..OpenHow::default() };
    let handle = call(|then| volume.open(user, ino, how, then)).expect("open");
    let lock = Lock { start: 0, end: u64::MAX / 2, kind: LockKind::Write, owner: 1, pid: 0 };
    let waited = call(|then| {
        let before = two.double.counts().0;
        volume.set_lock(handle, (lock, LockClass::Flock), Some(Interrupt::default()), then);
        eventually("it waits", || two.double.counts().0 > before);
        fs::set_permissions(two.here.at("f"), fs::Permissions::from_mode(0o600)).expect("chmod");
    });
    assert_eq!(waited, Err(Error::ACCESS));
    assert_eq!([holder.ask("flock 3 8"), holder.ask("flock 3 6")], ["ok"; 2]);
}

fn deadlocks_are_reported(setting: Setting) {
    let two = Two::mount(setting);
    let (mut one, mut other) = (two.here(), two.there());
    assert_eq!(one.ask("set 3 w 0 1"), "ok");
    assert_eq!(other.ask("set 3 w 1 1"), "ok");
    one.begin("wait 3 w 1 1");
    // It polls only after the replicas have told it to wait.
    let before = two.double.counts().0;
    eventually("it polls", || two.double.counts().0 >= before + 3);
    assert_eq!(one.answer_within(BRIEFLY), None);
    assert_eq!(other.ask("wait 3 r 0 1"), EDEADLK);
    assert_eq!(other.ask("set 3 u 0 0"), "ok");
    assert_eq!(one.answer(), "ok");
}

fn files_that_had_locks_fail_after_the_session_was_lost(setting: Setting) {
    let two = Two::mount(setting);
    let (mut one, mut neighbour, mut other) = (two.here(), two.here(), two.there());
    let mut unlocked = Locker::with(&two.here.path().join("unlocked"));
    assert_eq!(one.ask("set 3 w 0 0"), "ok");
    two.here.replicas.lose();
    assert_eq!(other.ask("set 3 w 0 0"), "ok", "the lock is gone");
    assert_eq!(neighbour.ask("write 3"), EIO, "the first call learns that the session was closed");
    assert_eq!(neighbour.ask("write 3"), EIO, "the lock may have covered any descriptor");
    assert_eq!(unlocked.ask("write 3"), EIO, "or any file of its user");
    for refused in ["read 3", "write 3", "set 3 w 0 0", "flock 3 6"] {
        assert_eq!(one.ask(refused), EIO, "{refused}");
    }
    assert_eq!(one.ask("set 3 u 0 0"), "ok");
    assert_eq!(unlocked.ask("write 3"), "ok", "nobody believes in the lock any more");
    assert_eq!(one.ask(&format!("open {}", two.here.at("f").display())), "ok 4");
    assert_eq!(one.ask("write 4"), "ok", "it works after it is opened again");
    assert_eq!(one.ask("set 4 w 0 0"), EAGAIN);
    assert_eq!(other.ask("set 3 u 0 0"), "ok");
    assert_eq!(one.ask("set 4 w 0 0"), "ok");
}

fn a_wait_survives_an_outage_and_can_be_killed_during_it(setting: Setting) {
    let two = Two::mount(setting);
    let (mut holder, mut waiter, mut victim) = (two.here(), two.there(), two.there());
    assert_eq!(holder.ask("set 3 w 0 0"), "ok");
    for waits in [&mut waiter, &mut victim] {
        waits.begin("wait 3 w 0 0");
        assert_eq!(waits.answer_within(BRIEFLY), None);
    }
    two.double.set_dead(true);
    assert_eq!(waiter.answer_within(3 * BRIEFLY), None);
    let start = Instant::now();
    victim.kill();
    assert!(start.elapsed() < bound(SOON));
    assert_eq!(holder.ask("set 3 u 0 0"), "error 110");
    two.double.set_dead(false);
    assert_eq!(holder.ask("set 3 u 0 0"), "ok");
    assert_eq!(waiter.answer(), "ok");
}

fn a_failed_unlock_is_repeated_when_the_replicas_are_back(setting: Setting) {
    let two = Two::mount(setting);
    for (failure, error) in [
        (Failure::Deadline, "error 110"),
        (Failure::Refused, "error 13"),
        (Failure::ResultLost, "error 5"),
    ] {
        for release in ["close 3", "set 3 u 0 0", "set 3 u 5 0"] {
            let (mut one, mut other) = (two.here(), two.there());
            assert_eq!(one.ask("set 3 w 5 0"), "ok");
            two.double.fail(Some(failure));
            assert_eq!(one.ask(release), error, "{release}");
            two.double.fail(None);
            assert_eq!(other.ask("wait 3 w 0 0"), "ok", "{release} after {failure}");
        }
    }
}

fn an_overdue_unlock_does_not_release_a_new_lock(setting: Setting) {
    let two = Two::mount(setting);
    let (mut one, mut other) = (two.here(), two.there());
    assert_eq!(one.ask("set 3 w 0 0"), "ok");
    two.double.set_dead(true);
    assert_eq!(one.ask("set 3 u 0 0"), "error 110");
    two.double.set_dead(false);
    assert_eq!(one.ask("set 3 w 0 0"), "ok");
    // Longer than the pause before the failed unlock is repeated.
    std::thread::sleep(Duration::from_millis(1200));
    assert_eq!(other.ask("set 3 w 0 0"), EAGAIN);
}

#[test]
fn the_cost_of_a_lock_does_not_grow_with_the_calls_that_wait() {
    need_fuse!();
    let two = Two::mount(Setting::Uncached);
    const WAITERS: usize = 40;
    let mut holder = two.here();
    assert_eq!(holder.ask("set 3 w 0 0"), "ok");
    let mut waiters: Vec<Locker> = (0..WAITERS).map(|_| two.there()).collect();
    for waiter in &mut waiters {
        waiter.begin("count 3 fcntl 1");
    }
    assert_eq!(waiters[0].answer_within(Duration::from_secs(2)), None);
    // By now only one or two of them poll each second.
    let before = two.double.counts().0;
    assert_eq!(holder.ask("set 3 u 0 0"), "ok");
    waiters.iter().for_each(|waiter| assert_eq!(waiter.answer(), "ok"));
    // Each requests the lock when it is granted, writes and unlocks.
    let asked = two.double.counts().0 - before;
    let own = 3 * WAITERS as u64;
    assert!((own..own + 20).contains(&asked), "{asked} operations for {WAITERS} waiting calls");
}

fn counting_under_locks_loses_nothing(setting: Setting) {
    let two = Two::mount(setting);
    for how in ["fcntl", "flock"] {
        fs::write(two.here.at("f"), b"0").expect("write");
        let mut lockers = [two.here(), two.there(), two.there()];
        for locker in &mut lockers {
            locker.tell(&format!("count 3 {how} 30"));
        }
        for locker in &lockers {
            assert_eq!(locker.answer(), "ok");
        }
        assert_eq!(fs::read(two.there.at("f")).expect("read"), b"000000000000090", "{how}");
    }
}

fn files_without_locks_cost_no_lock_operations(setting: Setting) {
    let two = Two::mount(setting);
    let (mut one, mut other) = (two.here(), two.there());
    assert_eq!(other.ask("set 3 w 0 0"), "ok");
    let (before, flushes) = (two.double.counts(), two.here.stats.count(Kind::Flush));
    assert_eq!(one.ask("set 3 u 0 0"), "ok");
    assert_eq!(one.ask("close 3"), "ok");
    assert_eq!(two.double.counts(), before, "neither unlock nor close sends an operation");
    assert_eq!(two.here.stats.count(Kind::Flush), flushes + 1);
    assert_eq!(other.ask("set 3 u 0 0"), "ok");
    assert_eq!(other.ask("close 3"), "ok");
    let after = two.double.counts();
    assert_eq!((after.0 - before.0, after.1), (1, before.1), "unlock sends one, close does not");
}
