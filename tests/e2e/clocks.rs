//! What an operator learns after the clocks have jumped ahead and returned.

use std::fs;
use std::time::Duration;

use anyhow::ensure;
use bftfs_dev::{MountMode, wait_until};

use crate::history_admin::{Http, status};
use crate::lab::with_cluster;
use crate::timing::bound;
use crate::years::clock::{SETTINGS, library};

#[test]
fn the_status_and_a_gauge_name_a_time_that_has_stayed_ahead() {
    with_cluster(1, |lab| {
        ensure!(!status(lab)?.contains("ahead"), "{}", status(lab)?);
        lab.cluster.kill(0)?;
        let mut run = lab.cluster.node_command(0)?;
        run.envs(SETTINGS.split(' ').filter_map(|setting| setting.split_once('=')));
        lab.cluster.replica(0)?.start(run.env("LD_PRELOAD", library()?).env("FAKETIME", "+1d"))?;
        let answers = || lab.cluster.counters(0).is_ok();
        ensure!(wait_until(bound(Duration::from_secs(60)), answers), "it does not start");
        let mount = lab.mount("mnt", MountMode::Strict)?;
        fs::write(mount.point().join("file"), "tomorrow")?;
        mount.unmount()?;
        // The library removes its semaphore only at an orderly end.
        lab.cluster.replica(0)?.stop()?;

        let (metrics, said) = (Http::serve(lab)?.metrics()?, status(lab)?);
        ensure!(
            said.contains("Needs attention") && said.contains("s ahead of the clock"),
            "{said}"
        );
        ensure!(metrics.contains("\nbftfs_time_ahead_seconds 8"), "{metrics}");
        Ok(())
    });
}
