//! Mounts with `-o actimeo` where it meets locks, lost changes and replaced files.

use std::fs::{self, File, Permissions};
use std::io::{Seek as _, SeekFrom};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _};
use std::process::Command;
use std::thread;
use std::time::Duration;

use bftfs_fs::{Ino, Operation};
use bftfs_mount::session::Mode;
use rustix::fs::{CWD, FlockOperation, OFlags, RenameFlags, flock, renameat_with};

use crate::double::Double;
use crate::kernel::eventually;
use crate::locker::Locker;
use crate::mounted::{Mounted, has_fuse, need_fuse};
use crate::setting::Setting;

const OPTION: &str = "actimeo=86400";

/// A mount with the option that has written `f`, and one without. Neither has a cache.
fn pair() -> Option<(Double, Mounted, Mounted)> {
    let double = has_fuse().then(Double::default)?;
    let [here, there] = [OPTION, "rw"].map(|it| Mounted::with_option(&double, Mode::RoLookup, it));
    put(&here, "f", "old");
    Some((double, here, there))
}

fn put(mount: &Mounted, name: &str, text: &str) {
    fs::write(mount.at(name), text).expect("write");
}

fn text(mount: &Mounted, name: &str) -> String {
    fs::read_to_string(mount.at(name)).expect("read")
}

fn rename(mount: &Mounted, from: &str, to: &str) {
    fs::rename(mount.at(from), mount.at(to)).expect("rename");
}

/// Replaces `f`, and returns the former file.
fn replace(mount: &Mounted) -> File {
    let former = File::open(mount.at("f")).expect("open");
    put(mount, "next", "new");
    rename(mount, "next", "f");
    former
}

#[test]
fn the_holder_of_a_lock_finds_the_true_end_while_another_process_is_refused() {
    let Some((double, here, there)) = pair() else { return };
    let mut file = File::options().write(true).open(here.at("f")).expect("open");
    let mut reader = Locker::with(&here.at("f"));
    assert_eq!(["map 3 3", "peek 0"].map(|order| reader.ask(order)), ["ok", "ok o"]);
    put(&there, "f", "old, theirs");
    flock(&file, FlockOperation::LockExclusive).expect("flock");
    double.set_silent(true);
    let (end, early) = thread::scope(|scope| {
        let seeker = scope.spawn(|| file.seek(SeekFrom::End(0)).expect("lseek"));
        eventually("the size is asked for", || double.has_held());
        // LOCK_SH | LOCK_NB
        reader.tell("flock 3 5");
        let early = reader.answer_within(Duration::from_millis(500));
        double.set_silent(false);
        (seeker.join().expect("no panic"), early)
    });
    assert_eq!(early.unwrap_or_else(|| reader.answer()), "error 11");
    file.write_all_at(b", mine", end).expect("write");
    assert_eq!(text(&there, "f"), "old, theirs, mine");
}

#[test]
fn the_new_name_of_an_own_rename_leads_to_the_file_that_was_moved() {
    let Some((_, here, there)) = pair() else { return };
    rename(&there, "f", "backup");
    put(&there, "f", "new");
    rename(&here, "f", "mine");
    put(&here, "mine", "edited");
    assert_eq!(["backup", "mine"].map(|name| text(&there, name)), ["old", "edited"]);
}

#[test]
fn an_exchange_confirms_both_names_also_after_an_own_rename() {
    let Some((_, here, there)) = pair() else { return };
    rename(&here, "f", "g");
    put(&here, "mine", "mine");
    rename(&there, "g", "backup");
    put(&there, "g", "new");
    renameat_with(CWD, here.at("mine"), CWD, here.at("g"), RenameFlags::EXCHANGE)
        .expect("exchange");
    assert_eq!(["mine", "g"].map(|name| text(&here, name)), ["new", "mine"]);
}

#[test]
fn truncate_by_name_spares_the_replaced_file_that_another_mount_reads() {
    let Some((_, here, there)) = pair() else { return };
    let former = replace(&there);
    // truncate(1) would open the file.
    let program = ["-c", "import os, sys; os.truncate(sys.argv[1], 1)"];
    let status = Command::new("python3").args(program).arg(here.at("f")).status();
    assert!(status.expect("python runs").success());
    assert_eq!(text(&there, "f"), "n");
    assert_eq!(former.metadata().expect("fstat").len(), 3);
}

