//! Programs that fill a retained directory: in an earlier release, in this one, and with
//! `-o async_append`.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bftfs_dev::testbed::{Isolation, Link, Testbed, in_network};
use bftfs_dev::{DevCluster, MountGuard, MountMode, MountRequest, UpOptions};

use super::Options;
use super::limit::Shell;
use super::site::MOUNTS_HOST;
use crate::clusters::{TESTBED_PORT, check_old};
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

/// A cluster with the retained directory `audit`.
pub(super) struct Case {
    /// Those of [`CLIENTS`]. They end before the cluster.
    pub mounts: Vec<MountGuard>,
    cluster: DevCluster,
}

/// Measures all cases on a testbed in `dir`, and prints their table.
pub(super) fn measure(options: &Options, dir: &Path) -> Result<Vec<Figure>> {
    let dir = dir.join("retained");
    let old = options.old.as_deref().map(|old| ("old", Some(old), None));
    let new = [("new", None, None), ("async_append", None, Some("-oasync_append"))];
    let (_testbed, names, cases) = start(options, &dir, old.into_iter().chain(new))?;
    let (steps, rounds) = (STEPS.map(|[name, ..]| name), options.rounds.into());
    let figures = compare_quantities(steps, QUANTITIES, &names, rounds, |round, case| {
        eprintln!("retained {}/{rounds} {}", round + 1, names[case]);
        cases[case].turn(round, &dir, options.limit)
    })?;
    let trip = 2 * options.delay;
    figure::print(&figures, &format!("Round trip {trip:?}. CPU time is of replicas and mounts."));
    Ok(figures)
}

/// Starts a testbed in `dir`, and on it a case for each name, folder of programs and mount option.
pub(super) fn start<'a>(
    options: &Options,
    dir: &Path,
    wanted: impl IntoIterator<Item = (&'a str, Option<&'a Path>, Option<&'a str>)>,
) -> Result<(Testbed, Vec<String>, Vec<Case>)> {
    options.old.as_deref().map_or(Ok(()), check_old)?;
    let link = Link { delay: options.delay, rate: Some(options.rate), cut: false };
    let testbed = Testbed::start_with(&dir.join("testbed"), link, Isolation::Network)?;
    let (mut names, mut cases) = (Vec::new(), Vec::new());
    for ((name, programs, option), port) in wanted.into_iter().zip(TESTBED_PORT..) {
        eprintln!("setting up {name}");
        let (clients, programs) = (CLIENTS.map(String::from).into(), programs.map(Path::to_owned));
        let up = UpOptions { clients, port, programs, ..UpOptions::new(&dir.join(name).join("c")) };
        cases.push(Case::start(&testbed, &up, option).with_context(|| name.to_owned())?);
        names.push(name.to_owned());
    }
    Ok((testbed, names, cases))
}

impl Case {
    fn start(testbed: &Testbed, up: &UpOptions, option: Option<&str>) -> Result<Self> {
        let cluster = DevCluster::up_on(up, testbed)?;
        let mut admin = cluster.admin_as("admin")?;
        admin.args(["retain", "audit", "--for", "1d", "--append-only=false"]);
        let output = in_network(Some(testbed.host(MOUNTS_HOST)?.pid), admin).output()?;
        let said = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "cannot retain a directory: {}", said.trim());
        let mount = |client: &str| {
            let mut request = cluster.mount_request(client, MountMode::default())?;
            request.extra.extend(option.map(String::from));
            let (client, programs) = (Some(client.to_owned()), up.programs.clone());
            cluster.mount(&MountRequest { client, programs, ..request })
        };
        Ok(Self { mounts: CLIENTS.into_iter().map(mount).collect::<Result<_>>()?, cluster })
    }

    /// Returns the [`QUANTITIES`] of each step, for one of its units.
    fn turn(&self, round: usize, source: &Path, limit: Duration) -> Result<Vec<[f64; 3]>> {
        let [writer, reader] =
            [0, 1].map(|at| self.mounts[at].point().join(format!("audit/{round}")));
        let shell = Shell(vec![("SOURCE", source.into()), ("READER", reader.clone().into())]);
        let run = |dir: &Path, script: &str| {
            let time = shell.time(dir, &[FUNCTIONS, script].concat(), limit)?;
            time.map(drop).with_context(|| format!("it takes over {limit:?}; raise --limit"))
        };
        run(source, SOURCE)?;
        fs::create_dir(&writer)?;
        run(&writer, "mkdir {1..16}; : >alone >followed")?;
        let mut pids = self.cluster.pids();
        pids.extend(self.mounts.iter().filter_map(|mount| mount.process().pid()));
        let measure = |[name, script, check]: [&'static str; 3]| {
            let before = self.ordered()?;
            let [wall, cpu] = timed(&pids, || run(&writer, script)).context(name)?;
            let ordered = self.ordered()? - before;
            run(&reader, check).context(name)?;
            let units: f64 = fs::read_to_string(source.join("units"))?.trim().parse()?;
            Ok([wall, cpu, ordered].map(|total| total / units))
        };
        STEPS.into_iter().map(measure).collect()
    }

    /// The ordered operations of the writer so far.
    pub(super) fn ordered(&self) -> Result<f64> {
        let counters = self.mounts[0].counters()?;
        counters.other["operations"]["ordered"].as_f64().context("the mount counts no operations")
    }
}
