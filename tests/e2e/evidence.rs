//! A liar is named, and the proof convinces others.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bftfs_dev::{Lie, MountMode, find};

use crate::lab::{Lab, with_options};
use crate::timing::bound;
use crate::workload::Load;

/// Time in which a replica signs a checkpoint under load.
const PATIENCE: Duration = Duration::from_secs(60);

#[test]
fn a_liar_is_proven_guilty() {
    let lie = Lie { role: "bad-checkpoint".into(), on_signal: false };
    with_options(
        |options| options.byzantine = [(2, lie)].into(),
        |lab| {
            let data = lab.cluster.replica_dir(0).join("data");
            let kept = data.join("evidence/replica-2-state");
            let mount = lab.mount("mnt", MountMode::Strict)?;
            let load = Load::start(mount.point());
            let deadline = Instant::now() + bound(PATIENCE);
            while !kept.exists() {
                ensure!(Instant::now() < deadline, "there is no proof in time");
                std::thread::sleep(Duration::from_millis(100));
            }
            load.stop();
            lab.cluster.restart(0)?;
            let (holds, said) = evidence(lab, &[Path::new("--data"), &data])?;
            let guilty = said.contains("PROVEN    replica 2 signed ");
            ensure!(holds && guilty, "{said}");

            // Somebody else has only this file and the cluster file.
            let mine = lab.directory("mine")?.join("proof");
            fs::copy(&kept, &mine)?;
            let (holds, said) = evidence(lab, &[&mine])?;
            ensure!(holds && said.contains("PROVEN    replica 2"), "{said}");
            let mut forged = fs::read(&kept)?;
            let last = forged.len() - 1;
            forged[last] ^= 1;
            fs::write(&mine, forged)?;
            let (holds, said) = evidence(lab, &[&mine])?;
            ensure!(!holds && said.contains("NO PROOF") && !said.contains("PROVEN  "), "{said}");
            Ok(())
        },
    );
}

/// Runs `bftfs-node evidence`. Returns whether all proofs hold, and what it says.
fn evidence(lab: &Lab, arguments: &[&Path]) -> Result<(bool, String)> {
    let mut command = Command::new(find("bftfs-node")?);
    command.args(["evidence", "--cluster"]).arg(lab.cluster.cluster_file()).args(arguments);
    let output = command.output()?;
    let said = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    Ok((output.status.success(), said.into_owned()))
}
