//! Scenes with seals, and with admissions that take one round of approval.

use bftfs_fs::Errno::{EACCES, EEXIST, EINVAL, ENODATA, ENOENT, EOPNOTSUPP, EPERM, ERANGE, ESTALE};
use bftfs_fs::approvals::Ending;
use bftfs_fs::history::{HistoryChange, RETENTION_XATTR, SubtreeAdmission, seal_value};
use bftfs_fs::{Ino, Operation, ROOT, RegisteredClient, Rule, XattrMode};
use bftfs_proto::types::ClientId;

use super::level6::{ctime, rise};
use super::requests::expect_requests;
use super::reservations::reserve;
use super::retention::retain;
use super::script::{
    Actor, SECOND, Script, bytes, create, lookup, mkdir, rmdir, set, setxattr, write,
};
use super::terms::{options, with_options, written};

fn seal(s: &mut Script, who: Actor, ino: Ino) -> Operation {
    setxattr(ino, RETENTION_XATTR, seal_value(ctime(s, who, ino)).as_bytes(), XattrMode::Set)
}

pub(super) fn seals(s: &mut Script) {
    let (admin, maker) = (s.open(1), s.open(2));
    let top = with_options(s, admin, "cases", false, 600);
    let full = written(s, maker, (top, "full"), 0o666);
    let [empty, directory] =
        [create(top, "empty", 0), mkdir(top, "directory")].map(|it| s.file(maker, it));
    let early = seal(s, maker, full);
    s.refuse(maker, EOPNOTSUPP, [early.clone()]);
    rise(s);
    s.succeed(maker, [write(full, 0, 1)]);
    s.refuse(maker, ENODATA, [early]);
    s.refuse(maker, EINVAL, [setxattr(full, RETENTION_XATTR, b"", XattrMode::Set)]);
    let all = [full, empty, directory].map(|ino| seal(s, maker, ino));
    s.refuse(maker.user(7), EPERM, all.clone());
    s.succeed(maker, all);
    s.refuse(maker, EPERM, [write(full, 9, 1), write(empty, 0, 1), rmdir(top, "directory")]);
    let again = seal(s, maker, full);
    s.succeed(maker.user(7), [again.clone()]);
    s.succeed(admin, [retain("cases", 0, None)]);
    s.refuse(maker, ERANGE, [again]);
}

fn admit(id: u32, path: &str, is_retained: bool) -> Operation {
    let record = RegisteredClient { rule: Some(Rule::default()), ..RegisteredClient::default() };
    let (client, path, owner) = (ClientId(id), bytes(path), (5, 6));
    let admission = SubtreeAdmission { client, record, path, owner, is_retained };
    Operation::ChangeHistory(HistoryChange::Admit(admission.into()))
}

pub(super) fn admissions(s: &mut Script) {
    let (one, two) = (s.open(1), s.open(2));
    s.succeed(one, [Operation::SetApprovals { needed: 2 }, retain("expires", 1, None)]);
    let [retain, guest, room] =
        [options("a", true, 60), admit(3, "a/b/c", true), reserve("a", Some(3), [9999, 9, 9999])];
    s.refuse(one, EOPNOTSUPP, [guest.clone()]);
    s.refuse(one, ENOENT, [room.clone()]);
    rise(s);
    s.succeed(one, [admit(4, "home/alone", false), Operation::Guard]);
    s.succeed(two, [Operation::Guard]);
    s.refuse(one, ESTALE, [admit(4, "again", false)]);
    s.refuse(one, EINVAL, [admit(3, "a/..", false)]);
    let foreign = s.file(two, mkdir(ROOT, "foreign"));
    s.succeed(two, [set(foreign, |set| set.uid = Some(7)), admit(6, "foreign/a", false)]);
    s.refuse(one, EACCES, [admit(6, "foreign/a", false)]);
    s.succeed(one, [retain.clone(), guest.clone(), room.clone(), admit(5, "home", false)]);
    s.idle(1, 6 * 86_400 * SECOND);
    let (one, two) = (s.open(1), s.open(2));
    s.refuse(two, ENOENT, [room.clone()]);
    s.refuse(two, ENODATA, [guest.clone()]);
    s.refuse(two, EEXIST, [admit(5, "home", false)]);
    s.succeed(two, [retain, guest, room]);
    expect_requests(s, one, 0, Some(Ending::Expired));
    let guest = s.open(3);
    s.succeed(guest, [create(ROOT, "file", 0o666)]);
    s.refuse(guest, ENOENT, [lookup(ROOT, "home")]);
    s.succeed(one, [Operation::AdminLog { after: 0 }]);
}
