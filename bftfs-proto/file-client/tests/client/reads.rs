//! How reads are sent, and what is read ahead.

use bftfs_file_client::{FileCall, OpenId};
use bftfs_fs::{Operation, ROOT, Response, Touch};
use bftfs_proto::client::{Failure, How};

use crate::rig::calls::{File, as_root, lookup, plain, stat, truncate};
use crate::rig::{MILLI, Rig, kind};

/// The sizes of pieces.
const SMALL: u32 = 64 << 10;
const LARGE: u32 = 1 << 20;

/// A program that reads a large file from front to back.
struct Reader {
    rig: Rig,
    file: File,
    offset: u64,
}

impl Reader {
    /// It has read so many bytes. Further requests are held.
    fn after(length: u32) -> Self {
        let mut rig = Rig::caching();
        let ino = rig.make("a");
        rig.outside(truncate(ino, 1 << 30)).unwrap();
        let mut reader = Self { file: rig.open(0, ino), rig, offset: 0 };
        reader.rig.hold(kind!(Read));
        reader.read(length);
        reader.rig.deliver(reader.rig.all_held()[0]);
        reader
    }

    fn read(&mut self, length: u32) -> u64 {
        let call = self.file.read(self.offset, length, Touch::Never);
        self.offset += u64::from(length);
        self.rig.start(0, call)
    }
}

#[test]
fn lookups_and_reads_are_ordered_in_strict_mode_only_and_changes_always() {
    for (is_strict, expected) in [(true, How::Ordered), (false, How::Read)] {
        let mut rig = Rig::new();
        rig.mounts[0].policy.is_strict = is_strict;
        let ino = rig.make("a");
        let file = rig.open(0, ino);
        rig.start(0, stat(ino));
        rig.start(0, lookup("a"));
        rig.start(0, file.read(0, 1, Touch::Never));
        rig.start(0, plain(Operation::Readlink { ino, touch: Touch::Never }));
        rig.start_open(0, Operation::Open { ino, mask: 6, truncate: true });
        let sent: Vec<_> = rig.requests.iter().map(|request| request.how).collect();
        assert_eq!(sent, [How::Read, How::Read, expected, expected, expected, How::Ordered]);
    }
}

#[test]
fn as_much_may_be_under_way_as_the_link_has_brought_lately() {
    let under_way = |millis| {
        let mut reader = Reader::after(LARGE);
        reader.rig.mounts[0].policy.pieces_ahead = 100;
        for _ in 0..20 {
            reader.rig.deliver(reader.rig.all_held()[0]);
            reader.rig.pass(millis * MILLI);
            reader.read(LARGE);
        }
        reader.rig.all_held().len()
    };
    assert_eq!([1, 100, 1000].map(under_way), [18, 6, 2]);
}

#[test]
fn pieces_are_small_while_they_are_late() {
    let mut reader = Reader::after(LARGE);
    let next_piece_after = |millis| {
        reader.rig.pass(millis * MILLI);
        reader.rig.all_held().into_iter().for_each(|id| reader.rig.deliver(id));
        reader.read(LARGE);
        reader.read(LARGE);
        let last = &reader.rig.requests.last().unwrap().operation;
        let Operation::Read { length, .. } = last else { panic!("{last:?}") };
        *length
    };
    assert_eq!([9000, 600, 400, 7000].map(next_piece_after), [SMALL, SMALL, LARGE, LARGE]);
}

#[test]
fn a_read_waits_only_for_the_same_contents() {
    let mut reader = Reader::after(SMALL);
    let [second, third] = reader.rig.held();
    reader.rig.hold(|_| false);
    let reads = [(); 3].map(|()| reader.read(SMALL));
    let (rig, zeros) = (&mut reader.rig, bytes::Bytes::from(vec![0; SMALL as usize]));
    let data = Some(Ok(Ok(Response::Data(zeros.into()))));
    let have_data = |rig: &Rig| reads.map(|ticket| rig.result(ticket) == data);
    let sent = rig.requests.len();
    assert_eq!(have_data(rig), [false, false, true]);
    rig.deliver(second);
    assert_eq!((have_data(rig), rig.requests.len()), ([true, false, true], sent));
    rig.fail(third, Failure::Deadline);
    assert_eq!((have_data(rig), rig.requests.len()), ([true; 3], sent + 1), "it asks itself");
}

