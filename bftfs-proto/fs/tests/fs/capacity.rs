//! Capacity: memory, disks, and changes by administrators.

use bftfs_fs::{
    Capacity, DiskSpace, Errno, FileSystem, Ino, Operation, Outcome, ROOT, Response,
    WRITE_BYTES_MAX, reported_disk,
};
use bftfs_proto::types::{ReplicaId, SessionId};
use bftfs_state::Part;
use bytes::Bytes;

use super::harness::{
    ADMIN, Host, create, errno, link, mkdir, setxattr, symlink, truncate, unlink, write,
};

/// Low enough to be reached quickly.
const MEMORY_BYTES: u64 = 200_000;
/// The memory that one operation may take beyond the bound: references to 33 blocks, and the
/// records beside them.
const OPERATION_BYTES: u64 = 4096;

fn host(memory_bytes: u64) -> Host {
    let service = FileSystem { memory_bytes, ..Host::administered().service };
    Host { checked: false, ..Host::with(service) }
}

/// Repeats an operation until there is no room. Returns how often it succeeded.
fn fill(host: &mut Host, operation: impl Fn(u64) -> Operation) -> u64 {
    let refused = |number: &u64| match host.order(operation(*number)) {
        Ok(_) => false,
        Err(errno) => errno == Errno::ENOSPC || panic!("{errno}"),
    };
    (0..100_000).find(refused).expect("it ends")
}

#[test]
fn the_memory_of_the_replicas_is_bounded_for_all_operations() {
    let file = Ino(ROOT.0 + 1);
    let block = |number: u64| number * (32 << 10);
    let attribute = |number: u64| {
        // Of many files, since each has few.
        let ino = Ino(file.0 + number / 200);
        setxattr(ino, &format!("user.{number}"), vec![7; 500])
    };
    let ways: [(&str, &dyn Fn(u64) -> Operation); 7] = [
        ("files", &|n| create(ROOT, &format!("f{n}"), 0o644)),
        ("directories", &|n| mkdir(ROOT, &format!("d{n}"), 0o755)),
        ("links", &|n| link(file, ROOT, &format!("l{n}"))),
        ("targets", &|n| symlink(ROOT, &format!("s{n}"), &"t".repeat(500))),
        ("attributes", &attribute),
        ("small blocks", &|n| write(file, block(n), "x")),
        ("big writes", &|n| write(file, n * WRITE_BYTES_MAX as u64, vec![7; WRITE_BYTES_MAX])),
    ];
    for (what, operation) in ways {
        let mut host = host(MEMORY_BYTES);
        for number in 0..9 {
            host.order(create(ROOT, &format!("there{number}"), 0o644)).expect("made");
        }
        let done = fill(&mut host, operation);
        let taken = host.tree.memory();
        let bounds = MEMORY_BYTES..MEMORY_BYTES + OPERATION_BYTES;
        assert!(done > 0 && bounds.contains(&taken), "{what}: {taken} after {done}");
        assert_eq!(bftfs_fs::check(&host.tree), []);
        host.tree.seal();
        let page_bytes = |part| match part {
            Part::Page(page) => page.bytes.len() as u64,
            Part::Value(_) | Part::Away(..) => 0,
        };
        let pages: u64 = host.tree.snapshot().parts().map(page_bytes).sum();
        assert!(pages < taken + taken / 8, "{what}: pages of {pages} bytes are counted as {taken}");

        // Operations that take no more memory still succeed, and those that free some make room.
        host.order(truncate(file, 0)).expect("cut");
        host.order(unlink(ROOT, "there8")).expect("removed");
        host.order(write(file, 0, Bytes::new())).expect("nothing is written");
    }
}

#[test]
fn existing_files_can_be_changed_and_removed_without_more_memory() {
    let mut host = host(u64::MAX);
    let ino = host.make(create(ROOT, "f", 0o644)).ino;
    host.make(write(ino, 0, "text"));
    set(&mut host, None, None, Some(0));
    assert_eq!(errno(host.root(create(ROOT, "g", 0o644))), Errno::ENOSPC);
    assert_eq!(errno(host.root(write(ino, 4, "more"))), Errno::ENOSPC);
    host.make(write(ino, 0, "TEXT"));
    assert_eq!(host.read(ino, 0, 9), "TEXT");
    host.root(unlink(ROOT, "f")).expect("removed");
    set(&mut host, None, None, Some(u64::MAX));
    host.make(create(ROOT, "g", 0o644));
}

fn set(
    host: &mut Host,
    bytes: Option<u64>,
    inodes: Option<u64>,
    memory_bytes: Option<u64>,
) -> Capacity {
    let client = std::mem::replace(&mut host.client, ADMIN);
    let outcome: Outcome = host.root(Operation::SetCapacity { bytes, inodes, memory_bytes });
    host.client = client;
    match outcome {
        Ok(Response::Capacity(capacity)) => capacity,
        other => panic!("{other:?}"),
    }
}

