//! Programs that read a tree of files: how long they take with cold and with warm caches.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use bftfs_dev::say;
use clap::Args;
use serde_json::json;

use crate::caches::Caches;
use crate::columns::{self, Chosen};
use crate::figure::turns;
use crate::progress::Progress;
use crate::report::Report;
use crate::stats::median;
use crate::table::Table;
use crate::target::Target;
use crate::{interrupt, program};

/// How often a program runs with warm caches in each round.
const WARM_RUNS: usize = 3;

/// What runs in the tree, by name. Each prints the same in every directory.
const PROGRAMS: &[(&str, &str)] = &[
    ("find -size", "find . -path ./.git -prune -o -size +10k -print | sort | md5sum"),
    ("ls -lR", "ls -lR files | wc -l"),
    ("git status", "git -c core.checkStat=minimal status --porcelain | md5sum"),
    ("grep -r", "grep -rl needle files | sort | md5sum"),
    ("open, read, close", "cat files/*/*/* | md5sum"),
    ("sequential read", "cat large | wc -c"),
    ("tar --compare, holes", "tar --compare --file sparse.tar"),
];

/// Makes the tree.
const TREE: &str = r#"
set -e
for ((d = 0; d < FILES / 100; d++)); do
    mkdir -p "files/$((d / 10))/$d"
    for ((f = 0; f < 100; f++)); do
        size=$(((d * 7919 + f * 104729) % 16000 + 1))
        { echo "file $d $f"; ((f % 50)) || echo needle; head -c "$size" /dev/zero | tr '\0' x; } \
            > "files/$((d / 10))/$d/$f"
    done
done
git init --quiet .
git add files
git -c user.name=bench -c user.email=bench@localhost commit --quiet -m all
git gc --quiet
printf '%s\n' large sparse sparse.tar > .git/info/exclude
head -c "${MEBIBYTES}M" /dev/urandom > large
truncate -s 16M sparse
echo end >> sparse
tar --create --sparse --file sparse.tar sparse
"#;

/// Options of `bftfs-bench programs`.
#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    chosen: Chosen,
    /// Files in the tree, 100 to a directory
    #[arg(long, default_value_t = 2000, value_parser = clap::value_parser!(u32).range(100..))]
    files: u32,
    /// Size of the file that is read sequentially, in MiB
    #[arg(long, default_value_t = 128, value_parser = clap::value_parser!(u32).range(1..))]
    mebibytes: u32,
    /// Interleaved rounds over every target; medians are reported
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
}

/// Seconds by program, then by target, for cold and for warm caches.
type Times = BTreeMap<(usize, Caches), BTreeMap<String, Vec<f64>>>;

/// Runs the benchmark, prints its table and writes its file.
///
/// # Errors
/// If a target cannot be set up, or a program fails there or prints something else than in the
/// original tree.
pub(crate) fn run(options: &Options) -> Result<()> {
    let mut report = Report::new(&options.chosen.paths)?;
    let mut setup = columns::set_up(&options.chosen)?;
    let original = tempfile::tempdir_in(&options.chosen.paths.dir)?;
    let sizes = [("FILES", options.files), ("MEBIBYTES", options.mebibytes)];
    let sizes = sizes.map(|(name, value)| (name, value.to_string()));
    shell(original.path(), TREE, &sizes).context("cannot make the tree")?;
    let expected: Vec<String> = PROGRAMS
        .iter()
        .map(|(_, script)| shell(original.path(), script, &[]))
        .collect::<Result<_>>()?;
    for target in &setup.targets {
        eprintln!("copying the tree to {}", target.name);
        let from = original.path().join(".");
        program::run(Command::new("cp").arg("-a").arg(from).arg(tree(target)))?;
    }
    let times = measure_all(&mut setup.targets, options, &expected);
    let order = setup.order();
    for target in &setup.targets {
        fs::remove_dir_all(tree(target))?;
    }
    let times = times?;
    say(table(&order, &times));
    setup.settings.unlike(&order).into_iter().for_each(say);
    say(format_args!("{} files, {} rounds", options.files, options.rounds));
    let rows = times.iter().map(|(&(program, caches), times)| {
        json!({"program": PROGRAMS[program].0, "caches": caches.describe(), "seconds": times})
    });
    report.add("rows", Vec::from_iter(rows));
    report.add("order", order);
    report.finish()
}

