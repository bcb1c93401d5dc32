//! Lists a file system as `scripts/record-cluster` lists a mount.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use bftfs_fs::history::HistoryQuestion;
use bftfs_fs::{
    Attributes, FileType, Ino, Lock, LockKind, Operation, ROOT, RegisteredClient, Response, Time,
    Touch,
};
use bytes::Bytes;

use crate::level4::Terms;

/// Of a longer file, only three places are compared.
const WHOLE_BYTES_MAX: u32 = 1 << 20;
const TOUCH: Touch = Touch::Never;

/// Answers an operation that reads.
pub(crate) type Ask<'a> = &'a dyn Fn(Operation) -> Response;

/// All that an administrator sees of a file system.
#[derive(Default)]
pub(crate) struct Seen {
    pub(crate) listing: Vec<String>,
    pub(crate) rules: Vec<String>,
    /// The listings of the snapshots. Of those that schedules took, only the first.
    pub(crate) snapshots: Vec<String>,
    /// Those snapshots, the schedules and the retained directories, with their periods.
    pub(crate) history: Vec<String>,
    /// The retained files.
    pub(crate) retained: Vec<(String, Ino)>,
    /// What level 4 adds.
    pub(crate) terms: Option<Terms>,
    /// Whether any file has a lock.
    pub(crate) is_locked: bool,
    /// The number of files without names.
    pub(crate) unnamed: u64,
    named: BTreeMap<Ino, (String, FileType)>,
}

impl Seen {
    pub(crate) fn through(ask: Ask<'_>) -> Self {
        let mut seen = Self::default();
        seen.list(ask, ROOT, ".");
        for (&ino, _) in seen.named.iter().filter(|(_, (_, kind))| *kind == FileType::Regular) {
            let end = i64::MAX.unsigned_abs();
            let lock = Lock { start: 0, end, kind: LockKind::Write, owner: 0, pid: 0 };
            seen.is_locked |= ask(Operation::GetLock { ino, lock }) != Response::Conflict(None);
        }
        let Response::Statistics(statistics) = ask(Operation::Statfs) else { panic!("statfs") };
        seen.unnamed = statistics.used_inodes - seen.named.len() as u64;
        let Response::Clients { clients, .. } = ask(Operation::ListClients { after: None }) else {
            panic!("clients")
        };
        seen.rules = clients.iter().map(|(_, client)| rule(client)).collect();
        seen
    }

    /// The inodes that count as used in a restored cluster, but are only reserved.
    pub(crate) fn reserved(&self) -> u64 {
        self.terms.as_ref().map_or(0, |it| it.reserved_inodes)
    }

    /// The same with what level 3 adds.
    pub(crate) fn with_history(ask: Ask<'_>) -> Self {
        let mut seen = Self::through(ask);
        let Response::History(history) = ask(Operation::ListHistory) else { panic!("history") };
        // A cluster that runs on another day takes one more.
        let first = history.snapshots.iter().find(|it| it.taken_by.is_none());
        for snapshot in history.snapshots.iter().filter(|it| it.taken_by.is_some()).chain(first) {
            seen.snapshots.extend(list_snapshot(ask, &snapshot.name));
            let name = snapshot.name.split('-').next().unwrap();
            let end = if snapshot.expires.is_some() { "expires" } else { "stays" };
            seen.history.push(format!("snapshot {name} {end}"));
        }
        for it in history.schedules {
            seen.history.push(format!("schedule {} {} {}", it.name, it.every_secs, it.keep_secs));
        }
        for it in history.retained {
            seen.history.push(format!("retained {} {}", it.name.escape_ascii(), it.period_secs));
        }
        for (&ino, (name, _)) in &seen.named {
            if ask(Operation::RetainedTop { ino }) != Response::RetainedTop(None) {
                seen.retained.push((name.clone(), ino));
            }
        }
        seen
    }

    fn list(&mut self, ask: Ask<'_>, ino: Ino, name: &str) {
        let Response::Attributes(found) = ask(Operation::Getattr { ino }) else { panic!("{name}") };
        self.listing.push(line(ask, name, &found));
        self.named.insert(ino, (name.to_owned(), found.kind));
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

/// The rules that the clients of a restored cluster have once they are readmitted.
pub(crate) fn readmitted_rules(ask: Ask<'_>) -> Vec<String> {
    let all = ask(Operation::ListClients { after: None });
    let closed = ask(Operation::AskHistory(HistoryQuestion::Succession { after: None }));
    let (Response::Clients { clients, .. }, Response::Succession { closed, .. }) = (all, closed)
    else {
        panic!("clients")
    };
    let mut closed = BTreeMap::from_iter(closed);
    let readmitted = |(id, mut client): (_, RegisteredClient)| {
        client.rule = client.rule.or_else(|| Some(closed.remove(&id)?.rule));
        rule(&client)
    };
    clients.into_iter().map(readmitted).collect()
}

/// The file at a path without a leading slash.
pub(crate) fn find(ask: Ask<'_>, path: &str) -> Ino {
    path.split('/').fold(ROOT, |parent, name| {
        match ask(Operation::Lookup { parent, name: name.to_owned().into() }) {
            Response::Attributes(found) => found.ino,
            other => panic!("{other:?}"),
        }
    })
}

pub(crate) fn list_snapshot(ask: Ask<'_>, name: &str) -> Vec<String> {
    let found = ask(Operation::Snapshots { ino: ROOT, name: Some(name.to_owned().into()) });
    let Response::Snapshots(found) = found else { panic!("{name}") };
    let mut past = Seen::default();
    past.list(&|read| ask(read.at(found[0].0).unwrap()), ROOT, name);
    past.listing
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
