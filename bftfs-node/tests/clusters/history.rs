//! The snapshots, the schedule and the retained directory that clusters have from 0.3.0 on.

use std::fs;
use std::process::Command;

use bftfs_client::ClientHandle;
use bftfs_fs::{Errno, Operation, decode_outcome};
use bftfs_proto::client::How;

use crate::level4::Terms;
use crate::listing::{Ask, Seen, crc32};
use crate::{FROM_0_3_0, NODE, PATIENCE, Recorded, call, succeed};

/// Periods are in seconds. They do not pass while no replica runs.
const HISTORY: [&str; 5] = [
    "snapshot stored stays",
    "snapshot recent expires",
    "snapshot daily expires",
    "schedule daily 86400 8640000",
    "retained audit 221356800",
];
const RETAINED: [&str; 3] = ["./audit", "./audit/log", "./audit/frozen"];
/// These were made after the backup, and then closed.
const CLOSED: [&str; 3] = ["./audit/case", "./audit/case/file", "./audit/late"];

/// A mount gives the files of snapshots numbers of its own, and hides their set-ID bits.
fn comparable(line: &str) -> (&str, u32, &str) {
    let words: Vec<&str> = line.splitn(4, ' ').collect();
    (words[0], u32::from_str_radix(words[2], 8).unwrap() & 0o1777, words[3])
}

impl Recorded {
    pub(crate) fn has_history(&self) -> bool {
        self.path("snapshots.txt").exists()
    }

    pub(crate) fn see(&self, ask: Ask<'_>) -> Seen {
        let mut seen =
            if self.has_history() { Seen::with_history(ask) } else { Seen::through(ask) };
        seen.terms = self.has_level_4().then(|| Terms::through(ask, &seen));
        seen
    }

    /// The snapshot `recent` is only in the journals.
    pub(crate) fn assert_history(&self, seen: &Seen, has_journal: bool) {
        if !self.has_history() {
            return;
        }
        let mut history = HISTORY.to_vec();
        history.retain(|line| has_journal || !line.contains("recent"));
        assert_eq!(seen.history, history);
        let mut retained = RETAINED.to_vec();
        if let Some(terms) = &seen.terms {
            retained.push("./audit/draft");
            if has_journal && self.has_level_5() {
                retained.extend(CLOSED);
            }
            self.assert_terms(terms, has_journal);
        }
        assert_eq!(seen.retained.iter().map(|it| &it.0).collect::<Vec<_>>(), retained);
        self.assert_snapshots(&seen.snapshots, |line| has_journal || !line.starts_with("recent"));
    }

    /// Compares with these lines of the recorded listing.
    pub(crate) fn assert_snapshots(&self, actual: &[String], is_expected: impl Fn(&str) -> bool) {
        let listing = fs::read_to_string(self.path("snapshots.txt")).unwrap();
        let expected = listing.lines().filter(|line| is_expected(line));
        let actual: Vec<_> = actual.iter().map(|line| comparable(line)).collect();
        assert_eq!(actual, expected.map(comparable).collect::<Vec<_>>());
    }
}

/// Running replicas let the log grow, and nothing else.
pub(crate) fn assert_enforced(client: &ClientHandle, seen: &Seen) {
    let [parent, log, frozen] = [0, 1, 2].map(|index| seen.retained[index].1);
    let write = |ino, append| Operation::Write { ino, offset: 0, append, data: "line".into() };
    let unlink = Operation::Unlink { parent, name: "log".into(), keep: false };
    let errors = [unlink, write(log, false), write(frozen, true), write(log, true)].map(|change| {
        let result = client.call(call(change), How::Ordered, PATIENCE).unwrap();
        decode_outcome(&result).unwrap().err()
    });
    assert_eq!(errors, [Some(Errno::EPERM), Some(Errno::EPERM), Some(Errno::EPERM), None]);
}

#[test]
fn a_removed_file_is_extracted_from_a_snapshot_in_a_backup() {
    for cluster in FROM_0_3_0.map(Recorded::unpack) {
        assert_eq!(cluster.listing("./stored/removed"), [""; 0]);
        let extract = "backup extract backup /stored/removed --snapshot stored --to old \
                   --signed-by ca/cluster.toml";
        succeed(Command::new(NODE).args(extract.split(' ')).current_dir(cluster.path("")));
        let listing = fs::read_to_string(cluster.path("snapshots.txt")).unwrap();
        let line = listing.lines().find(|line| line.starts_with("stored/stored/removed ")).unwrap();
        let checksum = crc32(&fs::read(cluster.path("old/removed")).unwrap());
        assert!(line.ends_with(&format!(" {checksum}")), "{line}");
    }
}
