//! What the kernel keeps of snapshots, and what takes it away.
//!
//! On a busy machine leases run out, and the kernel loses what it has. So a count of requests has
//! to be zero only in one of any number of rounds.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use bftfs_dev::{MountGuard, MountMode};
use rustix::fs::{AtFlags, Mode, OFlags, open, sendfile, statat};
use rustix::io::Errno;
use rustix::process::Signal;

use crate::admin::{Guest, admin};
use crate::lab::{Lab, with_cluster};
use crate::receipts::prelude;
use crate::timing::bound;
use crate::tools::bash;

const PAGE: usize = 4096;
const PAGES: usize = 64;
/// A client that has let others wait for the end of its lease gets no callbacks for a minute.
const PATIENCE: Duration = Duration::from_secs(80);

/// Maps a file and loads from it. When its input ends, it succeeds if that page is gone. A system
/// call gets EFAULT where a load would get SIGBUS.
const MAPPER: &str = "
import errno, mmap, os, sys
pages = mmap.mmap(os.open(sys.argv[1], os.O_RDONLY), 0, prot=mmap.PROT_READ)
print(pages[0], flush=True)
sys.stdin.read()
try: os.write(os.pipe()[1], memoryview(pages)[:1])
except OSError as error: sys.exit(error.errno != errno.EFAULT)
sys.exit(1)
";

fn mount(lab: &Lab, name: &str, options: &[&str]) -> Result<MountGuard> {
    let mut request = lab.cluster.mount_request(name, MountMode::Relatime)?;
    request.extra = options.iter().map(ToString::to_string).collect();
    lab.cluster.mount(&request)
}

/// Takes the snapshot `s`. Returns a mount with the default options, and one of the snapshot, each
/// with the path of the snapshot's root.
fn scene(lab: &Lab) -> Result<[(MountGuard, PathBuf); 2]> {
    let live = mount(lab, "m", &[])?;
    admin(lab, &["retain", "cases", "--for", "1d"])?;
    fs::create_dir(live.point().join("cases/17"))?;
    for name in ["scan", "mapped"] {
        fs::write(live.point().join("cases/17").join(name), vec![7; PAGES * PAGE])?;
    }
    admin(lab, &["snapshot", "take", "s"])?;
    let old = mount(lab, "old", &["-osnapshot=s"])?;
    let roots = (live.point().join(".snapshots/s"), old.point().to_owned());
    Ok([(live, roots.0), (old, roots.1)])
}

fn until(what: &str, mut holds: impl FnMut() -> Result<bool>) -> Result<()> {
    let start = Instant::now();
    while !holds()? {
        ensure!(start.elapsed() < bound(PATIENCE), "this never happens: {what}");
        thread::sleep(Duration::from_millis(10));
    }
    Ok(())
}

fn count(mount: &MountGuard, group: &str, name: &str) -> Result<u64> {
    mount.counters()?.other[group][name].as_u64().with_context(|| format!("no {group}.{name}"))
}

/// Only a mount that was too slow for its leases may be late. It had `lost` so many before. It
/// does not count a lease that ends while its renewal is under way, but the replica does.
fn until_excused(lab: &Lab, mount: &MountGuard, lost: u64, late: &str) -> Result<()> {
    let what = format!("a lost lease excuses {late} after the change");
    until(&what, || {
        let mut replicas = lab.cluster.all_counters();
        let has_waited = replicas.any(|it| it.other["promises"]["run_out"].as_u64() > Some(0));
        Ok(has_waited || count(mount, "cache", "leases_lost")? > lost)
    })
}

/// Repeats `work` until it makes none of these requests.
fn until_free(mount: &MountGuard, kinds: &[&str], work: impl Fn() -> Result<()>) -> Result<()> {
    let requests = || -> Result<u64> {
        let fuse = &mount.counters()?.other["fuse"];
        ensure!(fuse["lookup"]["count"].is_u64(), "a mount counts its requests");
        Ok(kinds.iter().filter_map(|kind| fuse[kind]["count"].as_u64()).sum())
    };
    until(&format!("{} gets no {kinds:?}", mount.point().display()), || {
        let before = requests()?;
        work()?;
        Ok(requests()? == before)
    })
}

fn read_pages(file: &File) -> Result<()> {
    let mut page = [0; PAGE];
    for number in 0..PAGES {
        file.read_exact_at(&mut page, (number * PAGE) as u64)?;
        ensure!(page == [7; PAGE]);
    }
    Ok(())
}

