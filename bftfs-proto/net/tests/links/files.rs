//! Cluster files, certificates and keys as editors save them.

use std::fs;
use std::path::Path;

use bftfs_certs::{Subject, cluster_path};
use bftfs_config::{ClusterFile, Identity};

use crate::support::{Dir, files};

/// Saves all files of alice anew, and loads them.
fn load_after(save: impl Fn(&str) -> Vec<u8>) -> [Result<(), String>; 3] {
    let dir = Dir::new(1);
    let ((certificate, key), file) =
        (files(dir.path(), &Subject::Client("alice".into())), dir.file());
    let resave = |path: &Path| fs::write(path, save(&fs::read_to_string(path).unwrap())).unwrap();
    let identity = || Identity::load(&certificate, &key).map(drop).map_err(|e| e.to_string());
    resave(&key);
    let with_key = identity();
    resave(&certificate);
    resave(&cluster_path(dir.path()));
    let loaded = ClusterFile::load(&file.path).map_err(|error| error.to_string());
    [with_key, identity(), loaded.map(|loaded| assert_eq!(loaded, file))]
}

#[test]
fn files_from_windows_load() {
    let notepad = |text: &str| format!("\u{feff}{}", text.replace('\n', "\r\n")).into_bytes();
    assert_eq!(load_after(notepad), [Ok(()), Ok(()), Ok(())]);
}

#[test]
fn utf_16_loads_with_its_mark_and_is_refused_without() {
    for bytes in [u16::to_le_bytes, u16::to_be_bytes] {
        let save = |text: &str| text.encode_utf16().flat_map(bytes).collect();
        assert_eq!(load_after(|text| save(&format!("\u{feff}{text}"))), [Ok(()), Ok(()), Ok(())]);
        for loaded in load_after(save) {
            assert!(loaded.unwrap_err().contains("line 1 is not in UTF-8"));
        }
    }
}

#[test]
fn a_wrong_cluster_file_gets_a_short_message() {
    let dir = Dir::new(1);
    let said = |path: &Path| ClusterFile::load(path).unwrap_err().to_string();
    assert!(said(Path::new("/dev/zero")).contains("it has more than 4194304 bytes"));
    let path = cluster_path(dir.path());
    fs::write(&path, b"version = 1\nname = \"M\xfcller\"\n").unwrap();
    assert!(said(&path).contains("line 2 is not in UTF-8"));
    fs::write(&path, format!("\x1b[2J{}", "x".repeat(1 << 20))).unwrap();
    assert!(said(&path).len() < 1000 && !said(&path).contains('\x1b'));
}
