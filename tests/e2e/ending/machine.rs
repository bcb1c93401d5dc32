//! What the machine does to a mount: service managers, syslog, kernel settings and df(1).

use std::fs;
use std::os::unix::net::UnixDatagram;

use anyhow::{bail, ensure};
use bftfs_dev::wait_until;

use super::{BEHIND, LOST, PATIENCE, ends_with, first_line, with_alice};

#[test]
fn a_stopped_mount_copies_unconfirmed_changes_until_the_replicas_have_them() {
    with_alice(|alice| {
        let holds = |commands| wait_until(PATIENCE, || alice.run(commands).is_ok());
        let options = "--rescue-dir /mnt/own/saved";
        let mount = alice.serve_behind(options)?;
        alice.write("returns")?;
        alice.cut(true)?;
        alice.run("kill $(cat /mnt/pid)")?;
        ensure!(holds("grep -x text /mnt/own/saved/*/files/f"), "nothing is copied");
        alice.cut(false)?;
        ends_with(0, mount)?;
        alice.run("rmdir /mnt/own/saved")?;
        alice.has_sent("returns")?;

        // The copy does not wait until the mount is out of use, and becomes that of the loss.
        let mount = alice.serve_behind(options)?;
        alice.write("busy")?;
        alice.run("mkfifo /mnt/go")?;
        let mut user = alice.start("exec 3</mnt/m/busy/f; echo >&2; read -r _ </mnt/go")?;
        first_line(user.stderr.as_mut().expect("it is piped"))?;
        alice.cut(true)?;
        alice.run("kill $(cat /mnt/pid)")?;
        ensure!(holds("grep -x text /mnt/own/saved/*/files/f"), "nothing is copied");
        let copy = alice.run("ls /mnt/own/saved; echo >/mnt/go")?;
        user.wait()?;
        alice.tells("STATUS=waiting for the replicas")?;
        alice.run("kill $(cat /mnt/pid)")?;
        let log = ends_with(LOST, mount)?;
        ensure!(alice.run("ls /mnt/own/saved")? == copy && log.contains("only in memory"), "{log}");
        Ok(())
    });
}

#[test]
fn a_tree_that_is_deeper_than_descriptors_can_be_open_is_saved_on_overlayfs() {
    with_alice(|alice| {
        alice.run(
            "cd /mnt/own; mkdir low up work disk
            mount -t overlay -o lowerdir=low,upperdir=up,workdir=work overlay disk",
        )?;
        let mount = alice.serve_behind("--timeout 1h --rescue-dir /mnt/own/disk")?;
        let deep = ["d"; 100].join("/");
        alice.run(&format!("mkdir -p /mnt/m/{deep}; sync /mnt/m/d; echo text >/mnt/m/{deep}/f"))?;
        alice.cut(true)?;
        alice.run("prlimit --nofile=80 --pid $(cat /mnt/pid); kill $(cat /mnt/pid)")?;
        alice.tells("STATUS=waiting for the replicas")?;
        alice.run("kill $(cat /mnt/pid)")?;
        let log = ends_with(LOST, mount)?;
        ensure!(log.contains("are saved in \"/mnt/own/disk/"), "{log}");
        alice.run("grep -rx text /mnt/own/disk").map(drop)
    });
}

#[test]
fn a_mount_waits_neither_for_syslog_nor_for_its_service_manager() {
    with_alice(|alice| {
        let path = alice.sockets.path().join("socket");
        fs::remove_file(&path)?;
        let _unread = UnixDatagram::bind(&path)?;
        // Each sender has a buffer of its own, so the socket is full when a new one fails.
        let send = || {
            let sender = UnixDatagram::unbound()?;
            sender.set_nonblocking(true).and_then(|()| sender.send_to(b"x", &path))
        };
        while send().is_ok() {}
        ends_with(0, alice.start(&format!("timeout 120 bftfs-mount --daemon {BEHIND} /mnt/m"))?)?;
        alice.write("unheard")?;
        ends_with(0, alice.start("umount /mnt/m")?)?;
        alice.has_sent("unheard")
    });
}

#[test]
fn df_leaves_out_a_remote_source_and_a_timeout_of_the_kernel_is_named() {
    with_alice(|alice| {
        alice.run(
            "echo 'bftfs:/etc/bftfs /mnt/m bftfs _netdev 0 0' >/mnt/fstab
            mount -a -T /mnt/fstab; mount -a -T /mnt/fstab
            df -l >/mnt/local; test -z \"$(grep /mnt/m /mnt/local)\"; umount /mnt/m",
        )?;

        // Only her mount namespace has these settings.
        let said = alice.run(
            "mount -t tmpfs tmpfs /proc/sys/fs; mkdir /proc/sys/fs/fuse; cd /proc/sys/fs/fuse
            echo 0 >default_request_timeout; echo 45 >max_request_timeout
            bftfs-mount --check /mnt/m",
        )?;
        ensure!(said.contains("45 s") && said.contains("fs.fuse.max_request_timeout"), "{said}");
        let mount = alice.serve("")?;
        alice.run("cd /mnt/m; umount -cf /mnt/m || true")?;
        let log = ends_with(2, mount)?;
        ensure!(log.matches("fs.fuse.max_request_timeout").count() == 2, "{log}");
        Ok(())
    });
}

#[test]
fn a_mount_that_is_killed_during_a_write_back_ends_and_frees_its_callers() {
    // The watchdog sends the second, which waits for all threads to dump core.
    ["KILL", "ABRT"].into_iter().for_each(ends_during_a_write_back);
}

fn ends_during_a_write_back(signal: &str) {
    with_alice(|alice| {
        let mut mount = alice.serve("-o cache=none")?;
        alice.with_mapping("direct", || {
            alice.cut(true)?;
            alice.run("touch /mnt/chmod")?;
            let waits = "cat /proc/$(cat /mnt/pid)/task/*/stat | grep '(write-back) D'";
            ensure!(wait_until(PATIENCE, || alice.run(waits).is_ok()), "nothing is written back");
            alice.run("prlimit --core=0 --pid $(cat /mnt/pid)")?;
            alice.run(&format!("kill -{signal} $(cat /mnt/pid)"))?;
            if !wait_until(PATIENCE, || matches!(mount.try_wait(), Ok(Some(_)))) {
                alice.run("umount -cifl /mnt/m")?;
                bail!("the killed mount does not end");
            }
            Ok(())
        })
    });
}

#[test]
fn a_signal_is_heard_whichever_thread_is_offered_it_first() {
    with_alice(|alice| {
        let mount = alice.serve("")?;
        alice.run(
            "thread=$(grep -lx own-call /proc/$(cat /mnt/pid)/task/*/comm | cut -d/ -f5)
            kill $thread",
        )?;
        alice.tells("STOPPING=1")?;
        ends_with(0, mount).map(drop)
    });
}
