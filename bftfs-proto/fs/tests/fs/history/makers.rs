//! Root on two clients changes a directory with a grace at random, beside holds and restores. Each
//! answer must be that of the model. A watcher that knows only what it has read judges each change.

use std::collections::{BTreeMap, BTreeSet};

use bftfs_fs::history::HOLE_BYTES_MAX;
use bftfs_fs::{Attributes, FileType, Ino, Operation, ROOT, Response, check, inspect};
use bftfs_fs_reference::{Occasion, Reference};
use bftfs_proto::types::{ClientId, SessionId};
use bytes::Bytes;
use fastrand::Rng;

use super::changes::{Changes, NAMES, Names, walk};
use super::rig::*;
use crate::harness::*;

const MAKERS: [ClientId; 3] = [ClientId(77), ClientId(77), ClientId(78)];

fn paths(names: &Names, (directory, path): (Ino, &str), all: &mut BTreeMap<String, Attributes>) {
    for ((_, name), file) in names.iter().filter(|((parent, _), _)| *parent == directory) {
        let path = format!("{path}/{name}");
        paths(names, (file.ino, &path), all);
        all.insert(path, *file);
    }
}

struct Watcher {
    host: Host,
    model: Reference,
    grace_secs: u64,
    /// The session of each of [`MAKERS`].
    sessions: [u64; 3],
    paths: BTreeMap<String, Attributes>,
    contents: BTreeMap<Ino, Bytes>,
    /// Who may still change each file, and until when.
    graces: BTreeMap<Ino, (ClientId, u64)>,
    held: BTreeSet<String>,
    /// Paths that have gone and files that were rewritten within a grace, and erasures.
    counts: [usize; 3],
}

impl Watcher {
    fn new() -> Self {
        let model = Reference::new(CAPACITY, 1 << 20, 0o777);
        let (paths, contents, graces, held, counts) = Default::default();
        let mut new = Self {
            host: unchecked(),
            model,
            grace_secs: 60,
            sessions: [1, 2, 3],
            paths,
            contents,
            graces,
            held,
            counts,
        };
        new.call(ADMIN, &retain_with(DAY, false, new.grace_secs));
        new
    }

    fn call(&mut self, client: ClientId, operation: &Operation) -> bool {
        let found = self.host.by(client, operation.clone());
        let at = Occasion { who: &root(), session: self.host.session.0, now: self.host.now() };
        self.model.set_client(client.0);
        assert_eq!(found, self.model.perform(at, operation), "{operation:?} of {client}");
        found.is_ok()
    }

    /// Looks at what this client has done.
    fn audit(&mut self, client: ClientId) {
        let (tree, now) = (&self.host.tree, self.host.time);
        let top = attributes(inspect(tree, None, &lookup(ROOT, "a"))).ino;
        let before = std::mem::take(&mut self.paths);
        paths(&walk(tree, top), (top, "a"), &mut self.paths);
        let own = self.graces.iter().filter(|(_, grace)| grace.0 == client && now < grace.1);
        let own: BTreeSet<Ino> = own.map(|(ino, _)| *ino).collect();
        for (path, old) in before {
            if self.paths.get(&path).is_none_or(|new| new.ino != old.ino) {
                let is_placeholder = (old.kind, old.mode, old.size) == (FileType::Regular, 0, 0);
                assert!(own.contains(&old.ino) || is_placeholder, "{path} is gone");
                self.counts[0] += usize::from(!is_placeholder);
            }
        }
        for (path, &Attributes { ino, .. }) in &self.paths {
            let answer = inspect(tree, None, &read(ino, 0, 1 << 17));
            let new =
                if let Ok(Response::Data(it)) = answer { it.to_bytes() } else { Bytes::new() };
            match self.contents.insert(ino, new.clone()) {
                None => self.graces.extend([(ino, (client, now + self.grace_secs * SECOND_NANOS))]),
                Some(old) if own.contains(&ino) => {
                    self.counts[1] += usize::from(!new.starts_with(&old));
                }
                Some(old) if old == new => {}
                Some(old) => {
                    assert!(new.starts_with(&old), "{path} has changed");
                    self.graces.remove(&ino);
                }
            }
            if self.held.iter().any(|held| format!("{path}/").starts_with(&format!("{held}/"))) {
                self.graces.remove(&ino);
            }
        }
    }

