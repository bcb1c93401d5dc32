//! Seeded tests of the attribute cache against the promises of `docs/mount.md`, "actimeo".
//!
//! A call begins, takes effect at the replicas, reads the clock, and reports to the cache as the
//! module `fuse` does. The seed interleaves these steps, and the changes of another mount. After
//! each step, [`History`] judges all that the cache or the kernel would serve.

use std::fmt::Debug;
use std::time::{Duration, Instant};

use bftfs_fs::{Attributes, FileType, Ino, ROOT, Time};
use bytes::Bytes;
use fastrand::Rng;

use super::{AttributeCache, CacheAccess};
use crate::calls::{Node, Place};

const LIFETIME: Duration = Duration::from_secs(1);
const TICK: Duration = Duration::from_millis(1);
/// Less than the two files can have together.
const BYTES_MAX: usize = 20;

/// The values that something has had at the replicas. The model knows no rule of the cache.
#[derive(Default)]
struct History<T> {
    present: T,
    /// The former values, and when each was replaced.
    past: Vec<(T, Instant)>,
    /// How many former values the mount must no longer show, however young they are.
    barred: usize,
}

impl<T: Debug + PartialEq> History<T> {
    fn set(&mut self, value: T, now: Instant) {
        self.past.push((std::mem::replace(&mut self.present, value), now));
    }

    fn bar(&mut self, count: usize) {
        self.barred = self.barred.max(count);
    }

    #[track_caller]
    fn check(&self, served: &T, now: Instant) {
        if *served != self.present {
            let at = self.past.iter().rposition(|(it, _)| it == served).expect("a true value");
            assert!(at >= self.barred, "a change is hidden by {served:?}");
            assert!(now < self.past[at].1 + LIFETIME, "too old: {served:?}");
        }
    }
}

/// A file at the replicas and in the kernel.
#[derive(Default)]
struct File {
    ctime: History<i64>,
    contents: History<Bytes>,
    /// Whether a name beside the file exists, which both mounts make and the other one removes.
    sibling: History<bool>,
    lookups: u64,
    is_locked: bool,
    /// The ctime that the kernel keeps, and until when.
    in_kernel: Option<(i64, Instant)>,
    /// The kernel ignores the attributes in a reply if it has expired its own since the request.
    expiries: u64,
}

impl File {
    fn expire(&mut self) {
        (self.in_kernel, self.expiries) = (None, self.expiries + 1);
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Lookup,
    Create,
    Stat,
    Open,
    Read,
    Write,
    Chmod,
    /// Removes another name of the file.
    Unlink,
    SeekSibling,
    MakeSibling,
    List,
}
use Kind::*;

struct Call {
    kind: Kind,
    file: usize,
    asked: Instant,
    expiries: u64,
}

struct Answer {
    call: Call,
    found: Attributes,
    contents: Bytes,
    has_sibling: bool,
    /// The numbers of former values of ctime, contents and sibling.
    past: [usize; 3],
    executed: Instant,
    /// When the thread that reports the answer has read the clock.
    arrived: Option<Instant>,
}

fn ino(file: usize) -> Ino {
    Ino(100 + file as u64)
}

fn place(file: usize) -> Place {
    (Node(ROOT.0), format!("file {file}").into())
}

fn sibling(file: usize) -> (Ino, Bytes) {
    (ROOT, format!("sibling {file}").into())
}

fn attributes(file: usize, ctime: i64, size: usize) -> Attributes {
    Attributes {
        ino: ino(file),
        kind: FileType::Regular,
        mode: 0o644,
        nlink: 1,
        uid: 0,
        gid: 0,
        rdev: 0,
        size: size as u64,
        blocks: 1,
        atime: Time::default(),
        mtime: Time::default(),
        ctime: Time { sec: ctime, nsec: 0 },
        btime: Time::default(),
        has_xattrs: false,
    }
}

struct World {
    rng: Rng,
    now: Instant,
    cache: AttributeCache,
    files: [File; 2],
    calls: Vec<Call>,
    answers: Vec<Answer>,
}

impl World {
    /// Only differences of times count, so the real time of the start has no effect.
    fn new(seed: u64, bytes_max: Option<usize>) -> Self {
        let (rng, now) = (Rng::with_seed(seed), Instant::now());
        let cache = AttributeCache::new(LIFETIME, bytes_max, now);
        Self { rng, now, cache, files: Default::default(), calls: vec![], answers: vec![] }
    }

    fn cache(&self) -> CacheAccess<'_> {
        self.cache.as_of(self.now)
    }

