//! What the tests of delegations set up at the replicas, here and in the file client's package.

use bftfs_fs::{
    COPY_BYTES_MAX, Call, DiskSpace, FileSystem, IdRange, Ino, LEVEL, Operation, ROOT,
    RegisteredClient, Rule, Touch,
};
use bftfs_proto::types::{ClientId, ReplicaId, SessionId};
use bytes::Bytes;

use crate::harness::{ADMIN, Host, create, mkdir, root};

/// What the replicas set aside for a holder. Its budget is half of that.
pub(super) const ROOM_BYTES: u64 = 64 << 20;
/// What a logged call takes of it besides its own bytes.
pub(super) const CHARGE_BYTES: u64 = 1 << 10;
pub(super) const OTHER: SessionId = SessionId(9);
pub(super) const NUMBERS: u64 = 1 << 20;
/// The numbers that a holder may have used unseen.
const UNSENT: u64 = 1 << 16;

/// A file system with an administrator.
pub(super) fn administered() -> Host {
    Host::with(FileSystem { administrators: vec![ADMIN], ..Host::new().service })
}

pub(super) fn set_rule(host: &mut Host, client: ClientId, rule: Rule) {
    let record = RegisteredClient { rule: Some(rule), ..RegisteredClient::default() };
    host.order_as(ADMIN, &Operation::SetClient { client, record });
}

pub(super) fn some_users() -> Rule {
    Rule { uids: vec![IdRange { first: 5, last: 9 }], squash: Some((99, 99)), ..Rule::default() }
}

pub(super) fn report_low_disk(host: &mut Host) {
    let session = std::mem::replace(&mut host.session, OTHER);
    host.order_as(ReplicaId(0).as_client(), &Operation::ReportDisk { space: DiskSpace::Low });
    host.session = session;
}

pub(super) fn encode(operation: &Operation) -> Bytes {
    Call { credentials: root(), operation: operation.clone() }.encode()
}

/// Copies of an empty file that take just so many bytes of a budget, and store none.
pub(super) fn spend(ino: Ino, mut bytes: u64) -> Vec<Operation> {
    let touch = Touch::Never;
    let copy =
        |length| Operation::Copy { ino, offset: 0, target: ino, target_offset: 0, length, touch };
    let fixed = CHARGE_BYTES + encode(&copy(COPY_BYTES_MAX)).len() as u64;
    let mut copies = Vec::new();
    while bytes > 0 {
        let length = (bytes - fixed).min(COPY_BYTES_MAX);
        copies.push(copy(length));
        bytes -= fixed + length;
    }
    copies
}

/// A name whose whiteout takes more bytes than the call that leaves it.
pub(super) fn long() -> String {
    "n".repeat(100)
}

/// A tree with a directory and a file in that.
pub(super) fn planted(level: u32) -> (Host, [Ino; 3]) {
    let plain = FileSystem::new(1 << 40, 1 << 20);
    let mut host = Host::with(FileSystem { administrators: vec![ADMIN], founders: 1, ..plain })
        .at_level(level);
    let top = host.make(mkdir(ROOT, "top", 0o755)).ino;
    let dir = host.make(mkdir(top, "dir", 0o755)).ino;
    let file = host.make(create(dir, "database", 0o644)).ino;
    (host, [top, dir, file])
}

pub(super) fn first_range(ino: Ino) -> Operation {
    Operation::Redelegate { ino, files_max: 99 }
}

pub(super) fn all_ranges(ino: Ino) -> Operation {
    Operation::RedelegateRanges { ino, files_max: 99 }
}

/// Uses up numbers as holders do that lose their changes.
pub(super) fn waste(host: &mut Host, top: Ino, grant: fn(Ino) -> Operation, numbers: u64) {
    host.session = SessionId(9);
    for _ in 0..numbers / UNSENT {
        host.order(grant(top)).unwrap();
        let (entries, returned) = (Vec::new(), vec![Ino(top.0 + 1)]);
        host.order(Operation::Log { first: 0, entries, returned, data: Bytes::new() }).unwrap();
    }
}

pub(super) fn rise(host: &mut Host) {
    host.order_as(ReplicaId(0).as_client(), &Operation::ReportLevel { level: LEVEL });
}
