//! Random operations on the file service and on a model that copies itself for each snapshot.

use bftfs_fs::history::{RETENTION_XATTR, seal_value};
use bftfs_fs::{Credentials, Operation, ROOT, Response, inspect};
use bftfs_fs_reference::{Occasion, Reference, looks};
use bftfs_proto::types::{ClientId, SessionId, Wall};
use fastrand::Rng;
use proptest::collection::vec;
use proptest::prelude::*;

use super::admission::admit;
use super::changes::{Changes, NAMES};
use super::rig::*;
use crate::harness::*;
use crate::model::{Step, XATTRS, aim, step};

struct Pair {
    host: Host,
    model: Reference,
}

impl Pair {
    /// With a retained directory and another one, and a file in each.
    fn new() -> Self {
        let mut pair = Self { host: unchecked(), model: Reference::new(CAPACITY, 1 << 20, 0o777) };
        for (name, make) in [("a", retain("a", 60)), ("b", mkdir(ROOT, "b", 0o777))] {
            pair.call(ADMIN, &root(), &make);
            let directory = pair.host.ino(lookup(ROOT, name));
            pair.call(ADMIN, &root(), &create(directory, "a", 0o666));
        }
        pair
    }

    fn call(&mut self, client: ClientId, who: &Credentials, operation: &Operation) {
        self.host.client = client;
        self.model.set_client(client.0);
        let found = self.host.call(who, operation.clone());
        let at = Occasion { who, session: self.host.session.0, now: self.host.now() };
        let mut expected = self.model.perform(at, operation);
        if let Ok(Response::Statistics(statistics)) = &mut expected {
            statistics.used_bytes += self.host.kept_bytes();
        }
        assert_eq!(found, expected, "{operation:?}, {:?}", operation.split_at());
    }

    /// Any operation of any user, also in all snapshots.
    fn step(&mut self, step: Step) {
        if let Step::Call { who, session, mut operation } = step {
            self.host.session = SessionId(session);
            aim(&mut operation, &self.model);
            self.call(GUEST, &who, &operation);
            for snapshot in self.model.snapshots() {
                let read = postcard::to_vec(&operation).unwrap().into();
                self.call(GUEST, &who, &Operation::At { snapshot, read });
            }
        } else if let Step::Close(session) = step {
            self.host.close(SessionId(session));
            self.model.close(session);
        }
    }

    fn change(&mut self, rng: &mut Rng) {
        let name = rng.choice(NAMES).unwrap();
        let operation = match rng.u8(..26) {
            0..3 => take(name, rng.choice([0, 60, HOUR, DAY]).unwrap()),
            3 => remove(&[rng.choice(self.model.snapshots()).unwrap_or(1)]),
            4 => retain(name, rng.choice([0, 60, DAY]).unwrap()),
            10..12 => {
                let below = (0..rng.usize(..3)).map(|_| rng.choice(NAMES).unwrap());
                let path = ["a"].into_iter().chain(below).collect::<Vec<_>>().join("/");
                [erase_all, erase_by_force][rng.usize(..2)](
                    &path,
                    Wall(self.host.time - rng.choice([0, 0, 30]).unwrap()).into(),
                )
            }
            5..8 => {
                self.host.time += rng.u64(..HOUR) * SECOND_NANOS;
                return self.call(replica(0), &root(), &REPORT);
            }
            8 => {
                let path = [name, "/", rng.choice(NAMES).unwrap(), "/c"].concat();
                admit(
                    ClientId(rng.u32(100..1 << 30)),
                    &path[..rng.choice([name.len(), path.len()]).unwrap()],
                    rng.bool(),
                )
            }
            9 => {
                let ino = rng.choice(self.model.inos(|_| true)).unwrap();
                let ctime =
                    attributes(inspect(&self.host.tree, None, &Operation::Getattr { ino })).ctime;
                let who = user(rng.u32(..2), 0, &[]);
                return self.call(ADMIN, &who, &setxattr(ino, RETENTION_XATTR, seal_value(ctime)));
            }
            _ => Changes::new(rng, &self.host.tree, &[]).any(),
        };
        self.call(ADMIN, &root(), &operation);
    }

    fn compare(&mut self) {
        let mut reads = vec![Operation::Statfs];
        let live = self.model.inos(|_| true);
        for &ino in &live {
            reads.extend(looks(ino, 33_000, &XATTRS).chain([Operation::RetainedTop { ino }]));
            for name in [None, Some(name("a"))] {
                self.call(GUEST, &user(1, 10, &[]), &Operation::Snapshots { ino, name });
            }
        }
        for number in self.model.snapshots() {
            let old = self.model.snapshot(number).unwrap().inos(|_| true);
            let all = old.into_iter().flat_map(|ino| looks(ino, 33_000, &XATTRS));
            let all = all.chain(live.iter().map(|&ino| Operation::Getattr { ino }));
            reads.extend(all.map(|read| read.at(number).unwrap()));
        }
        reads.iter().for_each(|read| self.call(GUEST, &root(), read));
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn snapshots_and_retention_are_those_of_the_model(
        steps in vec((step(), any::<u64>()), 1..80),
    ) {
        let mut pair = Pair::new();
        for (step, seed) in steps {
            let mut rng = Rng::with_seed(seed);
            pair.step(step);
            (0..2).for_each(|_| pair.change(&mut rng));
            assert_eq!(pair.host.snapshots(), pair.model.snapshots());
            assert_eq!(bftfs_fs::check(&pair.host.tree), []);
        }
        pair.compare();
        pair.host.compare_authors(&pair.model);
    }
}
