//! The commands that the manual prints. Those of `docs/deploy.md` run on the testbed.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use bftfs_dev::find;

use crate::lab::alone;

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

#[test]
fn the_cluster_of_the_readme_outlives_its_primary() -> Result<()> {
    let readme = fs::read_to_string(root().join("README.md"))?;
    let mut blocks = readme.split("```").filter_map(|part| part.strip_prefix("sh\n"));
    let block = blocks.find(|block| block.contains("scripts/cluster up")).context("no commands")?;
    let (_alone, dir) = alone();
    // Its ports, its mount point and its processes end with the namespaces.
    let script = format!("ip link set lo up\nmount -t tmpfs none /mnt\n{block}");
    let mut shell = Command::new("unshare");
    shell.args(["--net", "--pid", "--mount-proc", "--kill-child", "timeout", "120", "sh", "-ec"]);
    shell.arg(script).current_dir(root()).env("BFTFS_DEV_DIR", dir.path().join("dev"));
    let output = shell.output()?;
    let [said, errors] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
    ensure!(output.status.success() && said.lines().any(|line| line == "hello"), "{said}{errors}");
    ensure!(said.contains(" new-view "), "the reader sees no view change: {said}");
    Ok(())
}

/// The commands of our programs in code blocks and in code font, as words.
fn commands(document: &str) -> Vec<Vec<&str>> {
    let code = document.split("```").enumerate().flat_map(|(at, part)| -> Vec<&str> {
        if at % 2 == 0 {
            return part.split('`').skip(1).step_by(2).collect();
        }
        // After these packages are installed, the commands are those of that release.
        if part.contains("_0.5.0_") {
            return Vec::new();
        }
        let mut last = ' ';
        let ends = |c| std::mem::replace(&mut last, c) != '\\' && "\n|;&(".contains(c);
        part.split(ends).collect()
    });
    let command = |line: &'_ str| line.split(" #").next().map_or(0, str::len);
    let words = code.map(|line| {
        let words = line[..command(line)]
            .split_whitespace()
            .skip_while(|word| *word == "sudo" || word.ends_with('$'));
        let words: Vec<&str> = words.collect();
        if words.first() == Some(&"admin") { [vec!["bftfs-node"], words].concat() } else { words }
    });
    let programs = ["bftfs-node", "bftfs-mount", "bftfs-seal", "bftfs-certs"];
    // `admin = true` is a line of the cluster file.
    words
        .filter(|words| words.len() > 1 && !words.contains(&"=") && programs.contains(&words[0]))
        .collect()
}

fn has_commands(help: &str) -> bool {
    help.contains("\nCommands:\n")
        || help.lines().any(|line| line.starts_with("Usage:") && line.ends_with("<COMMAND>"))
}

#[test]
fn the_help_has_one_line_for_each_command_under_a_heading() -> Result<()> {
    for (program, path) in
        [("bftfs-node", &[][..]), ("bftfs-node", &["admin"]), ("bftfs-certs", &[])]
    {
        let output = Command::new(find(program)?).args(path).arg("--help").output()?;
        let help = String::from_utf8(output.stdout)?;
        let (commands, _) = help.split_once("\nOptions:\n").context("no options")?;
        ensure!(commands.lines().all(|line| line.len() <= 80), "{help}");
        ensure!(!commands.to_lowercase().contains("commands:"), "{help}");
    }
    Ok(())
}

/// The first word of a command that the help of its program does not know.
fn unknown<'a>(words: &[&'a str]) -> Result<Option<&'a str>> {
    let help_of = |path: &[&str]| {
        let output = Command::new(find(words[0])?).args(path).arg("--help").output()?;
        anyhow::Ok(String::from_utf8(output.stdout)?)
    };
    let (mut path, mut help) = (Vec::new(), help_of(&[])?);
    let mut options = help.clone();
    for (before, word) in words.iter().zip(&words[1..]) {
        let is_name = word.chars().all(|c| c.is_ascii_lowercase() || c == '-');
        let is_value = help.contains(&format!("{before} <")) && before.starts_with('-');
        if word.starts_with("--") {
            let option = word.split('=').next().unwrap_or(word);
            if !options.split([' ', '\n', ',', '=', '[']).any(|known| known == option) {
                return Ok(Some(word));
            }
        } else if has_commands(&help) && is_name && !is_value && !word.starts_with('-') {
            if !help.contains(&format!("\n  {word} ")) {
                return Ok(Some(word));
            }
            path.push(*word);
            help = help_of(&path)?;
            options.push_str(&help);
        }
    }
    Ok(None)
}

#[test]
fn the_programs_know_every_command_and_option_of_the_manual() -> Result<()> {
    let wrong = commands("`admin set a --quota 1`\n```sh\nbftfs-node \\\n  fly # up\n```");
    let found: Vec<_> = wrong.iter().map(|words| unknown(words)).collect::<Result<_>>()?;
    ensure!(found == [Some("--quota"), Some("fly")], "{found:?}");

    let pages = fs::read_dir(root().join("docs"))?.map(|entry| Ok(entry?.path()));
    let pages = pages.chain([Ok(root().join("README.md"))]).collect::<Result<Vec<_>>>()?;
    let pages = pages.iter().filter(|page| page.extension().is_some_and(|it| it == "md"));
    let texts = pages.map(fs::read_to_string).collect::<Result<Vec<_>, _>>()?;
    let all: BTreeSet<_> = texts.iter().flat_map(|text| commands(text)).collect();
    ensure!(all.len() > 50, "only {} commands were found", all.len());
    let mut wrong = Vec::new();
    for words in all {
        wrong.extend(unknown(&words)?.map(|word| format!("{word} in: {}", words.join(" "))));
    }
    ensure!(wrong.is_empty(), "{wrong:#?}");
    Ok(())
}
