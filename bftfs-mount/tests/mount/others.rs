//! Files that are in use here while other mounts change them: mappings, asynchronous I/O, and what
//! the kernel remembers.

use std::fs::{self, File, OpenOptions};
use std::io::{Read, Write};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use bftfs_mount::session::Mode;
use rustix::io::{Errno, ReadWriteFlags};

use crate::double::Double;
use crate::kernel::eventually;
use crate::locker::Locker;
use crate::mounted::{Mounted, need_fuse};
use crate::setting::{Setting, in_every_setting};

in_every_setting! {
    a_mapping_does_not_overwrite_bytes_that_others_wrote,
    every_byte_has_the_value_of_its_only_writer,
    times_and_modes_set_after_a_mapped_write_stay,
    sendfile_is_current_after_a_stat_or_a_lock_and_soon_without,
    the_end_of_an_open_file_is_current_after_a_stat_or_a_lock,
}

fn append(path: &Path, data: &[u8]) {
    let open = OpenOptions::new().append(true).open(path);
    open.expect("open").write_all(data).expect("append");
}

fn write_at(path: &Path, data: &[u8], offset: u64) {
    let open = OpenOptions::new().write(true).open(path);
    open.expect("open").write_all_at(data, offset).expect("write");
}

fn cut(path: &Path, size: u64) {
    let open = OpenOptions::new().write(true).open(path);
    open.expect("open").set_len(size).expect("cut");
}

#[test]
fn a_failed_write_removes_nothing_that_others_appended() {
    need_fuse!();
    for mode in Setting::Uncached.modes() {
        let double = Double::with_capacity(200_000);
        let (here, there) = (Mounted::new(&double, mode), Mounted::new(&double, mode));
        let mut program = Locker::with(&here.at("f"));
        append(&there.at("f"), b"synced");
        let no_space = format!("error {}", Errno::NOSPC.raw_os_error());
        // With libaio and io_uring the kernel cuts the file to the size that it knows.
        assert_eq!(program.ask("aio-write 3 4096 1000000"), no_space, "{mode}");
        assert_eq!(fs::read(there.at("f")).expect("read"), b"synced", "{mode}");
        // A program can still cut the file after a failed write.
        assert_eq!(program.ask("aio-write 3 4096 1000000"), no_space);
        assert_eq!(program.ask("cut 3 4"), "ok");
        assert_eq!(fs::read(there.at("f")).expect("read"), b"sync", "{mode}");
    }
}

