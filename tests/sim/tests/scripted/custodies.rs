//! A lock that a mount has granted itself excludes others, also across view changes.

use bftfs_fs::{Errno, LockKind, Operation, ROOT, Response, Touch};
use bftfs_proto::engine::Input;
use bftfs_sim::scripted::End::Mount;
use bftfs_sim::scripted::*;

/// The holder is cut off for so many seconds while another mount wants the lock. Meanwhile the view
/// changes, and a replica restarts. After 15 s it loses its delegation, and has to send its last
/// write again.
#[test]
fn a_local_lock_outlasts_a_view_change_and_its_delegation() {
    for seconds in [1, 8, 40] {
        let net = &mut Net::new(4);
        let (holder, rival) = (net.default_mount(1), net.default_mount(2));
        let Ok(Response::Attributes(top)) = net.plain(holder, mkdir(ROOT, "top")) else { panic!() };
        let file = net.open(holder, top.ino, "file");
        for kind in [LockKind::Write, LockKind::Unlock].repeat(3) {
            net.lock(file, kind).unwrap();
        }
        net.run(SECOND);
        let before = net.nanos;
        net.lock(file, LockKind::Write).unwrap();
        net.append(file, "unsent");
        assert_eq!(net.nanos, before, "both are local");
        net.rule(move |packet| {
            let is_cut = [packet.from, packet.to].contains(&Mount(holder));
            if is_cut { Routing::Hold } else { Routing::Pass }
        });
        net.begin_plain(rival, lookup(top.ino, "file"));
        [1, 2].into_iter().for_each(|at| net.step(at, Input::Rotate));
        net.restart(3, key(3));
        net.run(seconds * SECOND);
        net.heal();
        let same = net.open(rival, top.ino, "file");
        assert_eq!(net.lock(same, LockKind::Write), Err(Errno::EAGAIN));
        net.lock(file, LockKind::Unlock).unwrap();
        net.lock(same, LockKind::Write).unwrap();
        let read = Operation::Read { ino: same.ino, offset: 0, length: 99, touch: Touch::Never };
        let Ok(Response::Data(found)) = net.plain(rival, read) else { panic!() };
        assert_eq!((found.to_bytes(), net.users[holder].lost), ("unsent".into(), 0));
    }
}
