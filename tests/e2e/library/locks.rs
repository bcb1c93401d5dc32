//! Locks of the library, against each other and against those of a mount.

use std::ops::Bound;
use std::thread;
use std::time::Duration;

use bftfs_client::LockMode::{Exclusive, Shared};
use bftfs_client::{Cause, Errno};
use bftfs_dev::MountMode;

use super::{cause, connect, open, shared_log};
use crate::lab::with_cluster;
use crate::locker::Locker;
use crate::timing::HUNG;

const TAKEN: Option<Cause> = Some(Cause::Refused(Errno::EAGAIN));
/// The same, as a [`Locker`] says it.
const EAGAIN: &str = "error 11";
/// The limit of a wait that cannot succeed.
const BRIEFLY: Duration = Duration::from_millis(200);

#[test]
fn two_programs_number_the_lines_of_one_log() {
    with_cluster(4, |lab| {
        let (one, two) = (connect(lab)?, connect(lab)?);
        thread::scope(|scope| {
            scope.spawn(|| shared_log::add_lines(&one, "one").expect("it adds its lines"));
            shared_log::add_lines(&two, "two")
        })?;
        let log = String::from_utf8(one.read("shared.log")?)?;
        let numbers = log.lines().map(|line| line.split_once(' ')?.0.parse::<u32>().ok());
        assert!(numbers.eq((1..=20).map(Some)), "{log}");
        Ok(())
    });
}

#[test]
fn a_program_and_a_default_mount_exclude_each_other() {
    with_cluster(4, |lab| {
        let (mount, files) = (lab.mount("mnt", MountMode::default())?, connect(lab)?);
        // A new directory is delegated to the mount.
        std::fs::create_dir(mount.point().join("new"))?;
        std::os::unix::fs::symlink("new/f", mount.point().join("f"))?;
        let mut process = Locker::with(&mount.point().join("f"));
        assert_eq!([process.ask("flock 3 2"), process.ask("set 3 w 10 10")], ["ok"; 2]);
        let file = open(&files)?;
        assert_eq!(cause(file.try_lock_shared()), TAKEN);
        assert_eq!(cause(file.try_lock_range(..=10, Shared)), TAKEN);
        file.try_lock_range(5..10, Exclusive)?;
        file.try_lock_range(20.., Shared)?;
        assert_eq!(process.ask("get 3 w 0 20"), "ok w 5 5 0");
        assert_eq!(process.ask("get 3 w 10 0"), "ok r 20 0 0");
        thread::scope(|scope| {
            let waiter =
                scope.spawn(|| file.lock_within(Exclusive, HUNG).and_then(|()| file.metadata()));
            assert_eq!([process.ask("write 3"), process.ask("flock 3 8")], ["ok"; 2]);
            assert_eq!(waiter.join().expect("no panic").expect("its turn").size, 1);
        });
        assert_eq!(process.ask("flock 3 6"), EAGAIN);
        process.begin("flock 3 2");
        drop(file);
        assert_eq!([process.answer(), process.ask("set 3 w 0 0")], ["ok"; 2]);
        Ok(())
    });
}

#[test]
fn each_open_file_has_its_own_locks_of_both_classes() {
    with_cluster(4, |lab| {
        let files = connect(lab)?;
        let (one, two) = (open(&files)?, open(&files)?);
        one.lock_shared()?;
        two.try_lock_shared()?;
        assert_eq!(cause(two.try_lock()), TAKEN);
        one.try_lock().expect("the conversion that failed has released the other lock");

        one.try_lock_range(..30, Shared)?;
        two.try_lock_range(..30, Shared)?;
        assert_eq!(cause(two.lock_range_within(..30, Exclusive, BRIEFLY)), TAKEN);
        two.unlock()?;
        two.unlock_range(10..20)?;
        open(&files)?.close()?;
        one.try_lock_range(10..20, Exclusive)?;
        for byte in [9, 20] {
            assert_eq!(cause(one.try_lock_range(byte..=byte, Exclusive)), TAKEN);
        }
        one.unlock_range(..)?;
        for limit in [Duration::from_nanos(1), BRIEFLY] {
            assert_eq!(cause(two.lock_within(Shared, limit)), TAKEN);
        }
        one.unlock()?;
        one.lock_within(Exclusive, HUNG).expect("a wait that has ended gets no lock");

        let invalid = Some(Errno::EINVAL.into());
        for range in [0..0, 5..5, 0..u64::MAX, 1 << 63..(1 << 63) + 1] {
            assert_eq!(cause(two.lock_range(range.clone(), Shared)), invalid);
            assert_eq!(cause(two.unlock_range(range)), invalid);
        }
        assert_eq!(cause(two.unlock_range((Bound::Excluded(u64::MAX), Bound::Unbounded))), invalid);
        Ok(two.try_lock_range(0..1 << 63, Exclusive)?)
    });
}

#[test]
fn locks_are_free_when_close_or_drop_returns() {
    with_cluster(4, |lab| {
        let programs = [connect(lab)?, connect(lab)?];
        let mut holder = open(&programs[1])?;
        for round in 0..30 {
            let next = open(&programs[round % 2])?;
            if round % 3 == 0 {
                holder.close()?;
            } else {
                drop(holder);
            }
            assert_eq!(cause(next.try_lock_range(.., Exclusive)), None, "round {round}");
            assert_eq!(cause(next.try_lock()), None, "round {round}");
            holder = next;
        }
        Ok(())
    });
}
