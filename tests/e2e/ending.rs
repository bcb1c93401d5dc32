//! The end of a mount with unsent changes: umount(8) and its helper, signals, and rescues.

mod machine;
mod programs;

use std::fs;
use std::io::{BufRead as _, BufReader, Read};
use std::os::unix::net::UnixDatagram;
use std::process::{Child, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bftfs_dev::testbed::{Link, Testbed};
use bftfs_dev::wait_until;
use tempfile::TempDir;

use crate::lab::short_timeout;
use crate::testbed::with_testbed;

const PATIENCE: Duration = Duration::from_secs(120);
/// The exit status after a loss.
const LOST: i32 = 74;
/// With these options, small changes stay unsent until somebody waits for them.
const BEHIND: &str = "-o write_behind,commit=3600";

/// Puts the names that the package has, and a /dev/log of the test, into alice's mount namespace.
/// Its copies of the machine's mounts go, or `bftfs-sync` would sync those too.
const INSTALL: &str = r#"
    findmnt -nlo TARGET -t fuse.bftfs | grep -vx /mnt/bftfs | xargs -rd '\n' umount -cil || true
    mkdir /mnt/own /mnt/m; mount -t tmpfs tmpfs /mnt/own; cd /mnt/own; mkdir -p sbin/fs.d dev
    for name in mount.bftfs mount.fuse.bftfs umount.fuse.bftfs fs.d/umount.fuse bftfs-sync; do
        ln -s "$(command -v bftfs-mount)" sbin/$name
    done
    ln -s "$SOCKET" dev/log
    mount -t overlay -o lowerdir=sbin:/sbin overlay /sbin
    mount -t overlay -o lowerdir=dev:/dev overlay /dev
"#;

/// Changes each page of a file through a shared mapping, says so, and keeps the mapping. When
/// /mnt/flush exists, it has the kernel begin to write back, and removes that file. When
/// /mnt/chmod exists, it sets a set-ID bit, which must follow the pages. It expects that to fail.
const MAPPER: &str = r#"
    #define _GNU_SOURCE
    #include <fcntl.h>
    #include <string.h>
    #include <sys/mman.h>
    #include <sys/stat.h>
    #include <unistd.h>
    int main(int count, char **words) {
        int fd = open(words[1], O_RDWR);
        off_t size = lseek(fd, 0, SEEK_END);
        char *map = mmap(0, size, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
        for (off_t at = 0; at < size; at += 4096) memcpy(map + at, "\nmapped\n", 8);
        write(2, "mapped\n", 7);
        while (access("/mnt/closed", F_OK)) {
            if (!access("/mnt/flush", F_OK)) {
                sync_file_range(fd, 0, 0, SYNC_FILE_RANGE_WRITE);
                unlink("/mnt/flush");
            }
            if (!access("/mnt/chmod", F_OK)) return !fchmod(fd, 04600);
            usleep(100000);
        }
    }
"#;

/// The host alice.
struct Alice<'a> {
    testbed: &'a Testbed,
    /// What her programs tell syslog and the service manager.
    told: Receiver<String>,
    sockets: TempDir,
}

fn with_alice(test: impl FnOnce(&Alice<'_>) -> Result<()>) {
    with_testbed(Link::default(), |testbed| {
        let (sockets, (tell, told)) = (tempfile::tempdir()?, mpsc::channel());
        let path = sockets.path().join("socket");
        let socket = UnixDatagram::bind(&path)?;
        thread::spawn(move || {
            let mut bytes = [0; 8192];
            while let Ok(length) = socket.recv(&mut bytes) {
                let _heard = tell.send(String::from_utf8_lossy(&bytes[..length]).into_owned());
            }
        });
        let alice = Alice { testbed, told, sockets };
        alice.run(&format!("SOCKET={}\n{INSTALL}", path.display()))?;
        test(&alice)
    });
}

impl Alice<'_> {
    fn run(&self, commands: &str) -> Result<String> {
        self.testbed.shell("alice", &format!("unset XDG_STATE_HOME\n{commands}"))
    }

    fn start(&self, commands: &str) -> Result<Child> {
        let mut shell = self.testbed.command("alice", "sh")?;
        shell.env_remove("XDG_STATE_HOME").env("NOTIFY_SOCKET", self.sockets.path().join("socket"));
        shell.env("SHORT", short_timeout());
        Ok(shell.args(["-e", "-c", commands]).stderr(Stdio::piped()).spawn()?)
    }

    /// Starts a mount on /mnt/m as a service. Its PID is in /mnt/pid. `$SHORT` is a timeout.
    fn serve(&self, options: &str) -> Result<Child> {
        // A shell stays between: nsenter(1) would stop together with its child.
        let mount = format!("sh -c 'echo $$ >/mnt/pid; exec bftfs-mount {options} /mnt/m'; exit");
        let mount = self.start(&mount)?;
        self.tells("READY=1").map(|_| mount)
    }

    fn serve_behind(&self, options: &str) -> Result<Child> {
        self.serve(&format!("{BEHIND} {options}"))
    }

    fn tells(&self, words: &str) -> Result<String> {
        let mut told = std::iter::from_fn(|| self.told.recv_timeout(PATIENCE).ok());
        told.find(|text| text.contains(words)).with_context(|| format!("nobody tells {words:?}"))
    }

    fn write(&self, directory: &str) -> Result<()> {
        self.run(&format!("mkdir /mnt/m/{directory}; echo text >/mnt/m/{directory}/f")).map(drop)
    }

    /// Makes a file of 600 pages, and keeps them changed in a mapping until `end` has returned.
    fn with_mapping<T>(&self, directory: &str, end: impl FnOnce() -> Result<T>) -> Result<T> {
        let file = format!("/mnt/m/{directory}/f");
        self.run(&format!("rm -f /mnt/closed; cc -xc -o /mnt/own/mapper - <<'END'{MAPPER}END"))?;
        self.run(&format!("mkdir /mnt/m/{directory}; truncate -s 2400K {file}; sync {file}"))?;
        let mut mapper = self.start(&format!("/mnt/own/mapper {file}"))?;
        let said = first_line(mapper.stderr.as_mut().context("it is piped")?)?;
        ensure!(said == "mapped", "{said}");
        let ended = end();
        self.run("touch /mnt/closed")?;
        ends_with(0, mapper).and(ended)
    }

    fn cut(&self, cut: bool) -> Result<()> {
        self.testbed.change_link("alice", |link| link.cut = cut)
    }

    fn has_sent(&self, directory: &str) -> Result<()> {
        self.testbed.shell("bob", &format!("grep -x text /mnt/bftfs/{directory}/f")).map(drop)
    }
}

/// Waits for the end, and returns what it said.
fn ends_with(status: i32, child: Child) -> Result<String> {
    let output = child.wait_with_output()?;
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    ensure!(output.status.code() == Some(status), "{} instead of {status}: {said}", output.status);
    Ok(said)
}

fn first_line(said: impl Read) -> Result<String> {
    BufReader::new(said).lines().next().context("it says nothing")?.map_err(Into::into)
}

#[test]
fn after_umount_or_a_sync_the_power_may_fail() {
    with_alice(|alice| {
        let mount = alice.serve_behind("")?;
        alice.write("unmounted")?;
        alice.cut(true)?;
        // As systemd calls it. Without -c, its statfs would wait for the changes too.
        let mut umount = alice.start("umount -c /mnt/m; kill -KILL $(cat /mnt/pid) || true")?;
        let progress = first_line(umount.stderr.as_mut().context("it is piped")?)?;
        ensure!(progress.contains("waiting for the replicas to take 2 changes"), "{progress}");
        alice.cut(false)?;
        ends_with(0, umount)?;
        mount.wait_with_output()?;
        alice.has_sent("unmounted")?;

        // From another network namespace, the process can be reached only through the kernel.
        for (directory, sync) in [("synced", "bftfs-sync"), ("afar", "unshare --net bftfs-sync")] {
            let mount = alice.serve_behind("")?;
            alice.write(directory)?;
            alice.run(&format!("{sync}; kill -STOP $(cat /mnt/pid)"))?;
            ends_with(75, alice.start(&format!("{sync} --within 200ms /mnt/m"))?)?;
            alice.run("kill -KILL $(cat /mnt/pid)")?;
            mount.wait_with_output()?;
            let said = ends_with(0, alice.start("umount /mnt/m")?)?;
            ensure!(said.contains("its process is gone"), "{said}");
        }
        // Side by side, because each waits until the replicas have taken its directory back.
        thread::scope(|scope| {
            let read = |name| format!("grep -x text /mnt/bftfs/{name}/f");
            let testbed = alice.testbed;
            let reads =
                ["synced", "afar"].map(|it| scope.spawn(move || testbed.shell("bob", &read(it))));
            reads.into_iter().try_for_each(|read| read.join().expect("no panic").map(drop))
        })
    });
}

#[test]
fn an_unmounted_mount_goes_on_sending_and_shows_it() {
    with_alice(|alice| {
        let mount = alice.serve("-o write_behind")?;
        alice.testbed.change_link("alice", |link| link.rate = 20_000_000.try_into().ok())?;
        alice.run("mkdir /mnt/m/slow; seq 300000 >/mnt/m/slow/f; fusermount3 -u /mnt/m")?;
        ends_with(0, mount)?;
        alice.testbed.shell("bob", "seq 300000 | cmp - /mnt/bftfs/slow/f")?;

        let ways = [("lazy", "umount -l /mnt/m"), ("logout", "kill $PID; kill -HUP $PID")];
        for (directory, end) in ways {
            let mount = alice.serve_behind("")?;
            alice.write(directory)?;
            alice.cut(true)?;
            alice.run(&format!("PID=$(cat /mnt/pid); {end}"))?;
            let told = alice.tells("STATUS=waiting for the replicas to take 2 changes")?;
            ensure!(told.contains("EXTEND_TIMEOUT_USEC="), "{told}");
            alice.cut(false)?;
            let log = ends_with(0, mount)?;
            ensure!(log.contains("waiting for the replicas") && !log.contains("lost 0"), "{log}");
            alice.has_sent(directory)?;
        }
        // Other FUSE mounts are not waited for.
        let other = alice.serve("-o subtype=other")?;
        let said = ends_with(0, alice.start("kill -STOP $(cat /mnt/pid); umount -c /mnt/m")?)?;
        ensure!(said.is_empty(), "{said}");
        alice.run("kill -CONT $(cat /mnt/pid)")?;
        ends_with(0, other)?;
        alice.run("test ! -e /var/lib/bftfs-rescue || rmdir /var/lib/bftfs-rescue").map(drop)
    });
}

#[test]
fn a_mount_that_gives_up_saves_its_changes_and_fails() {
    with_alice(|alice| {
        let mount = alice.serve_behind("--timeout $SHORT --rescue-dir /proc/none")?;
        alice.write("late")?;
        alice.cut(true)?;
        let said = ends_with(LOST, alice.start("umount -c /mnt/m")?)?;
        ensure!(said.contains("lost 2 changes; see \"/var/lib/bftfs-rescue/bftfs-"), "{said}");
        alice.run("grep -x text /var/lib/bftfs-rescue/*/files/f")?;
        let log = ends_with(LOST, mount)?;
        ensure!(log.contains("cannot save lost changes in \"/proc/none\""), "{log}");

        alice.cut(false)?;
        let mount = alice.serve_behind("--timeout 1h --rescue-dir /mnt/saved")?;
        alice.write("impatient")?;
        alice.cut(true)?;
        alice.run("kill $(cat /mnt/pid)")?;
        alice.tells("STATUS=waiting for the replicas")?;
        alice.run("kill $(cat /mnt/pid)")?;
        ends_with(LOST, mount)?;
        alice.run("grep -x text /mnt/saved/*/files/f").map(drop)
    });
}

const REMOUNTS: &str = r#"
    set -x; cd /mnt/own
    line() { echo "bftfs:/etc/bftfs /mnt/m bftfs _netdev,nofail,$1 0 0" >fstab; }
    again() { mount -T fstab -o "remount$1" /mnt/m 2>said || { cat said >&2; false; }; }
    refused() { if again "$1"; then false; else grep -- "$2" said; fi; }
    has() { findmnt -no VFS-OPTIONS /mnt/m | grep -w "$1"; }
    own=sync,timeout=50,allow_other,strictatime,log=/mnt/own/log
    line $own; mount -T fstab /mnt/m
    again; again ,ro; has ro; again ,noexec; has rw; has noexec
    # As systemd reloads it.
    mount bftfs:/etc/bftfs /mnt/m -t bftfs -o remount,$own,timeout=50s
    for new in timeout=5 uidmap=0:0:9 snapshot=s compress key=/k commit=soon unknown; do
        word=${new%=*}
        line $own,$new; refused ,noexec $word; if has noexec; then false; fi
        [ $word = snapshot ] || has rw
        refused ,ro 'read-only now'; has ro
        [ $word = snapshot ] || { refused ,rw $word; has ro; }
        line $own; again
    done
    # What is only omitted stays.
    line timeout=50,allow_other,strictatime,log=/mnt/own/log
    again ,ro; has ro; again ,rw; has rw; grep 'keeps its setting of sync\.' said
    for it in ro rw; do mount -t bftfs -o remount,$it bftfs:/etc/bftfs /mnt/m; has $it; done
    # Without a line, mount(8) passes the options that the kernel shows.
    : >fstab
    again ,ro; has ro; again ,rw,sync; has rw
    refused ,compress compress; refused ,timeout=5 timeout; refused ,dir=/other cluster
    umount /mnt/m
    # mount(8) passes neither dev nor suid. What was never writable does not become so by an error.
    sbin/mount.bftfs /etc/bftfs /mnt/m -o ro,dev,suid
    refused ,rw,compress compress; has ro
    again ,rw; again ,ro; if has nodev || has nosuid; then false; fi
    again ,nosuid; has nosuid; if has nodev; then false; fi
    umount /mnt/m
"#;

#[test]
fn a_remount_refuses_what_it_cannot_change_but_always_makes_read_only() {
    with_alice(|alice| alice.run(REMOUNTS).map(drop));
}

#[test]
fn changes_that_a_long_absence_lost_are_saved_and_told_to_syslog_and_umount() {
    with_alice(|alice| {
        let socket = alice.sockets.path().join("status");
        let options = format!("{BEHIND},rescue_dir=/mnt/saved,stats_socket={}", socket.display());
        alice.run(&format!("mount -t bftfs {options} /etc/bftfs /mnt/m"))?;
        alice.write("away")?;
        alice.cut(true)?;
        let is_taken = || alice.testbed.shell("bob", "ls /mnt/bftfs/away").is_ok();
        ensure!(wait_until(PATIENCE, is_taken), "the replicas do not take the directory back");
        alice.cut(false)?;
        ends_with(LOST, alice.start("bftfs-sync /mnt/m")?)?;
        let logged = alice.tells("lost 2 changes in the directory \"away\"")?;
        ensure!(logged.starts_with("<27>") && logged.contains("bftfs-mount["), "{logged}");
        alice.tells("are saved in \"/mnt/saved/bftfs-")?;

        let status = || bftfs_ops::ask(&socket, bftfs_ops::OperatorCommand::Status);
        let is_named = || status().is_ok_and(|it| it.contains("\"directories\":[\"/mnt/saved/"));
        ensure!(wait_until(PATIENCE, is_named), "{}", status()?);
        let list = alice.run("grep -x text /mnt/saved/*/files/f; cat /mnt/saved/*/changes.txt")?;
        ensure!(list.contains(" write \"f\", 5 bytes at 0\n"), "{list}");
        // The sync has left the loss to be told, and the mount goes on serving.
        ends_with(1, alice.start("sync /mnt/m")?)?;
        alice.run("test ! -e /mnt/m/away/f")?;
        alice.write("back")?;
        ends_with(LOST, alice.start("umount /mnt/m")?)?;
        alice.tells("the mount on /mnt/m has lost 2 changes")?;
        ensure!(fs::metadata(socket).is_err(), "the socket is left");
        alice.has_sent("back")
    });
}

#[test]
fn a_mount_whose_log_cannot_be_written_sends_or_saves_its_changes() {
    with_alice(|alice| {
        // As when its terminal is closed.
        let mut mount = alice.serve_behind("")?;
        alice.write("hangup")?;
        drop(mount.stderr.take());
        alice.run("kill -HUP $(cat /mnt/pid)")?;
        ends_with(0, mount)?;
        alice.has_sent("hangup")?;

        let mut mount = alice.serve_behind("--timeout $SHORT --rescue-dir /mnt/saved")?;
        alice.write("mute")?;
        drop(mount.stderr.take());
        alice.cut(true)?;
        alice.run("kill $(cat /mnt/pid)")?;
        ends_with(LOST, mount)?;
        alice.run("grep -x text /mnt/saved/*/files/f").map(drop)
    });
}

#[test]
fn a_signal_ends_the_mount_wherever_it_is_and_unmounts_no_other() {
    with_alice(|alice| {
        let mount = alice.serve_behind("")?;
        alice.write("bound")?;
        alice.run("mkdir /mnt/b; mount --bind /mnt/m /mnt/b; umount -l /mnt/m")?;
        let other = "mount -t tmpfs tmpfs /mnt/m; echo other >/mnt/m/f";
        alice.run(&format!("{other}; kill $(cat /mnt/pid)"))?;
        ends_with(0, mount)?;
        alice.run("grep -x other /mnt/m/f; umount /mnt/m; rmdir /mnt/b")?;
        alice.has_sent("bound")?;

        let mount = alice.serve_behind("")?;
        alice.write("hidden")?;
        alice.run(other)?;
        // Only through the kernel, it cannot be reached.
        ends_with(75, alice.start("unshare --net bftfs-sync /mnt/m")?)?;
        alice.run("kill $(cat /mnt/pid)")?;
        ends_with(0, mount)?;
        alice.run("grep -x other /mnt/m/f; umount -c /mnt/m; umount -c /mnt/m")?;
        alice.has_sent("hidden")
    });
}

#[test]
fn a_mount_ends_while_its_successor_does_not_answer() {
    with_alice(|alice| {
        let mount = alice.serve_behind("")?;
        alice.write("old")?;
        alice.run(
            "exec 3</mnt/m/old/f; umount -cl /mnt/m
            bftfs-mount /mnt/m 3<&- >/dev/null 2>&1 & echo $! >/mnt/next.pid
            until mountpoint -q /mnt/m; do sleep 0.1; done; kill -STOP $!; sleep 1",
        )?;
        let ends = alice.tells("STOPPING=1");
        alice.run("kill -CONT $(cat /mnt/next.pid)")?;
        ends?;
        ends_with(0, mount)?;
        alice.has_sent("old")
    });
}

#[test]
fn a_logout_leaves_open_files_their_time() {
    with_alice(|alice| {
        let mount = alice.serve("-o commit=3600")?;
        alice.run(
            "mkdir /mnt/m/open; exec 3>/mnt/m/open/f; kill $(cat /mnt/pid)
            while grep -q ' /mnt/m ' /proc/mounts; do sleep 0.1; done
            kill -HUP $(cat /mnt/pid); sleep 2; echo text >&3",
        )?;
        ends_with(0, mount)?;
        alice.has_sent("open")
    });
}

#[test]
fn a_signal_sends_what_a_mapping_has_changed() {
    with_alice(|alice| {
        let ways =
            [("delegated", "-o commit=3600"), ("behind", BEHIND), ("direct", "-o cache=none")];
        for (directory, options) in ways {
            let mount = alice.serve(options)?;
            alice.with_mapping(directory, || {
                alice.run("kill $(cat /mnt/pid)")?;
                ends_with(0, mount)
            })?;
            let count = format!("grep -acx mapped /mnt/bftfs/{directory}/f || true");
            let pages = alice.testbed.shell("bob", &count)?;
            ensure!(pages == "600\n", "{directory}: the replicas have {pages:?} pages");
        }
        Ok(())
    });
}

#[test]
fn without_a_quorum_a_signal_saves_what_a_mapping_has_changed() {
    saves_mapping(false);
}

#[test]
fn without_a_quorum_a_signal_saves_a_mapping_that_the_kernel_is_writing_back() {
    saves_mapping(true);
}

fn saves_mapping(is_under_way: bool) {
    with_alice(|alice| {
        let ways = [
            ("delegated", "-o commit=3600 --timeout $SHORT"),
            ("behind", &format!("{BEHIND} --timeout $SHORT")),
            ("direct", "-o cache=none --timeout $SHORT"),
            ("impatient", "-o cache=none --timeout 1h"),
        ];
        for (directory, options) in ways {
            let mount = alice.serve(&format!("{options} --rescue-dir /mnt/{directory}"))?;
            let log = alice.with_mapping(directory, || {
                alice.cut(true)?;
                alice.run("kill $(cat /mnt/pid)")?;
                if is_under_way {
                    alice.run("touch /mnt/flush")?;
                }
                if directory == "impatient" {
                    alice.tells("STOPPING=1")?;
                    alice.run("kill $(cat /mnt/pid)")?;
                }
                ends_with(LOST, mount)
            })?;
            let pages = alice.run(&format!("grep -rahx mapped /mnt/{directory} | wc -l"))?;
            // The kernel limits dirty pages, and may have written the first ones before the cut.
            let unsaved = 600_u32.checked_sub(pages.trim().parse()?).context("too many pages")?;
            if unsaved > 0 {
                let first = format!("head -c {} /mnt/bftfs/{directory}/f", 4096 * unsaved);
                let check = format!("test $({first} | grep -acx mapped) = {unsaved}");
                let lost = format!("{directory}: only {pages:?} pages are saved: {log}");
                alice.testbed.shell("bob", &check).context(lost)?;
            }
            alice.cut(false)?;
        }
        Ok(())
    });
}

#[test]
fn nothing_is_changed_or_unlocked_while_the_last_pages_of_a_mapping_are_sent() {
    with_alice(|alice| {
        let mount = alice.serve("-o cache=none --timeout 1h")?;
        alice.with_mapping("direct", || {
            let mut user = alice.start(
                "exec 3>>/mnt/m/direct/f; flock 3; echo >&2
                while test ! -e /mnt/ending; do sleep 0.1; done
                timeout -s KILL 20 sh -c 'env echo late >&3; flock -u 3'",
            )?;
            first_line(user.stderr.as_mut().context("it is piped")?)?;
            alice.cut(true)?;
            // The pages may be sent already. A call that waits keeps the mount from ending at once.
            let mut waiter = alice.start("echo >&2; test -e /mnt/m/absent")?;
            first_line(waiter.stderr.as_mut().context("it is piped")?)?;
            alice.run("kill $(cat /mnt/pid)")?;
            alice.tells("STOPPING=1")?;
            alice.run("touch /mnt/ending")?;
            let said = String::from_utf8(user.wait_with_output()?.stderr)?;
            ensure!(said.matches("not connected").count() == 2, "{said}");
            alice.cut(false)?;
            waiter.wait()?;
            ends_with(0, mount)
        })?;
        alice.testbed.shell("bob", "! grep -aq late /mnt/bftfs/direct/f").map(drop)
    });
}

#[test]
fn syncs_reach_mounts_that_have_no_path_and_late_changes() {
    with_alice(|alice| {
        let socket = alice.sockets.path().join("status");
        let options = format!("{BEHIND} --timeout 1h --stats-socket {}", socket.display());
        let is_sent = || {
            let status = bftfs_ops::ask(&socket, bftfs_ops::OperatorCommand::Status)?;
            ensure!(status.contains("\"unsent\":0,"), "{status}");
            Ok(())
        };
        let mount = alice.serve(&options)?;
        alice.write("lazy")?;
        let mut user = alice.start(
            "exec 3</mnt/m/lazy/f; umount -cl /mnt/m; bftfs-sync 2>&1; echo >&2
            while test ! -e /mnt/closed; do sleep 0.1; done",
        )?;
        first_line(user.stderr.as_mut().context("it is piped")?)?;
        is_sent()?;
        alice.run("touch /mnt/closed")?;
        ends_with(0, user)?;
        ends_with(0, mount)?;

        // A program writes between the helper's wait and its unmount, and another path is left.
        let mount = alice.serve(&options)?;
        alice.write("late")?;
        alice.run(
            r#"mkdir /mnt/b /mnt/bin; mount --bind /mnt/m /mnt/b
            printf '#!/bin/sh\necho 2 >>/mnt/m/late/f; exec /bin/umount "$@"' >/mnt/bin/umount
            chmod +x /mnt/bin/umount; PATH=/mnt/bin /sbin/umount.fuse.bftfs /mnt/m"#,
        )?;
        is_sent()?;

        alice.run("echo last >>/mnt/b/late/f")?;
        alice.cut(true)?;
        alice.run("umount -cl /mnt/b")?;
        alice.tells("STATUS=waiting for the replicas")?;
        ends_with(75, alice.start("bftfs-sync --within 2s")?)?;
        alice.cut(false)?;
        ends_with(0, mount).map(drop)
    });
}

#[test]
fn a_loss_decides_the_status_after_a_forced_unmount() {
    with_alice(|alice| {
        let mount = alice.serve_behind("--timeout $SHORT")?;
        alice.write("forced")?;
        alice.run("mkfifo /mnt/go")?;
        let mut user = alice.start("cd /mnt/m; echo >&2; read -r _ </mnt/go; umount -cf /mnt/m")?;
        first_line(user.stderr.as_mut().context("it is piped")?)?;
        alice.cut(true)?;
        alice.run("echo >/mnt/go")?;
        user.wait_with_output()?;
        ends_with(LOST, mount).map(drop)
    });
}

#[test]
fn lost_changes_are_not_saved_in_a_bftfs_mount() {
    with_alice(|alice| {
        let mount = alice.serve_behind("--timeout $SHORT --rescue-dir /mnt/b/saved")?;
        alice.write("lost")?;
        alice.run("mkdir /mnt/b; mount --bind /mnt/bftfs /mnt/b")?;
        alice.cut(true)?;
        alice.run("kill $(cat /mnt/pid)")?;
        let log = ends_with(LOST, mount)?;
        ensure!(log.contains("\"/mnt/b/saved\": it is inside a bftfs mount"), "{log}");
        alice.run("grep -x text /var/lib/bftfs-rescue/*/files/f").map(drop)
    });
}

#[test]
fn lost_changes_are_saved_although_a_place_hangs() {
    with_alice(|alice| {
        alice.run(
            "mkdir /mnt/b; bftfs-mount -o subtype=other /mnt/b >/dev/null 2>&1 & echo $! >/mnt/b.pid
            until mountpoint -q /mnt/b; do sleep 0.1; done",
        )?;
        let mount = alice.serve_behind("--timeout $SHORT --rescue-dir /mnt/b/saved")?;
        alice.write("lost")?;
        alice.run("kill -STOP $(cat /mnt/b.pid)")?;
        alice.cut(true)?;
        alice.run("kill $(cat /mnt/pid)")?;
        let is_saved = || alice.run("grep -x text /var/lib/bftfs-rescue/*/files/f").is_ok();
        ensure!(wait_until(PATIENCE, is_saved), "it waits for the first place");
        ends_with(LOST, mount).map(drop)
    });
}

#[test]
fn lost_changes_are_saved_beyond_the_limit_of_file_sizes() {
    with_alice(|alice| {
        let mount = alice.serve_behind("--timeout $SHORT")?;
        alice.run("prlimit --pid $(cat /mnt/pid) --fsize=100000")?;
        alice.run("mkdir /mnt/m/vast; truncate -s 1M /mnt/m/vast/f; echo text >>/mnt/m/vast/f")?;
        alice.cut(true)?;
        alice.run("kill $(cat /mnt/pid)")?;
        ends_with(LOST, mount)?;
        alice.run("grep -x text /var/lib/bftfs-rescue/*/inodes/*+1048576").map(drop)
    });
}
