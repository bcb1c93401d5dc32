//! The format of a directory follows the agreed level.

use bftfs_proto::level::cluster_id;

use super::*;
use crate::system::record::{self, Disks, Fate};

fn format_of(dir: &TempDir) -> u8 {
    fs::read(dir.path().join("identity")).unwrap()[8]
}

#[test]
fn a_new_directory_has_the_format_of_its_first_level_or_of_its_contents() {
    for (first, imported, format) in [(1, 1, 4), (2, 2, 4), (3, 1, 5), (2, 3, 5)] {
        let dir = TempDir::new().unwrap();
        let owner = Owner { cluster: cluster_id([7; 32], first), ..IDENTITY };
        format_with(
            &site(dir.path()),
            &owner,
            &options(),
            &[],
            Some(Fill { write: &mut |_| Ok(imported), cold: None }),
        )
        .unwrap();
        drop(open(&site(dir.path()), &owner, &options()).unwrap());
        assert_eq!(format_of(&dir), format, "level {first}, contents of level {imported}");
        assert_eq!(open_read_only(&site(dir.path()), &owner).unwrap().format, u32::from(format));
    }
}

#[test]
fn a_power_cut_while_the_format_rises_loses_nothing() {
    let dir = used();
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
