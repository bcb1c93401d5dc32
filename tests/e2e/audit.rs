//! The example of `docs/receipts.md`, from its own text.

use std::io::Read as _;
use std::process::{Command, Stdio};

use anyhow::{Context as _, ensure};
use bftfs_dev::Lie;

use crate::console::{Reader, page, steps};
use crate::lab::with_options;
use crate::receipts::prelude;
use crate::tools::run_script;

const CLIENTS: [&str; 4] = ["east-logs", "west-logs", "east", "north"];

/// Each machine is a directory, and has the keys of its name.
const MOUNT: &str = r#"bftfs-mount() { command bftfs-mount $(keys) --log mount.log "$@"; }"#;

/// What the page begins with.
const SETTING: &str = r"
    for name in east north; do admin set $name --admin; done
    for name in {east,west}-logs; do
        admin set $name --certificate $cluster/client-$name/client.crt
    done
    admin capacity --bytes 3M
    mkdir auditor
";

/// What the auditor refuses besides the changed byte of the page.
const FORGERIES: &str = "```console
auditor$ mkdir renamed && cp copy/log renamed/draft
auditor$ bftfs-check-receipt signers 2 $id receipt renamed
REFUSED: other names, types or sizes
missing './log'
extra './draft'
1 missing, 1 extra, 0 changed
auditor$ cp -r receipt blamed && sed -i 's/32 wrote [0-9]*/32 wrote 1/' blamed/authors
auditor$ bftfs-check-receipt signers 2 $id blamed copy
REFUSED: a list was changed: 'authors'
auditor$ cp -r receipt alone && cp alone/east.sig alone/north.sig
auditor$ bftfs-check-receipt signers 2 $id alone copy
'north.sig' does not count: SIGNERS-FILE does not list its key for north
REFUSED: too few signatures, 1 of 2: 'east'
```";

#[test]
fn a_log_reaches_the_auditor_although_one_organisation_cheats() {
    with_options(
        |options| {
            options.clients = CLIENTS.map(str::to_owned).into();
            options.byzantine = [(1, Lie { role: "wrong-reads".into(), on_signal: false })].into();
        },
        |lab| {
            let page = page("receipts.md")?;
            let (live, later) = page.split_once("### Check a receipt").context("no auditor")?;
            let prelude = format!("cd '{}'\n{}", lab.cluster.beside(".").display(), prelude(lab)?);
            // The mounts end with these namespaces, when the input of `cat` is closed.
            let mut unshare = Command::new("unshare");
            unshare.args(["--pid", "--mount-proc", "--kill-child", "sh", "-c", "echo; cat"]);
            let mut holder = unshare.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
            holder.stdout.as_mut().context("it was piped")?.read_exact(&mut [0])?;
            let pid = holder.id();
            let bash = || {
                let mut bash = Command::new("nsenter");
                bash.arg(format!("--mount=/proc/{pid}/ns/mnt"));
                bash.arg(format!("--pid=/proc/{pid}/ns/pid_for_children")).arg("bash");
                bash
            };
            let run = |text: &str| {
                let (steps, mut reader) = (steps(text), Reader::default());
                ensure!(steps.len() > 5, "too few commands: {steps:?}");
                for step in &steps {
                    let enter = format!("who={}; mkdir -p $who; cd $who", step.machine);
                    reader.enter(step, bash(), &format!("{prelude}\n{MOUNT}\n{enter}"))?;
                }
                reader.finish()
            };
            run_script(&mut bash(), &format!("{prelude}{SETTING}"))?;
            run(live)?;
            (0..lab.cluster.replicas()).try_for_each(|id| lab.cluster.kill(id))?;
            run(&format!("{later}{FORGERIES}"))?;
            Ok(holder.wait().map(drop)?)
        },
    );
}
