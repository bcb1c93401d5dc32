//! Runs a data directory through several process lifetimes on a disk that fails in any way.
//! Whatever was reported as durable must be there, or its loss must be reported. Each safeguard is
//! removed once, to prove that the test notices.

use std::collections::BTreeMap;
use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;

use bftfs_state::{Digest, Tree};
use fastrand::Rng;
use tempfile::TempDir;

use crate::data::{self, Opened};
use crate::device::StoreDefect;
use crate::journal::tests::{Model, entry, latest};
use crate::store::tests::{Contents, World, load};
use crate::system::record::{self, DiskFailure, Disks, Fate, Refusal};
use crate::system::site;
use crate::{DataOptions, Owner, SyncPolicy};

const IDENTITY: Owner = Owner { cluster: Digest([1; 32]), replica: 0 };

/// Small files, so that many are created, emptied and removed.
fn options() -> DataOptions {
    DataOptions {
        segment_bytes: 12 * 4096,
        journal_bytes: 64 * 12 * 4096,
        dead_bytes: 10_000,
        pack_bytes: 20_000,
        clean_bytes: 20_000,
        cache_bytes: 1 << 16,
        ..DataOptions::new(SyncPolicy::Always)
    }
}

/// A data directory, and a model of what must be in it.
struct Subject {
    dir: TempDir,
    disks: Disks,
    dice: Rng,
    journal: Model,
    /// The number of the next record.
    next: u64,
    /// All checkpoints that were started, each with the last record that it makes obsolete.
    checkpoints: BTreeMap<u64, (u64, [Contents; 2])>,
    /// The newest checkpoint that was reported as durable.
    reported: u64,
}

impl Subject {
    fn new(seed: u64, defect: Option<StoreDefect>) -> Self {
        let dir = record::memory();
        data::format(&site(dir.path()), &IDENTITY, &options(), &[]).unwrap();
        let disks = Disks::of(dir.path());
        record::start(dir.path());
        record::put_back(dir.path(), defect);
        let refusal = match seed % 8 {
            0 => Some(Refusal::AtOpen),
            1 => Some(Refusal::AtWrite),
            _ => None,
        };
        record::refuse_direct(dir.path(), refusal);
        let (journal, checkpoints) = (Model::default(), BTreeMap::new());
        Self { dir, disks, dice: Rng::with_seed(seed), journal, next: 1, checkpoints, reported: 0 }
    }

    fn open(&self) -> Result<Opened, crate::DataError> {
        data::open(&site(self.dir.path()), &IDENTITY, &options())
    }

    /// Compares what was found with the model. Returns the trees of the newest checkpoint.
    fn check(&mut self, opened: &Opened) -> World {
        assert_eq!(opened.lost, None);
        self.journal.adopt(&opened.records);
        let Some(found) = &opened.checkpoint else {
            assert_eq!(self.reported, 0, "the checkpoint is lost");
            return World::new();
        };
        assert!(found.seq >= self.reported, "{} was reported, {} found", self.reported, found.seq);
        let (covered, contents) = &self.checkpoints[&found.seq];
        assert!(
            *covered >= self.journal.truncated,
            "the journal covers everything after the checkpoint"
        );
        let trees: [Tree; 2] = load(&opened.store, found).try_into().unwrap();
        let world = World { trees, seq: found.seq };
        assert!(world.contents() == *contents, "checkpoint {} has other contents", found.seq);
        self.reported = found.seq;
        world
    }

    /// Appends records, writes checkpoints and truncates the journal until something fails.
    fn work(&mut self, opened: Opened, mut world: World) {
        let Opened { mut journal, mut store, .. } = opened;
        for _ in 0..self.dice.u64(..12) {
            let mut entries = Vec::new();
            for _ in 0..=self.dice.u64(..3) {
                let len = self.dice.usize(..9000);
                entries.push(match self.dice.u64(..5) {
                    0 => latest(0, self.next),
                    1 => latest(1, self.next),
                    _ => entry(self.next, len),
                });
                self.next += 1;
            }
            self.journal.pending.clone_from(&entries);
            if journal.append(&entries).is_err() {
                return;
            }
            self.journal.acknowledge();
            if self.dice.u64(..4) == 0 && journal.mark_durable().is_err() {
                return;
            }
            if self.dice.u64(..3) > 0 {
                continue;
            }
            let covered = self.next - 1;
            world.change();
            self.checkpoints.insert(world.seq + 1, (covered, world.contents()));
            if world.write(&mut store).is_err() {
                return;
            }
            self.reported = world.seq;
            journal.truncate(covered);
            self.journal.truncated = covered;
            self.journal.acknowledge();
        }
        if self.dice.u64(..2) == 0 {
            drop(store);
            let _ = journal.close();
        }
    }

    /// One process lifetime. It ends with a disk failure, the end of the process or a power
    /// failure.
    fn run_process(&mut self) {
        let failure = match self.dice.u64(..6) {
            0 => None,
            1 => Some(DiskFailure::Halt),
            2 => Some(DiskFailure::Full),
            _ => Some(DiskFailure::Once(self.dice.u64(..1 << 30))),
        };
        if let Some(failure) = failure {
            record::fail_after(self.dir.path(), self.dice.u64(..70), failure);
        }
        match self.open() {
            Ok(opened) => {
                let world = self.check(&opened);
                self.work(opened, world);
            }
            Err(error) => {
                let failed = record::mend(self.dir.path()) && failure != Some(DiskFailure::Full);
                assert!(failed, "refused: {error}");
            }
        }
        record::mend(self.dir.path());
        for change in record::drain(self.dir.path()) {
            self.disks.apply(&change);
        }
        if self.dice.u64(..2) == 0 {
            let fate = Fate::Torn(self.dice.u64(..1 << 30));
            self.disks.restore(self.dir.path(), fate);
            self.disks = Disks::of(self.dir.path());
        }
    }

