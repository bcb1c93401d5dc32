//! Test suites from crates.io.

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::{env, fmt};

use anyhow::{Context as _, Result};

/// A missing requirement that cannot be installed, so that a suite cannot run at all.
#[derive(Debug)]
pub struct Unavailable(String);

impl fmt::Display for Unavailable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Unavailable {}

/// Returns the program of the crate `name`. Installs it if it is missing.
///
/// # Errors
/// [`Unavailable`] if it cannot be installed.
pub(crate) fn installed(name: &str, version: &str) -> Result<PathBuf> {
    let tools = folder()?;
    let program = tools.join("bin").join(name);
    let found = Command::new(&program).arg("--version").output();
    if found.is_ok_and(|output| String::from_utf8_lossy(&output.stdout).contains(version)) {
        return Ok(program);
    }
    eprintln!("installing {name} {version} from crates.io into {}", tools.display());
    let build = tools.join(format!("build-{}", std::process::id()));
    let status = Command::new("cargo")
        .args(["install", "--quiet", "--locked", "--force", "--version", version, name])
        .arg("--root")
        .arg(&tools)
        .arg("--target-dir")
        .arg(&build)
        // The suites wait for the file system: optimising them takes longer than it saves.
        .env("CARGO_PROFILE_RELEASE_OPT_LEVEL", "0")
        .env("CARGO_PROFILE_RELEASE_DEBUG", "false")
        .env("CARGO_PROFILE_RELEASE_LTO", "off")
        .stdin(Stdio::null())
        .status()
        .context("cannot run cargo")?;
    // Only the installed program is needed.
    let _ = std::fs::remove_dir_all(&build);
    if !status.success() {
        let why = format!(
            "{name} {version} cannot be installed from crates.io; is there a network connection?"
        );
        return Err(Unavailable(why).into());
    }
    Ok(program)
}

/// Returns the folder of the suites: in cargo's build directory if this program is there, else in
/// the user's cache.
fn folder() -> Result<PathBuf> {
    let own = env::current_exe().context("cannot find the path of this program")?;
    match own.ancestors().nth(2) {
        Some(target) if own.with_file_name(".cargo-lock").exists() => Ok(target.join("tools")),
        _ => Ok(env::home_dir().context("HOME is not set")?.join(".cache/bftfs/tools")),
    }
}
