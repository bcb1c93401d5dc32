//! Blocks and attributes that salvage has marked as lost.

use bftfs_fs::history::HistoryChange;
use bftfs_fs::salvage::{ATTRIBUTES, CONTENTS, INODES, mark_lost};
use bftfs_fs::{
    Allocation, Errno, FileSystem, Ino, Operation, ROOT, Response, Sought, Touch, XattrMode, check,
    decode_outcome, history,
};
use bftfs_proto::service::Service as _;
use bftfs_proto::types::{ClientId, Wall};

use super::harness::{Host, create, encode, mkdir, truncate, unlink, write};

const BYTES: usize = 32 << 10;
const BLOCK: u64 = BYTES as u64;
const SIZE: u64 = 3 * BLOCK + 100;

fn key(host: &Host, prefix: &[u8], at: usize) -> Vec<u8> {
    host.tree.prefix(prefix).nth(at).unwrap().0.into()
}

/// A directory and its file `f`, which has lost its second block and its short fourth one.
fn salvaged() -> (Host, Ino, Ino) {
    let administrators = vec![ClientId(1)];
    let mut host =
        Host::with(FileSystem { administrators, ..FileSystem::new(1 << 40, 1 << 20) }).at_level(3);
    let dir = host.make(mkdir(ROOT, "d", 0o755)).ino;
    let ino = host.make(create(dir, "f", 0o644)).ino;
    let before = host.make(write(ino, 0, vec![1; 3 * BYTES + 100]));
    let take = HistoryChange::Take { name: "s".into(), keep_secs: 3600 };
    host.root(Operation::ChangeHistory(take)).unwrap();
    for key in [1, 3].map(|at| key(&host, CONTENTS[0], at)) {
        mark_lost(&mut host.tree, &key, Wall(host.time));
    }
    assert_eq!(host.getattr(ino), before, "tar(1) takes a file without blocks for a hole");
    (host, dir, ino)
}

fn read(ino: Ino, offset: u64, length: u64) -> Operation {
    Operation::Read { ino, offset, length: length.try_into().unwrap(), touch: Touch::Never }
}

fn copy(ino: Ino, offset: u64, target_offset: u64, length: u64) -> Operation {
    Operation::Copy { ino, offset, target: ino, target_offset, length, touch: Touch::Never }
}

fn punch(ino: Ino, offset: u64, length: u64) -> Operation {
    Operation::Allocate { ino, offset, length, how: Allocation::Punch }
}

#[test]
fn what_needs_lost_bytes_fails_without_a_change_or_a_wait() {
    let (mut host, top, ino) = salvaged();
    let refused = [
        read(ino, BLOCK, BLOCK),
        read(ino, BLOCK - 1, 2),
        read(ino, SIZE - 1, 10),
        write(ino, BLOCK - 1, "xy"),
        write(ino, BLOCK + 1, vec![2; BYTES]),
        write(ino, 3 * BLOCK, vec![2; 99]),
        Operation::Write { ino, offset: 0, data: "x".into(), append: true },
        Operation::WriteBack { ino, offset: BLOCK, runs: vec![(0, 1), (5, 1)], data: "xy".into() },
        truncate(ino, BLOCK + 1),
        truncate(ino, SIZE - 1),
        punch(ino, 0, BLOCK + 1),
        punch(ino, BLOCK + 1, BLOCK),
        copy(ino, BLOCK, 0, BLOCK),
        copy(ino, 0, BLOCK, 1),
    ];
    let files = |host: &Host| format!("{:?}", Vec::from_iter(host.tree.range(&[1], &[7])));
    for (at, operation) in refused.into_iter().enumerate() {
        let before = files(&host);
        assert_eq!(host.root(operation).err(), Some(Errno::EIO), "{at}");
        assert!(files(&host) == before && !host.tree.has_missed(), "{at}");
    }
    let call = encode(read(ino, BLOCK, BLOCK));
    let digest = host.service.query_digest(&host.tree, &host.context(), &call).unwrap();
    assert_eq!(decode_outcome(&digest.result.to_bytes()).unwrap(), Err(Errno::EIO));
    let hole = host.root(Operation::Seek { ino, offset: 0, sought: Sought::Hole });
    assert_eq!(hole, Ok(Response::Found(SIZE)));
    assert_eq!(host.read(ino, 2 * BLOCK, 3), [1; 3][..]);

    host.root(Operation::Redelegate { ino, files_max: 100 }).unwrap();
    assert_eq!(host.root(Operation::Blocks { top, of: ino, first: 0, end: 2 }), Err(Errno::EIO));
}

