//! `bftfs-node status --check`: the verdict, as Nagios and its kin expect it of a plugin.

use std::cmp::Reverse;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::{self, ExitCode};

use bftfs_config::input::printable;
use bftfs_node_server::ops::{Health, Verdict};
use bftfs_ops::AskError;

use super::{Seen, look};

/// The least urgent first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum State {
    Ok,
    Unknown,
    Warning,
    Critical,
}

impl State {
    /// Prints the line that begins a finding, and returns the exit status.
    fn announce(self, text: &str) -> u8 {
        let (word, status) = match self {
            Self::Ok => ("OK", 0),
            Self::Warning => ("WARNING", 1),
            Self::Critical => ("CRITICAL", 2),
            Self::Unknown => ("UNKNOWN", 3),
        };
        println!("BFTFS {word} - {}", plain(text));
        status
    }
}

struct Finding {
    state: State,
    line: String,
    more_advice: Vec<String>,
}

/// Prints what each replica finds. The worst comes first, and gives the exit status.
pub(crate) fn run(sockets: &[PathBuf]) -> ExitCode {
    let mut findings: Vec<_> = sockets.iter().map(|socket| examine(socket)).collect();
    findings.sort_by_key(|finding| Reverse(finding.state));
    let mut worst = None;
    for Finding { state, line, more_advice } in findings {
        let status = state.announce(&line);
        worst.get_or_insert(status);
        more_advice.iter().for_each(|advice| println!("- {}", plain(advice)));
    }
    worst.unwrap_or_default().into()
}

/// The usual exit status for wrong usage would mean CRITICAL.
pub(crate) fn exit_after(wrong_usage: &clap::Error) -> ! {
    let text = wrong_usage.to_string();
    process::exit(State::Unknown.announce(text.lines().next().unwrap_or_default()).into())
}

fn examine(socket: &Path) -> Finding {
    let only = |state, line| Finding { state, line, more_advice: Vec::new() };
    let Seen { cluster, id, verdict, .. } = match look(socket) {
        Ok(seen) => seen,
        Err(error) => {
            return match error.downcast_ref() {
                Some(AskError::Silent(_, why)) if why.kind() == ErrorKind::PermissionDenied => {
                    let line =
                        format!("only the replica's user and root may use {}", socket.display());
                    only(State::Unknown, line)
                }
                Some(_) => only(State::Critical, error.to_string()),
                None => only(
                    State::Unknown,
                    format!("{} is not a replica's socket: {error}", socket.display()),
                ),
            };
        }
    };
    let Verdict { health, summary, advice, .. } = verdict;
    let state = match health {
        Health::Good => State::Ok,
        Health::Warning => State::Warning,
        Health::Bad => State::Critical,
    };
    let mut advice = advice.into_iter();
    let first = advice.next().map(|advice| format!("; {advice}")).unwrap_or_default();
    let line = format!("{cluster}, replica {id}: {summary}{first}");
    Finding { state, line, more_advice: advice.collect() }
}

/// What follows a bar would be read as performance data.
fn plain(text: &str) -> String {
    printable(text).replace('|', "/")
}
