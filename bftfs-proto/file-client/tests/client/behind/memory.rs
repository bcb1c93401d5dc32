//! Holders, and the bound on the memory of the replicas.

use bftfs_fs::{Errno, FileSystem, Ino, ROOT};

use crate::harness::{Host, create, mkdir, write};
use crate::rig::Rig;

const BOUND_BYTES: u64 = 1 << 20;
const HOLDERS: usize = 6;
/// The changes by which a holder may exceed it: two budgets, since it hears one log late.
const CHANGES_MAX: u64 = 8192;
/// The memory that a new file may take.
const FILE_BYTES_MAX: u64 = 1024;

#[test]
fn each_holder_exceeds_the_bound_on_memory_by_at_most_two_budgets() {
    let mut rig = Rig::with_memory(HOLDERS as u64, 1 << 30);
    let service = FileSystem { memory_bytes: BOUND_BYTES, ..FileSystem::new(1 << 40, 1 << 20) };
    rig.host = Host::with(service);
    rig.host.checked = false;
    let tops: Vec<Ino> =
        (0..HOLDERS).map(|at| rig.ino(at, mkdir(ROOT, &format!("{at}"), 0o755))).collect();
    // Otherwise they would acknowledge only what a slow link carries.
    for (at, top) in tops.iter().enumerate() {
        let file = rig.ino(at, create(*top, "large", 0o644));
        for _ in 0..3 {
            rig.root(at, write(file, 0, vec![7; 512 << 10])).unwrap();
        }
        rig.flush(at, file).unwrap();
    }
    assert!((0..HOLDERS).all(|at| rig.delegations(at) == 1));
    let before = rig.host.tree.memory();

    // They take turns, so each has a whole budget unsent when the replicas reach the bound.
    let (mut made, mut going) = ([0; HOLDERS], (0..HOLDERS).collect::<Vec<_>>());
    let mut within = [0; HOLDERS];
    while !going.is_empty() {
        going.retain(|&at| {
            let outcome = rig.root(at, create(tops[at], &made[at].to_string(), 0o644));
            assert!(matches!(outcome, Ok(_) | Err(Errno::ENOSPC)), "{outcome:?}");
            made[at] += u64::from(outcome.is_ok());
            if rig.host.tree.memory() < BOUND_BYTES {
                within[at] = made[at] - rig.unsent(at);
            }
            assert!(made[at] - within[at] <= CHANGES_MAX, "holder {at} goes on");
            outcome.is_ok()
        });
    }
    for at in 0..HOLDERS {
        let status = rig.files(at).status();
        assert_eq!((status.delegations, status.unsent, status.lost), (0, 0, 0), "holder {at}");
    }
    let (taken, changes) = (rig.host.tree.memory(), made.iter().sum::<u64>());
    assert!(made.iter().all(|made| *made >= CHANGES_MAX / 2), "only {made:?}");
    assert!(taken > 2 * BOUND_BYTES, "only {taken} bytes");
    assert!(taken - before <= changes * FILE_BYTES_MAX, "{taken} bytes for {changes} changes");
    assert_eq!(bftfs_fs::check(&rig.host.tree), []);
}
