//! A file client whose cache keeps contents by file and piece.

use bftfs_fs::{
    Call, Credentials, Errno, Ino, Operation, Outcome, READ_BYTES_MAX, ROOT, Response, Touch,
    decode_outcome,
};
use bytes::Bytes;
use fastrand::Rng;

use crate::harness::{Host, chmod, create, root, truncate, user, write};
use crate::rig::Rig;

/// Reads through the first client, and compares that with what the replicas say.
fn read(rig: &mut Rig, who: &Credentials, ino: Ino, offset: u64, length: u32) -> Outcome {
    let operation = Operation::Read { ino, offset, length, touch: Touch::Never };
    let call = Call { credentials: who.clone(), operation };
    let truth = decode_outcome(&rig.host.query(&call.encode()).expect("it only reads")).unwrap();
    let outcome = rig.run_as(0, who, call.operation.clone());
    assert!(outcome == truth, "{call:?}");
    outcome
}

fn data(outcome: Outcome) -> Bytes {
    let Ok(Response::Data(data)) = outcome else { panic!("{outcome:?}") };
    data.to_bytes()
}

#[test]
fn cached_contents_are_what_the_replicas_would_answer() {
    let users = [root(), user(1, 10, &[]), user(2, 0, &[])];
    let mut unsent = 0;
    for seed in 0..200 {
        let (mut rng, mut rig) = (Rng::with_seed(seed), Rig::caching());
        rig.host.checked = false;
        let files = ["a", "b"].map(|name| rig.host.make(create(ROOT, name, 0o644)).ino);
        for _ in 0..200 {
            let (ino, offset) = (files[rng.usize(..2)], rng.u64(..80));
            match rng.u8(..40) {
                0..3 => {
                    let bytes: Vec<u8> = (0..rng.u8(1..40)).map(|_| rng.u8(..)).collect();
                    rig.outside(write(ino, offset, bytes)).unwrap();
                }
                3 => drop(rig.outside(truncate(ino, offset)).unwrap()),
                4 => drop(rig.outside(chmod(ino, [0o600, 0o640, 0o644][rng.usize(..3)])).unwrap()),
                odd => {
                    let offset = if odd == 5 { u64::MAX - offset } else { offset };
                    let length = if odd == 6 { u32::MAX } else { rng.u32(..40) };
                    let (who, before) = (&users[rng.usize(..3)], rig.requests.len());
                    drop(read(&mut rig, who, ino, offset, length));
                    let sent = rig.requests.len();
                    unsent += u64::from(sent == before);
                    drop(read(&mut rig, who, ino, offset, length));
                    assert_eq!(rig.requests.len(), sent, "seed {seed}: the same read is cached");
                }
            }
        }
    }
    assert!(unsent > 5000, "only {unsent} new reads were answered from earlier ones");
}

#[test]
fn users_and_ranges_share_one_copy_but_not_the_right_to_read() {
    let mut rig = Rig::caching();
    rig.host = Host::new().at_level(5);
    let ino = rig.host.make(create(ROOT, "f", 0o640)).ino;
    rig.outside(write(ino, 0, vec![7; 10_000])).unwrap();
    let (member, other) = (user(1, 0, &[]), user(2, 10, &[]));
    let whole = data(read(&mut rig, &root(), ino, 0, 1 << 16));
    let part = data(read(&mut rig, &root(), ino, 9_001, 4096));
    assert_eq!(
        (rig.requests.len(), part.as_ptr()),
        (1, whole[9_001..].as_ptr()),
        "it is not copied"
    );
    assert_eq!(read(&mut rig, &other, ino, 0, 1 << 16), Err(Errno::EACCES));
    drop(read(&mut rig, &member, ino, 0, 1 << 16));
    assert_eq!(data(read(&mut rig, &member, ino, 9_001, 4096)), part);
    assert_eq!(rig.requests.len(), 3);
    assert_eq!(read(&mut rig, &other, ino, 0, 9), Err(Errno::EACCES));
    assert!(rig.cached_bytes(0) < 10_100);
}

#[test]
fn a_short_piece_does_not_hide_a_long_one() {
    let mut rig = Rig::caching();
    let ino = rig.host.make(create(ROOT, "f", 0o644)).ino;
    rig.outside(write(ino, 0, vec![7; 10_000])).unwrap();
    drop(read(&mut rig, &root(), ino, 0, 1 << 16));
    drop(read(&mut rig, &user(1, 0, &[]), ino, 100, 16));
    assert_eq!((data(read(&mut rig, &root(), ino, 5000, 9)).len(), rig.requests.len()), (9, 2));
}

#[test]
fn a_read_that_the_replicas_shorten_is_no_end_of_file() {
    let mut rig = Rig::caching();
    let ino = rig.host.make(create(ROOT, "f", 0o644)).ino;
    rig.outside(truncate(ino, 2 * u64::from(READ_BYTES_MAX))).unwrap();
    drop(read(&mut rig, &root(), ino, 0, u32::MAX));
    assert_eq!(data(read(&mut rig, &root(), ino, READ_BYTES_MAX.into(), 9)).len(), 9);
    assert_eq!(data(read(&mut rig, &root(), ino, u64::from(READ_BYTES_MAX) - 3, 9)).len(), 9);
    assert_eq!(rig.requests.len(), 2, "the last one lies in two pieces");
}
