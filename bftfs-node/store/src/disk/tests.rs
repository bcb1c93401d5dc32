//! Direct and vectored writes, and reads into new memory.

use std::io;
use std::path::Path;

use tempfile::TempDir;

use super::*;
use crate::device::OpenMode;
use crate::options::SyncPolicy;
use crate::system;
use crate::system::record::{self, DiskFailure, Refusal};

/// A tmpfs ignores `O_DIRECT`, or refuses it before Linux 6.6.
const ON_DISK: &str = "/var/tmp";

/// Writes long and short runs of pages over each other, and reads the file after each. Returns how
/// many direct writes were tried.
fn overwrite(durability: SyncPolicy, refusal: Option<Refusal>) -> u64 {
    let dir = TempDir::new_in(ON_DISK).unwrap();
    record::refuse_direct(dir.path(), refusal);
    let disk = system::disk(dir.path()).with(durability);
    let file = disk.create("file").unwrap();
    let (mut direct, mut buffer) = (disk.direct(&file), AlignedBuffer::default());
    let mut expected = Vec::new();
    for (fill, (first, count)) in (1..).zip([(0, 4), (3, 1), (2, 40), (5, 1), (0, 8)]) {
        let (at, pages) = (first * ALIGNMENT, buffer.get(count * ALIGNMENT));
        pages.fill(fill);
        disk.write_pages(&file, &mut direct, pages, at as u64).unwrap();
        expected.resize(expected.len().max(at + pages.len()), 0);
        expected[at..at + pages.len()].fill(fill);
        assert!(file.read_all().unwrap() == expected, "write {fill}");
    }
    let tried = record::direct_writes(dir.path());
    record::forget(dir.path());
    tried
}

#[test]
fn long_synced_writes_are_direct_until_one_is_refused() {
    let probe = tempfile::NamedTempFile::new_in(ON_DISK).unwrap();
    let possible =
        u64::from(system::disk(probe.path()).device().open(probe.path(), OpenMode::Direct).is_ok());
    assert_eq!(overwrite(SyncPolicy::Always, None), 3 * possible);
    assert_eq!(overwrite(SyncPolicy::Always, Some(Refusal::AtWrite)), possible);
    assert_eq!(overwrite(SyncPolicy::Always, Some(Refusal::AtOpen)), 0);
    assert_eq!(overwrite(SyncPolicy::AtStop, None), 0);
}

#[test]
fn uncached_appends_begin_and_end_anywhere_in_a_page() {
    let dir = TempDir::new_in(ON_DISK).unwrap();
    let disk = system::disk(dir.path());
    let file = disk.create("file").unwrap();
    let (mut direct, mut buffer) = (disk.direct(&file), AlignedBuffer::default());
    let (mut expected, mut dice) = (Vec::new(), fastrand::Rng::with_seed(1));
    for more in [0, 1, ALIGNMENT - 2, 1, 48, 0] {
        let mut bytes = vec![0; 8 * ALIGNMENT + more];
        dice.fill(&mut bytes);
        let (parts, at) = (Vec::from_iter(bytes.chunks(5000)), expected.len() as u64);
        disk.write_uncached(&file, &mut direct, &mut buffer, &parts, at).unwrap();
        expected.extend(bytes);
        assert!(file.read_all().unwrap() == expected, "at {at}");
    }
}

#[test]
fn a_failed_direct_write_is_not_repeated() {
    let dir = TempDir::new_in(ON_DISK).unwrap();
    let disk = system::disk(dir.path()).with(SyncPolicy::Always);
    let (file, mut buffer) = (disk.create("file").unwrap(), AlignedBuffer::default());
    record::fail_after(dir.path(), 0, DiskFailure::Once(3));
    let result = disk.write_pages(&file, &mut disk.direct(&file), buffer.get(1 << 16), 0);
    record::forget(dir.path());
    assert!(result.unwrap_err().to_string().contains("EIO"));
}

#[test]
fn more_parts_than_one_call_takes_are_written_and_read_back() {
    let dir = TempDir::new().unwrap();
    let disk = system::disk(dir.path()).with(SyncPolicy::AtStop);
    let file = disk.create("file").unwrap();
    let parts: Vec<&[u8]> = (0..=3500).map(|n| &b"abcdefg"[..n % 7]).collect();
    file.write_parts(&parts, 5).unwrap();
    let whole = parts.concat();
    assert_eq!(file.read_vec(whole.len(), 5).unwrap(), whole);
    assert_eq!(file.read_vec(0, 5).unwrap(), b"");
    assert_eq!(file.read_vec(whole.len(), 6).unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
}

/// Reads the payload of `identity` and derives the seal from it.
pub(crate) fn open_identity_for_tests(path: &Path) -> (Vec<u8>, Seal) {
    let kept = IdentityFile::read_copy(&system::disk(path), "identity").unwrap();
    (postcard::to_vec(&kept).unwrap(), Seal::new(&kept.secret))
}
