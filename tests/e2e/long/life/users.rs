//! What users do, on their mounts and in the record.

use std::thread;

use anyhow::{Context as _, Result, ensure};

use super::{Life, eventually};
use crate::joint::{ALL, EAST, SOUTH};
use crate::tools::run_script;

pub(super) const ALICE: &str = "alice";
pub(super) const BOB: &str = "bob";
/// The host that mounts anew for each check.
pub(super) const AUDITOR: &str = "spare-0";
pub(super) const THIEF: &str = "spare-1";
pub(super) const MOUNT: &str = "bftfs-mount --daemon --log /var/log/bftfs-mount.log /mnt/bftfs";

/// `both COMMANDS` changes the mount, syncs it, and changes the record. `bulk NAME` adds 8 MiB.
/// The two copies of a file are written at different times, so `same` compares only those that
/// `sample` has set.
const FUNCTIONS: &str = r#"
    cd /mnt/exchange; umask 022
    mount=/mnt/bftfs record=/mnt/exchange/record
    both() { (cd $mount; eval "$1"; sync .; cd $record; eval "$1"); }
    bulk() { head -c 8M /dev/urandom >/mnt/new; both "cp /mnt/new bulk/$1"; }
    describe() {
        find "$1" -printf '%P %M %U %G %l' ! -type d -printf ' %n %s' \
            ! -newermt 2021-01-01 -printf ' %Ts' , -printf '\n'
    }
"#;

/// More than one pack.
const FILL: &str = "
    mkdir $record; echo hello >$record/greeting
    both 'mkdir bulk; sample tree; chown -R 900:901 tree/sub'
    for name in alice bob {1..7}; do bulk $name; done";

/// Each round replaces or removes a file in the user's own directory, appends to logs, and
/// overwrites part of a block that may be cold. The pause bounds what the checks have to read.
const LOAD: &str = r#"
    set +x; me=$HOSTNAME
    both 'mkdir -p $me'
    until [[ -e stop ]]; do
        head -c $((RANDOM * 2)) /dev/urandom >/mnt/new
        name=$((RANDOM % 16)) gone=$((RANDOM % 32)) at=$RANDOM line=$EPOCHREALTIME
        both 'cp /mnt/new $me/new; mv $me/new $me/$name; rm -f $me/$gone
            echo $line >>$me/rounds
            [[ ! -d audit ]] || echo $line >>audit/$me
            ((at % 4)) || dd if=/mnt/new of=bulk/$me bs=250 count=1 seek=$at conv=notrunc \
                status=none'
        echo >>rounds-$me
        sleep 0.1
    done"#;
/// So many rounds show that a user can work.
const ROUNDS: usize = 5;

impl Life<'_> {
    /// Runs a script with the functions above and those of `tools.rs`.
    pub(super) fn bash(&self, host: &str, script: &str) -> Result<()> {
        let mut bash = self.hosts.testbed.command(host, "bash")?;
        run_script(&mut bash, &format!("{FUNCTIONS}{script}")).with_context(|| format!("on {host}"))
    }

    pub(super) fn admit(&self, host: &str, name: &str) -> Result<()> {
        self.bash(host, &format!("bftfs-certs request {name}; cp /etc/bftfs/client.crt ."))?;
        let add = format!("add {name} --certificate client.crt {ALL} --out {name}.toml");
        self.hosts.agree(EAST, SOUTH, &add)?;
        self.bash(host, &format!("cp {name}.toml /etc/bftfs/cluster.toml; mkdir $mount"))
    }

    pub(super) fn fill(&self) -> Result<()> {
        self.bash(ALICE, FILL)
    }

    /// Alice and Bob work before, during and after `act`. None of their calls may fail.
    pub(super) fn under_load(&self, act: impl FnOnce() -> Result<()>) -> Result<()> {
        self.hosts.run(ALICE, "rm -f stop; touch rounds-alice rounds-bob")?;
        thread::scope(|scope| {
            let loads = [ALICE, BOB].map(|user| scope.spawn(move || self.bash(user, LOAD)));
            let outcome =
                self.wait_for_work().and_then(|()| act()).and_then(|()| self.wait_for_work());
            self.hosts.run(ALICE, "touch stop")?;
            for load in loads {
                load.join().expect("it does not panic").context("the load failed")?;
            }
            outcome
        })
    }

    /// Waits until both users have synced further changes.
    pub(super) fn wait_for_work(&self) -> Result<()> {
        let rounds = |user| self.hosts.run(user, &format!("cat rounds-{user}")).map(|it| it.len());
        for (user, before) in [(ALICE, rounds(ALICE)?), (BOB, rounds(BOB)?)] {
            eventually(|| {
                ensure!(rounds(user)? >= before + ROUNDS, "{user} cannot work");
                Ok(())
            })?;
        }
        Ok(())
    }
}