    fn step(&mut self) {
        // A coarse clock gives several events the same time.
        self.now += TICK * self.rng.u32(..3);
        let (file, slot) = (self.rng.usize(..self.files.len()), self.rng.usize(..4));
        match self.rng.u32(..100) {
            0..20 if self.calls.len() + self.answers.len() < 4 => {
                let reads = [Lookup, Lookup, Create, Stat, Open, Read, Read, SeekSibling];
                let others = [Write, Write, Chmod, Unlink, MakeSibling, List];
                let kind = self.rng.choice([&reads[..], &others].concat()).expect("a kind");
                self.begin(kind, file);
            }
            20..45 if slot < self.calls.len() => self.execute(slot),
            45..88 if slot < self.answers.len() => match self.answers[slot].arrived {
                None => self.answers[slot].arrived = Some(self.now),
                Some(_) => self.report(slot),
            },
            88..90 => self.change([Write, Write, Chmod, MakeSibling][slot], file),
            90 => self.files[file].sibling.set(false, self.now),
            91 => self.now += TICK * self.rng.u32(..1000),
            92 if slot == 0 && self.files[file].lookups > 0 => {
                self.files[file].is_locked = true;
                if self.cache().lock(ino(file)) {
                    self.files[file].expire();
                }
            }
            93..96 if !self.is_in_use(file) => self.close(file),
            96.. if !self.is_in_use(file) => self.forget(file),
            _ => {}
        }
    }

    /// Whether a call holds the kernel's inode. A call that seeks the file by name does not.
    fn is_in_use(&self, file: usize) -> bool {
        let mut calls = self.calls.iter().chain(self.answers.iter().map(|answer| &answer.call));
        calls.any(|call| call.file == file && !matches!(call.kind, Lookup | Create))
    }

    fn close(&mut self, file: usize) {
        self.cache().closed(ino(file));
        self.files[file].is_locked = false;
    }

    fn forget(&mut self, file: usize) {
        self.close(file);
        self.cache().forget(ino(file), self.files[file].lookups);
        (self.files[file].lookups, self.files[file].in_kernel) = (0, None);
    }

    fn begin(&mut self, kind: Kind, file: usize) {
        let File { lookups, expiries, .. } = self.files[file];
        let is_possible = match kind {
            Lookup | Create => true,
            Read => self.cache().whole_read(ino(file)).is_some(),
            _ => lookups > 0,
        };
        self.calls.extend(is_possible.then_some(Call { kind, file, asked: self.now, expiries }));
    }

    /// The replicas execute a call of either mount.
    fn change(&mut self, kind: Kind, file: usize) {
        let file = &mut self.files[file];
        if matches!(kind, Write | Chmod | Unlink) {
            file.ctime.set(file.ctime.present + 1, self.now);
        }
        if kind == Write {
            let words = [0, 1, 1, 1, 2, 2][self.rng.usize(..6)];
            file.contents.set(file.ctime.present.to_le_bytes().repeat(words).into(), self.now);
        } else if kind == MakeSibling {
            file.sibling.set(true, self.now);
        }
    }

    fn execute(&mut self, slot: usize) {
        let call = self.calls.remove(slot);
        self.change(call.kind, call.file);
        let File { ctime, contents, sibling, .. } = &self.files[call.file];
        self.answers.push(Answer {
            found: attributes(call.file, ctime.present, contents.present.len()),
            contents: contents.present.clone(),
            has_sibling: sibling.present,
            past: [ctime.past.len(), contents.past.len(), sibling.past.len()],
            executed: self.now,
            arrived: None,
            call,
        });
    }

    fn report(&mut self, slot: usize) {
        let Answer { call, found, contents, has_sibling, past, executed, arrived } =
            self.answers.remove(slot);
        let (now, asked) = (arrived.unwrap_or(self.now), call.asked);
        let (cache, file) = (self.cache.as_of(now), &mut self.files[call.file]);
        let (name, mut of_name, mut of_attributes) = (place(call.file), None, None);
        match call.kind {
            Lookup => {
                of_name = Some(cache.named(&name, &found, asked));
                of_attributes = Some(cache.told(&found, asked));
            }
            Create => {
                (of_name, of_attributes) = Some(cache.created(Some(&name), &found, asked)).unzip();
            }
            Stat => of_attributes = Some(cache.told(&found, asked)),
            Open => cache.opened(&found, asked, || file.expire()),
            Read => cache.fetched(found.ino, &contents, asked),
            Write if cache.has_copies() => cache.written(&found, contents.get(..8), asked),
            Write | Chmod => cache.changed(found.ino),
            Unlink => cache.unlinked(),
            SeekSibling if has_sibling => {}
            SeekSibling => cache.missed(sibling(call.file), asked),
            MakeSibling => cache.changed(ROOT),
            List => cache.void_absent(),
        }
        if let Some(lifetime) = of_attributes {
            assert!(lifetime.is_zero() || found.size > 0, "an empty file is kept");
            if call.expiries == file.expiries || file.lookups == 0 || call.kind == Create {
                file.in_kernel = Some((found.ctime.sec, now + lifetime));
            }
        }
        if let Some(lifetime) = of_name {
            assert!(now + lifetime <= now.max(executed + LIFETIME), "a name lives too long");
            file.lookups += 1;
        }
        if matches!(call.kind, Write | Chmod | Unlink) {
            file.expire();
        }
        match call.kind {
            Open | Write => {
                file.ctime.bar(past[0]);
                file.contents.bar(past[1]);
            }
            Chmod | Unlink => file.ctime.bar(past[0]),
            MakeSibling | List => file.sibling.bar(past[2]),
            Lookup | Create | Stat | Read | SeekSibling => {}
        }
    }

