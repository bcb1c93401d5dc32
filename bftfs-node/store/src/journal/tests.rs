//! Compares the journal with a model of the acknowledged records, with crashes at every change of a
//! file.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use bftfs_state::Digest;
use tempfile::TempDir;

use super::segment::PAGE;
use super::*;
use crate::system::record::{self, DiskChange, Disks, Fate};
use crate::system::site;
use crate::{Owner, SyncPolicy, data};

const IDENTITY: Owner = Owner { cluster: Digest([1; 32]), replica: 0 };

fn options() -> DataOptions {
    DataOptions {
        segment_bytes: 16 * PAGE as u64,
        journal_bytes: 64 * 16 * PAGE as u64,
        ..DataOptions::new(SyncPolicy::AtStop)
    }
}

fn open(dir: &Path) -> Result<(Journal, Vec<Vec<u8>>), DataError> {
    data::open_or_format(&site(dir), &IDENTITY, &options())
        .map(|opened| (opened.journal, opened.records))
}

/// A record with number `id` and `len` additional bytes, to be kept until truncation at `id`.
pub(crate) fn entry(id: u64, len: usize) -> Entry {
    let mut bytes = id.to_le_bytes().to_vec();
    // The fill byte depends on the id, so that a stale record is not mistaken for this one.
    bytes.resize(8 + len, id.to_le_bytes()[0]);
    Entry { keep: Keep::Until(id), bytes }
}

pub(crate) fn latest(kind: u8, id: u64) -> Entry {
    Entry { keep: Keep::Latest(kind), ..entry(id, 20) }
}

fn id(record: &[u8]) -> u64 {
    u64::from_le_bytes(*record.first_chunk().unwrap())
}

/// The contents of all segments.
type Image = BTreeMap<PathBuf, Vec<u8>>;

fn image(dir: &Path) -> Image {
    let mut image = record::files(&dir.join("journal"));
    // An unfinished spare segment is not part of the journal.
    image.retain(|path, _| path.extension().unwrap() == "segment");
    image
}

/// Replaces the segments with those of the image.
fn restore(dir: &Path, image: &Image) {
    for entry in fs::read_dir(dir.join("journal")).unwrap() {
        fs::remove_file(entry.unwrap().path()).unwrap();
    }
    for (path, bytes) in image {
        fs::write(dir.join("journal").join(path.file_name().unwrap()), bytes).unwrap();
    }
}

/// Copies the directory without its segments.
fn copy_of(dir: &Path) -> TempDir {
    let copy = TempDir::new().unwrap();
    for name in ["identity", "kept", "store/superblock.0", "store/superblock.1"] {
        let to = copy.path().join(name);
        fs::create_dir_all(to.parent().unwrap()).unwrap();
        fs::copy(dir.join(name), to).unwrap();
    }
    fs::create_dir(copy.path().join("journal")).unwrap();
    copy
}

/// The acknowledged records that were not truncated, and the group that is being written.
#[derive(Clone, Debug, Default)]
pub(crate) struct Model {
    kept: Vec<Entry>,
    pub(crate) pending: Vec<Entry>,
    pub(crate) truncated: u64,
}

impl Model {
    /// A group that was being written at a crash must stay if the next start finds it, and must
    /// never appear otherwise.
    pub(crate) fn adopt(&mut self, records: &[Vec<u8>]) {
        self.check(records);
        self.pending.retain(|entry| records.contains(&entry.bytes));
        self.acknowledge();
    }

    pub(crate) fn acknowledge(&mut self) {
        self.kept.append(&mut self.pending);
        let kinds: BTreeMap<u8, u64> = self
            .kept
            .iter()
            .filter_map(|entry| match entry.keep {
                Keep::Latest(kind) => Some((kind, id(&entry.bytes))),
                Keep::Until(_) => None,
            })
            .collect();
        let truncated = self.truncated;
        self.kept.retain(|entry| match entry.keep {
            Keep::Until(number) => number > truncated,
            Keep::Latest(kind) => kinds[&kind] == id(&entry.bytes),
        });
    }

