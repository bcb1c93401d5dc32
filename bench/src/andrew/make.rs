//! The fifth phase: compiles and links the tree in the target, one process at a time.

use std::ffi::{OsStr, OsString};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};

use super::tree::Tree;
use crate::machine::compiler;
use crate::{interrupt, program};

/// Name of the linked program, in the root of the copy.
const PROGRAM: &str = "andrew-program";

/// Builds the copy of `tree` in `root` and runs the resulting program.
pub(super) fn build(tree: &Tree, root: &Path) -> Result<()> {
    link(root, &compile(tree, root)?)?;
    check_program(root, tree.output)
}

fn compile(tree: &Tree, root: &Path) -> Result<Vec<PathBuf>> {
    let includes: Vec<OsString> = tree
        .include_dirs()
        .into_iter()
        .map(|dir| if dir.as_os_str().is_empty() { Path::new(".") } else { dir })
        .map(|dir| [OsStr::new("-I"), dir.as_os_str()].into_iter().collect())
        .collect();
    let mut objects = Vec::new();
    for source in tree.c_files() {
        let object = source.with_extension("o");
        let mut cc = Command::new(compiler());
        cc.args(["-O0", "-w"]).args(&includes).arg("-c").arg(source).arg("-o").arg(&object);
        run(&mut cc, root)?;
        objects.push(object);
    }
    Ok(objects)
}

fn link(root: &Path, objects: &[PathBuf]) -> Result<()> {
    run(Command::new(compiler()).args(["-o", PROGRAM]).args(objects).arg("-lm"), root).map(drop)
}

/// Runs the linked program once and checks its output.
fn check_program(root: &Path, wanted: Option<&str>) -> Result<()> {
    let printed = run(&mut Command::new(root.join(PROGRAM)), root)?;
    if let Some(wanted) = wanted {
        ensure!(printed == wanted, "the linked program printed {printed:?}, not {wanted:?}");
    }
    Ok(())
}

/// Compiles an empty program on the local disk, so that the compiler is in memory again after
/// caches were dropped and before the clock starts.
pub(super) fn warm_compiler() -> Result<()> {
    let dir = tempfile::tempdir().context("cannot make a temporary directory")?;
    fs::write(dir.path().join("warm.c"), "int main(void) { return 0; }\n")?;
    run(Command::new(compiler()).args(["-O0", "warm.c", "-o", PROGRAM, "-lm"]), dir.path())?;
    run(&mut Command::new(dir.path().join(PROGRAM)), dir.path()).map(drop)
}

/// Runs `command` in `dir` to completion and returns its standard output.
fn run(command: &mut Command, dir: &Path) -> Result<String> {
    interrupt::check()?;
    let output = program::run(command.current_dir(dir).env("LC_ALL", "C"));
    // Ctrl-C reaches the compiler too: report the interrupt, not a failure of the compiler.
    interrupt::check().and(output)
}
