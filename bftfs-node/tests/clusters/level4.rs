//! What clusters have from 0.4.0 on: authors, reservations, options, holds, a log, several
//! requests, a receipt, and marks of lost blocks.

use std::fs;
use std::process::Command;
use std::time::{Duration, UNIX_EPOCH};

use bftfs_config::ClusterFile;
use bftfs_fs::approvals::Ending;
use bftfs_fs::history::{AuthorRun, HistoryChange, HistoryQuestion, RETENTION_XATTR};
use bftfs_fs::{AdminLogEntry, Operation, Response};
use bftfs_proto::Digest;
use bftfs_proto::types::ClientId;
use serde_json::{Value, json};

use crate::listing::{Ask, Seen};
use crate::{NODE, Recorded, succeed};

const FROM_0_4_0: [&str; 3] = ["0.4.0", "0.5.0", "0.6.0"];
const CHECKER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../scripts/bftfs-check-receipt");

/// What an administrator sees of these.
#[derive(Default)]
pub(crate) struct Terms {
    /// As `admin authors` prints them, without the names of clients.
    authors: Vec<String>,
    reservations: Vec<Value>,
    /// Those that are left for single clients. From level 5, statfs shows them to others as used.
    pub(crate) reserved_inodes: u64,
    options: Vec<(bool, u64)>,
    holds: Vec<String>,
    /// The files that have a grace, even if its time has passed.
    drafts: Vec<String>,
    log: Vec<AdminLogEntry>,
}

impl Terms {
    pub(crate) fn through(ask: Ask<'_>, seen: &Seen) -> Self {
        let question = |question| ask(Operation::AskHistory(question));
        let Response::Retention(retention) = question(HistoryQuestion::Retention) else {
            panic!("retention")
        };
        let Response::Reservations(reserved) = question(HistoryQuestion::Reservations) else {
            panic!("reservations")
        };
        let Response::AdminLog { entries, .. } = ask(Operation::AdminLog { after: 0 }) else {
            panic!("log")
        };
        let mut terms = Self {
            reservations: reserved.iter().map(|it| json!([it.client, it.set, it.left])).collect(),
            reserved_inodes: reserved
                .iter()
                .filter_map(|it| it.client.map(|_| it.left.inodes.cast_unsigned()))
                .sum(),
            options: retention
                .terms
                .iter()
                .map(|(_, it)| (it.is_append_only, it.grace_secs))
                .collect(),
            holds: retention.holds.iter().map(|it| it.path.escape_ascii().to_string()).collect(),
            log: entries,
            ..Self::default()
        };
        let mut files = seen.retained.clone();
        files.sort();
        for (path, ino) in files {
            let runs = question(HistoryQuestion::Authors { ino, snapshot: None, skip: 0 });
            let Response::Authors(runs) = runs else { panic!("{runs:?}") };
            terms.authors.extend(runs.iter().map(|run| line(&path[1..], run)));
            let told = ask(Operation::Getxattr { ino, name: RETENTION_XATTR.into() });
            let Response::Data(told) = told else { panic!("{told:?}") };
            if String::from_utf8_lossy(&told.to_bytes()).contains("grace=") {
                terms.drafts.push(path);
            }
        }
        terms
    }
}

fn line(path: &str, run: &AuthorRun) -> String {
    let &AuthorRun { start, end, is_made, client, key, uid, time, .. } = run;
    let action = if is_made { "made" } else { "wrote" };
    let key = key.map_or_else(|| "-".to_owned(), |key| Digest(key.0).to_string());
    let time = UNIX_EPOCH + Duration::new(time.sec.unsigned_abs(), time.nsec);
    let time = humantime::format_rfc3339_nanos(time);
    format!("{path} {start} {end} {action} {} {key} {uid} {time}", client.0)
}

impl Recorded {
    pub(crate) fn has_level_4(&self) -> bool {
        self.path("answers").exists()
    }

