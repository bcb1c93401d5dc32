//! A file client whose cache keeps contents by file and piece.

use std::cell::RefCell;

use bftfs_file_client::{AnswerStore, BehindSettings, FileClient, FileOutput};
use bftfs_fs::{
    Call, Credentials, Errno, Ino, Operation, Outcome, READ_BYTES_MAX, ROOT, Response, Touch,
    decode_outcome,
};
use bftfs_proto::caching::{CacheView, KnownResult};
use bftfs_proto::client::How;
use bftfs_proto::types::{Mono, Now, Wall};
use bytes::Bytes;
use fastrand::Rng;

use super::caching::Cache;
use super::harness::{Host, chmod, create, encode, root, truncate, user, write};

#[derive(Default)]
struct Store(RefCell<Cache>);

impl AnswerStore for Store {
    fn read_cache(&self, read: &mut dyn FnMut(&mut dyn CacheView) -> bool) {
        read(&mut *self.0.borrow_mut());
    }
}

/// A client, and replicas that recall at once what others change.
struct Reader {
    host: Host,
    files: FileClient,
    store: Store,
    /// The reads that were sent.
    sent: u64,
}

impl Reader {
    fn new() -> Self {
        let (commit_nanos, patience_nanos, bytes_max) = (0, u64::MAX, 0);
        let settings = BehindSettings { delegates: false, commit_nanos, patience_nanos, bytes_max };
        let mut host = Host::new();
        host.checked = false;
        Self { host, files: FileClient::new(settings), store: Store::default(), sent: 0 }
    }

    /// Another client changes something.
    fn change(&mut self, operation: Operation) {
        self.host.tree.objects();
        let result = self.host.execute(&encode(operation));
        decode_outcome(&result).unwrap().expect("it is allowed");
        self.store.0.get_mut().forget(&self.host.tree.objects().changed.into_iter().collect());
    }

    /// Reads through the client, and compares that with what the replicas say.
    fn read(&mut self, who: &Credentials, ino: Ino, offset: u64, length: u32) -> Outcome {
        let operation = Operation::Read { ino, offset, length, touch: Touch::Never };
        let call = Call { credentials: who.clone(), operation };
        self.host.tree.objects();
        let result = self.host.query(&call.encode()).expect("it only reads");
        let objects = self.host.tree.objects().read.into_iter().collect();
        let (now, truth) = (Now { mono: Mono(0), wall: Wall(0) }, decode_outcome(&result).unwrap());
        let cached = self.files.submit(now, 1, (call.clone(), How::Read), &self.store);
        let outcome = cached.unwrap_or_else(|| {
            let Some(FileOutput::Send { request, operation, .. }) = self.files.poll_output() else {
                panic!("it is sent");
            };
            self.sent += 1;
            self.store.0.get_mut().learn(&self.host, &operation, &result, &objects);
            self.files.answered(now.mono, request, Ok(result), &self.store);
            match self.files.poll_output() {
                Some(FileOutput::Complete { result: Ok(outcome), .. }) => outcome,
                other => panic!("{other:?}"),
            }
        });
        assert!(self.files.poll_output().is_none(), "a cached read makes no request");
        assert!(outcome == truth, "{call:?}");
        outcome
    }

    fn cached_bytes(&mut self) -> usize {
        let results = self.store.0.get_mut().0.values().map(|known| &known.result);
        results.map(|(KnownResult::Bytes(bytes) | KnownResult::SameAs(bytes))| bytes.len()).sum()
    }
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
        let (mut rng, mut reader) = (Rng::with_seed(seed), Reader::new());
        let files = ["a", "b"].map(|name| reader.host.make(create(ROOT, name, 0o644)).ino);
        for _ in 0..200 {
            let (ino, offset) = (files[rng.usize(..2)], rng.u64(..80));
            match rng.u8(..40) {
                0..3 => {
                    let bytes: Vec<u8> = (0..rng.u8(1..40)).map(|_| rng.u8(..)).collect();
                    reader.change(write(ino, offset, bytes));
                }
                3 => reader.change(truncate(ino, offset)),
                4 => reader.change(chmod(ino, [0o600, 0o640, 0o644][rng.usize(..3)])),
                odd => {
                    let offset = if odd == 5 { u64::MAX - offset } else { offset };
                    let length = if odd == 6 { u32::MAX } else { rng.u32(..40) };
                    let (who, before) = (&users[rng.usize(..3)], reader.sent);
                    drop(reader.read(who, ino, offset, length));
                    let sent = reader.sent;
                    unsent += u64::from(sent == before);
                    drop(reader.read(who, ino, offset, length));
                    assert_eq!(reader.sent, sent, "seed {seed}: the same read is cached");
                }
            }
        }
    }
    assert!(unsent > 5000, "only {unsent} new reads were answered from earlier ones");
}

#[test]
fn users_and_ranges_share_one_copy_but_not_the_right_to_read() {
    let mut reader = Reader::new();
    let ino = reader.host.make(create(ROOT, "f", 0o640)).ino;
    reader.change(write(ino, 0, vec![7; 10_000]));
    let (member, other) = (user(1, 0, &[]), user(2, 10, &[]));
    let whole = data(reader.read(&root(), ino, 0, 1 << 16));
    let part = data(reader.read(&root(), ino, 9_001, 4096));
    assert_eq!((reader.sent, part.as_ptr()), (1, whole[9_001..].as_ptr()), "it is not copied");
    assert_eq!(reader.read(&other, ino, 0, 1 << 16), Err(Errno::EACCES));
    assert_eq!(reader.files.cached_contents(&other, (ino, 0, 9), &reader.store), None);
    drop(reader.read(&member, ino, 0, 1 << 16));
    assert_eq!(
        reader.files.cached_contents(&member, (ino, 9_001, 4096), &reader.store),
        Some(part)
    );
    assert_eq!(reader.sent, 3);
    assert!(reader.cached_bytes() < 10_100);
}

#[test]
fn a_short_piece_does_not_hide_a_long_one() {
    let mut reader = Reader::new();
    let ino = reader.host.make(create(ROOT, "f", 0o644)).ino;
    reader.change(write(ino, 0, vec![7; 10_000]));
    drop(reader.read(&root(), ino, 0, 1 << 16));
    drop(reader.read(&user(1, 0, &[]), ino, 100, 16));
    assert_eq!((data(reader.read(&root(), ino, 5000, 9)).len(), reader.sent), (9, 2));
}

#[test]
fn a_read_that_the_replicas_shorten_is_no_end_of_file() {
    let mut reader = Reader::new();
    let ino = reader.host.make(create(ROOT, "f", 0o644)).ino;
    reader.change(truncate(ino, 2 * u64::from(READ_BYTES_MAX)));
    drop(reader.read(&root(), ino, 0, u32::MAX));
    assert_eq!(data(reader.read(&root(), ino, READ_BYTES_MAX.into(), 9)).len(), 9);
    assert_eq!(data(reader.read(&root(), ino, u64::from(READ_BYTES_MAX) - 3, 9)).len(), 9);
    assert_eq!(reader.sent, 2, "the last one lies in two pieces");
}
