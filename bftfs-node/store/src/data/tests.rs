mod faulty_disk;
mod formats;

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use bftfs_state::Digest;
use tempfile::TempDir;

use super::*;
use crate::disk::{Blob, open_identity_for_tests};
use crate::journal::{Entry, Keep};
use crate::system::site;

const IDENTITY: Owner = Owner { cluster: Digest([7; 32]), replica: 2 };

fn options() -> DataOptions {
    DataOptions { segment_bytes: 64 << 10, ..DataOptions::new(SyncPolicy::Always) }
}

fn open_it(dir: &TempDir) -> Result<Opened, DataError> {
    open(&site(dir.path()), &IDENTITY, &options())
}

fn message(result: Result<Opened, DataError>) -> String {
    result.expect_err("it must be refused").to_string()
}

/// The data directory of a new replica.
fn new() -> TempDir {
    let dir = TempDir::new().unwrap();
    format(&site(dir.path()), &IDENTITY, &options(), &[]).unwrap();
    dir
}

/// A data directory with one record.
fn used() -> TempDir {
    let dir = new();
    let mut opened = open_it(&dir).unwrap();
    opened.journal.append(&[Entry { keep: Keep::Until(1), bytes: vec![1] }]).unwrap();
    dir
}

#[test]
fn an_older_copy_of_the_identity_does_not_end_encryption() {
    for is_encrypted in [false, true] {
        let (dir, name) = (new(), crate::layout::object::ObjectName::new(1, 2, b"", is_encrypted));
        fs::create_dir_all(dir.path().join("store/cold")).unwrap();
        fs::write(dir.path().join("store/cold").join(name.file("loose")), "").unwrap();
        open_it(&dir).unwrap();
        let identity = IdentityFile::read(&site(dir.path()).disk, &IDENTITY).unwrap();
        assert_eq!(identity.seal().encrypts, is_encrypted);
    }
}

fn patch(path: &Path, at: usize, byte: u8) {
    let mut bytes = fs::read(path).unwrap();
    bytes[at] = byte;
    fs::write(path, bytes).unwrap();
}

#[test]
fn a_directory_is_reopened_with_its_records() {
    let dir = new();
    let opened = open_it(&dir).unwrap();
    assert!(opened.records.is_empty() && opened.checkpoint.is_none());
    drop(opened);
    assert!(open_it(&dir).unwrap().records.is_empty());
    assert_eq!(open_it(&used()).unwrap().records, [vec![1]]);
}

#[test]
fn a_replica_without_its_data_does_not_start() {
    let dir = TempDir::new().unwrap();
    let refused = message(open_it(&dir));
    assert!(refused.contains("no data of replica 2") && refused.contains("recover"), "{refused}");
    let dir = used();
    fs::remove_file(dir.path().join("identity")).unwrap();
    assert!(message(open_it(&dir)).contains("it must not start as a new one"));
    let taken = format(&site(used().path()), &IDENTITY, &options(), &[]).unwrap_err().to_string();
    assert!(taken.contains("already"), "{taken}");
}

#[test]
fn a_directory_can_be_created_with_a_record() {
    let dir = TempDir::new().unwrap();
    let record = Entry { keep: Keep::Latest(4), bytes: vec![9] };
    format(&site(dir.path()), &IDENTITY, &options(), &[record]).unwrap();
    assert_eq!(open_it(&dir).unwrap().records, [vec![9]]);
}

#[test]
fn other_users_have_no_access() {
    let dir = TempDir::new().unwrap();
    let data = dir.path().join("above/data");
    format(&site(&data), &IDENTITY, &options(), &[]).unwrap();
    let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    assert_eq!(mode(&data), 0o700);
    // The permissions of directories made by earlier versions.
    let (journal, identity) = (data.join("journal"), data.join("identity"));
    for (path, lax) in [(&data, 0o755), (&journal, 0o755), (&identity, 0o644)] {
        fs::set_permissions(path, fs::Permissions::from_mode(lax)).unwrap();
    }
    open(&site(&data), &IDENTITY, &options()).unwrap();
    assert_eq!([&data, &journal, &identity].map(|path| mode(path)), [0o700, 0o700, 0o600]);
}

#[test]
fn two_processes_cannot_share_it() {
    let dir = used();
    let first = open_it(&dir).unwrap();
    assert!(message(open_it(&dir)).contains("in use by another process"));
    drop(first);
    assert!(open_it(&dir).is_ok());
}