    fn text(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    /// A list in what a command of the release printed.
    fn answer(&self, when: &str, command: &str, list: &str) -> Vec<Value> {
        let text = self.text(&format!("answers/{when}/{command}.json"));
        serde_json::from_str::<Value>(&text).unwrap()[list].as_array().unwrap().clone()
    }

    /// The hold of the log and its second line are only in the journals.
    pub(crate) fn assert_terms(&self, terms: &Terms, has_journal: bool) {
        let when = if has_journal { "recent" } else { "stored" };
        let authors = self.text(&format!("answers/{when}/authors.txt"));
        let authors: Vec<_> = authors.lines().map(|it| it.rsplit_once(' ').unwrap().0).collect();
        assert_eq!(terms.authors, authors);
        let reserved = self.answer(when, "reservations", "reservations");
        let reserved = reserved.iter().map(|it| json!([it["client"], it["set"], it["left"]]));
        assert_eq!(terms.reservations, reserved.collect::<Vec<_>>());
        assert_eq!(terms.options, [(true, 30 * 24 * 3600)]);
        assert_eq!(terms.holds, ["audit/log", "audit/frozen"][usize::from(!has_journal)..]);
    }

    fn assert_log(&self, log: &[AdminLogEntry], when: &str) {
        let actual: Vec<_> = log.iter().map(|it| json!([it.number, it.asked_by])).collect();
        let expected = self.answer(when, "log", "entries");
        let expected = expected.iter().map(|it| json!([it["number"], it["asked_by"]["id"]]));
        assert_eq!(actual, expected.collect::<Vec<_>>());
    }

    /// A restore ends every grace, and is added to the log.
    pub(crate) fn assert_restored_terms(&self, terms: &Terms) {
        assert_eq!(terms.drafts, [""; 0]);
        self.assert_log(before_restore(&terms.log), "stored");
    }

    /// Running replicas keep the grace, the closings and the log. Today's program derives the same
    /// receipt, so organisations with different releases can sign together.
    pub(crate) fn assert_running_terms(&self, terms: &Terms) {
        assert_eq!(terms.drafts, ["./audit/draft"]);
        self.assert_log(&terms.log, "recent");
        let derive = "admin receipt recent /audit --out again --cluster ca/cluster.toml \
                      --dir ca/client-admin";
        succeed(Command::new(NODE).args(derive.split(' ')).current_dir(self.path("")));
        for part in ["entries", "SHA256SUMS", "authors", "statement"] {
            assert_eq!(self.text(&format!("again/{part}")), self.text(&format!("receipt/{part}")));
        }
    }
}

/// A log without the new administrators and its last entry, which has to be that of a restore.
pub(crate) fn before_restore(log: &[AdminLogEntry]) -> &[AdminLogEntry] {
    let (last, earlier) = log.split_last().unwrap();
    assert!(
        matches!(last.change, Operation::ChangeHistory(HistoryChange::Restored { .. })),
        "{last:?}"
    );
    &earlier[..earlier.iter().position(|it| it.asked_by == ClientId(0)).unwrap()]
}

/// In the backup of the joint cluster, one request was replaced and two wait.
pub(crate) fn assert_ended_requests(ask: Ask<'_>) {
    let all = ask(Operation::AskHistory(HistoryQuestion::Requests));
    let Response::AllRequests { ended, .. } = all else { panic!("{all:?}") };
    let endings: Vec<_> = ended.iter().map(|it| it.ending).collect();
    assert_eq!(endings, [Ending::Replaced, Ending::Restored, Ending::Restored]);
}

#[test]
fn the_receipt_of_a_release_proves_its_files_and_no_others() {
    FROM_0_4_0.map(Recorded::unpack).iter().for_each(check_receipt);
}

fn check_receipt(cluster: &Recorded) {
    let id = ClusterFile::load(&cluster.path("ca/cluster.toml")).unwrap().id.to_string();
    let mut check = Command::new(CHECKER);
    check.args(["signers", "1", &id, "receipt", "copy"]).current_dir(cluster.path(""));
    succeed(&mut check);
    fs::write(cluster.path("copy/log"), "First\n").unwrap();
    let output = check.output().unwrap();
    assert!(output.stdout.starts_with(b"REFUSED: other contents"), "{output:?}");
}

#[test]
fn what_a_release_marked_stays_lost_and_is_no_damage() {
    FROM_0_4_0.map(Recorded::unpack).iter().for_each(check_marks);
}

fn check_marks(cluster: &Recorded) {
    cluster.found_again();
    succeed(&mut cluster.import("salvaged.archive", "new"));
    succeed(&mut cluster.node("verify", 0, "new"));
    let output = cluster.node("lost", 0, "new").arg("--json").output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    let said: Value = serde_json::from_slice(&output.stdout).unwrap();
    let is_attribute = |it: &&Value| it["lost_attributes"] == json!(["user.long"]);
    let (attributes, lost): (Vec<_>, Vec<_>) =
        said["lost"].as_array().unwrap().iter().partition(is_attribute);
    let paths: Vec<_> = attributes.iter().map(|it| it["path"].as_str().unwrap()).collect();
    assert_eq!(paths, ["/stored/a/0"][..usize::from(cluster.has_level_5())], "{said}");
    let is_the_block =
        |it: &&Value| it["path"] == "/stored/changed" && it["lost_bytes"] == 32 << 10;
    assert!(lost.iter().all(is_the_block), "{said}");
    assert!(lost.iter().any(|it| it["live"] == true), "{said}");
    assert!(lost.iter().any(|it| it["snapshots"][0] == "stored"), "{said}");
}
