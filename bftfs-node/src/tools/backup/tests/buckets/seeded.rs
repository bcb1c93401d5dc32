//! Random jobs on a bucket that loses, cuts, spoils and refuses objects, and kills the jobs.
//!
//! The checker knows the bytes of each backup's blocks, and searches the objects for them. It reads
//! no list. Of an encrypted object it searches the units that are unharmed.

use std::collections::BTreeMap;
use std::ops::Range;
use std::process::ExitCode;

use bftfs_state::value_digest;
use fastrand::Rng;
use parking_lot::Mutex;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};

use super::*;
use crate::tools::archive::Reader;
use crate::tools::backup::salvage::salvage;
use crate::tools::salvage::Wanted;
use crate::tools::unwind;

const STEPS: usize = 14;

/// What the server does when objects are read.
#[derive(Clone, Debug, Default)]
struct Failures {
    refused: BTreeMap<String, BucketError>,
    /// It breaks off the answers that touch these bytes, until the object is written again.
    broken: BTreeMap<String, Range<u64>>,
}

/// A backup as it was given to the job.
struct Known {
    /// Each with whether it is contents.
    blocks: BTreeMap<Digest, (Bytes, bool)>,
    /// How many files have failed since it was known to be whole and to have its second copies.
    faults: u32,
}

struct Run {
    random: Rng,
    world: World,
    bucket: Memory,
    failures: Arc<Mutex<Failures>>,
    known: BTreeMap<String, Known>,
    /// The digests of all contents that were written.
    contents: BTreeSet<Digest>,
    /// The outcomes that were seen.
    seen: BTreeSet<&'static str>,
}

impl Run {
    fn new(seed: u64, key: Option<Key>) -> Self {
        let mut random = Rng::with_seed(seed);
        let pack_bytes = random.choice([1500, 5000, 20_000, u64::MAX]).unwrap();
        let bucket = Memory { key, ..Memory::new(pack_bytes) };
        let (failures, known, contents, seen) = Default::default();
        let mut run = Self { random, world: World::new(), bucket, failures, known, contents, seen };
        run.change(40);
        if run.random.u8(..4) == 0 && run.bucket.key.is_none() {
            let name = run.world.back_up_mixed(&run.bucket.open(Access::Create).unwrap());
            run.know(name, u32::MAX);
        }
        run
    }

    fn change(&mut self, count: usize) {
        for _ in 0..count {
            let mut data = vec![0; self.random.usize(600..900)];
            self.random.fill(&mut data);
            let (block, data) = (self.random.u8(..40), Bytes::from(data));
            if self.random.u8(..8) == 0 {
                let (name, mode) = (format!("user.{}", block % 3).into(), XattrMode::Set);
                self.world.execute(Operation::Setxattr { ino: FILE, name, value: data, mode });
                continue;
            }
            // The whole block is replaced.
            let data = Bytes::from([&data[..600], &data[..usize::from(block) * 5]].concat());
            self.contents.insert(value_digest(&data));
            let offset = u64::from(block) * BLOCK as u64;
            self.world.execute(Operation::Write { ino: FILE, offset, data, append: false });
        }
    }

    fn know(&mut self, name: String, faults: u32) {
        let blocks = self.world.tree.snapshot().blocks().collect::<Vec<_>>().into_iter();
        let blocks = blocks.map(|it| (it.digest, (it.bytes, self.contents.contains(&it.digest))));
        self.known.insert(name, Known { blocks: blocks.collect(), faults });
    }

    /// Opens the bucket for a command whose requests fail from `killed_at` on.
    fn open_until(&self, access: Access, killed_at: usize) -> anyhow::Result<Directory> {
        let failures = self.failures.clone();
        self.bucket.open_with(access, move |number, request| {
            let Failures { refused, broken } = &mut *failures.lock();
            match request {
                _ if number >= killed_at => Some(BUSY),
                Request::Get(name, at) => refused.get(name).cloned().or_else(|| {
                    let hit = broken.get(name).filter(|it| it.start < at.end && at.start < it.end);
                    hit.map(|_| BROKEN)
                }),
                Request::Put(name, _) => broken.remove(name).and(None),
                Request::Delete(_) | Request::List => None,
            }
        })
    }

    fn open(&self) -> Directory {
        let dir = self.open_until(Access::List, usize::MAX).unwrap();
        dir.names().unwrap();
        dir
    }

