//! Searches every value of the tree for the bytes of erased files, after random histories.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bftfs_fs::{
    Attributes, Errno, FileType, Ino, Operation, RenameMode, Response, check, inspect, open_checked,
};
use bftfs_proto::types::SessionId;
use bftfs_proto::{Digest, Tree};
use bftfs_state::{Block, Source};
use bytes::Bytes;
use fastrand::Rng;

use super::rig::*;
use crate::harness::*;

const NAMES: [&str; 4] = ["p", "q", "r", "s"];
/// The session that makes the files, and that of another mount.
const MAKER: SessionId = SessionId(1);
const OTHER: SessionId = SessionId(2);

/// What a file writes wherever it writes. That of a link is chosen before it has a number.
fn mark(number: u64) -> String {
    format!("<mark {number:06}>")
}

/// The marks in all values.
fn marks(tree: &Tree) -> BTreeSet<u64> {
    let values = tree
        .prefix(&[])
        .map(|(_, it)| String::from_utf8_lossy(&it.try_read().unwrap()).into_owned());
    let of = |text: String| {
        Vec::from_iter(
            text.split("<mark ").skip(1).filter_map(|it| it.get(..6)?.parse::<u64>().ok()),
        )
    };
    values.flat_map(of).collect()
}

/// The names below a directory, each with the directories on the way to it.
fn names(tree: &Tree, snapshot: Option<u64>, way: &[Ino]) -> Vec<(Vec<Ino>, String, Attributes)> {
    let listing = inspect(tree, snapshot, &readdir(*way.last().unwrap(), 2, 1 << 20));
    let Ok(Response::Entries { entries, end: true }) = listing else { panic!("{listing:?}") };
    let mut all = Vec::new();
    for entry in entries {
        if entry.kind == FileType::Directory {
            all.extend(names(tree, snapshot, &[way, &[entry.ino]].concat()));
        }
        let name = String::from_utf8(entry.name.into()).unwrap();
        all.push((way.to_vec(), name, entry.attributes.unwrap()));
    }
    all
}

#[derive(Debug)]
struct Stored(BTreeMap<Digest, Bytes>);

impl Source for Stored {
    fn get(&self, digest: &Digest) -> Option<Bytes> {
        self.0.get(digest).cloned()
    }

    fn keep(&self, _: &Block) {}
}

struct Story {
    host: Host,
    rng: Rng,
    top: Ino,
    doomed: Ino,
    /// The number in the target of each link.
    links: BTreeMap<Ino, u64>,
    /// Files that have lost a name, and may still be open.
    open: Vec<Ino>,
    /// Each directory with each file that it has ever had.
    edges: BTreeSet<(Ino, Ino)>,
}

impl Story {
    fn new(mut rng: Rng) -> Self {
        let mut host = unchecked();
        let top = host.retain_with(false, 30 * DAY);
        let doomed = host.ino(mkdir(top, "doomed", 0o777));
        if rng.bool() {
            host.session = OTHER;
            host.must(Operation::Subscribe { seen: 0 });
            host.session = MAKER;
        }
        let (links, open, edges) = Default::default();
        Self { host, rng, top, doomed, links, open, edges }
    }

    fn live(&self) -> Vec<(Vec<Ino>, String, Attributes)> {
        names(&self.host.tree, None, &[self.top])
    }

    /// More blocks than one operation removes, so that a truncation changes the fork.
    fn fill(&mut self, ino: Ino) {
        let (text, mut runs) = (mark(ino.0), vec![(32_768 - 13, 13); 300]);
        runs[0].0 = 0;
        let write = Operation::WriteBack { ino, offset: 0, runs, data: text.repeat(300).into() };
        drop(self.host.order(truncate(ino, 300 * BLOCK)).and_then(|_| self.host.order(write)));
    }

    /// Many of these are refused.
    fn change(&mut self) {
        let (live, rng) = (self.live(), &mut self.rng);
        self.edges.extend(live.iter().map(|(way, _, file)| (*way.last().unwrap(), file.ino)));
        let directories = live.iter().filter(|it| it.2.kind == FileType::Directory);
        let directories = Vec::from_iter(directories.map(|it| it.2.ino).chain([self.top]));
        let (parent, new) = (rng.choice(directories).unwrap(), rng.choice(NAMES).unwrap());
        let others = Vec::from_iter(live.iter().filter(|it| it.2.ino != self.doomed));
        let Some((way, old, file)) = rng.choice(others) else {
            return self.host.must(mkdir(self.doomed, new, 0o777));
        };
        let (from, ino) = (*way.last().unwrap(), file.ino);
        let operation = match rng.u8(..24) {
            0..5 => {
                let Ok(Response::Attributes(it)) = self.host.order(create(parent, new, 0o644))
                else {
                    return;
                };
                write(it.ino, rng.u64(..3) * BLOCK, mark(it.ino.0))
            }
            5 => mkdir(parent, new, 0o777),
            6 => {
                let number = 900_000 + self.links.len() as u64;
                if let Ok(Response::Attributes(it)) =
                    self.host.order(symlink(parent, new, &mark(number)))
                {
                    self.links.insert(it.ino, number);
                }
                return;
            }
            7 | 8 => link(ino, parent, new),
            9..12 => rename((from, old), (parent, new), RenameMode::Replace),
            12 => rmdir(from, old),
            13 | 14 => {
                self.open.push(ino);
                Operation::Unlink { parent: from, name: name(old), keep: rng.bool() }
            }
            15 | 16 => setxattr(
                ino,
                rng.choice(["user.a", "trusted.a", "security.a"]).unwrap(),
                mark(ino.0),
            ),
            17 | 18 => truncate(ino, rng.choice([0, 20, BLOCK + 20]).unwrap()),
            19 | 20 => return self.fill(ino),
            _ => return self.disturb(),
        };
        drop(self.host.order(operation));
    }