#[test]
fn administrators_change_the_capacity_but_not_below_what_is_used() {
    let mut host = host(u64::MAX);
    host.checked = true;
    let ino = host.make(create(ROOT, "f", 0o644)).ino;
    host.make(write(ino, 0, vec![7; 1000]));
    let used_bytes = 1000 + 64 + 1;
    let before = set(&mut host, None, None, None);
    assert_eq!((before.bytes, before.used_bytes), (1 << 40, used_bytes));
    assert_eq!((before.inodes, before.used_inodes), (1 << 20, 2));
    assert_eq!((before.memory_bytes, before.used_memory_bytes), (u64::MAX, host.tree.memory()));

    let less = set(&mut host, Some(1), Some(1), Some(1 << 20));
    assert_eq!((less.bytes, less.inodes, less.memory_bytes), (used_bytes, 2, 1 << 20));
    assert_eq!(errno(host.root(write(ino, 1000, "x"))), Errno::ENOSPC);
    let statistics = host.statistics();
    assert_eq!((statistics.capacity_bytes, statistics.capacity_inodes), (used_bytes, 2));
    let more = set(&mut host, Some(1 << 30), None, None);
    assert_eq!((more.bytes, more.inodes, more.memory_bytes), (1 << 30, 2, 1 << 20));
    host.make(write(ino, 1000, "x"));
}

/// Reports in a session how much room the disk of a replica has.
fn report(host: &mut Host, replica: u32, session: u64, space: DiskSpace) {
    let before = std::mem::replace(&mut host.session, SessionId(session));
    host.order_as(ReplicaId(replica).as_client(), &Operation::ReportDisk { space });
    host.session = before;
}

#[test]
fn contents_are_refused_while_a_correct_replica_reports_a_nearly_full_disk() {
    let plain = FileSystem::new(1 << 40, 1 << 20);
    let mut host = Host::with(FileSystem { root_mode: 0o777, founders: 4, ..plain });
    let ino = host.make(create(ROOT, "f", 0o644)).ino;
    host.make(create(ROOT, "g", 0o644));
    host.make(write(ino, 0, "text"));
    report(&mut host, 3, 71, DiskSpace::Scarce);
    report(&mut host, 3, 72, DiskSpace::Scarce);
    host.make(write(ino, 0, "TEXT"));
    report(&mut host, 1, 73, DiskSpace::Scarce);
    for operation in [
        write(ino, 0, "text"),
        truncate(ino, 3),
        setxattr(ino, "user.a", "a"),
        create(ROOT, "h", 0o644),
        link(ino, ROOT, "h"),
    ] {
        assert_eq!(errno(host.root(operation.clone())), Errno::ENOSPC, "{operation:?}");
    }
    // Existing files can be read, opened and removed.
    assert_eq!(host.read(ino, 0, 9), "TEXT");
    host.make(create(ROOT, "f", 0o644));
    host.make(truncate(ino, 0));
    host.root(unlink(ROOT, "g")).expect("removed");

    host.close(SessionId(71));
    assert_eq!(errno(host.root(write(ino, 0, "text"))), Errno::ENOSPC, "a later session says so");
    report(&mut host, 3, 72, DiskSpace::Enough);
    host.make(write(ino, 0, "text"));
    report(&mut host, 3, 75, DiskSpace::Scarce);
    report(&mut host, 3, 76, DiskSpace::Enough);
    host.make(write(ino, 0, "text"));
    report(&mut host, 0, 74, DiskSpace::Scarce);
    let reported = [0, 3].map(|id| reported_disk(&host.tree, ReplicaId(id)));
    assert_eq!(reported, [DiskSpace::Scarce, DiskSpace::Enough]);
    assert_eq!(errno(host.root(write(ino, 0, "text"))), Errno::ENOSPC);
    host.begin_anew();
    host.make(write(ino, 0, "text"));
}

#[test]
fn from_level_3_a_replica_that_stopped_with_a_full_disk_still_counts() {
    for level in [2, 3] {
        let mut host = Host::with(FileSystem { founders: 4, ..FileSystem::new(1 << 40, 1 << 20) })
            .at_level(level);
        let ino = host.make(create(ROOT, "f", 0o644)).ino;
        let refusal = |host: &mut Host| host.root(write(ino, 0, "text")).err();
        report(&mut host, 0, 70, DiskSpace::Low);
        report(&mut host, 3, 71, DiskSpace::Scarce);
        host.close(SessionId(70));
        host.close(SessionId(71));
        assert_eq!(reported_disk(&host.tree, ReplicaId(0)), DiskSpace::Enough);
        assert_eq!(refusal(&mut host), None, "one replica may lie");
        report(&mut host, 1, 72, DiskSpace::Scarce);
        assert_eq!(refusal(&mut host), (level == 3).then_some(Errno::ENOSPC));
        report(&mut host, 3, 73, DiskSpace::Enough);
        assert_eq!(refusal(&mut host), None, "it is back, with room");

        report(&mut host, 3, 73, DiskSpace::Scarce);
        host.begin_anew();
        assert_eq!(reported_disk(&host.tree, ReplicaId(3)), DiskSpace::Enough);
        assert_eq!(refusal(&mut host), None, "a restored cluster has other disks");
    }
}

#[test]
fn replicas_can_only_report_their_own_disk() {
    let mut host = host(u64::MAX);
    let space = DiskSpace::Scarce;
    assert_eq!(errno(host.order(Operation::ReportDisk { space })), Errno::EPERM);
    host.client = ReplicaId(0).as_client();
    for operation in [
        create(ROOT, "f", 0o644),
        Operation::Getattr { ino: ROOT },
        Operation::ListClients { after: None },
        Operation::SetCapacity { bytes: Some(1), inodes: None, memory_bytes: None },
    ] {
        assert_eq!(errno(host.order(operation.clone())), Errno::EPERM, "{operation:?}");
    }
    host.client = ADMIN;
    let record = bftfs_fs::RegisteredClient::default();
    let client = ReplicaId(0).as_client();
    let made = host.order(Operation::SetClient { client, record });
    assert_eq!(errno(made), Errno::EINVAL, "replicas have no rules");
}