#[test]
fn a_lost_block_is_replaced_or_removed_whole_and_stays_lost_in_a_snapshot() {
    let (_, dir, ino) = salvaged();
    for (operation, at, expected) in [
        (write(ino, BLOCK, vec![2; BYTES]), BLOCK, Some(&[2][..])),
        (write(ino, 3 * BLOCK, vec![2; 100]), SIZE - 1, Some(&[2])),
        (copy(ino, 0, BLOCK, BLOCK), BLOCK, Some(&[1])),
        (punch(ino, 1, SIZE - 1), BLOCK, Some(&[0])),
        (truncate(ino, BLOCK), BLOCK, Some(&[])),
        (unlink(dir, "f"), BLOCK, None),
    ] {
        let (mut host, ..) = salvaged();
        host.root(operation).unwrap();
        expected.inspect(|expected| assert_eq!(host.read(ino, at, 1), expected));
        let snapshot = history::history(&host.tree).snapshots[0].number;
        assert_eq!(host.root(read(ino, at, 1).at(snapshot).unwrap()), Err(Errno::EIO));
    }
}

#[test]
fn cutting_off_many_blocks_keeps_the_marks_before_them() {
    let (mut host, _, ino) = salvaged();
    host.checked = false;
    (4..300).for_each(|index| drop(host.order(write(ino, index * BLOCK, "x")).unwrap()));
    assert!((0..2).any(|_| host.make(truncate(ino, 2 * BLOCK)).size == 2 * BLOCK));
    assert_eq!(host.root(read(ino, BLOCK, 1)), Err(Errno::EIO));
    assert_eq!(check(&host.tree), []);
}

#[test]
fn no_inode_can_be_lost_and_contents_only_from_level_4() {
    let (mut host, ..) = salvaged();
    host.tree.mark_lost(&key(&host, INODES[0], 2));
    assert_ne!(check(&host.tree), []);

    let mut host = Host::new().at_level(3);
    let ino = host.make(create(ROOT, "f", 0o644)).ino;
    host.make(write(ino, 0, "x"));
    host.tree.mark_lost(&key(&host, CONTENTS[0], 0));
    assert!(check(&host.tree)[0].to_string().contains("lost at level 3"));
}

fn set(ino: Ino, name: &'static str, value: Vec<u8>) -> Operation {
    Operation::Setxattr { ino, name: name.into(), value: value.into(), mode: XattrMode::Set }
}

#[test]
fn a_lost_attribute_gives_eio_until_it_is_replaced_or_removed_and_needs_level_5() {
    const NAME: &str = "security.label";
    for (replaces, after) in
        [(true, Ok(Response::Data(vec![2].into()))), (false, Err(Errno::ENODATA))]
    {
        let (mut host, _, ino) = salvaged();
        host.root(set(ino, NAME, vec![1; BYTES])).unwrap();
        let take = HistoryChange::Take { name: "t".into(), keep_secs: 3600 };
        host.root(Operation::ChangeHistory(take)).unwrap();
        let lost = key(&host, ATTRIBUTES[0], 0);
        host.tree.mark_lost(&lost);
        assert!(check(&host.tree)[0].to_string().contains("lost at level 4"));
        mark_lost(&mut host.tree, &lost, Wall(host.time));
        assert_eq!(check(&host.tree), []);

        let get = Operation::Getxattr { ino, name: NAME.into() };
        assert_eq!(host.root(get.clone()), Err(Errno::EIO));
        assert!(!host.tree.has_missed() && host.read(ino, 0, 1) == [1][..]);
        let remove = Operation::Removexattr { ino, name: NAME.into() };
        host.root(if replaces { set(ino, NAME, vec![2]) } else { remove }).unwrap();
        assert_eq!(host.root(get.clone()), after);
        let snapshot = history::history(&host.tree).snapshots[1].number;
        assert_eq!(host.root(get.at(snapshot).unwrap()), Err(Errno::EIO));
    }
}

#[test]
fn no_acl_can_be_marked_as_lost() {
    let entries = [1_u8, 4, 16, 32].map(|tag| [tag, 0, 7, 0, 255, 255, 255, 255]);
    let acl = [&[2, 0, 0, 0], entries.as_flattened()].concat();
    for name in ["system.posix_acl_access", "system.posix_acl_default"] {
        let (mut host, dir, _) = salvaged();
        host.service.begin_at_level(&mut host.tree, 5);
        host.root(set(dir, name, acl.clone())).unwrap();
        let lost = key(&host, ATTRIBUTES[0], 0);
        assert_eq!(bftfs_fs::salvage::level_of_mark(&lost), None);
        mark_lost(&mut host.tree, &lost, Wall(host.time));
        assert!(check(&host.tree)[0].to_string().contains("cannot be read"));
    }
}
