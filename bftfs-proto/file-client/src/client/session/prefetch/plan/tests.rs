//! Programs go through trees, and their round trips are counted. Cached answers take no time.

use alloc::vec;
use alloc::vec::Vec;

use bftfs_fs::{Attributes, Time};
use bytes::Bytes;

use super::super::lane::USE_UNITS;
use super::*;

const PART_ENTRIES: usize = 400;
const FILE_BYTES: u64 = 6000;
const TOP: Ino = Ino(0);

/// What a program does with a file of a directory.
type Visit = fn(&mut Mount, Ino, Ino);

#[derive(Default)]
struct Mount {
    /// The entries of each directory, by inode number. Files have none.
    tree: Vec<Vec<DirectoryEntry>>,
    plan: Plan,
    flying: Vec<Candidate>,
    /// Cached listings and files.
    cached: BTreeSet<(Ino, u64)>,
    /// Cached names with their attributes.
    names: BTreeSet<Ino>,
    round_trips: usize,
    /// The listings and files that were fetched without a program asking.
    prefetched: [usize; 2],
}

impl Mount {
    /// Each level has so many directories in each one above. The last number is that of the files.
    fn with_tree(shape: &[usize]) -> Self {
        let mut mount = Self { tree: vec![Vec::new()], ..Self::default() };
        mount.fill(TOP, shape);
        mount
    }

    fn fill(&mut self, directory: Ino, shape: &[usize]) {
        let Some((count, below)) = shape.split_first() else { return };
        let kind = if below.is_empty() { FileType::Regular } else { FileType::Directory };
        for cookie in 1..=*count as u64 {
            let (ino, time) = (Ino(self.tree.len() as u64), Time::default());
            let attributes = Some(Attributes {
                ino,
                kind,
                mode: 0,
                nlink: 1,
                uid: 0,
                gid: 0,
                rdev: 0,
                size: below.first().map_or(FILE_BYTES, |entries| *entries as u64),
                blocks: 0,
                atime: time,
                mtime: time,
                ctime: time,
                btime: time,
                has_xattrs: false,
            });
            let name = Bytes::from_static(b"name");
            self.tree[index(directory)].push(DirectoryEntry {
                cookie,
                ino,
                kind,
                name,
                attributes,
            });
            self.tree.push(Vec::new());
            self.fill(ino, below);
        }
    }

    /// Puts a part of a listing into the cache.
    fn part(&mut self, directory: Ino, cookie: u64) -> (Vec<DirectoryEntry>, bool) {
        let rest = &self.tree[index(directory)][index(Ino(cookie))..];
        let part = rest[..rest.len().min(PART_ENTRIES)].to_vec();
        self.cached.insert((directory, cookie));
        self.names.extend(part.iter().map(|entry| entry.ino));
        (part, rest.len() > PART_ENTRIES)
    }

    fn answer(&mut self, candidate: Candidate) {
        let (part, goes_on) = self.part(candidate.ino(), key(candidate).1);
        self.plan.end(candidate, &part, goes_on);
    }

    fn candidate(&mut self) {
        while let Some(candidate) = self.plan.next() {
            if self.cached.contains(&key(candidate)) {
                self.answer(candidate);
            } else {
                self.prefetched[usize::from(matches!(candidate, Candidate::File(..)))] += 1;
                self.flying.push(candidate);
            }
        }
    }

    fn wait(&mut self) {
        self.round_trips += 1;
        core::mem::take(&mut self.flying).into_iter().for_each(|candidate| self.answer(candidate));
        self.candidate();
    }

    /// Returns whether it had to wait.
    fn need(&mut self, key: (Ino, u64)) -> bool {
        let has_to_wait = !self.cached.contains(&key);
        if has_to_wait {
            self.wait();
        }
        self.cached.insert(key);
        has_to_wait
    }

    fn stat(&mut self, directory: Ino, ino: Ino) {
        self.plan.searched(directory);
        if self.names.insert(ino) {
            self.wait();
            self.plan.found(directory, ino);
            self.candidate();
        }
    }

    fn cat(&mut self, directory: Ino, ino: Ino) {
        self.stat(directory, ino);
        let has_waited = self.need((ino, 0));
        self.plan.opened_file(ino, has_waited);
        self.candidate();
        // For the contents.
        if has_waited {
            self.wait();
        }
    }

    fn list(&mut self, directory: Ino) {
        for cookie in (0..self.tree[index(directory)].len() as u64).step_by(PART_ENTRIES) {
            let has_waited = self.need((directory, cookie));
            let (part, _) = self.part(directory, cookie);
            self.plan.listed(directory, &part);
            if cookie == 0 {
                self.plan.opened_directory(directory, has_waited);
            }
            self.candidate();
        }
    }

