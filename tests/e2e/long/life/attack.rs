//! Root on a client destroys all it can, and the others recover as `docs/retention.md` says.

use anyhow::{Context as _, Result};

use super::Life;
use super::users::{AUDITOR, MOUNT, THIEF};
use crate::joint::{EAST, NEWCOMER, NORTH, SOUTH};
use crate::ransom::{CHANGES_OF_THE_LOG, ENOSPC, EPERM};

/// All that retention does not protect.
const PATHS: &str = "greeting tree bulk alice bob";

/// The overwritten parts end within cold blocks. Afterwards only snapshots have the contents.
const DESTROY: &str = "
    cd $mount
    for change in 'rm -r' shred 'chmod 0'; do
        fails 'Read-only file system' $change .past/$good/bulk/1
    done
    find $paths -type f -exec shred -n 1 --size 50000 {} +
    chown -R 7 $paths; truncate -s 1000000 bulk/*
    mkdir -p .snapshots/$good; echo fake >.snapshots/$good/greeting
    both 'rm -r $paths; ln -s audit tree; echo pay >greeting; echo nonsense >>audit/log'";

const RECOVER: &str = "
    both 'mkdir damaged; mv tree greeting filler damaged'
    mv $mount/.snapshots $mount/damaged
    for path in $paths; do
        cp -a $mount/.rescue/$good/$path $mount
        cp -a record-$good/$path $record
    done
    both 'rm -r damaged'
    umount $mount";

impl Life<'_> {
    pub(super) fn suffer_attack(&mut self) -> Result<()> {
        // The quota of `docs/deploy.md` would take long to fill.
        self.hosts.agree(EAST, NEWCOMER, "capacity --bytes 128M")?;
        self.record_snapshot_after(self.snapshots()?.len())?;
        self.bash(THIEF, &format!("{}; {MOUNT} -o snapdir=.past {DESTROY}", self.variables()?))?;
        self.cannot_change_the_log(THIEF)?;
        let fill = format!(
            "fails '{ENOSPC}' dd if=/dev/zero of=$mount/filler bs=1M
            sync $mount; truncate -r $mount/filler $record/filler"
        );
        self.bash(THIEF, &fill)
    }

    pub(super) fn restore_snapshot(&self) -> Result<()> {
        self.hosts.admin(SOUTH, "revoke thief", 0)?;
        self.bash(THIEF, "fails 'Permission denied' rm $mount/filler; umount $mount")?;
        self.hosts.agree(NORTH, SOUTH, "capacity --bytes 10G")?;
        let recover = format!("{}; {MOUNT} -o snapdir=.rescue {RECOVER}", self.variables()?);
        self.bash(AUDITOR, &recover)?;
        self.under_load(|| Ok(()))
    }

    pub(super) fn cannot_change_the_log(&self, host: &str) -> Result<()> {
        let tries = CHANGES_OF_THE_LOG.map(|change| format!("fails '{EPERM}' sh -ec '{change}'"));
        self.bash(host, &format!("cd $mount; {}; rm other; sync .", tries.join("\n")))
    }

    fn variables(&self) -> Result<String> {
        Ok(format!("paths='{PATHS}' good={}", self.recorded.last().context("no snapshot")?))
    }
}
