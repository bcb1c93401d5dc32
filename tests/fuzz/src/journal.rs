//! The journal on a disk that loses or alters data.

use bftfs_store::DataError;
use bftfs_store::journal::{Entry, Journal, Keep};

use crate::disk::{Disk, PAGE};
use crate::pick::Pick;

/// The records that were written to a journal.
#[derive(Default)]
struct Written {
    /// The records that must be kept until the journal is truncated at their number, which is their
    /// index plus one.
    numbered: Vec<Vec<u8>>,
    /// The latest record of each permanent kind.
    latest: [Option<Vec<u8>>; 3],
    truncated: usize,
}

/// Writes records with restarts, then damages the files. What is read must equal what was written,
/// from the oldest live record on and without a gap. Only the end may be missing, as after a torn
/// write.
pub fn run(data: &[u8]) {
    let (disk, mut pick) = (Disk::new(), Pick::new(data));
    if pick.rarely(16) {
        disk.forge_identity(pick.rest());
        let _ = disk.open();
        return;
    }
    let mut written = Written::default();
    let (mut journal, records) = open(&disk).expect("a new journal opens");
    written.check(&records, true);
    for _ in 0..pick.below(32) {
        match pick.byte() % 16 {
            0..=11 => written.append(&mut journal, &mut pick),
            12..=14 => written.truncate(&mut journal, &mut pick),
            _ => {
                drop(journal);
                let (again, records) = open(&disk).expect("an intact journal opens");
                written.check(&records, true);
                journal = again;
            }
        }
    }
    drop(journal);
    let mut intact = true;
    while !pick.is_empty() {
        disk.damage(if pick.rarely(32) { "." } else { "journal" }, &mut pick);
        intact = false;
    }
    let Ok((journal, records)) = open(&disk) else {
        assert!(!intact, "an intact journal opens");
        return;
    };
    written.check(&records, intact);
    continue_after(&disk, journal);
}

fn open(disk: &Disk) -> Result<(Journal, Vec<Vec<u8>>), DataError> {
    disk.open().map(|opened| (opened.journal, opened.records))
}

/// A journal that opens must keep all later records.
fn continue_after(disk: &Disk, mut journal: Journal) {
    let bytes = b"\xffone more".to_vec();
    let entry = Entry { keep: Keep::Until(u64::MAX), bytes: bytes.clone() };
    if journal.append(&[entry]).is_err() {
        return;
    }
    drop(journal);
    let (_, records) = open(disk).expect("an accepted journal opens again");
    assert_eq!(records.last(), Some(&bytes), "the last record is the one written last");
}

impl Written {
    fn append(&mut self, journal: &mut Journal, pick: &mut Pick<'_>) {
        let entries: Vec<Entry> = (0..1 + pick.below(4)).map(|_| self.entry(pick)).collect();
        journal.append(&entries).expect("the journal has room");
    }

    /// A record with unique contents.
    fn entry(&mut self, pick: &mut Pick<'_>) -> Entry {
        let most = if pick.rarely(4) { PAGE } else { 64 };
        let len = pick.index(most);
        if pick.rarely(4) {
            let kind = pick.byte() % 3;
            let mut bytes = vec![kind; 3 + len / 8];
            bytes[0] = 1;
            self.latest[usize::from(kind)] = Some(bytes.clone());
            return Entry { keep: Keep::Latest(kind), bytes };
        }
        let number = self.numbered.len() as u64 + 1;
        let mut bytes = [&[0], &number.to_le_bytes()[..]].concat();
        bytes.resize(9 + len, pick.byte());
        self.numbered.push(bytes.clone());
        Entry { keep: Keep::Until(number), bytes }
    }

    fn truncate(&mut self, journal: &mut Journal, pick: &mut Pick<'_>) {
        let upto = pick.index(self.numbered.len() + 1);
        self.truncated = self.truncated.max(upto);
        journal.truncate(upto as u64);
    }

    fn check(&self, records: &[Vec<u8>], whole: bool) {
        let of = |form: u8| records.iter().filter(move |record| record.first() == Some(&form));
        let numbered: Vec<&Vec<u8>> = of(0).collect();
        let first = numbered.first().map(|record| number(record) - 1);
        let from = first.unwrap_or(self.numbered.len());
        let to = from + numbered.len();
        assert!(self.numbered.get(from..to).is_some_and(|w| w.iter().eq(numbered)), "no gap");
        assert!(
            from <= self.truncated || (first.is_none() && !whole),
            "all live records are there"
        );
        assert!(to == self.numbered.len() || !whole, "nothing is missing at the end");
        for (kind, last) in (0..).zip(&self.latest) {
            let found = of(1).rfind(|record| record[1] == kind);
            assert!(found == last.as_ref() || !whole, "the latest record of each kind is there");
        }
    }
}

fn number(record: &[u8]) -> usize {
    let number = record.get(1..).and_then(<[u8]>::first_chunk);
    usize::try_from(u64::from_le_bytes(*number.expect("only written records are read")))
        .unwrap_or(0)
}