    /// Judges the kernel's attributes, and the mount's attributes, contents and absent name.
    /// Returns which of these four would be served.
    fn check(&self, index: usize) -> [bool; 4] {
        let (cache, file, now) = (self.cache(), &self.files[index], self.now);
        let in_kernel = file.in_kernel.filter(|(_, until)| now < *until);
        let (found, contents) = (cache.attributes(ino(index)), cache.contents(ino(index)));
        let absent = cache.is_absent(&sibling(index)).then_some(false);
        let hits = [
            in_kernel.inspect(|(ctime, _)| file.ctime.check(ctime, now)).is_some(),
            found.inspect(|(found, _)| file.ctime.check(&found.ctime.sec, now)).is_some(),
            contents.inspect(|contents| file.contents.check(contents, now)).is_some(),
            absent.inspect(|exists| file.sibling.check(exists, now)).is_some(),
        ];
        assert!(!file.is_locked || hits[..3] == [false; 3], "a locked file is kept");
        hits
    }

    fn bytes(&self) -> usize {
        let table = self.cache.table.lock();
        table.copies.iter().flat_map(|copies| copies.contents.values()).map(Bytes::len).sum()
    }

    /// Runs random steps, and ends all calls.
    fn race(&mut self, steps: u32) {
        for _ in 0..steps {
            self.step();
            self.check(0);
            self.check(1);
            assert!(self.bytes() <= BYTES_MAX, "contents take too much memory");
        }
        self.finish_calls();
    }

    fn finish_calls(&mut self) {
        (0..self.calls.len()).for_each(|_| self.execute(0));
        (0..self.answers.len()).for_each(|_| self.report(0));
        self.now += TICK;
    }
}

/// So many seeds, which depend on `BFTFS_SEED`. Each is printed when it is taken.
fn seeds(count: u64) -> impl Iterator<Item = u64> {
    let first: u64 = std::env::var("BFTFS_SEED").map_or(1, |it| it.parse().expect("a number"));
    (0..count).map(move |at| first.wrapping_add(at)).inspect(|seed| println!("seed {seed}"))
}

#[test]
fn nothing_is_served_that_is_too_old_or_hides_an_own_change_or_an_open() {
    for seed in seeds(40) {
        World::new(seed, (seed % 4 > 0).then_some(BYTES_MAX)).race(3000);
    }
}

#[test]
fn a_file_at_rest_is_served_for_the_whole_lifetime() {
    for seed in seeds(20) {
        let mut world = World::new(seed, Some(BYTES_MAX));
        world.race(300);
        world.close(0);
        while world.files[0].contents.present.is_empty() {
            world.change(Write, 0);
        }
        world.files[0].sibling.set(false, world.now);
        world.now += TICK;
        let start = world.now;
        for kind in [Lookup, Open, Read, Stat, SeekSibling] {
            world.begin(kind, 0);
            world.finish_calls();
        }
        assert_eq!(world.cache().at(&place(0)), Some(ino(0)));
        let end = world.now;
        for (now, is_served) in [(end, true), (start + LIFETIME, true), (end + LIFETIME, false)] {
            world.now = now;
            assert_eq!(world.check(0), [is_served; 4]);
        }
    }
}

#[test]
fn forgotten_files_take_no_memory() {
    for seed in seeds(20) {
        let mut world = World::new(seed, Some(BYTES_MAX));
        world.race(1000);
        (0..world.files.len()).for_each(|file| world.forget(file));
        assert_eq!(world.bytes(), 0);
        let table = world.cache.table.lock();
        assert!(table.files.keys().eq([&ROOT]) && table.names.is_empty());
    }
}

#[test]
fn absent_names_are_bounded() {
    let mut world = World::new(0, Some(BYTES_MAX));
    world.now += TICK;
    let names = (0..20_000).map(sibling);
    names.clone().for_each(|name| world.cache().missed(name, world.now));
    assert!((1..=16_384).contains(&names.filter(|name| world.cache().is_absent(name)).count()));
}

#[test]
fn a_late_lookup_does_not_hide_an_own_change_of_a_forgotten_file() {
    for change in [Chmod, Unlink] {
        let mut world = World::new(0, Some(BYTES_MAX));
        world.files[0].contents.present = "not empty".into();
        world.begin(Lookup, 0);
        world.finish_calls();
        for kind in [Lookup, change] {
            world.begin(kind, 0);
            world.execute(0);
        }
        world.report(1);
        world.forget(0);
        world.report(0);
        assert_eq!(world.check(0), [false; 4]);
    }
}

#[test]
fn a_change_that_is_reported_late_does_not_cancel_a_later_one() {
    let mut world = World::new(0, Some(BYTES_MAX));
    world.begin(Lookup, 0);
    world.finish_calls();
    let [first, asked, second] = [1, 2, 3].map(|ticks| world.now + TICK * ticks);
    world.cache.as_of(second).changed(ino(0));
    world.cache.as_of(first).changed(ino(0));
    assert_eq!(world.cache.as_of(second).told(&attributes(0, 1, 8), asked), Duration::ZERO);
}
