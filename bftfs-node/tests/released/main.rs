//! What releases wrote, sent and computed, compared with today's code.
//!
//! Each folder here that is named after a commit or a version holds the data of that release. It is
//! never edited. `recorder` makes the folder of a new release.
//!
//! Today's code has to:
//!
//! - `encodings.txt`: decode, encode, digest and sign each variant of the messages, calls and
//!   records alike
//! - `variants.txt`: keep the order of these enums, which may grow at the end
//! - `stream.txt`: give the same results and states for a stream of requests, at the release's
//!   level
//! - `files.txt`, `found.txt`, `cluster.toml`: read and verify a data directory, an archive and a
//!   proof, and write the same again
//!
//! Only the last release keeps the first two files, which include all earlier encodings, and only
//! its data is written again. Its stream has every operation and response, and every error but
//! EMLINK and ELOOP.
//!
//! A test must fail if a rule in `bftfs-proto/src/level/feature.rs` moves up or down by one level.
//! Where no stream or other test shows both sides, add one to
//! `bftfs-proto/fs/tests/fs/old_rules.rs`.

mod disk;
mod encodings;
mod library;
mod player;
mod recorder;
mod stream;
mod text;

use std::fs;
use std::path::{Path, PathBuf};

use bftfs_fs::LEVEL;

/// The releases, the oldest first.
const RELEASES: &[&str] = &["da18de4", "0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0"];

fn folder(release: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released").join(release)
}

fn releases() -> impl Iterator<Item = PathBuf> {
    RELEASES.iter().copied().map(folder)
}

/// Its encodings include those of all earlier releases.
fn newest() -> PathBuf {
    folder(RELEASES[RELEASES.len() - 1])
}

#[test]
fn messages_operations_and_records_keep_their_bytes() {
    encodings::check(&newest());
}

#[test]
fn every_variant_has_a_sample_and_keeps_its_place() {
    encodings::check_variants(&newest(), &recorder::enums());
}

#[test]
fn a_call_that_the_last_release_cannot_decode_has_a_higher_level() {
    let (enums, level) = (encodings::enums(&newest()), disk::cluster(&newest()).level());
    for (name, variant, call) in recorder::calls() {
        let is_known = enums.get(&name).is_some_and(|known| known.contains(&variant));
        assert!(
            is_known || (level + 1..=LEVEL).contains(&call.operation.level()),
            "replicas of level {level} refuse {name}::{variant}: give it level {LEVEL} in \
                 `Operation::level`"
        );
    }
}

/// No level protects mounts.
#[test]
fn mounts_of_the_last_release_know_every_error_and_file_type() {
    let (today, known) = (recorder::enums(), encodings::enums(&newest()));
    for name in ["Errno", "FileType"] {
        assert_eq!(today[name], known[name], "released mounts cannot decode a new {name}");
    }
}

#[test]
fn a_recorded_stream_gives_the_same_results_and_states() {
    releases().for_each(|release| stream::check(&release));
}

#[test]
fn the_stream_has_every_operation_and_response_and_most_errors() {
    stream::check_coverage(&newest());
}

#[test]
fn a_data_directory_and_its_archive_are_read() {
    releases().for_each(|release| disk::check_reading(&release));
}

#[test]
fn a_data_directory_is_written_with_the_same_bytes() {
    disk::check_writing(&newest());
}

/// With `BFTFS_RECORD=VERSION`, the recording is kept as the data of that release.
#[test]
fn the_recorder_records_once() {
    let scratch = tempfile::tempdir().unwrap();
    let named = std::env::var("BFTFS_RECORD").ok();
    let release = named.as_deref().map_or_else(|| scratch.path().join("new"), folder);
    recorder::record(&release).unwrap();
    encodings::check(&release);
    stream::check_coverage(&release);
    disk::check_reading(&release);

    let before = fs::read(release.join(disk::FILE)).unwrap();
    let refusal = recorder::record(&release).unwrap_err();
    assert!(refusal.contains("is never recorded again"), "{refusal}");
    assert!(fs::read(release.join(disk::FILE)).unwrap() == before, "the data is unchanged");
}
