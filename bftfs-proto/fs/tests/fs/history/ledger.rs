//! Root, one administrator and one replica try every operation on a retained directory. A ledger
//! that knows only what it has read there judges each.

use std::collections::BTreeMap;

use bftfs_fs::{FileType, Ino, Operation, ROOT, Response, Touch, check, inspect};
use bftfs_proto::types::{ClientId, SessionId};
use bytes::Bytes;
use fastrand::Rng;

use super::changes::{Changes, NAMES, Names, walk};
use super::rig::*;
use crate::harness::*;

const PERIOD: u64 = HOUR;
/// No [`arbitrary`] operation revokes this client.
const THIEF: ClientId = ClientId(77);

#[derive(Default)]
struct Ledger {
    names: Names,
    /// The contents of each file, and the time until which its names stay.
    files: BTreeMap<Ino, (Bytes, u64)>,
    growths: usize,
    expiries: usize,
}

impl Ledger {
    fn audit(&mut self, host: &Host, top: Ino) {
        assert_eq!(attributes(inspect(&host.tree, None, &lookup(ROOT, "a"))).ino, top);
        let names = walk(&host.tree, top);
        for (name, old) in &self.names {
            if let Some(new) = names.get(name) {
                assert_eq!((new.ino, new.btime), (old.ino, old.btime), "{name:?} is replaced");
            } else {
                let (_, until) = self.files[&old.ino];
                assert!(until <= host.time, "{name:?} is gone");
                self.expiries += usize::from(until > 0);
            }
        }
        for (name, file) in &names {
            let (ino, until) = (file.ino, host.time + PERIOD * SECOND_NANOS);
            let reads = [read(ino, 0, 1 << 20), Operation::Readlink { ino, touch: Touch::Never }];
            let contents = match reads.map(|read| inspect(&host.tree, None, &read)) {
                [Ok(Response::Data(data)), _] => data.to_bytes(),
                [_, Ok(Response::Target(target))] => target,
                _ => Bytes::new(),
            };
            let is_placeholder = (file.kind, file.mode) == (FileType::Regular, 0);
            let first = (Bytes::new(), if is_placeholder { 0 } else { until });
            let known = self.files.entry(ino).or_insert(first);
            assert!(contents.starts_with(&known.0), "{name:?} has changed");
            if contents.len() > known.0.len() {
                *known = (contents, until);
                self.growths += 1;
            }
        }
        self.names = names;
    }
}

/// An operation of any variant, also of those that are added later. Its numbers are small, like
/// those of the first retained files.
fn arbitrary(rng: &mut Rng) -> Operation {
    loop {
        let most = rng.choice([1, 2, 5]).unwrap();
        let mut bytes: Vec<u8> = (0..99).map(|_| rng.u8(..=most)).collect();
        (bytes[0], bytes[1]) = (rng.u8(..128), rng.u8(..6));
        if let Ok((operation, _)) = postcard::take_from_bytes(&bytes) {
            return operation;
        }
    }
}

/// Sends one operation, directly or in a log. Returns whether a log was executed.
fn attempt(host: &mut Host, rng: &mut Rng, unnamed: &mut Vec<Ino>) -> bool {
    let mut changes = Changes::new(rng, &host.tree, unnamed);
    let (any, (ino, _), parent) = (changes.any(), changes.place(), changes.directory());
    let name = name(rng.choice(NAMES).unwrap());
    let (client, operation) = match rng.u8(..32) {
        0 => (THIEF, Operation::MkdirDelegated { parent, name, mode: 0o777 }),
        1 => (THIEF, Operation::Delegate { ino: parent }),
        2..5 => (THIEF, redelegate(ino)),
        5 => (THIEF, Operation::Tmpfile { parent, mode: 0o644 }),
        6 => (ADMIN, retain("a", rng.u64(..2))),
        7 => (ADMIN, rng.choice([remove(&host.snapshots()), take("s", 1)]).unwrap()),
        8..14 => (rng.choice([THIEF, ADMIN, replica(3)]).unwrap(), arbitrary(rng)),
        _ => (THIEF, any),
    };
    let outcome = host.by(client, operation.clone());
    match outcome {
        Ok(Response::Unnamed(file)) => unnamed.push(file.ino),
        Ok(Response::Removed { kept }) => unnamed.extend(kept),
        Ok(Response::Capacity(_)) => host.order_as(DEPUTY, &capacity(CAPACITY, u64::MAX)),
        _ => {}
    }
    outcome.is_err() && host.log(operation)
}

#[test]
fn root_and_one_administrator_change_no_retained_byte_or_name() {
    let mut counts = [0; 3];
    for mut rng in seeds(6) {
        let mut host = Host { client: THIEF, ..unchecked() };
        let top = host.retain("a");
        let below = host.ino(mkdir(top, "a", 0o777));
        for make in [lookup(ROOT, "a"), Operation::Getattr { ino: below }, mkdir(ROOT, "b", 0o777)]
        {
            let directory = host.ino(make);
            let file = host.ino(create(directory, "b", 0o666));
            host.must(write(file, 0, "evidence"));
        }
        let snapshot = host.take();
        host.order_as(ADMIN, &retain("a", PERIOD));
        host.order_as(ADMIN, &Operation::SetApprovals { needed: 2 });
        let (mut ledger, mut unnamed) = (Ledger::default(), Vec::new());
        ledger.audit(&host, top);
        for _ in 0..12 {
            for _ in 0..50 {
                counts[0] += usize::from(attempt(&mut host, &mut rng, &mut unnamed));
                ledger.audit(&host, top);
            }
            assert_eq!(check(&host.tree), []);
            host.close(SessionId(1));
            host.wait(rng.u64(..PERIOD * 2 / 3));
        }
        assert!(host.snapshots().contains(&snapshot));
        counts[1] += ledger.growths;
        counts[2] += ledger.expiries;
    }
    assert!(counts.iter().all(|count| *count > 0), "logs, growths and expiries: {counts:?}");
}
