//! A change that needs a block which all replicas have lost.

use bftfs_proto::Digest;

use super::*;

#[test]
fn it_fails_only_if_its_cancellation_is_ordered_first() {
    let lost = Sent::Done(1, Err(Failure::ContentsLost));
    for (answer, expected) in [(&b"error"[..], lost), (b"x", done(1, b"x"))] {
        let mut mount = Mount::new();
        mount.client.set_is_error(|result| result == "error");
        mount.submit(1, How::Ordered, b"x");
        let lacks = Message::Lacks(ordered(1), Some(Digest([1; 32])));
        let sent: Vec<_> = (0..4).chain(0..4).flat_map(|by| mount.receive(by, &lacks)).collect();
        assert_eq!(sent, [operation(1, b"")]);
        let answer = reply(ordered(1), result(answer));
        let sent: Vec<_> = (0..3).flat_map(|by| mount.receive(by, &answer)).collect();
        assert_eq!(sent, [expected]);
    }
}