    /// Visits all files, in another order than that of the listings.
    fn walk(&mut self, directory: Ino, lists: bool, visit: Visit) {
        if lists {
            self.list(directory);
        }
        let mut entries = self.tree[index(directory)].clone();
        entries.sort_by_key(|entry| entry.ino.0.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        for entry in entries {
            if entry.kind == FileType::Directory {
                self.stat(directory, entry.ino);
                self.walk(entry.ino, lists, visit);
            } else {
                visit(self, directory, entry.ino);
            }
        }
    }
}

fn index(ino: Ino) -> usize {
    usize::try_from(ino.0).expect("it is small")
}

fn key(candidate: Candidate) -> (Ino, u64) {
    if let Candidate::Listing(ino, cookie, _) = candidate {
        (ino, cookie)
    } else {
        (candidate.ino(), 0)
    }
}

fn round_trips(shape: &[usize], lists: bool, visit: Visit) -> usize {
    let mut mount = Mount::with_tree(shape);
    mount.walk(TOP, lists, visit);
    mount.round_trips
}

#[test]
fn a_tree_takes_far_fewer_round_trips_than_it_has_directories_or_files() {
    // For ls -lR, git status, diff -r and xargs cat.
    let jobs: [(bool, Visit); 4] =
        [(true, Mount::stat), (false, Mount::stat), (true, Mount::cat), (false, Mount::cat)];
    for (shape, most) in [
        (&[5, 6, 10][..], [5, 20, 20, 30]),
        (&[10, 30, 10], [10, 30, 100, 100]),
        (&[30, 100, 10], [40, 200, 800, 800]),
        (&[1, 3000], [10, 70, 200, 250]),
    ] {
        let counts = jobs.map(|(lists, visit)| round_trips(shape, lists, visit));
        assert!(
            counts.iter().zip(most).all(|(count, most)| *count <= most),
            "{shape:?} {counts:?}"
        );
    }
}

#[test]
fn one_file_or_one_listing_starts_nothing() {
    let mut mount = Mount::with_tree(&[5, 6, 10]);
    let path = [TOP, Ino(1), Ino(2), Ino(3)];
    mount.stat(path[0], path[1]);
    mount.stat(path[1], path[2]);
    mount.list(path[2]);
    for _ in 0..2 {
        mount.cat(path[2], path[3]);
    }
    assert_eq!(mount.prefetched, [0, 0]);
    mount.cat(path[2], Ino(4));
    assert_eq!(mount.prefetched, [0, 8], "the other files of that directory");
}

#[test]
fn listing_fetches_no_contents_and_a_cached_tree_nothing() {
    let mut mount = Mount::with_tree(&[5, 6, 10]);
    mount.walk(TOP, true, Mount::stat);
    assert_eq!(mount.prefetched[1], 0);
    mount.plan = Plan::default();
    mount.list(TOP);
    mount.list(Ino(1));
    assert!(mount.plan.here.is_none() && !mount.plan.has_advanced());
}

#[test]
fn wrong_prefetches_cost_a_bounded_multiple_of_what_is_used() {
    let mut mount = Mount::with_tree(&[100, 100, 10]);
    mount.list(TOP);
    mount.list(Ino(1));
    mount.list(Ino(2));
    mount.cat(Ino(2), Ino(3));
    mount.cat(Ino(2), Ino(4));
    (0..100).for_each(|_| mount.wait());
    assert!(mount.plan.is_idle());
    let [listings, files] = mount.prefetched;
    assert!(listings <= 4 * USE_UNITS && files * 3 <= 2 * USE_UNITS, "{listings} {files}");
}

/// Reads so many files anywhere in the tree.
fn read_at_random(mount: &mut Mount, count: usize) {
    let mut rng = fastrand::Rng::with_seed(count as u64);
    for _ in 0..count {
        let mut directory = TOP;
        while let Some(entry) = rng.choice(&mount.tree[index(directory)]).cloned() {
            let visit = if entry.kind == FileType::Directory { Mount::stat } else { Mount::cat };
            visit(mount, directory, entry.ino);
            directory = entry.ino;
        }
    }
}

#[test]
fn random_reads_prefetch_little_and_leave_a_scan_enough_allowance() {
    let [spent, ample] = [0, 1 << 20].map(|gift| {
        let mut mount = Mount::with_tree(&[10, 300, 10]);
        read_at_random(&mut mount, 300);
        assert!(mount.plan.reads && mount.plan.descends);
        mount.prefetched = [0, 0];
        read_at_random(&mut mount, 200);
        assert!(mount.prefetched.iter().sum::<usize>() <= 3 * 200, "{:?}", mount.prefetched);

        mount.plan.listings.allowance.listed(&[], gift);
        mount.plan.files.allowance.listed(&[], gift);
        mount.round_trips = 0;
        mount.walk(Ino(1), true, Mount::cat);
        mount.round_trips
    });
    assert!(spent <= ample + ample / 4, "{spent} instead of {ample}");
}

#[test]
fn a_large_directory_that_was_listed_is_prefetched_whole() {
    let count = round_trips(&[1, 20_000], true, Mount::cat);
    assert!(count <= 1100, "{count}");
}

#[test]
fn attributes_that_are_no_longer_cached_are_fetched_by_listings() {
    let mut mount = Mount::with_tree(&[5, 6, 10]);
    mount.walk(TOP, true, Mount::cat);
    // Updates of atime have ended the attributes of all files, but not listings without them.
    let leaves = (0..).map(Ino).zip(&mount.tree).filter(|(_, entries)| entries.len() == 10);
    for (directory, entries) in leaves {
        mount.cached.remove(&(directory, 0));
        entries.iter().for_each(|entry| assert!(mount.names.remove(&entry.ino)));
    }
    mount.round_trips = 0;
    mount.walk(TOP, false, Mount::cat);
    assert!(mount.round_trips <= 6, "{}", mount.round_trips);
}

#[test]
fn few_long_listings_are_under_way_at_a_time() {
    let mut mount = Mount::with_tree(&[200, 400]);
    mount.list(TOP);
    mount.list(Ino(1));
    assert!((1..=10).contains(&mount.flying.len()), "{}", mount.flying.len());
}

#[test]
fn a_name_that_keeps_changing_is_no_scan() {
    let mut plan = Plan::default();
    (0..20).for_each(|_| plan.found(TOP, Ino(1)));
    assert_eq!(plan.next(), None);
}