/// Mounts of one cluster show the same files, so each target has a tree of its own.
fn tree(target: &Target) -> PathBuf {
    target.dir.join(format!("programs-{}", target.name))
}

/// Runs a script in `dir` and returns what it prints.
fn shell(dir: &Path, script: &str, variables: &[(&str, String)]) -> Result<String> {
    interrupt::check()?;
    let mut bash = Command::new("bash");
    bash.args(["-o", "pipefail", "-c", script]).current_dir(dir).env("LC_ALL", "C");
    // A repository of another user, as a mount may show it, is refused otherwise.
    bash.envs([("GIT_CONFIG_COUNT", "1"), ("GIT_CONFIG_KEY_0", "safe.directory")]);
    bash.env("GIT_CONFIG_VALUE_0", "*").envs(variables.iter().map(|(k, v)| (k, v)));
    program::run(&mut bash)
}

fn measure_all(targets: &mut [Target], options: &Options, expected: &[String]) -> Result<Times> {
    let (mut times, cold) = (Times::new(), Caches::choose(true));
    let progress = Progress::new(usize::from(options.rounds) * targets.len());
    for (round, at) in turns(options.rounds.into(), targets.len()) {
        let target = &mut targets[at];
        let label = format!("round {}/{} {}", round + 1, options.rounds, target.name);
        for (program, (name, script)) in PROGRAMS.iter().enumerate() {
            progress.begin(&format!("{label}: {name}"));
            cold.prepare(target)?;
            for run in 0..=WARM_RUNS {
                let start = Instant::now();
                let printed = shell(&tree(target), script, &[])
                    .with_context(|| format!("target {}", target.name))?;
                let time = start.elapsed();
                ensure!(printed == expected[program], "{name} differs on {}", target.name);
                let row =
                    times.entry((program, if run == 0 { cold } else { Caches::Warm })).or_default();
                row.entry(target.name.clone()).or_default().push(time.as_secs_f64());
            }
        }
        progress.end(&label);
    }
    Ok(times)
}

/// One row for each program and state of the caches, with the multiple of ext4, or else of
/// the first column.
fn table(order: &[String], times: &Times) -> Table {
    let mut table = Table::new(&["seconds", "caches"], order);
    let ext4 = order.iter().find(|name| *name == "ext4").or_else(|| order.first());
    for (&(program, caches), row) in times {
        let middle = |name: &String| row.get(name).and_then(|times| median(times));
        let base = ext4.and_then(middle).unwrap_or(f64::NAN);
        let cell = |name| middle(name).map(|time| format!("{time:.3} ({:.1})", time / base));
        let state = if caches == Caches::Warm { "warm" } else { "cold" };
        table.row(&[PROGRAMS[program].0, state], order.iter().map(cell));
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_program_runs_in_the_tree_and_a_change_shows() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let sizes = [("FILES", "100".to_owned()), ("MEBIBYTES", "1".to_owned())];
        shell(dir.path(), TREE, &sizes).expect("a tree");
        let print = |script| shell(dir.path(), script, &[]);
        let before: Vec<_> =
            PROGRAMS.iter().map(|(name, script)| print(script).expect(name)).collect();
        fs::write(dir.path().join("files/0/0/7"), "needle").expect("a file");
        let after = print(PROGRAMS[2].1).expect("git");
        assert_ne!(before[2], after, "git notices a changed file");
        assert_ne!(before[3], print(PROGRAMS[3].1).expect("grep"));
    }
}