    /// Runs a job, which is killed at a random request in one of three cases.
    fn job(
        &mut self,
        access: Access,
        job: impl Fn(&Directory) -> anyhow::Result<()>,
    ) -> Option<anyhow::Result<()>> {
        let mut killed_at = usize::MAX;
        if self.random.u8(..3) == 0 {
            let (real, failures) = (self.bucket.clone(), self.failures.lock().clone());
            self.bucket = real.copy();
            drop(self.open_until(access, usize::MAX).and_then(|dir| job(&dir)));
            killed_at = self.random.usize(..self.bucket.requests.lock().len());
            (self.bucket, *self.failures.lock()) = (real, failures);
        }
        let outcome = self.open_until(access, killed_at).and_then(|dir| job(&dir));
        self.bucket.unlock();
        (killed_at == usize::MAX).then_some(outcome)
    }

    fn names(&self) -> BTreeSet<String> {
        let names = self.bucket.keys("backups/").into_iter();
        names.map(|key| key.rsplit('/').next().unwrap().replace(".copy", "")).collect()
    }

    /// The parts of an object's plaintext that are left.
    fn unharmed(&self, name: &str, bytes: &[u8], broken: &Range<u64>) -> Vec<Vec<u8>> {
        let [start, end] = [broken.start, broken.end].map(|at| usize::try_from(at).unwrap());
        let Some(key) = &self.bucket.key else {
            let parts = [bytes.get(..start).unwrap_or(bytes), bytes.get(end..).unwrap_or_default()];
            return parts.map(<[u8]>::to_vec).into();
        };
        let key = key.master.derive("object", name.split_once('/').unwrap().1.as_bytes());
        let key = LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &key).unwrap());
        let mut parts = vec![Vec::new()];
        for (number, unit) in bytes.chunks(4130).enumerate() {
            let is_apart = number * 4130 + unit.len() <= start || end <= number * 4130;
            let opened = unit.split_first_chunk().filter(|_| is_apart).and_then(|(nonce, rest)| {
                let (nonce, mut rest) = (Nonce::assume_unique_for_key(*nonce), rest.to_vec());
                let number = Aad::from((number as u64).to_be_bytes());
                Some(key.open_in_place(nonce, number, &mut rest).ok()?.to_vec())
            });
            match opened {
                Some(plain) => parts.last_mut().unwrap().extend(plain),
                None => parts.push(Vec::new()),
            }
        }
        parts
    }

    /// The blocks of a backup that an object still has, also if that is refused.
    fn survivors(&self, name: &str) -> BTreeSet<Digest> {
        let (objects, failures) = (self.bucket.objects.lock(), self.failures.lock());
        let mut by_start = vec![Vec::new(); 256];
        for (digest, (block, _)) in &self.known[name].blocks {
            by_start[usize::from(block[0] ^ block[30])].push((digest, block));
        }
        let mut left = BTreeSet::new();
        for (key, bytes) in &*objects {
            let broken = failures.broken.get(key).cloned().unwrap_or_default();
            for bytes in self.unharmed(key, bytes, &broken) {
                // No block has so many zeros, and padding has.
                for at in
                    (0..bytes.len().saturating_sub(30)).filter(|at| bytes[*at..][..30] != [0; 30])
                {
                    for (digest, block) in &by_start[usize::from(bytes[at] ^ bytes[at + 30])] {
                        left.extend(bytes[at..].starts_with(block).then_some(**digest));
                    }
                }
            }
        }
        left
    }

    fn back_up(&mut self) {
        let changes = self.random.usize(..12);
        self.change(changes);
        let (backup, store, recheck) =
            (self.world.checkpoint(), self.world.reader(), self.random.bool());
        self.know(name_of(&backup), u32::MAX);
        let was_whole = !self.seen.contains("damage");
        println!("backup {}, recheck: {recheck}", name_of(&backup));
        let home = (self.random.u8(..4) > 0).then(|| self.world.home());
        // Ten days give a third of the packs.
        let third = Share::since(Wall(self.world.time - 10 * DAY), backup.root.time);
        let share = if recheck { Share::ALL } else { third.without_least_size() };
        let job = |dir: &Directory| take(dir, &backup, &store, home.as_deref(), share).map(drop);
        let Some(outcome) = self.job(Access::Create, job) else { return };
        outcome.unwrap();
        let refused = &self.failures.lock().refused;
        if (recheck || was_whole) && refused.is_empty() {
            self.known.get_mut(&name_of(&backup)).unwrap().faults = 0;
        }
    }

    fn prune(&mut self) {
        let (before, mut policy) = (self.names(), Policy::default());
        (policy.keep, policy.compact) = (Some(self.random.u32(1..4)), self.random.bool());
        // The operator names what `verify` rejects.
        if self.random.bool() {
            let found = verify(&self.open(), &self.world.first, None).unwrap().backups;
            policy.names.extend(found.into_iter().filter_map(|it| it.error.map(|_| it.name)));
        }
        println!("prune {policy:?}");
        let restorable: BTreeMap<_, _> = before.iter().map(|it| (it, self.readable(it))).collect();
        let mut refused: Vec<_> = self.failures.lock().refused.keys().cloned().collect();
        refused.retain(|key| key.contains("packs/") && !self.bucket.keys(key).is_empty());
        let outcome = self.job(Access::Change, |dir| prune(dir, &policy).map(drop));
        println!("{outcome:?}");
        assert!(self.seen.contains("fault") || outcome.as_ref().is_none_or(Result::is_ok));
        let after = self.names();
        let newest = before.iter().rfind(|it| !policy.names.contains(it));
        assert!(newest.is_none_or(|it| after.contains(it)), "{newest:?} was removed");
        for name in &after {
            assert!(self.readable(name).is_superset(&restorable[name]), "{name} has lost blocks");
        }
        assert!(refused.iter().all(|key| !self.bucket.keys(key).is_empty()), "{refused:?}");
        if after != before {
            self.seen.insert("pruned");
        }
    }

    /// The blocks that a backup reaches once nothing is refused.
    fn readable(&self, name: &str) -> BTreeSet<Digest> {
        let refused = std::mem::take(&mut self.failures.lock().refused);
        let (dir, mut found) = (self.open(), BTreeSet::new());
        let packs = dir.packs(Purpose::Read).unwrap();
        let mut read = |digest, _| {
            found.extend(packs.read(&digest).ok().map(|_| digest));
            Ok(())
        };
        let walk = |it: Certified| packs.each_block(it.root.service, &mut read);
        let _ends_at_a_lost_page = dir.read(name).and_then(walk);
        self.failures.lock().refused = refused;
        found
    }

    fn fail(&mut self) {
        let keys = [self.bucket.keys("packs/"), self.bucket.keys("backups/")].concat();
        let Some(key) = self.random.choice(keys) else { return };
        let (mut objects, mut failures) = (self.bucket.objects.lock(), self.failures.lock());
        let mut bytes = objects[&key].to_vec();
        let mut start = self.random.usize(..bytes.len().max(1));
        // Most of a small encrypted pack is padding.
        if self.bucket.key.is_some() && self.random.bool() {
            start %= 5000;
        }
        let end = bytes.len().min(start + self.random.usize(1..3000));
        let fault = self.random.u8(..6);
        println!("fault {fault} in {start}..{end} of the {} bytes of {key}", bytes.len());
        match fault {
            1 => bytes.truncate(start),
            2 => bytes[start..end].iter_mut().for_each(|byte| *byte = !*byte),
            3 => drop(failures.broken.entry(key.clone()).or_insert(start as u64..end as u64)),
            4 => drop(failures.refused.insert(key.clone(), REFUSED)),
            5 => drop(failures.refused.insert(key.clone(), BUSY)),
            _ => {}
        }
        drop(if fault == 0 { objects.remove(&key) } else { objects.insert(key, bytes.into()) });
        self.seen.insert(if fault < 4 { "damage" } else { "refusal" });
        self.seen.insert("fault");
        self.known.values_mut().for_each(|it| it.faults = it.faults.saturating_add(1));
    }

    /// Runs `salvage`, or `lost` without an archive. Returns the exit code, and the contents that
    /// the archive has.
    fn salvage(&self, name: &str, has_archive: bool, skip: bool) -> Option<(ExitCode, usize)> {
        let (dir, out) = (self.open(), record::memory());
        let path = out.path().join("archive");
        let wanted = Wanted { archive: has_archive.then_some(&path), json: true };
        let run = || salvage(&dir.read(name)?, dir.packs(Purpose::Read)?, skip, wanted);
        let code = unwind::catch(run).inspect_err(|why| println!("{why:#}")).ok()?;
        let blocks = Reader::open(&path).into_iter().flat_map(|(blocks, _)| blocks);
        Some((
            code,
            blocks.filter(|it| self.contents.contains(&it.as_ref().unwrap().digest)).count(),
        ))
    }

    /// Compares what the commands say with what restores, and with what the bucket has.
    fn check(&mut self) {
        if self.names().is_empty() {
            return;
        }
        let found = verify(&self.open(), &self.world.first, None).unwrap();
        let has_refusals = !self.failures.lock().refused.is_empty();
        assert!(self.seen.contains("damage") || !found.is_damaged(), "{found:?}");
        assert!(has_refusals || found.is_damaged() || found.is_intact(), "{found:?}");
        for name in self.names().iter().filter(|name| self.known[*name].faults <= 1) {
            assert!(found.backups.iter().any(|it| it.name == *name), "{name} is not listed");
        }
        let chosen = self.random.usize(..found.backups.len());
        for (number, verdict) in found.backups.iter().enumerate() {
            let Known { blocks, faults } = &self.known[&verdict.name];
            let (name, left) = (&verdict.name, self.survivors(&verdict.name));
            let is_intact = verdict.error.is_none() && verdict.unchecked.is_none();
            let readable = self.readable(name);
            assert!(!is_intact || left.len() == blocks.len(), "{verdict:?}");
            assert!(verdict.error.is_none() || readable.len() < blocks.len(), "{verdict:?}");
            // One fault costs only the contents that it has hit.
            if *faults <= 1 {
                assert_eq!(readable, left, "{verdict:?}");
                assert!(
                    blocks.iter().all(|(it, (_, is_contents))| *is_contents || left.contains(it))
                );
            }
            if number != chosen && number != found.backups.len() - 1 {
                continue;
            }
            let restored =
                self.world.restore_from(self.open(), Some(name.clone()), &self.world.first, false);
            assert_eq!(restored.is_ok(), is_intact, "{verdict:?}: {restored:?}");
            let lost = self.salvage(name, false, false).map(|(code, _)| code);
            assert_eq!(lost == Some(ExitCode::SUCCESS), is_intact, "{verdict:?}");
            let contents = readable.iter().filter(|it| blocks[it].1).count();
            let outcome = match lost {
                _ if is_intact => "intact",
                Some(_) => {
                    assert_eq!(self.salvage(name, true, false), Some((3.into(), contents)));
                    assert!(readable.len() < blocks.len(), "contents or an attribute");
                    "salvaged"
                }
                None if *faults > 1 => "refused",
                None => {
                    let (code, written) = self.salvage(name, true, true).unwrap();
                    assert!(verdict.unchecked.is_some() && code == 3.into() && written < contents);
                    "skipped"
                }
            };
            self.seen.insert(outcome);
        }
    }

    fn step(&mut self) {
        match self.random.u8(..10) {
            _ if self.names().is_empty() => self.back_up(),
            0..=3 => self.back_up(),
            4..=5 => self.prune(),
            6..=8 => self.fail(),
            _ => self.failures.lock().refused.clear(),
        }
        self.check();
    }
}

