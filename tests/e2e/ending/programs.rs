//! Programs that end during an outage, while their mappings have changed pages.

use std::process::Child;
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use bftfs_dev::wait_until;

use super::{Alice, PATIENCE, ends_with, first_line, with_alice};

/// Maps a file. When /mnt/go exists, it stores a letter and ends as its second argument says.
const CHANGER: &str = r#"
    #include <fcntl.h>
    #include <signal.h>
    #include <string.h>
    #include <sys/file.h>
    #include <sys/mman.h>
    #include <unistd.h>
    int main(int count, char **words) {
        int fd = open(words[1], O_RDWR), locks = !strcmp(words[2], "unlocks");
        if (locks) flock(fd, LOCK_EX);
        volatile char *map = mmap(0, 1, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
        while (access("/mnt/go", F_OK)) {
            if (count++ == 3 && map[0]) write(2, "mapped\n", 7);
            usleep(10000);
        }
        map[0] = 'B';
        if (!strcmp(words[2], "dies")) raise(SIGKILL);
        return locks && flock(fd, LOCK_UN);
    }
"#;

/// The end of its first process kills all others at once, also the sentinel.
const CONTAINER: &str = "
    unshare --pid --fork --mount-proc sh -ec '
        bftfs-mount /mnt/m >/dev/null 2>&1 &
        until mountpoint -q /mnt/m; do sleep 0.1; done
        ln -s /mnt/connections/$(mountpoint -d /mnt/m | cut -d: -f2) /mnt/connection
        /mnt/own/changer /mnt/m/f unlocks &
        until test -e /mnt/killed; do sleep 0.1; done
    '";

/// Longer than the mount needs to notice that a waiting process ends.
const OUTAGE: Duration = Duration::from_secs(4);

/// Starts `commands`, and has their changer store its letter after the link is cut.
fn change_in_an_outage(alice: &Alice<'_>, commands: &str) -> Result<Child> {
    alice.run(&format!("rm -f /mnt/go; cc -xc -o /mnt/own/changer - <<'END'{CHANGER}END"))?;
    alice.run("printf A >/mnt/bftfs/f")?;
    let mut program = alice.start(commands)?;
    let said = first_line(program.stderr.as_mut().context("it is piped")?)?;
    ensure!(said == "mapped", "{said}");
    alice.cut(true)?;
    alice.run("touch /mnt/go").map(|_| program)
}

#[test]
fn the_pages_of_a_program_that_exits_or_dies_wait_for_the_replicas() {
    with_alice(|alice| {
        let mount = alice.serve("--rescue-dir /mnt/saved")?;
        for end in ["exits", "dies"] {
            let commands = format!("/mnt/own/changer /mnt/m/f {end}");
            let mut program = change_in_an_outage(alice, &commands)?;
            thread::sleep(OUTAGE);
            alice.cut(false)?;
            program.wait()?;
            let letter = alice.testbed.shell("bob", "cat /mnt/bftfs/f")?;
            ensure!(letter == "B", "a program that {end} leaves {letter:?}");
        }
        alice.run("sync /mnt/m/f; umount /mnt/m")?;
        let log = ends_with(0, mount)?;
        ensure!(!log.contains("lost"), "{log}");
        Ok(())
    });
}

#[test]
fn a_container_that_is_killed_while_an_unlock_writes_back_leaves_no_process() {
    with_alice(|alice| {
        alice.run("mkdir /mnt/connections; mount -t fusectl none /mnt/connections")?;
        let mut container = change_in_an_outage(alice, CONTAINER)?;
        // The unlock, and what its write-back asks.
        let waits = "for _ in 1 2 3; do test $(cat /mnt/connection/waiting) -gt 1; sleep 0.3; done";
        ensure!(
            wait_until(PATIENCE, || alice.run(waits).is_ok()),
            "nothing waits for the replicas"
        );
        alice.run("touch /mnt/killed")?;
        if !wait_until(PATIENCE, || matches!(container.try_wait(), Ok(Some(_)))) {
            alice.run("echo 1 >/mnt/connection/abort")?;
            bail!("its processes wait for the mount that was killed");
        }
        Ok(())
    });
}
