//! Programs that have to succeed.

use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};

/// Runs a command to its end, and returns its standard output.
///
/// # Errors
/// If it cannot be run or fails: with what it said.
pub fn run(command: &mut Command) -> Result<String> {
    let name = command.get_program().display().to_string();
    let output = command.stdin(Stdio::null()).output();
    let output = output.with_context(|| format!("cannot run {name}"))?;
    let [out, err] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
    let words = command.get_args().fold(name, |all, word| format!("{all} {}", word.display()));
    let said = [&*out, &err].concat();
    ensure!(output.status.success(), "{words} failed ({}): {}", output.status, said.trim());
    Ok(out.into_owned())
}
