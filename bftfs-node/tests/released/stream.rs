//! A stream of requests, with the results, nudges and digests of the state that a release gave.
//!
//! The digests cover every record of the session table and of the file service's tree.

use std::collections::BTreeSet;
use std::path::Path;

use bftfs_fs::{Call, LEVEL, decode_outcome};
use bftfs_proto::message::Body;

use crate::player::{self, Player};
use crate::text::{self, Entry, unhex};
use crate::{disk, encodings};

pub(crate) const FILE: &str = "stream.txt";

/// The stream reaches all errors but these. They need 65,000 links and 4096 nested directories.
const UNREACHED: [&str; 2] = ["EMLINK", "ELOOP"];
/// The tables of the file service are numbered from 1 to this, at each level from 1 on.
const TABLES: [u8; LEVEL as usize] = [24, 27, 34, 38, 38, 38];
/// No table has this number.
const NO_TABLE: u8 = 36;

const RULE: &str = "What replicas execute must stay as released, down to an error number: old and \
                    new replicas would compute different states, and their cluster would stop. \
                    What changes execution waits for a level (docs/decisions/0019-levels.md).";

pub(crate) fn check(release: &Path) {
    let mut player = Player::new();
    for step in text::read(&release.join(FILE)) {
        let actual = player.play(&step);
        if let Some((at, expected, actual)) = step.difference(&actual) {
            panic!(
                "{}: the first step that differs, in the scene \"{}\":\n{}\n{}\
                 expected: {}\nactual:   {}\n{RULE}",
                step.place,
                step.heading,
                step.head,
                requests(&step, at),
                explain(expected),
                explain(actual)
            );
        }
    }
    let last = TABLES[disk::cluster(release).level() as usize - 1];
    let missing: Vec<u8> =
        (1..=last).filter(|table| *table != NO_TABLE && !player.tables.contains(table)).collect();
    assert!(missing.is_empty(), "the stream makes no record in the tables {missing:?}");
}

/// The request with this index, or all of them if a nudge or the state differs.
fn requests(step: &Entry, at: usize) -> String {
    let show = |line: &String| match player::request(line).body {
        Body::Operation(.., bytes) => format!("  {line}\n    {:?}\n", Call::decode(&bytes)),
        Body::Open(..) | Body::Close(..) => format!("  {line}\n"),
    };
    step.given.get(at).map_or_else(|| step.given.iter().map(show).collect(), show)
}

/// A line, and its result decoded.
fn explain(line: &str) -> String {
    match line.rsplit_once(' ').filter(|_| line.contains(" ok ")) {
        Some((_, bytes)) => format!("{line}\n    {:?}", decode_outcome(&unhex(bytes).into())),
        None => line.to_owned(),
    }
}

/// The variants of the release that the stream has.
pub(crate) fn check_coverage(release: &Path) {
    let steps = text::read(&release.join(FILE));
    // Names are the last word but one, after a word that tells what they are.
    let named = |line: &str| {
        let mut words = line.rsplit(' ').skip(1).map(str::to_owned);
        words.next().zip(words.next())
    };
    let results = || steps.iter().flat_map(|step| &step.expected).filter_map(|line| named(line));
    let of = |kind: &str| results().filter(|it| it.1 == kind).map(|it| it.0).collect();
    let calls = steps.iter().flat_map(|step| {
        let executed = step.given.iter().zip(&step.expected).filter(|it| it.1.contains(" ok "));
        executed.filter_map(|(call, _)| Some(named(call)?.0))
    });
    let enums = encodings::enums(release);
    let missing = |name: &str, found: BTreeSet<String>| -> Vec<&str> {
        enums[name].iter().filter(|variant| !found.contains(*variant)).map(String::as_str).collect()
    };
    assert_eq!(missing("Operation", calls.collect()), [""; 0], "operations that never succeed");
    assert_eq!(missing("Response", of("ok")), [""; 0], "responses that are never given");
    assert_eq!(missing("Errno", of("error")), UNREACHED, "errors that are never given");
    assert_eq!(missing("Answer", of("answer")), ["Result", "Read"], "these are shown as outcomes");
}