/// Opens a file of the snapshot and reads it. If the snapshot is mounted, the kernel then reads it
/// by itself.
fn warm(mount: &MountGuard, root: &Path) -> Result<File> {
    if root != mount.point() {
        let file = File::open(root.join("cases/17/scan"))?;
        return read_pages(&file).map(|()| file);
    }
    let mut warm = None;
    until("a descriptor reads without a request", || {
        let file = File::open(root.join("cases/17/scan"))?;
        let requests = || {
            let fuse = &mount.counters()?.other["fuse"];
            anyhow::Ok(["read", "getattr"].map(|kind| fuse[kind]["count"].as_u64()))
        };
        read_pages(&file)?;
        let before = requests()?;
        read_pages(&file)?;
        warm = (requests()? == before).then_some(file);
        Ok(warm.is_some())
    })?;
    warm.context("it was found")
}

fn error_of(file: &File) -> Option<Errno> {
    file.read_at(&mut [0], 0).err().as_ref().and_then(Errno::from_io_error)
}

fn mapper(root: &Path) -> Result<Child> {
    let mut python = Command::new("python3");
    python.args(["-c", MAPPER]).arg(root.join("cases/17/mapped"));
    let mut child = python.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    let loaded = BufReader::new(child.stdout.take().context("a pipe")?).lines().next();
    ensure!(loaded.transpose()?.as_deref() == Some("7"));
    Ok(child)
}

#[test]
fn warm_reads_lookups_and_stats_make_no_request() {
    with_cluster(4, |lab| {
        let mounts = scene(lab)?;
        let (old, root) = &mounts[1];
        warm(old, root)?;
        until_free(old, &["read", "flush"], || {
            read_pages(&File::open(root.join("cases/17/scan"))?)
        })?;
        for (mount, root) in &mounts {
            let cases = File::open(root.join("cases"))?;
            until_free(mount, &["lookup", "getattr", "getxattr"], || {
                let size = statat(&cases, "17/scan", AtFlags::empty())?.st_size;
                ensure!(usize::try_from(size)? == PAGES * PAGE);
                Ok(())
            })?;
        }
        // There, a read must leave no page that another user could map.
        let shared = mount(lab, "shared", &["-osnapshot=s,allow_other"])?;
        let file = File::open(shared.point().join("cases/17/scan"))?;
        (0..3).try_for_each(|_| read_pages(&file))?;
        until("each read of a shared mount is a request", || {
            Ok(shared.counters()?.other["fuse"]["read"]["count"] == 3 * PAGES)
        })
    });
}

/// After this command, descriptors give the error, and mappings have no pages.
fn takes_away(command: &[&str], error: Errno) {
    with_cluster(4, |lab| {
        let mounts = scene(lab)?;
        let mut readers = Vec::new();
        for (mount, root) in &mounts {
            let lost = count(mount, "cache", "leases_lost")?;
            readers.push((mount, lost, mapper(root)?, warm(mount, root)?));
        }
        admin(lab, command)?;
        let errors: Vec<_> = readers.iter().map(|(.., file)| error_of(file)).collect();
        for ((mount, lost, mut mapper, file), found) in readers.into_iter().zip(errors) {
            drop(mapper.stdin.take());
            let is_unmapped = mapper.wait()?.success();
            if found.is_none() || !is_unmapped {
                until_excused(lab, mount, lost, if is_unmapped { "a read" } else { "a mapping" })?;
            }
            until(&format!("a read gives {error}"), || Ok(error_of(&file) == Some(error)))?;
        }
        Ok(())
    });
}

#[test]
fn an_erasure_reaches_open_files_and_mappings() {
    takes_away(&["erase", "cases/17", "--recursive"], Errno::IO);
}

#[test]
fn a_removal_reaches_open_files_and_mappings() {
    takes_away(&["snapshot", "remove", "s"], Errno::STALE);
}

#[test]
fn a_narrower_policy_reaches_open_files_and_mappings() {
    takes_away(&["set", "dev", "--uids", "7-7"], Errno::PERM);
}

#[test]
fn a_revocation_reaches_open_files_and_mappings() {
    takes_away(&["revoke", "dev"], Errno::ACCESS);
}

#[test]
fn an_erasure_reaches_the_pages_of_mounts_without_a_cache() {
    with_cluster(1, |lab| {
        let _mounts = scene(lab)?;
        let live = mount(lab, "live", &["-ocache=none"])?;
        let old = mount(lab, "uncached", &["-ocache=none,snapshot=s"])?;
        let sink = File::options().write(true).open("/dev/null")?;
        let send = |file: &File| sendfile(&sink, file, Some(&mut 0), 1);
        let mut files = Vec::new();
        for root in [&live.point().join(".snapshots/s"), old.point()] {
            ensure!(send(files.push_mut(File::open(root.join("cases/17/scan"))?)) == Ok(1));
        }
        admin(lab, &["erase", "cases/17/scan"])?;
        until("sendfile gives EIO", || Ok(files.iter().all(|file| send(file) == Err(Errno::IO))))
    });
}