/// A change that another mount makes to a file of dots while a mapping changes the first byte, and
/// the expected contents.
type Change = (&'static str, fn(&Path), fn(&mut [u8]));

fn a_mapping_does_not_overwrite_bytes_that_others_wrote(setting: Setting) {
    let changes: [Change; 3] = [
        ("append", |path| append(path, &[b'b'; 200]), |all| all[100..300].fill(b'b')),
        ("write", |path| write_at(path, b"B", 50), |all| all[50] = b'B'),
        ("cut", |path| cut(path, 40), |_| {}),
    ];
    for mode in setting.modes() {
        let double = setting.double();
        let (here, there) = (Mounted::new(&double, mode), Mounted::new(&double, mode));
        for (what, change, expect) in changes {
            for then in ["msync", "munmap", "fstat 3", "aio-read 3 0 400"] {
                let name = format!("{what}-{}", then.split(' ').next().expect("a word"));
                fs::write(here.at(&name), [b'.'; 100]).expect("write");
                let mut program = Locker::with(&here.at(&name));
                assert_eq!(program.ask("map 3 100"), "ok");
                assert_eq!(program.ask("poke 0 A"), "ok");
                change(&there.at(&name));
                assert!(program.ask(then).starts_with("ok"));
                drop(program);
                let size = fs::metadata(there.at(&name)).expect("stat").len();
                let mut expected = vec![b'.'; usize::try_from(size).expect("small")];
                expected[0] = b'A';
                expect(&mut expected);
                let seen = fs::read(there.at(&name)).expect("read");
                assert_eq!(
                    seen.len(),
                    [300, 100, 40][["append", "write", "cut"]
                        .iter()
                        .position(|w| *w == what)
                        .expect("one of them")]
                );
                assert!(seen == expected, "{mode}: {name}: {}", String::from_utf8_lossy(&seen));
            }
        }
    }
}

fn every_byte_has_the_value_of_its_only_writer(setting: Setting) {
    // The bytes that a process here changes in its mapping, and those that another mount writes.
    const SIZE: usize = 5 * 4096 + 100;
    for mut random in 1..=4_u64 {
        let double = setting.double();
        let (here, there) =
            (Mounted::new(&double, Mode::Relatime), Mounted::new(&double, Mode::RoLookup));
        let mut expected = vec![b'.'; SIZE];
        fs::write(here.at("f"), &expected).expect("write");
        let mut program = Locker::with(&here.at("f"));
        assert_eq!(program.ask(&format!("map 3 {SIZE}")), "ok");
        let theirs = OpenOptions::new().write(true).open(there.at("f")).expect("open");
        for _ in 0..500 {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let (at, what) = ((random >> 33) as usize % SIZE, random >> 60);
            let letter = b'a' + u8::try_from(random >> 40 & 15).expect("small");
            match what {
                0 => assert_eq!(program.ask("msync"), "ok"),
                1 => assert!(program.ask("fstat 3").starts_with("ok")),
                _ if at % 2 == 0 => {
                    expected[at] = letter;
                    assert_eq!(program.ask(&format!("poke {at} {}", char::from(letter))), "ok");
                }
                _ => {
                    expected[at] = letter;
                    theirs.write_all_at(&[letter], at as u64).expect("write");
                }
            }
        }
        assert_eq!(program.ask("munmap"), "ok");
        for mount in [&here, &there] {
            let seen = fs::read(mount.at("f")).expect("read");
            assert_eq!(
                seen.iter().zip(&expected).position(|(seen, expected)| seen != expected),
                None
            );
            assert_eq!(seen.len(), SIZE);
        }
    }
}

#[test]
fn a_mapped_write_without_space_is_reported_by_msync_and_close() {
    need_fuse!();
    let mount = Mounted::new(&Double::with_capacity(20_000), Mode::Relatime);
    let no_space = format!("error {}", Errno::NOSPC.raw_os_error());
    for (name, orders) in [("a", &["msync"][..]), ("b", &["munmap", "close 3"])] {
        File::create(mount.at(name)).expect("create").set_len(32_768).expect("grow");
        let mut program = Locker::with(&mount.at(name));
        assert_eq!(program.ask("map 3 32768"), "ok");
        assert_eq!(program.ask("poke 32000 A"), "ok", "on a local file system it gets SIGBUS");
        let answers: Vec<String> = orders.iter().map(|order| program.ask(order)).collect();
        assert_eq!(answers.last(), Some(&no_space), "{answers:?}");
    }
}

fn times_and_modes_set_after_a_mapped_write_stay(setting: Setting) {
    let mount = Mounted::new(&setting.double(), Mode::Relatime);
    fs::write(mount.at("f"), [0; 8192]).expect("write");
    let mut program = Locker::with(&mount.at("f"));
    for order in ["map 3 8192", "poke 5000 A", "set-time 3 1000000", "munmap", "close 3"] {
        assert_eq!(program.ask(order), "ok");
    }
    let seen = fs::metadata(mount.at("f")).expect("stat");
    assert_eq!((seen.mtime(), seen.mtime_nsec()), (1_000_000, 0));
    assert_eq!(fs::read(mount.at("f")).expect("read")[5000], b'A');
}

/// What sendfile(2) sends from the start of an open file.
fn send(file: &File) -> Vec<u8> {
    let (mut reader, writer) = std::io::pipe().expect("a pipe");
    rustix::fs::sendfile(&writer, file, Some(&mut 0), 1000).expect("sent");
    drop(writer);
    let mut sent = Vec::new();
    reader.read_to_end(&mut sent).expect("read");
    sent
}

fn sendfile_is_current_after_a_stat_or_a_lock_and_soon_without(setting: Setting) {
    for mode in setting.modes() {
        let double = setting.double();
        let (here, there) = (Mounted::new(&double, mode), Mounted::new(&double, mode));
        fs::write(here.at("f"), b"first").expect("write");
        let file = File::open(here.at("f")).expect("open");
        assert_eq!(send(&file), b"first");
        for new in ["FIRST", "longer than before", "cut"] {
            fs::write(there.at("f"), new).expect("write");
            file.metadata().expect("fstat");
            assert_eq!(send(&file), new.as_bytes(), "{mode}: after fstat");
        }
        for new in ["CUT", "longer again", "few"] {
            fs::write(there.at("f"), new).expect("write");
            file.lock_shared().and_then(|()| file.unlock()).expect("flock");
            assert_eq!(send(&file), new.as_bytes(), "{mode}: after a lock");
        }
        write_at(&there.at("f"), b"the last", 0);
        eventually("sendfile sends the new contents", || send(&file) == b"the last");
    }
}

fn the_end_of_an_open_file_is_current_after_a_stat_or_a_lock(setting: Setting) {
    let double = setting.double();
    let (here, there) =
        (Mounted::new(&double, Mode::Relatime), Mounted::new(&double, Mode::Relatime));
    fs::write(here.at("f"), b"").expect("write");
    let mut file = OpenOptions::new().append(true).open(here.at("f")).expect("open");
    file.write_all(&[1; 10]).expect("append");
    append(&there.at("f"), &[2; 100]);
    file.write_all(&[3; 10]).expect("append");
    assert_eq!(fs::metadata(there.at("f")).expect("stat").len(), 120, "nothing is overwritten");

    fs::write(here.at("read"), b"").expect("write");
    let mut program = Locker::with(&here.at("read"));
    append(&there.at("read"), b"text");
    assert_eq!(program.ask("fstat 3"), "ok 4");
    assert_eq!(program.ask("aio-read 3 0 10"), "ok 4");
    append(&there.at("read"), b"more");
    assert_eq!(["set 3 r 0 1", "aio-read 3 0 10"].map(|it| program.ask(it)), ["ok", "ok 8"]);

    fs::write(here.at("flag"), b"").expect("write");
    let file = OpenOptions::new().write(true).open(here.at("flag")).expect("open");
    append(&there.at("flag"), b"their text");
    file.lock().expect("flock");
    let text = [std::io::IoSlice::new(b"our")];
    rustix::io::pwritev2(&file, &text, 0, ReadWriteFlags::APPEND).expect("RWF_APPEND");
    assert_eq!(fs::read(there.at("flag")).expect("read"), b"their textour");
}
