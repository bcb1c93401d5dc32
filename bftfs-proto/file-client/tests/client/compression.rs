//! A thin link that compresses, when text turns into random bytes (decision 0050).

use bftfs_file_client::FileCall;
use bftfs_fs::{Operation, ROOT, Response};

use crate::rig::calls::{File, attributes, plain};
use crate::rig::{MILLI, Rig, SECOND, kind};

/// Bytes a second that a link of 2 Mbit/s carries to each of four replicas.
const RATE: u64 = 2_000_000 / 8 / 4;
/// That of `bftfs_net::compression`.
const RATIO_MAX: u64 = 8;
const WRITE_BYTES: usize = 20 << 10;
/// These stand for contents that compress as well as any, and for those that do not at all.
const TEXT: u8 = b'a';
const NOISE: u8 = 0xff;

/// Carries the held requests, one after the other, until a call has succeeded.
fn finish(rig: &mut Rig, call: FileCall) -> Response {
    let ticket = rig.start(0, call);
    while rig.result(ticket).is_none() {
        rig.pass(10 * MILLI);
        let Some(&id) = rig.all_held().first() else { continue };
        if let Operation::Write { data, .. } | Operation::Log { data, .. } =
            &rig.requests[id].operation
        {
            let weight = |byte: &u8| if *byte == TEXT { 1 } else { RATIO_MAX };
            let bytes = data.iter().map(weight).sum::<u64>() / RATIO_MAX;
            rig.pass(bytes * SECOND / RATE);
        }
        rig.deliver(id);
    }
    rig.outcome(ticket).unwrap()
}

fn text_turns_into_noise(rig: &mut Rig, file: File) {
    rig.hold(kind!(Write | Log));
    let (mut size, mut most) = (0, 0);
    for (byte, seconds, least) in [(TEXT, 4, 5 * RATE), (NOISE, 12, RATE / 2)] {
        let (end, before) = (rig.now + seconds * SECOND, size);
        while rig.now < end {
            let data = vec![byte; WRITE_BYTES].into();
            let write = Operation::Write { ino: file.ino, offset: 0, append: true, data };
            finish(rig, file.change([write]));
            size += WRITE_BYTES as u64;
            most = most.max(rig.files(0).status().unsent_bytes);
        }
        assert!(size - before >= seconds * least, "{} bytes in {seconds} s", size - before);
    }
    assert!((4..=16).contains(&(most / RATE)), "a backlog of {} s", most / RATE);
    assert_eq!(finish(rig, file.sync()), Response::Done);
    rig.resume();
    let seen = rig.start(1, plain(Operation::Getattr { ino: file.ino }));
    rig.pass(SECOND);
    assert_eq!((attributes(rig.outcome(seen)).size, rig.rescues.len()), (size, 0));
}

#[test]
fn a_holder_gains_by_text_and_has_a_short_backlog_of_random_bytes() {
    let mut rig = Rig::writing_behind();
    let mkdir = Operation::Mkdir { parent: ROOT, name: "top".into(), mode: 0o755 };
    let top = attributes(rig.call(0, plain(mkdir))).ino;
    let file = rig.create(0, top, "log");
    text_turns_into_noise(&mut rig, file);
    assert_eq!(rig.sent(kind!(Write)), 0, "all was logged");
}

#[test]
fn an_appender_gains_by_text_and_has_a_short_backlog_of_random_bytes() {
    let mut rig = Rig::caching();
    rig.files_mut(0).enable_async_append();
    let file = rig.create(0, ROOT, "log");
    text_turns_into_noise(&mut rig, file);
}