/// To a read-only client, a removed file and an erased one are both stale.
#[test]
fn sendfile_loses_the_pages_of_an_erased_live_file_and_keeps_those_of_a_removed_one() {
    with_cluster(1, |lab| {
        let [(live, _), _] = scene(lab)?;
        let other = mount(lab, "other", &[])?;
        fs::write(live.point().join("program"), [7])?;
        let carol = Guest::admit(lab, &["--subtree", "/", "--read-only"])?;
        let hers = carol.mount(lab, MountMode::Relatime)?;
        let sink = File::options().write(true).open("/dev/null")?;
        let send = |file: &File| sendfile(&sink, file, Some(&mut 0), 1);
        let open = |mount: &MountGuard, path| File::open(mount.point().join(path));
        let program = open(&hers, "program")?;
        let erased = [open(&live, "cases/17/scan")?, open(&hers, "cases/17/scan")?];
        ensure!(erased.iter().chain([&program]).all(|file| send(file) == Ok(1)));
        let is_gone = |file: &File| send(file).is_err();
        // Some ticks, in which the mounts learn which files are retained, or that one is in limbo.
        let tick = || thread::sleep(Duration::from_secs(2));
        tick();
        fs::remove_file(live.point().join("program"))?;
        tick();
        let late = open(&hers, "cases/17/mapped")?;
        ensure!(send(&late) == Ok(1));
        admin(lab, &["erase", "cases/17", "--recursive"])?;
        until("sendfile fails", || Ok(erased.iter().chain([&late]).all(is_gone)))?;
        drop(erased);
        [live, other].into_iter().try_for_each(MountGuard::unmount)?;
        until("the program is freed", || Ok(program.read_at(&mut [0], 0).is_err()))?;
        tick();
        ensure!(!is_gone(&program), "the pages of the removed file have gone too");
        Ok(())
    });
}

#[test]
fn a_removal_reaches_names_and_attributes() {
    let stat = |cases: &File| statat(cases, "17/scan", AtFlags::empty()).map(drop);
    with_cluster(1, |lab| {
        let mounts = scene(lab)?;
        let mut directories = Vec::new();
        for (mount, root) in &mounts {
            let cases = File::open(root.join("cases"))?;
            let lost = count(mount, "cache", "leases_lost")?;
            until_free(mount, &["lookup", "getattr"], || Ok(stat(&cases)?))?;
            directories.push((mount, lost, cases));
        }
        admin(lab, &["snapshot", "remove", "s"])?;
        for (mount, lost, cases) in directories {
            if stat(&cases).is_ok() {
                until_excused(lab, mount, lost, "a stat")?;
            }
            until("a kept name gives ESTALE", || Ok(stat(&cases) == Err(Errno::STALE)))?;
        }
        Ok(())
    });
}

/// User 8 has opened the file first, and loses its right. It must not read what user 7 fetches.
const RIGHTS: &str = r#"
    mkdir -p m/d/closed; echo text | tee m/d/file >m/d/closed/file; chmod 700 m/d/closed; sync m
    admin snapshot take s
    python3 -c '
import os, subprocess, sys, time
def as_user(user, call, *arguments):
    os.seteuid(user)
    try: return call(*arguments)
    except PermissionError: return None
    finally: os.seteuid(0)
def reads(user, file): return as_user(user, os.pread, file, 4, 0) == b"text"
def opened(user, mount):
    file = as_user(user, os.open, mount + "/.snapshots/s/d/file", os.O_RDONLY)
    assert reads(user, file)
    return file
files = [(opened(8, mount), opened(7, mount)) for mount in ["shared", "paged"]]
subprocess.run(sys.argv[2:], check=True)
end = time.monotonic() + int(sys.argv[1])
for refused, allowed in files:
    while reads(8, refused): assert time.monotonic() < end
    for _ in range(5): assert reads(7, allowed) and not reads(8, refused)
' $patience bftfs-node admin $(keys) set dev --uids 0-7

    closed=m/.snapshots/s/d/closed/file
    stat $closed $closed; admin set dev --squash 7:7; fails 'Permission denied' stat $closed
"#;

#[test]
fn nobody_uses_a_page_or_a_name_that_the_replicas_would_refuse() {
    with_cluster(1, |lab| {
        let _mounts = [
            mount(lab, "m", &[])?,
            mount(lab, "shared", &["-oallow_other"])?,
            mount(lab, "paged", &["-oallow_other,page_cache"])?,
        ];
        let patience = bound(Duration::from_secs(20)).as_secs();
        bash(lab, &format!("{}patience={patience}{RIGHTS}", prelude(lab)?))
    });
}