    /// What also goes on during an erasure.
    fn disturb(&mut self) {
        let (host, rng) = (&mut self.host, &mut self.rng);
        let open = rng.choice(&self.open).copied().unwrap_or(Ino(0));
        match rng.u8(..12) {
            0..4 => {
                host.order_as(ADMIN, &take(&host.time.to_string(), rng.choice([1, DAY]).unwrap()));
            }
            4 => drop(host.by(ADMIN, remove(&[rng.choice(host.snapshots()).unwrap_or(1)]))),
            5 => host.wait(HOUR / 3),
            6 => drop(host.order(setxattr(open, "user.open", mark(open.0)))),
            7 => drop(host.order(truncate(open, 0))),
            8 => host.must(Operation::Release { inos: vec![open] }),
            9 => self.crash(),
            _ => host.order_as(replica(1), &REPORT),
        }
    }

    /// Goes on with what a checkpoint has stored, which must pass the check.
    fn crash(&mut self) {
        let mut copy = Tree::new();
        for (key, value) in self.host.tree.prefix(&[]) {
            copy.insert(key, value.try_read().unwrap().to_vec());
        }
        let sealed = copy.seal();
        let blocks = sealed.added.into_iter().map(|it| (it.digest, it.bytes));
        self.host.tree = open_checked(sealed.root, Arc::new(Stored(blocks.collect()))).unwrap();
    }

    /// The files that were ever in the doomed directory, or in one that ever was.
    fn suspects(&self) -> BTreeSet<Ino> {
        let (mut all, mut left) = (BTreeSet::from([self.doomed]), vec![self.doomed]);
        while let Some(directory) = left.pop() {
            let below = self.edges.iter().filter(|it| it.0 == directory).map(|it| it.1);
            left.extend(below.filter(|it| all.insert(*it)));
        }
        all
    }

    /// Erases the doomed directory, and lets all files go. Returns how many were erased and kept.
    fn erase(&mut self) -> [usize; 2] {
        let live = self.live();
        self.edges.extend(live.iter().map(|(way, _, file)| (*way.last().unwrap(), file.ino)));
        self.open.extend(live.iter().map(|it| it.2.ino).filter(|_| self.rng.u8(..4) == 0));
        let (before, snapshots) = (self.host.tree.clone(), self.host.snapshots());
        self.host.order_as(ADMIN, &erase_by_force("a/doomed", self.host.now()));
        let named = BTreeSet::from_iter(self.live().iter().map(|it| it.2.ino));
        self.open.retain(|it| !named.contains(it));
        (0..self.rng.usize(..20)).for_each(|_| self.disturb());
        self.host.finish_erasures();
        [MAKER, OTHER].into_iter().for_each(|it| self.host.close(it));
        while bftfs_fs::removed_files(&self.host.tree) != (vec![], false)
            || self.host.has_keys(GARBAGE)
        {
            self.host.order_as(replica(0), &REPORT);
        }
        assert_eq!(check(&self.host.tree), []);

        let named = BTreeSet::from_iter(self.live().iter().map(|it| it.2.ino));
        assert!(!named.contains(&self.doomed));
        let (found, suspects, mut counts) = (marks(&self.host.tree), self.suspects(), [0; 2]);
        let kept = self.host.snapshots().into_iter().filter(|it| snapshots.contains(it));
        for snapshot in kept.map(Some).chain([None]) {
            for (way, _, Attributes { ino, kind, .. }) in names(&before, snapshot, &[self.top]) {
                let is_gone = way[1..].iter().chain([&ino]).all(|it| !named.contains(it));
                let ask = |tree| inspect(tree, snapshot, &read(ino, 0, 3 << 15));
                if way.contains(&self.doomed) && is_gone {
                    let marks = [Some(&ino.0), self.links.get(&ino)];
                    assert!(!marks.into_iter().flatten().any(|it| found.contains(it)), "{ino}");
                    let is_read = snapshot.is_some() && kind == FileType::Regular;
                    assert!(!is_read || ask(&self.host.tree) == Err(Errno::EIO), "{ino}");
                    counts[0] += usize::from(is_read);
                } else if named.contains(&ino) || !suspects.contains(&ino) {
                    assert_eq!(ask(&self.host.tree), ask(&before), "{ino}");
                    counts[1] += usize::from(suspects.contains(&ino));
                }
            }
        }
        counts
    }
}

#[test]
fn no_value_has_the_bytes_of_an_erased_file_and_all_others_are_whole() {
    let mut counts = [0; 2];
    for rng in seeds(40) {
        let mut story = Story::new(rng);
        (0..150).for_each(|_| story.change());
        assert!(!marks(&story.host.tree).is_empty());
        let new = story.erase();
        counts = [0, 1].map(|at| counts[at] + new[at]);
    }
    assert!(counts.iter().all(|it| *it > 100), "erased and kept: {counts:?}");
}