#[test]
fn the_directory_of_another_replica_or_cluster_is_refused() {
    let dir = used();
    let other = Owner { replica: 1, ..IDENTITY };
    let refused = message(open(&site(dir.path()), &other, &options()));
    assert!(refused.contains("belongs to replica 2") && refused.contains("not to replica 1"));
    let other = Owner { cluster: Digest([8; 32]), ..IDENTITY };
    assert!(message(open(&site(dir.path()), &other, &options())).contains("cluster 0808"));
}

#[test]
fn other_formats_are_refused() {
    for format in [1, 2, 3, crate::FORMAT + 1] {
        let dir = used();
        let (payload, seal) = open_identity_for_tests(dir.path());
        let superblock = [7, 0, 0, 0];
        let other = |magic, seal, payload| Blob::encode_as(format, magic, seal, payload, 1 << 20);
        let files = [
            ("identity", other(b"bftfs-ID", &Seal::OPEN, &payload).unwrap()),
            ("store/superblock.0", other(b"bftfs-SB", &seal, &superblock).unwrap()),
            ("store/superblock.1", other(b"bftfs-SB", &seal, &superblock).unwrap()),
        ];
        for (file, bytes) in files {
            let path = dir.path().join(file);
            let whole = fs::read(&path).unwrap();
            fs::write(&path, bytes).unwrap();
            let before = crate::system::record::files(dir.path());
            let refused = message(open_it(&dir));
            let said = format!("has format {format}, this program knows formats 4 to 6");
            assert!(refused.contains(&said) && refused.contains("bftfs-node export"), "{refused}");
            assert_eq!(crate::system::record::files(dir.path()), before, "nothing is changed");
            fs::write(&path, whole).unwrap();
        }
        assert_eq!(open_it(&dir).unwrap().records, [vec![1]]);
    }
}

#[test]
fn the_directory_is_locked_and_not_a_file_in_it() {
    let dir = used();
    let first = open_it(&dir).unwrap();
    for name in ["lock", "kept"] {
        let _ = fs::remove_file(dir.path().join(name));
    }
    assert!(message(open_it(&dir)).contains("in use by another process"));
    drop(first);
}

#[test]
fn a_refused_journal_is_not_changed() {
    let dir = used();
    open_it(&dir).unwrap().journal.close().unwrap();
    patch(&dir.path().join("journal/0000000000.segment"), 160, 0xff);
    let before = crate::system::record::files(dir.path());
    assert!(message(open_it(&dir)).contains("damaged"));
    assert_eq!(crate::system::record::files(dir.path()), before);
}

#[test]
fn the_loss_of_any_part_is_detected() {
    for lost in ["identity", "journal", "store"] {
        let dir = used();
        let path = dir.path().join(lost);
        if path.is_dir() {
            fs::remove_dir_all(&path).unwrap();
        } else {
            fs::remove_file(&path).unwrap();
        }
        assert!(open_it(&dir).is_err(), "{lost}");
        // An empty directory in its place must not look new.
        if lost != "identity" {
            fs::create_dir(&path).unwrap();
            assert!(open_it(&dir).is_err(), "{lost}");
        }
    }
}

#[test]
fn a_damaged_identity_is_refused() {
    let dir = used();
    patch(&dir.path().join("identity"), 80, 0xff);
    assert!(message(open_it(&dir)).contains("damaged"));
}

#[test]
fn files_of_another_directory_are_refused() {
    let (dir, other) = (used(), used());
    for file in ["journal/0000000000.segment", "store/superblock.0"] {
        fs::copy(other.path().join(file), dir.path().join(file)).unwrap();
    }
    assert!(message(open_it(&dir)).contains("comes from another data directory"));
}

#[test]
fn an_interrupted_format_can_be_repeated() {
    let dir = new();
    fs::remove_file(dir.path().join("identity")).unwrap();
    fs::write(dir.path().join("identity.new"), [1, 2, 3]).unwrap();
    fs::write(dir.path().join("journal/0000000009.new"), [1, 2, 3]).unwrap();
    format(&site(dir.path()), &IDENTITY, &options(), &[]).unwrap();
    assert!(open_it(&dir).unwrap().records.is_empty());
}

#[test]
fn a_path_that_cannot_be_a_directory_is_named() {
    let refused = message(open(&site(Path::new("/dev/null/data")), &IDENTITY, &options()));
    assert!(refused.contains("/dev/null/data"), "{refused}");
}