    /// Checks that all acknowledged records are there, in order, and no others than were written.
    pub(crate) fn check(&self, records: &[Vec<u8>]) {
        let mut rest = records.iter();
        let mut last = BTreeMap::new();
        for entry in &self.kept {
            match entry.keep {
                Keep::Until(_) => assert!(
                    rest.any(|record| *record == entry.bytes),
                    "record {} is lost",
                    id(&entry.bytes)
                ),
                Keep::Latest(kind) => {
                    last.insert(kind, entry);
                }
            }
        }
        for entry in last.values() {
            assert!(records.contains(&entry.bytes), "record {} is lost", id(&entry.bytes));
        }
        let known = self.kept.iter().chain(&self.pending).map(|entry| id(&entry.bytes)).max();
        let newest = known.unwrap_or_default().max(self.truncated);
        assert!(records.iter().all(|record| id(record) <= newest), "made up");
    }
}

/// Appends of many sizes with truncations in between, so that segments are reused.
fn script() -> Vec<(Vec<Entry>, Option<u64>)> {
    let lens = [10, 5000, 0, 9000, 300, 20000, 4096 - 142, 4096 - 143, 1];
    let mut id = 0;
    (0..40_usize)
        .map(|step| {
            let mut entries = Vec::new();
            for part in 0..=step % 3 {
                id += 1;
                entries.push(entry(id, lens[(step + part) % lens.len()]));
            }
            if step % 5 == 0 {
                id += 1;
                entries.push(latest(u8::from(step % 2 == 0), id));
            }
            (entries, (step % 6 == 5).then(|| id - 4))
        })
        .collect()
}

#[test]
fn a_purge_deletes_each_old_segment_but_only_when_it_is_free() {
    let dir = TempDir::new().unwrap();
    let (mut journal, _) = open(dir.path()).unwrap();
    for id in 1..=40 {
        journal.append(&[entry(id, 9000), latest(0, 100)]).unwrap();
        journal.truncate(id.saturating_sub(5));
    }
    let (old, purged) = (image(dir.path()), journal.purged());
    journal.purge();
    while journal.spare.as_ref().unwrap().is_ready().is_none() {
        std::thread::yield_now();
    }
    for (id, upto, is_purged) in [(41, 39, false), (42, 40, false), (43, 40, true)] {
        journal.append(&[entry(id, 10)]).unwrap();
        assert_eq!(purged.load(Ordering::SeqCst), u64::from(is_purged), "{id}");
        assert_eq!(image(dir.path()).keys().all(|it| !old.contains_key(it)), is_purged, "{id}");
        journal.truncate(upto);
    }
    drop(journal);
    let ids = Vec::from_iter(open(dir.path()).unwrap().1.iter().map(|record| id(record)));
    assert_eq!(ids, [100, 41, 42, 43]);
}

#[test]
fn a_purge_takes_no_room_that_the_disk_lacks() {
    let dir = TempDir::new().unwrap();
    let (mut journal, _) = open(dir.path()).unwrap();
    journal.append(&[entry(1, 10)]).unwrap();
    let (segment_bytes, next_id) = (journal.options.segment_bytes, journal.next_id);
    journal.options.segment_bytes = 1 << 60;
    journal.purge();
    journal.options.segment_bytes = segment_bytes;
    journal.append(&[entry(2, 10)]).unwrap();
    journal.truncate(2);
    assert!(journal.next_id == next_id && !journal.current.is_doomed);
    assert_eq!(journal.purged().load(Ordering::SeqCst), 0);
}