#[test]
fn names_that_were_lost_lead_to_what_the_replicas_have() {
    need_fuse!();
    let double = Setting::New.double();
    let here = Mounted::with_option(&double, Mode::Relatime, OPTION);
    let work = Ino(fs::metadata(here.path()).expect("stat").ino());
    put(&here, "f", "old");
    File::open(here.at("f")).and_then(|file| file.sync_all()).expect("fsync");
    put(&here, "next", "new");
    rename(&here, "next", "f");
    for name in ["d", "e"] {
        fs::create_dir(here.at(name)).expect("mkdir");
    }
    put(&here, "g", "text");
    double.reclaim(work);
    rustix::fs::statvfs(here.point()).expect("statfs waits for the log");
    // On a slow machine the log may have been sent already.
    let there = Mounted::new(&double, Mode::Relatime);
    assert_eq!(text(&here, "f"), text(&there, "f"));
    let seen = |mount: &Mounted| {
        let [file, below] = ["g", "d/absent"].map(|name| fs::metadata(mount.at(name)).map(drop));
        [file, below, fs::read_dir(mount.at("e")).map(drop)]
            .map(|it| it.map_err(|error| error.kind()))
    };
    assert_eq!(seen(&here), seen(&there));
    // Otherwise the end of the mount asserts that nothing was lost.
    double.set_dead(true);
}

#[test]
fn a_journal_that_was_emptied_here_does_not_hide_its_successor() {
    let Some((_, here, there)) = pair() else { return };
    put(&here, "f", "");
    let _former = replace(&there);
    assert_eq!(fs::metadata(here.at("f")).expect("stat").len(), 3);
}

#[test]
fn a_journal_that_was_made_here_and_filled_there_is_not_empty() {
    let Some((_, here, there)) = pair() else { return };
    put(&here, "journal", "");
    put(&there, "journal", "hot");
    // Unlike std, SQLite asks for no time of birth, which the kernel would have to fetch.
    assert_eq!(rustix::fs::stat(here.at("journal")).expect("stat").st_size, 3);
}

#[test]
fn a_name_that_always_exists_can_be_linked() {
    let Some((_, here, there)) = pair() else { return };
    let _former = replace(&there);
    fs::hard_link(here.at("f"), here.at("g")).expect("link");
    assert_eq!(text(&here, "g"), "new");
}

#[test]
fn unlink_and_tmpfile_find_a_directory_that_was_made_anew() {
    let Some((_, here, there)) = pair() else { return };
    let fill = |mount: &Mounted, name: &str| {
        fs::create_dir(mount.at(name)).expect("mkdir");
        put(mount, &format!("{name}/f"), "text");
    };
    for name in ["d", "e"] {
        fill(&here, name);
        fs::remove_dir_all(there.at(name)).expect("remove");
        fill(&there, name);
    }
    let flags = OFlags::TMPFILE | OFlags::RDWR;
    let made = rustix::fs::open(here.at("e"), flags, rustix::fs::Mode::RUSR).map(drop);
    assert_eq!([rustix::fs::unlink(here.at("d/f")), made], [Ok(()); 2]);
}

#[test]
fn a_program_runs_once_another_mount_has_made_it_executable() {
    let Some((_, here, there)) = pair() else { return };
    put(&there, "run", "#!/bin/sh\n");
    assert_eq!(text(&here, "run"), "#!/bin/sh\n");
    fs::set_permissions(there.at("run"), Permissions::from_mode(0o755)).expect("chmod");
    let status = Command::new("env").arg(here.at("run")).status();
    assert!(status.expect("env runs").success());
}

#[test]
fn a_growing_file_can_be_opened_in_a_directory_that_was_made_anew() {
    let Some((double, here, there)) = pair() else { return };
    fs::create_dir(here.at("d")).expect("mkdir");
    fs::remove_dir(there.at("d")).expect("rmdir");
    fs::create_dir(there.at("d")).expect("mkdir");
    put(&there, "d/log", "one");
    let log = there.at("d/log");
    let grow = move || fs::write(log, "one, two").expect("write");
    double.before(|it| matches!(it, Operation::Open { .. }), grow);
    assert_eq!(text(&here, "d/log"), "one, two");
}

/// Before the next rename, `there` moves a file to the second name and makes a new one.
fn overtake_rename(double: &Double, there: &Mounted, names: [&str; 2]) {
    let [path, backup] = names.map(|name| there.at(name));
    let overtake = move || {
        fs::rename(&path, backup).expect("rename");
        fs::write(path, "new").expect("write");
    };
    double.before(|it| matches!(it, Operation::Rename { .. }), overtake);
}

#[test]
fn two_overtaken_renames_of_one_file_do_not_lead_writes_to_it() {
    let Some((double, here, there)) = pair() else { return };
    for [from, theirs, mine] in [["f", "g", "one"], ["g", "backup", "two"]] {
        overtake_rename(&double, &there, [from, theirs]);
        rename(&here, from, mine);
    }
    put(&here, "two", "2");
    put(&here, "one", "1");
    assert_eq!(["backup", "one", "two"].map(|name| text(&there, name)), ["old", "1", "2"]);
}

#[test]
fn a_repeated_stat_does_not_let_a_write_pass_by_the_name_of_an_overtaken_rename() {
    let Some((double, here, there)) = pair() else { return };
    overtake_rename(&double, &there, ["f", "backup"]);
    rename(&here, "f", "mine");
    fs::create_dir(here.at("d")).expect("mkdir");
    fs::remove_dir(there.at("d")).expect("rmdir");
    assert_eq!(["d/f", "backup"].map(|name| here.at(name).exists()), [false, true]);
    put(&here, "mine", "edited");
    assert_eq!(["backup", "mine"].map(|name| text(&there, name)), ["old", "edited"]);
}

