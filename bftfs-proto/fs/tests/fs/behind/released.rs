//! `WriteBehind` by itself, with encoded calls, as programs of 0.2.0 drive it.

use bftfs_fs::behind::{BehindOutput, BehindSettings, WriteBehind};
use bftfs_fs::{Call, Errno, ROOT, decode_outcome, encode_outcome};
use bftfs_proto::client::How;
use bftfs_proto::types::Mono;
use bytes::Bytes;

use super::{SECOND, latest};
use crate::harness::{Host, attributes, create, mkdir, root};

#[test]
fn encoded_calls_are_written_behind_and_their_loss_is_reported() {
    let (commit_nanos, patience_nanos, bytes_max) = (SECOND, 30 * SECOND, 1 << 20);
    let settings = BehindSettings { delegates: true, commit_nanos, patience_nanos, bytes_max };
    let (mut host, mut behind, now) = (latest(Host::new()), WriteBehind::new(settings), Mono(0));
    let encode = |operation| Call { credentials: root(), operation }.encode();
    let made = |result: Bytes| attributes(decode_outcome(&result).unwrap()).ino;
    let call = encode(mkdir(ROOT, "top", 0o755));
    assert_eq!(behind.submit(now, 1, call, How::Ordered, &|_| None), None);
    assert!(behind.is_under_way(behind.request_of(1).unwrap()));
    let top = loop {
        match behind.poll_output() {
            Some(BehindOutput::Send { request, operation, .. }) => {
                behind.answered(now, request, Ok(host.execute(&operation)), &|_| None);
            }
            Some(BehindOutput::Complete { ticket: 1, result }) => break made(result.unwrap()),
            other => panic!("{other:?}"),
        }
    };
    let (known, call) = (|read: &Bytes| host.query(read), encode(create(top, "file", 0o644)));
    assert!(behind.holds(&call));
    let file = made(behind.submit(now, 2, call, How::Ordered, &known).unwrap());
    let no_call = behind.submit(now, 3, Bytes::new(), How::Ordered, &known);
    assert_eq!(no_call, Some(encode_outcome(&Err(Errno::EOPNOTSUPP))));
    #[expect(deprecated, reason = "programs that call these must keep working")]
    {
        assert!(!behind.lend(top, true, &known));
        behind.lent(now, top);
    }
    behind.session_lost(now, &known);
    assert!(matches!(behind.poll_output(), Some(BehindOutput::Lost { changes: 1, .. })));
    assert!(matches!(behind.poll_output(), Some(BehindOutput::Rescue(_))));
    assert!(behind.tell_lost(file));
}
