//! Every value that can outgrow its page: just beyond the 512 bytes that a page holds, and at its
//! limit. It is then a block of its own, which can be damaged.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use bftfs_fs::{
    Errno, FILE_LOCKS_MAX, FileSystem, IdRange, LEVEL, Lock, LockKind, Operation, RANGES_MAX, ROOT,
    RegisteredClient, Rule, SESSION_WAITS_MAX, Touch, approvals, check, open_checked,
    voting_report,
};
use bftfs_proto::auth::{PublicKey, Signer};
use bftfs_proto::config::REPLICAS_MAX;
use bftfs_proto::members::FORMER_KEYS_MAX;
use bftfs_proto::service::Service as _;
use bftfs_proto::types::{ClientId, ReplicaId, SessionId, Wall};
use bftfs_proto::{Digest, Tree};
use bftfs_state::Source as _;
use bftfs_state_memory::Memory;

use super::harness::*;

const BLOCK: u8 = 5;
const TARGET: u8 = 6;
const XATTR: u8 = 9;
const LOCKS: u8 = 10;
const SESSION_LOCKS: u8 = 11;
const REPLICAS: u8 = 23;
const APPROVALS: u8 = 24;

/// A file system as a replica has it, with 16 administrators.
fn stored(level: u32, founders: usize) -> (Host, Arc<Memory>) {
    let (administrators, memory) = ((1..=16).map(ClientId).collect(), Memory::new());
    let plain = FileSystem::new(1 << 40, 1 << 20);
    let mut host = Host::with(FileSystem { founders, administrators, ..plain });
    host.tree = Tree::over(memory.clone());
    host.tree.keep_in_memory(host.service.resident()).expect("it is empty");
    host.begin(level);
    host.checked = false;
    (host, memory)
}

fn key(number: usize) -> Option<PublicKey> {
    Some(Signer::from_seed(&Digest::of(&number.to_le_bytes()).0).public())
}

/// The longest record that a client can have.
fn longest_client(number: usize) -> RegisteredClient {
    let ids = vec![IdRange { first: u32::MAX, last: u32::MAX }; RANGES_MAX];
    let (uids, gids, squash) = (ids.clone(), ids, Some((u32::MAX, u32::MAX)));
    let rule = Rule { uids, gids, squash, admin: true, ..Rule::default() };
    RegisteredClient { name: "x".repeat(50), key: key(10_000 + number), rule: Some(rule) }
}

fn replace(host: &mut Host, turn: usize) {
    let n = host.service.founders;
    let place = u16::try_from(turn % n).unwrap();
    let address = SocketAddr::from(([0xffff; 8], u16::MAX - place));
    let (replica, key, former) = (ReplicaId(place.into()), key(turn + n), key(turn));
    host.order_as(ClientId(1), &Operation::SetReplica { replica, key, address, former });
    host.seq.0 += 1 << 40;
    host.order_as(replica.as_client(), &Operation::ReportVoting);
}

/// Seals the tree, opens it again as a replica does, and checks it. Returns the blocks of its long
/// values, each with its table.
fn reopen(host: &mut Host, memory: &Arc<Memory>) -> Vec<(u8, Digest)> {
    let sealed = host.tree.seal();
    sealed.added.iter().for_each(|block| memory.keep(block));
    host.tree = open_checked(sealed.root, memory.clone()).expect("it is sound");
    let plain = Tree::open_over(sealed.root, memory.clone()).unwrap();
    plain.prefix(&[]).filter_map(|(key, entry)| Some((key[0], entry.away()?))).collect()
}

fn tables(long: &[(u8, Digest)]) -> BTreeSet<u8> {
    long.iter().map(|(table, _)| *table).collect()
}

#[test]
fn long_records_of_the_administration_are_never_missing() {
    let most = (REPLICAS_MAX, REPLICAS_MAX * (FORMER_KEYS_MAX + 2), approvals::REQUESTS_MAX);
    // Below level 4, all requests are in one record.
    for (level, (replicas, changes, requests)) in [(3, (4, 9, 2)), (3, most), (LEVEL, most)] {
        let (mut host, memory) = stored(level, replicas);
        (0..changes).for_each(|turn| replace(&mut host, turn));
        let (client, record) = (ClientId(99), longest_client(99));
        host.order_as(ClientId(1), &Operation::SetClient { client, record });
        host.order_as(ClientId(1), &Operation::SetApprovals { needed: 16 });
        for (id, number) in (1..).zip(0..requests) {
            let (client, record) = (ClientId(100 + id), longest_client(number));
            host.order_as(ClientId(id), &Operation::SetClient { client, record });
        }
        let mut running = host.tree.clone();
        running.seal();
        let long = reopen(&mut host, &memory);
        let expected = [REPLICAS].into_iter().chain((level < 4).then_some(APPROVALS)).collect();
        assert_eq!(tables(&long), expected, "a client always fits its page");

        let root = host.tree.seal().root;
        for (_, digest) in long {
            let bytes = memory.get(&digest).unwrap();
            memory.damage(digest);
            let refused = open_checked(root, memory.clone()).unwrap_err().to_string();
            assert_eq!(refused, format!("block {digest} is missing or damaged"));
            let found = check(&Tree::open_over(root, memory.clone()).unwrap());
            assert!(found[0].to_string().contains("cannot be read"), "{found:?}");
            for tree in [&running, &host.tree] {
                let members = host.service.members(tree, 0).unwrap();
                assert_eq!((members.generation, approvals::needed(tree)), (changes as u64, 16));
                assert_eq!(voting_report(tree, ReplicaId(0), members.generation), None);
                assert_eq!(tree.missed(), None);
            }
            memory.keep(&bftfs_state::Block { digest, bytes });
        }

        host.service.begin_restored(&mut host.tree, Wall(host.time));
        assert_eq!(check(&host.tree), []);
        assert_eq!(
            (approvals::needed(&host.tree), host.service.members(&host.tree, 0)),
            (16, None)
        );
    }
}