    /// Removes the newest segment. Its loss must be detected, however new it is.
    fn lose_newest_segment(&mut self) {
        let opened = self.open().unwrap();
        self.check(&opened);
        let Opened { mut journal, store, .. } = opened;
        for _ in 0..=self.dice.u64(..20) {
            self.journal.pending = vec![entry(self.next, 9000)];
            self.next += 1;
            journal.append(&self.journal.pending).unwrap();
            self.journal.acknowledge();
        }
        drop((journal, store));
        let whole = record::files(self.dir.path());
        let number = |bytes: &[u8]| u64::from_le_bytes(*bytes[16..].first_chunk().unwrap());
        let segments =
            whole.iter().filter(|(path, _)| path.extension().is_some_and(|e| e == "segment"));
        let newest = segments.max_by_key(|(_, bytes)| number(bytes)).unwrap().0;
        fs::remove_file(newest).unwrap();
        assert!(self.open().is_err(), "{} is not missed", newest.display());
        self.restore_files(&whole);
    }

    /// Damage to the idle journal must be reported. After the store's files are restored,
    /// everything must be there again: opening a damaged store destroys nothing.
    fn damage_idle_files(&mut self) {
        let opened = self.open().unwrap();
        self.check(&opened);
        drop(opened.store);
        opened.journal.close().unwrap();
        let whole = record::files(self.dir.path());
        let root = self.dir.path().to_owned();
        let in_dir = |name: &str| {
            let dir = root.join(name);
            whole.keys().filter(|path| path.starts_with(&dir)).cloned().collect::<Vec<_>>()
        };
        let segments = in_dir("journal");
        self.damage(&segments, &whole);
        match self.open() {
            Ok(opened) => drop(self.check(&opened)),
            Err(error) => assert!(matches!(error, crate::DataError::Damaged { .. }), "{error}"),
        }
        self.restore_files(&whole);
        let superblocks: Vec<_> = in_dir("store")
            .into_iter()
            .filter(|path| path.extension().unwrap().len() == 1)
            .collect();
        let victim = &superblocks[self.dice.usize(..2)];
        if self.dice.u64(..2) == 0 {
            record::spoil(self.dir.path(), victim, 0..512);
            assert!(self.open().is_err(), "an unreadable superblock may be the newest");
            record::forget_spoiled(self.dir.path());
        } else {
            self.damage(std::slice::from_ref(victim), &whole);
            drop(self.open());
            fs::write(victim, &whole[victim]).unwrap();
        }
        let opened = self.open().unwrap();
        self.check(&opened);
    }

    fn restore_files(&self, whole: &BTreeMap<PathBuf, Vec<u8>>) {
        for path in record::files(self.dir.path()).into_keys() {
            fs::remove_file(path).unwrap();
        }
        whole.iter().for_each(|(path, bytes)| fs::write(path, bytes).unwrap());
    }

    /// Flips, clears, truncates or removes one of these files.
    fn damage(&mut self, files: &[PathBuf], whole: &BTreeMap<PathBuf, Vec<u8>>) {
        let path = &files[self.dice.usize(..files.len())];
        let mut bytes = whole[path].clone();
        for _ in 0..=self.dice.u64(..3) {
            let mut place = || self.dice.usize(..bytes.len());
            let (at, to) = (place(), place());
            match self.dice.u64(..5) {
                0 => bytes[at] ^= 1 << self.dice.u64(..8),
                1 => bytes[at.min(to)..at.max(to)].fill(0),
                2 => bytes[at.min(to)..at.max(to)].iter_mut().for_each(|byte| *byte ^= 0x55),
                3 => bytes.truncate(at.max(1)),
                _ => return fs::remove_file(path).unwrap(),
            }
        }
        fs::write(path, bytes).unwrap();
    }
}

/// Runs one seed. Panics if anything was lost silently.
fn run(seed: u64, defect: Option<StoreDefect>) {
    let mut subject = Subject::new(seed, defect);
    for _ in 0..2 + subject.dice.u64(..5) {
        subject.run_process();
    }
    subject.lose_newest_segment();
    subject.damage_idle_files();
    record::forget(subject.dir.path());
}

#[test]
fn no_disk_failure_loses_data_silently() {
    (0..150).for_each(|seed| {
        let result = catch_unwind(AssertUnwindSafe(|| run(seed, None)));
        assert!(result.is_ok(), "seed {seed}");
    });
}

#[test]
fn every_defect_is_detected() {
    let defects = [
        (StoreDefect::TrustCache, 1000),
        (StoreDefect::DropTail, 100),
        (StoreDefect::SilentSegments, 100),
        (StoreDefect::ClearEarly, 100),
        (StoreDefect::AnyFallback, 100),
    ];
    for (defect, seeds) in defects {
        let detects =
            |seed: &u64| catch_unwind(AssertUnwindSafe(|| run(*seed, Some(defect)))).is_err();
        let first = (0..seeds).find(detects);
        assert!(first.is_some(), "no test detects {defect:?} in {seeds} seeds");
        println!("{defect:?}: seed {first:?}");
    }
}
