//! Lists a file system as `scripts/record-cluster` lists a mount.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use bftfs_fs::{
    Attributes, FileType, Ino, Lock, LockKind, Operation, ROOT, RegisteredClient, Response, Time,
    Touch,
};
use bytes::Bytes;

/// Of a longer file, only three places are compared.
const WHOLE_BYTES_MAX: u32 = 1 << 20;
const TOUCH: Touch = Touch::Never;

/// Answers an operation that reads.
type Ask<'a> = &'a dyn Fn(Operation) -> Response;

/// All that an administrator sees of a file system.
#[derive(Default)]
pub(crate) struct Seen {
    pub(crate) listing: Vec<String>,
    pub(crate) rules: Vec<String>,
    /// Whether any file has a lock.
    pub(crate) is_locked: bool,
    /// The number of files without names.
    pub(crate) unnamed: u64,
    named: BTreeSet<Ino>,
}

impl Seen {
    pub(crate) fn through(ask: Ask<'_>) -> Self {
        let mut seen = Self::default();
        seen.list(ask, ROOT, ".");
        let Response::Statistics(statistics) = ask(Operation::Statfs) else { panic!("statfs") };
        seen.unnamed = statistics.used_inodes - seen.named.len() as u64;
        let Response::Clients { clients, .. } = ask(Operation::ListClients { after: None }) else {
            panic!("clients")
        };
        seen.rules = clients.iter().map(|(_, client)| rule(client)).collect();
        seen
    }

    fn list(&mut self, ask: Ask<'_>, ino: Ino, name: &str) {
        let Response::Attributes(found) = ask(Operation::Getattr { ino }) else { panic!("{name}") };
        self.listing.push(line(ask, name, &found));
        self.named.insert(ino);
        if found.kind == FileType::Regular {
            let end = i64::MAX.unsigned_abs();
            let lock = Lock { start: 0, end, kind: LockKind::Write, owner: 0, pid: 0 };
            self.is_locked |= ask(Operation::GetLock { ino, lock }) != Response::Conflict(None);
        }
        if found.kind != FileType::Directory {
            return;
        }
        // After `.` and `..`.
        let read =
            Operation::Readdir { ino, cookie: 2, bytes_max: 8192, plus: false, touch: TOUCH };
        let Response::Entries { mut entries, end: true } = ask(read) else { panic!("{name}") };
        entries.sort_by(|a, b| a.name.cmp(&b.name));
        for entry in entries {
            let shown = entry.name.iter().map(|&byte| match byte {
                33..127 => char::from(byte).to_string(),
                _ => format!("%{byte:02x}"),
            });
            self.list(ask, entry.ino, &format!("{name}/{}", shown.collect::<String>()));
        }
    }
}

fn line(ask: Ask<'_>, name: &str, found: &Attributes) -> String {
    let &Attributes { ino, kind, mode, nlink, uid, gid, rdev, size, blocks, .. } = found;
    let mut line = format!("{name} {ino} {mode:o} {nlink} {uid} {gid} {rdev} {size} {blocks}");
    for Time { sec, nsec } in [found.atime, found.mtime, found.ctime] {
        write!(line, " {}", sec * 1_000_000_000 + i64::from(nsec)).unwrap();
    }
    let data = |operation| match ask(operation) {
        Response::Data(data) => data.to_bytes(),
        Response::Target(target) => target,
        other => panic!("{other:?}"),
    };
    for name in data(Operation::Listxattr { ino }).split(|byte| *byte == 0) {
        if !name.is_empty() {
            let value = data(Operation::Getxattr { ino, name: Bytes::copy_from_slice(name) });
            write!(line, " {}={}", String::from_utf8_lossy(name), crc32(&value)).unwrap();
        }
    }
    let read = |offset, length| Operation::Read { ino, offset, length, touch: TOUCH };
    let reads = match kind {
        FileType::Symlink => vec![Operation::Readlink { ino, touch: TOUCH }],
        FileType::Regular if size <= WHOLE_BYTES_MAX.into() => vec![read(0, WHOLE_BYTES_MAX)],
        FileType::Regular => [0, size / 2, size - 4096].map(|at| read(at, 4096)).into(),
        _ => Vec::new(),
    };
    for operation in reads {
        write!(line, " {}", crc32(&data(operation))).unwrap();
    }
    line
}

/// The checksum of zlib.
pub(crate) fn crc32(bytes: &[u8]) -> u32 {
    let shift = |crc: u32, _| (crc >> 1) ^ ((crc & 1) * 0xedb8_8320);
    !bytes.iter().fold(!0, |crc, &byte| (0..8).fold(crc ^ u32::from(byte), shift))
}

fn rule(client: &RegisteredClient) -> String {
    let Some(rule) = &client.rule else { return format!("{} revoked", client.name) };
    let flags = [
        (rule.admin, "admin"),
        (rule.read_only, "read-only"),
        (rule.subtree.is_some(), "confined"),
    ];
    let mut words = vec![client.name.clone()];
    words.extend(flags.iter().filter(|(holds, _)| *holds).map(|(_, word)| (*word).to_owned()));
    words.extend(rule.uids.iter().map(|range| format!("{}-{}", range.first, range.last)));
    words.extend(rule.squash.map(|(uid, gid)| format!("as {uid}:{gid}")));
    words.join(" ")
}
