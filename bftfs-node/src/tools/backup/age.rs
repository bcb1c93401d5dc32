//! The time for which `prune` keeps backups.

use std::io::{IsTerminal as _, stderr, stdin, stdout};
use std::str::FromStr;
use std::time::Duration;

use anyhow::ensure;
use bftfs_net::input::{BadTime, TimeKind};

/// A time with a unit, and how it was written.
#[derive(Clone, Debug)]
pub(super) struct Age {
    pub(super) duration: Duration,
    text: String,
}

impl FromStr for Age {
    type Err = BadTime;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Ok(Self { duration: TimeKind::WithUnit.parse(text)?, text: text.into() })
    }
}

impl Age {
    /// Warns of the unit `m`, which restic and borg take for months. With `may_ask`, if somebody
    /// is at the terminal and no program reads the output, asks whether minutes are meant.
    pub(super) fn confirm(&self, may_ask: bool) -> anyhow::Result<()> {
        let (text, minutes, months) = (&self.text, self.with_m_as("min"), self.with_m_as("months"));
        if minutes == *text {
            return Ok(());
        }
        eprintln!(
            "warning: in --keep-within {text}, m means minutes, not months. Write {minutes} for \
             minutes, or {months} for months"
        );
        if may_ask && stdin().is_terminal() && stdout().is_terminal() && stderr().is_terminal() {
            eprint!("Remove backups by --keep-within {minutes}? [y/N] ");
            let mut answer = String::new();
            stdin().read_line(&mut answer)?;
            ensure!(matches!(answer.trim(), "y" | "Y" | "yes"), "nothing was removed");
        }
        Ok(())
    }

    fn with_m_as(&self, unit: &str) -> String {
        let letters: Vec<char> = self.text.chars().collect();
        let words = letters.chunk_by(|a, b| a.is_alphabetic() == b.is_alphabetic());
        words
            .map(|word| if word == ['m'] { unit.into() } else { String::from_iter(word) })
            .collect()
    }
}