#[test]
fn a_write_spares_a_replaced_file_after_its_other_name_was_found_removed() {
    let Some((_, here, there)) = pair() else { return };
    fs::hard_link(here.at("f"), here.at("g")).expect("link");
    let former = replace(&there);
    fs::remove_file(there.at("g")).expect("unlink");
    assert_eq!(File::open(here.at("g")).expect_err("removed").kind(), std::io::ErrorKind::NotFound);
    put(&here, "f", "mine");
    assert_eq!(text(&there, "f"), "mine");
    assert_eq!(former.metadata().expect("fstat").len(), 3);
}

#[test]
fn a_rename_that_another_mount_overtakes_does_not_lead_writes_to_the_former_file() {
    let Some((double, here, there)) = pair() else { return };
    overtake_rename(&double, &there, ["f", "backup"]);
    rename(&here, "f", "mine");
    assert_eq!(text(&here, "backup"), "old");
    put(&here, "mine", "edited");
    assert_eq!(["backup", "mine"].map(|name| text(&there, name)), ["old", "edited"]);
}

#[test]
fn o_trunc_and_chmod_spare_a_replaced_file_also_after_a_repetition_that_ended_in_the_kernel() {
    for (is_repeated, cuts) in [(false, false), (false, true), (true, false), (true, true)] {
        let Some((_, here, there)) = pair() else { return };
        if is_repeated {
            let open = |flags| rustix::fs::open(here.at("f"), flags, rustix::fs::Mode::empty());
            fs::remove_file(there.at("f")).expect("unlink");
            std::os::unix::fs::symlink("nowhere", there.at("f")).expect("symlink");
            assert_eq!(open(OFlags::NOFOLLOW).map(drop), Err(rustix::io::Errno::LOOP));
        }
        put(&there, "g", "old");
        assert!(here.at("g").exists());
        let former = File::open(there.at("g")).expect("open");
        put(&there, "next", "new");
        rename(&there, "next", "g");
        if cuts {
            put(&here, "g", "mine");
        } else {
            fs::set_permissions(here.at("g"), Permissions::from_mode(0o700)).expect("chmod");
        }
        let is_changed = |seen: fs::Metadata| seen.len() != 3 || seen.mode() & 0o100 != 0;
        let seen = [former.metadata(), fs::metadata(there.at("g"))];
        assert_eq!(seen.map(|it| is_changed(it.expect("stat"))), [false, true]);
    }
}

#[test]
fn o_trunc_spares_a_file_that_another_mount_has_renamed() {
    for (knows_both, is_replaced) in [(false, false), (false, true), (true, false), (true, true)] {
        let Some((_, here, there)) = pair() else { return };
        put(&here, "result", "first");
        rename(&there, "result", "kept");
        if is_replaced {
            put(&there, "result", "other");
        }
        if knows_both {
            put(&here, "kept", "first");
        }
        put(&here, "result", "second");
        assert_eq!(["kept", "result"].map(|name| text(&there, name)), ["first", "second"]);
    }
}

#[test]
fn a_small_read_after_a_write_does_not_fetch_the_rest() {
    let Some((_, here, there)) = pair() else { return };
    let file = File::options().read(true).write(true).open(here.at("f")).expect("open");
    let mut byte = [0];
    file.write_all_at(b"L", 1).expect("write");
    file.read_exact_at(&mut byte, 0).expect("read");
    put(&there, "f", "new");
    file.read_exact_at(&mut byte, 2).expect("read");
    assert_eq!(&byte, b"w");
}

#[test]
fn an_absent_name_is_kept_until_a_lock_a_listing_or_a_change_beside_it() {
    let Some((_, here, there)) = pair() else { return };
    let file = File::open(here.at("f")).expect("open");
    let mut listing = fs::read_dir(here.path()).expect("opendir");
    let shows = |name: &str, act: &mut dyn FnMut()| {
        assert!(!here.at(name).exists());
        put(&there, name, "theirs");
        assert!(!here.at(name).exists(), "{name}");
        act();
        assert_eq!(text(&here, name), "theirs");
    };
    shows("listed", &mut || assert!(listing.next().is_some()));
    for name in ["journal", "next journal"] {
        shows(name, &mut || flock(&file, FlockOperation::LockShared).expect("flock"));
        flock(&file, FlockOperation::Unlock).expect("flock");
    }
    shows("beside", &mut || put(&here, "other", "mine"));
    shows("taken", &mut || {
        let error = File::create_new(here.at("taken")).expect_err("exists");
        assert_eq!(error.kind(), std::io::ErrorKind::AlreadyExists);
    });
    shows("log", &mut || {
        let log = File::options().create(true).append(true).open(here.at("log")).expect("open");
        assert_eq!(log.metadata().expect("fstat").len(), 6);
    });
}