/// Runs so many seeds, which depend on `BFTFS_SEED`. Returns what was seen.
fn run_seeds(count: u64, is_encrypted: bool) -> BTreeSet<&'static str> {
    let first: u64 = std::env::var("BFTFS_SEED").map_or(1, |it| it.parse().expect("a number"));
    let seen = (0..count).flat_map(|number| {
        let seed = first.wrapping_mul(1 << 20).wrapping_add(number);
        println!("seed {seed}");
        let mut run = Run::new(seed, is_encrypted.then(|| key(seed)));
        (0..STEPS).for_each(|_| run.step());
        run.seen
    });
    seen.collect()
}

#[test]
fn commands_say_what_restores_whatever_fails() {
    let seen = run_seeds(12, false);
    assert!(["intact", "salvaged", "pruned"].iter().all(|it| seen.contains(it)), "{seen:?}");
}

#[test]
fn commands_say_what_restores_whatever_fails_in_encrypted_backups() {
    let seen = run_seeds(12, true);
    assert!(["intact", "salvaged", "pruned"].iter().all(|it| seen.contains(it)), "{seen:?}");
}

mod long {
    #[test]
    fn commands_say_what_restores_whatever_fails() {
        for is_encrypted in [false, true] {
            let seen = super::run_seeds(100, is_encrypted);
            assert!(seen.contains("skipped") && seen.contains("refused"), "{seen:?}");
        }
    }
}