    fn administer(&mut self, rng: &mut Rng) {
        let Some((path, file)) = rng.choice(self.paths.clone()) else { return };
        match rng.u8(..20) {
            0 => {
                self.host.begin_anew();
                // It has also ended the sessions.
                self.sessions.into_iter().for_each(|session| self.model.close(session));
                self.model.forget_makers();
                self.graces.clear();
            }
            1..3 => {
                self.grace_secs = rng.choice([0, 30, 60, 200, 200]).unwrap();
                self.call(ADMIN, &retain_with(DAY, rng.bool(), self.grace_secs));
            }
            3..5 => {
                assert!(self.call(ADMIN, &hold(&path)));
                self.held.insert(path);
            }
            5..9 => {
                let path = self.held.first().unwrap_or(&path).clone();
                self.call(ADMIN, &release(&path));
                self.held.retain(|held| self.paths[held].ino != self.paths[&path].ino);
            }
            9..12 if self.call(ADMIN, &erase(&path, file.ino)) => {
                self.paths.remove(&path);
                self.counts[2] += 1;
            }
            12 => {
                let session = &mut self.sessions[rng.usize(..3)];
                self.host.close(SessionId(*session));
                self.model.close(*session);
                *session += 3;
                self.host.session = SessionId(*session);
            }
            13 | 14 => {
                assert!(self.call(ADMIN, &close(&path)));
                let is_below = |it: &String| format!("{it}/").starts_with(&format!("{path}/"));
                for (_, file) in self.paths.iter().filter(|(it, _)| is_below(it)) {
                    self.graces.remove(&file.ino);
                }
            }
            15 | 16 => {
                let seal = self.host.seal_of(file.ino);
                assert!(self.call(MAKERS[0], &seal));
                self.graces.remove(&file.ino);
            }
            _ => self.host.time += rng.u64(..40) * SECOND_NANOS,
        }
        self.audit(ADMIN);
        self.host.compare_authors(&self.model);
    }

    fn attempt(&mut self, rng: &mut Rng) {
        let maker = rng.choice([0, 0, 0, 1, 2]).unwrap();
        self.host.session = SessionId(self.sessions[maker]);
        let mut changes = Changes::new(rng, &self.host.tree, &[]);
        let (any, (ino, _), parent) = (changes.any(), changes.place(), changes.directory());
        let operation = match rng.u8(..100) {
            0..6 => open(ino, rng.u8(..8)),
            6..9 => Operation::Release { inos: vec![ino] },
            9..13 => mkdir(parent, rng.choice(NAMES).unwrap(), 0o777),
            13 => truncate(ino, HOLE_BYTES_MAX + rng.u64(..2)),
            14..19 => link(ino, parent, rng.choice(NAMES).unwrap()),
            _ => any,
        };
        // Nothing is made outside, where most changes would then go.
        let is_outside = matches!(
            operation,
            Operation::Mkdir { parent: ROOT, .. } | Operation::Create { parent: ROOT, .. }
        );
        if !is_outside && self.call(MAKERS[maker], &operation) {
            self.audit(MAKERS[maker]);
        }
    }
}

#[test]
fn root_on_two_clients_changes_nothing_whose_grace_is_over() {
    let mut counts = [0; 3];
    for mut rng in seeds(8) {
        let mut watcher = Watcher::new();
        for _ in 0..30 {
            (0..10).for_each(|_| watcher.attempt(&mut rng));
            watcher.administer(&mut rng);
        }
        assert_eq!(check(&watcher.host.tree), []);
        counts = [0, 1, 2].map(|at| counts[at] + watcher.counts[at]);
    }
    assert!(counts.iter().all(|count| *count > 0), "paths, rewrites and erasures: {counts:?}");
}
