//! Scenes with reservations.

use bftfs_fs::Errno::{EINVAL, ENODATA, ENOENT, ENOSPC, ERANGE};
use bftfs_fs::history::{BALANCE_MAX, Balance, HistoryChange, HistoryQuestion, RESERVATIONS_MAX};
use bftfs_fs::{Operation, ROOT, XattrMode};
use bftfs_proto::types::{ClientId, ReplicaId};

use super::administration::{CONFINED, set_client};
use super::authors::append;
use super::history::snapshot;
use super::retention::{chmod, retain, retained};
use super::script::{
    Script, bytes, copy, create, link, mkdir, resize, rmdir, setxattr, unlink, write,
};
use super::terms::{moved, tmpfile, with_options, written};
use crate::player::ROUND;

const LIST: Operation = Operation::AskHistory(HistoryQuestion::Reservations);

fn change(name: &str, client: Option<u32>, balance: Option<Balance>) -> Operation {
    let (name, client) = (bytes(name), client.map(ClientId));
    Operation::ChangeHistory(HistoryChange::Reserve { name, client, balance })
}

pub(super) fn reserve(name: &str, client: Option<u32>, parts: [i64; 3]) -> Operation {
    let [bytes, inodes, memory_bytes] = parts;
    change(name, client, Some(Balance { bytes, inodes, memory_bytes }))
}

pub(super) fn charges(s: &mut Script) {
    let [admin, payer, other, confined] = [1, 2, 3, CONFINED].map(|client| s.open(client));
    let top = with_options(s, admin, "paid", false, 600);
    let renew = |parts| reserve("paid", Some(2), parts);
    s.succeed(admin, [renew([9000, 3, 9000])]);
    let ino = written(s, payer, (top, "log"), 0o666);
    let [below, unnamed] = [mkdir(top, "below"), tmpfile(top)].map(|it| s.file(payer, it));
    let changes = [
        write(unnamed, 0, 600),
        link(unnamed, top, "named"),
        moved((top, "named"), (top, "renamed")),
        copy(unnamed, ino, 700),
        setxattr(ino, "user.a", b"value", XattrMode::Set),
        Operation::Removexattr { ino, name: bytes("user.a") },
        resize(unnamed, 1),
        unlink(top, "renamed", false),
    ];
    s.succeed(payer, changes);
    s.refuse(payer, ENOSPC, [create(top, "more", 0o600), write(ino, 705, 9000)]);
    s.succeed(payer, [append(ino), mkdir(ROOT, "shared")]);
    s.succeed(other, [mkdir(top, "shared")]);
    s.succeed(admin, [set_client(CONFINED, None, |rule| rule.subtree = Some(below))]);
    s.succeed(admin, [reserve("paid", None, [0; 3]), LIST]);
    s.refuse(other, ENOSPC, [append(ino), resize(ino, 800)]);
    s.refuse(confined, ENOSPC, [mkdir(ROOT, "more")]);

    // The copy for a snapshot overdraws the bytes, and a new file the memory.
    snapshot(s, admin, "paid");
    for (parts, last) in [([9, 9, 9000], append(ino)), ([9000, 9, 1], mkdir(top, "last"))] {
        s.succeed(admin, [renew(parts)]);
        s.succeed(payer, [last]);
        s.refuse(payer, ENOSPC, [append(ino), chmod(ino, 0o600)]);
        s.succeed(admin, [LIST]);
    }
    s.succeed(payer, [rmdir(top, "last")]);
    s.restore();
    s.succeed(admin, [Some(2), None].map(|client| change("paid", client, None)));
    s.succeed(payer, [append(ino)]);
}

pub(super) fn quota(s: &mut Script) {
    let (admin, payer, other) = (s.open(1), s.open(2), s.open(3));
    let top = retained(s, admin, "full");
    s.succeed(admin, [reserve("full", Some(2), [9000, 9, 90_000])]);
    let capacity = |[bytes, inodes, memory_bytes]: [Option<u64>; 3]| Operation::SetCapacity {
        bytes,
        inodes,
        memory_bytes,
    };
    for part in 0..3 {
        let (mut bounds, mut more) = ([Some(1 << 30); 3], [0; 3]);
        (bounds[part], more[part]) = (Some(1), 1);
        s.succeed(admin, [capacity(bounds), Operation::Statfs]);
        s.refuse(other, ENOSPC, [create(ROOT, "more", 0o600)]);
        s.refuse(admin, ENOSPC, [reserve("full", Some(3), more)]);
        written(s, payer, (top, &part.to_string()), 0o600);
    }
}

pub(super) fn limits(s: &mut Script) {
    let admin = s.open(1);
    s.refuse(admin, ENOENT, [reserve("gone", None, [0; 3])]);
    s.succeed(admin, [retain("gone", 0, None)]);
    s.refuse(admin, ENODATA, [change("gone", None, None)]);
    s.refuse(admin, EINVAL, [-1, BALANCE_MAX + 1].map(|it| reserve("gone", None, [it, 0, 0])));
    s.refuse(admin, EINVAL, [reserve("gone", Some(ReplicaId(0).as_client().0), [0; 3])]);
    s.refuse(admin, ENOSPC, [reserve("gone", None, [BALANCE_MAX, 0, 0])]);
    s.succeed(admin, [reserve("gone", None, [9; 3]), rmdir(ROOT, "gone"), LIST]);
    let mut round = vec![(admin, retain(ROUND, 1, None))];
    round.extend((1..=16).map(|client| (admin, reserve(ROUND, Some(client), [1; 3]))));
    s.repeat(RESERVATIONS_MAX / 16, &round);
    s.refuse(admin, ERANGE, [reserve("00000", None, [1; 3])]);
    s.succeed(admin, [reserve("00000", Some(1), [2; 3])]);
}
