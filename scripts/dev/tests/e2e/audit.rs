//! `docs/evidence.md`, from its own text.

use std::fs;
use std::process::Command;

use anyhow::{Context as _, ensure};
use bftfs_dev::Lie;

use crate::lab::with_options;
use crate::receipts::prelude;
use crate::tools::run_script;

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/evidence.md");
const CLIENTS: [&str; 4] = ["east-logs", "west-logs", "east", "north"];

/// Each machine is a directory. `on MACHINE COMMAND OUTPUT` expects success if there is no output.
const MACHINES: &str = r#"
    bftfs-mount() { command bftfs-mount $(keys) --log mount.log "$@"; }
    on() (
        who=$1; mkdir -p $who; cd $who; set +x
        if [[ -z $3 ]]; then eval "$2"; return; fi
        said=$(eval "$2" 2>&1) || true
        [[ $said == ${3//…/*} ]] || { echo "$said" >&2; false; }
    )
"#;

/// What the page begins with.
const SETTING: &str = r"
    for name in east north; do admin set $name --admin; done
    for name in {east,west}-logs; do
        admin set $name --certificate $cluster/client-$name/client.crt
    done
    admin capacity --bytes 3M
    mkdir auditor
";

/// The commands of a text, as calls of `on`.
fn script(text: &str) -> String {
    let mut steps: Vec<[String; 3]> = Vec::new();
    for line in text.split("```").filter_map(|it| it.strip_prefix("console\n")).flat_map(str::lines)
    {
        match line.split_once("$ ") {
            Some((machine, command)) => steps.push([machine, command, ""].map(str::to_owned)),
            None => steps.last_mut().expect("output follows a command")[2].extend([line, "\n"]),
        }
    }
    let quoted = |word: String| format!("'{}'", word.trim_end().replace('\'', r"'\''"));
    let calls = steps.into_iter().map(|step| format!("on {}", step.map(quoted).join(" ")));
    calls.collect::<Vec<_>>().join("\n")
}

#[test]
fn a_log_reaches_the_auditor_although_one_organisation_cheats() {
    with_options(
        |options| {
            options.clients = CLIENTS.map(str::to_owned).into();
            options.byzantine = [(1, Lie { role: "wrong-reads".into(), on_signal: false })].into();
        },
        |lab| {
            let page = fs::read_to_string(PAGE)?;
            let (live, later) = page.split_once("## The auditor").context("no auditor")?;
            let run = |setting: &str, text: &str| {
                let steps = script(text);
                ensure!(steps.lines().count() > 5, "too few commands: {steps}");
                // The mounts end with the namespaces.
                let mut bash = Command::new("unshare");
                bash.args(["--pid", "--mount-proc", "--kill-child", "bash"]);
                bash.current_dir(lab.cluster.beside("."));
                run_script(&mut bash, &[&prelude(lab)?, MACHINES, setting, &steps].concat())
            };
            run(SETTING, live)?;
            (0..lab.cluster.replicas()).try_for_each(|id| lab.cluster.kill(id))?;
            run("", later)
        },
    );
}