#[test]
fn a_read_across_pieces_under_way_does_not_fetch_them_again() {
    let mut reader = Reader::after(SMALL);
    let pieces: [_; 2] = reader.rig.held();
    let (read, rig) = (reader.read(2 * SMALL), &mut reader.rig);
    pieces.into_iter().for_each(|id| rig.deliver(id));
    let zeros = bytes::Bytes::from(vec![0; 2 * SMALL as usize]);
    assert_eq!(rig.result(read), Some(Ok(Ok(Response::Data(zeros.into())))));
    assert_eq!(rig.all_held().len(), 2, "only the next two pieces");
}

/// Begins to read a new file of this size. Returns it, and whether a probe was sent beside that.
fn read_whole(rig: &mut Rig, size: u32) -> (File, bool) {
    let name = rig.number().to_string();
    let ino = rig.make(&name);
    rig.outside(truncate(ino, size.into())).unwrap();
    let file = rig.open(0, ino);
    rig.start(0, file.read(0, LARGE, Touch::Never));
    let probe = Operation::Read { ino, offset: SMALL.into(), length: SMALL, touch: Touch::Never };
    (file, rig.requests.last().is_some_and(|it| (&it.operation, it.how) == (&probe, How::Guess)))
}

#[test]
fn only_the_first_large_read_that_is_alone_has_a_probe_beside_it() {
    for mut rig in [Rig::new(), Rig::caching()] {
        let sizes = [2 * SMALL - 1, 2 * SMALL, LARGE];
        assert_eq!(sizes.map(|size| read_whole(&mut rig, size).1), [false, true, false]);
    }
    assert!(!read_whole(&mut Rig::caching(), 4 * LARGE).1, "it reads ahead");
}

#[test]
fn neither_a_scan_of_small_files_nor_a_failure_uses_up_the_probe() {
    let mut rig = Rig::caching();
    let inos: Vec<_> = (0..8).map(|k| rig.make(&format!("f{k}"))).collect();
    inos.iter().for_each(|ino| drop(rig.outside(truncate(*ino, 10))));
    let (open, who) = (OpenId(1000), as_root(Operation::Null).credentials);
    rig.call(0, FileCall::OpenDirectory { open, who, ino: ROOT }).unwrap();
    rig.call(0, FileCall::List { open, cookie: 0, touch: Touch::Never }).unwrap();
    for (open, ino) in (1001..).map(OpenId).zip(inos) {
        let call = as_root(Operation::Open { ino, mask: 4, truncate: false });
        rig.call(0, FileCall::Open { open, call, writes: false }).unwrap();
    }
    assert!(rig.sent(kind!(Read)) > 0, "it scans");
    rig.hold(kind!(Read));
    assert!(read_whole(&mut rig, LARGE).1);
    let [read, probe] = rig.held();
    rig.fail(probe, Failure::NotRead);
    rig.deliver(read);
    assert!(read_whole(&mut rig, LARGE).1);
}

#[test]
fn a_late_probe_does_not_displace_the_large_piece() {
    let mut rig = Rig::caching();
    rig.hold(kind!(Read));
    let (file, _) = read_whole(&mut rig, LARGE);
    rig.held::<2>().into_iter().for_each(|id| rig.deliver(id));
    rig.call(0, file.read(0, LARGE, Touch::Never)).unwrap();
    assert_eq!(rig.sent(kind!(Read)), 2);
}

/// The requests and bytes that are fetched for 4 MiB in reads of this length, if a write through
/// another handle follows each of the first reads.
fn fetched_while_rewriting(length: u32, writes: usize) -> (usize, u32) {
    let mut rig = Rig::caching();
    let ino = rig.make("a");
    rig.outside(truncate(ino, (4 * LARGE).into())).unwrap();
    let [reader, writer] = [(); 2].map(|()| rig.open(0, ino));
    for (step, offset) in (0..4 * LARGE).step_by(length as usize).enumerate() {
        rig.call(0, reader.read(offset.into(), length, Touch::Never)).unwrap();
        if step < writes {
            rig.call(0, writer.write("x")).unwrap();
        }
    }
    let lengths = rig.requests.iter().map(|request| {
        if let Operation::Read { length, .. } = request.operation { length } else { 0 }
    });
    (rig.sent(kind!(Read)), lengths.sum())
}

#[test]
fn a_file_that_is_being_rewritten_is_fetched_once() {
    for length in [SMALL / 4, SMALL, SMALL + 4] {
        let (_, bytes) = fetched_while_rewriting(length, usize::MAX);
        assert!(bytes <= 4 * LARGE + 4 * SMALL, "{bytes} in reads of {length}");
    }
}

#[test]
fn pieces_grow_again_when_the_writes_end() {
    let (requests, bytes) = fetched_while_rewriting(4096, 1);
    assert!(requests <= 44 && bytes <= 4 * LARGE + 8 * SMALL, "{requests}, {bytes}");
}
