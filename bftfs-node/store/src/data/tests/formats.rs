//! The format of a directory.

use super::*;
use crate::system::record::{self, Disks, Fate};

fn format_of(dir: &TempDir) -> u8 {
    fs::read(dir.path().join("identity")).unwrap()[8]
}

fn of_format_4() -> TempDir {
    let dir = used();
    let disk = site(dir.path()).disk;
    let found = IdentityFile::read(&disk, &IDENTITY).unwrap();
    assert_eq!(found.format, 5);
    IdentityFile { format: 4, ..found }.write(&disk).unwrap();
    dir
}

#[test]
fn an_old_directory_keeps_its_format_until_a_replica_opens_it() {
    let dir = of_format_4();
    assert_eq!(open_read_only(&site(dir.path()), &IDENTITY).unwrap().format, 4);
    assert_eq!(format_of(&dir), 4);
    assert_eq!(open_it(&dir).unwrap().records, [vec![1]]);
    assert_eq!(format_of(&dir), 5);
}

#[test]
fn a_power_cut_while_the_format_rises_loses_nothing() {
    let dir = of_format_4();
    let mut disks = Disks::of(dir.path());
    record::start(dir.path());
    IdentityFile::raise(&site(dir.path()).disk, &IDENTITY, 5).unwrap();
    let changes = record::take(dir.path());
    assert!(changes.len() >= 5, "{changes:?}");
    for (done, change) in (1..).zip(&changes) {
        disks.apply(change);
        for fate in [Fate::Lost, Fate::Kept].into_iter().chain((0..8).map(Fate::Torn)) {
            let after = record::memory();
            disks.restore(after.path(), fate);
            assert!(done < changes.len() || format_of(&after) == 5, "it is durable in the end");
            assert!(!after.path().join(UNFINISHED).exists(), "that would let the store be removed");
            for format in [5, 4] {
                IdentityFile::raise(&site(after.path()).disk, &IDENTITY, format).unwrap();
                assert_eq!(format_of(&after), 5);
            }
            assert_eq!(open_it(&after).unwrap().records, [vec![1]]);
        }
    }
}
