//! Paths through a directory that another mount keeps changing.

use anyhow::Result;
use bftfs_dev::{MountGuard, MountMode};

use crate::lab::{Lab, with_cluster};
use crate::tools::bash;

/// Mounts `a`, which changes the directory `d` without holding it, and `b`.
fn mounts(lab: &Lab) -> Result<[MountGuard; 2]> {
    let a = lab.mount_with("a", MountMode::Relatime, &["-o", "cache=read"])?;
    bash(lab, "mkdir -m 755 a/d; touch a/d/f")?;
    Ok([a, lab.mount("b", MountMode::Relatime)?])
}

const CHANGES: &str = r#"
    guest() { setpriv --reuid 7 --regid 7 --clear-groups "$@"; }
    busy() { for _ in 1 2 3; do mktemp -d a/d/XXXXXX; stat b/d/f; guest test -e b/d; done; }
    same() { [[ $(stat -c "$@" a/d) == $(stat -c "$@" b/d) ]]; }
    busy; same '%h %s %y %z'
    busy; same '%h %s %y %z %w'
    busy; guest stat b/d/f; chmod 700 a/d; fails 'Permission denied' guest stat b/d/f
    busy; chown 7 a/d; same '%a %u' --cached=always; guest stat b/d/f
    busy; mv a/d a/e; [[ ! -e b/d/f && -e b/e/f ]]; mv a/e a/d
    busy; exec 3<b/d; busy; last=$(stat -Lc %z /dev/fd/3)
    touch a/d/g; [[ -e b/d/f ]]; rm -r a/d; [[ ! -e b/d ]]
    removed=$(stat -Lc %z /dev/fd/3); [[ ! $removed < $last ]]
"#;

#[test]
fn stat_and_permissions_of_a_busy_directory_stay_exact() {
    with_cluster(1, |lab| {
        let _mounts = mounts(lab)?;
        bash(lab, CHANGES)
    });
}

mod long {
    use anyhow::{Context as _, ensure};

    use super::{bash, mounts, with_cluster};

    /// On a busy machine, leases run out.
    #[test]
    fn a_path_through_a_busy_directory_is_not_fetched_again() {
        with_cluster(1, |lab| {
            let [_a, b] = mounts(lab)?;
            let misses = || b.counters()?.other["cache"]["misses"].as_u64().context("a number");
            bash(lab, "chmod 777 a/d")?;
            for user in [0, 7] {
                let work = "for n in {1..100}; do : >a/d/$UID-$n; [[ -e b/d/f ]]; done";
                let before = misses()?;
                bash(lab, &format!("setpriv --reuid {user} --clear-groups bash -ec '{work}'"))?;
                let reads = misses()? - before;
                ensure!(reads <= 20, "{reads} reads of user {user} for 100 changes");
            }
            Ok(())
        });
    }
}
