//! The kernel's pages and sizes of open files, while another mount changes these files.

use std::fs::{self, File};
use std::io::{IoSlice, Read as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use bftfs_dev::{MountGuard, MountMode};
use rustix::fs::{AtFlags, Mode, OFlags, StatxFlags, copy_file_range, sendfile, statx};
use rustix::io::{ReadWriteFlags, pwritev2};

use crate::admin::admin;
use crate::lab::{Lab, with_cluster};
use crate::locker::Locker;
use crate::timing::HUNG;

/// flock(2), fcntl(2), and fcntl(2) with an OFD lock, as the locker names them.
const LOCKS: [&str; 3] = ["flock", "wait", "ofd-wait"];
/// Time for several checks of each open file.
const TICKS: Duration = Duration::from_secs(2);

/// An update of atime would end a delegation.
fn two(lab: &Lab) -> Result<[MountGuard; 2]> {
    let mount = |name| lab.mount_with(name, MountMode::RoLookup, &[]);
    Ok([mount("a")?, mount("b")?])
}

fn at(mount: &MountGuard, name: &str) -> PathBuf {
    mount.point().join(name)
}

fn open(path: &Path) -> Result<File> {
    Ok(File::options().read(true).write(true).open(path)?)
}

/// A process that has a file as descriptor 3 and in a mapping, and another as descriptor 4.
fn mapper(mount: &MountGuard, name: &str, other: &str) -> Result<Locker> {
    let mut program = Locker::with(&at(mount, name));
    ensure!(program.ask(&format!("open {}", at(mount, other).display())) == "ok 4");
    ensure!(program.ask("map 3 8192") == "ok");
    Ok(program)
}

fn until(what: &str, mut holds: impl FnMut() -> Result<bool>) -> Result<()> {
    let start = Instant::now();
    while !holds()? {
        ensure!(start.elapsed() < HUNG, "this never happens: {what}");
        sleep(Duration::from_millis(20));
    }
    Ok(())
}

#[test]
fn a_mapped_counter_loses_nothing_under_any_lock_of_its_file_or_of_another() {
    with_cluster(4, |lab| {
        let mounts = two(lab)?;
        fs::create_dir(at(&mounts[0], "d"))?;
        for name in ["counter", "d/counter"] {
            fs::write(at(&mounts[0], name), [0])?;
            let mut programs =
                [mapper(&mounts[0], name, "lock")?, mapper(&mounts[1], name, "lock")?];
            let mut sum = 0;
            for (descriptor, how) in [3, 4].into_iter().flat_map(|it| LOCKS.map(|how| (it, how))) {
                for turn in 0..4 {
                    ensure!(programs[turn % 2].ask(&format!("add {descriptor} {how} 1")) == "ok");
                }
                programs.iter_mut().for_each(|it| it.tell(&format!("add {descriptor} {how} 4")));
                ensure!(programs.each_ref().map(Locker::answer) == ["ok"; 2]);
                sum += 12;
                let found = fs::read(at(&mounts[1], name))?;
                ensure!(found == [sum], "{name}, {how} of {descriptor}: {found:?}, not {sum}");
            }
        }
        Ok(())
    });
}

#[test]
fn a_mapped_counter_loses_nothing_in_an_outage() {
    const ROUNDS: u8 = 12;
    with_cluster(4, |lab| {
        let mounts = two(lab)?;
        let mut programs = Vec::new();
        for (how, descriptor) in LOCKS.into_iter().zip([4, 3, 3]) {
            fs::write(at(&mounts[0], how), [0])?;
            for mount in &mounts {
                programs.push((mapper(mount, how, "lock")?, format!("add {descriptor} {how} 1")));
            }
        }
        // One order for each addition, so that a busy machine has time for each.
        for (program, order) in &mut programs {
            (0..ROUNDS).for_each(|_| program.tell(order));
        }
        until("a counter grows", || Ok(fs::read(at(&mounts[0], LOCKS[0]))? != [0]))?;
        // All leases end meanwhile.
        [2, 3].into_iter().try_for_each(|id| lab.cluster.kill(id))?;
        sleep(2 * TICKS);
        [2, 3].into_iter().try_for_each(|id| lab.cluster.restart(id))?;
        for (program, order) in &programs {
            ensure!((0..ROUNDS).all(|_| program.answer() == "ok"), "{order}");
        }
        for how in LOCKS {
            let found = fs::read(at(&mounts[1], how))?;
            ensure!(found == [2 * ROUNDS], "{how}: {found:?}");
        }
        Ok(())
    });
}

#[test]
fn without_a_lock_every_way_to_read_catches_up() {
    with_cluster(4, |lab| {
        let [a, b] = two(lab)?;
        let names = ["mapped", "sent", "read", "copied"];
        names.iter().try_for_each(|name| fs::write(at(&a, name), "old!"))?;
        let mut program = mapper(&a, "mapped", "read")?;
        let (sent, copied) = (open(&at(&a, "sent"))?, open(&at(&a, "copied"))?);
        let copy = File::create(at(&a, "copy"))?;
        let send = || -> Result<Vec<u8>> {
            let ((mut out, into), mut bytes) = (std::io::pipe()?, Vec::new());
            sendfile(into, &sent, Some(&mut 0), 99)?;
            out.read_to_end(&mut bytes)?;
            Ok(bytes)
        };
        ensure!(program.ask("peek 0") == "ok o" && send()? == b"old!");
        names.iter().try_for_each(|name| {
            open(&at(&b, name))?.write_all_at(b"OLD!new!", 0).context(*name)
        })?;
        until("the mapping is new", || Ok(program.ask("peek 0") == "ok O"))?;
        until("sendfile sends all", || Ok(send()? == b"OLD!new!"))?;
        until("libaio reads the end", || Ok(program.ask("aio-read 4 4 4") == "ok 4"))?;
        until("the end is copied", || {
            Ok(copy_file_range(&copied, Some(&mut 4), &copy, Some(&mut 0), 4)? == 4)
        })?;
        ensure!(fs::read(at(&b, "copy"))? == b"new!");
        Ok(())
    });
}

/// The lock is of another file, and the data is in the other mount's delegation.
#[test]
fn under_a_lock_the_end_of_an_open_file_is_current() {
    with_cluster(4, |lab| {
        let [a, b] = two(lab)?;
        fs::create_dir(at(&b, "d"))?;
        fs::write(at(&b, "d/log"), "")?;
        let (ours, theirs) = (open(&at(&a, "d/log"))?, open(&at(&b, "d/log"))?);
        let lock = File::create(at(&a, "lock"))?;
        delegate(&b, "d")?;
        theirs.write_all_at(b"b", 0)?;
        lock.lock()?;
        pwritev2(&ours, &[IoSlice::new(b"a")], 0, ReadWriteFlags::APPEND)?;
        ensure!(fs::read(at(&b, "d/log"))? == b"ba");
        Ok(())
    });
}

pub(crate) fn delegations(mount: &MountGuard) -> Result<u64> {
    mount.counters()?.other["behind"]["delegations"].as_u64().context("a mount counts them")
}

/// Changes a directory until the mount has it: side by side, because only the changes within one
/// second count.
fn delegate(mount: &MountGuard, directory: &str) -> Result<()> {
    let create = |number| {
        let path = at(mount, &format!("{directory}/busy{number}"));
        // A file that is made for writing is delegated itself.
        rustix::fs::open(&path, OFlags::CREATE, Mode::RWXU)?;
        File::create(path)
    };
    let files = (0..8).map(create).collect::<Result<Vec<_>, _>>()?;
    until("it is delegated", || {
        thread::scope(|scope| {
            for file in &files {
                scope.spawn(|| file.write_all_at(b"x", 0).expect("write"));
            }
        });
        Ok(delegations(mount)? == 1)
    })
}

/// The size that the kernel has, which it does not ask for.
fn kernel_size(file: &File) -> Result<u64> {
    let how = AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC;
    Ok(statx(file, "", how, StatxFlags::SIZE)?.stx_size)
}

#[test]
fn without_a_lock_the_size_of_an_open_file_follows_the_holder_of_its_delegation() {
    with_cluster(4, |lab| {
        let [a, b] = two(lab)?;
        fs::create_dir(at(&b, "d"))?;
        fs::write(at(&b, "d/f"), "old")?;
        let (ours, theirs) = (File::open(at(&a, "d/f"))?, open(&at(&b, "d/f"))?);
        for size in [9, 2] {
            delegate(&b, "d")?;
            theirs.set_len(size)?;
            until("the kernel has the size", || Ok(kernel_size(&ours)? == size))?;
        }
        drop(ours);
        delegate(&b, "d")?;
        sleep(TICKS);
        ensure!(delegations(&b)? == 1, "a file that was closed ends a delegation");
        Ok(())
    });
}

/// As fsx does for one program. Each turn has a lock, and each kind of lock meets an outage.
#[test]
fn programs_on_two_mounts_that_take_turns_with_a_file_always_know_its_bytes() {
    const SIZE_MAX: usize = 5 * 4096;
    const TURNS: usize = 10;
    with_cluster(4, |lab| {
        let (mounts, mut random) = (two(lab)?, fastrand::Rng::with_seed(1));
        let mut known = vec![0; SIZE_MAX / 2];
        fs::write(at(&mounts[0], "f"), &known)?;
        let mut programs = [mapper(&mounts[0], "f", "lock")?, mapper(&mounts[1], "f", "lock")?];
        ensure!(programs.each_mut().map(|it| it.ask(&format!("map 3 {SIZE_MAX}"))) == ["ok"; 2]);
        for (how, turn) in LOCKS.into_iter().flat_map(|how| (0..TURNS).map(move |it| (how, it))) {
            let (program, descriptor) = (&mut programs[turn % 2], 3 + turn / 2 % 2);
            let [lock, unlock] = match how {
                "flock" => [2, 8].map(|what| format!("flock {descriptor} {what}")),
                _ => ["w", "u"].map(|what| format!("{how} {descriptor} {what} 0 0")),
            };
            ensure!(program.ask(&lock) == "ok");
            for _ in 0..16 {
                // Few places, so that a program soon looks where the other has stored.
                let place = random.usize(..known.len().div_ceil(2000)) * 2000;
                let (size, letter) = (random.usize(1..SIZE_MAX - 100), random.alphabetic());
                let (order, expected) = match random.u8(..12) {
                    0 => {
                        known.resize(size, 0);
                        (format!("cut 3 {size}"), String::new())
                    }
                    1 => {
                        known.resize(known.len().max(size + 100), 0);
                        known[size..size + 100].fill(0);
                        (format!("aio-write 3 {size} 100"), String::new())
                    }
                    // It leaves zeros at the start of the buffer, for the next write.
                    2 => (format!("aio-read 3 1 {SIZE_MAX}"), (known.len() - 1).to_string()),
                    3..7 => {
                        known[place] = letter as u8;
                        (format!("poke {place} {letter}"), String::new())
                    }
                    _ => (format!("peek {place}"), char::from(known[place]).to_string()),
                };
                let (answer, expected) = (program.ask(&order), format!("ok {expected}"));
                let is_right = answer.trim_end() == expected.trim_end_matches([' ', '\0']);
                ensure!(is_right, "{how}, turn {turn}, {order}: {answer:?}, not {expected:?}");
            }
            let stopped: &[u32] = if turn == TURNS / 2 { &[2, 3] } else { &[] };
            stopped.iter().try_for_each(|id| lab.cluster.kill(*id))?;
            program.tell(&unlock);
            stopped.first().inspect(|_| sleep(TICKS));
            stopped.iter().try_for_each(|id| lab.cluster.restart(*id))?;
            ensure!(program.answer() == "ok");
        }
        ensure!(fs::read(at(&mounts[0], "f"))? == known);
        Ok(())
    });
}

#[test]
fn a_mounts_own_changes_drop_no_pages() {
    with_cluster(4, |lab| {
        let mount = lab.mount_with("a", MountMode::default(), &[])?;
        fs::create_dir(at(&mount, "d"))?;
        for name in ["f", "d/f"] {
            fs::write(at(&mount, name), [0])?;
            let mut program = mapper(&mount, name, "lock")?;
            let reads = || {
                let count = mount.counters()?.other["fuse"]["read"]["count"].as_u64();
                count.context("a mount counts its reads")
            };
            // A busy machine may lose a lease now and then.
            until("five changes read no page", || {
                let orders = ["set 3 r 0 0", "poke 0 A", "msync", "set 3 u 0 0"];
                ensure!(orders.map(|order| program.ask(order)) == ["ok"; 4]);
                let before = reads()?;
                for _ in 0..5 {
                    ensure!(orders.map(|order| program.ask(order)) == ["ok"; 4]);
                }
                Ok(reads()? == before)
            })?;
        }
        Ok(())
    });
}

#[test]
fn pages_that_the_replicas_refuse_are_saved_and_counted() {
    with_cluster(4, |lab| {
        admin(lab, &["capacity", "--bytes", "2M"])?;
        let saved = lab.directory("saved")?;
        let options = ["--rescue-dir", saved.to_str().context("a plain path")?];
        let mount = lab.mount_with("a", MountMode::default(), &options)?;
        File::create(at(&mount, "f"))?.set_len(8192)?;
        let mut program = mapper(&mount, "f", "lock")?;
        ensure!(program.ask("poke 4097 M") == "ok");
        let other = File::create(at(&mount, "other"))?;
        let mut end = 0;
        for size in [1 << 20, 1 << 15, 512] {
            while let Ok(count) = other.write_at(&vec![1; size], end) {
                end += count as u64;
            }
        }
        ensure!(program.ask("munmap") == "ok");
        let rescue = || Ok::<_, anyhow::Error>(mount.counters()?.other["rescue"].clone());
        until("the page is saved", || Ok(rescue()?["directories"][0].is_string()))?;
        let directory = PathBuf::from(rescue()?["directories"][0].as_str().context("a path")?);
        let page = fs::read_dir(directory.join("inodes"))?.next().context("a page")??.path();
        ensure!(page.to_string_lossy().contains("+4096.") && fs::read(page)?[..3] == *b"\0M\0");
        ensure!(mount.counters()?.other["behind"]["lost"] == 1);
        Ok(())
    });
}
