//! A joint cluster whose founders have different releases.

use std::fs;
use std::path::PathBuf;
use std::process::{Child, Command};

use anyhow::{Context as _, Result, ensure};
use bftfs_dev::{find, free_ports, wait_until};
use bftfs_proto::level::LEVEL;
use serde_json::{Value, json};

use super::{PATIENCE, RELEASE_0_2_0, format_of, released};
use crate::joint::ALL;
use crate::lab::alone;

const NAMES: [&str; 4] = ["east", "north", "south", "west"];
const REPLICA: &str = "--cluster cluster.toml --cert replica.crt --key replica.key --data data";
const ADMIN: &str = "bftfs-node admin --cluster cluster.toml --cert client.crt --key client.key \
                     --timeout 60";

struct Founder {
    dir: PathBuf,
    /// The folder of its programs, unless they are those of this build.
    release: Option<PathBuf>,
    replica: Option<Child>,
}

impl Founder {
    fn command(&self, line: &str) -> Result<Command> {
        let (name, arguments) = line.split_once(' ').context("no arguments")?;
        let program = self.release.as_ref().map_or_else(|| find(name), |it| Ok(it.join(name)))?;
        let mut command = Command::new(program);
        command.args(arguments.split_whitespace()).current_dir(&self.dir);
        Ok(command)
    }

    fn run(&self, line: &str) -> Result<String> {
        let output = self.command(line)?.output()?;
        ensure!(output.status.success(), "{}: {line}: {output:?}", self.dir.display());
        Ok(String::from_utf8(output.stdout)?)
    }

    fn restart(&mut self) -> Result<()> {
        self.kill();
        self.replica = Some(self.command(&format!("bftfs-node run {REPLICA}"))?.spawn()?);
        Ok(())
    }

    fn kill(&mut self) {
        if let Some(mut replica) = self.replica.take() {
            let _ = replica.kill();
            let _ = replica.wait();
        }
    }

    fn wait_for(&self, field: &str, value: &Value) -> Result<()> {
        let status = || -> Result<Value> {
            let said = self.run("bftfs-node status --json --socket data/status.sock")?;
            Ok(serde_json::from_str(&said)?)
        };
        let has_it = || status().is_ok_and(|status| status[field] == *value);
        ensure!(wait_until(PATIENCE, has_it), "{field} is not {value}: {:?}", status());
        Ok(())
    }
}

impl Drop for Founder {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Starts all, which must have computed the same cluster file.
fn start(all: &mut [Founder]) -> Result<()> {
    let file = fs::read_to_string(all[0].dir.join("cluster.toml"))?;
    for founder in all {
        ensure!(fs::read_to_string(founder.dir.join("cluster.toml"))? == file);
        founder.restart()?;
    }
    Ok(())
}

/// All begin again from a backup of the last one.
fn restore(all: &mut [Founder], backups: &str) -> Result<()> {
    all[3].run(&format!("bftfs-node backup --cluster cluster.toml --data data --to {backups}"))?;
    for founder in &mut *all {
        founder.kill();
        fs::remove_dir_all(founder.dir.join("data"))?;
        fs::copy(founder.dir.join("cluster.toml"), founder.dir.join("old"))?;
        founder.run("bftfs-certs new-id --dir .")?;
        founder.run(&format!("bftfs-node restore {REPLICA} --from {backups} --signed-by old"))?;
    }
    start(all)?;
    let clients = all[0].run(&format!("{ADMIN} list"))?;
    ensure!(clients.contains("carol"), "{clients}");
    Ok(())
}

#[test]
fn founders_with_0_2_0_found_and_restore_with_the_others_and_the_level_rises_later() -> Result<()> {
    let (old, (_alone, dir)) = (released(RELEASE_0_2_0)?, alone());
    let mut all = NAMES.map(|name| Founder {
        dir: dir.path().join(name),
        release: NAMES[..2].contains(&name).then(|| old.clone()),
        replica: None,
    });
    for ((founder, name), port) in all.iter().zip(NAMES).zip(free_ports(4)?..) {
        fs::create_dir(&founder.dir)?;
        founder.run(&format!("bftfs-certs member {name} --dir . --address 127.0.0.1:{port}"))?;
    }
    let members = NAMES.map(|name| format!("../{name}/{name}.member")).join(" ");
    for founder in &all {
        let level = if founder.release.is_none() { "--level 2" } else { "" };
        founder.run(&format!("bftfs-certs found --dir . --name test {level} {members}"))?;
        founder.run(&format!("bftfs-node format {REPLICA}"))?;
    }
    start(&mut all)?;
    all[0].run("bftfs-certs request carol --dir ../carol")?;
    let add = format!("{ADMIN} add carol --certificate ../carol/client.crt {ALL}");
    ensure!(all[0].command(&add)?.status()?.code() == Some(3), "it waits for an approval");
    all[3].run(&add)?;

    restore(&mut all, "../of-level-2")?;
    all[3].wait_for("below_level", &json!([0, 1]))?;
    ensure!(all.iter().all(|founder| format_of(&founder.dir) == 4));
    for founder in &mut all[..2] {
        founder.release = None;
        founder.restart()?;
    }
    all.iter().try_for_each(|founder| founder.wait_for("agreed_level", &json!(LEVEL)))?;

    restore(&mut all, "../of-the-newest-level")?;
    ensure!(all.iter().all(|founder| format_of(&founder.dir) == 5));
    all[0].wait_for("agreed_level", &json!(LEVEL))
}