#[test]
fn a_missing_value_is_an_error_and_not_empty() {
    for [contents, target, attribute] in [[513; 3], [32 << 10, 4095, 64 << 10]] {
        let (mut host, memory) = stored(LEVEL, 4);
        let ino = host.make(create(ROOT, "f", 0o644)).ino;
        let other = host.make(create(ROOT, "g", 0o644)).ino;
        host.make(write(ino, 0, vec![1; contents]));
        let link = host.make(symlink(ROOT, "l", &"t".repeat(target))).ino;
        host.root(setxattr(ino, "user.a", vec![2; attribute])).unwrap();
        let long = reopen(&mut host, &memory);
        assert_eq!(tables(&long), [BLOCK, TARGET, XATTR].into());
        let touch = Touch::Never;
        let copy =
            Operation::Copy { ino, offset: 0, target: other, target_offset: 0, length: 9, touch };
        let reads = [
            (0, Operation::Read { ino, offset: 0, length: 32 << 10, touch }),
            (0, copy),
            (1, Operation::Readlink { ino: link, touch }),
            (2, getxattr(ino, "user.a")),
        ];
        let tree = host.tree.clone();
        for (_, read) in &reads {
            host.order(read.clone()).expect("nothing is damaged yet");
        }
        long.iter().for_each(|(_, digest)| memory.damage(*digest));
        for (place, read) in reads {
            host.tree = tree.clone();
            assert_eq!(host.order(read), Err(Errno::EIO));
            assert_eq!(host.tree.missed(), Some(long[place].1));
        }
    }
}

#[test]
fn long_acls_are_read_from_their_blocks_and_long_locks_stay_in_memory() {
    for (users, waits) in [(64, 300), (507, SESSION_WAITS_MAX.min(FILE_LOCKS_MAX - 1))] {
        let (mut host, memory) = stored(LEVEL, 4);
        let users = (1..=users).map(|uid| (2, 7, uid));
        let rest = [(4, 5, 0), (16, 7, 0), (32, 5, 0)];
        let acl: Vec<_> = [(1, 7, 0)].into_iter().chain(users).chain(rest).collect();
        host.root(setxattr(ROOT, "system.posix_acl_access", acl_bytes(&acl))).unwrap();
        let ino = host.make(create(ROOT, "f", 0o644)).ino;
        let lock = |owner| Lock { start: 0, end: 9, kind: LockKind::Write, owner, pid: 7 };
        for owner in 0..=waits as u64 {
            host.order(Operation::SetLock { ino, lock: lock(owner), wait: true }).unwrap();
            host.session = SessionId(2);
        }
        let long = reopen(&mut host, &memory);
        assert_eq!(tables(&long), [XATTR, LOCKS, SESSION_LOCKS].into());
        attributes(host.call(&user(64, 64, &[]), mkdir(ROOT, "by the ACL", 0o755)));

        let (tree, root) = (host.tree.clone(), host.tree.seal().root);
        host.close(SessionId(2));
        assert_eq!(check(&host.tree), []);
        let mut broken = 0;
        for (table, digest) in long {
            memory.damage(digest);
            broken += usize::from(table == XATTR);
            let found = check(&tree).into_iter().map(|found| found.to_string());
            let unread = found.filter(|found| found.contains("cannot be read"));
            assert_eq!(unread.count(), broken, "table {table} of {root}");
            let opened = open_checked(root, memory.clone());
            assert!(table == XATTR || opened.is_err(), "a replica does not start without it");
        }
    }
}

/// A replica discards a batch that has missed a value only at its end.
#[test]
fn a_batch_goes_on_after_changing_a_missing_block() {
    let (mut host, memory) = stored(LEVEL, 4);
    let ino = host.make(create(ROOT, "f", 0o644)).ino;
    host.make(write(ino, 0, vec![1; 30_000]));
    let long = reopen(&mut host, &memory);
    memory.damage(long[0].1);
    let how = bftfs_fs::Allocation::Punch;
    let changes = [
        truncate(ino, 1000),
        truncate(ino, 500),
        Operation::Allocate { ino, offset: 700, length: 30_000, how },
        write(ino, 29_999, vec![2; 9]),
    ];
    let tree = host.tree.clone();
    for (first, second) in changes.iter().flat_map(|a| changes.iter().map(move |b| (a, b))) {
        host.tree = tree.clone();
        for change in [first, second, &truncate(ino, 0), &unlink(ROOT, "f")] {
            host.order(change.clone()).expect("the answer is discarded");
        }
        assert_eq!(host.tree.missed(), Some(long[0].1));
    }
}