#[test]
fn a_crash_at_any_change_loses_no_acknowledged_record() {
    let options = DataOptions { durability: SyncPolicy::Always, ..options() };
    let (dir, copy) = (record::memory(), record::memory());
    data::format(&site(dir.path()), &IDENTITY, &options, &[]).unwrap();
    let mut disks = Disks::of(dir.path());
    record::start(dir.path());
    let mut journal = data::open(&site(dir.path()), &IDENTITY, &options).unwrap().journal;
    let (mut models, mut model) = (vec![Model::default()], Model::default());
    for (step, (entries, truncate)) in (1..).zip(script()) {
        model.pending.clone_from(&entries);
        models.push(model.clone());
        record::mark(dir.path(), step, false);
        journal.append(&entries).unwrap();
        model.acknowledge();
        models.push(model.clone());
        record::mark(dir.path(), step, true);
        if let Some(upto) = truncate {
            journal.truncate(upto);
            model.truncated = upto;
            model.acknowledge();
        }
        if step % 7 == 0 {
            journal.mark_durable().unwrap();
        }
        if step == 27 {
            journal.purge();
        }
    }
    assert!(
        journal.next_id > 3 && journal.size() < 8 * options.segment_bytes,
        "segments are reused"
    );
    let (mut at, mut crashes) = (0, 0_u64);
    for change in record::take(dir.path()) {
        disks.apply(&change);
        if let DiskChange::Mark(step, done) = change {
            at = usize::try_from(2 * step).unwrap() - usize::from(!done);
        }
        for fate in [Fate::Lost, Fate::Kept, Fate::Torn(crashes), Fate::Torn(!crashes)] {
            disks.restore(copy.path(), fate);
            let mut opened = data::open(&site(copy.path()), &IDENTITY, &options)
                .unwrap_or_else(|error| panic!("{fate:?} after {change:?}: {error}"));
            models[at].check(&opened.records);
            crashes += 1;
            if crashes % 5 > 0 {
                continue;
            }
            // The journal must continue after the crash, and survive another restart.
            opened.journal.append(&[entry(u64::MAX, 5)]).unwrap();
            drop((opened.journal, opened.store));
            let again = data::open(&site(copy.path()), &IDENTITY, &options).unwrap().records;
            assert_eq!(again.last().map(|record| id(record)), Some(u64::MAX));
            assert!(
                again.starts_with(&opened.records),
                "the second restart finds the same records"
            );
        }
    }
    assert!(crashes > 700, "{crashes} crashes");
}

#[test]
fn damage_is_never_mistaken_for_a_crash() {
    for rested in [false, true] {
        let dir = TempDir::new().unwrap();
        let (mut journal, _) = open(dir.path()).unwrap();
        for id in 1..=30 {
            let len = 3000 + 100 * (usize::try_from(id).unwrap() % 20);
            journal.append(&[entry(id, len)]).unwrap();
        }
        if rested {
            journal.mark_durable().unwrap();
        }
        drop(journal);
        let (whole, copy) = (image(dir.path()), copy_of(dir.path()));
        let kept = fs::read(dir.path().join("kept")).unwrap();
        let (_, records) = open(dir.path()).unwrap();
        assert_eq!(records.len(), 30);
        let (mut refused, mut cut) = (0, 0);
        for (path, bytes) in &whole {
            for at in (0..bytes.len()).step_by(331).chain((0..bytes.len()).step_by(PAGE)) {
                let mut damaged = whole.clone();
                damaged.get_mut(path).unwrap()[at] ^= 0x10;
                restore(copy.path(), &damaged);
                fs::write(copy.path().join("kept"), &kept).unwrap();
                match open(copy.path()) {
                    Err(DataError::Damaged { .. }) => refused += 1,
                    Err(error) => panic!("{error}"),
                    Ok((_, found)) if found == records => {}
                    Ok((_, found)) => {
                        assert_eq!(
                            found,
                            records[..29],
                            "only the last group can look like a torn write"
                        );
                        cut += 1;
                    }
                }
            }
        }
        assert!(refused > 200, "{refused} refused");
        assert_eq!(
            cut > 5,
            !rested,
            "{cut} cut: after `mark_durable` nothing looks like a torn write"
        );
    }
}

#[test]
fn damage_to_all_of_the_last_groups_is_detected() {
    let dir = TempDir::new().unwrap();
    let (mut journal, _) = open(dir.path()).unwrap();
    (1..=40).for_each(|id| journal.append(&[entry(id, 2000)]).unwrap());
    journal.mark_durable().unwrap();
    drop(journal);
    let whole = image(dir.path());
    // Damages the records of each group, not the headers.
    let mut damaged = whole.clone();
    for page in damaged.values_mut().flat_map(|bytes| bytes.chunks_mut(PAGE)) {
        if group::starts(page) && u64::from_le_bytes(*page[16..].first_chunk().unwrap()) > 20 {
            page[1000] ^= 1;
        }
    }
    restore(dir.path(), &damaged);
    let refused = open(dir.path()).map(drop).unwrap_err().to_string();
    assert!(refused.contains("group 21 was durable and cannot be read"), "{refused}");
}

