//! Runs the usual tools on mounts.

use std::process::Command;

use anyhow::{Result, ensure};

use crate::lab::Lab;

/// `fails TEXT COMMAND...` expects an error. `same A B` compares trees, with their attributes.
/// `sample DIRECTORY` makes a tree with all that copying tools treat specially.
const FUNCTIONS: &str = r#"
    fails() {
        if said=$("${@:2}" 2>&1); then return 1; fi
        [[ $said == *"$1"* ]]
    }
    describe() { find "$1" -printf '%P %M %U %G %l' ! -type d -printf ' %n %s %Ts' , -printf '\n'; }
    same() {
        diff -r --no-dereference "$1" "$2"
        diff <(describe "$1" | sort) <(describe "$2" | sort)
    }
    sample() (
        mkdir -p "$1/sub/closed"; cd "$1"
        echo old >text; ln text sub/hard; ln -s ../text sub/up; touch empty
        echo fixed >sub/closed/fixed; chmod a-w sub/closed/fixed sub/closed
        seq 200000 >large
        echo start >sparse; truncate -s 512K sparse; echo middle >>sparse; truncate -s 1M sparse
        cp /bin/echo program
        find . -exec touch -h -d 2020-01-01 {} +
    )
"#;

/// Runs a script in the directory that has the mount points. Each command must succeed.
pub(crate) fn bash(lab: &Lab, script: &str) -> Result<()> {
    run_script(Command::new("bash").current_dir(lab.cluster.beside(".")), script)
}

/// The same with a command that starts bash anywhere.
pub(crate) fn run_script(bash: &mut Command, script: &str) -> Result<()> {
    bash.args(["-euxo", "pipefail", "-c", &format!("{FUNCTIONS}{script}")]).env("LC_ALL", "C");
    let output = bash.output()?;
    let [out, trace] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
    // The summary of `scripts/test` shows only the beginning of an error.
    let last: Vec<&str> = trace.lines().rev().take(4).collect();
    ensure!(output.status.success(), "the last lines, backwards: {last:?}\n{trace}{out}");
    Ok(())
}
