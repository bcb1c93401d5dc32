//! Runs the console blocks of the manual, and compares the output with what they show.
//!
//! A command that is shown without output must succeed, or wait for approvals. Otherwise its output
//! must have the same words, apart from digests and times. `…` matches any words. In a block that
//! opens with `console counters`, numbers and the roles of replicas may differ too. `bftfs-node
//! status` is repeated until it matches.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use bftfs_dev::testbed::WAITS;

/// Time in which a status has to become what the page shows.
const PATIENCE: Duration = Duration::from_secs(120);
/// A reader copies the rest of the line after these words into later commands.
const COPIED: [&str; 4] = ["admin approve ", "fingerprint ", "backup_", "cold name    "];

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Step {
    pub(crate) machine: String,
    command: String,
    shown: String,
    /// Whether the numbers in the output vary, and which replica is the primary.
    counters: bool,
}

pub(crate) fn page(name: &str) -> Result<String> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs").join(name);
    fs::read_to_string(path).with_context(|| format!("cannot read {name}"))
}

/// The commands whose prompts name a machine.
pub(crate) fn steps(text: &str) -> Vec<Step> {
    text.split("```").filter_map(|it| it.strip_prefix("console")).flat_map(block).collect()
}

/// The steps of one block, from the rest of its opening line on.
pub(crate) fn block(text: &str) -> Vec<Step> {
    let counters = text.starts_with(" counters");
    let is_name = |it: &str| it.chars().all(|c| c.is_ascii_lowercase() || c == '-');
    let mut steps: Vec<Step> = Vec::new();
    for line in text.lines().skip(1) {
        if let Some((machine, command)) = line.split_once("$ ").filter(|it| is_name(it.0)) {
            let [machine, command, shown] = [machine, command, ""].map(str::to_owned);
            steps.push(Step { machine, command, shown, counters });
        } else if let Some(step) = steps.last_mut() {
            let goes_on = step.command.ends_with('\\');
            let text = if goes_on { &mut step.command } else { &mut step.shown };
            text.extend(["\n", line]);
        }
    }
    steps.retain(|step| !step.machine.is_empty());
    steps
}

impl Step {
    fn accepts(&self, said: &str) -> bool {
        let [shown, said] = [self.shown.as_str(), said].map(|it| it.replace('…', " … "));
        let [shown, said] = [&shown, &said].map(|it| it.split_whitespace().collect::<Vec<_>>());
        self.matches(&shown, &said)
    }

    fn matches(&self, shown: &[&str], said: &[&str]) -> bool {
        match (shown, said) {
            (["…", rest @ ..], _) => (0..=said.len()).any(|at| self.matches(rest, &said[at..])),
            ([a, shown @ ..], [b, said @ ..]) => self.alike(a, b) && self.matches(shown, said),
            _ => shown.is_empty() && said.is_empty(),
        }
    }

    fn alike(&self, shown: &str, said: &str) -> bool {
        let has_digit = |it: &str| it.contains(|c: char| c.is_ascii_digit());
        let is_digest = |it: &str| it.len() >= 5 && has_digit(it) && it.parse::<u32>().is_err();
        let varies = shown.split(|c: char| !c.is_ascii_hexdigit()).any(is_digest)
            || (has_digit(shown) && (self.counters || shown.contains('Z')));
        let form = |it: &str| it.replace(|c: char| c.is_ascii_hexdigit() || c == '.', "");
        let is_role = |it| self.counters && ["primary", "backup"].contains(&it);
        shown == said || (is_role(shown) && is_role(said)) || (varies && form(shown) == form(said))
    }
}

/// Somebody who types the commands.
#[derive(Default)]
pub(crate) struct Reader {
    /// What the page shows, and what was printed in its place. The latest come last.
    copied: Vec<(String, String)>,
    differences: Vec<String>,
}

impl Reader {
    /// Runs a step in `bash`, after the definitions in `prelude`.
    pub(crate) fn enter(&mut self, step: &Step, mut bash: Command, prelude: &str) -> Result<()> {
        let copied = self.copied.iter().rev();
        let command = copied.fold(step.command.clone(), |it, (old, new)| it.replace(old, new));
        bash.arg("-ec").arg(format!("exec 2>&1\n{prelude}\n{command}")).stdin(Stdio::null());
        let start = Instant::now();
        let (is_right, said) = loop {
            let output = bash.output()?;
            let said = String::from_utf8_lossy(&output.stdout).into_owned();
            let worked = output.status.success() || output.status.code() == Some(WAITS.into());
            let is_right = if step.shown.is_empty() { worked } else { step.accepts(&said) };
            if is_right || !command.starts_with("bftfs-node status") || start.elapsed() > PATIENCE {
                break (is_right, said);
            }
            sleep(Duration::from_millis(250));
        };
        let seen = format!("{}$ {}\n{said}", step.machine, step.command);
        eprintln!("{}", seen.trim_end());
        if !is_right {
            self.differences.push(format!("{seen}--- but the page shows:{}", step.shown));
            ensure!(!step.shown.is_empty(), "a command failed:\n{}", self.differences.join("\n"));
        }
        for words in COPIED {
            let of = |it: &str| Some(it.rsplit_once(words)?.1.lines().next()?.replace(' ', "-"));
            self.copied.extend(of(&step.shown).zip(of(&said)));
        }
        let damaged_backup = |it: &str| Some(it.split_once(": CANNOT BE")?.0.trim().to_owned());
        self.copied.extend(damaged_backup(&step.shown).zip(damaged_backup(&said)));
        Ok(())
    }

    pub(crate) fn finish(self) -> Result<()> {
        ensure!(self.differences.is_empty(), "output differs:\n{}", self.differences.join("\n\n"));
        Ok(())
    }
}

#[test]
fn only_digests_times_and_marked_parts_may_differ() {
    let step = &block("\na$ b\n2 of 10000 are bad: 3f1c0 at 12:00Z, … end")[0];
    let said = "2 of 10000 are bad: 99999 at 13:41Z, and\nso on end";
    assert!(step.accepts(said));
    for (old, new) in [("2", "3"), ("10", "20"), ("bad", "dead"), ("99999", "no"), ("end", "end x")]
    {
        assert!(!step.accepts(&said.replace(old, new)), "{new}");
    }
}
