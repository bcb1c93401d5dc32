//! Takes commands from the pages of the manual and from the unit files.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};

use crate::console::page;

/// In place of `/run`, which the hosts share with this machine.
const RUNTIME: &str = "/mnt/run";

fn blocks(text: &str) -> impl Iterator<Item = &str> {
    text.split("```").skip(1).step_by(2).filter_map(|it| Some(it.split_once('\n')?.1))
}

/// The first block of a page that has this text.
pub(super) fn printed(name: &str, text: &str) -> Result<String> {
    let found = blocks(&page(name)?).find(|it| it.contains(text)).map(str::to_owned);
    found.with_context(|| format!("no block of {name} has {text:?}"))
}

fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

/// Commands that run these blocks, each in a shell without options, as a user does.
fn typed(blocks: &[String]) -> String {
    blocks.iter().map(|it| format!("bash -c {}", quoted(it))).collect::<Vec<_>>().join("\n")
}

/// Those of `docs/recipes.md`. Only periods and paths differ from the page.
pub(super) struct Recipes {
    /// Makes `/logs` and `/cases`.
    pub(super) retain: String,
    /// Removes what has expired in both.
    pub(super) expire: String,
    store: String,
}

impl Recipes {
    /// `period` takes the place of `7y`.
    pub(super) fn read(period: &str) -> Result<Self> {
        let block = |text| printed("recipes.md", text).map(|it| it.replace("7y", period));
        let expire = block("admin expired")?;
        ensure!(expire.contains("cases"), "this is not for /cases: {expire}");
        let store = [block("--delete")?, block("rm -rf 17")?];
        Ok(Self {
            retain: typed(&[block("retain logs")?, block("retain cases")?]),
            expire: typed(&[expire.replace("cases", "logs"), expire]),
            store: typed(&store),
        })
    }

    /// Stores this local directory, seals it and removes the source.
    pub(super) fn store(&self, case: &str) -> String {
        self.store.replace("17", case)
    }
}

/// Commands that do what systemd does to start a service of `scripts/units`.
pub(super) fn service(name: &str) -> Result<String> {
    let path =
        Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../../scripts/units/{name}.service"));
    let unit = fs::read_to_string(path).context(name.to_owned())?.replace("\\\n", " ");
    let (mut lines, mut commands) = (vec!["set -f".to_owned()], Vec::new());
    for (key, value) in unit.lines().filter_map(|line| line.split_once('=')) {
        match key {
            "Environment" => lines.push(format!("export {value}")),
            "EnvironmentFile" => {
                lines.push(format!("while read -r it; do export \"$it\"; done <{value}"));
            }
            "RuntimeDirectory" => lines.push(format!("mkdir -p {RUNTIME}/{value}")),
            "ExecStart" => commands.push(value.replace("$$", "$").replace("%t", RUNTIME)),
            _ => {}
        }
    }
    ensure!(!commands.is_empty(), "{name} starts nothing");
    let commands = commands.join("\n").replace("/usr/bin/bftfs-", "bftfs-");
    Ok(format!("(\n{}\n{commands}\n)", lines.join("\n")))
}
