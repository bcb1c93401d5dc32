//! A replica that sends only the digest of a read, of a live file or of a snapshot.

use bftfs_fs::{FileSystem, Ino, Operation, ROOT, Touch, encode_outcome};
use bftfs_proto::message::Answer;
use bftfs_proto::service::{Reading, Service as _};
use bftfs_proto::types::Object;
use bftfs_proto::{Digest, Tree};
use bftfs_state_memory::Memory;
use fastrand::Rng;

use super::rig::*;
use crate::harness::{ADMIN, Host, create, encode, mkdir, truncate, write};

/// A file system in this empty tree, and a file that a confined client sees, too.
fn with_a_file(tree: Tree) -> (Host, Ino) {
    let mut host = Host { tree, ..unchecked() };
    host.begin(bftfs_fs::LEVEL);
    let top = host.ino(mkdir(ROOT, "d", 0o777));
    let ino = host.ino(create(top, "f", 0o666));
    host.order_as(ADMIN, &confine(top));
    host.sweep();
    (host, ino)
}

/// The answer to a fast read, with the objects that a lease covers, and its steps.
fn ask(host: &Host, operation: &Operation, is_replier: bool) -> Option<(Answer, u64)> {
    let call = encode(operation.clone());
    let query = if is_replier { FileSystem::query } else { FileSystem::query_digest };
    let began = host.tree.steps();
    host.tree.objects();
    let Reading { result, version } = query(&host.service, &host.tree, &host.context(), &call)?;
    let objects = host.tree.objects().read.into_iter().map(Object).collect();
    Some((Answer::Read(result, version, objects), host.tree.steps() - began))
}

fn summary((answer, steps): (Answer, u64)) -> (Digest, u32, u64) {
    (answer.digest(&Digest::ZERO), answer.size(), steps)
}

/// Both kinds of replicas give the digest that a client computes from these bytes.
fn assert_digests(host: &Host, operation: &Operation, bytes: &[u8]) {
    let [sent, other] = [true, false].map(|is_replier| ask(host, operation, is_replier));
    assert_eq!(other.map(summary), sent.clone().map(summary), "{operation:?}");
    let Some((Answer::Read(result, version, objects), steps)) = sent.clone() else {
        assert!(matches!(operation, Operation::Read { touch: Touch::Relative, .. }));
        return;
    };
    let expected = encode_outcome(&data(bytes));
    assert!(result.to_bytes() == expected, "{operation:?}");
    let received = Answer::Read(expected.into(), version, objects);
    assert_eq!(sent.map(summary), Some(summary((received, steps))), "{operation:?}");
}

/// Two offsets in order, often at or next to the edges of blocks.
fn range(rng: &mut Rng) -> [usize; 2] {
    let mut ends = [(); 2].map(|()| {
        let within = [0, 0, 0, 1, BLOCK - 1, rng.u64(..BLOCK)][rng.usize(..6)];
        usize::try_from(rng.u64(..7) * BLOCK + within).unwrap()
    });
    ends.sort_unstable();
    ends
}

/// Truncates or writes a file and its copy.
fn change(rng: &mut Rng, ino: Ino, copy: &mut Vec<u8>) -> Operation {
    let [from, to] = range(rng);
    if from == to || rng.u8(..4) == 0 {
        copy.resize(from, 0);
        return truncate(ino, from as u64);
    }
    copy.resize(copy.len().max(to), 0);
    rng.fill(&mut copy[from..to]);
    write(ino, from as u64, copy[from..to].to_vec())
}

#[test]
fn a_digest_from_the_tree_is_that_of_the_bytes() {
    for mut rng in seeds(12) {
        let (mut host, ino) = with_a_file(Tree::over(Memory::new()));
        let (mut live, mut past) = (Vec::new(), (host.take(), Vec::new()));
        for _ in 0..12 {
            host.must(change(&mut rng, ino, &mut live));
            if rng.bool() {
                host.tree.seal();
            }
            if rng.u8(..4) == 0 {
                past = (host.take(), live.clone());
            }
            for client in [GUEST, host.client].repeat(2) {
                host.client = client;
                let [from, to] = range(&mut rng);
                let (offset, length) = (from as u64, u32::try_from(to - from).unwrap());
                let plain = read(ino, offset, length);
                let old = plain.clone().at(past.0).expect("it only reads");
                let touching = Operation::Read { ino, offset, length, touch: Touch::Relative };
                for (operation, all) in [(&plain, &live), (&touching, &live), (&old, &past.1)] {
                    assert_digests(&host, operation, &all[from.min(all.len())..to.min(all.len())]);
                }
                // The next one need not be ordered.
                host.must(touching);
            }
        }
    }
}

#[test]
fn whole_blocks_stay_unread_also_before_holes_and_short_blocks() {
    let memory = Memory::new();
    let (mut host, ino) = with_a_file(Tree::over(memory.clone()));
    for (index, length) in [(0, 600), (1, 32_768), (3, 600), (4, 32_768)] {
        host.must(write(ino, index * BLOCK, vec![1; length]));
    }
    let (snapshot, live) = (host.take(), read(ino, 7, 1 << 20));
    host.must(write(ino, BLOCK, vec![2; 32_768]));
    host.tree.seal();
    let reads = [live.clone().at(snapshot).expect("it only reads"), live];
    let intact = reads.map(|read| (summary(ask(&host, &read, true).unwrap()), read));
    let whole = host.tree.prefix(&[]).filter(|(_, block)| block.len() as u64 == BLOCK);
    whole.for_each(|(_, block)| memory.damage(block.away().expect("it is sealed")));
    for (sent, read) in intact {
        assert_eq!((ask(&host, &read, false).map(summary), host.tree.missed()), (Some(sent), None));
        ask(&host, &read, true);
        assert!(host.tree.missed().is_some(), "the replier needs them");
        host.order(read).expect_err("so does an ordered read");
        assert!(host.tree.missed().is_some());
    }
}