#[test]
fn a_lost_segment_is_detected() {
    let dir = TempDir::new().unwrap();
    let (mut journal, _) = open(dir.path()).unwrap();
    for id in 1..=60 {
        journal.append(&[entry(id, 4000)]).unwrap();
    }
    drop(journal);
    let whole = image(dir.path());
    let mut missed = 0;
    for (path, bytes) in &whole {
        for emptied in [false, true] {
            let mut lost = whole.clone();
            if emptied {
                lost.get_mut(path).unwrap().fill(0);
            } else {
                lost.remove(path);
            }
            restore(dir.path(), &lost);
            let counts = group::starts(bytes);
            assert_eq!(open(dir.path()).is_err(), counts, "{}", path.display());
            missed += u64::from(counts);
        }
    }
    assert!(missed > 10, "{missed}");
}

#[test]
fn the_loss_of_the_only_used_segment_is_detected() {
    let dir = TempDir::new().unwrap();
    let (mut journal, _) = open(dir.path()).unwrap();
    journal.append(&[entry(1, 10)]).unwrap();
    let path = journal.current.path().to_owned();
    drop(journal);
    fs::remove_file(path).unwrap();
    assert!(open(dir.path()).is_err());
}

#[test]
fn a_damaged_journal_restarts_if_there_are_other_replicas() {
    let dir = TempDir::new().unwrap();
    let (mut journal, _) = open(dir.path()).unwrap();
    (1..=30).for_each(|id| journal.append(&[entry(id, 4000)]).unwrap());
    let path = journal.older[1].path().to_owned();
    drop(journal);
    let mut bytes = fs::read(&path).unwrap();
    bytes[500] ^= 1;
    fs::write(&path, bytes).unwrap();
    let before = image(dir.path());
    assert!(open(dir.path()).is_err(), "a single replica is refused");
    assert_eq!(image(dir.path()), before, "nothing is changed");

    let options = DataOptions { others: true, ..options() };
    for _ in 0..2 {
        // Until the restart is durable, every start reports the loss again.
        let opened = data::open(&site(dir.path()), &IDENTITY, &options).unwrap();
        assert!(opened.lost.unwrap().contains("cannot be read"));
        assert!(opened.records.len() > 10, "the remaining records are returned");
        let mut journal = opened.journal;
        assert!(
            journal.append(&[entry(99, 1)]).unwrap_err().to_string().contains("must be restarted")
        );
    }
    let mut opened = data::open(&site(dir.path()), &IDENTITY, &options).unwrap();
    opened.journal.restart(&[latest(4, 1000)]).unwrap();
    drop((opened.journal, opened.store));
    for round in 0..3 {
        let mut opened = data::open(&site(dir.path()), &IDENTITY, &options).unwrap();
        assert!(opened.lost.is_none());
        let ids: Vec<u64> = opened.records.iter().map(|record| id(record)).collect();
        assert!(ids.starts_with(&[1000]) && !ids.contains(&30), "{ids:?}");
        for id in 0..20 {
            opened.journal.append(&[entry(2000 + 20 * round + id, 9000)]).unwrap();
            opened.journal.truncate(2000 + 20 * round + id - 2);
        }
    }
    // The loss of the restarted journal is detected, too.
    let opened = data::open(&site(dir.path()), &IDENTITY, &options).unwrap();
    let newest = opened.journal.current.path().to_owned();
    drop((opened.journal, opened.store));
    fs::remove_file(newest).unwrap();
    assert!(data::open(&site(dir.path()), &IDENTITY, &options).unwrap().lost.is_some());
}

#[test]
fn unreadable_sectors_count_as_damage() {
    let dir = TempDir::new().unwrap();
    let (mut journal, _) = open(dir.path()).unwrap();
    (1..=30).for_each(|id| journal.append(&[entry(id, 4000)]).unwrap());
    let (older, free) = (journal.older[1].path().to_owned(), Segment::name_of(journal.next_id - 1));
    drop(journal);
    record::spoil(dir.path(), &dir.path().join("journal").join(free), 0..512);
    assert_eq!(open(dir.path()).unwrap().1.len(), 30, "free segments are not needed");
    record::spoil(dir.path(), &older, 9000..9001);
    assert!(matches!(open(dir.path()), Err(DataError::Damaged { .. })));
    record::forget(dir.path());
    assert_eq!(open(dir.path()).unwrap().1.len(), 30, "the journal is unchanged");
}

