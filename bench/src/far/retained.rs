//! Programs that fill a retained directory: in an earlier release, in this one, and with
//! `-o async_append`.
//!
//! A logger writes lines of 120 bytes for two seconds and syncs, alone and while `tail -f` follows
//! on a second mount. tar unpacks a file of 4 MiB. `cp -a` copies ten files of 6 kB, and then 160
//! into 16 existing directories, 32 at a time. Figures are for one line, MiB or file. Operations
//! are those of the writing mount, and the other checks all contents.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result};
use bftfs_dev::testbed::Testbed;

use super::Options;
use super::limit::Shell;
use crate::deployment::{Deployment, Mount};
use crate::figure::{self, Figure, compare_quantities, timed};

const QUANTITIES: [&str; 3] = ["wall seconds", "CPU seconds", "ordered operations"];
const CLIENTS: [&str; 2] = ["writer", "reader"];

/// Makes the originals, anew for each turn: bftfs stores equal blocks once.
const SOURCE: &str = r"
    head -c 4M /dev/urandom >large; tar -cf large.tar large
    mkdir -p tree/{1..16}
    for it in tree/*; do head -c 60000 /dev/urandom | split -b 6000 - $it/; done
";
/// `log FILE` appends lines of 120 bytes for two seconds, and syncs them.
const FUNCTIONS: &str = r#"
    log() {
        local end=$((${EPOCHREALTIME/./} + 2000000)) n=0
        while ((${EPOCHREALTIME/./} < end)); do printf '%0119d\n' $((++n)); done >>"$1"
        sync "$1"; echo $n >"$SOURCE/units"
    }
    is_logged() { seq -f %0119.0f "$(<"$SOURCE/units")" | cmp - "$1"; }
"#;

/// Each has a name, a script for the writer, and a check for the reader. The script leaves the
/// number of lines, MiB or files in `units`.
const STEPS: [[&str; 3]; 5] = [
    ["logger, a line", "log alone", "is_logged alone"],
    [
        "followed logger, a line",
        r#"tail -f -s0.1 "$READER/followed" >/dev/null &
           trap 'kill $!' EXIT; log followed"#,
        "is_logged followed",
    ],
    [
        "tar x, a MiB",
        r#"tar -xf "$SOURCE/large.tar"; echo 4 >"$SOURCE/units""#,
        r#"cmp large "$SOURCE/large""#,
    ],
    [
        "cp -a, a file",
        r#"cp -a "$SOURCE"/tree/1/* .; echo 10 >"$SOURCE/units""#,
        r#"cat a? | cmp - <(cat "$SOURCE"/tree/1/*)"#,
    ],
    [
        "32 × cp -a, a file",
        r#"printf '%s\n' {1..16}/a{a..j} | sort -t/ -k2 | xargs -P32 -I% cp -a "$SOURCE/tree/%" %
           echo 160 >"$SOURCE/units""#,
        r#"printf '%s\n' {1..16} | xargs -P16 -I% diff -r "$SOURCE/tree/%" %"#,
    ],
];

/// Measures all cases on a testbed in `dir`, and prints their table.
pub(super) fn measure(options: &Options, dir: &Path) -> Result<Vec<Figure>> {
    let dir = dir.join("retained");
    let old = options.old.as_deref().map(|old| ("old", Some(old), None));
    let new = [("new", None, None), ("async_append", None, Some("-oasync_append"))];
    let (_testbed, names, cases) = start(options, &dir, old.into_iter().chain(new))?;
    let (steps, rounds) = (STEPS.map(|[name, ..]| name), options.rounds.into());
    let figures = compare_quantities(steps, QUANTITIES, &names, rounds, |round, case| {
        eprintln!("retained {}/{rounds} {}", round + 1, names[case]);
        turn(&cases[case], round, &dir, options.limit)
    })?;
    let trip = 2 * options.delay;
    figure::print(&figures, &format!("Round trip {trip:?}. CPU time is of replicas and mounts."));
    Ok(figures)
}

/// Starts a testbed in `dir`, and on it a cluster for each name, folder of programs and mount
/// option. Each has the retained directory `audit`, and the mounts of [`CLIENTS`].
pub(super) fn start<'a>(
    options: &Options,
    dir: &Path,
    wanted: impl IntoIterator<Item = (&'a str, Option<&'a Path>, Option<&'a str>)>,
) -> Result<(Testbed, Vec<String>, Vec<Deployment>)> {
    let testbed = options.testbed(dir)?;
    let (mut names, mut cases) = (Vec::new(), Vec::new());
    for (name, programs, option) in wanted {
        eprintln!("setting up {name}");
        let mut case = options.deploy(Some(&testbed), CLIENTS, programs)?;
        case.admin(&["retain", "audit", "--for", "1d", "--append-only=false"])?;
        for client in CLIENTS {
            case.mount(Mount { arguments: option.as_slice(), ..Mount::by(client) })?;
        }
        cases.push(case);
        names.push(name.to_owned());
    }
    Ok((testbed, names, cases))
}

/// Returns the paths of `name` on the writer's mount and on the reader's.
pub(super) fn paths(case: &Deployment, name: &str) -> [PathBuf; 2] {
    [0, 1].map(|at| case.mounts()[at].point().join(name))
}

/// Returns the ordered operations of the writer so far.
pub(crate) fn ordered(case: &Deployment) -> Result<f64> {
    Ok(case.mounts()[0].counters()?.ordered().context("the mount counts no operations")? as f64)
}

/// Returns the [`QUANTITIES`] of each step, for one of its units.
fn turn(case: &Deployment, round: usize, source: &Path, limit: Duration) -> Result<Vec<[f64; 3]>> {
    let [writer, reader] = paths(case, &format!("audit/{round}"));
    let shell = Shell(vec![("SOURCE", source.into()), ("READER", reader.clone().into())]);
    let run = |dir: &Path, script: &str| shell.run(dir, &[FUNCTIONS, script].concat(), limit);
    run(source, SOURCE)?;
    fs::create_dir(&writer)?;
    run(&writer, "mkdir {1..16}; : >alone >followed")?;
    let measure = |[name, script, check]: [&'static str; 3]| {
        let before = ordered(case)?;
        let [wall, cpu] = timed(&case.pids(), || run(&writer, script)).context(name)?;
        let operations = ordered(case)? - before;
        run(&reader, check).context(name)?;
        let units: f64 = fs::read_to_string(source.join("units"))?.trim().parse()?;
        Ok([wall, cpu, operations].map(|total| total / units))
    };
    STEPS.into_iter().map(measure).collect()
}
