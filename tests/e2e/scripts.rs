//! What the scripts build. Cargo is replaced by a script that notes its arguments and fails.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};
use bftfs_dev::find;
use tempfile::TempDir;

/// A build of the reduced programs succeeds, so that the script goes on to the next.
const CARGO: &str = r#"#!/bin/sh
here=$(dirname "$0")
case $1 in
    --version) echo cargo 9.0.0 ;;
    metadata) echo "\"target_directory\":\"$here/target\"" ;;
    *) echo "$*" >>"$here/builds"; echo "$*" | grep -v byzantine | grep -q 'profile quickstart' ;;
esac
"#;

fn scripts() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../scripts")
}

/// The builds of a clone.
struct Builds(TempDir);

impl Builds {
    /// Only the quickstart has built anything: these programs.
    fn new(programs: &[&str]) -> Result<Self> {
        let dir = tempfile::tempdir()?;
        let (cargo, built) = (dir.path().join("cargo"), dir.path().join("target/quickstart"));
        fs::write(&cargo, CARGO)?;
        fs::set_permissions(&cargo, fs::Permissions::from_mode(0o755))?;
        fs::create_dir_all(&built)?;
        for program in programs {
            symlink(find(program)?, built.join(program))?;
        }
        Ok(Self(dir))
    }

    /// Runs a script. Returns what it has printed, and what it has told cargo.
    fn run(&self, line: &str) -> Result<(String, String)> {
        let (dir, mut words) = (self.0.path(), line.split(' '));
        let mut script = Command::new(scripts().join(words.next().unwrap_or_default()));
        script.env("PATH", format!("{}:{}", dir.display(), std::env::var("PATH")?));
        let output = script.args(words).env_remove("BFTFS_BIN_DIR").current_dir(dir).output()?;
        let said = String::from_utf8([output.stdout, output.stderr].concat())?;
        Ok((said, fs::read_to_string(dir.join("builds")).unwrap_or_default()))
    }
}

#[test]
fn every_script_answers_help_without_a_build() -> Result<()> {
    let mut lines = ["cluster up --byzantine 0=slow", "cluster admin", "far --roles slow"]
        .map(str::to_owned)
        .to_vec();
    for entry in fs::read_dir(scripts())? {
        let (name, metadata) = entry.and_then(|it| Ok((it.file_name(), it.path().metadata()?)))?;
        if metadata.is_file() && metadata.permissions().mode() & 1 == 1 && name != "rustc-wrapper" {
            lines.push(name.display().to_string());
        }
    }
    ensure!(lines.len() > 30, "{lines:?}");
    let fresh = Builds::new(&[])?;
    for line in lines {
        let (said, built) = fresh.run(&format!("{line} --help"))?;
        ensure!(built.is_empty() && said.len() > 60, "scripts/{line}: {said}{built}");
    }
    Ok(())
}

#[test]
fn after_the_quickstart_help_is_complete_and_a_liar_is_no_release() -> Result<()> {
    let builds = Builds::new(&["bftfs-node", "bftfs-dev", "bftfs-bench"])?;
    for (line, option) in [("andrew -h", "--columns"), ("cluster watch --help", "--svg")] {
        let (said, built) = builds.run(line)?;
        ensure!(said.contains(option) && built.is_empty(), "scripts/{line}: {said}{built}");
    }
    let (_, built) = builds.run("cluster up --byzantine 0=equivocate")?;
    let is_reduced = |line: &str| line.contains("--profile quickstart");
    ensure!(built.contains("bftfs-node-byzantine") && built.lines().all(is_reduced), "{built}");
    Ok(())
}