#[test]
fn unsynced_records_are_not_trusted_after_a_reboot() {
    let dir = TempDir::new().unwrap();
    let (mut journal, _) = open(dir.path()).unwrap();
    (1..=3).for_each(|id| journal.append(&[entry(id, 10)]).unwrap());
    drop(journal);
    let others = DataOptions { others: true, ..options() };
    let reopen = || data::open(&site(dir.path()), &IDENTITY, &others).unwrap();
    assert!(reopen().lost.is_none(), "the death of a process loses nothing");
    pretend_reboot(dir.path());
    assert_eq!(
        open(dir.path()).unwrap().1.len(),
        3,
        "a single replica continues with what is there"
    );
    pretend_reboot(dir.path());
    assert!(reopen().lost.unwrap().contains("machine was restarted"));
    let mut opened = reopen();
    opened.journal.restart(&[latest(4, 9)]).unwrap();
    drop((opened.journal, opened.store));
    let opened = reopen();
    assert_eq!((opened.lost, opened.records.len()), (None, 1));
    // An orderly shutdown syncs everything.
    drop(opened.store);
    opened.journal.close().unwrap();
    let kept = fs::read(dir.path().join("kept")).unwrap();
    pretend_reboot(dir.path());
    fs::write(dir.path().join("kept"), kept).unwrap();
    assert_eq!(reopen().lost, None);
}

#[test]
fn clients_cannot_forge_groups() {
    let dir = TempDir::new().unwrap();
    let (mut journal, _) = open(dir.path()).unwrap();
    journal.append(&[entry(1, 10)]).unwrap();
    // A record whose second page looks like a later group, made with a key that a client can know.
    let mut fake = vec![0; PAGE];
    let seal = Seal { key: [0; 32], ..journal.seal };
    group::write(&mut fake, (1000, 1, &[0; 32]), &[entry(9, 1)], &seal);
    let mut body = vec![0; PAGE - group::HEADER - group::entry_len(&entry(0, 0)) + 8];
    body.extend_from_slice(&fake);
    body.resize(3 * PAGE, 0);
    journal.append(&[Entry { keep: Keep::Until(2), bytes: body }]).unwrap();
    let path = journal.current.path().to_owned();
    drop(journal);
    let mut bytes = fs::read(&path).unwrap();
    assert!(group::starts(&bytes[2 * PAGE..]), "the forgery is at the start of a page");
    bytes[PAGE + 200] ^= 1;
    fs::write(&path, bytes).unwrap();
    assert_eq!(open(dir.path()).unwrap().1.len(), 1, "the second group is dropped as a torn write");
}

#[test]
fn truncation_keeps_the_latest_record_of_each_kind() {
    let dir = TempDir::new().unwrap();
    let (mut journal, _) = open(dir.path()).unwrap();
    journal.append(&[latest(1, 1), latest(2, 2), latest(1, 3)]).unwrap();
    for id in 4..400 {
        journal.append(&[entry(id, 4000)]).unwrap();
        journal.truncate(id - 1);
        assert!(journal.size() <= 5 * options().segment_bytes, "the journal stays small");
    }
    drop(journal);
    let (journal, records) = open(dir.path()).unwrap();
    let ids: Vec<u64> = records.iter().map(|record| id(record)).collect();
    assert!(ids.starts_with(&[3, 2]) && !ids.contains(&1) && ids.ends_with(&[399]), "{ids:?}");
    assert!(image(dir.path()).len() <= 5, "files are deleted");
    drop(journal);
}

#[test]
fn many_records_are_written_in_several_groups() {
    let dir = TempDir::new().unwrap();
    let (mut journal, _) = open(dir.path()).unwrap();
    let entries: Vec<Entry> = (1..100).map(|id| entry(id, 3000)).collect();
    journal.append(&entries).unwrap();
    drop(journal);
    let records = open(dir.path()).unwrap().1;
    assert!(records.iter().eq(entries.iter().map(|entry| &entry.bytes)));
}