/// Reads a file again and again, until the reading thread sleeps in a call. Then calls `wake`.
/// Returns whether its last call succeeds.
fn read_until_it_waits(file: &File, wake: impl FnOnce() -> Result<()>) -> Result<bool> {
    let is_done = AtomicBool::new(false);
    let (tell, told) = mpsc::channel();
    thread::scope(|scope| {
        let reader = scope.spawn(|| {
            tell.send(fs::read_link("/proc/thread-self")).expect("the test listens");
            while error_of(file).is_none() {
                if is_done.load(Ordering::SeqCst) {
                    return true;
                }
            }
            false
        });
        let waits = told.recv()?.map_err(Into::into).and_then(|thread| {
            let call = Path::new("/proc").join(thread).join("syscall");
            // The number of the call, and then its arguments (proc_pid_syscall(5)).
            let descriptor = format!("{:#x}", std::os::fd::AsRawFd::as_raw_fd(file));
            until("a read waits", || {
                Ok(fs::read_to_string(&call)?.split(' ').nth(1) == Some(&descriptor))
            })
        });
        is_done.store(true, Ordering::SeqCst);
        wake().and(waits).map(|()| reader.join().expect("it does not panic"))
    })
}

#[test]
fn without_a_quorum_a_read_waits_and_after_the_end_of_the_mount_it_fails() {
    with_cluster(1, |lab| {
        let [_, (mount, root)] = scene(lab)?;
        let file = warm(&mount, &root)?;
        lab.cluster.kill(0)?;
        ensure!(read_until_it_waits(&file, || lab.cluster.restart(0))?, "it goes on");
        read_pages(&file)?;
        mount.process().signal(Signal::TERM)?;
        ensure!(mount.process().ended_within(bound(Duration::from_secs(20))), "it runs on");
        ensure!(error_of(&file).is_some(), "the pages have outlasted the mount");
        Ok(())
    });
}

#[test]
fn a_stopped_mount_serves_no_erased_page() {
    for which in 0..2 {
        with_cluster(1, |lab| {
            let mounts = scene(lab)?;
            let (mount, root) = &mounts[which];
            let file = warm(mount, root)?;
            mount.process().signal(Signal::STOP)?;
            let erased = admin(lab, &["erase", "cases/17", "--recursive"]);
            let has_read = read_until_it_waits(&file, || mount.process().signal(Signal::CONT));
            erased?;
            ensure!(!has_read?, "the kernel had the erased bytes of {}", root.display());
            Ok(())
        });
    }
}

/// A client that has let an erasure wait for the end of its lease gets no callbacks.
#[test]
fn a_mount_without_callbacks_serves_no_erased_page() {
    with_cluster(1, |lab| {
        let [_, (mount, root)] = scene(lab)?;
        let file = warm(&mount, &root)?;
        mount.process().signal(Signal::STOP)?;
        let erased = admin(lab, &["erase", "cases/17/mapped"]);
        mount.process().signal(Signal::CONT)?;
        erased?;
        let flags = OFlags::RDONLY | OFlags::DIRECT;
        let direct = File::from(open(root.join("cases/17/scan"), flags, Mode::empty())?);
        thread::scope(|scope| {
            let eraser = scope.spawn(|| admin(lab, &["erase", "cases/17/scan"]));
            while error_of(&direct).is_none() && !eraser.is_finished() {
                error_of(&file);
            }
            ensure!(error_of(&file) == Some(Errno::IO), "the kernel had the erased bytes");
            eraser.join().expect("it does not panic").map(drop)
        })
    });
}

mod long {
    use super::*;

    /// The mount's own cache ends with the leases, and an erasure may then return. Pages have to be
    /// gone by that time, also those of a program that keeps reading.
    const CUT_OFF: &str = "
import os, signal, sys, threading, time
def read(file):
    while True:
        began = time.monotonic(); os.pread(file, 1, 0)
        if not is_cut_off: break
        last[file] = began; time.sleep(0.01)
paged, direct = [os.open(sys.argv[1], flags) for flags in [os.O_RDONLY, os.O_DIRECT]]
last, is_cut_off = {paged: float('inf'), direct: 0}, True
readers = [threading.Thread(target=read, args=[file]) for file in last]
for file in last: os.pread(file, 1, 0)
os.kill(int(sys.argv[2]), signal.SIGSTOP)
for reader in readers: reader.start()
time.sleep(3); is_cut_off = False
os.kill(int(sys.argv[2]), signal.SIGCONT)
sys.exit(last[paged] + 0.05 > last[direct])
";

    #[test]
    fn a_mount_that_is_cut_off_fills_no_page_that_would_outlast_its_leases() {
        with_cluster(1, |lab| {
            let [_, (mount, root)] = scene(lab)?;
            let replica = lab.cluster.counters(0)?.pid.to_string();
            until("pages end before the leases", || {
                warm(&mount, &root)?;
                let mut python = Command::new("python3");
                python.args(["-c", CUT_OFF]).arg(root.join("cases/17/scan")).arg(&replica);
                Ok(python.status()?.success())
            })
        });
    }
}