#[test]
fn an_oversized_record_stops_the_journal() {
    let dir = TempDir::new().unwrap();
    let (mut journal, _) = open(dir.path()).unwrap();
    let error = journal.append(&[entry(1, 8 * PAGE)]).unwrap_err();
    assert!(error.to_string().contains("too long"), "{error}");
    let error = journal.append(&[entry(1, 1)]).unwrap_err();
    assert!(error.to_string().contains("accepts no more"), "{error}");
}

#[test]
fn the_journal_does_not_exceed_its_maximum_size() {
    let dir = TempDir::new().unwrap();
    let (mut journal, _) = open(dir.path()).unwrap();
    let error = (1..).find_map(|id| journal.append(&[entry(id, 30000)]).err()).unwrap();
    assert!(error.to_string().contains("no checkpoint has become stable"), "{error}");
    assert!(journal.size() <= options().journal_bytes);
}

#[test]
fn a_full_disk_is_an_error() {
    let dir = TempDir::new().unwrap();
    let (mut journal, _) = open(dir.path()).unwrap();
    let next = journal.disk.path(&Segment::name_of(journal.next_id)).with_extension("new");
    std::os::unix::fs::symlink("/dev/full", next).unwrap();
    let error = (1..).find_map(|id| journal.append(&[entry(id, 30000)]).err()).unwrap();
    assert_eq!(error.kind(), io::ErrorKind::StorageFull, "{error}");
}

#[test]
fn a_steady_load_needs_no_new_segments() {
    let dir = TempDir::new().unwrap();
    let (mut journal, _) = open(dir.path()).unwrap();
    // Each truncation releases about six segments.
    let checkpoint = |journal: &mut Journal, round: u64| {
        (1..=30).for_each(|id| journal.append(&[entry(30 * round + id, 10000)]).unwrap());
        journal.truncate(30 * round + 30);
    };
    (0..4).for_each(|round| checkpoint(&mut journal, round));
    let created = journal.next_id;
    (4..20).for_each(|round| checkpoint(&mut journal, round));
    assert_eq!(journal.next_id, created);
    // They are given back when the load ends.
    (600..700).for_each(|id| {
        journal.append(&[entry(id, 10)]).unwrap();
        journal.truncate(id);
    });
    assert!(journal.free.len() <= MIN_FREE);
}

#[test]
fn free_segments_of_another_size_do_not_stop_the_journal() {
    let dir = TempDir::new().unwrap();
    let (mut journal, _) = open(dir.path()).unwrap();
    (1..=10).for_each(|id| journal.append(&[entry(id, 10000)]).unwrap());
    journal.truncate(10);
    journal.append(&[entry(11, 10)]).unwrap();
    drop(journal);
    let larger = DataOptions { segment_bytes: 2 * options().segment_bytes, ..options() };
    let mut journal = data::open(&site(dir.path()), &IDENTITY, &larger).unwrap().journal;
    assert!(!journal.free.is_empty(), "there is a free segment of the old size");
    (12..=40).for_each(|id| journal.append(&[entry(id, 10000)]).unwrap());
}

#[test]
fn both_durabilities_read_the_same_files() {
    let dir = TempDir::new().unwrap();
    for (round, durability) in
        [SyncPolicy::Always, SyncPolicy::AtStop].iter().cycle().take(4).enumerate()
    {
        let options = DataOptions { durability: *durability, ..options() };
        let mut opened = data::open_or_format(&site(dir.path()), &IDENTITY, &options).unwrap();
        assert_eq!(opened.records.len(), round * 20);
        for id in 0..20 {
            opened.journal.append(&[entry(id, 2000)]).unwrap();
        }
    }
}

/// Makes the data directory look as if the machine had been restarted since it was written.
fn pretend_reboot(dir: &Path) {
    let (_, seal) = crate::disk::open_identity_for_tests(dir);
    let mark = DurableMark::read(&site(dir).disk, &seal, SyncPolicy::Always).unwrap();
    mark.write(SyncPolicy::Always, b"another boot").unwrap();
}
